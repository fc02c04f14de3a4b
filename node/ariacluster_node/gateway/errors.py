"""Say what has failed in a request: name lookup, connection, proxy, TLS or status."""

import ssl
from typing import NamedTuple

import aiohttp

from ariacluster.domain import error_codes
from ariacluster.domain.task import FailureKind
from ariacluster.host import sockets
from ariacluster.messages import message
from ariacluster_node.gateway.proxies import Proxy
from ariacluster_node.gateway.proxy_handshakes import TunnelRefused

GIVE_UP = 599
"""A made-up HTTP status for aria2, after which aria2 doesn't request that address again."""

TRY_AGAIN = 0
"""A value in place of an HTTP status, which makes the gateway close aria2's connection without a response. aria2 then repeats
the request at once, up to `max-tries` times."""

_BUSY = FailureKind.THROTTLED


class _Meaning(NamedTuple):
    """The failure that an HTTP status stands for."""

    code: int
    kind: FailureKind
    reason: str
    """The code of the message for users."""


_GATEWAY_FAILED = _Meaning(error_codes.BAD_RESPONSE, _BUSY, "failure.gateway")

_BY_STATUS = {
    401: _Meaning(error_codes.LOGIN_FAILED, FailureKind.LINK, "failure.login"),
    403: _Meaning(error_codes.BAD_RESPONSE, FailureKind.LINK, "failure.refused_link"),
    404: _Meaning(error_codes.NOT_FOUND, FailureKind.LINK, "failure.not_found"),
    410: _Meaning(error_codes.BAD_RESPONSE, FailureKind.LINK, "failure.deleted"),
    416: _Meaning(error_codes.CANNOT_RESUME, FailureKind.ORIGIN, "failure.no_resume"),
    429: _Meaning(error_codes.BAD_RESPONSE, _BUSY, "failure.throttled"),
    502: _Meaning(error_codes.OVERLOADED, _BUSY, "failure.gateway"),
    503: _Meaning(error_codes.OVERLOADED, _BUSY, "failure.overloaded"),
    504: _Meaning(error_codes.OVERLOADED, _BUSY, "failure.gateway"),
    511: _Meaning(error_codes.INTERCEPTED, FailureKind.UNREACHABLE, "failure.portal"),
} | dict.fromkeys((521, 522, 523, 524), _GATEWAY_FAILED)
"""The failure for each HTTP status. The error codes are those that aria2 uses, because aria2's clients know them."""

_OTHER_STATUS = _Meaning(error_codes.BAD_RESPONSE, FailureKind.ORIGIN, "failure.rejected")

_BY_HUB_CODE = {
    "GatedRepo": "failure.hub_gated",
    "RepoNotFound": "failure.hub_repository",
    "RevisionNotFound": "failure.hub_revision",
    "EntryNotFound": "failure.hub_path",
}
"""The message for each value of Hugging Face's header `X-Error-Code`."""

_SERVER_IS_DOWN = frozenset({502, 503, 504, 3, 4, 5, 6})
"""Replies of a proxy that can't reach the server: HTTP statuses, and those of RFC 1928, section 6."""

_CLOSED = (ConnectionResetError, ConnectionAbortedError, BrokenPipeError, ssl.SSLEOFError, ssl.SSLZeroReturnError)

_SERVER_FAULT = "TLSV1_ALERT_INTERNAL_ERROR"
"""The one TLS alert that is unrelated to the client (RFC 8446, section 6.2). Overloaded servers send it."""

_WRONG_DATE = (9, 10)
"""OpenSSL's codes for a certificate that is not yet valid, and for one that has expired."""

LIBRARY_ERRORS = (aiohttp.ClientError, OSError, ValueError, EOFError)
"""The errors that a link, a server or a proxy can cause in the libraries."""


class GatewayError(Exception):
    """A failed request to a server or a proxy."""

    def __init__(
        self, code: int, message: str, *, kind: FailureKind | None = None, status: int = GIVE_UP, retry_after: int = 0
    ) -> None:
        super().__init__(message)
        self.code = code
        """The error code, which is a key of `error_codes.MEANINGS`."""
        self.message = message
        """The message for users."""
        self.kind = kind or error_codes.MEANINGS[code].kind
        self.status = status
        """The HTTP status that aria2 gets: the server's own, `GIVE_UP` or `TRY_AGAIN`."""
        self.retry_after = retry_after
        """The time that the server asks to wait before the next request, in ms; 0 if it doesn't."""
        self.body = b""
        """For an announce: the start of the response, in which a tracker may give its reason."""
        self.is_redirected = False
        """Whether the request failed at the target of a redirect, and not at the link itself."""
        self.is_logged_in = False
        """Whether the failed request had a remembered login."""


class Redirected(GatewayError):
    """A link has redirected to `url`, which aria2 must download itself, because it is an FTP, SFTP or magnet link."""

    def __init__(self, url: str) -> None:
        super().__init__(error_codes.REDIRECT_LOOP, message("failure.bad_redirect", scheme=url.partition(":")[0]))
        self.url = url
        self.checksum = ""
        """The checksum that the redirects have announced for the file, if any."""


