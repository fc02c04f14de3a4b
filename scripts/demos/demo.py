"""The program behind `scripts/demo`: set up three nodes apart from any real cluster, show a failover, and clean up."""

import argparse
import asyncio
import contextlib
import filecmp
import os
import secrets
import shutil
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import sample_files
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output
from ariacluster.cli.temporary_node import Failed, run_until_signal
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.file_names import STAGING
from ariacluster.host import terminal
from ariacluster.node_settings import ENVIRONMENT
from failover import Failover
from local_cluster import LOOPBACK, NO_MULTICAST, has_multicast, running_nodes

NODE_OPTIONS = (
    *("--rpc-port", "0"),  # The user's aria2 clients must not reach these nodes.
    *("--machine", "server"),  # On a laptop, the killed node would otherwise count as asleep.
)

FIRST_PORTS = range(10_100, 18_000, 100)
"""The ports from which a demo looks for free ones. It chooses at random, so that two demos can start at the same time.

They are above the ports of a real node, and below those that the system gives to outgoing connections. Browsers refuse
the port 10080.
"""


async def run_demo(for_add: Sequence[str], folder: Path, output: Output) -> int:
    """Run the demo in a new folder. `for_add` has the user's links and options; without any, it downloads sample files.

    Afterwards, the folder has only the user's finished downloads, and the nodes' logs if a step has failed.
    """
    sources = None if for_add else folder / "sources"
    has_failed = False
    try:
        async with contextlib.AsyncExitStack() as stack:
            environment = _isolated_environment(stack.enter_context(tempfile.TemporaryDirectory(prefix="aria-demo-")))
            if sources:
                # The server must outlive the nodes, because aiohttp may print a traceback when it cuts off a download.
                links = await stack.enter_async_context(sample_files.serving(sources))
                for_add = [*links, *sample_files.ADD_OPTIONS]
            failover = await _start_cluster(stack, folder, environment, output)
            await failover.add_downloads(for_add, environment)
            await failover.download_half()
            stranded = await failover.kill_leader()
            await failover.download_rest()
            await failover.check_files(sources)
            await failover.show_nodes()
            if sources and not stranded:
                raise Failed("There was no download to take over.")
            if output.live and terminal.is_terminal(sys.stdin):
                await _wait_for_enter(failover)
    except (Failed, AriaClusterError, OSError) as error:
        has_failed = True
        reason = error.detail if isinstance(error, AriaClusterError) else error
        raise Failed(f"The demo has failed: {reason}\nThe logs of its nodes are in {folder}") from None
    finally:
        _tidy(folder, output, keeps_logs=has_failed)
    return ExitCode.DONE


def _isolated_environment(temporary_folder: str) -> dict[str, str]:
    """Return the environment for nodes that take no settings of the user, and that the user's commands don't find."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(ENVIRONMENT)}
    no_proxy = os.environ.get("no_proxy") or os.environ.get("NO_PROXY", "")
    return environment | {
        "RUNTIME_DIRECTORY": temporary_folder,  # Nodes register here, instead of where the command line looks for them.
        "TMPDIR": temporary_folder,  # The killed node can't delete its temporary files.
        "no_proxy": f"{LOOPBACK},{no_proxy}",
    }


async def _start_cluster(
    stack: contextlib.AsyncExitStack, folder: Path, environment: Mapping[str, str], output: Output
) -> Failover:
    """Start three nodes that run as long as `stack`, and wait until they have a leader."""
    uses_mdns = await has_multicast()
    # The folder's name is unique, so the nodes never join another cluster, not even that of a second demo.
    options = ["--cluster", folder.name, *NODE_OPTIONS]
    first_port = secrets.choice(FIRST_PORTS)
    nodes = await stack.enter_async_context(
        running_nodes(3, folder, options, uses_mdns=uses_mdns, environment=environment, first_port=first_port)
    )
    failover = Failover(nodes, await stack.enter_async_context(NodeClient(nodes[0].api_url)), output)
    failover.say("Starting three nodes on this machine …")
    if not uses_mdns:
        failover.say(NO_MULTICAST)
    await failover.elect_leader("mDNS" if uses_mdns else "address")
    return failover


async def _wait_for_enter(failover: Failover) -> None:
    """Keep the cluster up, so that the user can look at it."""
    failover.heading("The cluster keeps running. Press Enter to stop it.")
    failover.say("Downloads that you add are kept if they finish before that.")
    failover.say(f"Web app: {failover.target.web_app_url}")
    failover.say(f"Command line: scripts/client.py --url {failover.target.api_url} tasks")
    pressed = asyncio.Event()

    def on_keys(keys: bytes) -> None:
        if b"\n" in keys or b"\r" in keys:
            pressed.set()

    with terminal.reading_keys(asyncio.get_running_loop(), on_keys):
        await pressed.wait()


def _tidy(folder: Path, output: Output, *, keeps_logs: bool) -> None:
    """Delete what the demo has put into its folder, and say where the user's finished downloads are.

    Any node may have some, because the user can add downloads while the cluster runs.
    """
    for source in folder.glob("sources/*"):
        for file in folder.glob(f"node*/downloads/{source.name}"):
            if filecmp.cmp(file, source, shallow=False):
                file.unlink()
    for pattern in ("sources", "node*/data", f"node*/downloads/{STAGING}"):
        for path in folder.glob(pattern):
            shutil.rmtree(path, ignore_errors=True)
    if not keeps_logs:
        for log in folder.glob("node*/log"):
            log.unlink()
    for path in (*folder.glob("node*/downloads"), *folder.glob("node*"), folder):
        with contextlib.suppress(OSError):  # A folder stays if it is not empty.
            path.rmdir()
    for path in sorted(folder.glob("node*/downloads")):
        output.say(f"Your files stay in {path}")


def main() -> int:
    """Run the demo for the links of the command line, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="scripts/demo",
        description="Start three nodes on this machine, download files, and kill the leader halfway.",
        usage="%(prog)s [--base DIR] [URL ...]",
        epilog="With URLs, it downloads these instead of sample files, and keeps them. Other options go to `ariacluster add`.",
        allow_abbrev=False,
    )
    parser.add_argument("--base", metavar="DIR", type=Path, help="where the demo creates its folder; default: run/")
    arguments, for_add = parser.parse_known_args()
    if any(argument.partition("=")[0] == "--node" for argument in for_add):
        parser.error("A download with --node can't move to another node when its own is killed. Leave that option out.")
    folder = arguments.base.absolute() / f"demo-{secrets.token_hex(4)}"
    when_stopped = "The demo has stopped, and its unfinished downloads are deleted."
    return run_until_signal(run_demo(for_add, folder, Output()), when_stopped=when_stopped)


if __name__ == "__main__":
    sys.exit(main())
