"""The result of listing a folder."""

from typing import Protocol

import msgspec

from ariacluster.domain.task import TaskSpec


class Entry(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A file. `path`: relative to the folder. `url`: on the folder's server, with the login of the folder's link. `checksum`:
    as in `TaskSpec`. `size` and `version`: see `Listed`. `is_renamed`: the server has it under another path."""

    path: str
    url: str
    size: int | None = None
    checksum: str | None = None
    version: str = ""
    is_renamed: bool = False


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """All files of a folder. `name`: a valid name for it. `source` and `revision`: see `GroupSpec`."""

    source: str
    name: str
    entries: list[Entry]
    revision: str = ""


class Lister(Protocol):
    async def list_files(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), detect: bool = False) -> Listing:
        """List the folder of a group, whose secrets are decrypted. Its `source` is empty if it is not known yet. Folders that
        its `exclude` names are not entered. `local_servers`: see `Job`.

        Raises `ListingFailed`; with `detect`, `NotAFolder` unless the first response clearly is a listing.
        """
