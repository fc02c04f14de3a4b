"""Split the replicated state into small parts for a snapshot, and restore it. Indexes are not saved.

A head says how many items follow: tasks in the order of submission, recent proposals, removed ids and history, each in
parts of at most `ITEMS_PER_PART`. Writing and reading never block the interpreter for longer than one part takes.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice

import msgspec

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import Member, RemovedMember
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster_node.peers.access import Invitation, Lock
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.state.cluster_state import ClusterState, check_indexable
from ariacluster_node.state.commands import Outcome
from ariacluster_node.state.commands.cluster_commands import ServerKeys
from ariacluster_node.state.history import Entry
from ariacluster_node.state.origin_servers import Hold, Outage

SCHEMA = 9
"""The version of the snapshot format.

After a release, a new field gets a default instead of a new version, so that its snapshots stay readable.
`tests/contract/formats` checks that.
"""

ITEMS_PER_PART = 256
"""The most items in one part of a snapshot: about 64 KB, which take 0.5 ms to encode and 1 ms to decode."""


class Head(msgspec.Struct, frozen=True, kw_only=True, tag="head"):
    """The first part of a snapshot: the small fields of `ClusterState`, and how many items of each kind follow."""

    schema: int
    next_seq: int
    tasks: int
    """The number of tasks that follow. `recent_proposals` and `removed_ids` are such numbers, too."""
    recent_proposals: int
    removed_ids: int
    members: tuple[Member, ...]
    merged_clusters: dict[str, bool]
    command_version: int
    settings: ClusterSettings
    holds: dict[str, Hold]
    latest_submit_at: int
    term: int
    events: int
    """The number of history entries that follow."""
    last_event: int
    """The sequence number of the history's last entry."""
    successor: Membership | None
    outages: dict[str, dict[str, Outage]]
    notified: dict[str, int]
    days: int
    """The number of days of traffic statistics that follow."""
    latest_at: int
    lock: Lock | None
    access_version: int
    invitations: dict[bytes, Invitation]
    setting_owners: dict[str, str]
    removed_members: tuple[RemovedMember, ...]
    server_keys: dict[str, ServerKeys] = {}


class TasksPart(msgspec.Struct, frozen=True, tag="tasks"):
    """A part of a snapshot with tasks, in the order of their submission."""

    rows: list[Task]


class ProposalsPart(msgspec.Struct, frozen=True, tag="recent"):
    """A part of a snapshot with the ids of recent proposals and their outcomes."""

    rows: list[tuple[str, tuple[Outcome, ...]]]


class RemovedPart(msgspec.Struct, frozen=True, tag="removed"):
    """A part of a snapshot with the ids of removed tasks."""

    rows: list[tuple[str, bool]]
    """Each id with whether its files must be deleted."""


class HistoryPart(msgspec.Struct, frozen=True, tag="history"):
    """A part of a snapshot with entries of the history, the oldest first."""

    rows: list[Entry]


class UsagePart(msgspec.Struct, frozen=True, tag="usage"):
    """A part of a snapshot with one day of traffic statistics."""

    rows: list[DayUsage]


