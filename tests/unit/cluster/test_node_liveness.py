import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict
from ariacluster.domain.task import Copy, CopyJob, Task, TaskState
from ariacluster_node.cluster.node_liveness import WATCH_S
from ariacluster_node.cluster.peer_messages import Overview, ReceivedReport
from ariacluster_node.peers.status_report import OFFLINE_AFTER_S, Progress, StatusReport
from tests.support.fakes.site import SPEC, FakeSite, SiteNode


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("ab")


@pytest.fixture
def node(site: FakeSite) -> SiteNode:
    return site.nodes["a"]


def report_of(node: SiteNode, cpu: float = 0.0) -> StatusReport:
    return StatusReport(node=node.me.id, cpu=cpu)


async def test_member_without_report_is_offline_without_silence(site: FakeSite, node: SiteNode) -> None:
    views = {view.member.name: view for view in node.node_status.views()}
    assert set(views) == {"a", "b"}
    assert all((v.report, v.silent_for, v.online) == (None, None, False) for v in views.values())


async def test_silence_counts_from_last_report(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"]
    node.node_status.update(report_of(b))
    site.clock.advance(OFFLINE_AFTER_S - 0.1)
    view = node.node_status.view(b.me.id)
    assert view.online
    assert view.silent_for == pytest.approx(OFFLINE_AFTER_S - 0.1)
    site.clock.advance(0.2)
    assert not node.node_status.view(b.me.id).online
    node.node_status.update(report_of(b))
    assert node.node_status.view(b.me.id).online


async def test_disconnected_node_is_offline_until_next_report(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"]
    node.node_status.set_leading(True)
    node.node_status.update(report_of(b))
    site.clock.advance(1)
    node.node_status.disconnected(b.me.id)
    view = node.node_status.view(b.me.id)
    assert not view.online
    assert view.silent_for == pytest.approx(1)
    node.node_status.update(report_of(b))
    assert node.node_status.view(b.me.id).online


async def test_only_leader_considers_disconnections(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"]
    node.node_status.set_leading(True)
    node.node_status.update(report_of(b))
    node.node_status.disconnected(b.me.id)
    node.node_status.set_leading(False)
    assert node.node_status.view(b.me.id).online, "its streams ended with the lead"
    site.clock.advance(1)
    node.node_status.set_leading(True)
    assert not node.node_status.view(b.me.id).online, "it has to call this leader"


async def test_clock_change_does_not_matter(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"]
    node.node_status.update(report_of(b))
    site.clock.jump(3600)
    assert node.node_status.view(b.me.id).silent_for == 0


async def test_new_leader_counts_silence_from_its_start(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"]
    node.node_status.update(report_of(b))
    site.clock.advance(100)
    node.node_status.set_leading(True)
    site.clock.advance(2)
    node.node_status.set_leading(True)
    view = node.node_status.view(b.me.id)
    assert view.silent_for == pytest.approx(2)
    assert not view.online, "a grace period does not mean online"
    node.node_status.set_leading(False)
    assert node.node_status.view(b.me.id).silent_for == pytest.approx(102)
    node.node_status.set_leading(True)
    assert node.node_status.view(b.me.id).silent_for == 0


async def test_silence_without_reports_counts_from_the_election(site: FakeSite, node: SiteNode) -> None:
    node.node_status.set_leading(True)
    site.clock.advance(3)
    assert node.node_status.view(site.nodes["b"].me.id).silent_for == pytest.approx(3)


async def test_overview_keeps_newer_report(site: FakeSite, node: SiteNode) -> None:
    a, b = site.nodes["a"], site.nodes["b"]
    node.node_status.update(report_of(a, cpu=1.0))
    site.clock.advance(1)
    node.node_status.update_all(
        Overview((ReceivedReport(report_of(a, cpu=2.0), 3.0), ReceivedReport(report_of(b, cpu=3.0), 0.5)))
    )
    site.clock.advance(1)
    own, other = node.node_status.view(a.me.id), node.node_status.view(b.me.id)
    assert own.report == report_of(a, cpu=1.0)
    assert own.silent_for == pytest.approx(2)
    assert other.report == report_of(b, cpu=3.0)
    assert other.silent_for == pytest.approx(1.5)
    node.node_status.update_all(Overview((ReceivedReport(report_of(a, cpu=4.0), 1.0),)))
    assert node.node_status.view(a.me.id).report == report_of(a, cpu=4.0)


async def test_reports_include_members_and_times(site: FakeSite, node: SiteNode) -> None:
    a, b, outsider = site.nodes["a"], site.nodes["b"], SiteNode(site, "z")
    began = site.clock.monotonic()
    node.node_status.update(report_of(a))
    site.clock.advance(2)
    node.node_status.update(report_of(b))
    node.node_status.update(report_of(outsider))
    assert node.node_status.reports() == {a.me.id: (report_of(a), began), b.me.id: (report_of(b), began + 2)}


async def test_new_leader_refuses_to_remove_a_node_that_has_yet_to_report(node: SiteNode) -> None:
    node.node_status.set_leading(True)
    with pytest.raises(Conflict, match="online"):
        await node.node_removal.remove("b", force=False)


async def test_node_is_offline_until_it_reports_to_new_leader(site: FakeSite, node: SiteNode) -> None:
    a, b = site.nodes["a"], site.nodes["b"]
    node.node_status.update(report_of(a))
    node.node_status.update(report_of(b, cpu=1.0))
    node.node_status.update_all(Overview((ReceivedReport(report_of(b, cpu=2.0), 0.0),)))
    site.clock.advance(1)
    assert node.node_status.view(b.me.id).online
    node.node_status.set_leading(True)
    assert node.node_status.view(a.me.id).online, "it knows its own status"
    view = node.node_status.view(b.me.id)
    assert not view.online
    assert (view.report, view.silent_for) == (report_of(b, cpu=1.0), 0), "the last report stays visible"
    node.node_status.update_all(Overview((ReceivedReport(report_of(b, cpu=3.0), 0.0),)))
    assert not node.node_status.view(b.me.id).online, "another node's report does not count"
    node.node_status.update(report_of(b))
    assert node.node_status.view(b.me.id).online
    site.clock.advance(1)
    node.node_status.set_leading(True)
    assert node.node_status.view(b.me.id).online, "it is still the leader"
    node.node_status.set_leading(False)
    node.node_status.set_leading(True)
    assert not node.node_status.view(b.me.id).online, "it leads again"


async def test_election_does_not_change_followers_view(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"]
    node.node_status.update_all(Overview((ReceivedReport(report_of(b), 1.0),)))
    site.consensus.lead(b.me.id)
    node.node_status.set_leading(False)
    site.clock.advance(OFFLINE_AFTER_S - 1.1)
    assert node.node_status.view(b.me.id).online
    node.node_status.update_all(Overview((ReceivedReport(report_of(b), OFFLINE_AFTER_S - 0.5),)))
    assert node.node_status.view(b.me.id).online
    assert node.node_status.view(b.me.id).silent_for == pytest.approx(OFFLINE_AFTER_S - 0.5)


async def test_report_of_unknown_node_counts_once_it_is_member(site: FakeSite, node: SiteNode) -> None:
    outsider = SiteNode(site, "z")
    node.node_status.update(report_of(outsider))
    assert {view.member.name for view in node.node_status.views()} == {"a", "b"}
    await site.register(outsider)
    assert node.node_status.view(outsider.me.id).online


async def test_progress_comes_from_the_tasks_node(node: SiteNode) -> None:
    node.node_status.update(StatusReport(node="x", tasks={"t": Progress(attempt=1, completed=5)}))
    assert node.node_status.progress("x", "t") == Progress(attempt=1, completed=5)
    assert node.node_status.progress("x", "u") is None
    assert node.node_status.progress("y", "t") is None
    assert node.node_status.progress(None, "t") is None


async def test_watching_lasts_for_a_while(site: FakeSite, node: SiteNode) -> None:
    assert not node.node_status.is_watched
    node.node_status.keep_watching()
    site.clock.advance(WATCH_S - 0.1)
    assert node.node_status.is_watched
    site.clock.advance(0.2)
    assert not node.node_status.is_watched


async def test_download_on_silent_node_has_no_speed(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"]
    fast = Progress(attempt=1, completed=5, total=9, speed=7, connections=2)
    node.node_status.update(StatusReport(node=b.me.id, tasks={"t": fast}))
    assert node.node_status.progress(b.me.id, "t") == fast
    site.clock.advance(OFFLINE_AFTER_S + 0.1)
    assert node.node_status.progress(b.me.id, "t") == Progress(attempt=1, completed=5, total=9)


@pytest.mark.parametrize(("seconds", "stopping", "expected"), [(6, False, 6), (2, False, 0), (6, True, 0)])
async def test_leader_remembers_a_gap_for_ten_minutes(
    site: FakeSite, node: SiteNode, seconds: int, stopping: bool, expected: int
) -> None:
    b = site.nodes["b"]
    node.node_status.set_leading(True)
    node.node_status.update(StatusReport(node=b.me.id, stopping=stopping))
    node.node_status.disconnected(b.me.id)
    site.clock.advance(seconds)
    node.node_status.update(report_of(b))
    site.clock.advance(599)
    assert node.node_status.view(b.me.id).recent_gap_s == pytest.approx(expected)
    site.clock.advance(2)
    assert not node.node_status.view(b.me.id).recent_gap_s


@pytest.mark.parametrize(("age", "is_outdated"), [(2, False), (30, True)])
async def test_new_leader_knows_whether_a_report_is_a_nodes_last(
    site: FakeSite, node: SiteNode, age: int, is_outdated: bool
) -> None:
    b = site.nodes["b"]
    node.node_status.update_all(Overview((ReceivedReport(report_of(b), age),)))
    node.node_status.set_leading(True)
    site.clock.advance(10)
    assert node.node_status.view(b.me.id).is_report_outdated is is_outdated


async def test_follower_shows_the_progress_of_the_dead_node_until_it_has_its_own(
    site: FakeSite, node: SiteNode
) -> None:
    follower, dead = node.me, site.nodes["b"].me
    copies = (Copy(folder=follower.folder, job=CopyJob.DELIVERY),)
    task = Task(
        id="t", spec=SPEC, seq=1, created_at=0, updated_at=0, state=TaskState.DOWNLOADING, attempt=2, copies=copies
    )
    task = replace(task, node=follower.id, data_node=follower.id)
    node.node_status.update(StatusReport(node=dead.id, tasks={"t": Progress(attempt=1, completed=60)}))
    for own, shown in ((0, 60), (55, 55)):
        node.node_status.update(StatusReport(node=follower.id, tasks={"t": Progress(attempt=2, completed=own)}))
        assert node.node_status.last_progress(task) == Progress(attempt=2, completed=shown)
