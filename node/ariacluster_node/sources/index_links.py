"""Decide where a link on an index page leads.

Each link has a place: the names in its path, followed by those in a field of its query, as in `index.php?dir=a/b`. A link is
an entry if its place is in the folder of the group.
"""

import hashlib
import re
from typing import NamedTuple

from ariacluster.credential_detection import redact_url
from ariacluster.domain.file_names import DEFAULT_NAME
from ariacluster.domain.file_types import SCRIPTS, extension_of, is_binary
from ariacluster.domain.url_parser import Url, split
from ariacluster_node.gateway.session import name_of_server
from ariacluster_node.sources.folder_tree import Child
from ariacluster_node.sources.http_folders import decode, link_to, names_below, names_in, resolve_path

PAGING = re.compile(r"(?<=[?&])(?:(?:page|p|pg|offset|start|limit)=\d++|(?:cursor|marker)=[^&]*+)(?:&|$)")
"""A field of a query that selects a part of a listing."""

MAX_FIELDS = 50

_FOLDER_FIELDS = ("dir", "directory", "folder", "path", "subdir", "cd", "d", "p")
"""Scripts get the path of a folder in such a field. Some use it for files, too."""

_FILE_FIELDS = ("file", "filename", "download", "dl", "get", "f")

_ID_FIELD = re.compile(r"(?:f|file_?|doc_?)?id")
"""Selects a file by something else than its name."""

_VIEW_FIELD = re.compile(
    r"[bcdfmnopsv]|(?:sort|order)\w*|by|dir|direction|asc|desc|layout|view|mode|style|theme|lang|language|raw|k|key|token"
    r"|search|q|filter|hidden|zip|tar|archive|download|dl|info|hash|checksum|preview|doc|qrcode|upload|login|_"
)
"""Shows the same files in another order or form, or is a key for them."""

_ACTION = re.compile(
    r"(?:^|[&;=])(?:del|delete|remove|rm|rename|move|copy|edit|chmod|logout)(?:[&;=]|$)", re.IGNORECASE
)
"""File managers have such links beside each file. A request could change something."""

_DOWNLOAD = re.compile(r"(?:^|[&;=])(?:download|dl|raw)(?:[&;=]|$)", re.IGNORECASE)

_PLAIN = re.compile(r"(?!index\.)(\w(?:[\w.+~-]|%[0-9A-Fa-f]{2})*+)(/?)", re.ASCII)
"""Fast path: most links are only the name of a child."""

_SWITCHES = ("", "0", "1", "true", "false", "yes", "no")
"""`download=1` names no file."""

_WORSE = 100_000
"""More than the length of any link."""


class Found(NamedTuple):
    """A file or folder. `rank` and `from_top`: see `Folder.add`."""

    child: Child
    rank: int
    from_top: bool


class FurtherPage(NamedTuple):
    url: str


class Elsewhere(NamedTuple):
    """A file that is not in the folder of the group."""

    name: str


class Place(NamedTuple):
    """Where a link leads on its server."""

    names: list[str]
    is_folder: bool | None
    """None if the link doesn't tell."""
    is_opaque: bool = False
    """The query selects something in the folder `names` that has no name, as in `get.php?id=5`."""


def place_of(path: str, query: str, *, is_page: bool = False) -> Place:
    """Return the place of a link with an absolute path. `is_page`: the path is known to be that of an index page."""
    names = names_in(path)
    has_slash = path.endswith("/")
    last = "" if has_slash or not names else names[-1]
    is_script = extension_of(last) in SCRIPTS
    if not query and not is_page:
        return Place(names, has_slash)
    fields = _fields(query)
    folder = names[:-1] if is_script or last == DEFAULT_NAME else names
    # In `a.bin?download=a.bin` and `a.bin?d=key`, the path names the file.
    if is_page or is_script or not extension_of(last):
        inner = next((fields[name] for name in _FOLDER_FIELDS if _is_path(name, fields)), None)
        file = next((fields[name] for name in _FILE_FIELDS if fields.get(name, "") not in _SWITCHES), None)
        if file is not None and not (has_slash and file in ("zip", "tar", "tar_gz")):
            script_folder = names[:-1] if last and not is_page else folder
            return Place(script_folder + _names_in_field(file if "/" in file else f"{inner or ''}/{file}"), False)
        if inner is not None:
            is_opaque = any(map(_ID_FIELD.fullmatch, fields))
            return Place(folder + _names_in_field(inner), None, is_opaque)
    if is_page or is_script:
        is_opaque = any(value and not _VIEW_FIELD.fullmatch(name) for name, value in fields.items())
        return (
            Place(folder, True, is_opaque) if is_page or is_opaque or last.startswith("index.") else Place(names, False)
        )
    if not extension_of(last) and any(map(_ID_FIELD.fullmatch, fields)):
        return Place(names[:-1] if last else names, True, is_opaque=True)
    return Place(names, has_slash)


def _fields(query: str) -> dict[str, str]:
    pairs = (field.partition("=") for field in re.split("[&;]", PAGING.sub("", f"?{query}")[1:], maxsplit=MAX_FIELDS))
    return {name.lower(): decode(value.replace("+", " ")) for name, _, value in pairs}


