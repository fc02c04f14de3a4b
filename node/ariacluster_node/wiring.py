"""Create and connect the services and the API of one node.

The node passes the real network, aria2 and disks as `Adapters`; tests pass fakes. `node.py` starts and stops everything.
"""

import asyncio
import os
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import cast

from aiohttp import web

from ariacluster.domain.member import MachineKind, Member
from ariacluster.domain.task import TaskState
from ariacluster.node_settings import Settings
from ariacluster.protocol.host_check import KnownHosts
from ariacluster_node.api import events as events_api
from ariacluster_node.api import files as files_api
from ariacluster_node.api import metrics as metrics_api
from ariacluster_node.api import peers
from ariacluster_node.api.app import make_app
from ariacluster_node.api.metrics import Counters
from ariacluster_node.api.request_guard import RequestGuard
from ariacluster_node.api.services import Services
from ariacluster_node.aria2.interface import Downloader
from ariacluster_node.cluster.bootstrap import Bootstrap
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.data_folder import DataFolder, Permission
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes, Discovery
from ariacluster_node.cluster.home_networks import HomeNetworks
from ariacluster_node.cluster.invitations import Invitations
from ariacluster_node.cluster.join_requests import JoinRequests
from ariacluster_node.cluster.leadership_transfer import LeadershipTransfer
from ariacluster_node.cluster.manual_join import ManualJoin
from ariacluster_node.cluster.member_links import MemberLinks
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.merge_and_recovery import ClusterMerge
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.node_liveness import LostNodeMonitor, NodeStatuses
from ariacluster_node.cluster.node_removal import NodeRemoval
from ariacluster_node.cluster.peer_client import CancellableRequests, FilesKind, PeerClient
from ariacluster_node.cluster.status.resources import ClusterStatus
from ariacluster_node.cluster.voter_changes import VoterChanges
from ariacluster_node.cluster_settings import SettingsService
from ariacluster_node.events.history_query import HistoryService
from ariacluster_node.events.notifications import Notifications
from ariacluster_node.events.subscriptions import EventHub
from ariacluster_node.events.webhooks_and_apprise import NotificationSender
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
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.gateway.uplinks import UplinkBalancer
from ariacluster_node.groups.add_and_sync import Groups
from ariacluster_node.groups.downloaded_files import DownloadedFiles
from ariacluster_node.groups.hub_access import HubAccess
from ariacluster_node.groups.hub_choice import HubChoice
from ariacluster_node.groups.model_trust import why_unlinked
from ariacluster_node.groups.moved_files import MovedFiles
from ariacluster_node.groups.standalone_merge import merge_listings
from ariacluster_node.groups.sync_timer import SyncTimer
from ariacluster_node.hooks import Hooks, Service, calling_all
from ariacluster_node.links.call_backs import CallBacks
from ariacluster_node.links.table import LinkTable
from ariacluster_node.lock.authentication import Authenticator
from ariacluster_node.lock.guess_limit import GuessLimit
from ariacluster_node.lock.lock_and_login import LockService
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.scheduler.attention import login_problems, setting_problems
from ariacluster_node.scheduler.loop import TaskScheduler
from ariacluster_node.scheduler.speed_share import SpeedShares, UploadShares
from ariacluster_node.sources.interface import Lister
from ariacluster_node.ssh.known_keys import KnownKeys
from ariacluster_node.standalone.mode_switch import Standalone
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.task_errors import TaskErrors
from ariacluster_node.storage.interface import DownloadStorage
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.uploaded_documents import DocumentFolder
from ariacluster_node.system.attached_networks import AttachedNetwork
from ariacluster_node.system.check_schedule import CheckSchedule
from ariacluster_node.system.concurrency import WakeEvent
from ariacluster_node.system.disk_reserve import ReserveKeeper
from ariacluster_node.system.machine import Machine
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
from ariacluster_node.worker.aria2_state import Aria2State
from ariacluster_node.worker.background_checks import BackgroundChecks, DecryptingOriginProbe
from ariacluster_node.worker.completion import Completion
from ariacluster_node.worker.context import WorkerContext
from ariacluster_node.worker.download_space import DownloadSpace
from ariacluster_node.worker.group_downloads import GroupDownloads
from ariacluster_node.worker.handoff import HandoffSource
from ariacluster_node.worker.health import HealthMonitor
from ariacluster_node.worker.incidents import Incidents
from ariacluster_node.worker.incoming_transfers import IncomingTransfers
from ariacluster_node.worker.plan_execution import ActionRunner
from ariacluster_node.worker.relays import RelayClient, RelayServer
from ariacluster_node.worker.reuse import ContentSearch
from ariacluster_node.worker.staging_index import StagingIndex
from ariacluster_node.worker.status_reporting import StatusReporter
from ariacluster_node.worker.usage_meter import UsageMeter
from ariacluster_node.worker.worker import Worker

