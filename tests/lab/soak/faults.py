"""The faults. Each is a context manager that undoes it at its end."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import psutil

from tests.lab.host import Host

from .cluster import Cluster
from .usage import processes

_MAX_FAULT_S = 15.0
_MAX_GAP_S = 8.0


@asynccontextmanager
async def kill(cluster: Cluster, host: Host) -> AsyncIterator[None]:
    await host.kill()
    yield
    await cluster.start(host)


@asynccontextmanager
async def stop(cluster: Cluster, host: Host) -> AsyncIterator[None]:
    code = await host.stop(timeout=60)
    assert code == 0, f"{host.name} has stopped with the exit code {code}"
    yield
    await cluster.start(host)


@asynccontextmanager
async def cut_power(cluster: Cluster, host: Host) -> AsyncIterator[None]:
    with cluster.offline(host):
        await host.link(False)
        async with kill(cluster, host):
            yield
            await host.link(True)


@asynccontextmanager
async def kill_aria2(_: Cluster, host: Host) -> AsyncIterator[None]:
    with suppress(KeyError, psutil.NoSuchProcess):
        processes(host)["aria2c"].kill()
    yield


@asynccontextmanager
async def freeze(_: Cluster, host: Host) -> AsyncIterator[None]:
    await host.pause()
    yield
    await host.resume()


@asynccontextmanager
async def sleep(cluster: Cluster, host: Host) -> AsyncIterator[None]:
    with cluster.offline(host):
        async with freeze(cluster, host):
            await host.link(False)
            yield
        await host.link(True)


@asynccontextmanager
async def isolate(cluster: Cluster, host: Host) -> AsyncIterator[None]:
    with cluster.offline(host):
        await cluster.lab.cut(host)
        yield
        await cluster.lab.heal(host)


@asynccontextmanager
async def partition(cluster: Cluster, host: Host) -> AsyncIterator[None]:
    """Separate the host and its neighbor from the others. Both sides still reach the origin."""
    minority = (host, _neighbor(cluster, host))
    pairs = [(one, other) for one in minority for other in cluster.hosts if other not in minority]
    for pair in pairs:
        await cluster.lab.cut(*pair)
    yield
    for pair in pairs:
        await cluster.lab.heal(*pair)


@asynccontextmanager
async def cut_one_way(cluster: Cluster, host: Host) -> AsyncIterator[None]:
    await cluster.lab.cut(host, _neighbor(cluster, host), one_way=True)
    yield
    await cluster.lab.heal(host, _neighbor(cluster, host))


@asynccontextmanager
async def drain(cluster: Cluster, host: Host) -> AsyncIterator[None]:
    # Another node might be frozen with the first request, and carry it out after the second.
    await cluster.request("POST", f"/nodes/{host.name}/drain", {"finish_within": 0}, via=host)
    yield
    await cluster.request("POST", f"/nodes/{host.name}/undrain", via=host)


def _neighbor(cluster: Cluster, host: Host) -> Host:
    return cluster.hosts[cluster.hosts.index(host) - 1]


FATAL = (kill, stop, cut_power, kill_aria2)
SURVIVABLE = (freeze, sleep, isolate, partition, cut_one_way, drain)


async def inject(cluster: Cluster, choice: random.Random, seconds: float) -> int:
    """Run a series of fatal faults beside one of survivable faults, for about this long. Return their number."""
    locks = {host: asyncio.Lock() for host in cluster.hosts}
    count = 0

    async def run_series(choice: random.Random, *, fatal: bool) -> None:
        nonlocal count
        left = seconds
        while left > 0:
            fault = choice.choice(FATAL if fatal else SURVIVABLE)
            host = choice.choice(cluster.mortals if fatal else cluster.hosts)
            gap, duration = choice.uniform(0, min(_MAX_GAP_S, left)), choice.uniform(1, min(_MAX_FAULT_S, left + 1))
            left -= gap + duration
            await asyncio.sleep(gap)
            async with locks[host]:
                await cluster.lab.alive([host], timeout=120)  # a kill must not hide that the node has crashed
                cluster.log(f"FAULT {fault.__name__} {host.name} begins")
                async with fault(cluster, host):
                    await asyncio.sleep(duration)
                cluster.log(f"FAULT {fault.__name__} {host.name} ends")
            count += 1

    async with asyncio.TaskGroup() as group:
        for fatal in (True, False):
            group.create_task(run_series(random.Random(choice.random()), fatal=fatal))
    return count
