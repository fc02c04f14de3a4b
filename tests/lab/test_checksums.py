"""Wrong bytes never pass a checksum, even if they lie in a part of the file that a node has hashed before."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.bench.dispatch.links import start_cluster
from tests.support.waiting import until

from . import available
from .downloads import STAGING, all_completed, downloading, found, on, submit
from .host import Host, LanOrigin
from .lab import Lab
from .test_handoff import RATE, SIZE, lan, others

pytestmark = [pytest.mark.integration, pytest.mark.slow, available.needed]

PATH = f"/bytes/{SIZE}/big"
WRONG_CHECKSUM = "failure.wrong_checksum"

Interruption = Callable[[Lab, Host, str], Awaitable[None]]


def failure_codes(task: dict[str, Any]) -> list[str]:
    return [failure["message_code"] for failure in task["failures"]]


def damage_start(host: Host, task_id: str) -> None:
    [path] = host.downloads.glob(f"{STAGING}/*/{task_id}/*/big")
    with path.open("r+b") as file:
        file.write(b"wrong")


async def pause(_: Lab, host: Host, task_id: str) -> None:
    await host.post(f"/tasks/{task_id}/pause", {})
    await asyncio.to_thread(damage_start, host, task_id)
    await host.post(f"/tasks/{task_id}/resume", {})


async def kill(lab: Lab, host: Host, task_id: str) -> None:
    await host.kill()
    await asyncio.to_thread(damage_start, host, task_id)
    await host.start()
    await lab.alive([host])


async def hand_off(lab: Lab, host: Host, task_id: str) -> None:
    await asyncio.to_thread(damage_start, host, task_id)
    await host.post(f"/tasks/{task_id}/move", {"node": others(lab, host)[0].name})


async def assert_starts_over(lab: Lab, origin: LanOrigin, task_id: str) -> None:
    """Assert that the task fails its checksum, and then completes with the right content."""
    origin.throttle(PATH, None)
    task = (await all_completed(lab, lab.hosts[0], [task_id], timeout=90))[task_id]
    assert WRONG_CHECKSUM in failure_codes(task)
    [holder] = found(lab.hosts, "big")
    is_right = await asyncio.to_thread((holder.downloads / "big").read_bytes) == origin.body(PATH)
    assert is_right


@pytest.mark.parametrize("interrupt", [pause, kill, hand_off])
async def test_damage_before_an_interruption_is_found(interrupt: Interruption) -> None:
    async with lan(2, flags=()) as (lab, origin):
        first, checksum = lab.hosts[0], f"sha-256={origin.sha256(PATH)}"
        task_id = await submit(first, origin, "big", rate=RATE, size=SIZE, checksum=checksum)
        host = on(lab, await downloading(lab, first, task_id, least=SIZE // 4))
        await interrupt(lab, host, task_id)
        await assert_starts_over(lab, origin, task_id)


@pytest.mark.parametrize("is_right", [True, False])
async def test_ranges_from_relays_are_checked(is_right: bool) -> None:
    async with Lab(hosts=3) as lab:
        origin = await lab.origin()
        await start_cluster(lab)
        owner, checksum = lab.hosts[0], f"sha-256={origin.sha256(PATH)}"
        if not is_right:
            origin.put(PATH, origin.body(PATH)[:-5] + b"wrong")
        fields = {"url": origin.url(PATH, rate=50_000), "checksum": checksum, "prefer_tags": {"uplink": owner.name}}
        task_id = (await owner.post("/tasks", fields))["id"]
        await until(lambda: len(origin.served_to[PATH]) == 3, "both relays bring ranges")
        origin.throttle(PATH, None)

        async def is_judged() -> bool:
            task = await owner.get(f"/tasks/{task_id}")
            return bool(task["failures"] or task["status"] == "completed")

        await until(is_judged, "the first attempt has ended")
        assert failure_codes(await owner.get(f"/tasks/{task_id}"))[:1] == ([] if is_right else [WRONG_CHECKSUM])
