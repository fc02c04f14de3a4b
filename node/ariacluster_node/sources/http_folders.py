"""Links between the folders of a web server, as index pages and WebDAV have them."""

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
"""Java servers append the id of a session to a path. Any other semicolon may be part of a name."""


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
    return _SESSION.sub("", path)


def names_in(path: str) -> list[str]:
    """Return the decoded names in the path of a link."""
    return [decode(segment) for segment in without_session(path).split("/") if segment]


def decode(text: str) -> str:
    try:
        return unquote(text, errors="surrogatepass")  # Python's server sends bytes that are not UTF-8 in this way
    except UnicodeDecodeError:
        return unquote(text, errors="surrogateescape")


def names_below(folder: Sequence[str], names: list[str], *, exactly: bool = False) -> list[str] | None:
    """Return the names that lead from a folder to a place; None if that is outside.

    Windows and macOS find a folder in any spelling, and their servers link to it in its own. `exactly` doesn't accept that.
    """
    start = names[: len(folder)]
    is_inside = start == folder or (not exactly and list(map(_fold, start)) == list(map(_fold, folder)))
    return names[len(folder) :] if is_inside else None


def _fold(name: str) -> str:
    return unicodedata.normalize("NFC", name).casefold()


def origin_of(walk: Walk, url: str) -> str:
    """Return the start of links to the server of `url`, with the folder's login if that is for this server."""
    login = split(walk.link).login if is_trusted(url, [walk.link]) else None
    return f"{split(url).scheme}://{f'{login}@' if login else ''}{name_of_server(url)}"


def link_to(origin: str, path: str, query: str = "") -> str:
    """Return a link as the server has written it. Only what can't be sent is encoded, and bytes need not be UTF-8."""
    target = f"{path}?{query}" if query else path
    return origin + _UNSAFE.sub(lambda found: quote(found[0], safe="", errors="surrogateescape"), target)
