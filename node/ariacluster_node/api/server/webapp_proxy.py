"""Serve the web app's port: admit a visitor by address, and forward HTTP and WebSockets to the web app's process.

No body is buffered here. Each direction reads its next block only when the other side has taken the last one.
The web app itself checks `Host`, `Origin` and logins.
"""

import asyncio
import hmac
import html
import secrets
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any, Protocol

import h11
import structlog
from aiohttp import web
from aiohttp.http import HttpProcessingError

from ariacluster.host.local_sockets import connect_privately
from ariacluster.messages import LANGUAGE_COOKIE, choose_language, message, to_text
from ariacluster.protocol.allowed_networks import Admission, is_this_machine
from ariacluster.protocol.browser_headers import (
    PROXY_CHALLENGE_HEADER,
    PROXY_SECRET_HEADER,
    SECURITY_HEADERS,
    proxy_proof,
)
from ariacluster.protocol.routes import LOCAL_USER, SERVER_NAME
from ariacluster_node.api.server import client_limits

log = structlog.get_logger()

CONNECTION_SHARE = 0.5
"""The port's limit of connections, relative to that of the API. Each connection needs a second socket, to the web app."""

BLOCK_BYTES = 256 * 1024

BLANK_TAB_S = 2.0
"""How long a browser waits for the web app to start before it gets a page that says so."""

RETRY_S = 3
"""Time after which a browser asks again for a web app that has failed."""

HOP_BY_HOP = frozenset({b"connection", b"keep-alive", b"te", b"transfer-encoding", b"upgrade"})
"""Headers that describe one connection, and are not forwarded (RFC 9110, section 7.6.1)."""

WAITING_PAGE = """<!doctype html>
<html lang="{language}" style="color-scheme: light dark; font: 14px system-ui, sans-serif">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Aria Cluster</title>
<main style="position: fixed; inset: 1em; display: grid; place-content: center">{text}</main>
<script>setTimeout(() => location.reload(), {delay_ms})</script>
"""

WAITING_PAGE_POLICY = "script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src 'self'"

LocalCredential = Callable[[web.Request], Awaitable[str]]
"""A function that returns the credential for `LOCAL_USER` if the local user sends the request, and else an empty string."""

_LOCAL_CREDENTIAL: web.RequestKey[str] = web.RequestKey("local_credential")


class WebApp(Protocol):
    """The part of `WebAppProcess` that the proxy uses."""

    def in_use(self) -> AbstractAsyncContextManager[str]:
        """Wait for the web app, yield the path of its socket, and keep it running during the block."""


def make_app(
    web_app: WebApp, admission: Admission, is_private: Callable[[], Awaitable[bool]], local_credential: LocalCredential
) -> web.Application:
    """Return the application for the web app's port. While `is_private` returns true, it serves only this machine."""

    async def handle(request: web.Request) -> web.StreamResponse:
        address = request.remote or ""
        if reason := admission.refusal(address):
            if admission.should_log():
                log.warning("request refused", address=address, path=request.path, reason=to_text(reason))
            return _text_response(request, reason, 403)
        if await is_private() and not is_this_machine(address):
            return _text_response(request, message("security.private"), 403)
        request[_LOCAL_CREDENTIAL] = await local_credential(request)
        return await _forward_when_started(request, web_app)

    async def leave_to_web_app(_: web.Request) -> None:
        """Send no `100 Continue` here. The web app answers `Expect`, so that it can refuse an upload before it is sent."""

    app = web.Application()
    app.router.add_route("*", r"/{path:[\s\S]*}", handle, expect_handler=leave_to_web_app)
    return app


