"""Torrents with odd paths, and magnet links with peers, on a node with a real aria2c."""

import asyncio
import base64
import hashlib
from pathlib import Path

import pytest

from tests.support import nodes
from tests.support.folders import files_in
from tests.support.servers.origin import serving
from tests.support.servers.torrent import Bencodable, Torrent, bencode, seeder, tracker

pytestmark = pytest.mark.integration

NAME = " .."
"""aria2 strips the space if an option begins with it."""

FILES = [
    (["a\x01.txt"], "a%01.txt", "a_.txt"),
    (["a\x02.txt"], "a%02.txt", "a_.1.txt"),
    (["/tmp", "", "b"], "tmp/b", "tmp/b"),
    (["../../\x7f"], "..%2F..%2F%7F", "_"),
    (["c\x1b", "d"], "c%1B/d", "c_/d"),
    (["c_"], "c_", "c_.2"),
]
"""The path in the torrent, on the disk of a plain aria2c, and in the download folder."""


def torrent_of(name: str, paths: list[list[str]], announce: str = "", web_seed: str = "") -> Torrent:
    """Return a torrent in which each file has one byte: its index."""
    info: Bencodable = {
        "name": name,
        "files": [{"length": 1, "path": path} for path in paths],
        "piece length": 16384,
        "pieces": hashlib.sha1(bytes(range(len(paths)))).digest(),
    }
    data = bencode({"info": info} | ({"announce": announce} if announce else {"url-list": web_seed}))
    return Torrent("odd", data, hashlib.sha1(bencode(info)).hexdigest(), announce, len(paths))


def write_files(folder: Path, paths: list[str]) -> None:
    for index, path in enumerate(paths):
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(bytes([index]))


async def test_paths_are_cleaned_and_stay_apart_for_every_source(tmp_path: Path) -> None:
    await asyncio.to_thread(write_files, tmp_path / "seed" / NAME, [plain for _, plain, _ in FILES])
    async with nodes.cluster(tmp_path / "nodes", 1) as cluster, tracker() as tracked_by, serving() as origin:
        [node] = cluster.nodes

        async def download(dir: str, **source: str) -> dict[str, bytes]:
            status, task = await node.post("/tasks", {"force": True, "dir": dir, **source})
            assert status == 201, task
            [task] = await cluster.finished([task["id"]])
            assert task["status"] == "completed", task["failures"]
            return await asyncio.to_thread(files_in, node.downloads / dir)

        odd = torrent_of(NAME, [path for path, _, _ in FILES], tracked_by.announce)
        cleaned = {f"{NAME}/{path}": bytes([index]) for index, (_, _, path) in enumerate(FILES)}
        async with seeder(odd, tmp_path / "seed" / NAME, tracked_by, tmp_path / "seeder"):
            assert await download("link", url=tracked_by.publish(odd)) == cleaned
            assert await download("magnet", url=odd.magnet) == cleaned
            # Neither a tracker nor a peer may hide the other.
            magnet = odd.magnet.partition("&")[0]
            assert await download("dead peer", url=f"{odd.magnet}&x.pe=127.0.0.1:1") == cleaned
            peers = f"x.pe=nonsense&x.pe=[::1]:1&x.pe=localhost%3A{tracked_by.announces[0].port}"
            assert await download("peer", url=f"{magnet}&{peers}") == cleaned

        for index, path in enumerate(["a\x01", "a\x02"]):
            origin.put(f"/b/{path}", bytes([index]))
        odd = torrent_of("b", [["a\x01"], ["a\x02"]], web_seed=origin.url("/"))
        assert await download("web", torrent=base64.b64encode(odd.data).decode()) == {"b/a_": b"\0", "b/a_.1": b"\1"}
