"""Web pages such as AriaNg, served from another address of the network, use aria2's RPC of a node."""

from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes
from tests.support.browser import chromium
from tests.support.servers.origin import serving

pytestmark = pytest.mark.integration

ASK = """async address => {
  const body = JSON.stringify({jsonrpc: "2.0", id: 0, method: "aria2.tellActive", params: []});
  const headers = {"Content-Type": "application/json"};
  const http = await (await fetch(`http://${address}/jsonrpc`, {method: "POST", headers, body})).json();
  const socket = new WebSocket(`ws://${address}/jsonrpc`);
  await new Promise((resolve, reject) => { socket.onopen = resolve; socket.onerror = reject; });
  const answer = new Promise(resolve => { socket.onmessage = message => resolve(JSON.parse(message.data)); });
  socket.send(body);
  return [http, await answer];
}"""


async def test_page_of_another_origin_calls_over_http_and_websocket(tmp_path: Path) -> None:
    async with serving() as web, nodes.cluster(tmp_path, 1) as cluster, chromium() as browser:
        web.put("/ariang.html", b"<!doctype html><title>AriaNg</title>", "text/html")
        page = await browser.new_page()
        await page.goto(web.url("/ariang.html"))
        answers: list[dict[str, Any]] = await page.evaluate(ASK, cluster.nodes[0].address)
    assert answers == [{"id": 0, "jsonrpc": "2.0", "result": []}] * 2
