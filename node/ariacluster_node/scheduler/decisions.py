"""Decide which tasks to assign, move, release and remove. Run by the leader; keeps nothing between calls.

Level-triggered: called again after its commands were applied, it proposes nothing. If a response was lost, it proposes
the same commands again, which the state machine applies only once.
"""

import math
from collections.abc import Collection, Iterable, Iterator
from contextlib import nullcontext
from functools import partial
from heapq import nlargest
from itertools import accumulate, islice, takewhile

import msgspec
from sortedcontainers import SortedList

from ariacluster.domain.errors import TaskGuard
from ariacluster.domain.seeding import MAX_INTERRUPTION_S
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import message
from ariacluster.units import format_size
from ariacluster_node.peers.status_report import OFFLINE_AFTER_S, NodeView, StatusReport
from ariacluster_node.scheduler.placement import (
    MAX_PREFETCH_TASKS,
    PREFETCH_S,
    Candidate,
    Choice,
    candidate,
    choose,
    estimated_size,
    hold_for,
    keeper_wait_reason,
    penalties,
    stays_on,
)
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Command, Expire, Move, Release, StopSeeding, UseSpare
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.origin_servers import OriginAccess, allowed_connections, origins_of, wanted_connections
from ariacluster_node.state.queue import Origins, PendingQueue, overtakes, queue_key, requirements_of
from ariacluster_node.state.retry import counts_tries

MAX_COMMANDS = 64
"""Commands per decision. Each has about 200 bytes, so a proposal stays well below 32 KB."""

NEARLY_DONE_S = 5.0
"""A download that needs no longer than this is finished where it is instead of being moved."""

SWITCH_S = 2.0
"""Seconds that a download loses when it switches to other partial data."""

SOON_S = 1.0
"""A waiting task is not moved if it starts within this time, or if moving it gains no more than this."""

LINK_ESTIMATE_S = 30.0
"""If a task would finish within this time where it waits, its expected end decides about a move, not its start: a free
slot does not help if the link is saturated. Link utilization is only an estimate, so longer tasks always use a free
slot."""

MAX_LOOKAHEAD = 16
"""Pending tasks to look at when no node has room for them."""

OVERTAKING_TASKS = 8
"""Tasks that may wait on a node ahead of those of lower priority. With too few, aria2 starts those in between; with too many,
urgent tasks wait on a slow node."""

RESTART_S = 30.0
"""Maximum seconds between a crash and the release of the node's tasks, by which the node may have restarted."""

LONG_HOLD_MS = 10_000
"""If an origin is on hold for longer than this, its waiting tasks give up their slots."""


def candidates(state: ClusterState, nodes: Iterable[NodeView]) -> list[Candidate]:
    """Return the members with their load as placement sees it."""
    views = list(nodes)
    fastest = max((view.report.peak_speed for view in views if view.report), default=0)
    return [
        candidate(
            view,
            load=state.load_of(view.member.id),
            unwritten=state.expected_bytes(view.member.id) - _received_bytes(state, view),
            last_assignment=state.last_assignment_of(view.member.id),
            settings=state.settings,
            fastest=fastest,
            unsized=state.unsized_count(view.member.id),
        )
        for view in views
    ]


def _received_bytes(state: ClusterState, view: NodeView) -> int:
    """Return the bytes that the node already has of its tasks of known size."""
    if (report := view.report) is None:
        return 0
    here = (task for task_id in report.tasks if (task := state.tasks.get(task_id)))
    return sum(task.size - _unwritten_bytes(task, report) for task in here if task.assigned_to == view.member.id)


def decide(
    state: ClusterState, nodes: Iterable[NodeView], now: int, *, node_timeout: float, guard: TaskGuard = nullcontext
) -> list[Command]:
    """Return the commands to propose now (`now` in ms, `node_timeout` in seconds), at most `MAX_COMMANDS`; call again
    for more.

    The cost grows with the number of assignments times nodes and with the number of distinct requirements, not with the
    number of tasks.
    """
    return _Decision(state, nodes, now, node_timeout, guard).commands()


def decide_alone(
    state: ClusterState, queue: PendingQueue, me: NodeView, now: int, *, guard: TaskGuard = nullcontext
) -> list[Command]:
    """Like `decide`, for the standalone node `me`: assign it the tasks of `queue` that it may run."""
    return list(islice(_LocalDecision(state, [me], now, math.inf, guard).assign(queue), MAX_COMMANDS))


