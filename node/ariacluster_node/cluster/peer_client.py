"""Send requests to the other nodes. `PeerClient` is the interface, and `HttpPeerClient` implements it over mutual TLS."""

import asyncio
import hashlib
import io
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from enum import StrEnum
from typing import Literal, NamedTuple, Protocol, TypeVar
from urllib.parse import quote, unquote
from weakref import WeakKeyDictionary

import aiohttp
import msgspec
from aiohttp.connector import Connection
from aiohttp.tracing import Trace
from yarl import URL

from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    Forbidden,
    InvalidInput,
    NotFound,
    PayloadTooLarge,
    Unavailable,
    by_code,
)
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.protocol import routes
from ariacluster.protocol.allowed_networks import LOOPBACK, contains, ip_of
from ariacluster.protocol.error_documents import error_of
from ariacluster.protocol.requests import TransferRequest
from ariacluster.protocol.task_resources import LiveResource, TaskFilesResource
from ariacluster_node.cluster.peer_messages import (
    MAX_LISTING,
    MAX_OVERVIEW,
    MAX_REPORT,
    STREAM_REFUSED,
    Location,
    Overview,
    ReportFrame,
    decode_listing,
    decode_overview,
    encode,
)
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import JoinRequest, JoinResponse, NodeInfo
from ariacluster_node.storage.interface import DIGEST_BYTES, MAX_BATCH_BYTES, BatchRequest, Listing, Rows, RowsRequest

T = TypeVar("T")

# All timeouts are in seconds.
JOIN_TIMEOUT = aiohttp.ClientTimeout(total=3.0)
NODES_TIMEOUT = aiohttp.ClientTimeout(total=1.0)
LIST_TIMEOUT = aiohttp.ClientTimeout(total=10.0, sock_connect=2.0)
LIVE_TIMEOUT = aiohttp.ClientTimeout(total=2.0)
TRANSFER_TIMEOUT = aiohttp.ClientTimeout(total=8.0)

FILE_TIMEOUT = aiohttp.ClientTimeout(total=None, sock_connect=3.0, sock_read=60.0)
"""Timeouts for reading a file from another node.

The limit for silence is long, because the file of a running download may pause. It is needed because a node that has lost
power doesn't close the connection.
"""

FILE_BUFFER = 128 * 1024
"""Bytes of a file that are read ahead for each reader."""

WAKE_BYTES = 256 * 1024
"""Bytes of a large response that the kernel collects before it wakes the event loop."""

TLS_RECORD_BYTES = 16 * 1024 + 256
"""Size of the largest TLS record (RFC 8446, section 5.2)."""

DOCUMENT_TIMEOUT = aiohttp.ClientTimeout(total=20.0, sock_connect=2.0)
"""Timeout for sending or fetching a document, such as a torrent file. It is enough for 15 MiB over slow Wi-Fi."""

DESCRIBE_TIMEOUT = aiohttp.ClientTimeout(total=900.0, sock_connect=3.0)
"""Timeout for requests for which the other node first reads whole files, as for a hand-off or to prove a copy.

That takes minutes for a huge torrent on a slow disk.
"""

BLOCK_TIMEOUT = aiohttp.ClientTimeout(total=60.0, sock_connect=3.0, sock_read=20.0)
"""Timeouts for fetching one block of a file. Reading may be slow, but connecting fails fast, to detect a dead node."""

STREAM_TIMEOUT_S = 2.0
"""Seconds allowed for opening the stream of status reports to the leader."""

STREAM_CLOSE_TIMEOUT = aiohttp.ClientWSTimeout(ws_close=0.5)

HEARTBEAT_S = 3.0
"""Seconds of silence before the leader is pinged. The stream is lost if no answer comes within half of that."""

MAX_NODES = 1000
"""Limit for the nodes that are accepted from one answer of another node."""

MAX_JSON_BYTES = 16 * 1024 * 1024
MAX_ERROR_BYTES = 64 * 1024
MAX_LOCATION_BYTES = 8 * 1024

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


