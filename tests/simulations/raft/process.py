"""One run of a node: the real core, log, snapshots and connections, wired as in the Raft thread but without a thread.

All input goes through `run`. While the process is paused or in a slow sync, input queues up and is handled afterward.
"""

import collections
import traceback
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import pysyncobj.syncobj

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.raft.core import Core
from ariacluster_node.raft.core_interfaces import Outcome, Status
from ariacluster_node.raft.store.disk import DiskFailed
from ariacluster_node.raft.store.snapshots import SnapshotMeta, Snapshots
from ariacluster_node.raft.store.wal import Wal, Write
from ariacluster_node.raft.transport.connection_pool import PeerConnections
from ariacluster_node.raft.transport.messages import (
    AppendEntriesReply,
    ForwardProposal,
    Inconsistent,
    Message,
    RequestVoteReply,
)
from tests.support.raft.power import Killed

from .checks import Violation
from .ledger import Ledger
from .network import Wire
from .timeline import Call

if TYPE_CHECKING:
    from .machine import Machine
    from .tokens import Token

LINKS_TICK_S = 0.1
BUSY_S = 0.1
"""A process that waits longer for its disk counts as busy."""

HANDED_S = 0.005
"""The maximum start delay of the writer thread."""

SOON_S = 0.00005
"""The delay from an input to its turn. Inputs within it share the turn."""


class _Watched:
    """Wraps the core's connections and checks that messages only claim persisted state.

    Replies to a former leader are exempt: they may have been true before a later leader truncated the log.
    """

    def __init__(self, process: Process) -> None:
        self._process = process
        self._links = process.links
        self._acked = 0

    def send(self, node: str, message: Message) -> bool:
        if (
            isinstance(message, AppendEntriesReply)
            and message.ok
            and message.term == self._process.core._SyncObj__raftCurrentTerm
        ):
            self._acked = max(self._acked, message.index)
        return self._links.send(node, message)

    def flush(self) -> None:
        if self._acked:
            self._process.world.checks.acked(self._process, self._acked)
            self._acked = 0
        self._links.flush()

    def congested(self, node: str) -> bool:
        return self._links.congested(node)

    def want(self, nodes: Collection[str] | None, *, with_spares: bool = False) -> None:
        self._links.want(nodes, with_spares=with_spares)


