"""A torrent's symbolic links (BEP 47) are left out, and the result says so."""

import asyncio
import base64
import hashlib
from pathlib import Path

import pytest

from ariacluster_node.aria2.document_file import file_of
from ariacluster_node.aria2.seeding_layout import published_numbers
from tests.integration.files.steps import ask, completed, task_when
from tests.support import cli, nodes
from tests.support.folders import files_in
from tests.support.servers.torrent import Bencodable, Swarm, Torrent, bencode, fetch_as_peer, seeder, tracker
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

FILES = {"app/b.sh": b"script", "app/c.txt": b"hidden text"}


def torrent_with_link(announce: str) -> Torrent:
    """Return a torrent whose link sorts before its files, so that it would shift their numbers."""
    content = b"".join(FILES.values())
    files: list[Bencodable] = [
        {"length": 0, "path": ["a"], "attr": "l", "symlink path": ["b.sh"]},
        {"length": len(FILES["app/b.sh"]), "path": ["b.sh"], "attr": "x"},
        {"length": len(FILES["app/c.txt"]), "path": ["c.txt"], "attr": "h"},
    ]
    info = {"name": "app", "files": files, "piece length": 16384, "pieces": hashlib.sha1(content).digest()}
    data = bencode({"info": info, "announce": announce})
    return Torrent("app", data, hashlib.sha1(bencode(info)).hexdigest(), announce, len(content))


def write_files(folder: Path, files: dict[str, bytes]) -> None:
    (folder / "app").mkdir(parents=True)
    for path, content in files.items():
        (folder / path).write_bytes(content)


@pytest.mark.parametrize("source", ["file", "magnet", "existing files"])
async def test_link_is_left_out_and_the_other_files_are_copied_and_seeded(tmp_path: Path, source: str) -> None:
    async with nodes.cluster(tmp_path / "nodes", 2) as cluster, tracker() as tracked_by:
        node, nas = cluster.nodes
        torrent = torrent_with_link(tracked_by.announce)
        body = {"url": torrent.magnet} if source == "magnet" else {"torrent": base64.b64encode(torrent.data).decode()}
        options = {"seed-ratio": "0", "check-integrity": str(source == "existing files").lower()}
        await asyncio.to_thread(write_files, tmp_path / "seed", FILES | {"app/a": b""})
        if source == "existing files":
            await asyncio.to_thread(write_files, node.downloads, FILES)
        async with seeder(torrent, tmp_path / "seed" / "app", tracked_by, tmp_path / "seeder") as process:
            task = await ask(
                node, "POST", "/tasks", body | {"node": node.name, "options": options, "deliver_to": "all"}
            )
            task = await completed(node, task)
        for holder in (node, nas):
            await until(
                lambda holder=holder: asyncio.to_thread(lambda: files_in(holder.downloads / "app")), "it has them"
            )
            found = await asyncio.to_thread(files_in, holder.downloads / "app")
            assert {f"app/{path}": content for path, content in found.items()} == FILES
        assert task["reason"] == "The torrent's symbolic link app/a was left out."

        watched = await cli.ariacluster("watch", task["id"], url=f"http://{node.address}")
        assert task["reason"] in watched.out + watched.err

        await task_when(node, task, lambda found: found["seeding_details"]["node"], "it seeds")
        swarm = Swarm(torrent, tracked_by.publish(torrent), tracked_by, process)
        await fetch_as_peer(swarm, tmp_path / "peer", "app/c.txt", FILES["app/c.txt"])


@pytest.mark.parametrize(("names", "numbers"), [("12", {2: 1, 3: 2}), ("123", {1: 1, 2: 2, 3: 3})])
def test_result_with_an_empty_file_for_its_link_keeps_its_numbers(
    tmp_path: Path, names: str, numbers: dict[int, int]
) -> None:
    """Version 0.1.0 has published such results."""
    for name in names:
        (tmp_path / name).touch()
    assert published_numbers(file_of("torrent", torrent_with_link("").data, {}), {}, tmp_path) == numbers
