"""List the index pages of web servers: HTML, or the JSON of Caddy and nginx."""

import asyncio
import html
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, suppress
from urllib.parse import quote

import msgspec

from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.file_names import DEFAULT_NAME, MAX_PATH_BYTES, name_from_header
from ariacluster.domain.file_types import extension_of, is_binary
from ariacluster.domain.task import FailureKind
from ariacluster.domain.url_parser import split
from ariacluster.messages import message
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.errors import GIVE_UP, GatewayError
from ariacluster_node.gateway.response_headers import media_type_of
from ariacluster_node.gateway.session import Response, name_of_server
from ariacluster_node.gateway.versions import version_of
from ariacluster_node.sources.folder_tree import Child, Folder, add_tree
from ariacluster_node.sources.http_folders import decode, link_to, names_below, origin_of
from ariacluster_node.sources.index_links import PAGING, Elsewhere, Found, FurtherPage, PageLinks, place_of_page
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.pages import CONNECTIONS, LimitReached, Page
from ariacluster_node.sources.paths import folder_of, last_name, shown
from ariacluster_node.sources.walk import Walk, check_pages, valid_size
from ariacluster_node.state.retry import BAD_RESPONSE
from ariacluster_node.system.concurrency import in_turns, run_all

ACCEPT = {"Accept": "text/html, application/json;q=0.9, */*;q=0.1"}
"""Caddy sends JSON, with exact sizes and dates, if it is mentioned at all."""

SIZES_TIMEOUT_S = 30.0
"""Time for asking for the sizes that the pages lack. The others stay unknown until their download."""

CADDY_FILE_LIMIT = 10_000
"""By default, Caddy ends a listing here, and doesn't say whether the folder has more entries."""

MAX_SUSPECTS = 10
"""Names without an extension that are tested for being folders, on each page that marks no folder with a slash."""

MAX_UNREAD_CHARS = 1_000_000
"""Limit of the links to the further pages of one folder, which wait in memory."""

# Each match takes bounded time. `html.parser` takes quadratic time for some pages, and several times as long for all.
_TOKEN = re.compile(
    rb"""<(?:(?P<anchor>a)|(?P<base>base)|link)\s(?P<attributes>(?:
            [^<>=]{1,16384}+ | =\s{0,99}+(?:"[^"]{0,16384}+"|'[^']{0,16384}+'|(?!["'])[^\s<>]{0,16384}+)
        ){1,48}+)>
        (?:[^<]{0,1024}+</a>\ {1,99}+\d\d-\w{3}-\d{4}\ \d\d:\d\d\ {1,99}+(?P<size>\d{1,18})\r?\n)?  # nginx
    | (?P<skipped><!--(?!-?>)|<script\b) | .[^<]{0,65536}+""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
_HREF = re.compile(rb"""(?:^|\s)href\s*+=\s*+(?:"([^"]*+)"|'([^']*+)'|(\S++))""", re.IGNORECASE)
_REL_NEXT = re.compile(rb"""(?:^|\s)rel\s*+=\s*+(?:["'][\w ]{0,99}?)?\bnext\b""", re.IGNORECASE)
_ENTITY = re.compile(r"&#?\w{1,32};")
"""In an attribute, `&copy` without a semicolon is no entity."""
_JSON_ENTRY = re.compile(
    rb"""\s{0,99}+[\[,]\s{0,99}+(\{(?:[^{}"]{1,999}+|"(?:[^"\\]{1,16384}+|\\.){0,4096}+"){0,99}+\})""", re.DOTALL
)
"""The next object of a list. Decoded at once, the list could take many times the memory of its page."""


class _JsonEntry(msgspec.Struct, gc=False):
    """Caddy has `url`, `is_dir` and `mod_time`; nginx has `type` and `mtime`."""

    name: str
    size: int | None = None
    url: str = ""
    is_dir: bool = False
    is_symlink: bool = False
    mod_time: str = ""
    type: str = ""
    mtime: str = ""


def is_index(page: Page) -> bool:
    """Return whether a page clearly is the index of a folder."""
    return error_pages.is_index(media_type_of(page.headers), page.body)


async def fetch_index(walk: Walk, url: str) -> Page:
    """Request a folder's page. The body is empty if the response is a file."""

    def wants(response: Response) -> bool:
        media_type = media_type_of(response.headers)
        return (
            media_type in error_pages.HTML
            or _is_empty(response.head)
            or error_pages.is_index(media_type, response.head)
        )

    return await walk.pages.fetch(url, ACCEPT, wants=wants)


def _is_empty(body: bytes) -> bool:
    return b"".join(body[:100].split()) in (b"[]", b"null")


