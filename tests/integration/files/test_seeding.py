"""Torrents seed for as long as the state says, and options change without a restart, with real nodes and peers."""

import os
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp

from tests.integration.files.steps import SHARED_NODES, add, ask, completed, gone, restart, task_when
from tests.support.folders import content_of
from tests.support.nodes import Cluster, Node
from tests.support.servers import torrent
from tests.support.servers.libtorrent_peer import libtorrent_peer
from tests.support.servers.origin import Origin
from tests.support.servers.torrent import Swarm, fetch_as_peer
from tests.support.waiting import until

pytestmark = SHARED_NODES

FILES = {name: os.urandom(600_000) for name in ("a", "b", "c")}
PIECE = 1 << 18


async def call(node: Node, method: str, *parameters: Any) -> Any:
    request = {"id": 1, "method": f"aria2.{method}", "params": parameters}
    async with (
        aiohttp.ClientSession() as session,
        session.post(f"http://{node.address}/jsonrpc", json=request) as response,
    ):
        answer = await response.json(content_type=None)
    assert "result" in answer, answer
    return answer["result"]


@asynccontextmanager
async def only_seeder(
    node: Node, content: Path, *, hybrid: bool = False, **fields: Any
) -> AsyncIterator[tuple[Any, Swarm]]:
    """Download a torrent of `FILES`, and stop the seeder that it came from."""
    write_files(content)
    async with torrent.swarm(content, content.with_name("swarm"), hybrid=hybrid) as swarm:
        create = {"torrent": b64encode(swarm.torrent.data).decode(), "node": node.name, **fields}
        task = await completed(node, await ask(node, "POST", "/tasks", create))
        assert task["seeding"]
        swarm.seeder.kill()
        yield task, swarm


def write_files(folder: Path) -> None:
    folder.mkdir()
    for name, data in FILES.items():
        (folder / name).write_bytes(data)


async def fetch_whole_piece(swarm: Swarm, folder: Path) -> None:
    """Download the only piece that has no bytes of another file than `b`."""
    async with libtorrent_peer(swarm.torrent, folder) as peer:
        await until(lambda: 3 in peer.pieces, "the peer has the piece")


async def test_selected_file_seeds_after_restarts_until_its_ratio(cluster: Cluster, tmp_path: Path) -> None:
    leader = await cluster.leader()
    node = next(node for node in cluster.nodes if node is not leader)
    options = {"seed-ratio": "0", "select-file": "2"}
    async with only_seeder(node, tmp_path / "selected", options=options) as (task, swarm):
        published = node.downloads / "selected" / "b"
        changed_at = published.stat().st_ctime_ns
        (await node.aria2c()).kill()
        await fetch_whole_piece(swarm, tmp_path / "first")
        await task_when(leader, task, lambda found: found["uploaded_bytes"] >= PIECE, "the upload is reported")
        assert all(one["used_slots"] == 0 for one in await ask(leader, "GET", "/nodes"))

        await call(leader, "pauseAll")
        await until(
            lambda: any(one.event == "stopped" and one.uploaded for one in swarm.tracker.announces),
            "it has left the swarm",
        )
        paused = await task_when(leader, task, lambda found: found["uploaded_bytes"] >= PIECE, "the upload is recorded")
        assert paused["seeding"] == "paused"
        await node.stop()
        await call(leader, "unpause", task["id"])
        swarm.tracker.announces.clear()
        await restart(cluster, node)
        await until(lambda: swarm.tracker.announces, "it is back in the swarm")
        assert swarm.tracker.announces[0].left > 0, "it must not offer pieces that it lacks"
        assert swarm.tracker.announces[0].uploaded == 0, "the tracker has counted the earlier upload"
        await fetch_whole_piece(swarm, tmp_path / "second")
        assert published.stat().st_ctime_ns == changed_at

        await call(
            leader, "changeOption", task["id"], await call(leader, "getOption", task["id"]) | {"seed-ratio": "0.8"}
        )
        ended = await task_when(leader, task, lambda found: not found["seeding"], "the ratio is reached")
        assert ended["uploaded_bytes"] >= 2 * PIECE
        assert {path.name: content_of(path) for path in published.parent.iterdir()} == {"b": FILES["b"]}