MAX_AWAITING_TASKS = 1_000
"""Only so many pending tasks make the node watch their faulty disk, because the list is made every few seconds."""


@dataclass(frozen=True, kw_only=True)
class Adapters:
    """The objects through which a node uses the clock, the network, aria2 and its disks. Tests replace them with fakes.

    Raft is not among them, because a node gets a new instance with each cluster; see `Replica.attach`.
    """

    clock: ClusterClock
    downloader: Downloader
    storage: DownloadStorage
    stored_files: StoredFiles
    data_folder: DataFolder
    peer_client: PeerClient
    peer_addresses: PeerAddresses
    peer_tls: PeerTls
    discovery: Discovery | None
    origin_probe: OriginProbe
    lister: Lister
    small_files: SmallFileClients
    notification_sender: NotificationSender
    cluster_key: Callable[[], bytes | None]
    """A function that returns the cluster's secret key, or None until the node has joined a cluster."""
    create_machine: Callable[[Path], Machine]
    """A factory for the object that measures CPU, memory and the disk of the given folder.

    That object measures CPU use between its calls, so each service needs its own.
    """
    current_addresses: Callable[[], Awaitable[tuple[str, ...]]] | None
    """A function that returns this machine's current IP addresses; None if the node listens on one fixed address."""
    current_kind: Callable[[], MachineKind] | None = None
    """A function that detects whether this machine is a server, desktop or laptop; None if the user has set that."""
    lookup: Callable[[str], Awaitable[list[str]]] | None = None
    """A function that resolves a host name, to detect links that lead to this machine; None if downloads use a proxy."""
    attached_networks: Callable[[], list[AttachedNetwork]] | None = None
    """A function that lists the networks that this machine is on; None if the node need not detect a foreign network."""
    is_temporary: bool = False
    """Whether the node was started only for a few downloads, and stops after them."""
    network: OriginNetwork = field(default_factory=lambda: OriginNetwork(Resolver().addresses))
    balancer: UplinkBalancer = field(default_factory=UplinkBalancer)
    """The object that spreads connections over relays. The `downloader` must use this same balancer, and the same `network`."""
    links: LinkTable = field(default_factory=LinkTable)
    call_backs: CallBacks = field(default_factory=CallBacks)
    """The `peer_client` and the HTTP server must use this same object, and the client also the same `links`."""


