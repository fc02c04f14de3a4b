"""Keep a reserve of disk space: files in the data folder that are deleted when another program fills the disk.

A write that the node can't do without deletes one piece of the reserve and tries again. Each piece is a file of its own, so
it also frees an inode, and a program that takes all free space gets only the rest of that piece.
"""

import asyncio
import errno
import os
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import structlog

from ariacluster.domain.errors import StartFailed, Unavailable
from ariacluster.messages import message

log = structlog.get_logger()


FOLDER = "reserve"
PIECES, PIECE_BYTES = 32, 128 * 1024

PIECES_FOR_START = 8
"""The pieces of the reserve that a running node never uses, so that it can be started again on a full disk."""

PIECES_FOR_LOG = 16
"""The number of pieces of the reserve that writes to the file index must leave for the Raft log.

The log comes first, because the index can be rebuilt.
"""

PIECES_FOR_CLEANUP = 24
"""With only this many pieces of the reserve left, the node takes no new tasks.

The rest is for the changes that make room, such as `rm --data`.
"""

REFILL_INTERVAL_S = 1.0
"""Seconds between attempts to refill the reserve, or to repeat a write, while the disk is full."""

IDLE_INTERVAL_S = 5.0
"""Seconds between checks of the reserve while it is complete."""

_SQLITE_CODES = (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN)
"""The SQLite errors that may mean a full disk.

SQLite reports an exceeded quota as an I/O error, and a lack of inodes as a file that it can't open.
"""


def is_disk_full(error: BaseException | None) -> bool:
    """Return whether the error may mean that there is no space, no inode or no quota left."""
    if isinstance(error, sqlite3.Error):
        return getattr(error, "sqlite_errorcode", 0) & 0xFF in _SQLITE_CODES
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


def release(data_folder: Path, keep: int = PIECES_FOR_START) -> bool:
    """Delete one piece of the reserve, unless only `keep` pieces are left. Return whether a piece was deleted."""
    for number in reversed(range(keep, PIECES)):
        with suppress(OSError):
            (data_folder / FOLDER / str(number)).unlink()
            return True
    return False


def with_reserve[T](data_folder: Path, write: Callable[[], T], keep: int = PIECES_FOR_START) -> T:
    """Call `write`. While it fails because the disk is full, delete a piece of the reserve and call it again.

    Raises the last error if only `keep` pieces are left.
    """
    while True:
        try:
            return write()
        except (OSError, sqlite3.Error) as error:
            if not (is_disk_full(error) and release(data_folder, keep)):
                raise


async def wait_for_room[T](step: Callable[[], Awaitable[T]]) -> T:
    """Repeat a step that would end the node with `StartFailed`, as long as the cause is a full disk."""
    has_warned = False
    while True:
        try:
            return await step()
        except StartFailed as error:
            if not is_disk_full(error.__cause__):
                raise
            if not has_warned:
                log.warning("waiting for disk space", reason=error.detail)
                has_warned = True
        await asyncio.sleep(REFILL_INTERVAL_S)


def refill(data_folder: Path) -> int:
    """Write the missing pieces of the reserve as far as they fit, and return how many pieces there are now."""
    folder = data_folder / FOLDER
    if (folder / str(PIECES - 1)).exists():
        return PIECES
    # Use random bytes, because a file system that compresses would need no space for zeros.
    content = os.urandom(PIECE_BYTES)
    for number in range(PIECES):
        piece = folder / str(number)
        try:
            folder.mkdir(exist_ok=True)
            if not piece.exists():
                piece.touch(mode=0o600)
                piece.write_bytes(content)
        except OSError:
            with suppress(OSError):
                piece.unlink()
            return number
    return PIECES


class ReserveKeeper:
    """Refills the reserve of `data_folder` once its disk has room again."""

    def __init__(self, data_folder: Path) -> None:
        self.data_folder = data_folder
        self.problem = ""
        """The message that the data folder's disk is full, while at most `PIECES_FOR_CLEANUP` pieces are left; else empty."""
        self._pieces: int | None = None
        """The number of pieces at the last `check`. None before the first, with which a node begins to keep a reserve."""

    async def check(self) -> None:
        """Refill the reserve as far as possible, and update `problem`."""
        self._pieces = await asyncio.to_thread(refill, self.data_folder)
        is_low = self._pieces <= PIECES_FOR_CLEANUP
        self.problem = message("health.data_full", folder=str(self.data_folder)) if is_low else ""

    async def check_room_for_tasks(self) -> None:
        """Raise `Unavailable` if the disk is so full that the rest of the reserve is needed for changes that make room."""
        if self._pieces is not None:
            await self.check()
        if self.problem:
            raise Unavailable(self.problem)

    async def run(self) -> None:
        """Check and refill the reserve regularly, until cancelled."""
        while True:
            await asyncio.sleep(IDLE_INTERVAL_S if self._pieces == PIECES else REFILL_INTERVAL_S)
            await self.check()
