"""List a folder of a web server by following the links on its index pages.

A page is "generated" if the web server itself has made it, as Apache and nginx do. Other pages come from scripts or are files
such as index.html. A "side page" is read only to see whether it links to further files, as `?s=2` or `page2.html` may.
"""

import re
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from ariacluster.credential_detection import redact_url
from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.file_names import DEFAULT_NAME, name_from_header
from ariacluster.domain.file_types import extension_of, is_binary
from ariacluster.domain.url_parser import split
from ariacluster.messages import message
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_session import name_of_server
from ariacluster_node.gateway.response_headers import media_type_of
from ariacluster_node.sources.anchors import Anchor, anchors_in
from ariacluster_node.sources.folder_tree import Child, Folder, add_tree
from ariacluster_node.sources.head_requests import (
    UnmarkedFolder,
    add_sizes,
    fetch_head,
    gains_slash,
    is_web_page,
    leads_to_folder,
    query_matters,
    with_size,
)
from ariacluster_node.sources.http_folders import decode, link_to, names_below, origin_of, without_session
from ariacluster_node.sources.index_fetching import (
    fetch_index,
    has_obstacle,
    is_index,
    is_static_page,
    start_of,
    title_of,
)
from ariacluster_node.sources.index_json import add_json_entries, is_empty_list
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
from ariacluster_node.sources.paths import last_name, shown
from ariacluster_node.sources.walk import Walk, check_pages
from ariacluster_node.system.concurrency import in_turns, run_all

MAX_SUSPECTS = 10
"""The most names without an extension that are tested for being folders, in a folder whose page marks no subfolder with a
slash."""

MAX_SAMPLES = 5
"""The most files on a page such as `?lang=de` that are compared with the files of the same name on the folder's own page."""

SPARE_SIDE_PAGES = 100
"""The number of pages, such as `page2.html`, that are read in one folder only to see what they link to. Each entry of the
folder allows one more."""

MAX_WAITING_SIDE_PAGES = 1_000
"""The most pages that may wait in memory to be searched for further links."""

MAX_WAITING_LINKS = 1_000
"""The number of links in a row that leave the folder, from which they count as an index and not as a footer."""

MAX_UNREAD_CHARS = 1_000_000
"""The most characters in the links to a folder's unread pages together, which wait in memory."""

_BUSY = re.compile(
    r"too many requests|rate.limit|slow down|try (?:again )?later|temporarily unavailable", re.IGNORECASE
)


async def list_index(walk: Walk, first: Page | None = None) -> Listing:
    """List a folder and its subfolders by their index pages. `first` is the folder's own page, if it was requested already."""
    url = PAGING.sub("", walk.link.partition("#")[0]).rstrip("?&")
    if first and url != walk.link:
        first.close()
        first = None
    try:
        return await _Site(walk, first or await fetch_index(walk, url), marks_folders=True).read_all()
    except UnmarkedFolder:
        walk.start_over()
    return await _Site(walk, await fetch_index(walk, url), marks_folders=False).read_all()


@dataclass
class _Reading:
    """The state of one folder while its pages are read."""

    folder: Folder
    url: str
    """The URL of the folder's first page, after redirects."""
    place: Place
    is_generated: bool
    further: _FurtherPages
    has_entries: bool = False
    """Whether a link on the folder's pages has led to a file or folder."""
    has_asides: bool = False
    """Whether the folder has children that a page only mentions, and that may not exist (`Child.is_aside`)."""
    suspects_left: int = MAX_SUSPECTS
    side_pages_left: int = SPARE_SIDE_PAGES
    contents: set[int] = field(default_factory=set)
    """Hashes of the path, size and ETag of the examined files, to recognize two links to the same file."""


