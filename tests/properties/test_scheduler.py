"""Scheduling decisions for any state and any node status, repeated until nothing changes."""

from collections import Counter
from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ariacluster.domain.member import Member
from ariacluster.domain.settings import MIN_FREE, ClusterSettings, Strategy
from ariacluster.domain.task import Result, Task, TaskState
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster.messages import to_text
from ariacluster_node.peers.status_report import NodeView, Progress, StatusReport
from ariacluster_node.scheduler.decisions import LONG_HOLD_MS, MAX_COMMANDS, OVERTAKING_TASKS, candidates, decide
from ariacluster_node.scheduler.placement import MAX_PREFETCH_TASKS, PREFETCH_TASKS, explain
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    Move,
    Proposal,
    Register,
    Release,
    Submit,
    UpdateSettings,
)
from ariacluster_node.state.origin_servers import OriginAccess, origins_of, wanted_connections
from ariacluster_node.state.queue import is_put_first, overtakes
from ariacluster_node.state.retry import counts_tries
from ariacluster_node.state.snapshot import parts, restore, take
from ariacluster_node.state.state_machine import apply
from tests.support.models.invariants import Witness

from .strategies import NODE_TIMEOUT, POLICIES, Author, Step, histories, members, specs

SPEC = TaskSpec(urls=("http://one/f",))
GOOD = StatusReport(node="a", disk_free=10**12)
GB = 10**9
GRAIN = 8 * 1024 * 1024


def reports(state: ClusterState, member: Member) -> st.SearchStrategy[StatusReport]:
    own = [task.id for task in state.assigned_to(member.id)]
    progress = st.builds(
        Progress,
        attempt=st.sampled_from([state.tasks[task].attempt for task in own] or [0]),
        completed=st.sampled_from([0, GB]),
        total=st.sampled_from([0, GB]),
        speed=st.sampled_from([0, GB]),
    )
    return st.builds(
        StatusReport,
        node=st.just(member.id),
        disk_free=st.sampled_from([0, MIN_FREE - 1, MIN_FREE, 2 * GB, 4 * GB, 10**12, 10**12, 10**14]),
        problem=st.sampled_from(["", "", "", "", "the download folder is missing"]),
        evacuate=st.sampled_from([False, False, False, True]),
        cpu=st.sampled_from([0.0, 95.0]),
        peak_speed=st.sampled_from([0, 10**6, 10**8]),
        completion_rate=st.sampled_from([0.0, 0.0, 1.0, 3.3, float("nan"), float("inf"), -1.0]),
        tasks=st.dictionaries(st.sampled_from(own), progress, max_size=2) if own else st.just({}),
    )


def views_of(state: ClusterState) -> st.SearchStrategy[list[NodeView]]:
    """The leader's views of the members, possibly inconsistent or missing."""

    def view(member: Member) -> st.SearchStrategy[NodeView | None]:
        report = reports(state, member)
        fine = st.builds(NodeView, member=st.just(member), report=report, silent_for=st.just(0.2), online=st.just(True))
        odd = st.builds(
            NodeView,
            member=st.just(member),
            report=st.one_of(st.none(), report),
            silent_for=st.sampled_from([None, 0.0, NODE_TIMEOUT, NODE_TIMEOUT + 0.1, 1e9]),
            online=st.booleans(),
        )
        return st.one_of(fine, fine, fine, odd, st.none())

    return st.tuples(*(view(member) for member in state.members.values())).map(
        lambda found: [one for one in found if one is not None]
    )


