"""List the index pages of web servers: HTML, or the JSON of Caddy and nginx."""

import asyncio
import re
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from urllib.parse import quote

import msgspec

from ariacluster.credential_detection import redact_url
from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.file_names import DEFAULT_NAME, MAX_PATH_BYTES, name_from_header
from ariacluster.domain.file_types import extension_of, is_binary
from ariacluster.domain.task import FailureKind
from ariacluster.domain.url_parser import split
from ariacluster.messages import message
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.error_pages import find_obstacle
from ariacluster_node.gateway.errors import GIVE_UP, GatewayError
from ariacluster_node.gateway.origin_session import Response, name_of_server
from ariacluster_node.gateway.response_headers import media_type_of
from ariacluster_node.gateway.versions import version_of
from ariacluster_node.sources.anchors import Anchor, anchors_in
from ariacluster_node.sources.folder_tree import Child, Folder, add_tree
from ariacluster_node.sources.http_folders import decode, link_to, names_below, origin_of, without_session
from ariacluster_node.sources.index_links import (
    PAGING,
    Command,
    Elsewhere,
    Found,
    FurtherPage,
    Navigation,
    PageLinks,
    Place,
    Target,
    place_of_page,
    says_folder,
    selectors_of,
    values_in,
)
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.page_requests import CONNECTIONS, LimitReached, Page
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

MAX_SAMPLES = 5
"""Files on a page such as `?lang=de` that are compared with those of the same name on the folder's own page."""

SPARE_SIDE_PAGES = 100
"""A folder may have this many pages that are read only to see what they link to, and one more for each entry."""

MAX_WAITING_LINKS = 1_000
"""So many links that leave the folder, one after the other, are a listing and no footer."""

MAX_UNREAD_CHARS = 1_000_000
"""Limit of the links to the further pages of one folder, which wait in memory."""

_BUSY = re.compile(
    r"too many requests|rate.limit|slow down|try (?:again )?later|temporarily unavailable", re.IGNORECASE
)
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

    page = await walk.pages.fetch(url, ACCEPT, wants=wants)
    if page.body or media_type_of(page.headers) != "application/json":
        return page
    # Other servers prefer JSON, too, but in a form of their own.
    page.close()
    return await walk.pages.fetch(url, {"Accept": "text/html, */*;q=0.1"}, wants=wants)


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


@dataclass
class _Reading:
    """The state of one folder while its pages are read."""

    folder: Folder
    url: str
    """That of its first page, after redirects."""
    place: Place
    is_generated: bool
    further: "_FurtherPages"
    has_entries: bool = False
    """A link has led to a file or folder."""
    has_asides: bool = False
    """See `Child.is_aside`."""
    suspects_left: int = MAX_SUSPECTS
    side_pages_left: int = SPARE_SIDE_PAGES
    contents: set[int] = field(default_factory=set)
    """Hashes of the path, size and ETag of the files that were examined."""


