"""Complete nodes in one process: the real services, wired as in a real node, on fake adapters."""

import asyncio
import contextlib
import shutil
import tempfile
import weakref
import zlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import cache, partialmethod
from pathlib import Path
from typing import Any, Self
from unittest import mock

import msgspec
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509 import CertificateBuilder

from ariacluster.domain.member import MachineKind, Member
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.node_settings import Settings
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.extras.all import set_up_extras
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.peers.access import Lock
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import Identity, PeerTls, create_identity
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import COMMAND_VERSION, Admit, Command, Register, SetLock, Submit
from ariacluster_node.storage.interface import PublishRequest, Receipt
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.system.disk_space import DiskSpace
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.wiring.core import Adapters, Engine, Wiring
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.consensus import FakeCluster, FakeConsensus
from tests.support.fakes.discovery import FakeDiscovery, FakeMulticast
from tests.support.fakes.download_storage import FakeDownloadStorage
from tests.support.fakes.downloader import FakeDownloader
from tests.support.fakes.lister import FakeLister
from tests.support.fakes.locality import FakeLocality
from tests.support.fakes.machine import FakeMachine
from tests.support.fakes.notification_sender import FakeNotificationSender
from tests.support.fakes.origin_probe import FakeOriginProbe
from tests.support.fakes.peer_client import FakePeerClient
from tests.support.fakes.small_files import FakeSmallFiles
from tests.support.waiting import until

WELCOME = Membership(cluster_id="c" * 16, cluster_name="default", key="00" * 32, peers={})
FIRST_LOCK = Lock("", bytes(range(32)))
SPEC = TaskSpec(urls=("http://origin/file.bin",))
ROOM = 10**12

_deletions: list[Callable[[], object]] = []


@cache
def identity_of(node_id: str) -> Identity:
    """Return the same identity for a node id in every process. Even the length of a signature changes a simulation."""
    key = ec.derive_private_key(1 + zlib.crc32(node_id.encode()), ec.SECP256R1())
    with (
        mock.patch.object(ec, "generate_private_key", return_value=key),
        mock.patch.object(CertificateBuilder, "sign", partialmethod(CertificateBuilder.sign, ecdsa_deterministic=True)),
    ):
        return create_identity(node_id)


class RecordingDataFolder(DataFolder):
    """Also list each membership as soon as its saving begins."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.memberships: list[Membership] = []

    async def save_membership(self, membership: Membership) -> None:
        self.memberships.append(membership)
        await super().save_membership(membership)


class SiteNode(Wiring):
    """One node with its services. The test decides when its loops run (`lifecycle.background_tasks`).

    `settings` override those of `config.Settings`.
    """

    def __init__(
        self,
        site: FakeSite,
        name: str,
        *,
        node_id: str = "",
        membership: Membership | None = WELCOME,
        invited_by: Sequence[str] = (),
        machine_clock: FakeClock | None = None,
        **settings: Any,
    ) -> None:
        me = Member(
            id=node_id or name * 8,
            certificate=identity_of(node_id or name * 8).certificate,
            name=name,
            address=name,
            addresses=(name,),
            port=8000,
            raft_address=f"{name}:8001",
            slots=2,
            version="0.1.0",
            command_version=COMMAND_VERSION,
        )
        self.site_peers = site.peers
        self.api_address = f"{name}:8000"
        self.address = name
        """The machine's own address."""
        self.machine_clock = site.clock if machine_clock is None else machine_clock
        self.clock = ClusterClock(self.machine_clock)
        self.discovery = FakeDiscovery(site.fake_multicast) if site.multicast else None
        self.downloader = FakeDownloader(slots=me.slots)
        self.storage = FakeDownloadStorage()
        self.machine = FakeMachine()
        self.origin_probe = FakeOriginProbe()
        data = Path(tempfile.mkdtemp(prefix="ariacluster-test-node-"))
        self.data_folder = RecordingDataFolder(data)
        self.download_folder = data / "downloads"
        self.disk = LocalDownloadStorage(self.download_folder, me.id, data, name)
        """The real folder with the finished files. The worker doesn't use it."""
        self.disk.files.account.measure = lambda _: DiskSpace(self.machine.now.disk_free, self.machine.now.disk_total)
        _deletions.append(weakref.finalize(self, _delete, data, self.disk))
        self.small_files = FakeSmallFiles()
        engine = Engine(
            OriginNetwork(Resolver().addresses), self.downloader, self.origin_probe, FakeLister(), self.small_files.open
        )
        adapters = Adapters(
            clock=self.clock,
            storage=self.storage,
            stored_files=self.disk.files,
            data_folder=self.data_folder,
            peer_client=site.peers,
            peer_tls=PeerTls(identity_of(me.id)),
            peer_addresses=PeerAddresses(),
            locality=site.locality,
            discovery=self.discovery,
            notification_sender=site.notification_sender,
            cluster_key=self._key,
            create_engine=lambda *_: engine,
            create_machine=lambda _: self.machine,
            observe_machine=self._observe_machine,
        )
        base = Settings(data=str(data), dir=str(self.download_folder), mdns=site.multicast, join=list(invited_by))
        base = msgspec.structs.replace(base, allow_local=True, dht=False)  # like the real nodes of the tests
        super().__init__(msgspec.structs.replace(base, **settings), adapters, me, membership, {})
        set_up_extras(self)
        self.consensus = FakeConsensus(self.replica, cluster=site.consensus, me=me.id, listens=me.raft_address)
        site.peers.nodes[self.api_address] = self

    def _key(self) -> bytes | None:
        return bytes.fromhex(self.local_node.membership.key) if self.local_node.membership else None

    async def _observe_machine(self) -> tuple[tuple[str, ...], MachineKind]:
        return (self.address,), self.local_node.member.machine

    async def submit(self, create: TaskCreate, key: str | None = None) -> TaskResource:
        """Submit a task as `POST /tasks` does."""
        return self.task_actions.show(await self.submissions.submit(create, key))

    async def join_log(self) -> None:
        """Start the consensus, and let the services use it."""
        self.consensus._bootstrap = self.local_node.creates_log
        await self.consensus.start()
        self.replica.attach(self.consensus)

    def renewed_worker(self) -> None:
        """Replace the worker with a new one on the same downloader and folders, as after a crash."""
        self.worker = self.create_worker()

    async def publish(self, task_id: str, files: Mapping[str, bytes], attempt: int = 1) -> Receipt:
        """Publish files in the real download folder as the task's download."""
        data = await self.disk.open(task_id, discard_existing=True)
        for path, content in files.items():
            (data / path).parent.mkdir(parents=True, exist_ok=True)
            (data / path).write_bytes(content)
        [receipt] = await self.disk.publish_all([PublishRequest(task_id, attempt, "")])
        assert isinstance(receipt, Receipt), receipt
        await self.disk.discard_all([task_id])
        return receipt

    def task(self, task_id: str) -> Task:
        return self.replica.state.tasks[task_id]

    def status_of(self, task_id: str) -> Callable[[], str]:
        """Return a function that gives the task's current state, or `gone`."""
        return lambda: self.task(task_id).state.value if task_id in self.replica.state.tasks else "gone"


