"""Machines that run the real node, from its start to its stop. The network, aria2, threads and clocks are simulated."""

import asyncio
import random
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import msgspec
from aiohttp import web

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import Member
from ariacluster.node_settings import Settings
from ariacluster_node.aria2.interface import Job
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.data_folder import DataFolder, _SavedMembership
from ariacluster_node.extras.all import set_up_extras
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.interface import SmallFileClients
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.node import Node
from ariacluster_node.peers.access import Access
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.raft.core_interfaces import Status
from ariacluster_node.raft.thread import RaftThread
from ariacluster_node.state.commands import COMMAND_VERSION, Admit
from ariacluster_node.storage.interface import StagedFile
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.wiring.core import Adapters, Engine, Wiring
from tests.simulations.files.loop import PROCESS
from tests.support.control_file import control_file
from tests.support.fakes.downloader import FakeDownloader
from tests.support.fakes.locality import FakeLocality
from tests.support.fakes.machine import FakeMachine
from tests.support.fakes.notification_sender import FakeNotificationSender
from tests.support.fakes.origin_probe import FakeOriginProbe
from tests.support.fakes.site import FIRST_LOCK, WELCOME, identity_of
from tests.support.fakes.small_files import FakeSmallFiles
from tests.support.raft.certificates import certificates_of
from tests.support.raft.power import Killed, PowerDisk

from .loop import SleepingProcess
from .network import API_PORT, RAFT_PORT, Peers, Sockets

if TYPE_CHECKING:
    from .rounds import Round

SLOTS, PIECES, PIECE_BYTES, NODE_TIMEOUT_S = 3, 4, 1024, 12.0

JOIN_SECRET = "s" * 32

GROUP_FILE_S = 2
"""The time that a large file of a group takes."""

INHIBIT_S = 5
"""logind delays a suspend for at most this long."""


class Machine:
    """A computer of this `kind`. It reaches the machines in the same `network`. `node` is None while no node runs."""

    def __init__(self, home: Round, name: str, kind: Any, folder: Path) -> None:
        self.home, self.name, self.kind, self.folder = home, name, kind, folder
        self.id = name * 16 if name < "g" else "9" * 16
        self.network = 0
        self.closed_ports: set[int] = set()
        """The ports at which its firewall drops incoming connections."""
        self.no_route_to: set[Machine] = set()
        self.is_away = False
        """Whether it is a laptop that reaches the others through a tunnel."""
        self.log_disk = PowerDisk(random.Random(home.latency()))
        self.node: HomeNode | None = None
        self.join: list[str] = []
        """The addresses that a new node asks to admit it. Without any, it is a member from the start."""
        self.asleep_since: float | None = None
        self.woke_at = 0.0
        self._stops_clock = True

    @property
    def running(self) -> HomeNode:
        assert self.node is not None
        return self.node

    @property
    def is_up(self) -> bool:
        """Whether it is awake, and its node is neither starting nor stopping."""
        node = self.node
        return bool(node and node.wiring.replica.status and self.asleep_since is None and not node.is_leaving)

    def new_downloader(self, node: HomeNode) -> Downloader:
        return Downloader(node)

    def small_files(self) -> SmallFileClients:
        return FakeSmallFiles(self.home.origin.small_files).open

    def gauge(self) -> FakeMachine:
        """Return what measures this machine and its disk."""
        return FakeMachine()

    def reaches(self, other: Machine, port: int = API_PORT) -> bool:
        """Return whether at least one of the two can connect to this port of the other."""
        are_awake = self.asleep_since is None and other.asleep_since is None
        return self.network == other.network and are_awake and not self._is_blocked(other, port)

    def works_with(self, other: Machine) -> bool:
        return self.reaches(other) and not self.lacks_path_to(other)

    def lacks_path_to(self, other: Machine) -> bool:
        return self._is_blocked(other, API_PORT) or self._is_blocked(other, RAFT_PORT)

    def _is_blocked(self, other: Machine, port: int) -> bool:
        is_closed = port in self.closed_ports and port in other.closed_ports
        return other is not self and (is_closed or other in self.no_route_to or self in other.no_route_to)

    def start(self) -> None:
        """Start the node, or wake the machine."""
        if self.node is None:
            self.node = HomeNode(self)
        elif self.asleep_since is not None:
            self.woke_at = self.home.loop.now
            self.home.loop.wake(self.node.process, self.woke_at - self.asleep_since if self._stops_clock else 0)
            self.asleep_since = None
            self.node.is_leaving = False

    async def stop(self) -> None:
        node = self.running
        node.is_leaving = True
        node.main.cancel()
        await asyncio.wait([node.main])
        node.process.kill()

    async def suspend(self) -> None:
        """Sleep after logind's announcement."""
        node = self.running
        node.is_leaving = True
        await asyncio.wait([node.process.spawn(node.before_sleep())], timeout=INHIBIT_S)
        self.sleep()
        self.home.loop.call_soon(node.after_wake, context=node.process.context)

    def sleep(self, *, stops_clock: bool = True) -> None:
        """Sleep without an announcement. After SIGSTOP, or in a paused container, the monotonic clock goes on."""
        if self.node:
            self._stops_clock = stops_clock
            self.asleep_since, self.node.process.held = self.home.loop.now, []

    def crash(self, *, silently: bool = False) -> None:
        """Kill the node. Its peers see their connections close, unless the power fails."""
        if node := self.node:
            self.start()
            for stream in node.sockets.streams if node.sockets and not silently else ():
                stream.close()
            node.process.kill()
            if silently:
                self.log_disk.cut_power()
                self.log_disk.kill()


