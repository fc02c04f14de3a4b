"""`node`: show, tag, limit, drain and remove nodes."""

import asyncio
from datetime import UTC, datetime
from functools import partial
from typing import Annotated

import msgspec
import typer
from rich.text import Text

from ariacluster.cli.commands import node_removal
from ariacluster.cli.commands.status import waiting_if_allowed
from ariacluster.cli.completion import complete_nodes, complete_tags
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import node_state
from ariacluster.cli.task_options import NodeArgument, parse_changed_tags, read_option
from ariacluster.cli.typer_setup import Invocation, command, group
from ariacluster.cli.views.cluster_view import (
    drain_sentence,
    drain_warning_lines,
    node_details,
    node_table,
    own_code_lines,
)
from ariacluster.client.client import NodeClient
from ariacluster.protocol.cluster_resources import NodeResource
from ariacluster.protocol.requests import NodePatch
from ariacluster.protocol.text_values import read_duration, read_speed

POLL_INTERVAL_S = 1.0
"""Seconds between two requests while waiting for a node to drain: nodes report once a second."""


def add_to(app: typer.Typer) -> None:
    """Register the command group `node`."""
    examples = [
        "ariacluster node status                       # load, disk and address of each",
        "ariacluster node set nas --download-limit 5M  # limit the speed of one",
        "ariacluster node drain nas --wait             # before you switch it off",
        "ariacluster node rm nas                       # its machine has died",
    ]
    nodes = group("node", "Show, tag, limit, drain and remove nodes.", examples)
    app.add_typer(nodes)
    command(nodes, "status", examples=["ariacluster node status", "ariacluster node status nas"])(status)
    drain_examples = ["ariacluster node drain nas --finish-within 10m --wait", "ariacluster node drain nas --undo"]
    command(nodes, "drain", examples=drain_examples)(drain)
    set_examples = [
        "ariacluster node set nas --slots 8 --download-limit 5M",
        "ariacluster node set nas --slots own --download-limit 0 --upload-limit 500k",
        "ariacluster node set nas --tag disk=big --tag vpn=",
        "ariacluster node set nas --tag own",
    ]
    command(nodes, "set", examples=set_examples)(set_)
    rm_examples = ["ariacluster node rm nas", "ariacluster node rm nas --deliver-to workstation --yes"]
    command(nodes, "rm", examples=rm_examples)(node_removal.rm)


async def status(
    invocation: Invocation,
    node: Annotated[
        str | None, typer.Argument(metavar="NODE", help="Show all details of this node.", autocompletion=complete_nodes)
    ] = None,
) -> None:
    """Show the load, disk space and address of the nodes.

    STORED is the space that the downloads take on a node. `ariacluster ls --node NODE --sort -size` lists them.
    """
    async with invocation.client() as client:
        if node is not None:
            _show(invocation, await client.node(node))
            return
        nodes, output = await client.nodes(), invocation.output
        if not output.for_people:
            output.document(nodes)
            return
        output.lines(node_table(nodes, output.width, datetime.now(UTC)))
        if len(nodes) <= 1 and (waiting := await waiting_if_allowed(client)):
            output.lines(own_code_lines(waiting, output.width))


async def drain(
    invocation: Invocation,
    node: NodeArgument,
    finish_within: Annotated[
        str,
        typer.Option(
            "--finish-within",
            metavar="TIME",
            help="Let running downloads finish for this long, e.g. 10m; 0 moves them at once.",
        ),
    ] = "0",
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait until the node is empty. Ctrl-C stops waiting, not draining.")
    ] = False,
    undo: Annotated[bool, typer.Option("--undo", help="Stop draining: the node accepts downloads again.")] = False,
) -> int:
    """Empty a node before you switch it off.

    It gets no new downloads, and its own continue on other nodes. Finished files stay on it.
    You are warned if the cluster can't work without it, or if it has the only copy of a file.
    """
    seconds = read_option(read_duration, finish_within, "--finish-within")
    if undo and (wait or seconds):
        raise typer.BadParameter("It takes neither `--wait` nor `--finish-within`.", param_hint="--undo")
    invocation.output.arguments = {"finish_within": "--finish-within"}
    async with invocation.client() as client:
        drained = await (client.undrain(node) if undo else client.drain(node, finish_within=seconds))
        if wait:
            return await _wait_until_empty(invocation, client, drained)
    _print_drain(invocation, drained)
    return ExitCode.DONE


