"""A torrent or Metalink behind a link is stored, so that later attempts on any node need no second request."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.integration.files import steps
from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster
from tests.support.servers import origin, torrent
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

SIZE = 3_000_000
FILE = f"/bytes/{SIZE}/disc.iso"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("linked"), 2) as made:
        yield made


def metalink(mirror: str) -> bytes:
    file = f'<file name="disc.iso"><size>{SIZE}</size><url>{mirror}</url></file>'
    return f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{file}</metalink>'.encode()


async def start_and_pause(cluster: Cluster, url: str, **fields: Any) -> str:
    """Download a part on the first node, and return the task's id."""
    node = cluster.nodes[0]
    _, task = await node.post(
        "/tasks", {"url": url, "node": node.name, "options": {"max-download-limit": "200K"}, **fields}
    )

    async def has_begun() -> bool:
        return bool((await node.get(f"/tasks/{task['id']}"))[1]["completed_bytes"] > 100_000)

    await until(has_begun, "the content is being downloaded")
    assert (await node.post(f"/tasks/{task['id']}/pause"))[0] == 200
    return str(task["id"])


async def finish_on_other_node(cluster: Cluster, task_id: str) -> dict[str, Any]:
    node = cluster.nodes[1]
    change = {"node": node.name, "options": {"max-download-limit": None}}
    assert (await node.call("PATCH", f"/tasks/{task_id}", change))[0] == 200
    await node.post(f"/tasks/{task_id}/resume")
    [task] = await cluster.finished([task_id])
    assert (task["status"], task["node_name"], task["failures"]) == ("completed", node.name, [])
    return task


async def test_one_time_link_to_torrent_survives_pause_and_move(cluster: Cluster, tmp_path: Path) -> None:
    content = os.urandom(SIZE)
    await asyncio.to_thread((tmp_path / "disc.iso").write_bytes, content)
    async with torrent.swarm(tmp_path / "disc.iso", tmp_path / "swarm") as swarm, origin.serving() as web:
        url = web.put("/get", swarm.torrent.data) + "?quota=1"
        task = await finish_on_other_node(cluster, await start_and_pause(cluster, url))
        assert (task["url"], task["document"], web.requests["/get"]) == (url, None, 1)
        assert cluster.path(task).read_bytes() == content


async def test_mirror_of_stored_metalink_gets_no_secret(cluster: Cluster) -> None:
    async with origin.serving() as web, origin.serving() as mirror:
        url = web.put("/a.meta4", metalink(mirror.url(FILE))) + "?quota=1"
        task = await finish_on_other_node(cluster, await start_and_pause(cluster, url, headers=["X-Token: secret"]))
        assert cluster.path(task).read_bytes() == mirror.body(FILE)
        assert ["X-Token" in headers for headers in web.seen["/a.meta4"]] == [True, True], "the second is refused"
        assert not any("X-Token" in headers for headers in mirror.seen[FILE])


@pytest.mark.parametrize("cause", ["expired mirror", "relink"])
async def test_stored_metalink_is_fetched_again(cluster: Cluster, cause: str) -> None:
    async with origin.serving() as web, origin.serving() as old:
        task_id = await start_and_pause(cluster, url := web.put("/a.meta4", metalink(old.url(FILE))))
        web.put("/a.meta4", metalink(web.url(FILE)))
        if cause == "relink":
            status, answer = await cluster.nodes[0].post(f"/tasks/{task_id}/relink", {"urls": [f"{url}?new"]})
            assert status == 200, answer
        else:
            old.requires_login = True
        task = await finish_on_other_node(cluster, task_id)
        assert cluster.path(task).read_bytes() == web.body(FILE)
        assert web.served[FILE] > 0


@pytest.mark.parametrize("source", ["link", "magnet"])
async def test_torrent_with_odd_names_is_handed_off(cluster: Cluster, tmp_path: Path, source: str) -> None:
    name = f"Part 2: Why {source}?"
    files = {"README": os.urandom(SIZE), "readme": b"other", "a?.aria2": b"no control file", "[METADATA]a": b"a file"}
    (tmp_path / name).mkdir()
    for path, content in files.items():
        await asyncio.to_thread((tmp_path / name / path).write_bytes, content)
    async with torrent.swarm(tmp_path / name, tmp_path / "swarm") as swarm:
        task_id = await start_and_pause(cluster, swarm.url if source == "link" else swarm.torrent.magnet)
        await finish_on_other_node(cluster, task_id)
    assert await asyncio.to_thread(files_in, cluster.nodes[1].downloads / name) == files


async def test_files_of_running_metalink_keep_their_names_and_numbers(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with origin.serving() as web:
        links = {"z?": web.url(FILE), "z_": web.put("/1", b"one"), "b.aria2": web.put("/2", b"two")}
        files = "".join(f'<file name="set/{name}"><url>{link}</url></file>' for name, link in links.items())
        url = web.put("/set.meta4", f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{files}</metalink>'.encode())
        task = await steps.add(node, url, node=node.name, options={"max-download-limit": "20K"})
        path = f"/tasks/{task['id']}"

        async def listed(part: str = "files") -> list[str]:
            return [file["path"] for file in (await node.get(f"{path}/{part}"))[1]["files"]]

        async def has_small_file() -> bool:
            return await steps.read(node, f"{path}/files/3") == (200, b"one")

        await until(has_small_file, "a file of the running Metalink can be read")
        assert await listed() == await listed("live") == ["set/b.aria2", "set/z?", "set/z_"]
        await steps.ask(node, "PATCH", path, {"options": {"max-download-limit": None}})
        await steps.completed(node, task)
        assert await listed() == ["set/b.aria2", "set/z?", "set/z_"]
