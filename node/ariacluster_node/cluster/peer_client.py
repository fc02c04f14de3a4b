"""Send requests to the other nodes. `PeerClient` is the interface, and `HttpPeerClient` implements it over mutual TLS."""

import asyncio
import hashlib
import inspect
import io
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from enum import StrEnum
from itertools import chain, islice
from typing import Any, Literal, NamedTuple, Protocol
from urllib.parse import parse_qsl, quote, unquote

import aiohttp
import msgspec
from aiohttp.connector import Connection
from yarl import URL

from ariacluster.connection_errors import describe_failure
from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    Forbidden,
    InvalidInput,
    NotFound,
    Unavailable,
    by_code,
)
from ariacluster.domain.member import Member, host_port
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.protocol import routes
from ariacluster.protocol.allowed_networks import LOOPBACK, contains, ip_of
from ariacluster.protocol.error_documents import error_of
from ariacluster.protocol.requests import TransferRequest
from ariacluster.protocol.task_resources import LiveResource, TaskFilesResource
from ariacluster_node.cluster.peer_messages import (
    MAX_INVENTORY,
    MAX_OVERVIEW,
    decode_inventory,
    is_quotable,
)
from ariacluster_node.cluster.report_stream import HttpReportStream, ReportStream
from ariacluster_node.links.call_backs import CallBacks
from ariacluster_node.links.connector import MemberConnector, WrongCertificate, certificate_of
from ariacluster_node.links.messages import MAX_MESSAGE_BYTES
from ariacluster_node.links.table import LinkSocket, LinkTable
from ariacluster_node.links.websocket import LinkWebSocket
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import JoinRequest, JoinResponse, NodeInfo, RemovalNotice
from ariacluster_node.storage.interface import (
    DIGEST_BYTES,
    MAX_BATCH_BYTES,
    BatchRequest,
    ContentAnswer,
    ContentRequest,
    Inventory,
    Rows,
    RowsRequest,
)
from ariacluster_node.storage.transfer import time_factor
from ariacluster_node.system.concurrency import keeping_cancellation
from ariacluster_node.system.tcp import WakeThreshold, host_of

# All timeouts are in seconds.
CONNECT_TIMEOUT_S = 3.0
HANDSHAKE_TIMEOUT_S = 30.0
"""Time for a node that accepts connections to complete a join, a link or a stream. A new attempt would only add to its load."""

JOIN_TIMEOUT = aiohttp.ClientTimeout(total=2 * HANDSHAKE_TIMEOUT_S, sock_read=HANDSHAKE_TIMEOUT_S)
NODES_TIMEOUT = aiohttp.ClientTimeout(total=2.0, sock_connect=1.0, sock_read=1.0)
LIST_TIMEOUT = aiohttp.ClientTimeout(total=10.0, sock_connect=2.0)
LIVE_TIMEOUT = aiohttp.ClientTimeout(total=2.0)
TRANSFER_TIMEOUT = aiohttp.ClientTimeout(total=8.0)

FILE_SILENCE_S = 60.0
FILE_TIMEOUT = aiohttp.ClientTimeout(total=None, sock_connect=3.0, sock_read=FILE_SILENCE_S)
"""Timeouts for reading a file from another node.

The limit for silence is long, because the file of a running download may pause. It is needed because a node that has lost
power doesn't close the connection.
"""

FILE_BUFFER = 128 * 1024
"""Bytes of a file that are read ahead for each reader."""

DOCUMENT_TIMEOUT = aiohttp.ClientTimeout(total=20.0, sock_connect=2.0)
"""Timeout for sending or fetching a document, such as a torrent file. It is enough for 15 MiB over slow Wi-Fi."""

DESCRIBE_TIMEOUT = aiohttp.ClientTimeout(total=900.0, sock_connect=3.0)
"""Timeout for requests for which the other node first reads whole files, as for a hand-off or to prove a copy.

That takes minutes for a huge torrent on a slow disk.
"""

BLOCK_S = 60.0
BLOCK_TIMEOUT = aiohttp.ClientTimeout(total=BLOCK_S, sock_connect=3.0, sock_read=20.0)
"""Timeouts for fetching one block of a file. Reading may be slow, but connecting fails fast, to detect a dead node."""

