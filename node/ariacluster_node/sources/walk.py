"""One listing in progress: its files, the entries that it skips, and its limits. All sources use it."""

from collections import Counter

from msgspec.structs import replace

from ariacluster.domain import path_patterns
from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.file_names import numbered
from ariacluster.domain.listing import MAX_ENTRIES, Entry, SkippedEntry
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster.domain.url_parser import split
from ariacluster.messages import message, shorten
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.gguf import tags_of
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.namesakes import Namesakes
from ariacluster_node.sources.page_requests import LimitReached, PageRequests
from ariacluster_node.sources.paths import clean_path, last_name, problem_of, shown
from ariacluster_node.system.concurrency import in_turns

MAX_KEPT_CHARS = 400 * MAX_ENTRIES
"""The most characters in all paths and links of a listing together."""

MAX_DISPLACED_CHARS = 2_000_000
"""The most characters in the paths and links of files whose name is taken. These files wait in memory until the end of the
listing, when they get a number."""

SPARE_PAGES, FILES_PER_PAGE = 1_000, 50
"""A listing may take `SPARE_PAGES` index pages, plus one per `FILES_PER_PAGE` files. Real pages have about 1,000 files."""

MAX_VERSION_CHARS = 200
MAX_REASON_CHARS = 600

MAX_FILE_BYTES = 2**45
"""The size from which a listed size counts as unknown, because no usual file system could store the file."""


