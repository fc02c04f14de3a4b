"""Parse URLs in the same way on every node, for any text.

The replicated state stores URLs as text and parses them whenever a task changes. `urllib.parse` raises `ValueError` for
some URLs, and which ones depends on the Python version, so the states of two nodes could differ.

The parts are those of RFC 3986, appendix B. As in browsers, the login ends at the last `@` before the path.
"""

import base64
import binascii
import re
import string
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import NamedTuple

PORTS = {"http": 80, "https": 443, "ftp": 21, "sftp": 22}

SCHEMES = ("http", "https", "ftp", "sftp", "magnet")

MAX_FIELDS = 500
"""The most fields of a query that are parsed. A magnet link has a few dozen."""

_PARTS = re.compile(r"(?:([A-Za-z][A-Za-z0-9+.-]*):)?(?://([^/?#]*))?([^?#]*)(?:\?([^#]*))?(?:#.*)?", re.DOTALL)
_SERVER = re.compile(r"(\[[0-9A-Fa-f:.]+(?:%[A-Za-z0-9._~%-]+)?\]|[^:\[\]]*)(?::0*([0-9]{1,5}))?")
_ESCAPE = re.compile(rb"%([0-9A-Fa-f]{2})")
_LOWER = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)

_TOKEN = re.compile(r"(?<![A-Za-z0-9])(?:[0-9a-f]{8}-[0-9a-f]{4}-|(?=[A-Za-z]*[0-9])(?=[0-9]*[A-Za-z])[A-Za-z0-9]{16})")

_TORRENT_PATH = re.compile(r"/(?:torrents?|rss|announce)(?:\.php)?(?:/|\Z)|/download/[0-9]+/|\.torrent\Z")
"""Matches the paths at which sites offer torrents, and those of trackers."""

_KEY_PATH = re.compile(
    r"/(?:torrents?|(?:torrent)?rss|feeds?|atom|announce)(?:\.php|\.xml)?(?:/|\Z)"
    r"|(?<!/releases)/(?:download|dl)(?:\.php)?/[0-9]+/|/(?:rss)?download\.php/"
    r"|\.(?:torrent|torrent\.gz|rss|atom)\Z",
    re.IGNORECASE | re.ASCII,
)
"""Matches all paths that may have a user's passkey: those of torrents, trackers and feeds."""

_TORRENT_OR_FEED = re.compile(r"\.(?:torrent|torrent\.gz|rss|atom|xml)\Z", re.IGNORECASE | re.ASCII)

_ENCRYPTED_KEY = re.compile(r"~[A-Za-z0-9_-]{43,}")
"""Matches an encrypted passkey, which is far longer than the name in a path such as `/~alice/`."""

_PATH_WORD = re.compile(rf"{_ENCRYPTED_KEY.pattern}|[A-Za-z0-9_-]+")

_KEY_CHARS = 20
"""The length from which a part of a path may be a passkey, although it has no run of letters and digits that shows it."""

_TITLE = re.compile(
    r"""(?:(?:[A-Z][a-z])?[A-Z][a-z]{2,}+){3,}+  # Capitalized words, each perhaps after a short one such as `Of`
    (?:[0-9]++[a-z]{0,3}+){0,2}+  # A year or a resolution
    (?:[_-][a-z]++)?  # A suffix""",
    re.VERBOSE,
)
"""Matches three or more words that are written together, such as `BigBuckBunny1080p`."""

_TORRENT_SCRIPT = re.compile(
    r"\.torrent(?:&|\Z)|[?&](?:torrent_pass|passkey)=|/torrents\.php\?|/torrents?/(?:[^/?]++/)?download[/?]"
)
"""Matches the path and query, in lower case, at which a site's script sends a .torrent file, as in Gazelle and UNIT3D."""

_KEYED_TORRENT = re.compile(r"/torrents?/|/rss/download/|/download\.php/[0-9]+/")
"""Matches the paths, in lower case, that lead to a .torrent file if they have a passkey or an info hash."""

