"""Nodes with their real services and storage. Only the consensus, the network, aria2 and the clocks are simulated."""

import asyncio
import contextvars
import os
import random
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import msgspec

from ariacluster.domain.errors import StartFailed, Unavailable
from ariacluster.domain.member import Member
from ariacluster.node_settings import Settings
from ariacluster.protocol.task_resources import TaskFilesResource
from ariacluster_node.aria2.interface import Detail, DetailFile, Job
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef
from ariacluster_node.extras.all import set_up_extras
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_probe import Probe
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.raft.interface import ConsensusStatus
from ariacluster_node.state import log_codec
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import COMMAND_VERSION, Proposal, Register
from ariacluster_node.state.state_machine import ApplyResult, apply
from ariacluster_node.storage.interface import (
    BatchRequest,
    ContentAnswer,
    ContentRequest,
    Inventory,
    Rows,
    RowsRequest,
    StagedFile,
)
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.system.lifecycle import keep_running
from ariacluster_node.wiring.core import Adapters, Engine, Wiring
from tests.support.fakes.consensus import FakeCluster, FakeConsensus
from tests.support.fakes.downloader import FakeDownloader
from tests.support.fakes.locality import FakeLocality
from tests.support.fakes.machine import FakeMachine
from tests.support.fakes.notification_sender import FakeNotificationSender
from tests.support.fakes.origin_probe import FakeOriginProbe
from tests.support.fakes.peer_client import FakePeerClient
from tests.support.fakes.site import WELCOME, identity_of
from tests.support.fakes.small_files import FakeSmallFiles

from .disks import CHECK_S, Disks, Folder
from .loop import EPOCH_S, Process
from .origin import Origin

NODE_TIMEOUT_S = 12.0

SERVER = "server"

VALIDATOR, MODIFIED_NS = '"v1"', (EPOCH_S - 1000) * 10**9 + 1
"""The same for all files, so that only their content tells them apart."""


class Cluster(FakeCluster):
    """The log and the network. `truth`: the state after all commits. `damage`: the part of the pieces that arrive damaged."""

    def __init__(
        self, rng: random.Random, disks: Disks, origin: Origin, on_commit: Callable[[Proposal, ApplyResult], None]
    ) -> None:
        super().__init__()
        self.rng = rng
        self.disks = disks
        self.origin = origin
        self.truth = ClusterState()
        self.machines: dict[str, Machine] = _Machines()
        self.probes: dict[str, Probe | None] = {}
        self.new_downloader: Callable[[Cluster, Process], FakeDownloader] = _Downloader
        self.damage = 0.0
        self.stalled: set[str] = set()
        """The machines that get no bytes from others, by name. With `SERVER`, aria2 gets none."""
        self.changes = 0
        self.active_at = 0.0
        """The time of the last log entry, piece or proof."""
        self._on_commit = on_commit

    async def wait_while_stalled(self, name: str) -> None:
        while name in self.stalled:  # noqa: ASYNC110
            await asyncio.sleep(0.5)

    def _settle(self) -> None:
        self.changes += 1
        super()._settle()

    def _commit(self, payload: bytes) -> int:
        self.active_at = time.time()
        proposal = self._without_removed_members(log_codec.decode_proposal(payload))
        self._on_commit(proposal, apply(self.truth, proposal))
        return super()._commit(log_codec.encode_proposal(proposal))

    def _without_removed_members(self, proposal: Proposal) -> Proposal:
        """Leave out the registrations by which a node would bring another, removed one back. A real lock refuses them."""
        removed = self.truth.removed_members.keys() - {proposal.node}
        kept = (one for one in proposal.commands if not (isinstance(one, Register) and one.member.id in removed))
        return msgspec.structs.replace(proposal, commands=tuple(kept))


class _Machines(dict[str, "Machine"]):
    """The machines by name. A reinstalled one is found by its substitute name, too, such as `b-bbbb`."""

    def __missing__(self, name: str) -> Machine:
        machine_name, dash, _ = name.partition("-")
        if not dash:
            raise KeyError(name)
        return self[machine_name]


