"""The replicated state: tasks and members, with the indexes that keep scheduling cheap.

Every change of a task goes through `put`. Tasks are frozen, so the versions before and after a change can be passed around
freely.
"""

import heapq
import math
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec
from sortedcontainers import SortedDict

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member, RemovedMember, substitute_name
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import FINAL, TRANSITIONS, CopyState, Task, TaskState, after_transition, name_of
from ariacluster.domain.task_spec import TaskSpec, spec_size
from ariacluster.messages import message
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster_node.peers.access import Invitation, Lock
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.state import trust
from ariacluster_node.state.commands import Outcome, Refusal
from ariacluster_node.state.commands.cluster_commands import ServerKeys
from ariacluster_node.state.duplicates import active_torrent, identities
from ariacluster_node.state.finished_tasks import FinishedTasks
from ariacluster_node.state.history import History, Note
from ariacluster_node.state.origin_servers import Hold, OriginAccess, Outage, access, origins_of, wanted_connections
from ariacluster_node.state.queue import PendingQueue, QueueKey, is_put_first, queue_key, requirements_of

MAX_REMOVED_IDS = 262_144
"""The number of removed task ids that are remembered at least.

A new task must not reuse such an id, because a node may still have the old task's files. The number exceeds `MAX_TASKS`, so
that a node that was offline while the whole list was emptied still deletes all files.
"""

MAX_REMOVED_MEMBERS = 64
"""The most removed nodes that are remembered. There is a limit because a container may get a new id with every start."""

DROP_BATCH = 4096
"""How many of a dict's oldest items `drop_oldest` deletes at once.

Finding the first key of a dict passes over all deleted keys, so deleting them one by one is slow. An `OrderedDict` would avoid
that, but copying 65,536 items for a snapshot would take 7 ms instead of 0.2 ms.
"""


EMPTY: dict[str, str] = {}
"""The one empty dict that all task specs share; see `_share_empty_dicts`."""

INACTIVE = frozenset({TaskState.FAILED, TaskState.CANCELED})
"""States of tasks that do not count as duplicates."""


VALUES = (
    "members", "settings", "holds", "outages", "next_seq", "latest_submit_at", "merged_clusters", "successor",
    "term", "history", "usage", "notified", "latest_at", "members_changed", "lock", "access_version", "invitations",
    "setting_owners",
    "removed_members", "server_keys",
)  # fmt: skip
"""The names of the fields of `ClusterState` that `undo` restores by assignment.

They are all that commands change, except tasks, removed ids and events.
"""

_VALUES = attrgetter(*VALUES)


class Mark(NamedTuple):
    """A savepoint within a proposal, to which `ClusterState.undo` can return."""

    values: tuple[Any, ...]
    """The values of the fields in `VALUES`."""
    changes: int
    """The number of task changes so far."""
    notes: int
    """The number of events so far."""
    removed_ids_count: int
    """The number of task ids that the proposal has removed so far."""


class Change(NamedTuple):
    """The versions of a task before and after a change. `before` is None for a new task, and `after` for a removed one."""

    before: Task | None
    after: Task | None