class _Site:
    """The index pages below `first`. Unless the site `marks_folders` with a slash, each link is examined.

    Each link that stays in the folder becomes a file, is followed, or is named as skipped. It is dropped silently only if its
    form or the server's answer shows that it has nothing new.
    """

    def __init__(self, walk: Walk, first: Page, *, marks_folders: bool) -> None:
        self._walk = walk
        self._first = first
        self._marks_folders = marks_folders
        self._top = place_of_page(first.url).names
        self._is_generated = is_index(first)
        self._is_static = _is_static(first)
        self._title = _title_of(first)
        self._has_login_form = not self._is_generated and _has_obstacle(first)
        """Some sites have one on every page."""
        self._names_entries = False
        """The text of the links on a generated page is the name of their file, so other links are not part of the listing."""
        self._commands: set[str] = set()
        """The words of the commands that were reported."""

    async def read_all(self) -> Listing:
        walk, first = self._walk, self._first
        if not self._is_generated and last_name(first.url).lower() != last_name(walk.link).lower():
            self._check_start()
        await add_tree(walk, first.url, self._read)
        if self._is_static and not self._is_generated and walk.file_count:
            walk.skip("", "listing.hidden", may_hide_files=False)  # The user has chosen this page.
        await self._add_sizes()
        return await walk.listing("index", "".join(place_of_page(walk.link).names[-1:]))

    def _check_start(self) -> None:
        """Refuse a redirect to something like a login page, but not that from `/files/` to `/files/index.php`."""
        is_own_script = split(self._first.url).path.rpartition("/")[2].startswith("index.")
        if not is_own_script or self._top != place_of_page(self._walk.link).names:
            reason = message("listing.redirected", host=name_of_server(self._first.url))
            raise ListingFailed("listing.failed", error=reason)

    async def _read(self, folder: Folder) -> None:
        with await fetch_index(self._walk, folder.url) if folder.path else self._first as page:
            reading = _Reading(folder, page.url, place_of_page(page.url), is_index(page), _FurtherPages(page.url))
            self._check_redirect(folder, page, reading.place.names)
            with _skipping_rest(folder):
                await self._add_page(reading, page)
        # A link that is examined may turn out to be a page with further links.
        while True:
            with _skipping_rest(folder):
                await self._read_further_pages(reading)
            if not await self._examine_children(reading):
                break
        if extension_of(folder.path) and not (reading.has_entries or _is_surely_folder(reading)):
            raise ListingFailed("listing.viewer")

    async def _read_further_pages(self, reading: _Reading) -> None:
        while url := reading.further.take():
            with await fetch_index(self._walk, url) as page:
                if last_name(page.url) != last_name(url):
                    raise ListingFailed("listing.redirected", host=name_of_server(page.url))
                await self._add_page(reading, page)

    def _check_redirect(self, folder: Folder, page: Page, place: list[str]) -> None:
        """Accept a redirect to the same folder, to another one of the group such as `latest` to `v2`, and to a mirror."""
        wanted = place_of_page(folder.url).names
        is_same_server = name_of_server(page.url) == name_of_server(folder.url)
        if is_same_server and names_below(wanted, place) == []:
            return
        is_above = is_same_server and names_below(place, wanted) is not None
        is_inside = is_same_server and names_below(self._top, place) is not None
        if is_above or not is_index(page) or not (is_inside or place[-1:] == wanted[-1:]):
            raise ListingFailed("listing.redirected", host=name_of_server(page.url))

    def _links_on(self, page: Page, place: Place) -> PageLinks:
        top = self._top if name_of_server(page.url) == name_of_server(self._first.url) else None
        return PageLinks(page.url, origin_of(self._walk, page.url), place, top, is_generated=is_index(page))

    async def _add_page(self, reading: _Reading, page: Page) -> None:
        folder = reading.folder
        if not page.body:
            raise ListingFailed("listing.hidden")
        origin = origin_of(self._walk, page.url)
        if page.next_link:
            reading.further.add_next(folder, self._links_on(page, reading.place), page.next_link)
        if _is_empty(page.body):
            return
        if media_type_of(page.headers) not in error_pages.HTML:
            await _add_json(folder, page, origin)
            reading.has_entries = True
            return
        if not is_index(page) and (self._is_generated or (_is_static(page) and not self._is_static)):
            folder.skip_rest("listing.hidden")
            if _is_static(page):
                folder.add(Child(DEFAULT_NAME, link_to(origin, split(page.url).path, split(page.url).query)))
        elif page is not self._first and not await self._is_listing(reading, page):
            raise ListingFailed("listing.other_page", text=_title_of(page))
        await self._add_html(reading, page)

    async def _is_listing(self, reading: _Reading, page: Page) -> bool:
        """Return whether a page shows a folder, even an empty one, and not a login form or an error."""
        if is_index(page):
            return True
        title, name = _title_of(page), reading.folder.path.rpartition("/")[2]
        is_named = bool(name) and name in re.split(r"[\s/]", title)
        if not (is_named or self._has_login_form) and _has_obstacle(page):
            return False
        is_part_of_site = is_named or title == self._title
        async for _, target in _targets(page, self._links_on(page, reading.place)):
            if isinstance(target, Found) and not target.child.may_be_listing:
                return True
            is_part_of_site |= isinstance(target, Found | Navigation | FurtherPage)
        return is_part_of_site and not _BUSY.search(error_pages.text_of(_start_of(page)))

    async def _add_html(self, reading: _Reading, page: Page) -> None:
        has_length = "Content-Length" in page.headers or "Transfer-Encoding" in page.headers
        if not has_length and b"<html" in page.body[:1024].lower() and b"</html" not in page.body[-65536:].lower():
            raise ListingFailed("listing.malformed")  # nothing else tells a broken connection from the end
        folder, links = reading.folder, self._links_on(page, reading.place)
        is_generated = is_index(page)
        outside = _OutsideLinks(self._walk, folder, is_generated=is_generated)
        async for anchor, target in _targets(page, links):
            if anchor.is_next and not links.is_other_folder(anchor.href):
                reading.further.add_next(folder, links, anchor.href)
                continue
            match target:
                case Found(child, rank, from_top):
                    if is_generated and child.size is None:
                        if _is_name_of(child, anchor.text):
                            self._names_entries = True
                        else:
                            child, rank = child._replace(is_aside=True), rank + 1
                            reading.has_asides = True
                    folder.add(child, rank=rank, from_top=from_top)
                    reading.has_entries |= not (child.is_nameless or from_top)
                    outside.note_entry(anchor)
                case FurtherPage(url):
                    reading.further.add(folder, url)
                case Elsewhere(name):
                    outside.add(anchor, name)
                case Command(word) if word not in self._commands:
                    self._commands.add(word)
                    reason = message("listing.command", link=_shown_link(anchor.href))
                    self._walk.skip("", reason, may_hide_files=False)

    # -- links that don't tell enough -------------------------------------------------------------------------------

    async def _examine_children(self, reading: _Reading) -> bool:
        """Ask the server about the new children whose links leave a doubt. Return whether that has added links."""
        folder = reading.folder
        if not (folder.has_unsized_files or folder.has_variants or reading.has_asides):
            return False
        children = folder.new_children()
        side_pages: list[Child] = []

        async def work() -> None:
            async for child in in_turns(children):
                reading.side_pages_left += not child.is_nameless
                if self._is_doubtful(reading, child):
                    folder.correct(child, await self._examined(reading, child, side_pages))
                if _may_list_files(reading, child) and not self._walk.is_excluded(child.name):
                    self._read_later(reading, child, side_pages)

        await run_all(*(work() for _ in range(CONNECTIONS)))
        for child in side_pages:
            read = self._read_unknown_page if child.is_nameless else self._read_document
            try:
                await read(reading, child)
            except LimitReached:
                raise
            except (GatewayError, ListingFailed):
                # A page with a name stays in the listing as a file, so its download will show the error.
                if child.is_nameless:
                    self._skip_unknown(child)
        return bool(side_pages)

    def _is_doubtful(self, reading: _Reading, child: Child) -> bool:
        if self._walk.is_excluded(child.name):
            return False
        if self._may_be_dead(reading, child) or child.is_unsure:
            return True
        if child.is_folder:
            return False
        if reading.folder.has_rival(child):
            return True
        if child.size is not None:
            return False
        if not self._marks_folders:
            return True
        # `_add_sizes` would notice such a folder, too, but it has a time limit and asks only for selected files.
        if reading.suspects_left and not (reading.folder.has_subfolders or extension_of(child.name)):
            reading.suspects_left -= 1
            return True
        return False

    def _may_be_dead(self, reading: _Reading, child: Child) -> bool:
        return child.is_aside and (self._names_entries or not reading.is_generated)

    async def _examined(self, reading: _Reading, child: Child, side_pages: list[Child]) -> Child | None:
        """Return a child as the response to its link shows it; None if it is no entry."""
        if child.may_be_listing and _shows_listed_file(reading.folder, child):
            return None
        try:
            head = await self._head(child.url)
            is_folder = child.is_folder or await self._is_folder(child, head)
        except LimitReached:
            raise
        except (GatewayError, ListingFailed) as error:
            if isinstance(error, GatewayError) and error.status in (404, 410) and self._may_be_dead(reading, child):
                self._walk.skip(child.name, "listing.dead_link", may_hide_files=False)
            elif child.is_nameless:
                self._skip_unknown(child, error.message)
            elif child.is_unsure:
                self._walk.skip(child.name, error.message)
            else:
                return child  # Its download will show the error.
            return None
        if child.is_folder:
            return child
        if not is_folder:
            return self._as_file(reading, child, head)
        if child.is_nameless and not _gains_slash(child, head):
            parent = child.name.rpartition("/")[0]
            if child.may_be_listing and child.variant and not reading.folder.has_folder(parent):
                reading.has_entries = True
                return Child(parent, child.url, is_folder=True)
            self._read_later(reading, child, side_pages)
            return None
        if self._marks_folders and not child.is_unsure:
            raise _UnmarkedFolder
        return Child(child.name, child.url, is_folder=True)

    def _as_file(self, reading: _Reading, child: Child, head: Page) -> Child | None:
        """Return a file with its name and size; None if it is only another form of one that the folder has."""
        folder = reading.folder
        if child.is_nameless:
            child = child._replace(saved_as=_path_of_nameless(child, head))
            reading.has_entries = True
            reading.side_pages_left += 1
        elif _is_page(head) and not error_pages.names_page(child.name):
            is_beside_file = child.is_aside and folder.has_file(child.name.rpartition(".")[0])  # `a.iso.details`
            if is_beside_file or folder.has_rival(child):
                has_other_link = is_beside_file or folder.has_link(child.name, "")
                self._walk.skip(child.name, "listing.viewer", may_hide_files=not has_other_link)
                return None
        if child.variant or folder.has_variants:
            content = hash((child.saved_as or child.name, head.size, head.headers.get("ETag") or child.url))
            if content in reading.contents:
                return None
            reading.contents.add(content)
        return self._with_size(child, head)._replace(is_unsure=False)

    def _read_later(self, reading: _Reading, child: Child, side_pages: list[Child]) -> None:
        if reading.side_pages_left > 0 and len(side_pages) < MAX_WAITING_LINKS:
            reading.side_pages_left -= 1
            side_pages.append(child)
        elif child.is_nameless:
            self._skip_unknown(child)

    async def _read_unknown_page(self, reading: _Reading, child: Child) -> None:
        """Add the entries of a page such as `?s=2`. It may as well show known ones in another form."""
        with await fetch_index(self._walk, child.url) as page:
            is_same_server = name_of_server(page.url) == name_of_server(child.url)
            if not (is_same_server and page.body and await self._is_listing(reading, page)):
                # A link without a value, such as `?login`, selects no files.
                self._skip_unknown(child, may_hide_files=bool(selectors_of(child.url) - {"login"}))
                return
            # If the folder's own link has `node=5`, then `node=1` may be the folder above it.
            is_other_folder = not selectors_of(f"?{child.variant}").isdisjoint(selectors_of(reading.url))
            async for found in self._new_links(reading, page):
                if is_other_folder or not child.may_be_listing:
                    self._skip_unknown(child)
                    return
                if not found.child.may_be_listing:
                    await self._add_html(reading, page)
                    return
                reading.folder.add(found.child, from_top=found.from_top)

    async def _new_links(self, reading: _Reading, page: Page) -> AsyncIterator[Found]:
        """Yield the links that no other page had. `?lang=de` may add its field to each known link."""
        folder = reading.folder

        def is_new(target: Target) -> bool:
            if not isinstance(target, Found):
                return False
            path = target.child.name if target.from_top else folder.path_of(target.child.name)
            return not folder.has_link(path, target.child.variant)

        samples_left = MAX_SAMPLES
        own_fields = reading.place.fields + place_of_page(page.url).fields
        without_own_fields = self._links_on(page, reading.place._replace(fields=own_fields))
        async for anchor, target in _targets(page, self._links_on(page, reading.place)):
            if isinstance(target, Found) and is_new(target):
                shorter = without_own_fields.target_of(anchor.href, anchor.text, None)
                if is_new(shorter) or isinstance(shorter, FurtherPage):
                    yield target
                elif (
                    samples_left
                    and isinstance(shorter, Found)
                    and not (shorter.child.variant or shorter.child.is_folder)
                ):
                    samples_left -= 1
                    if await self._query_matters(target.child.url):
                        yield target

    async def _query_matters(self, url: str) -> bool:
        """Return whether a link such as `a.csv?year=2023` leads to another file than `a.csv`."""
        try:
            plain, variant = await self._head(url.partition("?")[0]), await self._head(url)
        except GatewayError:
            return False
        is_same = (plain.size, plain.headers.get("ETag")) == (variant.size, variant.headers.get("ETag"))
        return not (is_same or _is_page(plain))

    async def _read_document(self, reading: _Reading, child: Child) -> None:
        """Add the files that a page such as `page2.html` links to."""
        with await fetch_index(self._walk, child.url) as page:
            if page.is_redirected:
                return
            async for _, target in _targets(page, self._links_on(page, reading.place)):
                if isinstance(target, Found) and not target.child.may_be_listing:
                    mentioned = target.child._replace(is_aside=True)
                    reading.folder.add(mentioned, rank=sys.maxsize, from_top=target.from_top)
                    reading.has_asides = True

    def _skip_unknown(self, child: Child, error: str = "", *, may_hide_files: bool = True) -> None:
        url = split(child.url)
        link = _shown_link(f"{url.path.rpartition('/')[2]}?{url.query}".removesuffix("?"))
        reason = (
            message("group.file_error", path=link, error=error) if error else message("listing.unknown_link", link=link)
        )
        self._walk.skip(child.name.rpartition("/")[0], reason, may_hide_files=may_hide_files)

    async def _head(self, url: str) -> Page:
        try:
            return await self._walk.pages.fetch(url, method="HEAD")
        except GatewayError as error:
            # Small servers don't know HEAD, or answer it with a body, which breaks the response.
            if error.code != BAD_RESPONSE or error.kind is FailureKind.THROTTLED:
                raise
        return await self._walk.pages.fetch(url, wants=None)

    async def _is_folder(self, child: Child, head: Page) -> bool:
        if _gains_slash(child, head):
            return True
        if not _is_page(head) or (error_pages.names_page(child.name) and not child.is_nameless):
            return False
        if child.is_unsure:
            return True
        if child.variant or _is_static(head) or head.is_redirected:
            return False
        # A page whose address has no slash must repeat its own name in the links to its files.
        name = split(child.url).path.rpartition("/")[2].encode()
        with await fetch_index(self._walk, child.url) as page:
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


