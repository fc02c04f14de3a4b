"""Transfers between nodes: `PeerSource` fetches, `TransferServer` answers, and `Bandwidth` shares the speed limit with aria2.

Nodes that get the same files at the same time form a chain, so that each link carries them once in each direction.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotFound, NotReady
from ariacluster.domain.member import Member
from ariacluster.timing import loop_time
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import DIGEST_BYTES, Inventory, Source
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.transfer import FAST_PIECE_BYTES, check_lengths, time_factor, whole_file
from ariacluster_node.system.concurrency import Throttle

RETRY_DELAY_S = 0.2
"""Seconds until the senders are asked again after all of them have failed."""

NOT_READY_S = 10.0
"""Seconds to wait for a node that has not applied the same log entries yet, or is moving the files into place."""

UPSTREAM_S = 1.0
"""The base timeout in seconds for `PIECE_BYTES` from the previous node in a chain.

A slower node is skipped for the duration of the timeout, and for twice as long after each further failure. It is used again at
once if the other senders are slow, too.
"""

UPSTREAM_HOP_S = 0.5
"""Seconds that each node ahead in a chain adds to `UPSTREAM_S`."""

MAX_PASS_OVER_S = 300.0
"""Maximum seconds for which a slow node of a chain is skipped."""

SENDING_S = 2.0
"""Seconds after its last piece for which a node counts as sending."""


class _Skipped(NamedTuple):
    """The time for which a slow node of a chain is not asked."""

    until: float
    """The end, in loop time."""
    seconds: float


def generation_in(inventory: Inventory) -> str:
    """Return the id of the generation of the running file that an inventory offers; empty if it offers none."""
    return next((file.generation.id for file in inventory.files if file.generation), "")


class PeerSource(Source):
    """A `Source` that fetches files from other nodes, and tries the next node if one fails.

    Args:
      locate: Returns how the files are named on other nodes, and the nodes that can send them now.
      upstream: Returns the nodes that receive the same files ahead of this one in the chain, the nearest first.
      patience: For how many seconds each kind of error is retried.
    """

    def __init__(
        self,
        peers: PeerClient,
        locate: Callable[[], tuple[FilesRef, Sequence[Member]]],
        upstream: Callable[[], Sequence[Member]] = list,
        patience: Mapping[type[AriaClusterError], float] | None = None,
    ) -> None:
        self.version = ""
        """The version of the files in the last inventory."""
        self.errors: list[AriaClusterError] = []
        """The errors that this source has raised. Several requests may fail together, and a transfer raises any of them."""
        self.generation = ""
        """The id of the generation in the last inventory; empty unless that was one of a running download."""
        self._peers = peers
        self._locate = locate
        self._upstream = upstream
        self._patience = patience or {NotReady: NOT_READY_S}
        self._is_trusting = True
        """False once a damaged block has arrived. Then the chain is bypassed, and the senders check each block."""
        self._failed_at: dict[str, float] = {}
        self._skipped: dict[str, _Skipped] = {}
        """The nodes of the chain that have been too slow, by id."""
        self._direct_s = 0.0
        """Duration in seconds of the last read that bypassed the chain, per `PIECE_BYTES`."""

    async def inventory(self) -> Inventory:
        async def ask(member: Member, ref: FilesRef) -> Inventory:
            inventory = await self._peers.fetch_inventory(member, ref)
            await asyncio.to_thread(check_lengths, inventory)
            self.version, self.generation = ref.version, generation_in(inventory)
            return inventory

        return await self._first_answer(ask)

    async def read(self, number: int, offset: int, length: int) -> bytes:
        chain = [node for node in self._upstream() if self._is_trusting and not self._is_skipped(node)]
        if chain:
            nearest, timeout = chain[0], max(UPSTREAM_S, 2 * self._direct_s) + UPSTREAM_HOP_S * len(chain)
            ref = self._locate()[0]._replace(kind=FilesKind.ARRIVING, generation=self.generation)
            try:
                async with asyncio.timeout(timeout * time_factor(length)):
                    return await self._peers.read_data(nearest, ref, number, offset, length)
            except AriaClusterError, TimeoutError:
                self._skip(nearest, timeout)

        def ask(member: Member, ref: FilesRef) -> Awaitable[bytes]:
            ref = ref._replace(generation=self.generation)
            is_suspect = ref.kind is FilesKind.STORED and not self._is_trusting
            return self._peers.read_data(
                member, ref._replace(kind=FilesKind.SUSPECT) if is_suspect else ref, number, offset, length
            )

        began = loop_time()
        data = await self._first_answer(ask)
        self._direct_s = (loop_time() - began) / time_factor(length)
        # If the direct read was slow, too, go back to the chain: nodes that bypass it share the sender's link, which
        # slows down all of them.
        if self._direct_s > UPSTREAM_S:
            self._skipped.clear()
        return data

    async def digests(self, number: int, first: int) -> bytes:
        return await self._first_answer(lambda member, ref: self._peers.fetch_digests(member, ref, number, first))

    def distrust(self) -> None:
        self._is_trusting = False

    def _is_skipped(self, node: Member) -> bool:
        return node.id in self._skipped and self._skipped[node.id].until >= loop_time()

    def _skip(self, node: Member, timeout: float) -> None:
        """Leave a slow node out of the chain: for `timeout` seconds at first, and then twice as long each time."""
        if not self._is_skipped(node):
            before = self._skipped.get(node.id)
            seconds = min(2 * before.seconds if before else timeout, MAX_PASS_OVER_S)
            self._skipped[node.id] = _Skipped(loop_time() + seconds, seconds)

    async def _first_answer[T](self, request: Callable[[Member, FilesRef], Awaitable[T]]) -> T:
        """Return the first answer to `request`. Senders that have failed recently are asked last."""
        began = loop_time()
        while True:
            ref, senders = self._locate()
            errors: list[AriaClusterError] = []
            for member in sorted(senders, key=lambda member: self._failed_at.get(member.id, 0)):
                try:
                    return await request(member, ref)
                except AriaClusterError as error:
                    self._failed_at[member.id] = loop_time()
                    errors.append(error)
            waited = loop_time() - began
            if not any(
                isinstance(error, kind) and waited < limit for error in errors for kind, limit in self._patience.items()
            ):
                self.errors.append(errors[0] if errors else NotFound("failure.copy"))
                raise self.errors[-1]
            await asyncio.sleep(RETRY_DELAY_S)


class StoredSource(Source):
    """A `Source` for a copy in this node's folder, from which other nodes fetch.

    `on_fault` is called if a file is missing or changed. If the copy `is_suspect`, each block is compared with its digest
    before it is sent, because a disk can corrupt files silently.
    """

    def __init__(
        self, files: StoredFiles, manifest_id: str, on_fault: Callable[[], None], *, is_suspect: bool = False
    ) -> None:
        self._files = files
        self._manifest_id = manifest_id
        self._on_fault = on_fault
        self._is_suspect = is_suspect

    async def inventory(self) -> Inventory:
        manifest = await self._files.from_manifests(lambda manifests: manifests.get(self._manifest_id))
        if manifest is None or manifest.moves:
            self._on_fault()
            raise NotFound("failure.copy")
        files = (
            replace(
                whole_file(f.name, f.size, f.modified, f.digests),
                checksum=f.checksum,
                is_public=f.is_public,
                content_id=f.content_id,
                fingerprint=f.fingerprint,
            )
            for f in manifest.files
        )
        return Inventory(files=tuple(files))

    async def read(self, number: int, offset: int, length: int) -> bytes:
        with self._reporting():
            return await self._files.read(self._manifest_id, number, offset, length, is_suspect=self._is_suspect)

    async def digests(self, number: int, first: int) -> bytes:
        with self._reporting():
            return (await self._files.digests(self._manifest_id, number, first))[first * DIGEST_BYTES :]

    def distrust(self) -> None:
        self._is_suspect = True

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except AriaClusterError:
            self._on_fault()
            raise


class Receiver(Protocol):
    """A transfer that gets a share of the node's download limit."""

    @property
    def speed(self) -> int:
        """Bytes per second."""

    @property
    def is_active(self) -> bool:
        """Whether the transfer needs its share now."""


