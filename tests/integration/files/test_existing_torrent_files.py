"""With `check-integrity`, a torrent uses the files that are at its destination already, with real nodes and peers."""

import os
import shutil
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

from tests.integration.files.steps import (
    SHARED_NODES,
    add,
    ask,
    catch_up,
    completed,
    delete,
    edit,
    holders,
    restart,
    small_disk,
    task_when,
    user_files,
    verify,
)
from tests.integration.files.test_seeding import FILES, call, write_files
from tests.support.nodes import Cluster, Node
from tests.support.servers import torrent
from tests.support.servers.origin import Origin
from tests.support.waiting import until

pytestmark = SHARED_NODES

CHECK = {"check-integrity": "true"}
NO_TRACKER = "http://127.0.0.1:1/announce"


async def upload(node: Node, made: torrent.Torrent, options: dict[str, str], /, **fields: Any) -> Any:
    return await ask(node, "POST", "/tasks", {"torrent": b64encode(made.data).decode(), "options": options, **fields})


async def test_files_of_another_node_are_used_and_outlive_the_task(cluster: Cluster, web: Origin) -> None:
    laptop, nas, _ = cluster.nodes
    folder = nas.downloads / "shows" / "moved"
    folder.parent.mkdir()
    write_files(folder)
    await ask(laptop, "PATCH", f"/nodes/{laptop.name}", {"tags": {"fast": "yes"}})
    made = torrent.make_hybrid(folder, NO_TRACKER)
    task = await completed(laptop, await upload(laptop, made, CHECK, dir="shows", prefer_tags={"fast": "yes"}))
    assert (task["attempt"], holders(task), task["home_bytes"]) == (2, {nas.name}, made.total)
    assert [file["path"] for file in task["files"]] == [f"shows/moved/{name}" for name in FILES]
    assert not (await verify(nas, task))["damaged"]
    await delete(nas, task)
    await catch_up(nas, web)
    assert user_files(folder.parent) == {f"moved/{name}": content for name, content in FILES.items()}


@pytest.mark.parametrize("way", ["link", pytest.param("magnet", marks=pytest.mark.slow)])
async def test_existing_file_of_an_aria2_client_is_seeded(cluster: Cluster, tmp_path: Path, way: str) -> None:
    node, content = cluster.nodes[2], tmp_path / way
    content.write_bytes(FILES["a"])
    shutil.copy(content, node.downloads)
    async with torrent.swarm(content, tmp_path / "swarm") as swarm:
        link = swarm.url if way == "link" else swarm.torrent.magnet
        task = await completed(node, {"id": await call(node, "addUri", [link], CHECK | {"seed-ratio": "0"})})
        assert (task["seeding"] is not None, task["home_bytes"]) == (True, len(FILES["a"])), task["reason"]
        assert [file["path"] for file in task["files"]] == [way]
        swarm.seeder.kill()
        await torrent.fetch_as_peer(swarm, tmp_path / "peer", way, FILES["a"])
        await delete(node, task)


async def test_edited_file_stays_and_the_torrent_is_downloaded(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    write_files(tmp_path / "damaged")
    write_files(node.downloads / "damaged")
    edited = edit(node.downloads / "damaged" / "c")
    async with torrent.swarm(tmp_path / "damaged", tmp_path / "swarm") as swarm:
        task = await completed(node, await add(node, swarm.url, options=CHECK))
    [event] = await ask(node, "GET", f"/history?kind=task_not_reused&task={task['id']}")
    assert "damaged/c" in event["text"]
    assert user_files(node.downloads / "damaged") == FILES | {"c": edited}
    assert user_files(node.downloads / "damaged.1") == FILES


async def test_selected_file_is_not_accepted_without_all_its_pieces(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    write_files(node.downloads / "part")
    made = torrent.make_torrent(node.downloads / "part", NO_TRACKER)
    (node.downloads / "part" / "c").unlink()
    task = await upload(node, made, CHECK | {"select-file": "2"}, node=node.name)
    await task_when(node, task, lambda found: "existing.neighbor_missing" in str(found["reason_values"]), "it says why")
    await delete(node, task)
    task = await completed(node, await upload(node, made, CHECK | {"select-file": "1"}, node=node.name))
    assert [file["path"] for file in task["files"]] == ["part/a"]


@pytest.mark.slow
async def test_long_check_needs_no_room_shows_its_progress_and_notices_an_edit(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with small_disk(node.downloads / "small", 50) as disk:
        (disk / "large").touch()
        os.truncate(disk / "large", 3 << 30)
        made = torrent.make_torrent(disk / "large", NO_TRACKER, piece_length=1 << 24)
        task = await upload(node, made, CHECK, node=node.name, dir="small")
        await task_when(node, task, lambda found: found["verified_bytes"], "the check has passed the first byte")
        with (disk / "large").open("r+b") as file:
            file.write(b"edit")

        async def events() -> Any:
            return await ask(node, "GET", f"/history?kind=task_not_reused&task={task['id']}")

        assert "existing.taken" in str(await until(events, "the edit is noticed"))
        await task_when(node, task, lambda found: found["status"] == "pending", "the download waits for room")
        await delete(node, task)


@pytest.mark.slow
async def test_torrent_waits_for_files_that_its_node_cannot_use(cluster: Cluster) -> None:
    vpn, _, nas = cluster.nodes
    write_files(nas.downloads / "library")
    made = torrent.make_torrent(nas.downloads / "library", NO_TRACKER)
    task = await upload(vpn, made, CHECK, node=vpn.name)
    await task_when(vpn, task, lambda found: "existing.elsewhere" in str(found), "it names the node with the files")
    await delete(vpn, task)

    await nas.stop()
    task = await upload(vpn, made, CHECK, deliver_to=nas.name)
    await task_when(vpn, task, lambda found: "existing.unknown" in str(found), "it waits for its target")
    await restart(cluster, nas)
    assert holders(await completed(vpn, task)) == {nas.name}
    assert not (nas.downloads / "library.1").exists()
