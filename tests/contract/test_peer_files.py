"""Contract of `PeerClient` for the files of other nodes: the fake, and HTTP."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack

import pytest
from aiohttp import web
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, InvalidInput, NotFound, NotReady, Unavailable
from ariacluster.protocol import routes
from ariacluster_node.cluster import peer_client as client_module
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files import peer_transfers
from ariacluster_node.files.peer_transfers import PeerSource, TransferServer
from ariacluster_node.state.commands import Assign, Move, Start, Submit
from ariacluster_node.storage.interface import Inventory, digest_of
from ariacluster_node.storage.transfer import FAST_PIECE_BYTES, PIECE_BYTES, Transfer
from ariacluster_node.worker.handoff import HandoffSource
from tests.support.control_file import control_file
from tests.support.fakes.download_storage import MemoryIncoming
from tests.support.fakes.site import SPEC, FakeSite
from tests.support.peer_http import member_at, peer_client, served, session_as, trusting
from tests.support.waiting import guard

A, B = "a" * 16, "b" * 16
DATA = bytes(n % 251 for n in range(300_000))
CONTROL = control_file(len(DATA) * 2, piece=1 << 14, have=tuple(range(18)))


FILES = {"film.mkv": DATA, "film.mkv.aria2": CONTROL}
PARTIAL = FilesRef(A, FilesKind.PARTIAL, "2")


class Peer:
    """Node `a` has a part of a task that was moved to `b` as attempt 2. `client` is that of `b`.

    `busy`: tasks that the aria2c of `a` still writes.
    """

    def __init__(self, site: FakeSite) -> None:
        self.site = site
        self.node = site.nodes["a"]
        self.busy: set[str] = set()
        self.client: PeerClient = site.peers
        self.address = self.node.api_address
        self.stop: Callable[[], Awaitable[None]] = self._cut_off

    async def _cut_off(self) -> None:
        self.site.peers.unreachable.add(self.address)

    async def inventory(self, ref: FilesRef = PARTIAL) -> Inventory:
        return await self.client.fetch_inventory(member_at(self.node.me.id, self.address), ref)

    async def read(self, number: int, offset: int, length: int, ref: FilesRef = PARTIAL) -> bytes:
        return await self.client.read_data(member_at(self.node.me.id, self.address), ref, number, offset, length)

    async def all_raise(self, error: type[Exception], ref: FilesRef = PARTIAL) -> None:
        for request in (
            self.inventory(ref),
            self.read(1, 0, 1, ref),
            self.client.fetch_digests(member_at(self.node.me.id, self.address), ref, 1, 0),
        ):
            with pytest.raises(error) as raised:
                await request
            assert raised.type is error, "a subclass would have another meaning"

    async def stored(self) -> FilesRef:
        """Let the node publish two files, of which the user edits the first."""
        receipt = await self.node.publish(B, {"edited": b"first", "film": b"0123456789"})
        (self.node.download_folder / "edited").write_bytes(b"first!")
        return FilesRef(B, FilesKind.STORED, receipt.result.manifest)


@pytest.fixture(params=["fake", "http"])
async def peer(request: pytest.FixtureRequest) -> AsyncIterator[Peer]:
    site = FakeSite()
    source, target = await site.up("ab")
    await site.commit(
        Submit(A, SPEC), Assign(A, 1, source.me.id, ""), Start(A, 1), Move(A, 2, target.me.id, "", transfer=True)
    )
    peer = Peer(site)
    data = await source.disk.open(A, discard_existing=True)
    for name, content in FILES.items():
        (data / name).write_bytes(content)
    sources = dict.fromkeys((FilesKind.STORED, FilesKind.PROVEN), source.folder_reconciler.source)
    sources[FilesKind.PARTIAL] = HandoffSource(source.replica, source.disk, peer.busy.__contains__).source
    source.transfer_server = TransferServer(source.replica, source.bandwidth, sources, source.folder_reconciler.pass_on)
    if request.param == "fake":
        yield peer
        return
    async with AsyncExitStack() as stack, peer_client(target.adapters.peer_tls) as peer.client:
        server = await stack.enter_async_context(served(source.create_app(), source.adapters.peer_tls))
        peer.address, peer.stop = server.address, stack.aclose
        yield peer


@pytest.mark.parametrize("peer", ["http"], indirect=True)
async def test_large_piece_may_take_longer_than_a_small_one(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    async def slowly(*_: object) -> bytes:
        await asyncio.sleep(0.2)
        return DATA

    monkeypatch.setattr(peer.node.transfer_server, "read", slowly)
    monkeypatch.setattr(client_module, "BLOCK_S", 0.1)
    with pytest.raises(Unavailable):
        await peer.read(1, 0, PIECE_BYTES)
    assert await peer.read(1, 0, 1000 * PIECE_BYTES) == DATA


@pytest.mark.parametrize("peer", ["fake"], indirect=True)
async def test_chain_waits_longer_for_a_large_piece(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    async def read(ref: FilesRef, *_: object) -> bytes:
        await asyncio.sleep(0.05 if ref.kind is FilesKind.ARRIVING else 0)
        return ref.kind.encode()

    monkeypatch.setattr(peer.node.transfer_server, "read", read)
    monkeypatch.setattr(peer_transfers, "UPSTREAM_S", 0.01)
    monkeypatch.setattr(peer_transfers, "UPSTREAM_HOP_S", 0)
    members = [peer.node.me]
    source = PeerSource(peer.client, lambda: (PARTIAL, members), lambda: members)
    assert await source.read(1, 0, 1000 * PIECE_BYTES) == b"arriving"
    assert await source.read(1, 0, PIECE_BYTES) == b"partial"


@pytest.mark.parametrize("peer", ["fake"], indirect=True)
async def test_source_owns_each_error_of_requests_that_fail_together(peer: Peer) -> None:
    """Otherwise, the death of a sender would count as a fault of the receiver's disk."""
    source = PeerSource(peer.client, lambda: (PARTIAL, []))
    failures = await asyncio.gather(source.read(1, 0, 1), source.read(1, 1, 1), return_exceptions=True)
    assert [failure in source.errors for failure in failures] == [True, True]


