"""Links and call backs between members, over real sockets on loopback. `tests/lab/networks` has real firewalls and VPNs."""

import asyncio
import contextlib
import hashlib
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.member import Member
from ariacluster_node.cluster import member_links
from ariacluster_node.cluster.peer_client import HttpPeerClient
from ariacluster_node.links import missing_paths, websocket
from ariacluster_node.links.messages import TICKET_BYTES, TICKET_PREFIX, CallBack
from ariacluster_node.links.table import Link
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.network_paths import Route
from ariacluster_node.state.commands import Register, Unregister
from ariacluster_node.system import tcp
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import FakeSite, SiteNode
from tests.support.peer_http import Server, client_context, served
from tests.support.servers.scripted import listening
from tests.support.waiting import until

QUICK_S = 5.0
"""Shorter than the time after which a node closes an idle connection or dials again anyway."""

CLOSED_PORT = 9
DATA = b"document"
DIGEST = hashlib.sha256(DATA).hexdigest()


class Peer:
    """A node with its real server and client. One that is not open registers a closed port, as if it had a firewall."""

    def __init__(self, node: SiteNode, server: Server) -> None:
        self.node, self.server, self.id, self.links = node, server, node.me.id, node.adapters.links
        self.client = node.member_links.peer_client = HttpPeerClient(node.adapters.peer_tls)
        self.client.links, self.client.call_backs = self.links, node.adapters.call_backs

    @property
    def member(self) -> Member:
        return self.node.local_node.member

    def set_open(self, is_open: bool) -> None:
        port = self.server.port if is_open else CLOSED_PORT
        addresses = ("127.0.0.2", "127.0.0.1")  # Nobody listens at the main one.
        self.node.local_node.member = replace(self.member, address=addresses[0], addresses=addresses, port=port)

    async def link_to(self, other: Peer, *, dialed: bool = False) -> Link:
        find = self.links.dialed if dialed else self.links.best
        await until(lambda: find(other.id) is not None)
        link = find(other.id)
        assert link
        return link

    async def reaches(self, other: Peer) -> None:
        await self.client.send_document(other.member, DIGEST, DATA)
        assert await other.node.document_folder.get(DIGEST) == DATA


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("POLL_INTERVAL_S", "DEBOUNCE_S", "STAGGER_S", "FIRST_RETRY_S"):
        monkeypatch.setattr(member_links, name, 0.02)
    monkeypatch.setattr(missing_paths, "MISSING_AFTER_S", 0.0)


@contextlib.asynccontextmanager
async def cluster(names: str, *, open_nodes: str, voters: int = 5) -> AsyncIterator[list[Peer]]:
    site, peers = FakeSite(), []
    async with contextlib.AsyncExitStack() as stack:
        for node in await site.up(names):
            server = served(node.create_app(), node.adapters.peer_tls, call_backs=node.adapters.call_backs)
            peers.append(peer := Peer(node, await stack.enter_async_context(server)))
            peer.set_open(node.me.name in open_nodes)
            await site.commit(Register(peer.member))
        del site.consensus.voters[voters:]
        for peer in peers:
            await peer.client.start()
            stack.push_async_callback(peer.client.stop)
        async with background_tasks(*(peer.node.member_links.run() for peer in peers)):
            yield peers


def forwarding_to(peer: Peer, once: asyncio.Event | None = None) -> contextlib.AbstractAsyncContextManager[str]:
    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(65536):
                writer.write(data)

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if once:
            await once.wait()
        from_peer, to_peer = await asyncio.open_connection("127.0.0.1", peer.server.port)
        await asyncio.gather(pass_on(reader, to_peer), pass_on(from_peer, writer))

    return listening(forward)


def announce(to: Peer, member: Peer, port: int) -> None:
    to.node.discovered.add(replace(member.node.local_node.announcement(), address="127.0.0.1", port=port))


