"""The speed limit of the whole cluster: slow hours, and how it is divided."""

from datetime import datetime

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import ClusterSettings, SlowMode
from ariacluster.domain.speed_limit import current_limit, minutes_to_next_change, parse_hours
from ariacluster.time_zones import minutes_later
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.scheduler.speed_share import SHARE_VALID_S, SpeedShares, UploadShares, Use, divide
from ariacluster_node.state.commands import UpdateSettings
from tests.support.fakes.site import FakeSite, SiteNode

MONDAY, SATURDAY = 0, 5


@pytest.mark.parametrize(
    ("hours", "day", "hour", "slow"),
    [
        ("mon-fri 08:00-17:00", MONDAY, 8, True),
        ("mon-fri 08:00-17:00", MONDAY, 17, False),
        ("mon-fri 08:00-17:00", SATURDAY, 9, False),
        ("22:00-06:00", SATURDAY, 23, True),
        ("fri 22:00-06:00", SATURDAY, 5, True),
        ("fri 22:00-06:00", SATURDAY, 23, False),
        ("sat-mon 00:00-24:00", MONDAY, 23, True),
        ("tue 08:00-09:00, SAT  10:00-12:00", SATURDAY, 11, True),
        ("", MONDAY, 12, False),
    ],
)
def test_slow_limit_applies_in_slow_hours(hours: str, day: int, hour: int, slow: bool) -> None:
    settings = ClusterSettings(speed_limit=9_000, slow_speed_limit=2_000, slow_hours=hours)
    assert current_limit(settings, 0, (day * 24 + hour) * 60) == (2_000 if slow else 9_000)


@pytest.mark.parametrize(
    ("hours", "wait"),
    [("11:00-13:00, 13:00-14:00", 120), ("mon 11:00-12:00", 167 * 60), ("00:00-24:00", None), ("", None)],
)
def test_next_change_after_monday_noon(hours: str, wait: int | None) -> None:
    assert minutes_to_next_change(ClusterSettings(slow_hours=hours), 12 * 60) == wait


def test_next_change_follows_daylight_saving_time() -> None:
    times = ("2026-03-28T22:00:30+01:00", "2026-03-29T06:00:00+02:00")
    evening, morning = (int(datetime.fromisoformat(text).timestamp()) * 1000 for text in times)
    assert minutes_later(evening, "Europe/Berlin", 8 * 60) == morning


def test_slow_mode_overrides_slow_hours() -> None:
    noon = 12 * 60
    settings = ClusterSettings(slow_speed_limit=2_000, slow_hours="08:00-17:00")
    assert current_limit(msgspec.structs.replace(settings, slow_mode=SlowMode.OFF), 0, noon) == 0
    assert current_limit(msgspec.structs.replace(settings, slow_mode=SlowMode.ON, slow_hours=""), 0, noon) == 2_000


@pytest.mark.parametrize("text", ["8-17", "mon 08:00", "noo 08:00-09:00", "25:00-26:00", "08:00-08:00", "08:61-09:00"])
def test_invalid_hours_are_refused(text: str) -> None:
    with pytest.raises(InvalidInput):
        parse_hours(text)


@given(
    st.integers(1_000, 10**10),
    st.dictionaries(
        st.text(max_size=2), st.builds(Use, st.integers(0, 10**9), st.integers(0, 10**9), st.booleans()), min_size=1
    ),
)
def test_shares_never_exceed_the_limit(limit: int, nodes: dict[str, Use]) -> None:
    shares = divide(limit, nodes)
    assert shares.keys() == nodes.keys()
    assert 0.99 * limit - len(nodes) <= sum(shares.values()) <= limit
    assert min(shares.values()) > 0


def test_unused_shares_go_to_nodes_that_can_use_them() -> None:
    uses = {"fast": Use(500, 500, True), "slow": Use(20, 500, True), "idle": Use(0, 0, False)}
    shares = divide(1_000, uses)
    assert shares["fast"] > 800
    assert shares["slow"] > 20


@pytest.fixture
async def site() -> FakeSite:
    site = await FakeSite.with_nodes("ab")
    await site.commit(UpdateSettings(ClusterSettings(speed_limit=1_000_000)))
    return site


def shares_of(site: FakeSite, node: SiteNode) -> SpeedShares:
    return SpeedShares(node.replica, node.node_status, site.clock)


async def test_node_without_leader_takes_an_equal_share(site: FakeSite) -> None:
    follower = next(node for node in site.nodes.values() if not node.replica.is_active_leader)
    shares = shares_of(site, follower)
    assert shares.update() == 500_000
    shares.receive(900_000)
    assert shares.update() == 900_000
    site.clock.advance(SHARE_VALID_S + 0.1)
    assert shares.update() == 500_000


async def test_leader_keeps_the_share_of_a_silent_node(site: FakeSite) -> None:
    leader = next(node for node in site.nodes.values() if node.replica.is_active_leader)
    other = next(node for node in site.nodes.values() if node is not leader)
    shares, running = shares_of(site, leader), {"0" * 16: Progress(attempt=1, completed=0, total=9, active=True)}
    leader.node_status.update(StatusReport(node=leader.me.id, tasks=running, download_speed=500_000))
    assert shares.update() == 500_000
    leader.node_status.update(StatusReport(node=other.me.id))
    assert shares.update() > 900_000
    assert shares.update() + shares.share_of(other.me.id) <= 1_000_000


async def test_upload_limit_goes_to_the_nodes_that_upload(site: FakeSite) -> None:
    await site.commit(UpdateSettings(ClusterSettings(upload_limit=1_000)))
    other, leader = sorted(site.nodes.values(), key=lambda node: node.replica.is_active_leader)
    shares = UploadShares(leader.replica, leader.node_status, site.clock)
    leader.node_status.update(StatusReport(node=leader.me.id, upload_speed=500))
    assert shares.update() == 500, "the silent node may still upload"
    leader.node_status.update(StatusReport(node=other.me.id, download_speed=9_000))
    assert (shares.update(), shares.share_of(other.me.id)) == (950, 50)


async def test_new_limit_applies_before_the_next_update(site: FakeSite) -> None:
    shares = shares_of(site, site.nodes["a"])
    for limit in (0, 1_000, 0):
        await site.commit(UpdateSettings(ClusterSettings(speed_limit=limit)))
        assert shares.own_share() == limit // 2
