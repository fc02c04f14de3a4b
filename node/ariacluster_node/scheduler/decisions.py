"""Decide which tasks to assign, move, release and remove. The leader runs this, and keeps nothing between calls.

The decision is level-triggered: called again after its commands were applied, it proposes nothing. If a response was lost, it
proposes the same commands again, which the state machine applies only once.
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
from ariacluster.domain.task import FailureKind, Task, TaskState, may_run
from ariacluster.messages import message
from ariacluster_node.peers.status_report import MIN_GAP_S, OFFLINE_AFTER_S, NodeView, StatusReport, disk_for
from ariacluster_node.scheduler.delivery_paths import DeliveryPaths
from ariacluster_node.scheduler.placement import (
    MAX_PREFETCH_TASKS,
    PREFETCH_S,
    Candidate,
    Choice,
    build_candidate,
    choose,
    estimated_size,
    hold_for,
    keeper_wait_reason,
    penalties,
    reserved_for,
    stays_on,
    unavailable_reason,
)
from ariacluster_node.scheduler.takeover import patience_s
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Command, Expire, Move, Release, UseSpare
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.origin_servers import OriginAccess, allowed_connections, origins_of, wanted_connections
from ariacluster_node.state.queue import Origins, PendingQueue, overtakes, queue_key, requirements_of
from ariacluster_node.state.retry import counts_tries

MAX_COMMANDS = 64
"""The most commands in one decision. Each has about 200 bytes, so their proposal stays well below 32 KB."""

NEARLY_DONE_S = 5.0
"""A download that needs at most this many more seconds may finish on a draining node instead of being moved."""

SWITCH_S = 2.0
"""Seconds that a download loses when it stops, and continues from the partial data of another node."""

WARM_UP_S = 10.0
"""Seconds after which a new attempt reports its real speed, because aria2 averages over this time."""

SOON_S = 1.0
"""A task that waits on a node is not moved if it will start within this many seconds, or if a move would gain no more."""

LINK_ESTIMATE_S = 30.0
"""A waiting task that would need more than this many seconds to finish on its node moves to any free slot elsewhere.

A shorter task moves only if it would finish earlier there, because a free slot doesn't help if that node's connection is
saturated. Longer tasks skip this comparison, because the load of a connection is only an estimate.
"""

MAX_LOOKAHEAD = 16
"""How many tasks at the head of the queue are checked for overtaking tasks of lower priority on full nodes."""

OVERTAKING_TASKS = 8
"""How many urgent tasks a node gets beyond its slots, to wait ahead of its tasks of lower priority.

With too few, aria2 starts low-priority tasks in between. With too many, urgent tasks wait on a slow node.
"""

RESTART_S = 30.0
"""The longest expected time, in seconds, between a node's crash and the release of its tasks.

A node that has been running for longer than this before the release did not crash.
"""

LONG_HOLD_MS = 10_000
"""If an origin server must be left alone for longer than this, the unstarted tasks for it give up their slots."""


def candidates(state: ClusterState, nodes: Iterable[NodeView]) -> list[Candidate]:
    """Return each node with its current load and free space, as input for `placement.choose`."""
    views = list(nodes)
    can_download_at_home = any(not (view.member.away or unavailable_reason(view, state.settings)) for view in views)
    paths = DeliveryPaths(views, can_download_at_home=can_download_at_home)
    fastest = max((view.report.peak_speed for view in views if view.report), default=0)
    put_first = [state.tasks[task_id] for task_id in state.put_first]
    return [
        build_candidate(
            view,
            load=state.load_of(view.member.id),
            unwritten=state.expected_bytes(view.member.id) - _received_bytes(state, view),
            last_assignment=state.last_assignment_of(view.member.id),
            settings=state.settings,
            fastest=fastest,
            unsized=state.unsized_count(view.member.id),
            paths=paths,
            unwritten_by_disk=_unwritten_by_disk(state, view),
            makes_way=any(may_run(view.member, task, state.settings) for task in put_first),
        )
        for view in views
    ]


def _unwritten_by_disk(state: ClusterState, view: NodeView) -> dict[str, int]:
    """Return the bytes that the node's tasks will still write to each of its further disks."""
    if view.report is None or not view.report.disks:
        return {}
    unwritten = dict.fromkeys(view.report.disks, 0)
    for task in state.assigned_to(view.member.id):
        if place := disk_for(task.spec.destination, unwritten):
            unwritten[place] += _unwritten_bytes(task, view.report)
    return unwritten


