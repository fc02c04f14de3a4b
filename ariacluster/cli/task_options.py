"""Options that several commands share: those that select tasks, and those that set their fields."""

import math
import re
import socket
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from ariacluster import units
from ariacluster.cli.completion import complete_nodes, complete_tags
from ariacluster.cli.typer_setup import FILTER_SECTION
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task import ATTENTION, UNFINISHED_STATES, TaskState
from ariacluster.domain.task_spec import PRIORITIES, Copies
from ariacluster.protocol.allowed_networks import is_this_machine
from ariacluster.protocol.requests import TaskFilter, TaskPatch
from ariacluster.protocol.text_values import read_tag_option, split_tags

STATES = tuple(state.value for state in TaskState)
UNFINISHED = "unfinished"

# The sections in the help of `add` and `edit`.
FOLDERS = "Folders and models"
REQUEST = "Link and server"
TIMING = "When it runs"
PLACEMENT = "Where it runs"

ARGUMENTS = {name: f"--{name.replace('_', '-')}" for name in TaskPatch.__struct_fields__} | {
    "url": "URL",
    "urls": "URL",
    "torrent": "URL",
    "metalink": "URL",
    "options": "--option",
    "headers": "--header",
    "tags": "--tag",
    "prefer_tags": "--prefer-tag",
    "sync_every": "--every",
    "sync_replaces": "--replace",
}
"""The command line option for each field of a task in the API, so that an error can name what the user has typed."""


async def node_on_this_machine(client: NodeClient, hint: str = "--deliver-to") -> str:
    """Return the id of the node on this machine, which `--deliver-to here` means. The client may talk to another node.

    Raises a usage error about the option `hint` if there is no such node, or several.
    """
    # An offline node's address may have passed to this machine since, so such a node must also have this machine's name.
    own = [
        node
        for node in await client.nodes()
        if is_this_machine(node.address)
        if node.status != "offline" or node.name == socket.gethostname()
    ]
    own = [node for node in own if node.status != "offline"] or own
    if len(own) > 1:
        asked = (await client.status()).node.id
        own = [node for node in own if node.id == asked] or own
    if len(own) == 1:
        return own[0].id
    if own:
        raise typer.BadParameter("Several nodes run on this machine. Name one of them.", param_hint=hint)
    raise typer.BadParameter(
        "No node of the cluster stores files on this machine. Start one with `ariacluster up`, or fetch the files "
        "later with `ariacluster get`.",
        param_hint=hint,
    )


def node_option(name: str, text: str, section: str | None = None) -> Any:
    """Return an option whose value is a node. `text` is its help, and `section` its place in the command's help."""
    return typer.Option(name, metavar="NODE", help=text, autocompletion=complete_nodes, rich_help_panel=section)


def tag_option(name: str, text: str) -> Any:
    """Return an option whose values are tags that choose where a download runs. `text` is its help."""
    return typer.Option(name, metavar="KEY=VALUE", help=text, autocompletion=complete_tags, rich_help_panel=PLACEMENT)


def priority_option() -> Any:
    """Return the option that sets the priority of a download."""
    return typer.Option(
        "--priority",
        metavar="NAME",
        help=f"One of {', '.join(PRIORITIES)}.",
        autocompletion=lambda: PRIORITIES,
        rich_help_panel=TIMING,
    )


def _complete_states(incomplete: str) -> list[str]:
    before, comma, _ = incomplete.rpartition(",")
    return [f"{before}{comma}{state}" for state in (*STATES, UNFINISHED, ATTENTION)]


StateOption = Annotated[
    list[str] | None,
    typer.Option(
        "--status",
        metavar="STATUS",
        help="Downloads with a status such as failed, paused or completed; also 'unfinished', or 'attention' for those "
        "that need you. Separate several by commas.",
        autocompletion=_complete_states,
        rich_help_panel=FILTER_SECTION,
    ),
]
NodeArgument = Annotated[
    str, typer.Argument(metavar="NODE", help="Name or id of the node.", autocompletion=complete_nodes)
]
NodeOption = Annotated[
    str | None, node_option("--node", "Downloads that run on this node or have files there.", FILTER_SECTION)
]
TagOption = Annotated[
    list[str] | None,
    typer.Option(
        "--tag",
        metavar="KEY[=VALUE]",
        help="Downloads with this tag.",
        autocompletion=complete_tags,
        rich_help_panel=FILTER_SECTION,
    ),
]
SearchOption = Annotated[
    str | None,
    typer.Option(
        "--search",
        "-s",
        metavar="TEXT",
        help="Downloads with this text in name or link.",
        rich_help_panel=FILTER_SECTION,
    ),
]
AllOption = Annotated[
    bool,
    typer.Option("--all", "-a", help="All downloads to which the command applies.", rich_help_panel=FILTER_SECTION),
]
ExcludeOption = Annotated[
    list[str] | None,
    typer.Option("--exclude", metavar="PATTERN", help="Leave out these files or subfolders.", rich_help_panel=FOLDERS),
]
WatchOption = Annotated[
    bool,
    typer.Option(
        "--watch",
        "-w",
        help="Show the progress until the files have arrived. Ctrl-C stops watching only.",
    ),
]
ReplaceOption = Annotated[
    bool,
    typer.Option(
        "--replace", help="Replace the files of a folder that have changed at its source.", rich_help_panel=FOLDERS
    ),
]

