"""`join`: bring this machine into a cluster, whether or not a node runs on it."""

import asyncio
import os
import sys
import time
from pathlib import Path
from typing import Annotated, Any

import typer
from rich.text import Text

from ariacluster import node_settings
from ariacluster.cli import code_login
from ariacluster.cli.command_runner import connect
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.node_options import ConfigOption, as_arguments, given_settings, with_node_options
from ariacluster.cli.output import Output
from ariacluster.cli.prompt import YesOption, confirm_or_exit
from ariacluster.cli.safe_text import plain
from ariacluster.cli.temporary_node import NodeEnded, run_instead, with_temporary_node
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.client import local_nodes
from ariacluster.client.address import LOCAL, configured_url, is_node
from ariacluster.client.client import NodeClient
from ariacluster.client.local_nodes import RunningNode
from ariacluster.domain.errors import AriaClusterError, ConfigError, Conflict, InvalidInput, NoLeader, NotReady
from ariacluster.host import signals
from ariacluster.line_breaks import wrapped_for
from ariacluster.protocol.joining import JoinResource

Target = Annotated[
    str,
    typer.Argument(
        metavar="HOST | INVITATION",
        help="A node of the other cluster, or what `cluster invite` has printed there. Default: search the network.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Register the command `join`."""
    examples = [
        "ariacluster join      # the other cluster on this network",
        "ariacluster join nas  # also in another subnet",
    ]
    command(app, "join", examples=examples)(join)


@with_node_options(shown=("dir", "name", "data", "cluster"))
async def join(
    invocation: Invocation, target: Target = "", yes: YesOption = False, config: ConfigOption = None, **options: Any
) -> int:
    """Join the cluster of another node.

    This shows a code, and waits until you enter it with `ariacluster allow` on a machine of that cluster. An invitation needs
    no code. Your downloads move along, and so do the other nodes of your cluster.

    If no node runs here, this starts one and keeps it running, like `ariacluster up`. It takes the same options.
    """
    try:
        address, _ = node_settings.parse_join_target(target)
    except ConfigError as error:
        raise typer.BadParameter(error.detail, param_hint="HOST") from None
    if url := configured_url(invocation.url_option, os.environ) or await _url_of_running_node(options, config):
        return await _join_at(url, invocation, target, yes)

    async def join_with(node: RunningNode) -> int:
        return await _join_at(node.url, invocation, target, yes)

    # The node's own output would get mixed up with the question. So a quiet temporary node joins first, and `up` follows.
    arguments = [*as_arguments(options), *(["--config", str(config)] if config else [])]
    # `--join ADDRESS` keeps the temporary node from joining another cluster, or creating one, before the user has answered.
    quiet_arguments = [*arguments, "--no-ui", *(["--join", address] if address else [])]
    invocation.output.note("No node runs on this machine. Starting one …")
    if task := asyncio.current_task():
        signals.on_hangup(task.cancel)  # Otherwise, closing the terminal would leave the temporary node running.
    try:
        exit_code = await with_temporary_node(quiet_arguments, join_with)
    except NodeEnded as error:
        sys.stderr.write(wrapped_for(sys.stderr, f"{error}\n"))
        return error.exit_code
    except AriaClusterError:
        invocation.output.note("The node has stopped again.")
        raise
    if exit_code != ExitCode.DONE:
        invocation.output.note("The node has stopped again.")
        return exit_code
    invocation.afterwards = lambda: run_instead("up", *arguments)
    return ExitCode.DONE


async def _url_of_running_node(options: dict[str, Any], config: Path | None) -> str:
    """Return the URL of the node on this machine, or an empty string if none runs.

    Raises `InvalidInput` if that node runs with other settings than the given options ask for.
    """
    given = given_settings(options)
    wanted = node_settings.load(given, os.environ, config).for_other_programs()
    nodes = local_nodes.running()
    with_same_data = [node for node in nodes if node.settings.get("data") == wanted.data]
    # If no node uses this user's data folder, any running node will do, such as the system service. Only an explicit `--data`
    # means that the user wants a second node.
    candidates = with_same_data if with_same_data or "data" in given else nodes
    if not candidates:
        # A node of another user, or in a container, is not registered, but may answer at the default port. If this user may
        # not make it join, its error says who may.
        wants_second_node = "data" in given or "port" in given
        return LOCAL if not wants_second_node and await is_node(LOCAL) else ""
    node = candidates[0]
    # A node takes the name of the cluster that it joins.
    compared = (name for name in given if name != "cluster")
    if different := [name for name in compared if node.settings.get(name) != getattr(wanted, name)]:
        raise InvalidInput(
            f"The node {node.name} already runs here with another `{different[0]}`. Stop it, and run this command again."
        )
    return node.url


async def _join_at(url: str, invocation: Invocation, target: str, yes: bool) -> int:
    """Let the node at `url` join, and print the result. Return the exit code, which is 0 only if it has joined."""
    output = invocation.output
    async with connect(url, output) as client:
        result, confirm = await client.join(target), ""
        if result.outcome == "question":
            confirm_or_exit(output, result.sentences, "Join that cluster?", yes)
            confirm = result.confirm
            result = await client.join(target, confirm=confirm)
        if result.outcome == "code":
            result = await _wait_until_allowed(output, client, result, target, confirm)
    if not output.for_people:
        output.document(result)
    else:
        for sentence in result.sentences:
            output.sentence(Text(plain(sentence)))
        if result.command:
            output.sentence(Text(f"  {plain(result.command)}"))
    return ExitCode.DONE if result.outcome == "joined" else ExitCode.FAILED


async def _wait_until_allowed(
    output: Output, client: NodeClient, first: JoinResource, target: str, confirm: str
) -> JoinResource:
    """Show the code of the `first` result, and repeat the request until it has another outcome.

    Raises `Conflict` if nobody allows the code in time.
    """
    for sentence in (*first.sentences, f"  {first.command}"):
        output.say(sentence)
    output.note("Waiting … Ctrl-C stops.", style="dim")
    ends = time.monotonic() + code_login.MAX_WAIT_S
    while time.monotonic() < ends:
        await asyncio.sleep(code_login.POLL_INTERVAL_S)
        try:
            result = await client.join(target, confirm=confirm)
        except NoLeader, NotReady:
            continue  # The node may have seen by mDNS that it is allowed, and be moving already.
        if result.outcome == "question":
            raise Conflict("One of the clusters has changed since you were asked. Run this command again.")
        if result.outcome != "code":
            return result
    raise Conflict("Nobody has allowed the code, so this node has not joined. Run this command again.")