class Situation:
    """A state after some history, the node views, and the time."""

    def __init__(self, state: ClusterState, views: list[NodeView], now: int) -> None:
        self.witness = Witness(state)
        self.state = state
        self.views = {view.member.id: view for view in views}
        self.now = now
        self._step = 0

    def __repr__(self) -> str:
        rows = "\n  ".join(map(str, self.state.tasks.values()))
        views = "\n  ".join(map(str, self.views.values()))
        return f"at {self.now}, {self.state.settings}, {self.state.holds}, rows:\n  {rows}\nviews:\n  {views}"

    def decide(self) -> list[Command]:
        return decide(self.state, self.views.values(), self.now, node_timeout=NODE_TIMEOUT)

    def apply(self, commands: list[Command]) -> None:
        self._step += 1
        proposal = Proposal(id=f"decision-{self._step}", at=self.now, node="a", commands=tuple(commands))
        assert set(self.witness.apply(proposal).outcomes) == {None}, "a decision on the present state is never refused"

    def lost(self, node: str) -> bool:
        view = self.views.get(node)
        return view is None or (view.silent_for is not None and view.silent_for > NODE_TIMEOUT)

    def there(self, node: str | None) -> bool:
        return node is not None and node in self.views and self.views[node].online and not self.lost(node)

    def takes_tasks(self, node: str, task: Task | None = None) -> bool:
        """Independent implementation of `Candidate.is_available`, or of `accepts` if a task is given."""
        view = self.views[node]
        report, member = view.report, view.member
        if not view.online or self.lost(node) or report is None or member.drain_until is not None:
            return False
        if report.problem or report.evacuate or report.disk_free < self.state.settings.min_free or self.slots(node) < 1:
            return False
        if self.makes_way(node):
            return self.has_slot(node)
        quick = (
            2 * report.completion_rate
            if 0 < report.completion_rate < 1000
            else 1000
            if report.completion_rate > 0
            else 0
        )
        load = self.state.load_of(node)
        if load < self.slots(node) + min(MAX_PREFETCH_TASKS, PREFETCH_TASKS + int(quick)):
            return True
        behind = sum(overtakes(task, idle) for idle in self.state.idle_at(node)) if task and not task.assigned_to else 0
        if behind and load - behind < self.slots(node) + min(MAX_PREFETCH_TASKS, OVERTAKING_TASKS + int(quick)):
            return True
        if task is None or not task.size or load >= self.slots(node) + MAX_PREFETCH_TASKS:
            return False
        return task.size + self.promised(node) <= 2 * max(5_000_000, report.peak_speed)

    def makes_way(self, node: str) -> bool:
        return any(is_put_first(task) and self.suits(node, task) for task in self.state.tasks.values())

    def has_slot(self, node: str) -> bool:
        return self.state.load_of(node) < self.slots(node)

    def slots(self, node: str) -> int:
        member, policy = self.views[node].member, self.state.settings
        chosen = [slots for slots in (member.limits.slots, policy.slots) if slots is not None]
        return [*chosen, member.slots][0]

    def suits(self, node: str, task: Task) -> bool:
        member = self.views[node].member
        pinned = task.spec.node is None or task.spec.node in (member.id, member.name)
        return pinned and task.spec.tags.items() <= member.tags.items()

    def spare(self, node: str) -> int:
        """Return the node's unreserved disk space in bytes, ignoring data already downloaded."""
        report = self.views[node].report
        assert report
        return report.disk_free - self.promised(node) - self.state.settings.min_free

    def promised(self, node: str) -> int:
        return sum(task.size for task in self.state.tasks.values() if task.assigned_to == node)

    def surely_fits(self, node: str, task: Task) -> bool:
        """Return whether the task fits, including the safety margin."""
        return not task.size or task.data_node == node or task.size + task.size // 30 + GRAIN <= self.spare(node)

    def connections(self, origin: str) -> int:
        return sum(
            task.connections or wanted_connections(task.spec)
            for task in self.state.tasks.values()
            if task.assigned_to and origin in origins_of(task.spec)
        )

    def may_ask(self, task: Task) -> bool:
        for origin in origins_of(task.spec):
            limit = self.state.settings.limit_of(origin)
            hold = self.state.holds.get(origin)
            if (hold and hold.until > self.now) or (limit and self.connections(origin) >= limit):
                return False
        return True

    def awaits_bytes(self, task: Task) -> bool:
        home = task.data_node
        return home is not None and home in self.views and not self.lost(home) and not self.views[home].online

    def ready(self) -> Iterator[Task]:
        """Return the tasks that could start if a node were free."""
        return (
            t
            for t in self.state.tasks.values()
            if t.state is TaskState.PENDING
            and t.not_before <= self.now
            and self.may_ask(t)
            and not self.awaits_bytes(t)
        )

    def reaches(self, node: str, task: Task) -> bool:
        """Return False while the node waits for an unreachable origin, or tests it with another task."""
        return (
            counts_tries(task) or self.state.access_of(node, origins_of(task.spec), self.now) is not OriginAccess.NONE
        )

    def could_take(self, node: str, task: Task) -> bool:
        return (
            self.takes_tasks(node)
            and self.reaches(node, task)
            and self.suits(node, task)
            and self.surely_fits(node, task)
        )

    def settle(self) -> list[Command]:
        """Decide and apply until nothing changes, checking one command at a time."""
        decided: list[Command] = []
        for _ in range(4 * len(self.state.tasks) + 4):
            commands = self.decide()
            if not commands:
                return decided
            assert len(commands) <= MAX_COMMANDS
            one = commands[0]
            self.judge(one)
            self.apply([one])
            decided.append(one)
        raise AssertionError("it never converges")

    def judge(self, one: Command) -> None:
        assert isinstance(one, Release | Assign | Move)
        task = self.state.tasks[one.task]
        if isinstance(one, Release):
            self._judge_release(task)
            return
        assert self.takes_tasks(one.node, task), "a node that cannot take it, or has no room"
        assert self.suits(one.node, task), "its requirements are not met"
        assert not task.size or task.data_node == one.node or task.size <= self.spare(one.node), "space reserved twice"
        assert to_text(one.reason).startswith(self.views[one.node].member.name)
        assert not self.awaits_bytes(task), "bytes given up too soon"
        if task.data_node != one.node:
            assert one.transfer == self.there(task.data_node), "data unreachable or left behind"
        if isinstance(one, Assign):
            self._judge_assign(one, task)
        else:
            self._judge_move(one, task)

    def _judge_release(self, task: Task) -> None:
        assert task.assigned_to is not None
        if not self.lost(task.assigned_to):
            holds = [self.state.holds[origin] for origin in origins_of(task.spec) if origin in self.state.holds]
            assert task.state is TaskState.QUEUED, "taken from a node that is not lost"
            node = task.assigned_to
            is_in_the_way = self.makes_way(node) and self.state.load_of(node) > self.slots(node)
            is_held = any(hold.until > self.now + LONG_HOLD_MS for hold in holds)
            assert is_in_the_way or is_held, "released without a reason"

    def _judge_assign(self, one: Assign, task: Task) -> None:
        assert task.not_before <= self.now, "before its time"
        assert self.may_ask(task), "its origin is on hold"
        assert self.reaches(one.node, task), "its origin is unreachable"
        for origin in origins_of(task.spec):
            if limit := self.state.settings.limit_of(origin):
                assert 0 < one.connections <= limit - self.connections(origin), "more connections than are left"
        better = [
            o.id
            for o in self.ready()
            if (o.queue_position, o.seq) < (task.queue_position, task.seq) and self.could_take(one.node, o)
        ]
        assert not better, "it jumped the queue"

    def _judge_move(self, one: Move, task: Task) -> None:
        source = task.assigned_to
        assert source is not None
        assert source != one.node
        assert self.there(source), "an unreachable node"
        assert one.connections == task.connections
        view = self.views[source]
        if one.only_if_idle:
            assert task.state is TaskState.QUEUED
            assert task.data_node is None, "it has bytes somewhere"
            assert not self.has_slot(source)
            assert self.has_slot(one.node), "it would wait there, too"
        else:
            assert view.report is not None
            assert view.member.drain_until is not None or view.report.evacuate, "why?"


