"""Pins: hidden hard links to the files of groups, which serve as targets for symbolic links from outside the folder.

A pin keeps its content when another file takes the path, and a program that deletes the pin leaves the file alone.
A pin also keeps a deleted file's disk space in use, so it must be removed with the file. Everything here blocks, and raises
`OSError`.
"""

import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from msgspec.structs import replace

from ariacluster.domain.errors import Unavailable
from ariacluster.host.files import delete, lstat
from ariacluster_node.storage.download_folder import TASK_ID, DownloadFolder
from ariacluster_node.storage.interface import BLOCK_BYTES, ManifestFile
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.safe_paths import fingerprint_of, is_unchanged, wait_for_new_ctime, without_writers

PINS = "pins"
"""The folder for pins in a staging folder. Each is named `TASK/NUMBER-DIGEST`, so that a name never gets other content."""

LINK_REFUSALS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS, errno.EXDEV, errno.EINVAL)
"""The errors with which systems refuse a hard link."""


class NoHardLinks(Unavailable):
    """The disk has no hard links, or this user is not allowed to link to a file."""


class Pins:
    """Creates and removes this node's pins in a download folder."""

    def __init__(self, folder: DownloadFolder, manifests: Manifests) -> None:
        self._folder = folder
        self._manifests = manifests

    def prepare(self, task_id: str, dir: str) -> Path:
        """Create the folder for the task's pins on the disk of `dir`. Raises `Unavailable`."""
        staging = self._folder.staging_for(dir)
        with tempfile.TemporaryDirectory(dir=staging) as trial:
            file, link = Path(trial, "file"), Path(trial, "link")
            file.touch()
            _link(file, link, self._folder.root / dir)
            # On some network shares, a hard link doesn't show as the same file, so a stale pin could not be detected.
            if not link.samefile(file):
                raise NoHardLinks("hf_cache.no_hard_links", folder=self._folder.root / dir)
        folder = staging / PINS / task_id
        folder.mkdir(parents=True, exist_ok=True)
        return folder

    def add(self, pin: Path, file: ManifestFile) -> bool:
        """Pin a file if it still has the fingerprint with which it was found intact. Return whether it has the pin."""
        path = self._folder.root / file.path
        with suppress(FileNotFoundError):
            if pin.exists():
                return pin.samefile(path)
            with self.renewing(file.path) as before:
                if fingerprint_of(before) != file.fingerprint:
                    return False
                _link(path, pin, path.parent)
                if os.path.samestat(before, pin.lstat()):
                    return True
                delete(pin)  # Another node of this folder has just replaced the file.
        return False

    def add_name(self, pin: Path, name: Path) -> None:
        """Give a pinned file another name outside the folder, unless something is there. May raise `NoHardLinks`."""
        if os.path.lexists(name):
            return
        name.parent.mkdir(parents=True, exist_ok=True)
        try:
            with suppress(FileExistsError, FileNotFoundError), self._renewing_pinned(pin):
                _link(pin, name, name.parent)
        except NoHardLinks:
            raise NoHardLinks("hf_cache.other_drive", folder=name.parent) from None

    def remove(self, pin: Path, name: Path | None = None) -> None:
        """Delete a pin, or else its other `name`, if it exists. Renew the fingerprint of its file, whose ctime changes."""
        with suppress(FileNotFoundError, NotADirectoryError), self._renewing_pinned(pin):
            delete(name or pin)

    def tasks(self) -> set[str]:
        """Return the tasks that have a folder for pins."""
        names = (path.name for staging in self._folder.stagings() for path in staging.glob(f"{PINS}/*"))
        return set(filter(TASK_ID.fullmatch, names))

    def discard(self, task_id: str) -> None:
        """Remove all pins of a task."""
        for staging in self._folder.stagings():
            if (folder := staging / PINS / task_id).is_dir():
                for pin in folder.iterdir():
                    self.remove(pin)
                folder.rmdir()

    @contextmanager
    def _renewing_pinned(self, pin: Path) -> Iterator[None]:
        """Do the work of `renewing` for the file of a pin, if that still exists."""
        number = pin.name.partition("-")[0]
        files = self._manifests.files_of(pin.parent.name, int(number), with_removed=True) if number.isdecimal() else {}
        with ExitStack() as stack:
            for file in files.values():
                with suppress(FileNotFoundError, NotADirectoryError):
                    stack.enter_context(self.renewing(file.path))
            yield

    @contextmanager
    def renewing(self, path: str) -> Iterator[os.stat_result]:
        """Yield the status of a file, and renew its fingerprint after the block has made or removed a hard link to it.

        The new fingerprint would hide an edit that keeps size and modification time. So it is only recorded if no program
        could write meanwhile. Otherwise the next check reads the file.
        """
        with self._manifests.current(), without_writers(self._folder.root, path) as is_protected:
            before = lstat(self._folder.root / path)
            yield before
            after = lstat(self._folder.root / path)
            is_same = os.path.samestat(before, after) and is_unchanged(after, before.st_size, before.st_mtime_ns)
            if not (is_protected and is_same):
                return
            if after.st_size > BLOCK_BYTES:  # A smaller file is read before it is deleted.
                wait_for_new_ctime(after.st_ctime_ns)
            for head, number, file, _ in self._manifests.owners_of(path):
                if file.fingerprint != fingerprint_of(before) or file.fingerprint == fingerprint_of(after):
                    continue
                self._manifests.note(head.id, number, file, fingerprint=fingerprint_of(after))
                if file.size > BLOCK_BYTES and head.has_parts:
                    # Saving the new fingerprint may fail: it only spares this folder's other nodes from reading the file.
                    with suppress(OSError):
                        self._manifests.save_part(head, {number: replace(file, fingerprint=fingerprint_of(after))})


def _link(file: Path, link: Path, shown_folder: Path) -> None:
    try:
        os.link(file, link, follow_symlinks=False)
    except OSError as error:
        if error.errno in LINK_REFUSALS:
            raise NoHardLinks("hf_cache.no_hard_links", folder=shown_folder) from None
        raise