async def _forward_when_started(request: web.Request, web_app: WebApp) -> web.StreamResponse:
    """Forward a request once the web app runs. Answer with a waiting page or an error if it starts slowly or fails."""
    try:
        async with asyncio.timeout(BLANK_TAB_S if _opens_page(request) else None) as start, web_app.in_use() as path:
            start.reschedule(None)
            reader, writer, secret = await connect_privately(path, BLOCK_BYTES)
            try:
                return await _Exchange(request, reader, writer).run(secret)
            finally:
                writer.transport.abort()
    except TimeoutError:
        return _waiting_page(request, "connection.starting", 200, delay_s=0)
    except h11.LocalProtocolError:
        return _text_response(request, message("request.invalid_http"), 400)
    except OSError, h11.RemoteProtocolError:
        if _opens_page(request):
            return _waiting_page(request, "connection.web_app_failed", 503, delay_s=RETRY_S)
        return _text_response(request, message("connection.web_app_failed"), 503)


class _Exchange:
    """One request and its response, on a connection of their own to the web app."""

    def __init__(self, request: web.Request, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._request = request
        self._reader = reader
        self._writer = writer
        self._http = h11.Connection(h11.CLIENT)

    async def run(self, secret: str) -> web.StreamResponse:
        """Forward the request with the web app's `secret`, and send its response to the visitor.

        Raises `OSError` or an error of h11, but only before the response has begun.
        """
        if secret:
            await self._check_web_app(secret.encode())
        self._send(_forwarded_head(self._request, secret))
        # Send the body in the background, because the web app may answer before it has read all of it.
        with _in_background(self._send_body()):
            head = await self._receive_head()
            response = web.StreamResponse(status=head.status_code, headers={"Server": SERVER_NAME})
            for name, value in head.headers.raw_items():
                if head.status_code == 101 or name.lower() not in HOP_BY_HOP:
                    response.headers.add(name.decode(), value.decode(errors="replace"))
            if "Upgrade" in self._request.headers:
                # After a request for an upgrade, aiohttp may not read another request from the connection, so close it.
                response.force_close()
            client_limits.set_authorized(self._request, head.status_code < 300)
            try:
                await (self._tunnel(response) if head.status_code == 101 else self._copy_body(response))
            except OSError, h11.RemoteProtocolError:
                client_limits.abort_connection(self._request)  # The browser must not take a partial body for complete.
            return response

    async def _check_web_app(self, secret: bytes) -> None:
        """Raise `FileNotFoundError`, as for a deleted socket, unless the other side proves that it knows the secret.

        If the web app loses its port, any user of the machine can listen there, and would get the visitors' passwords.
        """
        challenge = secrets.token_hex(16).encode()
        headers = [(b"host", b"localhost"), (PROXY_CHALLENGE_HEADER, challenge)]
        self._send(h11.Request(method="HEAD", target="/", headers=headers))
        self._send(h11.EndOfMessage())
        head = await self._receive()
        proof = dict(head.headers).get(PROXY_CHALLENGE_HEADER, b"") if isinstance(head, h11.Response) else b""
        if not hmac.compare_digest(proof, proxy_proof(secret, challenge)):
            raise FileNotFoundError("Another program answers at the web app's port")
        await self._receive()  # h11 takes the next request only after the end of this response.
        self._http.start_next_cycle()

    def _send(self, event: h11.Event) -> None:
        self._writer.write(self._http.send(event) or b"")

    async def _send_body(self) -> None:
        try:
            if self._request.body_exists:
                async for block in self._request.content.iter_any():
                    self._send(h11.Data(block))
                    await self._writer.drain()
            self._send(h11.EndOfMessage())
        except OSError, HttpProcessingError, web.RequestPayloadError, h11.LocalProtocolError:
            # Close the connection to the web app, which would otherwise wait for the rest of the body.
            self._writer.close()

    async def _receive(self) -> object:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(await self._reader.read(BLOCK_BYTES))
        return event

    async def _receive_head(self) -> h11.Response | h11.InformationalResponse:
        """Return the status and headers of the web app's response. A `100 Continue` before them is passed on."""
        while isinstance(head := await self._receive(), h11.Response | h11.InformationalResponse):
            if head.status_code != 100:
                return head
            await self._request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        raise ConnectionResetError

    async def _copy_body(self, response: web.StreamResponse) -> None:
        await response.prepare(self._request)
        while isinstance(event := await self._receive(), h11.Data):
            await response.write(event.data)
        await response.write_eof()

    async def _tunnel(self, response: web.StreamResponse) -> None:
        """Copy the bytes of a WebSocket in both directions, until one side closes it."""
        visitor = client_limits.take_over(self._request)

        async def copy_to_web_app() -> None:
            with suppress(OSError):
                while block := await visitor.read(BLOCK_BYTES):
                    self._writer.write(block)
                    await self._writer.drain()

        await response.prepare(self._request)
        with _in_background(copy_to_web_app()):
            await self._request.writer.write(self._http.trailing_data[0])
            while block := await self._reader.read(BLOCK_BYTES):
                await self._request.writer.write(block)
        if self._request.transport is not None:
            self._request.transport.close()


@contextmanager
def _in_background(work: Coroutine[Any, Any, None]) -> Iterator[None]:
    """Run `work` until the block ends. A `TaskGroup` would wrap the block's errors in a group."""
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        task.cancel()


def _forwarded_head(request: web.Request, secret: str) -> h11.Request:
    """Return the request as the web app gets it. Raises `h11.LocalProtocolError`.

    The other `X-Forwarded-` headers stay, for a user's reverse proxy: they change only what this visitor gets.
    """
    # Limits and the delay after a wrong password go by this address, so a visitor must not choose it.
    own = {b"x-forwarded-for": (request.remote or "").encode()}
    if secret:
        own[PROXY_SECRET_HEADER] = secret.encode()
    if credential := request[_LOCAL_CREDENTIAL]:
        own[LOCAL_USER.lower().encode()] = credential.encode()
    if request.secure:
        own[b"x-forwarded-proto"] = b"https"
    # Some health checks use HTTP/1.0 without `Host`, but h11 requires that header.
    if "Host" not in request.headers:
        own[b"host"] = b""
    if request.body_exists and request.content_length is None:
        own[b"transfer-encoding"] = b"chunked"
    if request.headers.get("Upgrade", "").lower() == "websocket":
        own |= {b"connection": b"upgrade", b"upgrade": b"websocket"}
    dropped = HOP_BY_HOP | own.keys() | {LOCAL_USER.lower().encode()}
    kept = [(name, value) for name, value in request.raw_headers if name.lower() not in dropped]
    target = request.raw_path.encode(errors="surrogateescape")
    return h11.Request(method=request.method, target=target, headers=[*kept, *own.items()])


def _opens_page(request: web.Request) -> bool:
    """Return whether a browser asks for a page to show, so that a waiting page can stand in for it.

    Files below /ui/ don't count: a browser would save such a file, and keep showing the waiting page.
    """
    wants_html = request.headers.get("Accept", "").startswith("text/html")
    return request.method == "GET" and wants_html and not request.path.startswith("/ui/")


def _language_of(request: web.Request) -> str:
    return choose_language(request.cookies.get(LANGUAGE_COOKIE, ""), request.headers.get("Accept-Language", ""))


def _text_response(request: web.Request, reason: str, status: int) -> web.Response:
    text = to_text(reason, _language_of(request))
    response = web.Response(text=f"{text}\n", status=status, headers=SECURITY_HEADERS | {"Server": SERVER_NAME})
    response.force_close()
    return response


def _waiting_page(request: web.Request, key: str, status: int, *, delay_s: int) -> web.Response:
    """Return a page with one sentence, which loads its address again after `delay_s`."""
    language = _language_of(request)
    text = html.escape(to_text(message(key), language))
    page = WAITING_PAGE.format(language=language, text=text, delay_ms=1000 * delay_s)
    headers = SECURITY_HEADERS | {"Server": SERVER_NAME}
    headers["Content-Security-Policy"] += f"; {WAITING_PAGE_POLICY}"
    return web.Response(text=page, status=status, content_type="text/html", headers=headers)
