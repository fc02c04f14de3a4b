"""Views: hidden folders from which aria2 seeds the published files of torrents.

aria2 never gets the path of a published file, because it would repair an edited file, and create a missing one among the
user's. A view has a hard link to each file, named by its number in the manifest, or a copy if the disk has no hard links. So a
file that the user moves on its disk goes on seeding. A view also keeps the space of deleted files in use.
"""

import errno
import os
import posixpath
import tempfile
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from ariacluster.domain.errors import AriaClusterError, NotFound, Unavailable
from ariacluster.host.files import delete, lstat, replace
from ariacluster_node.storage.check_results import Findings
from ariacluster_node.storage.checked_files import CheckedFiles, read_in_thread
from ariacluster_node.storage.disk_account import DiskAccount, Reservation
from ariacluster_node.storage.download_folder import TASK_ID, DownloadFolder, in_thread
from ariacluster_node.storage.interface import Inventory, ManifestFile
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.pins import LINK_REFUSALS, Pins
from ariacluster_node.storage.safe_paths import fingerprint_of, is_unchanged, remove
from ariacluster_node.storage.transfer import FolderSource, IncomingFiles, Transfer, whole_file

VIEWS = "views"
"""The folder for views in a staging folder. It has one subfolder for each task."""

PieceCheck = Callable[[Path, set[int]], Awaitable[set[int] | None]]
"""Compares the files with these numbers in a view with the pieces of their torrent.

It returns None if a piece differs. Otherwise it returns the numbers of the files of which it could compare every byte.
"""


class View(NamedTuple):
    """A view whose files are fit to be seeded."""

    folder: Path
    has_new_files: bool
    """Whether files were just linked or copied. An aria2 that seeds from the view already may still have the old ones open."""
    has_copies: bool
    """Whether the view takes space of its own, because a file could not be linked."""


class _Linked(NamedTuple):
    """A view after its hard links were renewed. Files are named by their numbers."""

    view: View
    to_copy: list[int]
    doubtful: dict[int, str]
    """The fingerprints of the view's files for which the manifest can't vouch."""


