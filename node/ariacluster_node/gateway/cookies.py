"""The cookies of one download (RFC 6265)."""

from collections.abc import Sequence
from email.message import Message
from http.cookiejar import CookieJar, DefaultCookiePolicy
from types import SimpleNamespace
from typing import Any
from urllib.request import Request

MAX_COOKIES = 1000
"""Each request looks at all of them. Browsers keep fewer than 200 for a site."""

_POLICY = DefaultCookiePolicy(strict_domain=True, strict_ns_domain=DefaultCookiePolicy.DomainStrictNonDomain)
"""As in browsers, a cookie without a domain is for its own host only, and none is for all of `co.uk`."""


class Cookies:
    """Uses the standard library's jar, which returns a cookie as it was set. aiohttp's changes values and decodes paths."""

    def __init__(self) -> None:
        self._jar = CookieJar(_POLICY)

    def store(self, url: str, fields: Sequence[str]) -> None:
        """Keep the cookies in the Set-Cookie `fields` of the response from `url`."""
        if fields and len(self._jar) < MAX_COOKIES:
            headers = Message()
            for field in fields:
                headers["Set-Cookie"] = field.encode(errors="replace").decode()  # aiohttp can send only UTF-8
            response: Any = SimpleNamespace(info=lambda: headers)
            self._jar.extract_cookies(response, Request(url))

    def pairs_for(self, url: str) -> list[str]:
        """Return `NAME=VALUE` of each cookie for a request."""
        if not self._jar:
            return []
        self._jar.add_cookie_header(request := Request(url))
        return [pair for pair in request.get_header("Cookie", "").split("; ") if pair]
