"""One listing in progress: its requests, its files and its limits. All sources use it."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing
from io import BytesIO
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain import path_patterns
from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.listing import MAX_ENTRIES, Entry
from ariacluster.domain.task import FailureKind, GroupSpec, TaskSpec
from ariacluster.domain.url_parser import split
from ariacluster_node.gateway.errors import TRY_AGAIN, GatewayError
from ariacluster_node.gateway.response_headers import encoding_of
from ariacluster_node.gateway.session import Response, Session
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.paths import check_path, clean_path, last_name, shown
from ariacluster_node.system.concurrency import in_turns, race

MAX_KEPT_CHARS = 400 * MAX_ENTRIES
"""Limit of all paths and links together."""

MAX_FOLDERS, MAX_FOLDER_CHARS = 250_000, 100_000_000
"""Limits of the folders, and of their paths and links together. They wait in memory until they are read."""

MAX_PAGE_BYTES = 96 * 1024 * 1024
"""WebDAV takes up to 900 bytes for a file, and a folder may have 100,000."""

MAX_FOLDER_BYTES = 32 * 1024 * 1024
"""Enough for 100,000 files with the longest names."""

MAX_TOTAL_BYTES = 1024 * MAX_ENTRIES

SPARE_PAGES, FILES_PER_PAGE = 1_000, 50
"""A listing may have this many pages, and one more for so many files. Real pages have about 1,000 files."""

MAX_REPEATS = 24
"""Folders on one path that may look like one above them. After 32 or 40 symbolic links, a loop would seem to end."""

MAX_VERSION_CHARS = 200
MAX_FILE_BYTES = 2**45
"""A larger size counts as unknown. No usual file system could store the file."""

CONNECTIONS = 6
"""As in browsers. Python's `http.server` drops further ones that arrive at the same time."""

RETRY_DELAYS_S = (0.25, 1.0, 3.0)

MAX_WAIT_S = 300
"""The longest wait that a server may ask for. Hugging Face resets its limits after this time."""

_NEXT = re.compile(r'<([^<>]*+)>[^<>]*?\brel="?next\b', re.IGNORECASE)


class Page(NamedTuple):
    """A whole response. `url`: after redirects."""

    url: str
    headers: Mapping[str, str]
    body: bytes

    @property
    def next_link(self) -> str:
        """The next page according to the header `Link` (RFC 8288); empty if there is none."""
        found = _NEXT.search(",".join(value for name, value in self.headers.items() if name.lower() == "link"))
        return found[1] if found else ""


class Child(NamedTuple):
    """A file or folder in a folder. `url`: the part to append to the folder's. The rest: see `Entry`."""

    name: str
    url: str
    is_folder: bool = False
    size: int | None = None
    version: str = ""


class _Folder(NamedTuple):
    """`path`: as the server has it. `above`: a hash of the names in each folder above it. `loop`: the first folder on its
    path that repeats one."""

    url: str
    path: str = ""
    above: tuple[int, ...] = ()
    repeats: int = 0
    loop: str = ""


class FolderLimit:
    """Ends the listing of one folder before it fills the memory."""

    def __init__(self) -> None:
        self._entries = self._bytes = 0

    def count(self, entry: bytes | str) -> None:
        self._entries, self._bytes = self._entries + 1, self._bytes + len(entry)
        check_count(self._entries)
        if self._bytes > MAX_FOLDER_BYTES:
            raise ListingFailed("listing.too_large")


