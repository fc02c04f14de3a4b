"""Redirects, cookies, logins and malformed responses work as they do in a browser."""

import hashlib
import ssl
from base64 import b64encode
from typing import Any
from urllib.request import parse_http_list, parse_keqv_list

import pytest

from tests.integration.gateway.downloading import LARGE, MARKS, SMALL, add, assert_downloads, ended, small_file
from tests.support.nodes import Node
from tests.support.servers.scripted import Request, Response, file, redirect, scripted

pytestmark = MARKS

LOGIN = {"http-user": "me", "http-passwd": "secret"}


@pytest.mark.parametrize(
    ("location", "target"),
    [
        ("?step=2", "/a/b/f.bin?step=2"),
        ("g.bin", "/a/b/g.bin"),
        ("2026-01-31T12:00/g.bin", "/a/b/2026-01-31T12:00/g.bin"),
        ("g_12:00.bin?at=a:b", "/a/b/g_12:00.bin?at=a:b"),
        ("../g.bin?to=/x/../y", "/a/g.bin?to=/x/../y"),
        ("../../../g.bin", "/g.bin"),
        ("./g.bin#part", "/a/b/g.bin"),
        ("//{address}/g.bin", "/g.bin"),
        ("HTTP://{address}?g", "/?g"),
        ("/a//g.bin", "/a//g.bin"),
        pytest.param(f"/g.bin?sig={'a' * 9000}", f"/g.bin?sig={'a' * 9000}", id="longer than a link"),
        ("/a%2Fb/%7Eg%2b.bin?sig=a%2Fb%3d+c&t=%3A", "/a%2Fb/%7Eg%2b.bin?sig=a%2Fb%3d+c&t=%3A"),
        ("/my file ü.bin", "/my%20file%20%C3%BC.bin"),
    ],
)
async def test_location_is_resolved_as_in_rfc_3986(node: Node, location: str, target: str) -> None:
    def script(request: Request) -> Response:
        if len(server.requests) == 1:
            return redirect(location.format(address=server.address))
        return small_file(request)

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/a/b/f.bin?step=1")
    assert [request.target for request in server.requests] == ["/a/b/f.bin?step=1", target]


@pytest.mark.parametrize("folder", ["My%20Files", "group%2Fproject", "C%23", "/double"])
async def test_relative_location_keeps_the_folder_as_it_is_written(node: Node, folder: str) -> None:
    async with scripted(lambda request: small_file(request) if request.query else redirect("g.bin?a=%2F")) as server:
        await assert_downloads(node, f"{server.url}/{folder}/latest")
    assert server.requests[-1].target == f"/{folder}/g.bin?a=%2F"


async def test_every_kind_of_redirect_is_followed(node: Node) -> None:
    statuses = [301, 302, 303, 307, 308] * 3

    def script(request: Request) -> Response:
        return redirect(f"/{len(statuses)}/f.bin", statuses.pop()) if statuses else small_file(request)

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/f.bin")


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize(
    ("cookie", "expected"),
    [
        ("pass=2; Path=/", {"session=1", "theme=dark", "pass=2"}),
        ("session=2; HttpOnly", {"session=2", "theme=dark"}),
        ("pass=a/b+c==", {"session=1", "theme=dark", "pass=a/b+c=="}),
        ('pass={"a":1,"b":[2]}; SameSite=Lax; Odd', {"session=1", "theme=dark", 'pass={"a":1,"b":[2]}'}),
        ('pass="2|a=b"', {"session=1", "theme=dark", 'pass="2|a=b"'}),
        ("pass=2; Path=/elsewhere", {"session=1", "theme=dark"}),
    ],
)
async def test_cookies_of_task_and_redirect_are_sent(node: Node, host: str, cookie: str, expected: set[str]) -> None:
    def script(request: Request) -> Response:
        return redirect("/g.bin", cookie=cookie) if request.path == "/f.bin" else small_file(request)

    async with scripted(script) as server:
        url = f"{server.url.replace('127.0.0.1', host)}/f.bin"
        await assert_downloads(node, url, headers={"Cookie": "session=1; theme=dark"})
        assert server.requests[-1].cookies == expected
        await assert_downloads(node, url.replace("f.bin", "g.bin"))
        assert not server.requests[-1].cookies, "another task gets none of them"


@pytest.mark.parametrize(
    "fields", [{"options": LOGIN}, {"headers": {"Authorization": "secret", "Cookie": "a=secret", "X-Key": "secret"}}]
)
async def test_other_host_gets_no_secrets_but_the_first_one_gets_them_again(node: Node, fields: dict[str, Any]) -> None:
    def has_secret(request: Request) -> bool:
        return any("secret" in value or b64encode(b"me:secret").decode() in value for value in request.headers.values())

    def script(request: Request) -> Response:
        if not has_secret(request):
            return Response(401, {"WWW-Authenticate": 'Basic realm="files"'})
        return small_file(request) if request.query else redirect(f"{other.url}/hop", cookie="b=secret")

    async with (
        scripted(script) as server,
        scripted(lambda _: redirect(f"{server.url}/f.bin?a=1"), "127.0.0.2") as other,
    ):
        await assert_downloads(node, f"{server.url}/f.bin", **fields)
    assert not any(map(has_secret, other.requests))


