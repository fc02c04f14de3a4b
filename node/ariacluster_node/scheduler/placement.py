"""Choose the node for a task and explain the choice, or why the task has to wait.

The same state and reports always give the same answer.
"""

import hashlib
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from ariacluster.domain.member import UNKNOWN_FREE, Member
from ariacluster.domain.settings import ClusterSettings, Strategy
from ariacluster.domain.task import CopyJob, FailureKind, Task, TaskState
from ariacluster.messages import message, parse
from ariacluster.units import format_size, format_wait
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.file_locations import NO_ROOM_BESIDE_OLDER
from ariacluster_node.state.origin_servers import Hold, OriginAccess, common_outage, hold_reason, origins_of
from ariacluster_node.state.queue import Requirements, requirements_of
from ariacluster_node.state.retry import SERVER_PROBLEMS, connection_failure, counts_tries, is_unknown_host

PREFETCH_TASKS = 2
"""Tasks assigned to a node beyond its slots, so that aria2 can start the next one before another log entry is
committed."""

MAX_PREFETCH_TASKS = 256
"""Upper limit of prefetched tasks, for nodes that finish several within `PREFETCH_S`."""

PREFETCH_S = 2.0
"""Seconds of work to prefetch, by the node's completion rate or the known sizes. An assignment and the report of its
end take some ten milliseconds each."""

DEFAULT_SIZE = 50_000_000
"""Assumed size of a task in bytes if it is unknown."""

DEFAULT_SPEED = 5_000_000
"""Assumed speed of a node in bytes per second until it has reached more."""

BUSY_CPU = 90.0
"""CPU load in percent from which a node counts as half as fast."""

UNKNOWN_SPEED_SHARE = 1.0
"""Relative speed of a node that has not downloaded anything yet: as fast as the fastest, so that it gets tasks and its
speed becomes known."""

MIN_SPEED_SHARE = 0.1
"""Lowest relative speed: a slow origin must not keep a node from getting tasks."""

FAILURES_TO_MOVE = 3
"""Consecutive failures to reach the server before a task leaves the node that has its partial data: a server that
restarts is back sooner."""


_FOLDER_PROBLEM = "storage."
"""Begins the messages about a download folder that is away or can't be written."""