def _received_bytes(state: ClusterState, view: NodeView) -> int:
    """Return the part of `ClusterState.expected_bytes` that the node has already written."""
    if (report := view.report) is None:
        return 0
    reported = (state.tasks[task_id] for task_id in report.tasks if task_id in state.tasks)
    own = (task for task in reported if task.assigned_to == view.member.id)
    return sum(task.lacking_bytes - _unwritten_bytes(task, report) for task in own)


def decide(
    state: ClusterState, nodes: Iterable[NodeView], now: int, *, node_timeout: float, guard: TaskGuard = nullcontext
) -> list[Command]:
    """Return the commands that the leader should propose now: at most `MAX_COMMANDS`, so call it again for more.

    `now` is in ms since the epoch, and `node_timeout` in seconds. `guard` catches an error in the work for one task. The cost
    grows with the number of assignments times nodes, and with the number of distinct requirements, but not with the number of
    tasks.
    """
    return _Decision(state, nodes, now, node_timeout, guard).commands()


def decide_alone(
    state: ClusterState, queue: PendingQueue, me: NodeView, now: int, *, guard: TaskGuard = nullcontext
) -> list[Command]:
    """Return the commands with which the standalone node `me` assigns itself the tasks in `queue` that it may run."""
    return list(islice(_LocalDecision(state, [me], now, math.inf, guard).assign(queue), MAX_COMMANDS))


