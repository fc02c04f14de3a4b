import asyncio
from collections.abc import AsyncIterator

import pytest

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.settings import DAY_S, ClusterSettings
from ariacluster.node_settings import Settings
from ariacluster_node.cluster import node_liveness
from ariacluster_node.cluster.node_liveness import LostNodeMonitor
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import Admit, UpdateSettings
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import FakeSite, SiteNode
from tests.support.missing_paths import missing_path
from tests.support.waiting import until

TIMEOUT, FORGET = 20.0, 100.0


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_liveness, "MEMBER_CHECK_INTERVAL_S", 0.002)


class Looks:
    """Counts a node's checks for lost members."""

    def __init__(self, node: SiteNode, monkeypatch: pytest.MonkeyPatch) -> None:
        self.count = 0
        real = node.node_status.views

        def views() -> object:
            self.count += 1
            return real()

        monkeypatch.setattr(node.node_status, "views", views)


def monitor(site: FakeSite, node: SiteNode, forget_after: float) -> LostNodeMonitor:
    return LostNodeMonitor(
        node.replica,
        node.node_status,
        site.clock,
        lambda: node.home_networks.private,
        node_timeout=TIMEOUT,
        forget_after=forget_after,
    )


@pytest.fixture
async def site(request: pytest.FixtureRequest) -> AsyncIterator[FakeSite]:
    """Three voters with leader `a`, each checking for lost members. A parameter replaces their `forget_after`."""
    forget_after = getattr(request, "param", FORGET)
    site = FakeSite()
    nodes = await site.up("abc")
    send_reports(site, "abc")
    nodes[0].node_status.set_leading(True)
    async with background_tasks(*(monitor(site, node, forget_after).run() for node in nodes)):
        await until(lambda: led(site) == 1)
        yield site


def send_reports(site: FakeSite, names: str) -> None:
    """Send reports from these nodes to the leader."""
    for name in names:
        site.leader().node_status.update(StatusReport(node=site.nodes[name].me.id))


def led(site: FakeSite) -> int:
    """Return the term of the latest recorded leader."""
    return site.leader().replica.state.term


def missed(site: FakeSite, name: str, *, at: str = "") -> int:
    state = site.nodes[at].replica.state if at else site.leader().replica.state
    return state.members[site.nodes[name].me.id].lost_since


async def away(site: FakeSite, name: str, seconds: float) -> None:
    """Keep all nodes reporting except `name`."""
    site.clock.advance(seconds)
    send_reports(site, "abc".replace(name, ""))


async def looked(site: FakeSite, monkeypatch: pytest.MonkeyPatch, times: int = 3) -> None:
    looks = Looks(site.leader(), monkeypatch)
    await until(lambda: looks.count >= times)


