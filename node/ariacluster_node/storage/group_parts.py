"""Publish the files of a group in parts: sync them, add their rows to its manifest, then link them. Blocking.

A part is a batch of files. A crash between the steps leaves rows whose files are missing, and those are fetched again.
A file gets the name that `group_paths.py` chooses. While another file has it, it is displaced: stored in `ORIGINALS` instead.
"""

import functools
import os
import secrets
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain.errors import InvalidInput, NotFound, Unavailable
from ariacluster.host.files import fstat, lstat, mark_as_downloaded, move_new, open_file, set_owner, sync_path
from ariacluster.host.files import replace as replace_file
from ariacluster_node.storage.download_folder import DownloadFolder
from ariacluster_node.storage.finished_downloads import SYNC_POOL
from ariacluster_node.storage.group_paths import GroupPaths
from ariacluster_node.storage.interface import BLOCK_BYTES, NO_FILE, ORIGINALS, ManifestFile, NewFile, digest_of
from ariacluster_node.storage.manifests import Fate, Manifest, Manifests, Owner
from ariacluster_node.storage.publisher import (
    Publisher,
    attempt,
    checked,
    is_used_by_others,
    local_paths,
)
from ariacluster_node.storage.safe_paths import (
    WriteGuard,
    fingerprint_of,
    has_owner,
    is_unchanged,
    open_parent,
    open_regular,
    real_folder,
    remove,
    remove_empty,
    rename_or_copy,
)
from ariacluster_node.storage.superseded_files import SupersededFiles
from ariacluster_node.storage.transfer import set_time
from ariacluster_node.system.check_meter import checking, count_checked

SYNC_THREADS = 8
"""How many threads sync the files of a part. Concurrent fsyncs are faster, because they share the disk's flushes."""

_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL


class _Staged(NamedTuple):
    """A file that is ready to be linked into place: its path on the destination's disk, and its future manifest row."""

    source: str
    row: ManifestFile


@dataclass
class Forecast:
    """The expected outcome for a group's new files whose paths are already taken. Other existing files stay as they are."""

    inherited: set[int] = field(default_factory=set)
    """The numbers of the new files that need not be fetched, because a removed group has left the same content."""
    overlaps: dict[int, int] = field(default_factory=dict)
    """By number: the bytes that are freed when a new file is published, because it or the existing file is deleted then."""
    has_older_files: bool = False
    """Whether a file of an earlier download stays beside its new version, because nobody has asked to replace it."""


