"""Statistics and data caps."""

from datetime import date, timedelta

import pytest
from msgspec.structs import replace

from ariacluster.domain.settings import DAY_S, ClusterSettings
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.cluster_resources import INTERNET, DayUsage
from ariacluster_node.aria2.interface import Download
from ariacluster_node.state import log_codec, snapshot
from ariacluster_node.state.commands import RecordUsage, Register, Submit, UpdateSettings
from ariacluster_node.state.traffic_usage import MAX_DAYS, MAX_NAMES
from ariacluster_node.worker.usage_meter import billing_month
from tests.support.fakes.site import SPEC, FakeSite, SiteNode


async def download(node: SiteNode, *progress: int, spec: TaskSpec = SPEC, resumes: bool = False) -> None:
    node.usage.start(Task(id="t", spec=spec, seq=1, created_at=0, updated_at=0), resumes=resumes)
    for completed in progress:
        node.usage.observe({"t": Download(gid="t", status="active", total=1000, completed=completed)})
    node.usage.observe({})
    await node.usage.record()


async def test_partial_data_is_not_counted() -> None:
    site = FakeSite()
    m, n = await site.up("mn")
    await download(m, 100, 400, spec=replace(SPEC, tags={"kind": "iso"}))
    await download(n, 0, 400, 1000, resumes=True)
    [day] = n.usage.statistics().days
    assert (day.nodes, day.tags, day.uplinks) == ({"m": 400, "n": 600}, {"kind=iso": 400}, {"default": 1000})


async def test_cap_stops_the_nodes_of_one_uplink_until_the_next_month() -> None:
    site = FakeSite()
    m, n, o = nodes = await site.up("mno")
    await site.commit(
        Register(replace(o.me, own_tags={"uplink": "lte"})), UpdateSettings(ClusterSettings(data_cap="900, lte=900"))
    )
    await download(m, 500)
    await download(o, 500)
    assert not any(node.usage.cap_problem() for node in nodes)
    await download(n, 500)
    await site.settled()
    assert [bool(node.usage.cap_problem()) for node in nodes] == [True, True, False]
    site.clock.advance(31 * DAY_S)
    assert not m.usage.cap_problem()


async def test_task_counts_the_bytes_of_all_its_attempts() -> None:
    site = FakeSite()
    m, n = await site.up("mn")
    await site.commit(Submit("t", SPEC))
    await download(m, 100, 900)
    await download(n, 1000)
    assert n.replica.state.tasks["t"].origin_bytes == 1900


async def test_statistics_are_bounded_and_survive_a_snapshot() -> None:
    site = FakeSite()
    [node] = await site.up("m")
    days = [(date(2026, 1, 1) + timedelta(days=number)).isoformat() for number in range(400)]
    tags = {f"show={number}": 1 for number in range(100)}
    await site.commit(*(RecordUsage(DayUsage(day=day, tags=tags)) for day in days))
    usage = log_codec.decode_snapshot(log_codec.encode_snapshot(snapshot.take(node.replica.state))).usage
    assert list(usage) == days[-MAX_DAYS:]
    assert {(len(day.tags), sum(day.tags.values())) for day in usage.values()} == {(MAX_NAMES + 1, 100)}


@pytest.mark.parametrize(
    ("today", "first_day", "month"),
    [
        ("2026-12-31", 1, ("2026-12-01", "2027-01-01")),
        ("2026-03-27", 28, ("2026-02-28", "2026-03-28")),
        ("2026-01-15", 15, ("2026-01-15", "2026-02-15")),
    ],
)
def test_billing_month_begins_on_the_chosen_day(today: str, first_day: int, month: tuple[str, str]) -> None:
    assert tuple(map(str, billing_month(date.fromisoformat(today), first_day))) == month


async def test_relayed_bytes_are_not_counted_although_aria2_writes_them_later() -> None:
    [node] = await FakeSite().up("m")
    node.usage.start(Task(id="t", spec=SPEC, seq=1, created_at=0, updated_at=0), resumes=False)
    for completed, relayed in ((100, 300), (500, 600), (1000, 600)):
        node.usage.observe({"t": Download(gid="t", status="active", completed=completed, relayed_bytes=relayed)})
    await node.usage.record()
    assert node.usage.statistics().days[0].uplinks == {"default": 400}


@pytest.mark.parametrize("total", [0, 1000])
@pytest.mark.parametrize("seen_while_active", [0, 400])
async def test_speed_of_a_short_download_adds_up_to_its_size(total: int, seen_while_active: int) -> None:
    site = FakeSite()
    [node] = await site.up("m")
    node.usage.start(Task(id="t", spec=SPEC, seq=1, created_at=0, updated_at=0), resumes=False)
    node.usage.observe({"t": Download(gid="t", status="active", total=total, completed=seen_while_active)})
    shown_bytes = 0.0
    for _ in range(20):
        node.usage.observe({"t": Download(gid="t", status="complete", total=1000, completed=1000)})
        site.clock.advance(0.25)
        shown_bytes += 0.25 * node.traffic_meter.speeds(lambda *_: False).get(INTERNET, {}).get("t", 0)
    assert shown_bytes == pytest.approx(1000, rel=0.05)
