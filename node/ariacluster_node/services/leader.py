"""The leader's duties: schedule tasks, mark lost nodes, choose voters."""

import asyncio

import structlog

from ariacluster.domain import deadlines, lost_members, scheduler, voter_selection
from ariacluster.domain.commands import (
    Assign,
    Command,
    MarkLost,
    Move,
    RecordLeader,
    Refusal,
    Release,
    ReleaseVote,
    Unregister,
)
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.state_machine import ApplyResult
from ariacluster.domain.task import TaskState
from ariacluster.domain.voter_selection import (
    MAX_LAG_ENTRIES,
    PeerStatus,
    PromoteVoter,
    RemoveVoter,
    TransferLeadership,
)
from ariacluster.messages import to_text
from ariacluster_node.ports.consensus import ConsensusStatus
from ariacluster_node.ports.system import Clock
from ariacluster_node.services.concurrency import WakeEvent, until_next
from ariacluster_node.services.node_liveness import NodeStatusTable
from ariacluster_node.services.replica import Replica
from ariacluster_node.services.task_errors import TaskErrors

log = structlog.get_logger()

SCHEDULE_INTERVAL = 0.5
"""Maximum seconds between rounds: a node that stops reporting causes no event."""

IDLE_INTERVAL_S = 60.0
"""The same without unfinished tasks."""

MIN_PAUSE_S = 0.005
"""Seconds to collect events, so that tasks submitted together are assigned together."""