@st.composite
def situations(draw: st.DrawFn) -> Situation:
    history: list[Step] = draw(histories)
    state, author = ClusterState(), Author()
    crew: list[Member] = draw(st.lists(members, max_size=5))
    crowd = draw(st.integers(0, 30))
    wanted = draw(st.lists(specs, min_size=1, max_size=4))
    more = (Submit(f"more{n}", wanted[n % len(wanted)]) for n in range(crowd))
    policy = UpdateSettings(draw(st.sampled_from(POLICIES)))
    apply(state, Proposal(id="crew", at=0, node="a", commands=(*map(Register, crew), policy, *more)))
    for step in history:
        apply(state, author.write(step, state))
    return Situation(state, draw(views_of(state)), author.now)


@pytest.mark.slow
@given(situations())
@settings(max_examples=300)
def test_scheduling_converges_and_skips_no_task(situation: Situation) -> None:
    decided = situation.settle()
    assert situation.decide() == []
    state = situation.state
    for task in state.tasks.values():
        if task.assigned_to is not None:
            assert not situation.lost(task.assigned_to), "a lost node kept a task"
    for task in situation.ready():
        assert not [node for node in situation.views if situation.could_take(node, task)], (
            "it waits although a node is free"
        )
    assert len({(type(one), one.task, one.attempt) for one in decided}) == len(decided)
    moved = Counter(one.task for one in decided if isinstance(one, Move))
    assert not moved or max(moved.values()) == 1, "moved back and forth"


