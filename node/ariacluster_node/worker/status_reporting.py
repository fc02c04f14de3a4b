"""Send this node's status report to the leader once a second, and exchange the reports of the other nodes.

`OwnReport` gathers a report, `StatusReporter` sends it, and a `LeaderStream` receives it. A node that needs the reports of the
others asks the leader for them, and gets them as an `Overview`.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.domain.errors import AriaClusterError, InvalidInput, NoLeader
from ariacluster.domain.member import Member
from ariacluster.domain.task import TaskState
from ariacluster.protocol.cluster_resources import INTERNET, DayUsage
from ariacluster.timing import Backoff
from ariacluster_node.aria2.interface import Downloader
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.member_links import MemberLinks
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.cluster.peer_messages import Overview, ReceivedReport, ReportFrame
from ariacluster_node.cluster.report_stream import ReportStream
from ariacluster_node.files.folder_reconciler import FolderReconciler
from ariacluster_node.files.peer_transfers import Bandwidth
from ariacluster_node.peers.status_report import Flow, StatusReport, WaitingClient, fastest
from ariacluster_node.scheduler.relay_choice import uses_relays
from ariacluster_node.scheduler.speed_share import SpeedShares, UploadShares
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.check_schedule import CheckSchedule
from ariacluster_node.system.concurrency import WakeEvent, race, until_next, with_jitter
from ariacluster_node.system.disk_reserve import ReserveKeeper
from ariacluster_node.system.machine import Machine, SystemStats
from ariacluster_node.system.traffic_meter import TrafficMeter
from ariacluster_node.worker.link_speed import LinkLimit, PeakSpeed
from ariacluster_node.worker.usage_meter import RECORD_INTERVAL_S
from ariacluster_node.worker.worker import Worker

log = structlog.get_logger()

REPORT_INTERVAL_S = 1.0
"""Seconds between two status reports of a node."""

IDLE_STATS_REPORTS = 5
"""An idle node measures its load and free space once for this many reports: measuring costs more than reporting."""

MAX_AGE_S = 2.0
"""Maximum age in seconds of the other nodes' status reports that `refresh` accepts without asking the leader."""

CLOCK_INTERVAL_S = 60.0
"""Maximum seconds between comparisons of this machine's clock with those of the other nodes."""

DOUBTED_CLOCK_INTERVAL_S = 0.5
"""Replaces `CLOCK_INTERVAL_S` while a clock seems wrong.

The interval is short, because the other clocks may be about to make the same jump.
"""

SPEEDS_INTERVAL_S = 5.0
"""Seconds between two copies of the leader's speed history to this node, while the cluster has traffic.

At most this much of the history is lost with the leader.
"""

FIRST_COMPARISON_S = 3.0
"""Seconds that a starting node waits to compare its clock with those of other nodes, before it trusts its own."""

REFRESH_TIMEOUT_S = 2.0
"""Seconds that `refresh` waits for the leader."""

STOP_TIMEOUT_S = 0.5
"""Maximum seconds for the last report of a node that shuts down."""

FIRST_RETRY_S, MAX_RETRY_S = 0.05, 1.0
"""The first and the longest delay in seconds between attempts to reach the leader.

The delay doubles each time, with jitter. It starts short, because a new leader rejects reports only briefly, until it may act.
"""

WARN_AFTER = 4
"""The number of failed attempts to reach the leader after which a warning is logged. Every election causes a few."""

MAX_DOWNLOAD_TASKS = 64
"""The most tasks in `StatusReport.download_tasks`. Hundreds of small downloads may have ended within a few seconds."""