async def test_padded_torrent_seeds_after_its_delivery_until_it_is_removed(cluster: Cluster, tmp_path: Path) -> None:
    a, b, _ = cluster.nodes
    options = {"seed-ratio": "0"}
    async with only_seeder(a, tmp_path / "padded", hybrid=True, options=options, deliver_to=b.name) as (task, swarm):
        (await a.aria2c()).kill()
        await fetch_as_peer(swarm, tmp_path / "peer", "padded/a", FILES["a"])
        assert await call(b, "forceRemove", task["id"]) == task["id"]
        assert (await b.post(f"/tasks/{task['id']}/stop-seeding"))[0] == 409
        await gone(a.downloads / "padded")
        assert (await call(b, "tellStatus", task["id"]))["status"] == "complete"
        assert {path.name: content_of(path) for path in (b.downloads / "padded").iterdir()} == FILES


async def test_imported_torrent_keeps_its_paths_and_its_last_whole_copy(cluster: Cluster, tmp_path: Path) -> None:
    a, b, _ = cluster.nodes
    write_files(b.downloads / "imported")
    async with only_seeder(a, tmp_path / "imported", options={"seed-ratio": "0"}, deliver_to=b.name) as (task, _):
        (b.downloads / "imported.1" / "a").rename(tmp_path / "library")
        await ask(b, "POST", f"/tasks/{task['id']}/verify")
        await task_when(b, task, lambda found: found["files"][0]["path"] == "imported/a", "the other copy is the best")
        await call(b, "forceRemove", task["id"])
        assert (await call(b, "getFiles", task["id"]))[0]["path"] == "/downloads/imported.1/a"
        await call(b, "removeDownloadResult", task["id"])
        assert (await ask(b, "GET", f"/tasks/{task['id']}"))["files"][0]["path"] == "imported/a"
        assert content_of(a.downloads / "imported" / "a") == FILES["a"]
        assert content_of(b.downloads / "imported.1" / "b") == FILES["b"]


async def test_seeding_waits_while_a_file_is_edited_and_does_not_repair_it(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    async with only_seeder(node, tmp_path / "edited", options={"seed-ratio": "0"}) as (task, swarm):
        edited = node.downloads / "edited" / "a"
        edited.write_bytes(bytes(600_000))
        (await node.aria2c()).kill()
        waiting = await task_when(node, task, lambda found: "file_error.changed" in str(found), "seeding waits")
        assert waiting["seeding"] == "waiting"
        assert content_of(edited) == bytes(600_000)
        edited.write_bytes(FILES["a"])
        await fetch_as_peer(swarm, tmp_path / "peer", "edited/a", FILES["a"])


async def test_files_that_a_program_imports_at_once_go_on_seeding(cluster: Cluster, tmp_path: Path) -> None:
    """One is moved, and another gets a hard link with a new date, as Radarr does."""
    node = cluster.nodes[0]
    async with only_seeder(node, tmp_path / "library", options={"seed-ratio": "0"}) as (_, swarm):
        (node.downloads / "library" / "a").rename(tmp_path / "moved")
        os.link(node.downloads / "library" / "b", tmp_path / "linked")
        os.utime(tmp_path / "linked", (1e9, 1e9))
        (await node.aria2c()).kill()
        async with libtorrent_peer(swarm.torrent, tmp_path / "peer") as peer:
            await until(lambda: peer.is_complete, "the peer has all files")
        assert sorted(os.listdir(node.downloads / "library")) == ["b", "c"]


async def test_speed_limit_changes_without_a_second_request(cluster: Cluster, web: Origin) -> None:
    node, path = cluster.nodes[0], "/bytes/8000000/limited"
    task = await add(node, web.url(path, ranges=0), options={"max-download-limit": "50K", "split": "1"})
    await task_when(node, task, lambda found: found["completed_bytes"], "it downloads")
    requests = web.requests[path]
    options = {"bt-max-peers": "9", "max-tries": "9", "min-split-size": "1M", "use-head": "true"}
    await ask(node, "PATCH", f"/tasks/{task['id']}", {"options": options})
    await call(
        node, "changeOption", task["id"], await call(node, "getOption", task["id"]) | {"max-download-limit": "0"}
    )
    assert ((await completed(node, task))["attempt"], web.requests[path]) == (1, requests)
