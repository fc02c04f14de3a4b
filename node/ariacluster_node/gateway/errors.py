"""Say what has failed in a request: name lookup, connection, proxy, TLS or status."""

import os
import ssl

import aiohttp

from ariacluster.domain.task import FailureKind
from ariacluster.messages import message
from ariacluster_node.gateway.proxies import Proxy
from ariacluster_node.gateway.proxy_handshakes import TunnelRefused
from ariacluster_node.state import retry

GIVE_UP = 599
"""A status after which aria2 doesn't ask the address again."""

TRY_AGAIN = 0
"""In place of a status: close aria2's connection. It then asks again at once, up to `max-tries` times."""

_BUSY = FailureKind.THROTTLED

_BY_STATUS = {
    401: (retry.LOGIN_FAILED, FailureKind.LINK, "failure.login"),
    403: (retry.BAD_RESPONSE, FailureKind.LINK, "failure.refused_link"),
    404: (retry.NOT_FOUND, FailureKind.LINK, "failure.not_found"),
    410: (retry.BAD_RESPONSE, FailureKind.LINK, "failure.deleted"),
    416: (retry.CANNOT_RESUME, FailureKind.ORIGIN, "failure.no_resume"),
    429: (retry.BAD_RESPONSE, _BUSY, "failure.throttled"),
    502: (retry.OVERLOADED, _BUSY, "failure.gateway"),
    503: (retry.OVERLOADED, _BUSY, "failure.overloaded"),
    504: (retry.OVERLOADED, _BUSY, "failure.gateway"),
} | dict.fromkeys((521, 522, 523, 524), (retry.BAD_RESPONSE, _BUSY, "failure.gateway"))
"""The codes are those that aria2 has for these statuses, because its clients know them."""

_BY_HUB_CODE = {
    "GatedRepo": "failure.hub_gated",
    "RepoNotFound": "failure.hub_repository",
    "RevisionNotFound": "failure.hub_revision",
    "EntryNotFound": "failure.hub_path",
}
"""By the header `X-Error-Code` of Hugging Face."""

_SERVER_IS_DOWN = frozenset({502, 503, 504, 3, 4, 5, 6})
"""Replies of a proxy that can't reach the server: HTTP statuses, and those of RFC 1928, section 6."""

_CLOSED = (ConnectionResetError, ConnectionAbortedError, BrokenPipeError, ssl.SSLEOFError, ssl.SSLZeroReturnError)

_SERVER_FAULT = "TLSV1_ALERT_INTERNAL_ERROR"
"""The one TLS alert that is unrelated to the client (RFC 8446, section 6.2). Overloaded servers send it."""

LIBRARY_ERRORS = (aiohttp.ClientError, OSError, ValueError, EOFError)
"""The errors that a link, a server or a proxy can cause in the libraries."""


