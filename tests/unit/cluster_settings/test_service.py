import asyncio

import msgspec
import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import MAX_ORIGINS, MIN_FREE, ClusterSettings, Strategy
from ariacluster.protocol.requests import SettingsPatch
from ariacluster_node.cluster_settings.service import SettingsService
from tests.support.fakes.site import FakeSite


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("mn")


@pytest.fixture(params=["m", "n"], ids=["leader", "follower"])
def policies(site: FakeSite, request: pytest.FixtureRequest) -> SettingsService:
    return site.nodes[request.param].services.cluster_settings


async def test_patch_changes_only_given_settings(site: FakeSite, policies: SettingsService) -> None:
    assert policies.show() == ClusterSettings(origin_limits={}, min_free=MIN_FREE)
    assert (await policies.change(SettingsPatch(strategy="tags", min_free=5))).strategy == "tags"
    known = await policies.change(SettingsPatch(origin_connections=9))
    assert known == ClusterSettings(strategy=Strategy.TAGS, origin_connections=9, origin_limits={}, min_free=5)
    await site.settled()
    assert all(node.services.cluster_settings.show() == known for node in site.nodes.values())
    last = site.consensus.last
    assert await policies.change(SettingsPatch(strategy="tags")) == await policies.change(SettingsPatch()) == known
    assert site.consensus.last == last, "no change needs no log entry"


async def test_origin_limits_are_merged(policies: SettingsService) -> None:
    await policies.change(SettingsPatch(origin_limits={"B.Example": 2, "a.example:8080": 3, "[fd00::1]:81": 1}))
    known = await policies.change(SettingsPatch(origin_limits={"b.example": None, "nobody": None, "[::1]": 0}))
    assert known.origin_limits == {"[::1]": 0, "[fd00::1]:81": 1, "a.example:8080": 3}


async def test_simultaneous_changes_are_all_kept(site: FakeSite) -> None:
    m, n = (node.services.cluster_settings for node in site.nodes.values())
    patches = SettingsPatch(strategy="tags"), SettingsPatch(min_free=5), SettingsPatch(origin_limits={"a": 1})
    others = SettingsPatch(max_attempts=9), SettingsPatch(slots=3), SettingsPatch(origin_limits={"b": 2})
    await asyncio.gather(*map(m.change, patches), *map(n.change, others))
    await site.settled()
    assert m.show() == ClusterSettings(
        strategy=Strategy.TAGS, min_free=5, origin_limits={"a": 1, "b": 2}, max_attempts=9, slots=3
    )


async def test_unknown_strategy_is_refused(policies: SettingsService) -> None:
    with pytest.raises(InvalidInput, match="least_loaded, round_robin, random, tags") as caught:
        await policies.change(SettingsPatch(strategy="best", origin_connections=3))
    assert caught.value.field == "strategy"
    assert policies.show().origin_connections == 0, "nothing half-applied"


@pytest.mark.parametrize(
    "origin", ["", "http://a", "a/b", "a:b", "a:99999", "a:", "u@h", "a?b", "a b", "[::1", "a\x00", "h" * 256]
)
async def test_invalid_server_is_refused(policies: SettingsService, origin: str) -> None:
    with pytest.raises(InvalidInput) as caught:
        await policies.change(SettingsPatch(origin_limits={origin: 3}))
    assert caught.value.field is not None
    assert caught.value.field.startswith("origin_limits.")


async def test_number_of_origin_limits_is_limited(policies: SettingsService) -> None:
    longest: dict[str, int | None] = {f"{n:0255d}": 1_000_000 for n in range(MAX_ORIGINS)}
    assert len((await policies.change(SettingsPatch(origin_limits=longest))).origin_limits) == MAX_ORIGINS
    with pytest.raises(InvalidInput) as caught:
        await policies.change(SettingsPatch(origin_limits={"one.more": 1}))
    assert caught.value.field == "origin_limits"


async def test_retries_timeouts_and_slots_are_cluster_settings(policies: SettingsService) -> None:
    patch = SettingsPatch(
        max_attempts=9, retry_delay=0.5, max_retry_delay=60, node_timeout=5, forget_after=100, slots=8
    )
    known = await policies.change(patch)
    assert (known.max_attempts, known.retry_delay, known.max_retry_delay) == (9, 0.5, 60)
    assert (known.node_timeout, known.forget_after, known.slots) == (5, 100, 8)
    back = await policies.change(
        SettingsPatch(max_attempts=None, retry_delay=None, node_timeout=None, forget_after=None, slots=None)
    )
    assert (back.max_attempts, back.retry_delay, back.max_retry_delay) == (5, 2, 60)
    assert (back.node_timeout, back.forget_after, back.slots) == (None, None, None)


@pytest.mark.parametrize(
    ("patch", "field"),
    [
        (SettingsPatch(retry_delay=301), "retry_delay"),
        (SettingsPatch(max_retry_delay=1), "max_retry_delay"),
        (SettingsPatch(retry_delay=9, max_retry_delay=8), "retry_delay"),
    ],
)
async def test_retry_delay_above_maximum_is_refused(
    policies: SettingsService, patch: SettingsPatch, field: str
) -> None:
    with pytest.raises(InvalidInput, match="maximum retry delay") as caught:
        await policies.change(patch)
    assert caught.value.field == field