async def set_(
    invocation: Invocation,
    node: NodeArgument,
    slots: Annotated[
        str | None,
        typer.Option(
            "--slots", metavar="N", help="Parallel downloads; 'own' for the value in the node's own settings."
        ),
    ] = None,
    download_limit: Annotated[
        str | None,
        typer.Option("--download-limit", metavar="SPEED", help="Total for all downloads, e.g. 5M; 0: unlimited."),
    ] = None,
    upload_limit: Annotated[
        str | None,
        typer.Option("--upload-limit", metavar="SPEED", help="Total for all downloads, e.g. 500k; 0: unlimited."),
    ] = None,
    tags: Annotated[
        list[str] | None,
        typer.Option(
            "--tag",
            metavar="KEY=VALUE",
            help="Add or change a tag; KEY= removes it; 'own' for only the tags in the node's own settings.",
            autocompletion=complete_tags,
        ),
    ] = None,
) -> None:
    """Set slots, speed limits and tags of a node.

    They apply at once, survive restarts, and win over the node's own settings.
    """
    parse_speed = partial(read_option, read_speed)
    patch = NodePatch(
        slots=msgspec.UNSET if slots is None else _parse_slots(slots),
        download_limit=msgspec.UNSET if download_limit is None else parse_speed(download_limit, "--download-limit"),
        upload_limit=msgspec.UNSET if upload_limit is None else parse_speed(upload_limit, "--upload-limit"),
        tags=_parse_tags(tags) if tags else msgspec.UNSET,
    )
    if patch == NodePatch():
        raise typer.BadParameter("Nothing to set.", param_hint="--slots, --download-limit, --upload-limit or --tag")
    invocation.output.arguments = {
        "tags": "--tag",
        "slots": "--slots",
        "download_limit": "--download-limit",
        "upload_limit": "--upload-limit",
    }
    async with invocation.client() as client:
        _show(invocation, await client.set_limits(node, patch))


async def _wait_until_empty(invocation: Invocation, client: NodeClient, node: NodeResource) -> int:
    """Wait until a draining node has no tasks left, print each change, and return the exit code.

    The wait also goes on for tasks that only this node can run, because a suitable node may still join.
    """
    output, printed = invocation.output, ""
    try:
        while True:
            sentence = drain_sentence(node)
            if sentence != printed and output.format != "json":
                _print_drain(invocation, node, with_warnings=not printed)
            printed = sentence
            if node.drain_until is None:
                output.say(f"{node.name} accepts downloads again: draining was stopped.")
                return ExitCode.FAILED
            if not node.tasks_left:
                break
            await asyncio.sleep(POLL_INTERVAL_S)
            nodes = await client.nodes()
            found = next((other for other in nodes if other.id == node.id), None)
            if found is None:
                output.say(f"{node.name} was removed from the cluster. Its downloads run on other nodes.")
                return ExitCode.DONE
            node = found if found.tasks_left else await client.node(node.id, check_copies=True)
    except asyncio.CancelledError:
        output.say(f"{node.name} continues to drain. To stop it: ariacluster node drain {node.name} --undo")
        raise
    if output.format == "json":
        output.document(node)
    return ExitCode.DONE


def _print_drain(invocation: Invocation, node: NodeResource, *, with_warnings: bool = True) -> None:
    """Print whether a node is draining and how many tasks are left. An empty node always gets its warnings."""
    if not invocation.output.for_people:
        invocation.output.document(node)
        return
    cell = node_state(node.shown_status)
    line = Text.assemble((f"{cell.text:<13}", cell.style), "  ", (plain(node.name), "bold"))
    sentence = drain_sentence(node) or "accepts downloads again"
    invocation.output.sentence(line.append(f"  {plain(sentence)}"))
    if with_warnings or not node.tasks_left:
        invocation.output.lines(drain_warning_lines(node, invocation.output.width))


def _show(invocation: Invocation, node: NodeResource) -> None:
    if invocation.output.for_people:
        invocation.output.lines(node_details(node, invocation.output.width, datetime.now(UTC)))
    else:
        invocation.output.document(node)


def _parse_slots(text: str) -> int | None:
    if text == "own":
        return None
    if not (text.isascii() and text.isdigit() and len(text) < 10):
        raise typer.BadParameter(f"{text!r} is not a whole number or 'own'.", param_hint="--slots")
    return int(text)


def _parse_tags(pairs: list[str]) -> dict[str, str | None] | None:
    if pairs == ["own"]:
        return None
    if "own" in pairs:
        raise typer.BadParameter("Give 'own' alone, and set other tags with a second command.", param_hint="--tag")
    return parse_changed_tags(pairs, "--tag")
