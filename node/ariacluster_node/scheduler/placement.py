"""Choose the node for a task and explain the choice, or why the task has to wait.

The same state and reports always give the same answer.
"""

import hashlib
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, blames_older_files, cause_of, causes_in, quoted_error, shows_torrent
from ariacluster.domain.error_codes import SERVER_PROBLEMS
from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings, Strategy, TorrentUse
from ariacluster.domain.task import CopyJob, FailureKind, Task, TaskState
from ariacluster.domain.url_parser import is_encrypted_scheme
from ariacluster.messages import message
from ariacluster.units import format_size, format_wait
from ariacluster_node.peers.status_report import NodeView, StatusReport, disk_for, disk_problem
from ariacluster_node.scheduler.delivery_paths import DeliveryPaths
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.origin_servers import Hold, OriginAccess, common_outage, hold_reason, origins_of
from ariacluster_node.state.queue import Requirements, requirements_of
from ariacluster_node.state.retry import (
    SERVER_FAILURES,
    awaited_login,
    connection_failure,
    counts_tries,
    refusal_message,
    unreached_origins,
)

PREFETCH_TASKS = 2
"""How many tasks a node gets beyond its slots, so that aria2 can start the next one without waiting for the leader."""

MAX_PREFETCH_TASKS = 256
"""The most tasks that a node gets beyond its slots, even if it finishes many small ones per second."""

PREFETCH_S = 2.0
"""A node is assigned this many seconds of work in advance, estimated from its completion rate or the known sizes.

An assignment and the report of a task's end take some ten milliseconds each.
"""

DEFAULT_SIZE = 50_000_000
"""Assumed size of a task in bytes if it is unknown."""

DEFAULT_SPEED = 5_000_000
"""The download speed in bytes per second that is assumed for a node until it has reached more."""

BUSY_CPU = 90.0
"""CPU load in percent from which a node counts as half as fast."""

UNKNOWN_SPEED_SHARE = 1.0
"""The relative speed of a node that has not downloaded anything yet.

It counts as being as fast as the fastest node, so that it gets tasks and its real speed becomes known.
"""

MIN_SPEED_SHARE = 0.1
"""The lowest relative speed of a node, so that one slow origin server doesn't keep the node from getting tasks."""

FAILURES_TO_MOVE = 3
"""A task leaves the node with its partial data only after that node has failed to reach the server this many times.

A server that merely restarts is back before that.
"""


