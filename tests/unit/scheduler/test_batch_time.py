"""Completion time of a batch when bandwidth is the bottleneck. Each simulated link is shared by its downloads."""

import random
from collections.abc import Sequence
from statistics import mean

import pytest

from ariacluster.domain.member import Member
from ariacluster.domain.task import Result, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.peers.status_report import NodeView, Progress, StatusReport
from ariacluster_node.scheduler.decisions import decide
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, Complete, Move, Proposal, Register, SetFileInfo, Start, Submit
from ariacluster_node.state.state_machine import apply

RATE = 2_500_000
STEP_S = 0.05
REPORT_S = 1.0
SLOTS = 5


class Link:
    """A node and its link. `got`: bytes received per running attempt."""

    def __init__(self, number: int, rate: int) -> None:
        address = f"192.0.2.{number}"
        self.member = Member(
            id=f"n{number}", name=address, address=address, port=1, raft_address=f"{address}:2", slots=SLOTS
        )
        self.rate = rate
        self.got: dict[tuple[str, int], float] = {}
        self.report = StatusReport(node=self.member.id, disk_free=10**12)

    def step(self, state: ClusterState) -> list[Command]:
        own = {(task.id, task.attempt): task for task in state.assigned_to(self.member.id)}
        self.got = {key: got for key, got in self.got.items() if key in own}
        text: list[Command] = []
        for key in sorted(own.keys() - self.got.keys(), key=lambda key: own[key].seq)[: SLOTS - len(self.got)]:
            self.got[key] = 0
            text.append(Start(*key, own[key].size))
        for key in list(self.got):
            self.got[key] += self.rate * STEP_S / len(self.got)
        for key in [key for key, got in self.got.items() if got >= own[key].size]:
            del self.got[key]
            text.append(Complete(*key, Result(total_bytes=own[key].size, file_count=1)))
        return text

    def report_progress(self) -> None:
        tasks = {task: Progress(attempt=attempt, completed=int(got)) for (task, attempt), got in self.got.items()}
        peak = max(self.report.peak_speed, self.rate if self.got else 0)
        self.report = StatusReport(node=self.member.id, disk_free=10**12, peak_speed=peak, tasks=tasks)


def seconds(sizes: Sequence[int], rates: Sequence[int], *, cluster_merge: bool = True) -> float:
    """Return the time until the last task finishes, with or without moving queued tasks."""
    state, now, text = ClusterState(), 0.0, 0

    def report(*commands: Command) -> None:
        nonlocal text
        text += 1
        at = int(now * 1000) + 1
        applied = apply(state, Proposal(id=str(text), at=at, node="n0", commands=commands))
        assert set(applied.outcomes) <= {None}

    links = [Link(number, rate) for number, rate in enumerate(rates)]
    report(*(Register(link.member) for link in links))
    for number, size in enumerate(sizes):
        report(Submit(f"{number:04}", TaskSpec(urls=(f"http://origin/{number}",))), SetFileInfo(f"{number:04}", size))
    known = -REPORT_S
    while len(state.by_state[TaskState.COMPLETED]) < len(sizes):
        if now - known >= REPORT_S:
            known = now
            for link in links:
                link.report_progress()
        views = [NodeView(member=link.member, report=link.report, silent_for=0.1, online=True) for link in links]
        while commands := decide(state, views, int(now * 1000) + 1, node_timeout=20):
            if not cluster_merge and any(isinstance(command, Move) for command in commands):
                break
            report(*commands)
        for link in links:
            if ended := link.step(state):
                report(*ended)
        now += STEP_S
        assert now < 600, "it does not end"
    return now


def best(sizes: Sequence[int], rates: Sequence[int]) -> float:
    """Return the time of a greedy split: largest task first, to the node that finishes it soonest."""
    ends = [0.0] * len(rates)
    for size in sorted(sizes, reverse=True):
        link = min(range(len(rates)), key=lambda link: ends[link] + size / rates[link])
        ends[link] += size / rates[link]
    return max(ends)


def files(count: int, seed: int) -> list[int]:
    rng = random.Random(seed)
    return [int(6_000_000 * rng.uniform(0.4, 1.6)) for _ in range(count)]


@pytest.mark.medium
@pytest.mark.parametrize(("count", "least"), [(40, 0.94), (100, 0.96)])
@pytest.mark.timeout(90)
def test_batch_finishes_about_as_fast_as_the_best_split(count: int, least: float) -> None:
    rates = [RATE] * 4
    ratios = [best(sizes, rates) / seconds(sizes, rates) for sizes in (files(count, seed) for seed in range(8))]
    assert mean(ratios) > least
    assert min(ratios) > 0.9


@pytest.mark.medium
def test_moving_queued_tasks_shortens_the_batch() -> None:
    rates = [2 * RATE, RATE, RATE, RATE // 2]
    lists = [files(40, seed) for seed in range(4)]
    assert mean(seconds(one, rates) for one in lists) < 0.95 * mean(
        seconds(one, rates, cluster_merge=False) for one in lists
    )