class SuspectPage(GatewayError):
    """The request for `link` has ended at a page that looks like a captive portal's, with this status, host, path and title."""

    def __init__(self, link: str, status: int, host: str, path: str, title: str) -> None:
        reason = message("failure.foreign_page", host=host, text=title, error="failure.portal")
        super().__init__(error_codes.INTERCEPTED, reason)
        self.link, self.page_status, self.host, self.path, self.title = link, status, host, path, title


class UnconfirmedMirror(GatewayError):
    """A new mirror can't continue the partial file, because no known mirror confirms that it has the same version.

    The new mirror works, so it can deliver the whole file if the download starts over.
    """

    def __init__(self, host: str) -> None:
        super().__init__(error_codes.CANNOT_RESUME, message("failure.unconfirmed_mirror", host=host))


def status_error(status: int, host: str, retry_after: int, hub_code: str = "") -> GatewayError:
    """Return the error for a status that is neither a success nor a redirect. `retry_after` in ms."""
    # Some sites answer 403 when their rate limit is used up, and 202 while they prepare a file.
    meaning = 429 if status in (202, 403) and retry_after else status
    code, kind, reason = _BY_STATUS.get(meaning, _OTHER_STATUS)
    text = message("failure.status", error=_BY_HUB_CODE.get(hub_code, reason), host=host, status=str(status))
    return GatewayError(code, text, kind=kind, status=status if status >= 400 else GIVE_UP, retry_after=retry_after)


def proxy_error(proxy: Proxy, code: int, reason: str) -> GatewayError:
    """Return an error that names the proxy and where it is set. `reason` is a message."""
    return GatewayError(code, message("failure.proxy", proxy=_name_of(proxy), reason=reason, source=proxy.source))


def unreachable_error(error: BaseException, host: str, proxy: Proxy | None) -> GatewayError:
    """Return the error for a failed TCP connection: to the proxy, or else to the server."""
    code = error_codes.NO_CONNECTION
    return proxy_error(proxy, code, _detail(error)) if proxy else host_error(code, host, error)


def tunnel_error(error: BaseException, host: str, proxy: Proxy) -> GatewayError:
    """Return the error for a proxy that has accepted the TCP connection, but has opened no tunnel."""
    if isinstance(error, TunnelRefused):
        code = error_codes.NO_CONNECTION if error.reply in _SERVER_IS_DOWN else error_codes.UNKNOWN_ERROR
        reason = "proxy.no_server" if error.reply in _SERVER_IS_DOWN else "proxy.refused"
        return proxy_error(proxy, code, message(reason, host=host, reply=str(error.reply)))
    failure = translate(error, host, proxy)
    # After a timeout, the proxy is not blamed, because it may only be waiting for the server.
    if not isinstance(error, TimeoutError):
        failure.message = proxy_error(proxy, failure.code, _detail(error)).message
    return failure


def translate(error: BaseException, host: str, proxy: Proxy | None = None) -> GatewayError:
    """Convert an error of the network libraries (`LIBRARY_ERRORS`) to a `GatewayError` that names the server `host`.

    With a `proxy`, either may be at fault, so both are named. The texts of the libraries are not used, because they may contain
    the secrets of a link.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        code, status = error_codes.UNTRUSTED_CERTIFICATE, GIVE_UP
    elif isinstance(error, _CLOSED) or getattr(error, "reason", "") == _SERVER_FAULT:
        code, status = error_codes.UNKNOWN_ERROR, TRY_AGAIN
    elif isinstance(error, ssl.SSLError):
        code, status = error_codes.TLS_MISMATCH, GIVE_UP
    elif isinstance(error, aiohttp.ClientResponseError | ValueError):
        code, status = error_codes.BAD_RESPONSE, GIVE_UP
    elif isinstance(error, TimeoutError):
        code, status = error_codes.TIMEOUT, TRY_AGAIN
    else:
        code, status = error_codes.UNKNOWN_ERROR, TRY_AGAIN
    failure = host_error(code, host, error, status=status)
    if proxy:
        failure.message = message(
            "failure.via_proxy", error=failure.message, proxy=_name_of(proxy), source=proxy.source
        )
    return failure


def host_error(code: int, host: str, cause: BaseException, *, status: int = GIVE_UP) -> GatewayError:
    """Return a `GatewayError` with the standard message of `code`, the server's name, and the system's reason for `cause`."""
    has_wrong_date = getattr(cause, "verify_code", 0) in _WRONG_DATE
    reason = "failure.certificate_date" if has_wrong_date else error_codes.MEANINGS[code].message
    text = message("failure.at_host", error=reason, host=host, detail=_detail(cause))
    return GatewayError(code, text, status=status)


def _name_of(proxy: Proxy) -> str:
    return f"{proxy.host}:{proxy.port}"


def _detail(error: BaseException) -> str:
    """Return the reason for an error in the words of the system or of OpenSSL, or else as the code of a message."""
    if isinstance(error, ssl.SSLError):
        words = getattr(error, "verify_message", "") or getattr(error, "reason", "") or "TLS"
        return words.replace("_", " ").lower() if words.isupper() else words
    if isinstance(error, TimeoutError):
        return "detail.timeout"
    if isinstance(error, aiohttp.ClientResponseError | ValueError):
        return "detail.malformed"
    return sockets.describe(error) or "detail.closed"
