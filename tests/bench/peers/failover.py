"""The failover of three real nodes with default settings. None of the other programs has one, so nothing is compared."""

import signal
import tempfile
from pathlib import Path
from statistics import median

from ariacluster.domain.member import DEFAULT_NODE_TIMEOUT_S
from tests.bench import idle, once
from tests.bench.scale import takeover
from tests.support import nodes

from .cases import MB, Sizes

LINE_BYTES_PER_S = 100 * MB // 8
"""An internet line of 100 Mbit/s."""


async def measure(sizes: Sizes) -> dict[str, str]:
    """Return each result with its unit, by the words that describe it."""
    return await _new_leader(sizes.rounds) | await _takeover() | await _bytes_twice(sizes.failover_mb)


async def _new_leader(rounds: int) -> dict[str, str]:
    results = {}
    arguments = ("--node-timeout", str(DEFAULT_NODE_TIMEOUT_S))
    with tempfile.TemporaryDirectory(prefix="bench-") as work:
        async with nodes.cluster(Path(work), mdns=True, arguments=arguments) as cluster:
            for fault, is_silent in (("a crash", False), ("a silent drop", True)):
                seconds = median([await idle.measure_failover(cluster, silent=is_silent) for _ in range(rounds)])
                results[f"A new leader accepts downloads, after {fault}"] = f"{seconds:.1f} s"
    return results


async def _takeover() -> dict[str, str]:
    results = {}
    for fault, how in (("a crash", signal.SIGKILL), ("a silent drop", signal.SIGSTOP)):
        slowest_s = max((await takeover.lose_leader(nodes.PROGRAM, how)).values())
        results[f"Downloads go on at another node, after {fault}"] = f"{slowest_s:.1f} s"
    return results


async def _bytes_twice(size_mb: int) -> dict[str, str]:
    async with takeover.site_of(nodes.PROGRAM) as site:
        [sent] = await once.killed_file(site.cluster, once.Work(size_mb * MB, LINE_BYTES_PER_S))
    twice_mb = (sent.ours - 1) * size_mb
    return {f"Downloaded twice, of a {size_mb} MB file with `--copies 2`": f"{twice_mb:.0f} MB"}
