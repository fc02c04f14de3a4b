"""A swarm on loopback: torrents made here, a small HTTP tracker, and a real aria2c that seeds."""

import asyncio
import hashlib
import os
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, urlsplit

import msgspec
import pytest
from aiohttp import web

from ariacluster.domain.documents.torrent import read_torrent
from tests.support import ports, processes
from tests.support.bencoding import Bencodable as Bencodable
from tests.support.bencoding import bencode as bencode
from tests.support.folders import content_of
from tests.support.servers.serving import served
from tests.support.waiting import until

_INTERVAL_S = 1  # announce interval; short, because a client may announce before the seeder

# Options that keep aria2c on loopback and isolated from other instances.
ALONE = ("--interface=127.0.0.1", "--disable-ipv6=true", "--enable-dht=false", "--enable-dht6=false", "--bt-enable-lpd=false",
         "--enable-peer-exchange=false")  # fmt: skip


def padded(torrent: bytes, size: int) -> bytes:
    """Pad the torrent to exactly this size with an extra key."""
    room = size - len(torrent) - len("2:zz")
    value = next(value for n in range(room - 9, room) if len(value := bencode(b"x" * n)) == room)
    return torrent[:-1] + b"2:zz" + value + b"e"


class Torrent(msgspec.Struct, frozen=True):
    """One .torrent: `data` its bytes, `infohash` 40 hex digits, `total` the bytes of its content."""

    name: str
    data: bytes
    infohash: str
    announce: str
    total: int

    @property
    def magnet(self) -> str:
        """The equivalent magnet link."""
        return f"magnet:?xt=urn:btih:{self.infohash}&dn={quote(self.name)}&tr={quote(self.announce, safe='')}"


def make_torrent(content: Path, announce: str, *, piece_length: int = 1 << 18, private: bool = False) -> Torrent:
    """The torrent of a file, or of a folder with all the files in it. Blocks: it hashes the content."""
    paths = sorted(path for path in content.rglob("*") if path.is_file()) if content.is_dir() else [content]
    info: dict[str, Bencodable] = {
        "name": content.name,
        "piece length": piece_length,
        "pieces": b"".join(hashlib.sha1(piece).digest() for piece in _pieces(paths, piece_length)),
    }
    if private:
        info["private"] = 1
    if content.is_dir():
        info["files"] = [
            {"length": path.stat().st_size, "path": list(path.relative_to(content).parts)} for path in paths
        ]
    else:
        info["length"] = content.stat().st_size
    return Torrent(
        name=content.name,
        data=bencode({"announce": announce, "info": info, "creation date": 1_700_000_000}),
        infohash=hashlib.sha1(bencode(info)).hexdigest(),
        announce=announce,
        total=sum(path.stat().st_size for path in paths),
    )


def make_hybrid(
    content: Path, announce: str = "", *, piece_length: int = 1 << 18, web_seed: str = "", v2: bool = True
) -> Torrent:
    """The torrent of a folder in version 1 and 2 at once (BEP 52), each file but the last one padded to whole pieces (BEP 47).
    `web_seed`: the URL of the folder that holds `content` (BEP 19). Without `v2`, clients see a padded torrent of version 1.
    Blocks: it hashes the content."""
    files: list[Bencodable] = []
    tree: dict[str, Any] = {}
    layers: dict[bytes, Bencodable] = {}
    pieces = b""
    paths = sorted(path for path in content.rglob("*") if path.is_file())
    for path in paths:
        data, parts = path.read_bytes(), path.relative_to(content).parts
        files.append({"length": len(data), "path": list(parts)})
        if (gap := -len(data) % piece_length) and path is not paths[-1]:
            files.append({"length": gap, "path": [".pad", str(gap)], "attr": "p"})
            data += bytes(gap)
        pieces += b"".join(
            hashlib.sha1(data[at : at + piece_length]).digest() for at in range(0, len(data), piece_length)
        )
        root, layer = _merkle(path.read_bytes(), piece_length)
        if path.stat().st_size > piece_length:
            layers[root] = layer
        folder = tree
        for part in parts:
            folder = folder.setdefault(part, {})
        folder[""] = {"length": path.stat().st_size, "pieces root": root}
    info: dict[str, Bencodable] = {"name": content.name, "piece length": piece_length, "files": files, "pieces": pieces}
    info |= {"meta version": 2, "file tree": tree} if v2 else {}
    top: dict[str, Bencodable] = {"info": info}
    top |= {"announce": announce} if announce else {}
    top |= {"url-list": web_seed} if web_seed else {}
    # The keys are binary digests.
    data = bencode(top)[:-1] + b"12:piece layersd"
    data += b"".join(bencode(root) + bencode(layers[root]) for root in sorted(layers)) + b"ee"
    return Torrent(
        name=content.name,
        data=data,
        infohash=hashlib.sha1(bencode(info)).hexdigest(),
        announce=announce,
        total=sum(path.stat().st_size for path in paths),
    )


