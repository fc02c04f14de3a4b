"""Send notifications from a child process: to plain webhooks, and through the Apprise library to all other services.

The process ends afterwards, because Apprise blocks, and would never give its memory back. It writes one line of JSON when it
is ready, and one for each request: the error, or an empty string.
"""

import asyncio
import base64
import io
import json
import logging
import os
import socket
import ssl
import string
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, suppress
from http import HTTPStatus
from typing import Any, Protocol
from urllib.parse import quote, unquote, unquote_to_bytes

import aiohttp
import certifi
from yarl import URL

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.url_parser import split
from ariacluster.host import children
from ariacluster.messages import message
from ariacluster.protocol.allowed_networks import is_local, is_own_name
from ariacluster.protocol.routes import OUTGOING
from ariacluster_node.gateway import error_pages
from ariacluster_node.system.child_environment import child_environment

SendMessage = Callable[[str, str], Awaitable[None]]
"""Sends a text (the second argument) to a URL. Raises `Unavailable` with a reason that doesn't reveal the URL."""


class NotificationSender(Protocol):
    """Sends text messages to webhooks, push services and e-mail addresses."""

    def open(self) -> AbstractAsyncContextManager[SendMessage]:
        """Return a context manager that does the slow preparations, and provides the function that sends a message.

        Messages then leave at once. Raises `Unavailable` if the preparations fail.
        """


TIMEOUT_S = 60.0
"""Seconds to wait for the child process to start, and for it to send each message."""

WEBHOOK_TIMEOUT = aiohttp.ClientTimeout(total=10.0)
"""The time limit for posting one message to a webhook, including redirects."""

MAX_RESPONSE_BYTES = 1024 * 1024
"""Maximum bytes of HTTP headers and SMTP replies that Apprise may read for one message."""

DROPPING_REDIRECTS = frozenset({301, 302, 303})
"""The redirects that turn a POST into a GET without a body (RFC 9110, 15.4). Its answer would say nothing about the message."""

REPEATING_REDIRECTS = frozenset({307, 308})
"""The redirects that repeat a POST at their target."""

TITLE = "Aria Cluster"

ALLOW_LOCAL = "--allow-local"


class AppriseSender(NotificationSender):
    """Sends notifications through a child process. With `allow_local`, the targets may be services on this machine."""

    def __init__(self, *, allow_local: bool) -> None:
        self._command = [sys.executable, "-P", "-m", __name__, *([ALLOW_LOCAL] if allow_local else [])]
        self._one_process = asyncio.Lock()

    @asynccontextmanager
    async def open(self) -> AsyncIterator[SendMessage]:
        async def send(url: str, text: str) -> None:
            assert process.stdin is not None
            process.stdin.write(json.dumps([url, text]).encode() + b"\n")
            await _read_result(process)

        async with self._one_process:
            pipe = asyncio.subprocess.PIPE
            try:
                process = await children.spawn(*self._command, stdin=pipe, stdout=pipe, env=child_environment())
            except OSError as error:
                raise Unavailable("notify.no_start", error=error.strerror) from None
            try:
                await _read_result(process)
                yield send
            finally:
                await _end(process)


async def _read_result(process: asyncio.subprocess.Process) -> None:
    assert process.stdout is not None
    try:
        async with asyncio.timeout(TIMEOUT_S):
            error = json.loads(await process.stdout.readline())
    except TimeoutError, ValueError:
        # The process is ended, because a late result would be mistaken for that of the next message.
        await _end(process)
        error = "notify.timeout"
    if error:
        raise Unavailable(error)


