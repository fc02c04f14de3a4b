"""Track which members are alive. A member that stops reporting is first offline, and then lost.

Each node sees from the status reports who is offline. The reports are not replicated, because new ones arrive every second.
The leader records in the log that a member is lost after `node_timeout`, and removes it after `forget_after`, if that is set.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Iterable
from dataclasses import KW_ONLY, dataclass, field
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import to_text
from ariacluster.timing import loop_time
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.peer_messages import Gap, Overview
from ariacluster_node.cluster.speed_history import SpeedHistory
from ariacluster_node.peers.network_paths import MissingPath, other_ends
from ariacluster_node.peers.status_report import MIN_GAP_S, OFFLINE_AFTER_S, NodeView, Progress, StatusReport
from ariacluster_node.raft.interface import ConsensusStatus
from ariacluster_node.state.commands import Command, MarkLost, RecordLeader, Unregister
from ariacluster_node.state.replica import Replica
from ariacluster_node.system import lifecycle
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import until_next

log = structlog.get_logger()

WATCH_S = 15.0
"""Seconds for which a node keeps asking the leader for the other nodes' reports after it has last needed them."""

MEMBER_CHECK_INTERVAL_S = 1.0
"""Seconds between checks for lost members."""

FROZEN_AFTER_S = 2.5
"""A gap of this many seconds between two calls of `set_leading` means that this process was frozen or suspended."""

GAP_MEMORY_MS = 10 * 60_000
"""For how long a gap counts as recent. Until then, the node keeps its tasks in further gaps, such as those of bad Wi-Fi."""

BEHIND_AFTER_S = 10.0
"""Seconds for which a running node may lack a committed entry before that is a problem. A busy disk takes less."""

OUT_OF_FILES_S = 10.0
"""Seconds for which a node still counts as out of file descriptors. At the limit, one is free now and then."""

OUT_OF_FILES = "health.out_of_files"

MAX_ELECTION_S = 60.0
"""If a cluster had no leader for longer than this, it has lacked a majority, so the time says nothing about the election."""

MIN_OFFLINE_S = 3600.0
"""Seconds for which a leader must itself have seen a node offline before it removes the node automatically.

The date in the log alone proves nothing: the whole cluster may have been off, or the clock may have been set. A shorter
`forget_after` applies instead.
"""


class LatestReport(NamedTuple):
    """A node's last status report, and when the leader received it (monotonic seconds)."""

    report: StatusReport
    at: float


