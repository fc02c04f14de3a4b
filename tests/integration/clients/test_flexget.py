"""FlexGet itself reads a feed, and adds its entries with a real path as `dir`. It never asks what became of them."""

import fcntl
import json
import subprocess
import sys
import venv
from pathlib import Path
from xml.sax.saxutils import escape

import pytest

from tests.integration.clients.contents import downloaded, random_files, swarm_of
from tests.integration.clients.rpc_server import SECRET, Server, poll
from tests.support import processes
from tests.support.servers.origin import Origin

pytestmark = [pytest.mark.integration, pytest.mark.slow]

REQUIREMENTS = Path(__file__).with_name("flexget.lock")


@pytest.fixture(scope="module")
def flexget() -> Path:
    """Install FlexGet once, in an environment inside ours. Its packages would change the nodes: aiohttp uses any brotli."""
    folder = Path(sys.prefix, "flexget")
    installed = folder / REQUIREMENTS.name
    with REQUIREMENTS.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # another process of this test run may be installing it
        pins = file.read()
        if not installed.exists() or installed.read_text() != pins:
            venv.create(folder, clear=True, symlinks=True)
            pip = [sys.executable, "-m", "pip", "--python", str(folder)]
            subprocess.run([*pip, "install", "--quiet", "--no-deps", "--no-compile", "-r", REQUIREMENTS], check=True)
            installed.write_text(pins)
    return folder / "bin" / "flexget"


def feed(links: dict[str, str]) -> bytes:
    items = "".join(f"<item><title>{title}</title><link>{escape(link)}</link></item>" for title, link in links.items())
    return f'<rss version="2.0"><channel><title>News</title>{items}</channel></rss>'.encode()


async def test_entries_of_feeds_arrive_in_their_folders(
    flexget: Path, server: Server, web: Origin, tmp_path: Path
) -> None:
    episode = random_files(["Show.S01E01.mkv"])

    def task(name: str, links: dict[str, str], **settings: object) -> dict[str, object]:
        connection = {"server": "127.0.0.1", "port": next(server.ports), "secret": SECRET}
        return {
            "rss": web.put(f"/{name}.xml", feed(links), "application/rss+xml"),
            "accept_all": True,
            "aria2": {**connection, "path": f"{server.folder}/{name}/", **settings},
        }

    async with swarm_of(episode, tmp_path) as swarm:
        talks = {"Talk 1": web.put("/1", b"one"), "Talk 2": web.put("/2", b"two")}
        tasks = {
            "over-xml": task("tv", {"Show S01E01": swarm.url}, options={"seed-time": 0}),
            "over-json": task(
                "podcasts", talks, rpc_mode="json", rpc_path="jsonrpc", filename="{{title}}", add_extension="mp3"
            ),
        }
        config = tmp_path / "config.yml"
        config.write_text(json.dumps({"tasks": tasks}))
        async with processes.running([flexget, "-c", config, "execute"], tmp_path / "logs") as program:
            assert await program.wait(timeout=180) == 0, await program.text()

        await poll(
            lambda: server.call("getGlobalStat"), lambda counts: counts["numActive"] == counts["numWaiting"] == "0"
        )

        assert downloaded(server.folder) == {
            "tv/Show.S01E01.mkv": episode["Show.S01E01.mkv"],
            "podcasts/Talk 1.mp3": b"one",
            "podcasts/Talk 2.mp3": b"two",
        }, await program.text()
