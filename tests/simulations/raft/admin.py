"""A simulated administrator who adds machines, changes voters and transfers leadership, sometimes with invalid requests."""

from typing import TYPE_CHECKING

from ariacluster_node.raft.core_interfaces import Outcome

from .process import Process
from .tokens import Token

if TYPE_CHECKING:
    from .world import World


class Admin:
    """Sends requests to an apparent leader, and sometimes to another node."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.is_busy = False

    def begin(self) -> None:
        self.is_busy = True
        if self._world.profile.membership_per_s:
            self._later()

    def _later(self) -> None:
        world = self._world
        world.timeline.after(world.rng.expovariate(world.profile.membership_per_s), self._act)

    def _act(self) -> None:
        if self.is_busy:
            process = self._pick_node()
            if process is not None:
                self._change_something(process)
            self._later()

    def _pick_node(self) -> Process | None:
        there = [p for m in self._world.machines.values() if (p := m.process) is not None and p.is_open]
        leaders = [process for process in there if process.status.leads]
        rng = self._world.rng
        if leaders and rng.random() < 0.9:
            return rng.choice(leaders)
        return rng.choice(there) if there else None

    def _change_something(self, process: Process) -> None:
        world, rng = self._world, self._world.rng
        voters = process.core._configurations.latest.voters
        others = [name for name, machine in world.machines.items() if name not in voters and not machine.gone]
        fate = rng.random()
        wanted = 3 if fate < 0.7 else rng.choice((1, 2, 4, 5))
        gone = [name for name in voters if world.machines[name].gone]
        if gone and rng.random() < 0.5:
            self._ask(process, set(voters) - {gone[0]})
        elif others and len(voters) <= wanted:
            self._ask(process, {*voters, rng.choice(others)})
        elif len(voters) > 1:
            self._ask(process, set(voters) - {rng.choice(voters)})
        if rng.random() < 0.2:  # two changes, concurrent or consecutive
            other = set(voters) ^ {rng.choice([*voters, *others])}
            if other:
                self._ask(process if rng.random() < 0.7 else self._pick_node() or process, other)
        if rng.random() < 0.05 and len(others) > 1:
            self._ask(process, {*voters, *others[:2]})

    def _ask(self, process: Process, voters: set[str]) -> None:
        world = self._world
        world.note("change asked", process.machine.name, sorted(voters))

        def done(outcome: Outcome | None) -> None:
            world.note("change", process.machine.name, sorted(voters), outcome)

        process.change(sorted(voters), Token("change", world.timeline.now, done))

    def grow(self) -> None:
        """Add nodes to the first one until the cluster has the desired number of voters."""
        world = self._world
        leaders = [p for m in world.machines.values() if (p := m.process) is not None and p.status.leads]
        if len(world.checks.voters) < world.profile.voters and self.is_busy:
            if leaders:
                voters = leaders[0].core._configurations.latest.voters
                others = [m.name for m in world.machines.values() if m.name not in voters and not m.gone]
                if others and len(voters) < world.profile.voters:
                    self._ask(leaders[0], {*voters, others[0]})
            world.timeline.after(0.15, self.grow)