class Machine:
    """A computer with a download folder. `node` is None while it is off."""

    def __init__(self, cluster: Cluster, name: str, folder: Folder, tags: dict[str, str]) -> None:
        self.cluster, self.name, self.folder, self.tags = cluster, name, folder, tags
        self.node: Node | None = None
        self.is_cut = self.is_lost = False
        self._installations = 0
        self.install()

    @property
    def documents(self) -> set[str]:
        """The digests of the documents in its data folder, such as the pages of a group's listing."""
        return {path.name for path in self.data.glob("documents/*")}

    def install(self) -> None:
        """Begin with an empty data folder, and so with a new id."""
        self._installations += 1
        self.id, self.address = f"{self.name * 7}{self._installations}", f"{self.name}{self._installations}"
        self.data = self.folder.root.with_name(f"data-{self.address}")
        self.data.mkdir()
        self.cluster.voters.append(self.id)

    def start(self) -> None:
        if self.node is None and not self.is_lost:
            self.node = Node(self)
            self.node.process.spawn(self.node.run())

    def kill(self) -> None:
        if self.node:
            self.node.process.kill()

    def restart(self) -> None:
        self.kill()
        self.start()

    def set_cut(self, is_cut: bool) -> None:
        self.is_cut = is_cut
        (self.cluster.cut if is_cut else self.cluster.heal)(self.id)
        if is_cut:
            self.end_streams()

    def end_streams(self) -> None:
        for one in self.cluster.machines.values():
            for other in self.cluster.machines.values():
                if one.node and self in (one, other):
                    one.node.peers.disconnect(f"{other.address}:8000")


class Node(Wiring):
    """One run of a machine's node."""

    def __init__(self, machine: Machine) -> None:
        self.machine, root = machine, machine.folder.root
        self.process = Process(machine.name, self._on_kill)
        self.storage = LocalDownloadStorage(root, machine.id, machine.data, machine.name)
        self.storage._folder.problem()  # which finds the marker
        self.peers = _Peers(machine)
        self.hardware = FakeMachine()
        engine = Engine(
            OriginNetwork(Resolver().addresses),
            machine.cluster.new_downloader(machine.cluster, self.process),
            FakeOriginProbe(dict(machine.cluster.probes)),
            machine.cluster.origin.lister,
            FakeSmallFiles(machine.cluster.origin.small_files).open,
        )
        adapters = Adapters(
            locality=FakeLocality(),
            clock=ClusterClock(Clock()),
            storage=self.storage,
            stored_files=self.storage.files,
            data_folder=DataFolder(machine.data),
            peer_client=self.peers,
            peer_tls=PeerTls(identity_of("unused")),
            peer_addresses=PeerAddresses(),
            discovery=None,
            notification_sender=FakeNotificationSender(),
            cluster_key=lambda: bytes.fromhex(WELCOME.key),
            create_engine=lambda *_: engine,
            create_machine=lambda _: self.hardware,
        )
        me = Member(
            id=machine.id,
            name=machine.name,
            address=machine.address,
            port=8000,
            raft_address=f"{machine.address}:8001",
            slots=2,
            own_tags=machine.tags,
            version="0.1.0",
            command_version=COMMAND_VERSION,
            folder_marker=self.storage.files.folder,
        )
        settings = Settings(data=str(machine.data), dir=str(root), allow_local=True, node_timeout=NODE_TIMEOUT_S)
        super().__init__(settings, adapters, me, WELCOME, {})
        set_up_extras(self)
        self.consensus = _Consensus(self.replica, cluster=machine.cluster, me=me.id, compact_entries=40)
        self.consensus.process, self.consensus.rng = self.process, machine.cluster.rng
        self.replica.attach(self.consensus)

    async def run(self) -> None:
        await self.engine.downloader.start()
        await self.consensus.start()
        services: tuple[Any, ...] = (
            self.task_scheduler,
            self.copy_leader_loop,
            self.lost_node_monitor,
            self.status_reporter,
            self.worker,
        )
        services += (self.folder_reconciler, self.group_downloads, self.documents, self.sync_timer)
        for service in services:
            self.process.spawn(keep_running(service.run))
        try:
            await keep_running(lambda: self.local_node.register(self.folder_reconciler.mount.folder_to_register))
        except* StartFailed:
            if not self.process.error_rate:
                raise
            # A real node ends with this error, too. Somebody starts it again, or the others might never have a majority.
            asyncio.get_running_loop().call_later(5, self.machine.start, context=contextvars.Context())
            self.process.kill()

    def _on_kill(self) -> None:
        cluster = self.machine.cluster
        self.machine.end_streams()
        self.machine.node = None
        cluster._nodes.pop(self.me.id, None)
        cluster._settle()
        asyncio.get_running_loop().call_soon(self.storage.close)


