"""Read a folder and its subfolders one by one, as index pages, WebDAV, FTP and SFTP require."""

import asyncio
import marshal
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from itertools import accumulate
from typing import NamedTuple

from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.file_types import extension_of
from ariacluster.domain.listing import Entry
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.sources.entry_table import ROWS_PER_QUERY, TemporaryDatabase
from ariacluster_node.sources.page_requests import CONNECTIONS, LimitReached
from ariacluster_node.sources.paths import clean_path, problem_of
from ariacluster_node.sources.walk import MAX_KEPT_CHARS, Walk, check_count
from ariacluster_node.system.concurrency import in_turns, race

MAX_FOLDERS = 250_000

MAX_FOLDER_CHARS = 32 * 1024 * 1024
"""The most characters in all names of one folder together. It is enough for 100,000 files with the longest names."""

MAX_REPEATS = 24
"""The most folders on one path that may have the same children as a folder above them, before the path counts as a loop. It
must be below 32, because servers stop following symbolic links after 32 or 40, so that a loop would seem to end."""


class Child(NamedTuple):
    """A file or subfolder that a folder's index names."""

    name: str
    """The name as the server has it. It contains slashes if a page links to something in a subfolder."""
    url: str
    is_folder: bool = False
    size: int | None = None
    version: str = ""
    """A text that changes whenever the file does, such as its date or ETag; empty if unknown."""
    is_unsure: bool = False
    """Whether only a further request can tell if this is a file or a folder."""
    is_nameless: bool = False
    """Whether the real name is unknown, so that `name` is only the end of a link, such as `get.php?id=5`."""
    saved_as: str = ""
    """The path that the server has revealed for a nameless file. Several files may have the same path."""
    variant: str = ""
    """The query fields of the link whose meaning is unknown, such as `year=2023`. Links with the same name and other fields may
    be other files."""
    may_be_index: bool = False
    """Whether the link has the path of an index page, as `?s=2` has, and so may only show its folder in another way."""
    is_aside: bool = False
    """Whether a page only mentions the file, as a README does, instead of having it as an entry. Such a file need not exist."""


class _Level(NamedTuple):
    """The facts about one folder on the current path that are needed to detect a loop of symbolic links."""

    fingerprint: int
    """A hash of the names of the folder's children."""
    child_count: int
    path_length: int


class Folder:
    """A folder that is being read. Its children are stored on the disk as they are added."""

    def __init__(self, tree: _Tree, number: int, url: str, path: str) -> None:
        self.url = url
        self.path = path
        """The path below the group's folder, as the server spells it; empty for the group's folder itself."""
        self.number = number
        self.child_count = 0
        self.fingerprint = 0
        """A hash of the names of the children, by which a loop of symbolic links is recognized."""
        self.has_subfolders = self.has_unsized_files = self.has_variants = False
        self._tree = tree
        self._chars = self._last_yielded = 0

    def path_of(self, name: str) -> str:
        """Return the path of this folder's child `name`, relative to the group's folder."""
        return f"{self.path}/{name}" if self.path else name

    def add(self, child: Child, *, rank: int = 0, from_top: bool = False) -> None:
        """Add a child. Of several links to the same child, the one with the lowest `rank` counts. Raises `LimitReached`.

        With `from_top`, the child's name is relative to the group's folder instead of this one.
        """
        self._chars += len(child.name)
        if self._chars > MAX_FOLDER_CHARS:
            raise LimitReached("listing.too_large")
        path = child.name if from_top else self.path_of(child.name)
        if not {"", ".", ".."}.isdisjoint(child.name.split("/")):
            self._tree.walk.skip(path, "listing.outside")
            return
        if not from_top:
            self.child_count += 1
            self.fingerprint += hash(child.name)
            self.has_subfolders |= child.is_folder
        self.has_unsized_files |= child.size is None and not child.is_folder
        self.has_variants |= bool(child.variant)
        self._tree.store(self.number, Child(path, *child[1:]), rank)

    def children(self) -> Iterator[Child]:
        """Yield the children that no other folder has linked to before. Their names are whole paths."""
        return (child for _, child in self._tree.rows("parent = ?", self.number))

    def new_children(self) -> Iterator[Child]:
        """Yield the `children` that no earlier call has yielded."""
        for number, child in self._tree.rows("parent = ?", self.number, after=self._last_yielded):
            self._last_yielded = number
            yield child

    def has_link(self, path: str, variant: str) -> bool:
        """Return whether any page has linked to this path with this `Child.variant`, even if the child was removed since."""
        return self._tree.exists("path = ? AND variant = ?", _key(path), _key(variant))

    def has_folder(self, path: str) -> bool:
        """Return whether a folder with this path has been found anywhere in the listing so far."""
        return self._tree.has_folder(path)

    def has_file(self, path: str) -> bool:
        """Return whether a file with this path has been found anywhere in the listing so far."""
        return self._tree.has_file(path)

    def has_rival(self, child: Child) -> bool:
        """Return whether another link has this child's path but another query, as `a.csv?year=2023` and `a.csv` do."""
        condition = "path = ? AND NOT is_folder AND variant != ? AND child NOTNULL"
        return self.has_variants and self._tree.exists(condition, _key(child.name), _key(child.variant))

    def correct(self, child: Child, corrected: Child | None) -> None:
        """Replace one of this folder's `children` by `corrected`, or remove it if that is None."""
        self._tree.correct(self.number, child, corrected)

    def skip_rest(self, reason: str) -> None:
        """Report that this folder could not be read completely, and so may have further children. `reason` is a message."""
        self._tree.walk.skip(self.path, reason)


