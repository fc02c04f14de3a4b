"""`scripts/bench downloads`: a node compared with plain aria2c, over HTTPS. See tests/bench/README.md."""

import asyncio
import sys
from pathlib import Path

from tests.bench.dispatch.parts import Parts, parser_of, run_parts
from tests.support import nodes

from . import checksums, cpu, memory, speed, status
from .testbed import testbed

PARTS = ("large", "cpu", "checksum", "limited", "memory", "status", "redirect", "redirect-always")
MB = 1_000_000


async def main() -> int:
    parser = parser_of("downloads", __doc__, PARTS)
    parser.add_argument("--node", type=Path, default=nodes.PROGRAM, help="the ariacluster-node of another version")
    wanted = parser.parse_args()
    quick = wanted.quick
    size, rounds = (100 * MB, 1) if quick else (1_000 * MB, 5)
    async with testbed(wanted.node) as bed:
        parts: Parts = {
            "large": lambda: speed.large(bed, size, rounds),
            "cpu": lambda: cpu.measure(bed, 200 * MB if quick else size, min(rounds, 3)),
            "checksum": lambda: checksums.last_wait(bed, 4 * size),
            "limited": lambda: checksums.limited(
                bed, [20 * MB, 150 * MB] if quick else [60 * MB, 400 * MB, 1_500 * MB]
            ),
            "memory": lambda: memory.measure(bed, 20 if quick else 200, 3 if quick else 30),
            "status": lambda: status.measure(bed, size, rounds),
            "redirect": lambda: speed.redirect(bed, "signed", size // 5, min(rounds, 3)),
            "redirect-always": lambda: speed.redirect(bed, "signed-always", size // 5, min(rounds, 3)),
        }
        return await run_parts(f"Downloads with aria2 {bed.aria2c.version}", parts, wanted)


if __name__ == "__main__":
    try:
        sys.exit(asyncio.run(main()))
    except KeyboardInterrupt, asyncio.CancelledError:
        sys.exit(130)
