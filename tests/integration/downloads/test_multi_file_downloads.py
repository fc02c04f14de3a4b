"""Multi-file downloads on a real node: torrents, magnet links and Metalinks, with and without a file selection."""

import asyncio
import hashlib
from glob import glob
from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes
from tests.support.nodes import Cluster
from tests.support.servers import torrent
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZES = {"a.bin": 700_001, "b.bin": 300_007, "c.bin": 900_011}
"""No file ends at a piece boundary, so neighboring files share pieces."""


def make(folder: Path) -> dict[str, bytes]:
    """The content by file name."""
    folder.mkdir()
    made = {name: hashlib.shake_128(name.encode()).digest(size) for name, size in SIZES.items()}
    for name, body in made.items():
        (folder / name).write_bytes(body)
    return made


def files_in(folder: Path) -> dict[str, bytes]:
    """Return all files in the folder, keyed by the end of their path."""
    return {path.name: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


async def submit(cluster: Cluster, **task: Any) -> str:
    status, made = await cluster.nodes[0].post("/tasks", {"force": True, **task})
    assert status == 201, made
    return str(made["id"])


async def test_selected_torrent_files_are_published_and_seeding_stops(tmp_path: Path) -> None:
    """By URL and by magnet link, with and without a selection. Unselected files leave nothing behind."""
    made = await asyncio.to_thread(make, tmp_path / "content")
    async with (
        nodes.cluster(tmp_path / "nodes", 1) as cluster,
        torrent.swarm(tmp_path / "content", tmp_path / "swarm") as swarm,
        serving() as indexer,
    ):
        [node] = cluster.nodes
        some = {"select-file": "2"}
        for dir, url, options, wanted in (
            ("all", swarm.url, {}, made),
            ("some", swarm.url, some, {"b.bin": made["b.bin"]}),
            ("magnet", swarm.torrent.magnet, some, {"b.bin": made["b.bin"]}),
            ("redirect", indexer.url("/get", redirect=swarm.torrent.magnet), {}, made),
        ):
            # One at a time: aria2 refuses a torrent that it already has.
            task_id = await submit(cluster, url=url, dir=dir, options=options)
            [task] = await cluster.finished([task_id])
            assert task["status"] == "completed", task["failures"]
            assert await asyncio.to_thread(files_in, node.downloads / dir) == wanted, dir
            assert sorted(Path(file["path"]).name for file in task["files"]) == sorted(wanted), dir
            assert task["total_bytes"] == sum(map(len, wanted.values())), dir
        ours = [known for known in swarm.tracker.announces if known.event == "stopped"]
        assert len(ours) >= 3, "each download sent a stop announce"

        async def cleared() -> bool:
            return not glob("*/*/*", root_dir=node.downloads / ".ariacluster")  # `Path.glob` fails if a folder vanishes

        await until(cleared, "nothing is left in staging")


async def test_all_files_of_a_metalink_are_one_task(tmp_path: Path) -> None:
    """A file with a wrong checksum fails the task and is not published."""
    async with nodes.cluster(tmp_path / "nodes", 1) as cluster, serving() as origin:
        [node] = cluster.nodes

        def document(path: str, digest: str) -> str:
            sums = {"a.bin": origin.sha256("/bytes/400000/a"), "b.bin": digest}
            entries = "".join(
                f"<file name='{name}'><hash type='sha-256'>{sums[name]}</hash>"
                f"<url>{origin.url(f'/bytes/400000/{name[0]}')}</url></file>"
                for name in sums
            )
            text = f"<?xml version='1.0'?><metalink xmlns='urn:ietf:params:xml:ns:metalink'>{entries}</metalink>"
            return origin.put(path, text.encode(), "application/metalink4+xml")

        right = document("/right.meta4", origin.sha256("/bytes/400000/b"))
        wrong = document("/wrong.meta4", "0" * 64)
        good = await submit(cluster, url=right, dir="good")
        bad = await submit(cluster, url=wrong, dir="bad", max_attempts=2)
        done, failed = sorted(await cluster.finished([good, bad]), key=lambda task: bool(task["id"] == bad))
        assert (done["status"], failed["status"]) == ("completed", "failed")
        whole = {"a.bin": origin.body("/bytes/400000/a"), "b.bin": origin.body("/bytes/400000/b")}
        assert await asyncio.to_thread(files_in, node.downloads / "good") == whole
        assert failed["failures"][-1]["error_code"] == 32, failed["failures"]
        assert not await asyncio.to_thread((node.downloads / "bad").exists)
