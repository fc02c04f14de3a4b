"""The child process that sends notifications: to plain webhooks, and through the Apprise library to all other services.

It writes one line of JSON when it is ready, and one for each request: the error, or an empty string.

Apprise can't restrict its HTTP requests. So it sends them to a relay on loopback, which passes them on like those for a
webhook.
"""

import asyncio
import base64
import json
import logging
import os
import ssl
import string
import sys
import threading
from contextlib import ExitStack
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import quote, unquote, unquote_to_bytes
from urllib.request import getproxies

import aiohttp
import apprise
import certifi
from aiohttp import web
from apprise.plugins import url_to_dict
from yarl import URL

from ariacluster.domain.url_parser import split
from ariacluster.host import children
from ariacluster.messages import message
from ariacluster.protocol.allowed_networks import is_local, is_own_name
from ariacluster.protocol.routes import OUTGOING
from ariacluster_node.gateway import error_pages

WEBHOOK_TIMEOUT_S = 10.0
"""The time limit for posting one message to a webhook, including redirects."""

SPARE_MEMORY_BYTES = 32 * 1024 * 1024
"""The memory that the process may take after its start. Apprise would read an endless reply of a mail server."""

THREAD_STACK_BYTES = 1024 * 1024
"""The stack of a thread counts against `SPARE_MEMORY_BYTES`, and would have 8 MB."""

LOOPBACK = "127.0.0.1"

NOT_RELAYED = frozenset({"accept-encoding", "connection", "content-length", "host"})
"""The headers of Apprise's requests that concern only its connection to the relay."""

DROPPING_REDIRECTS = frozenset({301, 302, 303})
"""The redirects that turn a POST into a GET without a body (RFC 9110, 15.4). Its answer would say nothing about the message."""

REPEATING_REDIRECTS = frozenset({307, 308})
"""The redirects that repeat a POST at their target."""

TITLE = "Aria Cluster"

ALLOW_LOCAL = "--allow-local"


class _RequestGuard:
    """Blocks redirects that drop the message, and connections to this machine unless `allow_local` is set.

    Messages must be sent one at a time, with a `reset` before each.
    """

    def __init__(self, *, allow_local: bool) -> None:
        self.refusal = ""
        """The message that says what has been blocked since the last `reset`; empty if nothing was."""
        self.relay: tuple[str, int] | None = None
        """The address of the relay while it runs. Apprise may connect to it."""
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
        if event != "socket.connect" or self._is_proxied or arguments[1] == self.relay:
            return
        if is_local(arguments[1][0]):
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


class _Request(NamedTuple):
    """An HTTP request that carries a message."""

    method: str
    url: URL
    headers: dict[str, str]
    body: bytes
    timeout_s: float = WEBHOOK_TIMEOUT_S
    checks_certificate: bool = True
    follows_redirects: bool = True