async def _end(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        process.kill()
    await process.wait()


class _RequestGuard:
    """Blocks redirects that drop the message, and connections to this machine unless `allow_local` is set.

    Messages must be sent one at a time, with a `reset` before each.
    """

    def __init__(self, *, allow_local: bool) -> None:
        self.refusal = ""
        """The message that says what has been blocked since the last `reset`; empty if nothing was."""
        self._is_proxied = False
        self._allow_local = allow_local
        sys.addaudithook(self._check_connection)

    def reset(self) -> None:
        self.refusal, self._is_proxied = "", False

    def check_response(self, url: str, status: int, location: str) -> None:
        """Raise `PermissionError` for a redirect that would drop the message. Call this for each response."""
        if status in DROPPING_REDIRECTS:
            self.refusal = "notify.unconfirmed" if _may_be_receipt(url, status, location) else "notify.redirected"
            raise PermissionError
        if status in REPEATING_REDIRECTS and _leads_to_login(url, location):
            self.refusal = "notify.redirected"
            raise PermissionError

    def check_request(self, host: str, *, is_proxied: bool) -> None:
        """Raise `PermissionError` if an HTTP request would reach this machine through a proxy. Call this before each request.

        The connection of such a request can't be checked: the proxy itself may run on this machine, and it looks up the name.
        """
        self._is_proxied = is_proxied
        if is_proxied and (is_own_name(host) or is_local(host.rstrip("."))):
            self._refuse()

    def _check_connection(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Check the address of each new connection (an audit hook), so that neither redirects nor DNS lead to this machine."""
        if event == "socket.connect" and not self._is_proxied and is_local(arguments[1][0]):
            self._refuse()

    def _refuse(self) -> None:
        if not self._allow_local:
            self.refusal = message("notify.local", flag=ALLOW_LOCAL)
            raise PermissionError


def _may_be_receipt(url: str, status: int, location: str) -> bool:
    """Return whether a server may have taken the message before it redirected to `location`, as Google Apps Script does.

    It hasn't if it asks for a login, or repeats the address: that has moved, or the login is to lead back to it.
    """
    if status == HTTPStatus.MOVED_PERMANENTLY or _leads_to_login(url, location):
        return False
    return unquote(split(url).path).rstrip("/") not in unquote(location)


def _leads_to_login(url: str, location: str) -> bool:
    """Return whether a redirect seems to lead to a login. A webhook's own address may have a word such as `auth`, too."""
    return error_pages.is_login_address(location) and not error_pages.is_login_address(url)


async def _post(url: str, text: str, request_guard: _RequestGuard) -> bool:
    """Post the text to exactly this URL, in the format of Apprise's `json://`. Return whether it was accepted."""

    async def check(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        request_guard.check_request(request.url.raw_host or "", is_proxied=request.proxy is not None)
        response = await send(request)
        with ExitStack() as on_refusal:
            on_refusal.callback(response.close)
            request_guard.check_response(str(request.url), response.status, response.headers.get("Location", ""))
            on_refusal.pop_all()
        return response

    body = {"version": "1.0", "title": TITLE, "message": text, "attachments": [], "type": "info"}
    tls = ssl.create_default_context()
    # Apprise trusts the same certificates.
    tls.load_verify_locations(os.environ.get("REQUESTS_CA_BUNDLE") or certifi.where())
    target = URL(quote(url, safe=string.punctuation), encoded=True).with_host(URL(url).raw_host or "")
    headers = {OUTGOING: "1"}
    if "@" in target.raw_authority:  # The login is encoded here, because aiohttp would accept only Latin-1.
        login = unquote_to_bytes(f"{target.raw_user or ''}:{target.raw_password or ''}")
        headers["Authorization"] = f"Basic {base64.b64encode(login).decode()}"
    async with (
        # `trust_env` makes aiohttp use the proxy variables. It can't leak a `.netrc`, because `child_environment` has none.
        aiohttp.ClientSession(
            trust_env=True, auto_decompress=False, requote_redirect_url=False, middlewares=[check]
        ) as session,
        session.post(target.with_user(None), json=body, headers=headers, ssl=tls, timeout=WEBHOOK_TIMEOUT) as response,
    ):
        return 200 <= response.status < 300


class _AppriseGuard:
    """Patches the libraries that Apprise uses, to restrict its requests. Apprise has no options for that.

    Each HTTP request is checked by `request_guard`, and gets the header `OUTGOING`. The bodies of responses are not read, and
    of everything else at most `bytes_left` bytes.
    """

    def __init__(self, request_guard: _RequestGuard) -> None:
        from requests.adapters import HTTPAdapter
        from requests.utils import select_proxy

        self.bytes_left = MAX_RESPONSE_BYTES
        build_response, read_into = HTTPAdapter.build_response, socket.SocketIO.readinto

        def mark(_adapter: HTTPAdapter, request: Any, *, proxies: Any, **_options: Any) -> None:
            request_guard.check_request(
                URL(request.url).raw_host or "", is_proxied=bool(select_proxy(request.url, proxies))
            )
            request.headers[OUTGOING] = "1"

        def without_body(adapter: HTTPAdapter, request: Any, raw: Any) -> Any:
            response = build_response(adapter, request, raw)
            raw.close()
            request_guard.check_response(request.url, response.status_code, response.headers.get("Location", ""))
            response.raw = io.BytesIO()
            return response

        def read_limited(file: socket.SocketIO, buffer: Any) -> int | None:
            if self.bytes_left <= 0:
                raise ConnectionAbortedError
            count = read_into(file, buffer)
            self.bytes_left -= count or 0
            return count

        HTTPAdapter.add_headers = mark  # type: ignore[method-assign, assignment]
        HTTPAdapter.build_response = without_body  # type: ignore[method-assign, assignment]
        socket.SocketIO.readinto = read_limited  # type: ignore[method-assign, assignment]


def _serve(*, allow_local: bool) -> None:
    """Run the child process: send each message that arrives on stdin, and write its result to stdout."""
    import apprise

    def deliver(url: str, text: str) -> bool:
        if url.startswith(("http://", "https://")):
            return asyncio.run(_post(url, text, request_guard))
        targets = apprise.Apprise()
        if not targets.add([url]):  # The URL is passed in a list, because Apprise would split a string at its commas.
            raise ValueError
        return bool(targets.notify(text, title=TITLE, body_format=apprise.NotifyFormat.TEXT))

    def send(url: str, text: str) -> str:
        request_guard.reset()
        apprise_guard.bytes_left = MAX_RESPONSE_BYTES
        try:
            if deliver(url, text):
                return ""
        except aiohttp.ClientError, OSError:
            pass
        except ValueError:
            return "notify.incomplete"
        return request_guard.refusal or "notify.unreachable"

    request_guard = _RequestGuard(allow_local=allow_local)
    apprise_guard = _AppriseGuard(request_guard)
    logging.disable()  # Apprise would log parts of the secret URLs.
    apprise.Apprise("json://localhost")  # This loads Apprise's plugins, which takes most of the time.
    os.write(1, b'""\n')
    for line in sys.stdin:
        os.write(1, json.dumps(send(*json.loads(line))).encode() + b"\n")


if __name__ == "__main__":
    _serve(allow_local=ALLOW_LOCAL in sys.argv)
