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


class Hello(msgspec.Struct, frozen=True, kw_only=True, tag="hello"):
    """The first frame. `seq`: number of the latest event. `resumed`: all events after `since` follow; if false, the
    client must reload what it shows."""

    node: NamedId
    version: str
    seq: int
    resumed: bool


class Summary(msgspec.Struct, frozen=True, kw_only=True, tag="summary"):
    """Overview of the cluster, sent when it changes. `top`: the fastest downloads, as many as requested (`top=8`), the
    fastest first."""

    status: StatusResource
    top: list[TaskResource] = []
    stale: bool = False


class Nodes(msgspec.Struct, frozen=True, kw_only=True, tag="nodes"):
    """Changed nodes, each as an object with its `id` and the changed fields of a `NodeResource`. `whole`: the frame has
    all nodes and replaces earlier ones. `gone`: ids of removed nodes."""

    nodes: list[dict[str, Any]]
    gone: list[str] = []
    whole: bool = False


class Tasks(msgspec.Struct, frozen=True, kw_only=True, tag="tasks"):
    """Changes of the watched tasks, in the format of `Nodes`. The first frame after a task is added has all its
    fields."""

    tasks: list[dict[str, Any]]
    gone: list[str] = []


class History(msgspec.Struct, frozen=True, kw_only=True, tag="history"):
    """A new entry of the history. Its `seq` is the event number."""

    entry: HistoryEntry


class Bye(msgspec.Struct, frozen=True, kw_only=True, tag="bye"):
    """The node closes the subscription. `reason`: a sentence; `code`: an error code (`slow_reader`, `not_ready` …)."""

    code: str
    reason: str


Frame = Hello | Summary | Nodes | Tasks | History | Bye


class Watch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Message that a client may send over the WebSocket at any time: ids of the tasks to follow, replacing the earlier
    ones, and the number of fastest downloads."""

    watch: list[str] = []
    top: int = 0