class Candidate(NamedTuple):
    """A node as placement sees it.

    `load`: tasks assigned to it, running or not. `slots`: tasks that it runs at a time. `free`: bytes left on its disk
    when all of them are complete. `remaining_bytes`: bytes that it still has to download, as far as known. `speed`:
    recent peak speed relative to the fastest node; `rate`: the same in bytes per second. `last_assignment`: number of
    its latest assignment.

    `unavailable_reason`: why it takes no tasks, else empty. `open_slots`: how many more tasks it may get now.
    `open_bytes`: beyond those, it may get tasks of known size up to this total.
    """

    view: NodeView
    load: int
    free: int
    last_assignment: int = 0
    speed: float = UNKNOWN_SPEED_SHARE
    unavailable_reason: str = ""
    open_slots: int = 0
    open_bytes: int = 0
    remaining_bytes: int = 0
    slots: int = 0
    rate: int = DEFAULT_SPEED

    @property
    def id(self) -> str:
        return self.view.member.id

    def completions_within(self, seconds: float) -> int:
        """Return how many tasks it will complete in this time at its current rate."""
        return _completions_within(self.view, seconds)

    @property
    def sleeps(self) -> bool:
        """Whether its machine sleeps, and the files on it are out of reach then."""
        return self.view.member.sleeps

    @property
    def problem(self) -> str:
        """The node's own description of what keeps it from working, or empty."""
        return self.view.report.problem if self.view.report and self.view.online else ""

    @property
    def is_full(self) -> bool:
        """Whether a new task would wait for a slot."""
        return self.load >= self.slots

    @property
    def has_free_slot(self) -> bool:
        """Whether a new task would start at once."""
        return self.open_slots > 0 and not self.is_full

    @property
    def busy_for(self) -> float:
        """Seconds until it has downloaded all that is assigned to it."""
        return self.remaining_bytes / self.rate

    @property
    def is_available(self) -> bool:
        """Whether it may get any task now."""
        return self.open_slots > 0 or self.open_bytes > 0

    def accepts(self, task: Task) -> bool:
        """Return whether it may get this task now."""
        return self.open_slots > 0 or 0 < task.size <= self.open_bytes

    def matches(self, requirements: Requirements) -> bool:
        """Return whether it has the required tags and is the required node."""
        return self.view.member.may_run(requirements.node, requirements.tags)

    def has_space_for(self, task: Task) -> bool:
        """Return whether its disk has room for the whole task."""
        return self.has_space(requirements_of(task))

    def has_space(self, requirements: Requirements) -> bool:
        """Return whether its disk has room for the whole file. Partial data that it already has is not deducted; the
        node with that data qualifies until it has found out itself how much it needs."""
        for node, needed in requirements.needed_space:
            if node == self.id:
                return needed <= self.free
        is_home = requirements.home == self.id or self.view.member.folder in requirements.keepers
        return is_home or requirements.room <= max(0, self.free)

    def with_task(self, task: Task, last_assignment: int) -> "Candidate":
        """Return the candidate with one more task; `last_assignment` is its number."""
        left = self.slots + MAX_PREFETCH_TASKS - self.load - 1
        return self._replace(
            load=self.load + 1,
            free=self.free - task.size,
            last_assignment=last_assignment,
            open_slots=max(0, self.open_slots - 1),
            remaining_bytes=self.remaining_bytes + estimated_size(task),
            open_bytes=max(0, self.open_bytes - task.size) if task.size and left > 0 else 0,
        )

    def without_task(self, task: Task) -> "Candidate":
        """Return the candidate without a task that it has not started."""
        return self._replace(
            load=self.load - 1, free=self.free + task.size, remaining_bytes=self.remaining_bytes - estimated_size(task)
        )


def candidate(
    view: NodeView,
    *,
    load: int,
    unwritten: int,
    last_assignment: int,
    settings: ClusterSettings,
    fastest: int = 0,
    unsized: int = 0,
) -> Candidate:
    """Build a `Candidate`. `unwritten`: bytes that its tasks of known size will still write to its disk.
    `unsized`: number of tasks of unknown size. `fastest`: peak speed of the fastest node (bytes/s)."""
    report = view.report
    free = report.disk_free - report.disk_reserved - unwritten - settings.min_free if report else 0
    speed = UNKNOWN_SPEED_SHARE
    if report and report.peak_speed and fastest:
        speed = max(MIN_SPEED_SHARE, report.peak_speed / fastest)
    rate = int(speed * fastest) or DEFAULT_SPEED
    unavailable = unavailable_reason(view, settings)
    slots = settings.slots_of(view.member)
    open_slots = open_bytes = 0
    if settings.max_downloads > 0 and not unavailable:
        open_slots = max(0, slots - load)  # a prefetched task would count towards the limit without running
    elif report and not unavailable:
        open_slots = max(0, slots + PREFETCH_TASKS + _completions_within(view, PREFETCH_S) - load)
        if load < slots + MAX_PREFETCH_TASKS:
            open_bytes = max(0, int(max(report.peak_speed, DEFAULT_SPEED) * PREFETCH_S) - unwritten)
    remaining = max(0, unwritten) + unsized * DEFAULT_SIZE
    return Candidate(
        view, load, free, last_assignment, speed, unavailable, open_slots, open_bytes, remaining, slots, rate
    )


def estimated_size(task: Task) -> int:
    """Return the known or assumed size in bytes."""
    return task.size or DEFAULT_SIZE


def _completions_within(view: NodeView, seconds: float) -> int:
    completion_rate = view.report.completion_rate if view.report else 0.0
    # A faulty node may report NaN. With its arguments in this order, `max` returns 0 for it.
    return int(min(MAX_PREFETCH_TASKS - PREFETCH_TASKS, max(0.0, completion_rate * seconds)))


