"""CPU time of a node with its aria2c, until it is quiet again, against plain aria2c.

Both download at the same time, because the speed of a shared machine changes from one minute to the next.
"""

import asyncio
from contextlib import AsyncExitStack
from statistics import median

from msgspec.structs import replace

from tests.bench.dispatch.lines import Line
from tests.bench.dispatch.parts import progress

from .checksums import sha256
from .paced_line import paced_line
from .testbed import Testbed, Workload

LINE_RATE = 50_000_000 // 8


async def measure(bed: Testbed, size: int, rounds: int) -> list[Line]:
    return [
        await compare(bed, "an HTTPS download", size, rounds, "≤ 2.3"),
        await compare(bed, "with a checksum, less one SHA-256", size, rounds, "≤ 2.8", has_checksum=True),
        await compare(bed, "at 50 Mbit/s", min(size // 3, 150_000_000), rounds, "≤ 2.3", rate=LINE_RATE),
    ]


async def compare(
    bed: Testbed, what: str, size: int, rounds: int, aim: str, *, has_checksum: bool = False, rate: int = 0
) -> Line:
    """Return the median CPU seconds per GB of a node and of plain aria2c."""
    taken = []
    for number in range(rounds):
        checksum, hashing_s = await asyncio.to_thread(sha256, bed.new_file(size)) if has_checksum else (None, 0.0)
        node_s, plain_s = await _round(bed, Workload(size=size, checksum=checksum), rate)
        taken.append(((node_s - hashing_s) * 1e9 / size, plain_s * 1e9 / size))
        progress(
            f"{what}, {number + 1} of {rounds}: aria2c {plain_s:.2f} s, node {node_s:.2f} s, hash {hashing_s:.2f} s"
        )
    ours, plain = map(median, zip(*taken, strict=True))
    ratio = median(node / aria2c for node, aria2c in taken)
    return Line(part=f"CPU, {size / 1e6:,.0f} MB", what=what, ours=ours, best=plain, unit="s/GB", ratio=ratio, aim=aim)


async def _round(bed: Testbed, work: Workload, rate: int) -> tuple[float, float]:
    """Return the CPU seconds of a node and of plain aria2c. With a `rate`, each has a line of its own."""
    async with AsyncExitStack() as stack:

        async def behind_line() -> Workload:
            if not rate:
                return work
            line = await stack.enter_async_context(paced_line(bed.origin.url(""), rate))
            return replace(work, port=line.port)

        for_node, for_plain = await behind_line(), await behind_line()
        cluster = await stack.enter_async_context(bed.cluster(work))
        run = await bed.submit(cluster.nodes[0], for_node)
        plain = await stack.enter_async_context(bed.plain(for_plain))
        plain_cost, _ = await asyncio.gather(plain.finish(), run.finish())
        return await run.cpu_until_quiet(), plain_cost.aria2c_cpu
