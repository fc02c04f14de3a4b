"""Decide where a link on an index page leads.

Each link has a place: the names in its path, followed by those in a field of its query, as in `index.php?dir=a/b`. A link is
an entry if its place is in the folder of the group. Fields that have no known form are never guessed at: they make the link a
*variant* of its place, and only the server can tell what that is.
"""

import re
from typing import NamedTuple

from ariacluster.credential_detection import redact_url
from ariacluster.domain.file_names import DEFAULT_NAME
from ariacluster.domain.file_types import SCRIPTS, extension_of, is_binary
from ariacluster.domain.url_parser import Url, split
from ariacluster_node.gateway.origin_session import name_of_server
from ariacluster_node.sources.folder_tree import Child
from ariacluster_node.sources.http_folders import decode, link_to, names_below, names_in, resolve_path, without_session

PAGING = re.compile(r"(?<=[?&])(?:(?:page|pg|offset|start|limit)=\d++|(?:cursor|marker)=[^&]*+)(?:&|$)", re.IGNORECASE)
"""Matches a query field that selects one page of a long index, such as `page=2`."""

MAX_FIELDS = 50

_FOLDER_FIELDS = ("dir", "directory", "folder", "subdir", "cd")
"""The names of the query fields in which scripts take the path of a folder, as in `index.php?dir=a/b`."""

_PATH_FIELDS = (*_FOLDER_FIELDS, "path", "d", "p")
"""The names of the query fields in which scripts take a path. In `path`, `d` and `p`, it may be that of a folder or of a
file."""

_FILE_FIELDS = ("file", "filename", "download", "dl", "get", "f")

_NEUTRAL = re.compile(
    r"C=[NMSD]|[ONMSD]=[AD]|[FV]=[012]|(?:sort|sort_?by|order|order_?by|layout)=[A-Za-z_-]*+"
    r"|(?i:sid|(?:php|j)?sess(?:ion)?_?id)=(?!\d*+$).{6,}+"
)
"""Matches a query field that selects no content: it sorts an index, or has the id of a session."""

_ARCHIVE = re.compile(r"(?:zip|tar)(?:=(?!\d++$).*+)?|\w++=(?:zip|tar|tar_gz|tgz)")
"""Matches a query field that asks for a whole folder as one archive, such as `format=zip`."""

_DOWNLOAD = re.compile(r"(?:download|dl|raw)(?:=(?:1|true|yes)?)?|\w++=(?:download|dl|raw)", re.IGNORECASE)
"""Matches a query field, such as `download=1`, that asks for a file itself instead of a page that shows it."""

_COMMAND = re.compile(
    r"(?i:del|delete|remove|rm|trash|purge|unlink|rename|move|copy|edit|chmod|(?:log|sign)[ _-]?out(?: \S++)?)(?![a-z])"
)
"""Matches words such as `delete` or `logout`. File managers have such links beside each file, and requesting one could change
something."""

_PLAIN = re.compile(r"(?!index\.)(\w(?:[\w.+~-]|%[0-9A-Fa-f]{2})*+)(/?)", re.ASCII)
"""Matches a link that is only the name of a child, as most are. Such a link needs none of the slower checks."""

_RANK_PENALTY = 100_000
"""The amount that is added to the rank of a link of a worse kind, such as one that only shows a file. The lowest rank wins, and
this outweighs the rest of the rank, which counts a link's length."""


class Found(NamedTuple):
    """A link to a file or folder inside the group's folder, or a link that may be one."""

    child: Child
    rank: int
    """The link's place among several links to the same child. The link with the lowest rank is used."""
    from_top: bool
    """Whether the child's name is relative to the group's folder, instead of the page's own folder."""


class FurtherPage(NamedTuple):
    """A link to another page of the same folder's index, such as `?page=2`."""

    url: str


class Elsewhere(NamedTuple):
    """A file or folder that is not in the folder of the group."""

    name: str
    """The last name in the link's path, with a trailing slash if it may be a folder."""


class Command(NamedTuple):
    """A link that must not be requested, because its `word`, such as `delete`, shows that it could change something."""

    word: str


class Navigation:
    """A link to the folder itself, or to one above it."""


