"""A lister for nodes without a network."""

from ariacluster.domain.errors import ListingFailed, NotAFolder
from ariacluster.domain.task import TaskSpec
from ariacluster_node.sources.interface import Listing


class FakeLister:
    """Answers with the `listings` that a test has stored by link."""

    def __init__(self) -> None:
        self.listings: dict[str, Listing] = {}

    async def list_files(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), detect: bool = False) -> Listing:
        if spec.urls[0] not in self.listings:
            raise (NotAFolder if detect else ListingFailed)("There is no such folder.")
        return self.listings[spec.urls[0]]
