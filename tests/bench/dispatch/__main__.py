"""`scripts/bench dispatch`: see docs/benchmarks.md for what is measured."""

import asyncio
import sys

from . import decide, latency, links, one_file
from .lines import Line
from .parts import Parts, parser_of, progress, run_parts

PARTS = ("links", "one-file", "latency", "decide")


async def main() -> int:
    wanted = parser_of("dispatch", __doc__, PARTS).parse_args()
    quick = wanted.quick

    async def decisions() -> list[Line]:
        return [line for tasks in (1_000, 10_000, 100_000) for line in decide.measure(tasks, progress)]

    parts: Parts = {
        "links": lambda: links.measure(1_000_000 if quick else 6_000_000, 1 if quick else 5, progress),
        "one-file": lambda: one_file.measure(20_000_000 if quick else 200_000_000, 1 if quick else 5, progress),
        "latency": lambda: latency.measure(20 if quick else 300, progress),
        "decide": decisions,
    }
    return await run_parts("Dispatching", parts, wanted)


if __name__ == "__main__":
    try:
        sys.exit(asyncio.run(main()))
    except (KeyboardInterrupt, asyncio.CancelledError):
        sys.exit(130)
