"""Metrics, checked with Prometheus' own parsers, and readiness."""

import re
import socket
from collections.abc import AsyncIterator, Iterable

import aiohttp
import pytest
from prometheus_client.openmetrics import parser as open_metrics
from prometheus_client.parser import text_string_to_metric_families as plain

from ariacluster.domain.task import FailureKind, Result
from ariacluster_node.api import metrics
from ariacluster_node.api.metrics import Counters
from ariacluster_node.api.server.client_limits import running_server
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import Assign, Complete, Fail, Start, Submit
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.documentation.generate import REFERENCE
from tests.support.fakes.site import SPEC, FakeSite
from tests.support.waiting import until

A, B, M = "a" * 16, "b" * 16, "m" * 8


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("mn")


@pytest.fixture
async def counters(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Counters]:
    monkeypatch.setattr(metrics, "SAMPLE_INTERVAL_S", 0.001)
    counters = site.nodes["m"].counters
    async with background_tasks(counters.run()):
        yield counters


@pytest.fixture
async def url(site: FakeSite, counters: Counters) -> AsyncIterator[str]:
    app = site.nodes["m"].create_app()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        async with running_server(app, taken):
            yield f"http://127.0.0.1:{taken.getsockname()[1]}"


async def get(url: str, accept: str = "") -> tuple[int, str, str]:
    async with aiohttp.ClientSession() as session, session.get(url, headers={"Accept": accept}) as response:
        return response.status, response.headers["Content-Type"], await response.text()


def read(families: Iterable[object]) -> dict[str, float]:
    return {
        sample.name + "".join(f" {value}" for value in sample.labels.values()): sample.value
        for family in families
        for sample in family.samples
    }


async def test_metric_values(site: FakeSite, counters: Counters, url: str) -> None:
    node = site.nodes["m"]
    await node.replica.propose([Submit(A, SPEC)])
    await site.commit(Submit(B, SPEC), Assign(A, 1, M, ""), Assign(B, 1, M, ""), Start(A, 1))
    await site.commit(
        Complete(A, 1, Result(total_bytes=70, file_count=1)), Fail(B, 1, FailureKind.ORIGIN, 22, "404", 0.5)
    )
    node.node_status.update(StatusReport(node=M, download_speed=5, disk_free=3, disk_total=9))
    await until(lambda: read(counters.elections.collect()) == {"ariacluster_elections_total": 1})
    status, kind, text = await get(f"{url}/metrics")
    assert (status, kind.split(";")[0]) == (200, "text/plain")
    known = read(plain(text))
    for name, value in {
        "leader": 1, "has_leader": 1, "has_quorum": 1, "ready": 1, "members": 2, "voters": 2, "elections_total": 1,
        "tasks completed": 1, "tasks failed": 0, "tasks pending": 1, "node_tasks m downloading": 0,
        "attempts_failed_total origin": 1, "tasks_finished_total completed": 1, "finished_bytes_total": 70,
        "node_download_bytes_per_second m": 5, "node_disk_free_bytes m": 3, "node_online m": 1, "node_online n": 0,
        "event_subscribers": 0, "commit_seconds_bucket +Inf": 5, "commit_seconds_count": 5,
    }.items():  # fmt: skip
        assert known[f"ariacluster_{name}"] == value, name
    assert known["ariacluster_applied_index"] > 0
    assert "_created" not in text
    assert known["ariacluster_loop_lag_seconds_count"] > 0


async def test_every_metric_has_help_text(url: str) -> None:
    text = (await get(f"{url}/metrics"))[2]
    names = set(re.findall(r"^# TYPE (\w+)", text, re.MULTILINE))
    assert len(names) > 20
    assert set(re.findall(r"^# HELP (\w+) \w", text, re.MULTILINE)) == names
    documented = set(re.findall(r"ariacluster_\w+", (REFERENCE / "monitoring.md").read_text("utf-8")))
    assert documented and documented <= names


async def test_openmetrics_format_is_supported(url: str) -> None:
    status, kind, text = await get(f"{url}/metrics", "application/openmetrics-text; version=1.0.0")
    assert (status, kind.split(";")[0]) == (200, "application/openmetrics-text")
    assert text.endswith("# EOF\n")
    assert read(open_metrics.text_string_to_metric_families(text))["ariacluster_leader"] == 1


async def test_node_without_a_leader_is_ready_if_none_is_required(site: FakeSite, url: str) -> None:
    assert (await get(f"{url}/readyz"))[0] == 200
    site.consensus.depose()
    status, kind, text = await get(f"{url}/readyz")
    assert (status, kind) == (503, "application/problem+json")
    assert '"no_leader"' in text
    assert (await get(f"{url}/readyz?no_leader"))[0] == 200
    assert (await get(f"{url}/readyz?leader"))[0] == 400
    assert (await get(f"{url}/metrics"))[0] == 200
    site.nodes["m"].replica.detach()
    assert (await get(f"{url}/readyz?no_leader"))[0] == 503
    known = read(plain((await get(f"{url}/metrics"))[2]))
    assert (known["ariacluster_has_leader"], known["ariacluster_ready"]) == (0, 0)