class Bandwidth:
    """Divides a node's download limit between aria2 and the transfers from other nodes or to the hub mirror's clients.

    Each running download or transfer gets an equal share, and aria2 also gets what the transfers don't use.
    """

    def __init__(self) -> None:
        self.throttle = Throttle(lambda: self._part(self._active))
        self.sent_at = float("-inf")
        """When (loop time) this node last sent a piece."""
        self._transfers: list[Receiver] = []
        self._limit = self._downloads = 0

    @property
    def speed(self) -> int:
        """Bytes per second that the transfers receive."""
        return sum(transfer.speed for transfer in self._transfers)

    @property
    def is_sending(self) -> bool:
        """Whether this node has sent bytes to another one within the last `SENDING_S`."""
        return loop_time() - self.sent_at < SENDING_S

    def divide(self, limit: int, downloads: int) -> int:
        """Set the node's limit (bytes/s, 0 for none) and its number of running downloads. Return the limit for aria2."""
        self._limit, self._downloads = limit, downloads
        return max(self._part(downloads), limit - self.speed) if limit else 0

    @contextmanager
    def used_by(self, transfer: Receiver) -> Iterator[None]:
        """Count the transfer among those that share the limit, for the duration of the block."""
        self._transfers.append(transfer)
        try:
            yield
        finally:
            self._transfers.remove(transfer)

    @property
    def _active(self) -> int:
        return sum(transfer.is_active for transfer in self._transfers)

    def _part(self, users: int) -> int:
        """Return the share of the limit (bytes/s) for this many downloads or transfers; the whole limit if there are none."""
        return max(1, self._limit * users // (self._downloads + self._active)) if self._limit and users else self._limit


class TransferServer:
    """Answers the requests of other nodes' transfers, within this node's upload limit.

    `sources` opens each kind of files. `pass_on` reads those that are arriving.
    """

    def __init__(
        self,
        replica: Replica,
        bandwidth: Bandwidth,
        sources: Mapping[FilesKind, Callable[[FilesRef], Awaitable[Source]]],
        pass_on: Callable[[FilesRef, int, int, int], Awaitable[bytes]],
    ) -> None:
        self._pass_on = pass_on
        self._replica = replica
        self._bandwidth = bandwidth
        self._sources = sources
        self._throttle = Throttle(self._upload_limit)

    async def inventory(self, ref: FilesRef) -> Inventory:
        """Return the files that `ref` names, with their sizes and known digests."""
        return await (await self._open(ref)).inventory()

    async def read(self, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        """Return bytes of a file from `offset` on: at least one, and up to `length`."""
        if not 0 < length <= FAST_PIECE_BYTES:
            raise InvalidInput("peer.range", most=FAST_PIECE_BYTES, field="length")
        if ref.generation and ref.kind not in (FilesKind.RUNNING, FilesKind.ARRIVING):
            raise Conflict("file_error.outdated")  # A finished file has no generation.
        # A hand-off is not throttled, because it gives up if it is slow, and this node may be about to stop.
        length = length if ref.kind is FilesKind.PARTIAL else await self._throttle.take(length)
        self._bandwidth.sent_at = loop_time()
        if ref.kind is FilesKind.ARRIVING:
            return await self._pass_on(ref, number, offset, length)
        return await (await self._open(ref)).read(number, offset, length)

    async def digests(self, ref: FilesRef, number: int, first: int) -> bytes:
        """Return the digests of one or more blocks of a file, from the block `first` on."""
        return await (await self._open(ref)).digests(number, first)

    async def _open(self, ref: FilesRef) -> Source:
        if ref.kind not in self._sources:
            raise NotFound("failure.copy")
        return await self._sources[ref.kind](ref)

    def _upload_limit(self) -> int:
        member = self._replica.state.members.get(self._replica.node_id)
        return member.limits.upload_limit if member else 0
