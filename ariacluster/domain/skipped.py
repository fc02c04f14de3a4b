"""The entries that a listing has skipped, such as a subfolder that the server refuses.

A group doesn't complete while such an entry may hide files, unless the user accepts that with an `exclude` pattern.
"""

from itertools import accumulate

import msgspec

REST = "..."
"""In patterns, `PATH/...` stands for whatever a listing couldn't read at this path."""


class SkippedEntry(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A file or folder that is missing from a listing, or a folder of which a part is."""

    path: str
    """Relative to the group's folder; empty for that folder itself."""
    reason: str
    """A message."""
    is_blocking: bool = False
    """Files may be missing because of it, and the user has not accepted that."""

    @property
    def rest(self) -> str:
        """The path that an `exclude` pattern must match to accept the entry."""
        return f"{self.path}/{REST}" if self.path else REST


class Skipped(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The skipped entries of one listing."""

    count: int = 0
    blocking_count: int = 0
    first: tuple[SkippedEntry, ...] = ()
    """Some of them, beginning with the blocking ones."""

    def within(self, max_bytes: int) -> "Skipped":
        """Return the same totals with only as many entries as fit."""
        totals = accumulate(len(msgspec.json.encode(entry)) for entry in self.first)
        return msgspec.structs.replace(self, first=self.first[: sum(total <= max_bytes for total in totals)])