def delete_nodes() -> None:
    """Close and delete the folders of all nodes so far. The garbage collector misses those that `gc.freeze` has hidden."""
    while _deletions:
        _deletions.pop()()


def _delete(data: Path, disk: LocalDownloadStorage) -> None:
    disk.close()
    shutil.rmtree(data, ignore_errors=True)


class FakeSite:
    """The shared environment of a test's nodes. `nodes` is keyed by name."""

    def __init__(self, *, multicast: bool = False) -> None:
        self.multicast = multicast
        self.clock = FakeClock()
        self.consensus = FakeCluster()
        self.notification_sender = FakeNotificationSender()
        self.fake_multicast = FakeMulticast()
        self.peers = FakePeerClient()
        self.locality = FakeLocality()
        self.nodes: dict[str, SiteNode] = {}

    @classmethod
    async def with_nodes(cls, names: str) -> Self:
        site = cls()
        await site.up(names)
        return site

    async def up(self, names: str) -> list[SiteNode]:
        """Start established voters: in the log, registered, with running downloaders. The first is the leader."""
        nodes = [SiteNode(self, name) for name in names]
        self.consensus.voters += [node.me.id for node in nodes]
        for node in nodes:
            await node.join_log()
            await node.downloader.start()
            self.nodes[node.me.name] = node
        await self.settled()
        await self.register(*nodes)
        return nodes

    async def register(self, *nodes: SiteNode) -> None:
        """Make these nodes members. The first ones also give the cluster its lock."""
        for node in nodes:
            if self.leader().replica.committed.lock:
                await self.commit(Admit(node.me, knows_secret=True))
        await self.commit(*(Register(node.me) for node in nodes))
        if (state := self.leader().replica.committed).lock is None:
            await self.commit(SetLock(FIRST_LOCK, state.access_version))

    async def enroll(self, member: Member) -> None:
        """Make a node that doesn't run a member."""
        await self.commit(Admit(member, knows_secret=True), Register(member))

    def report_from(self, *names: str, problem: str = "") -> None:
        """Give all nodes a fresh report with plenty of free space from these nodes."""
        for node in self.nodes.values():
            for name in names:
                report = StatusReport(
                    node=self.nodes[name].me.id, disk_free=ROOM, disk_total=ROOM, problem=problem, has_dht=False
                )
                node.node_status.update(report)

    def changing_voters(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Let the leader change the voters meanwhile, which the removal of a voter needs."""
        return background_tasks(*(node.voter_changes.run() for node in self.nodes.values()))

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
    site = await FakeSite.with_nodes("m")
    await site.commit(*(Submit(f"{n:016x}", TaskSpec(urls=(f"http://origin/{n}",))) for n in range(count)))
    return site


async def turns(count: int = 20) -> None:
    """Run the event loop for several iterations. Use it to check that something does *not* happen."""
    for _ in range(count):
        await asyncio.sleep(0)


@contextlib.asynccontextmanager
async def working(*nodes: SiteNode) -> AsyncIterator[None]:
    """Run the workers of these nodes."""
    async with background_tasks(*(node.worker.run() for node in nodes)):
        yield
