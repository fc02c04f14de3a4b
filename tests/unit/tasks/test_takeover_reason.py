"""A download whose node is offline says when it goes on."""

import pytest

from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.state.commands import Assign, Release, Start, Submit
from tests.support.fakes.site import FakeSite

LINK = "http://server/file"


async def site_with_download(repeat_s: float | None = None, *, is_pinned: bool = False) -> FakeSite:
    """Return a cluster whose node b has reported a download six seconds ago."""
    site = await FakeSite.with_nodes("abc")
    b = site.nodes["b"].me.id
    spec = TaskSpec(urls=(LINK,), node=b if is_pinned else None)
    await site.commit(Submit("t", spec), Assign("t", 1, b, "placement.only"), Start("t", 1))
    for node in site.nodes.values():
        node.node_status.update(StatusReport(node=b, tasks={"t": Progress(attempt=1, repeat_s=repeat_s)}))
    site.clock.advance(6)
    return site


def seen_at(site: FakeSite, name: str) -> TaskResource:
    node = site.nodes[name]
    [task] = node.task_actions.resources([node.task("t")])
    return task


@pytest.mark.parametrize(("repeat_s", "time"), [(None, "14 s"), (10.0, "4 s")])
@pytest.mark.parametrize("asked", "ac")
async def test_every_node_says_how_long_a_download_waits(repeat_s: float | None, time: str, asked: str) -> None:
    site = await site_with_download(repeat_s)
    site.report_from("a", "c")
    task = seen_at(site, asked)
    assert (task.reason_code, task.reason_values["node"], task.reason_values["time"]) == ("waiting.takeover", "b", time)


async def test_pending_download_says_how_long_it_waits_for_its_partial_data() -> None:
    site = await site_with_download()
    await site.commit(Release("t", 1, "released.left", silent_ms=1000))
    site.report_from("a", "c")
    assert seen_at(site, "a").reason_values["time"] == "14 s"


async def test_pinned_download_waits_only_for_its_node() -> None:
    site = await site_with_download(is_pinned=True)
    site.report_from("a", "c")
    assert seen_at(site, "a").reason_code == "waiting.pinned_absent"


async def test_no_time_is_promised_if_the_free_slots_are_not_enough_for_all() -> None:
    site = await site_with_download()
    b = site.nodes["b"].me
    for name in map(str, range(2 * b.slots)):
        await site.commit(Submit(name, TaskSpec(urls=(f"{LINK}{name}",))), Assign(name, 1, b.id, "placement.only"))
    site.report_from("a", "c")
    assert seen_at(site, "a").reason_code == "waiting.successor"


async def test_node_without_recent_reports_calls_nobody_offline() -> None:
    assert seen_at(await site_with_download(), "c").reason_code == "placement.only"


async def test_live_updates_count_down_and_end_when_the_node_is_back() -> None:
    site = await site_with_download()
    hub = site.nodes["a"].event_hub

    def update(*reporting: str) -> bytes:
        site.clock.advance(1)
        site.report_from("a", "c")
        for name in reporting:
            report = site.nodes["a"].node_status.view(site.nodes[name].me.id).report
            assert report
            site.nodes["a"].node_status.update(report)
        changes: dict[str, bytes] = {}
        hub._refresh_tasks(filter(hub._may_have_changed, ["t"]), changes, set())
        return changes["t"]

    assert b"13 s" in update()
    assert b"12 s" in update()
    assert b"placement.only" in update("b")
