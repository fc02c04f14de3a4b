"""Verify a checksum while its file arrives, instead of reading the whole file again after its last byte.

The hash covers the part of the file that aria2 has written without a gap. aria2 never writes a finished piece again within one
job: if it can't resume, it fails (its option `always-resume`). Every new job hashes its file from the first byte, so nothing
that happens during a pause, a restart or a hand-off can go unnoticed.
"""

import asyncio
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.error_codes import IO_ERROR, WRONG_CHECKSUM
from ariacluster.messages import message
from ariacluster_node.aria2.interface import Download
from ariacluster_node.aria2.linked_documents import Fault
from ariacluster_node.storage.partial_downloads import SUFFIX

STEP_BYTES = 16 << 20
"""The most bytes that one call in a thread hashes. After that, another download gets its turn."""

READ_BYTES = 256 << 10
"""The bytes of one read. They are few enough to stay in the CPU's cache until they are hashed."""


class _FileHash:
    """The hash of the first `length` bytes of a file that will have `size` bytes."""

    def __init__(self, checksum: str, path: Path, size: int) -> None:
        self.path, self.size = path, size
        self.length = 0
        self._type = checksum.partition("=")[0]
        self._hash, _ = start_hash(checksum, size)

    def extend(self, stop: int) -> bool:
        """Hash the bytes before the offset `stop`, and return whether the file has them all. Blocking."""
        with self.path.open("rb", buffering=0) as file:
            file.seek(self.length)
            while self.length < stop and (data := file.read(min(READ_BYTES, stop - self.length))):
                self._hash.update(data)
                self.length += len(data)
        return self.length == stop

    def checksum(self) -> str:
        """Return the file's checksum as `TYPE=DIGEST`; empty unless the hash covers the whole file. Blocking."""
        return f"{self._type}={self._hash.hexdigest()}" if self.length == os.stat(self.path).st_size else ""


class RunningChecksum:
    """Hashes the file of one job in the background, as far as `follow` says that it is written.

    Args:
        checksum: The expected checksum, as `TYPE=DIGEST`.
        turn: The lock that all downloads share, so that hashing never takes more than one thread.
        on_verdict: Is called when the complete file has passed or failed.
        mismatch: The message for a file that has another checksum.
    """

    def __init__(
        self, checksum: str, turn: asyncio.Lock, on_verdict: Callable[[], None], mismatch: str = "failure.checksum"
    ) -> None:
        self._mismatch = mismatch
        self.has_passed = False
        self.actual = ""
        """The checksum that the complete file has; empty until that is known."""
        self.fault: Fault | None = None
        """The reason why the complete file has not passed: it has another checksum, or can't be read."""
        self._checksum, self._turn, self._on_verdict = checksum, turn, on_verdict
        self._hash: _FileHash | None = None
        self._written = 0
        self._is_complete = False
        self._hashing: asyncio.Task[None] | None = None

    @property
    def checked(self) -> int:
        """The bytes that have been hashed."""
        return self._hash.length if self._hash else 0

    def follow(self, path: Path, size: int, written: int, *, is_complete: bool = False) -> None:
        """Note that the first `written` of the file's `size` bytes are on the disk, and hash those that are new."""
        if self._is_complete:
            return
        is_same_file = self._hash is not None and (self._hash.path, self._hash.size) == (path, size)
        if not is_same_file or written < self._written:
            self._hash = _FileHash(self._checksum, path, size)
        self._written, self._is_complete = written, is_complete
        is_idle = self._hashing is None or self._hashing.done()
        if is_idle and (is_complete or self.checked < written):
            self._hashing = asyncio.create_task(self._run())

    def close(self) -> None:
        """Stop hashing."""
        if self._hashing:
            self._hashing.cancel()

    async def _run(self) -> None:
        # An error counts only once aria2 has completed the file. Until then, the next call of `follow` tries again.
        with suppress(OSError):
            await self._catch_up()
        if not self._is_complete:
            return
        try:
            await self._catch_up()
            assert self._hash is not None
            self.actual = await asyncio.to_thread(self._hash.checksum)
            self.has_passed = self.actual == self._checksum
            if not self.has_passed:
                # Without its control file, no later attempt resumes the wrong file.
                await asyncio.to_thread(Path(f"{self._hash.path}{SUFFIX}").unlink, missing_ok=True)
                self.fault = Fault(WRONG_CHECKSUM, self._mismatch)
        except OSError as error:
            self.fault = Fault(IO_ERROR, message("failure.unreadable", error=error.strerror))
        self._on_verdict()

    async def _catch_up(self) -> None:
        """Hash all bytes that are written, or as many as the file has. Raises `OSError`."""
        while True:
            async with self._turn:
                # `follow` may replace the hash during a step, which then only extends the old one.
                file_hash, stop = self._hash, min(self._written, self.checked + STEP_BYTES)
                if file_hash is None or file_hash.length == stop:
                    return
                if not await asyncio.to_thread(file_hash.extend, stop):
                    return


class JobChecksums:
    """Verifies the files in a job's `folder`: with the job's `own` checksum, or else with those that their servers announce.

    The methods get the `announced` checksums by path. `turn` and `on_verdict` are as in `RunningChecksum`.
    """

    def __init__(self, folder: Path, own: str | None, turn: asyncio.Lock, on_verdict: Callable[[], None]) -> None:
        self._folder, self._own, self._turn, self._on_verdict = folder, own, turn, on_verdict
        self._checks: dict[str, RunningChecksum] = {}

    @property
    def is_checking(self) -> bool:
        """Whether the checksum of a file remains to be verified."""
        return any(not check.has_passed for check in self._checks.values()) if self._checks else bool(self._own)

    @property
    def checked(self) -> int:
        """The bytes that have been hashed."""
        return sum(check.checked for check in self._checks.values())

    def wrong_checksum_of(self, path: str) -> str:
        """Return the checksum that a file has instead of the job's own; empty unless it has failed for that reason."""
        check = self._checks.get(path)
        return check.actual if self._own and check and check.fault else ""

    def follow(self, path: str, announced: Mapping[str, str], size: int, written: int) -> None:
        """Hash the new bytes of a running file, as in `RunningChecksum.follow`."""
        if check := self._check_of(path, announced):
            check.follow(self._folder / path, size, written)

    def judge(self, download: Download, paths: Sequence[str], announced: Mapping[str, str]) -> Download:
        """Return the state of a download whose files aria2 has completed. It is complete only once they all have passed."""
        if self._own:
            paths = paths[:1]
        checks = []
        for path in paths:
            if check := self._check_of(path, announced):
                # The size of one among several files is unknown, so it is hashed until it ends.
                size = download.total if self._own or len(paths) == 1 else sys.maxsize
                check.follow(self._folder / path, size, size, is_complete=True)
                checks.append(check)
        if all(check.has_passed for check in checks):
            return download
        unfinished = replace(download, speed=0, files=())
        if fault := next((check.fault for check in checks if check.fault), None):
            return replace(unfinished, status="error", error_code=fault.code, error_message=fault.reason)
        return replace(unfinished, status="active", checked=self.checked)

    def close(self) -> None:
        """Stop hashing."""
        for check in self._checks.values():
            check.close()

    def _check_of(self, path: str, announced: Mapping[str, str]) -> RunningChecksum | None:
        checksum = self._own or announced.get(path)
        if not checksum:
            return None
        if path not in self._checks:
            mismatch = "failure.checksum" if self._own else "failure.announced_checksum"
            self._checks[path] = RunningChecksum(checksum, self._turn, self._on_verdict, mismatch)
        return self._checks[path]