class _Site:
    """Reads the index pages in and below the folder whose page is `first`.

    `marks_folders` assumes that links to folders end in a slash; without it, each link is examined with a request. Each link
    that stays in the folder becomes a file, is followed, or is reported as skipped. A link is dropped silently only if its form
    or the server's answer shows that it has nothing new.
    """

    def __init__(self, walk: Walk, first: Page, *, marks_folders: bool) -> None:
        self._walk = walk
        self._first = first
        self._marks_folders = marks_folders
        self._top = place_of_page(first.url).names
        self._is_generated = is_index(first)
        self._is_static = is_static_page(first)
        self._title = title_of(first)
        self._has_login_form = not self._is_generated and has_obstacle(first)
        """Whether the first page has a login form. Some sites have one on every page, so there it doesn't mean a refusal."""
        self._names_entries = False
        """Whether the site's generated pages show a file's name as the text of its link. If so, links with other texts are not
        part of the index."""
        self._commands: set[str] = set()
        """The words, such as `delete`, of the command links that have been reported as skipped. Each is reported once."""

    async def read_all(self) -> Listing:
        walk, first = self._walk, self._first
        if not self._is_generated and last_name(first.url).lower() != last_name(walk.link).lower():
            self._check_start()
        await add_tree(walk, first.url, self._read)
        if self._is_static and not self._is_generated and walk.file_count:
            # A stored page such as index.html may omit files. That doesn't keep the group from completing, because the
            # user has chosen this page.
            walk.skip("", "listing.hidden", may_hide_files=False)
        if self._marks_folders:
            await add_sizes(walk)
        return await walk.listing("index", "".join(place_of_page(walk.link).names[-1:]))

    def _check_start(self) -> None:
        """Raise `ListingFailed` if the folder's link has redirected to another page, such as a login.

        A redirect from `/files/` to `/files/index.php` is fine.
        """
        is_own_script = split(self._first.url).path.rpartition("/")[2].startswith("index.")
        if not is_own_script or self._top != place_of_page(self._walk.link).names:
            reason = message("listing.redirected", host=name_of_server(self._first.url))
            raise ListingFailed("listing.failed", error=reason)

    async def _read(self, folder: Folder) -> None:
        page = await fetch_index(self._walk, folder.url) if folder.path else self._first
        with page:
            reading = _Reading(folder, page.url, place_of_page(page.url), is_index(page), _FurtherPages(page.url))
            self._check_redirect(folder, page, reading.place.names)
            with _skipping_rest(folder):
                await self._add_page(reading, page)
        # Repeat until nothing is new, because an examined link may turn out to be a page with further links.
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
        """Raise `ListingFailed` if the request for a folder's page was redirected to a page that doesn't stand for it.

        A redirect may lead to the same folder, to another folder of the group (`latest` to `v2`), or to another server.
        """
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
        if is_empty_list(page.body):
            return
        if media_type_of(page.headers) not in error_pages.HTML:
            await add_json_entries(folder, page, origin)
            reading.has_entries = True
            return
        if not is_index(page) and (self._is_generated or (is_static_page(page) and not self._is_static)):
            folder.skip_rest("listing.hidden")
            if is_static_page(page):
                folder.add(Child(DEFAULT_NAME, link_to(origin, split(page.url).path, split(page.url).query)))
        elif page is not self._first and not await self._is_folder_index(reading, page):
            raise ListingFailed("listing.other_page", text=title_of(page))
        await self._add_html(reading, page)

    async def _is_folder_index(self, reading: _Reading, page: Page) -> bool:
        """Return whether a page shows a folder, even an empty one, and not a login form or an error."""
        if is_index(page):
            return True
        title, name = title_of(page), reading.folder.path.rpartition("/")[2]
        is_named = bool(name) and name in re.split(r"[\s/]", title)
        if not (is_named or self._has_login_form) and has_obstacle(page):
            return False
        is_part_of_site = is_named or title == self._title
        async for _, target in _targets(page, self._links_on(page, reading.place)):
            if isinstance(target, Found) and not target.child.may_be_index:
                return True
            is_part_of_site |= isinstance(target, Found | Navigation | FurtherPage)
        return is_part_of_site and not _BUSY.search(error_pages.text_of(start_of(page)))

    async def _add_html(self, reading: _Reading, page: Page) -> None:
        has_length = "Content-Length" in page.headers or "Transfer-Encoding" in page.headers
        if not has_length and b"<html" in page.body[:1024].lower() and b"</html" not in page.body[-65536:].lower():
            raise ListingFailed("listing.malformed")  # Without a length, only `</html` shows that the page is whole.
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
        """Ask the server about the new children whose links don't tell what they are, and read the side pages among them.

        Return whether there were such pages, which may have added further children.
        """
        folder = reading.folder
        if not (folder.has_unsized_files or folder.has_variants or reading.has_asides):
            return False
        children = folder.new_children()
        side_pages: list[Child] = []

        async def work() -> None:
            async for child in in_turns(children):
                if not child.is_nameless:
                    reading.side_pages_left += 1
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
            except GatewayError, ListingFailed:
                # A page with a name stays in the listing as a file, so its download will show the error.
                if child.is_nameless:
                    self._skip_unknown(child)
        return bool(side_pages)

    def _is_doubtful(self, reading: _Reading, child: Child) -> bool:
        """Return whether a request is needed to tell if a child exists, is a folder, or is the same file as another."""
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
        # A name without an extension may be a folder that lacks its slash.
        # `add_sizes` would notice such a folder, too, but it has a time limit and asks only for selected files.
        if reading.suspects_left and not (reading.folder.has_subfolders or extension_of(child.name)):
            reading.suspects_left -= 1
            return True
        return False

    def _may_be_dead(self, reading: _Reading, child: Child) -> bool:
        """Return whether a child is only mentioned on a page, and so may not exist."""
        return child.is_aside and (self._names_entries or not reading.is_generated)

    async def _examined(self, reading: _Reading, child: Child, side_pages: list[Child]) -> Child | None:
        """Request a child's link, and return the child as the response shows it; None if it is no file or folder to list."""
        if child.may_be_index and _shows_listed_file(reading.folder, child):
            return None
        try:
            head = await fetch_head(self._walk, child.url)
            is_folder = child.is_folder or await leads_to_folder(self._walk, child, head)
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
                # The file stays in the listing, so that its download will show the error.
                return child
            return None
        if child.is_folder:
            return child
        if not is_folder:
            return self._as_file(reading, child, head)
        if child.is_nameless and not gains_slash(child, head):
            parent = child.name.rpartition("/")[0]
            if child.may_be_index and child.variant and not reading.folder.has_folder(parent):
                reading.has_entries = True
                return Child(parent, child.url, is_folder=True)
            self._read_later(reading, child, side_pages)
            return None
        if self._marks_folders and not child.is_unsure:
            raise UnmarkedFolder
        return Child(child.name, child.url, is_folder=True)

    def _as_file(self, reading: _Reading, child: Child, head: Page) -> Child | None:
        """Return a child with the name and size from its response `head`; None if it is only another link to a listed file."""
        folder = reading.folder
        if child.is_nameless:
            child = child._replace(saved_as=_path_of_nameless(child, head))
            reading.has_entries = True
            reading.side_pages_left += 1
        elif is_web_page(head) and not error_pages.names_page(child.name):
            # A page such as `a.iso.details` only describes the file `a.iso` beside it.
            is_beside_file = child.is_aside and folder.has_file(child.name.rpartition(".")[0])
            if is_beside_file or folder.has_rival(child):
                has_other_link = is_beside_file or folder.has_link(child.name, "")
                self._walk.skip(child.name, "listing.viewer", may_hide_files=not has_other_link)
                return None
        if child.variant or folder.has_variants:
            content = hash((child.saved_as or child.name, head.size, head.headers.get("ETag") or child.url))
            if content in reading.contents:
                return None
            reading.contents.add(content)
        return with_size(self._walk, child, head)._replace(is_unsure=False)

    def _read_later(self, reading: _Reading, child: Child, side_pages: list[Child]) -> None:
        if reading.side_pages_left > 0 and len(side_pages) < MAX_WAITING_SIDE_PAGES:
            reading.side_pages_left -= 1
            side_pages.append(child)
        elif child.is_nameless:
            self._skip_unknown(child)

    async def _read_unknown_page(self, reading: _Reading, child: Child) -> None:
        """Read a page such as `?s=2`, and add its entries if it has new ones.

        It may also just show the known ones in another form.
        """
        with await fetch_index(self._walk, child.url) as page:
            is_same_server = name_of_server(page.url) == name_of_server(child.url)
            if not (is_same_server and page.body and await self._is_folder_index(reading, page)):
                # A link without a value, such as `?login`, selects no files.
                self._skip_unknown(child, may_hide_files=bool(selectors_of(child.url) - {"login"}))
                return
            # If the folder's own link has `node=5`, a link with `node=1` may show another folder, such as the one above.
            is_other_folder = not selectors_of(f"?{child.variant}").isdisjoint(selectors_of(reading.url))
            async for found in self._new_links(reading, page):
                if is_other_folder or not child.may_be_index:
                    self._skip_unknown(child)
                    return
                if not found.child.may_be_index:
                    await self._add_html(reading, page)
                    return
                reading.folder.add(found.child, from_top=found.from_top)

    async def _new_links(self, reading: _Reading, page: Page) -> AsyncIterator[Found]:
        """Yield the links on a page that no other page has had.

        A page such as `?lang=de` may add its own field to each known link, which doesn't make these links new.
        """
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
                elif samples_left and _is_plain_file(shorter):
                    samples_left -= 1
                    if await query_matters(self._walk, target.child.url):
                        yield target

    async def _read_document(self, reading: _Reading, child: Child) -> None:
        """Add the files that a page such as `page2.html` links to."""
        with await fetch_index(self._walk, child.url) as page:
            if page.is_redirected:
                return
            async for _, target in _targets(page, self._links_on(page, reading.place)):
                if isinstance(target, Found) and not target.child.may_be_index:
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


