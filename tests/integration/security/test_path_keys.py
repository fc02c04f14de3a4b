"""A passkey in the path of a link to a torrent or feed is a secret like any other."""

import asyncio
import json
from pathlib import Path

import pytest

from tests.integration.files.steps import add, ask, task_when
from tests.support import nodes
from tests.support.folders import files_in
from tests.support.servers.origin import serving
from tests.support.servers.torrent import bencode

pytestmark = [pytest.mark.integration, pytest.mark.slow]

KEY = "4f1c9a7e2b6d48c0a3e5f7190b2d4c68"
TORRENT = bencode({"info": {"name": "film", "length": 1, "piece length": 16384, "pieces": bytes(20)}})
FEED = b'<?xml version="1.0"?><rss version="2.0"><channel/></rss>'


async def test_passkey_reaches_its_server_and_nothing_else(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster, serving() as web:
        [node] = cluster.nodes
        links = {
            web.put(f"/download.php/1/{KEY}/film.torrent", TORRENT): "paused",
            web.put(f"/torrent/download/2.{KEY}", TORRENT): "paused",
            web.put(f"/rss/{KEY}/all.xml", FEED): "completed",
            web.put(f"/feed/{KEY}.rss", FEED): "completed",
            web.put(f"/dl/3/{KEY}/page.torrent", b"<html><title>Log in</title></html>", "text/html"): "failed",
            web.url(f"/dl/4/{KEY}"): "failed",
        }
        shown = []
        for link, status in links.items():
            task = await add(node, link, options={"pause-metadata": "true"}, max_attempts=1)
            shown += [task, await task_when(node, task, lambda found, status=status: found["status"] == status, status)]
            shown.append(await ask(node, "GET", f"/tasks/{task['id']}/live"))
        feed = list(links)[2]
        assert (await node.post("/tasks", {"url": feed}))[0] == 409
        assert (await node.post("/tasks", {"url": feed.replace(KEY, KEY[::-1]), "paused": True}))[0] == 201

        status, problem = await node.call(
            "PATCH", f"/tasks/{shown[0]['id']}", {"options": {"all-proxy": "localhost:1"}}
        )
        assert (status, problem["detail_code"]) == (400, "input.exposed_secrets")

        shown += [await ask(node, "GET", path) for path in ("/tasks", "/history", "/status")]
        for method in ("aria2.tellWaiting", "aria2.tellStopped"):
            call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": [0, 100]}
            shown.append((await ask(node, "POST", "/jsonrpc", call))["result"])
        assert KEY not in json.dumps(shown) + await node.process.text()
        stored = await asyncio.to_thread(files_in, node.data)
        assert not [path for path, content in stored.items() if KEY.encode() in content]