class Views:
    """Creates, checks and removes this node's views in a download folder."""

    def __init__(
        self, folder: DownloadFolder, manifests: Manifests, files: CheckedFiles, pins: Pins, account: DiskAccount
    ) -> None:
        self._folder = folder
        self._manifests = manifests
        self._files = files
        self._pins = pins
        self._account = account
        self._verdicts: dict[str, tuple[dict[int, str], bool]] = {}
        """By task id: the doubtful files that were last compared with their pieces, and whether they matched."""

    def begin(self, task_id: str, staging: Path, staged_files: Iterable[Path]) -> None:
        """Link the files of a download before they are published, because a program may move them at once. Blocking.

        `staging` is this node's staging folder on their disk. An error is ignored, because `refresh` adds what is missing.
        """
        folder = staging / VIEWS / task_id
        with suppress(OSError):
            remove(folder)
            folder.mkdir(parents=True)
            for number, file in enumerate(staged_files, 1):
                os.link(file, folder / str(number), follow_symlinks=False)

    async def refresh(self, task_id: str, manifest_id: str, check_pieces: PieceCheck) -> View:
        """Create or mend the view of a manifest's files, and check it. That takes long if files must be read or copied.

        Raises `NotFound` or `Conflict` for a missing or changed file, `NoRoom` if a copy doesn't fit, and `Unavailable`.
        """
        files, faults, _ = findings = await self._files.check(manifest_id)
        if not files:
            raise self._files.unknown()
        if disk_away := next((fault for fault in faults.values() if isinstance(fault, Unavailable)), None):
            raise disk_away
        view, to_copy, doubtful = await in_thread("storage.cannot_prepare", self._link_all, task_id, findings)
        if to_copy:
            await self._copy(view.folder, files, to_copy)
        if doubtful and self._verdicts.get(task_id, ({}, False))[0] != doubtful:
            proven = await check_pieces(view.folder, set(doubtful))
            self._verdicts[task_id] = doubtful, proven is not None
            await read_in_thread(self._clear, manifest_id, files, {number: doubtful[number] for number in proven or ()})
        if doubtful and not self._verdicts[task_id][1]:
            raise faults[min(doubtful)]
        return view

    def _link_all(self, task_id: str, findings: Findings) -> _Linked:
        """Link the files that the view lacks, or of which it has an outdated version. Blocking."""
        files, faults, _ = findings
        staging = self._folder.staging_for(posixpath.dirname(files[1].path))
        folder = staging / VIEWS / task_id
        if len(faults) == len(files) and self._is_abandoned(folder, files):
            self.discard(task_id)
            raise faults[1]
        folder.mkdir(parents=True, exist_ok=True)
        for on_former_disk in set(self.folders_of(task_id)) - {folder}:
            remove(on_former_disk)
        has_new_files, has_copies, to_copy, doubtful = False, False, [], {}
        for number, file in files.items():
            link, fault = folder / str(number), faults.get(number)
            if fault is not None:
                has_new_files |= self._keep_faulty(link, file, fault)
                if self._is_published(link, file) or not is_unchanged(lstat(link), file.size, file.modified):
                    doubtful[number] = fingerprint_of(lstat(link))
            elif self._is_published(link, file):
                continue
            elif self._link(link, file):
                has_new_files = True
            else:
                has_copies = True
                if not (link.exists() and is_unchanged(lstat(link), file.size, file.modified)):
                    # The old file may be a hard link to a file of the user, so the copy must not be written into it.
                    remove(link)
                    to_copy.append(number)
        return _Linked(View(folder, has_new_files or bool(to_copy), has_copies), to_copy, doubtful)

    def _keep_faulty(self, link: Path, file: ManifestFile, fault: AriaClusterError) -> bool:
        """See that the view has a file that is no longer intact at its path, or raise `fault`. Return whether it is new."""
        is_new = not link.exists()
        if is_new and (isinstance(fault, NotFound) or not self._link(link, file)):
            raise fault
        if lstat(link).st_size != file.size:
            raise fault
        return is_new

    def _is_abandoned(self, folder: Path, files: Mapping[int, ManifestFile]) -> bool:
        """Return whether the user has deleted all files, so that only the view still takes their space."""
        if any(os.path.lexists(self._folder.root / file.path) for file in files.values()):
            return False
        links = (folder / str(number) for number in files)
        return not any(link.exists() and lstat(link).st_nlink > 1 for link in links)

    def _is_published(self, link: Path, file: ManifestFile) -> bool:
        """Return whether `link` is another name of the file at the row's path."""
        try:
            return os.path.samestat(lstat(link), lstat(self._folder.root / file.path))
        except FileNotFoundError, NotADirectoryError:
            return False

    def _link(self, link: Path, file: ManifestFile) -> bool:
        """Make `link` another name of the file at the row's path. If the disk can't, return False and leave `link` as it is."""
        new = link.with_name("new")
        remove(new)
        try:
            with self._pins.renewing(file.path):
                os.link(self._folder.root / file.path, new, follow_symlinks=False)
        except OSError as error:
            if error.errno not in LINK_REFUSALS:
                raise
            # Linux refuses links to the files of other users. Copies would silently double a whole library.
            if error.errno == errno.EPERM and _has_hard_links(link.parent):
                raise Unavailable("seeding.not_owner", path=self._folder.root / file.path) from None
        # On some network shares, a hard link doesn't show as the same file, so its changes could not be followed.
        if not self._is_published(new, file):
            remove(new)
            return False
        with self._pins.renewing(file.path):
            replace(new, link)
        return True

    async def _copy(self, folder: Path, files: Mapping[int, ManifestFile], numbers: list[int]) -> None:
        listed = (whole_file(file.path, file.size, file.modified, file.digests) for file in files.values())
        source = FolderSource(self._folder.root, Inventory(files=tuple(listed)))
        with closing(Reservation(self._account, [folder], is_copy=True)) as reservation:
            await Transfer(source, IncomingFiles(folder, reservation)).run(set(numbers))

    def _clear(self, manifest_id: str, files: Mapping[int, ManifestFile], fingerprints: Mapping[int, str]) -> None:
        """Record that published files with these fingerprints are intact, because they match their pieces. Blocking.

        Radarr changes the date of a file at once, and without its digests the manifest takes that for an edit.
        """
        for number, fingerprint in fingerprints.items():
            with suppress(FileNotFoundError, NotADirectoryError):
                if fingerprint_of(lstat(self._folder.root / files[number].path)) == fingerprint:
                    self._manifests.note(manifest_id, number, files[number], fingerprint=fingerprint, mismatch="")

    def tasks(self) -> set[str]:
        """Return the ids of the tasks that have a view. Blocking."""
        names = (path.name for staging in self._folder.stagings() for path in staging.glob(f"{VIEWS}/*"))
        return set(filter(TASK_ID.fullmatch, names))

    def discard_if_abandoned(self, task_id: str, manifest_id: str) -> None:
        """Remove a view from which nothing seeds at present, if the user has deleted all its files. Blocking."""
        files = self._manifests.files_of(manifest_id)
        if any(self._is_abandoned(folder, files) for folder in self.folders_of(task_id)):
            self.discard(task_id)

    def folders_of(self, task_id: str) -> list[Path]:
        """Return the task's views. There is one at most, unless its files have just moved to another disk. Blocking."""
        folders = (staging / VIEWS / task_id for staging in self._folder.stagings())
        return [folder for folder in folders if folder.is_dir()]

    def discard(self, task_id: str) -> None:
        """Remove the task's view, from which aria2 must no longer seed. Blocking; raises `OSError`."""
        self._verdicts.pop(task_id, None)
        for folder in self.folders_of(task_id):
            # The index may fail on a full disk, and freeing space must still work then.
            with suppress(OSError):
                for head in self._manifests.heads_of(task_id):
                    self._unlink_all(folder, head.id)
            remove(folder)

    def _unlink_all(self, folder: Path, manifest_id: str) -> None:
        """Remove the links to published files so that these keep valid fingerprints, and need not be read again."""
        for number, file in self._manifests.files_of(manifest_id).items():
            if self._is_published(link := folder / str(number), file):
                with self._pins.renewing(file.path):
                    delete(link)
        self._manifests.save_digests(manifest_id)


def _has_hard_links(folder: Path) -> bool:
    """Return whether this node can link to a file of its own in the folder."""
    with suppress(OSError), tempfile.TemporaryDirectory(dir=folder) as trial:
        Path(trial, "file").touch()
        os.link(Path(trial, "file"), Path(trial, "link"))
        return True
    return False
