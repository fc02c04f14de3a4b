"""The status tells how the cluster goes on without a node, and suggests removing it only after hours."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.cluster.peer_messages import Overview
from ariacluster_node.cluster.status.problems import ELECTION_NEWS_MS, LONG_GONE_MS
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.state.commands import Assign, MarkLost, RecordLeader, Register, Start, Submit
from tests.support.fakes.site import FakeSite


async def site_with_dropout(*repeat_s: float, is_pinned: bool = False) -> FakeSite:
    """Return a cluster whose node b has a download for each `repeat_s`, and has closed its stream a second ago."""
    site = await FakeSite.with_nodes("abc")
    leader, b = site.nodes["a"].node_status, site.nodes["b"].me.id
    tasks = {f"t{number}": Progress(attempt=1, repeat_s=seconds) for number, seconds in enumerate(repeat_s)}
    for task in tasks:
        spec = TaskSpec(urls=(f"http://server/{task}",), node=b if is_pinned else None)
        await site.commit(Submit(task, spec), Assign(task, 1, b, "placement.next"), Start(task, 1))
    leader.set_leading(True)
    for node in site.nodes.values():
        node.node_status.update(StatusReport(node=b, tasks=tasks))
    leader.disconnected(b)
    site.clock.advance(1)
    site.report_from("a", "c")
    site.nodes["c"].node_status.update_all(Overview((), dropouts=leader.dropouts()))
    return site


def problems(site: FakeSite, name: str = "c") -> list[str]:
    return site.nodes[name].cluster_status.status().problems


@pytest.mark.parametrize(
    ("repeat_s", "is_pinned", "outlook"),
    [
        ((1, 1), False, "2 downloads go on elsewhere in 2 s."),
        ((1, 9), False, "2 downloads go on elsewhere within 8 s."),
        ((1,), True, "1 download waits, because no other node can take it over."),
    ],
)
async def test_every_node_counts_down_at_once(repeat_s: tuple[float, ...], is_pinned: bool, outlook: str) -> None:
    site = await site_with_dropout(*repeat_s, is_pinned=is_pinned)
    assert problems(site, "a") == problems(site, "c") == [f"b is offline. {outlook}"]


async def test_node_that_is_back_is_online_with_the_next_overview() -> None:
    site = await site_with_dropout(1)
    site.report_from("b")
    site.nodes["c"].node_status.update_all(Overview((), dropouts=site.nodes["a"].node_status.dropouts()))
    assert problems(site) == []


async def test_nodes_that_have_yet_to_report_to_a_new_leader_are_not_called_offline() -> None:
    site = await FakeSite.with_nodes("abc")
    site.nodes["a"].node_status.set_leading(True)
    site.clock.advance(2)
    assert (site.nodes["a"].node_status.dropouts(), problems(site, "a")) == ({}, [])


@pytest.mark.parametrize(
    ("repeat_s", "expected"), [((), []), ((1,), ["b is asleep. 1 download goes on elsewhere in 2 s."])]
)
async def test_sleeping_machine_is_named_only_while_downloads_wait(
    repeat_s: tuple[float, ...], expected: list[str]
) -> None:
    site = await site_with_dropout(*repeat_s)
    await site.commit(Register(replace(site.nodes["b"].me, machine="laptop")))
    assert problems(site) == expected


async def test_election_is_told_for_a_while_if_it_has_replaced_the_offline_node() -> None:
    site = await site_with_dropout()
    a, b, c = (node.me.id for node in site.nodes.values())
    await site.commit(RecordLeader(a, 7, c, 400))
    assert problems(site) == ["b is offline."]
    await site.commit(RecordLeader(a, 8, b, 412))
    assert problems(site) == ["b is offline. a became leader after 0.4 s."]
    site.clock.advance(ELECTION_NEWS_MS / 1000)
    site.report_from("a", "c")
    assert problems(site) == ["b is offline."]


@pytest.mark.parametrize("names", ["ab", "abc"])
async def test_removal_is_suggested_only_after_hours(names: str) -> None:
    site = await FakeSite.with_nodes(names)
    b = site.nodes["b"].me.id
    await site.commit(MarkLost(b, site.nodes["a"].clock.now()))
    site.consensus.cut(b)
    for seconds, is_suggested in ((LONG_GONE_MS / 1000 - 1, False), (1, True)):
        site.clock.advance(seconds)
        site.report_from(*names.replace("b", ""))
        [problem] = problems(site, "a")
        assert ("`ariacluster node rm b`" in problem) == is_suggested


async def test_downloads_of_an_offline_node_come_first_in_the_summary() -> None:
    site = await site_with_dropout(1)
    leader = site.nodes["a"]
    await site.commit(Submit("u", TaskSpec(urls=("http://server/u",))), Assign("u", 1, leader.me.id, ""), Start("u", 1))
    leader.node_status.update(StatusReport(node=leader.me.id, tasks={"u": Progress(attempt=1, speed=9)}))
    assert [task.id for task in leader.event_hub._fastest(2)] == ["t0", "u"]
