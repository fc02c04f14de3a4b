"""Create and connect the services and the API of one node, without its extras.

The node passes the real network, aria2 and disks as `Adapters`; tests pass fakes. `node.py` starts and stops everything.
"""

import asyncio
import os
import secrets
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import NamedTuple, cast

from aiohttp import web

from ariacluster.domain.member import Member
from ariacluster.domain.task import TaskState
from ariacluster.node_settings import Settings
from ariacluster.protocol.host_check import KnownHosts
from ariacluster_node.api import events as events_api
from ariacluster_node.api import files as files_api
from ariacluster_node.api import metrics as metrics_api
from ariacluster_node.api import peers as peers_api
from ariacluster_node.api.app import make_app
from ariacluster_node.api.metrics import Counters
from ariacluster_node.api.request_guard import RequestGuard
from ariacluster_node.api.server.local_user import is_local_user
from ariacluster_node.api.services import Services
from ariacluster_node.aria2.bittorrent_gate import TorrentPermission
from ariacluster_node.aria2.interface import Downloader
from ariacluster_node.cluster.bootstrap import Bootstrap
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.data_folder import DataFolder, Permission
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes, Discovery
from ariacluster_node.cluster.home_networks import HomeNetworks
from ariacluster_node.cluster.invitations import Invitations, OwnCode
from ariacluster_node.cluster.join_requests import JoinRequests
from ariacluster_node.cluster.leadership_transfer import LeadershipTransfer
from ariacluster_node.cluster.manual_join import ManualJoin
from ariacluster_node.cluster.member_links import MemberLinks
from ariacluster_node.cluster.membership import LocalNode, ObserveMachine
from ariacluster_node.cluster.merge_and_recovery import ClusterMerge
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.node_liveness import LostNodeMonitor, NodeStatuses
from ariacluster_node.cluster.node_removal import NodeRemoval
from ariacluster_node.cluster.peer_client import CancellableRequests, FilesKind, PeerClient
from ariacluster_node.cluster.status.problems import ClusterProblems
from ariacluster_node.cluster.status.reachability import Reachability
from ariacluster_node.cluster.status.resources import ClusterStatus
from ariacluster_node.cluster.unasked_joins import UnaskedJoins
from ariacluster_node.cluster.voter_changes import VoterChanges
from ariacluster_node.cluster_settings.service import SettingsService
from ariacluster_node.events.history_query import HistoryService
from ariacluster_node.events.notification_sender import NotificationSender
from ariacluster_node.events.notifications import Notifications
from ariacluster_node.events.seeding_history import SeedingHistory
from ariacluster_node.events.subscriptions import EventHub
from ariacluster_node.files.content_lookup import ContentLookup
from ariacluster_node.files.folder_reconciler import FolderReconciler
from ariacluster_node.files.leader_loop import CopyLeaderLoop
from ariacluster_node.files.link_check import LinkCheck
from ariacluster_node.files.peer_transfers import Bandwidth, TransferServer
from ariacluster_node.files.share_links import ShareLinks
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.interface import SmallFileClients
from ariacluster_node.gateway.origin_probe import OriginProbe
from ariacluster_node.gateway.uplinks import Relays
from ariacluster_node.groups.add_and_sync import Groups
from ariacluster_node.groups.downloaded_files import DownloadedFiles
from ariacluster_node.groups.hub_access import HubAccess
from ariacluster_node.groups.hub_choice import HubChoice
from ariacluster_node.groups.model_trust import why_unlinked
from ariacluster_node.groups.moved_files import MovedFiles
from ariacluster_node.groups.planner import Planner
from ariacluster_node.groups.standalone_merge import merge_listings
from ariacluster_node.groups.sync_timer import SyncTimer
from ariacluster_node.groups.targets import Targets
from ariacluster_node.links.call_backs import CallBacks
from ariacluster_node.links.table import LinkTable
from ariacluster_node.lock.authentication import Authenticator
from ariacluster_node.lock.guess_limit import GuessLimit
from ariacluster_node.lock.lock_and_login import LockService
from ariacluster_node.lock.newcomers import Newcomers
from ariacluster_node.lock.removed_access import RemovedAccess
from ariacluster_node.lock.sessions import Sessions
from ariacluster_node.lock.upgrade import close_open_cluster
from ariacluster_node.lock.wake_check import WakeCheck
from ariacluster_node.logins.known_keys import KnownKeys
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.scheduler.attention import login_problems, setting_problems
from ariacluster_node.scheduler.loop import TaskScheduler
from ariacluster_node.scheduler.speed_share import SpeedShares, UploadShares
from ariacluster_node.sources.interface import Lister
from ariacluster_node.standalone.mode_switch import Standalone
from ariacluster_node.state.api_resources import really_seeds
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.task_errors import TaskErrors
from ariacluster_node.storage.interface import Arriving, DownloadStorage
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.uploaded_documents import DocumentFolder
from ariacluster_node.system.attached_networks import AttachedNetwork
from ariacluster_node.system.check_schedule import CheckSchedule
from ariacluster_node.system.concurrency import WakeEvent
from ariacluster_node.system.disk_reserve import ReserveKeeper
from ariacluster_node.system.locality import Locality
from ariacluster_node.system.machine import Machine
from ariacluster_node.system.traffic_meter import TrafficMeter
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.attention_index import AttentionIndex
from ariacluster_node.tasks.bulk_actions import BulkActions
from ariacluster_node.tasks.contained_files import TaskContents
from ariacluster_node.tasks.document_replication import Documents
from ariacluster_node.tasks.file_pages import FilePages
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.tasks.live_details import LiveDetails
from ariacluster_node.tasks.localhost_permits import LocalhostPermits
from ariacluster_node.tasks.query import TaskQuery
from ariacluster_node.tasks.sort_and_search_index import TaskIndex
from ariacluster_node.tasks.submit import Submissions
from ariacluster_node.tasks.tagged_sources import TaggedSources
from ariacluster_node.wiring.hooks import Hooks, Service, calling_all
from ariacluster_node.worker.aria2_state import Aria2State
from ariacluster_node.worker.background_checks import BackgroundChecks, DecryptingOriginProbe
from ariacluster_node.worker.completion import Completion
from ariacluster_node.worker.context import WorkerContext
from ariacluster_node.worker.download_space import DownloadSpace
from ariacluster_node.worker.groups.group_downloads import GroupDownloads
from ariacluster_node.worker.handoff import HandoffSource
from ariacluster_node.worker.health import HealthMonitor
from ariacluster_node.worker.incidents import Incidents
from ariacluster_node.worker.incoming_transfers import IncomingTransfers
from ariacluster_node.worker.plan_execution import ActionRunner
from ariacluster_node.worker.relays import RelayClient, RelayServer
from ariacluster_node.worker.reuse import ContentSearch, ExistingFiles
from ariacluster_node.worker.seeder import Seeder
from ariacluster_node.worker.staging_index import StagingIndex
from ariacluster_node.worker.status_reporting import Notices, OwnReport, OwnSpeeds, StatusReporter
from ariacluster_node.worker.usage_meter import UsageMeter
from ariacluster_node.worker.worker import Worker