def _merkle(data: bytes, piece_length: int) -> tuple[bytes, bytes]:
    """Root and piece layer of a file's hash tree: SHA-256 of blocks of 16 KiB, filled up with zeros to a power of two."""
    level = [hashlib.sha256(data[at : at + 16384]).digest() for at in range(0, len(data), 16384)] or [bytes(32)]
    height, layer = 16384, b""
    while True:
        if height == piece_length:
            layer = b"".join(level[: -(-len(data) // piece_length)])
        if len(level) == 1:
            return level[0], layer
        filler = bytes(32)
        for _ in range((height // 16384).bit_length() - 1):
            filler = hashlib.sha256(filler * 2).digest()
        level += [filler] * (len(level) % 2)
        level = [hashlib.sha256(level[at] + level[at + 1]).digest() for at in range(0, len(level), 2)]
        height *= 2


def _pieces(paths: list[Path], length: int) -> Iterator[bytes]:
    """Hash the files as one stream, so a piece may span several files."""
    rest = b""
    for path in paths:
        with path.open("rb") as file:
            while part := file.read(length - len(rest)):
                rest += part
                if len(rest) == length:
                    yield rest
                    rest = b""
    if rest:
        yield rest


class Announce(msgspec.Struct, frozen=True):
    """A client's announce. `left` and `uploaded` are in bytes; `event` is "", started, completed or stopped."""

    infohash: str
    address: str
    port: int
    left: int
    event: str
    uploaded: int = 0
    downloaded: int = 0
    peer_id: str = ""
    passkey: str = ""


class Tracker:
    """Introduces the peers of every infohash to each other and serves .torrent files. Made by `tracker`."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.announces: list[Announce] = []
        self.answers: dict[str, Callable[[], web.Response]] = {}
        """The answer to announces with a passkey, in place of the peers."""
        self.hangs = False
        """Whether it records announces, but doesn't answer them."""
        self._torrents: dict[str, Torrent] = {}
        self._peers: dict[str, dict[tuple[str, int], Announce]] = {}

    @property
    def announce(self) -> str:
        """The URL for torrents."""
        return f"http://127.0.0.1:{self.port}/announce"

    def announce_with(self, passkey: str) -> str:
        """Return the URL for the torrents of one user, as a private tracker has it."""
        return f"http://127.0.0.1:{self.port}/{passkey}/announce"

    def sums(self, passkey: str) -> tuple[int, int]:
        """Return the bytes that a user has uploaded and downloaded, as private trackers add them up."""
        uploaded = downloaded = 0
        sessions: dict[tuple[str, str], tuple[int, int]] = {}
        for one in (one for one in self.announces if one.passkey == passkey):
            before = (0, 0) if one.event == "started" else sessions.get((one.infohash, one.peer_id), (0, 0))
            uploaded, downloaded = uploaded + one.uploaded - before[0], downloaded + one.downloaded - before[1]
            sessions[one.infohash, one.peer_id] = one.uploaded, one.downloaded
        return uploaded, downloaded

    def events(self, passkey: str) -> list[str]:
        """Return the events that a user has announced."""
        return [one.event for one in self.announces if one.passkey == passkey and one.event]

    def publish(self, torrent: Torrent) -> str:
        """Serve the .torrent and return its URL."""
        self._torrents[torrent.name] = torrent
        return f"http://127.0.0.1:{self.port}/{quote(torrent.name)}.torrent"

    def seeds(self, torrent: Torrent) -> int:
        """Return the number of seeders."""
        return sum(peer.left == 0 for peer in self._peers.get(torrent.infohash, {}).values())

    async def serve_announce(self, request: web.Request) -> web.Response:
        """Record the peer and return the others in compact form (BEP 3 and 23)."""
        # Use the raw query: an infohash is 20 arbitrary bytes, which URL parsers would decode as text.
        words = parse_qs(urlsplit(request.raw_path).query, encoding="latin-1")
        try:
            received = Announce(
                infohash=words["info_hash"][0].encode("latin-1").hex(),
                address=request.remote or "127.0.0.1",
                port=int(words["port"][0]),
                left=int(words.get("left", ["1"])[0]),
                uploaded=int(words.get("uploaded", ["0"])[0]),
                event=words.get("event", [""])[0],
                downloaded=int(words.get("downloaded", ["0"])[0]),
                peer_id=words.get("peer_id", [""])[0],
                passkey=request.match_info.get("passkey", ""),
            )
        except (KeyError, ValueError) as error:
            return web.Response(body=bencode({"failure reason": f"bad announce: {error!r}"}))
        self.announces.append(received)
        if self.hangs:
            await until(lambda: not self.hangs, "the tracker answers again")
        if received.passkey in self.answers:
            return self.answers[received.passkey]()
        peers = self._peers.setdefault(received.infohash, {})
        requested_by = received.address, received.port
        if received.event == "stopped":
            peers.pop(requested_by, None)
        else:
            peers[requested_by] = received
        others = [IPv4Address(host).packed + port.to_bytes(2) for host, port in peers if (host, port) != requested_by]
        seeds = sum(peer.left == 0 for peer in peers.values())
        answer: dict[str, Bencodable] = {
            "interval": _INTERVAL_S,
            "min interval": _INTERVAL_S,
            "complete": seeds,
            "incomplete": len(peers) - seeds,
            "peers": b"".join(others),
        }
        return web.Response(body=bencode(answer))

    async def serve_torrent(self, request: web.Request) -> web.Response:
        """The bytes of a published .torrent."""
        if torrent := self._torrents.get(request.match_info["name"]):
            return web.Response(body=torrent.data, content_type="application/x-bittorrent")
        raise web.HTTPNotFound


@asynccontextmanager
async def tracker() -> AsyncIterator[Tracker]:
    """Run a tracker on this event loop."""
    serving = Tracker(ports.free_port())
    app = web.Application()
    app.router.add_get("/announce", serving.serve_announce)
    app.router.add_get("/{passkey}/announce", serving.serve_announce)
    app.router.add_get("/{name}.torrent", serving.serve_torrent)
    async with served(app, port=serving.port):
        try:
            yield serving
        finally:
            serving.hangs = False


@asynccontextmanager
async def seeder(torrent: Torrent, content: Path, tracked_by: Tracker, work: Path) -> AsyncIterator[processes.Process]:
    """Run an aria2c that seeds `content`, logging to `work`. Waits until the tracker knows it."""
    described = work / "seed.torrent"
    await asyncio.to_thread(work.mkdir, parents=True, exist_ok=True)
    await asyncio.to_thread(described.write_bytes, torrent.data)
    args: list[str | Path] = [
        *(await asyncio.to_thread(find_aria2c), "--no-conf", "--check-integrity=true", "--seed-ratio=0.0", *ALONE),
        *(f"--dir={content.parent}", f"--listen-port={ports.free_port()}", f"--stop-with-process={os.getpid()}"),
        *("--file-allocation=none", "--summary-interval=0", "--console-log-level=notice", described),
    ]
    before = tracked_by.seeds(torrent)
    async with processes.running(args, work, name="seeder") as process:
        await process.wait_until(lambda: tracked_by.seeds(torrent) > before, "it seeds")
        try:
            yield process
        finally:
            process.kill()  # it has nothing to save, and a graceful stop takes three seconds


class Swarm(msgspec.Struct, frozen=True):
    """A torrent that can be downloaded: from `url`, by `torrent.magnet`, or as `torrent.data`."""

    torrent: Torrent
    url: str
    tracker: Tracker
    seeder: processes.Process


@asynccontextmanager
async def swarm(content: Path, work: Path, *, hybrid: bool = False, padding: bool = False) -> AsyncIterator[Swarm]:
    """Run a tracker and one seeder for a file or folder. The seeder needs write access but changes nothing.

    `hybrid`: a padded torrent for BitTorrent v1 and v2. `padding`: one for v1 only.
    """
    async with tracker() as tracked_by:
        if hybrid or padding:
            torrent = await asyncio.to_thread(make_hybrid, content, tracked_by.announce, v2=hybrid)
            content = await asyncio.to_thread(_with_padding, content, torrent, work / "content")
        else:
            torrent = await asyncio.to_thread(make_torrent, content, tracked_by.announce)
        url = tracked_by.publish(torrent)
        async with seeder(torrent, content, tracked_by, work) as process:
            yield Swarm(torrent, url, tracked_by, process)


async def fetch_as_peer(swarm: Swarm, folder: Path, path: str, content: bytes) -> None:
    """Run a plain aria2c until it has downloaded this file into `folder`."""
    args: list[str | Path] = [await asyncio.to_thread(find_aria2c), "--no-conf", *ALONE, f"--dir={folder}", swarm.url]
    async with processes.running(
        [*args, f"--listen-port={ports.free_port()}"], folder.parent, name=folder.name
    ) as peer:
        await until(lambda: content_of(folder / path) == content, "the peer has the file")
        peer.kill()


def _with_padding(content: Path, torrent: Torrent, to: Path) -> Path:
    copy = Path(shutil.copytree(content, to / content.name))
    for file in read_torrent(torrent.data).files:
        if file.padding:
            (copy / file.path).parent.mkdir(exist_ok=True)
            (copy / file.path).write_bytes(bytes(file.length))
    return copy


def find_aria2c() -> Path:
    """A real aria2c: the wheel's, or else one from PATH; skips the test without one. Blocks.

    The wheel's `bin/aria2c` is a script that starts the program as a child: signals to it would not reach the program.
    """
    try:
        import aria2c
    except ImportError:
        pass
    else:
        return Path(aria2c.ARIA2C)
    for folder in os.get_exec_path():
        found = Path(folder, "aria2c")
        if os.access(found, os.X_OK) and found.is_file():
            with found.open("rb") as file:
                if file.read(2) != b"#!":
                    return found
    pytest.skip("no aria2c on this machine: apt-get install aria2")