@dataclass(frozen=True)
class OwnSpeeds:
    """Combines the speeds that aria2 and the traffic meter have measured on this node."""

    replica: Replica
    downloader: Downloader
    traffic_meter: TrafficMeter
    bandwidth: Bandwidth
    _peak: PeakSpeed = field(default_factory=PeakSpeed, init=False)
    _limit: LinkLimit = field(default_factory=LinkLimit, init=False)

    def add_to(self, report: StatusReport, now: float) -> StatusReport:
        """Add the speeds to a report. `now` is the monotonic time in seconds."""
        totals, sent = self.downloader.totals(), self.traffic_meter.speeds(self._may_pause)
        downloaded = sent.pop(INTERNET, {})
        download_speed = sum(downloaded.values())
        # The hub mirror's ranges, which have no task, share the bandwidth with the copies, but come from the internet.
        copy_speed = max(0, self.bandwidth.speed - downloaded.get("", 0))
        return msgspec.structs.replace(
            report,
            download_speed=download_speed,
            download_tasks=fastest(downloaded, MAX_DOWNLOAD_TASKS),
            upload_speed=totals.upload_speed,
            fetched_speed=totals.relayed_speed + copy_speed,
            peak_speed=self._peak.update(download_speed, now),
            may_be_faster=not self._limit.update(downloaded, now),
            sent={target: Flow.of(speeds) for target, speeds in sent.items()},
        )

    def _may_pause(self, place: str, task_id: str) -> bool:
        """Return whether the place is a node that may be waiting for the next piece of the task."""
        state = self.replica.state
        task = state.tasks.get(task_id)
        if task is None or place not in state.members:
            return False
        if task.assigned_to == self.replica.node_id:
            # A stall of the download is no pause between pieces. It would lower the average for minutes.
            return self.traffic_meter.is_flowing(INTERNET, task_id)
        return task.state in (TaskState.DOWNLOADING, TaskState.DELIVERING)


class Notices(NamedTuple):
    """The fields of a `StatusReport` that ask a user to act, from services that have no part in downloading."""

    cache_problem: str
    notify_problem: str
    waiting: tuple[WaitingClient, ...]


@dataclass(kw_only=True)
class OwnReport:
    """Asks the services of this node for the fields of its `StatusReport`."""

    node_status: NodeStatuses
    clock: ClusterClock
    machine: Machine
    speeds: OwnSpeeds
    worker: Worker
    reconciler: FolderReconciler
    reserve: ReserveKeeper
    member_links: MemberLinks
    notices: Callable[[], Notices]
    has_dht: bool = True

    def __post_init__(self) -> None:
        self._replica = self.speeds.replica
        self._started_at = self.clock.monotonic()
        self._stats: SystemStats | None = None
        self._stats_index = 0
        """The index of the last applied log entry at the time of the previous report."""
        self._idle_reports = 0

    async def create(self, last: StatusReport | None) -> StatusReport:
        """Return a new report without the clocks, which are read when it is sent. `last` is the previous report."""
        stats = await self._machine_stats(last)
        now = self.clock.monotonic()
        files = self.reconciler.fetcher.context.files
        notices = self.notices()
        report = StatusReport(
            node=self._replica.node_id,
            disk_free=stats.disk_free,
            disk_total=stats.disk_total,
            disk_id=stats.disk_id,
            disk_reserved=await files.account.reserved_besides_tasks(),
            disks=files.disks,
            evictable=files.account.evictable,
            cpu=stats.cpu,
            memory=stats.memory,
            uptime=now - self._started_at,
            aria2_version=self.speeds.downloader.version,
            problem=self.node_status.files_problem or self.reserve.problem or self.worker.problem,
            evacuate=self.worker.evacuate,
            completion_rate=self.worker.completion_rate,
            tasks=self.worker.progress(),
            seeding_notes=self.worker.seeding_notes(),
            spares=self.worker.spares,
            copies=self.reconciler.fetcher.progress(),
            undeleted=next(iter(self.reconciler.removals.undeleted.values()), ""),
            cache_problem=notices.cache_problem,
            notify_problem=notices.notify_problem,
            routes=self.member_links.routes(),
            waiting=notices.waiting,
            follower_problems=self.node_status.check_followers(),
            is_private=self.member_links.is_private(),
            has_dht=self.has_dht,
        )
        return self.speeds.add_to(report, now)

    async def _machine_stats(self, last: StatusReport | None) -> SystemStats:
        """Return the machine's load and disk space.

        The values may be a few seconds old while the node is idle and unwatched.
        """
        index = self._replica.consensus.status().applied
        is_busy = last is None or last.tasks or last.copies or last.problem or index != self._stats_index
        self._stats_index = index
        self._idle_reports = 0 if is_busy or self.node_status.is_watched else self._idle_reports + 1
        if self._stats is None or self._idle_reports % IDLE_STATS_REPORTS == 0:
            try:
                self._stats = await self.machine.stats()
            except OSError:
                # A node that is out of file descriptors must go on sending and receiving reports, to name its fault.
                if self._stats is None:
                    raise
        return self._stats


