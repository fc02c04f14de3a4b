"""List all files that a torrent, Metalink or group contains, whatever the state of its task.

The replicated state has only the first files of a task, and none before its download has ended.
"""

import asyncio
import html
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import NamedTuple

from ariacluster.domain.documents.file_selection import selected_numbers
from ariacluster.domain.documents.torrent import Torrent, read_torrent
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.file_names import portable_paths
from ariacluster.domain.listing import StoredListing
from ariacluster.domain.task import FileEntry, Task, TaskState
from ariacluster.timing import loop_time
from ariacluster_node.aria2.document_file import file_of
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.system.concurrency import finish_in_thread, holding_thread_slot
from ariacluster_node.tasks.document_parsing import numbered_files
from ariacluster_node.tasks.document_replication import Documents
from ariacluster_node.tasks.listings import Listings

FETCH_TIMEOUT_S = 2.0
"""Seconds that one request waits for other nodes to send a torrent, a Metalink or a list of files."""

MAX_CACHED_BYTES = 100_000_000
"""Memory limit for the cached file lists of all tasks.

It allows more files than fit into a response, so that a client that polls a long list finds it cached.
"""

MAX_PATHS_CHARS = 20_000_000
"""Maximum total length of the file paths of one task.

A longer list would fit into no response, and would push the other tasks out of the cache.
"""

MAX_GROUP_FILES = 1_000
"""The most files of a group that is listed here. aria2 clients can't ask for pages, and poll every second."""

MAX_TRACKERS_BYTES = 150_000
"""Memory limit for the listed trackers of one torrent: about 500. A torrent may have more than fit into a response."""

_ITEM_BYTES = 250
"""The estimated memory of one cached file or tracker, not counting its text."""


class ContentFile(NamedTuple):
    """One file of a torrent, Metalink or group."""

    path: str
    """The path relative to the download folder."""
    length: int
    """The size in bytes."""
    selected: bool = True
    padding: bool = False
    """Whether this is a torrent's padding file (BEP 47). Such a file is never selected."""


class Contents(NamedTuple):
    """The list of a task's files, and the other facts from its torrent."""

    files: Sequence[ContentFile]
    """The files in the order of their numbers in `select-file`; empty beyond `MAX_PATHS_CHARS` or `MAX_GROUP_FILES`."""
    torrent: Torrent | None = None
    """The task's torrent without its list of files; None if the task is no torrent."""
    memory_bytes: int = 0
    """The estimated memory that this object takes in the cache."""
    path_bytes: int = 0
    """An upper bound for the bytes that all paths take in a response."""

    def completed(self, task: Task, pieces: str) -> Iterator[int]:
        """Yield the number of downloaded bytes of each file. `pieces` is aria2's bitfield of finished pieces, in hex."""
        if task.result or self.torrent is None:
            yield from (file.length if file.selected and task.result else 0 for file in self.files)
            return
        size, bits = self.torrent.piece_length, ""
        with suppress(ValueError):
            bits = f"{int(pieces, 16):0{4 * len(pieces)}b}"
        for file, end in zip(self.files, accumulate(file.length for file in self.files), strict=True):
            first_piece, bytes_before_file = divmod(end - file.length, size)
            last_piece, bytes_in_last_piece = divmod(end, size)
            completed = size * bits.count("1", first_piece, last_piece)
            if bits.startswith("1", first_piece):
                completed -= bytes_before_file
            if bits.startswith("1", last_piece):
                completed += bytes_in_last_piece
            yield completed


def has_more_files(task: Task) -> bool:
    """Return whether `TaskContents` can list files of the task that `Task.result` doesn't list."""
    if task.is_group:
        return True
    if not (task.result or task.spec.document or task.linked_document):
        return False
    return task.torrent is not None or _has_unlisted_files(task) or _offers_files(task)


def has_unsearched_files(task: Task) -> bool:
    """Return whether a search needs more paths of the task than the replicated state has."""
    return task.is_group or _has_unlisted_files(task) or (task.result is None and task.torrent is not None)


