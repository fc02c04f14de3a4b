"""Search the paths of all files of groups, torrents and Metalinks. The replicated state has only the first few of them."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import Task
from ariacluster.timing import loop_time
from ariacluster_node.system.concurrency import finish_in_thread
from ariacluster_node.tasks.contained_files import FETCH_TIMEOUT_S, TaskContents

MAX_CACHED_CHARS = 50_000_000
"""Limit for the cached paths: about a million files. The lists of further files are read again for each search."""

SHORT_TIMEOUT_S = 0.05
"""Seconds to wait for a list of files once another one has failed. A silent node may have many of them."""

_SEPARATOR = "\0"

_ReadPaths = Callable[[float], Awaitable[Iterable[str] | None]]
"""Reads one part of a task's paths. Returns None if no node sends it within that many seconds."""


class Found(NamedTuple):
    """The result of a search, as sequence numbers of tasks."""

    matches: set[int]
    unsearched: set[int]
    """The tasks that may match, too, because no node has sent their list of files."""


class FileSearch:
    """Finds the tasks that have a file with certain words in its path. It caches the paths, one text for each page."""

    def __init__(self, contents: TaskContents) -> None:
        self._contents = contents
        self._texts: dict[Hashable, str] = {}
        self._chars = 0
        self._one_search = asyncio.Lock()

    async def find(self, tasks: Sequence[Task], words: Sequence[str]) -> Found:
        """Find the tasks that have a path with all the case-folded words.

        `tasks` must be all tasks for which `has_unsearched_files` is true, because the paths of any other leave the cache.
        """
        # A search that waits finds the paths cached, instead of holding them in memory a second time.
        async with self._one_search:
            found = Found(set(), set())
            parts = {task.seq: self._parts(task) for task in tasks}
            self._keep_only({key for of_task in parts.values() for key in of_task})
            for seq, of_task in parts.items():
                for key, read in of_task.items():
                    await asyncio.sleep(0)
                    text = await self._text(key, read, SHORT_TIMEOUT_S if found.unsearched else FETCH_TIMEOUT_S)
                    if text is None:
                        found.unsearched.add(seq)
                    elif _has_path_with(text, words):
                        found.matches.add(seq)
                        break
            return found

    def _parts(self, task: Task) -> dict[Hashable, _ReadPaths]:
        """Return the functions that read the task's paths, each by a key that changes with those paths."""
        if task.listing:
            folder = task.spec.path
            return {(folder, digest): partial(self._page_paths, folder, digest) for digest in task.listing.pages}
        version = task.id, task.spec.dir, task.document and task.document.digest, task.result and task.result.manifest
        return {version: partial(self._listed_paths, task)}

    async def _page_paths(self, folder: str, digest: str, timeout_s: float) -> Iterable[str] | None:
        listings = self._contents.listings
        with suppress(AriaClusterError, TimeoutError):
            await listings.fetch_page(digest, timeout_s)
            return (f"{folder}/{entry.path}" for entry in await listings.read_page(digest) if not entry.is_dropped)
        return None

    async def _listed_paths(self, task: Task, timeout_s: float) -> Iterable[str] | None:
        contents = await self._contents.read(task, loop_time() + timeout_s)
        return None if contents is None else (file.path for file in contents.files if file.selected)

    async def _text(self, key: Hashable, read: _ReadPaths, timeout_s: float) -> str | None:
        if key in self._texts:
            return self._texts[key]
        if (paths := await read(timeout_s)) is None:
            return None
        text = await finish_in_thread(lambda: _SEPARATOR.join(paths).casefold())
        if self._chars + len(text) <= MAX_CACHED_CHARS:
            self._texts[key] = text
            self._chars += len(text)
        return text

    def _keep_only(self, keys: set[Hashable]) -> None:
        self._texts = {key: text for key, text in self._texts.items() if key in keys}
        self._chars = sum(map(len, self._texts.values()))


def _has_path_with(text: str, words: Sequence[str]) -> bool:
    if not all(word in text for word in words):
        return False
    paths = text.split(_SEPARATOR)
    for word in words:
        paths = [path for path in paths if word in path]
    return bool(paths)
