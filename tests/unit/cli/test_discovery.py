"""Finding a node by mDNS when none runs on this machine."""

import asyncio
import secrets

import pytest

from ariacluster.cli import command_runner as cli_run
from ariacluster.cli import discovery
from ariacluster.cli.discovery import DiscoveredNode, choose, listen
from ariacluster.cli.main import main
from ariacluster.client.address import is_node
from ariacluster.domain.errors import InvalidInput
from ariacluster_node.cluster.mdns.discovery import ZeroconfDiscovery
from ariacluster_node.peers.node_info import NodeInfo
from tests.support.fakes.served_site import ServedApi
from tests.support.waiting import until

NAS = DiscoveredNode("nas", "home", "c1", "http://192.0.2.7:8000")
PI = DiscoveredNode("pi", "home", "c1", "http://192.0.2.8:8000")
FRESH = DiscoveredNode("fresh", "home", "", "http://192.0.2.9:8000")
LAB = DiscoveredNode("lab1", "lab", "c2", "http://192.0.2.10:8000")


def test_choose_prefers_members_of_a_cluster() -> None:
    assert choose([PI, NAS, FRESH]) == [NAS, PI]
    assert choose([FRESH]) == [FRESH], "it will say that it is still starting"
    assert choose([]) == []


def test_choose_rejects_several_clusters() -> None:
    with pytest.raises(InvalidInput, match=r"home \(nas, http://192.0.2.7:8000\), lab \(lab1, ") as caught:
        choose([NAS, LAB])
    assert caught.value.field == "--url"


async def test_listen_finds_a_node_by_mdns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes of other tests may answer first and end the wait, as other clusters on a LAN do."""
    monkeypatch.setattr(discovery, "DISCOVERY_TIMEOUT_S", 10.0)  # it returns soon after the first answer
    name = f"heard-{secrets.token_hex(4)}"
    own = NodeInfo(
        node_id=secrets.token_hex(8), node_name=name, cluster_name="n", cluster_id="c", address="127.0.0.1", port=4242
    )
    announcer = ZeroconfDiscovery("127.0.0.1")
    await announcer.start(own)

    async def is_found() -> bool:
        return DiscoveredNode(name, "n", "c", "http://127.0.0.1:4242") in await listen()

    try:
        await until(is_found, "the node is found", timeout=30)
    finally:
        await announcer.stop()


async def test_listen_without_node_package_finds_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery, "node_module_command", lambda module: ["/nowhere/python", module])
    assert await listen() == []
    monkeypatch.setattr(discovery, "node_module_command", lambda module: ["/bin/sh", "-c", "echo noise; exit 1"])
    assert await listen() == []


@pytest.mark.parametrize(("server", "expected"), [("ariacluster", True), ("nginx", False)])
async def test_other_server_is_not_mistaken_for_a_node(server: str, expected: bool) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(f"HTTP/1.1 200 OK\r\nServer: {server}\r\nContent-Length: 0\r\n\r\n".encode())
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as listening:
        url = f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}"
        assert await is_node(url) is expected
    assert not await is_node(url)
    assert not await is_node("http://no-such-host.invalid")


async def test_command_uses_a_node_found_by_mdns(
    api: ServedApi, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("ARIACLUSTER_URL", raising=False)
    received: list[DiscoveredNode] = []

    async def find_nearby() -> list[DiscoveredNode]:
        return received

    async def only_ours(url: str) -> bool:
        return url == api.url

    monkeypatch.setattr(discovery, "listen", find_nearby)
    monkeypatch.setattr(cli_run, "is_node", only_ours)
    monkeypatch.setattr(cli_run, "local_url", lambda: "http://127.0.0.1:1")

    async def run(*arguments: str) -> int:
        return await asyncio.to_thread(main, arguments)

    received[:] = [
        DiscoveredNode("alpha", "home", "c1", "http://127.0.0.1:2"),
        DiscoveredNode("beta", "home", "c1", api.url),
    ]
    assert await run("status") == 0
    out, err = capsys.readouterr()
    assert "alpha" in out and err == f"No node on this machine. Using beta at {api.url}.\n"
    assert await run("status", "-o", "json") == 0
    assert capsys.readouterr().err == "", "a script hears of it only what it asked for"
    received.append(LAB)
    assert await run("status") == 2
    assert "several clusters" in capsys.readouterr().err
    received.clear()
    assert await run("status") == 3
    assert "ariacluster up" in capsys.readouterr().err