def _offers_files(task: Task) -> bool:
    """Return whether the task is paused after fetching its linked torrent or Metalink, so that a client can choose files."""
    return task.state is TaskState.PAUSED and task.linked_document is not None and task.checkpoint is None


def _has_unlisted_files(task: Task) -> bool:
    return task.result is not None and len(task.result.files) < task.result.file_count


class TaskContents:
    """Lists the files of tasks from their torrents, Metalinks or listings, and caches these lists.

    A published file has the path that it has in the task's best copy.
    """

    def __init__(self, documents: Documents, task_files: TaskFiles) -> None:
        self._documents = documents
        self.listings = Listings(documents)
        self._task_files = task_files
        self._cache: OrderedDict[str, tuple[object, Contents]] = OrderedDict()
        self._cached_bytes = 0

    async def read(self, task: Task, deadline: float | None = None) -> Contents | None:
        """Return the files of a task for which `has_more_files` is true.

        Return None if they must come from another node, and that node doesn't answer by `deadline` (seconds of loop time).
        """
        version = task.document, task.spec, task.result, [(copy.folder, copy.paths) for copy in task.copies[:1]]
        if known := self._cached(task.id, version):
            return known
        timeout = FETCH_TIMEOUT_S if deadline is None else deadline - loop_time()
        with suppress(AriaClusterError, TimeoutError):
            # The slot is held for all steps. Otherwise each waiting request would have its list of files in memory.
            async with holding_thread_slot():
                return self._cached(task.id, version) or self._remember(task, version, await self._load(task, timeout))
        return None

    def _cached(self, task_id: str, version: object) -> Contents | None:
        if (cached := self._cache.get(task_id)) is None or cached[0] != version:
            return None
        self._cache.move_to_end(task_id)
        return cached[1]

    def _remember(self, task: Task, version: object, contents: Contents) -> Contents:
        if outdated := self._cache.pop(task.id, None):
            self._cached_bytes -= outdated[1].memory_bytes
        self._cache[task.id] = version, contents
        self._cached_bytes += contents.memory_bytes
        while self._cached_bytes > MAX_CACHED_BYTES:
            self._cached_bytes -= self._cache.popitem(last=False)[1][1].memory_bytes
        return contents

    async def _load(self, task: Task, timeout: float) -> Contents:
        if task.listing:
            async with asyncio.timeout(timeout):
                return _measured(await self._group_files(task, task.listing))
        wanted, published = Contents(()), task.files_in()
        if document := task.linked_document if _offers_files(task) else task.torrent:
            convert = _from_torrent if task.torrent else _from_metalink
            async with asyncio.timeout(timeout):
                await self._documents.ensure_local(document.digest)
            wanted = await finish_in_thread(convert, task, await self._documents.read(document.digest))
        if _has_unlisted_files(task) and not (published := await finish_in_thread(_derive_paths, task, wanted.files)):
            async with asyncio.timeout(timeout):
                published = await self._task_files.published(task)
        return await finish_in_thread(_as_published, task, wanted, published)

    async def _group_files(self, group: Task, listing: StoredListing) -> list[ContentFile]:
        """Return all files of a group, or none if there are too many. A client would take a part of them for the whole."""
        if listing.file_count > MAX_GROUP_FILES:
            return []
        files: list[ContentFile] = []
        async for page in self.listings.pages(listing):
            entries = (entry for entry in page.values() if not entry.is_dropped)
            files += (ContentFile(f"{group.spec.path}/{entry.path}", entry.size or 0) for entry in entries)
        return files


