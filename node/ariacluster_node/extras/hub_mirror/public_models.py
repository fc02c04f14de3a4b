"""Decide whether a cluster with the setting `public_mirror` serves a repository to a caller without a token."""

from dataclasses import dataclass

from ariacluster.domain.errors import Unauthorized, Unavailable
from ariacluster.domain.hub_links import HubFolder
from ariacluster_node.extras.hub_mirror.catalog import HubCatalog
from ariacluster_node.extras.hub_mirror.downloads import HubMirrorDownloads
from ariacluster_node.extras.hub_mirror.hub_client import Caller, HubClient, HubRefusal, UntrustedHub
from ariacluster_node.extras.hub_mirror.known_models import KnownModels
from ariacluster_node.gateway.errors import status_error
from ariacluster_node.groups.hub_access import description_link, is_public_after, is_public_description


@dataclass(frozen=True, kw_only=True)
class PublicModels:
    """Asks the hub for each request, because a repository may become gated or private at any time."""

    hub_client: HubClient
    catalog: HubCatalog
    known: KnownModels
    downloads: HubMirrorDownloads

    async def require_public(self, name: HubFolder) -> None:
        """Raise `Unauthorized` unless the hub lets anybody download the repository, or did when it last answered.

        Raises `Unavailable` if the hub doesn't answer, and the cluster has no such earlier answer.
        """
        repository = name._replace(revision="main", path="")

        async def from_hub() -> bool:
            is_public = await self._ask(repository)
            if is_public is None:
                raise Unavailable("hub_mirror.not_known_public")
            if not is_public:
                await self.downloads.forget_public(repository)
            return is_public

        async def remembered() -> bool | None:
            return True if self.known.public_records(repository) else None

        if not await self.catalog.from_hub_or_stored(("public", repository), from_hub, remembered, Caller()):
            raise Unauthorized("hub_mirror.not_public")

    async def _ask(self, repository: HubFolder) -> bool | None:
        """Ask the hub once, without a token. Return None if it gives no answer."""
        try:
            return is_public_description(
                await self.hub_client.read(description_link(repository), repository.hub, Caller())
            )
        except HubRefusal as refusal:
            error = status_error(refusal.answer.status, host="", retry_after=0, hub_code=refusal.answer.error_code)
            return is_public_after(error.message)
        except UntrustedHub:
            raise
        except Unavailable:
            return None