class _Decision:
    """One decision. It keeps track of its own assignments, which the state does not have yet."""

    def __init__(
        self, state: ClusterState, nodes: Iterable[NodeView], now: int, node_timeout: float, guard: TaskGuard
    ) -> None:
        self._guard = guard
        self._state = state
        self._now = now
        self._strategy = state.settings.strategy
        self._views = {view.member.id: view for view in nodes}
        self._lost = {
            node for node, view in self._views.items() if view.silent_for is not None and view.silent_for > node_timeout
        }
        available = candidates(state, self._views.values())
        self._nodes = {c.id: c for c in available if c.id not in self._lost}
        self._opened: dict[str, int] = {}
        self._probed: set[tuple[str, str]] = set()
        self._assignments = state.assignments
        self._downloads_left = state.downloads_left(self._views)  # a standalone node counts only its own
        self._lengths: dict[str, _Lengths] = {}

    def commands(self) -> list[Command]:
        # Release first, in a decision of its own: a released task may be more urgent than the pending ones.
        for part in (
            self._release(),
            self._end_seeding(),
            self._use_spares(),
            self._unblock(),
            self._keep_limit(),
            self._evacuate(),
            self.assign(self._state.queue),
            self._overtake(),
            self._balance(),
            self._expire(),
        ):
            if commands := list(islice(part, MAX_COMMANDS)):
                return commands
        return []

    def _release(self) -> Iterator[Command]:
        """Release the tasks of lost nodes. If this leader has never heard from a node, `silent_for` is None and the node
        gets more time."""
        for node in self._state.busy_nodes():
            view = self._views.get(node)
            if view is not None and node not in self._lost:
                continue
            silent = view.silent_for if view and view.silent_for else 0.0
            reason = "released.left"
            if view and view.member.absence != "offline":
                reason = message("released.absent", node=view.member.name, status=f"absence.{view.member.absence}")
            elif view:
                reason = message("released.silent", node=view.member.name, seconds=round(silent))
            for task in self._state.assigned_to(node):
                with self._guard(task.id):
                    crashed = view is not None and view.vanished and not self._had_network_problem(task)
                    yield Release(task.id, task.attempt, reason, silent_ms=round(silent * 1000), crashed=crashed)

    def _expire(self) -> Iterator[Command]:
        """Remove the oldest finished tasks beyond `keep_finished`."""
        finished, limit = self._state.finished, self._state.settings.keep_finished
        if finished.excess(limit):
            yield from map(Expire, finished.expired(limit, folders_of(self._state.members), self._now))

    def _end_seeding(self) -> Iterator[Command]:
        """End the seeding on nodes that can't do that themselves."""
        for node, task_ids in sorted(self._state.seeders.items()):
            if self._cannot_seed(node):
                reason = message("seeding.ended", reason=message("seeding.no_node", node=self._state.name_of(node)))
                yield from (StopSeeding(one, self._state.tasks[one].attempt, reason) for one in sorted(task_ids))

    def _cannot_seed(self, node: str) -> bool:
        if (view := self._views.get(node)) is None:
            return True
        if node in self._lost:
            return 0 < view.member.lost_since < self._now - 1000 * MAX_INTERRUPTION_S
        # A worker that has started without its disk waits for it.
        report = view.report
        return bool(view.member.folder_away and report and not report.tasks and report.uptime > MAX_INTERRUPTION_S)

    def _had_network_problem(self, task: Task) -> bool:
        """Return whether a node that seemed to have crashed during this task is back without having restarted."""
        return any(
            (view := self._views.get(failure.node)) is not None
            and view.online
            and view.report is not None
            and view.report.uptime > (self._now - failure.at) / 1000 + RESTART_S
            for failure in task.failures
            if failure.ran >= 0
        )

    def _use_spares(self) -> Iterator[Command]:
        """Continue from the partial data of nodes that are back, if they have more than the current attempt."""
        for node, view in self._views.items():
            for task_id, size in view.report.spares.items() if view.report and view.online else ():
                task = self._state.tasks.get(task_id)
                with self._guard(task_id):
                    if task and task.assigned_to and node in task.spare_nodes and size > self._expected_bytes(task):
                        yield UseSpare(task.id, task.attempt, node)

    def _expected_bytes(self, task: Task) -> float:
        """Return the bytes that the attempt will have by the time that another one could start; infinite if unknown."""
        if task.data_node is None:
            return 0
        view = self._views.get(task.node or "")
        progress = view.report.progress_of(task.id, task.attempt) if view and view.report else None
        if progress is None or not progress.total or task.state is not TaskState.DOWNLOADING:
            return math.inf
        return progress.completed + progress.speed * SWITCH_S

    def _unblock(self) -> Iterator[Command]:
        """Release tasks that nodes have not started and cannot start yet, so that others can use the slots."""
        later = self._now + LONG_HOLD_MS
        held = any(hold.until > later for hold in self._state.holds.values())
        for c in self._nodes.values() if held or self._state.outages else ():
            for task in self._state.idle_at(c.id) if c.view.online else ():
                with self._guard(task.id):
                    outage = self._state.outage_of(c.id, origins_of(task.spec))
                    if outage is not None and outage.until > later and not counts_tries(task):
                        reason = message("released.unreachable", node=c.view.member.name, servers=origins_of(task.spec))
                        yield Release(task.id, task.attempt, reason, only_if_idle=True)
                    elif origins := [o for o in origins_of(task.spec) if hold_for(self._state, task, o, later)]:
                        reason = message("released.throttled", server=min(origins))
                        yield Release(task.id, task.attempt, reason, only_if_idle=True)

    def _keep_limit(self) -> Iterator[Command]:
        """Take back unstarted tasks that exceed `max_downloads`, or that use it up on a node that hangs. Running downloads
        continue when the limit is lowered, as in aria2."""
        if self._downloads_left > 0:
            return
        for node, view in self._views.items():
            # A new leader sees all nodes as offline until they have reported.
            if not view.online and (silent := view.silent_for or 0.0) >= OFFLINE_AFTER_S:
                reason = message("released.silent", node=view.member.name, seconds=round(silent))
                yield from (
                    Release(one.id, one.attempt, reason, only_if_idle=True) for one in self._state.idle_at(node)
                )
        idle = (task for node, view in self._views.items() if view.online for task in self._state.idle_at(node))
        reason = message("waiting.max_downloads", n=self._state.settings.max_downloads)
        for task in nlargest(int(-self._downloads_left), idle, key=queue_key):
            yield Release(task.id, task.attempt, reason, only_if_idle=True)

    def _evacuate(self) -> Iterator[Command]:
        """Move tasks with their partial data from nodes that are draining, failing or running out of disk space."""
        for node, view in self._views.items():
            if node in self._lost or not view.online or view.report is None or not self._state.load_of(node):
                continue
            if view.member.drain_until is not None:
                yield from self._drain(view, view.member.drain_until)
            elif view.report.evacuate and view.report.problem:
                for task in self._state.assigned_to(node):
                    why = message("unavailable.problem", node=view.member.name, problem=view.report.problem)
                    yield from self._move_away(_with_expected_size(task, view.report), why)
            elif view.report.evacuate:
                yield from self._rebalance(view, view.report)

    def _drain(self, view: NodeView, until: int) -> Iterator[Command]:
        for task in self._state.assigned_to(view.member.id):
            begun = task.state is TaskState.DOWNLOADING
            if not (begun and (self._now < until or self._is_nearly_done(view, task))):
                yield from self._move_away(task, message("unavailable.draining", node=view.member.name))

    def _rebalance(self, view: NodeView, report: StatusReport) -> Iterator[Command]:
        """Move the tasks that will not fit on the disk: those that need most first, those of unknown size last."""
        missing = [(_unwritten_bytes(task, report), task.id, task) for task in self._state.assigned_to(view.member.id)]
        spare = report.disk_free - self._state.settings.min_free - sum(size for size, *_ in missing)
        why = message("unavailable.disk", node=view.member.name, size=format_size(report.disk_free))
        for size, _, task in sorted(missing, reverse=True):
            if spare < 0 and (size or not task.size):
                for move in self._move_away(_with_expected_size(task, report), why):
                    spare += size
                    yield move

    def _move_away(self, task: Task, why: str) -> Iterator[Move]:
        """Move the task to the best other node that has room, if any."""
        yield from self._move(task, why, (c for c in self._nodes.values() if c.id != task.node))

    def _move(self, task: Task, why: str, others: Iterable[Candidate], *, idle: bool = False) -> Iterator[Move]:
        others = (c for c in others if self._access(c.id, origins_of(task.spec)) is OriginAccess.FREE)
        with self._guard(task.id):
            if not self._may_return(task.data_node) and (choice := choose(task, others, self._strategy)):
                self._record(choice.node, task)
                yield Move(
                    task.id,
                    task.attempt + 1,
                    choice.node,
                    message("placement.moved", choice=choice.reason, reason=why),
                    connections=task.connections,
                    transfer=self._can_hand_off(task.data_node),
                    only_if_idle=idle,
                )

    def _is_nearly_done(self, view: NodeView, task: Task) -> bool:
        progress = view.report.progress_of(task.id, task.attempt) if view.report else None
        if progress is None or not progress.total:
            return False
        return progress.total - progress.completed <= progress.speed * NEARLY_DONE_S

    def _overtake(self) -> Iterator[Command]:
        """Assign tasks beyond the prefetch limit to nodes where tasks of lower priority wait. Those stay: aria2 may start
        them at any moment, and their links may work only once."""
        last_idle = (task for node in self._nodes if (task := next(self._state.idle_at(node), None)))
        if self._state.settings.max_downloads > 0 or not any(
            self._state.queue.has_above(task.spec.priority) for task in last_idle
        ):
            return
        walk = self._state.queue.walk(self._now)
        for place in islice(walk, MAX_LOOKAHEAD):
            if not any(c.matches(place.requirements) for c in self._nodes.values()):
                walk.skip_group(place.requirements)
                continue
            task = self._state.tasks[place.task_id]
            with self._guard(task.id):
                connections = self._connections(task, place.origins)
                if connections is None or self._awaits_node(task):
                    continue
                nodes = [c._replace(open_slots=1) for c in self._nodes.values() if self._may_overtake(task, c)]
                if choice := self._choose(task, place.origins, nodes):
                    yield self._assignment(task, place.origins, choice, connections)

    def _awaits_node(self, task: Task) -> bool:
        """Return whether a pending task waits for the node that has its partial data or its files."""
        return self._may_return(task.data_node) or bool(keeper_wait_reason(task, self._views.values()))

    def _may_overtake(self, task: Task, c: Candidate) -> bool:
        overtaken = len(list(takewhile(partial(overtakes, task), self._state.idle_at(c.id))))
        limit = c.slots + min(MAX_PREFETCH_TASKS, OVERTAKING_TASKS + c.completions_within(PREFETCH_S))
        return not c.unavailable_reason and overtaken > 0 and c.load - overtaken < limit

    def assign(self, queue: PendingQueue) -> Iterator[Command]:
        if not self._has_room():
            return
        walk = queue.walk(self._now)
        for place in walk:
            task = self._state.tasks[place.task_id]
            with self._guard(task.id):
                connections = self._connections(task, place.origins)
                if connections is None:
                    walk.skip_line()
                    continue
                if self._awaits_node(task):
                    continue
                choice = self._choose(task, place.origins, self._nodes.values())
                if choice is None:
                    if self._state.outages.keys().isdisjoint(place.origins):
                        # No node can take this task, so none can take others with the same requirements.
                        walk.skip_group(place.requirements)
                    else:
                        walk.skip_line()
                    continue
                yield self._assignment(task, place.origins, choice, connections)
            if not self._has_room():
                return

    def _has_room(self) -> bool:
        return self._downloads_left > 0 and any(c.is_available for c in self._nodes.values())

    def _assignment(self, task: Task, origins: Origins, choice: Choice, connections: int) -> Assign:
        self._downloads_left -= 1
        self._record(choice.node, task)
        for origin in origins:
            self._opened[origin] = self._opened.get(origin, 0) + (connections or wanted_connections(task.spec))
        transfer = task.data_node != choice.node and self._can_hand_off(task.data_node)
        return Assign(task.id, task.attempt + 1, choice.node, choice.reason, connections=connections, transfer=transfer)

    def _choose(self, task: Task, origins: Origins, nodes: Collection[Candidate]) -> Choice | None:
        """Return the best node that can reach the task's servers; if none is known to, one that may test it."""
        if not self._state.outages:
            return choose(task, nodes, self._strategy)
        if counts_tries(task):
            # It doesn't wait for the end of an outage, but spends its tries where they have the best chance.
            hopeful = {c.id for c in self._nodes.values() if self._is_worth_a_try(task, origins, c)}
            return choose(task, [c for c in nodes if c.id in hopeful or not hopeful], self._strategy)
        if (home := self._nodes.get(task.data_node or "")) and stays_on(self._state, task, home, self._now):
            nodes = [c for c in nodes if c.id == home.id]
        access = {c.id: self._access(c.id, origins) for c in nodes}
        free = [c for c in nodes if access[c.id] is OriginAccess.FREE]
        probes = [c for c in nodes if access[c.id] is OriginAccess.PROBE]
        choice = choose(task, free, self._strategy)
        if choice is None and (choice := choose(task, probes, self._strategy)):
            self._probed.update((choice.node, origin) for origin in origins)
        return choice

    def _is_worth_a_try(self, task: Task, origins: Origins, c: Candidate) -> bool:
        if c.unavailable_reason or not (c.matches(requirements_of(task)) and c.has_space_for(task)):
            return False
        outage = self._state.outage_of(c.id, origins)
        return outage is None or (outage.until <= self._now and all(one.node != c.id for one in task.failures))

    def _access(self, node: str, origins: Origins) -> OriginAccess:
        """Return the node's access to the origins, including probes assigned in this decision."""
        if self._probed and any((node, origin) in self._probed for origin in origins):
            return OriginAccess.NONE
        return self._state.access_of(node, origins, self._now)

    def _record(self, node: str, task: Task) -> None:
        self._assignments += 1
        self._nodes[node] = self._nodes[node].with_task(task, self._assignments)
        if lengths := self._lengths.get(node):
            lengths.add(estimated_size(task))

    def _connections(self, task: Task, origins: Origins) -> int | None:
        """Return `allowed_connections`, or None while an origin is on hold."""
        if any(hold_for(self._state, task, origin, self._now) for origin in origins):
            return None
        return allowed_connections(
            task.spec, self._state.settings, lambda o: self._connections_to(o) + self._opened.get(o, 0)
        )

    def _connections_to(self, origin: str) -> int:
        return self._state.connections_to(origin)

    def _balance(self) -> Iterator[Command]:
        """Move tasks that wait in one node's queue to a free slot of another node. Once nothing is pending, also move
        them to a shorter queue. Tasks with partial data stay, and no task moves to a node that suits it less."""
        waiting = {c.id: over for c in self._nodes.values() if c.view.online and (over := self._long_waiting(c)) > 0}
        for node in sorted(waiting, key=lambda node: (-self._nodes[node].busy_for, node)):
            idle = islice(self._state.idle_at(node), waiting[node])
            while (others := self._find_targets(here := self._nodes[node])) and (task := next(idle, None)):
                # A task that moves just as it starts is requested twice, and its link may work only once.
                has_waited = abs(self._now - task.updated_at) >= SOON_S * 1000
                if has_waited and task.data_node is None and (move := self._move_task(task, here, others)):
                    self._nodes[node] = here.without_task(task)
                    if lengths := self._lengths.get(node):
                        lengths.remove(_remaining_bytes(task, here))
                    yield move

    def _find_targets(self, here: Candidate) -> list[Candidate]:
        """Return the nodes that could take tasks waiting at `here`, the least busy first."""
        nothing_pending = not self._state.queue.ready
        others = (
            c
            for c in self._nodes.values()
            if (c.has_free_slot and c.id != here.id)
            or (nothing_pending and c.is_available and c.busy_for + SOON_S < here.busy_for)
        )
        return sorted(others, key=lambda c: (c.busy_for, c.id))

    def _move_task(self, task: Task, here: Candidate, others: Iterable[Candidate]) -> Move | None:
        why = message("placement.waited", node=here.view.member.name)
        helpful = (c for c in others if self._is_faster(c, here, task) and not self._gives_way(c, task))
        return next((move for c in helpful for move in self._move(task, why, [c], idle=True)), None)

    def _gives_way(self, c: Candidate, task: Task) -> bool:
        """Return whether this machine sleeps, and one that is always on has a free slot and suits the task as well."""
        if not c.sleeps:
            return False
        origins = origins_of(task.spec)
        free = (one for one in self._nodes.values() if one.has_free_slot and not one.sleeps)
        choice = choose(task, (one for one in free if self._access(one.id, origins) is OriginAccess.FREE))
        return choice is not None and penalties(task, self._nodes[choice.node]) <= penalties(task, c)

    def _is_faster(self, c: Candidate, here: Candidate, task: Task) -> bool:
        """Return whether the move makes this task finish sooner, or all tasks without delaying this one. If sizes are
        unknown, a free slot decides."""
        if penalties(task, c) > penalties(task, here):
            return False
        if not task.size or self._state.unsized_count(here.id) or self._state.unsized_count(c.id):
            return c.has_free_slot
        done_here, done_there = (
            self._seconds_until_done(here, task),
            self._seconds_until_done(c, task) + task.size / c.rate,
        )
        if c.has_free_slot:
            return done_here > LINK_ESTIMATE_S or done_there + SOON_S < done_here
        return done_there <= done_here and c.busy_for + task.size / c.rate + SOON_S < here.busy_for

    def _seconds_until_done(self, c: Candidate, task: Task) -> float:
        """Return the seconds until a task of this size finishes on the node, if all its tasks share the link equally.
        The task itself is included only if it is assigned there."""
        lengths = self._lengths.get(c.id)
        if lengths is None:
            lengths = self._lengths[c.id] = _Lengths(_remaining_bytes(one, c) for one in self._state.assigned_to(c.id))
        return lengths.up_to(task.size) / c.rate

    def _long_waiting(self, c: Candidate) -> int:
        """Return how many tasks will wait there for longer than `SOON_S`."""
        waiting = min(self._state.load_of(c.id) - c.slots, self._state.idle_count(c.id))
        running = c.view.report.tasks.values() if c.view.report and waiting > 0 else ()
        # Twice the time, because the report is up to a second old.
        ending = sum(0 < one.total <= one.completed + 2 * SOON_S * one.speed for one in running if not one.seeding)
        return waiting - max(ending, c.completions_within(SOON_S))

    def _may_return(self, node: str | None) -> bool:
        """Return whether the node is offline but not lost yet, so that its partial data may soon be available again."""
        view = self._views.get(node) if node else None
        return view is not None and not view.online and node not in self._lost

    def _can_hand_off(self, node: str | None) -> bool:
        """Return whether `node` can send its partial download to another node: it is online and not lost."""
        view = self._views.get(node) if node else None
        return view is not None and view.online and node not in self._lost