async def list_index(walk: Walk, first: Page | None = None) -> Listing:
    """List a folder by its index pages. `first`: its own page, if that is known."""
    url = PAGING.sub("", walk.link.partition("#")[0]).rstrip("?&")
    if first and url != walk.link:
        first.close()
        first = None
    try:
        return await _Site(walk, first or await fetch_index(walk, url), marks_folders=True).read_all()
    except _UnmarkedFolder:
        walk.start_over()
    return await _Site(walk, await fetch_index(walk, url), marks_folders=False).read_all()


class _UnmarkedFolder(Exception):
    """A link that looked like that of a file leads to a folder. So any other one may, too."""


class _Site:
    """The index pages below `first`. Unless the site `marks_folders` with a slash, each link is examined."""

    def __init__(self, walk: Walk, first: Page, *, marks_folders: bool) -> None:
        self._walk = walk
        self._first = first
        self._marks_folders = marks_folders
        self._top = place_of_page(first.url)
        self._is_generated = is_index(first)
        self._is_static = _is_static(first)

    async def read_all(self) -> Listing:
        walk, first = self._walk, self._first
        if not self._is_generated and last_name(first.url).lower() != last_name(walk.link).lower():
            self._check_start()
        await add_tree(walk, first.url, self._read)
        await self._add_sizes()
        return await walk.listing("index", "".join(place_of_page(walk.link)[-1:]))

    def _check_start(self) -> None:
        """Refuse a redirect to something like a login page, but not that from `/files/` to `/files/index.php`."""
        is_own_script = split(self._first.url).path.rpartition("/")[2].startswith("index.")
        if not is_own_script or self._top != place_of_page(self._walk.link):
            reason = message("listing.redirected", host=name_of_server(self._first.url))
            raise ListingFailed("listing.failed", error=reason)

    async def _read(self, folder: Folder) -> None:
        try:
            await self._read_pages(folder)
        except LimitReached:
            raise
        except (GatewayError, ListingFailed) as error:
            if not folder.child_count:
                raise
            folder.skip_rest(error.message)
        is_marked = decode(split(folder.url).path).endswith(f"/{folder.path.rpartition('/')[2]}/")
        if folder.path and not (folder.child_count or is_marked) and extension_of(folder.path):
            raise ListingFailed("listing.viewer")
        await self._examine_children(folder)

    async def _read_pages(self, folder: Folder) -> None:
        page = await fetch_index(self._walk, folder.url) if folder.path else self._first
        place = place_of_page(page.url)
        with closing(page):
            self._check_redirect(folder, page, place)
            further = _FurtherPages(page.url)
            await self._add_page(folder, page, place, further)
        while url := further.take():
            with closing(await fetch_index(self._walk, url)) as page:
                if last_name(page.url) != last_name(url):
                    raise ListingFailed("listing.redirected", host=name_of_server(page.url))
                await self._add_page(folder, page, place, further)

    def _check_redirect(self, folder: Folder, page: Page, place: list[str]) -> None:
        """Accept a redirect to the same folder, to another one of the group such as `latest` to `v2`, and to a mirror."""
        wanted = place_of_page(folder.url)
        is_same_server = name_of_server(page.url) == name_of_server(folder.url)
        if is_same_server and names_below(wanted, place) == []:
            return
        is_above = is_same_server and names_below(place, wanted) is not None
        is_inside = is_same_server and names_below(self._top, place) is not None
        if is_above or not is_index(page) or not (is_inside or place[-1:] == wanted[-1:]):
            raise ListingFailed("listing.redirected", host=name_of_server(page.url))

    async def _add_page(self, folder: Folder, page: Page, place: list[str], further: "_FurtherPages") -> None:
        if not page.body:
            raise ListingFailed("listing.hidden")
        origin = origin_of(self._walk, page.url)
        top = self._top if name_of_server(page.url) == name_of_server(self._first.url) else None
        links = PageLinks(page.url, origin, place, top, is_generated=is_index(page))
        if page.next_link:
            further.add_next(folder, links, page.next_link)
        if _is_empty(page.body):
            return
        if media_type_of(page.headers) not in error_pages.HTML:
            await _add_json(folder, page, origin)
            return
        if not is_index(page) and (self._is_generated or (_is_static(page) and not self._is_static)):
            folder.skip_rest("listing.hidden")
            if _is_static(page):
                folder.add(Child(DEFAULT_NAME, link_to(origin, split(page.url).path, split(page.url).query)))
        await self._add_html(folder, page, links, further)

    async def _add_html(self, folder: Folder, page: Page, links: PageLinks, further: "_FurtherPages") -> None:
        has_length = "Content-Length" in page.headers or "Transfer-Encoding" in page.headers
        if not has_length and b"<html" in page.body[:1024].lower() and b"</html" not in page.body[-65536:].lower():
            raise ListingFailed("listing.malformed")  # nothing else tells a broken connection from the end
        async for tag, href in _links_in(page.body):
            if tag["base"]:
                links.set_base(href)
            elif _REL_NEXT.search(tag["attributes"]) and not links.is_other_folder(href):
                further.add_next(folder, links, href)
            elif tag["anchor"]:
                match links.target_of(href, int(tag["size"]) if tag["size"] else None):
                    case Found(child, rank, from_top):
                        folder.add(child, rank=rank, from_top=from_top)
                    case FurtherPage(url):
                        further.add(folder, url)
                    case Elsewhere(name):
                        self._skip_elsewhere(folder, name, _text_of(tag))

    def _skip_elsewhere(self, folder: Folder, name: str, text: str) -> None:
        """Note a link that leaves the folder, unless it looks like a part of the site's navigation."""
        is_listed = text == name and bool(extension_of(name)) and not error_pages.names_page(name)
        if is_listed or is_binary(name):
            self._walk.skip(folder.path_of(name), "listing.elsewhere", may_hide_files=is_listed)

    # -- links that don't tell enough -------------------------------------------------------------------------------

    async def _examine_children(self, folder: Folder) -> None:
        """Find out which links lead to folders although they have no slash."""
        if not folder.has_unsized_files:
            return
        suspects_left = 0 if folder.has_subfolders else MAX_SUSPECTS
        children = folder.children()

        def needs_request(child: Child) -> bool:
            nonlocal suspects_left
            if child.is_folder or child.size is not None or self._walk.is_excluded(child.name):
                return False
            if child.is_unsure or not self._marks_folders:
                return True
            # `_add_sizes` would notice such a folder, too, but it has a time limit and asks only for selected files.
            if suspects_left and not extension_of(child.name):
                suspects_left -= 1
                return True
            return False

        async def work() -> None:
            async for child in in_turns(children):
                if needs_request(child):
                    folder.correct(child, await self._examined(child))

        await run_all(*(work() for _ in range(CONNECTIONS)))

    async def _examined(self, child: Child) -> Child | None:
        """Return a child as the response to its link shows it; None if it is skipped."""
        try:
            head = await self._head(child.url)
            is_folder = await self._is_folder(child, head)
        except LimitReached:
            raise
        except (GatewayError, ListingFailed) as error:
            if not child.is_unsure:
                return child  # Its download will show the error.
            self._walk.skip(child.name, error.message)
            return None
        if child.is_nameless:
            parent, slash, link = child.name.rpartition("/")
            if is_folder:
                self._walk.skip(parent, message("listing.unknown_link", link=shown(link)))
                return None
            header = head.headers.get("Content-Disposition", "").encode(errors="surrogateescape")
            child = child._replace(saved_as=parent + slash + (name_from_header(header) or link))
        if not is_folder:
            return self._with_size(child, head)._replace(is_unsure=False)
        if self._marks_folders and not child.is_unsure:
            raise _UnmarkedFolder
        return Child(child.name, child.url, is_folder=True)

    async def _head(self, url: str) -> Page:
        try:
            return await self._walk.pages.fetch(url, method="HEAD")
        except GatewayError as error:
            # Small servers don't know HEAD, or answer it with a body, which breaks the response.
            if error.code != BAD_RESPONSE or error.kind is FailureKind.THROTTLED:
                raise
        return await self._walk.pages.fetch(url, wants=None)

    async def _is_folder(self, child: Child, head: Page) -> bool:
        if head.is_redirected and split(head.url).path == f"{split(child.url).path}/":
            return True
        is_page = media_type_of(head.headers) in error_pages.HTML and "Content-Disposition" not in head.headers
        if not is_page or (error_pages.names_page(child.name) and not child.is_nameless):
            return False
        if child.is_unsure:
            return True
        if _is_static(head) or head.is_redirected:
            return False
        # A page whose address has no slash must repeat its own name in the links to its files.
        name = split(child.url).path.rpartition("/")[2].encode()
        with closing(await fetch_index(self._walk, child.url)) as page:
            return name + b"/" in page.body or (is_index(page) and b"/%b<" % name in page.body)

    async def _add_sizes(self) -> None:
        """Ask for the sizes that the pages lack, unless the server minds."""
        walk = self._walk
        left = iter(walk.entries)

        async def work() -> None:
            async for _, entry in in_turns(left):
                if entry.size is not None:
                    continue
                child = Child(entry.path, entry.url)
                try:
                    head = await self._head_for_size(entry.url)
                    if await self._is_folder(child, head):
                        raise _UnmarkedFolder
                except GatewayError as error:  # its download will show the error
                    if error.kind is FailureKind.THROTTLED or error.status in (405, 501):
                        return
                else:
                    child = self._with_size(child, head)
                    walk.entries.update(msgspec.structs.replace(entry, size=child.size, version=child.version))

        if self._marks_folders:
            with suppress(TimeoutError):
                async with asyncio.timeout(SIZES_TIMEOUT_S):
                    await run_all(*(work() for _ in range(CONNECTIONS)))

    async def _head_for_size(self, url: str) -> Page:
        """Ask only once, because the size is not needed. A broken response may be the redirect of a folder, though."""
        try:
            with closing(await self._walk.session.get(url, {}, method="HEAD")) as response:
                return Page(response, b"", lambda: None)
        except GatewayError as error:
            if error.code != BAD_RESPONSE or error.status != GIVE_UP:
                raise
        return await self._walk.pages.fetch(url, wants=None)

    def _with_size(self, child: Child, head: Page) -> Child:
        size = valid_size(head.size)
        found = version_of(head.headers, size, "", self._walk.session.clock.now())
        is_static = found.last_modified and not head.is_redirected
        may_be_login = found.media_type in error_pages.HTML and not (is_static and error_pages.names_page(child.name))
        # A script may answer HEAD with the length 0, or with that of a login page.
        if found.encoding or may_be_login or not (is_static or size):
            return child
        # A download records the ETag, which tells more than the date.
        return child._replace(size=size, version="" if found.strong_etag else found.last_modified)


