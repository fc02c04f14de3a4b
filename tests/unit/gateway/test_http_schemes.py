"""A server that wants Digest never gets the password in clear, not even from a node that has never met it."""

from contextlib import closing

import pytest

from ariacluster.domain import error_codes
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from tests.support.servers.scripted import Request, Response, Server, redirect, scripted
from tests.unit.gateway.test_origin_session import basic, fetch, session

LOGIN = {"http_user": "ada", "http_passwd": "secret"}


def with_digest(request: Request) -> Response:
    if request.path == "/start":
        return redirect("/file")
    if request.path == "/public" or request.headers.get("Authorization", "").startswith("Digest"):
        return Response(body=b"file")
    return Response(401, {"WWW-Authenticate": 'Digest realm="r", nonce="n", qop="auth"'})


def has_got_password(server: Server) -> bool:
    return any(request.headers.get("Authorization", "").startswith("Basic") for request in server.requests)


@pytest.mark.parametrize("path", ["/file", "/start"])
@pytest.mark.parametrize(
    "to_head",
    [None, Response(500), Response(501), Response(502), Response(503), Response(head=b"\0\0\0\0")],
    ids=["401", "500", "501", "502", "503", "garbage"],
)
async def test_first_request_has_no_password(network: OriginNetwork, path: str, to_head: Response | None) -> None:
    async with scripted(lambda request: (request.method == "HEAD" and to_head) or with_digest(request)) as server:
        assert await fetch(network, server.url + path, **LOGIN) == b"file"
        assert await fetch(network, f"{server.url}/public", **LOGIN) == b"file"
    assert not has_got_password(server)


@pytest.mark.parametrize("status", [400, 500, 502])
async def test_script_that_needs_its_query_is_asked_with_it(network: OriginNetwork, status: int) -> None:
    async with scripted(lambda request: with_digest(request) if request.query else Response(status)) as server:
        assert await fetch(network, f"{server.url}/get?file=a", **LOGIN) == b"file"
    assert not has_got_password(server)


async def test_webdav_is_asked_with_its_own_method(network: OriginNetwork) -> None:
    async with scripted(lambda request: with_digest(request) if request.method == "PROPFIND" else Response()) as server:
        with closing(await session(network, server.url, **LOGIN).get(server.url, {}, method="PROPFIND")):
            assert not has_got_password(server)


async def test_busy_server_gets_no_password(network: OriginNetwork) -> None:
    async with scripted(lambda _: Response(503)) as server:
        with pytest.raises(GatewayError) as caught:
            await fetch(network, server.url, **LOGIN)
    assert (caught.value.code, has_got_password(server)) == (error_codes.OVERLOADED, False)


async def test_server_cannot_go_back_to_basic(network: OriginNetwork) -> None:
    async with scripted(with_digest) as server:
        await fetch(network, f"{server.url}/file", **LOGIN)
        server.script = lambda _: Response(401, {"WWW-Authenticate": 'Basic realm="r"'})
        with pytest.raises(GatewayError, match="login_downgrade"):
            await fetch(network, f"{server.url}/file", **LOGIN)
    assert not has_got_password(server)


@pytest.mark.parametrize("to_guest", [Response(404), Response(429), Response(body=b"less"), redirect("/login")])
async def test_server_that_asks_for_nothing_gets_basic(network: OriginNetwork, to_guest: Response) -> None:
    def answer(request: Request) -> Response:
        return Response(body=b"file") if request.headers.get("Authorization") == basic("ada:secret") else to_guest

    async with scripted(answer) as server:
        assert await fetch(network, f"{server.url}/file", **LOGIN) == b"file"