def record_dials(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that gets each address once the node has finished dialing it."""
    dialed, dial = list[str](), peer.node.member_links._dial

    async def recording(dialer: Any, address: str, *, is_hint: bool) -> Link | None:
        link = await dial(dialer, address, is_hint=is_hint)
        dialed.append(address)
        return link

    monkeypatch.setattr(peer.node.member_links, "_dial", recording)
    return dialed


# -- routes -----------------------------------------------------------------------------------------------------


async def test_one_open_side_at_any_address_is_enough(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_links, "MAX_CALL_BACKS", 2)
    async with cluster("ab", open_nodes="a") as (a, b):
        await a.link_to(b)
        await asyncio.gather(b.reaches(a), *(a.reaches(b) for _ in range(2 * member_links.MAX_CALL_BACKS)))
        assert a.node.member_links.routes() == {b.id: Route("127.0.0.1", is_call_back=True)}
        assert b.node.member_links.routes() == {a.id: Route("127.0.0.1")}


async def test_member_without_open_port_answers_a_request_for_the_member_list() -> None:
    async with cluster("ab", open_nodes="a") as (a, b):
        await a.link_to(b)
        [found] = a.node.discovered.nodes()
        a.node.bootstrap._peer_client = a.client
        response = await a.node.bootstrap.request_join(found.api_address, pinned=True)
        assert response.membership.access == b.node.local_node.access


async def test_request_takes_the_other_link_if_a_new_firewall_blocks_the_best() -> None:
    async with cluster("ab", open_nodes="ab") as (a, b):
        await until(lambda: len(a.links._links.get(b.id, ())) == 2)
        link = await a.link_to(b)
        link.socket.remote = ("127.0.0.1", CLOSED_PORT)
        await a.reaches(b)
        assert link.closed.is_set()


async def test_connections_leave_a_tunnel_when_the_lan_is_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(websocket, "is_tunnel_address", lambda _: True)
    async with cluster("ab", open_nodes="a") as (a, b):
        await a.link_to(b)
        await b.reaches(a)
        [in_tunnel] = (await b.link_to(a)).connections
        monkeypatch.setattr(websocket, "is_tunnel_address", lambda _: False)
        b.set_open(True)
        await until(in_tunnel.is_closing, timeout=QUICK_S)
        assert (await b.link_to(a)).route == Route("127.0.0.1", is_tunnel=False, is_call_back=True)


async def test_laptop_is_away_while_it_is_private_behind_a_tunnel(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(websocket, "is_tunnel_address", lambda _: True)
    async with cluster("ab", open_nodes="a") as (a, b):
        b.node.home_networks.private = True
        await until(lambda: b.member.away)
        assert not a.member.away
        b.node.home_networks.private = False
        await until(lambda: not b.member.away)


async def test_removal_ends_links_and_call_backs() -> None:
    async with cluster("ab", open_nodes="a") as (a, b):
        await a.link_to(b)
        await a.reaches(b)
        await a.node.replica.change(Unregister(b.id))
        await until(
            lambda: not (a.links.all_best() or b.links.all_best() or b.server.limiter.connections), timeout=QUICK_S
        )


async def test_all_nodes_name_a_missing_path_until_one_side_opens() -> None:
    async with cluster("abc", open_nodes="c") as peers:
        a, b, _ = peers

        def named() -> list[list[tuple[str, str]]]:
            return [[path.nodes for path in peer.node.node_status.missing_paths] for peer in peers]

        await until(lambda: named() == [[(a.id, b.id)]] * 3)
        b.set_open(True)
        await b.node.replica.change(Register(b.member))
        await until(lambda: named() == [[]] * 3, timeout=QUICK_S)


async def test_slow_member_is_waited_for_and_lacks_no_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_links, "HINT_TIMEOUT_S", 0.0)
    answers = asyncio.Event()
    async with cluster("abc", open_nodes="c") as (a, b, c), forwarding_to(b, answers) as address:
        await until(lambda: c.node.node_status.missing_paths)
        dialed = record_dials(a, monkeypatch)
        await a.node.local_node.update_membership(api_addresses={b.id: address})
        await until(lambda: not c.node.node_status.missing_paths, timeout=QUICK_S)
        assert b.id not in a.node.member_links.routes()
        answers.set()
        await a.link_to(b, dialed=True)
        assert dialed.count(address) == 1


async def test_learners_of_a_growing_cluster_link_to_each_other_last(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_links, "SMALL_CLUSTER", 2)
    monkeypatch.setattr(member_links, "SETTLE_PER_MEMBER_S", 3600.0)
    async with cluster("abc", open_nodes="abc", voters=1) as (a, b, c):
        await b.link_to(a, dialed=True)
        await c.link_to(a, dialed=True)
        await b.reaches(a)  # This takes longer than the handshake of a link.
        assert b.links.best(c.id) is None
        # No firewall is blamed for the link that waits.
        await until(lambda: not a.node.node_status.missing_paths and c.id not in b.node.member_links.routes())
        b.node.member_links._settles_at = 0.0
        await b.link_to(c, dialed=True)


# -- addresses --------------------------------------------------------------------------------------------------


async def test_moved_member_is_found_among_false_addresses_and_saved(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster("ab", open_nodes="") as (a, b):
        given_to_raft = set()
        monkeypatch.setattr(a.node.consensus, "is_connected", lambda _: False)
        monkeypatch.setattr(a.node.consensus, "set_address", lambda _, address: given_to_raft.add(address))
        b.set_open(True)
        await a.node.local_node.update_membership(api_addresses={b.id: f"127.0.0.2:{b.server.port}"})
        for number in range(1, 255):
            a.node.discovered.note_host(b.id, f"127.0.0.{number}")
        async with background_tasks(a.node.local_node.run()):
            await until(lambda: a.node.data_folder.memberships[-1].api_addresses[b.id] == b.server.address)
            await until(lambda: bool(given_to_raft))
        assert given_to_raft == {"127.0.0.1:8001"}


async def test_stranger_that_accepts_first_does_not_hold_up_the_race(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_links, "HANDSHAKE_TIMEOUT_S", 3600.0)
    async with listening(lambda *_: asyncio.sleep(3600)) as address, cluster("ab", open_nodes="") as (a, b):
        await a.node.local_node.update_membership(addresses={b.id: (address, b.server.address)})
        assert (await a.link_to(b)).socket.remote == ("127.0.0.1", b.server.port)


async def test_forwarding_address_counts_only_if_a_member_has_named_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster("ab", open_nodes="") as (a, b), forwarding_to(b) as address:
        dialed = record_dials(a, monkeypatch)
        announce(a, b, int(address.rpartition(":")[2]))
        await until(lambda: address in dialed)
        assert not a.links.all_best() and not b.links.all_best()
        await a.node.local_node.update_membership(api_addresses={b.id: address})
        assert (await a.link_to(b)).is_forwarded
        assert (await b.link_to(a)).is_forwarded
        await b.reaches(a)


async def test_registered_address_must_pass_the_address_check(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster("ab", open_nodes="b") as (a, b):
        a.client._peer_addresses = PeerAddresses(lambda: "198.51.100.1")
        dialed = record_dials(a, monkeypatch)
        await until(lambda: b.server.address in dialed)
        assert not a.links.all_best()


# -- call backs -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("catcher", "is_served"),
    [(None, False), ("", False), ("c" * 8, False), ("a" * 8, True)],
    ids=["plain", "no certificate", "another member", "the member"],
)
async def test_call_back_serves_only_the_member_that_has_asked(catcher: str | None, is_served: bool) -> None:
    loop = asyncio.get_running_loop()
    async with cluster("abc", open_nodes="a") as (a, b, _):
        with socket.create_server(("127.0.0.1", 0)) as trap:
            trap.setblocking(False)
            (await b.link_to(a)).socket.remote = trap.getsockname()
            await (await a.link_to(b)).socket.send(CallBack(bytes(TICKET_BYTES)))
            caught, _ = await loop.sock_accept(trap)
        await loop.sock_recv(caught, 1 + TICKET_BYTES)
        tls: Any = {} if catcher is None else {"ssl": client_context(catcher), "server_hostname": ""}
        reader, writer = await asyncio.open_connection(sock=caught, **tls)
        writer.write(b"GET /tasks HTTP/1.1\r\nHost: localhost\r\n\r\n")
        answer = b""
        with contextlib.suppress(ConnectionError):
            answer = await reader.read(8)
        writer.transport.abort()
        assert answer == (b"HTTP/1.1" if is_served else b"")


async def test_call_back_goes_only_to_an_address_that_the_node_has_dialed() -> None:
    async with cluster("ab", open_nodes="a") as (a, b):
        incoming = await a.link_to(b)
        with socket.create_server(("127.0.0.1", 0)) as service:
            service.setblocking(False)
            incoming.socket.remote = service.getsockname()
            await (await b.link_to(a)).socket.send(CallBack(bytes(TICKET_BYTES)))
            await until(incoming.closed.is_set, timeout=QUICK_S)
            with pytest.raises(BlockingIOError):
                service.accept()


async def test_ticket_may_arrive_in_pieces_works_once_and_grants_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    async with cluster("abc", open_nodes="a") as (a, b, thief):
        tickets: asyncio.Queue[bytes] = asyncio.Queue()
        monkeypatch.setattr(b.client.call_backs, "answer", lambda _, ticket: tickets.put(TICKET_PREFIX + ticket))
        await a.link_to(b)
        request = asyncio.create_task(a.reaches(b))
        ticket, call = await tickets.get(), await tcp.dial("127.0.0.1", a.server.port)
        await loop.sock_sendall(call, ticket[:5])
        await until(lambda: any(known._ticket for known in a.server.limiter._silent.values()))
        await loop.sock_sendall(call, ticket[5:])
        await until(lambda: not a.client.call_backs._waiting, timeout=QUICK_S)

        with await tcp.dial("127.0.0.1", a.server.port) as repeated:
            await loop.sock_sendall(repeated, ticket)
            assert await loop.sock_recv(repeated, 1) == b""

        assert thief.client.call_backs.serve
        await thief.client.call_backs.serve(call, a.id)
        with pytest.raises(Unavailable, match="expected certificate"):
            await request
        assert not await thief.node.document_folder.list_digests()
