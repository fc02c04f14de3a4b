"""The scheduler in isolation, with 32 nodes and growing numbers of pending tasks."""

import time
from collections.abc import Callable

from ariacluster.domain.member import Member
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster_node.peers.status_report import NodeView, StatusReport
from ariacluster_node.scheduler.decisions import MAX_COMMANDS, decide
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Proposal, Register, Submit
from ariacluster_node.state.state_machine import apply

from .lines import Line, quantile

NODES = 32
NODE_TIMEOUT = 20.0
NOW = 1_000_000_000


def measure(tasks: int, progress: Callable[[str], None]) -> list[Line]:
    """Milliseconds of a full decision (64 assignments), and of one that finds nothing to do."""
    progress(f"{tasks} tasks wait")
    state, views = _state(tasks)
    busy, applied = [], 0
    while commands := decide(state, views, NOW, node_timeout=NODE_TIMEOUT):
        begun = time.perf_counter()
        decide(state, views, NOW, node_timeout=NODE_TIMEOUT)
        busy.append((time.perf_counter() - begun) * 1000)
        applied += len(commands)
        apply(state, Proposal(id=f"d{applied}", at=NOW, node="a", commands=tuple(commands)))
    idle = []
    for _ in range(50):
        begun = time.perf_counter()
        assert not decide(state, views, NOW, node_timeout=NODE_TIMEOUT)
        idle.append((time.perf_counter() - begun) * 1000)
    part = f"(c) decide, {NODES} nodes, {tasks:,} tasks"
    return [
        Line(part=part, what=f"{MAX_COMMANDS} assignments", ours=quantile(busy, 0.5), unit="ms"),
        Line(part=part, what="nothing to do, every slot taken", ours=quantile(idle, 0.5), unit="ms"),
    ]


def _state(tasks: int) -> tuple[ClusterState, list[NodeView]]:
    """Tasks of four priorities, from 50 origins, some with tags; nodes with 20 slots."""
    state = ClusterState()
    members = [
        Member(
            id=f"n{number:02}", name=f"node{number}", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8001", slots=20,
            own_tags={"place": f"rack{number % 4}"},
        )
        for number in range(NODES)
    ]  # fmt: skip
    apply(state, Proposal(id="crew", at=NOW, node="a", commands=tuple(map(Register, members))))
    for start in range(0, tasks, 500):
        commands = tuple(Submit(f"{n:016x}", _spec(n)) for n in range(start, min(tasks, start + 500)))
        apply(state, Proposal(id=f"s{start}", at=NOW, node="a", commands=commands))
    report = StatusReport(node="", disk_free=10**13, disk_total=10**13, peak_speed=10_000_000)
    return state, [NodeView(member=m, report=report, silent_for=0.1, online=True) for m in members]


def _spec(number: int) -> TaskSpec:
    tags = {"place": f"rack{number % 5}"} if number % 7 == 0 else {}
    return TaskSpec(urls=(f"http://origin{number % 50}.example/{number}",), priority=Priority(number % 4), tags=tags)
