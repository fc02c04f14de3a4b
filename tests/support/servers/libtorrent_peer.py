"""A peer on loopback that runs libtorrent, as qBittorrent and Deluge do. It counts bytes independently of aria2.

libtorrent has no wheels for the Pythons that we support, so it runs in a process of its own, from Debian's package.
"""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support import ports
from tests.support.commands import Failed, output_of
from tests.support.servers.torrent import Torrent
from tests.support.waiting import until

_PYTHON = "/usr/bin/python3"
_PROGRAM = Path(__file__).with_name("libtorrent_session.py")

_SETTINGS = {
    # Nothing may leave loopback.
    "outgoing_interfaces": "127.0.0.1",
    "enable_dht": False,
    "dht_bootstrap_nodes": "",
    "enable_lsd": False,
    "enable_upnp": False,
    "enable_natpmp": False,
    # All peers and trackers of a test have the same address.
    "allow_multiple_connections_per_ip": True,
    "ssrf_mitigation": False,
    # aria2 has no uTP, and an attempt with it delays each connection by seconds.
    "enable_outgoing_utp": False,
    "enable_incoming_utp": False,
    "min_reconnect_time": 1,
    "min_announce_interval": 1,
    "stop_tracker_timeout": 1,
}


class LibtorrentPeer:
    """One torrent in a session of its own. Made by `libtorrent_peer`. Its numbers may be a second old."""

    def __init__(self, commands: asyncio.StreamWriter, port: int) -> None:
        self._commands = commands
        self.port = port
        self.is_ready = False
        """Whether it has checked its files."""
        self.uploaded = 0
        """The bytes of content that it has sent."""
        self.downloaded = 0
        """The bytes of content that it has received, including repeated ones."""
        self.is_complete = False
        """Whether it has all pieces."""
        self.pieces: list[int] = []
        """The indexes of the pieces that it has."""

    def limit(self, rate: int) -> None:
        """Limit each direction to this many bytes per second; 0 for no limit."""
        _send(self._commands, rate)

    async def follow(self, reports: asyncio.StreamReader) -> None:
        """Keep the attributes up to date until the program ends."""
        async for line in reports:
            report = json.loads(line)
            self.is_ready = True
            self.uploaded = report["uploaded"]
            self.downloaded = report["downloaded"]
            self.is_complete = report["is_complete"]
            self.pieces = report["pieces"]


@asynccontextmanager
async def libtorrent_peer(
    torrent: Torrent, folder: Path, *, rate: int = 0, settings: dict[str, Any] | None = None
) -> AsyncIterator[LibtorrentPeer]:
    """Run a peer that seeds the content if it is in `folder`, and otherwise downloads it there.

    `rate`: as in `LibtorrentPeer.limit`. `settings`: further settings of libtorrent. Waits until the files are checked.
    """
    try:
        await output_of(_PYTHON, "-I", "-c", "import libtorrent")
    except Failed, FileNotFoundError:
        pytest.skip("no libtorrent on this machine: apt-get install python3-libtorrent")
    port = ports.free_port()
    settings = _SETTINGS | {"listen_interfaces": f"127.0.0.1:{port}"} | (settings or {})
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(_PYTHON, "-I", _PROGRAM, stdin=pipe, stdout=pipe)
    assert process.stdin and process.stdout
    peer = LibtorrentPeer(process.stdin, port)
    following = asyncio.create_task(peer.follow(process.stdout))
    try:
        _send(process.stdin, {"settings": settings, "torrent": torrent.data.hex(), "folder": str(folder), "rate": rate})
        await until(lambda: peer.is_ready, "libtorrent has checked its files")
        yield peer
    finally:
        process.stdin.close()
        try:
            await until(lambda: process.returncode is not None, "libtorrent has signed off")
        finally:
            if process.returncode is None:
                process.kill()
            await process.wait()
            await following


def _send(commands: asyncio.StreamWriter, value: object) -> None:
    commands.write(json.dumps(value).encode() + b"\n")