CopiesOption = Annotated[
    str | None, typer.Option("--copies", metavar="N", help="Keep the files on N nodes, or on 'all'.")
]
EveryOption = Annotated[
    str | None,
    typer.Option(
        "--every",
        metavar="INTERVAL",
        help="Sync a folder or model at this interval, such as 6h or 1d; or 'off'.",
        rich_help_panel=FOLDERS,
    ),
]


def states_of(values: Iterable[str]) -> list[str]:
    """Return the states given by `--status`; `unfinished` means all that are not final."""
    states: list[str] = []
    for name in (part.strip() for value in values for part in value.split(",")):
        if name == UNFINISHED:
            states.extend(UNFINISHED_STATES)
        elif name in (*STATES, ATTENTION):
            states.append(name)
        else:
            raise typer.BadParameter(
                f"Unknown status {name!r}. Valid statuses: {UNFINISHED}, {ATTENTION}, {', '.join(STATES)}.",
                param_hint="--status",
            )
    return list(dict.fromkeys(states))


def filter_of(state: list[str] | None, node: str | None, tag: list[str] | None, search: str | None) -> TaskFilter:
    """Build the task filter from the options `--status`, `--node`, `--tag` and `--search`.

    A blank value is an error, because an unset shell variable must not select all tasks.
    """
    tags = [part for value in tag or [] for part in split_tags(value)]
    given = [("--node", node), ("--search", search), *(("--tag", tag) for tag in tags)]
    for option, value in given:
        if value is not None and not value.strip():
            raise typer.BadParameter("It is empty. Give a value, or leave the option out.", param_hint=option)
    return TaskFilter(status=states_of(state or []), node=node, tag=tags, q=search or "")


def describe_filter(matching: TaskFilter) -> str:
    """Return the filter in words, e.g. `failed, on nas`; empty if it matches all tasks."""
    words = [" or ".join(matching.status)] if matching.status else []
    if matching.node:
        words.append(f"on {matching.node}")
    words.extend(f"tag {tag}" for tag in matching.tag)
    if matching.q:
        words.append(f"{matching.q!r} in name or link")
    return ", ".join(words)


def parse_pairs(pairs: Iterable[str] | None, hint: str) -> dict[str, str]:
    """Parse the `KEY=VALUE` pairs of the option `hint`, which are None if the user has left it out."""
    found = {}
    for text in pairs or ():
        key, equals, value = text.partition("=")
        if not equals or not key:
            raise typer.BadParameter(f"{text!r} is not KEY=VALUE.", param_hint=hint)
        found[key] = value
    return found


def parse_changed_pairs(pairs: Iterable[str], hint: str) -> dict[str, str | None]:
    """Parse `KEY=VALUE` pairs for a patch. `KEY=` becomes None, which removes the key."""
    return {key: value or None for key, value in parse_pairs(pairs, hint).items()}


def read_option[T](read: Callable[[str, str], T], text: str, hint: str) -> T:
    """Return the value of the option `hint`, read by a function of `text_values`. A mistake is a usage error."""
    try:
        return read(text, hint)
    except InvalidInput as error:
        raise typer.BadParameter(error.detail, param_hint=hint) from None


def parse_tags(texts: Iterable[str] | None, hint: str) -> dict[str, str]:
    """Parse the values of the option `hint`, each with one or more tags.

    A blank value is an error, because an unset shell variable must not let a download run on any node.
    """
    tags: dict[str, str] = {}
    for text in texts or ():
        if not (found := read_option(read_tag_option, text, hint)):
            raise typer.BadParameter("It is empty. Write KEY=VALUE, or leave the option out.", param_hint=hint)
        tags |= found
    return tags


def parse_changed_tags(texts: Iterable[str], hint: str) -> dict[str, str | None]:
    """Parse tags for a patch. `KEY=` becomes None, which removes the tag."""
    return {key: value or None for key, value in parse_tags(texts, hint).items()}


def parse_copies(text: str | None) -> Copies | None:
    """Parse the value of `--copies`."""
    if not text:
        return None
    if text == "all":
        return "all"
    if not re.fullmatch("[1-9][0-9]{0,2}", text):
        raise typer.BadParameter(f"{text!r} is neither a number from 1 to 999 nor 'all'.", param_hint="--copies")
    return int(text)


def parse_interval(text: str) -> int:
    """Return the seconds of `--every`; 0 for `off`."""
    seconds = 0 if text == "off" else units.parse_duration(text)
    if seconds is None:
        raise typer.BadParameter(f"{text!r} is not an interval. Examples: 30min, 6h, 1d, off.", param_hint="--every")
    return math.ceil(seconds)


def parse_start_time(text: str, hint: str) -> datetime:
    """Parse the value of `--not-before`."""
    if (when := units.parse_time(text, datetime.now(UTC))) is None:
        raise typer.BadParameter(
            f"{text!r} is not a time. Examples: 2026-12-24T18:00, 22:00, 2h (in two hours).", param_hint=hint
        )
    return when