Part = Head | TasksPart | ProposalsPart | RemovedPart | HistoryPart | UsagePart


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A shallow copy of the replicated state at one moment. Its tasks are frozen, so a thread can read it safely."""

    next_seq: int
    tasks: dict[str, Task]
    members: dict[str, Member]
    recent_proposals: dict[str, tuple[Outcome, ...]]
    removed_ids: dict[str, bool]
    merged_clusters: dict[str, bool]
    command_version: int
    settings: ClusterSettings
    holds: dict[str, Hold]
    latest_submit_at: int
    term: int
    events: tuple[Entry, ...]
    last_event: int
    successor: Membership | None
    server_keys: dict[str, ServerKeys]
    outages: dict[str, dict[str, Outage]]
    notified: dict[str, int]
    usage: dict[str, DayUsage]
    latest_at: int
    lock: Lock | None
    access_version: int
    invitations: dict[bytes, Invitation]
    setting_owners: dict[str, str]
    removed_members: dict[str, RemovedMember]


class TaskIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """The few fields that are read from a task that cannot be decoded as a whole, to make a placeholder for it."""

    id: str
    seq: int
    node: str | None = None
    attempt: int = 0
    created_at: int = 0
    updated_at: int = 0


class UnknownSchema(AriaClusterError):
    """The snapshot has a format version that this release cannot read."""

    code, title = "unknown_schema", "Unsupported snapshot version"


def take(state: ClusterState) -> Snapshot:
    """Copy the state. Takes a few milliseconds for 100,000 tasks; the rest can be done in another thread."""
    return Snapshot(
        next_seq=state.next_seq,
        tasks=state.tasks.copy(),
        members=state.members.copy(),
        recent_proposals=state.recent_proposals.copy(),
        removed_ids=state.removed_ids.copy(),
        merged_clusters=state.merged_clusters.copy(),
        command_version=state.command_version,
        settings=state.settings,
        holds=state.holds.copy(),
        latest_submit_at=state.latest_submit_at,
        term=state.term,
        events=tuple(state.history.entries),
        last_event=state.history.seq,
        successor=state.successor,
        outages=state.outages.copy(),
        server_keys=state.server_keys,
        notified=state.notified,
        usage=state.usage,
        latest_at=state.latest_at,
        lock=state.lock,
        access_version=state.access_version,
        invitations=state.invitations,
        setting_owners=state.setting_owners,
        removed_members=state.removed_members,
    )


def parts(snapshot: Snapshot) -> Iterator[Part]:
    """Yield the parts to write, in order."""
    yield Head(
        schema=SCHEMA,
        next_seq=snapshot.next_seq,
        tasks=len(snapshot.tasks),
        recent_proposals=len(snapshot.recent_proposals),
        removed_ids=len(snapshot.removed_ids),
        members=tuple(snapshot.members.values()),
        merged_clusters=snapshot.merged_clusters,
        command_version=snapshot.command_version,
        settings=snapshot.settings,
        holds=snapshot.holds,
        latest_submit_at=snapshot.latest_submit_at,
        term=snapshot.term,
        events=len(snapshot.events),
        last_event=snapshot.last_event,
        successor=snapshot.successor,
        outages=snapshot.outages,
        server_keys=snapshot.server_keys,
        notified=snapshot.notified,
        days=len(snapshot.usage),
        latest_at=snapshot.latest_at,
        lock=snapshot.lock,
        access_version=snapshot.access_version,
        invitations=snapshot.invitations,
        setting_owners=snapshot.setting_owners,
        removed_members=tuple(snapshot.removed_members.values()),
    )
    # The dict needs no sorting: tasks are inserted in the order of their seq, and a change keeps their place.
    for tasks in _batches(snapshot.tasks.values()):
        yield TasksPart(tasks)
    for remembered in _batches(snapshot.recent_proposals.items()):
        yield ProposalsPart(remembered)
    for removed in _batches(snapshot.removed_ids.items()):
        yield RemovedPart(removed)
    for entries in _batches(snapshot.events):
        yield HistoryPart(entries)
    for usage in snapshot.usage.values():  # A single day of statistics can be as large as a whole part of tasks.
        yield UsagePart([usage])


def restore(written: Iterable[Part]) -> ClusterState:
    """Build the state from the parts of a snapshot; the reverse of `parts`.

    Raises `UnknownSchema` for another schema version, and `ValueError` with a sentence for users if parts are missing or out of
    order.
    """
    remaining = iter(written)
    head = next(remaining, None)
    if not isinstance(head, Head):
        raise ValueError("The snapshot is damaged: its head is missing.")
    if head.schema != SCHEMA:
        raise unknown_schema(head.schema)
    state = ClusterState()
    state.members = {member.id: member for member in head.members}
    state.removed_members = {removed.id: removed for removed in head.removed_members}
    state.merged_clusters = dict(head.merged_clusters)
    state.command_version = head.command_version
    state.settings = head.settings
    state.holds = dict(head.holds)
    state.latest_submit_at = head.latest_submit_at
    state.latest_at = head.latest_at
    state.lock = head.lock
    state.access_version = head.access_version
    state.invitations = head.invitations
    state.setting_owners = head.setting_owners
    state.term = head.term
    state.history.seq = head.last_event
    state.successor = head.successor
    state.outages = dict(head.outages)
    state.server_keys = head.server_keys
    state.notified = head.notified
    state.next_seq = head.next_seq
    for part in remaining:
        match part:
            case TasksPart(tasks):
                _load_tasks(state, tasks)
            case ProposalsPart(remembered) if not any(proposal in state.recent_proposals for proposal, _ in remembered):
                state.recent_proposals.update(remembered)
            case RemovedPart(removed) if not any(task_id in state.removed_ids for task_id, _ in removed):
                for task_id, with_data in removed:
                    state.note_removed(task_id, with_data)
            case HistoryPart(entries) if _continues(entries, state.history.entries):
                state.history.entries.extend(entries)
            case UsagePart([usage]) if usage.day not in state.usage:
                state.usage[usage.day] = usage
            case _:
                raise ValueError("The snapshot is damaged: a part is duplicated or out of order.")
    _check_complete(state, head)
    return state


def _load_tasks(state: ClusterState, tasks: list[Task]) -> None:
    for task in tasks:
        if task.id in state.tasks or task.seq in state.order:
            raise ValueError(f"The snapshot is damaged: it contains download {task.id} twice.")
        try:
            check_indexable(task)
        except Exception:
            # Only a bug makes a task impossible to index, but one such task must not keep the node from starting.
            task = unreadable_task(task)
        state.load(task)


def _check_complete(state: ClusterState, head: Head) -> None:
    for items, found, expected in (
        ("tasks", len(state.tasks), head.tasks),
        ("proposals", len(state.recent_proposals), head.recent_proposals),
        ("removed ids", len(state.removed_ids), head.removed_ids),
        ("entries of the history", len(state.history.entries), head.events),
        ("days of the statistics", len(state.usage), head.days),
    ):
        if found != expected:
            raise ValueError(f"The snapshot is incomplete: it has {found} of {expected} {items}.")


def unreadable_task(task: Task | TaskIdentity) -> Task:
    """Return a failed placeholder for a task that cannot be decoded or indexed. It is the same on every node."""
    return Task(
        id=task.id,
        spec=TaskSpec(urls=()),
        seq=task.seq,
        state=TaskState.FAILED,
        node=task.node,
        attempt=task.attempt,
        reason="task.unreadable",
        created_at=task.created_at,
        updated_at=task.updated_at,
    )


def _continues(entries: list[Entry], known: deque[Entry]) -> bool:
    return not known or not entries or entries[0].seq > known[-1].seq


def unknown_schema(schema: object) -> UnknownSchema:
    """Return the error for a snapshot with this unsupported format version."""
    return UnknownSchema(
        f"The snapshot has schema {schema!r}, but this version reads only {SCHEMA}. Use the version that wrote it."
    )


def _batches[T](items: Iterable[T]) -> Iterator[list[T]]:
    left = iter(items)
    while batch := list(islice(left, ITEMS_PER_PART)):
        yield batch
