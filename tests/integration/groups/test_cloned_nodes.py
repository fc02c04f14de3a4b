"""A node joins with an image of another node's download folder, which has the same marker."""

import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from tests.integration.files.steps import ask, download, holders, restart, stored_on, task_when, user_files
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers import origin
from tests.support.waiting import until

from .test_delivery import Source, source
from .test_keepers import completed

__all__ = ["source"]

pytestmark = [
    pytest.mark.integration,
    pytest.mark.own_access,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
]

BELIEVES_MARKERS = nodes.patched(
    "from ariacluster_node.files.folder_sharing import FolderSharing\nFolderSharing.others = lambda _: []"
)
"""A node that takes a copy for a shared folder, as version 0.1.0 does."""


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path, names=["nas", "pi"]) as made:
        yield made


def clone_of(node: Node) -> Node:
    clone = Node("attic", node.data.parents[1], node.cluster)
    shutil.copytree(node.downloads, clone.downloads)
    return clone


async def join(cluster: Cluster, node: Node) -> None:
    cluster.nodes.append(node)
    await node.start("--no-mdns", "--join", cluster.nodes[0].address)
    await node.ready()


async def test_move_to_a_node_that_is_off_does_not_go_to_its_clone(cluster: Cluster) -> None:
    nas, pi = cluster.nodes
    async with origin.serving() as web:
        await download(pi, web.put("/own", b"own"))
        moved = await download(nas, web.put("/moved", b"moved"))
        await pi.stop()
        await ask(nas, "POST", f"/tasks/{moved['id']}/move", {"node": "pi"})
        await join(cluster, attic := clone_of(pi))
        await download(nas, web.put("/later", b"later"), deliver_to="attic")
    await restart(cluster, pi)
    await stored_on(moved, pi)
    assert set(user_files(attic.downloads)) == {"own", "later"}


async def test_older_image_does_not_count_as_a_folder_that_was_synced_since(cluster: Cluster, source: Source) -> None:
    nas, pi = cluster.nodes
    source.files = {"a": b"1"}
    group = (await completed(pi, "/groups", {"url": source.url}))["task"]
    attic = clone_of(pi)
    source.files = {"a": b"2"}
    await completed(pi, f"/groups/{group['id']}/sync", {"replace": True})
    await pi.stop()
    await join(cluster, attic)
    await task_when(nas, group, lambda task: task["transfers"] and not holders(task), "the clone waits for the files")
    await restart(cluster, pi)
    await stored_on(group, pi, attic)
    assert user_files(attic.downloads) == {"Model/a": b"2"}


async def test_folders_that_were_taken_for_one_end_with_the_newer_files(tmp_path: Path, source: Source) -> None:
    async with nodes.cluster(tmp_path, names=["pi"], programs=[BELIEVES_MARKERS]) as cluster:
        [pi] = cluster.nodes
        source.files = {"a": b"1"}
        synced = (await completed(pi, "/groups", {"url": source.url}))["task"]
        attic = clone_of(pi)
        source.files = {"a": b"2"}
        await completed(pi, f"/groups/{synced['id']}/sync", {"replace": True})
        later = (await completed(pi, "/groups", {"url": source.url, "name": "Later"}))["task"]
        attic.program = BELIEVES_MARKERS
        await join(cluster, attic)
        source.files = {}
        await pi.stop()
        pi.program = (str(nodes.PROGRAM),)
        await restart(cluster, pi)
        await until(lambda: user_files(attic.downloads) == {"Model/a": b"2"}, "the clone has the newer file")
        await stored_on(synced, pi, attic)
        await stored_on(later, pi)
