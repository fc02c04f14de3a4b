"""One file over 3 uplinks of 20 Mbit/s, compared with aria2c on one of them; then with a relay that slows down or dies."""

import asyncio
import hashlib
import statistics
import time
from collections.abc import Awaitable, Callable

from ariacluster_node.aria2.binary import locate
from tests.lab.downloads import all_completed, on
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.support.waiting import until

from .lines import Line
from .links import start_cluster
from .rounds import listed

HOSTS = 3

Fault = Callable[[Host], Awaitable[None]]


async def measure(size: int, rounds: int, progress: Callable[[str], None]) -> list[Line]:
    """Return the medians over the rounds. `size` in bytes."""
    taken = []
    for number in range(rounds):
        progress(f"one file, {number + 1} of {rounds}")
        taken.append(await run_round(size, with_faults=True))
    alone, extra, *times = map(statistics.median, zip(*taken, strict=True))
    part = f"(a) {size / 1e6:.0f} MB, {HOSTS} uplinks of 20 Mbit/s"
    aims = {"against aria2c on one uplink": "≥ 2.8", "a relay slows to 100 kbit/s": "", "a relay is killed": ""}
    return [
        *(
            Line(part=part, what=what, ours=ours, best=alone, unit="s", ratio=alone / ours, aim=aim)
            for (what, aim), ours in zip(aims.items(), times, strict=True)
        ),
        Line(part=part, what="extra bytes", ours=extra, unit="%", aim="≤ 1 %"),
    ]


async def run_round(size: int, *, with_faults: bool) -> tuple[float, ...]:
    """Return the seconds of aria2c, the extra bytes in percent, and the seconds of the cluster without and with faults."""
    async with Lab(hosts=HOSTS) as lab:
        origin = await lab.origin()
        await start_cluster(lab)
        # aria2c has a host of its own, so that it can run at the same time.
        single = await lab.add("alone")
        await single.shape_uplink(origin, "20mbit")
        async with asyncio.TaskGroup() as group:
            alone = group.create_task(_aria2c(single, origin.url(f"/bytes/{size}/alone")))
            times = [await _download(lab, origin, size, "plain", None)]
            if with_faults:
                times += [
                    await _download(lab, origin, size, "slow", lambda relay: relay.shape_uplink(origin, "100kbit")),
                    await _download(lab, origin, size, "killed", Host.kill),
                ]
        return alone.result(), 100 * (origin.served[f"/bytes/{size}/plain"] / size - 1), *times


async def _aria2c(host: Host, url: str) -> float:
    command = listed((await locate()).path, host.data.parent / "alone", [url])
    begun = time.perf_counter()
    ran = await host.exec(*command)
    assert ran.code == 0, ran
    return time.perf_counter() - begun


async def _download(lab: Lab, origin: LanOrigin, size: int, name: str, fault: Fault | None) -> float:
    """Return the seconds until the file is completed, and check it. The fault hits a relay halfway."""
    for host in lab.hosts[:HOSTS]:
        await host.shape_uplink(origin, "20mbit")
    first, path, begun = lab.hosts[0], f"/bytes/{size}/{name}", time.perf_counter()
    task_id = (await first.post("/tasks", {"url": origin.url(path)}))["id"]
    await until(lambda: origin.served[path] > size / 2, "half of the file is sent", timeout=600)
    owner = on(lab, await first.get(f"/tasks/{task_id}"))
    if fault:
        await fault(next(host for host in lab.hosts if host is not owner))
    await all_completed(lab, owner, [task_id], timeout=600)
    taken = time.perf_counter() - begun

    def is_right() -> bool:
        with (owner.downloads / name).open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest() == origin.sha256(path)

    assert await asyncio.to_thread(is_right), f"{name} has the wrong content"
    return taken
