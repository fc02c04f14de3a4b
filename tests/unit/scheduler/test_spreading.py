"""A node's earlier speed keeps downloads from it only if the node itself was the limit."""

from collections import Counter

import pytest
from msgspec.structs import replace

from ariacluster.domain.member import NodeLimits
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.peers.status_report import NodeView, StatusReport
from ariacluster_node.scheduler.decisions import decide
from ariacluster_node.scheduler.placement import choose
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Proposal, Register, Submit
from ariacluster_node.state.state_machine import apply

from .test_batch_time import Link
from .test_placement import node, task

PEAKS = (1_000_000, 1_000_000, 50_000_000)


@pytest.mark.parametrize(
    ("downloads", "may_be_faster", "limit", "expected"),
    [
        (6, True, 0, [2, 2, 2]),
        (12, True, 0, [4, 4, 4]),
        (1, True, 0, [0, 0, 1]),
        (4, True, 0, [1, 1, 2]),
        (5, False, 0, [0, 0, 5]),
        (6, True, PEAKS[0], [0, 3, 3]),
        (6, True, PEAKS[2], [2, 2, 2]),
    ],
)
def test_downloads_go_to_the_least_loaded_node(
    downloads: int, may_be_faster: bool, limit: int, expected: list[int]
) -> None:
    state, members = ClusterState(), [Link(number, peak).member for number, peak in enumerate(PEAKS)]
    members[0] = replace(members[0], limits=NodeLimits(download_limit=limit))
    submits = (Submit(f"{number:04}", TaskSpec(urls=(f"http://origin/{number}",))) for number in range(downloads))
    apply(state, Proposal(id="1", at=1, node="n0", commands=(*map(Register, members), *submits)))
    views = [
        NodeView(
            member=member,
            report=StatusReport(node=member.id, disk_free=10**12, peak_speed=peak, may_be_faster=may_be_faster),
            silent_for=0.1,
            online=True,
        )
        for member, peak in zip(members, PEAKS, strict=True)
    ]
    given = Counter(command.node for command in decide(state, views, 2, node_timeout=20) if isinstance(command, Assign))
    assert [given[member.id] for member in members] == expected


def test_idle_node_comes_before_a_faster_one_with_a_small_download() -> None:
    busy, idle = node("a", 1, unwritten=1_000_000, unsized=0, speed=50), node("b", speed=1, fastest=50)
    assert idle.view.report
    idle = idle._replace(view=replace(idle.view, report=replace(idle.view.report, may_be_faster=True)))
    choice = choose(task(), [busy, idle])
    assert choice and choice.node == "b"
