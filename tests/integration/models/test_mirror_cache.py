"""Files that only the mirror has fetched make room on a small disk, and those of users don't."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.integration.files.steps import PATIENCE_S, ask, mounted, verify
from tests.integration.models.hub_mirror_steps import (
    MB,
    add_model,
    configure,
    fetch,
    new_bytes,
    settled,
    tasks,
    upstream,
)
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.processes import until
from tests.support.servers.hub import Hub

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


async def has_room_for(node: Node, served: Hub, name: str) -> bool:
    preview = await ask(node, "POST", "/groups/preview", {"url": f"hf://{served.repository}", "include": [name]})
    return not preview["space_problem"]


async def read_all(cluster: Cluster, served: Hub, names: str) -> Any:
    """Read files through the mirror in this order, and return its download once a further file would fit."""
    for name in names:
        await fetch(cluster.nodes[0], served, name)
        await settled(cluster)
    await until(lambda: has_room_for(cluster.nodes[0], served, "c"), "the room is reported", timeout=PATIENCE_S)
    [download] = await tasks(cluster.nodes[0])
    return download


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
        [download] = await settled(cluster)
        download = await verify(node, download)
        assert stored(disk) == ["a", "c"]
        assert (download["damaged"], download["result"]) == ([], {"total_bytes": 2 * SHARD, "file_count": 2})
        assert served.sent == {"a": SHARD, "b": SHARD, "c": SHARD}
        await read_all(cluster, served, "")
        assert await fetch(node, served, "b") == model["b"]
        await settled(cluster)
        assert stored(disk) == ["b", "c"]


@pytest.mark.slow
async def test_download_of_a_user_evicts_the_cache_and_the_empty_row_goes(tmp_path: Path) -> None:
    async with small_node(tmp_path) as (cluster, disk), upstream(cluster, shards("abcde")) as served:
        [node] = cluster.nodes
        await read_all(cluster, served, "ab")
        too_large = {"url": f"hf://{served.repository}", "include": ["c", "d", "e"]}
        assert (await node.call("POST", "/groups", too_large))[0] == 409
        assert stored(disk) == ["a", "b"]
        added = await add_model(cluster, served, include=["c", "d"])
        assert stored(disk) == ["c", "d"]
        assert [task["id"] for task in await tasks(node)] == [added["id"]]
        assert not await has_room_for(node, served, "e")
