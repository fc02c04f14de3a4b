"""A half-done download survives its node if another node was following it."""

import random
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest

from ariacluster_node.storage.followed_files import notes_in
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers import origin
from tests.support.waiting import until

from .steps import ask, completed, gone, mounted, task_when, user_files

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SIZE = 64 << 20
"""Each connection then fetches several pieces, which finish in waves."""
CONTENT = random.Random(1).randbytes(SIZE)
SLOW = 600_000
"""Bytes per second and connection, for all files together."""


class Home:
    """A cluster, and a server that is slow until `finish`."""

    def __init__(self, cluster: Cluster, web: origin.Origin) -> None:
        self.cluster = cluster
        self.web = web
        self.files: dict[str, bytes] = {}
        self.task: Any = None

    async def add(self, kind: str = "file", **fields: Any) -> Node:
        """Add a file or a folder of two files, and return the node that downloads it."""
        halves = {"set/a.bin": CONTENT[: SIZE // 2], "set/b.bin": CONTENT[SIZE // 2 :]}
        self.files = halves if kind == "folder" else {"a.bin": CONTENT}
        self.web.put_folder("/set/", {path.removeprefix("set/"): data for path, data in halves.items()})
        self.serve(SLOW)
        first = self.cluster.nodes[0]
        if kind == "folder":
            answer = await ask(first, "POST", "/groups", {"url": self.web.url("/set/"), "defaults": fields})
            self.task = answer["task"]
        else:
            self.task = await ask(first, "POST", "/tasks", {"url": self.web.url("/a.bin"), **fields})
        return await self.downloader(first)

    def serve(self, rate: int | None) -> None:
        for path, data in self.files.items():
            self.web.put(f"/{path}", data)
            self.web.throttle(f"/{path}", rate and rate // len(self.files))

    async def downloader(self, asked: Node, besides: Node | None = None) -> Node:
        def runs(task: Any) -> bool:
            return bool(task["status"] == "downloading" and (besides is None or task["node_name"] != besides.name))

        return self.cluster.node((await task_when(asked, self.task, runs, "the download runs"))["node_name"])

    async def pin(self, node: Node) -> None:
        """Choose the next node, after the downloading one was killed."""
        await task_when(node, self.task, lambda task: task["status"] == "pending", "the node is lost")
        await ask(node, "PATCH", f"/tasks/{self.task['id']}", {"node": node.name})

    async def follower(self, share: float) -> Node:
        """Return a node once it has listed this share of the bytes."""

        def find() -> list[Node]:
            return [node for node in self.cluster.living() if self.followed_bytes(node) >= share * SIZE]

        return (await until(find, "a node has followed"))[0]

    def followed_bytes(self, node: Node) -> int:
        notes = notes_in(node.downloads.glob(f"**/copies/{self.task['id']}"))
        return sum(note.resumable_bytes for note in notes.values())

    async def finish(self, keeper: Node, dir: str = "") -> float:
        """Let the download end. Return the share of its bytes that the server has sent from now on."""
        self.web.served.clear()
        self.serve(None)
        await completed(keeper, self.task)
        await until(lambda: user_files(keeper.downloads / dir) == self.files, "the files are right")
        await gone(*keeper.downloads.glob(f"**/copies/{self.task['id']}"))
        return self.web.served.total() / SIZE


@asynccontextmanager
async def home_of(work: Path, count: int = 3) -> AsyncIterator[Home]:
    async with nodes.cluster(work, count) as cluster, origin.serving() as web:
        await ask(cluster.nodes[0], "PATCH", "/settings", {"retry_delay": 0.2, "node_timeout": 5})
        yield Home(cluster, web)


@pytest.mark.parametrize("kind", ["file", "folder"])
@pytest.mark.parametrize("end", ["kill", "stop"])
async def test_follower_continues_the_download(tmp_path: Path, kind: str, end: str) -> None:
    async with home_of(tmp_path) as home:
        first = await home.add(kind, copies=2)
        follower = await home.follower(0.5)
        await (first.kill() if end == "kill" else first.stop())
        assert await home.finish(follower) < 0.65


@pytest.mark.parametrize("kind", ["file", "folder"])
async def test_follower_hands_its_bytes_to_the_node_that_continues(tmp_path: Path, kind: str) -> None:
    async with home_of(tmp_path) as home:
        first, second, nas = home.cluster.nodes
        await home.add(kind, node=first.name, deliver_to=nas.name)
        await home.follower(0.5)
        await first.kill()
        await home.pin(second)
        assert await home.finish(nas) < 0.65


@pytest.mark.parametrize("kind", ["file", "folder"])
async def test_follower_that_lags_takes_the_bytes_of_the_one_ahead(tmp_path: Path, kind: str) -> None:
    async with home_of(tmp_path) as home:
        first, _, slow = home.cluster.nodes
        await ask(slow, "PATCH", f"/nodes/{slow.name}", {"download_limit": SLOW // 4})
        await home.add(kind, node=first.name, copies="all")
        await home.follower(0.5)
        await first.kill()
        await home.pin(slow)
        await ask(slow, "PATCH", f"/nodes/{slow.name}", {"download_limit": 0})
        assert await home.finish(slow) < 0.65


async def test_adopted_bytes_do_not_count_as_traffic_again(tmp_path: Path) -> None:
    async with home_of(tmp_path) as home:
        first = await home.add(copies=2)
        follower = await home.follower(0.5)
        await first.kill()

        async def counted_bytes() -> int:
            days = (await ask(follower, "GET", "/statistics"))["days"]
            return sum(day["nodes"].get(follower.name, 0) for day in days)

        assert await until(counted_bytes, "the follower has recorded its traffic") < 0.5 * SIZE


async def test_follower_continues_on_a_second_disk(tmp_path: Path) -> None:
    async with home_of(tmp_path) as home:
        first, _, nas = home.cluster.nodes
        async with mounted(nas.downloads / "films"):
            await home.add(node=first.name, deliver_to=nas.name, dir="films")
            await home.follower(0.5)
            await first.kill()
            await home.pin(nas)
            assert await home.finish(nas, "films") < 0.65


async def test_sleeper_comes_back_and_follows_until_its_successor_dies(tmp_path: Path) -> None:
    async with home_of(tmp_path) as home:
        sleeper = await home.add(copies="all")
        follower = await home.follower(0.1)
        home.serve(SLOW // 4)
        frozen = [await sleeper.aria2c(), psutil.Process(sleeper.process.pid)]
        for process in frozen:
            process.send_signal(signal.SIGSTOP)
        try:
            successor = await home.downloader(follower, besides=sleeper)
            # Without a pin, the download would go back to the sleeper if that has more bytes than its successor.
            await ask(successor, "PATCH", f"/tasks/{home.task['id']}", {"node": successor.name})
        finally:
            for process in frozen:
                process.send_signal(signal.SIGCONT)
        await home.cluster.whole()
        home.serve(SLOW)
        await until(lambda: home.followed_bytes(sleeper) >= 0.6 * SIZE, "the sleeper follows")
        await ask(successor, "PATCH", f"/tasks/{home.task['id']}", {"node": None})
        await successor.kill()
        assert await home.finish(sleeper) < 0.55


async def test_followed_bytes_outlast_the_end_of_all_nodes(tmp_path: Path) -> None:
    async with home_of(tmp_path) as home:
        first = await home.add(copies=2)
        follower = await home.follower(0.5)
        for node in home.cluster.nodes:
            await node.kill()
        for node in home.cluster.nodes:
            if node is not first:
                await node.start("--no-mdns")
        await follower.ready()
        assert await home.finish(follower) < 0.65


@pytest.mark.parametrize("kind", ["file", "folder"])
@pytest.mark.parametrize("when", ["before", "after"])
async def test_file_that_changes_on_its_server_is_never_mixed(tmp_path: Path, kind: str, when: str) -> None:
    async with home_of(tmp_path) as home:
        first = await home.add(kind, copies=2)
        follower = await home.follower(0.3)
        home.files = {path: data[:100_000] + data[100_000:][::-1] for path, data in home.files.items()}
        if when == "before":
            await ask(first, "POST", f"/tasks/{home.task['id']}/pause")
            home.serve(SLOW)
            await ask(first, "POST", f"/tasks/{home.task['id']}/resume")
            follower = await home.follower(0.6)
            first = await home.downloader(follower)
        await first.kill()
        share = await home.finish(follower)
        assert when == "after" or share < 0.55
