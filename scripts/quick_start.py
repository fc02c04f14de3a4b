"""The program behind `scripts/run`: start a node, or download some links with a node that runs only for them."""

import asyncio
import contextlib
import os
import sys
from collections.abc import Sequence

from ariacluster.cli.code_login import require_access
from ariacluster.cli.command_runner import connect
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output, exit_code
from ariacluster.cli.temporary_node import (
    Failed,
    own_command,
    run_instead,
    run_until_signal,
    stopped_afterwards,
    with_temporary_node,
)
from ariacluster.cli.typer_setup import LazyCommand
from ariacluster.client import local_nodes
from ariacluster.client.address import TOKEN_VARIABLE
from ariacluster.client.client import NodeClient
from ariacluster.client.local_nodes import RunningNode
from ariacluster.domain.errors import AriaClusterError
from ariacluster.host import terminal
from ariacluster.line_breaks import wrapped_for
from ariacluster.node_settings import TEMPORARY_NODE

HELP = """\
Usage: scripts/run [OPTIONS] [URL ...]

  Without a URL, start a node and keep it running. With URLs, download them to this machine: a node is started for them and
  stopped afterwards. If a node is already running and you give no options for a node, that one is used.

Options:
  Those of `.venv/bin/ariacluster up --help` go to the node, such as --dir FOLDER or --port 9000.
  Those of `.venv/bin/ariacluster add --help` go to the downloads, such as --out NAME. So does everything after `--`.
"""

READY_TIMEOUT_S = 30.0
"""Seconds to wait until a new node accepts downloads. It needs a few to join a cluster, or to start working alone."""

POLL_INTERVAL_S = 0.05

NO_PAIRING = ("--pairing-time", "0")
"""The options that keep a node from pairing. A neighbor's new node would otherwise see the downloads that it is started for."""


def split_arguments(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the arguments for the node, and those for `ariacluster add`. An option that both have goes to the node."""
    options = LazyCommand("up", module="up_doctor").command.params
    is_flag = {
        name: getattr(option, "is_flag", False) for option in options for name in (*option.opts, *option.secondary_opts)
    }
    for_node: list[str] = []
    for_add: list[str] = []
    remaining = iter(arguments)
    for argument in remaining:
        name, has_value, _ = argument.partition("=")
        if argument == "--":
            for_add.extend(remaining)
        elif name not in is_flag:
            for_add.append(argument)
        elif has_value or is_flag[name] or (value := next(remaining, None)) is None:
            for_node.append(argument)
        else:
            for_node += [argument, value]
    return for_node, for_add


async def download_once(for_node: Sequence[str], for_add: Sequence[str], output: Output) -> int:
    """Start a node, download with it, and stop it. Return the exit code."""

    async def download(node: RunningNode) -> int:
        async with NodeClient(node.url, as_owner=True) as client:
            command = own_command(*await _add_arguments(client, for_add))
        # The user's token is for another cluster, and this node would refuse it.
        environment = {name: value for name, value in os.environ.items() if name != TOKEN_VARIABLE}
        add = await asyncio.create_subprocess_exec(*command, env=environment | {TEMPORARY_NODE: "1"})
        async with stopped_afterwards(add):
            return await add.wait()

    output.note("Starting a node …")
    return await with_temporary_node([*NO_PAIRING, *for_node], download)


async def wait_until_ready(client: NodeClient) -> str:
    """Wait until the client's node accepts downloads, and return its id.

    It must be a member that has a leader or works standalone. Raises `Failed` after `READY_TIMEOUT_S`.
    """
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(READY_TIMEOUT_S):
            while True:
                with contextlib.suppress(AriaClusterError):
                    status = await client.status()
                    is_member = any(member.id == status.node.id for member in await client.nodes())
                    if is_member and (status.cluster.leader or status.cluster.standalone):
                        return status.node.id
                await asyncio.sleep(POLL_INTERVAL_S)
    raise Failed(
        "Nothing was downloaded: the node has not joined a cluster. `ariacluster doctor` looks for the cause.",
        ExitCode.NO_LEADER,
    )


async def _add_arguments_for_running(node: RunningNode, for_add: Sequence[str]) -> list[str]:
    """Return the arguments of `add` for a node that runs already. It may be another user's, which asks for a code."""
    try:
        async with connect(node.url, Output()) as client:
            await require_access(client)
            return await _add_arguments(client, for_add)
    except AriaClusterError as error:
        raise Failed(error.detail, exit_code(error)) from None


async def _add_arguments(client: NodeClient, for_add: Sequence[str]) -> list[str]:
    # The command names this node by its id, because two machines may have the same name.
    node_id = await wait_until_ready(client)
    # The cluster may deliver all files to another machine by default. The user's own options come last, and so win.
    return ["--url", client.url, "add", "--watch", "--node", node_id, "--deliver-to", node_id, *for_add]


def main(arguments: Sequence[str]) -> int:
    """Start a node, or download the links among the arguments, and return the exit code. This may replace the process."""
    if {"-h", "--help"} & set(arguments):
        sys.stdout.write(HELP)
        return ExitCode.DONE
    for_node, for_add = split_arguments(arguments)
    if not for_add:
        run_instead("up", *for_node)
    try:
        if not for_node and (running := local_nodes.running()):
            run_instead(*asyncio.run(_add_arguments_for_running(running[0], for_add)))
    except Failed as error:
        sys.stderr.write(wrapped_for(sys.stderr, f"{error}\n"))
        return error.exit_code
    except KeyboardInterrupt:
        return ExitCode.INTERRUPTED
    when_stopped = "The node has stopped. Run the same command again to continue."
    return run_until_signal(download_once(for_node, for_add, Output()), when_stopped=when_stopped)


if __name__ == "__main__":
    terminal.prepare_streams()
    sys.exit(main(sys.argv[1:]))
