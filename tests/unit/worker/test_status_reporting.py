import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable

import msgspec
import pytest

from ariacluster.domain.errors import InvalidInput, NoLeader
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.cluster_resources import INTERNET
from ariacluster_node.aria2.interface import Aria2Totals
from ariacluster_node.cluster.peer_messages import Overview, ReportFrame
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import Assign, Start, Submit
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.worker import status_reporting
from ariacluster_node.worker.link_speed import HALF_LIFE_S, PeakSpeed
from ariacluster_node.worker.worker import Worker
from tests.support.fakes.site import SPEC, FakeSite, SiteNode, turns, working
from tests.support.waiting import guard, until


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status_reporting, "REPORT_INTERVAL_S", 0.002)
    monkeypatch.setattr(status_reporting, "FIRST_RETRY_S", 0.0005)
    monkeypatch.setattr(status_reporting, "MAX_RETRY_S", 0.002)
    monkeypatch.setattr(status_reporting, "CLOCK_INTERVAL_S", float("inf"))
    monkeypatch.setattr(status_reporting, "DOUBTED_CLOCK_INTERVAL_S", float("inf"))


@pytest.fixture
def site() -> FakeSite:
    return FakeSite()


@contextlib.asynccontextmanager
async def reporting(*nodes: SiteNode) -> AsyncIterator[None]:
    async with background_tasks(*(node.status_reporter.run() for node in nodes)):
        yield


async def soon[T](expected: Awaitable[T]) -> T:
    async with asyncio.timeout(guard()):
        return await expected


