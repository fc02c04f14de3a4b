"""Debian's opentracker on loopback, for HTTP and UDP."""

import asyncio
import os
import re
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote_from_bytes

import aiohttp
import pytest
from yarl import URL

from tests.support import ports, processes
from tests.support.servers.torrent import Torrent


class Scrape(NamedTuple):
    """A tracker's numbers for one torrent (BEP 48)."""

    seeds: int
    leechers: int
    completions: int


class Opentracker:
    """The addresses of an opentracker. They are known before it runs, because its torrents contain them."""

    def __init__(self) -> None:
        self.port = ports.free_port()
        self.announce = f"http://127.0.0.1:{self.port}/announce"
        self.udp_announce = f"udp://127.0.0.1:{self.port}/announce"

    @asynccontextmanager
    async def running(self, work: Path, *torrents: Torrent) -> AsyncIterator[None]:
        """Run it in the new folder `work`. It refuses all but these torrents. Skips the test if it isn't installed."""
        if not (program := await asyncio.to_thread(shutil.which, "opentracker")):
            pytest.skip("no opentracker on this machine: apt-get install opentracker")
        await asyncio.to_thread(_write_whitelist, work, torrents)
        args: list[str | Path] = [program, "-i", "127.0.0.1", "-p", str(self.port), "-P", str(self.port)]
        # As root, it makes `work` its root folder and becomes the user nobody.
        args += ["-d", work, "-w", "whitelist", *(["-u", "nobody"] if os.geteuid() == 0 else [])]
        async with processes.running(args, work, cwd=work) as process:
            await process.wait_until(lambda: ports.listens(self.port), "it listens")
            yield

    async def scrape(self, torrent: Torrent) -> Scrape:
        """Ask it for the numbers of a torrent."""
        infohash = bytes.fromhex(torrent.infohash)
        url = URL(f"http://127.0.0.1:{self.port}/scrape?info_hash={quote_from_bytes(infohash, '')}", encoded=True)
        async with aiohttp.request("GET", url) as response:
            answer = await response.read()
        assert answer.startswith(b"d5:files"), answer
        # The answer is bencoded, and has no numbers for a torrent that nobody has announced.
        numbers = dict(re.findall(rb"\d:(complete|incomplete|downloaded)i(\d+)e", answer))
        return Scrape(*(int(numbers.get(key, 0)) for key in (b"complete", b"incomplete", b"downloaded")))


def _write_whitelist(work: Path, torrents: tuple[Torrent, ...]) -> None:
    work.mkdir(parents=True)
    work.chmod(0o755)
    (work / "whitelist").write_text("".join(f"{torrent.infohash}\n" for torrent in torrents))
    (work / "whitelist").chmod(0o644)