class Walk:
    """The listing of a group's folder. Its methods raise `ListingFailed` at a limit or a name that can't be used."""

    def __init__(self, spec: TaskSpec, session: Session) -> None:
        self.spec, self.link, self.session = spec, spec.urls[0], session
        group = spec.group or GroupSpec()
        self.entries = EntryTable()
        """The selected files."""
        self.file_count = 0
        """All files, selected or not."""
        self._is_selected = path_patterns.group_selector(group)
        self._is_excluded = path_patterns.matcher(group.exclude)
        self._pages: set[int] = set()
        self._folders = self._folder_chars = self._kept_chars = self._received_bytes = 0

    async def fetch(
        self,
        url: str,
        headers: Mapping[str, str] | None = None,
        method: str = "GET",
        *,
        wants: Callable[[Response], bool] = lambda _: True,
    ) -> Page:
        """Request a page, and again if the server is busy or the connection breaks. Raises `GatewayError`.

        The body stays empty unless `wants` accepts the response by its `head`.
        """
        delays = iter(RETRY_DELAYS_S)
        while True:
            try:
                with closing(await self.session.get(url, headers or {}, method=method)) as response:
                    body = b"" if method == "HEAD" else await self._read(response, wants)
                    return Page(response.url, response.headers, body)
            except GatewayError as error:
                is_temporary = error.kind is FailureKind.THROTTLED or error.status in (TRY_AGAIN, 500)
                if not is_temporary or (delay := next(delays, None)) is None or error.retry_after > MAX_WAIT_S * 1000:
                    raise
                await asyncio.sleep(max(delay, error.retry_after / 1000))

    async def _read(self, response: Response, wants: Callable[[Response], bool]) -> bytes:
        if encoding_of(response.headers):
            await response.decompress()
        await response.read_head()
        if not wants(response):
            return b""
        body = BytesIO()
        async for block in response.blocks():
            self._received_bytes += body.write(block)
            if body.tell() > MAX_PAGE_BYTES or self._received_bytes > MAX_TOTAL_BYTES:
                raise ListingFailed("listing.too_large")
        return body.getvalue()

    def turn_page(self, token: str) -> None:
        """Count a further page, by its token or link."""
        if hash(token) in self._pages:
            raise ListingFailed("listing.endless")
        self._pages.add(hash(token))
        check_pages(len(self._pages), self.file_count)

    def add(self, entry: Entry) -> None:
        """Add a file with its path as the server has it. Only a selected file must have a valid path."""
        path = clean_path(entry.path)
        self.file_count += 1
        self._kept_chars += len(path) + len(entry.url)
        check_count(self.file_count)
        if self._kept_chars > MAX_KEPT_CHARS:
            raise ListingFailed("listing.too_large")
        if not self._is_selected(path):
            return
        check_path(path)
        version = entry.version if len(entry.version) <= MAX_VERSION_CHARS and entry.version.isprintable() else ""
        size, is_renamed = valid_size(entry.size), path != entry.path
        if taken := self.entries.add(replace(entry, path=path, size=size, version=version, is_renamed=is_renamed)):
            raise ListingFailed("listing.collision", path=shown(taken))

    async def descend(
        self, url: str, read: Callable[[str], Awaitable[Sequence[Child]]], workers: int = CONNECTIONS
    ) -> None:
        """Add the files in and below a folder. `read` returns the children of the folder with a link."""
        # Depth first, because a loop that branches has millions of folders in its upper levels.
        folders: asyncio.PriorityQueue[tuple[int, _Folder]] = asyncio.PriorityQueue()
        folders.put_nowait((0, _Folder(url)))

        async def work() -> None:
            while True:
                rank, folder = await folders.get()
                try:
                    children = await read(folder.url)
                except (GatewayError, ListingFailed) as error:
                    if not folder.path:
                        raise
                    path = shown(clean_path(folder.path))
                    raise ListingFailed("listing.subfolder", path=path, error=error.message) from None
                inner = _enter(folder, children)
                async for child in in_turns(children):
                    if found := self._add_child(inner, child):
                        folders.put_nowait((rank - 1, found))
                folders.task_done()

        await race(folders.join(), *(work() for _ in range(workers)))

    def _add_child(self, folder: _Folder, child: Child) -> _Folder | None:
        """Add a file, or return a folder that must be read."""
        original = f"{folder.path}/{child.name}" if folder.path else child.name
        url = folder.url + child.url
        if not child.is_folder:
            if "/" in child.name and self._is_selected(path := clean_path(original)):
                raise ListingFailed("listing.outside", path=shown(path))
            self.add(Entry(path=original, url=url, size=child.size, version=child.version))
            return None
        if self._is_excluded(path := clean_path(original)):
            return None
        if "/" in child.name:
            raise ListingFailed("listing.outside", path=shown(path))
        check_path(path)
        self._folders += 1
        self._folder_chars += len(path) + len(url)
        if self._folders > MAX_FOLDERS or self._folder_chars > MAX_FOLDER_CHARS:
            raise ListingFailed("listing.too_large")
        return folder._replace(url=url, path=original)

    def listing(self, source: str, name: str = "", revision: str = "") -> Listing:
        """Return the result. `name`: by default the last one in the link."""
        if not self.file_count:
            raise ListingFailed("listing.empty")
        name = name or last_name(self.link)
        # The folder of a task can't begin with a tilde.
        name = clean_path(name.lstrip("~") if name.strip(".~") else split(self.link).host.strip("[]"))
        return Listing(source=source, name=name, entries=self.entries, file_count=self.file_count, revision=revision)


def valid_size(size: int | None) -> int | None:
    return size if size is not None and 0 <= size < MAX_FILE_BYTES else None


def check_count(entries: int) -> None:
    """Raise `ListingFailed` if a listing can't have so many entries."""
    if entries > MAX_ENTRIES:
        raise ListingFailed("listing.too_many", most=MAX_ENTRIES)


def check_pages(pages: int, entries: int) -> None:
    """Raise `ListingFailed` if so few entries can't need so many further pages."""
    if pages > SPARE_PAGES + entries // FILES_PER_PAGE:
        raise ListingFailed("listing.endless")


def _enter(folder: _Folder, children: Sequence[Child]) -> _Folder:
    """Return the folder as its children inherit it. Raises `ListingFailed` in a loop."""
    names = sum(hash(child.name) for child in children)
    if names in folder.above:
        # A large folder is less likely to repeat by chance, and costs more to read again.
        weight = min(1 + len(children) // 10, MAX_REPEATS // 2)
        folder = folder._replace(repeats=folder.repeats + weight, loop=folder.loop or folder.path)
        if folder.repeats > MAX_REPEATS:
            raise ListingFailed("listing.loop", path=shown(clean_path(folder.loop)))
    return folder._replace(above=(*folder.above, names))