STREAM_CLOSE_TIMEOUT = aiohttp.ClientWSTimeout(ws_close=0.5)

HEARTBEAT_S = 3.0
"""Seconds of silence before the leader is pinged. The stream is lost if no answer comes within half of that."""

MAX_NODES = 1000
"""Limit for the nodes that are accepted from one answer of another node."""

MAX_JSON_BYTES = 16 * 1024 * 1024
MAX_ERROR_BYTES = 64 * 1024
MAX_LISTING = 1024 * 1024 * 1024

REDIRECTS = frozenset({301, 302, 303, 307, 308})

_NETWORK_ERRORS = (aiohttp.ClientError, TimeoutError, OSError, ValueError)
"""Errors that mean that a request got no answer. `ValueError` stands for an address or path that this node must not use."""


class FilesKind(StrEnum):
    """Which files of a task another node is asked for."""

    STORED = "stored"
    """The finished files."""
    SUSPECT = "suspect"
    """The finished files, which may be damaged: the other node checks each block before it sends it."""
    PROVEN = "proven"
    """The finished files, after the other node has hashed and checked its whole copy."""
    ARRIVING = "arriving"
    """The files of a copy that the other node is still receiving itself."""
    RUNNING = "running"
    """The files of a download that is running on the other node."""
    PARTIAL = "partial"
    """The partial download that an attempt on the asking node continues."""
    CONTENT = "content"
    """One file that the other node has offered for its checksum. `FilesRef.version` is its `Holding` in JSON."""
    PROVEN_CONTENT = "proven-content"
    """The same file, after the other node has compared it with that checksum."""


class FilesRef(NamedTuple):
    """Names the files of one task on another node."""

    task_id: str
    kind: FilesKind
    version: str
    """Depending on `kind`: the id of the files' manifest, or the number of the attempt. Empty for a running download."""
    folder: str = ""
    """For a proof of a copy: the id of the download folder that must have the files."""
    generation: str = ""
    """For a read of a running download, also along a chain: the id of the `Generation` that the bytes must have."""


class PeerResponse:
    """The streamed response of another node. Header names are case-insensitive."""

    def __init__(self, response: aiohttp.ClientResponse, sender: str) -> None:
        self.status = response.status
        self.headers: Mapping[str, str] = response.headers
        self._response = response
        self._sender = sender

    async def blocks(self) -> AsyncGenerator[bytes]:
        """Yield the body as it arrives. Raises `Unavailable` if the connection is lost."""
        try:
            async for block in self._response.content.iter_any():
                yield block
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise _no_answer(self._sender, error) from None

    async def read_error(self) -> AriaClusterError:
        """Return the error that the body describes."""
        body = bytearray()
        async for block in self.blocks():
            body += block
            if len(body) > MAX_ERROR_BYTES:
                break
        return error_of_peer(self.status, bytes(body))

    def close(self) -> None:
        """Return the connection to its pool, or close it if the body was not read to its end."""
        self._response.release()