def _is_surely_folder(reading: _Reading) -> bool:
    """Return whether the link, or the web server's own page for that path, shows that it is a folder."""
    folder = reading.folder
    path, name = decode(without_session(split(folder.url).path)), folder.path.rpartition("/")[2]
    return path.endswith(f"/{name}/") or (reading.is_generated and path.endswith(f"/{name}")) or says_folder(folder.url)


def _is_static(page: Page) -> bool:
    """Return whether the page seems to be a file such as index.html."""
    return "Last-Modified" in page.headers


class _OutsideLinks:
    """Reports the links of one page that leave the group's folder. One that looks like an entry keeps it from completing."""

    def __init__(self, walk: Walk, folder: Folder, *, is_generated: bool) -> None:
        self._walk = walk
        self._folder = folder
        self._is_generated = is_generated
        self._section = -1
        self._has_entries = False
        self._waiting: list[tuple[Anchor, str]] = []
        """Links that count only if their section turns out to be the listing, and not a README."""

    def note_entry(self, anchor: Anchor) -> None:
        self._enter(anchor)
        self._has_entries = True
        while self._waiting:
            self._report(*self._waiting.pop())

    def add(self, anchor: Anchor, name: str) -> None:
        if anchor.is_in_frame:
            return
        self._enter(anchor)
        if self._has_entries or anchor.is_in_table or not self._is_generated:
            self._report(anchor, name)
        elif len(self._waiting) < MAX_WAITING_LINKS:
            self._waiting.append((anchor, name))
        else:
            self.note_entry(anchor)
            self._report(anchor, name)

    def _enter(self, anchor: Anchor) -> None:
        if anchor.section != self._section:
            self._section, self._has_entries = anchor.section, False
            self._waiting.clear()

    def _report(self, anchor: Anchor, name: str) -> None:
        is_file = bool(extension_of(name)) and not error_pages.names_page(name)
        is_subfolder = name.endswith("/") and name != "/"
        shows_name = anchor.text == name or (anchor.text == anchor.href and not split(anchor.href).host)
        if shows_name and (is_file or is_subfolder):
            self._walk.skip(self._folder.path_of(name), "listing.elsewhere")
        elif is_binary(name) or (extension_of(anchor.text) and is_binary(anchor.text)):
            # The link has no place in the folder, and every page of the site may repeat it.
            reason = message("listing.link_elsewhere", link=_shown_link(anchor.href))
            self._walk.skip("", reason, may_hide_files=False)


