"""A simulated machine: disk, clock, address, and the node's process."""

import errno
from typing import TYPE_CHECKING

from ariacluster_node.raft.transport.messages import Message

from .disk import TimedDisk
from .process import Process

if TYPE_CHECKING:
    from .world import World


class Machine:
    """`name` is the node id. A machine with a new disk counts as a different machine."""

    def __init__(self, world: World, name: str, number: int, bootstrap: tuple[str, ...]) -> None:
        self.world = world
        self.name = name
        self.bootstrap = bootstrap
        self.port = 7000 + number
        self.host = f"10.0.{number}.1"
        self.disk = TimedDisk(world.rng, world.spend)
        self.known: dict[str, str] = {}
        """Persisted peer addresses."""
        self.process: Process | None = None
        self.on = True
        self.paused = False
        self.gone = False
        """The disk is lost, so the machine never returns."""
        self.disk_fails = False
        self.clean_kill = True
        """The last process did not die during a disk operation."""
        self.loses_power = False
        """The next kill during a disk operation is a power cut."""
        self.repeats_replies = False
        """Replies that arrive now are delivered again when the node next campaigns or leads."""
        self.saved_replies: list[tuple[str, Message]] = []
        self.lives = 0
        self.configurations: list[tuple[str, ...]] = [bootstrap]
        """The voter sets last seen in its log."""
        self.disturbed_at = 0.0
        """The last time it was paused or had a slow disk."""
        self._moves = 0
        self._set_clock()

    def clock(self) -> float:
        """Return the machine's monotonic time, which drifts and has a random offset after each boot."""
        return self._offset + self._rate * self.world.time()

    def in_world_time(self, clock: float) -> float:
        """Convert this machine's time to simulation time."""
        return (clock - self._offset) / self._rate

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    def _set_clock(self) -> None:
        rng, world = self.world.rng, self.world
        self._rate = 1 + world.profile.drift * (2 * rng.random() - 1)
        at_boot = rng.choice((0.05, 1000 * rng.random(), 1e6 * rng.random()))
        self._offset = at_boot - self._rate * world.timeline.now

    # Lifecycle.

    def start(self) -> None:
        """Boot if it is off, and start the node."""
        if self.process is not None or self.gone:
            return
        if not self.on:
            self.on = True
            self.disk.cut_power()
            self._set_clock()
            self._move_sometimes(0.2)
        else:
            self.disk.restart()
            self._move_sometimes(0.05)
        self.lives += 1
        self.repair_disk()
        self.loses_power = self.paused = False
        self.process = Process(self)
        self.world.note("start", self.name, self.lives)
        self.world.announce(self)
        self.process.start()

    def kill(self) -> None:
        """Kill the process between two disk operations."""
        self.disk.kill()

    def died(self) -> None:
        """Handle a kill during a disk operation, with a power cut if `loses_power` is set."""
        self.clean_kill = False
        self.world.count("kills in a write" if not self.loses_power else "power cuts in a write")
        self._end(power=self.loses_power)
        self.world.restart_later(self)

    def kill_now(self) -> None:
        if self.process is not None:
            self.world.count("kills")
            self.clean_kill = True
            self.disk.kill()
            self._end(power=False)

    def cut_power(self) -> None:
        if self.on:
            self.world.count("power cuts")
            self.clean_kill = True
            self.disk.kill()
            self._end(power=True)

    def stop(self) -> None:
        """Stop gracefully."""
        if self.process is not None and self.process.is_open and not self.paused:
            process = self.process
            process.run(process.stop)
            if self.process is process:  # not killed while writing
                self.clean_kill = True
                self._end(power=False)

    def _end(self, *, power: bool) -> None:
        self.world.note("power cut" if power else "killed", self.name)
        if power:
            self.on = False
        process, self.process = self.process, None
        self.paused = False
        if process is not None:
            if process.is_open:
                self.known |= process.links.addresses
                self.configurations = [known.voters for known in process.core._configurations._known]
            process.ended()
            self.world.checks.ended(process)
            self.world.network.hang_up(process, silently=power)

    def break_disk(self) -> None:
        """Make writes fail, as on a full or broken disk."""
        self.disk_fails = True
        self.disk.fail_with(OSError(errno.ENOSPC if self.disk.operations % 3 else errno.EIO, "The disk fails"))

    def repair_disk(self) -> None:
        self.disk_fails = False
        self.disk.fail_with(None)

    def replace_disk(self) -> None:
        """Retire this node permanently."""
        self.cut_power()
        self.gone = True

    # Other events.

    def pause(self) -> None:
        self.paused = self.process is not None

    def resume(self) -> None:
        if self.paused:
            self.paused = False
            self.disturbed_at = self.world.timeline.now
            if self.process is not None:
                self.process.drain()

    def late(self, peer: str, message: Message) -> None:
        """Deliver a delayed message, possibly from before a restart."""
        process = self.process
        if process is not None and process.is_open:
            process.do(lambda: process.core.receive(peer, [message]))

    def release(self, kind: type) -> None:
        """Redeliver saved replies: votes at the start of a candidacy, others at the start of a leadership."""
        due = [(peer, message) for peer, message in self.saved_replies if isinstance(message, kind)]
        self.saved_replies = [(peer, message) for peer, message in self.saved_replies if not isinstance(message, kind)]
        for peer, message in due:
            self.world.timeline.after(0.02 * self.world.rng.random() ** 2, self.late, peer, message)

    def _move_sometimes(self, probability: float) -> None:
        if self.world.rng.random() < probability * self.world.profile.moves:
            self.move()

    def move(self) -> None:
        """Change the address. Other machines must discover it."""
        self._moves += 1
        network = self.host.rsplit(".", 1)[0]
        self.host = f"{network}.{self._moves + 1}"
        self.world.network.void(self.name)
        self.world.announce(self)
        self.world.note("moved", self.name, self.address)
