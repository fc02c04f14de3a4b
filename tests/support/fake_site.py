"""Complete nodes in one process: the real services, wired as in `main`, on fake adapters."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence

from ariacluster.domain.member import Member, StatusReport
from ariacluster.domain.task import Task, TaskSpec
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.resources import TaskResource
from ariacluster_node.api.http import Services
from ariacluster_node.cluster.bootstrap import Bootstrap
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.merge_and_recovery import ClusterMerge
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.node_liveness import NodeStatusTable
from ariacluster_node.cluster.status import Overview
from ariacluster_node.cluster.voter_changes import VoterManager
from ariacluster_node.cluster_settings import SettingsService
from ariacluster_node.events.history_query import HistoryService
from ariacluster_node.events.hub import EventHub
from ariacluster_node.events.notifications import Notifications
from ariacluster_node.files.copy_scheduler import CopyScheduler
from ariacluster_node.files.copy_transfers import FileSender
from ariacluster_node.files.share_links import ShareLinks
from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.scheduler.loop import TaskScheduler
from ariacluster_node.state.commands import COMMAND_VERSION, Command, Register, Submit
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.system.node_info import Membership
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.bulk_actions import Bulk
from ariacluster_node.tasks.forwarding import Forwarder
from ariacluster_node.tasks.query import TaskIndex, TaskQuery
from ariacluster_node.tasks.submit import Submissions
from ariacluster_node.tasks.uploads import Documents
from ariacluster_node.worker.handoff import HandoffSource, HandoffTarget
from ariacluster_node.worker.heartbeats import Heartbeats
from ariacluster_node.worker.origin_checks import BackgroundChecks, DecryptingOriginProbe
from ariacluster_node.worker.usage_meter import UsageMeter
from ariacluster_node.worker.worker import Worker
from tests.support.fake_notification_sender import FakeNotificationSender

from .fake_cipher import FakeCipher
from .fake_clock import FakeClock
from .fake_consensus import FakeCluster, FakeConsensus
from .fake_discovery import FakeDiscovery, FakeMulticast
from .fake_documents import FakeDocumentStore
from .fake_downloader import FakeDownloader
from .fake_downloads import FakeDownloadStorage
from .fake_file_store import FakeFileStore
from .fake_machine import FakeMachine
from .fake_node_state import FakeNodeState
from .fake_origins import FakeOriginProbe
from .fake_peer_client import FakePeerClient

WELCOME = Membership(cluster_id="c" * 16, cluster_name="default", key="00" * 32, peers={})
SPEC = TaskSpec(urls=("http://origin/file.bin",))
ROOM = 10**12


class SiteNode:
    """One node with its services. The test decides when its loops run (`lifecycle.background_tasks`)."""

    def __init__(
        self,
        site: "FakeSite",
        name: str,
        *,
        membership: Membership | None = WELCOME,
        invited_by: Sequence[str] = (),
        machine_clock: FakeClock | None = None,
    ) -> None:
        self.me = Member(
            id=name * 8,
            name=name,
            address=name,
            port=8000,
            raft_address=f"{name}:8001",
            slots=2,
            version="0.1.0",
            command_version=COMMAND_VERSION,
        )
        self.api_address = f"{name}:8000"
        self.address = name
        """The machine's own address."""
        self.machine_clock = site.clock if machine_clock is None else machine_clock
        self.clock = ClusterClock(self.machine_clock)
        self.discovery = FakeDiscovery(site.air) if site.multicast else None
        self.replica = Replica(self.me.id, self.clock)
        self.secrets = CredentialStore(FakeCipher(), self._key)
        self.store = FakeDocumentStore()
        self.documents = Documents(self.replica, self.store, site.peers, self.clock)
        self.node_status = NodeStatusTable(self.replica, self.clock)
        self.memory = FakeNodeState()
        self.lan = DiscoveredNodes(self.discovery, site.peers, self.clock, lambda: self.cluster.announcement())
        self.cluster = LocalNode(
            self.me,
            "default",
            membership,
            self.replica,
            self.lan,
            self.memory,
            current_address=self._current_address,
            invited=bool(invited_by),
        )
        self.bootstrap = Bootstrap(
            self.cluster,
            self.lan,
            site.peers,
            self.clock,
            multicast=site.multicast,
            invited_by=tuple(invited_by),
        )
        self.cluster_merge = ClusterMerge(
            self.cluster, self.replica, self.lan, self.bootstrap, self.memory, self.clock, self.secrets
        )
        self.downloader = FakeDownloader(slots=self.me.slots)
        self.folders = FakeDownloadStorage()
        self.machine = FakeMachine()
        self.origins = FakeOriginProbe()
        self.peers = site.peers
        self.usage = UsageMeter(self.replica, self.clock)
        self.renewed_worker()
        self.task_scheduler = TaskScheduler(self.replica, self.node_status, self.clock, node_timeout=20.0)
        self.reports = Heartbeats(
            self.replica,
            self.node_status,
            self.cluster,
            self.worker,
            self.downloader,
            self.machine,
            site.peers,
            self.clock,
        )
        self.voters = VoterManager(self.replica, self.clock)
        self.submissions = Submissions(self.replica, self.cluster, self.clock, self.secrets, self.documents)
        self.tasks = TaskActions(self.replica, self.node_status, self.submissions, self.clock)
        self.members = NodeActions(self.replica, self.node_status, self.clock)
        self.overviews = Overview(
            self.replica, self.node_status, self.members, self.cluster, self.cluster_merge, self.lan, self.clock
        )
        listing = TaskQuery(
            self.replica, self.tasks, self.members, TaskIndex(self.replica, self.node_status, self.clock), self.clock
        )
        self.services = Services(
            self.tasks,
            self.members,
            self.overviews,
            self.replica,
            self.cluster,
            self.cluster_merge,
            self.reports,
            SettingsService(self.replica, self.secrets),
            HistoryService(self.replica),
            listing,
            self.submissions,
            Bulk(self.replica, listing, self.tasks, self.members),
            Forwarder(
                self.replica, self.cluster, self.members, self.tasks, self.downloader, site.peers, self.documents
            ),
            self.usage,
            Notifications(self.replica, self.secrets, site.notification_sender),
        )
        self.file_store = FakeFileStore()
        self.files = TaskFiles(self.replica, self.overviews, self.downloader, self.file_store, site.peers)
        self.share_links = ShareLinks(self.replica, self.clock, lambda: b"key")
        self.copies = CopyScheduler(self.replica, self.node_status, site.peers)
        self.file_sender = FileSender(self.replica, self.files)
        self.hub = EventHub(
            self.replica, self.node_status, self.cluster, self.overviews, self.tasks, self.services.history
        )
        self.consensus = FakeConsensus(
            self.replica, cluster=site.consensus, me=self.me.id, listens=self.me.raft_address
        )
        self.handoff_source = HandoffSource(self.replica, self.folders, lambda task_id: self.worker.writes(task_id))
        site.peers.nodes[self.api_address] = self

    @property
    def remembered(self) -> list[Membership]:
        """Every membership that was ever saved."""
        return self.memory.memberships

    @property
    def noted(self) -> list[str]:
        """Ids of the clusters for which this node has recorded a log."""
        return self.memory.noted

    def _key(self) -> bytes | None:
        return bytes.fromhex(self.cluster.membership.key) if self.cluster.membership else None

    async def _current_address(self) -> str:
        return self.address

    async def submit(self, create: TaskCreate, key: str | None = None) -> TaskResource:
        """Submit a task as `POST /tasks` does."""
        return self.tasks.show(await self.submissions.submit(create, key))

    async def join_log(self) -> None:
        """Start the consensus, and let the services use it."""
        self.consensus._found = self.cluster.creates_log
        await self.consensus.start()
        self.replica.attach(self.consensus)

    def renewed_worker(self) -> Worker:
        """Return a new worker with the same downloader and folders, as after a crash."""
        self.worker = Worker(
            self.replica,
            self.downloader,
            self.folders,
            machine=self.machine,
            checks=BackgroundChecks(DecryptingOriginProbe(self.origins, self.secrets), self.folders),
            secrets=self.secrets,
            documents=self.documents,
            usage=self.usage,
            me=self.me,
            handoffs=HandoffTarget(self.replica, self.folders, self.peers),
        )
        return self.worker

    def task(self, task_id: str) -> Task:
        return self.replica.table.tasks[task_id]

    def row(self, task_id: str) -> Callable[[], str]:
        """Return a function that gives the task's current state, or `gone`."""
        return lambda: self.task(task_id).state.value if task_id in self.replica.table.tasks else "gone"