async def test_login_server_that_was_not_given_the_password_is_named(node: Node) -> None:
    async with (
        scripted(lambda _: Response(401, {"WWW-Authenticate": 'Basic realm="login"'}), "127.0.0.2") as login,
        scripted(lambda _: redirect(f"{login.url}/authorize")) as server,
    ):
        task = await ended(node, await add(node, f"{server.url}/f.bin", options=LOGIN))
    assert "127.0.0.2" in task["error_message"]
    assert not any("Authorization" in request.headers for request in login.requests)


def has_digest(request: Request, algorithm: str, nonce: str) -> bool:
    """Return whether the request has the password of `LOGIN` (RFC 7616, section 3.4)."""

    def digest(*parts: str) -> str:
        return hashlib.new(algorithm.removesuffix("-sess").replace("-", ""), ":".join(parts).encode()).hexdigest()

    scheme, _, parameters = request.headers.get("Authorization", "").partition(" ")
    if scheme != "Digest":
        return False
    sent = parse_keqv_list(parse_http_list(parameters))
    secret = digest("me", "files", "secret")
    if algorithm.endswith("-sess"):
        secret = digest(secret, nonce, sent["cnonce"])
    counter = [sent["nc"], sent["cnonce"], "auth"] if "qop" in sent else []
    return sent["response"] == digest(secret, nonce, *counter, digest(request.method, request.target))


@pytest.mark.parametrize(
    ("algorithm", "challenge"),
    [
        ("MD5", "{digest}"),
        ("MD5", '{digest}, qop="auth", opaque="x"'),
        ("MD5-sess", '{digest}, qop="auth", algorithm=MD5-sess'),
        ("SHA-256", '{digest}, qop="auth", algorithm=SHA-256'),
        ("MD5", 'Basic realm="files", {digest}, qop="auth"'),
        ("MD5", 'Negotiate\r\nWWW-Authenticate: {digest}, qop="auth"'),
    ],
)
async def test_digest_authentication_works_for_every_connection(node: Node, algorithm: str, challenge: str) -> None:
    """Each nonce is valid for one response, and the first one is cut off."""
    responses = 0

    def script(request: Request) -> Response:
        nonlocal responses
        if request.path == "/start":
            return redirect("/my%20f.bin?a=b%2Fc")
        if not has_digest(request, algorithm, f"n{responses}"):
            digest = f'Digest realm="files", nonce="n{responses}"{", stale=true" if responses else ""}'
            return Response(401, {"WWW-Authenticate": challenge.format(digest=digest)})
        responses += 1
        response = file(request, LARGE[:1_500_000])
        response.cut = 1_200_000 if responses == 1 and "opaque" in challenge else None
        return response

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url.replace('//', '//me:secret@')}/start", LARGE[:1_500_000])
        await assert_downloads(node, f"{server.url}/f.bin", LARGE[:1_500_000], options=LOGIN)
        task = await ended(node, await add(node, f"{server.url}/f.bin", options=LOGIN | {"http-passwd": "wrong"}))
    assert (task["status"], task["needs_link"]) == ("failed", True)
    assert len(server.requests) < 20


OK, LENGTH = b"HTTP/1.1 200 OK\r\n", b"Content-Length: 50000\r\n"

MALFORMED = {
    "no colon": OK + b"this is no header\r\n" + LENGTH + b"\r\n",
    "space in a name": OK + b"X Powered By: me\r\n" + LENGTH + b"\r\n",
    "space before the colon": OK + b"Server : me\r\n" + LENGTH + b"\r\n",
    "no name": OK + b": me\r\n" + LENGTH + b"\r\n",
    "name that is not ASCII": OK + b"Gr\xf6\xdfe: 1\r\n" + LENGTH + b"\r\n",
    "control character": OK + b"Server: a\x01b\x7f\xff\r\n" + LENGTH + b"\r\n",
    "folded line": OK + b"Server: a\r\n\tb\r\n" + LENGTH + b"\r\n",
    "space before the first": OK + b" Server: a\r\n" + LENGTH + b"\r\n",
    "second status line": OK + OK + LENGTH + b"\r\n",
    "line feeds only": (OK + LENGTH + b"\r\n").replace(b"\r", b""),
    "no reason": b"HTTP/1.1 200\r\n" + LENGTH + b"\r\n",
    "empty line first": b"\r\n" + OK + LENGTH + b"\r\n",
    "length twice": OK + LENGTH + LENGTH + b"\r\n",
    "type twice": OK + b"Content-Type: a/b\r\nContent-Type: a/c\r\n" + LENGTH + b"\r\n",
    "long line": OK + b"Content-Security-Policy: " + b"a" * 20_000 + b"\r\n" + LENGTH + b"\r\n",
    "many lines": OK + b"X-A: b\r\n" * 300 + LENGTH + b"\r\n",
    "early hints": b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK + LENGTH + b"\r\n",
    "length and chunks": OK + b"Content-Length: 7\r\nTransfer-Encoding: chunked\r\n\r\n",
}


@pytest.mark.parametrize("name", MALFORMED)
async def test_malformed_headers_over_https_are_tolerated(node: Node, tls: ssl.SSLContext, name: str) -> None:
    body = b"c350\r\n" + SMALL + b"\r\n0\r\n\r\n" if b"chunked" in MALFORMED[name] else SMALL
    async with scripted(lambda _: Response(head=MALFORMED[name], body=body), tls=tls) as server:
        await assert_downloads(node, f"{server.url}/f.bin", max_attempts=1)