class _LocalDecision(_Decision):
    """A decision of a standalone node. It never learns that the downloads of others end, so they must not hold it up."""

    def _connections_to(self, origin: str) -> int:
        own = (task for node in self._nodes for task in self._state.assigned_to(node))
        return sum(task.connections or wanted_connections(task.spec) for task in own if origin in origins_of(task.spec))


class _Lengths:
    """Remaining bytes of each task of a node."""

    def __init__(self, lengths: Iterable[int]) -> None:
        self._lengths = SortedList(lengths)
        self._sums: list[int] | None = None

    def up_to(self, size: int) -> int:
        """Return the sum of the lengths, each cut to `size`."""
        if self._sums is None:
            self._sums = [0, *accumulate(self._lengths)]
        shorter = self._lengths.bisect_left(size)
        return self._sums[shorter] + (len(self._lengths) - shorter) * size

    def add(self, length: int) -> None:
        self._lengths.add(length)
        self._sums = None

    def remove(self, length: int) -> None:
        self._lengths.remove(length)
        self._sums = None


def _with_expected_size(task: Task, report: StatusReport) -> Task:
    """Return the task as it is to be placed when its disk fills up. If its size is unknown, assume twice what it has
    now; otherwise it would move back and forth between full disks."""
    progress = None if task.size else report.progress_of(task.id, task.attempt)
    return msgspec.structs.replace(task, size=2 * progress.completed) if progress else task


def _remaining_bytes(task: Task, c: Candidate) -> int:
    """Return the known or estimated number of bytes that the task still has to download on this node."""
    return _unwritten_bytes(task, c.view.report) if task.size and c.view.report else estimated_size(task)


def _unwritten_bytes(task: Task, report: StatusReport) -> int:
    """Return the bytes that the task will still write to its node's disk, as far as known."""
    progress = report.progress_of(task.id, task.attempt)
    return max(0, task.size - progress.completed) if progress else task.size
