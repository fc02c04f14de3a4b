"""Readers of running downloads, through a node that doesn't run them.

The tests count downloaded bytes instead of seconds: a reader must get its part while most of the file is missing.
"""

import asyncio
import hashlib
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers import origin, torrent
from tests.support.servers.scripted import Script, file, scripted
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

MB = 1_000_000
SIZE = 60 * MB
INDEX = SIZE - 100_000
"""Where the index of an MP4 file begins."""

IN_ONE_PART = {"split": "1"}
"""aria2 uses one connection, although the task allows more."""


def zeros(size: int, rate: int) -> Script:
    return lambda request: replace(file(request, bytes(size)), rate=rate)


class Film(NamedTuple):
    node: Node
    task: str

    @property
    def url(self) -> str:
        return f"http://{self.node.address}/tasks/{self.task}/files/1"

    async def etag(self) -> str:
        async with aiohttp.request("HEAD", self.url) as response:
            return response.headers.get("ETag", "")

    async def read(self, start: int, stop: int) -> bytes:
        async with aiohttp.request("GET", self.url, headers={"Range": f"bytes={start}-{stop - 1}"}) as response:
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
        await until(has_size, "the file is listed")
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


@pytest.mark.parametrize(
    ("server", "options"),
    [
        # This case depends on time: a reader that a busy machine delays for a second loses its priority.
        pytest.param({"link": 2 * MB}, {}, marks=pytest.mark.serial),
        ({}, {"max-download-limit": "2M"}),
        ({"rate": 2 * MB}, IN_ONE_PART),
    ],
    ids=["slow uplink", "speed limit", "one slow connection"],
)
async def test_player_gets_index_start_and_middle_first(
    cluster: Cluster, server: dict[str, int], options: dict[str, str]
) -> None:
    path = f"/bytes/{SIZE}/film.mp4"
    async with origin.serving() as web, downloading(cluster, web.url(path, **server), options=options) as film:
        content = web.body(path)
        await until(lambda: web.served[path] > 4 * MB, "the download is under way")
        for start, stop in ((INDEX, SIZE), (0, 6 * MB), (33 * MB, 38 * MB)):
            assert await film.read(start, stop) == content[start:stop]
        assert await film.downloaded() < SIZE / 3
        [listed] = (await film.node.get(f"/tasks/{film.task}/files"))[1]["files"]
        assert listed["available"] < listed["length"] == SIZE
        assert web.served[path] < 0.8 * SIZE, "socket buffers hold a few megabytes for each connection"


async def test_many_readers_cost_one_more_copy_and_count_as_traffic(cluster: Cluster) -> None:
    size, path = 6 * MB, f"/bytes/{6 * MB}/film.mp4"

    async def used() -> int:
        _, statistics = await cluster.nodes[0].get("/statistics")
        return sum(uplink["used"] for uplink in statistics["uplinks"])

    async with (
        origin.serving() as web,
        downloading(cluster, web.url(path, rate=1000), options=IN_ONE_PART) as film,
    ):
        before = await used()
        await until(lambda: web.served[path] > 1000, "the download runs")
        web.throttle(path, MB)
        parts = await asyncio.gather(*(film.read(size - 2 * MB, size) for _ in range(30)))
        assert set(parts) == {web.body(path)[-2 * MB :]}
        assert size + 2 * MB <= web.served[path] <= 2 * size + 4 * MB

        async def is_counted() -> bool:
            return await used() - before >= size + 2 * MB

        await until(is_counted, "the readers' bytes are counted")


@pytest.mark.parametrize("server", [{"token": "9f86d081884c7d659a2feaa0"}, {"etag": ""}], ids=["token", "no validator"])
async def test_reader_waits_if_link_allows_one_request(cluster: Cluster, server: dict[str, str]) -> None:
    size, path = 6 * MB, f"/bytes/{6 * MB}/film.mp4"
    async with origin.serving() as web, downloading(cluster, web.url(path, rate=3 * MB, quota=1, **server)) as film:
        assert await film.read(size - 1000, size) == web.body(path)[-1000:]
        assert web.requests[path] == 1


@pytest.mark.parametrize("has_checksum", [False, True])
async def test_reader_neither_gets_a_new_version_nor_ends_the_download(cluster: Cluster, has_checksum: bool) -> None:
    size, path = 8 * MB, f"/bytes/{8 * MB}/film.mp4"
    async with origin.serving() as web:
        old = web.body(path)
        # The running response keeps the old version: only the reader's request is redirected.
        url = web.url(path, rate=3 * MB)
        checksum = f"sha-256={hashlib.sha256(old).hexdigest()}" if has_checksum else None
        async with downloading(cluster, url, options=IN_ONE_PART, checksum=checksum) as film:
            web.expire(path, to=web.put("/new.mp4", old[:MB] + bytes(size - MB)))
            assert await film.read(size - 1000, size) == old[-1000:]
            [task] = await cluster.finished([film.task])
            assert web.requests["/new.mp4"] > 0
            assert (task["status"], task["attempt"]) == ("completed", 1)


