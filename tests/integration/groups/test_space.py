"""Groups, downloads and copies reserve their space on real small disks, and `min_free` holds."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from ariacluster_node.storage.interface import ORIGINALS
from tests.integration.files.steps import (
    SHARED_NODES,
    add,
    ask,
    completed,
    delete,
    gone,
    guest,
    mounted,
    run,
    task_when,
)
from tests.integration.groups import test_faults
from tests.integration.groups.test_faults import Source
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = SHARED_NODES
source = test_faults.source

MB = 1_000_000
MIN_FREE = 4 * MB
RECORDS_BYTES = 200_000
"""Manifests and control files need no reservation."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("space"), 1) as made:
        await ask(made.nodes[0], "PATCH", "/settings", {"min_free": MIN_FREE})
        yield made


@asynccontextmanager
async def watched_disk(place: Path, megabytes: int) -> AsyncIterator[Path]:
    """Mount a small disk, and check that it always keeps `min_free`."""
    free: list[int] = []

    async def watch() -> None:
        while True:
            free.append((await asyncio.to_thread(shutil.disk_usage, place)).free)
            await asyncio.sleep(0.005)

    async with mounted(place, "-t", "tmpfs", "-o", f"size={megabytes * MB}", "tmpfs"):
        watcher = asyncio.create_task(watch())
        try:
            yield place
        finally:
            watcher.cancel()
            await asyncio.wait([watcher])
    assert min(free) >= MIN_FREE - RECORDS_BYTES


async def enlarge(disk: Path) -> None:
    assert not await run("mount", "-o", "remount,size=200m", disk)


async def lacks_room(node: Node, task: Any) -> Any:
    def says_so(found: Any) -> bool:
        return "of free disk space" in found["reason"] or "must fit" in found["reason"]

    return await task_when(node, task, says_so, "the task waits for room")


async def watch(node: Node, task: Any) -> Any:
    return await ariacluster("watch", task["id"], url=f"http://{node.address}")


def shards(count: int, size: int) -> dict[str, bytes]:
    return {f"{number}.bin": bytes([number]) * size for number in range(count)} | {"config.json": b"{}"}


async def test_small_laptop_does_not_begin_a_folder_and_blocks_nothing(
    cluster: Cluster,
    source: Source,
    tmp_path: Path,
) -> None:
    nas = cluster.nodes[0]
    source.files = shards(6, 5 * MB)
    async with watched_disk(tmp_path / "disk", 20) as disk, guest(cluster, disk) as laptop, serving() as origin:
        request = {
            "url": source.url,
            "name": source.name,
            "defaults": {"deliver_to": nas.name, "copies": "all"},
        }
        group = await completed(nas, (await ask(nas, "POST", "/groups", request))["task"])
        assert laptop.name in (await lacks_room(nas, group))["reason"]
        ran = await watch(nas, group)
        assert ran.code == 1 and "must fit" in ran.out + ran.err
        assert not source.on(laptop).exists()
        source.files["new.txt"] = b"new"
        await ask(nas, "POST", f"/groups/{group['id']}/sync", {})
        await completed(nas, group)
        await completed(nas, await add(laptop, origin.url(f"/bytes/{12 * MB}/other.bin")))
        await enlarge(disk)
        await task_when(nas, group, lambda found: len(found["locations"]) == 2, "the laptop has the folder")
        assert (await watch(nas, group)).code == 0
        await delete(nas, group)


@pytest.mark.slow
async def test_file_of_unknown_size_stops_at_min_free(cluster: Cluster, tmp_path: Path) -> None:
    async with watched_disk(tmp_path / "disk", 8) as disk, guest(cluster, disk) as laptop, serving() as origin:
        endless = await add(laptop, origin.url("/bytes/9000000000/endless.tar", chunked=1, ranges=0))
        await task_when(laptop, endless, lambda found: found["status"] == "failed", "the endless file has failed")


async def test_second_disk_takes_more_than_the_first_has(cluster: Cluster, source: Source, tmp_path: Path) -> None:
    nas = cluster.nodes[0]
    source.files = shards(2, 12 * MB)
    async with (
        watched_disk(tmp_path / "disk", 10) as disk,
        watched_disk(disk / "films", 80) as films,
        guest(cluster, disk) as laptop,
        serving() as origin,
    ):
        (disk / "link").symlink_to(tmp_path)
        blocked = await add(nas, origin.url("/bytes/100/blocked.bin"), dir="link", deliver_to=laptop.name)
        await task_when(nas, blocked, lambda found: found["attention"] == "disk", "the delivery needs attention")
        (disk / "link").unlink()
        await completed(laptop, await source.add(laptop, dir="films", node=laptop.name))
        await completed(laptop, await add(laptop, origin.url(f"/bytes/{12 * MB}/own.bin"), dir="films/new"))
        copied = await add(nas, origin.url(f"/bytes/{12 * MB}/copied.bin"), dir="films", copies=2)
        await task_when(nas, copied, lambda found: len(found["locations"]) == 2, "the laptop has a copy")
        assert files_in(films / source.name) == source.files
        assert [found["dir"] for found in (await ask(nas, "GET", f"/nodes/{laptop.name}"))["disks"]] == ["films"]
        await completed(nas, blocked)
        await delete(nas, copied)


