"""Random rounds: downloads of mixed sizes on five machines, with faults at any time. The seed determines the round."""

from collections.abc import Callable

from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import ClusterSettings, Strategy
from ariacluster.domain.task import FINAL, Task, TaskState
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster_node.state.commands import (
    Cancel,
    Command,
    Drain,
    Pause,
    Relink,
    Remove,
    Resume,
    Retry,
    SetNodeLimits,
    Undrain,
    Unregister,
)
from tests.support.seeds import repeated_by

from .checks import Asked, judge
from .faults import fill, flap
from .machine import Machine
from .world import MIN_FREE, STORMY, TICK_MS, FaultRates, Fleet

NODES = "abcde"

DOWNLOADS = 40

FAULTS_EVERY_S = 1.0
"""The average interval while downloads are unfinished."""

SETTLES_S = 3_600.0
"""Simulated seconds after which a round counts as stuck. It covers several of the longest retry delays."""

LIMITED = "small.example:80"
"""An origin that allows few concurrent downloads and has a limit in the settings."""

LIMIT = 12


class Round:
    """One round. `play` raises `Broken` on a violation."""

    def __init__(
        self, seed: int, downloads: int, *, faults_every: float = FAULTS_EVERY_S, timeout_s: float = SETTLES_S
    ) -> None:
        members = [
            Member(
                id=id,
                name=id,
                address="192.0.2.1",
                port=8000,
                raft_address="192.0.2.1:8002",
                slots=3,
                own_tags={"rack": "one" if id in "abc" else "two"},
            )
            for id in NODES
        ]
        disk = MIN_FREE + (downloads * 18_000_000 if seed % 3 == 0 else 50_000_000_000)  # tight, or large
        strategy = list(Strategy)[seed % len(Strategy)]
        policy = ClusterSettings(strategy=strategy, min_free=MIN_FREE, origin_limits={LIMITED: LIMIT})
        self.fleet = Fleet(seed, members, fault_rates=STORMY, policy=policy, disk=disk)
        self.asked: Asked = {}
        self._jitter = self.fleet.rng
        self._downloads = downloads
        self._words = downloads // 4  # user actions; more would hide stuck tasks
        self._every = faults_every
        self._timeout_s = timeout_s
        self._dead = ""
        self.struck = 0

    def play(self) -> Fleet:
        options = "--seed", self.fleet.seed, "--downloads", self._downloads, "--faults-every", self._every
        with repeated_by("cluster", *options):
            return self._play()

    def _play(self) -> Fleet:
        fleet = self.fleet
        ids = [f"{number:016x}" for number in range(1, self._downloads + 1)]
        waiting = list(reversed(ids))
        deadline = fleet.now + int(1000 * (120 + 4 * self._downloads))
        while (waiting or fleet.busy) and fleet.now < deadline:
            for _ in range(min(len(waiting), self._jitter.randrange(0, 8))):
                self._submit(waiting.pop())
            if self._jitter.random() < TICK_MS / 1000 / self._every:
                self._strike()
            fleet.tick()
        self._calm()
        if not fleet.settle(self._timeout_s):
            stuck = next(fleet.unfinished(), None)
            raise fleet.broken("the cluster does not settle", stuck.id if stuck else None)
        judge(fleet, self.asked)
        return fleet

    def _submit(self, task_id: str) -> None:
        rng = self._jitter
        able = [m.id for m in self.fleet.machines.values() if m.up and not m.isolated]
        if not able or self.fleet.leader is None:
            self.fleet.later(1_000, lambda: self._submit(task_id))
            return
        host = rng.choice(("one.example", "two.example", "two.example", "small.example", "plain.example"))
        tags = {"rack": rng.choice(("one", "two"))} if rng.random() < 0.2 else {}
        spec = TaskSpec(
            urls=(f"http://{host}/{task_id}",),
            priority=rng.choice(list(Priority)),
            tags=tags,
            prefer_tags={"rack": "two"} if rng.random() < 0.2 else {},
            node=rng.choice(NODES) if not tags and rng.random() < 0.1 else None,
            max_attempts=8,
        )
        size = int(10 ** rng.uniform(4.5, 8.7))
        self.fleet.submit(task_id, spec, size, via=rng.choice(able))
        self.fleet.origins[f"{host}:80"].ranges = host != "plain.example"
        self.fleet.origins[f"{host}:80"].is_repeatable = host in ("two.example", "small.example")
        small = self.fleet.origins.get(LIMITED)
        if small is not None:
            small.at_most, small.retry_after = 3, 4_000
        self.asked[task_id] = None

    # -- faults -----------------------------------------------------------------------------------------------------

    def _strike(self) -> None:
        kinds: tuple[Callable[[], None], ...] = (
            self._node_dies,
            self._node_dies,
            self._leader_dies,
            self._dies_between_steps,
            self._dies_between_steps,
            self._is_cut_off,
            self._flaps,
            self._crash_aria2,
            self._disk_full,
            self._drain,
            self._drain,
            self._tune,
            self._origin_down,
            self._user_action,
            self._user_action,
            self._user_action,
            self._dies_for_good,
        )
        self.struck += 1
        self._jitter.choice(kinds)()

    def _pick(self) -> Machine:
        return self.fleet.machines[self._jitter.choice(NODES)]

    def _away(self, machine: Machine) -> None:
        if machine.up and not self._enough_are_offline():
            machine.dies()
            self.fleet.later(self._jitter.randrange(500, 45_000), machine.comes_back)

    def _enough_are_offline(self) -> bool:
        """Usually allow two nodes down, which keeps the quorum, and occasionally more."""
        away = sum(not m.up or m.isolated for m in self.fleet.machines.values())
        return away >= 2 and self._jitter.random() < 0.8

    def _node_dies(self) -> None:
        self._away(self._pick())

    def _leader_dies(self) -> None:
        if self.fleet.leader:
            self._away(self.fleet.machines[self.fleet.leader])

    def _dies_between_steps(self) -> None:
        machine = self._pick()
        if machine.up:
            machine.steps_left = self._jitter.randrange(0, 4)

    def _is_cut_off(self) -> None:
        machine = self._pick()
        if machine.isolated or self._enough_are_offline():
            return
        self.fleet.note(f"{machine.id} is cut off")
        machine.isolated = True
        self.fleet.later(self._jitter.randrange(500, 60_000), lambda: setattr(machine, "isolated", False))

    def _flaps(self) -> None:
        if not self._enough_are_offline():
            gap_ms = self._jitter.randrange(2_000, 12_000)
            flap(self._pick(), self._jitter.randrange(1, 5), gap_ms, gap_ms + self._jitter.randrange(1_500, 10_000))

    def _crash_aria2(self) -> None:
        machine = self._pick()
        if machine.up:
            machine.aria2c_dies()

    def _disk_full(self) -> None:
        machine = self._pick()
        if not any(m.junk for m in self.fleet.machines.values()):
            fill(machine)
            self.fleet.later(self._jitter.randrange(5_000, 40_000), lambda: setattr(machine, "junk", 0))

    def _drain(self) -> None:
        node = self._pick().id
        if self.fleet.request(Drain(node, self.fleet.now + self._jitter.choice((0, 5_000, 30_000)))):
            self.fleet.later(self._jitter.randrange(5_000, 60_000), lambda: self._retry_until_accepted(Undrain(node)))

    def _tune(self) -> None:
        self.fleet.request(SetNodeLimits(self._pick().id, NodeLimits(slots=self._jitter.randrange(0, 5))))

    def _origin_down(self) -> None:
        if self.fleet.origins:
            origin = self.fleet.origins[self._jitter.choice(list(self.fleet.origins))]
            origin.down = True
            self.fleet.later(self._jitter.randrange(500, 8_000), lambda: setattr(origin, "down", False))

    def _dies_for_good(self) -> None:
        machine = self._pick()
        if not self._dead and self._jitter.random() < 0.3:
            self._dead = machine.id
            if machine.up:
                machine.dies()
            machine.gone = True
            if self._jitter.random() < 0.5:
                self.fleet.later(
                    self._jitter.randrange(1_000, 60_000), lambda: self._retry_until_accepted(Unregister(machine.id))
                )

    def _user_action(self) -> None:
        """Run a user action. The last one on a task determines its expected outcome."""
        rows = list(self.fleet.unfinished())
        if not rows or self._words == 0:
            return
        self._words -= 1
        row = self._jitter.choice(rows)
        match self._jitter.choice(("pause", "pause", "stay paused", "cancel", "remove", "relink", "restarted")):
            case "pause" if self.fleet.request(Pause(row.id)):
                self.fleet.later(
                    self._jitter.randrange(250, 20_000), lambda: self._retry_until_accepted(Resume(row.id))
                )
            case "stay paused" if self.fleet.request(Pause(row.id)):
                self.asked[row.id] = Pause
            case "cancel" if self.fleet.request(Cancel(row.id)):
                self.asked[row.id] = Cancel
            case "remove" if self.fleet.request(Remove(row.id)):
                self.asked[row.id] = Remove
            case "relink":
                self.fleet.request(Relink(row.id, (f"{row.spec.urls[0]}-again",)))
            case "restarted" if self.fleet.request(Cancel(row.id)):
                self.fleet.later(self._jitter.randrange(250, 5_000), lambda: self._retry_task(row))

    def _retry_task(self, row: Task) -> None:
        """Skip a task that is pinned to a dead node: it would rightly wait forever."""
        if row.spec.node == self._dead:
            self.asked[row.id] = Cancel
        else:
            self._retry_until_accepted(Retry(row.id))

    def _retry_until_accepted(self, command: Command) -> None:
        if not self.fleet.request(command):
            self.fleet.later(1_000, lambda: self._retry_until_accepted(command))

    def _calm(self) -> None:
        """End all faults, bring nodes back, and undo user actions that would block tasks."""
        fleet = self.fleet
        fleet.note("-- calm")
        fleet.fault_rates = FaultRates()
        for machine in fleet.machines.values():
            machine.isolated, machine.junk, machine.steps_left = False, 0, None
            machine.comes_back()
            self._retry_until_accepted(Undrain(machine.id))
            self._retry_until_accepted(SetNodeLimits(machine.id, NodeLimits(slots=3)))
        for origin in fleet.origins.values():
            origin.down = False
        for task_id, row in list(fleet.truth.tasks.items()):
            if row.spec.node == self._dead and row.state not in FINAL:
                self.asked[task_id] = Cancel
                self._retry_until_accepted(Cancel(task_id))
                continue
            if row.state is TaskState.PAUSED and self.asked.get(task_id) is Pause and self._jitter.random() < 0.5:
                self.asked[task_id] = None
                self._retry_until_accepted(Resume(task_id))