@pytest.mark.slow
@given(situations())
@settings(max_examples=200)
def test_every_waiting_task_has_a_reason(situation: Situation) -> None:
    """Only for consistent views, in which a lost node is not online."""
    while commands := situation.decide():
        situation.apply(commands)
    if any(view.online and situation.lost(node) for node, view in situation.views.items()):
        return
    crew = candidates(situation.state, situation.views.values())
    for task in situation.state.tasks.values():
        if task.state is TaskState.PENDING:
            why = explain(situation.state, task, crew, situation.now)
            assert to_text(why).endswith(".")
            assert to_text(why) != "Waiting to be assigned to a node."


@pytest.mark.slow
@given(situations())
def test_batch_decision_places_as_many_tasks_as_single_steps(situation: Situation) -> None:
    other = Situation(restore(parts(take(situation.state))), list(situation.views.values()), situation.now)
    situation.settle()
    while commands := other.decide():
        other.apply(commands)
    left = [len(one.state.by_state[TaskState.PENDING]) for one in (situation, other)]
    assert left[0] == left[1]


@pytest.mark.slow
@given(situations())
def test_deciding_does_not_change_the_state(situation: Situation) -> None:
    before = dict(situation.state.tasks)
    assert situation.decide() == situation.decide()
    assert situation.state.tasks == before
    if situation.state.settings.strategy is not Strategy.ROUND_ROBIN:  # each copy has its own round-robin position
        restored = Situation(restore(parts(take(situation.state))), list(situation.views.values()), situation.now)
        assert restored.decide() == situation.decide()


@pytest.mark.slow
@given(situations(), st.integers(0, 500_000))
def test_scheduling_survives_a_clock_that_goes_back(situation: Situation, back: int) -> None:
    """Deciding at a later time moves due tasks into their lines permanently. That must not lose any."""
    situation.decide()
    situation.now -= back
    while commands := situation.decide():
        situation.apply(commands)
    for task in situation.ready():
        assert not [node for node in situation.views if situation.could_take(node, task)]