@contextmanager
def _skipping_rest(folder: Folder) -> Iterator[None]:
    """Go on with the children that a folder has, if one of its pages fails."""
    try:
        yield
    except LimitReached:
        raise
    except (GatewayError, ListingFailed) as error:
        if not folder.child_count:
            raise
        folder.skip_rest(error.message)


async def _targets(page: Page, links: PageLinks) -> AsyncIterator[tuple[Anchor, Target]]:
    async for anchor in anchors_in(page.body):
        if anchor.tag == b"base":
            links.set_base(anchor.href)
        elif anchor.tag == b"a":
            yield anchor, links.target_of(anchor.href, anchor.text, anchor.size)
        else:
            yield anchor, None


def _start_of(page: Page) -> str:
    return page.body[: error_pages.INDEX_BYTES].decode(errors="replace")


def _title_of(page: Page) -> str:
    return error_pages.summary_of(page.body[: error_pages.INDEX_BYTES], "")


def _has_obstacle(page: Page) -> bool:
    return find_obstacle(page.url, page.url, _start_of(page)) is not None


def _is_page(head: Page) -> bool:
    return media_type_of(head.headers) in error_pages.HTML and "Content-Disposition" not in head.headers


def _gains_slash(child: Child, head: Page) -> bool:
    asked, answered = without_session(split(child.url).path), without_session(split(head.url).path)
    return head.is_redirected and answered == f"{asked}/"