class Walk:
    """One listing in progress, which collects the files of a group's folder. Its methods raise `LimitReached` at a limit."""

    def __init__(self, spec: TaskSpec, session: OriginSession, pages: PageRequests) -> None:
        self.spec, self.link, self.session = spec, spec.urls[0], session
        self.pages = pages
        group = spec.group or GroupSpec()
        # A group with quantization tags keeps all files for now, because the right ones can be chosen only among all of them.
        # So does a model that is synced, because an excluded file that it still has must be compared with the new commit.
        self._is_selected = path_patterns.group_selector(GroupSpec() if tags_of(group) or group.revision else group)
        self._exclusions = [
            path_patterns.matcher(selection.exclude) for selection in path_patterns.selections_of(group)
        ]
        self._page_tokens: set[int] = set()
        self.start_over()

    def start_over(self) -> None:
        """Forget all entries."""
        self.entries = EntryTable()
        """The files that the group's patterns select, and the skipped entries."""
        self._namesakes = Namesakes(self.entries)
        self.file_count = 0
        """The number of all files that were found, selected or not."""
        self._displaced: list[Entry] = []
        self._kept_chars = self._displaced_chars = 0

    def is_excluded(self, path: str) -> bool:
        """Return whether the user wants nothing at or below a path, which is given as the server has it."""
        cleaned = clean_path(path)
        return all(excludes(cleaned) for excludes in self._exclusions)

    def turn_page(self, token: str) -> None:
        """Count a further index page by its token or link. Raises `LimitReached` if pages repeat or are too many."""
        if hash(token) in self._page_tokens:
            raise LimitReached("listing.endless")
        self._page_tokens.add(hash(token))
        check_pages(len(self._page_tokens), self.file_count)

    def add(self, entry: Entry) -> None:
        """Add a file with its path as the server has it, or skip it if no file can have that path."""
        path = clean_path(entry.path)
        if problem := problem_of(path):
            self.skip(entry.path, problem)
            return
        self.file_count += 1
        check_count(self.file_count)
        self._count_chars(len(path) + len(entry.url))
        if self._is_selected(path):
            is_usable = len(entry.version) <= MAX_VERSION_CHARS and entry.version.isprintable()
            version = entry.version if is_usable else ""
            size = valid_size(entry.size)
            entry = replace(entry, path=path, size=size, version=version, is_renamed=path != entry.path)
            self._namesakes.note(entry)
            self._place(entry)

    def _place(self, entry: Entry) -> None:
        """Store a file. If its path is taken, one of the two files is set aside to get a number later.

        A folder keeps the path before a file, and a file that has this name on the server before one that was renamed. The
        order of the listing must not matter, or a sync could swap two files.
        """
        while taken := self.entries.add(entry):
            if (found := self.entries.find(taken)) is None:
                # An empty file with a folder's name is dropped, because some tools mark a folder on S3 with an empty object.
                if entry.size != 0:
                    self._displace(entry)
                return
            other = found.entry
            if other.url == entry.url:
                self.file_count -= 1
                return
            if taken == entry.path and (other.is_renamed, other.url) < (entry.is_renamed, entry.url):
                self._displace(entry)
                return
            self.entries.remove(taken)
            self._displace(other)

    def _displace(self, entry: Entry) -> None:
        self._displaced_chars += len(entry.path) + len(entry.url)
        if self._displaced_chars > MAX_DISPLACED_CHARS:
            self.skip(entry.path, "listing.collision")
        else:
            self._displaced.append(entry)

    async def _number_displaced(self) -> None:
        numbers = Counter[str]()
        async for entry in in_turns(sorted(self._displaced, key=lambda entry: entry.url)):
            folder, slash, name = entry.path.rpartition("/")
            while True:
                numbers[entry.path] += 1
                path = folder + slash + numbered(name, numbers[entry.path])
                if problem_of(path) or not self._is_selected(path):
                    self.skip(entry.path, "listing.collision")
                    break
                renamed = replace(entry, path=path, is_renamed=True)
                if not self.entries.add(renamed):
                    self._namesakes.note_move(renamed)
                    break

    def skip(self, path: str, reason: str, *, may_hide_files: bool = True) -> None:
        """Report an entry that is left out, by its path as the server has it. `reason` is a message.

        `may_hide_files` says that wanted files may be missing because of it, which keeps the group from completing.
        """
        if path and self.is_excluded(path):
            return
        entry = SkippedEntry(shown(clean_path(path)), shorten(reason, MAX_REASON_CHARS), may_hide_files)
        self._count_chars(len(entry.path) + len(entry.reason))
        self.entries.skip(entry)

    def forget_skipped_below(self, path: str) -> None:
        """Forget the skipped entries inside a folder, whose path is given as the server has it."""
        self.entries.forget_skipped_below(shown(clean_path(path)))

    def _count_chars(self, chars: int) -> None:
        self._kept_chars += chars
        if self._kept_chars > MAX_KEPT_CHARS:
            raise LimitReached("listing.too_large")

    async def listing(self, source: str, name: str = "", revision: str = "") -> Listing:
        """Finish the listing and return it. Raises `ListingFailed` if it has no file.

        `name` is the name for the folder; by default, it is the last name in the link.
        """
        if not self.file_count:
            if (first := next(self.entries.skipped(), None)) is None:
                raise ListingFailed("listing.empty")
            raise ListingFailed("listing.all_skipped", error=describe(first))
        await self._number_displaced()
        name = (name or last_name(self.link)).replace("/", "_")
        # The folder of a task can't begin with a tilde.
        name = clean_path(name.lstrip("~") if name.strip(".~") else split(self.link).host.strip("[]"))
        return Listing(
            source=source,
            name=name,
            entries=self.entries,
            file_count=self.file_count,
            revision=revision,
            namesakes=self._namesakes if self._namesakes.has_files else None,
        )


def describe(entry: SkippedEntry) -> str:
    """Return a message that gives the path of a skipped entry and the reason why it was skipped."""
    return message("group.file_error", path=entry.path, error=entry.reason) if entry.path else entry.reason


def valid_size(size: int | None) -> int | None:
    """Return a size that a server has listed, or None if it is negative or impossibly large."""
    return size if size is not None and 0 <= size < MAX_FILE_BYTES else None


def check_count(entries: int) -> None:
    """Raise `LimitReached` if this is more entries than a listing may have."""
    if entries > MAX_ENTRIES:
        raise LimitReached("listing.too_many", most=MAX_ENTRIES)


def check_pages(pages: int, entries: int) -> None:
    """Raise `LimitReached` if a listing takes far more index pages than its entries need, which suggests that it never ends."""
    if pages > SPARE_PAGES + entries // FILES_PER_PAGE:
        raise LimitReached("listing.endless")
