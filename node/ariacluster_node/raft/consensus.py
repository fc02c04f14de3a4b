"""The `Consensus` interface on the event loop. Raft itself runs in its own thread; see `thread`."""

import asyncio
import contextlib
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

import msgspec
import structlog

from ariacluster.domain.errors import (
    AriaClusterError,
    InvalidInput,
    NoLeader,
    Overloaded,
    Unavailable,
    UnknownOutcome,
    UnsupportedCommand,
)
from ariacluster_node.raft.core_interfaces import Outcome, Status
from ariacluster_node.raft.interface import (
    MAX_PROPOSAL_BYTES,
    SECOND_DISK_TIMEOUT_S,
    Consensus,
    ConsensusStatus,
    Follower,
    StateMachine,
)
from ariacluster_node.raft.pysyncobj_patch import check_version, now
from ariacluster_node.raft.store.snapshots import SnapshotMeta
from ariacluster_node.raft.thread import Listener, LoopBridge, RaftConfig, RaftThread

log = structlog.get_logger()

POLL_INTERVAL_S = 0.05
"""Seconds between repeats of a request that no leader has taken, and between checks for a new leader."""

TRANSFER_TIMEOUT_S = 2.0
"""Seconds for which a stopping leader tries to transfer its leadership."""

Answer = tuple[Outcome, AriaClusterError | None]