def _welcome_from_first_machine(machine: Machine) -> Membership:
    """Return the answer of `a` to a join. With it, a node can ask `a` again if the lead has moved before it has the log."""
    first = "a" * 16
    access = Access(certificates=certificates_of([first]), lock=FIRST_LOCK if machine.id == first else None)
    return msgspec.structs.replace(WELCOME, peers={first: "a:8001"}, api_addresses={first: "a:8000"}, access=access)


class HomeNode(Node):
    """One run of a machine's node."""

    before_sleep: Callable[[], Any]
    after_wake: Callable[[], None]

    def __init__(self, machine: Machine) -> None:
        data, downloads = machine.folder / "data", machine.folder / "downloads"
        data.mkdir(parents=True, exist_ok=True)
        settings = Settings(
            data=str(data),
            dir=str(downloads),
            allow_local=True,
            node_timeout=NODE_TIMEOUT_S,
            machine=machine.kind,
            join=machine.join,
            join_secret=JOIN_SECRET,
        )
        super().__init__(settings, cast(Any, SimpleNamespace(status=lambda _: None)))
        self.machine, self.home = machine, machine.home
        self.process = SleepingProcess(machine.name, self._on_kill)
        self.sockets: Sockets | None = None
        self.api: web.Server | None = None
        """Started for the first command that a user runs."""
        self.is_leaving = False
        self.peers = self._peer_client = Peers(self)
        self.peers.unreachable = cast(Any, self)
        self.downloader = machine.new_downloader(self)
        self._node_id, self._admission, self._peer_addresses = machine.id, cast(Any, None), PeerAddresses()
        self._consensus_socket = cast(Any, SimpleNamespace(fileno=lambda: 0, getsockname=lambda: ("", 8001)))
        self._peer_tls = PeerTls(identity_of(machine.id))
        self.trust_all()
        self._data_folder = DataFolder(data)
        self._storage = LocalDownloadStorage(downloads, machine.id, data, machine.name)
        self._storage._folder.problem()  # which finds the marker
        engine = Engine(
            OriginNetwork(Resolver().addresses),
            self.downloader,
            FakeOriginProbe(),
            self.home.origin.lister,
            machine.small_files(),
        )
        adapters = Adapters(
            locality=FakeLocality(),
            clock=ClusterClock(_Clock(self.process)),
            storage=self._storage,
            stored_files=self._storage.files,
            data_folder=self._data_folder,
            peer_client=self.peers,
            peer_tls=PeerTls(identity_of(machine.id)),
            peer_addresses=self._peer_addresses,
            discovery=None,
            notification_sender=FakeNotificationSender(),
            cluster_key=lambda: bytes.fromhex(WELCOME.key),
            create_engine=lambda *_: engine,
            create_machine=lambda _: machine.gauge(),
        )
        me = Member(
            id=machine.id,
            certificate=identity_of(machine.id).certificate,
            name=machine.name,
            address=machine.name,
            port=8000,
            raft_address=f"{machine.name}:8001",
            slots=SLOTS,
            version="0.1.0",
            machine=machine.kind,
            command_version=COMMAND_VERSION,
            folder_marker=self._storage.files.folder,
        )
        # The first machine creates the log, and admits the others.
        admitted = None if machine.join else _welcome_from_first_machine(machine)
        saved = self._data_folder._load("membership.json", _SavedMembership)
        self.wiring = self._wiring = Wiring(settings, adapters, me, saved.membership if saved else admitted, {})
        set_up_extras(self.wiring)
        self.wiring.replica.knows_time.clear()
        self.wiring.member_links.is_private = lambda: machine.is_away
        self.main = self.process.spawn(self.run())
        if admitted and admitted.access.lock and not saved:
            self.process.spawn(self._admit_first_members())

    async def _admit_first_members(self) -> None:
        """Admit the machines that are members from the start, and never ask to join."""
        replica = self.wiring.replica
        for other in self.home.machines.values():
            while other.id not in replica.committed.members and self.process.is_alive:
                await asyncio.sleep(0.1)
                if other.node and self.wiring.local_node.has_registered:
                    with suppress(AriaClusterError):
                        await replica.change(Admit(other.node.wiring.me, knows_secret=True))

    def trust_all(self) -> None:
        """Let Raft trust all machines, whatever the member list says, because most of them never ask to join."""
        self._peer_tls.trust(certificates_of(other.id for other in self.home.machines.values()))

    def __contains__(self, address: str) -> bool:
        """Return whether reports to this address are lost."""
        return not (self.process.is_alive and self.machine.reaches(self.home.machines[address[0]]))

    async def run(self) -> None:
        await self.downloader.start()
        await self._watch_sleep()
        try:
            await self._run_in_clusters()
        except Exception as error:
            if self.process.is_alive:
                self.home.fail(f"a node has ended: {error!r}")

    def _log_started(self) -> None:
        """There is no terminal."""

    def _on_kill(self) -> None:
        self.machine.node = self.sockets = None
        self.machine.log_disk.kill()
        for other in self.home.machines.values():
            if other.node:
                other.node.peers.disconnect(self.wiring.me.api_address)
        self.home.loop.call_soon(self._storage.close)


