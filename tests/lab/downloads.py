"""Helpers for lab tests: submit downloads, wait for them, and inspect the disks."""

import asyncio
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from tests.support.waiting import until

from .host import Host, LanOrigin
from .lab import Lab

ALONE = {"split": "1", "max-connection-per-server": "1"}
"""Use one connection. With several, aria2 downloads some bytes twice."""

STAGING = ".ariacluster"


async def submit(host: Host, origin: LanOrigin, name: str, *, rate: int = 0, size: int = 100_000, **fields: Any) -> str:
    """Submit `/bytes/size/name` with one connection, optionally at `rate` bytes/s, and return the task id."""
    options: dict[str, int] = {"rate": rate} if rate else {}
    url = origin.url(f"/bytes/{size}/{name}", **options)
    return str((await host.post("/tasks", {"url": url, "out": name, "options": ALONE, **fields}))["id"])


async def tasks(host: Host) -> dict[str, Any]:
    """Return this node's tasks by id."""
    return {task["id"]: task for task in await host.get("/tasks?limit=1000")}


async def all_completed(lab: Lab, host: Host, ids: list[str], *, timeout: float | None = None) -> dict[str, Any]:
    """Wait until these tasks are completed, and return all tasks of `host`."""

    async def done() -> bool:
        known = await tasks(host)
        return all(task_id in known and known[task_id]["status"] == "completed" for task_id in ids)

    await until(done, "every task is completed", timeout=timeout)
    return await tasks(host)


async def all_have_tasks(hosts: Iterable[Host], ids: set[str]) -> None:
    """Wait until each of these nodes has exactly these tasks."""

    async def have_them() -> bool:
        return all([(await tasks(host)).keys() == ids for host in hosts])

    await until(have_them, "all nodes have all tasks")


async def downloading(lab: Lab, host: Host, task_id: str, *, least: int = 1) -> dict[str, Any]:
    """Return the task once it has downloaded this many bytes."""

    async def runs() -> dict[str, Any]:
        task: dict[str, Any] = (await tasks(host))[task_id]
        return task if task["status"] == "downloading" and task["completed_bytes"] >= least else {}

    return await until(runs, f"{least} bytes are there")


async def arriving(lab: Lab, host: Host, task_id: str) -> None:
    """Wait until the first bytes of a hand-off are in the staging folder.

    The API is no use here: it lags by seconds, and the transfer may be over by then.
    """
    place = f"{STAGING}/*/{task_id}/arriving/*"

    async def some() -> bool:
        found = await asyncio.to_thread(lambda: list(host.downloads.glob(place)))
        return any(file.stat().st_blocks > 0 for file in found)  # the files are sparse

    await until(some, f"the first bytes are at {host.name}")


def found(hosts: Iterable[Host], name: str) -> list[Host]:
    """Return the hosts that have published a file with this name."""
    return [host for host in hosts if (host.downloads / name).exists()]


def on(lab: Lab, task: dict[str, Any]) -> Host:
    """Return the host of the task."""
    return lab.host(task["node_name"])


def staging_leftovers(hosts: Iterable[Host]) -> list[Path]:
    """Return the leftover staging folders."""
    return sorted(
        path
        for host in hosts
        for path in (host.downloads / STAGING).glob("*/*")
        if path.is_dir() and (path.name != "copies" or any(path.iterdir()))
    )


async def tidy(lab: Lab, hosts: list[Host]) -> None:
    """Wait until no staging folder is left."""

    async def clean() -> bool:
        return not await asyncio.to_thread(staging_leftovers, hosts)

    await until(clean, f"nothing is left in staging: {staging_leftovers(hosts)}")
