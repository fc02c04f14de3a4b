"""The program behind `scripts/cluster`: run several nodes on this machine until Ctrl-C."""

import argparse
import asyncio
import sys
from pathlib import Path

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output
from ariacluster.cli.temporary_node import run_until_signal
from local_cluster import NO_MULTICAST, NodeProcess, has_multicast, running_nodes

MAX_NODES = 100


async def run_nodes(count: int, folder: Path, output: Output) -> int:
    """Run the nodes until cancelled, and report each one that ends. Return an exit code if all have ended."""

    async def report_end(node: NodeProcess) -> None:
        await node.ended.wait()
        output.say(node.describe_end())

    uses_mdns = await has_multicast()
    if not uses_mdns:
        output.say(NO_MULTICAST)
    async with running_nodes(count, folder, ["--cluster", "loopback"], uses_mdns=uses_mdns) as nodes:
        for node in nodes:
            output.say(f"Starting {node.name}: web app {node.web_app_url}, API {node.api_url}")
        await asyncio.gather(*map(report_end, nodes))
    return ExitCode.FAILED


def main() -> int:
    """Run the nodes that the command line asks for, and return the exit code."""
    parser = argparse.ArgumentParser(prog="scripts/cluster", description="Run N nodes on this machine until Ctrl-C.")
    parser.add_argument("count", metavar="N", type=int, nargs="?", default=3, help="the number of nodes; default: 3")
    parser.add_argument("--base", metavar="DIR", type=Path, help="for data, downloads and logs; default: run/")
    arguments = parser.parse_args()
    if not 1 <= arguments.count <= MAX_NODES:
        parser.error(f"N must be from 1 to {MAX_NODES}.")
    work = run_nodes(arguments.count, arguments.base.absolute(), Output())
    return run_until_signal(work, when_stopped="The nodes have stopped.")


if __name__ == "__main__":
    sys.exit(main())
