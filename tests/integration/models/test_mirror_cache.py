"""Files that only the mirror has fetched make room on a small disk, and those of users don't."""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from ariacluster_node.extras.hub_mirror.file_reads import HELD_BYTES
from tests.integration.files.steps import add, ask, completed, copy, download, edit, guest, mounted, task_when, verify
from tests.integration.models.hub_mirror_steps import (
    MB,
    add_model,
    configure,
    fetch,
    new_bytes,
    request,
    resolve,
    settled,
    tasks,
    upstream,
)
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import Hub
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access]

SHARD = 6 * MB
"""The disks have room for two such files."""


def shards(names: str) -> dict[str, bytes]:
    return {name: new_bytes(SHARD) for name in names}


@asynccontextmanager
async def small_disk(place: Path) -> AsyncIterator[Path]:
    async with mounted(place, "-t", "tmpfs", "-o", f"size={17 * MB}", "tmpfs") as disk:
        yield disk


@asynccontextmanager
async def small_node(tmp_path: Path) -> AsyncIterator[tuple[Cluster, Path]]:
    async with small_disk(tmp_path / "disk") as disk, nodes.cluster(tmp_path, 1, downloads=disk) as cluster:
        await configure(cluster, min_free=MB)
        yield cluster, disk


def stored(disk: Path) -> list[str]:
    """Return the names of the files that users see on the disk."""
    return sorted(path.name for path in disk.glob("**/[!.]*") if path.is_file() and ".ariacluster" not in str(path))


def assert_sent(served: Hub, sizes: dict[str, int]) -> None:
    """Check that the hub has sent each of these files once, and no others.

    If a download needs seconds to start, the mirror also fetches the first bytes, to keep its client from giving up.
    """
    assert served.sent.keys() == sizes.keys()
    for name, size in sizes.items():
        assert served.sent[name] in (size, size + HELD_BYTES), name


async def room_in(node: Node, served: Hub) -> int:
    """Return the bytes that a user may add on the mirror's disk."""
    preview = await ask(
        node, "POST", "/groups/preview", {"url": f"hf://{served.repository}", "defaults": {"dir": "hf-mirror"}}
    )
    return int(preview["free_bytes"])


async def has_only(node: Node, task: Any) -> bool:
    return [listed["id"] for listed in await tasks(node)] == [task["id"]]


async def read_all(cluster: Cluster, served: Hub, names: str) -> None:
    """Read files through the mirror in this order, and wait until all of them count as room."""
    for name in names:
        await fetch(cluster.nodes[0], served, name)
        await settled(cluster)

    async def is_reported() -> bool:
        # A report from before the last file has enough room, too, but the next one may not count that file yet.
        [node] = await ask(cluster.nodes[0], "GET", "/nodes")
        [(folder, free)] = [(disk["dir"], disk["free"]) for disk in node["disks"]] or [("", node["disk_free"])]
        is_current = free < shutil.disk_usage(cluster.nodes[0].downloads / folder).free + MB
        return is_current and 2 * SHARD < await room_in(cluster.nodes[0], served) < 3 * SHARD

    await until(is_reported, "the room is reported")


@pytest.mark.slow
async def test_least_recently_read_file_makes_room_also_after_a_restart(tmp_path: Path) -> None:
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, model := shards("abc")) as served:
        [node] = cluster.nodes
        await read_all(cluster, served, "aba")
        await node.stop()
        await node.start()
        await node.ready()
        await read_all(cluster, served, "")
        assert await fetch(node, served, "c") == model["c"]
        [row] = await settled(cluster)
        row = await verify(node, row)
        assert stored(disk) == ["a", "c"]
        assert (row["damaged"], row["result"]) == ([], {"total_bytes": 2 * SHARD, "file_count": 2})
        assert_sent(served, {"a": SHARD, "b": SHARD, "c": SHARD})
        await read_all(cluster, served, "")
        assert await fetch(node, served, "b") == model["b"]
        await settled(cluster)
        assert stored(disk) == ["b", "c"]


async def test_download_of_a_user_evicts_the_cache_and_the_empty_row_goes(tmp_path: Path) -> None:
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, shards("abcde")) as served:
        [node] = cluster.nodes
        await read_all(cluster, served, "ab")
        too_large = {"url": f"hf://{served.repository}", "include": ["c", "d", "e"]}
        assert (await node.call("POST", "/groups", too_large))[0] == 409
        assert stored(disk) == ["a", "b"]
        added = await add_model(cluster, served, include=["c", "d"])
        assert stored(disk) == ["c", "d"]
        assert await has_only(node, added)