class PartPublisher:
    """Publishes batches of a group's files in one download folder.

    `incoming` gets a task id and a `dir`, and returns the task's hidden scratch folder on the disk of that `dir`.
    """

    def __init__(
        self, folder: DownloadFolder, manifests: Manifests, publisher: Publisher, incoming: Callable[[str, str], Path]
    ) -> None:
        self._root = folder.root
        self._folder = folder
        self._manifests = manifests
        self._publisher = publisher
        self._incoming = incoming
        self._superseded = SupersededFiles(folder.root, manifests, publisher)

    def publish(self, head: Manifest, files: Mapping[int, NewFile]) -> dict[int, Unavailable]:
        """Publish files by number, and return the errors of single ones, which their rows record, too.

        Raises `OSError` and `Unavailable` if the disk fails.
        """
        incoming = self._incoming(head.task, head.dir)
        head = replace(head, ignores_case=self._publisher.ignores_case(incoming))
        old = self._manifests.files_of(head.id, files)
        # Two nodes may have given a number to different files while they were apart.
        displaced = {number: old.pop(number) for number in list(old) if old[number].name != files[number].row.name}
        self._manifests.set_aside(head, [row for row in displaced.values() if row.claim])
        errors: dict[int, Unavailable] = {}
        while files:
            done = self._publish_batch(head, files, old, errors)
            files = {number: file for number, file in files.items() if number not in done}
        return errors

    def _publish_batch(
        self,
        head: Manifest,
        files: Mapping[int, NewFile],
        old: Mapping[int, ManifestFile],
        errors: dict[int, Unavailable],
    ) -> Collection[int]:
        """Publish the files that the disk can't confuse, and return their numbers. Failures go into `errors`."""
        with ExitStack() as cleanup:
            staged = self._stage(head, files, old, errors, cleanup)
            rows, moves = {}, {}
            for number, file in staged.items():
                planned = attempt("storage.cannot_publish", self._plan, head, file, old.get(number))
                if isinstance(planned, Unavailable):
                    errors[number] = planned
                elif planned.fingerprint:
                    rows[number] = planned
                else:
                    moves[number] = _Staged(file.source, planned)
            self._manifests.save_part(head, {number: file.row for number, file in moves.items()})
            rows |= self._move_all(head, moves, errors)
        for number in errors.keys() & files.keys():
            rows[number] = with_error(old.get(number), files[number].row, errors[number].message)
        self._manifests.save_part(head, rows)
        for number in old.keys() & rows.keys():
            if old[number].path not in (old[number].usual_path, rows[number].path):
                self._discard_original(old[number].path)
        return rows.keys()

    def paths_of(self, head: Manifest, wanted: Mapping[int, ManifestFile]) -> dict[int, str]:
        """Return the paths at which existing files would be in the way of the `wanted` ones. Invalid names are left out."""
        old = self._manifests.files_of(head.id, wanted)
        paths, found = GroupPaths(self._folder, self._manifests, head), {}
        for number, row in wanted.items():
            with suppress(Unavailable):
                found[number] = paths.path_of(row.name, old.get(number))
        return found

    def inherit(
        self, head: Manifest, wanted: Mapping[int, ManifestFile], paths: Mapping[int, str]
    ) -> dict[int, ManifestFile]:
        """Take over the `wanted` files that a removed group has left at `paths` with the same content. Return their rows."""
        rows = {}
        with self._manifests.current():
            old, claim = self._manifests.files_of(head.id, wanted), self._manifests.next_stamp()
            for number, path in paths.items():
                if number in old and old[number].path:
                    continue
                row, owners = wanted[number], self._manifests.owners_of(path)
                if self._is_left_over(head, owners) and _has_same_content(owners[0].file, row):
                    writer, _, file, _ = owners[0]
                    inherited = replace(file, name=row.name, claim=claim, written_by=file.written_by or writer.id)
                    rows[number] = with_version(inherited, row)
                    head = replace(head, ignores_case=writer.ignores_case)
            self._manifests.save_part(head, rows)
        return rows

    def inherit_borrowed(self, head: Manifest, numbers: Collection[int]) -> None:
        """Take over those of these files that the group has borrowed from a removed group.

        A temporary copy only borrows such files (`Owner.is_left_to`), but it may become a keeper later.
        """
        rows = {}
        with self._manifests.current():
            claim = self._manifests.next_stamp()
            for number, row in self._manifests.files_of(head.id, numbers).items():
                if not (row.is_borrowed and row.claim):
                    continue
                owners = self._manifests.owners_of(row.path)
                if self._is_left_over(head, owners) and owners[0].file.fingerprint == row.fingerprint:
                    writer = owners[0]
                    written_by = writer.file.written_by or writer.head.id
                    rows[number] = replace(row, claim=claim, is_borrowed=False, written_by=written_by)
                    head = replace(head, ignores_case=writer.head.ignores_case)
            self._manifests.save_part(head, rows)

    def forecast(
        self, head: Manifest, wanted: Mapping[int, ManifestFile], in_the_way: Mapping[int, tuple[str, int]]
    ) -> Forecast:
        """Predict what `inherit` and `publish` will do. `in_the_way` has path and size of existing files, by number."""
        forecast = Forecast()
        with self._manifests.current():
            for number, (path, size) in in_the_way.items():
                row = wanted[number]
                owners = self._manifests.owners_of(path)
                is_left_over = self._is_left_over(head, owners)
                may_be_identical = size == row.size and not (owners and _is_known_to_differ(owners[0].file, row))
                if is_left_over and _has_same_content(owners[0].file, row):
                    forecast.inherited.add(number)
                elif may_be_identical or self._replaceable(head, replace(row, path=path), owners):
                    forecast.overlaps[number] = min(size, row.size)
                elif is_left_over:
                    forecast.has_older_files = True
        return forecast

    def _is_left_over(self, head: Manifest, owners: list[Owner]) -> bool:
        """Return whether the file is unchanged, and this group may inherit it from a group that was removed."""
        if not owners or not owners[0].is_left_to(head) or is_used_by_others(head, owners):
            return False
        return self._publisher.has_its_bytes(owners[0].file)

    def discard_originals(self, group_id: str) -> None:
        """Delete the files that a removed group has in `ORIGINALS`, on all disks. Raises `OSError`."""
        for staging in self._folder.stagings():
            originals = staging.parent.with_name(ORIGINALS)
            with self._publisher.folders_lock, suppress(Unavailable):
                if real_folder(originals):
                    remove(originals / self._folder.of_task(group_id).name)
                    with suppress(OSError):  # The folder may still have files of other groups.
                        originals.rmdir()

    def _discard_original(self, path: str) -> None:
        """Delete a displaced file that is no longer needed, and the folders in `ORIGINALS` that are empty then."""
        with self._publisher.folders_lock, suppress(OSError, NotFound, InvalidInput):
            above, name = open_parent(self._root, path)
            with closing(above), suppress(FileNotFoundError):  # The file may have been moved to its usual path.
                above.delete(name)
            for folder in PurePosixPath(path).parents:
                if ORIGINALS not in folder.parts or not remove_empty(self._root, folder):
                    return

    def _stage(
        self,
        head: Manifest,
        files: Mapping[int, NewFile],
        old: Mapping[int, ManifestFile],
        errors: dict[int, Unavailable],
        cleanup: ExitStack,
    ) -> dict[int, _Staged]:
        """Choose the paths of the files, and write and sync those that are in memory. Failures go into `errors`.

        Files that must wait for the next batch (`GroupPaths.reserve`) are left out.
        """

        @functools.cache
        def scratch_in(incoming: Path) -> Path:
            # On Windows, the files from a folder of `tempfile` would stay private after they are published.
            scratch = incoming / f"tmp{secrets.token_hex(8)}"
            scratch.mkdir()
            cleanup.callback(remove, scratch)
            return scratch

        @functools.cache
        def scratch_for(folder: str) -> Path:
            return scratch_in(self._incoming(head.task, folder))

        def place_of(number: int) -> tuple[str, Path]:
            """Return the path that a file gets on this disk, and the scratch folder for it."""
            path = paths.path_of(files[number].row.name, old.get(number))
            return path, scratch_for(path.rpartition("/")[0])

        paths = GroupPaths(
            self._folder, self._manifests, head, lambda folder, name: local_paths([name], scratch_for(folder))[0]
        )
        staged, written, claim = {}, [], self._manifests.next_stamp()
        for number, (row, content) in files.items():
            if isinstance(found := attempt("storage.cannot_publish", place_of, number), Unavailable):
                errors[number] = found
                continue
            path, scratch = found
            if not paths.reserve(row.name, path):
                continue
            if isinstance(content, bytes):
                written.append(source := f"{scratch}/{number}")
                _write(source, content, row.modified)
                row = replace(row, digests=row.digests or digest_of_small(content))
            else:
                source = os.fspath(content)
            set_owner(source, head.id)
            mark_as_downloaded(source)
            staged[number] = _Staged(source, replace(row, modified=lstat(source).st_mtime_ns, path=path, claim=claim))
        shares = [written[start::SYNC_THREADS] for start in range(min(SYNC_THREADS, len(written)))]
        list(SYNC_POOL.map(_sync_all, shares))
        return staged

    def _plan(self, head: Manifest, file: _Staged, old: ManifestFile | None) -> ManifestFile:
        """Decide what to do about an existing file at the new file's path, and return the row to record.

        The row has a fingerprint if nothing needs to be moved, because the file at its path is identical. It has `replaces`
        if that file is to be overwritten. `old` is the group's previous row with this number.
        """
        row, target = file.row, f"{self._root}/{file.row.path}"
        if not os.path.lexists(target):
            return row
        owners = self._manifests.owners_of(row.path)
        owner = owners[0] if owners else None
        is_own = owner is not None and owner.is_version_of(head, row.name)
        if status := self._find_identical(file):
            found = replace(row, modified=status.st_mtime_ns, fingerprint=fingerprint_of(status))
            if has_owner(target, head.id) and (is_own or owner is None):
                return found  # Another attempt has already published this file here.
            if owner is None and old and old.is_displaced and old.has_entry_of(row):
                return replace(row, replaces=found.fingerprint)  # The user has undone an edit.
            if owner is None or not is_unchanged(status, owner.file.size, owner.file.modified):
                return replace(found, is_borrowed=True)
            # Replace a file that no listed task owns. The new claim also protects it from a pending deletion.
            is_vacant = owner.fate is Fate.DELETED or owner.is_left_to(head) or (is_own and not owner.head.task)
            if is_vacant and not (owner.file.is_borrowed or is_used_by_others(head, owners)):
                return replace(row, replaces=found.fingerprint)
            # An inherited file still names its writer as its owner, so it is only deleted if the row does, too.
            found = replace(found, written_by=owner.file.written_by)
            return replace(found, claim=owner.file.claim, is_borrowed=owner.file.is_borrowed or not is_own)
        # A crash may have interrupted the file's replacement, by this group or by a removed one whose files it inherits.
        previous = old
        if owner and owner.is_left_to(head) and not is_used_by_others(head, owners):
            previous = owner.file
        if previous and previous.replaces and previous.replaces == fingerprint_of(lstat(target)):
            return replace(row, replaces=previous.replaces)
        if replaces := self._replaceable(head, row, owners):
            return replace(row, replaces=replaces)
        if is_own and self._publisher.has_its_bytes(owners[0].file):
            return self._yield_to_older(head, file, owners[0])
        if head.naming.may_move_users_files:
            self._superseded.move_aside(head, [row.path])
        # The name is free if its file has just moved aside, or has been deleted with a removed task.
        if not os.path.lexists(target):
            return row
        return self._displace(head, file, owners)

    def _replaceable(self, head: Manifest, row: ManifestFile, owners: list[Owner]) -> str:
        """Return the fingerprint of the file at the row's path if the row's file may overwrite it; else an empty string."""
        if not owners:
            return ""
        is_inherited = owners[0].is_left_to(head) and not head.naming.overwrites
        is_other_version = head.is_kept and (is_inherited or owners[0].is_version_of(head, row.name))
        if is_other_version and not owners[0].gives_way_to(head, row.changed_at):
            return ""
        return self._publisher.replaceable(row.path, head, own_name=row.name)

    def _yield_to_older(self, head: Manifest, file: _Staged, older: Owner) -> ManifestFile:
        """Return the row for storing a file in `ORIGINALS`, because the group's earlier download of it keeps the name."""
        if older.fate is Fate.LISTED:
            # The new row takes the number of the older one, which a later `--replace` needs to recognize the file.
            self._manifests.set_aside(head, [older.file])
        return replace(self._displace(head, file, []), yields_to_older=True)

    def _displace(self, head: Manifest, file: _Staged, owners: list[Owner]) -> ManifestFile:
        """Return the row for storing a file in `ORIGINALS`, because another file keeps its name.

        In a keeper, raise `Unavailable` instead if the name belongs to a folder, or to a file of another task in the list.
        """
        writer = owners[0] if owners and self._publisher.has_its_bytes(owners[0].file) else None
        is_listed = writer is not None and (writer.fate is Fate.LISTED or is_used_by_others(head, owners))
        if head.is_kept and (is_listed or (self._root / file.row.path).is_dir()):
            raise Unavailable("storage.name_taken_by_other", path=file.row.path)
        disk = self._folder.check_disk(file.row.path.rpartition("/")[0])
        path = checked(f"{disk}/{ORIGINALS}/{head.task}/{file.row.path}".lstrip("/"))
        is_older = writer is not None and writer.is_left_to(head)
        row = replace(file.row, path=path, is_displaced=True, yields_to_older=is_older)
        try:
            status = lstat(self._root / path)
        except FileNotFoundError:
            return row
        if os.path.samestat(status, lstat(file.source)):  # The file is already in `ORIGINALS`.
            return replace(row, fingerprint=fingerprint_of(status))
        return replace(row, replaces=fingerprint_of(status))

    def _find_identical(self, file: _Staged) -> os.stat_result | None:
        """Return the status of the file at the destination if it has the same bytes."""
        with suppress(FileNotFoundError, NotFound), open(open_regular(self._root, file.row.path), "rb") as existing:
            status = fstat(existing.fileno())
            is_same = status.st_size == file.row.size
            with open(file.source, "rb") as new, checking():
                while is_same and (block := new.read(BLOCK_BYTES)):
                    is_same = block == existing.read(BLOCK_BYTES)
                    count_checked(len(block))
            if is_same and fingerprint_of(fstat(existing.fileno())) == fingerprint_of(status):
                return status
        return None

    def _move_all(
        self, head: Manifest, moves: Mapping[int, _Staged], errors: dict[int, Unavailable]
    ) -> dict[int, ManifestFile]:
        """Move the files to their paths, and return their rows."""
        changed: set[Path] = set()
        prepare = functools.cache(functools.partial(self._publisher.prepare, changed))
        guard = WriteGuard()

        def move(file: _Staged) -> ManifestFile:
            if set_permissions := prepare(file.row.path.rpartition("/")[0], True):
                set_permissions(Path(file.source))
            target = f"{self._root}/{file.row.path}"
            if not rename_or_copy(Path(file.source), Path(target), functools.partial(_move, file.row, target, guard)):
                # Another node of this folder may have published the same file since the plan.
                if not (row := self._plan(head, file, None)).fingerprint:
                    raise Unavailable("storage.name_taken_by_other", path=row.path)
                return row
            with suppress(FileNotFoundError):
                if is_unchanged(status := lstat(target), file.row.size, file.row.modified):
                    fingerprint = fingerprint_of(status) if file.row.is_small else guard.fingerprint(status)
                    return replace(file.row, fingerprint=fingerprint, replaces="")
            return replace(file.row, replaces="")  # Somebody has already changed the file, so it gets no fingerprint.

        rows = {}
        with self._publisher.folders_lock, closing(guard):
            for number, file in moves.items():
                if isinstance(moved := attempt("storage.cannot_publish", move, file), Unavailable):
                    errors[number] = moved
                else:
                    rows[number] = moved
        for folder in changed:
            with suppress(FileNotFoundError):  # Somebody has already moved the folder away.
                sync_path(folder)
        return rows