class Process:
    """Implement `host.Host`."""

    core: Core
    links: PeerConnections
    wal: Wal
    snapshots: Snapshots

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.world = machine.world
        self.alive = True
        self.is_open = False
        """The node has read its disk and is running."""
        self.ledger = Ledger()
        self.status = Status()
        self.busy_until = 0.0
        self._disk_failed = False
        """A write has failed and the core doesn't know yet."""
        self.tokens: dict[Token, None] = {}
        """Pending requests."""
        self._backlog: collections.deque[tuple[Call, tuple[Any, ...]]] = collections.deque()
        self._armed = False
        self._links_due = 0.0
        self._turns = 0

    # Running.

    def run(self, call: Call, *arguments: Any) -> None:
        """Run the call as soon as possible, unless the process dies first."""
        if not self.alive:
            return
        if self._backlog or self.machine.paused or self.world.timeline.now < self.busy_until:
            self._backlog.append((call, arguments))
        else:
            self._enter(call, arguments)

    def do(self, call: Callable[..., object], *arguments: Any) -> None:
        """Like `run`, followed by a turn, as for a request from another thread."""
        self.run(self._and_arm, call, *arguments)

    def drain(self) -> None:
        """Handle the queued input."""
        backlog = self._backlog
        while backlog and self.alive and not self.machine.paused and self.world.timeline.now >= self.busy_until:
            self._enter(*backlog.popleft())

    def _enter(self, call: Call, arguments: tuple[Any, ...]) -> None:
        world = self.world
        pysyncobj.syncobj.monotonicTime = self.machine.clock
        try:
            call(*arguments)
            if self.is_open:
                world.checks.after(self)
        except Killed:
            self.machine.died()
        except Violation:
            raise
        except DiskFailed as error:
            if not self.machine.disk_fails and not self._disk_failed:
                world.checks.broken(f"{self.machine.name}: {error}")
            world.note("disk failed", self.machine.name)
            self.machine.kill()
            self.machine.died()
        except Exception as error:
            if isinstance(error, OSError) and self.machine.disk_fails:
                self.machine.kill()
                self.machine.died()
            else:
                world.checks.broken(f"{self.machine.name} raised {error!r}\n{traceback.format_exc()}")
        if world.spent:
            self.busy_until = world.timeline.now + world.spent
            if world.spent > BUSY_S:
                self.machine.disturbed_at = self.busy_until
            world.spent = 0.0
            world.timeline.at(self.busy_until, self.drain)

    def _and_arm(self, call: Call, *arguments: Any) -> None:
        call(*arguments)
        self._arm()

    def _arm(self) -> None:
        if not self._armed:
            self._armed = True
            self.world.timeline.at(self.world.time() + SOON_S, self.run, self._turn)

    def _turn(self) -> None:
        self._armed = False
        now = self.machine.clock()
        if now >= self._links_due:
            self._links_due = now + LINKS_TICK_S
            self.links.tick()
        if self.core.tick():
            self._arm()
        self._turns += 1
        self.world.timeline.after(self.core.pause() * (1 + 0.05 * self.world.rng.random()), self._timer, self._turns)

    def _timer(self, set_in_turn: int) -> None:
        """Wake up like the Raft thread, whose every turn replaces its timer."""
        if self.alive and set_in_turn == self._turns and not self._armed:
            self._armed = True
            self.run(self._turn)

    # Lifecycle.

    def start(self) -> None:
        self.run(self._open)
        self._timer(0)

    def _open(self) -> None:
        machine, world = self.machine, self.world
        self.snapshots = Snapshots(machine.disk)
        latest = self.snapshots.latest
        self.wal = Wal(machine.disk, base=(latest.index, latest.term) if latest else None, entropy=world.rng.randbytes)
        self.links = PeerConnections(
            machine.name,
            cluster_id="simulated",
            port=machine.port,
            wire=Wire(world.network, self),
            clock=machine.clock,
            entropy=world.rng.randbytes,
            on_connected=lambda peer: self._on_connected(peer),
            on_disconnected=lambda peer: self._on_disconnected(peer),
            on_messages=self._on_messages,
        )
        self.links.summarize_log = lambda: self.core.summarize_log()
        for node, address in machine.known.items():
            self.links.set_address(node, address)
        self.core = Core(
            machine.name,
            bootstrap=machine.bootstrap,
            wal=self.wal,
            snapshots=self.snapshots,
            links=_Watched(self),
            host=self,
            random=world.rng.random,
            timing=world.profile.timing,
            compact_entries=world.compact_entries,
            keep_entries=world.keep_entries,
        )
        self.is_open = True
        world.checks.opened(self)
        self._arm()

    def stop(self) -> None:
        """Stop gracefully. Pending requests get no outcome."""
        self.links.close()
        self.core.close()

    def ended(self) -> None:
        """Mark the process as dead."""
        self.alive = False
        self._backlog.clear()
        for token in list(self.tokens):
            token.abandoned()

    # Between links and core.

    def _on_connected(self, peer: str) -> None:
        self.world.note("linked", self.machine.name, peer)
        self.core.connected(peer, self.links.log_of(peer))
        if self.core._diverged:
            self.world.checks.broken(f"{self.machine.name} believes that {peer} has committed other entries")
        self._arm()

    def _on_disconnected(self, peer: str) -> None:
        self.world.note("unlinked", self.machine.name, peer)
        self.core.disconnected(peer)
        self._arm()

    def _on_messages(self, peer: str, messages: list[Message]) -> None:
        if self.world.verbose > 1:
            for message in messages:
                self.world.log_event("heard", self.machine.name, peer, message)
        if self.world.jumbling:
            messages = self._jumbled(peer, messages)
        try:
            if not self.core.receive(peer, messages) and self.world.seed % 2 == 0:
                return  # both must be safe: on a real node, another input may cause the tick
        except Inconsistent as error:  # no simulated node is malicious, so this is a bug
            self.world.checks.broken(f"{self.machine.name} received an inconsistent message from {peer}: {error}")
        self._arm()

    def _jumbled(self, peer: str, messages: list[Message]) -> list[Message]:
        """Lose, delay or duplicate some messages. Raft needs neither order nor delivery.

        A late message may reach the machine's next process. `ForwardProposal` is never duplicated, because the core
        doesn't deduplicate it.
        """
        rng, now = self.world.rng, []
        for message in messages:
            fate, rate = rng.random(), self.world.jumbling
            if self.machine.repeats_replies and isinstance(message, AppendEntriesReply):
                self.machine.saved_replies.append((peer, message))
            if isinstance(message, RequestVoteReply) and message.granted and self.world.profile.late_s > 1:
                self.machine.saved_replies.append((peer, message))
            if isinstance(message, RequestVoteReply | AppendEntriesReply):
                rate = min(2 * rate, 1)
            if fate > rate:
                now.append(message)
            elif fate < rate / 3:
                continue
            else:
                if fate < 2 * rate / 3 and not isinstance(message, ForwardProposal):
                    now.append(message)
                delay_s = self.world.profile.late_s * rng.random() ** 3
                self.world.timeline.at(self.world.time() + delay_s, self.machine.late, peer, message)
        return now

    # Client requests.

    def submit(self, payload: bytes, token: Token) -> None:
        self.tokens[token] = None
        self.do(lambda: self.core.submit(payload, token))

    def read(self, token: Token) -> None:
        self.tokens[token] = None
        self.do(lambda: self.core.read(token))

    def change(self, voters: Collection[str], token: Token) -> None:
        self.tokens[token] = None
        self.do(lambda: self.core.change(tuple(voters), token))

    def transfer(self) -> None:
        self.do(lambda: self.core.transfer())

    def set_address(self, node: str, address: str) -> None:
        self.do(lambda: self.links.set_address(node, address))

    # Callbacks from the core.

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        for index, payload in entries:
            had_effect = self.ledger.apply(index, payload)
            self.world.checks.applied(self, index, payload, had_effect)

    def settle(self, token: Token, outcome: Outcome, text: AriaClusterError | None) -> None:
        if token not in self.tokens:
            self.world.checks.broken(f"{self.machine.name} settled {token} twice: {outcome}")
        else:
            del self.tokens[token]
            token.settled(outcome, text)

    def restore(self, meta: SnapshotMeta) -> None:
        if self.is_open:
            self.world.count("snapshots sent")
        self.ledger = Ledger.thawed(self.snapshots.chunks())
        self.world.checks.restored(self, meta.index)

    def write(self, write: Write) -> None:
        """Simulate the writer thread, which starts almost at once and takes as long as the disk."""
        rng = self.world.rng
        self.world.timeline.at(self.world.time() + HANDED_S * rng.random() ** 6, self._write, write)

    def _write(self, write: Write) -> None:
        world = self.world
        if not self.alive:
            return
        if self.machine.paused:
            world.timeline.after(0.05, self._write, write)
            return
        spent, world.spent = world.spent, 0.0
        try:
            write.run()
        except Killed:
            self.machine.died()
        else:
            self._disk_failed = write.error is not None
            world.timeline.at(world.time(), self.do, lambda: None)
        world.spent = spent

    def supports(self, payload: bytes) -> bool:
        return True

    def freeze(self, meta: SnapshotMeta) -> None:
        self._write_on(meta, self.snapshots.write(meta, self.ledger.frozen()))

    def changed(self, status: Status) -> None:
        if status.leads and not self.status.leads:
            self.machine.release(AppendEntriesReply)
        elif status.term > self.status.term and status.leader is None:
            self.machine.release(RequestVoteReply)
        self.status = status

    def _write_on(self, meta: SnapshotMeta, writing: Any) -> None:
        """Simulate the snapshot thread, one step at a time."""
        world = self.world
        if not self.alive:
            return
        if self.machine.paused:
            world.timeline.after(0.05, self._write_on, meta, writing)
            return
        spent, world.spent = world.spent, 0.0
        try:
            next(writing)
        except StopIteration:
            world.snapshots_written += 1
            world.timeline.at(world.time(), self.do, lambda: self.core.snapshot_written(meta))
        except Killed:
            self.machine.died()
        except OSError:
            self.do(lambda: self.core.snapshot_failed(meta))
        else:
            world.timeline.at(world.time() + 0.03 * world.rng.random() ** 2, partial(self._write_on, meta, writing))
        world.spent = spent
