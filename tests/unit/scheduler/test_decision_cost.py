"""The cost of a decision depends on the tasks that it assigns, not on the number of pending tasks."""

from collections.abc import Sequence

import msgspec
import pytest

from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings, Strategy
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster_node.peers.status_report import NodeView, StatusReport
from ariacluster_node.scheduler import decisions
from ariacluster_node.scheduler.decisions import decide
from ariacluster_node.scheduler.placement import Candidate, Choice, choose
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, Proposal, Register, SetFileInfo, Submit, UpdateSettings
from ariacluster_node.state.state_machine import apply

ANN = Member(id="a", name="ann", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002")
PLAIN = TaskSpec(urls=("http://one/f",))


def view(member: Member) -> NodeView:
    return NodeView(member=member, report=StatusReport(node=member.id, disk_free=10**12), silent_for=0.1, online=True)


def commit(made: ClusterState, *commands: Command) -> None:
    assert set(
        apply(made, Proposal(id=f"say{len(made.recent_proposals)}", at=1, node="a", commands=commands)).outcomes
    ) <= {None}


class Counted(dict[str, Task]):
    """Counts task lookups."""

    looks = 0

    def __getitem__(self, key: str) -> Task:
        self.looks += 1
        return super().__getitem__(key)


@pytest.mark.parametrize("slots", [0, 1, 5])
def test_decision_cost_is_independent_of_the_queue_length(slots: int, monkeypatch: pytest.MonkeyPatch) -> None:
    crew = [msgspec.structs.replace(ANN, id=f"n{n}", name=f"node{n}", slots=slots if n % 2 else 0) for n in range(32)]
    kinds = [
        PLAIN,
        TaskSpec(urls=("http://busy/f",)),
        TaskSpec(urls=PLAIN.urls, tags={"gpu": "yes"}),
        TaskSpec(urls=PLAIN.urls, node="n1"),
    ]
    made = ClusterState()
    commit(made, *map(Register, crew), UpdateSettings(ClusterSettings(origin_limits={"busy": 1})))
    commit(made, *(Submit(f"t{n}", kinds[n % len(kinds)]) for n in range(2_000)))
    commit(made, *(SetFileInfo(f"t{n}", (n % 50) * 10**12) for n in range(0, 2_000, 8)))
    counted = Counted(made.tasks)
    made.tasks = counted
    chosen = 0

    def counting(task: Task, crew: Sequence[Candidate], strategy: Strategy) -> Choice | None:
        nonlocal chosen
        chosen += 1
        return choose(task, crew, strategy)

    monkeypatch.setattr(decisions, "choose", counting)
    views = [view(member) for member in crew]
    groups = len(made.queue.buckets) + 1  # and the line of the busy server
    assert groups < 60
    working = sum(member.slots > 0 for member in crew)  # the priority of each one's last task is checked
    while commands := decide(made, views, 1, node_timeout=20):
        assert counted.looks <= len(commands) + groups + working
        assert chosen <= len(commands) + groups
        made.tasks = dict(counted)
        commit(made, *commands)
        made.tasks = counted = Counted(made.tasks)
        chosen = 0
    assert counted.looks <= groups + working
    assert chosen <= groups


def test_small_task_is_not_released_and_assigned_forever_behind_urgent_ones() -> None:
    state, urgent = ClusterState(), TaskSpec(urls=PLAIN.urls, priority=Priority.URGENT)
    commit(state, Register(ANN), Submit("small", PLAIN), SetFileInfo("small", 1))
    commit(state, *(Submit(f"t{n}", urgent) for n in range(30)))
    for _ in range(10):
        commit(state, *decide(state, [view(ANN)], 1, node_timeout=20))
    assert not decide(state, [view(ANN)], 1, node_timeout=20)