class _FurtherPages:
    """The other pages of a folder whose first page is `url`."""

    def __init__(self, url: str) -> None:
        self._server = name_of_server(url)
        self._known: set[int] = set()
        self._unread: list[str] = []
        self._unread_chars = 0

    def add(self, folder: Folder, url: str) -> None:
        if hash(url) in self._known:
            return
        self._known.add(hash(url))
        self._unread.append(url)
        self._unread_chars += len(url)
        check_pages(len(self._known), folder.child_count)
        if self._unread_chars > MAX_UNREAD_CHARS:
            raise LimitReached("listing.endless")

    def add_next(self, folder: Folder, links: PageLinks, href: str) -> None:
        """Add a link with `rel="next"`."""
        if (server := links.server_of(href)) == self._server:
            self.add(folder, links.url_of(href))
        elif server:
            folder.skip_rest(message("listing.redirected", host=shown(server)))
        elif href.rstrip(";") not in ("javascript:", "javascript:void(0)"):  # such a button is disabled
            folder.skip_rest(message("listing.unknown_link", link=shown(href)))

    def take(self) -> str:
        """Return the link of an unread page; empty if there is none."""
        url = self._unread.pop() if self._unread else ""
        self._unread_chars -= len(url)
        return url


def _is_static(page: Page) -> bool:
    """Return whether the page seems to be a file such as index.html."""
    return "Last-Modified" in page.headers