def _is_path(name: str, fields: dict[str, str]) -> bool:
    """`dir=asc` and the `D=A` of old Apache versions sort."""
    if name not in fields or fields[name].lower() in ("asc", "desc"):
        return False
    return name != "d" or fields[name] not in ("A", "D")


def _names_in_field(value: str) -> list[str]:
    return [name for name in resolve_path("/", value).split("/") if name]


def place_of_page(url: str) -> list[str]:
    link = split(url)
    return place_of(link.path or "/", link.query, is_page=True).names


class PageLinks:
    """The links on the page `url`, which lists the folder at the place `folder`.

    `top`: the place of the group's folder; None if that is on another server. `origin`: see `origin_of`.
    `is_generated`: the web server has made the page, so `index.php` is a file, and not the script behind the page.
    """

    def __init__(self, url: str, origin: str, folder: list[str], top: list[str] | None, *, is_generated: bool) -> None:
        self._page = self._base = split(url)
        self._server = self._base_server = name_of_server(url)
        self._origin = origin
        self._folder = folder
        self._top = top
        self._is_generated = is_generated
        is_plain = self._page.path.endswith("/") and names_in(self._page.path) == folder
        self._plain_start = link_to(origin, self._page.path) if is_plain else ""
        """The address to which a `_PLAIN` link is appended; empty if such links need all checks on this page."""

    def set_base(self, href: str) -> None:
        """Apply `<base href>`."""
        link = split(href)
        self._base = self._absolute(link)
        self._base_server = self.server_of(href)
        self._plain_start = ""

    def server_of(self, href: str) -> str:
        """Return the server that a link leads to; empty for links such as `mailto:`."""
        link = split(href)
        if not link.host:
            return "" if link.scheme else self._base_server
        return name_of_server(href if link.scheme else f"{self._page.scheme}:{href}")

    def _absolute(self, link: Url) -> Url:
        path = resolve_path("/" if link.host else self._base.path, link.path)
        return link._replace(path=path)

    def url_of(self, href: str) -> str:
        """Return the address of a link to this server."""
        link = self._absolute(split(href))
        return link_to(self._origin, link.path, link.query)

    def is_other_folder(self, href: str) -> bool:
        link = self._absolute(split(href))
        return link.path.endswith("/") and not link.query and names_below(self._folder, names_in(link.path)) is None

    def target_of(self, href: str, size: int | None) -> Found | FurtherPage | Elsewhere | None:
        """Return what a link leads to. None if it only sorts, or helps to navigate."""
        if self._plain_start and (plain := _PLAIN.fullmatch(href)):
            child = Child(decode(plain[1]), self._plain_start + href, bool(plain[2]), size)
            return Found(child, _WORSE + (size is None), from_top=False)
        if not href or href.startswith("#") or not (server := self.server_of(href)):
            return None
        link = self._absolute(split(href))
        if _ACTION.search(link.query):
            return None
        is_page = link.path.rstrip("/") == self._page.path.rstrip("/")
        is_page |= link.path.endswith("/index.php") and not self._is_generated
        place = place_of(link.path, link.query, is_page=is_page)
        located = self._locate(place.names) if server == self._server else None
        if located is None:
            is_file = place.names and place.is_folder is False
            return Elsewhere(place.names[-1]) if is_file else None
        names, from_top = located
        url = link_to(self._origin, link.path, link.query)
        if not names and not from_top and PAGING.search(f"?{link.query}"):
            return FurtherPage(url)
        if place.is_opaque:
            name = _name_for(f"{link.path.rpartition('/')[2]}?{link.query}")
            return Found(Child("/".join([*names, name]), url, is_unsure=True, is_nameless=True), 0, from_top)
        is_folder = place.is_folder
        if names[1:] and names[-1] == DEFAULT_NAME:
            names, is_folder = names[:-1], True
        if not names or (from_top and names_below([*(self._top or []), *names], self._folder) is not None):
            return None  # This is the folder itself, or one above it.
        if is_folder is not False and link.query:
            url = link_to(self._origin, link.path, PAGING.sub("", f"?{link.query}")[1:].rstrip("&"))
        is_unsure = is_folder is None and not is_binary(names[-1])
        child = Child("/".join(names), url, bool(is_folder), size, is_unsure=is_unsure)
        return Found(child, _rank(child, link.query), from_top)

    def _locate(self, names: list[str]) -> tuple[list[str], bool] | None:
        """Return the names that lead to a place, and whether they begin at the top instead of this folder."""
        for exactly in (True, False):
            if (below := names_below(self._folder, names, exactly=exactly)) is not None:
                return below, False
            if self._top is not None and (below := names_below(self._top, names, exactly=exactly)) is not None:
                return below, True
        return None


def _name_for(link: str) -> str:
    """Return a name for the end of a link. It has no secrets, but still differs from the names of other links."""
    name = redact_url(link)
    if name != link:
        name += "-" + hashlib.sha256(link.encode(errors="surrogatepass")).hexdigest()[:8]
    return name.replace("/", "_")


def _rank(child: Child, query: str) -> int:
    """Prefer the link that downloads a file to one that shows it, and otherwise the plainest one."""
    downloads_file = not (child.is_folder or child.is_unsure) and _DOWNLOAD.search(query)
    return 2 * len(query) + (child.size is None) + (0 if downloads_file else _WORSE)