class _FurtherPages:
    """The links to the further pages of a long index whose first page is `url`. Each is read once."""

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
        """Add the page that a link with `rel="next"` leads to. If it can't be followed, report the folder as incomplete."""
        if (server := links.server_of(href)) == self._server:
            self.add(folder, links.url_of(href))
        elif server:
            folder.skip_rest(message("listing.redirected", host=shown(server)))
        elif href.rstrip(";") not in ("javascript:", "javascript:void(0)"):
            # These two `javascript:` links only mark a disabled "next" button. Any other may lead to further files.
            folder.skip_rest(message("listing.unknown_link", link=shown(href)))

    def take(self) -> str:
        """Return the link of an unread page; empty if there is none."""
        url = self._unread.pop() if self._unread else ""
        self._unread_chars -= len(url)
        return url


def _is_surely_folder(reading: _Reading) -> bool:
    """Return whether the link that was read clearly stands for a folder: by a trailing slash, a generated page, or `dir=`."""
    folder = reading.folder
    path, name = decode(without_session(split(folder.url).path)), folder.path.rpartition("/")[2]
    return path.endswith(f"/{name}/") or (reading.is_generated and path.endswith(f"/{name}")) or says_folder(folder.url)


class _OutsideLinks:
    """Reports the links of one page that leave the group's folder as skipped.

    A link that looks like an entry of the index keeps the group from completing. `is_generated` says that the web server
    itself has made the page.
    """

    def __init__(self, walk: Walk, folder: Folder, *, is_generated: bool) -> None:
        self._walk = walk
        self._folder = folder
        self._is_generated = is_generated
        self._section = -1
        self._has_entries = False
        self._waiting: list[tuple[Anchor, str]] = []
        """The links that are reported only if their section of the page turns out to be the index, and not a README."""

    def note_entry(self, anchor: Anchor) -> None:
        """Note a link to a file or folder inside, which shows that its section of the page is the index."""
        self._enter(anchor)
        self._has_entries = True
        while self._waiting:
            self._report(*self._waiting.pop())

    def add(self, anchor: Anchor, name: str) -> None:
        """Note a link to `name`, a file or folder outside the folder that is being listed, to report it as skipped.

        Links in the page's header, footer or menu are ignored.
        """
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
            # The link is reported for the whole group and doesn't block it, because every page of the site may repeat it.
            reason = message("listing.link_elsewhere", link=_shown_link(anchor.href))
            self._walk.skip("", reason, may_hide_files=False)


