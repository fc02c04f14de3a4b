"""Give handlers the node's services, once its copy of the state is fresh enough for the read or write."""

from typing import Protocol

from aiohttp import web

from ariacluster_node.api.request_parsing import bool_param
from ariacluster_node.cluster.bootstrap import Bootstrap
from ariacluster_node.cluster.home_networks import HomeNetworks
from ariacluster_node.cluster.invitations import Invitations
from ariacluster_node.cluster.join_requests import JoinRequests
from ariacluster_node.cluster.leadership_transfer import LeadershipTransfer
from ariacluster_node.cluster.manual_join import ManualJoin
from ariacluster_node.cluster.member_links import MemberLinks
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.merge_and_recovery import ClusterMerge
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.node_removal import NodeRemoval
from ariacluster_node.cluster.status.resources import ClusterStatus
from ariacluster_node.cluster_settings.service import SettingsService
from ariacluster_node.events.history_query import HistoryService
from ariacluster_node.events.notifications import Notifications
from ariacluster_node.groups.add_and_sync import Groups
from ariacluster_node.lock.authentication import Authenticator
from ariacluster_node.lock.lock_and_login import LockService
from ariacluster_node.lock.newcomers import Newcomers
from ariacluster_node.lock.removed_access import RemovedAccess
from ariacluster_node.lock.sessions import Sessions
from ariacluster_node.lock.wake_check import WakeCheck
from ariacluster_node.logins.known_keys import KnownKeys
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.locality import Locality
from ariacluster_node.system.traffic_meter import TrafficMeter
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.attention_index import AttentionIndex
from ariacluster_node.tasks.bulk_actions import BulkActions
from ariacluster_node.tasks.file_pages import FilePages
from ariacluster_node.tasks.live_details import LiveDetails
from ariacluster_node.tasks.query import TaskQuery
from ariacluster_node.tasks.submit import Submissions
from ariacluster_node.worker.status_reporting import StatusReporter
from ariacluster_node.worker.usage_meter import UsageMeter


class Services(Protocol):
    """The services of a node that its handlers may use. `wiring/core.py` creates them."""

    task_actions: TaskActions
    node_actions: NodeActions
    node_removal: NodeRemoval
    cluster_status: ClusterStatus
    replica: Replica
    local_node: LocalNode
    invitations: Invitations
    join_requests: JoinRequests
    cluster_merge: ClusterMerge
    node_status: NodeStatuses
    bootstrap: Bootstrap
    manual_join: ManualJoin
    member_links: MemberLinks
    home_networks: HomeNetworks
    status_reporter: StatusReporter
    cluster_settings: SettingsService
    history: HistoryService
    known_keys: KnownKeys
    task_query: TaskQuery
    attention: AttentionIndex
    submissions: Submissions
    groups: Groups
    bulk_actions: BulkActions
    live_details: LiveDetails
    file_pages: FilePages
    leadership: LeadershipTransfer
    usage: UsageMeter
    traffic_meter: TrafficMeter
    notifications: Notifications
    peer_addresses: PeerAddresses
    authenticator: Authenticator
    lock: LockService
    sessions: Sessions
    newcomers: Newcomers
    removed_access: RemovedAccess
    wake_check: WakeCheck
    locality: Locality
    owner_token: str
    """The secret that proves that a request comes from the node's own user; see `routes.OWNER_TOKEN`."""


SERVICES: web.AppKey[Services] = web.AppKey("services")

SYNC_FAILED: web.RequestKey[bool] = web.RequestKey("sync_failed", bool)
"""True if this node could not confirm in time that its copy has all committed writes."""

STALE_READ: web.RequestKey[bool] = web.RequestKey("stale_read", bool)
"""True if the request is answered from a state that no leader has confirmed."""


async def read_services(request: web.Request) -> Services:
    """Return the services for a read, once this node's copy has all confirmed writes (ReadIndex).

    If that takes too long, the response is marked as stale. `fresh=true` returns an error instead; `fresh=false` doesn't wait.
    """
    services = request.app[SERVICES]
    fresh = bool_param(request, "fresh") if "fresh" in request.query else None
    if fresh:
        await services.replica.sync()
    request[SYNC_FAILED] = fresh is None and not await services.replica.try_sync()
    request[STALE_READ] = fresh is False or request[SYNC_FAILED] or services.replica.stale
    await services.status_reporter.refresh()
    return services


async def write_services(request: web.Request, *, fall_back: bool = False) -> Services:
    """Return the services for a write that depends on the current state, for example on a task just added at another node.

    Raises the same errors as the write if this node's copy can't be brought up to date. With `fall_back`, a standalone node may
    make the write to its own tasks instead.
    """
    services = request.app[SERVICES]
    await services.replica.sync_for_write(fall_back=fall_back)
    services.authenticator.check_again()
    if services.replica.standalone and (task_id := request.match_info.get("id")):
        services.replica.check_own(services.task_actions.find(task_id).id)
    return services