@pytest.mark.parametrize("is_right", [True, False])
async def test_whole_file_ends_only_once_its_checksum_has_passed(cluster: Cluster, is_right: bool) -> None:
    checksum = f"sha-256={hashlib.sha256(bytes(3 * MB) if is_right else b'').hexdigest()}"
    async with (
        scripted(zeros(3 * MB, 2 * MB)) as web,
        downloading(cluster, f"{web.url}/film.mp4", checksum=checksum, max_attempts=1) as film,
    ):
        with nullcontext() if is_right else pytest.raises(aiohttp.ClientPayloadError):
            assert len(await film.read(0, 3 * MB)) == 3 * MB


async def test_reader_keeps_the_limit_of_the_server(cluster: Cluster) -> None:
    async with scripted(zeros(6 * MB, 3 * MB)) as web:
        assert (await cluster.nodes[0].call("PATCH", "/settings", {"origin_limits": {web.address: 1}}))[0] == 200
        async with downloading(cluster, f"{web.url}/film.mp4") as film:
            assert await film.read(6 * MB - 1000, 6 * MB) == bytes(1000)
        assert len(web.requests) == 1


@pytest.mark.slow
async def test_torrent_keeps_its_etag_over_a_pause(cluster: Cluster, tmp_path: Path) -> None:
    await asyncio.to_thread((tmp_path / "film.mp4").write_bytes, os.urandom(SIZE))
    async with (
        torrent.swarm(tmp_path / "film.mp4", tmp_path / "swarm") as swarm,
        downloading(cluster, swarm.torrent.magnet, options={"max-download-limit": "2M"}) as film,
    ):
        etag = await until(film.etag, "the file can be read")
        for action in ("pause", "resume"):
            assert (await film.node.post(f"/tasks/{film.task}/{action}"))[0] == 200
        assert await until(film.etag, "the file can be read again") == etag


@pytest.mark.parametrize("begins_with", ["GET", "HEAD"])
async def test_client_without_if_range_cannot_go_on_in_another_version(cluster: Cluster, begins_with: str) -> None:
    async with origin.serving() as web:
        url = web.put("/replaced.mp4", b"a" * 4 * MB)
        web.throttle(url, MB)
        async with downloading(cluster, url, options=IN_ONE_PART) as film:
            assert await film.read(0, 10) == b"a" * 10
            assert (await film.node.post(f"/tasks/{film.task}/pause"))[0] == 200
            web.put("/replaced.mp4", b"b" * 4 * MB)
            web.throttle(url, None)
            assert (await film.node.post(f"/tasks/{film.task}/resume"))[0] == 200
            await cluster.finished([film.task])
            if begins_with == "HEAD":
                await film.etag()  # as `wget -c --content-disposition` does
            for start in (10, 5 * MB):
                async with aiohttp.request("GET", film.url, headers={"Range": f"bytes={start}-"}) as response:
                    assert (response.status, (await response.json())["code"]) == (409, "file_changed")
            await (film.etag() if begins_with == "HEAD" else film.read(0, 10))
            assert await film.read(10, 20) == b"b" * 10


@pytest.mark.slow
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "asleep"])
@pytest.mark.parametrize("copies", [1, "all"])
async def test_response_outlives_a_takeover(tmp_path: Path, fault: signal.Signals, copies: int | str) -> None:
    path = f"/bytes/{12 * MB}/film.mp4"
    async with nodes.cluster(tmp_path, 3) as cluster, origin.serving() as web:
        request = {"url": web.url(path, rate=2 * MB), "copies": copies, "options": IN_ONE_PART}
        _, task = await cluster.nodes[0].post("/tasks", request)
        await until(lambda: web.served[path] > 3 * MB, "the download is under way")
        worker = cluster.node((await cluster.tasks([task["id"]]))[0]["node_name"])
        film = Film(next(node for node in cluster.nodes if node is not worker), task["id"])
        etag = await until(film.etag, "the file can be read")
        async with aiohttp.request("GET", film.url) as response:
            os.kill(worker.process.pid, fault)
            try:
                assert await response.read() == web.body(path)
            finally:
                await worker.kill()
        assert await until(film.etag, "the finished file can be read") == etag