class NodeStatuses:
    """The latest status report of every node, and who is online according to them.

    The leader receives the reports from the nodes, and forwards them to the other nodes.
    """

    def __init__(self, replica: Replica, clock: ClusterClock) -> None:
        self._replica = replica
        self._clock = clock
        self.speeds = SpeedHistory(clock)
        self._missing_paths: tuple[MissingPath, ...] = ()
        self._no_path_to = other_ends(())
        self.had_no_path_to = other_ends(())
        """`NodeView.had_no_path_to` for the id of any member. `MemberLinks` keeps this current."""
        self.leader_of_others = ""
        """The id of the leader that the linked members follow without this node, or empty."""
        self._reports: dict[str, LatestReport] = {}
        self._reported_at: dict[str, float] = {}
        """When each node last sent a report directly to this node (monotonic seconds). Forwarded reports don't count."""
        self._disconnected: set[str] = set()
        """The nodes that have closed their stream of reports to this node while it leads."""
        self._dropped_at: dict[str, float] = {}
        """The `dropouts` of another leader, each with the start of its silence (monotonic seconds)."""
        self._gaps: dict[str, Gap] = {}
        """The last gap of each node, which this node or another leader has seen."""
        self._leading_since: float | None = None
        self._member_since: dict[str, float] = {}
        """When this node first saw each member in the state (monotonic seconds)."""
        self._unlinked_since: dict[str, float] = {}
        """Since when this node has had no link to each member that it doesn't reach (monotonic seconds)."""
        self._awaited: dict[str, tuple[int, float]] = {}
        """On the leader: the index of an entry that each online follower has to confirm, and since when (monotonic seconds)."""
        self._out_of_files_at = -math.inf
        self._watched_at = self._running_at = float("-inf")

    @property
    def missing_paths(self) -> tuple[MissingPath, ...]:
        """The pairs of members that can't reach each other, sorted. `MemberLinks` keeps this current, also without a leader."""
        return self._missing_paths

    @missing_paths.setter
    def missing_paths(self, paths: tuple[MissingPath, ...]) -> None:
        self._missing_paths = paths
        self._no_path_to = other_ends(path for path in paths if not path.is_raft_only)
        self._replica.no_path_to = self._no_path_to[self._replica.node_id]

    @property
    def lacking_paths(self) -> set[str]:
        """The ids of the members at the ends of the missing paths. They are running, even if they seem offline."""
        return {node for path in self._missing_paths for node in path.nodes}

    def update(self, report: StatusReport) -> None:
        """Store a report that a node sent to this one."""
        now = self._clock.monotonic()
        self._compare_clock(report, 0.0)
        self._note_gap(report.node)
        self._reports[report.node] = LatestReport(report, now)
        self._reported_at[report.node] = now
        self._disconnected.discard(report.node)
        self.speeds.record(report)
        if report.node == self._replica.node_id:
            unlinked = (node for node, route in report.routes.items() if route is None)
            self._unlinked_since = {node: self._unlinked_since.get(node, now) for node in unlinked}

    def _note_gap(self, node: str) -> None:
        """Remember if the report that is arriving from this node ends a gap."""
        if node == self._replica.node_id or node not in self._replica.state.members:
            return
        view = self.view(node)
        if view.online or view.report is None or view.report.stopping:
            return
        if (seconds := view.silent_for or 0.0) >= MIN_GAP_S:
            self._gaps[node] = Gap(seconds, self._clock.now())

    def recent_gaps(self) -> dict[str, Gap]:
        """Return the last gap of each node that has come back within `GAP_MEMORY_MS`."""
        return {node: gap for node, gap in self._gaps.items() if self._is_recent(gap)}

    def _is_recent(self, gap: Gap) -> bool:
        return abs(self._clock.now() - gap.ended_at) < GAP_MEMORY_MS

    def check_followers(self) -> dict[str, str]:
        """Return the value for `StatusReport.follower_problems`. Call this about once a second."""
        now, applied = self._clock.monotonic(), self._replica.consensus.status().applied
        problems, awaited = {}, {}
        for follower in self._replica.consensus.followers():
            node = follower.node
            if follower.connected and follower.is_out_of_files:
                problems[node] = OUT_OF_FILES
            elif self.is_online(node):
                index, since = self._awaited.get(node, (0, now))
                awaited[node] = (applied, now) if follower.confirmed >= index else (index, since)
                if follower.confirmed < index and now - since >= BEHIND_AFTER_S:
                    problems[node] = "health.behind"
        self._awaited = awaited
        return problems

    @property
    def is_out_of_files(self) -> bool:
        """Whether this node has too many open files. Other nodes then can't connect to it, and may seem offline."""
        return self._clock.monotonic() - self._out_of_files_at < OUT_OF_FILES_S

    @property
    def files_problem(self) -> str:
        """The message for `is_out_of_files`; empty while that is false."""
        return OUT_OF_FILES if self.is_out_of_files else ""

    def check_open_files(self) -> None:
        """Update `is_out_of_files`, and tell the leader. Call this about once a second."""
        if lifecycle.is_out_of_files():
            if not self.is_out_of_files:
                log.error("node is out of file descriptors", reason=to_text(OUT_OF_FILES))
            self._out_of_files_at = self._clock.monotonic()
        self._replica.consensus.set_out_of_files(self.is_out_of_files)

    def _unreported_problem(self, node: str) -> str:
        """Return the problem of a node that its own reports don't show; empty if there is none."""
        if node == self._replica.node_id and self.files_problem:
            return self.files_problem
        status = self._replica.status
        latest = self._reports.get(status.leader) if status and status.leader else None
        return latest.report.follower_problems.get(node, "") if latest else ""

    def unlinked_for(self, node: str) -> float | None:
        """Return the seconds for which this node has had no link to a member; None if it has one."""
        since = self._unlinked_since.get(node)
        return None if since is None else self._clock.monotonic() - since

    def disconnected(self, node: str) -> None:
        """Record that a node has closed its stream of reports, which means that it has stopped.

        It gets no new tasks until it reports again. Its silence still counts from its last report.
        """
        self._disconnected.add(node)

    def dropouts(self) -> dict[str, float]:
        """Return the seconds of silence of each member that the leader has lost touch with, by id.

        A new leader has all members as offline at first. Until they are overdue, only its predecessor counts.
        """
        now = self._clock.monotonic()
        if self._leading_since is None:
            return {node: now - since for node, since in self._dropped_at.items()}
        status = self._replica.status
        predecessor = status.succession.predecessor if status and status.succession else None
        # This runs for each overview, so it avoids the views of the members that have just reported.
        recent = max(self._leading_since, now - OFFLINE_AFTER_S)
        silent = (node for node in self._replica.state.members if self._reported_at.get(node, -math.inf) < recent)
        dropouts = {}
        for node in self._replica.state.members.keys() & {*silent, *self._disconnected}:
            seconds = self._view(node, now).silent_for or 0.0
            if node in self._disconnected or node == predecessor or seconds >= OFFLINE_AFTER_S:
                dropouts[node] = seconds
        return dropouts

    def update_all(self, overview: Overview) -> None:
        """Store the reports that the leader forwarded."""
        now = self._clock.monotonic()
        self.speeds.merge(overview.speeds)
        self._gaps = self.recent_gaps() | overview.gaps
        self._dropped_at = {node: now - seconds for node, seconds in overview.dropouts.items()}
        for received in overview.nodes:
            report, at = received.report, now - received.age
            if report.node not in self._reports or self._reports[report.node].at < at:
                self._compare_clock(report, received.age)
                self._reports[report.node] = LatestReport(report, at)

    def _compare_clock(self, report: StatusReport, age: float) -> None:
        if report.clock and report.node != self._replica.node_id:
            age_ms = round(age * 1000)
            self._clock.compare(report.node, report.clock + age_ms, report.agreed_time and report.agreed_time + age_ms)

    def reports(self) -> dict[str, LatestReport]:
        """Return every member's last report."""
        members = self._replica.state.members
        return {node: report for node, report in self._reports.items() if node in members}

    def set_leading(self, leads: bool) -> None:
        """Record whether this node is the leader. Call this about once a second, so that a freeze of the process is noticed.

        A new leader doesn't know the nodes' last reports. So it counts their silence from its election, and considers them
        offline until they report to it. A leader that was frozen does the same, because a single voter keeps the lead through
        a freeze. The silence of a member that joins later counts from its joining.
        """
        if (members := self._replica.state.members).keys() != self._member_since.keys():
            self._member_since = {node: self._member_since.get(node, self._clock.monotonic()) for node in members}
        now = loop_time()
        was_frozen, self._running_at = now - self._running_at > FROZEN_AFTER_S, now
        if not leads:
            self._leading_since = None
            self._disconnected.clear()
        elif self._leading_since is None or was_frozen:
            self._leading_since = self._clock.monotonic()
            self._dropped_at = {}

    def has_reported_since_election(self, node: str) -> bool:
        """Return whether this node leads, and has had a report from `node` since it began to."""
        return self._leading_since is not None and self._reported_at.get(node, -math.inf) >= self._leading_since

    def views(self) -> list[NodeView]:
        """Return each member with its last report, and whether it is online."""
        now = self._clock.monotonic()
        return [self._view(member_id, now) for member_id in self._replica.state.members]

    def view(self, node: str) -> NodeView:
        """Return the member with this id, with its last report and whether it is online. Raises `KeyError` for other ids."""
        return self._view(node, self._clock.monotonic())

    def is_online(self, node: str | None) -> bool:
        """Return whether `node` is a member whose status reports arrive. This is stricter than `is_reachable`."""
        return node in self._replica.state.members and self.view(node).online

    def is_reachable(self, node: str) -> bool:
        """Return whether a member is online, or is at least connected to this node through Raft.

        A member that runs may seem offline: status reports don't arrive without a leader, and a new leader has none at first.
        """
        if (member := self._replica.state.members.get(node)) is None:
            return False
        # Without a leader, ignore that the log has the member as lost or stopped: nobody could record that it is back.
        is_absent = self._replica.has_leader and (member.lost_since or member.vote_released)
        return (
            node == self._replica.node_id
            or self.view(node).online
            or (not is_absent and self._replica.consensus.is_connected(node))
        )

    def progress(self, node: str | None, task: str) -> Progress | None:
        """Return the node's last report on a task. If the node is offline, the task neither downloads nor seeds."""
        latest = self._reports.get(node) if node else None
        progress = latest.report.tasks.get(task) if latest else None
        if progress is None or not (progress.speed or progress.seeding) or self.is_online(node):
            return progress
        return msgspec.structs.replace(progress, speed=0, connections=0, upload_speed=0, seeding=False)

    def last_progress(self, task: Task) -> Progress | None:
        """Return the progress to show for a task in any state: that of its running attempt, or else the last known one."""
        current = self.progress(task.node, task.id) if task.assigned_to or task.result else None
        if current is not None and current.attempt != task.attempt:
            current = None
        # aria2 reports 0 bytes for a resumed download until the server has answered, and a hand-off counts from 0.
        if (node := task.progress_node) is None or (current and current.completed and current.connections):
            return current
        # When an attempt has ended, use its last report until its checkpoint arrives in the state.
        ended = None if task.state is TaskState.DOWNLOADING else self.progress(node, task.id)
        known = [progress for progress in (current, ended) if progress]
        member = self._replica.state.members.get(node)
        is_with_follower = task.assigned_to and member and member.folder in task.following_folders
        if is_with_follower and (task.holder or not (current and current.completed)):
            # A follower has nearly all bytes of a node that has died, and the checkpoint may be a minute older.
            reported = (latest.report.progress_of(task.id, task.attempt - 1) for latest in self._reports.values())
            known.extend(progress for progress in reported if progress)
        completed = max(
            [task.checkpoint.completed if task.checkpoint else 0, *(progress.completed for progress in known)]
        )
        if not completed:
            return current
        total = max((progress.total for progress in known), default=0)
        return msgspec.structs.replace(current or Progress(attempt=task.attempt), completed=completed, total=total)

    def keep_watching(self) -> None:
        """Have the leader send the other nodes' reports to this node for the next `WATCH_S` seconds."""
        self._watched_at = self._clock.monotonic()

    @property
    def is_watched(self) -> bool:
        """Whether this node wants the other nodes' reports, because `keep_watching` was called recently."""
        return self._clock.monotonic() - self._watched_at < WATCH_S

    def _view(self, node: str, now: float) -> NodeView:
        report, at = self._reports.get(node, (None, None))
        silent = None if at is None else now - at
        online = silent is not None and silent < OFFLINE_AFTER_S
        member = self._replica.state.members[node]
        if member.vote_released and node != self._replica.node_id:
            online = False  # The node is stopping or going to sleep, so it must get no new tasks.
        vanished = False
        if self._leading_since is not None:
            reported = self.has_reported_since_election(node)
            online = online and (node == self._replica.node_id or (reported and node not in self._disconnected))
            is_expected = member.sleeps or member.vote_released or report is None or report.stopping
            vanished = reported and not online and not is_expected
            awaited = now - max(self._leading_since, self._member_since.get(node, now))
            silent = awaited if silent is None else min(silent, awaited)
        elif node in self._dropped_at and node != self._replica.node_id:
            online, silent = False, now - self._dropped_at[node]
        is_unreachable = not online and any(node in path.nodes for path in self.missing_paths)
        gap = self._gaps.get(node)
        problem = self._unreported_problem(node)
        if problem == OUT_OF_FILES:
            # The node runs, but may be unable to report. Its other problems probably follow from this one.
            report = msgspec.structs.replace(report or StatusReport(node=node), problem=problem)
            is_unreachable = not online
        elif problem and report is not None and not report.problem:
            report = msgspec.structs.replace(report, problem=problem)
        return NodeView(
            member=member,
            report=report,
            silent_for=silent,
            online=online,
            vanished=vanished,
            is_unreachable=is_unreachable,
            no_path_to=self._no_path_to[node],
            had_no_path_to=self.had_no_path_to[node],
            recent_gap_s=gap.seconds if gap and self._is_recent(gap) else 0.0,
            is_report_outdated=at is not None and now - at - (silent or 0.0) > OFFLINE_AFTER_S,
        )


