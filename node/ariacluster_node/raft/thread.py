"""The Raft thread, and its callbacks on the event loop."""

import asyncio
import collections
import concurrent.futures
import os
import random
import socket
import sys
import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import msgspec
import structlog

from ariacluster.domain.errors import StartFailed
from ariacluster.protocol.allowed_networks import Admission
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.raft.compaction import COMPACT_ENTRIES
from ariacluster_node.raft.core import Core
from ariacluster_node.raft.core_interfaces import Outcome, Status
from ariacluster_node.raft.pysyncobj_patch import now
from ariacluster_node.raft.store.disk import Disk
from ariacluster_node.raft.store.snapshots import SnapshotMeta, Snapshots
from ariacluster_node.raft.store.wal import Wal, Write
from ariacluster_node.raft.timing import Timing
from ariacluster_node.raft.transport.connection_pool import PeerConnections
from ariacluster_node.raft.transport.messages import Message
from ariacluster_node.raft.transport.sockets import Sockets
from ariacluster_node.system import disk_reserve

log = structlog.get_logger()

SLICE_S = 0.005
"""Longest time for which Raft's callbacks may hold the event loop, so that replaying a long log does not starve the API."""

SWITCH_INTERVAL_S = 0.001
"""Seconds that a thread waits before it demands the GIL (`sys.setswitchinterval`).

TLS releases the GIL for each record of 16 KiB. With Python's default of 5 ms, a busy event loop could therefore delay a full
frame for almost an election timeout.
"""

Call = Callable[[], "asyncio.Future[Any] | None"]


class LoopBridge:
    """Run calls from any thread on the loop, in order. Exceptions are logged.

    If a call returns a future, later calls wait for it. If the future is cancelled, they never run.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._calls: collections.deque[Call] = collections.deque()
        self._armed = False
        """Whether a run of `_pump` is already scheduled on the event loop."""
        self._waits = False
        """Whether the queue is paused until the future of an earlier call is done."""
        self._closed = False

    def close(self) -> None:
        """Discard all pending and future calls. Call this on the loop."""
        self._closed = True
        self._calls.clear()

    def post(self, calls: Iterable[Call]) -> None:
        """Queue the calls. Thread-safe; never raises or blocks."""
        if self._closed:
            return
        self._calls.extend(calls)
        if not self._armed:
            self._armed = True
            try:
                self._loop.call_soon_threadsafe(self._pump)
            except RuntimeError:  # the loop is closed
                return

    def _pump(self) -> None:
        self._armed = False  # Reset this before reading the queue, so that a call that is added meanwhile isn't missed.
        until = self._loop.time() + SLICE_S
        while self._calls and not self._waits and not self._closed:
            try:
                pending = self._calls.popleft()()
            except Exception:
                log.exception("raft callback failed")
                continue
            if pending is not None:
                self._waits = True
                pending.add_done_callback(self._resume)
            elif self._loop.time() > until:
                self._armed = True
                self._loop.call_soon(self._pump)
                return

    def _resume(self, done: asyncio.Future[Any]) -> None:
        if done.cancelled():  # The node is stopping, so the later calls must not run.
            return
        if (error := done.exception()) is not None:
            log.error("raft callback failed", exc_info=error)
        self._waits = False
        self._pump()


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of the Raft thread."""

    me: str
    listen: socket.socket
    """The bound socket on which other members connect."""
    cluster_id: str
    tls: PeerTls
    """The certificates of this node and of the members. The caller keeps them current."""
    addresses: Mapping[str, str]
    """The last known Raft addresses (`host:port`) of the other members, by id."""
    bootstrap: bool
    """Whether to create a cluster with this node as its only voter, unless `folder` already has a log.

    Otherwise, the node is a learner until the log makes it a voter.
    """
    folder: Path
    """The folder with the log and the snapshots."""
    compact_entries: int = COMPACT_ENTRIES
    """The number of applied entries after which a snapshot is made."""
    timing: Timing = Timing()
    admission: Admission | None = None
    """Decides which IP addresses may connect."""
    peers: PeerAddresses | None = None
    """Decides which addresses this node may connect to."""
    data_folder: Path | None = None
    """The folder whose reserved space (`system/disk_reserve.py`) the log may use when the disk is full."""


class Listener(Protocol):
    """The callbacks of the Raft thread, which run in order on the event loop.

    If a callback returns a future, the later callbacks wait for it.
    """

    def on_entry(self, index: int, payload: bytes) -> None:
        """Apply the committed entry at `index`."""

    def on_settled(self, token: Any, outcome: Outcome, error: Any) -> None:
        """Take the result of the request that was made with `token`. `error` explains a refusal."""

    def on_restore(self, chunks: Any, index: int) -> asyncio.Future[None]:
        """Start replacing the state with the snapshot in `chunks`, which ends at entry `index`. Return a future for that."""

    def on_freeze(self, meta: SnapshotMeta) -> None:
        """Capture the state as applied so far, and have it written with `RaftThread.write_snapshot`."""

    def on_status(self, status: Status) -> None:
        """Take this node's new Raft status."""

    def on_failure(self, error: BaseException) -> None:
        """Handle the fatal error that has ended the Raft thread."""


