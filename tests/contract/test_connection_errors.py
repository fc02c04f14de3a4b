"""The reasons that users read if a node can't be reached, for real failures of aiohttp."""

import asyncio
import socket

import aiohttp
import pytest

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import Unavailable, explain
from ariacluster.messages import to_text
from ariacluster_node.cluster import peer_client as peer_client_module
from ariacluster_node.doctor.other_nodes import describe_error
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import NodeInfo
from tests.support.fakes.site import identity_of
from tests.support.peer_http import client_context, peer_client

NODE = "a" * 16


async def reason_for(address: str) -> str:
    async with peer_client(PeerTls(identity_of(NODE))) as client:
        with pytest.raises(Unavailable) as raised:
            await client.open_link(NODE, address)
    return raised.value.detail


async def test_closed_port_is_described_without_python_objects() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        assert await reason_for(address) == f"{address} does not answer: connection refused."
        async with aiohttp.ClientSession() as session:
            with pytest.raises(aiohttp.ClientError) as raised:
                await session.get(f"https://{address}", ssl=client_context())
    assert "SSLContext" not in to_text(explain(raised.value))


async def test_server_of_another_protocol_is_described_in_plain_words() -> None:
    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(65_536)
        writer.write(b"SSH-2.0-OpenSSH\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as server, aiohttp.ClientSession() as session:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        assert await reason_for(address) == f"{address} does not answer: TLS failed."
        with pytest.raises(aiohttp.ClientError) as raised:
            await session.get(f"http://{address}")
    assert describe_error(raised.value) == "can't be reached (no valid response)"


@pytest.mark.parametrize(("listens", "cause"), [(True, Cause.NODE_SLOW), (False, Cause.NODE_NOT_LISTENING)])
async def test_joining_tells_a_slow_node_from_a_closed_port(
    monkeypatch: pytest.MonkeyPatch, listens: bool, cause: Cause
) -> None:
    monkeypatch.setattr(peer_client_module, "HANDSHAKE_TIMEOUT_S", 0.05)
    own = NodeInfo(node_id=NODE, node_name="a", cluster_name="", cluster_id="", address="127.0.0.1", port=8000)
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        if listens:
            port.listen()
        address = f"127.0.0.1:{port.getsockname()[1]}"
        async with peer_client(PeerTls(identity_of(NODE))) as client:
            assert await client.accepts_connections(address) == listens
            for request in (client.fetch_certificate(address), client.exchange_nodes(address, own)):
                with pytest.raises(Unavailable) as raised:
                    await request
                assert cause_of(raised.value.message) is cause
