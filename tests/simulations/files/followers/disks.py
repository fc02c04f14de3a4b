"""Disks that lose unsynced writes in a power cut, and the judge of every file that a node publishes."""

import os
import stat
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from ariacluster.domain.file_names import STAGING
from tests.simulations.files.cluster import Machine
from tests.simulations.files.disks import Disks, Folder, Wish
from tests.simulations.files.origin import Origin

SECTOR_BYTES = 4
"""In a power cut, each sector keeps or loses its unsynced writes."""


class FollowerDisks(Disks):
    """Deletions are not judged: the other rounds do that."""

    def __init__(
        self, folders: list[Folder], origin: Origin, note: Callable[[str], None], fail: Callable[[str], None]
    ) -> None:
        super().__init__(folders, note, fail)
        self.wishes = defaultdict(lambda: Wish({}, []))
        self._origin = origin
        self._synced: dict[int, bytes] = {}
        """The content of each file at its last sync, by inode."""
        self._held: list[int] = []
        """A descriptor of each synced file, so that no other file gets its inode."""

    def watch(self, patch: pytest.MonkeyPatch) -> None:
        super().watch(patch)
        watched_fsync = os.fsync

        def fsync(descriptor: int) -> None:
            watched_fsync(descriptor)
            if stat.S_ISREG((status := os.fstat(descriptor)).st_mode):
                if status.st_ino not in self._synced:
                    self._release_deleted()
                    self._held.append(os.dup(descriptor))
                self._synced[status.st_ino] = Path(f"/proc/self/fd/{descriptor}").read_bytes()

        patch.setattr(os, "fsync", fsync)

    def close(self) -> None:
        while self._held:
            os.close(self._held.pop())

    def cut_power(self, machine: Machine, rng: Random) -> None:
        """Kill a node, and undo some of the writes to its staged files since their last syncs. Their names stay."""
        machine.kill()
        root = machine.folder.root
        for path in sorted(filter(Path.is_file, root.glob(f"**/{STAGING}/{machine.id}/**/*"))):
            written, synced = path.read_bytes(), self._synced.get(path.stat().st_ino, b"")
            if written == synced:
                continue
            self._note(f"{path.relative_to(root)} loses writes")
            versions = (written, synced.ljust(len(written), b"\0"))
            sectors = (rng.choice(versions)[at : at + SECTOR_BYTES] for at in range(0, len(written), SECTOR_BYTES))
            path.write_bytes(rng.choice((synced, b"".join(sectors))))

    def _release_deleted(self) -> None:
        for descriptor in list(self._held):
            if not (status := os.fstat(descriptor)).st_nlink:
                del self._synced[status.st_ino]
                self._held.remove(descriptor)
                os.close(descriptor)

    def _on_moved(self, source: str, target: Path) -> None:
        if place := self._place_of(target):
            (folder, path), content = place, target.read_bytes()
            self._note(f"publishes {folder.name}/{path}: {content[:8]!r}")
            self.on_event()
            if not self._origin.has_served(content):
                self._fail(f"a mixed file was published: {folder.name}/{path} has {content!r}")

    def _on_deleted(self, path: Path) -> None:
        if place := self._place_of(path):
            self._note(f"deletes {place[0].name}/{place[1]}")