def _shown_link(href: str) -> str:
    return shown(redact_url(href))


def _is_name_of(child: Child, text: str) -> bool:
    """Return whether the text of a link is the name of its file. Servers cut long names off."""
    if text.endswith("..>"):
        return child.name.strip().startswith(text.removesuffix("..>"))
    return child.name.strip() == text.removesuffix("/")


def _may_list_files(reading: _Reading, child: Child) -> bool:
    """Return whether a file is a web page that may continue a listing. A web server lists all files by itself."""
    is_document = extension_of(child.name) in ("htm", "html") and not (child.is_folder or child.is_unsure)
    return is_document and not reading.is_generated


def _shows_listed_file(folder: Folder, child: Child) -> bool:
    """Return whether a link such as `?view=a.txt` only has the name of a file that another link leads to."""
    parent, slash, _ = child.name.rpartition("/")
    values = values_in(child)
    return len(values) == 1 and (folder.has_file(parent + slash + values[0]) or folder.has_file(values[0]))


def _path_of_nameless(child: Child, head: Page) -> str:
    """Return the path of a file whose link has no name: by the response, by a name in the query, or else by the link."""
    parent, slash, link = child.name.rpartition("/")
    header = head.headers.get("Content-Disposition", "").encode(errors="surrogateescape")
    in_query = (value.rpartition("/")[2] for value in values_in(child) if extension_of(value))
    name = name_from_header(header) or next(in_query, "")
    # In `?path=a.txt&raw=1`, the place is the file itself.
    place = parent.rpartition("/")[2]
    is_place_in_query = bool(place) and place in decode(split(child.url).query.replace("+", " "))
    if is_place_in_query and (name == place or (not name and extension_of(place))):
        return parent
    return parent + slash + (name or link)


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
