"""A node's settings for BitTorrent's network: its port, the DHT, and what users are told about them and about proxies."""

import os
import socket
from base64 import b64encode
from contextlib import AsyncExitStack
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.integration.files.steps import add, ask, completed, task_when
from tests.support import cli, ports
from tests.support.folders import content_of
from tests.support.nodes import Cluster, Node
from tests.support.servers import torrent
from tests.support.servers.libtorrent_peer import libtorrent_peer
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration

MAGNET = f"magnet:?xt=urn:btih:{'ab' * 20}"

PRIVATE_DHT = {
    "enable_dht": True,
    # All nodes of this DHT have the same address.
    "dht_restrict_routing_ips": False,
    "dht_restrict_search_ips": False,
    "dht_ignore_dark_internet": False,
    "dht_prefer_verified_node_ids": False,
    "dht_block_ratelimit": 1000,
    "dht_announce_interval": 2,
}


async def started(stack: AsyncExitStack, folder: Path, *flags: str) -> Node:
    node = Node("node", folder, "torrents")
    await node.start("--no-mdns", *flags)
    stack.push_async_callback(node.stop)
    await node.ready()
    return node


@pytest.mark.slow
async def test_new_node_finds_a_magnet_link_through_its_entry_point(tmp_path: Path) -> None:
    content = os.urandom(300_000)
    for name, data in (("wanted", content), ("other", b"other")):
        (tmp_path / name).write_bytes(data)
    wanted, other = (torrent.make_torrent(tmp_path / name, "") for name in ("wanted", "other"))
    async with AsyncExitStack() as stack:
        entry = await stack.enter_async_context(libtorrent_peer(other, tmp_path, settings=PRIVATE_DHT))
        address = f"127.0.0.1:{entry.port}"
        for made in (other, other, wanted):
            settings = PRIVATE_DHT | {"dht_bootstrap_nodes": address}
            await stack.enter_async_context(libtorrent_peer(made, tmp_path, settings=settings))
        node = await started(stack, tmp_path, "--dht", "--dht-entry", address)
        # Local peer discovery would send multicast packets beyond loopback.
        task = await add(node, f"magnet:?xt=urn:btih:{wanted.infohash}", options={"bt-enable-lpd": "false"})
        await completed(node, task)
        assert content_of(node.downloads / "wanted") == content


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
async def test_node_does_not_start_if_its_torrent_port_is_taken(tmp_path: Path, kind: socket.SocketKind) -> None:
    port = ports.free_port()
    with socket.socket(socket.AF_INET, kind) as other:
        other.bind(("127.0.0.1", port))
        if kind is socket.SOCK_STREAM:
            other.listen()
        node = Node("node", tmp_path, "torrents")
        await node.start("--no-mdns", "--dht", "--torrent-port", str(port))
        assert await node.process.wait() != 0
    assert f"{port} (BitTorrent)" in await node.process.text()


async def test_node_announces_its_port_and_says_what_it_cannot_do(tmp_path: Path) -> None:
    port = ports.free_port()
    (tmp_path / "file").write_bytes(b"content")
    async with torrent.tracker() as tracker, AsyncExitStack() as stack:
        node = await started(stack, tmp_path, "--torrent-port", str(port), "--proxy", "socks5h://127.0.0.1:1")
        await ask(node, "PATCH", "/settings", {"torrent_nodes": node.name})
        with_tracker = f"magnet:?xt=urn:btih:{'cd' * 20}&tr={quote(tracker.announce, safe='')}"
        direct = await add(node, with_tracker, options={"all-proxy": ""})
        assert not direct["warning"]
        await until(lambda: tracker.announces, "the node announces")
        assert tracker.announces[0].port == port

        only_udp = torrent.make_torrent(tmp_path / "file", "udp://127.0.0.1:1/announce")
        uploaded = await ask(node, "POST", "/tasks", {"torrent": b64encode(only_udp.data).decode()})
        for task in (uploaded, await add(node, MAGNET)):
            assert task["warning_code"] == "proxy.not_for_peers"
            await task_when(node, task, lambda found: found["reason_code"] == "waiting.no_dht", "it misses the DHT")
        assert (await ask(node, "GET", f"/tasks/{direct['id']}"))["reason_code"] != "waiting.no_dht"

        assert not (await add(node, "http://127.0.0.1:1/plain", paused=True))["warning"]
        for links in (["http://127.0.0.1:1/a.torrent"], ["http://127.0.0.1:1/b", "http://127.0.0.1:1/c.torrent"]):
            result = await cli.ariacluster("add", "--paused", *links, url=f"http://{node.address}")
            assert result.err.count("BitTorrent bypasses the proxy") == 1


@pytest.mark.slow
@pytest.mark.parametrize("source", ["setting", "variable", "option"])
async def test_torrent_waits_rather_than_bypass_a_proxy(
    tmp_path: Path, source: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy = "http://127.0.0.1:1"
    if source == "variable":
        monkeypatch.setenv("ftp_proxy", proxy)
    async with AsyncExitStack() as stack:
        node = await started(stack, tmp_path, *(["--proxy", proxy] if source == "setting" else []))
        options = {"all-proxy": proxy} if source == "option" else {}
        task = await add(node, MAGNET, options=options)
        task = await task_when(node, task, lambda found: found["reason_code"] != "waiting.scheduler", "it is decided")
        assert (task["status"], task["reason_code"], task["warning"]) == ("pending", "waiting.bittorrent", "")
        assert "would bypass" in task["reason"]

        await ask(node, "PATCH", "/settings", {"torrent_nodes": node.name})
        await task_when(node, task, lambda found: found["status"] == "downloading", "the named node runs it")


@pytest.mark.slow
async def test_magnet_link_with_a_passkey_is_refused_while_the_dht_is_on(tmp_path: Path) -> None:
    private = f"{MAGNET}&tr={quote(f'http://127.0.0.1:1/{"0f" * 16}/announce', safe='')}"
    async with AsyncExitStack() as stack, serving() as web:
        node = await started(stack, tmp_path, "--dht", "--dht-entry", "127.0.0.1:1")
        options = {"bt-enable-lpd": "false"}  # Local peer discovery would send multicast packets beyond loopback.
        status, problem = await node.post("/tasks", {"url": private, "options": options})
        assert (status, problem.get("detail_code")) == (400, "input.private_magnet")

        task = await add(node, web.url("/bytes/1/indexer", redirect=private), options=options)
        task = await task_when(node, task, lambda found: found["status"] == "failed", "the node refuses it")
        assert "Add its .torrent file" in task["reason"]

        other = Node("other", tmp_path, node.cluster)
        await other.start("--no-mdns", "--join", node.address)
        stack.push_async_callback(other.stop)
        await Cluster([node, other]).whole()
        assert (await node.post("/tasks", {"url": private, "options": options}))[0] == 400
        task = await add(other, private, options=options)
        await task_when(node, task, lambda found: found["status"] == "downloading", "the node without the DHT runs it")