class Candidate(NamedTuple):
    """A node with its load, free space and speed, which decide whether it gets a task."""

    view: NodeView
    load: int
    """The number of tasks assigned to the node, running or not."""
    free: int
    """The bytes that will be left on the node's disk, beyond `min_free`, when all its tasks are complete."""
    last_assignment: int = 0
    """The sequence number of the node's latest assignment, for the strategy round-robin."""
    speed: float = UNKNOWN_SPEED_SHARE
    """The node's recent peak speed as a fraction of the fastest node's."""
    unavailable_reason: str = ""
    """The message that says why the node takes no tasks; empty if it does."""
    open_slots: int = 0
    """How many more tasks the node may get now, including those that it prefetches."""
    open_bytes: int = 0
    """When `open_slots` is used up, the node may still get tasks of known size up to this many bytes in total."""
    remaining_bytes: int = 0
    """The bytes that the node still has to download, with an estimate for tasks of unknown size."""
    slots: int = 0
    """The number of tasks that the node runs at a time."""
    rate: int = DEFAULT_SPEED
    """The node's expected download speed in bytes per second."""
    paths: DeliveryPaths = DeliveryPaths()
    """The ways between all nodes, which the candidates of one decision share."""
    min_free: int = 0
    """The cluster's setting of that name."""
    further_free: Mapping[str, int] = {}
    """The same as `free` for each further disk, by its path below the download folder."""
    settings: ClusterSettings = ClusterSettings()
    """The cluster's settings."""
    makes_way: bool = False
    """Whether the node gets no tasks beyond its slots, because its next free slot is for a task that a user has put first."""

    @property
    def id(self) -> str:
        """The id of the node."""
        return self.view.member.id

    def completions_within(self, seconds: float) -> int:
        """Return how many tasks the node will complete in this time at its current rate."""
        return _completions_within(self.view, seconds)

    @property
    def sleeps(self) -> bool:
        """Whether the node is a desktop or laptop that goes to sleep, which puts its files out of reach."""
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
        """The estimated seconds until the node has downloaded all its tasks."""
        return self.remaining_bytes / self.rate

    @property
    def is_available(self) -> bool:
        """Whether the node may get any task now."""
        return self.open_slots > 0 or self.open_bytes > 0

    def accepts(self, task: Task) -> bool:
        """Return whether the node has room in its queue for this task now."""
        return self.open_slots > 0 or 0 < task.size <= self.open_bytes

    def matches(self, requirements: Requirements) -> bool:
        """Return whether the node has the required tags, is the pinned node, and may use BitTorrent if that is needed."""
        return requirements.are_met_by(self.view.member, self.settings)

    def obstacle(self, requirements: Requirements) -> str:
        """Return the message that the node can't run such a task where it is, deliver it or store it; otherwise empty."""
        if reason := self.login_obstacle(requirements.login) or self.torrent_obstacle(requirements.torrent_use):
            return reason
        # A node that was chosen for torrents runs them away from home, too.
        is_chosen = bool(requirements.torrent_use and self.settings.torrent_nodes)
        return self.paths.obstacle(self.view, requirements, is_chosen=is_chosen) or self.disk_obstacle(requirements.dir)

    def torrent_obstacle(self, use: TorrentUse) -> str:
        """Return `ClusterSettings.torrent_obstacle`. Only its report shows that a laptop without a tunnel is away from home."""
        member, report = self.view.member, self.view.report
        if use and report and report.is_private:
            member = replace(member, away=True)
        return self.settings.torrent_obstacle(member, use)

    def login_obstacle(self, server: str) -> str:
        """Return the message that the node would not send this server's remembered login; otherwise empty."""
        if server in self.settings.logins and self.view.member.away and not is_encrypted_scheme(server):
            return message("login.away", server=server, node=self.view.member.name)
        return refusal_message(server, self.settings.logins.get(server))

    def disk_obstacle(self, dir: str | None) -> str:
        """Return the message that the node has several disks, and that of the folder `dir` takes no files; otherwise empty."""
        report = self.view.report
        if report is None or not report.disks or dir is None or self.unavailable_reason:
            return ""
        return _disk_obstacle(self.view.member, report, disk_for(dir, report.disks), self.min_free)

    def free_for(self, dir: str | None) -> int:
        """Return `free` for the disk that has the folder `dir`."""
        return self.further_free.get(disk_for(dir or "", self.further_free), self.free)

    def without_reservations(self) -> Candidate:
        """Return the candidate with the free space that its disks have now, beyond `min_free`."""
        if (report := self.view.report) is None:
            return self
        further = {place: report.room_on(place) - disk.min_free for place, disk in report.disks.items()}
        return self._replace(free=report.room_on("") - self.min_free, further_free=further)

    def with_files(self, dir: str, size: int) -> Candidate:
        """Return the candidate after `size` more bytes have been written to the folder `dir`."""
        if place := disk_for(dir, self.further_free):
            return self._replace(further_free={**self.further_free, place: self.further_free[place] - size})
        return self._replace(free=self.free - size)

    def suits(self, requirements: Requirements) -> bool:
        """Return whether the node matches the requirements, and is in the right place for such a task."""
        return self.matches(requirements) and not self.obstacle(requirements)

    def awaits_away_from_home(self, task: Task) -> bool:
        """Return whether the node is a laptop away from home, and the task is meant only for it and has not failed yet."""
        if not self.view.member.away or task.failures or self.login_obstacle(awaited_login(task)):
            return False
        return self.paths.is_only_target(self.view.member, requirements_of(task))

    def has_space_for(self, task: Task) -> bool:
        """Return whether the node's disk has room for the whole task."""
        return self.has_space(requirements_of(task))

    def has_space(self, requirements: Requirements) -> bool:
        """Return whether the node's disk has the space that a task with these requirements needs.

        A node that already has partial data, follows the task or keeps the group always qualifies, until it has reported
        itself how much it needs.
        """
        free = self.free_for(requirements.dir)
        for node, needed in requirements.needed_space:
            if node == self.id:
                return needed <= free
        is_home = requirements.home == self.id or self.view.member.folder in requirements.keepers
        return is_home or requirements.room <= max(0, free)

    def with_task(self, task: Task, last_assignment: int) -> Candidate:
        """Return the candidate with this task added to its load. `last_assignment` is the number of that assignment."""
        may_prefetch_more = self.load + 1 < self.slots + MAX_PREFETCH_TASKS
        return self.with_files(task.spec.destination, task.size)._replace(
            load=self.load + 1,
            last_assignment=last_assignment,
            open_slots=max(0, self.open_slots - 1),
            remaining_bytes=self.remaining_bytes + estimated_size(task),
            open_bytes=max(0, self.open_bytes - task.size) if task.size and may_prefetch_more else 0,
        )

    def without_task(self, task: Task) -> Candidate:
        """Return the candidate without a task that it has not started."""
        return self.with_files(task.spec.destination, -task.size)._replace(
            load=self.load - 1, remaining_bytes=self.remaining_bytes - estimated_size(task)
        )