class _Decision:
    """One run of the scheduler. It keeps track of the assignments that it has made, which the state does not have yet."""

    def __init__(
        self, state: ClusterState, nodes: Iterable[NodeView], now: int, node_timeout: float, guard: TaskGuard
    ) -> None:
        self._guard = guard
        self._state = state
        self._now = now
        self._node_timeout = node_timeout
        self._strategy = state.settings.strategy
        self._views = {view.member.id: view for view in nodes}
        self._lost = {
            node for node, view in self._views.items() if view.silent_for is not None and view.silent_for > node_timeout
        }
        """The ids of the nodes that have been silent for longer than `node_timeout`."""
        available = candidates(state, self._views.values())
        self._nodes = {candidate.id: candidate for candidate in available if candidate.id not in self._lost}
        self._opened: dict[str, int] = {}
        """The connections that this decision's assignments will open, by origin server."""
        self._probed: set[tuple[str, str]] = set()
        """The pairs of node and origin server for which this decision has assigned a task that tests the connection."""
        self._assignments = state.assignments
        # Only the tasks of the given nodes count towards `max_downloads`, so a standalone node counts only its own.
        self._downloads_left = state.downloads_left(self._views)
        self._lengths: dict[str, _Lengths] = {}

    def commands(self) -> list[Command]:
        """Return the commands of the most urgent step that has anything to do, at most `MAX_COMMANDS`."""
        # Only the first step that has commands is used. Releases come first, and are committed before any assignment,
        # because a released task may be more urgent than the pending ones.
        for part in (
            self._release(),
            self._use_spares(),
            self._release_blocked(),
            self._enforce_max_downloads(),
            self._make_way(),
            self._evacuate(),
            self.assign(self._state.queue),
            self._release_early(),
            self._overtake(),
            self._balance(),
            self._expire(),
        ):
            if commands := list(islice(part, MAX_COMMANDS)):
                return commands
        return []

    def _release(self) -> Iterator[Command]:
        """Take back the tasks of nodes that are lost or have left the cluster.

        A node that this leader has never heard from has no `silent_for`, and gets more time.
        """
        for node in self._state.busy_nodes():
            view = self._views.get(node)
            if view is not None and node not in self._lost:
                continue
            for task in self._state.assigned_to(node):
                with self._guard(task.id):
                    yield self._release_from(view, task) if view else Release(task.id, task.attempt, "released.left")

    def _release_early(self) -> Iterator[Command]:
        """Take back the tasks of offline nodes that have waited long enough, if another node can start them at once.

        This step comes after the assignments, so that it counts only the slots that the pending tasks have left free.
        """
        for node in self._state.busy_nodes():
            view = self._views[node]
            if view.online or (view.silent_for or 0.0) < MIN_GAP_S:
                continue
            for task in self._state.assigned_to(node):
                with self._guard(task.id):
                    if not self._may_return(task, node) and (choice := self._choose_successor(task)):
                        self._record(choice.node, task)
                        yield self._release_from(view, task)

    def _choose_successor(self, task: Task) -> Choice | None:
        """Return a node that would start the task at once if it were pending."""
        origins = origins_of(task.spec)
        if self._awaits_node(task) or any(hold_for(self._state, task, origin, self._now) for origin in origins):
            return None
        return self._choose(task, origins, [candidate for candidate in self._nodes.values() if candidate.has_free_slot])

    def _release_from(self, view: NodeView, task: Task) -> Release:
        """Return the command that takes the task back from its offline node."""
        silent = view.silent_for or 0.0
        reason = message("released.silent", node=view.member.name, seconds=round(silent))
        if view.absence != "offline":
            reason = message("released.absent", node=view.member.name, status=f"absence.{view.absence}")
        crashed = view.vanished and not self._had_network_problem(task)
        return Release(task.id, task.attempt, reason, silent_ms=round(silent * 1000), crashed=crashed)

    def _expire(self) -> Iterator[Command]:
        """Remove the oldest finished tasks beyond `keep_finished`."""
        finished, limit = self._state.finished, self._state.settings.keep_finished
        if finished.excess(limit):
            yield from map(Expire, finished.expired(limit, folders_of(self._state.members), self._now))

    def _had_network_problem(self, task: Task) -> bool:
        """Return whether a node that seemed to have crashed during this task is back without having restarted."""
        for failure in task.failures:
            view = self._views.get(failure.node)
            was_suspected_crash = failure.ran >= 0
            if not (was_suspected_crash and view is not None and view.online and view.report is not None):
                continue
            if view.report.uptime > (self._now - failure.at) / 1000 + RESTART_S:
                return True
        return False

    def _use_spares(self) -> Iterator[Command]:
        """Let a task continue from the partial data of a node that is back, if that has more than the current attempt."""
        for node, view in self._views.items():
            if not (view.report and view.online):
                continue
            for task_id, size in view.report.spares.items():
                task = self._state.tasks.get(task_id)
                if task is None or task.assigned_to in view.no_path_to:
                    continue
                with self._guard(task_id):
                    if task.assigned_to and node in task.spare_nodes and size > self._bytes_to_beat(task, view):
                        yield UseSpare(task.id, task.attempt, node)

    def _bytes_to_beat(self, task: Task, spare: NodeView) -> float:
        """Return the bytes that the node `spare` must have, to be worth the end of the running attempt."""
        if not 0 < spare.recent_gap_s <= self._node_timeout:
            return self._expected_bytes(task, SWITCH_S)
        # After a short gap, the node is nearly always a few seconds ahead, and a second move would cost more than that. It
        # can be far ahead of a slow follower, but that shows only once the new attempt has reached its speed.
        has_reached_speed = task.data_node and abs(self._now - task.updated_at) >= 1000 * WARM_UP_S
        return self._expected_bytes(task, self._node_timeout) if has_reached_speed else math.inf

    def _expected_bytes(self, task: Task, seconds: float) -> float:
        """Return the bytes that the running attempt will have after this time; infinite if unknown."""
        if task.data_node is None:
            return 0
        view = self._views.get(task.node or "")
        progress = view.report.progress_of(task.id, task.attempt) if view and view.report else None
        if progress is None or not progress.total or task.state is not TaskState.DOWNLOADING:
            return math.inf
        if progress.checked is not None:  # aria2 knows what it has only after the check.
            return math.inf
        return progress.completed + progress.speed * seconds

    def _release_blocked(self) -> Iterator[Command]:
        """Take back unstarted tasks whose server is busy or unreachable for a while, so that other tasks can use the slots."""
        later = self._now + LONG_HOLD_MS
        has_long_hold = any(hold.until > later for hold in self._state.holds.values())
        if not (has_long_hold or self._state.outages):
            return
        for candidate in self._nodes.values():
            if not candidate.view.online:
                continue
            for task in self._state.idle_at(candidate.id):
                with self._guard(task.id):
                    origins = origins_of(task.spec)
                    outage = self._state.outage_of(candidate.id, origins)
                    if outage is not None and outage.until > later and not counts_tries(task):
                        reason = message("released.unreachable", node=candidate.view.member.name, servers=origins)
                        yield Release(task.id, task.attempt, reason, only_if_idle=True)
                    elif held := [origin for origin in origins if hold_for(self._state, task, origin, later)]:
                        reason = message("released.throttled", server=min(held))
                        yield Release(task.id, task.attempt, reason, only_if_idle=True)

    def _enforce_max_downloads(self) -> Iterator[Command]:
        """Take back unstarted tasks that exceed `max_downloads`, or that use up that limit on a node that no longer reports.

        Running downloads continue when the limit is lowered, as in aria2.
        """
        if self._downloads_left > 0:
            return
        for node, view in self._views.items():
            # `online` alone is not enough, because a new leader sees all nodes as offline until they have reported.
            silent = view.silent_for or 0.0
            if not view.online and silent >= OFFLINE_AFTER_S:
                reason = message("released.silent", node=view.member.name, seconds=round(silent))
                for task in self._state.idle_at(node):
                    yield Release(task.id, task.attempt, reason, only_if_idle=True)
        idle = (task for node, view in self._views.items() if view.online for task in self._state.idle_at(node))
        reason = message("waiting.max_downloads", n=self._state.settings.max_downloads)
        for task in nlargest(int(-self._downloads_left), idle, key=queue_key):
            yield Release(task.id, task.attempt, reason, only_if_idle=True)

    def _make_way(self) -> Iterator[Command]:
        """Take back the tasks that wait for a slot on the nodes that could run a task which a user has put first.

        Nobody knows which node frees a slot next. So all these tasks wait in the cluster's queue, whose order then decides.
        """
        for candidate in self._nodes.values():
            if candidate.makes_way and candidate.view.online:
                for task in islice(self._state.idle_at(candidate.id), max(0, candidate.load - candidate.slots)):
                    yield Release(task.id, task.attempt, "released.reordered", only_if_idle=True)

    def _evacuate(self) -> Iterator[Command]:
        """Move tasks with their partial data from nodes that are draining, failing or running out of disk space."""
        for node, view in self._views.items():
            if node in self._lost or not view.online or view.report is None or not self._state.load_of(node):
                continue
            if view.member.drain_until is not None:
                yield from self._drain(view, view.member.drain_until)
            elif view.report.evacuate and view.report.problem:
                for task in self._state.assigned_to(node):
                    why = message("placement.problem", node=view.member.name, problem=view.report.problem)
                    yield from self._move_away(_with_expected_size(task, view.report), why)
            elif view.report.evacuate:
                yield from self._free_disk_space(view, view.report)

    def _drain(self, view: NodeView, until: int) -> Iterator[Command]:
        """Move a draining node's tasks to other nodes. Running ones stay until the deadline `until`, or if nearly done."""
        for task in self._state.assigned_to(view.member.id):
            is_running = task.state is TaskState.DOWNLOADING
            may_finish_here = is_running and (self._now < until or self._is_nearly_done(view, task))
            if not may_finish_here:
                yield from self._move_away(task, message("placement.drained", node=view.member.name))

    def _free_disk_space(self, view: NodeView, report: StatusReport) -> Iterator[Command]:
        """Move tasks away until the rest fit on the node's disk: the largest first, and those of unknown size last."""
        tasks = self._state.assigned_to(view.member.id)
        on_main_disk = (task for task in tasks if not disk_for(task.spec.destination, report.disks))
        missing = [(_unwritten_bytes(task, report), task.id, task) for task in on_main_disk]
        spare = report.disk_free - self._state.settings.min_free - sum(size for size, *_ in missing)
        why = message("placement.disk_full", node=view.member.name)
        for size, _, task in sorted(missing, reverse=True):
            if spare < 0 and (size or not task.size):
                for move in self._move_away(_with_expected_size(task, report), why):
                    spare += size
                    yield move

    def _move_away(self, task: Task, why: str) -> Iterator[Move]:
        """Move the task to the best other node that has room, if any."""
        yield from self._move(task, why, (candidate for candidate in self._nodes.values() if candidate.id != task.node))

    def _move(self, task: Task, why: str, others: Iterable[Candidate], *, idle: bool = False) -> Iterator[Move]:
        """Yield a `Move` to the best of the `others` that can take the task and reach its servers, if there is one."""
        others = (
            candidate for candidate in others if self._access(candidate.id, origins_of(task.spec)) is OriginAccess.FREE
        )
        with self._guard(task.id):
            if not self._may_return(task, task.data_node) and (choice := choose(task, others, self._strategy)):
                self._record(choice.node, task)
                yield Move(
                    task.id,
                    task.attempt + 1,
                    choice.node,
                    message("placement.moved", node=self._state.name_of(choice.node), reason=why),
                    connections=task.connections,
                    transfer=self._can_hand_off(task.data_node, choice.node),
                    only_if_idle=idle,
                )

    def _is_nearly_done(self, view: NodeView, task: Task) -> bool:
        progress = view.report.progress_of(task.id, task.attempt) if view.report else None
        if progress is None or not progress.total:
            return False
        return progress.total - progress.completed <= progress.speed * NEARLY_DONE_S

    def _overtake(self) -> Iterator[Command]:
        """Assign urgent tasks to full nodes on which tasks of lower priority are still waiting to start.

        The overtaken tasks stay on their node, because aria2 may start them at any moment, and their links may work only once.
        """
        last_idle = (task for node in self._nodes if (task := next(self._state.idle_at(node), None)))
        if self._state.settings.max_downloads > 0:
            return
        if not any(self._state.queue.has_above(task.spec.priority) for task in last_idle):
            return
        walk = self._state.queue.walk(self._now)
        for queued in islice(walk, MAX_LOOKAHEAD):
            if not any(candidate.suits(queued.requirements) for candidate in self._nodes.values()):
                walk.skip_bucket(queued.requirements)
                continue
            task = self._state.tasks[queued.task_id]
            with self._guard(task.id):
                connections = self._connections(task, queued.origins)
                if connections is None or self._awaits_node(task):
                    continue
                nodes = [
                    candidate._replace(open_slots=1)
                    for candidate in self._nodes.values()
                    if not candidate.makes_way and self._may_overtake(task, candidate)
                ]
                if choice := self._choose(task, queued.origins, nodes):
                    yield self._assignment(task, queued.origins, choice, connections)

    def _awaits_node(self, task: Task) -> bool:
        """Return whether a pending task waits for the node that has its partial data or its files."""
        return self._may_return(task, task.data_node) or bool(keeper_wait_reason(task, self._views.values()))

    def _may_overtake(self, task: Task, candidate: Candidate) -> bool:
        """Return whether the task would start before a waiting task of the node, and the node has room for one more like it."""
        overtaken = len(list(takewhile(partial(overtakes, task), self._state.idle_at(candidate.id))))
        limit = candidate.slots + min(MAX_PREFETCH_TASKS, OVERTAKING_TASKS + candidate.completions_within(PREFETCH_S))
        return not candidate.unavailable_reason and overtaken > 0 and candidate.load - overtaken < limit

    def assign(self, queue: PendingQueue) -> Iterator[Command]:
        """Yield assignments for the ready tasks of the queue in order, until no node has room."""
        if not self._has_room():
            return
        walk = queue.walk(self._now)
        for queued in walk:
            task = self._state.tasks[queued.task_id]
            with self._guard(task.id):
                connections = self._connections(task, queued.origins)
                if connections is None:
                    walk.skip_line()
                    continue
                if self._awaits_node(task):
                    continue
                choice = self._choose(task, queued.origins, self._nodes.values())
                if choice is None:
                    if self._state.outages.keys().isdisjoint(queued.origins):
                        # No node can take this task, so none can take others with the same requirements.
                        walk.skip_bucket(queued.requirements)
                    else:
                        walk.skip_line()
                    continue
                yield self._assignment(task, queued.origins, choice, connections)
            if not self._has_room():
                return

    def _has_room(self) -> bool:
        return self._downloads_left > 0 and any(candidate.is_available for candidate in self._nodes.values())

    def _assignment(self, task: Task, origins: Origins, choice: Choice, connections: int) -> Assign:
        self._downloads_left -= 1
        self._record(choice.node, task)
        for origin in origins:
            self._opened[origin] = self._opened.get(origin, 0) + (connections or wanted_connections(task.spec))
        transfer = task.data_node != choice.node and self._can_hand_off(task.data_node, choice.node)
        reason = self._reason_for(task, choice)
        return Assign(task.id, task.attempt + 1, choice.node, reason, connections=connections, transfer=transfer)

    def _reason_for(self, task: Task, choice: Choice) -> str:
        """Return why the task goes to the chosen node. Taking over from a lost node matters more than its merits."""
        last = task.failures[-1] if task.failures else None
        if last and last.kind is FailureKind.LOST and last.attempt == task.attempt and last.node != choice.node:
            why = message("placement.lost", node=self._state.name_of(last.node))
            return message("placement.moved", node=self._state.name_of(choice.node), reason=why)
        return choice.reason

    def _choose(self, task: Task, origins: Origins, nodes: Collection[Candidate]) -> Choice | None:
        """Return the best node that can reach the task's servers. If none is known to, return one that may test them."""
        if laptop := reserved_for(self._state, task, self._nodes.values()):
            nodes = [candidate for candidate in nodes if candidate.id == laptop.id]
        if not self._state.outages:
            return choose(task, nodes, self._strategy)
        if counts_tries(task):
            # A task that is retried as aria2 would doesn't wait for the end of an outage. It spends its few tries on the nodes
            # that are most likely to reach its servers.
            hopeful = {
                candidate.id for candidate in self._nodes.values() if self._is_worth_a_try(task, origins, candidate)
            }
            return choose(
                task, [candidate for candidate in nodes if candidate.id in hopeful or not hopeful], self._strategy
            )
        home = self._nodes.get(task.data_node or "")
        if home and stays_on(self._state, task, home, self._now):
            nodes = [candidate for candidate in nodes if candidate.id == home.id]
        access = {candidate.id: self._access(candidate.id, origins) for candidate in nodes}
        free = [candidate for candidate in nodes if access[candidate.id] is OriginAccess.FREE]
        probes = [candidate for candidate in nodes if access[candidate.id] is OriginAccess.PROBE]
        if choice := choose(task, free, self._strategy):
            return choice
        if choice := choose(task, probes, self._strategy):
            self._probed.update((choice.node, origin) for origin in origins)
        return choice

    def _is_worth_a_try(self, task: Task, origins: Origins, candidate: Candidate) -> bool:
        """Return whether the node could run the task, and has a chance to reach its servers despite earlier outages."""
        if candidate.unavailable_reason or not (
            candidate.suits(requirements_of(task)) and candidate.has_space_for(task)
        ):
            return False
        outage = self._state.outage_of(candidate.id, origins)
        return outage is None or (
            outage.until <= self._now and all(failure.node != candidate.id for failure in task.failures)
        )

    def _access(self, node: str, origins: Origins) -> OriginAccess:
        """Return whether the node may get tasks for these servers, counting the test tasks that this decision has assigned."""
        if self._probed and any((node, origin) in self._probed for origin in origins):
            return OriginAccess.NONE
        return self._state.access_of(node, origins, self._now)

    def _record(self, node: str, task: Task) -> None:
        """Add the task to the node's load, for the rest of this decision."""
        self._assignments += 1
        self._nodes[node] = self._nodes[node].with_task(task, self._assignments)
        if lengths := self._lengths.get(node):
            lengths.add(estimated_size(task))

    def _connections(self, task: Task, origins: Origins) -> int | None:
        """Return the task's connection limit per origin server, 0 for none; or None if it must wait for a busy server."""
        if any(hold_for(self._state, task, origin, self._now) for origin in origins):
            return None
        return allowed_connections(
            task.spec, self._state.settings, lambda origin: self._connections_to(origin) + self._opened.get(origin, 0)
        )

    def _connections_to(self, origin: str) -> int:
        return self._state.connections_to(origin)

    def _balance(self) -> Iterator[Command]:
        """Move unstarted tasks from a node where they wait to a free slot of another node.

        Once no task is pending, they may also move to a node with a shorter wait. Tasks with partial data stay, and no task
        moves to a node that suits it less.
        """
        waiting = {
            candidate.id: self._long_waiting(candidate) for candidate in self._nodes.values() if candidate.view.online
        }
        overloaded = [node for node, count in waiting.items() if count > 0]
        for node in sorted(overloaded, key=lambda node: (-self._nodes[node].busy_for, node)):
            idle = islice(self._state.idle_at(node), waiting[node])
            while others := self._find_targets(self._nodes[node]):
                here, task = self._nodes[node], next(idle, None)
                if task is None:
                    break
                # A task that was assigned a moment ago may be starting. If it moved, its link would be requested twice,
                # and some links work only once.
                has_waited = abs(self._now - task.updated_at) >= SOON_S * 1000
                # A torrent may wait where its existing files are.
                has_data = task.data_node is not None or task.checks_existing_files
                if has_waited and not has_data and (move := self._move_task(task, here, others)):
                    self._nodes[node] = here.without_task(task)
                    if lengths := self._lengths.get(node):
                        lengths.remove(_remaining_bytes(task, here))
                    yield move

    def _find_targets(self, here: Candidate) -> list[Candidate]:
        """Return the nodes that could take tasks waiting at `here`, the least busy first."""
        nothing_pending = not self._state.queue.ready
        others = (
            candidate
            for candidate in self._nodes.values()
            if (candidate.has_free_slot and candidate.id != here.id)
            or (nothing_pending and candidate.is_available and candidate.busy_for + SOON_S < here.busy_for)
        )
        return sorted(others, key=lambda candidate: (candidate.busy_for, candidate.id))

    def _move_task(self, task: Task, here: Candidate, others: Iterable[Candidate]) -> Move | None:
        why = message("placement.waited", node=here.view.member.name)
        helpful = (
            candidate
            for candidate in others
            if self._is_faster(candidate, here, task) and not self._has_always_on_alternative(candidate, task)
        )
        return next((move for candidate in helpful for move in self._move(task, why, [candidate], idle=True)), None)

    def _has_always_on_alternative(self, candidate: Candidate, task: Task) -> bool:
        """Return whether the candidate may sleep, and an always-on node with a free slot suits the task just as well."""
        if not candidate.sleeps:
            return False
        origins = origins_of(task.spec)
        free = (other for other in self._nodes.values() if other.has_free_slot and not other.sleeps)
        choice = choose(task, (other for other in free if self._access(other.id, origins) is OriginAccess.FREE))
        return choice is not None and penalties(task, self._nodes[choice.node]) <= penalties(task, candidate)

    def _is_faster(self, candidate: Candidate, here: Candidate, task: Task) -> bool:
        """Return whether moving the task from `here` to `candidate` is worth it.

        It is if this task finishes sooner, or if all tasks do without delaying this one. If sizes are unknown, a free slot
        decides.
        """
        if penalties(task, candidate) > penalties(task, here):
            return False
        if not task.size or self._state.unsized_count(here.id) or self._state.unsized_count(candidate.id):
            return candidate.has_free_slot
        done_here = self._seconds_until_done(here, task)
        done_there = self._seconds_until_done(candidate, task) + task.size / candidate.rate
        if candidate.has_free_slot:
            return done_here > LINK_ESTIMATE_S or done_there + SOON_S < done_here
        return done_there <= done_here and candidate.busy_for + task.size / candidate.rate + SOON_S < here.busy_for

    def _seconds_until_done(self, candidate: Candidate, task: Task) -> float:
        """Return the seconds until a task of this size finishes on the node, if all its tasks share the bandwidth equally.

        The bytes of the task itself are included only if it is assigned to that node.
        """
        lengths = self._lengths.get(candidate.id)
        if lengths is None:
            lengths = _Lengths(
                _remaining_bytes(assigned, candidate) for assigned in self._state.assigned_to(candidate.id)
            )
            self._lengths[candidate.id] = lengths
        return lengths.up_to(task.size) / candidate.rate

    def _long_waiting(self, candidate: Candidate) -> int:
        """Return how many of the node's unstarted tasks will wait for a slot for longer than `SOON_S`."""
        waiting = min(self._state.load_of(candidate.id) - candidate.slots, self._state.idle_count(candidate.id))
        running = candidate.view.report.tasks.values() if candidate.view.report and waiting > 0 else ()
        # Count the downloads that end soon and free a slot. The time is doubled, because the report is up to a second old.
        downloads = (progress for progress in running if not progress.seeding and progress.checked is None)
        ending = sum(0 < progress.total <= progress.completed + 2 * SOON_S * progress.speed for progress in downloads)
        return waiting - max(ending, candidate.completions_within(SOON_S))

    def _may_return(self, task: Task, node: str | None) -> bool:
        """Return whether the node is offline, but not for so long yet that the task should go on without it."""
        view = self._views.get(node) if node else None
        if view is None or view.online or node in self._lost:
            return False
        return (view.silent_for or 0.0) <= patience_s(self._state, task, view, self._views, self._node_timeout)

    def _can_hand_off(self, node: str | None, receiver: str) -> bool:
        """Return whether `node` can send its partial download to `receiver`: it is online, not lost, and has a path."""
        view = self._views.get(node) if node else None
        return view is not None and view.online and node not in self._lost and receiver not in view.no_path_to


