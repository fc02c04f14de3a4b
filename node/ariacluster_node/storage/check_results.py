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
"""The end of a longer path is enough to find the file."""


class Depth(Enum):
    """Which files a check reads."""

    QUICK = "those with another fingerprint"
    SURE = "also those whose fingerprint has no ctime"
    FULL = "all"


class Findings(NamedTuple):
    """The files of a manifest by number, what is wrong with some, and those about which only their digests can tell."""

    files: dict[int, ManifestFile]
    faults: dict[int, AriaClusterError]
    unsure: list[int]

    @property
    def edited(self) -> set[int]:
        """The files whose bytes the user has changed. In a group, they are kept and count as present."""
        changed = (number for number, fault in self.faults.items() if isinstance(fault, Conflict))
        return {number for number in changed if not self.files[number].is_displaced}

    @property
    def losses(self) -> dict[int, AriaClusterError]:
        """The faults that make a group's copy incomplete."""
        edited = self.edited
        return {number: fault for number, fault in self.faults.items() if number not in edited}

    @property
    def kept(self) -> list[int]:
        """The first files of a group in whose places the folder has other bytes."""
        displaced = {number for number, file in self.files.items() if file.is_displaced}
        return sorted(self.edited | displaced)[:MAX_KEPT_PATHS]


def kept_files(rows: Sequence[ManifestFile]) -> KeptFiles | None:
    """Describe these rows of `Findings.kept` for the cluster's state."""
    paths = tuple(row.usual_path[-MAX_KEPT_PATH_CHARS:] for row in rows[:MAX_KEPT_PATHS])
    return KeptFiles(paths, has_older=any(row.yields_to_older for row in rows)) if rows else None


class Proof(NamedTuple):
    """The digests of files that are intact in another copy, and until when (seconds since the epoch) to rely on that.
    `fingerprints`: of those files, because a mount may show one file in two folders."""

    contents: Container[bytes]
    valid_until: float
    fingerprints: Container[str] = ()