def drain_reason(member: Member) -> str:
    """Return why a drained node takes nothing. If it stays drained, waiting doesn't help, so this has advice."""
    return message("unavailable.drained" if member.is_drained_at_start else "unavailable.draining", node=member.name)


def unavailable_reason(view: NodeView, settings: ClusterSettings) -> str:
    """Return why a node takes no task at all; empty if it does."""
    member, report = view.member, view.report
    if not view.online or report is None:
        return message("unavailable.offline", node=member.name, status=f"absence.{member.absence}")
    if member.drain_until is not None:
        return drain_reason(member)
    if settings.slots_of(member) < 1:
        return message("unavailable.slots", node=member.name)
    if report.problem:
        return message("unavailable.problem", node=member.name, problem=report.problem)
    if report.evacuate or report.disk_free < settings.min_free:
        return message("unavailable.disk", node=member.name, size=format_size(report.disk_free))
    return ""


class Choice(NamedTuple):
    node: str
    reason: str


def choose(task: Task, candidates: Iterable[Candidate], strategy: Strategy = Strategy.LEAST_LOADED) -> Choice | None:
    """Return the best node that has room and meets the task's requirements, with the reason for the choice."""
    requirements = requirements_of(task)
    available = [c for c in candidates if c.accepts(task) and c.matches(requirements) and c.has_space(requirements)]
    if not available:
        return None
    best = min(available, key=lambda c: _rank(task, c, strategy))
    return Choice(best.id, _placement_reason(task, best, strategy))


