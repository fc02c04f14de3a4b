"""Unlink finished files, but only those that are unchanged and that no other task uses. Everything here blocks.

`files/removals.py` and `files/proven_deletion.py` decide when files are deleted.
"""

import os
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from ariacluster.domain.errors import Conflict, NotFound, NotReady
from ariacluster.host.files import sync_path
from ariacluster.host.paths import valid_path
from ariacluster_node.storage.check_results import Proof
from ariacluster_node.storage.interface import (
    ManifestFile,
)
from ariacluster_node.storage.manifests import Fate, Manifest, Manifests
from ariacluster_node.storage.open_files import StoredFile
from ariacluster_node.storage.publisher import MADE_FOR_GROUP, Publisher, has_content, is_used_by_others
from ariacluster_node.storage.safe_paths import (
    fingerprint_of,
    has_ctime,
    has_other_owner,
    has_owner,
    open_parent,
    remove_empty,
)


class _Emptied(NamedTuple):
    """A folder in which a file was deleted, and which may be empty now."""

    folder: PurePosixPath
    dir: str
    """The destination folder (`Manifest.dir`) of the deleted file's task."""
    group_depth: int | None
    """The deleted file's `Naming.group_depth`, which limits how far up empty folders are removed. None if it had no group."""


def _folder_of(path: str, manifest: Manifest) -> _Emptied:
    return _Emptied(PurePosixPath(valid_path(path)).parent, manifest.dir, manifest.naming.group_depth)


class FileDeleter:
    """Deletes the files of manifests below the download folder `root`.

    `open_now` checks and opens a file by manifest id and number, see `CheckedFiles.open_now`.
    """

    def __init__(
        self, root: Path, manifests: Manifests, publisher: Publisher, open_now: Callable[[str, int], StoredFile]
    ) -> None:
        self._root = root
        self._manifests = manifests
        self._publisher = publisher
        self._open_now = open_now

    def delete(self, manifest_id: str, numbers: Collection[int], proof: Proof | None) -> list[str]:
        """Delete these files and the folders that become empty. Return the paths of the files that stay.

        See `StoredFiles.delete` for the rules.
        """
        with self._pruning() as emptied:
            return self._delete(manifest_id, numbers, proof, emptied)

    def delete_set_aside(self, manifest_id: str) -> None:
        """Delete the unchanged files of a group that have lost their numbers (`Manifests.set_aside`)."""
        paths = self._manifests.paths_set_aside(manifest_id)
        group = self._manifests.get(manifest_id) if paths else None
        if group is None:
            return
        with self._pruning() as emptied:
            for path in paths:
                with self._manifests.current():
                    self._delete_left_over(group, path)
                emptied.add(_folder_of(path, group))

    @contextmanager
    def _pruning(self) -> Iterator[set[_Emptied]]:
        """Yield a set for the folders in which files are deleted, and remove the empty ones after the block."""
        emptied: set[_Emptied] = set()
        try:
            yield emptied
        finally:
            for folder in sorted(emptied, key=lambda found: len(found.folder.parts), reverse=True):
                self._prune(*folder)

    def _prune(self, folder: PurePosixPath, dir: str, group_depth: int | None) -> None:
        """Remove the folder and its parents while they are empty and belong to the task. Sync the first that remains."""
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
        """Delete these files of a manifest, add their folders to `emptied`, and return the paths of the files that stay."""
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
                        if proof is None:
                            self._delete_before_replacement(entry)
                        continue
                    # After a crash, the older version that this file was about to replace may still be there.
                    if entry.replaces and (proof is None or entry.digests in proof.contents):
                        with suppress(FileNotFoundError, NotFound, NotReady):
                            self._unlink_unchanged(entry.path, entry.replaces)
            emptied.update(_folder_of(path, manifest) for path in (entry.path, entry.usual_path))
        return kept

    def _delete_file(self, manifest: Manifest, number: int, proof: Proof | None) -> bool:
        """Delete one file if the rules allow it. Return False if it stays although it belongs to the manifest.

        A file whose owner attribute names another manifest stays, too, but counts as done.
        """
        with closing(self._open_now(manifest.id, number)) as file:
            if has_other_owner(file.descriptor, manifest.id, manifest.former_id, file.entry.written_by):
                return True
            return self._unlink(file, proof)

    def _delete_before_replacement(self, file: ManifestFile) -> None:
        """Delete a file that a new download is about to replace, because the file would stay if that replacement failed."""
        owner = self._manifests.owner_of(file.path)
        if owner and file.fingerprint and any(move.replaces == file.fingerprint for move in owner.head.moves):
            with suppress(FileNotFoundError, NotFound, NotReady):
                self._unlink_unchanged(file.path, file.fingerprint)

    def _delete_left_over(self, group: Manifest, path: str) -> None:
        """Delete a file that the group no longer lists, if the group has written or inherited it and it is unchanged."""
        owners = self._manifests.owners_of(path)
        if not owners or is_used_by_others(group, owners):
            return
        writer = owners[0]
        if (writer.belongs_to(group) or writer.is_left_to(group)) and self._publisher.is_as_written(writer.file):
            with suppress(FileNotFoundError, NotFound, NotReady):
                self._unlink_unchanged(path, writer.file.fingerprint)

    def _is_lent(self, manifest: Manifest, entry: ManifestFile, proof: Proof | None) -> bool:
        """Return whether the file must stay because a task that is still in the list has borrowed it.

        Without a `proof`, the whole task is being deleted, so its own other manifests don't count.
        """
        borrowers = (owner for owner in self._manifests.owners_of(entry.path) if owner.file.is_borrowed)
        return any(owner.fate is Fate.LISTED and (proof or owner.head.task != manifest.task) for owner in borrowers)

    def _unlink(self, file: StoredFile, proof: Proof | None) -> bool:
        """Delete an open file if it is unchanged and the `proof`, if there is one, covers it. Return whether it was deleted."""
        entry = file.entry
        if entry.is_doubted or not file.matches_mtime:
            return False
        if not file.matches_fingerprint:
            raise NotReady("file_error.changing", name=entry.path)
        if proof and not (entry.is_hashed and entry.digests in proof.contents):
            return False
        if proof and file.fingerprint in proof.fingerprints and has_ctime(file.status):
            return False
        if entry.is_small and not has_content(file.descriptor, entry):
            return False
        self._unlink_unchanged(entry.path, file.fingerprint)
        return True

    def _unlink_unchanged(self, path: str, fingerprint: str) -> None:
        """Delete the file at `path` if it still has this fingerprint. Otherwise raise `NotReady`."""
        folder, name = open_parent(self._root, path)
        try:
            if fingerprint_of(folder.lstat(name)) != fingerprint:
                raise NotReady("file_error.changing", name=path)
            folder.delete(name)
        except FileNotFoundError:
            pass  # Another node of this folder has deleted it first.
        except OSError as error:
            error.filename = os.fspath(self._root / path)
            raise
        finally:
            folder.close()
