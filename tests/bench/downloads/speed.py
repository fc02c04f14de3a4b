"""Time and CPU time of downloads. The sides take turns, because single rounds vary by a factor of two on a shared machine."""

from collections.abc import Sequence
from statistics import median

from msgspec.structs import astuple, replace

from tests.bench.dispatch.lines import Line
from tests.bench.dispatch.parts import progress
from tests.support.servers.nginx import Place

from .testbed import Cost, Testbed, Workload, connections

AIM = "≥ 0.9"
SMALL_BYTES = 100_000
RATE = 4_000_000
"""Bytes per second of one connection behind a redirect. Without a limit, a lost connection would cost nothing."""


async def large(bed: Testbed, size: int, rounds: int) -> list[Line]:
    lines = []
    for what, count in (("one connection", 1), ("eight connections", 8)):
        work = Workload(size=size, options=connections(count))
        plain, ours = await median_costs(bed, what, rounds, work, work)
        lines += _lines(f"one file of {size / 1e6:,.0f} MB", what, ours, plain)
    return lines


async def small(bed: Testbed, files: int, rounds: int) -> list[Line]:
    lines = []
    for what, on_disk, aim in (("in memory", False, "≥ 0.15"), ("on disk", True, "≥ 0.5")):
        work = Workload(size=SMALL_BYTES, files=files, on_disk=on_disk)
        plain, ours = await median_costs(bed, f"small files {what}", rounds, work, work)
        lines += _lines(f"{files:,} files of 100 kB", what, ours, plain, aim=aim)
    return lines


async def redirect(bed: Testbed, place: Place, size: int, rounds: int) -> list[Line]:
    """Compare a signed link with the direct one, which plain aria2c gets. The node chooses the number of connections."""
    work = Workload(size=size, place="slow", rate=RATE)
    plain, direct, signed = await median_costs(
        bed, f"direct and {place}", rounds, work, work, replace(work, place=place)
    )
    part = f"{size / 1e6:,.0f} MB, {RATE / 1e6:.0f} MB/s per connection"
    return [
        *_lines(part, "direct link", direct, plain, aim=""),
        *_lines(part, f"redirect, {place}", signed, plain, aim=""),
        _ratio("", "  against the node's direct link", signed.seconds, direct.seconds, AIM),
    ]


async def median_costs(bed: Testbed, what: str, rounds: int, plain: Workload, *ours: Workload) -> list[Cost]:
    """Return the median costs of plain aria2c, and of a node for each of `ours`."""
    taken = []
    for number in range(rounds):
        async with bed.plain(plain) as run:
            costs = [await run.finish()]
        for work in ours:
            async with bed.cluster(work) as cluster:
                costs.append(await (await bed.submit(cluster.nodes[0], work)).finish())
        taken.append(costs)
        seconds = ", ".join(f"{cost.seconds:.2f} s" for cost in costs[1:])
        progress(f"{what}, {number + 1} of {rounds}: aria2c {costs[0].seconds:.2f} s, node {seconds}")
    return [_median(costs) for costs in zip(*taken, strict=True)]


def _median(costs: Sequence[Cost]) -> Cost:
    seconds, aria2c, node = map(median, zip(*map(astuple, costs), strict=True))
    return Cost(seconds=seconds, aria2c_cpu=aria2c, node_cpu=node)


def _lines(part: str, what: str, ours: Cost, plain: Cost, aim: str = AIM) -> list[Line]:
    return [
        _ratio(part, what, ours.seconds, plain.seconds, aim),
        Line(part="", what="  CPU of the node", ours=ours.node_cpu, unit="s"),
        Line(part="", what="  CPU of aria2c", ours=ours.aria2c_cpu, best=plain.aria2c_cpu, unit="s"),
    ]


def _ratio(part: str, what: str, ours: float, best: float, aim: str) -> Line:
    return Line(part=part, what=what, ours=ours, best=best, unit="s", ratio=best / ours, aim=aim)
