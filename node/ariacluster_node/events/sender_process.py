"""The child process that sends notifications: to plain webhooks, and through the Apprise library to all other services.

It writes one line of JSON when it is ready, and one for each request: the error, or an empty string.

Apprise can't restrict its HTTP requests. So it sends them to a relay on loopback, which passes them on like those for a
webhook: with the gateway's address check, proxies and certificates.
"""

import asyncio
import base64
import json
import logging
import os
import string
import sys
import threading
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, unquote, unquote_to_bytes
from urllib.request import getproxies

import aiohttp
import apprise
from aiohttp import web
from apprise.plugins import url_to_dict
from yarl import URL

from ariacluster.domain.error_codes import LOCAL_SERVER
from ariacluster.domain.url_parser import split
from ariacluster.host import children
from ariacluster.messages import message
from ariacluster.protocol.allowed_networks import is_local
from ariacluster.protocol.routes import OUTGOING
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.proxies import ProxySettings
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.system import logs

WEBHOOK_TIMEOUT_S = 10.0
"""The time limit for posting one message to a webhook, including redirects."""

SPARE_MEMORY_BYTES = 32 * 1024 * 1024
"""The memory that the process may take after its start. Apprise would read an endless reply of a mail server."""

THREAD_STACK_BYTES = 1024 * 1024
"""The stack of a thread counts against `SPARE_MEMORY_BYTES`, and would have 8 MB."""

LOOPBACK = "127.0.0.1"

NOT_RELAYED = frozenset({"accept-encoding", "connection", "content-length"})
"""The headers of Apprise's requests that concern only its connection to the relay."""

OF_ONE_SERVER = frozenset({"authorization", "cookie", "host"})
"""The headers that don't follow a redirect to another server."""

DROPPING_REDIRECTS = frozenset({301, 302, 303})
"""The redirects that turn a POST into a GET without a body (RFC 9110, 15.4). Its answer would say nothing about the message."""

REPEATING_REDIRECTS = frozenset({307, 308})
"""The redirects that repeat a POST at their target."""

MAX_REDIRECTS = 10

TITLE = "Aria Cluster"

ALLOW_LOCAL = "--allow-local"

IS_LOCAL = message("notify.local", flag=ALLOW_LOCAL)


class _Refused(Exception):
    """A message must not go where its address leads. The text is a message for users."""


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


