"""Messages for a person who starts a node in a terminal: where to open it, then one line per event."""

import sys
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member
from ariacluster.line_breaks import wrapped_for
from ariacluster.messages import to_text
from ariacluster.node_settings import Settings
from ariacluster.time_zones import to_datetime
from ariacluster_node.events.history_query import event_message
from ariacluster_node.state.history import Entry
from ariacluster_node.system.logs import printable

HIDDEN = frozenset({Kind.TASK_ASSIGNED, Kind.TASK_EDITED, Kind.LEADER_ELECTED})
"""The kinds of events that are too unimportant to print in the terminal."""

LOGGED = frozenset({Kind.NODE_PROBLEM, Kind.NODE_ARIA2_CRASHED, Kind.MAJORITY_LOST})
"""The kinds of events that the affected node doesn't print, because it has already shown a warning for them."""


def is_used(settings: Settings) -> bool:
    """Return whether the node prints these messages instead of its structured log: on a terminal, with default log settings."""
    return settings.log_format == "auto" and settings.log_level == "info" and sys.stderr.isatty()


def start_message(member: Member, cluster: str, downloads: Path, *, link: str, on_loopback: bool) -> str:
    """Return the text that says that the node is ready, with its URLs, its download folder, and who can use it.

    `link` logs a browser on another machine in, or is empty.
    """
    web_app = f"  Web app    {member.ui_url}\n" if member.ui_port else ""
    if on_loopback:
        access = "Only this machine can reach this node."
    elif link:
        access = f"The cluster is private. This link allows one browser on another machine:\n{link}"
    else:
        access = "The cluster is private. A browser on another machine shows a code for `ariacluster allow`."
    return (
        f"\n{member.name} is ready.\n\n"
        f"  Cluster    {cluster}\n"
        f"{web_app}"
        f"  API        {member.api_url}\n"
        f"  Downloads  {downloads}\n\n"
        f"{access}\nPress Ctrl-C to stop this node.\n\n"
    )


def print_events(entries: Sequence[Entry], node_id: str) -> None:
    """Print new events of the cluster, except those about downloads that run on other nodes."""
    for entry in entries:
        if entry.kind in HIDDEN or (entry.task and entry.node not in ("", node_id)):
            continue
        if entry.kind in LOGGED and entry.node == node_id:
            continue
        write(f"{to_datetime(entry.at).astimezone():%H:%M:%S}  {to_text(event_message(entry))}\n")


def print_now(text: str) -> None:
    """Print a line with the current time, like an event, for something that is not in the history."""
    write(f"{datetime.now().astimezone():%H:%M:%S}  {text}\n")


def write(text: str) -> None:
    """Print to standard error, as the log does."""
    sys.stderr.write(wrapped_for(sys.stderr, printable(text)))
    sys.stderr.flush()