Target = Found | FurtherPage | Elsewhere | Command | Navigation | None
"""The meaning of a link on an index page. None stands for a link that leads to no server, such as `mailto:`."""


class Place(NamedTuple):
    """The file or folder on a server that a link stands for, judged by its path and its query."""

    names: list[str]
    """The names from the server's root down: `["files", "a", "b"]` for `/files/index.php?dir=a/b`."""
    is_folder: bool | None
    """Whether the link stands for a folder; None if it doesn't tell."""
    fields: list[str]
    """The fields of the query that are not understood, as they are written."""


def place_of(path: str, query: str, *, is_page: bool = False) -> Place:
    """Return the file or folder that a link with this absolute path and query stands for.

    `is_page` says that the path is known to be that of an index page.
    """
    names = names_in(path)
    has_slash = without_session(path).endswith("/")
    last = "" if has_slash or not names else names[-1]
    is_script = extension_of(last) in SCRIPTS
    fields = [field for field in _split(query) if not _NEUTRAL.fullmatch(field)]
    # In `a.bin?download=a.bin` and `a.bin?d=key`, the path names the file.
    if extension_of(last) and not (is_script or is_page):
        return Place(names, False, [field for field in fields if field not in (f"download={last}", f"dl={last}")])
    folder = names[:-1] if is_script or last == DEFAULT_NAME else names
    inner = _take(fields, _PATH_FIELDS)
    # Fields such as `download=1` and `file=7` don't name a file: their value is a switch or an id.
    named = [field for field in fields if not (_is_switch(field) or _ARCHIVE.fullmatch(field))]
    if file := _take(named, _FILE_FIELDS):
        fields.remove(file)
        script_folder = names[:-1] if last and not is_page else folder
        value = _value_of(file)
        return Place(script_folder + _names_in(value if "/" in value else f"{_value_of(inner)}/{value}"), False, fields)
    if inner:
        return Place(folder + _names_in(_value_of(inner)), None, fields)
    return Place(folder, True, fields) if is_page or has_slash else Place(names, False, fields)


def _split(query: str) -> list[str]:
    return [field for field in re.split("[&;]", query, maxsplit=MAX_FIELDS) if field]


def _name_of(field: str) -> str:
    return field.partition("=")[0].lower()


def _value_of(field: str) -> str:
    return decode(field.partition("=")[2].replace("+", " "))


def _is_switch(field: str) -> bool:
    return _value_of(field) in ("", "true", "false", "yes", "no") or _value_of(field).isdecimal()


def _take(fields: list[str], names: tuple[str, ...]) -> str:
    """Remove and return the field with the first of these names; empty if there is none."""
    for name in names:
        for field in fields:
            if _name_of(field) == name:
                fields.remove(field)
                return field
    return ""


def _names_in(value: str) -> list[str]:
    return [name for name in resolve_path("/", value).split("/") if name]


def place_of_page(url: str) -> Place:
    """Return the folder that the URL of an index page stands for."""
    link = split(url)
    return place_of(link.path or "/", link.query, is_page=True)


def says_folder(url: str) -> bool:
    """Return whether a link's query has a field that only folders have, such as `dir=`."""
    return bool(_take(_split(split(url).query), _FOLDER_FIELDS))


def selectors_of(url: str) -> set[str]:
    """Return the names of a link's query fields that have a value and an unknown meaning, such as `id` in `?id=5`."""
    return {_name_of(field) for field in place_of_page(url).fields if _value_of(field)}


def values_in(child: Child) -> list[str]:
    """Return the values of the unknown query fields in a child's link (`Child.variant`), except those that are secrets."""
    return [_value_of(field) for field in _split(child.variant) if _is_public(field)]


def _is_public(field: str) -> bool:
    return redact_url(f"?{field}") == f"?{field}"


class _Located(NamedTuple):
    """The position of a link's target within the group's folder."""

    names: list[str]
    """The names that lead to the target, from the page's own folder unless `from_top` is set."""
    from_top: bool
    """Whether `names` begin at the group's folder."""


