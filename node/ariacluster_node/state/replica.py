"""A node's copy of the replicated state: read it, propose changes, and wait for their commit."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence

import structlog

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    NoLeader,
    NoQuorum,
    NotReady,
    Unavailable,
    UnknownOutcome,
    UnsupportedCommand,
    by_code,
)
from ariacluster.domain.member import Member
from ariacluster.domain.task import Task
from ariacluster.messages import message
from ariacluster_node.raft.interface import Consensus, ConsensusStatus
from ariacluster_node.state import log_codec, snapshot
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    COMMAND_VERSION,
    Command,
    CopyCommand,
    Dismiss,
    ImportTask,
    Outcome,
    Proposal,
    RecordUsage,
    Refusal,
    Submit,
    TaskCommand,
    UseOrigin,
    required_version,
)
from ariacluster_node.state.proposals import build_proposals
from ariacluster_node.state.queries.verdicts import with_verdict
from ariacluster_node.state.replica_mode import ALLOWED, Fallback, Mode
from ariacluster_node.state.state_machine import ApplyResult, apply, has_dropped_secret
from ariacluster_node.system.clock import Clock

log = structlog.get_logger()

PROPOSE_TIMEOUT = 8.0
"""Seconds to wait for a commit: longer than an election takes, but shorter than clients wait for an answer."""

FALLBACK_TIMEOUT = 12.0
"""Extra seconds that a write without a leader waits for this node to become standalone.

The node must first copy its state, which takes several seconds if the state is large.
"""

SYNC_TIMEOUT = 5.0
"""Time limit for a linearizable read in seconds: longer than an election."""

TRY_SYNC_TIMEOUT = 0.5
"""Seconds that a read waits for the leader's confirmation before it uses this node's possibly outdated state.

