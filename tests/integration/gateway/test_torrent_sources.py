"""Web seeds, trackers, and the torrents that a Metalink lists."""

import asyncio
from base64 import b64encode
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.integration.clients.contents import random_files, swarm_of
from tests.integration.gateway.downloading import LARGE, MARKS, add, messages, wait_for
from tests.integration.gateway.test_errors import torrent
from tests.support.folders import content_of
from tests.support.nodes import Node
from tests.support.servers import ftp
from tests.support.servers.scripted import Response, listening, scripted
from tests.support.waiting import until

pytestmark = MARKS


def metalink(torrent_link: str, mirror: str = "") -> bytes:
    links = f'<metaurl mediatype="torrent">{torrent_link}</metaurl>' + (mirror and f"<url>{mirror}</url>")
    entry = f'<file name="f.bin"><size>{len(LARGE)}</size>{links}</file>'
    return f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{entry}</metalink>'.encode()


async def test_magnet_link_of_a_metalink_is_announced(node: Node) -> None:
    async with scripted(lambda _: Response(body=b"d8:intervali60e5:peers0:e")) as tracker:
        magnet = f"magnet:?xt=urn:btih:{'a' * 40}&amp;tr={quote(f'{tracker.url}/announce', '')}"
        task_id = await add(node, metalink=b64encode(metalink(magnet)).decode())
        await until(lambda: tracker.requests, "the tracker gets an announce")
        await node.call("DELETE", f"/tasks/{task_id}")


async def test_files_of_one_torrent_are_downloaded_together(node: Node, tmp_path: Path) -> None:
    files = random_files(["Pack/a", "Pack/b"], 1000)
    async with swarm_of(files, tmp_path) as swarm:
        entries = "".join(
            f'<file name="{name}"><size>1000</size><metaurl mediatype="torrent" name="{name}">{swarm.url}</metaurl></file>'
            for name in files
        )
        document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{entries}</metalink>'
        task_id = await add(node, metalink=b64encode(document.encode()).decode())
        task = await wait_for(node, task_id, lambda found: found["status"] == "completed" or messages(found))
    assert [content_of(node.downloads / file["path"]) for file in task["files"]] == list(files.values())


@pytest.mark.parametrize("role", ["torrent", "web seed", "web seed of an HTTP torrent"])
async def test_other_ftp_server_does_not_get_the_login(node: Node, tmp_path: Path, role: str) -> None:
    received: list[bytes] = []

    async def record_login(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for reply in (b"220 Hello\r\n", b"331 Password\r\n"):
            writer.write(reply)
            received.append(await reader.readline())
        writer.write(b"530 No\r\n")

    async with (
        listening(record_login) as other,
        ftp.origin(tmp_path, tmp_path) as home,
        scripted(lambda _: Response(body=torrent(f"ftp://{other}/f.bin"))) as site,
    ):
        link = {"torrent": f"ftp://{other}/f.torrent", "web seed": home.url("f.torrent")}.get(role, f"{site.url}/t")
        (tmp_path / "f.torrent").write_bytes(torrent(f"ftp://{other}/f.bin"))
        (tmp_path / "f.meta4").write_bytes(metalink(link, home.url("f.bin")))
        options = {"ftp-user": "ada", "ftp-passwd": "right", "bt-stop-timeout": "2"}
        task = await wait_for(node, await add(node, home.url("f.meta4"), options=options), messages)
        await node.call("DELETE", f"/tasks/{task['id']}")
    assert not {b"USER ada\r\n", b"PASS right\r\n"}.intersection(received)