class PeerClient(Protocol):
    """Requests to the other nodes. Only discovery, joining and links take an `api_address`, the `host:port` of a node's API.

    Every method raises `Unavailable` if the node does not answer, and otherwise the error that it answers. Except for
    discovery and joining, it also raises `Unavailable` unless both nodes have pinned each other's certificate.
    """

    async def accepts_connections(self, api_address: str) -> bool:
        """Return whether anything accepts a TCP connection at this address within `CONNECT_TIMEOUT_S`. Never raises."""

    async def fetch_certificate(self, api_address: str) -> bytes:
        """Return the certificate (DER) of the node at this address, without checking it."""

    async def ask_way_back(self, api_address: str, own: NodeInfo) -> list[NodeInfo]:
        """Return the nodes of this cluster to which the node at this address can connect, with the addresses that it uses."""

    async def request_join(self, api_address: str, certificate: bytes, join_request: JoinRequest) -> JoinResponse:
        """Ask the node at this address to admit this node. The request is sent only if that node has `certificate`.

        If that is the certificate of a linked member, the request follows the link.
        """

    async def exchange_nodes(self, api_address: str, own: NodeInfo, *, pinned: bool = False) -> list[NodeInfo]:
        """Send this node's description, and return the other node's description followed by the nodes that it knows.

        With `pinned`, the other node must have the certificate of a member.
        """

    async def open_link(self, node: str, api_address: str) -> LinkSocket:
        """Open the socket of a link, if the member with the id `node` answers at this address. The caller must close it."""

    def report_stream(self, member: Member) -> AbstractAsyncContextManager[ReportStream]:
        """Open a stream of status reports to the leader, for as long as the block runs.

        Entering raises `NoLeader` if that node does not lead.
        """

    async def fetch_live(self, member: Member, task_id: str) -> LiveResource:
        """Fetch what the aria2c of that node reports about a running task."""

    async def fetch_files(self, member: Member, task_id: str, query: str = "") -> TaskFilesResource:
        """List the files of a task that are on that node. `query` is the query string of the URL, including the `?`."""

    def request_file(
        self, member: Member, method: str, path: str, headers: Mapping[str, str]
    ) -> AbstractAsyncContextManager[PeerResponse]:
        """Send a request for a file of any size. `path` includes the query. The response may be an error.

        The request has a member's rights, so `path` and the names of `headers` must never come from a client.
        If the node does not answer, the cause of `Unavailable` is the error of the network.
        """

    async def open_relay(self, member: Member, task_id: str, request: bytes) -> PeerResponse:
        """Ask the node to fetch data from an origin server for this node. `request` is a `RelayRequest` in JSON.

        The response has at least one byte, and the caller must close it.
        """

    async def fetch_inventory(self, member: Member, ref: FilesRef) -> Inventory:
        """List the files of a task on that node, in order to transfer them.

        Raises `NotFound` if the node has no such files. Raises `NotReady` if the caller should ask again: the node has not
        applied the attempt yet, or its aria2c still writes to the partial download.
        """

    async def read_data(self, member: Member, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        """Read up to `length` bytes at `offset` of the file with this number in the inventory; see `Source.read`.

        Raises the errors of `fetch_inventory`, and `Conflict` if the file has changed since its download.
        """

    async def fetch_digests(self, member: Member, ref: FilesRef, number: int, first: int) -> bytes:
        """Fetch the digests of a file's blocks, from block `first` on; see `Source.digests`. Raises like `read_data`."""

    async def fetch_batch(self, member: Member, request: BatchRequest) -> dict[int, bytes]:
        """Fetch the contents of several small files of a group in one request; see `StoredFiles.small_files`."""

    async def fetch_rows(self, member: Member, request: RowsRequest) -> Rows:
        """Fetch a part of the manifest that the node has for a group; see `StoredFiles.rows`."""

    async def fetch_content(self, member: Member, request: ContentRequest) -> ContentAnswer:
        """Ask which of these checksums the node has, or is downloading; see `ContentLookup.answer`."""

    async def query_source(self, member: Member, query: msgspec.Struct) -> bytes:
        """Let that node list or probe a link; see `TaggedSources.answer`."""

    async def check_copy(self, member: Member, task_id: str) -> None:
        """Return once that node has checked its copy of the task, and reported what is wrong with it."""

    async def check_shared(self, member: Member, folder: str) -> None:
        """Let that node check its copies that are damaged or also exist elsewhere, like `check_copy`.

        `folder` is the id of the download folder whose tasks are checked.
        """

    async def transfer_leadership(self, member: Member, node: str) -> None:
        """Let the leader hand over to the voter with the id `node`, or to any voter if `node` is empty."""

    async def confirm_access(self, member: Member) -> None:
        """Return once that node enforces all committed changes of the lock, and has them on its disk."""

    async def tell_removal(self, api_address: str, notice: RemovalNotice) -> None:
        """Tell the node at this address that it was removed."""

    async def send_document(self, member: Member, digest: str, data: bytes) -> None:
        """Send an uploaded document; returns once it is on the other node's disk."""

    async def fetch_document(self, member: Member, digest: str) -> bytes:
        """Fetch an uploaded document. `NotFound` if the node does not have it."""


class CancellableRequests:
    """Wraps a `PeerClient`, so that a cancelled request never ends with an error instead of `CancelledError`.

    Most callers turn to the next node after an error, so they would not stop.
    """

    def __init__(self, client: PeerClient) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._client, name)

        async def request(*arguments: object, **options: object) -> object:
            with keeping_cancellation():
                return await method(*arguments, **options)

        return request if inspect.iscoroutinefunction(method) else method