class TaskScheduler:
    """Assigns tasks. Runs on every node, but acts only on the leader. `node_timeout` (s) applies unless the cluster has one."""

    def __init__(self, replica: Replica, node_status: NodeStatusTable, clock: Clock, *, node_timeout: float) -> None:
        self._replica = replica
        self._node_status = node_status
        self._clock = clock
        self._node_timeout = node_timeout
        self._errors = TaskErrors(replica, fails=lambda task: task.state is TaskState.PENDING)
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        # A refused assignment changes nothing, and would be refused again.
        if applied is None or applied.changes or applied.members_changed or applied.settings_changed:
            self._wake()

    async def run(self) -> None:
        """Run until cancelled."""
        await self._replica.knows_time.wait()
        while True:
            await self._wake.wait(self._pause(), at_least=MIN_PAUSE_S)
            self._node_status.set_leading(self._replica.is_active_leader)
            try:
                if self._replica.is_active_leader and (commands := self._decide()):
                    await self._propose(commands)
                await self._errors.report()
            except AriaClusterError as error:
                log.warning("scheduling paused", reason=error.detail)

    def _pause(self) -> float:
        """Return the seconds until the next round. Tasks that are due but have no node yet wait for an event instead."""
        table = self._replica.table
        if not table.by_state[TaskState.PENDING] and not table.busy_nodes():
            return IDLE_INTERVAL_S
        due, now = table.queue.next_due(), self._clock.now()
        return min(SCHEDULE_INTERVAL, (due - now) / 1000) if due is not None and due > now else SCHEDULE_INTERVAL

    def _decide(self) -> list[Command]:
        table = self._replica.table
        node_timeout = self._node_timeout if table.settings.node_timeout is None else table.settings.node_timeout
        now = self._clock.now()
        if rewind := deadlines.check(table, now):
            log.warning("time went back, correcting deadlines", seconds=(table.latest_at - now) // 1000)
            return [rewind]
        return scheduler.decide(
            table, self._node_status.views(), now, node_timeout=node_timeout, guard=self._errors.guard
        )

    async def _propose(self, commands: list[Command]) -> None:
        """Commit the decisions. The next ones are made only after that, so no task is assigned twice."""
        previous_nodes = {
            command.task: self._node_of(command.task) for command in commands if isinstance(command, Move | Release)
        }
        for command, outcome in await self._errors.propose(commands):
            match command:
                case _ if isinstance(outcome, Refusal):
                    log.info("assignment superseded", task=command.task, reason=to_text(outcome.detail))  # type: ignore[union-attr]
                case Assign():
                    log.info("assigned", task=command.task, attempt=command.attempt, why=to_text(command.reason))
                case Move():
                    log.info(
                        "moved",
                        task=command.task,
                        attempt=command.attempt,
                        source=previous_nodes[command.task],
                        to=self._replica.table.name_of(command.node),
                        why=to_text(command.reason),
                    )
                case Release():
                    log.warning(
                        "released",
                        task=command.task,
                        attempt=command.attempt,
                        source=previous_nodes[command.task],
                        why=to_text(command.message),
                    )

    def _node_of(self, task: str) -> str:
        """Return the name of the task's node."""
        row = self._replica.table.tasks.get(task)
        return self._replica.table.name_of(row.node) if row and row.node else ""


MEMBER_CHECK_INTERVAL_S = 1.0
"""Seconds between checks for lost members."""


class LostNodeMonitor:
    """Marks and removes lost members. Runs on every node, but acts only on the leader. The times (s) apply unless the cluster
    has its own."""

    def __init__(
        self, replica: Replica, node_status: NodeStatusTable, clock: Clock, *, node_timeout: float, forget_after: float
    ) -> None:
        self._replica = replica
        self._node_status = node_status
        self._clock = clock
        self._node_timeout = node_timeout
        self._forget_after = forget_after

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await asyncio.sleep(until_next(MEMBER_CHECK_INTERVAL_S))
            if not self._replica.is_active_leader or not (status := self._replica.status):
                continue
            commands = self._decide(status)
            if commands:
                names = {member.id: member.name for member in self._replica.table.members.values()}
                try:
                    await self._replica.propose(commands)
                except AriaClusterError as error:
                    log.info("member status not recorded", reason=error.detail)
                    continue
                for command in commands:
                    match command:
                        case MarkLost(node, since):
                            log.info("node lost" if since else "node back", node=names.get(node, node))
                        case Unregister(node):
                            log.warning("offline node removed", node=names.get(node, node))

    def _decide(self, status: ConsensusStatus) -> list[Command]:
        table = self._replica.table
        node_timeout, forget_after = table.settings.node_timeout, table.settings.forget_after
        commands = lost_members.find_lost_members(
            self._node_status.views(),
            self._clock.now(),
            voters=status.voters,
            node_timeout=self._node_timeout if node_timeout is None else node_timeout,
            forget_after=self._forget_after if forget_after is None else forget_after,
        )
        if status.term > table.term:
            commands.insert(0, RecordLeader(status.me, status.term))
        return commands


VOTER_INTERVAL = 1.0
"""Seconds between checks of the voters if nothing changes."""

TAKEOVER_INTERVAL = 0.05
"""The same while a new leader waits for its lease: a node that stops waits for it."""

STEP_TIMEOUT = 5.0
"""Time limit for one voter change in seconds. The next check sees the result of a slower one."""

RELEASE_TIMEOUT_S = 1.5
"""Seconds that a stopping node waits until the other one has taken over its vote."""


class VoterManager:
    """Chooses the voters. Runs on every node, but acts only on the leader."""

    def __init__(self, replica: Replica, clock: Clock) -> None:
        self._replica = replica
        self._clock = clock
        self._steady_since: dict[str, float] = {}
        self._last_message = ""
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None or applied.members_changed:
            self._wake()

    async def run(self) -> None:
        """Run until cancelled."""
        self._replica.consensus.on_change(self._wake)
        while True:
            peers = self._assess()
            if self._replica.is_active_leader and (
                step := voter_selection.next_voter_change(self._replica.node_id, peers)
            ):
                await self._apply_step(step)
            status = self._replica.status
            takes_over = status is not None and status.is_leader and not self._replica.is_active_leader
            await self._wake.wait(TAKEOVER_INTERVAL if takes_over else until_next(VOTER_INTERVAL))

    async def release_vote(self) -> None:
        """Give up this node's vote when it stops, if there are two voters: the other one can then continue alone. This node
        votes again when it is back. With three voters, any two are a majority, so all keep their votes.

        A learner does the same if it would be the second voter, because the leader may be promoting it right now."""
        status = self._replica.status
        me = self._replica.node_id
        if status is None or len({*status.voters, me}) != 2 or status.missing:
            return
        try:
            async with asyncio.timeout(RELEASE_TIMEOUT_S):
                await self._replica.change(ReleaseVote(me))
                if status.is_leader:
                    await self._replica.consensus.transfer(timeout=RELEASE_TIMEOUT_S)
                changed = WakeEvent()
                self._replica.consensus.on_change(changed)
                while me in self._replica.consensus.status().voters:
                    await changed.wait(VOTER_INTERVAL)
        except (AriaClusterError, TimeoutError) as error:
            log.info("vote not released", reason=str(error) or "the other node did not take over in time")

    def _assess(self) -> list[PeerStatus]:
        """Return the state of all nodes. Call it at every check, as it measures how long nodes have been stable."""
        status = self._replica.status
        if status is None or not status.is_leader:
            self._steady_since.clear()
            return []
        now = self._clock.monotonic()
        members = self._replica.table.members
        followers = {follower.node: follower for follower in self._replica.consensus.followers()}
        steady = {node for node, f in followers.items() if f.connected and f.lag <= MAX_LAG_ENTRIES}
        self._steady_since = {node: self._steady_since.get(node, now) for node in sorted(steady)}
        peers = [
            PeerStatus(
                node=node,
                voter=node in status.voters,
                member=node in members,
                connected=node in followers and followers[node].connected,
                silent_for=followers[node].silent_for if node in followers else voter_selection.REPLACE_S,
                steady_for=now - self._steady_since.get(node, now),
                witness=node in members and members[node].witness,
                vote_released=node in members and members[node].vote_released,
            )
            for node in sorted({*status.voters, *members, *followers} - {status.me})
        ]
        me = PeerStatus(
            node=status.me,
            voter=status.me in status.voters,
            member=status.me in members,
            connected=True,
            silent_for=0.0,
            steady_for=float("inf"),
            witness=status.me in members and members[status.me].witness,
            vote_released=status.me in members and members[status.me].vote_released,
        )
        return [me, *peers]

    async def _apply_step(self, step: PromoteVoter | RemoveVoter | TransferLeadership) -> None:
        consensus = self._replica.consensus
        try:
            match step:
                case PromoteVoter(node, why):
                    await consensus.add_voter(node, timeout=STEP_TIMEOUT)
                    log.info("voter added", node=self._replica.table.name_of(node), why=why)
                case RemoveVoter(node, why):
                    await consensus.remove_voter(node, timeout=STEP_TIMEOUT)
                    log.info("voter removed", node=self._replica.table.name_of(node), why=why)
                case TransferLeadership(why):
                    await consensus.transfer(timeout=STEP_TIMEOUT)
                    log.info("leadership transferred", why=why)
        except AriaClusterError as error:
            # A node left, or another change is in progress. The next check decides again.
            if self._last_message != (message := f"{step}: {error.detail}"):
                self._last_message = message
                log.info("voter change failed", wanted=type(step).__name__, reason=error.detail)