class PageLinks:
    """Interprets the links on one index page.

    Args:
        url: The page's URL.
        origin: The scheme, login and host with which the links to this server begin.
        folder: The folder that the page lists. Links may repeat the query fields of that place.
        top: The names in the path of the group's folder; None if that is on another server.
        is_generated: Whether the web server itself has made the page. If so, `index.php` is a file, and not the script behind
            the page.
    """

    def __init__(self, url: str, origin: str, folder: Place, top: list[str] | None, *, is_generated: bool) -> None:
        self._page = self._base = split(url)
        self._server = self._base_server = name_of_server(url)
        self._origin = origin
        self._folder = folder.names
        self._own_fields = folder.fields
        self._top = top
        self._is_generated = is_generated
        is_plain = self._page.path.endswith("/") and names_in(self._page.path) == folder.names
        self._plain_start = link_to(origin, self._page.path) if is_plain else ""
        """The address to which a `_PLAIN` link is appended; empty if such links need all checks on this page."""

    def set_base(self, href: str) -> None:
        """Resolve the following relative links against `href`, as the tag `<base href>` demands."""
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
        """Return the absolute URL of a link that leads to this page's server."""
        link = self._absolute(split(href))
        return link_to(self._origin, link.path, link.query)

    def is_other_folder(self, href: str) -> bool:
        """Return whether a link clearly leads to a folder that is neither this page's folder nor inside it."""
        link = self._absolute(split(href))
        return link.path.endswith("/") and not link.query and names_below(self._folder, names_in(link.path)) is None

    def target_of(self, href: str, text: str, size: int | None) -> Target:
        """Return the meaning of the link `href`, which has this visible `text`. `size` is the file size that the page gives."""
        if self._plain_start and (plain := _PLAIN.fullmatch(href)):
            child = Child(decode(plain[1]), self._plain_start + href, bool(plain[2]), size)
            return Found(child, _RANK_PENALTY + (1 if size is None else 0), from_top=False)
        if not href or href.startswith("#") or not (server := self.server_of(href)):
            return None
        link = self._absolute(split(href))
        path = without_session(link.path)
        is_this_page = path.rstrip("/") == without_session(self._page.path).rstrip("/")
        is_index_script = path.endswith("/index.php") and not is_this_page
        may_be_script = is_index_script and bool(link.query or not self._is_generated)
        place = place_of(link.path, link.query, is_page=is_this_page or may_be_script)
        located = self._locate(place.names) if server == self._server else None
        if located is None:
            return self._outside_target(place, server)
        fields = [field for field in place.fields if field not in self._own_fields]
        if word := _command_in(link, fields, text):
            return Command(word)
        if may_be_script and not link.query:  # `sub/index.php` may be the page of a folder, or a file with this name.
            return self._unknown(link, located.names, [], located.from_top, is_index_link=True)
        return self._inside_target(link, located, place.is_folder, fields, text, size)

    def _outside_target(self, place: Place, server: str) -> Navigation | Elsewhere:
        """Return the target of a link that leaves the group's folder: a folder above this one, or anything else."""
        if server == self._server and names_below(place.names, self._folder) is not None:
            return Navigation()
        name = place.names[-1] if place.names else ""
        return Elsewhere(name if place.is_folder is False else f"{name}/")

    def _inside_target(
        self, link: Url, located: _Located, is_folder: bool | None, fields: list[str], text: str, size: int | None
    ) -> Found | FurtherPage | Navigation:
        """Return the file or folder that a link within the group's folder stands for. `is_folder` is None if unknown."""
        names, from_top = located
        is_page_of_subfolder = len(names) > 1 and names[-1] == DEFAULT_NAME and not fields
        if is_page_of_subfolder:
            return self._folder_at(link, names[:-1], True, [], from_top)
        if is_folder is False and names[-2:-1] == [text] and _DOWNLOAD.fullmatch(names[-1]):
            # The link `a.bin/download` with the text "a.bin" is better than any other link to that file.
            return self._file_at(link, names[:-1], fields, from_top, size)._replace(rank=0)
        is_file = bool(names) and (is_binary(names[-1]) if is_folder is None else not is_folder)
        if is_file:
            return self._file_at(link, names, fields, from_top, size)
        return self._folder_at(link, names, is_folder, fields, from_top)

    def _file_at(self, link: Url, names: list[str], fields: list[str], from_top: bool, size: int | None) -> Found:
        selecting = [field for field in fields if not _DOWNLOAD.fullmatch(field)]
        is_named_by_path = names_in(link.path)[-1:] == names[-1:]
        if is_named_by_path and extension_of(names[-1]) in SCRIPTS and fields:
            return self._unknown(link, names[:-1], fields, from_top, is_index_link=False)
        url = link_to(self._origin, link.path, link.query)
        child = Child("/".join(names), url, size=size, variant="&".join(selecting))
        # Only the server can tell whether the path is a script (`download?id=5`) or the file's name (`LICENSE?key=5`).
        if is_named_by_path and selecting and not extension_of(names[-1]):
            child = child._replace(is_unsure=True, is_nameless=True)
        # Prefer the link that downloads a file to one that shows it, and otherwise the plainest one.
        downloads_file = any(_DOWNLOAD.fullmatch(field) for field in _split(link.query))
        rank = 2 * len(link.query)
        if size is None:
            rank += 1
        if not downloads_file:
            rank += _RANK_PENALTY
        return Found(child, rank, from_top)

    def _folder_at(
        self, link: Url, names: list[str], is_folder: bool | None, fields: list[str], from_top: bool
    ) -> Found | FurtherPage | Navigation:
        is_above = from_top and names_below([*(self._top or []), *names], self._folder) is not None
        is_child = bool(names) and not is_above
        selecting = [field for field in fields if not (_ARCHIVE.fullmatch(field) or PAGING.search(f"?{field}"))]
        if is_child and is_folder is None:
            selecting = [field for field in selecting if not _DOWNLOAD.fullmatch(field)]
        if selecting:
            return self._unknown(link, names, fields, from_top, is_index_link=True)
        if is_child:
            url = link_to(self._origin, link.path, PAGING.sub("", f"?{link.query}")[1:].rstrip("&"))
            child = Child("/".join(names), url, bool(is_folder), is_unsure=is_folder is None)
            is_archive = any(map(_ARCHIVE.fullmatch, fields))
            penalty = 2 * _RANK_PENALTY if is_archive else _RANK_PENALTY
            return Found(child, 2 * len(link.query) + penalty, from_top)
        if not is_above and PAGING.search(f"?{link.query}"):
            return FurtherPage(link_to(self._origin, link.path, link.query))
        return Navigation()

    def _unknown(
        self, link: Url, folder: list[str], fields: list[str], from_top: bool, *, is_index_link: bool
    ) -> Found:
        """Return the entry for a link such as `get.php?id=5`, where only the server can tell whether it is a file or a page."""
        public = "&".join(filter(_is_public, fields))
        name = decode(without_session(link.path).rpartition("/")[2]) + (f"?{public}" if public else "")
        child = Child(
            "/".join([*folder, name.replace("/", "%2F") or "?"]),
            link_to(self._origin, link.path, link.query),
            is_unsure=True,
            is_nameless=True,
            variant="&".join(fields),
            may_be_index=is_index_link,
        )
        return Found(child, 0, from_top)

    def _locate(self, names: list[str]) -> _Located | None:
        """Return where a path lies below this page's folder, or else below the group's folder; None if it is outside both."""
        for exactly in (True, False):
            if (below := names_below(self._folder, names, exactly=exactly)) is not None:
                return _Located(below, from_top=False)
            if self._top is not None and (below := names_below(self._top, names, exactly=exactly)) is not None:
                return _Located(below, from_top=True)
        return None


def _command_in(link: Url, fields: list[str], text: str) -> str:
    """Return the word, such as `delete`, that makes a link look like a command; else empty.

    The names of folders and files never count, because a folder may be called `Edit`.
    """
    fields = [field for field in fields if not _ARCHIVE.fullmatch(field)]
    words = [field.partition("=")[0] for field in fields]
    words += [value for value in map(_value_of, fields) if not (extension_of(value) or " " in value)]
    script = without_session(link.path).rpartition("/")[2]
    if (link.query and extension_of(script) in SCRIPTS) or (fields and not extension_of(script)):
        words.append(script)
    if fields and _COMMAND.fullmatch(text) and text not in decode(f"{link.path}?{link.query}"):
        words.append(text)
    return next((found[0].lower() for word in words if (found := _COMMAND.match(word))), "")
