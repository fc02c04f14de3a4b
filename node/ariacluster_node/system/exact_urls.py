"""Parse and join URLs without normalizing them: any change that is not needed would break a link's signature."""

import re
from urllib.parse import quote

from yarl import URL

MAX_SERVER_CHARS = 260
"""The length of the longest host name (RFC 1035, section 2.3.4) with a port."""

_RELATIVE_PATH = re.compile(r"(?![A-Za-z][A-Za-z0-9+.-]*+:)[^/?#]")
"""Matches a relative path, such as `a/b.iso`. As in browsers, a colon belongs to the path if the text before it can't be a
scheme."""

_START = re.compile(r"(?:[A-Za-z]+:)?//[^/?#]*")

_UNSAFE = re.compile(r"[^!-~]+|[\"<>]|%(?![0-9A-Fa-f]{2})")


def resolve(base: str, reference: str) -> str:
    """Return the URL that a reference means at `base` (RFC 3986, section 5.2). Raises `ValueError`."""
    start = parse(base)
    # A relative path is joined by hand, because yarl would decode the percent-encoding in the folders of `base`.
    if _RELATIVE_PATH.match(reference):
        reference = f"//{start.raw_authority}{start.raw_path.rpartition('/')[0]}/{reference}"
    target = start.join(parse(reference))
    # The second join removes `.` and `..` from the path, which yarl does only for a relative reference.
    return str(target.join(target.relative()))


def parse(link: str) -> URL:
    """Parse a link, and encode only what can't be sent. Raises `ValueError`."""
    start, rest = cut(link)
    scheme, slashes, authority = start.partition("//")
    login, at, server = authority.rpartition("@")
    if len(server) > MAX_SERVER_CHARS:
        raise ValueError
    server = server.lower() if server.isascii() else URL(f"//{server}").raw_authority
    return URL(f"{scheme.lower()}{slashes}{login}{at}{server}{escape(rest)}", encoded=True)


def cut(link: str) -> tuple[str, str]:
    """Split a link into its scheme with the authority, and the rest. A relative reference has only the rest."""
    end = found.end() if (found := _START.match(link)) else 0
    return link[:end], link[end:]


def escape(text: str) -> str:
    """Percent-encode the characters that a request's target must not have."""
    return _UNSAFE.sub(lambda found: quote(found[0], errors="surrogateescape"), text)