class Clock:
    def now(self) -> int:
        return int(time.time() * 1000)

    def monotonic(self) -> float:
        return time.monotonic()

    def boot_time(self) -> int:
        return self.now()


class _Consensus(FakeConsensus):
    """Proposals and log entries take time."""

    process: Process
    rng: random.Random
    _cluster: Cluster
    _status: tuple[object, ConsensusStatus] | None = None

    def status(self) -> ConsensusStatus:
        """Cached, because a round would spend a tenth of its time here."""
        key = self._cluster.changes, self._applied, self._ready, len(self._cluster._fed)
        if self._status is None or self._status[0] != key:
            self._status = key, super().status()
        return self._status[1]

    async def propose(self, payload: bytes, *, timeout: float) -> None:
        await asyncio.sleep(self.rng.uniform(0, 3 if self.process.is_slow else 0.02))
        await super().propose(payload, timeout=timeout)
        self._hang()

    async def barrier(self, *, timeout: float) -> None:
        await super().barrier(timeout=timeout)
        self._hang()

    def _hang(self) -> None:
        if self.process.next_hang_s:
            self.process.hangs_until, self.process.next_hang_s = time.monotonic() + self.process.next_hang_s, 0

    def _wake(self) -> None:
        if not self._woken:
            self._woken = True
            asyncio.get_running_loop().call_later(self.rng.uniform(0, 0.02), self._follow, context=self.process.context)


