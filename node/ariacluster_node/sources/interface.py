"""The interface for listing a folder or model, and the result of a listing."""

from typing import Protocol

import msgspec

from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.namesakes import Namesakes


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """The files that were found behind the link of a folder or model."""

    source: str
    """The kind of server, as in `GroupSpec.source`: `index`, `s3`, `ftp`, `huggingface` and so on."""
    name: str
    """A valid name for the folder."""
    entries: EntryTable
    """The selected files, and the skipped entries. Their links have the login of the folder's link."""
    file_count: int
    """The number of all files that were seen, including those that the group's patterns leave out."""
    revision: str = ""
    """The commit that was listed, for a model; else empty."""
    namesakes: Namesakes | None = None
    """The files whose paths may have to be restored from the previous listing; None if there are no such files."""
    tree: list[Entry] = []
    """All files of a small Hugging Face repository, selected or not, for `GroupSpec.tree`; else empty."""
    is_stored: bool = False
    """Whether the hub could not be asked, and these are the files of a commit that the cluster has stored."""
    absent_paths: frozenset[str] = frozenset()
    """With `is_stored`: the files whose content no reachable node has."""


class Lister(Protocol):
    """Lists folders and models at their servers.

    The argument `local_servers` names the servers on this machine (`host:port`) that the task may use.
    """

    async def list_files(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), detect: bool = False) -> Listing:
        """List the folder of a group, except the subfolders that its `exclude` patterns name.

        The secrets in `spec` must be decrypted. If its `source` is empty, the kind of server is found out first. Raises
        `ListingFailed`. With `detect`, raises `NotAFolder` unless the first response clearly is an index.
        """

    async def read_page(self, spec: TaskSpec, method: str, *, local_servers: tuple[str, ...] = ()) -> bytes:
        """Request the link of `spec` with the retries and limits of an index page, and return the body.

        Raises `ListingFailed`.
        """
