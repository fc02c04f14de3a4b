"""Keep the cookies that servers set during a download. Section numbers refer to RFC 6265.

The jars of aiohttp and of the standard library can't replace this one. They change or drop cookies that browsers return, such
as those of a NAS with `Domain=nas`, and take quadratic time for paths.
"""

import math
import re
from collections.abc import Iterable
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz
from typing import NamedTuple

from yarl import URL

from ariacluster.credential_detection import LOGIN_OPTIONS, ROUTE_OPTIONS
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.allowed_networks import ip_of
from ariacluster_node.gateway.auth.interface import Login

MAX_COOKIES = 300
"""The most cookies that a download keeps, because each request looks at all of them. Browsers keep fewer than 200 for a
site."""

MAX_COOKIE_CHARS = 8192
"""The longest Set-Cookie header that is accepted: twice the limit of browsers."""

MAX_GROUPS = 16
"""The most groups whose cookies are kept. A group whose cookies were dropped logs in again."""

_SESSION_OPTIONS = LOGIN_OPTIONS | ROUTE_OPTIONS | {"header"}


class _Cookie(NamedTuple):
    """The value of a stored cookie, and the conditions for sending it."""

    value: str
    is_host_only: bool
    is_secure: bool
    expires: float
    """The time of expiry in seconds since the epoch; infinite for a session cookie."""


class Cookies:
    """A cookie jar, which is false while it is empty. Its methods take the time `now` in seconds since the epoch."""

    def __init__(self) -> None:
        self._cookies: dict[tuple[str, str, str], _Cookie] = {}
        """The cookies by name, domain and path."""
        self._of_logins: dict[tuple[str, int], Cookies] = {}
        """The jar of each remembered login, by its server and the time when it was saved."""

    def __bool__(self) -> bool:
        return bool(self._cookies)

    def of_login(self, login: Login) -> Cookies:
        """Return the separate jar for the requests that have this remembered login.

        A session cookie is as good as the login, and a common jar would send it to every port and scheme of the host. It would
        also let a proxy plant a session of its own, which the login would then open.
        """
        return self._of_logins.setdefault((login.server, login.saved_at), Cookies())

    def store(self, url: URL, fields: Iterable[str], now: float) -> None:
        """Keep the cookies in the Set-Cookie `fields` of the response from `url` (sections 5.2 and 5.3)."""
        for field in fields:
            if len(field) > MAX_COOKIE_CHARS:
                continue
            # Invalid bytes are replaced, because aiohttp can send only UTF-8.
            (name, value), *others = map(_split_pair, field.encode(errors="replace").decode().split(";"))
            attributes = {key.lower(): text.strip('"') for key, text in others}
            host, domain = url.raw_host or "", attributes.get("domain", "").removeprefix(".").lower()
            if not (path := attributes.get("path", "")).startswith("/"):
                path = url.raw_path.rpartition("/")[0] or "/"
            key = name, domain or host, path
            has_room = key in self._cookies or len(self._cookies) < MAX_COOKIES
            may_set_domain = domain in ("", host) or ("." in domain and _is_subdomain(host, domain))
            if name and has_room and may_set_domain:
                self._cookies[key] = _Cookie(value, not domain, "secure" in attributes, _expiry(attributes, now))

    def pairs_for(self, url: URL, now: float) -> list[str]:
        """Return `NAME=VALUE` of each cookie for a request, those with longer paths first (section 5.4)."""
        host, wanted = url.raw_host or "", f"{url.raw_path}/"
        return [
            f"{name}={cookie.value}"
            for (name, domain, path), cookie in sorted(self._cookies.items(), key=lambda item: -len(item[0][2]))
            if host == domain or (not cookie.is_host_only and _is_subdomain(host, domain))
            if wanted.startswith(f"{path.removesuffix('/')}/")
            if now < cookie.expires and (url.scheme == "https" or not cookie.is_secure)
        ]


class GroupCookies:
    """The cookies that the listing of a folder and the downloads of its files share, so that they log in only once.

    They are kept by the group's links, secrets and proxy options. So only a request that could log in by itself gets them.
    """

    def __init__(self) -> None:
        self._by_request: dict[str, Cookies] = {}

    def of(self, group: TaskSpec) -> Cookies:
        """Return the cookie jar of a group, which may be new. The secrets in `group` must be decrypted."""
        return self._keep(group, self._by_request.get(_key_of(group)))

    def renew(self, group: TaskSpec) -> Cookies:
        """Give a group an empty cookie jar and return it.

        The cookies of an earlier listing may be those of an expired login.
        """
        return self._keep(group, None)

    def _keep(self, group: TaskSpec, known: Cookies | None) -> Cookies:
        key = _key_of(group)
        self._by_request.pop(key, None)
        self._by_request[key] = cookies = Cookies() if known is None else known
        if len(self._by_request) > MAX_GROUPS:
            del self._by_request[next(iter(self._by_request))]
        return cookies


def _key_of(group: TaskSpec) -> str:
    options = sorted((name, value) for name, value in group.options.items() if name in _SESSION_OPTIONS)
    return repr((group.urls, group.headers, options, group.may_use_logins))


def _split_pair(text: str) -> tuple[str, str]:
    name, _, value = text.partition("=")
    return name.strip(), value.strip()


def _is_subdomain(host: str, domain: str) -> bool:
    return host.endswith(f".{domain}") and not ip_of(host)


def _expiry(attributes: dict[str, str], now: float) -> float:
    """Return when a cookie expires. Attributes that make no sense are ignored."""
    if re.fullmatch(r"-?[0-9]{1,18}", seconds := attributes.get("max-age", "")):
        return now + int(seconds)
    with suppress(ValueError, OverflowError, IndexError):
        if date := parsedate_tz(attributes.get("expires", "")[:64]):
            return mktime_tz(date)
    return math.inf