def _shown_link(href: str) -> str:
    """Return a link for a message: shortened, and without its secrets."""
    return shown(redact_url(href))


@contextmanager
def _skipping_rest(folder: Folder) -> Iterator[None]:
    """If reading a page fails in the block, keep the folder's children so far and report the rest as skipped."""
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
        if anchor.tag == "base":
            links.set_base(anchor.href)
        elif anchor.tag == "a":
            yield anchor, links.target_of(anchor.href, anchor.text, anchor.size)
        else:
            yield anchor, None


def _is_plain_file(target: Target) -> bool:
    """Return whether a link leads to a file, and has no query fields of unknown meaning."""
    return isinstance(target, Found) and not (target.child.variant or target.child.is_folder)


def _is_name_of(child: Child, text: str) -> bool:
    """Return whether the text of a link is the name of its file. Servers cut long names off."""
    if text.endswith("..>"):
        return child.name.strip().startswith(text.removesuffix("..>"))
    return child.name.strip() == text.removesuffix("/")


def _may_list_files(reading: _Reading, child: Child) -> bool:
    """Return whether a child is an HTML file that may link to further files of the folder, such as `page2.html`.

    That is never needed in a generated index, which lists all files by itself.
    """
    is_document = extension_of(child.name) in ("htm", "html") and not (child.is_folder or child.is_unsure)
    return is_document and not reading.is_generated


def _shows_listed_file(folder: Folder, child: Child) -> bool:
    """Return whether a link such as `?view=a.txt` only has the name of a file that another link leads to."""
    parent, slash, _ = child.name.rpartition("/")
    values = values_in(child)
    return len(values) == 1 and (folder.has_file(parent + slash + values[0]) or folder.has_file(values[0]))


def _path_of_nameless(child: Child, head: Page) -> str:
    """Return the path for a file whose link has no name, such as `get.php?id=5`.

    The name comes from the response's Content-Disposition, else from a file name in the query, else from the link itself.
    """
    parent, slash, link = child.name.rpartition("/")
    header = head.headers.get("Content-Disposition", "").encode(errors="surrogateescape")
    in_query = (value.rpartition("/")[2] for value in values_in(child) if extension_of(value))
    name = name_from_header(header) or next(in_query, "")
    # In `?path=a.txt&raw=1`, what was taken for the parent folder is the file itself.
    place = parent.rpartition("/")[2]
    is_place_in_query = bool(place) and place in decode(split(child.url).query.replace("+", " "))
    if is_place_in_query and (name == place or (not name and extension_of(place))):
        return parent
    return parent + slash + (name or link)