def _nothing() -> None:
    """Do nothing. Passing this to `RaftThread.do` only causes a tick."""


class RaftThread:
    """Runs the Raft core in a thread with its own event loop, and serves as the core's `Host`."""

    def __init__(
        self, config: RaftConfig, inbox: LoopBridge, listener: Listener, supports: Callable[[bytes], bool]
    ) -> None:
        self._config = config
        self.supports = supports
        self._inbox = inbox
        self._listener = listener
        self._callbacks: list[Call] = []
        self._calls: collections.deque[Callable[[], None]] = collections.deque()
        self._armed = False
        """Whether a tick is already scheduled."""
        self._has_handled_event = False
        self._started: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._thread = threading.Thread(target=self._run, name="raft", daemon=True)
        self._writer = concurrent.futures.ThreadPoolExecutor(1, thread_name_prefix="raft-disk")

    # Called from the event loop.

    async def start(self) -> None:
        """Open the log and start Raft. Raises `StartFailed` or disk errors. Cleans up if it is cancelled."""
        sys.setswitchinterval(SWITCH_INTERVAL_S)
        self._thread.start()
        started = asyncio.wrap_future(self._started)
        try:
            await asyncio.shield(started)
        except asyncio.CancelledError:
            await asyncio.wait({started})  # The thread can't be stopped before it has started.
            if started.exception() is None:
                await self.stop()
            raise

    def do(self, call: Callable[[], None]) -> None:
        """Run `call` in the Raft thread, followed by a tick. Thread-safe; does nothing after the thread has ended."""
        self._calls.append(call)
        if not self._armed:
            self._armed = True
            try:
                self._loop.call_soon_threadsafe(self._tick)
            except RuntimeError:
                return

    def submit(self, payload: bytes, token: Any) -> None:
        """Propose `payload` for the log. `Listener.on_settled` gets the result with `token`."""
        self.do(lambda: self.core.submit(payload, token))

    def change(self, voters: Collection[str], token: Any) -> None:
        """On the leader: propose new voters. `Listener.on_settled` gets the result with `token`."""
        self.do(lambda: self.core.change(voters, token))

    def read(self, token: Any) -> None:
        """Ask for a linearizable read. `Listener.on_settled` gets `token` once the state is current, or if that fails."""
        self.do(lambda: self.core.read(token))

    def await_second_disk(self, index: int, token: Any) -> None:
        """Have `Listener.on_settled` get `token` once the entry at `index` is on two disks, or no other node can store it."""
        self.do(lambda: self.core.await_second_disk(index, token))

    def transfer(self, to: str | None = None) -> None:
        """On the leader: try once to hand the leadership to the voter `to`, or to the most up-to-date voter."""
        self.do(lambda: self.core.transfer(to))

    def expedite(self, nodes: Collection[str]) -> None:
        """On the leader: send these learners each entry at once for a while."""
        self.do(lambda: self.core.expedite(nodes))

    def erase_before(self, index: int) -> None:
        """Have the entries and snapshots before this applied entry erased from the disk soon."""
        self.do(lambda: self.core.erase_before(index))

    def set_address(self, node: str, address: str) -> None:
        """Set the address (`host:port`) at which `node` is dialed."""
        self.do(lambda: self.links.set_address(node, address))

    def write_snapshot(self, meta: SnapshotMeta, encode: Callable[[], Iterable[bytes]]) -> None:
        """Write a snapshot and notify the core. Runs in a worker thread, and stops early if the Raft thread ends."""
        try:
            for _ in self.snapshots.write(meta, encode()):
                if self._ended.done():
                    return
        except Exception as error:
            log.warning("snapshot failed", index=meta.index, error=repr(error))
            self.do(lambda: self.core.snapshot_failed(meta))
        else:
            log.info("snapshot made", index=meta.index)
            self.do(lambda: self.core.snapshot_written(meta))

    async def stop(self) -> None:
        """Close the connections and the log, and wait until the thread has ended. Idempotent."""
        self.do(self._end)
        await asyncio.to_thread(self._thread.join)

    # In the thread.

    def _run(self) -> None:
        try:
            # The transport waits for its sockets with `add_reader`, which the default loop of Windows lacks. There, this loop
            # takes at most 512 sockets. The pool has one for each member, and limits those of strangers.
            with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
                runner.run(self._main())
        except BaseException as error:
            if not self._started.done():
                self._started.set_exception(error)
            else:
                self._inbox.post([partial(self._listener.on_failure, error)])

    async def _main(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._ended: asyncio.Future[None] = self._loop.create_future()
        self._loop.set_exception_handler(self._unhandled)
        config = self._config
        try:
            data_folder = config.data_folder or config.folder
            disk_reserve.with_reserve(data_folder, partial(config.folder.mkdir, parents=True, exist_ok=True), keep=0)
            disk = Disk(config.folder, partial(disk_reserve.release, data_folder, keep=0))
            self.snapshots = Snapshots(disk)
            latest = self.snapshots.latest
            base = (latest.index, latest.term) if latest else None
            wal = Wal(disk, base=base, entropy=os.urandom)
            disk.make_room = partial(disk_reserve.release, data_folder)
        except OSError as error:
            raise StartFailed(
                f"The log in {config.folder} cannot be used: {error.strerror or error}. Repair that folder, or choose another "
                "with --data."
            ) from error
        sockets = Sockets(self._after_socket_event, config.tls, config.admission, config.peers)
        self.links = PeerConnections(
            config.me,
            cluster_id=config.cluster_id,
            port=config.listen.getsockname()[1],
            wire=sockets,
            clock=now,
            entropy=os.urandom,
            on_connected=lambda peer: self.core.connected(peer, self.links.log_of(peer)),
            on_disconnected=lambda peer: self.core.disconnected(peer),
            on_messages=self._receive,
            is_member=config.tls.is_member,
        )
        sockets.attach(self.links)
        for node, address in config.addresses.items():
            self.links.set_address(node, address)
        self.core = Core(
            config.me,
            bootstrap=(config.me,) if config.bootstrap else (),
            wal=wal,
            snapshots=self.snapshots,
            links=self.links,
            host=self,
            random=random.SystemRandom().random,
            timing=config.timing,
            compact_entries=config.compact_entries,
            keep_entries=config.compact_entries // 4,
        )
        self.links.summarize_log = self.core.summarize_log
        self._timer = self._loop.call_later(config.timing.tick_s, self._tick)
        await sockets.start(config.listen)
        try:
            self._tick()
            self._started.set_result(None)
            await self._ended
        finally:
            self._timer.cancel()
            self._inbox.post(self._callbacks)
            self.links.close()
            await sockets.close()
            self.core.close()
            self._writer.shutdown()

    def _receive(self, peer: str, messages: list[Message]) -> None:
        self._has_handled_event = True
        if self.core.receive(peer, messages):
            self._arm()

    def _after_socket_event(self) -> None:
        """Schedule a tick after an event on a socket, unless `_receive` has already decided whether one is needed."""
        if not self._has_handled_event:
            self._arm()
        self._has_handled_event = False

    def _arm(self) -> None:
        """Schedule a tick after the inputs that have already arrived."""
        if not self._armed:
            self._armed = True
            self._loop.call_soon(self._tick)

    def _tick(self) -> None:
        self._armed = False  # Reset this before reading the queue, so that a call that is added meanwhile isn't missed.
        if self._ended.done():
            return
        try:
            while self._calls:
                self._calls.popleft()()
            self.links.tick()
            again = self.core.tick()
        except Exception as error:
            self._fail(error)
            return
        if self._callbacks:
            events, self._callbacks = self._callbacks, []
            self._inbox.post(events)
        self._timer.cancel()
        self._timer = self._loop.call_later(self.core.pause(), self._tick)
        if again:
            self._arm()

    def _unhandled(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        self._fail(context.get("exception") or RuntimeError(context["message"]))

    def _fail(self, error: BaseException) -> None:
        if not self._ended.done():
            self._ended.set_exception(error)

    def _end(self) -> None:
        if not self._ended.done():
            self._ended.set_result(None)

    # Callbacks of the core.

    def write(self, write: Write) -> None:
        """Hand a write of the log to the writer thread."""
        self._writer.submit(self._write, write)

    def _write(self, write: Write) -> None:
        """Run a write in the writer thread; a disk that is busy with downloads may need a second."""
        try:
            write.run()
        except BaseException as error:
            self.do(partial(self._fail, error))
        else:
            self.do(_nothing)

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        """Queue a call of `Listener.on_entry` for each committed entry."""
        self._callbacks.extend(partial(self._listener.on_entry, index, payload) for index, payload in entries)

    def settle(self, token: Any, outcome: Outcome, error: Any) -> None:
        """Queue the result of a request for `Listener.on_settled`."""
        self._callbacks.append(partial(self._listener.on_settled, token, outcome, error))

    def restore(self, meta: SnapshotMeta) -> None:
        """Open the latest snapshot, and queue it for `Listener.on_restore`."""
        self._callbacks.append(partial(self._listener.on_restore, self.snapshots.chunks(), meta.index))

    def freeze(self, meta: SnapshotMeta) -> None:
        """Queue the core's request for a snapshot for `Listener.on_freeze`."""
        self._callbacks.append(partial(self._listener.on_freeze, meta))

    def changed(self, status: Status) -> None:
        """Queue this node's new status for `Listener.on_status`."""
        self._callbacks.append(partial(self._listener.on_status, status))