MAX_AWAITING_TASKS = 1_000
"""Only so many pending tasks make the node watch their faulty disk, because the list is made every few seconds."""


class Engine(NamedTuple):
    """The objects that talk to the servers from which a node downloads. They all use the same `network`."""

    network: OriginNetwork
    downloader: Downloader
    origin_probe: OriginProbe
    lister: Lister
    small_files: SmallFileClients


@dataclass(frozen=True, kw_only=True)
class Adapters:
    """The objects through which a node uses the clock, the network, aria2 and its disks. Tests replace them with fakes.

    Raft is not among them, because a node gets a new instance with each cluster; see `Replica.attach`.
    """

    clock: ClusterClock
    storage: DownloadStorage
    stored_files: StoredFiles
    data_folder: DataFolder
    peer_client: PeerClient
    peer_addresses: PeerAddresses
    peer_tls: PeerTls
    locality: Locality
    discovery: Discovery | None
    notification_sender: NotificationSender
    cluster_key: Callable[[], bytes | None]
    """A function that returns the cluster's secret key, or None until the node has joined a cluster."""
    create_engine: Callable[[KnownKeys, RememberedLogins, Relays], Engine]
    """A factory for the engine, which needs these parts of the cluster's state. The caller starts its downloader."""
    create_machine: Callable[[Path], Machine]
    """A factory for the object that measures CPU, memory and the disk of the given folder.

    That object measures CPU use between its calls, so each service needs its own.
    """
    observe_machine: ObserveMachine | None = None
    """None if the machine's addresses and kind never change."""
    lookup: Callable[[str], Awaitable[list[str]]] | None = None
    """A function that resolves a host name, to detect links that lead to this machine; None if downloads use a proxy."""
    attached_networks: Callable[[], list[AttachedNetwork]] | None = None
    """A function that lists the networks that this machine is on; None if the node need not detect a foreign network."""
    is_temporary: bool = False
    """Whether the node was started only for a few downloads, and stops after them."""
    links: LinkTable = field(default_factory=LinkTable)
    call_backs: CallBacks = field(default_factory=CallBacks)
    """The `peer_client` and the HTTP server must use this same object, and the client also the same `links`."""


