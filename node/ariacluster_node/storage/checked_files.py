"""Check, read and hash the finished files on this node's disk.

`CheckedFiles._open` is the one check that decides whether a file is intact. It raises `NotFound` for a missing file, `Conflict`
for a changed one, and `Unavailable` if the file's disk is away. A matching fingerprint (`safe_paths.fingerprint_of`) proves
that a file is intact. Otherwise the file is compared with its digests, and gets a new fingerprint if they match.
FAT and exFAT have no ctime, so a fingerprint proves nothing there, and only saves routine checks from reading the file.
"""

import asyncio
import errno
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import closing, suppress
from itertools import islice
from math import inf
from typing import Any

from msgspec.structs import replace

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotFound, NotReady, Unavailable
from ariacluster.domain.file_names import portable_paths
from ariacluster.host.files import is_in_use, lstat, read_at
from ariacluster.host.paths import is_valid_name, valid_path
from ariacluster_node.storage.check_results import Depth, Findings
from ariacluster_node.storage.download_folder import DownloadFolder, in_thread
from ariacluster_node.storage.file_reads import FileReads
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    DIGEST_BYTES,
    ManifestFile,
)
from ariacluster_node.storage.manifests import ALL_NUMBERS, Fate, Manifests
from ariacluster_node.storage.open_files import LocalFile, StoredFile
from ariacluster_node.storage.safe_paths import (
    DATA,
    fingerprint_of,
    has_ctime,
    open_regular,
)
from ariacluster_node.storage.transfer import BLOCKS_PER_STEP, block_digests
from ariacluster_node.system.check_meter import checking, count_checked

READ_BYTES = 256 * 1024
"""Bytes that are read at a time for a client."""

CHECKED_AT_ONCE_BYTES = 64 << 20
"""Up to this size, a file whose fingerprint has changed is compared with its digests before it is sent.

A larger one that still has its modification time is sent at once, and each block is checked on its way.
"""