class _Sender:
    """Sends one message at a time. Unless `allow_local` is set, none reaches a service on this machine."""

    def __init__(self, *, allow_local: bool) -> None:
        self._allow_local = allow_local
        self._proxies = ProxySettings(environment={f"{scheme}_proxy": proxy for scheme, proxy in getproxies().items()})
        os.environ["no_proxy"] = "*"  # Apprise must reach the relay directly.
        bundle = os.environ.get("REQUESTS_CA_BUNDLE") or os.environ.get("CURL_CA_BUNDLE") or ""
        self._ca_file = Path(bundle) if os.path.isfile(bundle) else None
        if os.path.isdir(bundle):
            os.environ["SSL_CERT_DIR"] = bundle
        self._is_mailing = False
        self._refusal = ""
        """Why the current message was stopped; empty if it wasn't. Apprise would swallow an exception."""
        sys.addaudithook(self._check_mail_server)

    def deliver(self, url: str, text: str) -> str:
        """Send one message. Return the error, or an empty string."""
        self._refusal, self._is_mailing = "", url.startswith("mailto")
        try:
            if self._is_mailing:
                is_accepted = _notify(_service(url), text)
            else:
                send = self._post if url.startswith("http") else self._notify_through_relay
                is_accepted = asyncio.run(send(url, text))
        except OSError, MemoryError:
            is_accepted = False
        except ValueError:
            return "notify.incomplete"
        return "" if is_accepted else self._refusal or "notify.unreachable"

    def _check_mail_server(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Check the address of each new connection (an audit hook), so that not even DNS leads a mail to this machine."""
        if self._is_mailing and event == "socket.connect" and not self._allow_local and is_local(arguments[1][0]):
            self._refusal = IS_LOCAL
            raise PermissionError

    async def _post(self, url: str, text: str) -> bool:
        """Post the text to exactly this URL, in the format of Apprise's `json://`. Return whether it was accepted."""
        body = {"version": "1.0", "title": TITLE, "message": text, "attachments": [], "type": "info"}
        target = URL(quote(url, safe=string.punctuation), encoded=True).with_host(URL(url).raw_host or "")
        headers = {"Content-Type": "application/json"}
        if "@" in target.raw_authority:  # The login is encoded here, because aiohttp would accept only Latin-1.
            login = unquote_to_bytes(f"{target.raw_user or ''}:{target.raw_password or ''}")
            headers["Authorization"] = f"Basic {base64.b64encode(login).decode()}"
        return (
            200 <= await self._send(_Request("POST", target.with_user(None), headers, json.dumps(body).encode())) < 300
        )

    async def _notify_through_relay(self, url: str, text: str) -> bool:
        """Let Apprise write the requests for a service such as ntfy, and make them. Return whether they were accepted."""
        service = _service(url)
        fields = url_to_dict(url)  # type: ignore[no-untyped-call]
        is_cloud = getattr(service, "mode", "") == "cloud"  # The "host" of such a URL is a topic at ntfy.sh.
        origin = URL(service.cloud_notify_url if is_cloud else service.request_url).origin()

        async def pass_on(request: web.BaseRequest) -> web.Response:
            headers = {name: value for name, value in request.headers.items() if name.lower() not in NOT_RELAYED}
            if request.host.startswith(LOOPBACK):  # Otherwise, the URL has set this header.
                del headers["Host"]
            relayed = _Request(
                request.method,
                URL(f"{origin}{request.raw_path}", encoded=True),
                headers,
                await request.read(),
                timeout_s=sum(service.request_timeout),
                checks_certificate=service.verify_certificate,
                follows_redirects=service.redirects,
            )
            return web.Response(status=await self._send(relayed))

        relay = web.ServerRunner(web.Server(pass_on))
        await relay.setup()
        try:
            await web.TCPSite(relay, LOOPBACK, 0).start()
            [(_, port)] = relay.addresses
            # The relay ends a request in time, so Apprise need not.
            to_relay = {"host": LOOPBACK, "port": port, "secure": False, "mode": "private", "rto": 3600}
            return await asyncio.to_thread(_notify, _service(fields | to_relay), text)
        finally:
            await relay.cleanup()

    async def _send(self, request: _Request) -> int:
        """Make a request, and return the status of the response; 502 if there is none that counts."""
        network = OriginNetwork(
            Resolver().addresses,
            allow_local=self._allow_local,
            proxies=self._proxies,
            ca_file=self._ca_file,
            check_certificate=request.checks_certificate,
        )
        try:
            async with asyncio.timeout(request.timeout_s):
                return await _follow_redirects(request, network)
        except _Refused as refusal:
            self._refusal = str(refusal)
        except GatewayError as error:
            self._refusal = IS_LOCAL if error.code == LOCAL_SERVER else ""
        except aiohttp.ClientError, OSError:
            pass
        finally:
            await network.close()
        return HTTPStatus.BAD_GATEWAY


async def _follow_redirects(request: _Request, network: OriginNetwork) -> int:
    """Return the status of the last response. Raises `_Refused` for a redirect that would drop the message."""
    for _ in range(MAX_REDIRECTS):
        status, location = await _request_once(request, network)
        url = str(request.url)
        if status in DROPPING_REDIRECTS:
            raise _Refused("notify.unconfirmed" if _may_be_receipt(url, status, location) else "notify.redirected")
        if status not in REPEATING_REDIRECTS or not request.follows_redirects:
            return status
        if not location or split(location).scheme not in ("", "http", "https") or _leads_to_login(url, location):
            raise _Refused("notify.redirected")
        target, headers = request.url.join(URL(location, encoded=True)), request.headers
        if target.origin() != request.url.origin():
            headers = {name: value for name, value in headers.items() if name.lower() not in OF_ONE_SERVER}
        request = request._replace(url=target, headers=headers)
    raise _Refused("notify.redirected")


async def _request_once(request: _Request, network: OriginNetwork) -> tuple[int, str]:
    """Return the status and the `Location` of the response. Its body is never read."""
    egress = network.egress_for(split(str(request.url)), {}, ())
    timeout = aiohttp.ClientTimeout(sock_connect=request.timeout_s, sock_read=request.timeout_s)
    headers = request.headers | {OUTGOING: "1"}
    response = await network.request(
        egress, request.method, request.url, headers, data=request.body or None, timeout=timeout
    )
    async with response:
        return response.status, response.headers.get("Location", "")


def _service(address: str | dict[str, Any]) -> Any:
    """Return Apprise's plugin for a URL, or for the fields of one. Raises `ValueError` if it is incomplete."""
    if (service := apprise.Apprise.instantiate(address)) is None:
        raise ValueError
    return service


def _notify(service: apprise.NotifyBase, text: str) -> bool:
    return bool(apprise.Apprise(service).notify(text, title=TITLE, body_format=apprise.NotifyFormat.TEXT))


def _serve(*, allow_local: bool) -> None:
    """Send each message that arrives on stdin, and write its result to stdout."""
    sender = _Sender(allow_local=allow_local)
    logs.configure("critical", "text")
    logging.disable()  # Apprise would log parts of the secret URLs.
    apprise.Apprise("json://localhost")  # This loads Apprise's plugins, which takes most of the time.
    threading.stack_size(THREAD_STACK_BYTES)
    children.limit_own_growth(SPARE_MEMORY_BYTES)
    os.write(1, b'""\n')
    for line in sys.stdin:
        os.write(1, json.dumps(sender.deliver(*json.loads(line))).encode() + b"\n")


if __name__ == "__main__":
    _serve(allow_local=ALLOW_LOCAL in sys.argv)