class Wiring:
    """Creates all services of the node `me`, and connects them.

    `membership` and `permissions` are those that an earlier run has saved. Where two services need each other, the first one
    gets a lambda that looks the second up when it is called.
    """

    def __init__(
        self,
        settings: Settings,
        adapters: Adapters,
        me: Member,
        membership: Membership | None,
        permissions: dict[str, Permission],
    ) -> None:
        self.settings = settings
        self.adapters = adapters
        self._peer_client = cast(PeerClient, CancellableRequests(adapters.peer_client))
        self.me = me
        self.hooks = Hooks()
        self.check_schedule = CheckSchedule(asyncio.get_running_loop().time)
        self.reserve = ReserveKeeper(settings.data_folder)
        self.replica = Replica(me.id, adapters.clock, self.reserve.check_room_for_tasks)
        self.node_status = NodeStatuses(self.replica, adapters.clock)
        self.credentials = CredentialStore(adapters.cluster_key)
        self.hub_choice = HubChoice(
            self.replica, self.credentials, os.environ.get("HF_ENDPOINT", ""), settings.allow_host
        )
        self._create_cluster_services(membership)
        self._create_task_services(permissions)
        self._create_api_services()

    def node_services(self) -> list[Service]:
        """List the background services that run as long as the node does."""
        incidents = Incidents(self.replica, self.worker, self.adapters.downloader, self.adapters.clock)
        return [
            self.event_hub.run,
            self.counters.run,
            incidents.run,
            self.cluster_status.reachability.log_problems,
            self.home_networks.run,
            self.attention.run,
            self.content_lookup.run,
            self._watch_disks,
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
            self.status_reporter.run,
            self.documents.run,
            self.usage.run,
            self.notifications.run,
            self.sync_timer.run,
            self.known_keys.run,
            self.logins.run,
        ]
        if self.settings.password:
            services.append(self._keep_locked)
        return [
            *services,
            self.worker.run,
            self.group_downloads.run,
            self.folder_reconciler.run,
            *self.hooks.cluster_services,
        ]

    async def _watch_disks(self) -> None:
        await self.adapters.stored_files.watch_disks(self.check_schedule, self._awaited_dirs)

    def _awaited_dirs(self) -> list[str]:
        state = self.replica.state
        task_ids = islice(state.by_state[TaskState.PENDING].values(), MAX_AWAITING_TASKS)
        return [state.tasks[task_id].spec.destination for task_id in task_ids]

    async def _keep_locked(self) -> None:
        await self.services.lock.keep_locked(self.settings.password)

    def create_app(self, guard: RequestGuard | None = None) -> web.Application:
        """Return the HTTP application with all routes: the API, aria2's RPC, and those for other nodes."""
        app = make_app(self.services, guard=guard)
        events_api.add_routes(app, self.event_hub)
        metrics_api.add_routes(app, self.counters, self.event_hub)
        files_api.add_routes(app, self.task_files, self.share_links)
        peers.add_routes(
            app, self.documents, self.transfer_server, self.task_files, self.relay_server, self.content_lookup
        )
        for add_routes in self.hooks.routes:
            add_routes(app)
        return app

    def create_worker(self) -> Worker:
        """Return a new worker, which has not looked at aria2 and the staging folders yet."""
        replica, adapters, storage = self.replica, self.adapters, self.adapters.storage
        local_servers, now = self.localhost_permits.servers_of, asyncio.get_running_loop().time
        origin_probe = DecryptingOriginProbe(adapters.origin_probe, self.credentials)
        space, account = DownloadSpace(replica, adapters.stored_files), adapters.stored_files.account
        errors = TaskErrors(replica, fails=replica.is_assigned_here)
        wake = WakeEvent()
        search = ContentSearch(
            replica,
            storage,
            self.content_lookup,
            self.bandwidth,
            lambda task: LinkCheck(self.content_lookup, origin_probe, local_servers(task)),
            self.logins.spec_of,
        )
        context = WorkerContext(
            replica=replica,
            downloader=self.group_downloads,
            storage=storage,
            aria2=Aria2State(
                self.group_downloads,
                now,
                self.credentials,
                self.logins,
                self.documents,
                local_servers,
                self.bandwidth,
                space.reserve,
            ),
            space=space,
            staging=StagingIndex(storage, self.check_schedule),
            health=HealthMonitor(
                storage,
                adapters.create_machine(self.settings.download_folder),
                self.check_schedule,
                lambda: account.evictable.get("", 0),
            ),
            check_schedule=self.check_schedule,
            checks=BackgroundChecks(origin_probe, storage, local_servers, wake, self.logins.spec_of),
            transfers=IncomingTransfers(
                replica, storage, self._peer_client, self.bandwidth, search, errors, on_end=wake
            ),
            errors=errors,
            wake=wake,
            on_staging_deleted=self.folder_reconciler.on_staging_deleted,
        )
        return Worker(
            context,
            ActionRunner(context, Completion(context, self.logins)),
            self.credentials,
            self.usage,
            self.me,
            speed_shares=self.speed_shares,
            upload_shares=self.upload_shares,
            # The reporter reads from the worker, so it doesn't exist yet and is looked up at the time of the call.
            on_completed=lambda: self.status_reporter.on_task_completed(),
        )

    def _create_cluster_services(self, membership: Membership | None) -> None:
        """Create the services that find, join and lead a cluster."""
        settings, adapters, replica, clock = self.settings, self.adapters, self.replica, self.adapters.clock
        self.discovered = DiscoveredNodes(
            adapters.discovery, self._peer_client, clock, lambda: self.local_node.announcement(), adapters.links
        )
        self.local_node: LocalNode = LocalNode(
            self.me,
            settings.cluster,
            membership,
            replica,
            self.discovered,
            adapters.data_folder,
            adapters.peer_tls,
            adapters.links,
            current_addresses=adapters.current_addresses,
            current_kind=adapters.current_kind,
            invited=settings.only_joins,
            is_temporary=adapters.is_temporary,
            expects_lock=any([settings.password, settings.join_secret, *settings.join_codes.values()]),
        )
        self.invitations = Invitations(self.local_node, replica, clock, self.node_status)
        self.join_requests = JoinRequests(self.local_node, replica, self.discovered, clock, settings.join_secret)
        self.home_networks = HomeNetworks(
            self.local_node,
            replica,
            self.discovered,
            adapters.links,
            adapters.data_folder,
            clock,
            adapters.attached_networks,
        )
        self.member_links = MemberLinks(
            self.local_node,
            replica,
            self.node_status,
            self.discovered,
            self._peer_client,
            adapters.links,
            adapters.call_backs,
            lambda: self.home_networks.private,
        )
        self.bootstrap = Bootstrap(
            self.local_node,
            self.discovered,
            self._peer_client,
            clock,
            settings,
            before_first_cluster=self.home_networks.record_first,
        )
        self.standalone = Standalone(
            replica,
            self.local_node,
            adapters.data_folder,
            clock,
            lambda *versions: merge_listings(self.listings, *versions),
        )
        self.cluster_merge = ClusterMerge(
            self.local_node,
            replica,
            self.discovered,
            self.bootstrap,
            self._peer_client,
            adapters.data_folder,
            clock,
            self.credentials,
            self.standalone.move_to,
        )
        self.voter_changes = VoterChanges(replica, self.node_status, clock)
        self.lost_node_monitor = LostNodeMonitor(
            replica,
            self.node_status,
            clock,
            lambda: self.home_networks.private,
            node_timeout=settings.node_timeout,
            forget_after=settings.forget_after,
        )
        self.task_scheduler = TaskScheduler(replica, self.node_status, clock, node_timeout=settings.node_timeout)

    def _create_task_services(self, permissions: dict[str, Permission]) -> None:
        """Create the services that check, download and report tasks."""
        settings, adapters, replica, clock = self.settings, self.adapters, self.replica, self.adapters.clock
        self.localhost_permits = LocalhostPermits(
            replica,
            self.me,
            self.credentials,
            permissions,
            save=adapters.data_folder.save_permissions,
            lookup=adapters.lookup,
            known_hosts=KnownHosts(settings.allow_host),
        )
        self.known_keys = KnownKeys(replica, adapters.data_folder.server_keys, adapters.data_folder.save_server_keys)
        adapters.network.known_keys = self.known_keys
        self.logins = adapters.network.logins = RememberedLogins(
            replica, self.credentials, self.home_networks.is_private
        )
        self.document_folder = DocumentFolder(settings.data_folder / "documents")
        self.documents = Documents(replica, self.document_folder, self._peer_client, clock)
        self.usage = UsageMeter(replica, clock)
        # The balancer is created with aria2, before the replica exists, so it gets the relays only now.
        adapters.balancer.relays = RelayClient(replica, self.node_status, self._peer_client, clock)
        self.relay_server = RelayServer(
            replica, self.node_status, adapters.network, self.credentials, self.usage, clock, self.me
        )
        self.notifications = Notifications(replica, self.credentials, adapters.notification_sender)
        self.copy_leader_loop = CopyLeaderLoop(replica, self.node_status, clock)
        self.bandwidth = Bandwidth()
        self.listings = Listings(self.documents)
        # The download folder is opened before the replica exists, so it gets access to this setting only now.
        adapters.stored_files.account.min_free = lambda: replica.state.settings.min_free
        self.folder_reconciler = FolderReconciler(
            replica,
            adapters.stored_files,
            self._peer_client,
            self.bandwidth,
            clock,
            self.check_schedule,
            settings.node_timeout,
            self.listings.page,
            calling_all(self.hooks.before_report),
            calling_all(self.hooks.before_fetch),
        )
        adapters.links.watch(lambda _node: self.folder_reconciler.retry_now())
        self.hub_access = HubAccess(adapters.lister, self.localhost_permits, calling_all(self.hooks.not_public))
        # The worker is created later, because it depends on the lookup.
        self.content_lookup: ContentLookup = ContentLookup(
            replica,
            adapters.stored_files,
            self._peer_client,
            self.node_status,
            lambda checksums: [*self.worker.arriving(checksums), *self.group_downloads.arriving(checksums)],
        )
        self.group_downloads: GroupDownloads = GroupDownloads(
            adapters.downloader,
            adapters.small_files,
            adapters.origin_probe,
            adapters.storage,
            self.folder_reconciler.fetcher.context,
            self.listings,
            self.content_lookup,
            self.hub_access,
            self.logins,
            self.hub_choice.default_hub,
        )
        self.speed_shares = SpeedShares(replica, self.node_status, clock)
        self.upload_shares = UploadShares(replica, self.node_status, clock)
        self.worker = self.create_worker()
        self.status_reporter: StatusReporter = StatusReporter(
            replica,
            self.node_status,
            self.local_node,
            self.worker,
            self.group_downloads,
            adapters.create_machine(settings.download_folder),
            self._peer_client,
            clock,
            self.folder_reconciler,
            self.bandwidth,
            self.relay_server,
            self.usage,
            self.reserve,
            self.hooks.first_problem,
            self.speed_shares,
            self.upload_shares,
            self.member_links,
            self.check_schedule,
        )

    def _create_api_services(self) -> None:
        """Create the services that answer requests."""
        adapters, replica, clock = self.adapters, self.replica, self.adapters.clock
        local_node, node_status, peer_client = self.local_node, self.node_status, self._peer_client
        history = HistoryService(replica)
        self.node_actions = node_actions = NodeActions(replica, node_status, clock)
        self.required_permits = localhost_permits = None if self.settings.allow_local else self.localhost_permits
        self.attention = attention = AttentionIndex(replica, node_status, clock)
        self.cluster_status = ClusterStatus(
            replica,
            node_status,
            node_actions,
            local_node,
            self.cluster_merge,
            self.discovered,
            self.home_networks,
            self.bootstrap,
            clock,
            lambda: [
                *login_problems(replica.state),
                *setting_problems(replica.state),
                *self.copy_leader_loop.problems(),
            ],
            attention.counts,
        )
        self.node_removal = NodeRemoval(replica, node_status, node_actions, self.cluster_status, clock)
        owner_token = secrets.token_hex(32)
        authenticator = Authenticator(local_node, clock, owner_token)
        self.task_files = TaskFiles(
            replica,
            self.cluster_status,
            self.node_status,
            self.group_downloads,
            adapters.stored_files,
            self.folder_reconciler,
            peer_client,
        )
        self.submissions = Submissions(
            replica,
            local_node,
            clock,
            self.credentials,
            self.documents,
            self.task_files.refresh,
            localhost_permits,
            self.logins,
        )
        downloaded = DownloadedFiles(replica, self.listings, self.task_files)
        self.moved_files: MovedFiles = MovedFiles(downloaded, clock)
        self.hooks.before_fetch.append(self.moved_files.before_fetch)
        self.task_actions = task_actions = TaskActions(
            replica,
            node_status,
            self.submissions,
            attention,
            clock,
            lambda group: why_unlinked(group, replica.state, self.hub_choice.default_hub),
            self.moved_files.before_new_keeper,
        )
        task_index = TaskIndex(replica, node_status, clock)
        self.contents = TaskContents(self.documents, self.task_files)
        task_query = TaskQuery(replica, task_actions, node_actions, task_index, attention, self.contents, clock)
        self.groups = Groups(
            replica=replica,
            local_node=local_node,
            node_status=node_status,
            credentials=self.credentials,
            submissions=self.submissions,
            task_actions=task_actions,
            lister=adapters.lister,
            listings=self.listings,
            downloaded=downloaded,
            list_stored=self.hooks.first_stored_listing,
            origin_probe=adapters.origin_probe,
            clock=clock,
            localhost_permits=localhost_permits,
            hub_choice=self.hub_choice,
        )
        self.sync_timer = SyncTimer(self.groups, self.status_reporter.refresh)
        self.services = Services(
            known_keys=self.known_keys,
            groups=self.groups,
            peer_addresses=adapters.peer_addresses,
            owner_token=owner_token,
            authenticator=authenticator,
            lock=LockService(
                replica,
                local_node,
                node_status,
                authenticator,
                self.credentials,
                peer_client,
                clock,
                GuessLimit("password", self.adapters.data_folder, clock),
            ),
            task_actions=task_actions,
            node_actions=node_actions,
            node_removal=self.node_removal,
            cluster_status=self.cluster_status,
            replica=replica,
            local_node=local_node,
            invitations=self.invitations,
            join_requests=self.join_requests,
            cluster_merge=self.cluster_merge,
            node_status=node_status,
            bootstrap=self.bootstrap,
            manual_join=ManualJoin(
                local_node,
                replica,
                self.discovered,
                self.bootstrap,
                self.cluster_merge,
                self.invitations,
                node_status,
                self._peer_client,
            ),
            member_links=self.member_links,
            home_networks=self.home_networks,
            status_reporter=self.status_reporter,
            settings=SettingsService(replica, self.credentials, self.adapters.clock, self.hub_choice),
            usage=self.usage,
            speeds=node_status.speeds,
            notifications=self.notifications,
            history=history,
            task_query=task_query,
            attention=attention,
            submissions=self.submissions,
            bulk_actions=BulkActions(replica, task_query, task_actions, node_actions, attention),
            file_pages=FilePages(
                replica, self.cluster_status, self.task_files, self.listings, self.group_downloads, peer_client
            ),
            live_details=LiveDetails(replica, task_actions, self.group_downloads, peer_client, self.contents),
            leadership=LeadershipTransfer(replica, local_node, node_actions, peer_client),
        )
        self.event_hub = EventHub(replica, node_status, local_node, self.cluster_status, task_actions, history)
        self.counters = Counters(replica)
        self.share_links = ShareLinks(
            replica, clock, lambda: authenticator.lock.signing_key if authenticator.lock else adapters.cluster_key()
        )
        self.handoff_source = HandoffSource(replica, adapters.storage, lambda task_id: self.worker.writes(task_id))
        sources = {
            **dict.fromkeys((FilesKind.STORED, FilesKind.SUSPECT, FilesKind.PROVEN), self.folder_reconciler.source),
            **dict.fromkeys((FilesKind.CONTENT, FilesKind.PROVEN_CONTENT), self.content_lookup.own_source),
            FilesKind.RUNNING: self.task_files.running_source,
            FilesKind.PARTIAL: self.handoff_source.source,
        }
        self.transfer_server = TransferServer(replica, self.bandwidth, sources, self.folder_reconciler.pass_on)