def _from_torrent(task: Task, data: bytes) -> Contents:
    """Return the contents of the torrent in `data`, with the paths and the selection that the task asks for."""
    torrent, named = read_torrent(data), file_of("torrent", data, task.spec.options).files
    selected, folder = selected_numbers(task.spec.options, len(named)), f"{task.spec.dir}/" if task.spec.dir else ""
    files = [
        ContentFile(folder + named[number - 1].name, file.length, number in selected and not file.padding, file.padding)
        for number, file in enumerate(torrent.files, 1)
    ]
    size, trackers = sum(file.length for file in files), tuple(_first_trackers(torrent))
    return Contents(files, torrent._replace(files=(), web_seeds=(), peers=None, trackers=trackers, size=size))


def _first_trackers(torrent: Torrent) -> Iterator[tuple[str, ...]]:
    totals = accumulate(_ITEM_BYTES + len(url) for tier in torrent.trackers for url in tier)
    for tier in torrent.trackers:
        if shown := tuple(url for url in tier if next(totals) <= MAX_TRACKERS_BYTES):
            yield shown


def _from_metalink(task: Task, data: bytes) -> Contents:
    files, folder = numbered_files(data, task.spec.options), f"{task.spec.dir}/" if task.spec.dir else ""
    selected = selected_numbers(task.spec.options, len(files))
    return Contents(
        [ContentFile(folder + file.name, file.size, number in selected) for number, file in enumerate(files, 1)]
    )


def _in_published_order(files: Sequence[ContentFile]) -> list[ContentFile]:
    return sorted((file for file in files if file.selected), key=lambda file: file.path.split("/"))


def _derive_paths(task: Task, files: Sequence[ContentFile]) -> tuple[FileEntry, ...]:
    """Work out the paths of all published files from the first one, without asking the node that has them.

    That is possible if they were published as one folder, with names that every disk accepts unchanged. Otherwise the result
    is empty.
    """
    ordered = _in_published_order(files)
    paths = [file.path for file in ordered]
    is_moved_whole = "index-out" not in task.spec.options and task.spec.options.get("allow-overwrite") != "true"
    if not (is_moved_whole and task.files_in() and portable_paths(paths) == paths):
        return ()
    top = _top_of(task, task.files_in()[0].path)
    return tuple(FileEntry(top + file.path.removeprefix(_top_of(task, file.path)), file.length) for file in ordered)


def _top_of(task: Task, path: str) -> str:
    """Return the start of `path`, up to and including the first name below the task's `dir`: `dir/name` for `dir/name/a/b`."""
    return "/".join(path.split("/")[: task.spec.dir.count("/") + 2 if task.spec.dir else 1])


def _as_published(task: Task, wanted: Contents, published: Sequence[FileEntry]) -> Contents:
    """Return the `wanted` contents with the paths under which the files were really `published`."""
    files, ordered = wanted.files, _in_published_order(wanted.files)
    # `published` may have one more file at its end: the .torrent that `bt-save-metadata` saves.
    if ordered and [file.length for file in ordered] == [file.length for file in published[: len(ordered)]]:
        paths = {old.path: new.path for old, new in zip(ordered, published, strict=False)}
        # Unselected files get the published name of their folder, too, because clients import the common path of all files.
        tops = {_top_of(task, old): _top_of(task, new) for old, new in paths.items()}

        def moved(path: str) -> str:
            top = _top_of(task, path)
            return paths.get(path) or tops.get(top, top) + path.removeprefix(top)

        files = [file._replace(path=moved(file.path)) for file in files]
    elif published:
        files = [ContentFile(file.path, file.length) for file in published]
    return _measured(files, wanted.torrent)


def _measured(files: Sequence[ContentFile], torrent: Torrent | None = None) -> Contents:
    """Return the files as `Contents`, with their estimated sizes in memory and in a response."""
    if sum(len(file.path) for file in files) > MAX_PATHS_CHARS:
        files = ()
    trackers = (url for tier in torrent.trackers for url in tier) if torrent else ()
    texts = (*(file.path for file in files), *trackers)
    path_bytes = sum(len(html.escape(file.path).encode()) for file in files)
    return Contents(files, torrent, sum(_ITEM_BYTES + len(text) for text in texts) + 10 * _ITEM_BYTES, path_bytes)