def penalties(task: Task, c: Candidate) -> tuple[int, int, int]:
    """Return what counts against the node even if it is idle, lower is better: failures of the task on this node, then
    missing preferred tags, then the distance from a group's keepers. A busy or unreachable server does not count as a
    failure of the node."""
    if not task.failures and not task.spec.prefer_tags:
        return (0, 0, _distance(task, c))
    here = [f for f in task.failures if f.node == c.id and f.kind not in SERVER_PROBLEMS]
    at_fault = sum(f.kind is FailureKind.NODE or f.ran >= 0 for f in here)
    missing = sum(c.view.member.tags.get(key) != value for key, value in task.spec.prefer_tags.items())
    return (at_fault + len(here) // 2, missing, _distance(task, c))


def _distance(task: Task, c: Candidate) -> int:
    """Return 0 for a keeper that has had a group before, 1 for its target, and more for nodes that would have to deliver it."""
    if task.listing is None:
        return 0
    copy = task.copy_in(c.view.member.folder)
    if copy is None or copy.surplus:
        return 3
    if copy.job is CopyJob.RULE:
        return 2
    return 0 if copy.arrived_at else 1


def _rank(task: Task, c: Candidate, strategy: Strategy) -> tuple[object, ...]:
    """Sort key, lower is better: penalties, a free slot, a machine that is always on, partial data on the node, then the
    strategy; ties go to the node with much more free disk space."""
    first = (*penalties(task, c), c.is_full, c.sleeps)
    match strategy:
        case Strategy.ROUND_ROBIN:
            return (*first, c.last_assignment, c.id)
        case Strategy.RANDOM:
            jitter = hashlib.blake2b(f"{task.id}/{task.attempt}/{c.id}".encode(), digest_size=8).digest()
            return (*first, jitter)
    return (*first, not _has_partial_data(task, c), _weight(task, c), -max(0, c.free).bit_length(), c.id)


def _has_partial_data(task: Task, c: Candidate) -> bool:
    return (task.data_node or task.node) == c.id


def _weight(task: Task, c: Candidate) -> float:
    """Return the relative time that the node needs for its tasks including this one, by slots, speed and CPU load."""
    report = c.view.report
    cpu = 0.5 if report and report.cpu > BUSY_CPU else 1.0
    return (c.remaining_bytes + estimated_size(task)) / (c.slots * c.speed * cpu)


def _placement_reason(task: Task, c: Candidate, strategy: Strategy) -> str:
    member = c.view.member
    free = max(0, c.slots - c.load)
    parts = [message("placement.slots", free=free, n=c.slots) if free else "placement.next"]
    match strategy:
        case Strategy.ROUND_ROBIN:
            parts.append("placement.rotation")
        case Strategy.RANDOM:
            parts.append("placement.random")
    if task.data_node == c.id:
        parts.append("placement.data")
    elif task.node == c.id and task.attempt:
        parts.append("placement.before")
    if c.view.report:
        if c.view.report.peak_speed:
            parts.append(message("placement.speed", speed=f"{format_size(c.view.report.peak_speed)}/s"))
        if c.view.report.disk_free != UNKNOWN_FREE:
            parts.append(message("placement.disk", size=format_size(c.view.report.disk_free)))
    wanted = task.spec.tags | task.spec.prefer_tags
    has = [f"{key}={value}" for key, value in sorted(wanted.items()) if member.tags.get(key) == value]
    if has:
        parts.append(message("placement.tags", tags=has))
    elif strategy is Strategy.TAGS and task.spec.prefer_tags:
        parts.append("placement.no_tags")
    return message("placement.chosen", node=member.name, reasons=parts)


def keeper_wait_reason(task: Task, views: Iterable[NodeView]) -> str:
    """Return why a group waits for a keeper that has had its files; empty if it doesn't.

    It waits while no keeper can reach its download folder, because another node would have to download all files again.
    """
    if task.listing is None or task.spec.node or task.spec.tags:
        return ""
    copies = {copy.folder: copy for copy in task.copies if not copy.surplus}
    reason = ""
    for view in views:
        if (copy := copies.get(view.member.folder)) is None:
            continue
        if not view.online:
            obstacle = message("waiting.keeper", node=view.member.name, status=f"absence.{view.member.absence}")
        elif view.report and view.report.problem.startswith(_FOLDER_PROBLEM):
            problem = message("unavailable.problem", node=view.member.name, problem=view.report.problem)
            obstacle = message("waiting.unavailable", reasons=[problem])
        else:
            return ""
        if copy.arrived_at:
            reason = reason or obstacle
    return reason


def stays_on(state: ClusterState, task: Task, node: Candidate, now: int) -> bool:
    """Return whether the task waits for this node, because it has the partial data and its outage is still short."""
    if node.id != task.data_node or node.unavailable_reason or not node.matches(requirements_of(task)):
        return False
    origins = origins_of(task.spec)
    outage = state.outage_of(node.id, origins)
    is_new = outage is not None and outage.consecutive_failures < FAILURES_TO_MOVE
    return is_new and state.access_of(node.id, origins, now) is not OriginAccess.FREE


def hold_for(state: ClusterState, task: Task, origin: str, at: int) -> Hold | None:
    """Return the hold that keeps the task from the origin at this time. A task that counts its tries waits only if the server
    has asked for it: its client needs the error to try another source."""
    hold = state.holds.get(origin)
    return hold if hold and hold.until > at and (hold.is_requested or not counts_tries(task)) else None


def explain(state: ClusterState, task: Task, candidates: Sequence[Candidate], now: int) -> str:
    """Return why a pending task has no node yet."""
    if task.not_before > now:
        return server_wait_reason(state, task, now) or _delay_reason(task, now)
    if reason := keeper_wait_reason(task, (c.view for c in candidates)):
        return reason
    requirements = requirements_of(task)
    matching = [c for c in candidates if c.matches(requirements)]
    if not candidates:
        return "waiting.no_nodes"
    if requirements.node is not None and not matching:
        return message("waiting.pinned", node=state.name_of(requirements.node))
    if not matching:
        tags = [f"{key}={value}" for key, value in requirements.tags]
        return message("waiting.tags", n=len(tags), tags=tags)
    usable = [c for c in matching if not c.unavailable_reason]
    if not usable:
        return message("waiting.unavailable", reasons=[c.unavailable_reason for c in matching])
    with_space = [c for c in usable if c.has_space(requirements)]
    if not with_space:
        available = [
            message("waiting.available", node=c.view.member.name, size=format_size(max(0, c.free))) for c in usable
        ]
        size = min(dict(task.needed_space).get(c.id, task.size) for c in usable)
        reason = message("waiting.disk", size=format_size(size), nodes=available)
        keeps_older = task.reason.startswith(NO_ROOM_BESIDE_OLDER)
        return message(NO_ROOM_BESIDE_OLDER, error=reason, id=task.id) if keeps_older else reason
    suitable = [c for c in with_space if stays_on(state, task, c, now)] or with_space
    with_room = [c for c in suitable if c.accepts(task)]
    nodes = {c.id for c in with_room or suitable}
    if held := server_wait_reason(state, task, now) or origin_wait_reason(state, task, nodes, now):
        return held
    if state.downloads_left() <= 0:
        return message("waiting.max_downloads", n=state.settings.max_downloads)
    if not with_room:
        return "waiting.busy"
    if offline := [c.view.member for c in candidates if c.id == task.data_node and not c.view.online]:
        return message("waiting.data", node=offline[0].name, status=f"absence.{offline[0].absence}")
    return "waiting.scheduler"


def _delay_reason(task: Task, now: int) -> str:
    wait = format_wait((task.not_before - now) / 1000)
    if task.spec.not_before >= task.not_before:
        return message("waiting.starts", time=wait)
    return (
        message("waiting.retry", reason=task.reason, time=wait) if task.reason else message("waiting.next", time=wait)
    )


def origin_wait_reason(state: ClusterState, task: Task, nodes: Collection[str], now: int) -> str:
    """Return why none of these nodes (one id or more) may use the task's origins now, as a sentence, or empty if one may."""
    if unreachable := _unreachable_reason(state, task, nodes, now):
        return unreachable
    for origin in origins_of(task.spec):
        if hold := hold_for(state, task, origin, now):
            return hold_reason(origin, hold, now)
        limit = state.settings.limit_of(origin)
        if limit and state.connections_to(origin) >= limit:
            return message("waiting.limit", server=origin, n=limit)
    return ""


def _unreachable_reason(state: ClusterState, task: Task, nodes: Collection[str], now: int) -> str:
    """Return a sentence if none of the nodes can reach the task's servers."""
    if not state.outages or counts_tries(task):
        return ""
    origins = origins_of(task.spec)
    if any(state.access_of(node, origins, now) is not OriginAccess.NONE for node in nodes):
        return ""
    # The nodes may have different causes. That of a node that can run the task comes first.
    *_, cause = max((node in nodes, one.until, one.cause) for o in origins for node, one in state.outages[o].items())
    own = connection_failure(task)
    return _no_server_reason(own.message if own else cause)


def server_wait_reason(state: ClusterState, task: Task, now: int) -> str:
    """Return why the task waits for a server that it can't reach, or empty if it doesn't. The sentence stays the same while
    the nodes test the connection."""
    is_scheduled = task.spec.not_before > now
    if task.state not in (TaskState.PENDING, TaskState.QUEUED) or is_scheduled or counts_tries(task):
        return ""
    origins, own = origins_of(task.spec), connection_failure(task)
    outage = common_outage(state.outages, origins, now)
    if own is None:
        return _no_server_reason(outage.cause) if outage else ""
    is_testing = task.assigned_to is not None and state.probes(task.assigned_to, origins)
    # The servers of a Metalink or a list of links are not tracked, so only the task's next attempt can tell.
    is_still_down = outage is not None or not origins
    return _no_server_reason(own.message) if is_still_down or is_testing or task.not_before > now else ""


def _no_server_reason(error: str) -> str:
    """Return the reason for waiting after this error, which may be empty if it is unknown."""
    if (parsed := parse(error)) and parsed[0] == "group.file_error":  # Each attempt may name another file.
        error = str(parsed[1].get("error", ""))
    code = "waiting.unknown_host" if is_unknown_host(error) else "waiting.no_connection"
    return message(code, error=error or "failure.unreachable")
