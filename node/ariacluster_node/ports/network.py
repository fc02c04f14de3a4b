"""Discovery, other nodes, origin servers and notification services."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple, Protocol

import msgspec

from ariacluster.domain.cluster_choice import JoinRequest, Membership, NodeInfo
from ariacluster.domain.partial import Partial, PartialFile
from ariacluster.domain.task import TaskSpec
from ariacluster.protocol.peers import Overview, ReportFrame
from ariacluster.protocol.resources import LiveResource, TaskFilesResource


class Discovery(Protocol):
    """Service discovery on the LAN."""

    async def start(self, own: NodeInfo) -> None:
        """Announce this node and listen for others. Logs a warning if multicast does not work."""

    async def update(self, own: NodeInfo) -> None:
        """Announce changed properties of this node."""

    def nodes(self) -> list[NodeInfo]:
        """Return the other nodes that are announced now."""

    def query(self) -> None:
        """Ask all nodes to answer again, which takes up to a second. Cheap enough for every few seconds."""

    @property
    def duplicate_ids(self) -> tuple[str, ...]:
        """`host:port` of nodes that announce the id of this node: somebody copied its data folder."""

    async def stop(self) -> None:
        """Withdraw the announcement. Idempotent."""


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


class PeerResponse(Protocol):
    """Response of another node. Header names are case-insensitive."""

    status: int
    headers: Mapping[str, str]

    def blocks(self) -> AsyncIterator[bytes]:
        """Yield the body as it arrives. `Unavailable` if the connection is lost."""


class FileRange(NamedTuple):
    """Bytes of a task's file. `file`: its number, from 1."""

    task_id: str
    file: int
    offset: int
    length: int


class PeerClient(Protocol):
    """HTTP client for the other nodes. `api_address` is `host:port` of a node's API.

    Every method raises `Unavailable` if the node does not answer, and otherwise the error that it answers.
    """

    async def request_join(self, api_address: str, join_request: JoinRequest) -> Membership:
        """Ask a member for the cluster's id, key and addresses."""

    async def exchange_nodes(self, api_address: str, own: NodeInfo) -> list[NodeInfo]:
        """Introduce this node; returns the other node first, then the nodes that it knows."""

    def report_stream(self, api_address: str) -> AbstractAsyncContextManager[ReportStream]:
        """Open a stream of status reports to the leader, for as long as the block runs.

        Entering raises `NoLeader` if that node does not lead, `Forbidden` if this node has another cluster key.
        """

    async def fetch_live(self, api_address: str, task_id: str) -> LiveResource:
        """Fetch what the aria2c of that node reports about a running task."""

    async def fetch_files(self, api_address: str, task_id: str) -> TaskFilesResource:
        """List the files of a task that are on that node."""

    def request_file(
        self, api_address: str, method: str, path: str, headers: Mapping[str, str]
    ) -> AbstractAsyncContextManager[PeerResponse]:
        """Send a request for a file of any size. `path` includes the query. The response may be an error."""

    async def read_file(self, api_address: str, part: FileRange) -> bytes:
        """Read the first bytes of the range, at least one. `Conflict` if the file has changed since its download."""

    async def file_digest(self, api_address: str, part: FileRange) -> str:
        """Return the SHA-256 of the range in hex. `NotReady` until the download is completed."""

    async def transfer_leadership(self, api_address: str, node: str) -> None:
        """Let the leader hand over to the voter with the id `node`, or to any voter if `node` is empty."""

    async def send_document(self, api_address: str, digest: str, data: bytes) -> None:
        """Send an uploaded document; returns once it is on the other node's disk."""

    async def fetch_document(self, api_address: str, digest: str) -> bytes:
        """Fetch an uploaded document. `NotFound` if the node does not have it."""

    async def describe_partial(self, api_address: str, task_id: str, attempt: int) -> Partial:
        """List the files of a partial download that attempt number `attempt`, on this node, continues.

        Raises `NotReady` while the other node's aria2c still writes, or while that node has not applied the attempt yet:
        ask again. `NotFound` if there is nothing to resume.
        """

    async def read_partial(
        self, api_address: str, task_id: str, attempt: int, file: PartialFile, offset: int, length: int
    ) -> bytes:
        """Read `length` bytes of `file`, verified with the digest of the block. Errors as `describe_partial`."""


class Probe(msgspec.Struct, frozen=True, kw_only=True):
    """An origin server's response for a file. `size` in bytes, 0 if unknown. `validator`: from ETag and Last-Modified (see
    `domain.http_validators`), empty if there is no usable one. `status`: HTTP status.
    `media_type`: for example `text/html`. `redirected`: the final URL differs from the link. `is_empty`: the
    server says that there are no bytes."""

    size: int = 0
    validator: str = ""
    status: int = 0
    media_type: str = ""
    redirected: bool = False
    is_empty: bool = False


class OriginProbe(Protocol):
    """Requests to origin servers, without downloading the file. Never raises. `local_servers`: see `Job`."""

    async def probe(
        self, spec: TaskSpec, *, skip_head: bool = False, local_servers: tuple[str, ...] = ()
    ) -> Probe | None:
        """Return what the origin server says about the file. None if it does not answer in time, or for non-HTTP links.
        `skip_head`: ask with GET at once, because some servers answer HEAD differently."""

    async def is_unreachable(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> bool:
        """Return whether no origin server accepts a connection. False if the task uses a proxy or has no server."""


SendMessage = Callable[[str, str], Awaitable[None]]
"""Sends a text (the second argument) to a URL. Raises `Unavailable` with a reason that doesn't reveal the URL."""


class NotificationSender(Protocol):
    """Webhooks, push services and e-mail."""

    def open(self) -> AbstractAsyncContextManager[SendMessage]:
        """Prepare everything, so that messages leave at once. Raises `Unavailable`."""
