"""The facts that a download has about a file before it requests it."""

from typing import NamedTuple

from ariacluster.domain.task_spec import Listed


class FileSpec(NamedTuple):
    """The facts that are known about a file before its server has responded."""

    name: str = ""
    """The file's name in the download's folder; empty lets the server choose."""
    size: int = 0
    """The expected size in bytes; 0 if unknown."""
    has_checksum: bool = False
    """Whether the finished file will be verified with a checksum."""
    in_metalink: bool = False
    follows_metalink: bool = False
    """Whether the files that a Metalink lists are to be downloaded, if this file turns out to be a Metalink."""
    listed: Listed | None = None
    """The facts from the listing of a folder or model, if the file comes from one."""

    @property
    def metalink_size(self) -> int:
        """The size that a Metalink gives for the file, which a response must match; else 0."""
        return self.size if self.in_metalink else 0

    @property
    def listed_size(self) -> int | None:
        """The size that the listing of the file's folder gives; None if there is none."""
        return self.listed.size if self.listed else None

    def can_verify(self, size: int) -> bool:
        """Return whether a checksum or a known size tells if a response of `size` bytes (0: unknown) is the file."""
        return self.has_checksum or self.listed_size is not None or 0 < size == self.metalink_size
