"""Read and follow the history of events in the cluster state, and put its entries into words."""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice

from msgspec.structs import replace

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.event_kinds import Kind, api_kind, shown_kind
from ariacluster.domain.settings import SETTINGS
from ariacluster.messages import message, parse, text_fields, texts
from ariacluster.protocol.cluster_resources import HistoryEntry
from ariacluster.protocol.routes import DEFAULT_LIMIT
from ariacluster.time_zones import to_datetime
from ariacluster_node.state.history import Entry
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.replica_mode import Mode
from ariacluster_node.state.state_machine import ApplyResult

Watcher = Callable[[Sequence[Entry]], None]

UNLIMITED_AT_0 = ("speed_limit", "upload_limit", "origin_connections", "max_downloads")
"""The settings for which 0 means "no limit". The history shows that in words, as the web app does in the empty field."""

WITH_DETAIL = {
    Kind.TASK_COMPLETED: "copy.delivered",
    Kind.TASK_COPIED: "event.task_moved_files",
    Kind.TASK_CONTINUED: "event.task_continued_at",
    Kind.TASK_RESTARTED: "event.task_restarted_on",
    Kind.NODE_STOPPED: "event.node_asleep",
}
"""The message codes that replace the usual text of these kinds of history entries if the entry has a detail."""


class HistoryService:
    """Reads the history and passes new entries to watchers."""

    def __init__(self, replica: Replica, unrecorded_incidents: Callable[[], Sequence[Entry]]) -> None:
        self._replica = replica
        self._unrecorded_incidents = unrecorded_incidents
        self._watchers: list[Watcher] = []
        self._last_seq = 0
        replica.watch(self._on_applied)

    @property
    def newest(self) -> int:
        """The sequence number of the latest history entry; 0 if there is none."""
        return self._replica.state.history.seq

    def query(
        self,
        *,
        task: str | None = None,
        node: str | None = None,
        kinds: Sequence[str] = (),
        before: int | None = None,
        limit: int = DEFAULT_LIMIT,
    ) -> list[HistoryEntry]:
        """Return up to `limit` matching history entries, newest first. Raises `InvalidInput` for an unknown kind.

        Args:
            task: A task's id, or the start of one.
            node: A node's id or name.
            kinds: The kinds of entries to return; all if empty.
            before: Only entries with a lower sequence number are returned, and no provisional ones.
        """
        wanted = frozenset(map(parse_kind, kinds))
        exact_task = self._replica.state.tasks.get(task or "")

        def matching(entries: Iterable[Entry]) -> Iterator[Entry]:
            for entry in entries:
                is_included = exact_task is not None and entry.includes(exact_task)
                if (
                    (task is None or is_included or (entry.task and entry.task.startswith(task)))
                    and (node is None or node in (entry.node, entry.node_name))
                    and (not wanted or entry.kind in wanted)
                ):
                    yield entry.about(exact_task) if exact_task and is_included else entry

        numbered = list(islice(matching(self._before(before)), limit))
        # A page ends with a numbered entry, because a client asks for the next page with the number of the last one.
        room = limit - 1 if numbered else limit
        provisional = list(islice(matching(self._local_entries()), room if before is None else 0))
        return [*map(self._provisional_entry, provisional), *map(history_entry, numbered[: limit - len(provisional)])]

    def provisional(self, limit: int) -> list[HistoryEntry]:
        """Return the latest events that only this node knows because it has no leader, the oldest first."""
        return [self._provisional_entry(entry) for entry in islice(self._local_entries(), limit)][::-1]

    def _local_entries(self) -> Iterator[Entry]:
        """Return the provisional events, newest first. They end with the first sign of a leader, so that none shows twice."""
        replica = self._replica
        if replica.fallback is None or replica.mode is not Mode.STANDALONE:
            return iter(())
        # The cluster already has some of the tasks if the leader was lost again during a hand-over.
        of_tasks = (entry for entry in reversed(replica.fallback.events) if entry.task in replica.unsynced)
        return heapq.merge(of_tasks, reversed(self._unrecorded_incidents()), key=lambda entry: entry.at, reverse=True)

    def _provisional_entry(self, entry: Entry) -> HistoryEntry:
        # With the latest number, a client that continues from this entry misses no event.
        return replace(history_entry(entry), seq=self.newest, provisional=True)

    def since(self, seq: int) -> list[Entry] | None:
        """Return all entries after number `seq` in order; None if some of them are missing here."""
        history = self._replica.state.history
        missing, known = history.seq - seq, len(history.entries)
        return None if not 0 <= missing <= known else list(islice(history.entries, known - missing, None))

    def watch(self, watcher: Watcher) -> Callable[[], None]:
        """Call `watcher` with new history entries, each once and in order. Return a function that stops the calls.

        After a snapshot has replaced the state, the watcher gets the entries that it has missed, as far as they still exist.
        """
        self._watchers.append(watcher)
        return lambda: self._watchers.remove(watcher)

    def _before(self, before: int | None) -> Iterator[Entry]:
        entries = self._replica.state.history.entries
        newer = 0 if before is None or not entries else max(0, entries[-1].seq - before + 1)
        return islice(reversed(entries), newer, None)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is not None and not applied.events:
            return
        seq = self._replica.state.history.seq
        if applied is not None:
            entries: Sequence[Entry] = applied.events
        elif seq < self._last_seq:
            entries = ()  # The node has moved to another cluster, whose old entries must not look new.
        elif (missed := self.since(self._last_seq)) is not None:
            entries = missed
        else:
            entries = tuple(self._replica.state.history.entries)
        self._last_seq = seq
        if not entries:
            return
        for watcher in list(self._watchers):
            watcher(entries)