async def _links_in(body: bytes) -> AsyncIterator[tuple[re.Match[bytes], str]]:
    """Yield each tag that has a link, with that link."""
    skip_to = b""
    async for token in in_turns(_TOKEN.finditer(body)):
        if skip_to:
            skip_to = b"" if skip_to in token[0].lower() else skip_to
        elif token["skipped"]:
            skip_to = b"-->" if token[0] == b"<!--" else b"</script"
        elif token["attributes"] and (found := _HREF.search(token["attributes"])):
            href = b"".join(found.groups(b"")).strip().decode(errors="surrogateescape")
            yield token, _ENTITY.sub(lambda entity: html.unescape(entity[0]), href)


def _text_of(anchor: re.Match[bytes]) -> str:
    start = anchor.end("attributes") + 1
    text = anchor.string[start : start + MAX_PATH_BYTES].partition(b"<")[0]
    return html.unescape(text.decode(errors="surrogateescape")).strip()


async def _add_json(folder: Folder, page: Page, origin: str) -> None:
    path = folder_of(split(page.url).path)
    end = count = 0
    is_caddy = False
    async for found in in_turns(_json_objects(page.body)):
        try:
            entry = msgspec.json.decode(found[1], type=_JsonEntry)
        except (ValueError, msgspec.DecodeError, RecursionError):
            raise ListingFailed("listing.malformed") from None
        end, count, is_caddy = found.end(), count + 1, bool(entry.url)
        segment = entry.url.removeprefix("./").removesuffix("/") or quote(entry.name[: MAX_PATH_BYTES + 1], safe="")
        is_folder = entry.is_dir or entry.type == "directory"
        child = Child(decode(segment), link_to(origin, path + segment + "/" * is_folder), is_folder)
        if not entry.is_symlink:  # Caddy describes a symbolic link, not its target.
            child = child._replace(size=entry.size, version=entry.mod_time or entry.mtime)
        folder.add(child)
    if page.body[end : end + 200].strip() != b"]":
        raise ListingFailed("listing.malformed")
    if is_caddy and count == CADDY_FILE_LIMIT:
        raise ListingFailed("listing.cut_off", most=CADDY_FILE_LIMIT)


def _json_objects(body: bytes) -> Iterator[re.Match[bytes]]:
    position = 0
    while found := _JSON_ENTRY.match(body, position):
        yield found
        position = found.end()
