"""Connect the cache of Hugging Face to a node."""

from ariacluster.domain.hub_links import HubFolder
from ariacluster_node.extras.hf_cache.blobs import CachedBlobs
from ariacluster_node.extras.hf_cache.reconciler import HfCacheReconciler
from ariacluster_node.wiring.core import Wiring


def set_up(node: Wiring) -> None:
    """Register the services that write links into the cache, and that offer its blobs."""
    settings, files, hub_choice = node.settings, node.adapters.stored_files, node.hub_choice
    links = HfCacheReconciler(settings, node.replica, files, node.listings, node.check_schedule, hub_choice.default_hub)
    node.hooks.before_report.append(links.before_report)
    node.hooks.problems.append(lambda: links.problem)

    async def is_public(kind: str, name: str) -> bool | None:
        return await node.hub_access.is_public(HubFolder(hub_choice.address(), kind, name, "main", ""))

    blobs = CachedBlobs(settings.hf_cache_folder, settings.data_folder / "public-repositories", is_public)
    node.content_lookup.outside_files = blobs
    node.hooks.node_services.extend([links.run, blobs.questions.run])