@dataclass(eq=False)
class LeaderStream:
    """The leader's end of the connection over which one other node sends its status reports.

    The stream is valid only while this node is the leader of the Raft term `term`.
    """

    term: int
    node_status: NodeStatuses
    speed_shares: SpeedShares
    upload_shares: SpeedShares
    clock: ClusterClock
    require_lead: Callable[[], int]

    def __post_init__(self) -> None:
        self.node = ""
        """Id of the reporting node; empty until its first report."""
        self._wake = asyncio.Event()
        self._ended = self._asked = False
        self._speeds_sent_until = 0

    def receive(self, frame: ReportFrame) -> None:
        """Store a report. Raises `NoLeader` if this node stopped leading, `InvalidInput` for another node's report."""
        if self._ended or self.require_lead() != self.term:
            raise NoLeader("raft.not_leader")
        node = frame.report.node
        if not node or self.node not in ("", node):
            raise InvalidInput("peer.own_status")
        self.node = node
        self.node_status.set_leading(True)
        self.node_status.update(frame.report)
        if frame.watching:
            self._asked = True
            self._wake.set()

    async def next(self) -> Overview:
        """Wait until the reporting node asks for the reports of the other nodes, and return them.

        Raises `NoLeader` when this node stops leading.
        """
        while not self._ended:
            if self._asked:
                self._asked = False
                now = self.clock.monotonic()
                nodes = self.node_status.reports()
                speeds = self.node_status.speeds.after(self._speeds_sent_until)
                self._speeds_sent_until = self.node_status.speeds.end
                return Overview(
                    tuple(
                        ReceivedReport(report, max(0.0, now - at))
                        for id, (report, at) in nodes.items()
                        if id != self.node
                    ),
                    self.speed_shares.share_of(self.node),
                    self.upload_shares.share_of(self.node),
                    speeds,
                    self.node_status.recent_gaps(),
                    self.node_status.dropouts(),
                )
            self._wake.clear()
            await self._wake.wait()
        raise NoLeader("raft.not_leader")

    def end(self) -> None:
        """End the stream, so that `receive` and `next` raise `NoLeader`."""
        self._ended = True
        self._wake.set()