@given(st.lists(st.sampled_from(Priority), min_size=1, max_size=12), st.sampled_from([1, 2]))
@settings(max_examples=30)
def test_no_task_starves(crowd: list[Priority], slots: int) -> None:
    """A low-priority task competes with a new task every minute. After 90 minutes (three priority steps), none overtakes it."""
    state = ClusterState()
    member = Member(id="a", name="name-a", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002", slots=slots)
    view = NodeView(member=member, report=GOOD, silent_for=0.1, online=True)
    low = TaskSpec(urls=SPEC.urls, priority=Priority.LOW)
    filler = (Submit(f"filler{n}", SPEC) for n in range(slots + PREFETCH_TASKS))
    apply(state, Proposal(id="start", at=1, node="a", commands=(Register(member), *filler)))
    for minute in range(100 * 2):
        now = 1 + minute * 60_000
        text: list[Command] = [Submit(f"t{minute}", TaskSpec(urls=SPEC.urls, priority=crowd[minute % len(crowd)]))]
        if minute == 1:
            text.append(Submit("low", low))
        if running := next(state.assigned_to("a"), None):
            text.append(Complete(running.id, running.attempt, Result(total_bytes=1, file_count=1)))
        apply(state, Proposal(id=f"m{minute}", at=now, node="a", commands=tuple(text)))
        while commands := decide(state, [view], now, node_timeout=NODE_TIMEOUT):
            apply(
                state,
                Proposal(id=f"d{minute}-{len(state.recent_proposals)}", at=now, node="a", commands=tuple(commands)),
            )
    assert state.tasks["low"].state is TaskState.COMPLETED


@given(st.lists(st.tuples(st.integers(0, 5), st.integers(1, 20), st.booleans()), max_size=60), st.integers(1, 20))
@settings(max_examples=100)
def test_origin_connection_limit_is_never_exceeded(steps: list[tuple[int, int, bool]], limit: int) -> None:
    """Three nodes with four slots each share the limit while tasks start and end in any order."""
    state = ClusterState()
    crew = [
        Member(id=id, name=id, address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002", slots=4)
        for id in ("a", "b", "c")
    ]
    policy = ClusterSettings(origin_connections=limit)
    apply(state, Proposal(id="start", at=1, node="a", commands=(*map(Register, crew), UpdateSettings(policy))))
    views = [NodeView(member=one, report=GOOD, silent_for=0.1, online=True) for one in crew]
    for number, (which, split, mirrored) in enumerate(steps):
        urls = ("http://one/f", "http://two/f") if mirrored else (("http://one/f", "http://two/f")[which % 2],)
        text: list[Command] = [Submit(f"t{number}", TaskSpec(urls=urls, options={"split": str(split)}))]
        if which > 2 and (running := [task.id for task in state.tasks.values() if task.assigned_to]):
            text.append(Cancel(running[split % len(running)]))
        apply(state, Proposal(id=f"s{number}", at=number, node="a", commands=tuple(text)))
        while commands := decide(state, views, number, node_timeout=NODE_TIMEOUT):
            apply(
                state,
                Proposal(id=f"d{number}-{len(state.recent_proposals)}", at=number, node="a", commands=tuple(commands)),
            )
        for origin in ("one:80", "two:80"):
            open_now = sum(
                t.connections for t in state.tasks.values() if t.assigned_to and origin in origins_of(t.spec)
            )
            assert open_now <= limit
            pending = [t for t in state.tasks.values() if t.state is TaskState.PENDING]
            waits = [t for t in pending if origins_of(t.spec) == (origin,)]
            busy = all(state.load_of(one.id) >= 4 + PREFETCH_TASKS for one in crew)
            assert not waits or open_now == limit or busy, "connections are left over"


@given(st.integers(65, 300), st.integers(1, 400))
@settings(max_examples=20)
def test_large_decision_is_split_into_batches(tasks: int, slots: int) -> None:
    """Full batches first, then the rest, then nothing."""
    state = ClusterState()
    member = Member(id="a", name="name-a", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002", slots=slots)
    orders = (Submit(f"{n:016x}", SPEC) for n in range(tasks))
    apply(state, Proposal(id="orders", at=0, node="a", commands=(Register(member), *orders)))
    situation = Situation(state, [NodeView(member=member, report=GOOD, silent_for=0.1, online=True)], 1)
    sizes = []
    while commands := situation.decide():
        sizes.append(len(commands))
        situation.apply(commands)
    given_out = min(tasks, slots + PREFETCH_TASKS)
    whole, rest = divmod(given_out, MAX_COMMANDS)
    assert sizes == [MAX_COMMANDS] * whole + [rest] * bool(rest)
    assert [state.tasks[t].seq for t in state.by_state[TaskState.QUEUED].values()] == list(range(1, given_out + 1))