async def test_downloads_at_once_keep_min_free(cluster: Cluster, tmp_path: Path) -> None:
    async with watched_disk(tmp_path / "disk", 15) as disk, guest(cluster, disk) as laptop, serving() as origin:
        links = [origin.url(f"/bytes/{4 * MB}/{number}.bin") for number in range(5)]
        tasks = await asyncio.gather(*(add(laptop, link) for link in links))

        async def states() -> list[str]:
            return sorted(task["status"] for task in await cluster.tasks([task["id"] for task in tasks]))

        async def two_fit() -> bool:
            return await states() == ["completed"] * 2 + ["pending"] * 3

        await until(two_fit, "two files have arrived, and three wait")
        await enlarge(disk)
        assert [(await completed(laptop, task))["failures"] for task in tasks] == [[]] * 5


@pytest.mark.slow
async def test_excluded_files_no_longer_wait_for_a_full_keeper(
    cluster: Cluster,
    source: Source,
    tmp_path: Path,
) -> None:
    nas = cluster.nodes[0]
    source.files = shards(6, 5 * MB)
    async with watched_disk(tmp_path / "disk", 20) as disk, guest(cluster, disk) as laptop:
        group = await source.add(laptop, force=True)
        await task_when(nas, group, lambda found: found["status"] == "delivering", "the NAS has downloaded it")
        await lacks_room(nas, group)
        assert not source.on(laptop).exists()
        await ask(nas, "POST", f"/groups/{group['id']}/sync", {"exclude": ["[2-5].bin"]})
        await completed(nas, group)
        assert sorted(path.name for path in source.on(laptop).iterdir()) == ["0.bin", "1.bin", "config.json"]
        await gone(source.on(nas))


@pytest.mark.slow
async def test_sync_needs_room_for_one_replaced_file_only(
    cluster: Cluster,
    source: Source,
    tmp_path: Path,
) -> None:
    source.files = shards(4, 5 * MB)
    async with watched_disk(tmp_path / "disk", 31) as disk, guest(cluster, disk) as laptop:
        group = await completed(laptop, await source.add(laptop, node=laptop.name))
        source.files = shards(4, 5 * MB + 1)
        await ask(laptop, "POST", f"/groups/{group['id']}/sync", {"replace": True})
        await completed(laptop, group)
        assert files_in(source.on(laptop)) == source.files


@pytest.mark.parametrize("is_copied", [pytest.param(False, marks=pytest.mark.slow), True])
async def test_folder_that_fits_only_by_replacing_an_earlier_download_waits_for_that(
    is_copied: bool,
    cluster: Cluster,
    source: Source,
    tmp_path: Path,
) -> None:
    nas = cluster.nodes[0]
    old = source.files = shards(4, 3 * MB)
    async with watched_disk(tmp_path / "disk", 23) as disk, guest(cluster, disk) as laptop:
        earlier = await completed(laptop, await source.add(laptop, node=laptop.name))
        await ask(laptop, "DELETE", f"/tasks/{earlier['id']}")
        source.files = shards(4, 3 * MB + 1)
        group = await source.add(nas, node=nas.name if is_copied else laptop.name, deliver_to=laptop.name)
        await lacks_room(nas, group)
        await task_when(nas, group, lambda found: "--replace" in found["reason"], "the group advises to replace")
        assert files_in(source.on(laptop)) == old
        assert not (disk / ORIGINALS).exists()
        await ask(nas, "POST", f"/groups/{group['id']}/sync", {"replace": True})
        await completed(nas, group)
        assert files_in(source.on(laptop)) == source.files


@pytest.mark.slow
async def test_two_nodes_share_the_account_of_their_disk(
    cluster: Cluster,
    source: Source,
    tmp_path: Path,
) -> None:
    nas = cluster.nodes[0]
    source.files = shards(4, 5 * MB)
    async with (
        watched_disk(tmp_path / "disk", 35) as disk,
        guest(cluster, disk / "one"),
        guest(cluster, disk / "two"),
    ):
        group = await completed(nas, await source.add(nas, copies="all", force=True))
        await task_when(nas, group, lambda found: len(found["locations"]) == 2, "one of them has the folder")
        await lacks_room(nas, group)
        assert len(list(disk.glob(f"*/{source.name}"))) == 1
