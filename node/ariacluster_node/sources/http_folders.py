"""Resolve, compare and build the links between the folders of a web server, for index pages and WebDAV."""

import re
import unicodedata
from collections.abc import Sequence
from urllib.parse import quote, unquote

from ariacluster.credential_detection import is_trusted
from ariacluster.domain.url_parser import split
from ariacluster_node.gateway.origin_session import name_of_server
from ariacluster_node.sources.walk import Walk

_UNSAFE = re.compile(r"[^!-~]+|[\"<>\\^`{|}]|%(?![0-9A-Fa-f]{2})")

_SESSION = re.compile(r";\w{0,9}sess(?:ion)?_?id=[^/;]*+", re.IGNORECASE)
"""Matches the session id that Java servers append to a path, as in `;jsessionid=…`. Any other semicolon may be part of a
name."""


def resolve_path(base: str, path: str) -> str:
    """Return the absolute path of a link on a page with the path `base` (RFC 3986, section 5.2)."""
    if not path:
        return base or "/"
    if not path.startswith("/"):
        path = f"{base.rpartition('/')[0]}/{path}"
    if "/." not in path:
        return path
    kept: list[str] = []
    for segment in path.split("/")[1:]:
        if segment == "..":
            del kept[-1:]
        elif segment != ".":
            kept.append(segment)
    if path.endswith(("/.", "/..")):
        kept.append("")
    return "/" + "/".join(kept)


def without_session(path: str) -> str:
    """Return a path without the session id that a Java server has appended to it."""
    return _SESSION.sub("", path)


def names_in(path: str) -> list[str]:
    """Return the decoded names in the path of a link."""
    return [decode(segment) for segment in without_session(path).split("/") if segment]


def decode(text: str) -> str:
    """Decode the percent-encoding of a name. Bytes that are not UTF-8 are kept as surrogates."""
    try:
        # Python's `http.server` sends bytes that are not UTF-8 as encoded surrogates.
        return unquote(text, errors="surrogatepass")
    except UnicodeDecodeError:
        return unquote(text, errors="surrogateescape")


def names_below(folder: Sequence[str], names: list[str], *, exactly: bool = False) -> list[str] | None:
    """Return the rest of the path `names` below `folder`: empty for the folder itself, and None if the path is outside.

    Case and Unicode form are ignored unless `exactly` is set, because servers on Windows and macOS accept a folder in any
    spelling, but link to it in their own.
    """
    start = names[: len(folder)]
    is_inside = start == folder or (not exactly and list(map(_fold, start)) == list(map(_fold, folder)))
    return names[len(folder) :] if is_inside else None


def _fold(name: str) -> str:
    return unicodedata.normalize("NFC", name).casefold()


def origin_of(walk: Walk, url: str) -> str:
    """Return `scheme://host:port` of `url`, with the login from the group's link if that login is meant for this server."""
    login = split(walk.link).login if is_trusted(url, [walk.link]) else None
    user_info = f"{login}@" if login else ""
    return f"{split(url).scheme}://{user_info}{name_of_server(url)}"


def link_to(origin: str, path: str, query: str = "") -> str:
    """Join the parts of a link as the server has written them.

    Only what can't be sent is encoded, and bytes need not be UTF-8.
    """
    target = f"{path}?{query}" if query else path
    return origin + _UNSAFE.sub(lambda found: quote(found[0], safe="", errors="surrogateescape"), target)
