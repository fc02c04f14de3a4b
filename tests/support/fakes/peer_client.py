"""Calls between nodes without a network: the client calls the services of the other node directly."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl

from ariacluster.domain.errors import AriaClusterError, PayloadTooLarge, Unavailable
from ariacluster.domain.member import Member
from ariacluster.protocol.task_resources import LiveResource, TaskFilesResource
from ariacluster_node.cluster.peer_client import FilesRef, PeerResponse
from ariacluster_node.cluster.peer_messages import (
    MAX_REPORT,
    Overview,
    ReportFrame,
    decode_overview,
    decode_report,
    encode,
)
from ariacluster_node.links.table import LinkSocket
from ariacluster_node.peers.node_info import JoinRequest, JoinResponse, NodeInfo, RemovalNotice
from ariacluster_node.storage.interface import BatchRequest, ContentAnswer, ContentRequest, Inventory, Rows, RowsRequest
from ariacluster_node.tasks.file_pages import FileQuery
from ariacluster_node.worker.status_reporting import LeaderStream

if TYPE_CHECKING:
    from tests.support.fakes.site import SiteNode


class FakePeerClient:
    """Implement `PeerClient` for all nodes of one test. `nodes` by the address of their API (`host:port`).

    Nodes in `unreachable` answer no call; `disconnect` ends open report streams.
    `damage` is applied to every piece of a transfer on its way.

    `calls` records every call as its name and address, `frames` every report and `blocks` every piece (task, file number,
    offset, length) that arrived, `max_concurrent_blocks` how many blocks were requested at the same time.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, SiteNode] = {}
        self.certificates: dict[str, bytes] = {}
        """The certificates of nodes that don't run, by the address of their API."""
        self.unreachable: set[str] = set()
        self.damage: Callable[[bytes], bytes] = lambda data: data
        self.calls: list[tuple[str, str]] = []
        self.frames: list[ReportFrame] = []
        self.blocks: list[tuple[str, int, int, int]] = []
        self.max_concurrent_blocks = 0
        self._concurrent_blocks = 0
        self._streams: set[FakeReportStream] = set()

    async def fetch_certificate(self, api_address: str) -> bytes:
        if api_address in self.certificates and api_address not in self.nodes:
            return self.certificates[api_address]
        if api_address in self.unreachable or api_address not in self.nodes:
            await self._call("request_join", api_address)  # the attempt to join ends here
        return self.nodes[api_address].me.certificate

    async def ask_way_back(self, api_address: str, own: NodeInfo) -> list[NodeInfo]:
        return await (await self._call("ask_way_back", api_address)).bootstrap.find_way_back(own)

    async def request_join(self, api_address: str, certificate: bytes, join_request: JoinRequest) -> JoinResponse:
        return await (await self._call("request_join", api_address)).join_requests.answer(
            join_request, (join_request.member.address, 1), (api_address, 1)
        )

    async def exchange_nodes(self, api_address: str, own: NodeInfo, *, pinned: bool = False) -> list[NodeInfo]:
        return (await self._call("exchange_nodes", api_address)).local_node.exchange_nodes(own)

    async def accepts_connections(self, api_address: str) -> bool:
        return api_address in self.nodes and api_address not in self.unreachable

    async def open_link(self, node: str, api_address: str) -> LinkSocket:
        raise NotImplementedError("a link needs a client that belongs to one node")

    async def fetch_live(self, member: Member, task_id: str) -> LiveResource:
        return await (await self._call("fetch_live", member.api_address)).services.live_details.fetch(
            task_id, forwarded=True
        )

    async def fetch_files(self, member: Member, task_id: str, query: str = "") -> TaskFilesResource:
        node = await self._call("fetch_files", member.api_address)
        given = dict(parse_qsl(query.removeprefix("?")))
        wanted = FileQuery(int(given.get("after", 0)), int(given.get("limit", 1)), given.get("status", ""))
        return await node.services.file_pages.page(node.task_actions.find(task_id), wanted, forwarded=True)

    def request_file(
        self, member: Member, method: str, path: str, headers: Mapping[str, str]
    ) -> AbstractAsyncContextManager[PeerResponse]:
        raise Unavailable("Files are read through real nodes only.")

    async def transfer_leadership(self, member: Member, node: str) -> None:
        await (await self._call("transfer_leadership", member.api_address)).services.leadership.transfer(
            node, forwarded=True
        )

    async def confirm_access(self, member: Member) -> None:
        await (await self._call("confirm_access", member.api_address)).services.lock.confirm()

    async def tell_removal(self, api_address: str, notice: RemovalNotice) -> None:
        (await self._call("tell_removal", api_address)).removed_access.accept(notice)

    async def send_document(self, member: Member, digest: str, data: bytes) -> None:
        await (await self._call("send_document", member.api_address)).documents.accept(digest, data)

    async def fetch_document(self, member: Member, digest: str) -> bytes:
        return await (await self._call("fetch_document", member.api_address)).documents.read(digest)

    async def fetch_inventory(self, member: Member, ref: FilesRef) -> Inventory:
        return await (await self._call("fetch_inventory", member.api_address)).transfer_server.inventory(ref)

    async def read_data(self, member: Member, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        self._concurrent_blocks += 1
        self.max_concurrent_blocks = max(self.max_concurrent_blocks, self._concurrent_blocks)
        try:
            data = await (await self._call("read_data", member.api_address)).transfer_server.read(
                ref, number, offset, length
            )
            await asyncio.sleep(0)
        finally:
            self._concurrent_blocks -= 1
        self.blocks.append((ref.task_id, number, offset, length))
        return self.damage(data)

    async def fetch_batch(self, member: Member, request: BatchRequest) -> dict[int, bytes]:
        return await (await self._call("fetch_batch", member.api_address)).task_files.small_files(request)

    async def open_relay(self, member: Member, task_id: str, request: bytes) -> PeerResponse:
        raise NotImplementedError("only the real gateway asks relays")

    async def query_source(self, member: Member, query: object) -> bytes:
        return await (await self._call("query_source", member.api_address)).tagged_sources.answer(query)

    async def fetch_rows(self, member: Member, request: RowsRequest) -> Rows:
        return await (await self._call("fetch_rows", member.api_address)).task_files.own_rows(request)

    async def fetch_content(self, member: Member, request: ContentRequest) -> ContentAnswer:
        return await (await self._call("fetch_content", member.api_address)).content_lookup.answer(request)

    async def check_copy(self, member: Member, task_id: str) -> None:
        await (await self._call("check_copy", member.api_address)).task_files.check_copy(task_id)

    async def check_shared(self, member: Member, folder: str) -> None:
        await (await self._call("check_shared", member.api_address)).task_files.check_shared(folder)

    async def fetch_digests(self, member: Member, ref: FilesRef, number: int, first: int) -> bytes:
        return await (await self._call("fetch_digests", member.api_address)).transfer_server.digests(ref, number, first)

    @asynccontextmanager
    async def report_stream(self, member: Member) -> AsyncIterator[FakeReportStream]:
        leader = await self._call("report_stream", member.api_address)
        with leader.status_reporter.listen() as leader_stream:
            stream = FakeReportStream(self, member.api_address, leader_stream)
            self._streams.add(stream)
            try:
                yield stream
            finally:
                self._streams.discard(stream)
                stream.end(Unavailable("The stream was closed."))

    def disconnect(self, api_address: str) -> None:
        """End every report stream to that node."""
        for stream in self._streams:
            if stream.api_address == api_address:
                stream.end(Unavailable(f"The connection to {api_address} is lost."))

    async def _call(self, name: str, api_address: str) -> SiteNode:
        self.calls.append((name, api_address))
        await asyncio.sleep(0)
        if api_address in self.unreachable or api_address not in self.nodes:
            raise Unavailable(f"{api_address} does not answer.")
        return self.nodes[api_address]


class FakeReportStream:
    """Implement `ReportStream`. Frames are encoded and decoded as on a real stream."""

    def __init__(self, peers: FakePeerClient, api_address: str, leader_stream: LeaderStream) -> None:
        self.api_address = api_address
        self._peers = peers
        self._leader_stream = leader_stream
        self._ended: asyncio.Future[AriaClusterError] = asyncio.get_running_loop().create_future()

    def end(self, reason: AriaClusterError) -> None:
        if not self._ended.done():
            self._ended.set_result(reason)

    async def send(self, frame: ReportFrame) -> None:
        await asyncio.sleep(0)
        data = encode(frame)
        if len(data) > MAX_REPORT:
            raise PayloadTooLarge(f"A report has at most {MAX_REPORT} bytes.")
        if self.api_address in self._peers.unreachable:
            self.end(Unavailable(f"{self.api_address} does not answer."))
        if self._ended.done():
            raise Unavailable(self._ended.result().detail)
        try:
            self._leader_stream.receive(decode_report(data))
        except AriaClusterError as error:  # raised at the sender's next receive
            self.end(error)
        else:
            self._peers.frames.append(frame)

    async def receive(self) -> Overview:
        next_frame = asyncio.ensure_future(self._leader_stream.next())
        try:
            either: set[asyncio.Future[Any]] = {next_frame, self._ended}
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if self._ended.done():
                raise self._ended.result()
            return decode_overview(encode(next_frame.result()))
        finally:
            next_frame.cancel()