def with_error(row: ManifestFile | None, wanted: ManifestFile, error: str) -> ManifestFile:
    """Return a row that records why the file `wanted` could not be fetched. An older version in `row` stays as it is."""
    if row is None or not row.path:
        row = ManifestFile(name=wanted.name, size=0, modified=0, changed_at=wanted.changed_at)
    return replace(row, error=error)


def with_version(row: ManifestFile, other: ManifestFile) -> ManifestFile:
    """Return `row` with the version, checksum and origin of `other`, which has the same bytes."""
    return replace(
        row,
        changed_at=other.changed_at,
        attempt=other.attempt,
        validator=other.validator,
        checksum=other.checksum,
        is_public=row.is_public or other.is_public,
        is_from_home=other.is_from_home,
        content_id=other.content_id,
        home_note=other.home_note,
        error="",
    )


def _has_same_content(file: ManifestFile, wanted: ManifestFile) -> bool:
    if wanted.digests and wanted.is_hashed and file.is_hashed:
        return file.digests == wanted.digests
    return bool(wanted.checksum) and file.checksum == wanted.checksum


def _is_known_to_differ(file: ManifestFile, wanted: ManifestFile) -> bool:
    """Return whether `file` is known not to have the bytes of `wanted`: it was edited, or has another checksum.

    False doesn't mean that they are equal. Only downloading `wanted` can show that.
    """
    has_checksums = bool(file.checksum and wanted.checksum)
    return bool(file.mismatch) or (has_checksums and file.checksum != wanted.checksum)


