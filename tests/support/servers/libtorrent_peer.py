"""A peer on loopback that runs libtorrent, as qBittorrent and Deluge do. It counts bytes independently of aria2."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support import ports
from tests.support.servers.torrent import Torrent
from tests.support.waiting import until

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
    """One torrent in a session of its own. Made by `libtorrent_peer`."""

    def __init__(self, handle: Any, port: int) -> None:
        self.handle = handle
        """libtorrent's `torrent_handle`."""
        self.port = port

    @property
    def uploaded(self) -> int:
        """The bytes of content that it has sent. The count may be a second old."""
        return int(self.handle.status().total_payload_upload)

    @property
    def downloaded(self) -> int:
        """The bytes of content that it has received, including repeated ones. The count may be a second old."""
        return int(self.handle.status().total_payload_download)

    @property
    def is_complete(self) -> bool:
        """Whether it has all pieces."""
        return bool(self.handle.status().is_seeding)

    def limit(self, rate: int) -> None:
        """Limit each direction to this many bytes per second; 0 for no limit."""
        self.handle.set_upload_limit(rate or -1)
        self.handle.set_download_limit(rate or -1)

    def connect(self, port: int) -> None:
        """Connect to a peer on loopback without asking a tracker."""
        self.handle.connect_peer(("127.0.0.1", port))


@asynccontextmanager
async def libtorrent_peer(
    torrent: Torrent, folder: Path, *, rate: int = 0, settings: dict[str, Any] | None = None
) -> AsyncIterator[LibtorrentPeer]:
    """Run a peer that seeds the content if it is in `folder`, and otherwise downloads it there.

    `rate`: as in `LibtorrentPeer.limit`. `settings`: further settings of libtorrent. Waits until the files are checked.
    """
    libtorrent = pytest.importorskip("libtorrent")
    port = ports.free_port()
    session = libtorrent.session(_SETTINGS | {"listen_interfaces": f"127.0.0.1:{port}"} | (settings or {}))
    try:
        added = libtorrent.load_torrent_buffer(torrent.data)
        added.save_path = str(folder)
        added.flags &= ~(libtorrent.torrent_flags.auto_managed | libtorrent.torrent_flags.paused)
        added.upload_limit = added.download_limit = rate or -1
        peer = LibtorrentPeer(session.add_torrent(added), port)
        ready = (libtorrent.torrent_status.downloading, libtorrent.torrent_status.seeding)
        await until(lambda: peer.handle.status().state in ready, "libtorrent has checked its files")
        yield peer
    finally:
        # The end of a session blocks all threads until its tracker has answered, which may run on this event loop.
        session.pause()
        handles = session.get_torrents()
        await until(lambda: not any(map(_is_announcing, handles)), "libtorrent has signed off")
        del session


def _is_announcing(handle: Any) -> bool:
    endpoints = (endpoint for tracker in handle.trackers() for endpoint in tracker["endpoints"])
    return any(state["updating"] for endpoint in endpoints for state in endpoint["info_hashes"])