@pytest.mark.slow
async def test_cache_is_evicted_for_bytes_and_not_for_a_reservation(tmp_path: Path) -> None:
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, shards("ab")) as served, serving() as origin:
        [node] = cluster.nodes
        await read_all(cluster, served, "ab")
        url = origin.url(f"/bytes/{2 * SHARD}/large")
        origin.throttle(url, 10_000)
        task = await add(node, url)
        await task_when(node, task, lambda _: origin.served[urlsplit(url).path] > 50_000, "the download runs")
        assert stored(disk) == ["a", "b"]
        origin.throttle(url, None)
        await completed(node, task)
        assert stored(disk) == ["large"]


@pytest.mark.slow
async def test_endless_download_takes_only_a_share_of_the_cache(tmp_path: Path) -> None:
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, shards("ab")) as served, serving() as origin:
        [node] = cluster.nodes
        await read_all(cluster, served, "ab")
        task = await add(node, origin.url("/bytes/9000000000/endless.tar", chunked=1, ranges=0))
        await task_when(node, task, lambda found: found["status"] == "failed", "the download has failed")
        assert stored(disk) == ["b"]


@pytest.mark.slow
async def test_model_that_a_user_adds_after_the_mirror_is_stored_and_sent_once(tmp_path: Path) -> None:
    """The disk has no room for a second copy."""
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, model := shards("abc")) as served:
        [node] = cluster.nodes
        await read_all(cluster, served, "ab")
        added = await add_model(cluster, served, include=["a", "b"])
        await until(lambda: has_only(node, added), "the mirror's download is gone")
        assert stored(disk) == ["a", "b"]
        assert await fetch(node, served, "a") == model["a"]
        assert_sent(served, {"a": SHARD, "b": SHARD})


@pytest.mark.slow
async def test_file_goes_once_a_download_of_a_user_has_a_copy(tmp_path: Path) -> None:
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, shards("ac")) as served:
        await read_all(cluster, served, "a")
        added = await add_model(cluster, served, include=["a"])
        await until(lambda: has_only(cluster.nodes[0], added), "the mirror's download is gone")
        assert (stored(disk), served.sent) == (["a"], {"a": SHARD})


@pytest.mark.slow
@pytest.mark.parametrize("use", ["half read", "edited", "hard link"])
async def test_oldest_file_stays_if_it_is_in_use(tmp_path: Path, use: str) -> None:
    """A single download makes the room here."""
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, shards("abc")) as served:
        [node] = cluster.nodes
        await read_all(cluster, served, "ab")
        [oldest] = disk.glob("hf-mirror/**/a")
        if use == "half read":
            assert (await request(node, resolve(served, "a"), headers={"Range": "bytes=0-99"})).status == 206
            await fetch(node, served, "b")
        elif use == "edited":
            edit(oldest)
        else:
            os.link(oldest, disk / ".backup")
        await download(node, f"{served.site.url}/{resolve(served, 'c')}")
        assert stored(disk) == ["a", "c"]


@pytest.mark.slow
async def test_second_disk_makes_its_own_room_also_if_another_program_fills_it(tmp_path: Path) -> None:
    folder = tmp_path / "downloads"
    async with (
        small_disk(folder / "hf-mirror") as disk,
        nodes.cluster(tmp_path, 1, downloads=folder) as cluster,
        upstream(cluster, shards("abc")) as served,
    ):
        await configure(cluster, min_free=MB)
        await read_all(cluster, served, "ab")
        await read_all(cluster, served, "c")
        assert stored(disk) == ["b", "c"]
        (disk / ".other").write_bytes(bytes(shutil.disk_usage(disk).free - MB // 2))
        await until(lambda: stored(disk) == ["c"], "the older file is evicted")


@pytest.mark.slow
async def test_running_download_evicts_its_own_file_and_does_not_fetch_it_again(tmp_path: Path) -> None:
    model = shards("abc") | {"a": new_bytes(SHARD // 2), "d": new_bytes(SHARD // 2)}
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, model) as served:
        [node] = cluster.nodes
        await read_all(cluster, served, "ad")
        with served.holding(SHARD - MB):
            first = asyncio.create_task(fetch(node, served, "b"))
            await until(lambda: served.sent["b"], "the attempt runs")
            [before] = await tasks(node)
            second = asyncio.create_task(fetch(node, served, "c"))
            await until(lambda: served.sent["c"], "the second file has room")
        assert (await first, await second) == (model["b"], model["c"])
        [row] = await settled(cluster)
        assert (stored(disk), row["attempt"], row["result"]["file_count"]) == (["b", "c", "d"], before["attempt"], 3)
        assert_sent(served, {name: len(content) for name, content in model.items()})


@pytest.mark.slow
async def test_files_that_a_user_has_copied_are_no_room(tmp_path: Path) -> None:
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, shards("ab")) as served:
        [node] = cluster.nodes
        await read_all(cluster, served, "ab")
        async with guest(cluster) as other:
            await copy((await tasks(node))[0], node, other)

        async def has_no_room() -> bool:
            return await room_in(node, served) < SHARD

        await until(has_no_room, "the files are the user's")
        assert stored(disk) == ["a", "b"]
