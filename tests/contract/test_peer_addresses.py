"""The addresses at which the peer client contacts other nodes."""

import pytest
from aiohttp import web

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.member import parse_address
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.node_info import NodeInfo
from tests.support.peer_http import member_at, peer_client, served, trusting

OWN = NodeInfo(node_id="a", node_name="a", cluster_name="c", address="198.51.100.1", port=8000)


@pytest.mark.parametrize(
    "text",
    ["nas:80", "127.1:80", "0.0.0.0:80", "[::]:80", "224.0.0.1:80", "10.0.0.1:0", "10.0.0.1:65536", "10.0.0.1:80/x",
     "a@10.0.0.1:80", "[::1]:80/x#[]:80", "[fe80::1%a/b]:80", "[::ffff:0.0.0.0]:80", "10.0.0.1:80\n"],
)  # fmt: skip
def test_only_an_ip_address_and_a_port_are_parsed(text: str) -> None:
    with pytest.raises(ValueError, match="IP"):
        parse_address(text)


async def test_loopback_needs_a_node_that_is_known_there() -> None:
    peers = PeerAddresses(lambda: OWN.address, ["localhost:1"], lambda: ["127.0.0.1:2"])
    assert peers.accept("::1", ["127.0.0.1:3"])
    assert not peers.accept("198.51.100.2", ["127.0.0.1:4"])
    assert not peers.accept("198.51.100.2", ["169.254.169.254:80"])
    for allowed in ("localhost:1", "127.0.0.1:2", "127.0.0.1:3", "[fe80::1%eth0]:4"):
        await peers.check(allowed)
    for refused in ("localhost:2", "127.0.0.1:4", "[::1]:3", "[::ffff:127.0.0.1]:4", "[fd00:ec2::254]:80"):
        with pytest.raises(ValueError, match="address"):
            await peers.check(refused)


async def test_requests_follow_no_redirect_and_keep_their_path() -> None:
    seen = []

    async def redirect(request: web.Request) -> web.Response:
        seen.append(request.path)
        return web.Response(status=307, headers={"Location": "/admin"})

    application, peer_tls = web.Application(), trusting("a")
    application.router.add_route("*", "/{path:.*}", redirect)
    async with served(application, peer_tls) as server, peer_client(peer_tls) as client:
        address = server.address
        for request in (
            client.report_stream(member_at("a", address)),
            client.request_file(member_at("a", address), "GET", "/file", {}),
        ):
            with pytest.raises(Unavailable):
                await request.__aenter__()
        for call in (client.exchange_nodes(address, OWN), client.fetch_live(member_at("a", address), "../admin#")):
            with pytest.raises(Unavailable):
                await call
    assert len(seen) == 3 and "/admin" not in seen
