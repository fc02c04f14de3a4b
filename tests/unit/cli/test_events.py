"""`events`: pages, filters and reconnects."""

from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from ariacluster.cli.commands import events
from ariacluster.domain.event_kinds import Kind
from ariacluster.protocol.cluster_resources import HistoryEntry
from ariacluster_node.state.commands import Cancel, RecordIncident
from tests.support.cli import Ran, Run, launch
from tests.support.fakes.served_site import ServedApi, ServedSite


def seqs(ran: Ran) -> list[int]:
    return [msgspec.json.decode(line, type=HistoryEntry).seq for line in ran.out.splitlines()]


async def test_events_shows_the_latest_oldest_first(site: ServedSite, run: Run) -> None:
    for _ in range(80):
        await site.put("pending")
    lines = (await run("events")).out.splitlines()
    assert len(lines) == 50
    assert lines[0].endswith("· file-31.bin was added.") and lines[-1].endswith("· file-80.bin was added.")
    assert len((await run("events", "-n", "3")).out.splitlines()) == 3
    assert len(msgspec.json.decode((await run("events", "-o", "json")).out, type=list[HistoryEntry])) == 50


async def test_events_requests_all_pages(site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "PAGE_SIZE", 10)
    for _ in range(43):  # the first events are that the node has joined, and the cluster's first keys
        await site.put("pending")
    assert seqs(await run("events", "--since", "7", "-o", "ndjson")) == list(range(8, 46))
    assert seqs(await run("events", "--limit", "25", "-o", "ndjson")) == list(range(21, 46))
    assert seqs(await run("events", "--since", "0", "-o", "ndjson")) == list(range(1, 46))


async def test_since_accepts_a_time(site: ServedSite, run: Run) -> None:
    now = datetime.now(UTC)
    for hours in range(8, 0, -1):
        await site.commit(RecordIncident(Kind.NODE_ARIA2_CRASHED, site.leader().me.id, age_ms=hours * 3_600_000))
    assert seqs(await run("events", "--since", "150m", "-o", "ndjson")) == [1, 2, 9, 10], "the node has just joined"
    since = (now - timedelta(hours=3, minutes=1)).isoformat()
    assert seqs(await run("events", "--since", since, "-o", "ndjson")) == [1, 2, 8, 9, 10]
    wrong = await run("events", "--since", "yesterday")
    assert wrong.code == 2 and "--since" in wrong.err


async def test_events_are_filtered(site: ServedSite, run: Run) -> None:
    await site.put("pending")
    await site.add("pi")
    await run("add", "http://o/x")
    assert seqs(await run("events", "--download", "00000001", "-o", "ndjson")) == [3]
    assert seqs(await run("events", "--node", "pi", "-o", "ndjson")) == [4]
    await site.commit(Cancel(site.tasks()[0].id))
    assert seqs(await run("events", "--kind", "node_joined,task_canceled", "-o", "ndjson")) == [1, 4, 6]
    assert seqs(await run("events", "--kind", "download_canceled", "-o", "ndjson")) == [6]
    assert "download_failed" in (await run("events", "--kind", "failed")).err
    assert "x was added.  (cli@" in (await run("events")).out
    nothing = await run("events", "--kind", "cluster_merged")
    assert (nothing.code, nothing.out) == (0, "") and "No matching events" in nothing.err
    assert (await run("events", "--follow", "-o", "json")).code == 2


async def test_events_follow_reconnects(site: ServedSite, api: ServedApi) -> None:
    await site.put("completed", out="first")
    process = await launch("events", "--follow", "--kind", "task_completed", url=api.url)
    assert process.stdout is not None and process.stderr is not None

    async def known() -> str:
        assert process.stdout is not None
        return (await process.stdout.readline()).decode().strip()

    assert (await known()).endswith("✓ alpha downloaded first.")
    await site.put("completed", out="second")
    assert (await known()).endswith("✓ alpha downloaded second.")
    await api.stop()
    await site.put("completed", out="meanwhile")
    await api.start()
    assert (await known()).endswith("✓ alpha downloaded meanwhile.")
    process.terminate()
    _, err = await process.communicate()
    assert process.returncode == 143
    assert err.decode().splitlines()[0].startswith("reconnecting… ") and "connected again" in err.decode()