async def test_leader_marks_lost_and_returned_nodes(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    since = site.clock.now()
    await away(site, "c", TIMEOUT)
    await looked(site, monkeypatch)
    assert missed(site, "c") == 0
    await away(site, "c", 1)
    await until(lambda: missed(site, "c", at="b") == since)
    entries = site.consensus.last
    await away(site, "c", 10)
    await looked(site, monkeypatch)
    assert site.consensus.last == entries, "once"
    send_reports(site, "abc")
    await until(lambda: missed(site, "c", at="b") == 0)
    assert missed(site, "a") == missed(site, "b") == 0


async def test_long_lost_node_is_removed(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    await away(site, "c", TIMEOUT + 1)
    await until(lambda: missed(site, "c") > 0)
    await away(site, "c", FORGET - TIMEOUT - 1)
    await looked(site, monkeypatch)
    gone = site.nodes["c"].me.id
    assert gone in site.leader().replica.state.members
    await away(site, "c", 0.1)
    await until(lambda: gone not in site.nodes["b"].replica.state.members)


async def test_silence_of_new_member_counts_from_its_admission(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    await away(site, "", 2 * FORGET)
    new, admitted_at = SiteNode(site, "d").me, site.clock.now()
    await site.commit(Admit(new, knows_secret=True))
    await looked(site, monkeypatch)
    await away(site, "", TIMEOUT)
    await looked(site, monkeypatch)
    state = site.leader().replica.state
    assert new.id in state.members
    assert state.members[new.id].lost_since == 0
    await away(site, "", 1)
    await until(lambda: state.members[new.id].lost_since == admitted_at)


async def test_clock_change_removes_nobody(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    entries = site.consensus.last
    site.clock.jump(10**6)
    await looked(site, monkeypatch)
    assert site.consensus.last == entries


async def test_follower_marks_nothing(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    """It gets no heartbeats, so it would consider healthy nodes lost."""
    text: list[object] = []
    for name in "bc":
        monkeypatch.setattr(site.nodes[name].replica, "propose", text.append)
        site.nodes[name].node_status.update(StatusReport(node=site.nodes["a"].me.id))
        site.nodes[name].node_status.set_leading(True)
    entries = site.consensus.last
    await away(site, "", TIMEOUT + 1)
    await looked(site, monkeypatch)
    assert (text, site.consensus.last) == ([], entries)


async def test_leader_without_lease_marks_nothing(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    site.consensus.leaseless.add(site.leader().me.id)
    entries = site.consensus.last
    await away(site, "c", TIMEOUT + 1)
    looks = Looks(site.leader(), monkeypatch)
    await asyncio.sleep(0.02)
    assert (looks.count, site.consensus.last) == (0, entries)
    site.consensus.leaseless.clear()
    await until(lambda: missed(site, "c") > 0)


async def test_next_leader_continues_counting(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ariacluster_node.cluster.node_liveness.MIN_OFFLINE_S", TIMEOUT)
    since = site.clock.now()
    await away(site, "c", TIMEOUT + 1)
    await until(lambda: missed(site, "c", at="b") == since)
    site.nodes["a"].node_status.set_leading(False)
    site.consensus.lead(site.nodes["b"].me.id)
    site.nodes["b"].node_status.set_leading(True)
    send_reports(site, "ab")
    await looked(site, monkeypatch)
    assert led(site) == 2, "the leadership is recorded once"
    assert [e.kind for e in site.nodes["c"].replica.state.history.entries].count(Kind.LEADER_ELECTED) == 2
    assert missed(site, "c") == since, "a missing first report does not mean that it is back"
    await away(site, "c", FORGET - TIMEOUT - 0.9)
    await until(lambda: site.nodes["c"].me.id not in site.nodes["a"].replica.state.members)


async def test_changed_timeouts_apply_at_once(site: FakeSite) -> None:
    await site.commit(UpdateSettings(ClusterSettings(node_timeout=6.0, forget_after=60.0)))
    await away(site, "c", 6.1)
    await until(lambda: missed(site, "c") > 0)
    await away(site, "c", 60)
    await until(lambda: site.nodes["c"].me.id not in site.nodes["a"].replica.state.members)


@pytest.mark.parametrize("site", [Settings().forget_after], indirect=True)
async def test_server_that_is_off_for_a_year_stays_by_default(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    replica, gone = site.leader().replica, site.nodes["c"].me.id
    for days in (30, 365):
        await away(site, "c", days * DAY_S)
        await until(lambda: missed(site, "c") > 0)
        await looked(site, monkeypatch)
        assert gone in replica.state.members
    await site.commit(UpdateSettings(ClusterSettings(forget_after=60.0)))
    await until(lambda: gone not in replica.state.members)


async def test_only_time_at_home_counts_for_removing_a_node(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    leader, gone = site.leader(), site.nodes["c"].me.id
    for private, seconds in ((True, 2 * FORGET), (True, 2 * FORGET), (False, FORGET - 1)):
        leader.home_networks.private = private
        await away(site, "c", seconds)
        await looked(site, monkeypatch)
        assert gone in leader.replica.state.members
    assert missed(site, "c") > 0, "its tasks move all the same"
    await away(site, "c", 2)
    await until(lambda: gone not in leader.replica.state.members)


async def test_failed_mark_is_retried(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    site.consensus.full = True
    since = site.clock.now()
    await away(site, "c", TIMEOUT + 1)
    await looked(site, monkeypatch)
    assert missed(site, "c") == 0
    site.consensus.full = False
    await until(lambda: missed(site, "c") == since)


async def test_running_member_without_path_to_leader_is_not_removed(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, cut_off = site.leader(), site.nodes["c"].me.id
    looks = Looks(leader, monkeypatch)

    async def stays_for(seconds: float) -> bool:
        site.clock.advance(seconds)
        send_reports(site, "ab")
        enough = looks.count + 4
        await until(lambda: looks.count > enough)
        return cut_off in leader.replica.state.members

    leader.node_status.missing_paths = (missing_path(leader.me.id, cut_off),)
    assert await stays_for(2 * FORGET)
    leader.node_status.missing_paths = ()
    assert await stays_for(FORGET - 1), "the node between the two may only be restarting"
    assert not await stays_for(2)