class ClusterState:
    """All tasks and members of the cluster. Only `state_machine.apply` changes it."""

    def __init__(self) -> None:
        self.tasks: dict[str, Task] = {}
        self.members: dict[str, Member] = {}
        self.removed_members: dict[str, RemovedMember] = {}
        """The latest removed nodes by id, the oldest first."""
        self.lock: Lock | None = None
        """The cluster's password and tokens; None before its first entry, and if version 0.1.0 left it open.

        Requests are checked against `LocalNode.access` instead, because a state may be outdated.
        """
        self.access_version = 0
        """A counter that increases whenever the lock or the set of members changes; see `peers.access.Access`."""
        self.invitations: dict[bytes, Invitation] = {}
        """The latest invitations by their `join_key`, the oldest first."""
        self.settings = ClusterSettings()
        self.setting_owners: dict[str, str] = {}
        """For each sensitive setting that an owner or `admin` has set: the id of the node that has authenticated that user."""
        self.holds: dict[str, Hold] = {}
        """The busy origin servers that all nodes leave alone for a while, by `host:port`."""
        self.outages: dict[str, dict[str, Outage]] = {}
        """The origin servers that could not be reached, by `host:port` and then by node id. The oldest failure comes first."""
        self.server_keys: dict[str, ServerKeys] = {}
        """The keys of SFTP servers, by `LearnServerKeys.server`."""
        self.next_seq = 1
        """The sequence number (`Task.seq`) for the next new task."""
        self.latest_submit_at = 0
        """The time of the latest submission in ms. It keeps queue positions in order when the nodes' clocks differ a little."""
        self.latest_at = 0
        """The latest time that any proposal has had, in ms since the epoch. `check_deadlines` detects a wrong clock with it."""
        self.recent_proposals: dict[str, tuple[Outcome, ...]] = {}
        """The outcomes of the latest proposals by id, so that a repeated proposal is not applied again."""
        self.removed_ids: dict[str, bool] = {}
        """The ids of the latest removed tasks. The value is True if every folder must also delete the task's files."""
        self.merged_clusters: dict[str, bool] = {}
        """Ids of the clusters that were merged into this one, and whether all their tasks were imported."""
        self.successor: Membership | None = None
        """The cluster that this one is merged into. Once set, the state no longer changes."""
        self.history = History()
        self.notified: dict[str, int] = {}
        """For each notification target, the number of the last event that was sent to it."""
        self.usage: dict[str, DayUsage] = {}
        """The traffic statistics by day (`YYYY-MM-DD`)."""
        self.term = 0
        """Latest Raft term recorded in the history."""
        self.command_version = 1
        """Newest command version ever applied. A node that does not understand it cannot join."""
        self._create_indexes()
        self._last_assignments: dict[str, int] = {}
        self.assignments = 0
        """The number of assignments since this node loaded the state. It is not replicated, so it may differ between nodes."""
        self.begin_proposal(lambda _before, task: task)

    def begin_proposal(self, with_sender: Callable[[Task | None, Task], Task]) -> None:
        """Reset the lists of changes and events for the next proposal.

        `with_sender` gets the old and the new version of each task that the proposal changes, and adds a note of its sender.
        """
        self._with_sender = with_sender
        self.changes: list[Change] = []
        self.members_changed = False
        self.notes: list[Note] = []
        self._new_removed_ids: list[str] = []

    def _create_indexes(self) -> None:
        """Create the indexes. They are derived from the tasks and never replicated."""
        self.spec_bytes = 0
        """The total size of all task specs in bytes."""
        self.queue = PendingQueue()
        self.by_state: dict[TaskState, SortedDict[int, str]] = {state: SortedDict() for state in TaskState}
        """For each state, the ids of its tasks by sequence number."""
        self.order: SortedDict[int, str] = SortedDict()
        """The ids of all tasks by sequence number, which is the order of submission."""
        self.groups: dict[str, None] = {}
        """The ids of the tasks that are groups, as an ordered set."""
        self.scheduled: dict[str, None] = {}
        """The ids of the groups that have a `sync_schedule`, as an ordered set."""
        self.put_first: set[str] = set()
        """The ids of the tasks for which `is_put_first` is true."""
        self._assigned: dict[str, set[str]] = {}
        self._idle: dict[str, SortedDict[QueueKey, str]] = {}
        self._expected: dict[str, int] = {}
        self._unsized: dict[str, int] = {}
        self.watched: dict[str, None] = {}
        """The ids of the tasks whose copies the leader must keep checking, as an ordered set; see `is_watched`."""
        self.seeding: dict[str, None] = {}
        """The ids of the tasks that seed or whose seeding is paused, as an ordered set."""
        self.seeders: dict[str, set[str]] = {}
        """By node id, the ids of the tasks that the node seeds."""
        self.torrents: dict[str, set[str]] = {}
        """By info hash, the ids of the unfinished or seeding tasks with that torrent."""
        self.hidden: set[str] = set()
        """The ids of the tasks that aria2 clients have cleared from their list; see `Dismiss`."""
        self.followed: set[str] = set()
        """The ids of the tasks whose link has led to a torrent file."""
        self.finished = FinishedTasks()
        self._connections: dict[str, int] = {}
        self._by_link: dict[int, int | tuple[int, ...]] = {}
        """The sequence numbers of the tasks that have a link, by the link's hash (`duplicates.key_of`).

        The value is a plain int in the common case of one task, and otherwise a sorted tuple.
        """

    def assigned_to(self, node: str) -> Iterator[Task]:
        """Yield the tasks that are assigned to `node`, in queue order."""
        return iter(sorted((self.tasks[task_id] for task_id in self._assigned.get(node, ())), key=queue_key))

    def idle_at(self, node: str) -> Iterator[Task]:
        """Yield the tasks assigned to `node` that it has not started, the last in the queue first."""
        idle = self._idle.get(node)
        return (self.tasks[task_id] for task_id in reversed(idle.values())) if idle else iter(())

    def load_of(self, node: str) -> int:
        """Return the number of tasks assigned to `node`."""
        return len(self._assigned.get(node, ()))

    def downloads_left(self, nodes: Iterable[str] | None = None) -> float:
        """Return how many more tasks may be assigned before the setting `max_downloads` is reached.

        Only the tasks of `nodes` count, by default those of all nodes. The result is infinite without a limit, and may be
        negative after the limit was lowered.
        """
        limit = self.settings.max_downloads
        if limit <= 0:
            return math.inf
        return limit - sum(map(self.load_of, self._assigned if nodes is None else nodes))

    def idle_count(self, node: str) -> int:
        """Return how many of its tasks `node` has not started."""
        return len(self._idle.get(node, ()))

    def expected_bytes(self, node: str) -> int:
        """Return the sum of `Task.lacking_bytes` for the node's tasks."""
        return self._expected.get(node, 0)

    def unsized_count(self, node: str) -> int:
        """Return how many of the node's tasks have an unknown size."""
        return self._unsized.get(node, 0)

    def connections_to(self, origin: str) -> int:
        """Return how many connections to `origin` the assigned tasks of all nodes may open together."""
        return self._connections.get(origin, 0)

    def last_assignment_of(self, node: str) -> int:
        """Return the value of the counter `assignments` when `node` last got a task; 0 if it got none."""
        return self._last_assignments.get(node, 0)

    def duplicates_of(self, spec: TaskSpec, *, newest_first: bool = False) -> Iterator[Task]:
        """Yield the unfinished and completed tasks that download the same file as `spec`, in order of submission.

        It skips tasks that may be a stranger's, because the stranger's proxy or server may have sent another
        file.
        """
        wanted = identities(spec)
        entries = filter(None, map(self._by_link.get, wanted))
        known = [(seqs,) if isinstance(seqs, int) else seqs for seqs in entries]
        if not known:
            return
        ordered = map(reversed, known) if newest_first else known
        for seq in heapq.merge(*ordered, reverse=newest_first):
            task = self.tasks[self.order[seq]]
            if self.lock and trust.is_unowned(task, self.members):
                continue
            if identities(task.spec).items() & wanted.items():
                yield task

    def access_of(self, node: str, origins: tuple[str, ...], now: int) -> OriginAccess:
        """Return whether `node` may get tasks for these origin servers, judging by recent connection failures.

        The servers are the mirrors of one task, so the best of them counts.
        """
        if not self.outages or not all(origin in self.outages for origin in origins):
            return OriginAccess.FREE
        return max((self._access(node, origin, now) for origin in origins), default=OriginAccess.FREE)

    def _access(self, node: str, origin: str, now: int) -> OriginAccess:
        return OriginAccess.NONE if self.probes(node, (origin,)) else access(self.outages[origin], node, now)

    def probes(self, node: str, origins: tuple[str, ...]) -> bool:
        """Return whether `node` is running a task that tests whether one of these origin servers is reachable again."""
        own = (self.outages[origin].get(node) for origin in origins if origin in self.outages)
        probes = (self.tasks.get(outage.probe) for outage in own if outage and outage.probe)
        return any(task is not None and task.assigned_to == node for task in probes)

    def outage_of(self, node: str, origins: tuple[str, ...]) -> Outage | None:
        """Return the outage that ends first if `node` can reach none of these origin servers; otherwise None."""
        own = [self.outages.get(origin, {}).get(node) for origin in origins]
        failing = [outage for outage in own if outage is not None and outage.consecutive_failures]
        return min(failing, key=lambda outage: outage.until) if failing and len(failing) == len(own) else None

    def name_of(self, node: str) -> str:
        """Return the name of a node, or its id if it is unknown."""
        member = self.members.get(node) or self.removed_members.get(node)
        return member.name if member else node

    def record_of(self, me: Member) -> Member:
        """Return a node's own record together with the fields that the cluster sets, such as its aliases.

        The node has the name that it has registered if it can't have the one that it wants.
        """
        known = self.members.get(me.id, me)
        if known.name != me.name:
            is_taken = any(me.name in other.references for other in self.members.values() if other.id != me.id)
            if is_taken or known.name == substitute_name(me.name, me.id):
                me = msgspec.structs.replace(me, name=known.name)
        return me.registered(known)

    def busy_nodes(self) -> list[str]:
        """Return the sorted ids of the nodes that have at least one task assigned."""
        return sorted(self._assigned)

    def put(self, task: Task) -> None:
        """Add or replace a task and update the indexes."""
        before = self.tasks.get(task.id)
        if before is None or before.spec is not task.spec:
            check_indexable(task)
            task = self._with_sender(before, task)
        self.changes.append(Change(before, task))
        if before is not None:
            if before.spec is not task.spec:
                self.spec_bytes += spec_size(task.spec) - spec_size(before.spec)
            self._unindex(before)
            self._index(task)
            self._update_links(before, task)
        else:
            self.load(task)
        if task.assigned_to is not None and (before is None or before.attempt != task.attempt):
            self.assignments += 1
            self._last_assignments[task.assigned_to] = self.assignments

    def load(self, task: Task) -> None:
        """Add a task without recording a change, for example from a snapshot."""
        _share_empty_dicts(task.spec)
        self.spec_bytes += spec_size(task.spec)
        self._index(task)
        self.order[task.seq] = task.id
        if task.state not in INACTIVE:
            self._index_links(task)

    def _index(self, task: Task) -> None:
        self.tasks[task.id] = task
        if is_put_first(task):
            self.put_first.add(task.id)
        if task.is_group:
            self.groups[task.id] = None
        if task.spec.sync_schedule:
            self.scheduled[task.id] = None
        self.by_state[task.state][task.seq] = task.id
        self.finished.add(task)
        if task.state is TaskState.PENDING:
            self.queue.add(task)
        if info_hash := active_torrent(task):
            self.torrents.setdefault(info_hash, set()).add(task.id)
        if task.hidden:
            self.hidden.add(task.id)
        if task.metadata:
            self.followed.add(task.id)
        if is_watched(task):
            self.watched[task.id] = None
        if task.seeding:
            self.seeding[task.id] = None
            if task.seeder:
                self.seeders.setdefault(task.seeder, set()).add(task.id)
        if (node := task.assigned_to) is not None:
            self._index_assignment(task, node)

    def _index_assignment(self, task: Task, node: str) -> None:
        self._assigned.setdefault(node, set()).add(task.id)
        if task.state is TaskState.QUEUED:
            self._idle.setdefault(node, SortedDict())[queue_key(task)] = task.id
        _count(self._expected, node, task.lacking_bytes)
        _count(self._unsized, node, 0 if task.size else 1)
        for origin in origins_of(task.spec):
            _count(self._connections, origin, task.connections or wanted_connections(task.spec))

    def drop(self, task: Task, *, with_data: bool = False) -> None:
        """Delete a task and remember its id. With `with_data`, the nodes must delete its files, too."""
        self.changes.append(Change(task, None))
        self.spec_bytes -= spec_size(task.spec)
        self._unindex(task)
        if task.state not in INACTIVE:
            self._unindex_links(task)
        del self.tasks[task.id]
        del self.order[task.seq]
        self.note_removed(task.id, with_data)

    def note_removed(self, task_id: str, with_data: bool = False) -> None:
        """Remember the id of a removed task, unless it is known. With `with_data`, the nodes must delete its files, too."""
        if task_id not in self.removed_ids:
            self._new_removed_ids.append(task_id)
            self.removed_ids[task_id] = with_data

    def forget_old_removals(self) -> None:
        """Forget the oldest ids of removed tasks beyond `MAX_REMOVED_IDS`, to limit the memory."""
        drop_oldest(self.removed_ids, MAX_REMOVED_IDS)

    def put_member(self, member: Member) -> None:
        """Add or replace a member, if anything changed."""
        if self.members.get(member.id) != member:
            if member.id not in self.members:
                self.access_version += 1
            self.members = self.members | {member.id: member}
            self.members_changed = True
        if member.id in self.removed_members:
            self.removed_members = {node: known for node, known in self.removed_members.items() if node != member.id}

    def put_removed_member(self, removed: RemovedMember) -> None:
        """Add a node to the end of the list of removed members, and forget the oldest beyond `MAX_REMOVED_MEMBERS`."""
        others = [known for known in self.removed_members.values() if known.id != removed.id]
        self.removed_members = {known.id: known for known in [*others, removed][-MAX_REMOVED_MEMBERS:]}
        self.members_changed = True

    def drop_member(self, node: str) -> None:
        """Delete a node from the members."""
        self.members = {member_id: member for member_id, member in self.members.items() if member_id != node}
        self.access_version += 1
        self.members_changed = True

    def note(self, kind: Kind, node: str = "", detail: str = "", age_ms: int = 0, task: Task | None = None) -> None:
        """Record an event about the cluster or a node. It enters the history once the proposal is applied."""
        self.notes.append(
            Note(kind, task, node=node, node_name=self.name_of(node) if node else "", detail=detail, age_ms=age_ms)
        )

    def mark(self) -> Mark:
        """Return a savepoint for `undo`. This takes only 0.5 µs, because values are replaced and never changed in place."""
        return Mark(_VALUES(self), len(self.changes), len(self.notes), len(self._new_removed_ids))

    def undo(self, mark: Mark) -> None:
        """Roll the state back to a savepoint of the same proposal, after a command has raised an exception.

        If the command had changed tasks, all indexes are rebuilt, which takes seconds for 100,000 tasks.
        """
        for name, value in zip(VALUES, mark.values, strict=True):
            setattr(self, name, value)
        for task_id in self._new_removed_ids[mark.removed_ids_count :]:
            self.removed_ids.pop(task_id, None)
        changed = self.changes[mark.changes :]
        del self.changes[mark.changes :], self.notes[mark.notes :], self._new_removed_ids[mark.removed_ids_count :]
        if not changed:
            return
        for before, after in reversed(changed):
            if before is not None:
                self.tasks[before.id] = before
            elif after is not None:
                self.tasks.pop(after.id, None)
        tasks = sorted(self.tasks.values(), key=lambda task: task.seq)
        self.tasks = {}
        self._create_indexes()
        for task in tasks:
            self.load(task)

    def clear(self) -> None:
        """Free the tasks one at a time, so that other threads can run meanwhile. Call this only for a discarded state."""
        self.queue.clear()
        while self.tasks:
            self.tasks.popitem()
        while self.recent_proposals:
            self.recent_proposals.popitem()

    def transition(self, task: Task, name: str, at: int, **fields: Any) -> Outcome:
        """Move the task to the target state of `TRANSITIONS[name]`, and set the given `fields`.

        Returns a refusal if the task's current state does not allow that transition.
        """
        transition = TRANSITIONS[name]
        if task.state not in transition.sources:
            allowed = [state for state in TaskState if state in transition.sources]
            reason = message_about(task, "refused.state", state=task.state, action=name, allowed=allowed)
            return Refusal("invalid_transition", reason)
        self.put(after_transition(task, name, at, **fields))
        return None

    def find(self, task_id: str) -> Task | Refusal:
        """Return the task with this id, or a refusal if there is none."""
        task = self.tasks.get(task_id)
        return task if task is not None else Refusal("task_not_found", message("refused.no_task", id=task_id))

    def current(self, task_id: str, attempt: int) -> Task | Refusal:
        """Return the task if `attempt` is its running attempt, or else a refusal.

        This rejects the reports of a node whose attempt was taken back.
        """
        task = self.find(task_id)
        if isinstance(task, Task) and (task.attempt != attempt or task.assigned_to is None):
            return self.stale_attempt(task, attempt)
        return task

    @staticmethod
    def stale_attempt(task: Task, attempt: int) -> Refusal:
        """Refuse a report about an attempt that has ended."""
        reason = message("refused.attempt_over", attempt=attempt, id=task.id, state=task.state, now=task.attempt)
        return Refusal("stale_attempt", reason)

    def _update_links(self, before: Task, after: Task) -> None:
        """Update the index of duplicates if the task has other links, or has entered or left the states failed and canceled."""
        has_same_links = before.spec is after.spec or before.spec.urls == after.spec.urls
        if has_same_links and (before.state in INACTIVE) == (after.state in INACTIVE):
            return
        if before.state not in INACTIVE:
            self._unindex_links(before)
        if after.state not in INACTIVE:
            self._index_links(after)

    def _index_links(self, task: Task) -> None:
        for key in identities(task.spec):
            known = self._by_link.get(key, ())
            others = (known,) if isinstance(known, int) else known
            self._by_link[key] = tuple(sorted((*others, task.seq))) if others else task.seq

    def _unindex_links(self, task: Task) -> None:
        for key in identities(task.spec):
            known = self._by_link[key]
            left = () if isinstance(known, int) else tuple(seq for seq in known if seq != task.seq)
            if left:
                self._by_link[key] = left[0] if len(left) == 1 else left
            else:
                del self._by_link[key]

    def _unindex(self, task: Task) -> None:
        self.groups.pop(task.id, None)
        self.scheduled.pop(task.id, None)
        del self.by_state[task.state][task.seq]
        self.finished.remove(task)
        if task.state is TaskState.PENDING:
            self.queue.discard(task)
        if info_hash := active_torrent(task):
            self.torrents[info_hash].discard(task.id)
            if not self.torrents[info_hash]:
                del self.torrents[info_hash]
        self.watched.pop(task.id, None)
        self.put_first.discard(task.id)
        self.hidden.discard(task.id)
        self.followed.discard(task.id)
        self.seeding.pop(task.id, None)
        if seeder := task.seeder:
            self.seeders[seeder].discard(task.id)
            if not self.seeders[seeder]:
                del self.seeders[seeder]
        if (node := task.assigned_to) is not None:
            self._assigned[node].discard(task.id)
            if not self._assigned[node]:
                del self._assigned[node]
            if task.state is TaskState.QUEUED:
                del self._idle[node][queue_key(task)]
                if not self._idle[node]:
                    del self._idle[node]
            _count(self._expected, node, -task.lacking_bytes)
            _count(self._unsized, node, 0 if task.size else -1)
            for origin in origins_of(task.spec):
                _count(self._connections, origin, -(task.connections or wanted_connections(task.spec)))