def build_candidate(
    view: NodeView,
    *,
    load: int,
    unwritten: int,
    last_assignment: int,
    settings: ClusterSettings,
    fastest: int = 0,
    unsized: int = 0,
    paths: DeliveryPaths | None = None,
    unwritten_by_disk: Mapping[str, int] | None = None,
    makes_way: bool = False,
) -> Candidate:
    """Describe a node for placement, from its latest report and the tasks that are assigned to it.

    Args:
        load: The number of its tasks.
        unwritten: The bytes that its tasks of known size will still write to its disk.
        last_assignment: The sequence number of its latest assignment.
        fastest: The peak speed of the fastest node, in bytes per second.
        unsized: The number of its tasks whose size is unknown.
        unwritten_by_disk: The parts of `unwritten` that go to its further disks, by their paths.
    """
    report = view.report
    free, further_free = 0, {}
    if report:
        free = report.room_on("") - report.disk_reserved - unwritten - settings.min_free
        for place, disk in report.disks.items():
            further_free[place] = report.room_on(place) - disk.reserved - disk.min_free
    for place, size in (unwritten_by_disk or {}).items():
        free += size
        further_free[place] -= size
    speed = UNKNOWN_SPEED_SHARE
    if report and report.peak_speed and fastest:
        speed = max(MIN_SPEED_SHARE, report.peak_speed / fastest)
    rate = int(speed * fastest) or DEFAULT_SPEED
    unavailable = unavailable_reason(view, settings)
    slots = settings.slots_of(view.member)
    open_slots = open_bytes = 0
    if (settings.max_downloads > 0 or makes_way) and not unavailable:
        # Tasks beyond the node's slots would count towards `max_downloads` without running, or start out of turn.
        open_slots = max(0, slots - load)
    elif report and not unavailable:
        open_slots = max(0, slots + PREFETCH_TASKS + _completions_within(view, PREFETCH_S) - load)
        if load < slots + MAX_PREFETCH_TASKS:
            open_bytes = max(0, int(max(report.peak_speed, DEFAULT_SPEED) * PREFETCH_S) - unwritten)
    remaining = max(0, unwritten) + unsized * DEFAULT_SIZE
    return Candidate(
        view=view,
        load=load,
        free=free,
        last_assignment=last_assignment,
        speed=speed,
        unavailable_reason=unavailable,
        open_slots=open_slots,
        open_bytes=open_bytes,
        remaining_bytes=remaining,
        slots=slots,
        rate=rate,
        paths=paths or DeliveryPaths(),
        min_free=settings.min_free,
        further_free=further_free,
        settings=settings,
        makes_way=makes_way,
    )


def estimated_size(task: Task) -> int:
    """Return the task's size in bytes, or `DEFAULT_SIZE` if that is unknown."""
    return task.size or DEFAULT_SIZE


def _completions_within(view: NodeView, seconds: float) -> int:
    completion_rate = view.report.completion_rate if view.report else 0.0
    # A faulty node may report NaN. With its arguments in this order, `max` returns 0 for it.
    return int(min(MAX_PREFETCH_TASKS - PREFETCH_TASKS, max(0.0, completion_rate * seconds)))


def drain_reason(member: Member) -> str:
    """Return the message that a node takes no tasks because it is drained. For a node started drained, it includes advice."""
    return message("unavailable.drained" if member.is_drained_at_start else "unavailable.draining", node=member.name)


