"""Hand-off of partial downloads: drains, manual moves, and crashes during the transfer."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest

from tests.support.waiting import until

from . import available
from .downloads import ALONE, all_completed, arriving, downloading, found, on, submit, tasks, tidy
from .host import Host, LanOrigin
from .lab import Lab

pytestmark = [pytest.mark.integration, available.needed]

SIZE = 16_000_000
RATE = 1_500_000
"""File size in bytes, and bytes per second: a download takes about ten seconds."""

PART = SIZE // 4
ALLOWED = 2 * 1024 * 1024
"""Bytes that may be fetched twice by a move."""

QUICK = ("--node-timeout", "4")


@asynccontextmanager
async def lan(hosts: int = 3, flags: Sequence[str] = QUICK) -> AsyncIterator[tuple[Lab, LanOrigin]]:
    async with Lab(hosts=hosts) as lab:
        origin = await lab.origin()
        await lab.form_cluster(*flags)

        async def all_online() -> bool:
            text = (await lab.node_statuses()).values()
            wanted = (len(lab.hosts), 1 if hosts < 3 else 3)
            return all(s and (s["active_workers"], s["cluster"]["voters"]) >= wanted for s in text)

        await until(all_online, "all nodes are online")
        yield lab, origin


def others(lab: Lab, host: Host) -> list[Host]:
    return [other for other in lab.hosts if other is not host]


async def whole(lab: Lab, origin: LanOrigin, task_id: str, name: str, *, by: Host, twice: int = ALLOWED) -> Host:
    """Return the only host with the file. Check its content, and that at most `twice` bytes were downloaded twice."""
    task = (await all_completed(lab, by, [task_id]))[task_id]
    path = f"/bytes/{SIZE}/{name}"
    [holder] = found(lab.hosts, name)
    assert holder is on(lab, task)
    assert await asyncio.to_thread((holder.downloads / name).read_bytes) == origin.body(path)
    assert origin.served[path] <= SIZE + twice, f"{origin.served[path] - SIZE} bytes were fetched twice"
    return holder


async def test_drained_node_hands_off_partial_downloads() -> None:
    async with lan() as (lab, origin):
        first = lab.hosts[0]
        task_id = await submit(first, origin, "big", rate=RATE, size=SIZE)
        before = await downloading(lab, first, task_id, least=PART)
        source = on(lab, before)
        await first.post(f"/nodes/{source.name}/drain", {})
        target = await whole(lab, origin, task_id, "big", by=first)
        assert target is not source
        task = (await tasks(first))[task_id]
        assert task["attempt"] == 2
        assert task["failures"] == []
        assert "was being drained" in task["reason"]
        node = await first.get(f"/nodes/{source.name}")
        assert (node["status"], node["used_slots"]) == ("draining", 0)
        await tidy(lab, lab.hosts)

        refused = await submit(first, origin, "pinned", node=source.name)

        async def known() -> bool:
            return "is draining" in (await first.get(f"/tasks/{refused}"))["reason"]

        await until(known, "it says why it waits")
        await first.post(f"/nodes/{source.name}/undrain")
        await all_completed(lab, first, [refused])


@pytest.mark.slow
async def test_drained_node_may_finish_its_downloads() -> None:
    async with lan() as (lab, origin):
        first = lab.hosts[0]
        task_id = await submit(first, origin, "big", rate=RATE, size=SIZE)
        source = on(lab, await downloading(lab, first, task_id))
        await first.post(f"/nodes/{source.name}/drain", {"finish_within": 60})
        assert await whole(lab, origin, task_id, "big", by=first, twice=0) is source


@pytest.mark.slow
async def test_source_dies_during_the_handoff() -> None:
    """The download restarts from zero on the target and completes."""
    async with lan() as (lab, origin):
        first = lab.hosts[0]
        task_id = await submit(first, origin, "big", rate=RATE, size=SIZE)
        source = on(lab, await downloading(lab, first, task_id, least=PART))
        target, third = others(lab, source)
        await source.shape("8mbit")  # slow down the transfer
        await third.post(f"/tasks/{task_id}/move", {"node": target.name})
        await arriving(lab, target, task_id)
        await source.kill()
        await source.shape(0)
        assert await whole(lab, origin, task_id, "big", by=third, twice=SIZE) is target
        await source.start(*QUICK)
        await lab.alive([source])
        await tidy(lab, lab.hosts)


@pytest.mark.slow
async def test_target_dies_during_the_handoff() -> None:
    """The source still has the data, so the next attempt resumes from it."""
    async with lan() as (lab, origin):
        first = lab.hosts[0]
        task_id = await submit(first, origin, "big", rate=RATE, size=SIZE)
        source = on(lab, await downloading(lab, first, task_id, least=PART))
        target, third = others(lab, source)
        await source.shape("8mbit")
        await third.post(f"/tasks/{task_id}/move", {"node": target.name})
        await arriving(lab, target, task_id)
        await target.kill()
        assert "transfer complete" not in await target.log_text(), (
            "the transfer had finished, so the data is lost with the target"
        )
        await source.shape(0)
        assert await whole(lab, origin, task_id, "big", by=third) is not target
        await target.start(*QUICK)
        await lab.alive([target])
        await tidy(lab, lab.hosts)


@pytest.mark.slow
async def test_file_that_changed_at_its_origin_is_not_spliced() -> None:
    async with lan() as (lab, origin):
        first = lab.hosts[0]
        old, new = origin.body(f"/bytes/{SIZE}/old"), origin.body(f"/bytes/{SIZE}/new")
        origin.put("/file", old)
        origin.throttle("/file", RATE)
        url = origin.url("/file")
        task_id = str((await first.post("/tasks", {"url": url, "out": "file", "options": ALONE}))["id"])
        source = on(lab, await downloading(lab, first, task_id, least=PART))
        target = others(lab, source)[0]
        await first.post(f"/tasks/{task_id}/pause")
        origin.put("/file", new)
        await first.post(f"/tasks/{task_id}/resume")
        await first.post(f"/tasks/{task_id}/move", {"node": target.name})
        await all_completed(lab, first, [task_id])
        [holder] = found(lab.hosts, "file")
        assert await asyncio.to_thread((holder.downloads / "file").read_bytes) == new