def without_place(row: ManifestFile) -> ManifestFile:
    """Return the row of a displaced file without its current path, so that it can be published again as a `NewFile`."""
    return replace(row, path="", fingerprint="", replaces="", error="", is_displaced=False, yields_to_older=False)


def as_removed(_number: int, row: ManifestFile | None) -> ManifestFile:
    """Return the row of a file that has left its group. It keeps its path, so that the file is replaced if it comes back."""
    if row is None or row.is_borrowed:
        return NO_FILE
    return replace(row, name="")


def digest_of_small(data: bytes) -> bytes:
    """Return `ManifestFile.digests` for a file of at most one block."""
    return digest_of(data) if data else b""


def _write(path: str, data: bytes, modified: int) -> None:
    descriptor = open_file(path, _CREATE, 0o666)
    try:
        left = memoryview(data)
        while left:
            left = left[os.write(descriptor, left) :]
    finally:
        os.close(descriptor)
    if modified:
        set_time(path, modified)


def _sync_all(paths: Iterable[str]) -> None:
    for path in paths:
        sync_path(path)


def _move(row: ManifestFile, target: str, guard: WriteGuard, source: Path) -> bool:
    """Move `source` to `target`. Return False if the name is taken by a file other than the one that the row `replaces`."""
    if not row.is_small:
        guard.hold(source)
    with suppress(FileNotFoundError):
        if row.replaces and fingerprint_of(lstat(target)) == row.replaces:
            replace_file(source, target)
            return True
    try:
        return move_new(source, Path(target), reserved=False)
    except OSError:
        # The disk may have failed after the file got its name. Without its row, the file would count as the user's.
        with suppress(OSError):
            if os.path.samestat(lstat(source), lstat(target)):
                return True
        raise
