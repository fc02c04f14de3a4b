"""The depth and the results of a check of finished files."""

from collections.abc import Container, Sequence
from enum import Enum
from typing import NamedTuple

from ariacluster.domain.errors import AriaClusterError, Conflict
from ariacluster.domain.task import MAX_KEPT_PATHS, KeptFiles
from ariacluster_node.storage.interface import (
    ManifestFile,
)

MAX_KEPT_PATH_CHARS = 200
"""The paths of `Findings.kept` are cut to their last so many characters for the cluster's state.

That is enough for the user to find the file.
"""


class Depth(Enum):
    """How thorough a check of finished files is: which files it reads and compares with their digests."""

    QUICK = "those with another fingerprint"
    """Read only the files whose fingerprint has changed."""
    SURE = "also those whose fingerprint has no ctime"
    """Also read the files on disks without a ctime, such as FAT, where a fingerprint can miss an edit."""
    FULL = "all"
    """Read all files, which also finds bytes that the disk has corrupted."""


class Findings(NamedTuple):
    """The result of checking files of one manifest."""

    files: dict[int, ManifestFile]
    """The manifest's rows of the checked files, by number."""
    faults: dict[int, AriaClusterError]
    """By number: `NotFound` for a missing file, `Conflict` for a changed one, and `Unavailable` if its disk is away."""
    unsure: list[int]
    """The numbers of the files that would have to be read to tell whether they are intact."""

    @property
    def edited(self) -> set[int]:
        """The numbers of the files whose bytes the user has changed. In a group, they stay and count as present."""
        changed = {number for number, fault in self.faults.items() if isinstance(fault, Conflict)}
        # A file has a fault but no row if its row was removed during the check.
        return {number for number in changed & self.files.keys() if not self.files[number].is_displaced}

    @property
    def losses(self) -> dict[int, AriaClusterError]:
        """The faults that make a group's copy incomplete: all except those of edited files."""
        edited = self.edited
        return {number: fault for number, fault in self.faults.items() if number not in edited}

    @property
    def kept(self) -> list[int]:
        """The numbers of a group's files whose paths hold other content that is left alone, such as the user's edit.

        The list has at most `MAX_KEPT_PATHS` numbers.
        """
        displaced = {number for number, file in self.files.items() if file.is_displaced}
        return sorted(self.edited | displaced)[:MAX_KEPT_PATHS]


def kept_files(rows: Sequence[ManifestFile]) -> KeptFiles | None:
    """Summarize the rows of edited or displaced files (`Findings.kept`) for the cluster's state. None if there are none."""
    paths = tuple(row.usual_path[-MAX_KEPT_PATH_CHARS:] for row in rows[:MAX_KEPT_PATHS])
    return KeptFiles(paths, has_older=any(row.yields_to_older for row in rows)) if rows else None


class Proof(NamedTuple):
    """Evidence that another copy has certain files intact, which allows deleting files with the same content here."""

    contents: Container[bytes]
    """The digests of those files, one value for each file."""
    valid_until: float
    """When the proof expires, in seconds since the epoch."""
    fingerprints: Container[str] = ()
    """The fingerprints of the other copy's files. A match here means that a mount shows the same file in both folders."""