A reachable leader confirms within milliseconds.
"""

QUORUM_TIMEOUT = 1.0
"""Seconds without a majority after which requests fail. An election takes less time."""

RETRY_DELAY_S = 0.1
"""Seconds between retries while there is no leader."""


CHANGE_ATTEMPTS = 10
"""How often `change_current` tries a change that conflicts with concurrent ones. Each conflict means that another succeeded."""

MAX_IN_FLIGHT = 8
"""The most proposals that one bulk request may have uncommitted at a time. More would delay other requests."""


_ABOUT_TASKS = TaskCommand | CopyCommand | UseOrigin | Dismiss
"""The commands that a standalone node may be able to apply to its local copy."""


class Replica:
    """A node's copy of the cluster state. Read `state` anywhere, but change it only by proposing commands.

    `mode` says what the node may do with the state. While the node is `standalone`, `state` is a local copy with the node's own
    changes, and the log is applied to `committed`.
    """

    def __init__(
        self, node_id: str, clock: Clock, check_room_for_tasks: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self.state: ClusterState = ClusterState()
        self._committed: ClusterState | None = None
        """The replicated state while `state` is a local copy; otherwise None."""
        self.fallback: Fallback | None = None
        """The service that works without a leader.

        It needs this replica, so it can't be passed in, and sets this when it starts.
        """
        self.local_revision = 0
        """A counter that increases with every change of `state` that doesn't come from the log."""
        self.node_id = node_id
        self._clock = clock
        self._consensus: Consensus | None = None
        self._waiting: dict[str, asyncio.Future[tuple[Outcome, ...]]] = {}
        """The futures for the outcomes of this node's uncommitted proposals, by proposal id."""
        self._commit_waits: set[asyncio.Timeout] = set()
        """The time limits of the running commits, which `use_local` makes expire at once."""
        self._watchers: list[Callable[[ApplyResult | None], None]] = []
        self._commit_watchers: list[Callable[[float], None]] = []
        self.import_done = True
        """Whether the state includes the tasks that this node brings from its previous cluster.

        Until then, a task that is missing from the state may still exist.
        """
        self.exclusion = ""
        """The message with which the members refuse this node, for example after its removal; empty if they don't."""
        self.cut_off_reason: Callable[[], str] = str
        """Returns a message if a missing network path keeps this node from having a leader. `Reachability` sets this."""
        self.is_unheard = False
        """Whether this node's status reports don't reach the leader, although Raft does. The `fallback` keeps this current."""
        self.no_path_to: frozenset[str] = frozenset()
        """The ids of the running members that this node can't reach. `NodeStatuses` keeps this current."""
        self.knows_time = asyncio.Event()
        """Set once this node has compared its clock with those of the other nodes. A starting node clears it.

        Proposals wait for this event, because their time becomes part of deadlines.
        """
        self.knows_time.set()
        self._check_room_for_tasks = check_room_for_tasks
        """A check before each `Submit`, which raises `Unavailable` if this node's disk is too full for new tasks."""

    # -- StateMachine ---------------------------------------------------------------------------------------------

    def apply(self, index: int, payload: bytes) -> bool:
        """Apply a committed log entry, and tell its proposer and the watchers. Return whether it has dropped a secret."""
        try:
            proposal = log_codec.decode_proposal(payload)
        except UnsupportedCommand:
            raise  # Newer nodes can read the entry, so skipping it would make this copy differ from theirs.
        except AriaClusterError as error:
            # No node can read the entry, so skipping it keeps all copies of the state equal.
            log.error("log entry skipped", index=index, reason=error.detail, cause=error.__cause__)
            return False
        members = self.committed.members  # A member that this entry removes must still hear of that.
        settings = self.committed.settings
        applied = apply(self.committed, proposal)
        if applied.faults:
            log.error(
                "commands failed because of a bug, please report it",
                index=index,
                commands=len(applied.faults),
                exc_info=applied.faults[0],
            )
        waiter = self._waiting.pop(proposal.id, None)
        if waiter is not None and not waiter.done():
            waiter.set_result(applied.outcomes)
        self._expedite_learners(members.values(), proposal, applied)
        if self.fallback and self.standalone:
            self.fallback.follow()
            self._notify(applied._replace(changes=()))
        else:
            self._notify(applied)
        return has_dropped_secret(applied, settings, self.committed.settings)

    def _expedite_learners(self, members: Iterable[Member], proposal: Proposal, applied: ApplyResult) -> None:
        """On the leader: have the entry sent at once to the learners that may have to act on it."""
        status = self.status
        if status is None or not status.is_leader:
            return
        learners = [member for member in members if member.id not in status.voters]
        if all(isinstance(command, _ABOUT_TASKS | RecordUsage) for command in proposal.commands):
            tasks = [task for change in applied.changes for task in change if task]
            learners = _involved_in(tasks, learners)
        if learners:
            self.consensus.expedite([member.id for member in learners])

    def supports(self, payload: bytes) -> bool:
        """Return whether this release understands the commands in an encoded log entry."""
        return log_codec.command_version_of(payload) <= COMMAND_VERSION

    def snapshot(self) -> Callable[[], Iterable[bytes]]:
        """Copy the replicated state now, and return a function that encodes the copy. That function may run in a thread."""
        taken = snapshot.take(self.committed)
        return lambda: log_codec.encode_snapshot(taken)

    def load(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        """Decode a snapshot, and return a function that makes it the replicated state."""
        state = log_codec.decode_snapshot(chunks)
        return lambda: self._replace(state)

    def _replace(self, state: ClusterState) -> None:
        _discard(self.committed)
        if self.fallback and self.standalone:
            self._committed = state
            self.fallback.follow()
        else:
            self.state = state
        for proposal_id in [known for known in self._waiting if known in state.recent_proposals]:
            # The snapshot contains this node's proposal, so `apply` won't be called for it.
            waiter = self._waiting.pop(proposal_id)
            if not waiter.done():
                waiter.set_result(state.recent_proposals[proposal_id])
        self._notify(None)

    # -- the mode -------------------------------------------------------------------------------------------------

    @property
    def mode(self) -> Mode:
        """The current relation of `state` to the log. The table `ALLOWED` says what the node may do in each mode."""
        if self._committed is not None:
            return Mode.HANDING_OVER if self.has_leader else Mode.STANDALONE
        status = self.status
        if status is None or not status.ready or not self._has_handed_over:
            return Mode.STARTING
        return Mode.IN_CLUSTER if self.import_done else Mode.IMPORTING

    @property
    def standalone(self) -> bool:
        """Whether `state` is a local copy that this node changes without a leader, until it has handed the changes over."""
        return ALLOWED[self.mode].decide_alone

    @property
    def ready(self) -> bool:
        """Whether `state` is the replicated state, and has caught up with a leader since this node started."""
        return ALLOWED[self.mode].speak_for_cluster

    @property
    def has_own_tasks(self) -> bool:
        """Whether `state` has all tasks that this node works on."""
        return ALLOWED[self.mode].work_on_own_tasks

    @property
    def has_all_tasks(self) -> bool:
        """Whether `state` has all tasks of the cluster, except those that were added a moment ago."""
        return ALLOWED[self.mode].trust_absence

    @property
    def stale(self) -> bool:
        """Whether `state` may be outdated, because there is no leader or this node hasn't caught up."""
        return not (self.has_all_tasks and self.has_leader and self.knows_time.is_set())

    @property
    def leads_tasks(self) -> bool:
        """Whether this node is the active leader, and `state` has the cluster's tasks."""
        return self.is_active_leader and self.ready

    @property
    def is_switching(self) -> bool:
        """Whether a change of mode is due: to standalone because the leader is gone, or back because a leader has returned."""
        if self.fallback is None or self.status is None:
            return False
        if self.has_leader:
            return not self._has_handed_over
        return not self.standalone

    @property
    def _has_handed_over(self) -> bool:
        """Whether the cluster has all changes that this node has made alone, and `state` is the replicated state again."""
        return self.fallback is None or (self.fallback.has_handed_over and self._committed is None)

    # -- without a leader -----------------------------------------------------------------------------------------

    @property
    def committed(self) -> ClusterState:
        """The replicated state as the log has produced it, without the local changes of a standalone node."""
        return self._committed or self.state

    @property
    def was_removed(self) -> bool:
        """Whether another node has reported that this node was removed from the cluster."""
        return cause_of(self.exclusion) is Cause.REMOVED

    @property
    def unsynced(self) -> Collection[str]:
        """The ids of the tasks that this node has added, changed or removed, and that the cluster doesn't know yet."""
        return self.fallback.changes if self.fallback else ()

    def decides_alone(self, task_id: str) -> bool:
        """Return whether this node is standalone, and the task is its own or known to be removed."""
        if self.fallback is None or not self.standalone:
            return False
        task = self.state.tasks.get(task_id)
        return self.fallback.is_own(task) if task else task_id in self.state.removed_ids

    def runs_alone(self, task_id: str) -> bool:
        """Return whether `decides_alone` is true, and this node also runs the task instead of waiting for another node."""
        task = self.state.tasks.get(task_id)
        if not self.decides_alone(task_id):
            return False
        return task is None or (self.fallback is not None and self.fallback.runs(task))

    def is_cut_off_from(self, node: str) -> bool:
        """Return whether a request to `node` would only time out: it has no path, or this node is standalone without it."""
        if node in self.no_path_to:
            return True
        if self.mode is not Mode.STANDALONE or node == self.node_id:
            return False
        return self._consensus is None or not self._consensus.is_connected(node)

    def check_own(self, task_id: str) -> None:
        """Raise `NoQuorum` if this node is standalone, and may not change the task without the cluster.

        Call this before checking the task's state. That state may be outdated here, so it must not be the reason for a refusal.
        """
        if self.standalone and not self.decides_alone(task_id):
            raise NoQuorum(self.needs_cluster())

    def use_local(self, state: ClusterState) -> None:
        """Enter standalone mode, and use the given copy as `state`. Commits that wait for the lost leader stop waiting."""
        self._committed, self.state = self.state, state
        while self._commit_waits:
            self._commit_waits.pop().reschedule(0)
        self.notify_local(None)

    def use_committed(self) -> None:
        """Leave standalone mode: discard the local copy, and use the replicated state as `state` again."""
        if self.standalone:
            _discard(self.state)
            self.state, self._committed = self.committed, None
        self.notify_local(None)

    def notify_local(self, applied: ApplyResult | None) -> None:
        """Tell the watchers about a change that did not come from the log. None means that the whole state was replaced."""
        self.local_revision += 1
        self._notify(applied)

    def needs_cluster(self) -> str:
        """Return the message for a change that is refused because there is no leader."""
        lost = self.exclusion or self.divergence() or self.cut_off_reason() or self.quorum_lost()
        return message("cluster.nothing_changed", reason=lost) if lost else "cluster.no_leader"

    def _time_left(self, deadline: float, fall_back: bool) -> float:
        """Return the seconds until `deadline`. Without a leader, a write that may fall back gets `FALLBACK_TIMEOUT` more."""
        awaits_standalone = fall_back and self.status is not None and not self.has_leader
        return deadline - self._clock.monotonic() + (FALLBACK_TIMEOUT if awaits_standalone else 0)

    async def _wait_for_switch(self, deadline: float, *, fall_back: bool = False) -> None:
        """Wait until the node has entered or left standalone mode if that is due, or until the time is up."""
        while self.is_switching and self._time_left(deadline, fall_back) > 0:  # noqa: ASYNC110
            await asyncio.sleep(RETRY_DELAY_S / 5)

    # -- for the services -----------------------------------------------------------------------------------------

    def attach(self, consensus: Consensus) -> None:
        """Use this Raft instance from now on.

        It is not a constructor argument, because a node gets a new one with each cluster.
        """
        self._consensus = consensus

    def detach(self) -> None:
        """Forget the Raft instance, because this node stops or leaves its cluster."""
        self._consensus = None

    def clear(self) -> None:
        """Replace the state with an empty one, because this node is about to join another cluster."""
        self._committed = None
        self._replace(ClusterState())

    def watch(self, callback: Callable[[ApplyResult | None], None]) -> None:
        """Call `callback` after every applied proposal, and with None after the whole state was replaced."""
        self._watchers.append(callback)

    def on_commit(self, callback: Callable[[float], None]) -> None:
        """Call `callback` after each committed proposal of this node, with the seconds that the commit took."""
        self._commit_watchers.append(callback)

    @property
    def consensus(self) -> Consensus:
        """The Raft instance of this node's cluster. Raises `NotReady` if the node is not in a cluster."""
        if self._consensus is None:
            raise NotReady("cluster.not_joined")
        return self._consensus

    @property
    def status(self) -> ConsensusStatus | None:
        """The status of Raft on this node, such as its leader and voters; None while this node isn't in a cluster."""
        return self._consensus.status() if self._consensus else None

    @property
    def has_leader(self) -> bool:
        """Whether this node currently knows a Raft leader, from which it can get work."""
        status = self.status
        return status is not None and status.leader is not None and not self.is_unheard

    @property
    def is_active_leader(self) -> bool:
        """Whether this node may act for the cluster: it is the leader, is up to date, and no other node can be leader."""
        status = self.status
        return status is not None and status.is_leader and status.ready and self.consensus.holds_lease()

    @property
    def folder(self) -> str:
        """The id of this node's download folder, as `state` has it."""
        member = self.state.members.get(self.node_id)
        return member.folder if member else self.node_id

    def is_assigned_here(self, task: Task) -> bool:
        """Return whether this attempt of the task is still assigned to this node."""
        current = self.state.tasks.get(task.id)
        return current is not None and current.attempt == task.attempt and current.assigned_to == self.node_id

    def divergence(self) -> str:
        """Return a message with advice if a member has committed other changes than this node, else an empty string."""
        members, diverged = self.committed.members, self.status.diverged if self.status else ()
        names = sorted(members[node].name for node in diverged if node in members)
        return message("cluster.diverged", node=self.state.name_of(self.node_id), nodes=names) if names else ""

    def quorum_lost(self) -> str:
        """Return a message about the unreachable voters if the cluster has no majority, else an empty string."""
        status = self.status
        if status is None or status.has_quorum or not status.voters:
            return ""
        if reason := self.cut_off_reason():
            return reason
        names = [self.state.name_of(node) for node in status.missing]
        if not names:
            return "cluster.no_majority_some"
        return message("cluster.no_majority", nodes=names, n=len(names))

    async def sync(self, *, timeout: float = SYNC_TIMEOUT) -> None:
        """Wait until the state includes everything that was committed before this call.

        Raises `NoQuorum`, `NoLeader`, `NotReady` or `UnknownOutcome` if that can't be confirmed in time.
        """
        if not self.import_done:
            raise NotReady("cluster.not_current")
        deadline = self._clock.monotonic() + timeout
        try:
            await self.consensus.barrier(timeout=timeout)
        except (NoLeader, UnknownOutcome) as error:
            status = self.status
            if status is not None and not status.has_quorum:
                raise NoQuorum("cluster.outdated") from None
            raise error
        await self._require_synced(deadline)

    async def confirm(self, task_id: str) -> None:
        """Wait until this node's view of the task is current enough to act on.

        That is at once if the node is standalone and decides about the task alone, and otherwise after `sync`, whose errors
        this raises.
        """
        if not self.decides_alone(task_id):
            await self.sync()

    async def try_sync(self, *, timeout: float = TRY_SYNC_TIMEOUT) -> bool:
        """Briefly try to confirm with the leader that the state is up to date, and return whether that has worked."""
        if self.stale:
            return False
        try:
            await self.consensus.barrier(timeout=timeout)
        except NoLeader, NotReady, UnknownOutcome:
            return False
        return True

    async def sync_for_write(self, *, timeout: float = PROPOSE_TIMEOUT, fall_back: bool = False) -> None:
        """Wait until the state is up to date, before a write that depends on it.

        Set `fall_back` for a write about tasks: it is then also enough that this node is standalone. Raises `NoLeader`,
        `NoQuorum` or `NotReady`, as the write itself would.
        """
        if fall_back and self.fallback:
            await self._sync_or_fall_back(timeout)
            return
        deadline = self._clock.monotonic() + timeout
        if not self.import_done:
            raise NotReady("cluster.not_current")
        await self.catch_up(timeout)
        await self._wait_for_time(timeout)
        await self._require_synced(deadline)

    async def _sync_or_fall_back(self, timeout: float) -> None:
        """Wait until the state is up to date, or this node has become standalone."""
        deadline = self._clock.monotonic() + timeout
        while True:
            await self._wait_for_switch(deadline, fall_back=True)
            try:
                if not self.standalone:
                    await self.sync_for_write(timeout=QUORUM_TIMEOUT)
                return
            except NoLeader, NotReady:
                if self._time_left(deadline, fall_back=True) <= 0:
                    raise
            await asyncio.sleep(RETRY_DELAY_S)

    async def _require_synced(self, deadline: float) -> None:
        """Wait until the cluster has the changes that this node has made alone. Raises `NotReady` at the deadline."""
        if not self._has_handed_over:
            await self._wait_for_switch(deadline)
        if not self._has_handed_over:
            raise NotReady("cluster.not_current")

    async def _wait_for_time(self, timeout: float) -> None:
        """Wait until this node has compared its clock with the cluster's. Raises `NotReady` if that takes too long."""
        if self.knows_time.is_set():
            return
        # The cluster's time comes from the leader. Without a leader, this raises the same error as a proposal would.
        await self.catch_up(timeout)
        try:
            async with asyncio.timeout(timeout):
                await self.knows_time.wait()
        except TimeoutError:
            raise NotReady("cluster.not_current") from None

    async def catch_up(self, timeout: float = PROPOSE_TIMEOUT) -> None:
        """Wait until `committed` has everything that the leader has committed. Raises `NoLeader` or `NoQuorum`."""
        deadline = self._clock.monotonic() + timeout
        while (left := deadline - self._clock.monotonic()) > 0:
            try:
                return await self.consensus.barrier(timeout=min(left, QUORUM_TIMEOUT))
            except NoLeader, UnknownOutcome:
                if self.quorum_lost():
                    raise NoQuorum(self.needs_cluster()) from None
            await asyncio.sleep(RETRY_DELAY_S)
        raise NoLeader(self.needs_cluster())

    async def propose(self, commands: Sequence[Command], *, timeout: float = PROPOSE_TIMEOUT) -> list[Outcome]:
        """Commit the commands in order, in as few log entries as possible. Return their outcomes once applied here.

        Without a leader, commands about tasks go to the local copy, which refuses those that need the cluster.

        Raises `NoLeader`, `NoQuorum`, `Overloaded` or `NotReady` if nothing was committed, and `UnknownOutcome` if that is
        unknown or only a part was. Raises `InvalidInput` if a command is too large, and `UnsupportedCommand` if a member
        doesn't support it.
        """
        return await self._propose(commands, timeout, self._may_fall_back(commands))

    async def propose_to_cluster(self, commands: Sequence[Command]) -> list[Outcome]:
        """Commit the commands like `propose`, but only through the log, never to the local copy of a standalone node."""
        return await self._propose(commands, PROPOSE_TIMEOUT, fall_back=False)

    async def propose_locally(self, commands: Sequence[Command]) -> list[Outcome]:
        """Apply the commands like `propose`, but only to the local copy. Raises `NotReady` if that has been handed over."""
        outcomes: list[Outcome] = []
        for proposal, _ in self._build_proposals(commands):
            applied = await self._apply_locally(proposal, None)
            if applied is None:
                raise NotReady("cluster.catching_up")
            outcomes += applied
        return outcomes

    def _build_proposals(self, commands: Sequence[Command]) -> Iterable[tuple[Proposal, bytes]]:
        now = self._clock.now()
        judged = tuple(with_verdict(self.state, command, now) for command in commands)
        return build_proposals(judged, self.node_id, self._clock)

    async def _propose(self, commands: Sequence[Command], timeout: float, fall_back: bool) -> list[Outcome]:
        await self._prepare(commands, timeout, fall_back)
        outcomes: list[Outcome] = []
        for proposal, payload in self._build_proposals(commands):
            try:
                outcomes += await self._commit(proposal, payload, timeout, fall_back)
            except Unavailable:
                if not outcomes:
                    raise
                raise UnknownOutcome("cluster.partly_applied") from None
        return outcomes

    async def propose_many(
        self, commands: Sequence[Command], *, at_once: int, timeout: float = PROPOSE_TIMEOUT
    ) -> list[Outcome]:
        """Commit thousands of commands like `propose`, with up to `at_once` log entries in flight.

        The entries may be applied in another order if the leader is lost meanwhile.
        """
        if not commands and self.standalone:
            return []
        fall_back = self._may_fall_back(commands)
        await self._prepare(commands, timeout, fall_back)
        parts = build_proposals(tuple(commands), self.node_id, self._clock)
        committed: dict[int, tuple[Outcome, ...]] = {}
        problems: list[Unavailable | UnknownOutcome] = []
        unsent = iter(enumerate(parts))

        async def commit_parts() -> None:
            for number, (proposal, payload) in unsent:
                if problems:
                    return
                try:
                    committed[number] = await self._commit(proposal, payload, timeout, fall_back)
                except (Unavailable, UnknownOutcome) as error:
                    problems.append(error)

        async with asyncio.TaskGroup() as group:
            for _ in range(at_once):
                group.create_task(commit_parts())
        if problems and committed:
            raise UnknownOutcome("cluster.partly_applied")
        if problems:
            unknown_outcome = next((error for error in problems if isinstance(error, UnknownOutcome)), None)
            raise unknown_outcome or problems[0]
        return [outcome for number in range(len(parts)) for outcome in committed[number]]

    async def change(self, command: Command) -> None:
        """Commit one command. If it is refused, raise the error that belongs to the refusal's code."""
        [outcome] = await self.propose([command])
        if isinstance(outcome, Refusal):
            raise by_code(outcome.code)(outcome.detail, task=outcome.task or None)

    async def change_current(self, command: Callable[[], Command | None]) -> None:
        """Build a command from the current state and commit it, and try again if a concurrent change causes a `Conflict`.

        The function `command` builds it, or returns None if there is nothing to change. The command must detect the conflict
        itself, for example with an `expected_hash`.
        """
        for tries_left in reversed(range(CHANGE_ATTEMPTS)):
            made = command()
            try:
                if made is not None:
                    await self.change(made)
                break
            except Conflict:
                if not tries_left:
                    raise

    def _may_fall_back(self, commands: Sequence[Command]) -> bool:
        return self.fallback is not None and any(isinstance(command, _ABOUT_TASKS) for command in commands)

    async def _prepare(self, commands: Sequence[Command], timeout: float, fall_back: bool) -> None:
        """Wait until this node's clock is checked, and raise an error if the commands can't be proposed.

        A standalone node doesn't wait, and uses its own clock.
        """
        if not fall_back:
            await self._wait_for_time(timeout)
        elif not (self.knows_time.is_set() or self.standalone):
            await self.sync_for_write(timeout=timeout, fall_back=True)
        self._check_supported(commands)
        if self._check_room_for_tasks and any(isinstance(command, Submit) for command in commands):
            await self._check_room_for_tasks()

    def _check_supported(self, commands: Sequence[Command]) -> None:
        """Raise `UnsupportedCommand` with the names of the members that are too old for the commands.

        The leader checks this again; see `supports`.
        """
        needed = required_version(commands)
        behind = [member.name for member in self.state.members.values() if member.command_version < needed]
        if behind:
            raise UnsupportedCommand("cluster.old_nodes", nodes=behind)

    async def _commit(self, proposal: Proposal, payload: bytes, timeout: float, fall_back: bool) -> tuple[Outcome, ...]:
        """Commit one log entry, retrying until the time is up. Retries keep the proposal's id, so it is applied only once."""
        waiter: asyncio.Future[tuple[Outcome, ...]] = asyncio.get_running_loop().create_future()
        self._waiting[proposal.id] = waiter
        deadline = self._clock.monotonic() + timeout
        unknown_outcome: AriaClusterError | None = None
        delay = 0.0  # The first retry needs no delay: it follows the loss of a leader, and waits for the next leader anyway.
        try:
            while (left := self._time_left(deadline, fall_back)) > 0:
                if fall_back and (outcomes := await self._apply_locally(proposal, unknown_outcome)) is not None:
                    return outcomes
                try:
                    await self._send(payload, left, fall_back)
                    if not waiter.done():
                        # `asyncio.wait_for` would cancel the waiter on a time-out, but the next try still needs it.
                        await asyncio.wait({waiter}, timeout=max(RETRY_DELAY_S, deadline - self._clock.monotonic()))
                    if not waiter.done():
                        unknown_outcome = _unconfirmed()
                except NoLeader as error:
                    unknown_outcome = unknown_outcome or error
                    may_be_committed = isinstance(unknown_outcome, UnknownOutcome)
                    if not (fall_back or may_be_committed) and self.quorum_lost():
                        raise NoQuorum(self.needs_cluster()) from None
                except UnknownOutcome:
                    unknown_outcome = _unconfirmed()
                except Unavailable:
                    if isinstance(unknown_outcome, UnknownOutcome):
                        # An earlier try may have been committed, so the error must not claim that nothing has changed.
                        raise unknown_outcome from None
                    raise
                if waiter.done():
                    for watcher in self._commit_watchers:
                        watcher(self._clock.monotonic() + timeout - deadline)
                    if _is_irreplaceable(proposal) and self._consensus is not None:
                        await self._consensus.wait_for_second_disk()
                    return waiter.result()
                await asyncio.sleep(delay)
                delay = RETRY_DELAY_S
            raise unknown_outcome or NoLeader(self.needs_cluster())
        finally:
            self._waiting.pop(proposal.id, None)
            waiter.cancel()

    async def _send(self, payload: bytes, timeout: float, fall_back: bool) -> None:
        """Try once to commit a log entry.

        A leader that was cut off would wait for the whole `timeout`, so `use_local` ends the wait early with `UnknownOutcome`.
        """
        if not self.has_leader:
            # The time limit is short, so that the caller can soon decide whether to give up or to use the local copy.
            await self.consensus.propose(payload, timeout=min(timeout, RETRY_DELAY_S if fall_back else QUORUM_TIMEOUT))
            return
        try:
            async with asyncio.timeout(None) as wait:
                self._commit_waits.add(wait)
                try:
                    await self.consensus.propose(payload, timeout=timeout)
                finally:
                    self._commit_waits.discard(wait)
        except TimeoutError:
            raise _unconfirmed() from None

    async def _apply_locally(self, proposal: Proposal, earlier: AriaClusterError | None) -> tuple[Outcome, ...] | None:
        """Apply the proposal to the local copy and return the outcomes; None unless this node is standalone.

        `earlier` is the error of the previous tries with a leader. If one of them may have been committed, that error is raised
        instead of a refusal that would claim that nothing has changed.
        """
        outcomes = await self.fallback.apply(proposal) if self.fallback and self.standalone else None
        needs_cluster = any(outcome and outcome.code == NoQuorum.code for outcome in outcomes or ())
        if needs_cluster and isinstance(earlier, UnknownOutcome):
            raise earlier
        return outcomes

    def _notify(self, applied: ApplyResult | None) -> None:
        for watcher in self._watchers:
            try:
                watcher(applied)
            except Exception:
                log.exception("state listener failed, restarting it")
                try:
                    watcher(None)
                except Exception:
                    log.exception("state listener failed again")


def _involved_in(tasks: Sequence[Task], members: list[Member]) -> list[Member]:
    """Return the members that run one of the tasks, or that have or get its files."""
    if not members or any(task.is_group for task in tasks):
        return members  # The clients of any node's hub mirror may be waiting for a group.
    nodes = {node for task in tasks for node in (task.node, task.data_node, *task.spare_nodes)}
    folders = {copy.folder for task in tasks for copy in task.copies}
    return [member for member in members if member.id in nodes or member.folder in folders]


def _is_irreplaceable(proposal: Proposal) -> bool:
    """Return whether the proposal has a user's change. The cluster's own work can be repeated if a disk is lost."""
    return bool(proposal.requested_by) or any(isinstance(command, Submit | ImportTask) for command in proposal.commands)


def _unconfirmed() -> UnknownOutcome:
    return UnknownOutcome("cluster.unknown_outcome")


def _discard(state: ClusterState) -> None:
    """Free the memory of a state gradually in a thread. Deallocating 100,000 tasks at once would block the event loop."""
    if state.tasks:
        asyncio.get_running_loop().run_in_executor(None, state.clear)
