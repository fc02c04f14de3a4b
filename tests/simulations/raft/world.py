"""The simulated world: machines, a network, a clock, and one random generator. A schedule is one run of it.

Phases of faults come first. Then everything is healed, and the cluster must converge within a time limit.
"""

import collections
import random
import zlib
from collections.abc import Callable
from typing import Any

import msgspec

from . import sizes
from .admin import Admin
from .checks import Checks
from .clients import Clients
from .faults import Faults, survives_without
from .machine import Machine
from .network import Network
from .profiles import Profile
from .timeline import Timeline
from .verdict import Verdict

MAX_VERDICT_S = 25.0
"""The time limit for convergence after healing."""


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a schedule. `trace` covers all events, so it is equal only for identical runs."""

    seed: int
    profile: str
    trace: int
    events: int
    world_s: float
    counts: dict[str, int]
    violation: str | None = None


class World:
    """See `run`."""

    def __init__(
        self, seed: int, profile: Profile, *, log_event: Callable[[str], None] | None = None, verbose: int = 0
    ) -> None:
        """With `verbose`, `log_event` receives all notable events, and at level 2 every message."""
        self.seed = seed
        self.profile = profile
        self.verbose = verbose
        self._log_event = log_event
        self.rng = rng = random.Random(seed)
        self.timeline = Timeline()
        self.spent = 0.0
        """The time that the current process has waited for its disk in this turn."""
        self.counts: collections.Counter[str] = collections.Counter()
        self.snapshots_written = 0
        self.era = 0
        """The number of times that the world was healed."""
        self.latency_s = 0.0002 + 0.003 * rng.random() ** 2
        self.compact_entries = rng.randint(*profile.compact_entries)
        self.keep_entries = rng.randint(*profile.keep_entries)
        self.jumbling = profile.jumbled
        sizes.roll(rng)
        self._disk_s = rng.choice((0.0002, 0.002, 0.01)) if rng.random() < profile.slow_disks else 0.0
        self._restarts_s = rng.choice(profile.restarts_s)
        self._digest = 0
        self.is_healed = False
        self._spares = profile.spares
        self.checks = Checks(self)
        self.network = Network(self)
        self.machines: dict[str, Machine] = {}
        self._addresses: dict[str, Machine] = {}
        self.clients = Clients(self)
        self.admin = Admin(self)
        self.faults = Faults(self)

    # Time, randomness and logging.

    def time(self) -> float:
        """The time of the current process, including its disk waits in this event."""
        return self.timeline.now + self.spent

    def spend(self, seconds: float) -> None:
        self.spent += seconds

    def count(self, what: str) -> None:
        self.counts[what] += 1

    def note(self, what: str, *more: Any) -> None:
        """Log an event and add it to the trace."""
        self._digest = zlib.crc32(f"{what} {more}".encode(), self._digest)
        self.log_event(what, *more)

    def log_event(self, what: str, *more: Any) -> None:
        """Log an event without adding it to the trace."""
        if self._log_event is not None and self.verbose:
            self._log_event(f"{self.timeline.now:.6f} {what} {' '.join(map(str, more))}")

    @property
    def trace(self) -> int:
        return zlib.crc32(repr((self.rng.getstate(), self.timeline.events, self.timeline.now)).encode(), self._digest)

    # The machines.

    def _add_machine(self, bootstrap: tuple[str, ...]) -> Machine:
        number = len(self.machines) + 1
        name = f"n{number}"
        machine = self.machines[name] = Machine(self, name, number, bootstrap)
        machine.disk.sync_s = self._disk_s
        return machine

    def at_address(self, address: str) -> Machine | None:
        machine = self._addresses.get(address)
        return machine if machine is not None and machine.address == address else None

    def announce(self, machine: Machine) -> None:
        """Simulate discovery: exchange addresses with the others after a random delay."""
        self._addresses[machine.address] = machine
        for other in self.machines.values():
            if other is not machine:
                self.timeline.after(0.02 + 3 * self.rng.random() ** 3, self._discover, other, machine)
                self.timeline.after(0.02 + 3 * self.rng.random() ** 3, self._discover, machine, other)

    def _discover(self, machine: Machine, other: Machine) -> None:
        if machine.process is not None and machine.process.is_open and other.process is not None:
            machine.process.set_address(other.name, other.address)

    def restart_later(self, machine: Machine) -> None:
        delay_s = self.rng.expovariate(1 / self._restarts_s) if not self.is_healed else 0.05
        self.timeline.after(delay_s, machine.start)

    def replace(self, machine: Machine) -> None:
        """Replace the machine with a new one, if the cluster can survive the loss of its disk."""
        gone = {name for name, other in self.machines.items() if other.gone}
        if self._spares and survives_without(machine.name, gone, self.configurations()):
            self._spares -= 1
            self.count("lost disks")
            self.note("disk lost", machine.name)
            machine.replace_disk()
            self.timeline.after(self.rng.random(), self._add_machine(()).start)

    def configurations(self) -> list[tuple[str, ...]]:
        """Return all voter sets that may still be in a log."""
        found: list[tuple[str, ...]] = []
        for machine in self.machines.values():
            process = machine.process
            if process is not None and process.is_open:
                found += [known.voters for known in process.core._configurations._known]
            elif not machine.gone:
                found += machine.configurations
        return found

    def calm_since(self, machine: Machine, seconds: float) -> bool:
        """Return whether the machine has run undisturbed for that time."""
        return not machine.paused and machine.disturbed_at < self.timeline.now - seconds

    # One schedule.

    def run(self) -> None:
        """Raises `Violation`."""
        profile, rng = self.profile, self.rng
        names = tuple(f"n{number + 1}" for number in range(profile.voters))
        for name in names:
            alone = name == "n1" and profile.founder_alone
            self._add_machine((name,) if alone else () if profile.founder_alone else names)
        for _ in range(profile.learners):
            self._add_machine(())
        for machine in list(self.machines.values()):
            self.timeline.after(0.2 * rng.random(), machine.start)
        self.clients.begin()
        self.admin.begin()
        if profile.founder_alone:
            self.timeline.after(0.5, self.admin.grow)
        self.timeline.run_until(1.5 * rng.random())
        if profile.steady:
            self._settle_down()
        for _ in range(rng.randint(*profile.phases)):
            self.faults.begin_phase()
            low, high = profile.phase_s
            self.timeline.run_until(self.timeline.now + low + (high - low) * rng.random())
        self._heal()
        Verdict(self).reach(self.timeline.now + MAX_VERDICT_S)

    def _settle_down(self) -> None:
        """Wait for a leader that all nodes follow. It must not change afterward."""
        self.timeline.run_until(6.0)
        if len(Verdict(self).leaders()) != 1:
            self.checks.broken("no leader, although there was no fault")
        self.faults.choose_victim()

    def _heal(self) -> None:
        """End all faults."""
        self.note("healed")
        self.is_healed = True
        self.era += 1
        self.faults.end()
        self.clients.finish()
        self.admin.is_busy = False
        self.jumbling = 0.0
        self.network.heal_all()
        for machine in self.machines.values():
            machine.repair_disk()
            machine.repeats_replies = False
            machine.saved_replies.clear()
            machine.disk.kill_at(0)
            machine.disk.kill_at_sync(0)
            machine.disk.sync_s = 0.0
            machine.resume()
            machine.start()
            self.announce(machine)
