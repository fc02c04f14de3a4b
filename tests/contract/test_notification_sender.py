"""The fake `NotificationSender` and Apprise, with servers on loopback."""

import asyncio

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from ariacluster.domain.errors import Unavailable
from ariacluster.protocol.routes import OUTGOING
from ariacluster_node.events.notification_sender import AppriseSender
from tests.support.fakes.notification_sender import FakeNotificationSender, webhook


@pytest.mark.parametrize("real", [False, True], ids=["fake", "apprise"])
async def test_failed_message_does_not_affect_the_next(real: bool) -> None:
    fake = FakeNotificationSender()
    async with webhook() as (address, texts), (AppriseSender(allow_local=True) if real else fake).open() as send:
        fake.down = {f"http://{address}/down"}
        with pytest.raises(Unavailable):
            await send(f"http://{address}/down", "lost")
        await send(f"http://{address}/hook", "größer\n<b>")
        await send(f"ntfy://{address}/topic", "second")
    assert (texts if real else [text for _, text in fake.sent]) == ["größer\n<b>", "second"]


async def test_email_is_sent() -> None:
    mails = []

    async def smtp(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 ready\r\n")
        while (command := (await reader.readline()).strip().upper()) not in (b"QUIT", b""):
            if command == b"DATA":
                writer.write(b"354 go on\r\n")
                mails.append(await reader.readuntil(b"\r\n.\r\n"))
            writer.write(b"250 ok\r\n")
        writer.write(b"221 bye\r\n")
        writer.close()

    async with (
        await asyncio.start_server(smtp, "127.0.0.1") as server,
        AppriseSender(allow_local=True).open() as send,
    ):
        port = server.sockets[0].getsockname()[1]
        await send(f"mailto://127.0.0.1:{port}?from=nas@example.org&to=me@example.org", "done")
    [mail] = mails
    assert b"To: me@example.org" in mail


async def test_services_of_this_machine_are_refused() -> None:
    async with webhook() as (address, texts), AppriseSender(allow_local=False).open() as send:
        for scheme in ("http", "json", "ntfy"):
            for host in ("localhost", "127.0.0.1"):
                with pytest.raises(Unavailable, match="--allow-local"):
                    await send(f"{scheme}://{address.replace('127.0.0.1', host)}/hook", "hello")
        with pytest.raises(Unavailable, match="--allow-local"):
            await send(f"mailto://{address}?from=nas@example.org&to=me@example.org", "hello")
    assert texts == []


async def test_redirect_delivers_the_message_or_is_an_error() -> None:
    async with webhook() as (address, texts), AppriseSender(allow_local=True).open() as send:
        for scheme in ("http", "json"):
            for status in (301, 302, 303):
                with pytest.raises(Unavailable, match="redirect"):
                    await send(f"{scheme}://{address}/redirect{status}", "lost")
            for status in (307, 308):
                await send(f"{scheme}://{address}/redirect{status}", str(status))
    assert texts == ["307", "308"] * 2


@pytest.mark.parametrize("scheme", ["http", "json"])
async def test_only_a_redirect_to_a_receipt_counts_as_unconfirmed(scheme: str) -> None:
    refusals = [
        "https://example.org/api/hook",
        "/api/hook/",
        "login?next=home",
        "https://door.example.org/?rd=https%3A%2F%2Fexample.org%2Fapi%2Fhook",
        "https://id.example.org/v2?client_id=1&redirect_uri=x",
    ]
    receipts = ["https://script.example.org/macros/echo?user_content_key=1", "/messages/7"]
    locations, codes = iter(refusals + receipts), []

    async def redirect(_request):
        return web.Response(status=302, headers={"Location": next(locations)})

    async with RawTestServer(redirect) as server, AppriseSender(allow_local=True).open() as send:
        for _ in refusals + receipts:
            with pytest.raises(Unavailable) as error:
                await send(f"{scheme}://127.0.0.1:{server.port}/api/hook", "done")
            codes.append(error.value.message)
    assert codes == ["notify.redirected"] * len(refusals) + ["notify.unconfirmed"] * len(receipts)


@pytest.mark.parametrize("scheme", ["http", "json"])
async def test_login_that_accepts_the_repeated_message_is_an_error(scheme: str) -> None:
    async def ask_for_login(request):
        return web.Response(status=307 if request.path == "/hook" else 200, headers={"Location": "/login?next=/hook"})

    async with RawTestServer(ask_for_login) as server, AppriseSender(allow_local=True).open() as send:
        with pytest.raises(Unavailable, match="redirect"):
            await send(f"{scheme}://127.0.0.1:{server.port}/hook", "done")


async def test_service_gets_its_request_with_the_mark_of_a_node() -> None:
    seen = []

    async def accept(request):
        seen.append(
            (request.raw_path, request.host, request.headers.get("X-Gotify-Key"), request.headers.get(OUTGOING))
        )
        return web.Response()

    async with RawTestServer(accept) as server, AppriseSender(allow_local=True).open() as send:
        await send(f"gotify://localhost:{server.port}/a%20b/token", "done")
        assert seen == [("/a%20b/message", f"localhost:{server.port}", "token", "1")]


@pytest.mark.parametrize("url", ["ntfy://my-topic", "gotifys://push.invalid/token"])
async def test_service_with_tls_is_reached_only_through_tls(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = []

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        lines.append((await reader.readuntil(b"\r\n\r\n")).split()[:2])
        writer.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1") as proxy:
        for name in ("http_proxy", "https_proxy"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        async with AppriseSender(allow_local=False).open() as send:
            with pytest.raises(Unavailable, match="unreachable"):
                await send(url, "done")
    assert lines == [[b"CONNECT", b"ntfy.sh:443" if url.startswith("ntfy") else b"push.invalid:443"]]


@pytest.mark.parametrize(
    ("variables", "is_proxied"),
    [
        ({"ALL_PROXY": "http://{}"}, True),
        ({"HTTP_PROXY": "{}"}, True),
        ({"http_proxy": "http://{}", "no_proxy": "127.0.0.0/8"}, False),
        ({"http_proxy": "http://{}", "no_proxy": "*"}, False),
    ],
    ids=str,
)
async def test_proxy_variables_apply(
    variables: dict[str, str], is_proxied: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with webhook() as (address, direct), webhook() as (proxy, proxied):
        for name, value in variables.items():
            monkeypatch.setenv(name, value.format(proxy))
        async with AppriseSender(allow_local=True).open() as send:
            for scheme in ("http", "ntfy"):
                await send(f"{scheme}://{address}/hook", scheme)
    assert (proxied, direct) == ((["http", "ntfy"], []) if is_proxied else ([], ["http", "ntfy"]))


async def test_login_does_not_follow_a_redirect_to_another_server() -> None:
    logins = []

    async def redirect(request):
        logins.append("Authorization" in request.headers)
        places = {"/1": "/2", "/2": f"http://localhost:{request.url.port}/3"}
        return (
            web.Response(status=307, headers={"Location": places[request.path]})
            if request.path in places
            else web.Response()
        )

    async with RawTestServer(redirect) as server, AppriseSender(allow_local=True).open() as send:
        for scheme in ("http", "json"):
            await send(f"{scheme}://ada:secret@127.0.0.1:{server.port}/1", "done")
    assert logins == [True, True, False] * 2