def unavailable_reason(view: NodeView, settings: ClusterSettings) -> str:
    """Return why a node takes no task at all; empty if it does."""
    member, report = view.member, view.report
    if not view.online or report is None:
        return message("unavailable.offline", node=member.name, status=f"absence.{view.absence}")
    if member.drain_until is not None:
        return drain_reason(member)
    if settings.slots_of(member) < 1:
        return message("unavailable.slots", node=member.name)
    if report.problem:
        return message("unavailable.problem", node=member.name, problem=report.problem)
    obstacles = [_disk_obstacle(member, report, place, settings.min_free) for place in ("", *report.disks)]
    return obstacles[0] if all(obstacles) else ""


def _disk_obstacle(member: Member, report: StatusReport, place: str, min_free: int) -> str:
    """Return why a node's disk takes no downloads; empty if it does. `place` is empty for the download folder's own disk."""
    if disk := report.disks.get(place):
        if disk.problem:
            return message("unavailable.further_disk", node=member.name, problem=disk.problem)
        free, is_low = disk.free, disk.free < disk.min_free
    else:
        free, is_low = report.disk_free, report.evacuate or report.disk_free < min_free
    return message("unavailable.disk", node=member.name, size=format_size(free)) if is_low else ""


class Choice(NamedTuple):
    """The node that was chosen for a task."""

    node: str
    """The id of the node."""
    reason: str
    """The message that tells users why this node was chosen."""


def choose(task: Task, candidates: Iterable[Candidate], strategy: Strategy = Strategy.LEAST_LOADED) -> Choice | None:
    """Return the best node that has room and meets the task's requirements, with the reason for the choice."""
    requirements = requirements_of(task)
    available = [
        candidate
        for candidate in candidates
        if candidate.accepts(task) and candidate.suits(requirements) and candidate.has_space(requirements)
    ]
    if not available:
        return None
    best, *others = sorted(available, key=lambda candidate: _rank(task, candidate, strategy))
    if shows_torrent(task.reason) or (task.needs_bittorrent and best.settings.torrent_nodes):
        # `Task.needs_bittorrent` may depend on this reason, which keeps a waiting task from moving to an excluded node.
        return Choice(best.id, message("placement.bittorrent", node=best.view.member.name))
    why = _why_chosen(task, best, others[0] if others else None, strategy)
    return Choice(best.id, message("placement.chosen", node=best.view.member.name, reasons=[why]))


def reserved_for(state: ClusterState, task: Task, candidates: Iterable[Candidate]) -> Candidate | None:
    """Return the laptop away from home for whose next free slot the task waits, because the files are meant only for it.

    From another node, they would have to pass the home's slow uplink. But any node may step in after a failure, because the
    server may be within reach only at home.
    """
    laptop = next((candidate for candidate in candidates if candidate.awaits_away_from_home(task)), None)
    if laptop is None or laptop.unavailable_reason or state.outage_of(laptop.id, origins_of(task.spec)):
        return None
    return laptop if laptop.matches(requirements_of(task)) and laptop.has_space_for(task) else None


