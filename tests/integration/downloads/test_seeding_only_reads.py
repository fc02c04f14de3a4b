"""Seeding never changes a user's file, whatever happens to it between the node's last check and aria2's start."""

import asyncio
import os
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from ariacluster_node.aria2.command_line import Aria2Flags
from ariacluster_node.aria2.document_file import file_of
from ariacluster_node.aria2.downloader import Aria2Downloader
from ariacluster_node.aria2.interface import Job
from ariacluster_node.aria2.seeding_layout import check_view, published_numbers
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.storage.interface import PublishRequest, Receipt
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support import ports
from tests.support.aria2_programs import INSTALLED, NEXT, PACKAGED, program
from tests.support.servers import torrent
from tests.support.servers.libtorrent_peer import libtorrent_peer
from tests.support.servers.torrent import Torrent, make_hybrid, make_torrent
from tests.support.waiting import until

PIECE = 1 << 15
NAMES = ("a", "b ", "c")
"""The files of a folder. They share pieces, and aria2 would strip the space from the second name."""


def append(path: Path) -> None:
    with path.open("ab") as file:
        file.write(b"the user's addition")


CHANGES: dict[str, Callable[[Path], object]] = {
    "untouched": lambda path: None,
    "edited": lambda path: path.write_bytes(bytes(path.stat().st_size)),
    "shortened": lambda path: os.truncate(path, 100),
    "longer": append,
    "missing": Path.unlink,
    "read-only": lambda path: path.chmod(0o444),
    "foreign control file": lambda path: Path(f"{path}.aria2").write_bytes(b"another program's"),
}

SHAPES = {"single": {}, "folder": {}, "padded": {}, "selected": {"select-file": "2"}}
"""The kinds of torrents, with their options."""


def create(shape: str, path: Path, announce: str) -> Torrent:
    for file in [path] if shape == "single" else [path / name for name in NAMES]:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(os.urandom(100_000))
    return (make_hybrid if shape == "padded" else make_torrent)(path, announce, piece_length=PIECE)


def visible(root: Path) -> dict[Path, tuple[bytes, int]]:
    """Return the content and the time of each file and folder of the user."""
    paths = (path for path in root.rglob("*") if ".ariacluster" not in path.parts)
    return {path: (path.read_bytes() if path.is_file() else b"", path.stat().st_mtime_ns) for path in paths}


async def published(
    storage: LocalDownloadStorage, gid: str, made: Torrent, source: Path, options: dict[str, str]
) -> tuple[Job, Path]:
    """Publish a torrent's files as if they were downloaded. Return the job that seeds them, and the middle file."""
    document, data = file_of("torrent", made.data, options), await storage.open(gid, discard_existing=True)
    files = tuple(document.files[number - 1] for number in published_numbers(document, options, data))
    for file in files:
        (data / file.path).parent.mkdir(exist_ok=True)
        (data / file.path).write_bytes((source / file.name).read_bytes())
    [receipt] = await storage.publish_all([PublishRequest(gid, 1, "", files=files)])
    assert isinstance(receipt, Receipt)
    view = await storage.files.views.refresh(
        gid, receipt.result.manifest, partial(check_view, document, options, asyncio.Lock())
    )
    job = Job(gid=gid, urls=(), folder=view.folder, document=document, options=options, seed_only=True)
    return job, storage.root / receipt.paths[len(files) // 2]


@pytest.mark.medium
@pytest.mark.parametrize("aria2c", [*INSTALLED, PACKAGED, NEXT])
async def test_aria2_leaves_changed_files_alone_although_a_peer_has_the_originals(aria2c: str, tmp_path: Path) -> None:
    source, root, data, port = tmp_path / "source", tmp_path / "downloads", tmp_path / "data", ports.free_port()
    data.mkdir()
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    flags = Aria2Flags(dht=False, lpd=False, slots=100, listen_port=port)
    downloader = Aria2Downloader(data, network, flags=flags, aria2c=await program(aria2c))
    async with AsyncExitStack() as stack:
        storage = stack.enter_context(closing(LocalDownloadStorage(root, "e" * 16, data)))
        assert await storage.problem() == ""
        tracker = await stack.enter_async_context(torrent.tracker())
        jobs: list[Job] = []
        torrents = {}
        for shape, options in SHAPES.items():
            for name, change in CHANGES.items():
                made = torrents[shape, name] = create(shape, source / f"{shape} {name}", tracker.announce)
                job, file = await published(storage, f"{len(jobs) + 1:016x}", made, source, options)
                change(file)
                jobs.append(job)
        before = await asyncio.to_thread(visible, root)

        async with asyncio.TaskGroup() as group:
            for made in torrents.values():
                group.create_task(stack.enter_async_context(libtorrent_peer(made, source)))
        stack.push_async_callback(network.close)
        stack.push_async_callback(downloader.stop)
        await downloader.start()
        assert await downloader.add_all(jobs) == [None] * len(jobs)

        def has_met_peers() -> bool:
            announces = Counter(announce.infohash for announce in tracker.announces if announce.port == port)
            return all(announces[made.infohash] >= 3 for made in torrents.values())

        await until(has_met_peers, "aria2 has had time to download")
        assert all(download.seeding for download in (await downloader.poll()).values())
        assert await asyncio.to_thread(visible, root) == before

        # The files do reach a peer, although aria2 has selected none of them.
        for shape in ("single", "folder", "padded"):
            alone = torrents[shape, "missing"]
            async with libtorrent_peer(alone, tmp_path / "peer") as peer:
                await until(lambda peer=peer: peer.is_complete, "the peer has the files")