class _Peers(FakePeerClient):
    """One node's view of the network. A request runs in the process of the node that answers it."""

    def __init__(self, machine: Machine) -> None:
        super().__init__()
        self._machine, self._cluster = machine, machine.cluster

    async def fetch_files(self, member: Member, task_id: str, query: str = "") -> TaskFilesResource:
        async def answer(node: Node) -> TaskFilesResource:
            return await node.task_files.list_files(node.task_actions.find(task_id), forwarded=True)

        return await self._request(member.api_address, answer)

    async def fetch_inventory(self, member: Member, ref: FilesRef) -> Inventory:
        async def answer(node: Node) -> Inventory:
            inventory = await node.transfer_server.inventory(ref)
            if ref.kind is FilesKind.PROVEN:
                self._cluster.disks.prove(node.machine.folder, ref.task_id, CHECK_S)
                self._cluster.active_at = time.time()
            return inventory

        return await self._request(member.api_address, answer)

    async def read_data(self, member: Member, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        await self._cluster.wait_while_stalled(self._machine.name)
        data = await self._request(
            member.api_address, lambda node: node.transfer_server.read(ref, number, offset, length)
        )
        if ref.task_id not in self._cluster.truth.groups:  # A group keeps trying a file whose name the user has taken.
            self._cluster.active_at = time.time()
        return data[::-1] if self._cluster.rng.random() < self._cluster.damage else data

    async def query_source(self, member: Member, query) -> bytes:
        return await self._request(member.api_address, lambda node: node.tagged_sources.answer(query))

    async def fetch_digests(self, member: Member, ref: FilesRef, number: int, first: int) -> bytes:
        return await self._request(member.api_address, lambda node: node.transfer_server.digests(ref, number, first))

    async def fetch_rows(self, member: Member, request: RowsRequest) -> Rows:
        async def answer(node: Node) -> Rows:
            if request.proof_in:
                self._cluster.disks.prove(node.machine.folder, request.task, CHECK_S)
            return await node.task_files.own_rows(request)

        return await self._request(member.api_address, answer)

    async def fetch_content(self, member: Member, request: ContentRequest) -> ContentAnswer:
        return await self._request(member.api_address, lambda node: node.content_lookup.answer(request))

    async def fetch_batch(self, member: Member, request: BatchRequest) -> dict[int, bytes]:
        await self._cluster.wait_while_stalled(self._machine.name)
        files = await self._request(member.api_address, lambda node: node.task_files.small_files(request))
        is_damaged = self._cluster.rng.random() < self._cluster.damage
        return {number: data[::-1] if is_damaged else data for number, data in files.items()}

    async def send_document(self, member: Member, digest: str, data: bytes) -> None:
        await self._request(member.api_address, lambda node: node.documents.accept(digest, data))

    async def fetch_document(self, member: Member, digest: str) -> bytes:
        return await self._request(member.api_address, lambda node: node.documents.read(digest))

    async def _request[T](self, api_address: str, answer: Callable[[Node], Coroutine[Any, Any, T]]) -> T:
        node = await self._call("", api_address)
        try:
            return await answered(node, answer(node))
        finally:
            await self._call("", api_address)

    async def _call(self, name: str, api_address: str) -> Any:
        await asyncio.sleep(self._cluster.rng.uniform(0, 0.03))
        other = self._cluster.machines[api_address[0]]
        is_cut = other is not self._machine and (other.is_cut or self._machine.is_cut)
        if is_cut or other.node is None or other.node.me.api_address != api_address:
            raise Unavailable(f"{api_address} does not answer.")
        return other.node


async def answered[T](node: Node, request: Coroutine[Any, Any, T]) -> T:
    """Run the request in the node's process. `Unavailable` if that dies."""
    work = node.process.spawn(request)
    try:
        await asyncio.wait([work])
    finally:
        if not work.cancel() and not work.cancelled():
            work.exception()  # marks it as seen
    if work.cancelled():
        raise Unavailable(f"{node.me.name} does not answer.")
    return work.result()


class _Downloader(FakeDownloader):
    """Writes the files that the user has wished for, in two halves. Downloads of several files may seed."""

    def __init__(self, cluster: Cluster, process: Process) -> None:
        super().__init__()
        self._rng, self._wishes = cluster.rng, cluster.disks.wishes
        self._cluster, self._origin = cluster, cluster.origin
        self._files: dict[str, dict[str, bytes]] = {}
        self.on_add: Callable[[Job], Any] = lambda job: process.spawn(self._download(job))

    async def detail(self, gid: str) -> Detail | None:
        if (download := self._downloads.get(gid)) is None or not download.completed:
            return None
        files = self._files[gid]
        listed = (DetailFile(name, name, len(data), 0, True, available=len(data) // 2) for name, data in files.items())
        return Detail(files=tuple(listed))

    async def _download(self, job: Job) -> None:
        if not job.group_id:
            files = self._wishes[job.gid].files
        elif isinstance(answer := self._origin.answer(job.urls[0]), GatewayError):
            if self.jobs.get(job.gid) is job:
                self.refuse(job.gid, answer)
            return
        else:
            files = {job.out or "": answer}
        self._files[job.gid] = files
        total = sum(map(len, files.values()))
        for divisor in (2, 1):
            await asyncio.sleep(self._rng.choice((0.05, 0.3, 2.0)))
            if self.jobs.get(job.gid) is not job:
                return
            if not job.folder.is_dir():
                self.fail(job.gid, 16, "The disk is gone.")
                return
            for name, content in files.items():
                _write(job.folder / name, content[: len(content) // divisor].ljust(len(content), b"\0"))
            self.progress(job.gid, total // divisor, total)
            await self._cluster.wait_while_stalled(SERVER)
        self._set(job.gid, files=tuple(StagedFile(name, name) for name in files), validator=VALIDATOR)
        if len(files) > 1 and self._rng.random() < 0.5:
            self._notify()
            await asyncio.sleep(self._rng.choice((1, 8)))
        if self.jobs.get(job.gid) is job:
            self.complete(job.gid)


def _write(path: Path, content: bytes) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(content)
    os.utime(path, ns=(MODIFIED_NS, MODIFIED_NS))
