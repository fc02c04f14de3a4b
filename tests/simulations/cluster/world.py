"""The simulated cluster: one log, its leaders, and the machines. Time advances in ticks; one seed drives all randomness."""

import random
from collections.abc import Callable, Iterator

from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import FINAL, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.cluster.peer_messages import Gap
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.scheduler import decisions, placement
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Command,
    Complete,
    Fail,
    HandoffDone,
    Move,
    Proposal,
    Register,
    Release,
    SetFileInfo,
    Start,
    Submit,
    TaskCommand,
    UpdateSettings,
)
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.state.queue import overtakes, requirements_of
from ariacluster_node.state.state_machine import apply
from ariacluster_node.worker.reconcile import DeleteStaging

from .fault_rates import STORMY, FaultRates
from .machine import Machine
from .origin import Origin
from .timeline import describe_command

TICK_MS = 250
NODE_TIMEOUT = 20.0
OFFLINE_AFTER_S = 5.0
GAP_MEMORY_MS = 600_000
MIN_FREE = 1_000_000_000


class Broken(AssertionError):
    """An invariant was violated. The message is the timeline."""


class Fleet:
    """A cluster with a fixed set of machines. `truth` is the state after all commits."""

    def __init__(
        self,
        seed: int,
        members: list[Member],
        *,
        fault_rates: FaultRates | None = None,
        policy: ClusterSettings | None = None,
        uplink: int = 10_000_000,
        disk: int = 50_000_000_000,
    ) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.now = 1_000_000
        self.fault_rates = fault_rates or FaultRates()
        self.log: list[Proposal] = []
        self.truth = ClusterState()
        self.leader: str | None = None
        self.origins: dict[str, Origin] = {}
        self.sizes: dict[str, int] = {}
        self.fetched: dict[str, int] = {}
        """Bytes that came from the origin, by task."""
        self.unsaved: dict[str, int] = {}
        """The part of those bytes that aria2c had not saved when it crashed."""
        self.refused: set[str] = set()
        """The tasks that have got an error from their origin."""
        self.completed: dict[str, int] = {}
        self.gaps: dict[str, Gap] = {}
        """The last gap that a leader has seen of each node. Every leader knows them."""
        self.timeline: list[tuple[int, str]] = []
        self.machines = {
            member.id: Machine(self, member, uplink=uplink, disk=disk, skew=self.rng.randrange(-300, 300))
            for member in members
        }
        self._election_at = self.now
        self._agenda: list[tuple[int, int, Callable[[], object]]] = []
        self._proposals = 0
        self._things = 0
        for member in members:
            self._commit(self._proposal(member.id, (Register(member),)))
        self._commit(self._proposal(members[0].id, (UpdateSettings(policy or ClusterSettings(min_free=MIN_FREE)),)))
        for machine in self.machines.values():
            machine.catch_up(len(self.log))

    # -- timeline -------------------------------------------------------------------------------------------------

    def note(self, what: str | Callable[[], str]) -> None:
        self.timeline.append((self.now, what if isinstance(what, str) else what()))

    def event_log(self, task_id: str | None = None, last: int = 80) -> str:
        """The timeline, of one task or of all."""
        lines = [f"{(at - 1_000_000) / 1000:9.2f} s  {what}" for at, what in self.timeline]
        if task_id is not None:
            lines = [
                line for line in lines if task_id in line or " dies" in line or " leads" in line or " back" in line
            ]
        return "\n".join(lines[-last:])

    def broken(self, promise: str, task_id: str | None = None) -> Broken:
        row = self.truth.tasks.get(task_id) if task_id else None
        return Broken(f"seed {self.seed}: {promise}\n{row}\n{self.event_log(task_id)}")

    # -- the log --------------------------------------------------------------------------------------------------

    def _proposal(self, by: str, commands: tuple[Command, ...]) -> Proposal:
        self._proposals += 1
        return Proposal(id=str(self._proposals), at=self.now + self.machines[by].skew, node=by, commands=commands)

    def propose(self, by: str, *commands: Command) -> bool:
        """Send a proposal to the leader. Return False if the outcome is unknown."""
        machine = self.machines[by]
        if not self._can_commit(machine):
            return False
        proposal, roll, fault_rates = self._proposal(by, commands), self.rng.random(), self.fault_rates
        if roll < fault_rates.loses_proposal:
            return False
        roll -= fault_rates.loses_proposal
        if roll < fault_rates.delays_proposal:
            self.later(self.rng.randrange(250, 8_000), lambda: self._commit_late(proposal))
            return False
        self._commit(proposal)
        if self.rng.random() < fault_rates.repeats_proposal:
            self.later(self.rng.randrange(250, 8_000), lambda: self._commit_late(proposal))
        if roll < fault_rates.delays_proposal + fault_rates.loses_answer or machine.deaf_until > self.now:
            self.note(f"the response to {by} is lost")
            return False
        machine.catch_up(len(self.log))
        return True

    def _can_commit(self, machine: Machine) -> bool:
        leader = self.machines.get(self.leader or "")
        return leader is not None and leader.up and self.linked(machine, leader) and self._has_majority(leader)

    def _commit_late(self, proposal: Proposal) -> None:
        if self.leader is not None:
            self.note(f"a proposal of {proposal.node} arrives late")
            self._commit(proposal)

    def _commit(self, proposal: Proposal) -> None:
        known = proposal.id in self.truth.recent_proposals
        attempts = {task_id: row.attempt for task_id in _tasks_of(proposal) if (row := self.truth.tasks.get(task_id))}
        self.log.append(proposal)
        applied = apply(self.truth, proposal)
        for command, outcome in zip(proposal.commands, applied.outcomes, strict=True):
            self.note(describe_command(proposal.node, command, outcome))
            if known or outcome is not None or not isinstance(command, HandoffDone | Start | Complete | Fail | Release):
                continue
            if attempts.get(command.task, command.attempt) != command.attempt:
                raise self.broken("an old attempt was accepted", command.task)
        for change in applied.changes:
            before, after = change
            if after is None or before is None:
                continue
            if after.state is TaskState.COMPLETED and before.state is not TaskState.COMPLETED:
                self.completed[after.id] = self.completed.get(after.id, 0) + 1
                if self.completed[after.id] > 1:
                    raise self.broken("the task completed twice", after.id)
                assert after.node is not None and after.result is not None
                if after.result.total_bytes != self.sizes[after.id]:
                    raise self.broken("the file is incomplete", after.id)
            if after.attempt != before.attempt:
                self._check_demands(after)

    # -- connectivity ---------------------------------------------------------------------------------------------

    def linked(self, one: Machine, other: Machine) -> bool:
        return one is other or (one.up and other.up and not one.isolated and not other.isolated)

    def _has_majority(self, leader: Machine) -> bool:
        there = sum(self.linked(leader, machine) for machine in self.machines.values())
        return 2 * there > len(self.machines)

    def _elect(self) -> None:
        leader = self.machines.get(self.leader or "")
        if leader is not None and leader.up and self._has_majority(leader):
            return
        self.depose(self.leader)
        if self.now < self._election_at:
            return
        able = [m for m in self.machines.values() if m.up and self._has_majority(m)]
        if able:
            elected = self.rng.choice(able)
            self.leader, elected.leading_since = elected.id, self.now
            elected.catch_up(len(self.log))
            elected.last_contact.clear()
            self.note(f"{elected.id} leads")

    def depose(self, node: str | None) -> None:
        """Depose `node` if it is the leader."""
        if node is not None and node == self.leader:
            self.machines[node].leading_since = None
            self.leader = None
            self._election_at = self.now + self.rng.randrange(500, 2_500)

    # -- time -----------------------------------------------------------------------------------------------------

    def later(self, ms: int, what: Callable[[], object]) -> None:
        self._things += 1
        self._agenda.append((self.now + ms, self._things, what))

    def tick(self) -> None:
        self.now += TICK_MS
        due = sorted(thing for thing in self._agenda if thing[0] <= self.now)
        self._agenda = [thing for thing in self._agenda if thing[0] > self.now]
        for _, _, what in due:
            what()
        self._elect()
        leader = self.machines.get(self.leader or "")
        for machine in self.machines.values():
            if not machine.up:
                continue
            behind = machine.applied < len(self.log) and machine.deaf_until <= self.now
            if behind and leader and self.linked(machine, leader):
                lag = self.rng.randrange(0, 4) if self.rng.random() < self.fault_rates.lags else 0
                machine.catch_up(len(self.log) - lag)
            machine.run(TICK_MS)
            machine.work()
        if leader is not None and leader.up:
            self._reports(leader)
            self._lead(leader)

    def _reports(self, leader: Machine) -> None:
        for machine in self.machines.values():
            report = machine.report() if machine.up and self.linked(machine, leader) else None
            if report is not None and self.rng.random() >= self.fault_rates.loses_report:
                _, last_at = leader.last_contact.get(machine.id, (None, self.now))
                if (seconds := (self.now - last_at) / 1000) >= OFFLINE_AFTER_S:
                    self.gaps[machine.id] = Gap(seconds, self.now)
                leader.last_contact[machine.id] = (report, self.now)

    def _recent_gap_s(self, node: str) -> float:
        gap = self.gaps.get(node)
        return gap.seconds if gap and self.now - gap.ended_at < GAP_MEMORY_MS else 0.0

    def _lead(self, leader: Machine) -> None:
        if leader.deaf_until > self.now:
            return
        for _ in range(8):
            if self.leader != leader.id or not self._can_commit(leader):
                return
            leader.catch_up(len(self.log))
            now = self.now + leader.skew
            commands = decisions.decide(leader.state, self._views(leader), now, node_timeout=NODE_TIMEOUT)
            if not commands:
                return
            self._check_decision(leader, commands, now)
            self._check_early_releases(leader.state, commands)
            if not self.propose(leader.id, *commands):
                return

    def _views(self, leader: Machine) -> list[NodeView]:
        return [self._view(leader, member) for member in leader.state.members.values()]

    def _view(self, leader: Machine, member: Member) -> NodeView:
        report, at = leader.last_contact.get(member.id, (None, None))
        assert leader.leading_since is not None
        led = (self.now - leader.leading_since) / 1000
        silent = None if at is None else (self.now - at) / 1000
        online = silent is not None and silent < OFFLINE_AFTER_S
        return NodeView(
            member=member,
            report=report,
            silent_for=led if silent is None else min(silent, led),
            online=online,
            recent_gap_s=self._recent_gap_s(member.id),
        )

    # -- user actions ---------------------------------------------------------------------------------------------

    def submit(self, task_id: str, spec: TaskSpec, size: int, *, via: str) -> None:
        """Submit through `via`, with a known size."""
        for name in origins_of(spec):
            self.origins.setdefault(name, Origin(name))
        self.sizes[task_id] = size
        self._commit(self._proposal(via, (Submit(task_id, spec), SetFileInfo(task_id, size, '"v1"'))))

    def request(self, command: Command) -> bool:
        """Propose a user's command through any connected node. Return whether it was accepted."""
        for machine in self.machines.values():
            if machine.up and self._can_commit(machine):
                self._commit(self._proposal(machine.id, (command,)))
                return True
        return False

    # -- origins --------------------------------------------------------------------------------------------------

    def origin_of(self, spec: TaskSpec) -> Origin:
        return self.origins[origins_of(spec)[0]]

    def active_at(self, origin: str) -> int:
        return sum(
            running.status == "active" and self.origin_of(running.spec).name == origin
            for machine in self.machines.values()
            for running in machine.aria2.values()
        )

    # -- invariants -----------------------------------------------------------------------------------------------

    def _check_demands(self, row: Task) -> None:
        assert row.node is not None
        member = self.truth.members[row.node]
        lacks = {key for key, value in row.spec.tags.items() if member.tags.get(key) != value}
        if lacks or row.spec.node not in (None, member.id, member.name):
            raise self.broken(f"{row.node} does not meet the task's requirements", row.id)

    def _check_decision(self, leader: Machine, commands: list[Command], now: int) -> None:
        state, views = leader.state, {view.member.id: view for view in self._views(leader)}
        opened: dict[str, int] = {}
        loads: dict[str, int] = {}
        bulks: dict[str, int] = {}
        for command in commands:
            if not isinstance(command, Assign | Move):
                continue
            view = views[command.node]
            loads[command.node] = loads.get(command.node, state.load_of(command.node)) + 1
            size = state.tasks[command.task].size
            bulks[command.node] = bulks.get(command.node, _coming(state, view)) + size
            soon = max(placement.DEFAULT_SPEED, view.report.peak_speed if view.report else 0) * placement.PREFETCH_S
            quick = size > 0 and bulks[command.node] <= soon
            extra = placement.MAX_PREFETCH_TASKS if quick else placement.PREFETCH_TASKS
            behind = sum(overtakes(state.tasks[command.task], idle) for idle in state.idle_at(command.node))
            if behind and isinstance(command, Assign):
                extra = max(extra, behind + decisions.OVERTAKING_TASKS)
            if loads[command.node] > state.settings.slots_of(view.member) + extra:
                raise self.broken(f"{command.node} gets too many tasks", command.task)
            if view.member.drain_until is not None or not view.online:
                raise self.broken(f"{command.node} accepts no tasks now", command.task)
            if isinstance(command, Move):
                continue
            for origin in origins_of(state.tasks[command.task].spec):
                if (hold := state.holds.get(origin)) and hold.until > now:
                    raise self.broken(f"{origin} is on hold", command.task)
                opened[origin] = opened.get(origin, state.connections_to(origin)) + (command.connections or 8)
                limit = state.settings.limit_of(origin)
                if limit and opened[origin] > limit:
                    raise self.broken(f"{origin} is used with {opened[origin]} connections", command.task)

    def _check_early_releases(self, state: ClusterState, commands: list[Command]) -> None:
        for command in commands:
            if not (isinstance(command, Release) and 0 < command.silent_ms < 1000 * NODE_TIMEOUT):
                continue
            row = state.tasks[command.task]
            if self._recent_gap_s(row.node or ""):
                raise self.broken(f"{row.node} has just had a gap, and loses a task early", row.id)
            if row.state is TaskState.DOWNLOADING and not self.origin_of(row.spec).is_repeatable:
                raise self.broken("a download that may not be repeatable is given up early", row.id)

    def check_discard(self, machine: Machine, action: DeleteStaging) -> None:
        """Check that a node, even with a stale state, never discards data that the cluster relies on."""
        row = self.truth.tasks.get(action.task_id)
        if row is not None and machine.holds_bytes_of(row):
            raise self.broken(f"{machine.id} discards data that is still needed", action.task_id)
        known, receipt = machine.state.tasks.get(action.task_id), machine.staged[action.task_id].receipt
        over = known is None or known.state in (TaskState.COMPLETED, TaskState.CANCELED)
        if not over and receipt is not None:
            raise self.broken(f"{machine.id} ignores that it has the whole file", action.task_id)

    def note_resumed(self, machine: Machine, task: Task, got: int) -> None:
        """Check that a download resumes only after remote data has arrived or been abandoned."""
        self.note(lambda: f"{machine.id}: resumes {task.id} at byte {got}")
        row = self.truth.tasks.get(task.id)
        if row is not None and row.attempt == task.attempt and row.data_node not in (None, machine.id):
            raise self.broken(f"{machine.id} starts without the data on {row.data_node}", task.id)

    # -- settling -------------------------------------------------------------------------------------------------

    def unfinished(self) -> Iterator[Task]:
        for state in TaskState:
            if state not in FINAL and state is not TaskState.PAUSED:
                for task_id in self.truth.by_state[state].values():
                    row = self.truth.tasks[task_id]
                    if not self.finds_no_room(row):
                        yield row

    def finds_no_room(self, row: Task) -> bool:
        """Return whether no eligible machine has space for the rest of the task."""
        if not row.size or row.not_before > self.now:
            return False
        if row.state is not TaskState.PENDING and not (row.node and self.machines[row.node].full):
            return False
        requirements = requirements_of(row)
        views = (NodeView(member=member, report=None, silent_for=None, online=False) for member in self._alive())
        able = [
            self.machines[c.id] for c in (placement.Candidate(view, 0, 0) for view in views) if c.matches(requirements)
        ]
        return bool(able) and not any(self._has_room(machine, row) for machine in able)

    def _has_room(self, machine: Machine, row: Task) -> bool:
        if machine.full and row.assigned_to == machine.id:
            return False
        return machine.disk_free - self.truth.settings.min_free >= (
            0 if row.data_node == machine.id else requirements_of(row).room
        )

    def _alive(self) -> Iterator[Member]:
        return (member for member in self.truth.members.values() if not self.machines[member.id].gone)

    @property
    def busy(self) -> bool:
        return next(self.unfinished(), None) is not None

    def at_rest(self) -> bool:
        """Return whether all nodes are idle and up to date."""
        return (
            not self.busy
            and not self._agenda
            and all(m.idle and not m.aria2 and m.applied == len(self.log) for m in self.machines.values() if m.up)
        )

    def settle(self, seconds: float) -> bool:
        """Run until the cluster is at rest or the time is up."""
        end = self.now + int(seconds * 1000)
        while self.now < end:
            self.tick()
            if self.at_rest():
                return True
        return False


def _tasks_of(proposal: Proposal) -> list[str]:
    """Return the tasks that have exactly one command."""
    named = [command.task for command in proposal.commands if isinstance(command, TaskCommand)]
    return [task_id for task_id in named if named.count(task_id) == 1]


__all__ = ["STORMY", "Broken", "FaultRates", "Fleet"]


def _coming(state: ClusterState, view: NodeView) -> int:
    """Return the bytes that the node still has to download, according to its report."""
    known = view.report.tasks if view.report else {}
    return sum(
        row.size
        - min(row.size, known[row.id].completed if row.id in known and known[row.id].attempt == row.attempt else 0)
        for row in state.assigned_to(view.member.id)
    )