async def test_report_reaches_leader_with_node_status(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    leader, node = await site.up("ab")
    for name, value in {"evacuate": True, "completion_rate": 1.5}.items():
        monkeypatch.setattr(Worker, name, value, raising=False)
    node.worker.problem = "its disk is full"
    monkeypatch.setattr(node.downloader, "totals", lambda: Aria2Totals(upload_speed=6))
    monkeypatch.setattr(node.traffic_meter, "speeds", lambda _: {"internet": {"t": 5}})
    site.clock.advance(60)
    async with reporting(node):
        await until(lambda: leader.node_status.view(node.me.id).online)
        site.clock.advance(30)
        await until(
            lambda: (report := leader.node_status.view(node.me.id).report) is not None and report.peak_speed == 5
        )
    report = leader.node_status.view(node.me.id).report
    assert report
    assert (report.problem, report.evacuate, report.completion_rate) == ("its disk is full", True, 1.5)
    assert (report.uptime, report.download_speed, report.upload_speed) == (90, 5, 6)
    assert (report.disk_free, report.aria2_version) == (node.machine.now.disk_free, "1.37.0")


async def test_idle_node_measures_its_disk_less_often_unless_it_is_watched(site: FakeSite) -> None:
    (node,) = await site.up("a")
    node.status_reporter._report = StatusReport(node=node.me.id)

    async def reported(free: int) -> int:
        node.machine.now = msgspec.structs.replace(node.machine.now, disk_free=free)
        return (await node.status_reporter.own_report.create(node.status_reporter._report)).disk_free

    assert [await reported(free) for free in range(7)] == [0, 0, 0, 0, 0, 5, 5]
    node.node_status.keep_watching()
    assert [await reported(free) for free in (7, 8)] == [7, 8]


async def test_problem_is_reported_at_once(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    leader, node = await site.up("ab")
    monkeypatch.setattr(status_reporting, "REPORT_INTERVAL_S", 60.0)
    async with reporting(node):
        await until(lambda: leader.node_status.view(node.me.id).online)
        known = leader.node_status.reports()[node.me.id][0]
        assert known.problem, "it is starting"
        async with working(node):
            await until(lambda: not leader.node_status.reports()[node.me.id][0].problem)


async def test_leader_has_its_own_report(site: FakeSite) -> None:
    [leader] = await site.up("a")
    async with reporting(leader):
        await until(lambda: leader.node_status.view(leader.me.id).online)
    assert site.peers.calls == []


async def test_all_reports_use_one_stream(site: FakeSite) -> None:
    leader, node = await site.up("ab")
    async with reporting(node):
        await until(lambda: len(site.peers.frames) >= 5)
        node.machine.now = msgspec.structs.replace(node.machine.now, cpu=55.0)
        await until(lambda: leader.node_status.reports()[node.me.id][0].cpu == 55.0)
    assert site.peers.calls == [("report_stream", leader.api_address)]


async def test_watched_nodes_receive_overview(site: FakeSite) -> None:
    leader, node, third = await site.up("abc")
    leader.node_status.update(StatusReport(node=third.me.id, cpu=9.0))
    async with reporting(node):
        await until(lambda: len(site.peers.frames) >= 3)
        assert node.node_status.view(third.me.id).report is None, "no overview is sent without watchers"
        node.node_status.keep_watching()
        await until(lambda: node.node_status.view(third.me.id).report == StatusReport(node=third.me.id, cpu=9.0))

        def sees_next_report() -> bool:
            """Keep reporting: an older overview that is in flight while the clock advances looks just as new."""
            report = StatusReport(node=third.me.id, cpu=8.0)
            site.clock.advance(0.001)
            leader.node_status.update(report)
            return node.node_status.view(third.me.id).report == report

        await until(sees_next_report)
    assert [frame.watching for frame in site.peers.frames][:3] == [False] * 3


async def test_clocks_are_compared_though_nobody_watches(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status_reporting, "DOUBTED_CLOCK_INTERVAL_S", 60.0)
    leader, node, third = await site.up("abc")
    for right in (leader, third):
        leader.node_status.update(StatusReport(node=right.me.id, clock=site.clock.now() + 3_600_000))
    async with reporting(node):
        await until(lambda: node.clock.now() == site.clock.now() + 3_600_000)


async def test_unreachable_leader_is_retried(site: FakeSite) -> None:
    leader, node = await site.up("ab")
    site.peers.unreachable.add(leader.api_address)
    async with reporting(node):
        await until(lambda: len(site.peers.calls) >= 6)
        assert node.node_status.view(node.me.id).online, "it still has its own report"
        site.peers.unreachable.clear()
        await until(lambda: leader.node_status.view(node.me.id).online)


async def test_lost_stream_is_reopened(site: FakeSite) -> None:
    leader, node = await site.up("ab")
    async with reporting(node):
        await until(lambda: len(site.peers.frames) >= 3)
        site.peers.frames.clear()
        site.peers.disconnect(leader.api_address)
        await until(lambda: len(site.peers.frames) >= 3)
    assert site.peers.calls == [("report_stream", leader.api_address)] * 2


async def test_reports_follow_new_leader(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    old, node, new = await site.up("abc")
    monkeypatch.setattr(status_reporting, "REPORT_INTERVAL_S", 60.0)
    async with reporting(old, node, new):
        await until(lambda: old.node_status.view(node.me.id).online and old.node_status.view(new.me.id).online)
        site.clock.advance(1)
        site.consensus.lead(new.me.id)
        await until(lambda: new.node_status.view(node.me.id).online and new.node_status.view(old.me.id).online)
        assert not old.status_reporter._follower_streams, "streams end with the lead"
        assert len(new.status_reporter._follower_streams) == 2
        site.consensus.depose()
        await until(lambda: not new.status_reporter._follower_streams)
        site.peers.calls.clear()
        await turns()
    assert site.peers.calls == []


async def test_stream_outlasts_a_lapse_of_the_lease(site: FakeSite) -> None:
    leader, node = await site.up("ab")
    async with reporting(leader, node):
        await until(lambda: leader.node_status.view(node.me.id).online)
        site.consensus.leaseless.add(leader.me.id)
        site.peers.calls.clear()
        site.peers.frames.clear()
        await until(lambda: len(site.peers.frames) > 5 or site.peers.calls)
        assert site.peers.calls == []


async def test_node_stops_waiting_for_a_slow_leader_that_was_replaced(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, node, new = await site.up("abc")
    call, is_waiting = site.peers._call, asyncio.Event()

    async def hang_at_old_leader(name: str, api_address: str) -> SiteNode:
        if api_address == old.api_address:
            is_waiting.set()
            await asyncio.Event().wait()
        return await call(name, api_address)

    monkeypatch.setattr(site.peers, "_call", hang_at_old_leader)
    async with reporting(node, new):
        await soon(is_waiting.wait())
        site.consensus.lead(new.me.id)
        await until(lambda: new.node_status.view(node.me.id).online)


async def test_new_leader_does_not_wait_for_slow_disk(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    old, node, new = await site.up("abc")
    monkeypatch.setattr(status_reporting, "REPORT_INTERVAL_S", 60.0)
    async with reporting(node):
        await until(lambda: old.node_status.view(node.me.id).online)
        monkeypatch.setattr(node.machine, "stats", lambda **_: asyncio.Event().wait())
        site.consensus.lead(new.me.id)
        await until(lambda: new.node_status.view(node.me.id).online)


async def test_reelected_leader_receives_reports(site: FakeSite) -> None:
    leader, node = await site.up("ab")
    async with reporting(leader, node):
        await until(lambda: leader.node_status.view(node.me.id).online)
        site.clock.advance(1)
        site.consensus.depose()
        site.consensus.lead(leader.me.id)
        await until(lambda: leader.node_status.view(node.me.id).online)
        await until(lambda: {line.term for line in leader.status_reporter._follower_streams} == {site.consensus.term})


async def test_only_leader_receives_reports(site: FakeSite) -> None:
    leader, node = await site.up("ab")
    with pytest.raises(NoLeader), node.status_reporter.listen():
        pass
    with leader.status_reporter.listen() as line:
        line.receive(ReportFrame(StatusReport(node=node.me.id), watching=True))
        assert (await soon(line.next())).nodes == ()
        site.consensus.lead(node.me.id)
        with pytest.raises(NoLeader):
            line.receive(ReportFrame(StatusReport(node=node.me.id)))


async def test_silent_stream_ends_with_leadership(site: FakeSite) -> None:
    leader, _ = await site.up("ab")
    async with reporting(leader):
        with leader.status_reporter.listen() as line:
            waiting = asyncio.ensure_future(line.next())
            await turns()
            assert not waiting.done()
            site.consensus.depose()
            with pytest.raises(NoLeader):
                await soon(waiting)


async def test_streams_end_with_node(site: FakeSite) -> None:
    [leader] = await site.up("a")
    with leader.status_reporter.listen() as line:
        async with reporting(leader):
            await until(lambda: leader.node_status.view(leader.me.id).online)
        with pytest.raises(NoLeader):
            await soon(line.next())


async def test_slow_reader_gets_latest_overview(site: FakeSite) -> None:
    leader, node, third = await site.up("abc")
    own = StatusReport(node=node.me.id)
    with leader.status_reporter.listen() as line:
        for number in range(5):
            leader.node_status.update(StatusReport(node=third.me.id, cpu=float(number)))
            line.receive(ReportFrame(own, watching=True))
        [received] = (await soon(line.next())).nodes
        assert received.report == StatusReport(node=third.me.id, cpu=4.0), (
            "the latest, and nothing about the node itself"
        )
        waiting = asyncio.ensure_future(line.next())
        await turns()
        assert not waiting.done(), "several requests get one answer"
        waiting.cancel()


async def test_node_asks_again_only_after_answer(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    _, node = await site.up("ab")
    monkeypatch.setattr(status_reporting.LeaderStream, "next", lambda _: asyncio.Event().wait())
    node.node_status.keep_watching()
    async with reporting(node):
        await until(lambda: len(site.peers.frames) >= 5)
    assert [frame.watching for frame in site.peers.frames[:5]] == [True] + [False] * 4


async def test_unwatched_node_receives_no_overview(site: FakeSite) -> None:
    leader, node = await site.up("ab")
    with leader.status_reporter.listen() as line:
        line.receive(ReportFrame(StatusReport(node=node.me.id)))
        waiting = asyncio.ensure_future(line.next())
        await turns()
        assert not waiting.done()
        waiting.cancel()


async def test_report_before_leaders_first_round_counts(site: FakeSite) -> None:
    leader, node = await site.up("ab")
    with leader.status_reporter.listen() as line:
        line.receive(ReportFrame(StatusReport(node=node.me.id)))
        site.clock.advance(1)
        leader.node_status.set_leading(leader.replica.is_active_leader)
        assert leader.node_status.view(node.me.id).online


async def test_disconnected_node_is_offline_until_it_reconnects(site: FakeSite) -> None:
    leader, node = await site.up("ab")
    with contextlib.ExitStack() as later:
        with leader.status_reporter.listen() as line:
            line.receive(ReportFrame(StatusReport(node=node.me.id)))
            again = later.enter_context(leader.status_reporter.listen())
            again.receive(ReportFrame(StatusReport(node=node.me.id)))
        assert leader.node_status.view(node.me.id).online, "the other stream is open"
    assert not leader.node_status.view(node.me.id).online
    with leader.status_reporter.listen():
        assert not leader.node_status.view(node.me.id).online, "it has not reported"


@pytest.mark.parametrize("nodes", [("",), ("x", "y")])
async def test_report_on_another_node_is_refused(site: FakeSite, nodes: tuple[str, ...]) -> None:
    [leader] = await site.up("a")
    *accepted, refused = nodes
    with leader.status_reporter.listen() as line:
        for node in accepted:
            line.receive(ReportFrame(StatusReport(node=node)))
        with pytest.raises(InvalidInput):
            line.receive(ReportFrame(StatusReport(node=refused)))


async def test_refresh_waits_for_an_overview(site: FakeSite) -> None:
    leader, node, third = await site.up("abc")
    leader.node_status.update(StatusReport(node=third.me.id))
    async with reporting(node):
        await node.status_reporter.refresh()
        assert node.node_status.view(third.me.id).online
        assert node.node_status.is_watched


async def test_refresh_uses_open_stream(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    leader, node, third = await site.up("abc")
    monkeypatch.setattr(status_reporting, "REPORT_INTERVAL_S", 60.0)
    async with reporting(node):
        await until(lambda: leader.node_status.view(node.me.id).online)
        for turn in range(3):
            site.clock.advance(status_reporting.MAX_AGE_S)
            leader.node_status.update(StatusReport(node=third.me.id, cpu=float(turn)))
            await node.status_reporter.refresh()
            assert node.node_status.reports()[third.me.id][0].cpu == turn
    assert site.peers.calls == [("report_stream", leader.api_address)]


async def test_refresh_asks_new_leader_after_change(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    old, node, new = await site.up("abc")
    monkeypatch.setattr(status_reporting, "REPORT_INTERVAL_S", 60.0)
    term, speak = site.consensus.term, status_reporting.LeaderStream.next

    async def mute_at_first(line: status_reporting.LeaderStream) -> Overview:
        return await asyncio.Future() if line.term == term else await speak(line)

    monkeypatch.setattr(status_reporting.LeaderStream, "next", mute_at_first)
    async with reporting(old, node):
        await until(lambda: bool(site.peers.frames))
        new.node_status.update(StatusReport(node=new.me.id, cpu=7.0))
        looking = asyncio.ensure_future(node.status_reporter.refresh())
        await until(lambda: site.peers.frames[-1].watching)
        site.consensus.lead(new.me.id)
        async with asyncio.timeout(guard()):
            await looking
        assert node.node_status.reports()[new.me.id][0].cpu == 7.0


async def test_refresh_does_not_wait_for_closed_stream(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    leader, node = await site.up("ab")
    monkeypatch.setattr(status_reporting, "REPORT_INTERVAL_S", 60.0)
    monkeypatch.setattr(status_reporting, "REFRESH_TIMEOUT_S", 60.0)
    monkeypatch.setattr(status_reporting.LeaderStream, "next", lambda _: asyncio.Event().wait())
    async with reporting(node):
        await until(lambda: leader.node_status.view(node.me.id).online)
        looking = asyncio.ensure_future(node.status_reporter.refresh())
        await until(lambda: site.peers.frames[-1].watching)
        assert not looking.done()
        site.peers.unreachable.add(leader.api_address)
        site.peers.disconnect(leader.api_address)
        async with asyncio.timeout(guard()):
            await looking


@pytest.mark.parametrize("shuts_down", [True, False])
async def test_leader_knows_whether_node_vanished_or_shut_down(site: FakeSite, shuts_down: bool) -> None:
    leader, node = await site.up("ab")
    leader.node_status.set_leading(True)
    async with reporting(node):
        await until(lambda: leader.node_status.view(node.me.id).online)
        assert not leader.node_status.view(node.me.id).vanished
    if shuts_down:
        await node.status_reporter.report_stop()
    await until(lambda: not leader.node_status.view(node.me.id).online)
    assert leader.node_status.view(node.me.id).vanished is not shuts_down


async def test_refresh_ends_if_leader_is_silent(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    _, node = await site.up("ab")
    monkeypatch.setattr(status_reporting, "REFRESH_TIMEOUT_S", 0.01)
    monkeypatch.setattr(status_reporting.LeaderStream, "next", lambda _: asyncio.Event().wait())
    async with asyncio.timeout(guard()), reporting(node):
        await node.status_reporter.refresh()
        monkeypatch.setattr(status_reporting, "REFRESH_TIMEOUT_S", 60.0)
        await node.status_reporter.refresh()  # the next one does not wait for it again
        site.consensus.depose()
        site.clock.advance(60)
        await node.status_reporter.refresh()


async def test_leader_is_always_fresh(site: FakeSite) -> None:
    [leader] = await site.up("a")
    await leader.status_reporter.refresh()
    assert site.peers.calls == []


def test_peak_needs_sustained_speed() -> None:
    peak = PeakSpeed()
    assert peak.update(10_000, 0.0) == 0, "one sample is not enough"
    for second in range(1, 31):
        reached = peak.update(1_000, float(second))
    assert reached == pytest.approx(1_000, rel=0.01)
    assert peak.update(5_000, 30.1) < 1_200, "a burst does not count"
    assert peak.update(5_000, 30.1) < 1_200, "a repeated sample changes nothing"


def test_peak_halves_in_half_life() -> None:
    peak = PeakSpeed()
    for second in range(61):
        reached = peak.update(8_000, float(second))
    assert reached == pytest.approx(8_000, rel=0.01)
    for second in range(61, 61 + round(HALF_LIFE_S)):
        reached = peak.update(0, float(second))
    assert reached == pytest.approx(4_000, rel=0.02)
    for second in range(1_000, 1_060):
        reached = peak.update(6_000, float(second))
    assert reached == pytest.approx(6_000, rel=0.01), "it goes up at once"


@pytest.mark.parametrize("delay", range(8))
async def test_heartbeats_stop_when_cancelled_as_the_stream_breaks(site: FakeSite, delay: int) -> None:
    """Both happen at once in a merge. A node whose heartbeats go on never leaves its old cluster."""
    leader, node = await site.up("ab")
    running = asyncio.create_task(node.status_reporter.run())
    await until(lambda: leader.node_status.view(node.me.id).online)
    site.peers.disconnect(leader.api_address)
    await turns(delay)
    running.cancel()
    await until(running.done)


async def test_voter_gets_the_reports_and_gaps_while_the_leader_downloads(site: FakeSite) -> None:
    leader, node, third = await site.up("abc")
    leader.node_status.update(StatusReport(node=third.me.id))
    site.clock.advance(6)
    site.report_from("a")
    leader.node_status.update(StatusReport(node=third.me.id))
    await site.commit(Submit("t", TaskSpec(urls=("http://server/file",))), Assign("t", 1, leader.me.id, ""))
    async with reporting(node):
        await until(lambda: len(site.peers.frames) > 3)
        assert not any(frame.watching for frame in site.peers.frames)
        await site.commit(Start("t", 1))
        await until(lambda: node.node_status.view(third.me.id).recent_gap_s)


async def test_flow_to_a_follower_has_its_speed_again_soon_after_a_stall(site: FakeSite) -> None:
    node, follower = await site.up("ab")
    await site.commit(Submit("t", SPEC), Assign("t", 1, node.me.id, ""), Start("t", 1))
    for rate in [1000] * 10 + [0] * 20 + [1000] * 5:
        for place in (INTERNET, follower.me.id) if rate else ():
            node.traffic_meter.count(place, "t", rate)
        site.clock.advance(0.5)
        report = await node.status_reporter.own_report.create(None)
        site.clock.advance(0.5)
    assert report.sent[follower.me.id].speed == pytest.approx(1000, rel=0.1)
