"""The comparisons with other programs. They are parts of the other benchmarks, with sizes that fit into ten minutes."""

import asyncio
import tempfile
from pathlib import Path

import msgspec

from ariacluster_node.aria2.binary import locate
from tests.bench import groups, idle
from tests.bench.dispatch import one_file
from tests.bench.dispatch.lines import Line
from tests.bench.downloads import cpu as download_cpu
from tests.bench.downloads.speed import SMALL_BYTES, median_costs
from tests.bench.downloads.testbed import Workload, connections, testbed
from tests.bench.files import cpu as copy_cpu
from tests.bench.files.two_nodes import two_nodes
from tests.support import nodes, ports, processes

from .results import Row, Unit

MB = 1_000_000


class Sizes(msgspec.Struct, frozen=True, kw_only=True):
    """The work of a run."""

    model_mb: int
    relayed_mb: int
    """The file that comes over three uplinks."""
    large_mb: int
    """The file for the comparisons on loopback."""
    failover_mb: int
    """The file whose node is killed."""
    folder_files: int
    links: int
    rounds: int
    """The rounds of the comparisons that take only seconds. They report the median."""


FULL = Sizes(model_mb=300, relayed_mb=100, large_mb=1_000, failover_mb=200, folder_files=5_000, links=1_000, rounds=3)
QUICK = Sizes(model_mb=30, relayed_mb=20, large_mb=100, failover_mb=60, folder_files=300, links=100, rounds=1)


async def model(sizes: Sizes) -> list[Row]:
    times, _sent = await groups.model(sizes.model_mb * MB, shards=2)
    return [_row(f"A {sizes.model_mb} MB model to four machines, one internet line", "aria2", times, is_in_readme=True)]


async def uplinks(sizes: Sizes) -> list[Row]:
    aria2c, _extra, ours = await one_file.run_round(sizes.relayed_mb * MB, with_faults=False)
    return [Row(what=f"A {sizes.relayed_mb} MB file with three internet lines", peer="aria2", ours=ours, theirs=aria2c)]


async def folder(sizes: Sizes) -> list[Row]:
    with tempfile.TemporaryDirectory(prefix="bench-") as work:
        groups.write_files(Path(work, "served/set"), sizes.folder_files, groups.FILE_BYTES)
        tuned, defaults, nearby = await groups.folder(Path(work), sizes.folder_files, rounds=1)
    files = f"{sizes.folder_files:,} small files"
    return [
        _row(f"{files}, distant server, default settings", "rclone", defaults, is_in_readme=True),
        _row(f"{files}, distant server, 8 connections", "rclone", tuned),
        _row(f"{files}, local server, 8 connections", "rclone", nearby, is_in_readme=True),
    ]


async def downloads(sizes: Sizes) -> list[Row]:
    large = Workload(size=sizes.large_mb * MB, options=connections(8))
    small = Workload(size=SMALL_BYTES, files=sizes.links, on_disk=True)
    workloads = {
        f"A {sizes.large_mb:,} MB file from a local server": large,
        f"{sizes.links:,} single links to a local server": small,
    }
    rows = []
    async with testbed(nodes.PROGRAM) as bed:
        for what, work in workloads.items():
            aria2c, ours = await median_costs(bed, what, sizes.rounds, work, work)
            rows.append(Row(what=what, peer="aria2", ours=ours.seconds, theirs=aria2c.seconds))
        cpu = await download_cpu.compare(bed, "CPU time", large.size, sizes.rounds, aim="")
    return [*rows, _row("CPU time per GB of a download", "aria2", cpu, unit="s of CPU")]


async def copies(sizes: Sizes) -> list[Row]:
    async with two_nodes(nodes.PROGRAM, sizes.large_mb * MB) as pair:
        lines = {
            "Syncthing": await copy_cpu.compare(pair, "Syncthing", copy_cpu.syncthing, rounds=1, aim=""),
            "rsync": await copy_cpu.compare(pair, "rsync", copy_cpu.rsync_over_ssh, rounds=1, aim=""),
        }
    return [_row("CPU time per GB of a copy", peer, line, unit="s of CPU") for peer, line in lines.items()]


async def memory(_sizes: Sizes) -> list[Row]:
    """Compare a node without downloads or visitors with an aria2c that waits for calls."""
    aria2c = [str((await locate()).path), "--no-conf", "--enable-rpc", f"--rpc-listen-port={ports.free_port()}"]
    with tempfile.TemporaryDirectory(prefix="bench-") as work:
        async with (
            nodes.cluster(Path(work, "node"), 1, arguments=["--ui"]) as cluster,
            processes.running(aria2c, Path(work)) as plain,
        ):
            await asyncio.sleep(idle.SETTLE_S)
            ours, theirs = await _resident_mb(cluster.nodes[0].process), await _resident_mb(plain)
    return [Row(what="Memory while idle", peer="aria2", ours=ours, theirs=theirs, unit="MB", is_in_readme=True)]


CASES = (model, uplinks, folder, downloads, copies, memory)


async def _resident_mb(program: processes.Process) -> float:
    return sum(int(process.memory_info().rss) for process in await program.family()) / MB


def _row(what: str, peer: str, line: Line, *, unit: Unit = "s", is_in_readme: bool = False) -> Row:
    assert line.best is not None
    return Row(what=what, peer=peer, ours=line.ours, theirs=line.best, unit=unit, is_in_readme=is_in_readme)
