"""`scripts/bench files`: the speed, CPU time and memory of copies, and of reading files. See tests/bench/README.md."""

import asyncio
import sys
from pathlib import Path

from tests.bench.dispatch.parts import Parts, parser_of, run_parts
from tests.support import nodes

from . import cpu, memory, shaped_links

PARTS = ("spread", "copy", "relay", "cpu", "memory")
MB = 1_000_000


async def main() -> int:
    parser = parser_of("files", __doc__, PARTS)
    parser.add_argument("--link", default=shaped_links.EQUAL, help="the speed of all links for spread, in tc's syntax")
    parser.add_argument(
        "--node", type=Path, default=nodes.PROGRAM, help="for cpu and memory: the ariacluster-node of another version"
    )
    wanted = parser.parse_args()
    quick = wanted.quick
    parts: Parts = {
        "spread": lambda: shaped_links.spread((100 if quick else 500) * MB, wanted.link),
        "copy": lambda: shaped_links.copy((100 if quick else 1_000) * MB),
        "relay": lambda: shaped_links.relay((100 if quick else 200) * MB),
        "cpu": lambda: cpu.measure(wanted.node, (200 if quick else 1_000) * MB, 1 if quick else 3),
        "memory": lambda: memory.measure(wanted.node, 200 * MB, 4 if quick else 30),
    }
    return await run_parts("Files", parts, wanted)


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