async def _send(request: _Request, guard: _RequestGuard) -> int:
    """Make a request within the rules of `guard`, and return the status of the response. Its body is never read."""

    async def check(hop: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        guard.check_request(hop.url.raw_host or "", is_proxied=hop.proxy is not None)
        response = await send(hop)
        with ExitStack() as on_refusal:
            on_refusal.callback(response.close)
            guard.check_response(str(hop.url), response.status, response.headers.get("Location", ""))
            on_refusal.pop_all()
        return response

    tls = ssl.create_default_context()
    tls.load_verify_locations(
        os.environ.get("REQUESTS_CA_BUNDLE") or os.environ.get("CURL_CA_BUNDLE") or certifi.where()
    )
    async with (
        # `trust_env` makes aiohttp use the proxy variables. It can't leak a `.netrc`, because `child_environment` has none.
        aiohttp.ClientSession(
            trust_env=True, auto_decompress=False, requote_redirect_url=False, middlewares=[check]
        ) as session,
        session.request(
            request.method,
            request.url,
            headers=request.headers | {OUTGOING: "1"},
            data=request.body or None,
            ssl=request.checks_certificate and tls,
            allow_redirects=request.follows_redirects,
            timeout=aiohttp.ClientTimeout(total=request.timeout_s),
        ) as response,
    ):
        return response.status


async def _post(url: str, text: str, guard: _RequestGuard) -> bool:
    """Post the text to exactly this URL, in the format of Apprise's `json://`. Return whether it was accepted."""
    body = {"version": "1.0", "title": TITLE, "message": text, "attachments": [], "type": "info"}
    target = URL(quote(url, safe=string.punctuation), encoded=True).with_host(URL(url).raw_host or "")
    headers = {"Content-Type": "application/json"}
    if "@" in target.raw_authority:  # The login is encoded here, because aiohttp would accept only Latin-1.
        login = unquote_to_bytes(f"{target.raw_user or ''}:{target.raw_password or ''}")
        headers["Authorization"] = f"Basic {base64.b64encode(login).decode()}"
    return 200 <= await _send(_Request("POST", target.with_user(None), headers, json.dumps(body).encode()), guard) < 300


async def _notify_through_relay(url: str, text: str, guard: _RequestGuard) -> bool:
    """Let Apprise write the requests for a service such as ntfy, and make them. Return whether they were accepted."""
    service = _service(url)
    fields = url_to_dict(url)  # type: ignore[no-untyped-call]
    is_cloud = getattr(service, "mode", "") == "cloud"  # The "host" of such a URL is a topic at ntfy.sh.
    origin = URL(service.cloud_notify_url if is_cloud else service.request_url).origin()

    async def pass_on(request: web.BaseRequest) -> web.Response:
        relayed = _Request(
            request.method,
            URL(f"{origin}{request.raw_path}", encoded=True),
            {name: value for name, value in request.headers.items() if name.lower() not in NOT_RELAYED},
            await request.read(),
            timeout_s=sum(service.request_timeout),
            checks_certificate=service.verify_certificate,
            follows_redirects=service.redirects,
        )
        try:
            return web.Response(status=await _send(relayed, guard))
        except aiohttp.ClientError, OSError:
            return web.Response(status=HTTPStatus.BAD_GATEWAY)

    relay = web.ServerRunner(web.Server(pass_on))
    await relay.setup()
    try:
        await web.TCPSite(relay, LOOPBACK, 0).start()
        [guard.relay] = relay.addresses
        # The relay ends a request in time, so Apprise need not.
        to_relay = {"host": LOOPBACK, "port": guard.relay[1], "secure": False, "mode": "private", "rto": 3600}
        return await asyncio.to_thread(_notify, _service(fields | to_relay), text)
    finally:
        guard.relay = None
        await relay.cleanup()


def _service(address: str | dict[str, Any]) -> Any:
    """Return Apprise's plugin for a URL, or for the fields of one. Raises `ValueError` if it is incomplete."""
    if (service := apprise.Apprise.instantiate(address)) is None:
        raise ValueError
    return service


def _notify(service: apprise.NotifyBase, text: str) -> bool:
    return bool(apprise.Apprise(service).notify(text, title=TITLE, body_format=apprise.NotifyFormat.TEXT))


def _deliver(url: str, text: str, guard: _RequestGuard) -> str:
    """Send one message. Return the error, or an empty string."""
    guard.reset()
    try:
        if url.startswith("mailto"):
            is_accepted = _notify(_service(url), text)
        else:
            send = _post if url.startswith("http") else _notify_through_relay
            is_accepted = asyncio.run(send(url, text, guard))
    except aiohttp.ClientError, OSError, MemoryError:
        is_accepted = False
    except ValueError:
        return "notify.incomplete"
    return "" if is_accepted else guard.refusal or "notify.unreachable"


def _serve(*, allow_local: bool) -> None:
    """Send each message that arrives on stdin, and write its result to stdout."""
    guard = _RequestGuard(allow_local=allow_local)
    logging.disable()  # Apprise would log parts of the secret URLs.
    # Apprise must reach the relay directly.
    os.environ["no_proxy"] = ",".join(filter(None, [getproxies().get("no"), LOOPBACK]))
    apprise.Apprise("json://localhost")  # This loads Apprise's plugins, which takes most of the time.
    threading.stack_size(THREAD_STACK_BYTES)
    children.limit_own_growth(SPARE_MEMORY_BYTES)
    os.write(1, b'""\n')
    for line in sys.stdin:
        url, text = json.loads(line)
        os.write(1, json.dumps(_deliver(url, text, guard)).encode() + b"\n")


if __name__ == "__main__":
    _serve(allow_local=ALLOW_LOCAL in sys.argv)
