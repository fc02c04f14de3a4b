"""`scripts/bench scale`: many nodes, long lists, and dead nodes. See tests/bench/README.md."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import msgspec

from tests.bench.dispatch.lines import Line
from tests.bench.dispatch.parts import parser_of, progress, run_parts
from tests.support import nodes

from . import bystanders, long_list, many_nodes, takeover

Part = Callable[[Path, bool], Awaitable[list[Line]]]
"""Measures one `ariacluster-node` program. The second argument says whether the run is a quick one."""

PARTS: dict[str, Part] = {
    "many": many_nodes.measure,
    "takeover": takeover.takeover,
    "gap": takeover.gap,
    "long_list": long_list.measure,
    "bystanders": bystanders.measure,
}


async def compare(name: str, before: Path | None, is_quick: bool) -> list[Line]:
    """Return the lines of a part for this version, after those for the program `before`, if there is one."""
    lines = []
    if before:
        progress(f"{name}, before")
        earlier = await PARTS[name](before, is_quick)
        lines = [msgspec.structs.replace(line, part=f"{name}, before", aim="") for line in earlier]
    progress(name)
    return lines + await PARTS[name](nodes.PROGRAM, is_quick)


async def main() -> int:
    parser = parser_of("scale", __doc__, list(PARTS))
    parser.add_argument("--before", type=Path, help="the ariacluster-node of another version, to measure it as well")
    wanted = parser.parse_args()
    parts = {name: partial(compare, name, wanted.before, wanted.quick) for name in PARTS}
    return await run_parts("Scale", parts, wanted)


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
