"""The result of listing a folder."""

from typing import Protocol

import msgspec

from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.namesakes import Namesakes


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a folder. `source` and `revision`: see `GroupSpec`."""

    source: str
    name: str
    """A valid name for the folder."""
    entries: EntryTable
    """The selected files, and the skipped entries. Their links have the login of the folder's link."""
    file_count: int
    """All files that were seen, also those that the patterns leave out."""
    revision: str = ""
    namesakes: Namesakes | None = None
    tree: list[Entry] = []
    """The entries for `GroupSpec.tree`."""


class Lister(Protocol):
    async def list_files(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), detect: bool = False) -> Listing:
        """List the folder of a group, whose secrets are decrypted. Its `source` is empty if it is not known yet. Folders that
        its `exclude` names are not entered. `local_servers`: see `Job`.

        Raises `ListingFailed`; with `detect`, `NotAFolder` unless the first response clearly is a listing.
        """

    async def read_page(self, spec: TaskSpec, method: str, *, local_servers: tuple[str, ...] = ()) -> bytes:
        """Request the link of `spec` once like a page of a listing, and return the body. Raises `ListingFailed`."""