class FakeSite:
    """The shared environment of a test's nodes. `nodes` is keyed by name."""

    def __init__(self, *, multicast: bool = False) -> None:
        self.multicast = multicast
        self.clock = FakeClock()
        self.consensus = FakeCluster()
        self.notification_sender = FakeNotificationSender()
        self.air = FakeMulticast()
        self.peers = FakePeerClient()
        self.nodes: dict[str, SiteNode] = {}

    async def up(self, names: str) -> list[SiteNode]:
        """Start established voters: in the log, registered, with running downloaders. The first is the leader."""
        nodes = [SiteNode(self, name) for name in names]
        self.consensus.voters += [node.me.id for node in nodes]
        for node in nodes:
            await node.join_log()
            await node.downloader.start()
            self.nodes[node.me.name] = node
        await self.settled()
        await self.commit(*(Register(node.me) for node in nodes))
        return nodes

    def report_from(self, *names: str, problem: str = "") -> None:
        """Give all nodes a fresh report with plenty of free space from these nodes."""
        for node in self.nodes.values():
            for name in names:
                report = StatusReport(node=self.nodes[name].me.id, disk_free=ROOM, disk_total=ROOM, problem=problem)
                node.node_status.update(report)

    def leader(self) -> SiteNode:
        return next(node for node in self.nodes.values() if node.me.id == self.consensus.leader)

    async def commit(self, *commands: Command) -> None:
        """Commit the commands and wait until every node has applied them."""
        assert await self.leader().replica.propose(commands) == [None] * len(commands)
        await self.settled()

    async def settled(self) -> None:
        """Wait until every reachable node has applied all commits."""
        await until(
            lambda: all(
                node.consensus.status().ready and node.consensus.status().applied == self.consensus.last
                for node in self.nodes.values()
                if node.consensus.status().leader
            )
        )


async def site_with_tasks(count: int) -> FakeSite:
    """Return a site with the node `m` and this many pending tasks."""
    site = FakeSite()
    await site.up("m")
    await site.commit(*(Submit(f"{n:016x}", TaskSpec(urls=(f"http://origin/{n}",))) for n in range(count)))
    return site


async def until(condition: Callable[[], bool], within_s: float = 5.0) -> None:
    """Return once the condition holds; fails after `within_s`."""
    deadline = asyncio.get_running_loop().time() + within_s
    while not condition():
        assert asyncio.get_running_loop().time() < deadline, "the condition was not met in time"
        await asyncio.sleep(0.001)


async def turns(count: int = 20) -> None:
    """Run the event loop for several iterations. Use it to check that something does *not* happen."""
    for _ in range(count):
        await asyncio.sleep(0)


@contextlib.asynccontextmanager
async def working(*nodes: SiteNode) -> AsyncIterator[None]:
    """Run the workers of these nodes."""
    async with background_tasks(*(node.worker.run() for node in nodes)):
        yield
