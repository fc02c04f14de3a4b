"""Smoke tests of the benchmarks: they run and clean up. Their results are not checked."""

import tempfile
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import msgspec
import psutil
import pytest

from tests.bench.downloads import speed, testbed
from tests.bench.peers.__main__ import write_documents
from tests.bench.peers.results import Row
from tests.bench.raft.load import Load, measured, quantile
from tests.bench.raft.run import run
from tests.bench.raft.sizes import SUBJECTS, Sizes
from tests.support import nodes

TINY = Sizes(
    name="tiny",
    seconds=0.05,
    nodes=(1,),
    unsynced_nodes=(),
    stock_nodes=(1,),
    kills=1,
    stock_kills=0,
    voters=1,
    learners=1,
    stock_learners=0,
    rows=(200,),
    stock_rows=(),
)


async def tried(subject: str, sizes: Sizes) -> dict[str, Any]:
    """Run one benchmark and return its JSON report."""
    report = await run(sizes, [subject])
    assert report.problems == []
    assert psutil.Process().children() == []
    assert list(Path(tempfile.gettempdir()).glob("ariacluster-bench-*")) == []
    known: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(report))
    assert known.keys() == {"size", "machine", "seconds", "problems", *SUBJECTS}
    assert known["machine"]["sync_ms"] > 0
    assert [name for name in SUBJECTS if known[name]] == [subject]
    return known


@pytest.fixture(autouse=True)
def own_temp(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@pytest.mark.slow
async def test_commits_are_compared_with_plain_pysyncobj() -> None:
    rows = (await tried("commits", TINY))["commits"]
    assert {row["system"] for row in rows} == {"ours", "stock", "stock at its best"}
    assert len(rows) == 3 * len(TINY.loads())
    for row in rows:
        assert row.keys() == {"system", "nodes", "learners", "via", "load", "per_second", "measured"}
        assert row["per_second"] > 0 and row["measured"]["failed"] == 0
        assert 0 < row["measured"]["p50_ms"] <= row["measured"]["p99_ms"] <= row["measured"]["max_ms"]


@pytest.mark.slow
async def test_failover_is_measured() -> None:
    [row] = (await tried("failover", msgspec.structs.replace(TINY, voters=3)))["failover"]
    assert row.keys() == {"system", "nodes", "kills", "min_s", "p50_s", "p90_s", "max_s"}
    assert row["kills"] == 1 and 0 < row["min_s"] <= row["max_s"]


@pytest.mark.slow
async def test_learners_are_measured() -> None:
    """On a busy machine, the time may be over before the first proposal."""
    rows = (await tried("learners", msgspec.structs.replace(TINY, seconds=0.0)))["learners"]
    assert [(row["nodes"], row["learners"], row["via"]) for row in rows] == [(1, 1, "leader"), (1, 1, "learner")]
    assert all(row["per_second"] > 0 for row in rows), rows


@pytest.mark.slow
async def test_snapshot_and_a_joining_node_are_measured() -> None:
    rows = (await tried("snapshot", TINY))["snapshot"]
    assert [row["what"] for row in rows] == ["nothing", "a snapshot is made", "a node joins"]
    assert rows[1]["size_mb"] > 0 and rows[2]["size_mb"] > 0
    assert all(row["rows"] == 200 and row["rss_peak_mb"] > 0 for row in rows)


@pytest.mark.medium
async def test_failed_measurement_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    unknown = msgspec.structs.replace(TINY, nodes=(), stock_nodes=(), voters=2, kills=1)
    monkeypatch.setattr("tests.bench.raft.cluster.SETTLE_S", 1.0)  # one of two nodes is not a quorum
    report = await run(unknown, ["failover"])
    assert report.failover == [] and len(report.problems) == 1
    assert psutil.Process().children() == []


def test_quantile_is_one_of_the_values() -> None:
    assert [quantile([3.0, 1.0, 2.0, 4.0], q) for q in (0.0, 0.5, 0.9, 1.0)] == [1.0, 2.0, 4.0, 4.0]
    assert quantile([], 0.5) == 0.0


def test_batch_counts_as_its_commands() -> None:
    known = measured([0.001, 0.002], 0.5, Load(name="batches", window=1, batch=20), failed=1)
    assert (known.commands, known.per_second, known.failed) == (40, 80.0, 1)
    assert (known.p50_ms, known.p99_ms) == (1.0, 2.0)


@pytest.mark.slow
async def test_signed_link_is_compared_with_plain_aria2c() -> None:
    async with testbed.testbed(nodes.PROGRAM) as bed:
        lines = await speed.redirect(bed, "signed", 100_000, 1)
    assert [line.ratio > 0 for line in lines if line.ratio is not None] == [True] * 3
    assert psutil.Process().children() == []


def test_comparison_shows_wins_ties_and_losses_in_the_tables_and_the_chart(tmp_path: Path) -> None:
    rows = [
        Row(what="Idle", peer="aria2", ours=80, theirs=20, unit="MB", is_in_readme=True),
        Row(what="File", peer="rsync", ours=10.5, theirs=10),
        Row(what="Folder", peer="rclone", ours=5, theirs=10),
    ]
    write_documents(rows, "A caption.", {"A new leader": "0.5 s"}, tmp_path)
    lost = "| Idle | 80 MB | aria2: **20 MB** |\n"
    others = "| File | 10.5 s | rsync: 10.0 s |\n| Folder | **5.0 s** | rclone: 10.0 s |\n"
    assert f"|---|\n{lost}{others}\nA caption.\n" in (tmp_path / "docs/reference/benchmarks.md").read_text("utf-8")
    assert f"|---|\n{lost}\n" in (tmp_path / "README.md").read_text("utf-8")
    assert "|---|\n| A new leader | 0.5 s |\n\n<!--/failover-->" in (
        tmp_path / "docs/reference/benchmarks.md"
    ).read_text("utf-8")

    chart = ElementTree.parse(tmp_path / "docs/assets/benchmarks.svg")
    notes = [note.text for note in chart.findall("*[@class='note']")]
    assert notes == ["2.0× faster than rclone", "about equal to rsync", "4.0× more than aria2"]
    _paper, win, _tie, loss = (bar.attrib for bar in chart.findall("{*}rect"))
    assert int(loss["x"]) + int(loss["width"]) == int(win["x"])
    assert int(loss["width"]) == 2 * int(win["width"])