class _Response(aiohttp.ClientResponse):
    """A response that remembers the IP address that answered, and that refuses redirects.

    Redirects are refused here because `ws_connect` has no option for that.
    """

    source = ""

    async def start(self, connection: Connection) -> aiohttp.ClientResponse:
        if connection.transport and (peer := connection.transport.get_extra_info("peername")):
            self.source = host_of(peer)
        await super().start(connection)
        if self.status in REDIRECTS:
            raise aiohttp.ClientError("a node never redirects")
        return self


class _Reply(NamedTuple):
    """A successful response whose body has been read."""

    body: bytes
    headers: Mapping[str, str]
    source: str
    """The IP address that answered."""


_Security = Literal["mutual", "plain"] | aiohttp.Fingerprint
"""How a request is protected: mutual TLS between members, plain HTTP, or TLS to the server with a given fingerprint.

With a fingerprint, this node shows no certificate of its own.
"""


class HttpPeerClient(PeerClient):
    """Sends the requests of `PeerClient` over HTTP, with the certificates of `peer_tls`."""

    def __init__(
        self, peer_tls: PeerTls, peer_addresses: PeerAddresses | None = None, cluster: Callable[[], str] = str
    ) -> None:
        self._cluster = cluster
        """Returns the fingerprint of this node's cluster (`Membership.fingerprint`), which each request carries."""
        self._peer_tls = peer_tls
        self._peer_addresses = peer_addresses or PeerAddresses()
        self.links = LinkTable()
        """The links that requests follow. `MemberLinks` fills the table."""
        self.call_backs = CallBacks()
        self._session: aiohttp.ClientSession | None = None

    async def start(self) -> None:
        """Open the pool of connections. Call this before the first request."""
        connector = self._connector = MemberConnector(self._peer_tls, self._peer_addresses, self.links, self.call_backs)
        loop = asyncio.get_running_loop()

        def on_members_changed() -> None:
            loop.call_soon_threadsafe(connector.close_removed)

        self._unwatch = self._peer_tls.watch(on_members_changed)
        # No compression: files rarely compress, and the length of the body is checked.
        # The other node refuses host names that it doesn't know, and `--join` may name it by any. It always accepts localhost.
        headers = {"Accept-Encoding": "identity", "Host": "localhost"}
        self._session = aiohttp.ClientSession(
            connector=connector, headers=headers, response_class=_Response, auto_decompress=False
        )

    async def stop(self) -> None:
        """Close all connections. Later requests raise `Unavailable`."""
        if self._session is not None:
            self._unwatch()
            await self._session.close()
            self._session = None

    async def accepts_connections(self, api_address: str) -> bool:
        try:
            (await self._connect(api_address)).abort()
        except Unavailable:
            return False
        return True

    async def _connect(self, api_address: str) -> asyncio.Transport:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                host, port = await self._peer_addresses.check(api_address)
                transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
        except _NETWORK_ERRORS as error:
            raise _no_answer(api_address, error) from None
        return transport

    async def fetch_certificate(self, api_address: str) -> bytes:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # The certificate is not verified here, because the caller decides whether to trust it.
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        plain = await self._connect(api_address)
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                secured = await asyncio.get_running_loop().start_tls(plain, asyncio.Protocol(), context)
            return certificate_of(secured) if secured else b""
        except TimeoutError:
            raise Unavailable("peer.slow", address=api_address) from None
        except _NETWORK_ERRORS as error:
            raise _no_answer(api_address, error) from None
        finally:
            plain.abort()

    async def ask_way_back(self, api_address: str, own: NodeInfo) -> list[NodeInfo]:
        reply = await self._post_json(api_address, routes.PEER_WAY_BACK, own, LIST_TIMEOUT, "plain")
        return _decode(reply.body, list[NodeInfo], api_address)

    async def request_join(self, api_address: str, certificate: bytes, join_request: JoinRequest) -> JoinResponse:
        if link := self.links.best(self._peer_tls.member_of(certificate) or ""):
            node = link.description
            member = Member(id=link.node, name=node.node_name, address=node.address, port=node.port, raft_address="")
            reply = await self._post_json(member, routes.PEER_JOIN, join_request, JOIN_TIMEOUT)
        else:
            server = aiohttp.Fingerprint(hashlib.sha256(certificate).digest())
            reply = await self._post_json(api_address, routes.PEER_JOIN, join_request, JOIN_TIMEOUT, server)
        response = _decode(reply.body, JoinResponse, api_address)
        membership = response.membership
        # The member may not know the address that has worked, such as that of its container's host.
        for node_id, known_certificate in membership.access.certificates.items():
            if known_certificate == certificate:
                membership.api_addresses[node_id] = host_port(reply.source, int(api_address.rpartition(":")[2]))
        # The members' addresses stay in the response even if this node must not connect to them, because a node that knows
        # no other member would start a Raft log of its own. Each address is checked when a connection is made.
        if contains(LOOPBACK, reply.source):
            named = chain(membership.peers.values(), membership.api_addresses.values(), *membership.addresses.values())
            for address in islice(named, MAX_NODES):
                self._peer_addresses.accept(reply.source, [address])
        return response

    async def exchange_nodes(self, api_address: str, own: NodeInfo, *, pinned: bool = False) -> list[NodeInfo]:
        reply = None
        if not pinned:
            # A laptop away from home refuses plain HTTP. In that case, ask again below as a member, over mutual TLS.
            with suppress(Forbidden):
                reply = await self._post_json(api_address, routes.PEER_NODES, own, NODES_TIMEOUT, "plain")
        reply = reply or await self._post_json(api_address, routes.PEER_NODES, own, NODES_TIMEOUT)
        nodes = _decode(reply.body, list[NodeInfo], api_address)
        host, _, port = api_address.rpartition(":")
        # The address that answered is right, whatever the node believes its address to be.
        nodes[:1] = [
            msgspec.structs.replace(node, address=host.strip("[]") if ip_of(host) else reply.source, port=int(port))
            for node in nodes[:1]
        ]
        accepted = await asyncio.to_thread(self._peer_addresses.accepted, reply.source, nodes[: 1 + MAX_NODES])
        if not accepted or accepted[0] is not nodes[0]:
            raise Unavailable("peer.anonymous", address=api_address)
        return accepted

    async def open_link(self, node: str, api_address: str) -> LinkSocket:
        try:
            async with AsyncExitStack() as unless_opened:
                socket = await self._require_session().ws_connect(
                    await self._url(api_address, routes.PEER_LINK),
                    ssl=self._peer_tls.client_context,
                    max_msg_size=MAX_MESSAGE_BYTES,
                    timeout=STREAM_CLOSE_TIMEOUT,
                )
                unless_opened.push_async_callback(socket.close)
                if self._peer_tls.member_of(certificate_of(socket)) != node:
                    raise WrongCertificate
                link_socket = await LinkWebSocket.wrap(socket, socket)
                unless_opened.pop_all()
        except _NETWORK_ERRORS as error:
            raise _no_answer(api_address, error) from None
        return link_socket

    async def fetch_live(self, member: Member, task_id: str) -> LiveResource:
        path = routes.TASK_LIVE.format(id=task_id)
        reply = await self._request("GET", member, path, timeout=LIVE_TIMEOUT, max_bytes=MAX_JSON_BYTES)
        return _decode(reply.body, LiveResource, member.name)

    async def fetch_files(self, member: Member, task_id: str, query: str = "") -> TaskFilesResource:
        path, fields = routes.TASK_FILES.format(id=task_id), dict(parse_qsl(query.removeprefix("?")))
        reply = await self._request("GET", member, path, query=fields, timeout=LIST_TIMEOUT, max_bytes=MAX_JSON_BYTES)
        return _decode(reply.body, TaskFilesResource, member.name)

    @asynccontextmanager
    async def request_file(
        self, member: Member, method: str, path: str, headers: Mapping[str, str]
    ) -> AsyncIterator[PeerResponse]:
        try:
            response = await self._require_session().request(
                method,
                await self._url(member, path),
                headers=headers,
                ssl=self._peer_tls.client_context,
                timeout=FILE_TIMEOUT,
                read_bufsize=FILE_BUFFER,
            )
        except _NETWORK_ERRORS as error:
            raise _no_answer(member.name, error) from error
        async with response:
            yield PeerResponse(response, member.name)

    async def open_relay(self, member: Member, task_id: str, request: bytes) -> PeerResponse:
        try:
            response = await self._require_session().post(
                await self._url(member, quote(routes.PEER_RELAY.format(id=task_id))),
                data=request,
                ssl=self._peer_tls.client_context,
                timeout=FILE_TIMEOUT,
                read_bufsize=FILE_BUFFER,
            )
            if response.status == 200 and response.content_length:
                return PeerResponse(response, member.name)
            async with response:
                raise error_of_peer(response.status, await _read(response, MAX_ERROR_BYTES))
        except _NETWORK_ERRORS as error:
            raise _no_answer(member.name, error) from None

    async def fetch_inventory(self, member: Member, ref: FilesRef) -> Inventory:
        reads_files = ref.kind in (FilesKind.PARTIAL, FilesKind.PROVEN, FilesKind.PROVEN_CONTENT)
        timeout = DESCRIBE_TIMEOUT if reads_files else BLOCK_TIMEOUT
        body = await self._get_files(member, routes.PEER_INVENTORY, ref, MAX_INVENTORY, timeout)
        try:
            return await asyncio.to_thread(decode_inventory, body)
        except AriaClusterError as error:
            raise Unavailable("peer.invalid_response", address=member.name, error=error.message) from None

    async def read_data(self, member: Member, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        # A link may become slow while large pieces are under way.
        timeout = aiohttp.ClientTimeout(
            total=BLOCK_S * time_factor(length),
            sock_connect=BLOCK_TIMEOUT.sock_connect,
            sock_read=BLOCK_TIMEOUT.sock_read,
        )
        return await self._get_files(
            member, routes.PEER_DATA, ref, length, timeout, index=number, offset=offset, length=length
        )

    async def fetch_digests(self, member: Member, ref: FilesRef, number: int, first: int) -> bytes:
        digests = await self._get_files(member, routes.PEER_DIGESTS, ref, MAX_INVENTORY, index=number, first=first)
        if len(digests) % DIGEST_BYTES:
            raise Unavailable("peer.wrong_length", address=member.name)
        return digests

    async def _get_files(
        self,
        member: Member,
        route: str,
        ref: FilesRef,
        max_bytes: int,
        timeout: aiohttp.ClientTimeout = BLOCK_TIMEOUT,
        **numbers: int,
    ) -> bytes:
        path = route.format(id=ref.task_id, index=numbers.pop("index", 0))
        query = {"kind": ref.kind.value, "version": ref.version, "folder": ref.folder, "generation": ref.generation}
        query |= {name: str(number) for name, number in numbers.items()}
        reply = await self._request("GET", member, path, query=query, timeout=timeout, max_bytes=max_bytes)
        if not 0 < len(reply.body) <= max_bytes:
            raise Unavailable("peer.wrong_length", address=member.name)
        return reply.body

    async def fetch_batch(self, member: Member, request: BatchRequest) -> dict[int, bytes]:
        return await self._query(
            member, routes.PEER_BATCH, request, dict[int, bytes], BLOCK_TIMEOUT, 2 * MAX_BATCH_BYTES
        )

    async def fetch_rows(self, member: Member, request: RowsRequest) -> Rows:
        timeout = DESCRIBE_TIMEOUT if request.proof_in else BLOCK_TIMEOUT
        return await self._query(member, routes.PEER_ROWS, request, Rows, timeout, MAX_INVENTORY)

    async def fetch_content(self, member: Member, request: ContentRequest) -> ContentAnswer:
        return await self._query(member, routes.PEER_CONTENT, request, ContentAnswer, BLOCK_TIMEOUT, MAX_INVENTORY)

    async def query_source(self, member: Member, query: msgspec.Struct) -> bytes:
        reply = await self._request(
            "POST",
            member,
            routes.PEER_SOURCE,
            data=msgspec.json.encode(query),
            content_type="application/json",
            timeout=DESCRIBE_TIMEOUT,
            max_bytes=MAX_LISTING,
        )
        if len(reply.body) > MAX_LISTING:
            raise Unavailable("peer.large_document", address=member.name, most=MAX_LISTING)
        return reply.body

    async def _query[T](
        self,
        member: Member,
        path: str,
        request: object,
        kind: type[T],
        timeout: aiohttp.ClientTimeout,
        max_bytes: int,
    ) -> T:
        """Post JSON, and decode the MessagePack of the response."""
        data = msgspec.json.encode(request)
        reply = await self._request(
            "POST", member, path, data=data, content_type="application/json", timeout=timeout, max_bytes=max_bytes
        )
        try:
            return msgspec.msgpack.decode(reply.body, type=kind)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise Unavailable("peer.incompatible", address=member.name) from error

    async def check_copy(self, member: Member, task_id: str) -> None:
        path = routes.PEER_CHECK.format(id=task_id)
        await self._request("POST", member, path, timeout=DESCRIBE_TIMEOUT, max_bytes=MAX_ERROR_BYTES)

    async def check_shared(self, member: Member, folder: str) -> None:
        path = routes.PEER_CHECK_SHARED.format(id=quote(folder, safe=""))
        await self._request("POST", member, path, timeout=DESCRIBE_TIMEOUT, max_bytes=MAX_ERROR_BYTES)

    async def transfer_leadership(self, member: Member, node: str) -> None:
        await self._post_json(member, routes.CLUSTER_TRANSFER, TransferRequest(node=node), TRANSFER_TIMEOUT)

    async def confirm_access(self, member: Member) -> None:
        await self._request("POST", member, routes.PEER_CONFIRM, timeout=NODES_TIMEOUT, max_bytes=MAX_JSON_BYTES)

    async def tell_removal(self, api_address: str, notice: RemovalNotice) -> None:
        await self._post_json(api_address, routes.PEER_REMOVAL, notice, NODES_TIMEOUT, "plain")

    async def send_document(self, member: Member, digest: str, data: bytes) -> None:
        path = routes.PEER_DOCUMENT.format(digest=digest)
        await self._request("PUT", member, path, data=data, timeout=DOCUMENT_TIMEOUT, max_bytes=0)

    async def fetch_document(self, member: Member, digest: str) -> bytes:
        path = routes.PEER_DOCUMENT.format(digest=digest)
        reply = await self._request("GET", member, path, timeout=DOCUMENT_TIMEOUT, max_bytes=MAX_DOCUMENT)
        if len(reply.body) > MAX_DOCUMENT:
            raise Unavailable("peer.large_document", address=member.name, most=MAX_DOCUMENT)
        return reply.body

    @asynccontextmanager
    async def report_stream(self, member: Member) -> AsyncIterator[HttpReportStream]:
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                socket = await self._require_session().ws_connect(
                    await self._url(member, routes.PEER_REPORTS),
                    ssl=self._peer_tls.client_context,
                    heartbeat=HEARTBEAT_S,
                    max_msg_size=MAX_OVERVIEW,
                    timeout=STREAM_CLOSE_TIMEOUT,
                )
        except aiohttp.WSServerHandshakeError as error:
            code = error.headers.get(routes.PROBLEM_CODE) if error.headers else None
            refusal = by_code(code) if code else Unavailable
            raise refusal("peer.reports_refused", address=member.name, status=error.status) from None
        except _NETWORK_ERRORS as error:
            raise _no_answer(member.name, error) from None
        try:
            yield HttpReportStream(socket, member.name)
        finally:
            await socket.close()

    def _require_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            raise Unavailable("node_error.stopping")
        self._session.headers[routes.PEER_CLUSTER] = self._cluster()
        return self._session

    async def _url(self, to: Member | str, target: str, scheme: str = "https") -> URL:
        """Return the URL of an encoded path and query, at a member or an address. Raises `ValueError` if it is not allowed."""
        if isinstance(to, Member):
            authority = self._connector.host_for(to)
        else:
            host, port = await self._peer_addresses.check(to)
            authority = URL.build(scheme=scheme, host=host, port=port).raw_authority
        path, _, query = target.partition("?")
        if ".." in unquote(path).split("/"):  # The ids in the path come from the log, which is untrusted input.
            raise ValueError("invalid path")
        return URL.build(scheme=scheme, authority=authority, path=path, query_string=query, encoded=True)

    async def _post_json(
        self,
        to: Member | str,
        path: str,
        content: msgspec.Struct,
        timeout: aiohttp.ClientTimeout,
        security: _Security = "mutual",
    ) -> _Reply:
        return await self._request(
            "POST",
            to,
            path,
            data=msgspec.json.encode(content),
            content_type="application/json",
            security=security,
            timeout=timeout,
            max_bytes=MAX_JSON_BYTES,
        )

    async def _request(
        self,
        method: str,
        to: Member | str,
        path: str,
        *,
        timeout: aiohttp.ClientTimeout,
        max_bytes: int,
        query: Mapping[str, str] | None = None,
        data: bytes | None = None,
        content_type: str = "application/octet-stream",
        security: _Security = "mutual",
    ) -> _Reply:
        """Send a request. The body of the reply is cut one byte after `max_bytes`, so that the caller sees the excess.

        Raises the error that the other node answered, or `Unavailable` if it does not answer.
        """
        headers = {} if data is None else {"Content-Type": content_type}
        try:
            async with self._require_session().request(
                method,
                await self._url(to, quote(path), "http" if security == "plain" else "https"),
                ssl=security if isinstance(security, aiohttp.Fingerprint) else self._peer_tls.client_context,
                params=query,
                # aiohttp sends a file object in chunks, so a large body does not block the event loop.
                data=None if data is None else io.BytesIO(data),
                headers=headers,
                timeout=timeout,
            ) as response:
                if response.status != 200:
                    refusal = error_of_peer(response.status, await _read(response, MAX_ERROR_BYTES))
                    # Only mutual TLS proves that a member has answered.
                    if security != "mutual" and not is_quotable(refusal.message):
                        raise type(refusal)("peer.refused", address=response.url.host, status=response.status)
                    raise refusal
                assert isinstance(response, _Response)
                return _Reply(await _read(response, max_bytes + 1), response.headers, response.source)
        except _NETWORK_ERRORS as error:
            raise _no_answer(to if isinstance(to, str) else to.name, error) from None


def _decode[T](body: bytes, type_: type[T], sender: str) -> T:
    try:
        return msgspec.json.decode(body, type=type_)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Unavailable("peer.incompatible", address=sender) from error


async def _read(response: aiohttp.ClientResponse, max_bytes: int) -> bytes:
    """Return the body, or its first `max_bytes`."""
    parts, left = [], max_bytes
    threshold = WakeThreshold(response.connection.transport if response.connection else None)
    try:
        while left > 0 and (part := await response.content.read(left)):
            parts.append(part)
            left -= len(part)
            threshold.expect((response.content_length or 0) - response.content.total_bytes)
    finally:
        threshold.expect(0)
    return b"".join(parts)


def _no_answer(node: str, error: Exception) -> Unavailable:
    """Return the error for a request that got no answer. `node` is a member's name, or an address."""
    if isinstance(error, WrongCertificate | ssl.SSLCertVerificationError | aiohttp.ServerFingerprintMismatch):
        return Unavailable("peer.wrong_certificate", address=node)
    if isinstance(error, aiohttp.ClientPayloadError | aiohttp.ServerDisconnectedError | ConnectionResetError):
        return Unavailable("peer.connection_lost", address=node)
    if isinstance(error, aiohttp.SocketTimeoutError):
        return Unavailable("peer.slow", address=node)
    if isinstance(error, OSError) and isinstance(error.__cause__ or error, ConnectionRefusedError):
        return Unavailable("peer.not_listening", address=node)
    is_address_refused = type(error) is ValueError  # `PeerAddresses.check` gives its reason in plain words.
    reason = str(error) if is_address_refused else describe_failure(error)
    return Unavailable("peer.unreachable", address=node, error=reason)


def error_of_peer(status: int, body: bytes) -> AriaClusterError:
    """Return the error that the response of another node describes.

    An internal error of that node becomes `Unavailable`, so that this node doesn't report it as a bug of its own.
    """
    error = error_of(status, body)
    if error.status != 500:
        return error
    # A response to HEAD has no body that names the error, so fall back on its status code.
    by_status = {kind.status: kind for kind in (InvalidInput, NotFound, Conflict)}
    return by_status.get(status, Unavailable)(error.message)
