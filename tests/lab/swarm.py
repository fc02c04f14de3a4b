"""A tracker and a seeder on a host of the lab, and counters for the BitTorrent packets that the other hosts send."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import randbytes
from typing import Any

from aiohttp import web

from tests.support.servers.serving import SocketRunner
from tests.support.servers.torrent import Torrent, Tracker, find_aria2c, make_torrent
from tests.support.waiting import until

from .host import Host, LanOrigin
from .networks.equipment import shell

TRACKER_PORT, SEEDER_PORT = 6969, 51413

_PING = b"d1:ad2:id20:abcdefghij0123456789e1:q4:ping1:t2:aa1:y1:qe"
"""The simplest query of the DHT (BEP 5)."""

_COUNTER = """
table inet swarm {
    counter sent {}
    chain output {
        type filter hook output priority 10;
        oif lo accept
        tcp dport { 8000, 8001, 8800 } accept
        tcp sport { 8000, 8001 } accept
        udp dport 5353 accept
        tcp flags rst accept
        meta l4proto { tcp, udp } counter name sent
    }
}
"""
"""Counts everything except the cluster's ports, the lab's web server, mDNS, and the kernel's refusals at closed ports."""


async def count_packets(host: Host) -> None:
    """Start to count the packets of the host that may be BitTorrent's, from zero."""
    await shell(host, f"nft 'add table inet swarm; delete table inet swarm; {_COUNTER}'")


async def sent_packets(host: Host) -> int:
    """Return the number of packets since `count_packets`."""
    listed = json.loads(await shell(host, "nft --json list counter inet swarm sent"))
    return int(listed["nftables"][-1]["counter"]["packets"])


async def has_open_ports(host: Host) -> bool:
    """Return whether an aria2c on the host has any socket for peers or the DHT."""
    sockets = (await shell(host, "ss --no-header --all --numeric --tcp --udp --processes")).splitlines()
    return any("aria2" in line and "127.0.0.1:" not in line and "[::1]:" not in line for line in sockets)


def upload(torrent: Torrent) -> dict[str, Any]:
    """Return the body of `POST /tasks` that uploads the torrent."""
    return {"torrent": base64.b64encode(torrent.data).decode()}


class LanSwarm:
    """A tracker and seeders on the host of the lab's web server. Made by `lan_swarm`."""

    def __init__(self, origin: LanOrigin) -> None:
        self.origin = origin
        self.tracker = Tracker(TRACKER_PORT)
        self._folder = origin.host.facts.files / "seeded"

    async def seed(self, *names: str, size: int = 300_000) -> list[Torrent]:
        """Make a torrent of one file for each name, and return them once the tracker knows their seeder. Call this once."""
        torrents = [await asyncio.to_thread(self._make, name, size) for name in names]
        options = f"--no-conf --check-integrity --seed-ratio=0 --enable-dht=false --listen-port={SEEDER_PORT}"
        aria2c = await asyncio.to_thread(find_aria2c)
        await shell(self.origin.host, f"cd {self._folder}", f"{aria2c} {options} -j 20 *.torrent > log 2>&1 &")
        await until(lambda: all(map(self.tracker.seeds, torrents)), "the seeder has announced")
        return torrents

    def _make(self, name: str, size: int) -> Torrent:
        self._folder.mkdir(exist_ok=True)
        (self._folder / name).write_bytes(randbytes(size))
        torrent = make_torrent(self._folder / name, f"http://{self.origin.host.address}:{TRACKER_PORT}/announce")
        (self._folder / f"{name}.torrent").write_bytes(torrent.data)
        return torrent

    def link(self, torrent: Torrent) -> str:
        """Return a link to the torrent's file on the web server."""
        return self.origin.put(f"/{torrent.name}.torrent", torrent.data, "application/x-bittorrent")

    def redirect(self, torrent: Torrent) -> str:
        """Return a link that redirects to the torrent's magnet link, as those of indexers do."""
        return self.origin.url(f"/bytes/1/{torrent.name}", redirect=torrent.magnet)

    def metalink(self, torrent: Torrent, *, has_mirror: bool) -> str:
        """Return a link to a Metalink with the torrent, and optionally with a mirror of its file."""
        mirror = self.origin.put(f"/mirror/{torrent.name}", (self._folder / torrent.name).read_bytes())
        links = f'<metaurl mediatype="torrent">{self.link(torrent)}</metaurl>' + f"<url>{mirror}</url>" * has_mirror
        file = f'<file name="{torrent.name}"><size>{torrent.total}</size>{links}</file>'
        document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{file}</metalink>'
        return self.origin.put(f"/{torrent.name}.meta4", document.encode(), "application/metalink4+xml")

    @property
    def announcers(self) -> set[str]:
        """The addresses from which the tracker has got announces, apart from the seeder's."""
        return {announce.address for announce in self.tracker.announces if announce.port != SEEDER_PORT}

    async def ping_dht(self, host: Host) -> None:
        """Send a query of the DHT to each port that aria2 may have chosen on the host."""
        with await self.origin.host.socket("udp") as sender:
            for port in range(6881, 7000):
                await asyncio.get_running_loop().sock_sendto(sender, _PING, (host.address, port))


@asynccontextmanager
async def lan_swarm(origin: LanOrigin) -> AsyncIterator[LanSwarm]:
    """Run a tracker on the host of the web server."""
    swarm = LanSwarm(origin)
    app = web.Application()
    app.router.add_get("/announce", swarm.tracker.serve_announce)
    runner = SocketRunner(app, access_log=None, shutdown_timeout=0.1)
    try:
        listener = await origin.host.socket("tcp")
        listener.bind((origin.host.address, TRACKER_PORT))
        await runner.listen(listener)
        yield swarm
    finally:
        await runner.cleanup()