class GatewayError(Exception):
    """A request has failed. `code`: see `retry.CAUSES`. `message`: for users. `status`: what aria2 gets. `retry_after`: ms
    that the server asks to wait. `is_redirected`: it happened after a redirect."""

    def __init__(
        self, code: int, message: str, *, kind: FailureKind | None = None, status: int = GIVE_UP, retry_after: int = 0
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.kind = kind or retry.CAUSES[code].kind
        self.status = status
        self.retry_after = retry_after
        self.is_redirected = False


class Redirected(GatewayError):
    """The link leads to `url`, for which aria2 needs no gateway: FTP, SFTP or a magnet link."""

    def __init__(self, url: str) -> None:
        super().__init__(retry.REDIRECT_LOOP, message("failure.bad_redirect", scheme=url.partition(":")[0]))
        self.url = url


class UnconfirmedMirror(GatewayError):
    """A mirror may have another version than the partial file, and no other mirror can tell. It can deliver the whole file."""

    def __init__(self, host: str) -> None:
        super().__init__(retry.CANNOT_RESUME, message("failure.unconfirmed_mirror", host=host))


def status_error(status: int, host: str, retry_after: int, hub_code: str = "") -> GatewayError:
    """Return the error for a status that is neither a success nor a redirect. `retry_after` in ms."""
    # Some sites answer 403 when their rate limit is used up, and 202 while they prepare a file.
    meaning = 429 if status in (202, 403) and retry_after else status
    code, kind, reason = _BY_STATUS.get(meaning, (retry.BAD_RESPONSE, FailureKind.ORIGIN, "failure.rejected"))
    text = message("failure.status", error=_BY_HUB_CODE.get(hub_code, reason), host=host, status=str(status))
    return GatewayError(code, text, kind=kind, status=status if status >= 400 else GIVE_UP, retry_after=retry_after)


def proxy_error(proxy: Proxy, code: int, reason: str) -> GatewayError:
    """Return an error that names the proxy and where it is set. `reason` is a message."""
    return GatewayError(code, message("failure.proxy", proxy=_name_of(proxy), reason=reason, source=proxy.source))


def unreachable_error(error: BaseException, host: str, proxy: Proxy | None) -> GatewayError:
    """Return the error for a failed TCP connection: to the proxy, or else to the server."""
    code = retry.NO_CONNECTION
    return proxy_error(proxy, code, _detail(error)) if proxy else host_error(code, host, error)


def tunnel_error(error: BaseException, host: str, proxy: Proxy) -> GatewayError:
    """Return the error for a proxy that has accepted the TCP connection, but has opened no tunnel."""
    if isinstance(error, TunnelRefused):
        code = retry.NO_CONNECTION if error.reply in _SERVER_IS_DOWN else retry.UNKNOWN_ERROR
        reason = "proxy.no_server" if error.reply in _SERVER_IS_DOWN else "proxy.refused"
        return proxy_error(proxy, code, message(reason, host=host, reply=str(error.reply)))
    failure = translate(error, host, proxy)
    if not isinstance(error, TimeoutError):  # a silent proxy may be waiting for the server
        failure.message = proxy_error(proxy, failure.code, _detail(error)).message
    return failure


def translate(error: BaseException, host: str, proxy: Proxy | None = None) -> GatewayError:
    """Return one of `LIBRARY_ERRORS` as a `GatewayError`. `host`: the server of the request, as users know it.

    With a `proxy`, either may be at fault, so both are named.
    The texts of the libraries are not used, because they may contain the secrets of a link.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        code, status = retry.UNTRUSTED_CERTIFICATE, GIVE_UP
    elif isinstance(error, _CLOSED) or getattr(error, "reason", "") == _SERVER_FAULT:
        code, status = retry.UNKNOWN_ERROR, TRY_AGAIN
    elif isinstance(error, ssl.SSLError):
        code, status = retry.TLS_MISMATCH, GIVE_UP
    elif isinstance(error, aiohttp.ClientResponseError | ValueError):
        code, status = retry.BAD_RESPONSE, GIVE_UP
    else:
        code, status = retry.TIMEOUT if isinstance(error, TimeoutError) else retry.UNKNOWN_ERROR, TRY_AGAIN
    failure = host_error(code, host, error, status=status)
    if proxy:
        failure.message = message(
            "failure.via_proxy", error=failure.message, proxy=_name_of(proxy), source=proxy.source
        )
    return failure


def host_error(code: int, host: str, cause: BaseException, *, status: int = GIVE_UP) -> GatewayError:
    """Return the usual error of a code, with the server's name and the system's reason."""
    text = message("failure.at_host", error=retry.CAUSES[code].message, host=host, detail=_detail(cause))
    return GatewayError(code, text, status=status)


def _name_of(proxy: Proxy) -> str:
    return f"{proxy.host}:{proxy.port}"


def _detail(error: BaseException) -> str:
    """Return the reason in the words of the system or of OpenSSL; else a message."""
    if isinstance(error, ssl.SSLError):
        words = getattr(error, "verify_message", "") or getattr(error, "reason", "") or "TLS"
        return words.replace("_", " ").lower() if words.isupper() else words
    if isinstance(error, TimeoutError):
        return "detail.timeout"
    if isinstance(error, aiohttp.ClientResponseError | ValueError):
        return "detail.malformed"
    number = getattr(error, "errno", None) or getattr(error.__cause__, "errno", None)
    return os.strerror(number) if number else "detail.closed"