class PySyncObjConsensus(Consensus, Listener):
    """Implements `Consensus`: passes requests to the Raft thread, and applies the committed entries on the event loop."""

    def __init__(
        self, machine: StateMachine, config: RaftConfig, on_failure: Callable[[str], None] = lambda reason: None
    ) -> None:
        """Prepare a member of a cluster whose log drives `machine`.

        `on_failure` is called on the event loop after a fatal error, and should end the process.
        """
        self._machine = machine
        self._config = config
        self._on_failure = on_failure
        self._thread: RaftThread | None = None
        self._waiting: set[asyncio.Future[Answer]] = set()
        self._freezing: set[asyncio.Task[None]] = set()
        self._restoring: asyncio.Future[None] | None = None
        self._callbacks: list[Callable[[], None]] = []
        self._has_leader = asyncio.Event()
        self._moved = asyncio.Event()
        """Set whenever the Raft thread reports a new status."""
        self._changing = False
        self._overdue: asyncio.Future[Answer] | None = None
        """The last wait for a second disk that has timed out. It is done once that disk has caught up."""
        self._status = ConsensusStatus(
            me=config.me, leader=None, term=0, voters=(), applied=0, has_quorum=False, ready=False, replayed=False
        )

    async def start(self) -> None:
        check_version()
        self._loop = asyncio.get_running_loop()
        self._inbox = LoopBridge(self._loop)
        self._thread = RaftThread(self._config, self._inbox, self, self._machine.supports)
        try:
            await self._thread.start()
        except BaseException:
            self._thread = None
            raise

    async def stop(self) -> None:
        thread = self._thread
        if thread is None:
            return
        try:
            await self._transfer_before_stop()
        finally:
            self._thread = None
            await thread.stop()
            self._inbox.close()
            if self._restoring is not None:
                self._restoring.cancel()
            await asyncio.gather(*self._freezing, return_exceptions=True)
            self._fail_pending()

    async def propose(self, payload: bytes, *, timeout: float) -> None:
        if len(payload) > MAX_PROPOSAL_BYTES:
            raise InvalidInput("raft.too_large", most=MAX_PROPOSAL_BYTES)
        deadline = self._loop.time() + timeout
        while True:
            thread = await self._leader_known(deadline)
            outcome, _ = await self._request(partial(thread.submit, payload), deadline)
            if outcome is Outcome.DONE:
                return
            if outcome is Outcome.REFUSED:
                raise UnsupportedCommand("raft.old_leader")
            if outcome is Outcome.DISK_FULL:
                raise Unavailable("raft.disk_full")
            if outcome is Outcome.FULL:
                raise Overloaded("raft.overloaded")
            if outcome is not Outcome.NOT_TAKEN:
                raise UnknownOutcome("raft.leader_changed")
            await self._pause(deadline, "cluster.no_leader")

    async def wait_for_second_disk(self) -> None:
        thread, status = self._thread, self._status
        if thread is None or len(status.voters) > 1:
            return
        is_alone = status.is_leader and not thread.core.followers
        if is_alone or (self._overdue is not None and not self._overdue.done()):
            return
        stored: asyncio.Future[Answer] = self._loop.create_future()
        thread.await_second_disk(status.applied, stored)
        await asyncio.wait({stored}, timeout=SECOND_DISK_TIMEOUT_S)
        if not stored.done():
            self._overdue = stored

    async def barrier(self, *, timeout: float) -> None:
        if self._thread is not None and self._thread.core.may_read_at(self._status.applied):
            return  # The lease shows that the state is current. Waking the Raft thread would cost more than most reads.
        deadline = self._loop.time() + timeout
        while True:
            thread = await self._leader_known(deadline)
            outcome, _ = await self._request(thread.read, deadline)
            if outcome is Outcome.DONE:
                return
            await self._pause(deadline, "raft.unconfirmed")

    async def add_voter(self, node: str, *, timeout: float) -> None:
        await self._change(lambda voters: voters | {node}, timeout)

    async def remove_voter(self, node: str, *, timeout: float) -> None:
        await self._change(lambda voters: voters - {node}, timeout)

    async def transfer(self, *, timeout: float, to: str | None = None) -> None:
        if not self._status.is_leader or self._thread is None:
            raise NoLeader("raft.not_leader")
        if len(self._status.voters) == 1:
            raise Unavailable("raft.only_voter")
        if to is not None and to not in self._status.voters:
            raise Unavailable("raft.not_a_voter")
        deadline = self._loop.time() + timeout
        while self._status.leader in (None, self._status.me):
            if self._thread is None or self._loop.time() > deadline:
                raise Unavailable("raft.transfer_timeout")
            # The core ignores the request until the successor has caught up, so it is repeated.
            self._thread.transfer(to)
            await asyncio.sleep(POLL_INTERVAL_S)

    def expedite(self, nodes: Collection[str]) -> None:
        if self._thread is not None:
            self._thread.expedite(nodes)

    def set_out_of_files(self, is_out_of_files: bool) -> None:
        if self._thread is not None:
            self._thread.core.is_out_of_files = is_out_of_files

    def followers(self) -> list[Follower]:
        if self._thread is None:
            return []
        current_time = now()
        return [
            Follower(
                node=follower.node,
                lag=follower.lag,
                silent_for=max(current_time - follower.responded, 0.0),
                connected=follower.connected,
                confirmed=follower.confirmed,
                is_out_of_files=follower.is_out_of_files,
            )
            for follower in sorted(self._thread.core.followers, key=lambda follower: follower.node)
        ]

    def set_address(self, node: str, address: str) -> None:
        if self._thread is not None:
            self._thread.set_address(node, address)

    def addresses(self) -> dict[str, str]:
        return dict(self._thread.links.addresses) if self._thread is not None else {}

    def is_connected(self, node: str) -> bool:
        return self._thread is not None and node in self._thread.links.connected

    def fails_to_connect(self, node: str) -> bool:
        return self._thread is not None and self._thread.links.fails_to_connect(node)

    def status(self) -> ConsensusStatus:
        return self._status

    def holds_lease(self) -> bool:
        return self._thread is not None and now() < self._thread.core.lease_until

    def on_change(self, callback: Callable[[], None]) -> None:
        self._callbacks.append(callback)

    # Callbacks from the Raft thread.

    def on_entry(self, index: int, payload: bytes) -> None:
        try:
            if self._machine.apply(index, payload) and self._thread is not None:
                self._thread.erase_before(index)
        except (UnsupportedCommand, MemoryError) as error:
            # Stop the node. The other nodes can apply this entry, so skipping it would make this node's state differ.
            self._inbox.close()
            self.on_failure(error)
            return
        except Exception:
            log.exception("log entry failed and was skipped", index=index)
        self._status = msgspec.structs.replace(self._status, applied=index)

    def on_settled(self, token: asyncio.Future[Answer], outcome: Outcome, error: AriaClusterError | None) -> None:
        if not token.done():
            token.set_result((outcome, error))

    def on_restore(self, chunks: Any, index: int) -> asyncio.Future[None]:
        self._restoring = asyncio.ensure_future(self._restore(chunks, index))
        return self._restoring

    def on_freeze(self, meta: SnapshotMeta) -> None:
        thread = self._thread
        if thread is None:
            return
        task = asyncio.create_task(asyncio.to_thread(thread.write_snapshot, meta, self._machine.snapshot()))
        self._freezing.add(task)
        task.add_done_callback(self._freezing.discard)

    def on_status(self, status: Status) -> None:
        before = self._status
        self._changing = status.changing
        self._status = msgspec.structs.replace(
            before,
            leader=status.leader,
            term=status.term,
            voters=status.voters,
            has_quorum=status.has_quorum,
            ready=status.ready,
            missing=status.missing,
            replayed=status.replayed,
            succession=status.succession,
            diverged=status.diverged,
        )
        for node in set(status.diverged) - set(before.diverged):
            log.error("node has another log than this one", node=node, hint="run `ariacluster status`")
        self._notify_if_changed(before)

    def on_failure(self, error: BaseException) -> None:
        log.critical("raft stopped", reason=str(error), exc_info=None if isinstance(error, AriaClusterError) else error)
        self._fail_pending()
        self._on_failure(str(error) or repr(error))

    # Internals.

    def _notify_if_changed(self, before: ConsensusStatus) -> None:
        status = self._status
        if status.leader is None:
            self._has_leader.clear()
        else:
            self._has_leader.set()
        self._moved.set()
        if any(getattr(before, name) != getattr(status, name) for name in ("leader", "term", "voters", "ready")):
            log.debug("raft changed", leader=status.leader, term=status.term, voters=status.voters)
            for callback in self._callbacks:
                try:
                    callback()
                except Exception:
                    log.exception("raft change callback failed")

    def _fail_pending(self) -> None:
        """Mark this node as leaderless, and end all pending requests with an unknown outcome."""
        before = self._status
        self._status = msgspec.structs.replace(before, leader=None, has_quorum=False, ready=False)
        self._notify_if_changed(before)
        for future in self._waiting:
            if not future.done():
                future.set_result((Outcome.UNKNOWN, None))
        self._has_leader.set()  # wake callers that wait for a leader

    async def _restore(self, chunks: Any, index: int) -> None:
        try:
            install = await asyncio.to_thread(self._machine.load, chunks)
            install()
        except Exception as error:
            self._inbox.close()  # later entries must not be applied to the wrong state
            self.on_failure(error)
            return
        log.info("snapshot restored", index=index)
        self._status = msgspec.structs.replace(self._status, applied=index)

    async def _leader_known(self, deadline: float) -> RaftThread:
        """Wait until a leader is known, and return the Raft thread. Raises `NoLeader` at the deadline (event loop time)."""
        if not self._has_leader.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await self._has_leader.wait()
        if self._thread is None or self._status.leader is None:
            raise NoLeader("cluster.no_leader")
        return self._thread

    async def _pause(self, deadline: float, sentence: str) -> None:
        """Sleep briefly before a request is repeated. Raises `NoLeader` with this message if the deadline would pass."""
        if self._loop.time() + POLL_INTERVAL_S >= deadline:
            raise NoLeader(sentence)
        await asyncio.sleep(POLL_INTERVAL_S)

    async def _request(self, ask: Callable[[asyncio.Future[Answer]], None], deadline: float) -> Answer:
        """Send a request to the core with `ask`, and wait for its result. Raises `UnknownOutcome` at the deadline.

        The result is queued behind the request's log entry, so it arrives only after the entry was applied.
        """
        future: asyncio.Future[Answer] = self._loop.create_future()
        self._waiting.add(future)
        try:
            ask(future)
            async with asyncio.timeout_at(deadline):
                return await future
        except TimeoutError:
            raise UnknownOutcome("cluster.unknown_outcome") from None
        finally:
            self._waiting.discard(future)

    async def _change(self, to: Callable[[frozenset[str]], Collection[str]], timeout: float) -> None:
        """Change the voters to what `to` returns for the current voters, and wait until that is committed."""
        deadline = self._loop.time() + timeout
        if not self._status.is_leader or self._thread is None:
            raise NoLeader("raft.not_leader")
        before = frozenset(self._status.voters)
        after = to(before)
        if after != before:
            outcome, error = await self._request(partial(self._thread.change, after), deadline)
            if outcome is Outcome.REFUSED and error is not None:
                raise error
            if outcome is Outcome.DISK_FULL:
                raise Unavailable("raft.disk_full")
            if outcome in (Outcome.NOT_TAKEN, Outcome.FULL):
                raise NoLeader("raft.not_leader")
            if outcome is not Outcome.DONE:
                raise UnknownOutcome("raft.leader_changed")
        while self._changing or frozenset(self._status.voters) != after:
            self._moved.clear()
            try:
                async with asyncio.timeout_at(deadline):
                    await self._moved.wait()
            except TimeoutError:
                raise UnknownOutcome("cluster.unknown_outcome") from None

    async def _transfer_before_stop(self) -> None:
        """Transfer the leadership, so that the others need not wait for an election timeout."""
        deadline = self._loop.time() + TRANSFER_TIMEOUT_S
        while self._status.is_leader and self._thread is not None and self._loop.time() < deadline:
            if not any(other.connected and other.node in self._status.voters for other in self.followers()):
                return  # No other voter is connected, probably because all nodes are stopping.
            self._thread.transfer()
            await asyncio.sleep(POLL_INTERVAL_S)