def parse_kind(name: str, *, field: str = "kind") -> Kind:
    """Return the kind of event with this name. Raises `InvalidInput` for the request's `field` if the name is unknown."""
    try:
        return Kind(api_kind(name.lower()))
    except ValueError:
        valid = ", ".join(map(shown_kind, Kind))
        raise InvalidInput("request.kind", name=repr(name), valid=valid, field=field) from None


def history_entry(entry: Entry) -> HistoryEntry:
    """Return a history entry as shown by the API."""
    text = event_message(entry)
    return HistoryEntry(
        seq=entry.seq,
        at=to_datetime(entry.at),
        kind=entry.kind.value,
        **text_fields("text", text),
        task=entry.task or None,
        task_name=entry.name or None,
        node=entry.node or None,
        node_name=entry.node_name or None,
        requested_by=entry.requested_by,
        count=entry.count,
    )


def event_message(entry: Entry) -> str:
    """Return a translatable message that describes a history entry."""
    if entry.kind is Kind.LEADER_ELECTED and parse(entry.detail):
        return entry.detail
    return message(
        (entry.detail and WITH_DETAIL.get(entry.kind)) or f"event.{entry.kind}",
        n=entry.count,
        name=entry.name or entry.task,
        node=entry.node_name or entry.node,
        detail=_detail(entry),
    )


def _detail(entry: Entry) -> str | list[str]:
    if entry.kind is Kind.SETTINGS_CHANGED:
        return _setting_changes(entry.detail) or ["event.other_fields"]
    if entry.kind is Kind.TASK_EDITED:
        return _field_labels(entry.detail) or ["event.other_fields"]
    return entry.detail or entry.node_name


def _field_labels(names: str) -> list[str]:
    """Return the message codes of the labels for a task's comma-separated fields. Those that only the node sets have none."""
    return [label for name in names.split(", ") if (label := f"task_field.{name}") in texts()]


def _setting_changes(detail: str) -> list[str]:
    """Return a message for each setting that a history entry lists as changed, and that has a label.

    A line of `detail` is `NAME=VALUE`, or only the name if the value is secret or a table.
    """
    changes: dict[str, str] = {}
    for line in detail.splitlines():
        name, has_value, value = line.partition("=")
        label = "set.slow_mode" if name == "slow_mode_until" else f"set.{name}"
        if label in texts():
            change = _setting_change(name, value) if has_value else message("event.setting_new", label=label)
            changes.setdefault(label, change)
    return list(changes.values())


def _setting_change(name: str, value: str) -> str:
    label = f"set.{name}"
    setting = SETTINGS.get(name)
    if setting and setting.kind in ("size", "speed") and value != "0":
        return message("event.setting_size", label=label, size=value)
    if choices := _labels_of_choices(name, value):
        return message("event.setting_choices", label=label, choices=choices)
    if value in ("on", "off"):
        value = "event.setting_on" if value == "on" else "event.setting_off"
    elif not value or (value == "0" and name in UNLIMITED_AT_0):
        value = f"{label}.none" if f"{label}.none" in texts() else "event.setting_empty"
    return message("event.setting", label=label, value=value)


def _labels_of_choices(name: str, value: str) -> list[str]:
    """Return the message codes for a value that consists of choices, such as `download_failed,node_lost`; else none."""
    group = "strategy" if name == "strategy" else f"set.{name}"
    labels = [f"{group}.{api_kind(choice)}" for choice in value.split(",")]
    return labels if name in ("strategy", "notify_on") and set(labels) <= texts().keys() else []