class FilesRef(NamedTuple):
    """Names the files of one task on another node."""

    task_id: str
    kind: FilesKind
    version: str
    """Depending on `kind`: the id of the files' manifest, the number of the attempt, or the path of a group's running file."""
    folder: str = ""
    """For a proof of a copy: the id of the download folder that must have the files."""


class ReportStream(Protocol):
    """A stream of status reports to the leader. One task sends, another one receives."""

    async def send(self, frame: ReportFrame) -> None:
        """Send a report; returns once the network has room for the next one, not when it has arrived.

        Raises `Unavailable` if the stream has ended, `PayloadTooLarge` above `MAX_REPORT` bytes.
        """

    async def receive(self) -> Overview:
        """Wait for the next overview of the leader.

        Raises `NoLeader` if that node no longer leads, `Unavailable` if the connection is lost (noticed within seconds).
        """


class PeerResponse:
    """The streamed response of another node. Header names are case-insensitive."""

    def __init__(self, response: aiohttp.ClientResponse, api_address: str) -> None:
        self.status = response.status
        self.headers: Mapping[str, str] = response.headers
        self._response = response
        self._api_address = api_address

    async def blocks(self) -> AsyncIterator[bytes]:
        """Yield the body as it arrives. Raises `Unavailable` if the connection is lost."""
        try:
            async for block in self._response.content.iter_any():
                yield block
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise _no_answer(self._api_address, error) from None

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
    """Requests to the other nodes. `api_address` is `host:port` of a node's API.

    Every method raises `Unavailable` if the node does not answer, and otherwise the error that it answers. Except for
    discovery and joining, it also raises `Unavailable` unless both nodes have pinned each other's certificate.
    """

    async def fetch_certificate(self, api_address: str) -> bytes:
        """Return the certificate (DER) of the node at this address, without checking it."""

    async def request_join(self, api_address: str, certificate: bytes, join_request: JoinRequest) -> JoinResponse:
        """Ask the node at this address to admit this node. The request is sent only if that node has `certificate`."""

    async def exchange_nodes(self, api_address: str, own: NodeInfo, *, pinned: bool = False) -> list[NodeInfo]:
        """Send this node's description, and return the other node's description followed by the nodes that it knows.

        With `pinned`, the other node must have the certificate of a member.
        """

    async def is_private(self, api_address: str) -> bool:
        """Ask a member whether it is a laptop away from its home network.

        Raises `Unavailable` if another machine has only forwarded the connection to the member.
        """

    async def locate_member(self, api_address: str) -> NodeInfo:
        """Return the description of the member that answers at this address.

        If another machine has only forwarded the connection, the result has the address that the member itself names.
        """

    def report_stream(self, api_address: str) -> AbstractAsyncContextManager[ReportStream]:
        """Open a stream of status reports to the leader, for as long as the block runs.

        Entering raises `NoLeader` if that node does not lead.
        """

    async def fetch_live(self, api_address: str, task_id: str) -> LiveResource:
        """Fetch what the aria2c of that node reports about a running task."""

    async def fetch_files(self, api_address: str, task_id: str, query: str = "") -> TaskFilesResource:
        """List the files of a task that are on that node. `query` is the query string of the URL, including the `?`."""

    def request_file(
        self, api_address: str, method: str, path: str, headers: Mapping[str, str]
    ) -> AbstractAsyncContextManager[PeerResponse]:
        """Send a request for a file of any size. `path` includes the query. The response may be an error.

        The request has a member's rights, so `path` and the names of `headers` must never come from a client.
        """

    async def open_relay(self, api_address: str, task_id: str, request: bytes) -> PeerResponse:
        """Ask the node to fetch data from an origin server for this node. `request` is a `RelayRequest` in JSON.

        The response has at least one byte, and the caller must close it.
        """

    async def fetch_listing(self, api_address: str, ref: FilesRef) -> Listing:
        """List the files of a task on that node, in order to transfer them.

        Raises `NotFound` if the node has no such files. Raises `NotReady` if the caller should ask again: the node has not
        applied the attempt yet, or its aria2c still writes to the partial download.
        """

    async def read_data(self, api_address: str, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        """Read up to `length` bytes at `offset` of the file with this number in the listing; see `Source.read`.

        Raises the errors of `fetch_listing`, and `Conflict` if the file has changed since its download.
        """

    async def fetch_digests(self, api_address: str, ref: FilesRef, number: int, first: int) -> bytes:
        """Fetch the digests of a file's blocks, from block `first` on; see `Source.digests`. Raises like `read_data`."""

    async def fetch_batch(self, api_address: str, request: BatchRequest) -> dict[int, bytes]:
        """Fetch the contents of several small files of a group in one request; see `StoredFiles.small_files`."""

    async def fetch_rows(self, api_address: str, request: RowsRequest) -> Rows:
        """Fetch a part of the manifest that the node has for a group; see `StoredFiles.rows`."""

    async def check_copy(self, api_address: str, task_id: str) -> None:
        """Return once that node has checked its copy of the task, and reported what is wrong with it."""

    async def check_shared(self, api_address: str, folder: str) -> None:
        """Let that node check its copies that are damaged or also exist elsewhere, like `check_copy`.

        `folder` is the id of the download folder whose tasks are checked.
        """

    async def transfer_leadership(self, api_address: str, node: str) -> None:
        """Let the leader hand over to the voter with the id `node`, or to any voter if `node` is empty."""

    async def confirm_access(self, api_address: str) -> None:
        """Return once that node enforces all committed changes of the lock, and has them on its disk."""

    async def send_document(self, api_address: str, digest: str, data: bytes) -> None:
        """Send an uploaded document; returns once it is on the other node's disk."""

    async def fetch_document(self, api_address: str, digest: str) -> bytes:
        """Fetch an uploaded document. `NotFound` if the node does not have it."""


class _Response(aiohttp.ClientResponse):
    """A response that remembers the IP address that answered, and that refuses redirects.

    Redirects are refused here because `ws_connect` has no option for that.
    """

    source = ""

    async def start(self, connection: Connection) -> aiohttp.ClientResponse:
        if connection.transport and (peer := connection.transport.get_extra_info("peername")):
            self.source = f"{peer[0]}%{peer[3]}" if len(peer) == 4 and peer[3] else peer[0]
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


class _NotAMember(aiohttp.ClientError):
    """The server's certificate is not in the member list."""


class _MemberConnector(aiohttp.TCPConnector):
    """Hands out a connection with mutual TLS only while the server's certificate is that of a member."""

    def __init__(self, peer_tls: PeerTls) -> None:
        # No limit: each client that reads a file through this node holds a connection, and other requests must not wait.
        super().__init__(limit=0)
        self._peer_tls = peer_tls
        self._certificates: WeakKeyDictionary[asyncio.Transport, bytes] = WeakKeyDictionary()

    async def connect(
        self, req: aiohttp.ClientRequest, traces: list[Trace], timeout: aiohttp.ClientTimeout
    ) -> Connection:
        connection = await super().connect(req, traces, timeout)
        if req.is_ssl() and isinstance(req.ssl, ssl.SSLContext) and (transport := connection.transport):
            if transport not in self._certificates:
                self._certificates[transport] = _certificate_of(transport)
            # The handshake also accepts a certificate that a member has signed, and a member that was removed meanwhile.
            if self._peer_tls.member_of(self._certificates[transport]) is None:
                connection.close()
                raise _NotAMember
        return connection

    def close_removed(self) -> None:
        """Close the connections to nodes that are no longer members, whether they are in use or idle."""
        for transport, certificate in list(self._certificates.items()):
            if self._peer_tls.member_of(certificate) is None and not transport.is_closing():
                transport.abort()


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
        self._session: aiohttp.ClientSession | None = None

    async def start(self) -> None:
        """Open the pool of connections. Call this before the first request."""
        connector, loop = _MemberConnector(self._peer_tls), asyncio.get_running_loop()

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

    async def fetch_certificate(self, api_address: str) -> bytes:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # The certificate is not verified here, because the caller decides whether to trust it.
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        try:
            async with asyncio.timeout(JOIN_TIMEOUT.total):
                host, port = await self._peer_addresses.check(api_address)
                transport, _ = await asyncio.get_running_loop().create_connection(
                    asyncio.Protocol, host, port, ssl=context
                )
        except _NETWORK_ERRORS as error:
            raise _no_answer(api_address, error) from None
        try:
            return _certificate_of(transport)
        finally:
            transport.abort()

    async def request_join(self, api_address: str, certificate: bytes, join_request: JoinRequest) -> JoinResponse:
        server = aiohttp.Fingerprint(hashlib.sha256(certificate).digest())
        reply = await self._post_json(api_address, routes.PEER_JOIN, join_request, JOIN_TIMEOUT, server)
        response = _decode(reply.body, JoinResponse, api_address)
        membership = response.membership
        # The members' addresses stay in the response even if this node must not connect to them, because a node that knows
        # no other member would start a Raft log of its own. Each address is checked when a connection is made.
        if contains(LOOPBACK, reply.source):
            for address in (*membership.peers.values(), *membership.api_addresses.values())[:MAX_NODES]:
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

    async def is_private(self, api_address: str) -> bool:
        location, source = await self._fetch_location(api_address)
        if not _is_direct(location, source, api_address):
            raise Unavailable("peer.other_address", address=api_address)
        return location.private

    async def locate_member(self, api_address: str) -> NodeInfo:
        location, source = await self._fetch_location(api_address)
        if (member := location.node) is None:
            raise Unavailable("peer.anonymous", address=api_address)
        if _is_direct(location, source, api_address):
            host = api_address.rpartition(":")[0].strip("[]")
            member = msgspec.structs.replace(member, address=host, port=location.port)
        if not await asyncio.to_thread(self._peer_addresses.accepted, source, [member]):
            raise Unavailable("peer.other_address", address=api_address)
        return member

    async def _fetch_location(self, api_address: str) -> tuple[Location, str]:
        """Return a member's answer, and the IP address that it has come from."""
        path = routes.PEER_LOCATION
        reply = await self._request("GET", api_address, path, timeout=NODES_TIMEOUT, max_bytes=MAX_LOCATION_BYTES)
        return _decode(reply.body, Location, api_address), reply.source

    async def fetch_live(self, api_address: str, task_id: str) -> LiveResource:
        path = routes.TASK_LIVE.format(id=task_id)
        reply = await self._request("GET", api_address, path, timeout=LIVE_TIMEOUT, max_bytes=MAX_JSON_BYTES)
        return _decode(reply.body, LiveResource, api_address)

    async def fetch_files(self, api_address: str, task_id: str, query: str = "") -> TaskFilesResource:
        path = routes.TASK_FILES.format(id=task_id) + query
        reply = await self._request("GET", api_address, path, timeout=LIST_TIMEOUT, max_bytes=MAX_JSON_BYTES)
        return _decode(reply.body, TaskFilesResource, api_address)

    @asynccontextmanager
    async def request_file(
        self, api_address: str, method: str, path: str, headers: Mapping[str, str]
    ) -> AsyncIterator[PeerResponse]:
        try:
            response = await self._require_session().request(
                method,
                await self._url(api_address, path),
                headers=headers,
                ssl=self._peer_tls.client_context,
                timeout=FILE_TIMEOUT,
                read_bufsize=FILE_BUFFER,
            )
        except _NETWORK_ERRORS as error:
            raise _no_answer(api_address, error) from None
        async with response:
            yield PeerResponse(response, api_address)

    async def open_relay(self, api_address: str, task_id: str, request: bytes) -> PeerResponse:
        try:
            response = await self._require_session().post(
                await self._url(api_address, quote(routes.PEER_RELAY.format(id=task_id))),
                data=request,
                ssl=self._peer_tls.client_context,
                timeout=FILE_TIMEOUT,
                read_bufsize=FILE_BUFFER,
            )
            if response.status == 200 and response.content_length:
                return PeerResponse(response, api_address)
            async with response:
                raise error_of_peer(response.status, await _read(response, MAX_ERROR_BYTES))
        except _NETWORK_ERRORS as error:
            raise _no_answer(api_address, error) from None

    async def fetch_listing(self, api_address: str, ref: FilesRef) -> Listing:
        timeout = DESCRIBE_TIMEOUT if ref.kind in (FilesKind.PARTIAL, FilesKind.PROVEN) else BLOCK_TIMEOUT
        body = await self._get_files(api_address, routes.PEER_LISTING, ref, MAX_LISTING, timeout)
        try:
            return await asyncio.to_thread(decode_listing, body)
        except AriaClusterError as error:
            raise Unavailable("peer.invalid_response", address=api_address, error=error.message) from None

    async def read_data(self, api_address: str, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        return await self._get_files(
            api_address, routes.PEER_DATA, ref, length, index=number, offset=offset, length=length
        )

    async def fetch_digests(self, api_address: str, ref: FilesRef, number: int, first: int) -> bytes:
        digests = await self._get_files(api_address, routes.PEER_DIGESTS, ref, MAX_LISTING, index=number, first=first)
        if len(digests) % DIGEST_BYTES:
            raise Unavailable("peer.wrong_length", address=api_address)
        return digests

    async def _get_files(
        self,
        api_address: str,
        route: str,
        ref: FilesRef,
        max_bytes: int,
        timeout: aiohttp.ClientTimeout = BLOCK_TIMEOUT,
        **numbers: int,
    ) -> bytes:
        path = route.format(id=ref.task_id, index=numbers.pop("index", 0))
        query = {"kind": ref.kind.value, "version": ref.version, "folder": ref.folder}
        query |= {name: str(number) for name, number in numbers.items()}
        reply = await self._request("GET", api_address, path, query=query, timeout=timeout, max_bytes=max_bytes)
        if not 0 < len(reply.body) <= max_bytes:
            raise Unavailable("peer.wrong_length", address=api_address)
        return reply.body

    async def fetch_batch(self, api_address: str, request: BatchRequest) -> dict[int, bytes]:
        return await self._query(
            api_address, routes.PEER_BATCH, request, dict[int, bytes], BLOCK_TIMEOUT, 2 * MAX_BATCH_BYTES
        )

    async def fetch_rows(self, api_address: str, request: RowsRequest) -> Rows:
        timeout = DESCRIBE_TIMEOUT if request.proof_in else BLOCK_TIMEOUT
        return await self._query(api_address, routes.PEER_ROWS, request, Rows, timeout, MAX_LISTING)

    async def _query(
        self,
        api_address: str,
        path: str,
        request: object,
        kind: type[T],
        timeout: aiohttp.ClientTimeout,
        max_bytes: int,
    ) -> T:
        """Post JSON, and decode the MessagePack of the response."""
        data = msgspec.json.encode(request)
        reply = await self._request(
            "POST", api_address, path, data=data, content_type="application/json", timeout=timeout, max_bytes=max_bytes
        )
        try:
            return msgspec.msgpack.decode(reply.body, type=kind)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise Unavailable("peer.incompatible", address=api_address, error=error) from None

    async def check_copy(self, api_address: str, task_id: str) -> None:
        path = routes.PEER_CHECK.format(id=task_id)
        await self._request("POST", api_address, path, timeout=DESCRIBE_TIMEOUT, max_bytes=MAX_ERROR_BYTES)

    async def check_shared(self, api_address: str, folder: str) -> None:
        path = routes.PEER_CHECK_SHARED.format(id=quote(folder, safe=""))
        await self._request("POST", api_address, path, timeout=DESCRIBE_TIMEOUT, max_bytes=MAX_ERROR_BYTES)

    async def transfer_leadership(self, api_address: str, node: str) -> None:
        await self._post_json(api_address, routes.CLUSTER_TRANSFER, TransferRequest(node=node), TRANSFER_TIMEOUT)

    async def confirm_access(self, api_address: str) -> None:
        await self._request("POST", api_address, routes.PEER_CONFIRM, timeout=NODES_TIMEOUT, max_bytes=MAX_JSON_BYTES)

    async def send_document(self, api_address: str, digest: str, data: bytes) -> None:
        path = routes.PEER_DOCUMENT.format(digest=digest)
        await self._request("PUT", api_address, path, data=data, timeout=DOCUMENT_TIMEOUT, max_bytes=0)

    async def fetch_document(self, api_address: str, digest: str) -> bytes:
        path = routes.PEER_DOCUMENT.format(digest=digest)
        reply = await self._request("GET", api_address, path, timeout=DOCUMENT_TIMEOUT, max_bytes=MAX_DOCUMENT)
        if len(reply.body) > MAX_DOCUMENT:
            raise Unavailable("peer.large_document", address=api_address, most=MAX_DOCUMENT)
        return reply.body

    @asynccontextmanager
    async def report_stream(self, api_address: str) -> AsyncIterator["HttpReportStream"]:
        try:
            async with asyncio.timeout(STREAM_TIMEOUT_S):
                socket = await self._require_session().ws_connect(
                    await self._url(api_address, routes.PEER_REPORTS),
                    ssl=self._peer_tls.client_context,
                    heartbeat=HEARTBEAT_S,
                    max_msg_size=MAX_OVERVIEW,
                    timeout=STREAM_CLOSE_TIMEOUT,
                )
        except aiohttp.WSServerHandshakeError as error:
            code = error.headers.get(routes.PROBLEM_CODE) if error.headers else None
            refusal = by_code(code) if code else Unavailable
            raise refusal("peer.reports_refused", address=api_address, status=error.status) from None
        except _NETWORK_ERRORS as error:
            raise _no_answer(api_address, error) from None
        try:
            yield HttpReportStream(socket, api_address)
        finally:
            await socket.close()

    def _require_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            raise Unavailable("node_error.stopping")
        self._session.headers[routes.PEER_CLUSTER] = self._cluster()
        return self._session

    async def _url(self, api_address: str, target: str, scheme: str = "https") -> URL:
        """Return the URL of an encoded path and query. Raises `ValueError` if the node must not send a request there."""
        host, port = await self._peer_addresses.check(api_address)
        path, _, query = target.partition("?")
        if ".." in unquote(path).split("/"):  # The ids in the path come from the log, which is untrusted input.
            raise ValueError("invalid path")
        authority = URL.build(scheme=scheme, host=host, port=port).raw_authority
        return URL.build(scheme=scheme, authority=authority, path=path, query_string=query, encoded=True)

    async def _post_json(
        self,
        api_address: str,
        path: str,
        content: msgspec.Struct,
        timeout: aiohttp.ClientTimeout,
        security: _Security = "mutual",
    ) -> _Reply:
        return await self._request(
            "POST",
            api_address,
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
        api_address: str,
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
                await self._url(api_address, quote(path), "http" if security == "plain" else "https"),
                ssl=security if isinstance(security, aiohttp.Fingerprint) else self._peer_tls.client_context,
                params=query,
                # aiohttp sends a file object in chunks, so a large body does not block the event loop.
                data=None if data is None else io.BytesIO(data),
                headers=headers,
                timeout=timeout,
            ) as response:
                if response.status != 200:
                    raise error_of_peer(response.status, await _read(response, MAX_ERROR_BYTES))
                assert isinstance(response, _Response)
                return _Reply(await _read(response, max_bytes + 1), response.headers, response.source)
        except _NETWORK_ERRORS as error:
            raise _no_answer(api_address, error) from None


class HttpReportStream(ReportStream):
    """The stream of status reports to the leader, over a WebSocket."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse, leader: str) -> None:
        self._socket = socket
        self._leader = leader

    async def send(self, frame: ReportFrame) -> None:
        data = encode(frame)
        if len(data) > MAX_REPORT:
            raise PayloadTooLarge("peer.large_report", n=len(data), most=MAX_REPORT)
        try:
            await self._socket.send_bytes(data)
        except (aiohttp.ClientError, OSError) as error:
            raise Unavailable("peer.stream_ended", address=self._leader, reason=error) from None

    async def receive(self) -> Overview:
        try:
            frame = await self._socket.receive()
        except (aiohttp.ClientError, OSError) as error:
            # Receiving can fail with a write error, because it also answers pings.
            raise Unavailable("peer.stream_ended", address=self._leader, reason=error) from None
        if frame.type is aiohttp.WSMsgType.BINARY:
            try:
                return decode_overview(frame.data)
            except InvalidInput as error:
                raise Unavailable("peer.invalid_response", address=self._leader, error=error.message) from None
        if frame.type is aiohttp.WSMsgType.CLOSE and frame.data == STREAM_REFUSED and frame.extra:
            raise by_code(frame.extra)("peer.stream_ended", address=self._leader, reason=frame.extra)
        raise Unavailable("peer.stream_ended", address=self._leader, reason=frame.type.name.lower())


def _is_direct(location: Location, source: str, api_address: str) -> bool:
    """Return whether the member has answered at `api_address` itself, and not through another machine.

    A stranger can't read a TLS connection, but can forward it to a member.
    """
    return (ip_of(location.address), location.port) == (ip_of(source), int(api_address.rpartition(":")[2]))


def _certificate_of(transport: asyncio.BaseTransport) -> bytes:
    return bytes(transport.get_extra_info("ssl_object").getpeercert(binary_form=True))


def _decode(body: bytes, type_: type[T], api_address: str) -> T:
    try:
        return msgspec.json.decode(body, type=type_)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Unavailable("peer.incompatible", address=api_address, error=error) from None


async def _read(response: aiohttp.ClientResponse, max_bytes: int) -> bytes:
    """Return the body, or its first `max_bytes`."""
    parts, left = [], max_bytes
    with _wake_threshold(response) as wake_after:
        while left > 0 and (part := await response.content.read(left)):
            parts.append(part)
            left -= len(part)
            missing = (response.content_length or 0) - response.content.total_bytes
            # Up to one TLS record may have left the kernel without being decrypted yet. Waiting for those bytes would hang.
            wake_after(min(WAKE_BYTES, missing - TLS_RECORD_BYTES))
    return b"".join(parts)


@contextmanager
def _wake_threshold(response: aiohttp.ClientResponse) -> Iterator[Callable[[int], None]]:
    """Yield a function that sets how many bytes the kernel collects before it wakes the event loop (`SO_RCVLOWAT`).

    Without that, each packet of a slow link costs one iteration of the event loop.
    """
    transport = response.connection.transport if response.connection else None
    sock = transport.get_extra_info("socket") if transport else None

    def wake_after(count: int) -> None:
        if sock is not None:
            with suppress(OSError):  # The socket may have been closed.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, max(1, count))

    try:
        yield wake_after
    finally:
        wake_after(1)


def _no_answer(api_address: str, error: Exception) -> Unavailable:
    if isinstance(error, _NotAMember | ssl.SSLCertVerificationError | aiohttp.ServerFingerprintMismatch):
        return Unavailable("peer.wrong_certificate", address=api_address)
    return Unavailable("peer.unreachable", address=api_address, error=str(error) or "client.timed_out")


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
