"""Finished files on this node's disk: check, read, hash and delete them, and add those that arrive from other nodes.

A node touches only files in the manifests of its folder. The replicated state also names files, but any node can write to it,
so it could name any of the user's files.

`_open` is the one check. It raises `NotFound` for a missing file, `Conflict` for a changed one, and `Unavailable` if its disk
is away. A matching fingerprint proves that a file is intact; otherwise its digests decide, and renew the fingerprint.
On FAT and exFAT, which have no ctime, it only saves routine checks from reading the file.
"""

import asyncio
import errno
import os
import posixpath
import time
from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import islice
from math import inf
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple, TypeVar

from msgspec.structs import replace

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotFound, NotReady, Unavailable
from ariacluster.domain.file_names import portable_paths, split_path
from ariacluster.domain.name_conflicts import CHANGED
from ariacluster_node.storage.check_results import Depth, Findings, Proof
from ariacluster_node.storage.disk_account import DiskAccount, allocated_bytes
from ariacluster_node.storage.download_folder import TASK_ID, DownloadFolder, in_thread
from ariacluster_node.storage.group_parts import Forecast, PartPublisher, digest_of_small, path_in, without_place
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    DIGEST_BYTES,
    MAX_BATCH_BYTES,
    BatchRequest,
    FileRow,
    Listing,
    ManifestFile,
    NewFile,
    Rows,
    RowsRequest,
)
from ariacluster_node.storage.manifests import ALL_NUMBERS, Fate, Manifest, Manifests
from ariacluster_node.storage.open_files import LocalFile, StoredFile
from ariacluster_node.storage.pins import PINS, Pins
from ariacluster_node.storage.publisher import MADE_FOR_GROUP, Publisher, is_used_by_others
from ariacluster_node.storage.safe_paths import (
    DATA,
    fingerprint_of,
    has_ctime,
    has_other_owner,
    has_owner,
    is_unchanged,
    missing_folders,
    open_parent,
    open_regular,
    read_all,
    remove,
    remove_empty,
    sync_path,
    without_writers,
)
from ariacluster_node.storage.transfer import FolderSource, IncomingFiles, Transfer, block_digests, whole_file

T = TypeVar("T")

READ_BYTES = 256 * 1024
"""Bytes that are read at a time for a client."""

BLOCKS_PER_STEP = 4
"""Blocks that are hashed in one step, which cannot be cancelled."""

CHECKED_AT_ONCE_BYTES = 64 << 20
"""A larger file with another fingerprint but its old time is sent without waiting, and each block is checked on its way."""

ROWS_PER_SAMPLE = 100
"""Files that are looked at in one step to find out whether any is left. Usually, the first one is."""

_INCOMING = "copies"
"""Below a staging folder: one folder for each task whose files arrive from other nodes."""


class _Emptied(NamedTuple):
    """A folder in which a file was deleted, with `Manifest.dir` and `Naming.group_depth` of that file."""

    folder: PurePosixPath
    dir: str
    group_depth: int | None


