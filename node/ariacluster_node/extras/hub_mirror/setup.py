"""Connect the hub mirror to a node."""

from functools import partial

from ariacluster_node.extras.hub_mirror import ollama_routes, routes
from ariacluster_node.extras.hub_mirror.cache import MirrorCache
from ariacluster_node.extras.hub_mirror.catalog import HubCatalog
from ariacluster_node.extras.hub_mirror.downloads import HubMirrorDownloads
from ariacluster_node.extras.hub_mirror.file_reads import HubMirror
from ariacluster_node.extras.hub_mirror.hub_client import HubClient
from ariacluster_node.extras.hub_mirror.known_models import KnownModels
from ariacluster_node.extras.hub_mirror.ollama_manifests import OllamaManifests
from ariacluster_node.extras.hub_mirror.public_models import PublicModels
from ariacluster_node.extras.hub_mirror.ranges import HubRanges
from ariacluster_node.extras.hub_mirror.stored_listing import list_stored
from ariacluster_node.wiring.core import Wiring


def set_up(node: Wiring) -> None:
    """Register the services and routes that answer the clients of Hugging Face and Ollama."""
    replica, clock, hooks, default_hub = node.replica, node.clock, node.hooks, node.hub_choice.default_hub

    cache = MirrorCache(replica, node.adapters.stored_files, node.listings, node.folder_reconciler, clock, default_hub)
    hooks.cluster_services.append(cache.run)
    hooks.before_fetch.append(cache.before_fetch)

    known = KnownModels(replica, node.listings, node.content_lookup, default_hub)
    hooks.stored_listings.append(partial(list_stored, known, node.listings))

    hub_client = HubClient(node.hub_choice, node.engine.network, node.required_permits, clock)
    catalog = HubCatalog(hub_client, node.engine.lister, known, clock)
    downloads = HubMirrorDownloads(
        replica=replica,
        local_node=node.local_node,
        node_status=node.node_status,
        credentials=node.credentials,
        hub_choice=node.hub_choice,
        known=known,
        listings=node.listings,
        task_files=node.task_files,
        localhost_permits=node.required_permits,
        clock=clock,
    )
    hooks.node_services.extend([catalog.lookups.run, downloads.run])
    hooks.not_public.append(downloads.forget_public)

    hub_ranges = HubRanges(
        hub_client=hub_client,
        bandwidth=node.bandwidth,
        count_traffic=partial(node.usage.count, None),
        cap_problem=node.usage.cap_problem,
    )
    hub_mirror = HubMirror(
        replica=replica,
        node_status=node.node_status,
        task_files=node.task_files,
        known=known,
        downloads=downloads,
        catalog=catalog,
        hub_client=hub_client,
        hub_ranges=hub_ranges,
        content_lookup=node.content_lookup,
        refresh_reports=node.status_reporter.refresh,
    )
    manifests = OllamaManifests(hub_client, catalog, known, downloads, clock)
    public_models = PublicModels(hub_client=hub_client, catalog=catalog, known=known, downloads=downloads)
    hooks.routes.append(lambda app: ollama_routes.add_routes(app, manifests))
    hooks.routes.append(lambda app: routes.add_routes(app, hub_mirror, public_models, clock))
