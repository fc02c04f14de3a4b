"""Files that arrive from another node.

They grow beside the task's data folder, under their numbers: the name of a running download may still change, and only files
that aria2 can resume survive in the data folder.
"""

import asyncio
import os
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import BinaryIO, TypeVar

from ariacluster.domain.file_names import split_path
from ariacluster_node.storage.published_files import LocalFile
from ariacluster_node.storage.safe_paths import open_regular, real_folder, remove

T = TypeVar("T")


class IncomingFolder:
    """The files for the `data` folder of one job, by number. They survive a restart. Raises `OSError`."""

    def __init__(self, data: Path) -> None:
        self._data = data
        self._folder = data.with_name("incoming")

    async def truncate(self, index: int, length: int) -> int:
        """Create the file if it is missing, cut it to at most `length` bytes, and return its length."""

        def work() -> int:
            with self._open(index) as file:
                return file.truncate(min(length, file.tell()))

        return await _write(work)

    async def append(self, index: int, data: bytes) -> None:
        """Add bytes to the file."""

        def work() -> None:
            with self._open(index) as file:
                file.write(data)

        await _write(work)

    async def digest(self, index: int, algorithm: str, offset: int, length: int) -> str:
        """See `LocalFile.digest`."""
        with closing(LocalFile(await asyncio.to_thread(open_regular, self._folder, str(index)))) as file:
            return await file.digest(algorithm, offset, length)

    async def finish(self, names: Mapping[int, str]) -> None:
        """Move the files to these paths in the folder of the job. `InvalidInput` if a path leads out of it."""

        def work() -> None:
            for index, name in names.items():
                target = self._data.joinpath(*split_path(name))
                target.parent.mkdir(parents=True, exist_ok=True)
                (self._folder / str(index)).rename(target)
            remove(self._folder)

        await _write(work)

    def _open(self, index: int) -> BinaryIO:
        if not real_folder(self._folder):
            self._folder.mkdir()
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW
        return os.fdopen(os.open(self._folder / str(index), flags, 0o666), "ab")


async def _write(work: Callable[[], T]) -> T:
    """Run it in a thread. If cancelled, wait for its end: the next attempt may use the same files."""
    future = asyncio.ensure_future(asyncio.to_thread(work))
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        await asyncio.gather(future, return_exceptions=True)
        raise
