"""`scripts/bench dispatch`: see tests/bench/README.md for what is measured."""

import asyncio
import sys

from tests.bench.downloads import speed, testbed
from tests.support import nodes

from . import decide, latency, links, one_file
from .lines import Line
from .parts import Parts, parser_of, progress, run_parts

PARTS = ("links", "one-file", "latency", "decide", "small")


async def main() -> int:
    wanted = parser_of("dispatch", __doc__, PARTS).parse_args()
    quick = wanted.quick

    async def decisions() -> list[Line]:
        return [line for tasks in (1_000, 10_000, 100_000) for line in decide.measure(tasks, progress)]

    async def small_files() -> list[Line]:
        async with testbed.testbed(nodes.PROGRAM) as bed:
            return await speed.small(bed, 200 if quick else 2_000, 1 if quick else 5)

    parts: Parts = {
        "links": lambda: links.measure(1_000_000 if quick else 6_000_000, 1 if quick else 5, progress),
        "one-file": lambda: one_file.measure(20_000_000 if quick else 200_000_000, 1 if quick else 5, progress),
        "latency": lambda: latency.measure(20 if quick else 300, progress),
        "decide": decisions,
        "small": small_files,
    }
    return await run_parts("Dispatching", parts, wanted)


if __name__ == "__main__":
    try:
        sys.exit(asyncio.run(main()))
    except KeyboardInterrupt, asyncio.CancelledError:
        sys.exit(130)
