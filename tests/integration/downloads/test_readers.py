"""Readers of running downloads, through a node that doesn't run them.

The tests count downloaded bytes instead of seconds: a reader must get its part while most of the file is missing.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.processes import until
from tests.support.servers import torrent

pytestmark = [pytest.mark.integration, pytest.mark.timeout(120), pytest.mark.asyncio(loop_scope="module")]

MB = 1_000_000
SIZE = 60 * MB
INDEX = SIZE - 100_000
"""Where the index of an MP4 file begins."""


class Film(NamedTuple):
    node: Node
    task: str

    async def read(self, start: int, stop: int) -> bytes:
        url = f"http://{self.node.address}/tasks/{self.task}/files/1"
        async with aiohttp.request("GET", url, headers={"Range": f"bytes={start}-{stop - 1}"}) as response:
            assert response.status == 206, await response.text()
            return await response.read()

    async def downloaded(self) -> int:
        _, live = await self.node.get(f"/tasks/{self.task}/live")
        return sum(file["completed"] for file in live.get("files", ()))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("readers"), 2) as made:
        yield made


@asynccontextmanager
async def downloading(cluster: Cluster, url: str, **fields: Any) -> AsyncIterator[Film]:
    worker, other = cluster.nodes
    status, task = await other.post("/tasks", {"url": url, "node": worker.name, **fields})
    assert status == 201, task

    async def has_size() -> bool:
        _, listed = await other.get(f"/tasks/{task['id']}/files")
        return bool(listed.get("total_bytes"))

    try:
        await until(has_size, "the file is listed", timeout=30)
        yield Film(other, task["id"])
    finally:
        await other.call("DELETE", f"/tasks/{task['id']}?data=true")


async def test_torrent_begins_with_start_and_index(cluster: Cluster, tmp_path: Path) -> None:
    content = os.urandom(SIZE)
    await asyncio.to_thread((tmp_path / "film.mp4").write_bytes, content)
    async with (
        torrent.swarm(tmp_path / "film.mp4", tmp_path / "swarm") as swarm,
        downloading(cluster, swarm.torrent.magnet, options={"max-download-limit": "2M"}) as film,
    ):
        assert await film.read(INDEX, SIZE) == content[INDEX:]
        assert await film.read(0, 6 * MB) == content[: 6 * MB]
        assert await film.downloaded() < SIZE / 3