class StoredFiles:
    """The finished files in `folder`, by the id of their manifest and their number. `node_name` is for messages."""

    def __init__(self, folder: DownloadFolder, manifests: Manifests, publisher: Publisher, node_name: str) -> None:
        self.account = DiskAccount(folder.root)
        self.pins = Pins(folder, manifests)
        self._root = folder.root
        self._folder = folder
        self._manifests = manifests
        self._publisher = publisher
        self._node_name = node_name
        self._hashing = asyncio.Lock()
        self._parts = PartPublisher(folder, manifests, publisher, self._make_incoming)

    @property
    def folder(self) -> str:
        """The id of the folder, as of the last look at it."""
        return self._folder.marker.id

    async def is_away(self) -> bool:
        """Return whether the folder is not mounted, or can't be read."""
        try:
            await _read(self._folder.require_marker)
        except Unavailable:
            return True
        return False

    def look_up_tasks_with(self, fate_of: Callable[[str], Fate]) -> None:
        """Set `Manifests.fate_of`."""
        self._manifests.fate_of = fate_of

    async def from_manifests(self, query: Callable[[Manifests], T]) -> T:
        """Run the query in a thread."""
        return await _read(query, self._manifests)

    # -- check and read -------------------------------------------------------------------------------------------

    async def pages(self, manifest_id: str) -> list[range]:
        """See `Manifests.pages`."""
        return await _read(self._manifests.pages, manifest_id)

    async def look(self, manifest_id: str, numbers: Collection[int] = ALL_NUMBERS) -> Findings:
        """Check the files as far as that is possible without reading them. There are none if the manifest is unknown."""
        return await _read(self._look, manifest_id, Depth.QUICK, numbers)

    async def intact_among(self, manifest_ids: Iterable[str]) -> dict[str, Findings]:
        """Return the manifests whose files all have their fingerprints."""

        def look() -> dict[str, Findings]:
            with self._manifests.current():
                found = {manifest_id: self._look(manifest_id) for manifest_id in manifest_ids}
            return {key: one for key, one in found.items() if one.files and not (one.faults or one.unsure)}

        return await _read(look)

    async def check(
        self,
        manifest_id: str,
        depth: Depth = Depth.QUICK,
        on_read: Callable[[int], object] = id,
        max_bytes: float = inf,
        numbers: Collection[int] = ALL_NUMBERS,
    ) -> Findings:
        """Check the files, and read those that need it. `on_read` gets the bytes of each step. If they have more than
        `max_bytes`, they stay `unsure`."""
        files, faults, unsure = found = await _read(self._look, manifest_id, depth, numbers)
        if sum(files[number].size for number in unsure) > max_bytes:
            return found
        for number in files if depth is Depth.FULL else unsure:
            faults.pop(number, None)
            try:
                await self._compare(manifest_id, number, on_read)
            except NotReady:
                raise
            except AriaClusterError as fault:
                faults[number] = fault
        was_read = unsure or depth is Depth.FULL
        return Findings(await _read(self._manifests.files_of, manifest_id, numbers) if was_read else files, faults, [])

    async def survey(
        self,
        manifest_id: str,
        depth: Depth = Depth.QUICK,
        on_read: Callable[[int], object] = id,
        max_bytes: float = inf,
    ) -> Findings:
        """Like `check`, with bounded memory: the result has the first page with files, and examples of what is wrong later."""
        result = Findings({}, {}, [])
        for numbers in await self.pages(manifest_id):
            files, faults, unsure = page = await self.check(manifest_id, depth, on_read, max_bytes, numbers)
            if result.files:
                doubted = (number for number, file in files.items() if file.is_doubted)
                examples = {*islice(page.losses, 1), *page.kept, *unsure[:1], *islice(doubted, 1)}
                files = {number: files[number] for number in examples & files.keys()}
            result.files.update(files)
            result.faults.update({number: faults[number] for number in faults if number in files})
            result.unsure.extend(number for number in unsure if number in files)
        return result

    async def check_in_the_way(self, dir: str, names: Sequence[str]) -> None:
        """Check the files that others with these names in `dir` would overwrite. The publisher relies on their fingerprints,
        which a hard link or `chmod` has changed, and which prove nothing on FAT."""

        def find_unsure() -> list[tuple[str, int]]:
            paths, unsure = [f"{dir}/{name}" if dir else name for name in names], []
            for head, number, entry, _ in filter(None, map(self._manifests.owner_of, {*paths, *portable_paths(paths)})):
                with suppress(NotFound, Conflict), closing(self._open(entry)) as file:
                    if not file.is_trusted:
                        unsure.append((head.id, number))
            return unsure

        for manifest_id, number in await _read(find_unsure):
            with suppress(NotFound, Conflict, NotReady):
                await self._compare(manifest_id, number)

    async def open(self, manifest_id: str, number: int) -> StoredFile:
        """Open a file that is intact as far as it is read. The caller closes it."""
        file = await _read(self.open_now, manifest_id, number)
        limit = BLOCK_BYTES if file.matches_fingerprint else CHECKED_AT_ONCE_BYTES
        if file.is_trusted or (file.matches_mtime and file.entry.size > limit):
            return file
        file.close()
        with suppress(NotReady):
            await self._compare(manifest_id, number)
        return await _read(self.open_now, manifest_id, number)

    def open_now(self, manifest_id: str, number: int, *, reread: bool = False) -> StoredFile:
        """Like `open`, but blocking, and any comparison is left to the reading."""
        if (entry := self._manifests.files_of(manifest_id, number).get(number)) is None:
            raise self.unknown()
        return self.open_entry(manifest_id, number, entry, reread=reread)

    def open_entry(self, manifest_id: str, number: int, entry: ManifestFile, *, reread: bool = False) -> StoredFile:
        """Like `open_now`, with the entry from a check. Looking it up takes longer than reading a small file."""
        return self._open(entry, lambda: self._manifests.note_damage(manifest_id, number, entry), reread=reread)

    async def read(self, manifest_id: str, number: int, offset: int, length: int, *, is_suspect: bool = False) -> bytes:
        """Return the first bytes of a range, at least one. If the file `is_suspect`, its fingerprint proves nothing."""

        def read() -> bytes:
            with closing(self.open_now(manifest_id, number)) as file:
                if offset + length > file.entry.size:
                    raise InvalidInput("peer.range", most=length, field="length")
                file.is_trusted &= not is_suspect
                return file.pread(offset, length)

        return await _read(read)

    def unknown(self) -> NotFound:
        """Return the error for files that the folder has no manifest of."""
        return NotFound("file_error.unknown", node=self._node_name)

    async def open_partial(self, task_id: str, path: str) -> LocalFile:
        """Open a file of a running download; `path` is relative to the folder of its job."""

        def open_file() -> int:
            try:
                return open_regular(self._folder.of_task(task_id) / DATA, path)
            except (FileNotFoundError, NotADirectoryError):
                raise NotReady("file_error.moved") from None

        return LocalFile(await _read(open_file))

    def _look(self, manifest_id: str, depth: Depth = Depth.QUICK, numbers: Collection[int] = ALL_NUMBERS) -> Findings:
        findings, opened = Findings(self._manifests.files_of(manifest_id, numbers), {}, []), None
        for number, entry in findings.files.items():
            folder = entry.path.rpartition("/")[0]
            with suppress(OSError, ValueError):  # one system call is enough in a folder that is known not to lead out
                status = os.lstat(f"{self._root}/{entry.path}") if folder == opened and entry.claim else None
                if (
                    status
                    and fingerprint_of(status) == entry.fingerprint
                    and (depth is Depth.QUICK or has_ctime(status))
                ):
                    continue
            try:
                with closing(self._open(entry)) as file:
                    opened = folder
                    if not (file.matches_fingerprint if depth is Depth.QUICK else file.is_trusted):
                        findings.unsure.append(number)
            except AriaClusterError as fault:
                findings.faults[number] = fault
        return findings

    def _open(
        self, entry: ManifestFile, on_changed: Callable[[], None] = lambda: None, *, reread: bool = False
    ) -> StoredFile:
        """`on_changed` is called if reading finds a change. `reread`: ignore that the file was found changed before."""

        def changed() -> Conflict:
            on_changed()
            return self._changed(entry)

        fault: AriaClusterError = NotFound("file_error.missing", name=entry.path, node=self._node_name)
        try:
            with suppress(FileNotFoundError, NotADirectoryError, NotFound, InvalidInput):
                if entry.claim:
                    file = StoredFile(open_regular(self._root, entry.path), entry, changed)
                    if file.fingerprint == entry.replaces:  # This is still the old version, so the new one is missing.
                        file.close()
                        raise fault
                    may_be_intact = file.status.st_size == entry.size and (entry.is_hashed or file.matches_mtime)
                    if file.matches_fingerprint or (may_be_intact and (reread or file.fingerprint != entry.mismatch)):
                        return file
                    file.close()
                    fault = self._changed(entry)
            self._folder.check_disk(entry.path.rpartition("/")[0], may_be_new=False)
        except OSError as error:
            raise Unavailable("storage.unreadable", path=self._root / entry.path, error=error.strerror) from None
        raise fault

    def _changed(self, entry: ManifestFile) -> Conflict:
        return Conflict(CHANGED, name=entry.path, node=self._node_name)

    async def _compare(self, manifest_id: str, number: int, on_read: Callable[[int], object] = id) -> None:
        """Compare the file with the digests that it has, and note the result. `NotReady` if it changes meanwhile."""
        with closing(await _read(lambda: self.open_now(manifest_id, number, reread=True))) as file:
            entry, is_same = file.entry, True
            for at in range(0, len(entry.digests), BLOCKS_PER_STEP * DIGEST_BYTES):
                known = entry.digests[at : at + BLOCKS_PER_STEP * DIGEST_BYTES]
                async with self._hashing:
                    is_same = await _read(_has_digests, file, at // DIGEST_BYTES, known)
                if not is_same:
                    break
                on_read(min(BLOCKS_PER_STEP * BLOCK_BYTES, entry.size - at // DIGEST_BYTES * BLOCK_BYTES))
            is_doubted = entry.is_doubted or not (file.matches_fingerprint or entry.is_hashed)
            if is_same and is_doubted and entry.checksum:
                is_same, is_doubted = await self._has_checksum(file), False
            if not await _read(file.is_untouched):
                raise NotReady("file_error.changing", name=entry.path)
        if not is_same and file.matches_fingerprint:
            await _read(self._manifests.note_damage, manifest_id, number, entry, file.fingerprint)
            raise self._changed(entry)
        found: dict[str, Any] = {"fingerprint": file.fingerprint, "mismatch": "", "is_doubted": is_doubted}
        if not is_same:
            found = {"fingerprint": "", "mismatch": file.fingerprint}
        await _read(lambda: self._manifests.note(manifest_id, number, entry, **found))
        if not is_same:
            raise self._changed(entry)

    async def _has_checksum(self, file: StoredFile) -> bool:
        hashed, expected = start_hash(file.entry.checksum, file.entry.size)
        for start in range(0, file.entry.size, BLOCK_BYTES):
            async with self._hashing:
                await _read(lambda at: hashed.update(os.pread(file.descriptor, BLOCK_BYTES, at)), start)
        return hashed.hexdigest() == expected

    # -- hash -----------------------------------------------------------------------------------------------------

    async def digests(self, manifest_id: str, number: int, block: int) -> bytes:
        """Return the digests of a file, after hashing it at least up to this block. Raises like `open`."""
        while True:
            async with self._hashing:
                entry = await _read(self._hash_more, manifest_id, number, block)
            if entry is None:
                await self._compare(manifest_id, number)
            elif entry.is_hashed or len(entry.digests) > block * DIGEST_BYTES:
                return entry.digests

    async def hash(self, manifest_id: str, pause: Callable[[float], Awaitable[None]] | None = None) -> None:
        """Hash the files that are intact and lack digests, and save these. `pause` gets the seconds of each step."""
        numbers = await _read(self._manifests.unhashed_numbers, manifest_id)
        for number, entry in (await _read(self._manifests.files_of, manifest_id, numbers)).items():
            with suppress(NotFound, Conflict):
                while not entry.is_hashed:
                    began = time.monotonic()
                    digests = await self.digests(manifest_id, number, len(entry.digests) // DIGEST_BYTES)
                    entry = replace(entry, digests=digests)
                    if pause:
                        await pause(time.monotonic() - began)
        await _read(self._manifests.save_digests, manifest_id)

    def _hash_more(self, manifest_id: str, number: int, block: int) -> ManifestFile | None:
        """Return the file with more digests if it needs them. None if those that it has must be compared first."""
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

    @contextmanager
    def unlinking(self, manifest_id: str) -> Iterator[Callable[[str], None]]:
        """Yield an `unlink` for staged files, which may be hard links to the published files of this manifest. Blocking."""

        def unlink(path: str) -> None:
            if linked := by_fingerprint.get(fingerprint_of(os.lstat(path))):
                self._remove_hard_link(path, manifest_id, *linked)
            else:
                os.unlink(path)

        with self._manifests.current():  # no other check may see the new fingerprints before they are noted
            by_fingerprint = {one.fingerprint: (n, one) for n, one in self._manifests.files_of(manifest_id).items()}
            yield unlink
            with suppress(OSError):  # other nodes of this folder may need them, too
                self._manifests.save_digests(manifest_id)

    def _remove_hard_link(self, link: str, manifest_id: str, number: int, entry: ManifestFile) -> None:
        """Remove a hard link to a published file. That changes the file's ctime, so renew its fingerprint.

        An edit that keeps size and time changes only the ctime, too, and the renewal would hide it. So the fingerprint is
        renewed only if nobody could write meanwhile. Otherwise the next check reads the file.
        """
        with without_writers(self._root, entry.path) as is_protected:
            before = os.lstat(link)
            os.unlink(link)
            if not is_protected or fingerprint_of(before) != entry.fingerprint:
                return
            with suppress(OSError):
                after = os.lstat(self._root / entry.path)
                if os.path.samestat(before, after) and is_unchanged(after, entry.size, entry.modified):
                    self._manifests.note(manifest_id, number, entry, fingerprint=fingerprint_of(after))

    # -- delete ---------------------------------------------------------------------------------------------------

    async def delete(
        self, manifest_id: str, proof: Proof | None = None, page: Collection[int] | None = None
    ) -> list[str]:
        """Delete the files that a `check` has found intact and that have their time, and the folders of their own that are
        empty then. Without `proof`, a user has asked for it. Return the paths of the files that stay. Raises `Unavailable`."""

        def delete(numbers: Collection[int]) -> list[str]:
            emptied: set[_Emptied] = set()
            try:
                return self._delete(manifest_id, numbers, proof, emptied)
            finally:
                for folder in sorted(emptied, key=lambda found: len(found.folder.parts), reverse=True):
                    self._prune(*folder)

        kept = []
        for numbers in [page] if page else await self.pages(manifest_id):
            kept += await in_thread("storage.cannot_delete", delete, numbers)
        return kept

    def _prune(self, folder: PurePosixPath, dir: str, group_depth: int | None) -> None:
        """Remove the folder and those above it while they are empty and belong to the task or its group. Sync the next one."""
        depth = len(PurePosixPath(dir).parts) if group_depth is None else group_depth

        def is_own(path: PurePosixPath) -> bool:
            return len(path.parts) > depth or (group_depth is not None and has_owner(self._root / path, MADE_FOR_GROUP))

        with self._publisher.folders_lock:
            while is_own(folder) and remove_empty(self._root, folder):
                folder = folder.parent
        with suppress(FileNotFoundError):
            if (self._root / folder).is_dir():
                sync_path(self._root / folder)

    def _delete(
        self, manifest_id: str, numbers: Collection[int], proof: Proof | None, emptied: set[_Emptied]
    ) -> list[str]:
        if (manifest := self._manifests.get(manifest_id)) is None:
            return []
        kept = []
        for number, entry in self._manifests.files_of(manifest_id, numbers, with_removed=proof is None).items():
            if proof and time.time() > proof.valid_until:
                raise NotReady("file_error.old_proof")
            # Under the lock, this node publishes nothing at the path between the check and the deletion.
            with self._manifests.current():
                if proof is None and (entry.is_borrowed or entry.yields_to_older):
                    self._delete_left_over(manifest, entry.usual_path)
                if not entry.path or entry.is_borrowed or self._is_lent(manifest, entry, proof):
                    continue
                try:
                    if not entry.name:
                        self._delete_left_over(manifest, entry.path)
                    elif not self._delete_file(manifest, number, proof):
                        kept.append(entry.path)
                except Conflict:
                    kept.append(entry.path)
                except NotFound:
                    if not self._manifests.files_of(manifest_id, number).get(number, entry).claim:
                        continue
                    # After a crash, the version that it was about to replace may still be there.
                    if entry.replaces and (proof is None or entry.digests in proof.contents):
                        with suppress(FileNotFoundError, NotFound, NotReady):
                            self._unlink_unchanged(entry.path, entry.replaces)
            for path in (entry.path, entry.usual_path):
                emptied.add(_Emptied(PurePosixPath(path).parent, manifest.dir, manifest.naming.group_depth))
        return kept

    def _delete_file(self, manifest: Manifest, number: int, proof: Proof | None) -> bool:
        """Return False if the file stays, although it is the manifest's."""
        with closing(self.open_now(manifest.id, number)) as file:
            if has_other_owner(file.descriptor, manifest.id, manifest.former_id, file.entry.written_by):
                return True
            return self._unlink(file, proof)

    def _delete_left_over(self, group: Manifest, path: str) -> None:
        """Delete a file that no row of the group stands for, if it has written or inherited it, and nobody has touched it."""
        owners = self._manifests.owners_of(path)
        if not owners or is_used_by_others(group, owners):
            return
        writer = owners[0]
        if (writer.head.id == group.id or writer.is_left_to(group)) and self._publisher.is_as_written(writer.file):
            with suppress(FileNotFoundError, NotFound, NotReady):
                self._unlink_unchanged(path, writer.file.fingerprint)

    def _is_lent(self, manifest: Manifest, entry: ManifestFile, proof: Proof | None) -> bool:
        """Return whether a manifest that stays has borrowed the file. Without `proof`, all those of its own task go."""
        borrowers = (owner for owner in self._manifests.owners_of(entry.path) if owner.file.is_borrowed)
        return any(owner.fate is Fate.LISTED and (proof or owner.head.task != manifest.task) for owner in borrowers)

    def _unlink(self, file: StoredFile, proof: Proof | None) -> bool:
        entry = file.entry
        if entry.is_doubted or not file.matches_mtime:
            return False
        if not file.matches_fingerprint:
            raise NotReady("file_error.changing", name=entry.path)
        if proof and not (entry.is_hashed and entry.digests in proof.contents):
            return False
        if proof and file.fingerprint in proof.fingerprints and has_ctime(file.status):
            return False
        self._unlink_unchanged(entry.path, file.fingerprint)
        return True

    def _unlink_unchanged(self, path: str, fingerprint: str) -> None:
        folder, name = open_parent(self._root, path)
        try:
            if fingerprint_of(os.stat(name, dir_fd=folder, follow_symlinks=False)) != fingerprint:
                raise NotReady("file_error.changing", name=path)
            os.unlink(name, dir_fd=folder)
        except FileNotFoundError:
            pass  # another node of this folder was faster
        except OSError as error:
            error.filename = os.fspath(self._root / path)
            raise
        finally:
            os.close(folder)

    # -- files from other nodes -----------------------------------------------------------------------------------

    def staging_of(self, task_id: str) -> Path:
        """Return the folder in which this node downloads the task, whether it exists or not."""
        return self._folder.staging / task_id

    async def exists(self, path: str) -> bool:
        """Return whether there is anything at this path below the download folder."""
        return await _read(os.path.lexists, self._root / path)

    async def is_staged(self, task_id: str) -> bool:
        """Return whether the task has a staging folder on this node: its download is not reported yet, or it seeds."""
        return await _read(os.path.lexists, self._folder.of_task(task_id))

    async def finish_publishing(self, manifest_id: str) -> Manifest | None:
        """Return the manifest, after running the renames that a crash or an error has left. Raises `Unavailable`."""
        manifest = await _read(self._manifests.get, manifest_id)
        return await _read(self._publisher.finish, manifest) if manifest and manifest.moves else manifest

    async def incoming_folder(self, task_id: str, dir: str) -> Path:
        """Create the folder for the task's files on the disk of `dir`. Raises `Unavailable` if they could not be published."""
        return await in_thread("storage.cannot_prepare", self._make_incoming, task_id, dir)

    def _make_incoming(self, task_id: str, dir: str) -> Path:
        missing_folders(self._root, dir)
        folder = self._folder.staging_for(dir) / _INCOMING / self._folder.of_task(task_id).name
        for path in (folder.parent, folder):
            path.mkdir(exist_ok=True)
        return folder

    async def add(
        self, manifest: Manifest, listing: Listing, numbers: Container[int] | None, incoming: Path
    ) -> Manifest:
        """Publish the files of `listing` that have arrived in `incoming`: all for a new manifest, or these for a known one."""

        def publish() -> Manifest:
            known = self._manifests.get(manifest.id) or manifest
            if known.files and numbers is None:  # another node of this folder was faster
                raise NotReady("file_error.outdated")
            files = list(known.files) or [
                ManifestFile(name=one.path, size=one.size, modified=0) for one in listing.files
            ]
            staged = {n: incoming / str(n) for n in range(1, len(files) + 1) if numbers is None or n in numbers}
            for number in staged:
                files[number - 1] = replace(files[number - 1], digests=listing.files[number - 1].digests, mismatch="")
            arrived = replace(known, files=tuple(files), downloader="", naming=manifest.naming)
            return self._publisher.finish(self._publisher.plan(arrived, staged, incoming, set()))

        if numbers is None and manifest.naming.overwrites:
            await self.check_in_the_way(manifest.dir, [file.path for file in listing.files])
        return await in_thread("storage.cannot_publish", publish)

    async def incoming_tasks(self) -> list[str]:
        """Return the tasks of which files have begun to arrive."""
        found = await _read(
            lambda: [path.name for one in self._folder.stagings() for path in one.glob(f"{_INCOMING}/*")]
        )
        return list(filter(TASK_ID.fullmatch, found))

    async def discard_abandoned(self, members: Container[str], has_ended: Callable[[str], bool]) -> None:
        """Delete the unfinished files and pins that former members have left here, if their task `has_ended`."""

        def discard() -> None:
            for own in self._folder.stagings():
                for node in (path for path in own.parent.glob("*") if path.name not in members and path != own):
                    paths = (*node.glob("*"), *node.glob(f"{_INCOMING}/*"), *node.glob(f"{PINS}/*"))
                    for path in paths if TASK_ID.fullmatch(node.name) else ():
                        if has_ended(path.name) and not (node.is_symlink() or path.parent.is_symlink()):
                            remove(path)

        await in_thread("storage.cannot_delete", discard)

    async def discard_incoming(self, task_id: str) -> None:
        """Delete what has arrived of the task's files and is not published."""

        def discard() -> None:
            name = self._folder.of_task(task_id).name
            if folders := list(filter(os.path.lexists, (one / _INCOMING / name for one in self._folder.stagings()))):
                unfinished = [one.id for one in self._manifests.heads_of(task_id) if one.moves and not one.downloader]
                for manifest in filter(None, map(self._manifests.get, unfinished)):
                    self._publisher.abandon(manifest)
                for folder in folders:
                    remove(folder)

        await in_thread("storage.cannot_delete", discard)

    # -- groups ---------------------------------------------------------------------------------------------------

    async def rows(self, request: RowsRequest) -> Rows:
        """Return rows of a group's manifest, with the faults of their files unless the request has a cursor."""
        if request.measure:
            return Rows({}, measured_bytes=await _read(self._bytes_below, request.measure))
        last = await _read(self._manifests.last_number, request.task)
        if request.after is not None:
            files, cursor = await _read(self._manifests.changed_after, request.task, request.after, request.count)
            return Rows({number: FileRow(file) for number, file in files.items()}, last, cursor)
        numbers = range(request.first, request.first + request.count)
        if not request.proof_in:
            files, faults, _ = await self.look(request.task, numbers)
            if displaced := {number: file for number, file in files.items() if file.is_displaced}:
                faults |= await _read(self._vacated, request.task, displaced)
        elif request.proof_in == self.folder:
            await self.hash(request.task)
            files, faults, _ = await self.check(request.task, Depth.SURE, numbers=numbers)
        else:
            raise self.unknown()
        return Rows({n: FileRow(file, faults[n].message if n in faults else "") for n, file in files.items()}, last)

    def _vacated(self, group_id: str, displaced: Mapping[int, ManifestFile]) -> dict[int, AriaClusterError]:
        """Return the displaced files whose name has become free as missing, so that a sync puts them in their places."""
        head = self._manifests.get(group_id)
        return {
            number: NotFound("file_error.missing", name=file.usual_path, node=self._node_name)
            for number, file in displaced.items()
            if head and head.is_kept and not os.path.lexists(self._root / file.usual_path)
        }

    async def check_page(self, head: Manifest, numbers: range) -> Findings:
        """Check files of a group that is being completed here. Displaced ones get their names if that is possible now.
        One whose publishing fails counts as missing."""
        files, faults, _ = findings = await self.check(head.id, numbers=numbers)
        displaced = {
            number: NewFile(without_place(file), self._root / file.path)
            for number, file in files.items()
            if file.is_displaced and number not in faults
        }
        if not (displaced and head.is_kept):
            return findings
        errors = await self.publish_part(head, displaced)
        findings = await self.check(head.id, numbers=numbers)
        findings.faults.update({number: NotFound(error.message) for number, error in errors.items()})
        return findings

    async def small_files(self, request: BatchRequest) -> dict[int, bytes]:
        """Return the requested files by number, as far as they have their digests and fit into a batch."""

        def read() -> dict[int, bytes]:
            found, room = {}, MAX_BATCH_BYTES
            files = self._manifests.files_of(request.task, request.numbers)
            for path, data in read_all(self._root, [file.path for file in files.values() if file.claim], BLOCK_BYTES):
                if (room := room - len(data)) < 0:
                    break
                found[path] = data
            offered = {number: found[file.path] for number, file in files.items() if file.path in found}
            return {number: data for number, data in offered.items() if digest_of_small(data) == files[number].digests}

        return await _read(read)

    async def staged_file(self, head: Manifest, row: ManifestFile, path: Path) -> NewFile:
        """Return a complete download as a file for `publish_part`. If its destination is on another disk, copy it there."""
        status = await _read(path.lstat)
        row = replace(row, size=status.st_size, modified=status.st_mtime_ns)
        if row.size <= BLOCK_BYTES:
            content = await _read(path.read_bytes)
            # Publishing writes the file anew, so a folder of small files would otherwise take its space twice.
            await in_thread("storage.cannot_delete", path.unlink)
            return NewFile(row, content)
        incoming = await self.incoming_folder(head.task, posixpath.dirname(posixpath.join(head.dir, row.name)))
        if incoming.is_relative_to(self._folder.staging):
            return NewFile(row, path)
        await _read(lambda: (incoming / path.name).mkdir(exist_ok=True))
        source = FolderSource(path.parent, Listing(files=(whole_file(path.name, row.size, row.modified),)))
        listing = await Transfer(source, IncomingFiles(incoming / path.name)).run()
        await in_thread(
            "storage.cannot_delete", path.unlink
        )  # Otherwise the whole group would pile up on the first disk.
        return NewFile(replace(row, digests=listing.files[0].digests), incoming / path.name / "1")

    async def publish_part(self, head: Manifest, files: Mapping[int, NewFile]) -> dict[int, Unavailable]:
        """Publish files of a group by number, and return the errors of single ones. Raises `Unavailable` if the disk fails."""
        may_replace_others = head.naming.overwrites or await self._has_predecessor(head)
        replaced = files if may_replace_others else await _read(self._manifests.files_of, head.id, files)
        if replaced:
            await self.check_in_the_way(head.dir, [files[number].row.name for number in replaced])
        return await in_thread("storage.cannot_publish", self._parts.publish, head, files)

    async def inherit(self, head: Manifest, wanted: Mapping[int, ManifestFile]) -> dict[int, ManifestFile]:
        """See `PartPublisher.inherit`."""
        if not (wanted and await self._has_predecessor(head)):
            return {}
        await self.check_in_the_way(head.dir, [row.name for row in wanted.values()])
        return await in_thread("storage.cannot_write", self._parts.inherit, head, wanted)

    async def forecast(self, head: Manifest, wanted: Mapping[int, ManifestFile]) -> Forecast:
        """Return what publishing these files of a group will do with those that have their names now."""

        def measure() -> dict[int, int]:
            sizes = {}
            for number, row in wanted.items():
                with suppress(OSError, ValueError):
                    sizes[number] = os.lstat(f"{self._root}/{path_in(head, row)}").st_size
            return sizes

        if not (wanted and (sizes := await _read(measure))):
            return Forecast()
        await self.check_in_the_way(head.dir, [wanted[number].name for number in sizes])
        return await _read(self._parts.forecast, head, wanted, sizes)

    def _bytes_below(self, path: str) -> int:
        split_path(path)  # This refuses a path that leaves the download folder.
        is_missing = bool(missing_folders(self._root, path))
        return 0 if is_missing else allocated_bytes(self._root / path)

    async def _has_predecessor(self, head: Manifest) -> bool:
        return any(gone.source == head.source for gone in await _read(self._manifests.gone_groups))

    async def release(self, head: Manifest, *, is_deleted: bool) -> None:
        """End a task's part in this folder; see `Manifests.hand_over`."""
        await _read(lambda: self._manifests.hand_over(head, is_deleted=is_deleted))

    async def discard_originals(self, group_id: str) -> None:
        await in_thread("storage.cannot_delete", self._parts.discard_originals, group_id)

    async def forget_gone_groups(self) -> None:
        """Forget the groups that are gone and have no file left to inherit, so that their records don't pile up."""
        for head in await _read(self._manifests.gone_groups):
            if not await _read(self._has_files, head.id):
                await self.discard_originals(head.id)
                await _read(self._manifests.forget, [head.id])

    def _has_files(self, manifest_id: str) -> bool:
        """Return whether a file of the manifest still has its path, or may have it on a disk that is away."""
        for first in range(1, self._manifests.last_number(manifest_id) + 1, ROWS_PER_SAMPLE):
            files, faults, _ = self._look(manifest_id, numbers=range(first, first + ROWS_PER_SAMPLE))
            in_place = (number for number, file in files.items() if not file.is_displaced)
            if any(not isinstance(faults.get(number), NotFound) for number in in_place):
                return True
        return False

    async def change_rows(
        self, head: Manifest, numbers: Collection[int], change: Callable[[int, ManifestFile | None], ManifestFile]
    ) -> None:
        """Replace rows of a group by what `change` returns for their number and their current row. No file is touched."""

        def save() -> None:
            with self._manifests.current():
                old, known = self._manifests.files_of(head.id, numbers), self._manifests.get(head.id)
                self._manifests.save_part(
                    known or head, {number: change(number, old.get(number)) for number in numbers}
                )

        if numbers:
            await in_thread("storage.cannot_write", save)


def _has_digests(file: StoredFile, first: int, digests: bytes) -> bool:
    try:
        return block_digests(file.descriptor, file.entry.size, first, len(digests) // DIGEST_BYTES) == digests
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return False  # a bad sector, or a file system that has found a wrong checksum itself


async def _read(work: Callable[..., T], *arguments: object) -> T:
    return await in_thread("storage.cannot_read", work, *arguments)