_OTHER_FILE = re.compile(r"\.(?!torrent\Z|php\Z)[A-Za-z0-9]{1,7}\Z")
"""Matches the extension of a file that is no torrent."""

_TITLED_TORRENT = re.compile(r"/(?:rss/download|download\.php)/[0-9]+/[^/]+/", re.IGNORECASE | re.ASCII)
"""Matches the paths that end in the title of a torrent, which may look like a file's name, as `Film.2020.x264` does."""

_WORD = re.compile(r"[A-Za-z0-9_-]+")


_PLAIN = re.compile(r"(https?|s?ftp)://([a-z0-9.-]+)(?=[/?#]|\Z)")
"""Matches the scheme and host of a link that has no port, login or upper case. This is the fast path for most links."""


class Url(NamedTuple):
    """The parts of a URL."""

    scheme: str
    """The scheme in lower case."""
    login: str | None
    """The user and password as written; None if the URL has none."""
    host: str
    """The host in lower case, with an IPv6 address in brackets.

    It is empty if it is missing, or if host or port are invalid.
    """
    port: int
    """The port; without one in the URL, the scheme's default, or 0 if it has none."""
    path: str
    query: str


@lru_cache(maxsize=512)  # The result is cached, because a task's link is parsed a dozen times while it is downloaded.
def split(text: str) -> Url:
    """Split any text into the parts of a URL. This never fails: missing parts are empty."""
    found = _PARTS.fullmatch(text)
    assert found is not None, "the pattern matches any text"
    scheme, authority, path, query = (part or "" for part in found.groups())
    scheme = lower(scheme)
    login, at, server = authority.rpartition("@")
    address = _SERVER.fullmatch(server)
    host, port = (lower(address[1]), int(address[2] or PORTS.get(scheme, 0))) if address else ("", 0)
    if port > 65_535:
        host, port = "", 0
    return Url(scheme, login if at else None, host, port, path, query)


def server_of(link: str) -> str:
    """Return a link's `scheme://host:port`, without the port if it is the usual one; empty if it has no such server."""
    url = split(link)
    if not url.host or url.scheme not in PORTS:
        return ""
    return f"{url.scheme}://{url.host}" if url.port == PORTS[url.scheme] else f"{url.scheme}://{url.host}:{url.port}"


def origin_of(url: str) -> str:
    """Return `host:port` of a link; empty if it has none."""
    if plain := _PLAIN.match(url):
        return f"{plain[2]}:{PORTS[plain[1]]}"
    parts = split(url)
    return f"{parts.host}:{parts.port}" if parts.host and parts.scheme in PORTS else ""


def is_encrypted_scheme(link: str) -> bool:
    """Return whether the link's protocol hides a password from the network."""
    return split(link).scheme in ("https", "sftp")


def has_token(text: str) -> bool:
    """Return whether a part of the text looks like a token or hash, which nobody can guess."""
    return _TOKEN.search(text) is not None


def is_torrent_link(link: str) -> bool:
    """Return whether the link itself shows that it leads to a .torrent file. Any other link may turn out to do so, too."""
    text = lower(decoded(link))
    if "torrent" not in text and "passkey" not in text and "/download" not in text:
        return False  # This is the fast path for long lists.
    url = split(link)
    path, query = lower(decoded(url.path)), lower(decoded(url.query))
    if path.endswith((".torrent", ".torrent.gz")):
        return True
    if _names_other_file(path):
        return False
    has_key = _KEYED_TORRENT.search(path) and any(map(_is_key, _PATH_WORD.finditer(url.path)))
    return bool(has_key or _TORRENT_SCRIPT.search(f"{path}?{query}"))


def is_torrent_request(links: Iterable[str], name: str | None) -> bool:
    """Return whether one of a download's links, or the `name` that the user has given its file, shows a .torrent file."""
    return lower(name or "").endswith(".torrent") or any(map(is_torrent_link, links))