@dataclass
class LostNodeMonitor:
    """Marks silent members as lost, and later removes them. Runs on every node, but acts only on the leader."""

    replica: Replica
    node_status: NodeStatuses
    clock: Clock
    is_private: Callable[[], bool]
    """Returns whether this node is a laptop away from home; see `HomeNetworks`."""
    _: KW_ONLY
    node_timeout: float
    """Seconds of silence until a member is lost, unless the cluster's settings have a value."""
    forget_after: float
    """Seconds until a lost member is removed, unless the cluster's settings have a value; 0: never."""
    _private_at: float = field(default=-math.inf, init=False)
    _cut_off_at: dict[str, float] = field(default_factory=dict, init=False)
    """When each member was last known to run with a missing path (monotonic seconds)."""

    async def run(self) -> None:
        """Check the members once a second while this node leads, until cancelled."""
        while True:
            await asyncio.sleep(until_next(MEMBER_CHECK_INTERVAL_S))
            if not (self.replica.is_active_leader and (status := self.replica.status)):
                continue
            self.node_status.set_leading(True)
            await self._propose(self._decide(status))

    async def _propose(self, commands: list[Command]) -> None:
        for command in commands:
            try:
                # Each command gets its own proposal, because that of a loss has the time at which the node went silent.
                await self.replica.propose([command])
            except AriaClusterError as error:
                log.info("member status not recorded", reason=error.detail)
                return
            match command:
                case MarkLost(node, since):
                    log.info("node lost" if since else "node back", node=self.replica.state.name_of(node))
                case Unregister(node):
                    log.warning("offline node removed", node=self.replica.state.name_of(node))

    def _decide(self, status: ConsensusStatus) -> list[Command]:
        state = self.replica.state
        node_timeout, forget_after = state.settings.node_timeout, state.settings.forget_after
        forget_after = forget_after or self.forget_after or math.inf
        if self.is_private():
            self._private_at = self.clock.monotonic()
        # Away from home, a leader can't see the nodes that stayed there, so only its time at home counts.
        if self.clock.monotonic() - self._private_at <= min(forget_after, MIN_OFFLINE_S):
            forget_after = math.inf
        # A missing path is known only while a third node is awake, so the time until a removal counts from then.
        now = self.clock.monotonic()
        self._cut_off_at |= dict.fromkeys(self.node_status.lacking_paths, now)
        # A node with another log may have downloads that this one lacks, and would lose them with its removal.
        self._cut_off_at |= dict.fromkeys(status.diverged, now)
        commands = find_lost_members(
            self.node_status.views(),
            self.clock.now(),
            voters=status.voters,
            node_timeout=self.node_timeout if node_timeout is None else node_timeout,
            forget_after=forget_after,
            cut_off=[node for node, at in self._cut_off_at.items() if now - at <= forget_after],
        )
        commands = [self._with_silence_before_election(command, status) for command in commands]
        if status.term > state.term:
            commands.insert(0, _record_leader(status))
        return commands

    def _with_silence_before_election(self, command: Command, status: ConsensusStatus) -> Command:
        """Date the loss of the previous leader from its last message. This leader counts silence only from its election."""
        election = _record_leader(status)
        if not (isinstance(command, MarkLost) and command.since and command.node == election.predecessor):
            return command
        if self.node_status.has_reported_since_election(command.node):
            return command
        return MarkLost(command.node, command.since - election.after_ms)


