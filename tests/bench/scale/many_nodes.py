"""Many nodes that start, restart or wake up at the same moment, against as many single nodes."""

import math
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from tests.bench.dispatch.lines import Line
from tests.support.crowd import Crowd, Joining, crowd

FREEZE_S = 30.0
SINGLE_NODES_LIMIT_S = 300.0

GIVE_UP_FACTOR = 5
"""A cluster counts as never formed after this many times the start of the single nodes."""


async def measure(program: Path, is_quick: bool) -> list[Line]:
    lines = []
    for count in (8,) if is_quick else (32, 48):
        async with _crowd(program, count, "alone", SINGLE_NODES_LIMIT_S) as single_nodes:
            alone_s = await single_nodes.start()
        async with _crowd(program, count, "mDNS", GIVE_UP_FACTOR * alone_s) as cluster:
            lines.append(await _line("start with mDNS", cluster, await cluster.start(), alone_s))
        async with _crowd(program, count, "--join", GIVE_UP_FACTOR * alone_s) as cluster:
            formed_s = await cluster.start()
            lines.append(await _line("start with --join", cluster, formed_s, alone_s))
            if count <= 32 and formed_s < math.inf:
                lines.append(await _line("restart", cluster, await cluster.restart(), alone_s))
                lines.append(await _line("wake up", cluster, await cluster.freeze(FREEZE_S), alone_s))
    return lines


@asynccontextmanager
async def _crowd(program: Path, count: int, joining: Joining, limit_s: float) -> AsyncIterator[Crowd]:
    with tempfile.TemporaryDirectory(prefix="bench-") as work:
        async with crowd(Path(work), count, joining, limit_s=limit_s, program=program) as made:
            yield made


async def _line(what: str, cluster: Crowd, seconds: float, alone_s: float) -> Line:
    advice = len(await cluster.firewall_advice())
    return Line(
        part="many",
        what=f"{len(cluster.nodes)} nodes {what}; {advice} log lines about firewalls",
        ours=seconds,
        unit="s",
        best=alone_s,
        ratio=seconds / alone_s,
        aim="≤ 2; no lines",
    )