def is_watched(task: Task) -> bool:
    """Return whether the leader must keep checking the task's copies.

    That is so if the task asks for `copies`, seeds or has a pending delivery, or if a copy must be fetched, verified or
    deleted, or is on a missing disk.
    """
    if task.spec.copies or task.seeding or task.delivery_due or task.state is TaskState.DELIVERING:
        return task.state is TaskState.DOWNLOADING or bool(task.copies)
    return any(copy.has_work or copy.state is CopyState.AWAY for copy in task.copies)


def check_indexable(task: Task) -> None:
    """Raise any exception that indexing the task would raise, so that it occurs before the state is changed."""
    identities(task.spec)
    if task.state in FINAL:
        return  # Only the indexes of waiting and running tasks need the rest, and most tasks of a long list are finished.
    origins_of(task.spec)
    wanted_connections(task.spec)
    requirements_of(task)


def _share_empty_dicts(spec: TaskSpec) -> None:
    """Replace the spec's empty dicts by one shared dict, which saves 19 MB for 100,000 tasks.

    Specs are frozen, so nobody writes to the shared dict.
    """
    for name in ("options", "tags", "prefer_tags"):
        if not getattr(spec, name):
            msgspec.structs.force_setattr(spec, name, EMPTY)


def drop_oldest(known: dict[Any, Any], kept: int) -> None:
    """Drop the oldest items in batches, keeping at least `kept`."""
    if len(known) >= kept + DROP_BATCH:
        for oldest in list(islice(known, DROP_BATCH)):
            del known[oldest]


def _count(counts: dict[str, int], key: str, amount: int) -> None:
    """Add to a counter; counters of 0 are not stored."""
    if left := counts.get(key, 0) + amount:
        counts[key] = left
    else:
        counts.pop(key, None)


def message_about(task: Task, code: str, **values: Any) -> str:
    """Return the message `code` with the given values, plus the task's `name` for people and its `id` for programs."""
    return message(code, id=task.id, name=name_of(task), **values)