def penalties(task: Task, candidate: Candidate) -> tuple[int, int, int]:
    """Return a sort key for how badly the node suits the task, whatever its load; lower is better.

    The parts are the task's failures on this node, the preferred tags that the node lacks, and its `_distance` from a group's
    files. A busy or unreachable server does not count as a failure of the node, and neither does a file in use.
    """
    if not task.failures and not task.spec.prefer_tags:
        return (0, 0, _distance(task, candidate))
    here = [f for f in task.failures if f.node == candidate.id and f.kind not in (*SERVER_PROBLEMS, FailureKind.IN_USE)]
    at_fault = sum(f.kind is FailureKind.NODE or f.ran >= 0 for f in here)
    missing = sum(candidate.view.member.tags.get(key) != value for key, value in task.spec.prefer_tags.items())
    return (at_fault + len(here) // 2, missing, _distance(task, candidate))


def _distance(task: Task, candidate: Candidate) -> int:
    """Return how far the node is from where the task's files belong, from -1 to 3.

    The only target gets -1 while it is away from home. Otherwise, all nodes get 0 for a single download. For a group, a keeper
    that has had the files before gets 0, a new target 1, a keeper chosen for `copies` 2, and any other node 3.
    """
    if candidate.awaits_away_from_home(task):
        return -1
    if not task.is_group:
        return 0
    copy = task.copy_in(candidate.view.member.folder)
    if copy is None or not copy.is_keeper:
        return 3
    if copy.job is CopyJob.RULE:
        return 2
    return 0 if copy.arrived_at else 1


class _Rank(NamedTuple):
    """The key by which nodes are compared for a task, the most important field first. The lowest key gets the task."""

    may_be_refused: bool
    failures: int
    missing_tags: int
    distance: int
    starts_over: bool
    is_full: bool
    sleeps: bool
    turn: tuple[int, str] | bytes
    """The node's place for the strategies round-robin and random; empty for the others."""
    is_new_to_task: bool
    place_among_followers: int
    weight: float
    unproven_speed: float
    """The part of the speed that `weight` assumes, but that the node has not reached yet."""
    lack_of_space: int
    """The negative order of magnitude of the free space, so that only much more space counts."""
    node: str


def _rank(task: Task, candidate: Candidate, strategy: Strategy) -> _Rank:
    turn: tuple[int, str] | bytes = b""
    match strategy:
        case Strategy.ROUND_ROBIN:
            turn = (candidate.last_assignment, candidate.id)
        case Strategy.RANDOM:
            turn = hashlib.blake2b(f"{task.id}/{task.attempt}/{candidate.id}".encode(), digest_size=8).digest()
    failures, missing_tags, distance = penalties(task, candidate)
    return _Rank(
        may_be_refused=_may_be_refused(task, candidate),
        failures=failures,
        missing_tags=missing_tags,
        distance=distance,
        starts_over=task.data_node in candidate.view.no_path_to,
        is_full=candidate.is_full,
        sleeps=candidate.sleeps,
        turn=turn,
        is_new_to_task=(task.data_node or task.node) != candidate.id,
        place_among_followers=_place_among_followers(task, candidate),
        weight=_weight(task, candidate),
        unproven_speed=_possible_speed(candidate) - candidate.speed,
        lack_of_space=-max(0, candidate.free_for(task.spec.destination)).bit_length(),
        node=candidate.id,
    )


def _may_be_refused(task: Task, candidate: Candidate) -> bool:
    """Return whether the task should rather return to its first node, because the server has failed that node's successor."""
    if len(task.failures) < 2 or candidate.id == task.data_node:
        return False
    lost, last = task.failures[-2:]
    return lost.kind is FailureKind.LOST and lost.node == task.data_node and last.kind in SERVER_FAILURES


def _place_among_followers(task: Task, candidate: Candidate) -> int:
    """Return how many folders have followed the task for longer than the node's. All have, if that is no follower."""
    folders, own = task.following_folders, candidate.view.member.folder
    return folders.index(own) if own in folders else len(folders)


def _weight(task: Task, candidate: Candidate) -> float:
    """Return the relative time that the node needs for its tasks and this one, given its slots, speed and CPU load."""
    report = candidate.view.report
    cpu = 0.5 if report and report.cpu > BUSY_CPU else 1.0
    speed = _possible_speed(candidate)
    return (candidate.remaining_bytes + estimated_size(task)) / (max(1, candidate.slots) * speed * cpu)


def _possible_speed(candidate: Candidate) -> float:
    """Return `Candidate.speed`, or the highest that the node may reach if it may only have had slower servers.

    Only a download can show that the node is faster, so its old speed must not keep it from getting one.
    """
    report, limit = candidate.view.report, candidate.view.member.limits.download_limit
    if not (report and report.may_be_faster) or candidate.is_full:
        return candidate.speed
    return max(MIN_SPEED_SHARE, min(1.0, candidate.speed * limit / candidate.rate)) if limit else 1.0


def _why_chosen(task: Task, best: Candidate, second: Candidate | None, strategy: Strategy) -> str:
    """Return the phrase that says why `best` gets the task. `second` is the next best node that could take it, if any."""
    if task.spec.node:
        return "placement.pinned"
    if task.spec.tags:
        return _tags_phrase(task.spec.tags, best)
    if task.data_node == best.id:
        return "placement.data"
    if second is not None:
        return _advantage(task, best, second, strategy)
    return "placement.target" if best.awaits_away_from_home(task) else "placement.only"


def _advantage(task: Task, best: Candidate, second: Candidate, strategy: Strategy) -> str:
    """Return the phrase for the first field of `_Rank` in which `best` beats `second`."""
    ranks = zip(_Rank._fields, _rank(task, best, strategy), _rank(task, second, strategy), strict=True)
    deciding_field = next(field for field, own, others in ranks if own != others)
    other = second.view.member.name
    match deciding_field:
        case "failures":
            return message("placement.failed", other=other)
        case "missing_tags":
            return _tags_phrase(task.spec.prefer_tags, best)
        case "is_full":
            return message("placement.slots", other=other)
        case "sleeps":
            return message("placement.always_on", other=other)
        case "turn":
            return "placement.random" if strategy is Strategy.RANDOM else "placement.rotation"
        case "weight" if best.remaining_bytes < second.remaining_bytes:
            return message("placement.load", other=other)
        case "weight" | "unproven_speed":
            return message("placement.capacity", other=other)
        case "lack_of_space":
            return message("placement.disk", other=other)
    return _PLAIN_ADVANTAGES[deciding_field]


_PLAIN_ADVANTAGES = {
    "may_be_refused": "placement.data",
    "distance": "placement.target",
    "starts_over": "placement.path",
    "is_new_to_task": "placement.before",
    "place_among_followers": "placement.data",
    "node": "placement.equal",
}
"""The phrases for the fields of `_Rank` that need no values."""


def _tags_phrase(wanted: Mapping[str, str], candidate: Candidate) -> str:
    has = [f"{key}={value}" for key, value in sorted(wanted.items() & candidate.view.member.tags.items())]
    return message("placement.tags", n=len(has), tags=has)


def keeper_wait_reason(task: Task, views: Iterable[NodeView]) -> str:
    """Return the message that a group waits for an unavailable node that has had its files; empty if it need not wait.

    A group waits while none of its keepers is available, because another node would have to download all files again.
    """
    if not task.is_group or task.spec.node or task.spec.tags:
        return ""
    copies = {copy.folder: copy for copy in task.copies if copy.is_keeper}
    reason = ""
    for view in views:
        if (copy := copies.get(view.member.folder)) is None:
            continue
        if not view.online:
            obstacle = message("waiting.keeper", node=view.member.name, status=f"absence.{view.absence}")
        elif view.report and cause_of(view.report.problem) is Cause.FOLDER_MISSING:
            problem = message("unavailable.problem", node=view.member.name, problem=view.report.problem)
            obstacle = message("waiting.unavailable", reasons=[problem])
        elif view.report and (problem := disk_problem(task.spec.path, view.report.disks)):
            problem = message("unavailable.further_disk", node=view.member.name, problem=problem)
            obstacle = message("waiting.unavailable", reasons=[problem])
        else:
            return ""
        if copy.arrived_at:
            reason = reason or obstacle
    return reason


def stays_on(state: ClusterState, task: Task, node: Candidate, now: int) -> bool:
    """Return whether the task should wait for the node with its partial data while the origin server is briefly down."""
    if node.id != task.data_node or node.unavailable_reason or not node.suits(requirements_of(task)):
        return False
    origins = origins_of(task.spec)
    outage = state.outage_of(node.id, origins)
    is_new = outage is not None and outage.consecutive_failures < FAILURES_TO_MOVE
    return is_new and state.access_of(node.id, origins, now) is not OriginAccess.FREE


def hold_for(state: ClusterState, task: Task, origin: str, at: int) -> Hold | None:
    """Return the backoff for a busy origin server that keeps the task waiting at the time `at`, if any.

    A task for which `counts_tries` is true waits only if the server itself has asked for that, because its aria2 client needs
    the error to try another source.
    """
    hold = state.holds.get(origin)
    return hold if hold and hold.until > at and (hold.is_requested or not counts_tries(task)) else None


def missing_tags_reason(task: Task, members: Iterable[Member]) -> str:
    """Return the message that a task waits for its tags, with the command that gives them to a node.

    It is empty if tags can't help, because the task needs none, or is pinned to a node that is not in the cluster.
    """
    tags = [f"{key}={value}" for key, value in sorted(task.spec.tags.items())]
    allowed = [member for member in members if member.may_run(task.spec.node, ())]
    if not tags or not allowed:
        return ""
    name = allowed[0].name if len(allowed) == 1 else "NODE"
    arguments = shlex.join([name, *(word for tag in tags for word in ("--tag", tag))])
    if task.spec.node is None:
        return message("waiting.tags", n=len(tags), tags=tags, arguments=arguments)
    return message("waiting.pinned_tags", node=allowed[0].name, tags=tags, arguments=arguments)


def _torrent_rule(state: ClusterState) -> str:
    """Return the clause that says which nodes may use BitTorrent. The setting must not be empty."""
    if "=" in (allowed := state.settings.torrent_nodes):
        return message("waiting.torrent_tag", tag=allowed)
    return message("waiting.torrent_node", node=state.name_of(allowed))


def no_torrent_node_reason(state: ClusterState, task: Task) -> str:
    """Return the message that only the rule for BitTorrent keeps all members from the task, with advice; otherwise empty."""
    settings, members = state.settings, state.members.values()
    suitable = [member for member in members if member.may_run(task.spec.node, task.spec.tags.items())]
    obstacles = [settings.torrent_obstacle(member, task.torrent_use) for member in suitable]
    if not (obstacles and all(obstacles)):
        return ""
    if not settings.torrent_nodes:
        return message("waiting.bittorrent", reasons=list(dict.fromkeys(obstacles)))
    if not any(map(settings.is_torrent_node, members)):
        return message("waiting.no_torrent_node", rule=_torrent_rule(state))
    return message(
        "waiting.other_than_torrent_node", rule=_torrent_rule(state), id=task.id, options=any_node_options(task)
    )


def any_node_options(task: Task) -> str:
    """Return the options of `ariacluster edit` that remove the task's pin and its required tags."""
    return " ".join(["--set-node any", *(f"--set-tag {shlex.quote(f'{key}=')}" for key in task.spec.tags)])


def explain(state: ClusterState, task: Task, candidates: Sequence[Candidate], now: int) -> str:
    """Return why a pending task has no node yet."""
    server = awaited_login(task)
    if reason := refusal_message(server, state.settings.logins.get(server)):
        return reason
    if task.not_before > now:
        return server_wait_reason(state, task, now) or _delay_reason(task, now)
    if reason := keeper_wait_reason(task, (candidate.view for candidate in candidates)):
        return reason
    if not candidates:
        return "waiting.no_nodes"
    if reason := _node_wait_reason(state, task, candidates, now):
        return reason
    for candidate in candidates:
        if candidate.id == task.data_node and not candidate.view.online:
            return message("waiting.data", node=candidate.view.member.name, status=f"absence.{candidate.view.absence}")
    return "waiting.scheduler"


def _node_wait_reason(state: ClusterState, task: Task, candidates: Sequence[Candidate], now: int) -> str:
    """Narrow the nodes down step by step, and return the message of the step that leaves none; empty if a node is left."""
    requirements = requirements_of(task)
    matching = [candidate for candidate in candidates if candidate.matches(requirements)]
    if not matching:
        if reason := no_torrent_node_reason(state, task):
            return reason
        members = (candidate.view.member for candidate in candidates)
        return missing_tags_reason(task, members) or message("waiting.pinned", node=state.name_of(task.spec.node or ""))
    reasons = {candidate.id: candidate.obstacle(requirements) or candidate.unavailable_reason for candidate in matching}
    usable = [candidate for candidate in matching if not reasons[candidate.id]]
    if not usable:
        return _no_usable_node_reason(state, requirements, candidates, list(reasons.values()))
    if laptop := reserved_for(state, task, usable):
        usable = [laptop]
    if with_space := [candidate for candidate in usable if candidate.has_space(requirements)]:
        return _turn_wait_reason(state, task, with_space, now)
    return _no_space_reason(task, usable, requirements)


def _no_usable_node_reason(
    state: ClusterState, requirements: Requirements, candidates: Sequence[Candidate], reasons: list[str]
) -> str:
    """Return the message with the `reasons` of the matching nodes, and with the rule for BitTorrent if that bars any node."""
    use = requirements.torrent_use
    if use and state.settings.torrent_nodes:
        return message("waiting.torrent_nodes", rule=_torrent_rule(state), reasons=reasons)
    suitable = (node for node in candidates if node.view.member.may_run(requirements.node, requirements.tags))
    if barred := [obstacle for node in suitable if (obstacle := node.torrent_obstacle(use))]:
        return message("waiting.bittorrent", reasons=list(dict.fromkeys((*reasons, *barred))))
    return message("waiting.unavailable", reasons=reasons)


def _no_space_reason(task: Task, usable: Sequence[Candidate], requirements: Requirements) -> str:
    free = {candidate.view.member.name: max(0, candidate.free_for(requirements.dir)) for candidate in usable}
    available = [message("waiting.available", node=name, size=format_size(size)) for name, size in free.items()]
    size = min(dict(task.needed_space).get(candidate.id, task.size) for candidate in usable)
    reason = message("waiting.disk", size=format_size(size), nodes=available)
    has_older_files = blames_older_files(task.reason)
    return message("storage.no_room_beside_older", error=reason, id=task.id) if has_older_files else reason


def _turn_wait_reason(state: ClusterState, task: Task, able: Sequence[Candidate], now: int) -> str:
    """Return the message that the task waits for its server or a slot on the nodes `able` to run it; empty if it need not."""
    suitable = [candidate for candidate in able if stays_on(state, task, candidate, now)] or able
    with_room = [candidate for candidate in suitable if candidate.accepts(task)]
    nodes = {candidate.id for candidate in with_room or suitable}
    if held := server_wait_reason(state, task, now) or origin_wait_reason(state, task, nodes, now):
        return held
    if state.downloads_left() <= 0:
        return message("waiting.max_downloads", n=state.settings.max_downloads)
    return "" if with_room else "waiting.busy"


def _delay_reason(task: Task, now: int) -> str:
    wait = format_wait((task.not_before - now) / 1000)
    if task.spec.not_before >= task.not_before:
        return message("waiting.starts", time=wait)
    if task.reason:
        return message("waiting.retry", reason=task.reason, time=wait)
    return message("waiting.next", time=wait)


def origin_wait_reason(state: ClusterState, task: Task, nodes: Collection[str], now: int) -> str:
    """Return the message that says why none of the `nodes` may use the task's origin servers now; empty if one may.

    `nodes` must have at least one id.
    """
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
    """Return the message that none of the nodes can reach the task's servers; empty if one may try."""
    if not state.outages or counts_tries(task):
        return ""
    origins = origins_of(task.spec)
    if any(state.access_of(node, origins, now) is not OriginAccess.NONE for node in nodes):
        return ""
    # Each node may have failed with another error. Show the latest error of a node that could run the task, if there is one.
    outages = (item for origin in origins for item in state.outages[origin].items())
    *_, cause = max((node in nodes, outage.until, outage.cause) for node, outage in outages)
    own = connection_failure(task)
    return _no_server_reason(own.message if own else cause)


def server_wait_reason(state: ClusterState, task: Task, now: int) -> str:
    """Return the message that the task waits for an unreachable server; empty if it doesn't.

    The message stays the same while the nodes test the connection.
    """
    is_scheduled = task.spec.not_before > now
    if task.state not in (TaskState.PENDING, TaskState.QUEUED) or is_scheduled or counts_tries(task):
        return ""
    origins, own = origins_of(task.spec), connection_failure(task)
    outage = common_outage(state.outages, origins, now)
    if own is None:
        return _no_server_reason(outage.cause) if outage else ""
    is_testing = task.assigned_to is not None and state.probes(task.assigned_to, origins)
    # Outages are not tracked for some errors, nor for a Metalink or a list of links. These last until the next attempt.
    is_still_down = outage is not None or not unreached_origins(task, own.code, own.message)
    return _no_server_reason(own.message) if is_still_down or is_testing or task.not_before > now else ""


def _no_server_reason(error: str) -> str:
    """Return the message that a task waits because of this connection error. `error` is empty if the cause is unknown."""
    if cause_of(error) is Cause.GROUP_FILE_FAILED:
        # The file's name is left out, because it may differ with each attempt, and the reason should stay the same.
        error = quoted_error(error)
    if Cause.SUSPECT_ANSWER in causes_in(error):
        return message("waiting.suspect_answer", error=error)
    code = "waiting.unknown_host" if Cause.UNKNOWN_HOST in causes_in(error) else "waiting.no_connection"
    return message(code, error=error or "failure.unreachable")