@pytest.mark.parametrize(
    ("field", "text"),
    [
        ("data_cap", "much"),
        ("data_cap", "1,500 TB"),
        ("data_cap", "0.1"),
        ("time_zone", "../../etc/passwd"),
        ("time_zone", "Europe"),
        pytest.param("time_zone", "a." * 400 + "/b", id="time_zone-dots"),
        ("notify", "syslog://localhost"),
        ("notify", "mailto://me@example.org?%70gppub=/etc/passwd"),
        ("notify", "ntfy://***abcdef"),
        ("notify", "https://example.org/***abcdef"),
        ("notify", "ntfy://" + "x" * 1000),
        ("notify_on", "everything"),
    ],
    ids=lambda text: text[:20],
)
async def test_invalid_text_names_its_field(site: FakeSite, field: str, text: str) -> None:
    with pytest.raises(InvalidInput) as caught:
        await site.leader().services.cluster_settings.change(SettingsPatch(**{field: text}))
    assert caught.value.field == field


async def test_data_cap_is_stored_with_decimal_points(site: FakeSite) -> None:
    saved = await site.leader().services.cluster_settings.change(SettingsPatch(data_cap="1,5 TB, lte=2,5 GB"))
    assert saved.data_cap == "1.5 TB, lte=2.5 GB"


async def test_addresses_with_a_comma_between_them_are_two_targets(site: FakeSite) -> None:
    patch = SettingsPatch(notify="http://127.0.0.1:1/one, http://127.0.0.1:1/two,http://127.0.0.1:1/one")
    assert len((await site.leader().services.cluster_settings.change(patch)).notify_targets) == 2


async def test_full_disk_is_reported_unless_the_user_turns_it_off(site: FakeSite) -> None:
    settings = site.leader().services.cluster_settings
    assert "node_problem" in (await settings.change(SettingsPatch(notify="ntfy://first"))).notify_on
    await settings.change(SettingsPatch(notify_on="task_completed,task_failed,node_lost"))
    assert "node_problem" not in (await settings.change(SettingsPatch(notify="ntfy://second"))).notify_on


async def test_slow_hours_are_in_the_time_zone_of_the_cluster(site: FakeSite) -> None:
    node, hour = site.leader(), (site.clock.now() // 3_600_000 + 9) % 24
    for zone, slow in (("Asia/Tokyo", True), ("UTC", False)):
        await node.services.cluster_settings.change(
            SettingsPatch(slow_hours=f"{hour:02}:00-{hour + 1:02}:00", time_zone=zone)
        )
        assert node.cluster_status.status().slow_mode is slow


async def test_slow_mode_that_is_switched_off_returns_with_the_next_slow_hours(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, hour = site.leader(), site.clock.now() // 3_600_000
    settings = node.services.cluster_settings
    hours = ", ".join(f"{begin % 24:02}:00-{begin % 24 + 1:02}:00" for begin in (hour, hour + 2))
    await settings.change(SettingsPatch(slow_hours=hours, time_zone="UTC"))
    assert (await settings.change(SettingsPatch(slow_mode="off"))).slow_mode_until == (hour + 1) * 3_600_000
    assert not node.cluster_status.status().slow_mode

    monkeypatch.setattr(node.adapters.clock, "now", lambda: (hour + 2) * 3_600_000)
    assert node.cluster_status.status().slow_mode
    assert settings.show().slow_mode == "auto"
    assert (await settings.change(SettingsPatch(slow_hours=hours))).slow_mode == "auto"
    assert (await settings.change(SettingsPatch(slow_mode="off"))).slow_mode_until == (hour + 3) * 3_600_000


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("https://ada:secret@example.org/secret?secret", "https://example.org/***"),
        ("mailtos://ada:secret@example.org?to=bob@example.org", "mailtos://example.org/***"),
        ("mailtos://ada:s@ecr/et@example.org", "mailtos://***"),
        ("ntfys://ntfy.example.org/secret", "ntfys://ntfy.example.org/***"),
        ("ntfy://secret", "ntfy://***"),
    ],
)
async def test_notification_target_shows_only_its_server(site: FakeSite, url: str, shown: str) -> None:
    settings = site.leader().services.cluster_settings
    saved = await settings.change(SettingsPatch(notify=url))
    assert saved.notify[:-6] == shown
    assert await settings.change(SettingsPatch(notify=saved.notify)) == saved


async def test_torrent_nodes_is_a_member_or_any_one_tag(site: FakeSite, policies: SettingsService) -> None:
    for text in ("m", " vpn=yes ", ""):
        assert (await policies.change(SettingsPatch(torrent_nodes=text))).torrent_nodes == text.strip()
    for text in ("nobody", "all", "vpn=", "=yes", "vpn=yes,fast=yes", "vpn = yes"):
        with pytest.raises(InvalidInput) as refused:
            await policies.change(SettingsPatch(torrent_nodes=text))
        assert refused.value.field == "torrent_nodes"


async def test_torrent_nodes_leaves_out_a_later_node_with_the_same_name(
    site: FakeSite, policies: SettingsService
) -> None:
    await policies.change(SettingsPatch(torrent_nodes="m"))
    chosen, settings = site.nodes["m"].me, site.leader().replica.state.settings
    assert settings.is_torrent_node(chosen)
    assert not settings.is_torrent_node(msgspec.structs.replace(chosen, id="f" * 16))