Read = Callable[[Folder], Awaitable[None]]
"""Reads one folder from the server and adds its children. If it raises `GatewayError` or `ListingFailed`, the children that it
has added still count."""


async def add_tree(walk: Walk, url: str, read: Read, workers: int = CONNECTIONS) -> None:
    """Add the files in and below a folder. Raises the error of `read` only if nothing at all could be read."""
    with closing(TemporaryDatabase()) as database:
        await _Tree(walk, database, read).run(url, workers)


class _Tree:
    """All children that were found, and the folders that are still to be read."""

    def __init__(self, walk: Walk, database: TemporaryDatabase, read: Read) -> None:
        self.walk = walk
        self._run = database.run
        self._read = read
        self._run(
            "CREATE TABLE found (id INTEGER PRIMARY KEY, path BLOB, is_folder, variant BLOB, parent, rank, child,"
            " UNIQUE (path, variant, is_folder))"
        )
        self._run("CREATE INDEX by_parent ON found (parent)")
        self._run("CREATE TABLE unread (path BLOB PRIMARY KEY, depth, folder) WITHOUT ROWID")
        self._run("CREATE INDEX by_depth ON unread (depth)")
        self._tickets: asyncio.Queue[None] = asyncio.Queue()
        """A queue with one item for each folder that was added to the table `unread`, which wakes a worker."""
        self._loops: set[str] = set()
        self._child_count = self._folder_count = self._stored_bytes = 0

    async def run(self, url: str, workers: int) -> None:
        self._enqueue(url, "", [])
        await race(self._tickets.join(), *(self._work() for _ in range(workers)))
        # Files enter the listing only now, because a loop of symbolic links is noticed only after many of its files were found.
        async for _, child in in_turns(self.rows("NOT is_folder")):
            path = child.saved_as or child.name
            if self._is_view_of_file(path):
                self.walk.skip(path, "listing.viewer", may_hide_files=False)
            else:
                self.walk.add(Entry(path=path, url=child.url, size=child.size, version=child.version))

    def store(self, parent: int, child: Child, rank: int) -> None:
        data = marshal.dumps(tuple(child))
        self._count_bytes(len(data))
        self._child_count += self._run(
            "INSERT INTO found VALUES (NULL, ?, ?, ?, ?, ?, ?) ON CONFLICT (path, variant, is_folder) DO UPDATE"
            " SET rank = excluded.rank, child = excluded.child WHERE parent = excluded.parent AND rank > excluded.rank",
            *(_key(child.name), child.is_folder, _key(child.variant), parent, rank, data),
        ).rowcount
        check_count(self._child_count - self._folder_count)

    def correct(self, parent: int, child: Child, corrected: Child | None) -> None:
        # A removed child keeps its row in the table, so that another link to that child doesn't bring it back.
        is_same = corrected is not None and (corrected.name, corrected.is_folder) == (child.name, child.is_folder)
        data = marshal.dumps(tuple(corrected)) if corrected and is_same else None
        self._run(
            "UPDATE found SET child = ? WHERE path = ? AND variant = ? AND is_folder = ?",
            *(data, _key(child.name), _key(child.variant), child.is_folder),
        )
        if corrected and not is_same:
            self.store(parent, corrected, 0)

    def exists(self, condition: str, *values: bytes) -> bool:
        return bool(self._run(f"SELECT 1 FROM found WHERE {condition}", *values).fetchone())

    def has_folder(self, path: str) -> bool:
        return not path or self.exists("path = ? AND is_folder", _key(path))

    def has_file(self, path: str) -> bool:
        return self.exists("path = ? AND NOT is_folder AND child NOTNULL", _key(path))

    def _is_view_of_file(self, path: str) -> bool:
        """Return whether a path is only a page about a listed file, as `a.zip/view` is.

        A path with an extension doesn't count, because it may be a file of its own.
        """
        if extension_of(path):
            return False
        while not self.has_folder(path := path.rpartition("/")[0]):
            if self.has_file(path):
                return True
        return False

    def rows(self, condition: str, *values: int, after: int = 0) -> Iterator[tuple[int, Child]]:
        """Yield the number and the child of each row above `after` that meets the SQL `condition`, in the order of arrival."""
        query = f"SELECT id, child FROM found WHERE {condition} AND id > ? ORDER BY id LIMIT ?"
        while rows := self._run(query, *values, after, ROWS_PER_QUERY).fetchall():
            yield from ((number, Child(*marshal.loads(data))) for number, data in rows if data)
            after = rows[-1][0]

    def _count_bytes(self, size: int) -> None:
        self._stored_bytes += size
        if self._stored_bytes > MAX_KEPT_CHARS:
            raise LimitReached("listing.too_large")

    def _enqueue(self, url: str, path: str, above: list[_Level]) -> None:
        self._folder_count += 1
        if self._folder_count > MAX_FOLDERS:
            raise LimitReached("listing.too_large")
        data = marshal.dumps((self._folder_count, url, path, [tuple(level) for level in above]))
        self._count_bytes(len(data))
        self._run("REPLACE INTO unread VALUES (?, ?, ?)", _key(path), len(above), data)
        self._tickets.put_nowait(None)

    async def _work(self) -> None:
        while True:
            await self._tickets.get()
            # The deepest folder comes first, to find loops early: a branching loop has millions of folders in its upper levels.
            if row := self._run("SELECT path, folder FROM unread ORDER BY depth DESC LIMIT 1").fetchone():
                self._run("DELETE FROM unread WHERE path = ?", row[0])
                number, url, path, above = marshal.loads(row[1])
                await self._visit(Folder(self, number, url, path), [_Level(*level) for level in above])
            self._tickets.task_done()

    async def _visit(self, folder: Folder, above: list[_Level]) -> None:
        try:
            await self._read(folder)
        except LimitReached:
            raise
        except (GatewayError, ListingFailed) as error:
            if not (folder.path or folder.child_count):
                raise
            # An unreadable folder with the name of a listed file hides no files: some sites link `set.zip/` to a viewer
            # for `set.zip`.
            is_view = not folder.child_count and folder.has_file(folder.path)
            self.walk.skip(folder.path, error.message, may_hide_files=not is_view)
        levels = [*above, _Level(folder.fingerprint, folder.child_count, len(folder.path))]
        async for _, child in in_turns(self.rows("parent = ? AND is_folder", folder.number)):
            if self.walk.is_excluded(child.name):
                continue
            if problem := problem_of(clean_path(child.name)):
                self.walk.skip(child.name, problem)
            elif self._is_view_of_file(child.name):
                self.walk.skip(child.name, "listing.viewer", may_hide_files=False)
            else:
                is_below = child.name.startswith(folder.path_of(""))
                self._enqueue(child.url, child.name, levels if is_below else [])
        self._leave_loop(folder.path, levels)

    def _leave_loop(self, path: str, levels: list[_Level]) -> None:
        """If the folder at `path` lies in a loop of symbolic links, forget all that was found in that loop."""
        parents = accumulate(path.split("/"), "{}/{}".format)
        loop = next((parent for parent in parents if parent in self._loops), None)
        if loop is None:
            if (start := _start_of_loop(levels)) is None:
                return
            loop = path[: start.path_length]
            self._loops.add(loop)
            # What looks like a loop of folders with a single subfolder may be a long chain with files at its end.
            self.walk.skip(loop, "listing.loop", may_hide_files=start.child_count == 1)
        # "0" is the character after "/", so this range holds exactly the paths inside the folder.
        below = _key(f"{loop}/"), _key(f"{loop}0")
        self._run("DELETE FROM found WHERE path >= ? AND path < ?", *below)
        self._run("DELETE FROM unread WHERE path >= ? AND path < ?", *below)
        self.walk.forget_skipped_below(loop)


def _start_of_loop(levels: list[_Level]) -> _Level | None:
    """Return the folder at which a loop begins, if enough folders on a path repeat a folder above them; else None."""
    counts = Counter[int]()
    repeats = 0
    for level in levels:
        if counts[level.fingerprint]:
            # A large folder counts as several repeats, because it is less likely to repeat by chance, and costs more to read
            # again.
            repeats += min(1 + level.child_count // 10, MAX_REPEATS // 2)
        counts[level.fingerprint] += 1
    if repeats <= MAX_REPEATS:
        return None
    # The loop begins at the folder that repeats most. Another folder may have repeated once by chance, and have real files.
    [(most_frequent, _)] = counts.most_common(1)
    return [level for level in levels if level.fingerprint == most_frequent][1]


def _key(path: str) -> bytes:
    return path.encode(errors="surrogatepass")
