"""Find files in this node's cache of Hugging Face, which other programs have downloaded.

A file there is `KIND--ORG--NAME/blobs/DIGEST`. The cache also has what the user has fetched with a login, so only the blobs of
public repositories are offered, and only those that were there when the hub said so: a repository may have become private
since. Links are never followed: those of this node lead to downloads, which have their own rules.
"""

import asyncio
import os
import re
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import closing, suppress
from math import inf
from pathlib import Path

import msgspec

from ariacluster.domain.errors import AriaClusterError, NotFound
from ariacluster.domain.hub_links import KINDS
from ariacluster.host.files import fstat
from ariacluster.timing import loop_time
from ariacluster_node.files.content_copies import if_unchanged
from ariacluster_node.storage.interface import Holding
from ariacluster_node.storage.open_files import LocalFile
from ariacluster_node.storage.safe_paths import fingerprint_of, open_regular, write_durably
from ariacluster_node.system.shared_calls import SharedCalls

ANSWER_S = 60.0
"""Seconds until the hub is asked again about a repository. Its last answer counts until it gives another one."""

_REPOSITORY = re.compile(rf"(?:{KINDS})--\w[\w.-]*", re.ASCII)
"""Matches the name of a repository's folder: its kind, and its id with `--` for `/`."""


class CachedBlobs:
    """The blobs in the folder `cache`; none if that is None.

    `is_public` gets the kind and the id of a repository, and asks the hub whether anybody may download it; None is no answer.
    The file `record` keeps the answers, for a start without the internet.
    """

    def __init__(
        self, cache: Path | None, record: Path, is_public: Callable[[str, str], Awaitable[bool | None]]
    ) -> None:
        self.questions = SharedCalls[str, None]()
        """The running requests to the hub, by the name of the repository's folder."""
        self._cache = cache
        self._record = record
        self._record_lock = asyncio.Lock()
        self._is_public = is_public
        self._public_at: dict[str, int] = {}
        """By repository: when the hub was last asked and has called it public, in ns since the epoch."""
        self._answered_at: dict[str, float] = {}
        if cache:
            with suppress(OSError, UnicodeError, msgspec.MsgspecError):
                self._public_at = msgspec.json.decode(record.read_bytes(), type=dict[str, int])

    async def find(self, checksums: Collection[str], deadline: float) -> list[Holding]:
        """Return the blobs of public repositories that are named after one of these checksums.

        It waits for the hub until the loop time `deadline`. An answer that comes later counts for the next search.
        """
        if self._cache is None:
            return []
        blobs = await asyncio.to_thread(_scan, self._cache, checksums)
        awaited = set()
        for blob, written_at in blobs.items():
            name = blob.repository
            is_covered = self._is_covered(name, written_at)
            is_newer_than_answer = name in self._public_at and not is_covered
            if is_newer_than_answer or self._answered_at.get(name, -inf) + ANSWER_S < loop_time():
                question = self.questions.start(name, self._ask_hub)
                if not is_covered:
                    awaited.add(question)
        if awaited:
            await asyncio.wait(awaited, timeout=deadline - loop_time())
        return [blob for blob, written_at in blobs.items() if self._is_covered(blob.repository, written_at)]

    def _is_covered(self, repository: str, written_at: int) -> bool:
        """Return whether the hub has called the repository public after a blob was written (ns since the epoch)."""
        return written_at < self._public_at.get(repository, 0)

    def open(self, blob: Holding) -> LocalFile:
        """Open a blob that `find` has returned. Raises `NotFound` if it has changed since, and `OSError`. Blocking."""
        if self._cache is None or blob.repository not in self._public_at:
            raise NotFound("peer.no_file")
        return if_unchanged(_open(self._cache, blob.repository, blob.checksum), blob)

    async def _ask_hub(self, repository: str) -> None:
        kind, _, name = repository.partition("--")
        asked_at = time.time_ns()
        is_public = await self._is_public(kind, name.replace("--", "/"))
        if is_public is None:
            return
        self._answered_at[repository] = loop_time()
        if is_public:
            self._public_at[repository] = asked_at
        else:
            self._public_at.pop(repository, None)
        async with self._record_lock:
            with suppress(OSError):
                await asyncio.to_thread(write_durably, self._record, msgspec.json.encode(self._public_at))


def _scan(cache: Path, checksums: Collection[str]) -> dict[Holding, int]:
    """Return the blobs with these checksums, each with the time at which it was written, in ns since the epoch."""
    by_digest = {checksum.partition("=")[2]: checksum for checksum in checksums}
    blobs = {}
    for repository in filter(_REPOSITORY.fullmatch, _names_in(cache)):
        for digest in by_digest.keys() & _names_in(cache / repository / "blobs"):
            checksum = by_digest[digest]
            with suppress(OSError, AriaClusterError), closing(_open(cache, repository, checksum)) as file:
                status = fstat(file.descriptor)
                blob = Holding(checksum, status.st_size, fingerprint_of(status), repository=repository)
                # A program that copies a blob may keep its modification time, but can't set the other one.
                blobs[blob] = max(status.st_mtime_ns, status.st_ctime_ns)
    return blobs


def _names_in(folder: Path) -> list[str]:
    try:
        return os.listdir(folder)
    except OSError:
        return []


def _open(cache: Path, repository: str, checksum: str) -> LocalFile:
    return LocalFile(open_regular(cache, f"{repository}/blobs/{checksum.partition('=')[2]}"))