class Wiring:
    """Creates all services of the node `me`, in the layers of `ARCHITECTURE.md`, from the lowest to the highest.

    `membership` and `permissions` are those that an earlier run has saved. Where two services need each other, the first one
    gets a lambda that looks the second up when it is called. Services learn of a change of the state in the order in which
    they are created here.
    """

    def __init__(
        self,
        settings: Settings,
        adapters: Adapters,
        me: Member,
        membership: Membership | None,
        permissions: dict[str, Permission],
    ) -> None:
        self.settings, self.adapters, self.me = settings, adapters, me
        self.clock = adapters.clock
        self.hooks = Hooks()
        self._create_base()
        self._create_replication()
        self._create_membership(membership)
        self._create_engine()
        self._create_downloads(permissions)
        self._create_front()

    # -- the layers -------------------------------------------------------------------------------------------------

    def _create_base(self) -> None:
        """Prepare the disks, and the requests to other nodes."""
        self.check_schedule = CheckSchedule(asyncio.get_running_loop().time)
        self.reserve = ReserveKeeper(self.settings.data_folder)
        self.document_folder = DocumentFolder(self.settings.data_folder / "documents")
        self.peer_addresses = self.adapters.peer_addresses
        self.locality = self.adapters.locality
        self.traffic_meter = TrafficMeter(self.clock.monotonic)
        self._peers = cast(PeerClient, CancellableRequests(self.adapters.peer_client))

    def _create_replication(self) -> None:
        """Create this node's copy of the state. `node.py` attaches Raft to it, once for each cluster."""
        self.replica = Replica(self.me.id, self.clock, self.reserve.check_room_for_tasks)
        self.credentials = CredentialStore(self.adapters.cluster_key, lambda: self.local_node.require_confirmed())
        # The download folder and the state need each other: `me` has the folder's marker, and the state has this setting.
        self.adapters.stored_files.account.min_free = lambda: self.replica.state.settings.min_free

    def _create_membership(self, membership: Membership | None) -> None:
        """Create the services that find the other nodes, form a cluster with them, and keep it working."""
        self._create_discovery(membership)
        self._create_joining()
        self._create_node_watch()
        self._create_cluster_status()

    def _create_engine(self) -> None:
        """Create aria2c, the gateway and the listers, with the keys, logins and relays that they get from the cluster."""
        replica, data_folder = self.replica, self.adapters.data_folder
        self.known_keys = KnownKeys(replica, data_folder.server_keys, data_folder.save_server_keys)
        self.torrent_permission = TorrentPermission(replica, self.me, lambda: self.home_networks.private)
        self.logins = RememberedLogins(replica, self.credentials, self.home_networks.is_private)
        relays = RelayClient(replica, self.node_status, self._peers, self.clock)
        self.engine = self.adapters.create_engine(self.known_keys, self.logins, relays)

    def _create_downloads(self, permissions: dict[str, Permission]) -> None:
        """Create the services that accept, assign, download and copy tasks."""
        self._create_scheduler()
        self._create_task_inputs(permissions)
        self._create_files()
        self._create_downloading()
        self._create_status_reports()
        self._create_file_serving()
        self._create_task_changes()
        self._create_task_queries()
        self._create_groups()

    def _create_front(self) -> None:
        """Create the services that only the API uses: the lock, the settings and the events."""
        self._create_lock()
        self.cluster_settings = SettingsService(self.replica, self.credentials, self.clock, self.hub_choice)
        self.notifications = Notifications(self.replica, self.credentials, self.adapters.notification_sender)
        self.seeding_history = SeedingHistory(self.replica)
        self.incidents = Incidents(self.replica, self.worker, self.engine.downloader, self.clock)
        self.history = HistoryService(self.replica, self.incidents.unrecorded)
        self.event_hub = EventHub(
            self.replica, self.node_status, self.local_node, self.cluster_status, self.task_actions, self.history
        )
        self.counters = Counters(self.replica)
        self.services: Services = self
        """The part of this object that request handlers may use."""

    # -- what runs --------------------------------------------------------------------------------------------------

    def node_services(self) -> list[Service]:
        """List the background services that run as long as the node does."""
        return [
            self.event_hub.run,
            self.counters.run,
            self.incidents.run,
            self.cluster_status.reachability.log_problems,
            self.home_networks.run,
            self.attention.run,
            self.content_lookup.run,
            self._watch_disks,
            self.wake_check.run,
            self.sessions.run,
            *self.hooks.node_services,
        ]

    def cluster_services(self) -> list[Service]:
        """List the background services that run while the node is in a cluster. They start again in the next one."""
        services: list[Service] = [
            self.standalone.run,
            self.local_node.run,
            self.voter_changes.run,
            self.bootstrap.watch_other_clusters,
            self.task_scheduler.run,
            self.copy_leader_loop.run,
            self.lost_node_monitor.run,
            self.node_removal.run,
            self.removed_access.run,
            self.status_reporter.run,
            self.documents.run,
            self.usage.run,
            self.notifications.run,
            self.seeding_history.run,
            self.sync_timer.run,
            self.known_keys.run,
            self.logins.run,
            self._close_open_cluster,
        ]
        if self.settings.password:
            services.append(self._keep_password)
        services += [self.worker.run, self.group_downloads.run, self.folder_reconciler.run]
        return services + self.hooks.cluster_services

    def create_app(self, guard: RequestGuard | None = None) -> web.Application:
        """Return the HTTP application with all routes: the API, those for other nodes, and those of the extras."""
        app = make_app(self.services, guard=guard)
        events_api.add_routes(app, self.event_hub)
        metrics_api.add_routes(app, self.counters, self.event_hub)
        files_api.add_routes(app, self.task_files, self.share_links)
        peers_api.add_routes(
            app,
            self.documents,
            self.transfer_server,
            self.task_files,
            self.relay_server,
            self.content_lookup,
            self.tagged_sources,
        )
        for add_routes in self.hooks.routes:
            add_routes(app)
        return app

    async def local_credential(self, request: web.Request) -> str:
        """Return the credential that the web app gets with a request of the local user; empty for any other request."""
        is_local = self.authenticator.trusts_local_user and await is_local_user(request, self.locality)
        return self.authenticator.local_token if is_local else ""

    async def _close_open_cluster(self) -> None:
        await close_open_cluster(self.replica, self.local_node)

    async def _keep_password(self) -> None:
        await self.lock.keep_password(self.settings.password)

    async def _watch_disks(self) -> None:
        await self.adapters.stored_files.watch_disks(self.check_schedule, self._awaited_dirs)

    def _awaited_dirs(self) -> list[str]:
        state = self.replica.state
        task_ids = islice(state.by_state[TaskState.PENDING].values(), MAX_AWAITING_TASKS)
        return [state.tasks[task_id].spec.destination for task_id in task_ids]

    # -- the parts of the membership --------------------------------------------------------------------------------

    def _create_discovery(self, membership: Membership | None) -> None:
        """Create this node's own record, and the services that find the others and connect to them."""
        adapters, replica, clock, links = self.adapters, self.replica, self.clock, self.adapters.links
        self.node_status = NodeStatuses(replica, clock)
        self.discovered = DiscoveredNodes(
            adapters.discovery, self._peers, clock, lambda: self.local_node.announcement(), links
        )
        self.local_node: LocalNode = LocalNode(
            self.me,
            self.settings,
            membership,
            replica,
            self.discovered,
            adapters.data_folder,
            adapters.peer_tls,
            clock,
            observe_machine=adapters.observe_machine,
            is_temporary=adapters.is_temporary,
        )
        self.home_networks = HomeNetworks(
            self.local_node, replica, self.discovered, links, adapters.data_folder, clock, adapters.attached_networks
        )
        self.member_links = MemberLinks(
            self.local_node,
            replica,
            self.node_status,
            self.discovered,
            self._peers,
            links,
            adapters.call_backs,
            lambda: self.home_networks.private,
        )

    def _create_joining(self) -> None:
        """Create the services with which a node enters a cluster, admits others, merges, or goes on alone."""
        local_node, replica, discovered, clock = self.local_node, self.replica, self.discovered, self.clock
        peers, data_folder, credentials = self._peers, self.adapters.data_folder, self.credentials
        self.invitations = Invitations(local_node, replica, clock, self.node_status)
        unasked = UnaskedJoins(local_node, discovered, peers, self.locality, bool(self.settings.join_secret))
        self.join_requests = JoinRequests(local_node, replica, unasked, clock, self.settings.join_secret)
        self.bootstrap = bootstrap = Bootstrap(
            local_node,
            discovered,
            peers,
            clock,
            self.settings,
            unasked=unasked,
            own_code=OwnCode(data_folder),
            before_first_cluster=self.home_networks.record_first,
        )
        self.standalone = Standalone(
            replica, local_node, data_folder, clock, lambda *versions: merge_listings(self.listings, *versions)
        )
        self.cluster_merge = ClusterMerge(
            local_node, replica, discovered, bootstrap, peers, data_folder, clock, credentials, self.standalone.move_to
        )
        self.manual_join = ManualJoin(
            local_node, replica, discovered, bootstrap, self.cluster_merge, self.invitations, self.node_status, peers
        )

    def _create_node_watch(self) -> None:
        """Create the services that choose the voters, notice lost nodes, and drain a node or move the lead."""
        replica, node_status, clock = self.replica, self.node_status, self.clock
        self.voter_changes = VoterChanges(replica, node_status, clock)
        self.lost_node_monitor = LostNodeMonitor(
            replica,
            node_status,
            clock,
            lambda: self.home_networks.private,
            node_timeout=self.settings.node_timeout,
            forget_after=self.settings.forget_after,
        )
        self.node_actions = NodeActions(replica, node_status, clock)
        self.leadership = LeadershipTransfer(replica, self.local_node, self.node_actions, self._peers)

    def _create_cluster_status(self) -> None:
        """Create the description of the cluster and its problems, and the removal of nodes, which warns of these."""
        replica, node_status, local_node, clock = self.replica, self.node_status, self.local_node, self.clock
        home_networks, discovered, bootstrap = self.home_networks, self.discovered, self.bootstrap

        def task_problems() -> list[str]:
            refusals = [*login_problems(replica.state), *self.logins.unshared_refusals()]
            return [*refusals, *setting_problems(replica.state), *self.copy_leader_loop.problems()]

        reachability = Reachability(replica, node_status, discovered)
        problems = ClusterProblems(
            replica,
            node_status,
            reachability,
            local_node,
            discovered,
            home_networks,
            bootstrap,
            clock,
            task_problems,
            takeover_waits=lambda node: self.task_actions.describer().takeover_waits(node),
        )
        self.cluster_status = ClusterStatus(
            replica,
            node_status,
            self.node_actions,
            local_node,
            self.cluster_merge,
            home_networks,
            reachability,
            problems,
            clock,
            lambda: self.attention.counts(),
        )
        self.node_removal = NodeRemoval(replica, node_status, self.node_actions, self.cluster_status, clock)

    # -- the parts of the downloads ---------------------------------------------------------------------------------

    def _create_scheduler(self) -> None:
        """Create the leader's services, which assign tasks, order copies and share out the speed limits."""
        replica, node_status, clock = self.replica, self.node_status, self.clock
        self.task_scheduler = TaskScheduler(replica, node_status, clock, node_timeout=self.settings.node_timeout)
        self.copy_leader_loop: CopyLeaderLoop = CopyLeaderLoop(replica, node_status, clock)
        self.speed_shares = SpeedShares(replica, node_status, clock)
        self.upload_shares = UploadShares(replica, node_status, clock)

    def _create_task_inputs(self, permissions: dict[str, Permission]) -> None:
        """Create the services that have what a task needs besides its spec: permissions, documents, listings and the hub."""
        settings, adapters, replica = self.settings, self.adapters, self.replica
        self.localhost_permits = LocalhostPermits(
            replica,
            self.me,
            self.credentials,
            permissions,
            save=adapters.data_folder.save_permissions,
            lookup=adapters.lookup,
            known_hosts=KnownHosts(settings.allow_host),
        )
        self.required_permits = None if settings.allow_local else self.localhost_permits
        """The `localhost_permits`, or None if links to this machine need no permission."""
        self.documents = Documents(replica, self.document_folder, self._peers, self.clock)
        self.listings: Listings = Listings(self.documents)
        self.hub_choice = HubChoice(replica, self.credentials, os.environ.get("HF_ENDPOINT", ""), settings.allow_host)
        self.hub_access = HubAccess(self.engine.lister, self.localhost_permits, calling_all(self.hooks.not_public))

    def _create_files(self) -> None:
        """Create the services that keep the copies in the download folder, and find content by its checksum."""
        replica, files = self.replica, self.adapters.stored_files
        self.bandwidth = Bandwidth()
        self.folder_reconciler = FolderReconciler(
            replica,
            files,
            self._peers,
            self.bandwidth,
            self.clock,
            self.check_schedule,
            self.settings.node_timeout,
            self.listings.page,
            calling_all(self.hooks.before_report),
            calling_all(self.hooks.before_fetch),
        )
        self.adapters.links.watch(lambda _node: self.folder_reconciler.retry_now())

        def arriving(checksums: Collection[str]) -> list[Arriving]:
            return [*self.worker.arriving(checksums), *self.group_downloads.arriving(checksums)]

        self.content_lookup = ContentLookup(replica, files, self._peers, self.node_status, arriving)

    def _create_downloading(self) -> None:
        """Create the services that download this node's tasks, and that relay parts of other nodes' tasks."""
        replica, engine, clock = self.replica, self.engine, self.clock
        self.usage = UsageMeter(replica, clock, self.traffic_meter)
        self.relay_server = RelayServer(
            replica, self.node_status, engine.network, self.credentials, self.usage, clock, self.me
        )
        self.group_downloads: GroupDownloads = GroupDownloads(
            engine.downloader,
            engine.small_files,
            engine.origin_probe,
            self.adapters.storage,
            self.folder_reconciler.fetcher.context,
            self.listings,
            self.content_lookup,
            self.hub_access,
            self.logins,
            self.hub_choice.default_hub,
        )
        self.worker: Worker = self.create_worker()

    def create_worker(self) -> Worker:
        """Return a new worker, which has not looked at aria2 and the staging folders yet."""
        space = DownloadSpace(self.replica, self.adapters.stored_files)
        context, views = self._worker_context(space), self.adapters.stored_files.views
        self.group_downloads.on_change(context.wake)
        return Worker(
            context,
            ActionRunner(context, Completion(context, self.logins), self.folder_reconciler.on_staging_deleted),
            Seeder(context, views, self.credentials, self.usage, self.check_schedule, self.folder_reconciler.enqueue),
            space,
            self.credentials,
            self.usage,
            self.me,
            speed_shares=self.speed_shares,
            upload_shares=self.upload_shares,
            on_completed=lambda: self.status_reporter.on_task_completed(),
        )

    def _worker_context(self, space: DownloadSpace) -> WorkerContext:
        replica, storage, lookup, bandwidth = self.replica, self.adapters.storage, self.content_lookup, self.bandwidth
        downloads, servers_of, spec_of = self.group_downloads, self.localhost_permits.servers_of, self.logins.spec_of
        now, account = asyncio.get_running_loop().time, self.adapters.stored_files.account
        probe = DecryptingOriginProbe(self.engine.origin_probe, self.credentials)
        machine = self.adapters.create_machine(self.settings.download_folder)
        errors = TaskErrors(replica, fails=replica.is_assigned_here)
        wake = WakeEvent()
        search = ContentSearch(
            replica, storage, lookup, bandwidth, lambda task: LinkCheck(lookup, probe, servers_of(task)), spec_of
        )
        existing = ExistingFiles(replica, storage, self.documents, self._peers)
        aria2 = Aria2State(
            downloads,
            now,
            self.credentials,
            self.logins,
            self.documents,
            servers_of,
            bandwidth,
            space.reserve,
            self.settings.dht,
        )
        return WorkerContext(
            replica=replica,
            storage=storage,
            aria2=aria2,
            staging=StagingIndex(storage, self.check_schedule),
            health=HealthMonitor(storage, machine, self.check_schedule, lambda: account.evictable.get("", 0)),
            checks=BackgroundChecks(probe, storage, servers_of, wake, spec_of),
            transfers=IncomingTransfers(
                replica, storage, self._peers, bandwidth, search, existing, errors, on_end=wake
            ),
            errors=errors,
            wake=wake,
            is_private=self.home_networks.is_private,
        )

    def _create_status_reports(self) -> None:
        """Create the services that tell the leader this node's progress and load."""
        own_report = OwnReport(
            node_status=self.node_status,
            clock=self.clock,
            machine=self.adapters.create_machine(self.settings.download_folder),
            speeds=OwnSpeeds(self.replica, self.group_downloads, self.traffic_meter, self.bandwidth),
            worker=self.worker,
            reconciler=self.folder_reconciler,
            reserve=self.reserve,
            member_links=self.member_links,
            notices=lambda: Notices(
                self.hooks.first_problem(), self.notifications.problem(), self.newcomers.own_waiting_clients()
            ),
            has_dht=self.settings.dht,
        )
        self.status_reporter: StatusReporter = StatusReporter(
            self.replica,
            self.node_status,
            self.local_node,
            self._peers,
            self.clock,
            self.worker,
            own_report,
            self.speed_shares,
            self.upload_shares,
            self.check_schedule,
        )

    def _create_file_serving(self) -> None:
        """Create the services that send files to clients and to other nodes."""
        replica, status, reconciler, peers = self.replica, self.cluster_status, self.folder_reconciler, self._peers
        self.task_files = TaskFiles(
            replica, status, self.node_status, self.group_downloads, self.adapters.stored_files, reconciler, peers
        )
        self.file_pages = FilePages(replica, status, self.task_files, self.listings, self.group_downloads, peers)
        handoff = HandoffSource(replica, self.adapters.storage, lambda task_id: self.worker.writes(task_id))
        sources = {
            **dict.fromkeys((FilesKind.STORED, FilesKind.SUSPECT, FilesKind.PROVEN), reconciler.source),
            **dict.fromkeys((FilesKind.CONTENT, FilesKind.PROVEN_CONTENT), self.content_lookup.own_source),
            FilesKind.RUNNING: self.task_files.running_source,
            FilesKind.PARTIAL: handoff.source,
        }
        self.transfer_server = TransferServer(replica, self.bandwidth, sources, reconciler.pass_on)

    def _is_known_to_have_dht(self, node: str) -> bool:
        if node == self.me.id:
            return self.settings.dht
        report = self.node_status.view(node).report
        return report is not None and report.has_dht

    def _create_task_changes(self) -> None:
        """Create the services that add, edit, pause and remove tasks."""
        replica, clock, permits, refresh = self.replica, self.clock, self.required_permits, self.task_files.refresh
        self.attention: AttentionIndex = AttentionIndex(replica, self.node_status, clock)
        self.submissions = Submissions(
            replica,
            self.local_node,
            clock,
            self.credentials,
            self.documents,
            refresh,
            permits,
            self.logins,
            lambda task: really_seeds(task, self.node_status.last_progress(task)),
            self._is_known_to_have_dht,
        )
        self.downloaded_files = DownloadedFiles(replica, self.listings, self.task_files)
        moved_files = MovedFiles(self.downloaded_files, clock)
        # This hook is the first, so that those of the extras never work on a listing that it is about to change.
        self.hooks.before_fetch.append(moved_files.before_fetch)
        self.task_actions = TaskActions(
            replica,
            self.node_status,
            self.submissions,
            self.attention,
            clock,
            lambda group: why_unlinked(group, replica.state, self.hub_choice.default_hub),
            moved_files.before_new_keeper,
        )

    def _create_task_queries(self) -> None:
        """Create the services that list and search tasks, show their details, and act on many of them at once."""
        replica, task_actions, node_actions = self.replica, self.task_actions, self.node_actions
        index = TaskIndex(replica, self.node_status, self.clock)
        self.contents = TaskContents(self.documents, self.task_files)
        self.task_query = TaskQuery(
            replica, task_actions, node_actions, index, self.attention, self.contents, self.clock
        )
        self.bulk_actions = BulkActions(replica, self.task_query, task_actions, node_actions, self.attention)
        self.live_details = LiveDetails(replica, task_actions, self.group_downloads, self._peers, self.contents)

    def _create_groups(self) -> None:
        """Create the services that add and synchronize folders, models and named lists."""
        targets = Targets(self.replica, self.local_node, self.node_status, self.downloaded_files)
        self.tagged_sources = TaggedSources(
            replica=self.replica,
            node_status=self.node_status,
            peers=self._peers,
            lister=self.engine.lister,
            origin_probe=self.engine.origin_probe,
        )
        planner = Planner(
            replica=self.replica,
            credentials=self.credentials,
            targets=targets,
            sources=self.tagged_sources,
            listings=self.listings,
            downloaded=self.downloaded_files,
            localhost_permits=self.required_permits,
            list_stored=self.hooks.first_stored_listing,
        )
        self.groups = Groups(
            replica=self.replica,
            credentials=self.credentials,
            submissions=self.submissions,
            task_actions=self.task_actions,
            targets=targets,
            planner=planner,
            listings=self.listings,
            clock=self.clock,
            localhost_permits=self.required_permits,
            hub_choice=self.hub_choice,
        )
        self.sync_timer = SyncTimer(self.groups, self.status_reporter.refresh)

    # -- the parts of the front -------------------------------------------------------------------------------------

    def _create_lock(self) -> None:
        """Create the services that check passwords, tokens and share links."""
        replica, local_node, clock, peers = self.replica, self.local_node, self.clock, self._peers
        self.owner_token = secrets.token_hex(32)
        self.authenticator = authenticator = Authenticator(local_node, clock, self.owner_token)
        guess_limit = GuessLimit("password", self.adapters.data_folder, clock)
        self.lock = LockService(
            replica, local_node, self.node_status, authenticator, self.credentials, peers, clock, guess_limit
        )
        self.sessions = Sessions(replica, local_node, authenticator, self.lock, clock)
        self.newcomers: Newcomers = Newcomers(
            replica,
            local_node,
            self.discovered,
            self.node_status,
            self.bootstrap,
            self.join_requests,
            self.sessions,
            clock,
        )
        self.removed_access = RemovedAccess(replica, local_node, self.discovered, peers)
        self.wake_check = WakeCheck(local_node, clock)
        self.share_links = ShareLinks(replica, clock, lambda: local_node.lock.signing_key)
