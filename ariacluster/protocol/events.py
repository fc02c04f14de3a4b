"""Frames of `GET /events`, over server-sent events (the frame's `type` is the event type) or a WebSocket.

Every subscription starts with `Hello`. Event numbers are those of the history and are the same on every node, so a
client that lost its connection can resume at any node with `Last-Event-ID` (or `since`). Speeds and loads have no
numbers: only the latest ones matter.
"""

from typing import Any

import msgspec

from ariacluster.protocol.cluster_resources import HistoryEntry, NamedId, StatusResource
from ariacluster.protocol.task_resources import TaskResource

TOPICS = ("summary", "nodes", "tasks", "history")
"""Values of the query parameter `topics`; default: all."""

PERIOD = 1.0
"""Seconds between two frames of data that changes all the time."""

MAX_TOP = 50
"""The most downloads that a client can ask for in `Summary.top`."""


class Hello(msgspec.Struct, frozen=True, kw_only=True, tag="hello"):
    """The first frame of every event stream."""

    node: NamedId
    version: str
    seq: int
    """The number of the latest event."""
    resumed: bool
    """Whether all events after `since` follow. If not, the client must reload what it shows."""


class Summary(msgspec.Struct, frozen=True, kw_only=True, tag="summary"):
    """A frame with the overview of the cluster, sent whenever that changes."""

    status: StatusResource
    top: list[TaskResource] = []
    """The downloads and deliveries that are under way, as many as requested (`top=8`).

    Those of offline nodes come first, and then the fastest.
    """
    stale: bool = False


class Nodes(msgspec.Struct, frozen=True, kw_only=True, tag="nodes"):
    """A frame with the nodes that have changed."""

    nodes: list[dict[str, Any]]
    """One object for each changed node, with its `id` and the changed fields of a `NodeResource`."""
    gone: list[str] = []
    """The ids of removed nodes."""
    whole: bool = False
    """Whether the frame has all nodes, and so replaces the earlier frames."""


class Tasks(msgspec.Struct, frozen=True, kw_only=True, tag="tasks"):
    """A frame with the changes of the watched downloads."""

    tasks: list[dict[str, Any]]
    """One object for each changed download, with its `id` and the changed fields of a `TaskResource`.

    The first frame after a download is added has all its fields.
    """
    gone: list[str] = []
    """The ids of removed downloads."""


class History(msgspec.Struct, frozen=True, kw_only=True, tag="history"):
    """A frame with a new entry of the history. The entry's `seq` is the event number."""

    entry: HistoryEntry


class Provisional(msgspec.Struct, frozen=True, kw_only=True, tag="provisional"):
    """A frame with the events that have happened on this node while it has no leader, sent whenever they change.

    It replaces the earlier frames of its type. It is empty once there is a leader, before the numbered events follow.
    """

    entries: list[HistoryEntry]
    """The latest of these events, the oldest first."""


class Bye(msgspec.Struct, frozen=True, kw_only=True, tag="bye"):
    """The last frame, with which the node closes the subscription."""

    code: str
    """An error code for programs, such as `slow_reader` or `not_ready`."""
    reason: str
    """The cause as a sentence for users."""


Frame = Hello | Summary | Nodes | Tasks | History | Provisional | Bye


class Watch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A message with which a WebSocket client changes its subscription at any time."""

    watch: list[str] = []
    """The ids of the tasks to follow. They replace the earlier ones."""
    top: int = 0
    """The number of fastest downloads that each summary lists."""
