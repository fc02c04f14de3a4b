"""Start and stop one node: open its folders, ports, aria2 and consensus, and run the services of `wiring/` on them."""

import asyncio
import contextlib
import os
import socket
from functools import partial
from typing import Any

import msgspec
import structlog

from ariacluster import __version__
from ariacluster.client import local_nodes
from ariacluster.client.local_nodes import RunningNode
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import ConfigError, FatalError, StartFailed
from ariacluster.domain.member import DRAINED_AT_START, MachineKind, Member, host_port
from ariacluster.host import firewall, heap, processes, runtime_files
from ariacluster.host.machine import has_battery, in_container
from ariacluster.messages import to_text
from ariacluster.node_settings import TEMPORARY_NODE, Settings
from ariacluster.protocol.allowed_networks import Admission, listens_on_loopback
from ariacluster.protocol.host_check import KnownHosts
from ariacluster.protocol.routes import WEB_LOGIN_LINK
from ariacluster_node.api.request_guard import RequestGuard
from ariacluster_node.api.server import client_limits, webapp_process, webapp_proxy
from ariacluster_node.api.server.certificate_names import host_for_links, names_in
from ariacluster_node.api.server.https import ServerCertificate
from ariacluster_node.aria2.bittorrent_gate import BitTorrentGate
from ariacluster_node.aria2.command_line import Aria2Flags
from ariacluster_node.aria2.downloader import Aria2Downloader
from ariacluster_node.cluster.clock import ClusterClock
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.cluster.mdns.address_choice import OwnAddresses
from ariacluster_node.cluster.mdns.discovery import ZeroconfDiscovery
from ariacluster_node.cluster.peer_client import HttpPeerClient
from ariacluster_node.events import terminal_messages
from ariacluster_node.events.notification_sender import AppriseSender
from ariacluster_node.extras.all import set_up_extras
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.origin_probe import HttpOriginProbe
from ariacluster_node.gateway.proxies import ProxySettings
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.gateway.small_files import HttpSmallFiles
from ariacluster_node.gateway.uplinks import Relays, UplinkBalancer
from ariacluster_node.logins.known_keys import KnownKeys
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.raft.consensus import PySyncObjConsensus
from ariacluster_node.raft.thread import RaftConfig
from ariacluster_node.sources.lister import SourceLister
from ariacluster_node.state.commands import COMMAND_VERSION
from ariacluster_node.storage.shared_ledger import SharedLedger
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.system import lifecycle, listening_sockets, logind, logs
from ariacluster_node.system.attached_networks import attached_networks
from ariacluster_node.system.clock import SystemClock
from ariacluster_node.system.concurrency import run_all
from ariacluster_node.system.disk_reserve import wait_for_room
from ariacluster_node.system.locality import Locality
from ariacluster_node.system.machine import LocalMachine, booted_at, detect_kind, host_name
from ariacluster_node.system.systemd import SystemdNotifier
from ariacluster_node.wiring.core import Adapters, Engine, Wiring

log = structlog.get_logger()

ANY_ADDRESS = ("0.0.0.0", "::")