class InlineRaftThread(RaftThread):
    """Runs on the node's own loop, and writes without delay."""

    async def start(self) -> None:
        self.node = current_node()
        self._writer = cast(Any, SimpleNamespace(submit=lambda run, write: run(write), shutdown=lambda: None))
        self.node.machine.log_disk.restart()
        self._task = asyncio.create_task(self._main())
        await asyncio.wrap_future(self._started)

    async def _main(self) -> None:
        with suppress(Killed):
            await super()._main()

    async def stop(self) -> None:
        self.do(self._end)
        await asyncio.wait([self._task])

    def _tick(self) -> None:
        if self.node.process.is_alive:
            super()._tick()

    def _fail(self, error: BaseException) -> None:
        self.node.home.fail(f"Raft has failed: {error!r}")

    def apply(self, entries: Any) -> None:
        for index, payload in entries:
            self.node.home.checks.on_entry(index, payload)
        super().apply(entries)

    def changed(self, status: Status) -> None:
        self.node.home.checks.on_status(self.node.machine, status)
        super().changed(status)


async def watch_sleep(before_sleep: Callable[[], Any], after_wake: Callable[[], None]) -> None:
    """Replaces logind."""
    current_node().before_sleep, current_node().after_wake = before_sleep, after_wake


def current_node() -> HomeNode:
    return cast(Any, PROCESS.get())._on_kill.__self__


class _Clock:
    def __init__(self, process: SleepingProcess) -> None:
        self._process = process

    def now(self) -> int:
        return int(time.time() * 1000)

    def monotonic(self) -> float:
        return cast(Any, asyncio.get_running_loop()).now - self._process.slept_s

    boot_time = now


def is_repeatable(task_id: str) -> bool:
    """Return whether the download shows that its link works again. Three of four do."""
    return task_id[0] not in "0123"


class Downloader(FakeDownloader):
    """Writes a piece a second, and continues after those that it finds. The last piece of a long download has to wait."""

    def __init__(self, node: HomeNode) -> None:
        super().__init__(slots=SLOTS)
        self._node = node
        self.on_add: Callable[[Job], Any] = self._begin

    def active(self) -> list[str]:
        return [gid for gid, download in self._downloads.items() if download.status == "active"]

    def _begin(self, job: Job) -> None:
        self._node.process.spawn(self._download_for_group(job) if job.group_id else self._download(job))

    async def _download_for_group(self, job: Job) -> None:
        content = self._node.home.origin.answer(job.urls[0])
        assert isinstance(content, bytes)
        await asyncio.sleep(GROUP_FILE_S)
        if self.jobs.get(job.gid) is job and self._node.process.is_alive:
            (job.folder / job.gid).write_bytes(content)
            self._set(job.gid, files=(StagedFile(job.gid, job.gid),))
            self.complete(job.gid, len(content))

    async def _download(self, job: Job) -> None:
        home, machine, total = self._node.home, self._node.machine, PIECES * PIECE_BYTES
        file, control = job.folder / job.gid, job.folder / f"{job.gid}.aria2"
        pieces = file.stat().st_size // PIECE_BYTES if control.exists() else 0
        home.checks.on_download(machine, job.gid, pieces)
        while pieces < PIECES:
            await asyncio.sleep(1)
            if self.jobs.get(job.gid) is not job or not self._node.process.is_alive:
                return
            if job.gid in self.active() and (pieces < PIECES - 1 or job.gid not in home.long_downloads):
                pieces += 1
                file.write_bytes(job.gid.encode() * (pieces * PIECE_BYTES // len(job.gid)))
                control.write_bytes(control_file(total, piece=PIECE_BYTES, have=tuple(range(pieces))))
                self.progress(job.gid, pieces * PIECE_BYTES, total, speed=PIECE_BYTES)
                self._set(job.gid, is_repeatable=is_repeatable(job.gid))
                task = self._node.wiring.replica.state.tasks.get(job.gid)
                # Bytes count once the table says where they are, and until they are published.
                home.checks.pieces[machine.id, job.gid] = pieces % PIECES if task and task.data_node else 0
        control.unlink()
        self._set(job.gid, files=(StagedFile(job.gid, job.gid),))
        self.complete(job.gid, total)