def _record_leader(status: ConsensusStatus) -> RecordLeader:
    succession = status.succession
    if succession is None or succession.seconds > MAX_ELECTION_S:
        return RecordLeader(status.me, status.term)
    return RecordLeader(status.me, status.term, succession.predecessor, round(1000 * succession.seconds))


def find_lost_members(
    nodes: Iterable[NodeView],
    now: int,
    *,
    voters: Collection[str],
    node_timeout: float,
    forget_after: float,
    cut_off: Collection[str] = (),
) -> list[Command]:
    """Return the commands that mark members as lost or back, or remove them. `now` in ms, the timeouts in seconds.

    At most one member is removed at a time, and only if a majority of the remaining voters is online. A node that is
    asleep stays: it would have to be restarted to join again. So do the nodes that run, but are `cut_off` from the leader.
    """
    views = list(nodes)
    commands: list[Command] = []
    for view in views:
        silent, since = view.silent_for, view.member.lost_since
        if view.online and since:
            commands.append(MarkLost(view.member.id, 0))
        elif not view.online and not since and silent is not None and silent > node_timeout:
            commands.append(MarkLost(view.member.id, now - round(silent * 1000)))
    offline = {view.member.id for view in views if not view.online}
    for view in sorted(views, key=lambda view: (view.member.lost_since, view.member.id)):
        node, since = view.member.id, view.member.lost_since
        seen_offline = (view.silent_for or 0.0) >= min(forget_after, MIN_OFFLINE_S)
        is_overdue = since and seen_offline and now - since > forget_after * 1000
        is_asleep = view.member.suspended if view.member.vote_released else view.member.sleeps
        stays = is_asleep or node in cut_off
        if is_overdue and not stays and node in offline and _keeps_majority(node, voters, offline):
            return [*commands, Unregister(node)]
    return commands


def _keeps_majority(node: str, voters: Collection[str], offline: Collection[str]) -> bool:
    remaining = set(voters) - {node}
    return 2 * len(remaining - set(offline)) > len(remaining)
