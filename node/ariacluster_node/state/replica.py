"""This node's copy of the state: read it, propose changes, wait for commits."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence

import structlog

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
    Outcome,
    Proposal,
    Refusal,
    Submit,
    TaskCommand,
    UseOrigin,
    required_version,
)
from ariacluster_node.state.handlers.failure_handlers import with_verdict
from ariacluster_node.state.proposals import build_proposals
from ariacluster_node.state.replica_mode import ALLOWED, Fallback, Mode
from ariacluster_node.state.state_machine import ApplyResult, apply
from ariacluster_node.system.clock import Clock

log = structlog.get_logger()

PROPOSE_TIMEOUT = 8.0
"""Time limit for a commit in seconds: longer than an election, shorter than clients wait."""

FALLBACK_TIMEOUT = 12.0
"""Further seconds for which a write waits until this node is standalone. Copying a large state takes several."""

SYNC_TIMEOUT = 5.0
"""Time limit for a linearizable read in seconds: longer than an election."""

TRY_SYNC_TIMEOUT = 0.5
"""Time limit for a read that otherwise returns this node's possibly outdated state. A reachable leader confirms within
milliseconds."""

QUORUM_TIMEOUT = 1.0
"""Seconds without a majority until requests fail. An election takes less."""

RETRY_DELAY_S = 0.1
"""Seconds between retries while there is no leader."""


CHANGE_ATTEMPTS = 10
"""Attempts to change what others change at the same time. Each fails only if another change succeeds."""

MAX_IN_FLIGHT = 8
"""Concurrent proposals of one bulk request. More would delay other requests."""


_ABOUT_TASKS = TaskCommand | CopyCommand | UseOrigin | Dismiss


class Replica:
    """This node's copy of the cluster state. Read `state` anywhere, but change it only by proposing commands.

    `mode` says what the node may do with it. While the node is `standalone`, `state` is a local copy with its own changes,
    and the log goes to `committed`.
    """

    def __init__(
        self, node_id: str, clock: Clock, check_room_for_tasks: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self.state: ClusterState = ClusterState()
        self._committed: ClusterState | None = None
        self.fallback: Fallback | None = None
        self.local_revision = 0
        """Increases with every change of `state` that doesn't come from the log."""
        self.node_id = node_id
        self._clock = clock
        self._consensus: Consensus | None = None
        self._waiting: dict[str, asyncio.Future[tuple[Outcome, ...]]] = {}
        self._commit_waits: set[asyncio.Timeout] = set()
        self._watchers: list[Callable[[ApplyResult | None], None]] = []
        self._commit_watchers: list[Callable[[float], None]] = []
        self.import_done = True
        """Whether the state includes the tasks that this node brings from its previous cluster. Until then, a task missing
        from the state may still exist."""
        self.exclusion = ""
        """The message with which the members refuse this node, for example after its removal; empty if they don't."""
        self.knows_time = asyncio.Event()
        """A starting node clears this until it has compared its clock with the others. Proposals wait for it, because their
        time becomes part of deadlines."""
        self.knows_time.set()
        self._check_room_for_tasks = check_room_for_tasks
        """Raises `Unavailable` if this node's disk is too full for new tasks."""

    # -- StateMachine ---------------------------------------------------------------------------------------------

    def apply(self, index: int, payload: bytes) -> None:
        try:
            proposal = log_codec.decode_proposal(payload)
        except UnsupportedCommand:
            raise  # other nodes can read it: skipping it would make this copy differ
        except AriaClusterError as error:
            # No node can read it, so skipping it keeps the copies equal.
            log.error("log entry skipped", index=index, reason=error.detail)
            return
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
        if self.fallback and self.standalone:
            self.fallback.follow()
            applied = applied._replace(changes=())
        self._notify(applied)

    def supports(self, payload: bytes) -> bool:
        return log_codec.command_version_of(payload) <= COMMAND_VERSION

    def snapshot(self) -> Callable[[], Iterable[bytes]]:
        taken = snapshot.take(self.committed)
        return lambda: log_codec.encode_snapshot(taken)

    def load(self, chunks: Iterable[bytes]) -> Callable[[], None]:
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
        if self._committed is not None:
            return Mode.HANDING_OVER if self.has_leader else Mode.STANDALONE
        status = self.status
        if status is None or not status.ready or not self._has_handed_over:
            return Mode.STARTING
        return Mode.IN_CLUSTER if self.import_done else Mode.IMPORTING

    @property
    def standalone(self) -> bool:
        """Whether `state` is this node's own copy."""
        return ALLOWED[self.mode].decide_alone

    @property
    def ready(self) -> bool:
        """Whether `state` is the replicated one, and has caught up with a leader since this node started."""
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
        """Whether this copy may be outdated: there is no leader, or this node hasn't caught up."""
        return not (self.has_all_tasks and self.has_leader and self.knows_time.is_set())

    @property
    def leads_tasks(self) -> bool:
        """Whether this node is the active leader, and `state` has the cluster's tasks."""
        return self.is_active_leader and self.ready

    @property
    def is_switching(self) -> bool:
        """Whether this node is about to become standalone, or to hand its changes over."""
        if self.fallback is None or self.status is None:
            return False
        return not self._has_handed_over if self.has_leader else not self.standalone

    @property
    def _has_handed_over(self) -> bool:
        return self.fallback is None or (self.fallback.has_handed_over and self._committed is None)

    # -- without a leader -----------------------------------------------------------------------------------------

    @property
    def committed(self) -> ClusterState:
        """The state that the log has produced."""
        return self._committed or self.state

    @property
    def was_removed(self) -> bool:
        """Whether another node has reported that this node was removed from the cluster."""
        return self.exclusion in ("join.removed", "join.removed_from_locked")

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
        """Like `decides_alone`, but not for a task that another node runs for this one."""
        task = self.state.tasks.get(task_id)
        return self.decides_alone(task_id) and (
            task is None or (self.fallback is not None and self.fallback.runs(task))
        )

    def is_cut_off_from(self, node: str) -> bool:
        """Return whether this node is standalone, and the other one doesn't answer. A request to it would only time out."""
        if self.mode is not Mode.STANDALONE or node == self.node_id:
            return False
        return self._consensus is None or not self._consensus.is_connected(node)

    def check_own(self, task_id: str) -> None:
        """Raise `NoQuorum` if a change of this task needs the cluster. Its state here may be outdated, so it must not be the
        reason for a refusal."""
        if self.standalone and not self.decides_alone(task_id):
            raise NoQuorum(self.needs_cluster())

    def use_local(self, state: ClusterState) -> None:
        """Become standalone on this copy of the state."""
        self._committed, self.state = self.state, state
        while self._commit_waits:
            self._commit_waits.pop().reschedule(0)
        self.notify_local(None)

    def use_committed(self) -> None:
        """Return to the replicated state."""
        if self.standalone:
            _discard(self.state)
            self.state, self._committed = self.committed, None
        self.notify_local(None)

    def notify_local(self, applied: ApplyResult | None) -> None:
        self.local_revision += 1
        self._notify(applied)

    def needs_cluster(self) -> str:
        """Return the message for a change that is refused because there is no leader."""
        lost = self.exclusion or self.quorum_lost()
        return message("cluster.nothing_changed", reason=lost) if lost else "cluster.no_leader"

    def _time_left(self, deadline: float, fall_back: bool) -> float:
        is_due = fall_back and self.status is not None and not self.has_leader
        return deadline - self._clock.monotonic() + (FALLBACK_TIMEOUT if is_due else 0)

    async def _wait_for_switch(self, deadline: float, *, fall_back: bool = False) -> None:
        while self.is_switching and self._time_left(deadline, fall_back) > 0:  # noqa: ASYNC110
            await asyncio.sleep(RETRY_DELAY_S / 5)

    # -- for the services -----------------------------------------------------------------------------------------

    def attach(self, consensus: Consensus) -> None:
        """Use this consensus from now on."""
        self._consensus = consensus

    def detach(self) -> None:
        self._consensus = None

    def clear(self) -> None:
        """Start with an empty state, for another cluster."""
        self._committed = None
        self._replace(ClusterState())

    def watch(self, callback: Callable[[ApplyResult | None], None]) -> None:
        """Call `callback` after every applied proposal, and with None after the whole state was replaced."""
        self._watchers.append(callback)

    def on_commit(self, callback: Callable[[float], None]) -> None:
        """Call `callback` with the duration of each proposal of this node in seconds."""
        self._commit_watchers.append(callback)

    @property
    def consensus(self) -> Consensus:
        """The attached consensus. Raises `NotReady` if there is none."""
        if self._consensus is None:
            raise NotReady("cluster.not_joined")
        return self._consensus

    @property
    def status(self) -> ConsensusStatus | None:
        """The state of the consensus; None while this node isn't in a cluster."""
        return self._consensus.status() if self._consensus else None

    @property
    def has_leader(self) -> bool:
        status = self.status
        return status is not None and status.leader is not None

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

    def quorum_lost(self) -> str:
        """Return a message about the unreachable voters if the cluster has no majority, else an empty string."""
        status = self.status
        if status is None or status.has_quorum or not status.voters:
            return ""
        names = [self.state.name_of(node) for node in status.missing]
        if not names:
            return "cluster.no_majority_some"
        return message("cluster.no_majority", nodes=names, n=len(names))

    async def sync(self, *, timeout: float = SYNC_TIMEOUT) -> None:
        """Return once the state includes everything committed before this call. Raises `NoQuorum`, `NoLeader`, `NotReady`
        or `UnknownOutcome` if that can't be confirmed in time."""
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
        """Return once this node may act on the task as `state` has it: it has caught up, or it decides about the task alone.
        Raises the errors of `sync`."""
        if not self.decides_alone(task_id):
            await self.sync()

    async def try_sync(self, *, timeout: float = TRY_SYNC_TIMEOUT) -> bool:
        """Like `sync`, but return False instead of raising an error, and soon."""
        if self.stale:
            return False
        try:
            await self.consensus.barrier(timeout=timeout)
        except (NoLeader, NotReady, UnknownOutcome):
            return False
        return True

    async def sync_for_write(self, *, timeout: float = PROPOSE_TIMEOUT, fall_back: bool = False) -> None:
        """Like `sync`, for a write that depends on the current state. Raises `NoLeader`, `NoQuorum` or `NotReady`, like the
        write itself. `fall_back`: the write is about tasks, so it is also enough that this node is standalone."""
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
        deadline = self._clock.monotonic() + timeout
        while True:
            await self._wait_for_switch(deadline, fall_back=True)
            try:
                if not self.standalone:
                    await self.sync_for_write(timeout=QUORUM_TIMEOUT)
                return
            except (NoLeader, NotReady):
                if self._time_left(deadline, fall_back=True) <= 0:
                    raise
            await asyncio.sleep(RETRY_DELAY_S)

    async def _require_synced(self, deadline: float) -> None:
        if not self._has_handed_over:
            await self._wait_for_switch(deadline)
        if not self._has_handed_over:
            raise NotReady("cluster.not_current")

    async def _wait_for_time(self, timeout: float) -> None:
        if self.knows_time.is_set():
            return
        await self.catch_up(timeout)  # the leader passes the time on, so without one, fail as a proposal would
        try:
            async with asyncio.timeout(timeout):
                await self.knows_time.wait()
        except TimeoutError:
            raise NotReady("cluster.not_current") from None

    async def catch_up(self, timeout: float = PROPOSE_TIMEOUT) -> None:
        """Return once `committed` is up to date. Raises `NoLeader` or `NoQuorum`."""
        deadline = self._clock.monotonic() + timeout
        while (left := deadline - self._clock.monotonic()) > 0:
            try:
                return await self.consensus.barrier(timeout=min(left, QUORUM_TIMEOUT))
            except (NoLeader, UnknownOutcome):
                if self.quorum_lost():
                    raise NoQuorum(self.needs_cluster()) from None
            await asyncio.sleep(RETRY_DELAY_S)
        raise NoLeader("cluster.no_leader")

    async def propose(self, commands: Sequence[Command], *, timeout: float = PROPOSE_TIMEOUT) -> list[Outcome]:
        """Commit the commands in order, in as few log entries as possible. Return their outcomes once applied here.

        Raises `NoLeader`, `NoQuorum`, `Overloaded` or `NotReady` if nothing was committed, `UnknownOutcome` if that is
        unknown or only a part was, `InvalidInput` if a command is too large, and `UnsupportedCommand` if a member doesn't
        support it.

        Without a leader, commands about tasks go to the local state, which refuses those that need the cluster.
        """
        return await self._propose(commands, timeout, self._may_fall_back(commands))

    async def propose_to_cluster(self, commands: Sequence[Command]) -> list[Outcome]:
        """Like `propose`, but never to the local state."""
        return await self._propose(commands, PROPOSE_TIMEOUT, fall_back=False)

    async def _propose(self, commands: Sequence[Command], timeout: float, fall_back: bool) -> list[Outcome]:
        await self._prepare(commands, timeout, fall_back)
        outcomes: list[Outcome] = []
        now = self._clock.now()
        judged = tuple(with_verdict(self.state, command, now) for command in commands)
        for proposal, payload in build_proposals(judged, self.node_id, self._clock):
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
        """Like `propose`, with up to `at_once` log entries in flight, for thousands of commands. The order may change if the
        leader is lost meanwhile."""
        if not commands and self.standalone:
            return []
        fall_back = self._may_fall_back(commands)
        await self._prepare(commands, timeout, fall_back)
        parts = build_proposals(tuple(commands), self.node_id, self._clock)
        committed: dict[int, tuple[Outcome, ...]] = {}
        problems: list[Unavailable | UnknownOutcome] = []
        left = iter(enumerate(parts))

        async def commit_parts() -> None:
            for number, (proposal, payload) in left:
                if problems:
                    return
                try:
                    committed[number] = await self._commit(proposal, payload, timeout, fall_back)
                except (Unavailable, UnknownOutcome) as error:
                    problems.append(error)

        async with asyncio.TaskGroup() as group:
            for _ in range(at_once):
                group.create_task(commit_parts())
        if problems:
            unknown_outcome = next((error for error in problems if isinstance(error, UnknownOutcome)), None)
            raise UnknownOutcome("cluster.partly_applied") if committed else unknown_outcome or problems[0]
        return [outcome for number in range(len(parts)) for outcome in committed[number]]

    async def change(self, command: Command) -> None:
        """Commit one command. Raises the error that a refusal names."""
        [outcome] = await self.propose([command])
        if isinstance(outcome, Refusal):
            raise by_code(outcome.code)(outcome.detail, task=outcome.task or None)

    async def change_current(self, command: Callable[[], Command | None]) -> None:
        """Commit the command that `command` makes of the current state; None if there is nothing to change. If the state
        changed meanwhile, which the command must detect as a conflict, make it again."""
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
        """Wait until the commands can be proposed. A standalone node uses its own time."""
        if not fall_back:
            await self._wait_for_time(timeout)
        elif not (self.knows_time.is_set() or self.standalone):
            await self.sync_for_write(timeout=timeout, fall_back=True)
        self._check_supported(commands)
        if self._check_room_for_tasks and any(isinstance(command, Submit) for command in commands):
            await self._check_room_for_tasks()

    def _check_supported(self, commands: Sequence[Command]) -> None:
        """Raise an error that names the outdated members. The leader checks again; see `supports`."""
        needed = required_version(commands)
        behind = [member.name for member in self.state.members.values() if member.command_version < needed]
        if behind:
            raise UnsupportedCommand("cluster.old_nodes", nodes=behind)

    async def _commit(self, proposal: Proposal, payload: bytes, timeout: float, fall_back: bool) -> tuple[Outcome, ...]:
        """Commit one log entry. Retries keep its id, so it is applied only once."""
        waiter: asyncio.Future[tuple[Outcome, ...]] = asyncio.get_running_loop().create_future()
        self._waiting[proposal.id] = waiter
        deadline = self._clock.monotonic() + timeout
        unknown_outcome: AriaClusterError | None = None
        delay = 0.0  # the first retry follows the loss of a leader, and waits for the next one anyway
        try:
            while (left := self._time_left(deadline, fall_back)) > 0:
                if fall_back and (outcomes := await self._apply_locally(proposal, unknown_outcome)) is not None:
                    return outcomes
                try:
                    await self._send(payload, left, fall_back)
                    if not waiter.done():
                        # Not `wait_for`: on a time-out it would cancel the waiter, which the next try needs.
                        await asyncio.wait({waiter}, timeout=max(RETRY_DELAY_S, deadline - self._clock.monotonic()))
                    if not waiter.done():
                        unknown_outcome = _unconfirmed()
                except NoLeader as error:
                    unknown_outcome = unknown_outcome or error
                    if not (fall_back or isinstance(unknown_outcome, UnknownOutcome)) and self.quorum_lost():
                        raise NoQuorum(self.needs_cluster()) from None
                except UnknownOutcome:
                    unknown_outcome = _unconfirmed()
                except Unavailable:
                    if isinstance(unknown_outcome, UnknownOutcome):  # an earlier try may have been accepted
                        raise unknown_outcome from None
                    raise
                if waiter.done():
                    for watcher in self._commit_watchers:
                        watcher(self._clock.monotonic() + timeout - deadline)
                    return waiter.result()
                await asyncio.sleep(delay)
                delay = RETRY_DELAY_S
            raise unknown_outcome or NoLeader("cluster.no_leader")
        finally:
            self._waiting.pop(proposal.id, None)
            waiter.cancel()

    async def _send(self, payload: bytes, timeout: float, fall_back: bool) -> None:
        """Try once to commit an entry. A leader that was cut off would wait for the whole `timeout`, so `use_local` ends the
        wait with `UnknownOutcome`."""
        if not self.has_leader:
            # The caller comes back after this time, and then decides whether to give up or to use the local state.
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
        """Return the outcomes; None unless this node is standalone. `earlier`: how the tries with a leader have ended."""
        outcomes = await self.fallback.apply(proposal) if self.fallback and self.standalone else None
        if isinstance(earlier, UnknownOutcome) and any(one and one.code == NoQuorum.code for one in outcomes or ()):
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


def _unconfirmed() -> UnknownOutcome:
    return UnknownOutcome("cluster.unknown_outcome")


def _discard(state: ClusterState) -> None:
    """Deallocating 100,000 tasks at once would block the event loop. `clear` releases them gradually."""
    if state.tasks:
        asyncio.get_running_loop().run_in_executor(None, state.clear)