async def test_partial_download_arrives_with_every_byte(peer: Peer) -> None:
    host, _, port = peer.address.rpartition(":")
    member = replace(peer.node.me, address=host, port=int(port))
    incoming = MemoryIncoming()
    inventory = await Transfer(PeerSource(peer.client, lambda: (PARTIAL, [member])), incoming).run()
    assert {file.path: incoming.files[number] for number, file in enumerate(inventory.files, 1)} == FILES
    assert await peer.read(1, 1000, 65_536) == DATA[1000 : 1000 + 65_536]


async def test_source_is_not_ready_while_aria2c_writes(peer: Peer) -> None:
    await peer.inventory()
    peer.busy.add(A)
    await peer.all_raise(NotReady)


async def test_source_is_not_ready_before_it_applies_the_attempt(peer: Peer) -> None:
    await peer.all_raise(NotReady, PARTIAL._replace(version="3"))
    await peer.all_raise(NotReady, PARTIAL._replace(task_id=B))


async def test_superseded_attempt_finds_nothing(peer: Peer) -> None:
    await peer.inventory()
    await peer.site.commit(Move(A, 3, peer.node.me.id, "", transfer=True))
    await peer.all_raise(NotFound)


async def test_stopped_source_is_unavailable(peer: Peer) -> None:
    await peer.inventory()
    await peer.stop()
    await peer.all_raise(Unavailable)


async def test_stored_files_are_listed_read_and_hashed(peer: Peer) -> None:
    ref = await peer.stored()
    assert [(file.path, file.size) for file in (await peer.inventory(ref)).files] == [("edited", 5), ("film", 10)]
    assert await peer.read(2, 3, 4, ref) == b"3456"
    assert await peer.client.fetch_digests(member_at(peer.node.me.id, peer.address), ref, 2, 0) == digest_of(
        b"0123456789"
    )
    await peer.all_raise(NotFound, ref._replace(version="unknown"))


async def test_changed_file_is_neither_sent_nor_proven(peer: Peer) -> None:
    ref = await peer.stored()
    with pytest.raises(Conflict):
        await peer.read(1, 0, 1, ref)
    await peer.all_raise(Conflict, ref._replace(kind=FilesKind.PROVEN, folder=peer.node.disk.files.folder))


async def test_range_outside_of_the_files_is_refused(peer: Peer) -> None:
    for ref in (PARTIAL, await peer.stored()):
        for offset, length in ((0, 0), (0, FAST_PIECE_BYTES + 1), (len(DATA), 1)):
            with pytest.raises(InvalidInput):
                await peer.read(2, offset, length, ref)
        with pytest.raises(NotFound):
            await peer.read(3, 0, 1, ref)


@pytest.mark.parametrize("peer", ["http"], indirect=True)
async def test_client_that_is_no_member_is_refused(peer: Peer) -> None:
    async with peer_client(trusting("stranger", peer.node.me.id)) as peer.client:
        await peer.all_raise(Unavailable)


@pytest.mark.parametrize("peer", ["http"], indirect=True)
async def test_invalid_query_is_a_bad_request(peer: Peer) -> None:
    url = routes.PEER_DATA.format(id=A, index=1)
    good = {"kind": "partial", "version": "2", "offset": "0", "length": "1"}
    async with session_as(peer.node.me.id, peer.address) as session:
        for bad in ({}, {"kind": "x"}, {"offset": "-2"}, {"offset": "²"}, {"offset": "9" * 30}, {"length": ""}):
            async with session.get(url, params=good | bad) as response:
                assert response.status == (400 if bad else 200), bad


@pytest.mark.parametrize("peer", ["http"], indirect=True)
@pytest.mark.parametrize("is_cut", [False, True])
async def test_unreadable_or_truncated_answer_is_unavailable_at_once(peer: Peer, is_cut: bool) -> None:
    async def nonsense(request: web.Request) -> web.Response:
        response = web.Response(body=b"\xc1\xc1", headers={"Content-Length": "32"} if is_cut else {})
        response.force_close()
        return response

    app = web.Application()
    app.router.add_get("/{tail:.*}", nonsense)
    # The timeout is shorter than the client's own.
    async with served(app, peer.node.adapters.peer_tls) as server, asyncio.timeout(guard()):
        peer.address = server.address
        await peer.all_raise(Unavailable)