class CheckedFiles:
    """The part of `StoredFiles` that checks, reads and hashes finished files, and changes none of them.

    A file is named by the id of its manifest and its number. `node_name` is used in error messages.
    """

    def __init__(self, folder: DownloadFolder, manifests: Manifests, node_name: str) -> None:
        self.reads = FileReads(folder.staging)
        self._root = folder.root
        self._folder = folder
        self._manifests = manifests
        self._node_name = node_name
        self._hashing = asyncio.Lock()
        """Lets only one step of hashing run at a time."""

    @property
    def folder(self) -> str:
        """The id of the download folder, as it was when its marker was last read."""
        return self._folder.marker.id

    async def is_away(self) -> bool:
        """Return whether the folder is not mounted, or can't be read."""
        try:
            await read_in_thread(self._folder.require_marker)
        except Unavailable:
            return True
        return False

    @property
    def download_folder(self) -> DownloadFolder:
        """The folder that has the files. Its methods block."""
        return self._folder

    def look_up_tasks_with(self, fate_of: Callable[[str], Fate]) -> None:
        """Set the function that tells the manifests whether a task is still in the list (`Manifests.fate_of`)."""
        self._manifests.fate_of = fate_of

    async def from_manifests[T](self, query: Callable[[Manifests], T]) -> T:
        """Call `query` with this folder's `Manifests` in a thread, and return its result."""
        return await read_in_thread(query, self._manifests)

    # -- check and read -------------------------------------------------------------------------------------------

    async def pages(self, manifest_id: str) -> list[range]:
        """Return ranges of file numbers that cover the manifest, each small enough for memory. There is at least one."""
        return await read_in_thread(self._manifests.pages, manifest_id)

    async def look(self, manifest_id: str, numbers: Collection[int] = ALL_NUMBERS) -> Findings:
        """Check files by their fingerprints, without reading them. The findings are empty if the manifest is unknown."""
        return await read_in_thread(self._look, manifest_id, Depth.QUICK, numbers)

    async def look_at(self, files: dict[int, ManifestFile]) -> Findings:
        """Check files like `look`, but with their rows at hand."""
        return await read_in_thread(self._look_at, files, Depth.QUICK)

    async def intact_among(self, manifest_ids: Iterable[str]) -> dict[str, Findings]:
        """Return the findings by manifest id, for those manifests whose files all exist and have their fingerprints."""

        def look() -> dict[str, Findings]:
            with self._manifests.current():
                found = {manifest_id: self._look(manifest_id) for manifest_id in manifest_ids}
            return {
                manifest_id: findings
                for manifest_id, findings in found.items()
                if findings.files and not (findings.faults or findings.unsure)
            }

        return await read_in_thread(look)

    async def check(
        self,
        manifest_id: str,
        depth: Depth = Depth.QUICK,
        max_bytes: float = inf,
        numbers: Collection[int] = ALL_NUMBERS,
    ) -> Findings:
        """Check whether a manifest's files are intact. `depth` says which of them are read and compared with their digests.

        If the unsure files have more than `max_bytes` together, none is read, and they stay in `Findings.unsure`.
        """
        files, faults, unsure = found = await read_in_thread(self._look, manifest_id, depth, numbers)
        if sum(files[number].size for number in unsure) > max_bytes:
            return found
        to_read = files if depth is Depth.FULL else unsure
        with checking():
            for number in to_read:
                faults.pop(number, None)
                try:
                    await self._compare(manifest_id, number)
                except NotReady:
                    raise
                except AriaClusterError as fault:
                    faults[number] = fault
        was_read = unsure or depth is Depth.FULL
        return Findings(
            await read_in_thread(self._manifests.files_of, manifest_id, numbers) if was_read else files, faults, []
        )

    async def survey(
        self,
        manifest_id: str,
        depth: Depth = Depth.QUICK,
        max_bytes: float = inf,
    ) -> Findings:
        """Check all files of a manifest like `check`, but page by page, so that a huge group needs little memory.

        The result has the whole first page. Of the later pages, it has only examples of each kind of problem.
        """
        result = Findings({}, {}, [])
        with checking():
            for numbers in await self.pages(manifest_id):
                files, faults, unsure = page = await self.check(manifest_id, depth, max_bytes, numbers)
                if result.files:
                    doubted = (number for number, file in files.items() if file.is_doubted)
                    examples = {*islice(page.losses, 1), *page.kept, *unsure[:1], *islice(doubted, 1)}
                    files = {number: files[number] for number in examples & files.keys()}
                result.files.update(files)
                result.faults.update({number: faults[number] for number in faults if number in files})
                result.unsure.extend(number for number in unsure if number in files)
        return result

    async def check_in_the_way(self, dir: str, names: Sequence[str]) -> None:
        """Check the published files that new files with these `names` in `dir` would overwrite, and renew their fingerprints.

        The publisher only overwrites files with a matching fingerprint. But a hard link or `chmod` changes the fingerprint
        of an intact file, and on FAT a fingerprint proves nothing.
        """

        def find_unsure() -> list[tuple[str, int]]:
            paths, unsure = [f"{dir}/{name}" if dir else name for name in names], []
            for head, number, entry, _ in filter(None, map(self._manifests.owner_of, {*paths, *portable_paths(paths)})):
                with suppress(NotFound, Conflict), closing(self._open(entry)) as file:
                    if not file.is_trusted:
                        unsure.append((head.id, number))
            return unsure

        with checking():
            for manifest_id, number in await read_in_thread(find_unsure):
                with suppress(NotFound, Conflict, NotReady):
                    await self._compare(manifest_id, number)

    async def open(self, manifest_id: str, number: int) -> StoredFile:
        """Open a finished file whose reads return only intact bytes. The caller closes it.

        Raises `NotFound` if it is missing, `Conflict` if it has changed, and `Unavailable` if its disk is away.
        """
        file = await read_in_thread(self.open_now, manifest_id, number)
        limit = BLOCK_BYTES if file.matches_fingerprint else CHECKED_AT_ONCE_BYTES
        # Without digests, only the checksum of the whole file can show an edit.
        is_checked_on_its_way = file.entry.is_hashed or not file.entry.checksum
        if file.is_trusted or (file.matches_mtime and file.entry.size > limit and is_checked_on_its_way):
            return file
        file.close()
        with suppress(NotReady):
            await self._compare(manifest_id, number)
        return await read_in_thread(self.open_now, manifest_id, number)

    def open_now(self, manifest_id: str, number: int, *, reread: bool = False) -> StoredFile:
        """Open a finished file without reading it first; its blocks are checked when they are read. Blocking.

        With `reread`, a file is opened even if it was found changed before.
        """
        if (entry := self._manifests.files_of(manifest_id, number).get(number)) is None:
            raise self.unknown()
        return self.open_entry(manifest_id, number, entry, reread=reread)

    def open_entry(self, manifest_id: str, number: int, entry: ManifestFile, *, reread: bool = False) -> StoredFile:
        """Open a file like `open_now`, but with its row at hand. A lookup takes longer than reading a small file."""
        return self._open(entry, lambda: self._manifests.note_damage(manifest_id, number, entry), reread=reread)

    async def read(self, manifest_id: str, number: int, offset: int, length: int, *, is_suspect: bool = False) -> bytes:
        """Return bytes of a finished file from `offset` on: at least one, and up to `length`.

        If the file `is_suspect`, they are compared with their digest even if the fingerprint matches.
        """

        def read() -> bytes:
            with closing(self.open_now(manifest_id, number)) as file:
                if offset + length > file.entry.size:
                    raise InvalidInput("peer.range", most=length, field="length")
                file.is_trusted &= not is_suspect
                file.reader = self.reads.watch(manifest_id, number, file.entry.size)
                return file.pread(offset, length)

        return await read_in_thread(read)

    def unknown(self) -> NotFound:
        """Return the error for files that the folder has no manifest of."""
        return NotFound("file_error.unknown", node=self._node_name)

    async def open_partial(self, task_id: str, path: str) -> LocalFile:
        """Open a file of a running download; `path` is relative to the task's data folder, where aria2 writes."""

        def open_file() -> int:
            try:
                return open_regular(self._folder.work_folder(task_id) / DATA, path)
            except FileNotFoundError, NotADirectoryError:
                raise NotReady("file_error.moved") from None

        return LocalFile(await read_in_thread(open_file))

    def _look(self, manifest_id: str, depth: Depth = Depth.QUICK, numbers: Collection[int] = ALL_NUMBERS) -> Findings:
        """Check files without reading them. Those that `depth` doesn't allow to trust go into `Findings.unsure`. Blocking."""
        return self._look_at(self._manifests.files_of(manifest_id, numbers), depth)

    def _look_at(self, files: dict[int, ManifestFile], depth: Depth) -> Findings:
        findings, opened = Findings(files, {}, []), None
        for number, entry in findings.files.items():
            folder, _, name = entry.path.rpartition("/")
            # Opening one file has shown that no symlink leads its folder out of the download folder. So a quicker `lstat`
            # is enough for the next files in the same folder.
            with suppress(OSError, ValueError):
                is_safe = folder == opened and entry.claim and is_valid_name(name)
                status = lstat(f"{self._root}/{entry.path}") if is_safe else None
                if (
                    status
                    and fingerprint_of(status) == entry.fingerprint
                    and (depth is Depth.QUICK or has_ctime(status))
                ):
                    continue
            try:
                with closing(self._open(entry)) as file:
                    opened = folder
                    is_sure = file.matches_fingerprint if depth is Depth.QUICK else file.is_trusted
                    if not is_sure:
                        findings.unsure.append(number)
            except AriaClusterError as fault:
                findings.faults[number] = fault
        return findings

    def _open(
        self, entry: ManifestFile, on_changed: Callable[[], None] = lambda: None, *, reread: bool = False
    ) -> StoredFile:
        """Open the file of a row if it may be intact, or else raise `NotFound`, `Conflict` or `Unavailable`. Blocking.

        `on_changed` is called if a later read finds a change. With `reread`, a file is opened even if it was found changed
        before.
        """

        def changed() -> Conflict:
            on_changed()
            return self._changed(entry)

        if entry.claim and valid_path(entry.path) != entry.path:
            # A node of another system has written the file into a shared folder. It may be intact, but we can't look.
            raise Unavailable("storage.forbidden_name", name=entry.path, node=self._node_name)
        fault: AriaClusterError = NotFound("file_error.missing", name=entry.path, node=self._node_name)
        try:
            with suppress(FileNotFoundError, NotADirectoryError, NotFound, InvalidInput):
                if entry.claim:
                    file = StoredFile(open_regular(self._root, entry.path), entry, changed)
                    # The path still has the old version that this file was to replace, so the file counts as missing.
                    if file.fingerprint == entry.replaces:
                        file.close()
                        raise fault
                    may_be_intact = file.status.st_size == entry.size and (entry.is_hashed or file.matches_mtime)
                    if file.matches_fingerprint or (may_be_intact and (reread or file.fingerprint != entry.mismatch)):
                        return file
                    file.close()
                    fault = self._changed(entry)
            self._folder.check_disk(entry.path.rpartition("/")[0], may_be_new=False)
        except OSError as error:
            if is_in_use(error):
                raise Unavailable("storage.in_use", path=self._root / entry.path) from None
            raise Unavailable("storage.unreadable", path=self._root / entry.path, error=error.strerror) from None
        raise fault

    def _changed(self, entry: ManifestFile) -> Conflict:
        return Conflict("file_error.changed", name=entry.path, node=self._node_name)

    async def _compare(self, manifest_id: str, number: int) -> None:
        """Read a file, compare it with its known digests, and record the result in the manifest's index.

        Raises `Conflict` if it differs, and `NotReady` if it changes while it is read.
        """
        with closing(await read_in_thread(lambda: self.open_now(manifest_id, number, reread=True))) as file:
            entry, is_same = file.entry, True
            for at in range(0, len(entry.digests), BLOCKS_PER_STEP * DIGEST_BYTES):
                known = entry.digests[at : at + BLOCKS_PER_STEP * DIGEST_BYTES]
                async with self._hashing:
                    is_same = await read_in_thread(_has_digests, file, at // DIGEST_BYTES, known)
                if not is_same:
                    break
                count_checked(min(BLOCKS_PER_STEP * BLOCK_BYTES, entry.size - at // DIGEST_BYTES * BLOCK_BYTES))
            is_doubted = entry.is_doubted or not (file.matches_fingerprint or entry.is_hashed)
            if is_same and is_doubted and entry.checksum:
                is_same, is_doubted = await self._has_checksum(file), False
            if not await read_in_thread(file.is_untouched):
                raise NotReady("file_error.changing", name=entry.path)
        if not is_same and file.matches_fingerprint:
            await read_in_thread(self._manifests.note_damage, manifest_id, number, entry, file.fingerprint)
            raise self._changed(entry)
        found: dict[str, Any] = {"fingerprint": file.fingerprint, "mismatch": "", "is_doubted": is_doubted}
        if not is_same:
            found = {"fingerprint": "", "mismatch": file.fingerprint}
        await read_in_thread(lambda: self._manifests.note(manifest_id, number, entry, **found))
        if not is_same:
            raise self._changed(entry)

    async def _has_checksum(self, file: StoredFile) -> bool:
        hashed, expected = start_hash(file.entry.checksum, file.entry.size)
        for start in range(0, file.entry.size, BLOCK_BYTES):
            async with self._hashing:
                await read_in_thread(lambda at: hashed.update(read_at(file.descriptor, BLOCK_BYTES, at)), start)
            count_checked(min(BLOCK_BYTES, file.entry.size - start))
        return hashed.hexdigest() == expected

    # -- hash -----------------------------------------------------------------------------------------------------

    async def digests(self, manifest_id: str, number: int, block: int) -> bytes:
        """Return the digests of a file, after hashing it at least up to this block. Raises like `open`."""
        while True:
            async with self._hashing:
                entry = await read_in_thread(self._hash_more, manifest_id, number, block)
            if entry is None:
                await self._compare(manifest_id, number)
            elif entry.is_hashed or len(entry.digests) > block * DIGEST_BYTES:
                return entry.digests

    async def hash(self, manifest_id: str, pause: Callable[[float], Awaitable[None]] | None = None) -> None:
        """Compute and save the missing digests of a manifest's intact files.

        `pause` is awaited after each step, with the seconds that the step has taken.
        """
        numbers = await read_in_thread(self._manifests.unhashed_numbers, manifest_id)
        for number, entry in (await read_in_thread(self._manifests.files_of, manifest_id, numbers)).items():
            with suppress(NotFound, Conflict):
                while not entry.is_hashed:
                    began = time.monotonic()
                    digests = await self.digests(manifest_id, number, len(entry.digests) // DIGEST_BYTES)
                    count_checked((len(digests) - len(entry.digests)) // DIGEST_BYTES * BLOCK_BYTES)
                    entry = replace(entry, digests=digests)
                    if pause:
                        await pause(time.monotonic() - began)
        await read_in_thread(self._manifests.save_digests, manifest_id)

    def _hash_more(self, manifest_id: str, number: int, block: int) -> ManifestFile | None:
        """Hash the next blocks of a file unless `block` has its digest already, and return its row. Blocking.

        The result is None if the file's fingerprint has changed, so that its existing digests must be compared first.
        """
        with closing(self.open_now(manifest_id, number)) as file:
            entry, known = file.entry, len(file.entry.digests) // DIGEST_BYTES
            if entry.is_hashed or known > block:
                return entry
            more = (
                block_digests(file.descriptor, entry.size, known, BLOCKS_PER_STEP) if file.matches_fingerprint else b""
            )
            if not (more and file.is_untouched()):
                return None
        self._manifests.note(manifest_id, number, entry, digests=entry.digests + more)
        return replace(entry, digests=entry.digests + more)


def _has_digests(file: StoredFile, first: int, digests: bytes) -> bool:
    """Return whether the blocks of the file from number `first` on have these digests. Blocking."""
    try:
        return block_digests(file.descriptor, file.entry.size, first, len(digests) // DIGEST_BYTES) == digests
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return False  # EIO means a bad sector, or that the file system has found a wrong checksum itself.


async def read_in_thread[T](work: Callable[..., T], *arguments: object) -> T:
    """Run a function that reads from the disk in a thread, and convert its `OSError` to `Unavailable`."""
    return await in_thread("storage.cannot_read", work, *arguments)
