"""A lister for nodes without a network."""

from collections.abc import Iterable
from typing import NamedTuple

from ariacluster.domain.errors import ListingFailed, NotAFolder
from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.interface import Listing


class FakeListing(NamedTuple):
    """The files behind a link; see `Listing`."""

    source: str
    name: str
    entries: Iterable[Entry]
    revision: str = ""


class FakeLister:
    """Answers with the `listings` that a test has stored by link."""

    def __init__(self) -> None:
        self.listings: dict[str, FakeListing] = {}

    async def list_files(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), detect: bool = False) -> Listing:
        if spec.urls[0] not in self.listings:
            raise (NotAFolder if detect else ListingFailed)("There is no such folder.")
        source, name, entries, revision = self.listings[spec.urls[0]]
        table = EntryTable()
        for entry in entries:
            table.add(entry)
        tree = [entry for _, entry in table] if source == "huggingface" else []
        return Listing(
            source=source, name=name, entries=table, file_count=table.next_number, revision=revision, tree=tree
        )

    async def read_page(self, spec: TaskSpec, method: str, *, local_servers: tuple[str, ...] = ()) -> bytes:
        raise ListingFailed("There is no such page.")