@dataclass(eq=False)
class StatusReporter:
    """Sends this node's status reports to the leader, or receives those of the other nodes if this node is the leader."""

    replica: Replica
    node_status: NodeStatuses
    local_node: LocalNode
    peers: PeerClient
    clock: ClusterClock
    worker: Worker
    own_report: OwnReport
    speed_shares: SpeedShares
    upload_shares: UploadShares
    check_schedule: CheckSchedule

    def __post_init__(self) -> None:
        self._report: StatusReport | None = None
        self._last_usage: DayUsage | None = None
        self._traffic_at = float("-inf")
        """When the cluster's traffic statistics (`_last_usage`) last changed, in monotonic seconds."""
        self._follower_streams: set[LeaderStream] = set()
        self._refreshed_at = float("-inf")
        """When the other nodes' reports last arrived from the leader, or waiting for them was given up (monotonic seconds)."""
        self._refreshed = asyncio.Condition()
        """Notified whenever `_refreshed_at` changes."""
        self._wake = WakeEvent()
        """Wakes the loop that creates this node's status report."""
        self._report_due = WakeEvent()
        """Wakes the loop that sends reports."""
        self._leader_changed = WakeEvent()
        """Wakes the loop that connects to the leader, because the leader may have changed."""
        self.worker.on_problem_change(self._wake)

    async def run(self) -> None:
        """Create and send this node's status reports until cancelled."""
        self.replica.consensus.on_change(self._on_change)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._observe())
                group.create_task(self._follow())
        finally:
            for stream in self._follower_streams:
                stream.end()

    def _on_change(self) -> None:
        self._check_lead()
        self._check_clock()
        self._wake()
        self._report_due()
        self._leader_changed()

    def on_task_completed(self) -> None:
        """Send a status report at once if tasks complete much faster than the last report said.

        Until the leader knows the new rate, it assigns too few tasks to this node.
        """
        if self._report and self.worker.completion_rate > 1.5 * self._report.completion_rate + 1:
            self._wake()

    # -- this node's report ---------------------------------------------------------------------------------------

    async def _observe(self) -> None:
        """Create a new status report of this node once a second, and whenever something important changes."""
        while True:
            self._check_lead()
            self._check_clock()
            self._report = self._with_time(await self.own_report.create(self._report))
            self.node_status.update(self._report)
            if _has_work(self._report) or self._report.cache_problem:
                self.check_schedule.note_activity()
            # The other nodes' reports are kept fresh, because a download must know at once which nodes can relay for it.
            if uses_relays(self.replica.state):
                self.node_status.keep_watching()
            self.speed_shares.update()
            self.upload_shares.update()
            self._report_due()
            await self._wake.wait(until_next(REPORT_INTERVAL_S))

    def _check_clock(self) -> None:
        """Correct this node's clock by those of the other members, and tell the replica once the time can be trusted."""
        replica, status = self.replica, self.replica.status
        if status is None or not status.ready:
            return  # While its state is still empty, this node would seem to be the only member.
        present = {
            member.id for member in replica.state.members.values() if not (member.lost_since or member.vote_released)
        }
        self.clock.correct(present | {status.me, status.leader or status.me}, status.leader)
        if self.clock.is_agreed:
            replica.knows_time.set()
        elif not replica.knows_time.is_set():
            asyncio.get_running_loop().call_later(FIRST_COMPARISON_S, replica.knows_time.set)

    def _with_time(self, report: StatusReport) -> StatusReport:
        agreed_time = self.clock.now() if self.clock.is_agreed else 0
        return msgspec.structs.replace(report, clock=self.clock.machine_now(), agreed_time=agreed_time)

    # -- to the leader --------------------------------------------------------------------------------------------

    def _other_leader(self) -> Member | None:
        """Return the leader; None if there is none or this node is the leader."""
        leader = self.local_node.leader()
        return None if leader is None or leader.id == self.replica.node_id else leader

    async def _follow(self) -> None:
        """Keep a connection for status reports open to the current leader, and reconnect after errors and elections."""
        failed_attempts = 0
        backoff = Backoff(FIRST_RETRY_S, MAX_RETRY_S)
        while True:
            leader = self._other_leader()
            if leader is None:
                failed_attempts = 0
                await self._leader_changed.wait(until_next(REPORT_INTERVAL_S))
                continue
            began = self.clock.monotonic()
            try:
                # Opening the stream waits long for a slow leader, but must not go on waiting for one that was replaced.
                await race(self._report_to(leader), self._wait_until_replaced(leader))
            except AriaClusterError as error:
                reason = error.detail
            else:
                failed_attempts = 0
                continue
            failed_attempts = 1 if self.clock.monotonic() - began > MAX_RETRY_S else failed_attempts + 1
            if failed_attempts == 1:
                backoff.reset()
            else:
                await self._mark_refreshed()  # Calls of `refresh` must not wait for a leader that doesn't answer.
            if failed_attempts == WARN_AFTER:
                log.warning("cannot report to leader", leader=leader.name, reason=reason)
            await self._leader_changed.wait(with_jitter(backoff.next_delay()))

    async def _wait_until_replaced(self, leader: Member) -> None:
        while (current := self._other_leader()) and current.id == leader.id:
            await self._leader_changed.wait(until_next(REPORT_INTERVAL_S))

    async def _report_to(self, leader: Member) -> None:
        """Report to this leader until cancelled. Raises an `AriaClusterError` when the stream breaks."""
        async with self.peers.report_stream(leader) as stream:
            # The node asks for one overview at a time, so that overviews don't pile up on a slow node.
            answered = asyncio.Event()
            answered.set()
            await race(self._listen(stream, answered), self._send_reports(leader, stream, answered))

    async def _send_reports(self, leader: Member, stream: ReportStream, answered: asyncio.Event) -> None:
        while True:
            needs_clocks = self._age() > (CLOCK_INTERVAL_S if self.clock.is_confirmed else DOUBTED_CLOCK_INTERVAL_S)
            needs_reports = self.node_status.is_watched or self._may_inherit_downloads(leader)
            watching = (needs_reports or needs_clocks or self._needs_speeds()) and answered.is_set()
            if watching:
                answered.clear()
            report = self._report or await self.own_report.create(None)
            await stream.send(ReportFrame(self._with_time(report), watching))
            # The timeout makes the node repeat its last report if a hanging disk delays the next one.
            await self._report_due.wait(2 * REPORT_INTERVAL_S)

    def _may_inherit_downloads(self, leader: Member) -> bool:
        """Return whether the leader downloads, and this node could succeed it.

        A new leader needs the last report of the old one, to know which of its tasks can go on early.
        """
        state, status = self.replica.state, self.replica.status
        is_voter = status is not None and status.me in status.voters
        return is_voter and state.load_of(leader.id) > state.idle_count(leader.id)

    def _needs_speeds(self) -> bool:
        """Return whether it is time to copy the leader's speed history, which is needed only while some node has traffic."""
        now, usage = self.clock.monotonic(), next(reversed(self.replica.state.usage.values()), None)
        if usage != self._last_usage:
            self._last_usage, self._traffic_at = usage, now
        return now - self._traffic_at < RECORD_INTERVAL_S and self._age() > SPEEDS_INTERVAL_S

    async def report_stop(self) -> None:
        """Tell the leader that this node is shutting down, so that no download is suspected of having crashed it.

        Call this after `run` has ended.
        """
        leader = self._other_leader()
        if leader is None or self._report is None:
            return
        with contextlib.suppress(AriaClusterError, TimeoutError):
            async with asyncio.timeout(STOP_TIMEOUT_S), self.peers.report_stream(leader) as stream:
                await stream.send(ReportFrame(msgspec.structs.replace(self._with_time(self._report), stopping=True)))

    async def _listen(self, stream: ReportStream, answered: asyncio.Event) -> None:
        while True:
            overview = await stream.receive()
            self.node_status.update_all(overview)
            self._check_clock()
            self.speed_shares.receive(overview.speed_share)
            self.upload_shares.receive(overview.upload_share)
            answered.set()
            await self._mark_refreshed()

    async def _mark_refreshed(self) -> None:
        self._refreshed_at = self.clock.monotonic()
        async with self._refreshed:
            self._refreshed.notify_all()

    async def refresh(self) -> None:
        """Wait until the other nodes' status reports are at most `MAX_AGE_S` old, or until the leader fails to answer.

        The leader then keeps sending these reports for a while.
        """
        self.node_status.keep_watching()
        if self._other_leader() is None or self._age() < MAX_AGE_S:
            return
        self._report_due()
        try:
            async with asyncio.timeout(REFRESH_TIMEOUT_S), self._refreshed:
                await self._refreshed.wait_for(lambda: self._age() < MAX_AGE_S)
        except TimeoutError:
            # The reports count as refreshed anyway, so that other callers don't wait for the silent leader, too.
            await self._mark_refreshed()

    def _age(self) -> float:
        """Return the seconds since the other nodes' reports were last refreshed."""
        return self.clock.monotonic() - self._refreshed_at

    # -- as the leader --------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def listen(self) -> Iterator[LeaderStream]:
        """Open a stream that receives the status reports of one other node.

        Raises `NoLeader` unless this node is the leader.
        """
        stream = LeaderStream(
            self.local_node.require_lead(),
            self.node_status,
            self.speed_shares,
            self.upload_shares,
            self.clock,
            self.local_node.require_lead,
        )
        self._follower_streams.add(stream)
        try:
            yield stream
        finally:
            self._follower_streams.discard(stream)
            if stream.node and all(other.node != stream.node for other in self._follower_streams):
                self.node_status.disconnected(stream.node)

    def _check_lead(self) -> None:
        """End the incoming report streams if this node no longer leads, so that the other nodes look for the new leader."""
        status = self.replica.status
        # The lease of a busy leader often lapses for a moment. New streams from all nodes would only make it busier.
        leads = status is not None and status.is_leader and status.ready
        self.node_status.set_leading(leads)
        for stream in self._follower_streams:
            if not leads or status is None or stream.term != status.term:
                stream.end()


def _has_work(report: StatusReport) -> bool:
    """Return whether the node downloads, uploads, copies or verifies. A torrent that seeds to nobody is no work."""
    is_downloading = any(not task.seeding for task in report.tasks.values())
    return is_downloading or bool(report.copies or report.upload_speed)