class Node:
    """One running node, with its folders, ports, aria2 and Raft.

    Call `start`, then `run`, and always `stop`, even if `start` failed or was cancelled.
    """

    def __init__(self, settings: Settings, systemd: SystemdNotifier) -> None:
        self._settings = settings
        self._systemd = systemd
        self._cleanup = contextlib.AsyncExitStack()
        self._clock = ClusterClock(SystemClock())
        self._failure: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """A future that gets the reason if Raft fails, which ends the node."""
        self._cluster_key: bytes | None = None
        self._prints_events = False
        self._said_standalone = False

    async def start(self) -> None:
        """Start everything that does not need a cluster. Raises `StartFailed` if this node cannot work.

        The parts that can fail (folders, ports, aria2) start before those that other machines see (API, mDNS announcement), so
        a node that cannot work never shows up.
        """
        lifecycle.raise_file_limit()
        heap.share_one_heap()
        await self._open_data_folder()
        await self._open_download_folder()
        self._open_sockets()
        await self._open_https_port()
        await self._start_peer_client()
        await self._inspect_machine()
        self._create_services()
        await self._start_downloader()
        await self._wiring.reserve.check()
        await self._start_api()
        await self._start_discovery()
        self._systemd.ready()
        self._systemd.status(f"looking for the cluster {self._settings.cluster!r}")
        lifecycle.release_startup_memory()

    async def run(self) -> None:
        """Join or create a cluster and work in it until cancelled. Raise `FatalError` if the node cannot go on."""
        services = [lifecycle.exit_if_loop_hangs, lifecycle.release_free_memory, self._systemd.run, self._watch_sleep]
        services += [self._wiring.reserve.run, *self._wiring.node_services()]
        async with lifecycle.background_tasks(self._run_in_clusters(), *map(lifecycle.keep_running, services)):
            # The web app stops first, so that the node still carries out what a user has just asked for.
            await (self._run_web_app(self._ui_socket) if self._ui_socket else asyncio.Event().wait())

    async def stop(self) -> None:
        """Stop what `start` started, in reverse order: aria2 must be gone before the data folder is unlocked."""
        await self._cleanup.aclose()

    # -- start --------------------------------------------------------------------------------------------------

    async def _open_data_folder(self) -> None:
        settings = self._settings = await asyncio.to_thread(listening_sockets.choose_ports, self._settings)
        self._data_folder = DataFolder(settings.data_folder)
        await self._data_folder.lock()
        self._cleanup.push_async_callback(self._data_folder.unlock)
        self._peer_tls = PeerTls(await self._data_folder.identity())
        self._node_id = self._peer_tls.identity.node_id
        self._name = settings.name or host_name()
        logs.bind(on=self._name, on_id=self._node_id)
        log.info(
            "starting", version=__version__, data=str(settings.data_folder), downloads=str(settings.download_folder)
        )
        self._saved_membership = await self._data_folder.membership()
        if self._saved_membership is not None:
            await self._check_cluster_name(self._saved_membership.cluster_name)
        await self._data_folder.check_log(self._saved_membership)
        self._saved_permissions = await self._data_folder.permissions()

    async def _check_cluster_name(self, saved_name: str) -> None:
        """Raise `ConfigError` if the settings name another cluster by mistake. After a join, they may have the old name."""
        settings = self._settings
        if settings.cluster in await self._data_folder.former_cluster_names():
            self._settings = msgspec.structs.replace(settings, cluster=saved_name)
            return
        is_told_to_join = any(settings.join_codes.values()) or (settings.join and TEMPORARY_NODE in os.environ)
        if settings.cluster != saved_name and not is_told_to_join:
            raise ConfigError(
                f"The data folder {settings.data_folder} belongs to the cluster {saved_name!r}, not to "
                f"{settings.cluster!r}. Start with --cluster {saved_name}, or with another --data.",
                field="cluster",
            )

    async def _open_download_folder(self) -> None:
        settings = self._settings
        self._storage = LocalDownloadStorage(settings.download_folder, self._node_id, settings.data_folder, self._name)
        self._cleanup.callback(self._storage.close)
        # The ledger shares reservations with the other nodes on this machine. It is optional, and so added afterwards.
        self._storage.files.account.ledger = SharedLedger(runtime_files.runtime_folder() / "reserved")
        # A node whose disk is full or not mounted starts anyway. It reports the problem, and downloads once that is solved.
        problem = await self._storage.problem()
        if problem and cause_of(problem) is not Cause.DISK_FULL and not await self._storage.is_missing():
            advice = f"Choose another folder with --dir, or give user {processes.user_name()} access to this one."
            raise StartFailed(f"{to_text(problem)} {advice}", field="dir")

    def _open_sockets(self) -> None:
        self._api_sockets = [
            listening_sockets.listen(self._settings.bind, self._settings.port, "API"),
            *self._open_rpc_port(),
        ]
        self._bound_to = _bound_address(self._api_sockets[0])
        for listener in self._api_sockets:
            self._cleanup.callback(listener.close)
        self._open_consensus_socket()
        self._cleanup.callback(lambda: self._consensus_socket.close())
        self._ui_socket = listening_sockets.listen_for_web_app(self._settings) if self._settings.ui else None
        ui_port = self._cleanup.enter_context(self._ui_socket).getsockname()[1] if self._ui_socket else 0
        self._settings = msgspec.structs.replace(self._settings, ui_port=ui_port)

    def _open_rpc_port(self) -> list[socket.socket]:
        """Return a socket that listens on the default port of aria2 clients, in a list; empty if that port is off or in use."""
        settings = self._settings
        if settings.rpc_port in (0, settings.port, settings.consensus_port, settings.ui_port, settings.tls_port):
            return []
        try:
            return [listening_sockets.listen(settings.bind, settings.rpc_port, "aria2 RPC")]
        except StartFailed:
            log.info("port in use, aria2 clients can use the API port", port=settings.rpc_port, api_port=settings.port)
            return []

    async def _open_https_port(self) -> None:
        settings = self._settings
        self._https_listeners: list[client_limits.Listener] = []
        self._certificate: ServerCertificate | None = None
        self._certificate_names: list[str] = []
        if settings.tls_files is None:
            return
        certificate = self._certificate = ServerCertificate(
            *settings.tls_files, lambda reason: log.warning("certificate not loaded", reason=reason)
        )
        self._certificate_names = names_in(await asyncio.to_thread(certificate.load))
        listener = self._cleanup.enter_context(listening_sockets.listen_for_https(settings))
        self._https_listeners.append(client_limits.Listener(listener, certificate=certificate))
        self._settings = msgspec.structs.replace(settings, tls_port=listener.getsockname()[1])

    def _open_consensus_socket(self) -> None:
        """Listen on the Raft port.

        Anyone may connect, because Raft reads nothing until the peer shows a member's certificate.
        """
        self._consensus_socket = listening_sockets.listen(
            self._settings.bind, self._settings.consensus_port, "other nodes"
        )

    async def _start_peer_client(self) -> None:
        settings = self._settings
        for port in (settings.port, settings.consensus_port):
            self._cleanup.enter_context(local_nodes.marked(settings.cluster, port))
        self._peer_addresses = PeerAddresses(
            lambda: self._wiring.local_node.member.address,
            settings.join_codes,
            partial(_neighbors, settings.cluster),
            partial(local_nodes.is_marked, settings.cluster),
        )
        self._peer_client = HttpPeerClient(
            self._peer_tls, self._peer_addresses, lambda: self._wiring.local_node.cluster_fingerprint
        )
        await self._peer_client.start()
        self._cleanup.push_async_callback(self._peer_client.stop)

    async def _inspect_machine(self) -> None:
        # A laptop closes its ports in a foreign network, which it recognizes by the router. A container must not do that: it
        # sees its host's battery, and so looks like a laptop, but gets a new virtual router with every restart.
        self._may_be_private = not (listens_on_loopback(self._api_sockets[0]) or await asyncio.to_thread(in_container))
        self._has_battery = await asyncio.to_thread(has_battery)
        self._booted_at = await asyncio.to_thread(booted_at)
        self._own_addresses: OwnAddresses | None = None
        if self._settings.bind in ANY_ADDRESS:
            self._own_addresses = self._cleanup.enter_context(contextlib.closing(OwnAddresses(self._settings.bind)))
        self._addresses, self._kind = await self._observe_machine()

    async def _observe_machine(self) -> tuple[tuple[str, ...], MachineKind]:
        addresses = await self._own_addresses.read() if self._own_addresses else (self._bound_to,)
        chosen = self._settings.machine
        return addresses, detect_kind(has_battery=self._has_battery) if chosen == "auto" else chosen

    def _create_member(self) -> Member:
        """Return this node as the cluster's state describes it."""
        settings = self._settings
        address = self._addresses[0]
        return Member(
            id=self._node_id,
            certificate=self._peer_tls.identity.certificate,
            name=self._name,
            address=address,
            addresses=self._addresses,
            port=settings.port,
            raft_address=host_port(address, settings.consensus_port),
            slots=settings.slots,
            node_timeout=settings.node_timeout,
            forget_after=settings.forget_after,
            own_tags=settings.tags,
            version=__version__,
            drain_until=DRAINED_AT_START if settings.drained else None,
            has_password=bool(settings.password),
            has_proxy=bool(self._proxies),
            machine=self._kind,
            booted_at=self._booted_at,
            command_version=COMMAND_VERSION,
            ui_port=settings.ui_port,
            https_url=self._https_url(address) if settings.tls_files else "",
            folder_marker=self._storage.files.folder,
            # A path may have bytes that are not UTF-8, which the log can't store.
            download_folder=os.fsencode(settings.download_folder).decode(errors="replace"),
            hf_cache=os.fsencode(settings.hf_cache_folder or "").decode(errors="replace"),
            firewall=firewall.KIND,
        )

    def _https_url(self, address: str) -> str:
        local = [address, "localhost"] if listens_on_loopback(self._api_sockets[0]) else []
        host = host_for_links(self._certificate_names, [*self._settings.allow_host, *local])
        return f"https://{host_port(host or address, self._settings.tls_port)}"

    def _create_services(self) -> None:
        settings = self._settings
        self._proxies = ProxySettings(settings.proxy, os.environ)
        discovery = ZeroconfDiscovery(settings.bind, lambda: self._wiring.home_networks.is_private())
        adapters = Adapters(
            clock=self._clock,
            storage=self._storage,
            stored_files=self._storage.files,
            data_folder=self._data_folder,
            peer_client=self._peer_client,
            links=self._peer_client.links,
            call_backs=self._peer_client.call_backs,
            peer_addresses=self._peer_addresses,
            peer_tls=self._peer_tls,
            locality=Locality(settings),
            discovery=discovery if settings.mdns else None,
            notification_sender=AppriseSender(allow_local=settings.allow_local),
            cluster_key=lambda: self._cluster_key,
            create_engine=self._create_engine,
            create_machine=LocalMachine,
            observe_machine=self._observe_machine,
            # The check for links to this machine gets its own DNS resolver, so that it can't delay the lookups of downloads.
            lookup=None if self._proxies else Resolver().addresses,
            attached_networks=attached_networks if self._may_be_private else None,
            is_temporary=TEMPORARY_NODE in os.environ,
        )
        self._wiring = Wiring(
            settings, adapters, self._create_member(), self._saved_membership, self._saved_permissions
        )
        set_up_extras(self._wiring)
        self._wiring.home_networks.on_private.append(discovery.mute)
        self._wiring.replica.knows_time.clear()
        if self._saved_membership is not None:
            # A node that is already a member accepts downloads as soon as its API is up. Setting the fallback now, before
            # its service runs, makes those requests wait until the node has a leader or is standalone.
            self._wiring.replica.fallback = self._wiring.standalone
            self._cluster_key = bytes.fromhex(self._saved_membership.key)
        logs.name_nodes(lambda node: self._wiring.replica.state.name_of(node))
        if terminal_messages.is_used(settings):
            self._wiring.replica.watch(self._print_standalone)

    def _create_engine(self, known_keys: KnownKeys, logins: RememberedLogins, relays: Relays) -> Engine:
        settings, clock = self._settings, self._clock
        network = OriginNetwork(
            Resolver().addresses,
            allow_local=settings.allow_local,
            proxies=self._proxies,
            ca_file=settings.ca_file,
            check_certificate=settings.check_certificate,
            known_keys=known_keys,
            logins=logins,
        )
        self._cleanup.push_async_callback(network.close)
        balancer = UplinkBalancer(relays)
        self._downloader = Aria2Downloader(
            settings.data_folder,
            network,
            flags=Aria2Flags(
                slots=settings.slots,
                dht=settings.dht,
                dht_entry=settings.dht_entry,
                lpd=settings.dht,
                listen_port=settings.torrent_port or None,
            ),
            aria2c=settings.aria2c_path,
            clock=clock,
            balancer=balancer,
            gate=BitTorrentGate(lambda use: self._wiring.torrent_permission.is_granted(use), has_dht=settings.dht),
        )
        small_files = HttpSmallFiles(network, clock, balancer).open
        return Engine(
            network, self._downloader, HttpOriginProbe(network, clock), SourceLister(network, clock), small_files
        )

    async def _start_downloader(self) -> None:
        await self._downloader.start()
        self._cleanup.push_async_callback(self._downloader.stop)
        # This comes after the start, which ends an aria2c that a killed node has left on the port.
        listening_sockets.check_torrent_port(self._settings)

    async def _start_api(self) -> None:
        try:
            await self._data_folder.save_owner_token(self._wiring.owner_token)
        except OSError as error:
            # A node with a full disk must still start. The CLI then reads the token from the runtime folder.
            log.warning("owner token not saved", reason=error.strerror)
        app = self._wiring.create_app(self._create_guard())
        await self._wiring.home_networks.is_private()  # The node must know if the network is foreign before it answers.
        api_socket, *rpc_sockets = self._api_sockets
        api = client_limits.Listener(api_socket, peer_tls=self._peer_tls, call_backs=self._peer_client.call_backs)
        server = await self._cleanup.enter_async_context(
            client_limits.running_server(app, api, *rpc_sockets, *self._https_listeners)
        )
        self._wiring.home_networks.on_private.append(server.close_remote)
        node, token = self._running_node(), self._wiring.owner_token
        self._cleanup.enter_context(local_nodes.registered(node, token))
        self._cleanup.enter_context(local_nodes.registered_in(self._data_folder.path, node, token))

    def _create_guard(self) -> RequestGuard:
        settings = self._settings
        api_socket, *rpc_sockets = self._api_sockets
        loopback = listens_on_loopback(api_socket)
        self._admission = Admission(settings.allow_network, loopback=loopback)
        # A node on loopback accepts only host names that its owner has listed, because anybody on the LAN could point the
        # node's own name to loopback (DNS rebinding).
        self._host_names = (
            settings.allow_host if loopback else [self._name, *self._certificate_names, *settings.allow_host]
        )
        return RequestGuard(
            KnownHosts(self._host_names, loopback=loopback),
            self._admission,
            rpc_port=settings.rpc_port if rpc_sockets else 0,
            has_rpc_secret=bool(settings.rpc_secret),
            allowed_origins=settings.allow_origin,
        )

    def _running_node(self) -> RunningNode:
        settings = self._settings
        host = listening_sockets.local_host(self._bound_to)
        return RunningNode(
            pid=os.getpid(),
            name=self._name,
            url=f"http://{host}:{settings.port}",
            settings=msgspec.to_builtins(settings.for_other_programs()) | {"bind": self._bound_to},
        )

    async def _start_discovery(self) -> None:
        if (discovery := self._wiring.adapters.discovery) is not None:
            await discovery.start(self._wiring.local_node.announcement())
            self._cleanup.push_async_callback(discovery.stop)

    # -- run ----------------------------------------------------------------------------------------------------

    async def _run_web_app(self, listener: socket.socket) -> None:
        settings = self._settings
        command = webapp_process.command(
            url=self._running_node().url,
            storage=str(settings.ui_folder),
            names=self._host_names,
            loopback=listens_on_loopback(listener),
        )
        process = webapp_process.WebAppProcess(command, token=self._wiring.owner_token)
        home_networks = self._wiring.home_networks
        app = webapp_proxy.make_app(process, self._admission, home_networks.is_private, self._wiring.local_credential)
        port = client_limits.Listener(listener, certificate=self._certificate)
        async with client_limits.running_server(app, port, share=webapp_proxy.CONNECTION_SHARE) as server:
            home_networks.on_private.append(server.close_remote)
            await lifecycle.keep_running(process.run)

    async def _watch_sleep(self) -> None:
        """Give up this node's Raft vote and stop its torrents whenever its machine is about to sleep, until cancelled."""
        wiring = self._wiring

        async def before_sleep() -> None:
            log.info("machine goes to sleep")
            wiring.local_node.set_suspending(True)
            await run_all(wiring.voter_changes.release_vote(suspends=True), wiring.worker.suspend_torrents())

        def after_sleep() -> None:
            wiring.local_node.set_suspending(False)
            wiring.worker.resume_torrents()

        await logind.watch_sleep(before_sleep, after_sleep)

    async def _run_in_clusters(self) -> None:
        """Join or create a cluster and work in it. Whenever it merges into another cluster, continue in that one."""
        # The link comes first, because a node may wait for its cluster until somebody has read its code.
        if not terminal_messages.is_used(self._settings) and (link := self._first_link()):
            logs.log_secret("open this link to allow your browser; it works once", link=link)
        membership = await lifecycle.keep_running(self._wiring.bootstrap.run)
        await self._data_folder.tidy(membership.cluster_id)
        self._wiring.replica.import_done = await self._data_folder.pending_import(membership.cluster_id) is None
        # The links outlast the cluster's services, because a stopping node needs them for its last report.
        async with lifecycle.background_tasks(lifecycle.keep_running(self._wiring.member_links.run)):
            while True:
                next_membership = await self._run_in_cluster()
                await wait_for_room(partial(self._wiring.cluster_merge.switch_to, next_membership))

    async def _run_in_cluster(self) -> Membership:
        """Run Raft and the cluster's services, until this node must move to another cluster. Return the membership for that."""
        consensus = self._create_consensus()
        await wait_for_room(consensus.start)
        self._wiring.replica.attach(consensus)
        try:
            services = [*self._wiring.cluster_services(), self._register]
            async with lifecycle.background_tasks(*map(lifecycle.keep_running, services)):
                return await self._wait_for_merge()
        except asyncio.CancelledError:
            await self._wiring.voter_changes.release_vote()
            await self._wiring.status_reporter.report_stop()
            raise
        finally:
            self._wiring.replica.detach()
            await consensus.stop()

    def _create_consensus(self) -> PySyncObjConsensus:
        if self._consensus_socket.fileno() < 0:
            # The Raft instance of the previous cluster has closed the listening socket.
            self._open_consensus_socket()
        membership = self._wiring.local_node.membership
        assert membership is not None
        self._cluster_key = bytes.fromhex(membership.key)
        config = RaftConfig(
            me=self._node_id,
            listen=self._consensus_socket,
            cluster_id=membership.fingerprint,
            tls=self._peer_tls,
            addresses={node: address for node, address in membership.peers.items() if node != self._node_id},
            bootstrap=self._wiring.local_node.creates_log,
            folder=self._data_folder.log_folder(membership.cluster_id),
            admission=self._admission,
            peers=self._peer_addresses,
            data_folder=self._data_folder.path,
        )
        return PySyncObjConsensus(self._wiring.replica, config, on_failure=self._fail)

    def _fail(self, reason: str) -> None:
        if not self._failure.done():
            self._failure.set_result(reason)

    async def _wait_for_merge(self) -> Membership:
        merge = asyncio.create_task(lifecycle.keep_running(self._wiring.cluster_merge.wait_for_merge))
        events: set[asyncio.Future[Any]] = {merge, self._failure}
        try:
            await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
        finally:
            merge.cancel()
        if self._failure.done():
            raise FatalError(self._failure.result())
        return merge.result()

    async def _register(self) -> None:
        """Register this node in its cluster, import the tasks of its previous cluster, and announce that it is up."""
        await self._wiring.local_node.register(self._wiring.folder_reconciler.mount.folder_to_register)
        await self._wiring.cluster_merge.import_state()
        await self._wiring.discovered.announce()
        self._systemd.status(f"up in cluster {self._settings.cluster!r}")
        self._log_started()

    def _log_started(self) -> None:
        settings, me = self._settings, self._wiring.local_node.member
        if not terminal_messages.is_used(settings):
            downloads = str(settings.download_folder)
            log.info("node started", cluster=settings.cluster, api=me.api_url, downloads=downloads)
            return
        if self._prints_events:
            return
        terminal_messages.write(
            terminal_messages.start_message(
                me,
                settings.cluster,
                settings.download_folder,
                link=self._first_link(),
                on_loopback=listens_on_loopback(self._api_sockets[0]),
            )
        )
        self._prints_events = True
        self._wiring.history.watch(lambda entries: terminal_messages.print_events(entries, me.id))

    def _first_link(self) -> str:
        """Return a one-time link to the web app for a machine without a screen; empty if there is another way in."""
        me = self._wiring.local_node.member
        code = self._wiring.authenticator.create_first_link_code() if me.ui_url else None
        return f"{me.ui_url}{WEB_LOGIN_LINK}#{code.text}" if code else ""

    def _print_standalone(self, _: object) -> None:
        """Print a line when the node enters or leaves standalone mode, and the start message if that is still missing."""
        if (standalone := self._wiring.replica.standalone) != self._said_standalone:
            self._said_standalone = standalone
            self._log_started()
            problems = self._wiring.cluster_status.status().problems
            terminal_messages.print_now(problems[0] if standalone else "This node is back in the cluster.")


def _bound_address(listener: socket.socket) -> str:
    """Return the IP address that the socket is bound to, with its IPv6 scope. `--bind` itself may be a host name."""
    return socket.getnameinfo(listener.getsockname(), socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)[0]


def _neighbors(cluster: str) -> set[str]:
    """Return the API and Raft addresses of the cluster's nodes that run on this machine. This reads files, and so blocks."""
    found = set()
    for node in local_nodes.running():
        with contextlib.suppress(msgspec.ValidationError):
            if (settings := msgspec.convert(node.settings, Settings)).cluster == cluster:
                found |= {host_port(settings.bind, port) for port in (settings.port, settings.consensus_port)}
    return found
