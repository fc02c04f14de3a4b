"""Send messages to webhooks, and with Apprise to its own schemes. Both happen in a process that ends afterwards: Apprise
blocks, and would never give its memory back.

The process writes one line of JSON when it is ready, and one for each request: the error, or an empty string.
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
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, Protocol
from urllib.parse import quote, unquote_to_bytes

import aiohttp
import certifi
from yarl import URL

from ariacluster.domain.errors import Unavailable
from ariacluster.messages import message
from ariacluster.protocol.allowed_networks import is_local, is_own_name
from ariacluster.protocol.routes import OUTGOING
from ariacluster_node.system.child_environment import child_environment

SendMessage = Callable[[str, str], Awaitable[None]]
"""Sends a text (the second argument) to a URL. Raises `Unavailable` with a reason that doesn't reveal the URL."""


class NotificationSender(Protocol):
    """Webhooks, push services and e-mail."""

    def open(self) -> AbstractAsyncContextManager[SendMessage]:
        """Prepare everything, so that messages leave at once. Raises `Unavailable`."""


TIMEOUT_S = 60.0
"""For the start of the process, and for each message."""

WEBHOOK_TIMEOUT = aiohttp.ClientTimeout(total=10.0)
"""Seconds, including redirects."""

MAX_RESPONSE_BYTES = 1024 * 1024
"""Limit of the headers and SMTP replies that Apprise reads for one message."""

TITLE = "Aria Cluster"

ALLOW_LOCAL = "--allow-local"


class AppriseSender:
    """Implements `NotificationSender`. `allow_local`: targets may be services of this machine."""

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
                process = await asyncio.create_subprocess_exec(
                    *self._command, stdin=pipe, stdout=pipe, env=child_environment()
                )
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
    except (TimeoutError, ValueError):
        await _end(process)  # a late result would be taken for that of the next message
        error = "notify.timeout"
    if error:
        raise Unavailable(error)


async def _end(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        process.kill()
    await process.wait()


class _LocalGuard:
    """Keeps the messages, which are sent one by one, away from this machine. `has_refused`: it has stopped one."""

    def __init__(self, *, allow_local: bool) -> None:
        self.has_refused = self._is_proxied = False
        self._allow_local = allow_local
        sys.addaudithook(self._check_connection)

    def reset(self) -> None:
        self.has_refused = self._is_proxied = False

    def check_request(self, host: str, *, is_proxied: bool) -> None:
        """Call this before each HTTP request. The node's proxy may run on this machine, and looks up names itself."""
        self._is_proxied = is_proxied
        if is_proxied and (is_own_name(host) or is_local(host.rstrip("."))):
            self._refuse()

    def _check_connection(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Check each connection, so that neither redirects nor DNS lead to this machine."""
        if event == "socket.connect" and not self._is_proxied and is_local(arguments[1][0]):
            self._refuse()

    def _refuse(self) -> None:
        if not self._allow_local:
            self.has_refused = True
            raise PermissionError


async def _post(url: str, text: str, local_guard: _LocalGuard) -> bool:
    """Post the text to exactly this URL, in the format of Apprise's `json://`. Return whether it was accepted."""

    async def check(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        local_guard.check_request(request.url.raw_host or "", is_proxied=request.proxy is not None)
        return await send(request)

    body = {"version": "1.0", "title": TITLE, "message": text, "attachments": [], "type": "info"}
    tls = ssl.create_default_context()
    tls.load_verify_locations(os.environ.get("REQUESTS_CA_BUNDLE") or certifi.where())  # as Apprise does
    target = URL(quote(url, safe=string.punctuation), encoded=True).with_host(URL(url).raw_host or "")
    headers = {OUTGOING: "1"}
    if "@" in target.raw_authority:  # aiohttp would accept only Latin-1
        login = unquote_to_bytes(f"{target.raw_user or ''}:{target.raw_password or ''}")
        headers["Authorization"] = f"Basic {base64.b64encode(login).decode()}"
    async with (
        # `trust_env` is for the proxies: `child_environment` has no `.netrc`.
        aiohttp.ClientSession(
            trust_env=True, auto_decompress=False, requote_redirect_url=False, middlewares=[check]
        ) as session,
        session.post(target.with_user(None), json=body, headers=headers, ssl=tls, timeout=WEBHOOK_TIMEOUT) as response,
    ):
        return 200 <= response.status < 300


class _AppriseGuard:
    """Marks the requests of Apprise as `OUTGOING`, and keeps it from reading the bodies of responses, or more than
    `bytes_left` of the rest. Apprise has no options for that, so its libraries are patched."""

    def __init__(self, local_guard: _LocalGuard) -> None:
        from requests.adapters import HTTPAdapter
        from requests.utils import select_proxy

        self.bytes_left = MAX_RESPONSE_BYTES
        build_response, read_into = HTTPAdapter.build_response, socket.SocketIO.readinto

        def mark(_adapter: HTTPAdapter, request: Any, *, proxies: Any, **_options: Any) -> None:
            local_guard.check_request(
                URL(request.url).raw_host or "", is_proxied=bool(select_proxy(request.url, proxies))
            )
            request.headers[OUTGOING] = "1"

        def without_body(adapter: HTTPAdapter, request: Any, raw: Any) -> Any:
            response = build_response(adapter, request, raw)
            raw.close()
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
    import apprise

    def deliver(url: str, text: str) -> bool:
        if url.startswith(("http://", "https://")):
            return asyncio.run(_post(url, text, local_guard))
        targets = apprise.Apprise()
        if not targets.add([url]):  # in a list, or Apprise would split it at commas
            raise ValueError
        return bool(targets.notify(text, title=TITLE, body_format=apprise.NotifyFormat.TEXT))

    def send(url: str, text: str) -> str:
        local_guard.reset()
        apprise_guard.bytes_left = MAX_RESPONSE_BYTES
        try:
            if deliver(url, text):
                return ""
        except (aiohttp.ClientError, OSError):
            pass
        except ValueError:
            return "notify.incomplete"
        return message("notify.local", flag=ALLOW_LOCAL) if local_guard.has_refused else "notify.unreachable"

    local_guard = _LocalGuard(allow_local=allow_local)
    apprise_guard = _AppriseGuard(local_guard)
    logging.disable()  # Apprise logs parts of URLs
    apprise.Apprise("json://localhost")  # loads the plugins, which takes most of the time
    os.write(1, b'""\n')
    for line in sys.stdin:
        os.write(1, json.dumps(send(*json.loads(line))).encode() + b"\n")


if __name__ == "__main__":
    _serve(allow_local=ALLOW_LOCAL in sys.argv)