def map_path_keys(link: str, change: Callable[[str], str]) -> str:
    """Return a link that seems to lead to a torrent, tracker or feed with `change` applied to each passkey in its path.

    Encrypted passkeys count, too. Encrypting one never changes whether a link is of this kind.
    """
    if not _KEY_PATH.search(link.partition("?")[0].partition("#")[0]):
        return link  # This is the fast path for long lists.
    found = _PARTS.fullmatch(link)
    if not (found and found[2] and _KEY_PATH.search(path := found[3])):
        return link
    if _names_other_file(path) and not _TORRENT_OR_FEED.search(path):
        return link
    path = _PATH_WORD.sub(lambda word: change(word[0]) if _is_key(word) else word[0], path)
    return link[: found.start(3)] + path + link[found.end(3) :]


def _names_other_file(path: str) -> bool:
    return bool(_OTHER_FILE.search(path)) and not _TITLED_TORRENT.search(path)


def _is_key(word: re.Match[str]) -> bool:
    """Return whether a word of a path looks random."""
    text, path = word[0], word.string
    if _TITLE.fullmatch(text):
        return False
    if has_token(text) or is_encrypted_key(text):
        return True
    if len(text) < _KEY_CHARS or text.isdecimal():
        return False
    is_folder = path.endswith("/", 0, word.start()) and path.startswith("/", word.end())
    return text.isalnum() or (is_folder and text not in (text.lower(), text.upper()))


def is_encrypted_key(text: str) -> bool:
    """Return whether a passkey that `map_path_keys` has found is encrypted."""
    return _ENCRYPTED_KEY.fullmatch(text) is not None


def hide_keys_for_name(link: str) -> str:
    """Return the link with `***` for the passkeys that the name of its task must not show.

    The history stores that name, so a link that version 0.1.0 has stored must keep its name, whatever `map_path_keys` finds.
    """
    if "~" in link:
        link = map_path_keys(link, lambda key: "***" if is_encrypted_key(key) else key)
    if not ("torrent" in link or "/rss" in link or "/announce" in link or "/download/" in link):
        return link  # This is the fast path for long lists.
    found = _PARTS.fullmatch(link)
    if not (found and found[2] and _TORRENT_PATH.search(found[3])) or _OTHER_FILE.search(found[3]):
        return link
    path = _WORD.sub(lambda word: "***" if has_token(word[0]) else word[0], found[3])
    return link[: found.start(3)] + path + link[found.end(3) :]


def lower(text: str) -> str:
    """Convert only A to Z to lower case: for other letters, `str.lower` depends on the Unicode version."""
    return text.lower() if text.isascii() else text.translate(_LOWER)


def decoded(text: str) -> str:
    """Decode `%XX` as UTF-8; invalid sequences become U+FFFD."""
    if "%" not in text:
        return text
    data = _ESCAPE.sub(lambda found: bytes([int(found[1], 16)]), text.encode(errors="surrogatepass"))
    return data.decode(errors="replace")


def fields(query: str, name: str) -> list[str]:
    """Return the decoded, non-empty values of a query field; nothing if the query has more than `MAX_FIELDS` fields."""
    if query.count("&") >= MAX_FIELDS:
        return []
    pairs = (field.replace("+", " ").partition("=") for field in query.split("&"))
    return [decoded(value) for key, _, value in pairs if value and decoded(key) == name]


def info_hash_of(magnet: str) -> str:
    """Return the info hash of a magnet link in 40 hex digits, or empty."""
    for topic in fields(split(magnet).query, "xt"):
        name = topic[9:] if lower(topic[:9]) == "urn:btih:" else ""
        if re.fullmatch("[0-9A-Fa-f]{40}", name):
            return name.lower()
        if re.fullmatch("[A-Za-z2-7]{32}", name):
            try:
                return base64.b32decode(name.upper()).hex()
            except binascii.Error:
                continue
    return ""
