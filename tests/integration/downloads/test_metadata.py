"""A torrent is known before its content starts, and some options ask for less than the content."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import pytest_asyncio

from ariacluster.domain.documents.torrent import read_torrent
from tests.integration.downloads.test_linked_documents import FILE, SIZE, metalink
from tests.integration.files import steps
from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.servers import origin, torrent
from tests.support.servers.torrent import Swarm

pytestmark = steps.SHARED_NODES

FILES = {"pack/a": os.urandom(900_000), "pack/b": os.urandom(1_000), "pack/c": os.urandom(700_000), "pack/d": b""}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("metadata"), 3) as made:
        yield made


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Swarm]:
    root = tmp_path_factory.mktemp("swarm")
    (root / "pack").mkdir()
    for path, content in FILES.items():
        await asyncio.to_thread((root / path).write_bytes, content)
    async with torrent.swarm(root / "pack", root / "work") as made:
        yield made


async def add(node: Node, url: str, **options: str) -> Any:
    """Add a download with a folder of its own."""
    named = {name.replace("_", "-"): value for name, value in options.items()}
    return await steps.add(node, url, dir=os.urandom(4).hex(), force=True, options=named)


async def stopped(node: Node, task: Any) -> Any:
    return await steps.task_when(node, task, lambda one: one["status"] in ("paused", "failed", "completed"), "it stops")


async def files_of(node: Node, task: Any) -> dict[str, bytes]:
    done = await stopped(node, task)
    assert (done["status"], done["failures"]) == ("completed", [])
    return await asyncio.to_thread(files_in, Path(node.downloads, task["dir"]))


async def rpc(node: Node, method: str, *params: object) -> Any:
    return (await steps.ask(node, "POST", "/jsonrpc", {"id": 1, "method": f"aria2.{method}", "params": params}))[
        "result"
    ]


async def test_bare_magnet_uses_the_trackers_of_its_options(cluster: Cluster, swarm: Swarm) -> None:
    node, info_hash = cluster.nodes[0], swarm.torrent.infohash
    async with origin.serving() as web:
        unwanted = web.url("/announce?passkey=secret")
        link = f"magnet:?xt=urn:btih:{info_hash}&tr={quote(unwanted, '')}"
        task = await add(
            node, link, bt_tracker=swarm.tracker.announce, bt_exclude_tracker=unwanted, bt_save_metadata="true"
        )
        files = await files_of(node, task)
        assert not web.requests
    saved = files.pop(f"{info_hash}.torrent")
    assert (files, read_torrent(saved).info_hash, b"secret" in saved) == (FILES, info_hash, False)
    done = await stopped(node, task)
    assert (done["name"], done["total_bytes"], done["attempt"]) == ("pack", swarm.torrent.total, 1)
    [gid] = (await rpc(node, "tellStatus", task["id"]))["followedBy"]
    status = await rpc(node, "tellStatus", gid)
    assert [file["path"].removeprefix(f"{status['dir']}/") for file in status["files"]] == list(FILES)
    assert status["totalLength"] == status["completedLength"] == str(swarm.torrent.total)


async def test_web_seed_of_a_magnet_replaces_its_peers(cluster: Cluster, swarm: Swarm) -> None:
    node = cluster.nodes[2]
    async with origin.serving() as web:
        for path, content in FILES.items():
            web.put(f"/{path}", content)
        link = f"{swarm.torrent.magnet}&ws={quote(web.url('/'), '')}"
        task = await stopped(node, await add(node, link, pause_metadata="true"))
        assert not web.requests
        await steps.ask(node, "PATCH", f"/tasks/{task['id']}", {"options": {"bt-exclude-tracker": "*"}})
        await steps.ask(node, "POST", f"/tasks/{task['id']}/resume")
        assert await files_of(node, task) == FILES
        assert web.requests


@pytest.mark.parametrize("save", ["true", "false"])
async def test_metadata_only_gets_no_content(cluster: Cluster, swarm: Swarm, save: str) -> None:
    node = cluster.nodes[1]
    task = await add(node, swarm.torrent.magnet, bt_metadata_only="true", bt_save_metadata=save, seed_ratio="1")
    found = {name: read_torrent(data).trackers for name, data in (await files_of(node, task)).items()}
    assert found == ({f"{swarm.torrent.infohash}.torrent": ((swarm.tracker.announce,),)} if save == "true" else {})
    status = await rpc(node, "tellStatus", task["id"])
    assert (status["status"], status.get("followedBy"), len(status["files"])) == ("complete", None, 1)


async def test_document_that_is_not_followed_is_the_file(cluster: Cluster, swarm: Swarm) -> None:
    node = cluster.nodes[0]
    assert await files_of(node, await add(node, swarm.url, follow_torrent="false")) == {
        "pack.torrent": swarm.torrent.data
    }
    async with origin.serving() as web:
        task = await add(node, web.put("/a.meta4", metalink(web.url(FILE))), follow_metalink="false")
        assert await files_of(node, task) == {"a.meta4": web.body("/a.meta4")}


async def test_metalink_pauses_before_its_content(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with origin.serving() as web:
        task = await add(node, web.put("/a.meta4", metalink(web.url(FILE))), pause_metadata="true")
        assert ((await stopped(node, task))["status"], web.requests[FILE]) == ("paused", 0)
        await steps.ask(node, "POST", f"/tasks/{task['id']}/resume")
        assert await files_of(node, task) == {"disc.iso": web.body(FILE)}


async def test_dry_run_finds_the_size_and_has_no_file(cluster: Cluster, swarm: Swarm) -> None:
    node, other, _ = cluster.nodes
    async with origin.serving() as web:
        link, dry = web.url(f"/bytes/{10**9}/huge.iso", rate=SIZE), {"dry-run": "true"}
        done = await steps.download(node, link, dir="dry", deliver_to=other.name, copies=2, options=dry)
        assert (done["total_bytes"], done["files"], done["locations"], done["delivering"]) == (10**9, [], [], False)
        assert await files_of(node, done) == await files_of(other, done) == {}
        assert (await steps.ask(other, "GET", f"/tasks/{done['id']}/files"))["files"] == []
        assert (await steps.read(other, f"/tasks/{done['id']}/files/1"))[0] == 404
        status = await rpc(node, "tellStatus", done["id"])
        assert (status["status"], status["totalLength"], len(status["files"])) == ("complete", str(10**9), 1)
        listed = await steps.add_metalink(node, web, {"a": b"one", "b": b"four"}, dir="dry", options=dry)
        assert (await files_of(node, listed), (await stopped(node, listed))["total_bytes"]) == ({}, 7)
        for url, code in ((web.url("/nothing"), 3), (swarm.torrent.magnet, 1)):
            failed = await stopped(node, await add(node, url, dry_run="true"))
            assert (failed["status"], [failure["error_code"] for failure in failed["failures"]]) == ("failed", [code])


async def test_running_torrent_takes_another_selection_and_no_duplicate(cluster: Cluster, swarm: Swarm) -> None:
    node, other, _ = cluster.nodes
    task = await add(node, swarm.url, select_file="1", max_download_limit="20K")
    running = await steps.task_when(node, task, lambda one: one["completed_bytes"], "the content arrives")
    assert (running["name"], running["info_hash"], running["total_bytes"]) == ("pack", swarm.torrent.infohash, 900_000)
    for link in (swarm.url, swarm.torrent.magnet):
        second = await stopped(other, {"id": await rpc(other, "addUri", [link])})
        assert (second["status"], [failure["error_code"] for failure in second["failures"]]) == ("failed", [12])
    await steps.ask(
        node, "PATCH", f"/tasks/{task['id']}", {"options": {"select-file": "4,2", "max-download-limit": None}}
    )
    assert await files_of(node, task) == {name: FILES[name] for name in ("pack/b", "pack/d")}


async def test_files_of_a_magnet_are_chosen_after_its_node_is_lost(cluster: Cluster, swarm: Swarm) -> None:
    leader = await cluster.leader()
    node = next(one for one in cluster.nodes if one is not leader)
    link = f"magnet:?xt=urn:btih:{swarm.torrent.infohash}&dn=other&x.pe=127.0.0.1:{swarm.tracker.announces[0].port}"
    task = await stopped(leader, await add(node, link, pause_metadata="true"))
    assert (task["status"], task["name"], task["completed_bytes"]) == ("paused", "pack", 0)
    assert task["total_bytes"] == swarm.torrent.total
    node.process.pause()
    try:
        path = f"/tasks/{task['id']}"
        assert (await leader.call("PATCH", path, {"options": {"select-file": "5"}}))[1][
            "field"
        ] == "options.select-file"
        edited = await steps.ask(leader, "PATCH", path, {"node": leader.name, "options": {"select-file": "3"}})
        assert edited["total_bytes"] == 700_000
        await steps.ask(leader, "POST", f"{path}/resume")
        assert await files_of(leader, task) == {"pack/c": FILES["pack/c"]}
    finally:
        node.process.resume()