class _LocalDecision(_Decision):
    """One run of the scheduler on a standalone node.

    The limits per server count only this node's connections, because it would never learn that the downloads of other nodes
    end.
    """

    def _reason_for(self, task: Task, choice: Choice) -> str:
        return message("placement.chosen", node=self._state.name_of(choice.node), reasons=["placement.alone"])

    def _connections_to(self, origin: str) -> int:
        own = (task for node in self._nodes for task in self._state.assigned_to(node))
        return sum(task.connections or wanted_connections(task.spec) for task in own if origin in origins_of(task.spec))


class _Lengths:
    """The bytes that each task of one node still has to download, sorted for a fast `up_to`."""

    def __init__(self, lengths: Iterable[int]) -> None:
        self._lengths = SortedList(lengths)
        self._sums: list[int] | None = None

    def up_to(self, size: int) -> int:
        """Return the sum of all lengths, each cut to `size`: the bytes that arrive until a task of that size is done."""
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
    """Return the task with a size by which to choose its next node, because its current disk is filling up.

    If the size is unknown, twice its current bytes are assumed. Otherwise it would move back and forth between full disks.
    """
    progress = None if task.size else report.progress_of(task.id, task.attempt)
    return msgspec.structs.replace(task, size=2 * progress.completed) if progress else task


def _remaining_bytes(task: Task, candidate: Candidate) -> int:
    """Return the known or estimated number of bytes that the task still has to download on this node."""
    return (
        _unwritten_bytes(task, candidate.view.report) if task.size and candidate.view.report else estimated_size(task)
    )


def _unwritten_bytes(task: Task, report: StatusReport) -> int:
    """Return the bytes that the task will still write to its node's disk, as far as known."""
    progress = report.progress_of(task.id, task.attempt)
    # A group reports 0 bytes until it has looked at the files that are there.
    if progress is None or not progress.completed:
        return task.lacking_bytes
    return max(0, task.size - progress.completed)
