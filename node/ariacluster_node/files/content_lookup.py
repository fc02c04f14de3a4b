"""Find content by its checksum on the disks at home, and read it, whichever download or program has put it there.

A checksum is no permission. A node offers the files of listed downloads, which everybody who may add a download or use the hub
mirror may read anyway. Of other files, it offers only those that anybody could download. The exception is the user's
own file at a path that the request names: the asking node decides whether its download may take that.
"""

import asyncio
import posixpath
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping
from contextlib import aclosing, closing, suppress
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import msgspec

from ariacluster.domain.checksums import identifies_content
from ariacluster.domain.errors import AriaClusterError, Conflict, NotFound
from ariacluster.domain.member import Member
from ariacluster.domain.task import Task
from ariacluster.host.files import fstat
from ariacluster.timing import loop_time
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.content_copies import HeldFile, has_checksum, if_unchanged, read_pieces
from ariacluster_node.files.peer_transfers import PeerSource
from ariacluster_node.state import trust
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.checked_files import read_in_thread
from ariacluster_node.storage.interface import (
    MAX_CHECKSUMS,
    Arriving,
    BatchRequest,
    ContentAnswer,
    ContentRequest,
    Holding,
    ManifestFile,
    Source,
)
from ariacluster_node.storage.manifests import Fate, Manifests, retired_id
from ariacluster_node.storage.open_files import LocalFile
from ariacluster_node.storage.safe_paths import fingerprint_of
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.concurrency import in_turns, run_all
from ariacluster_node.system.shared_calls import SharedCalls

MIN_WAIT_S, MAX_WAIT_S = 2.5, 12.0
"""Seconds that a search waits for a node. A disk that has spun down needs about ten, which only pays for a large download."""

BYTES_PER_WAIT_S = 100_000_000
"""A search waits one more second for each so many bytes that it may save."""

REPLY_S = 0.5
"""A node stops waiting for its hub this many seconds before the search gives up, so that the rest of its answer counts."""

POLL_S = 0.5
"""Seconds between two searches of a task that waits for another download."""

STUCK_S = 30.0
"""A task stops waiting for other downloads once they have made no progress for this many seconds."""

GONE_S = 2.0
"""Seconds that a task goes on waiting after the other downloads have vanished. They may just be moving or reconnecting."""

MAX_HOLDINGS = 3
"""The most files that a node offers from its download folder for one checksum."""

MAX_PATH_CHARS = 255
"""The length at which the path of an offered file is cut, because another node has sent it."""

MAX_VERDICTS = 10_000
"""The most files of which a node remembers whether they have their checksum."""


class Holder(NamedTuple):
    """A node, and a file there that should have the wanted content."""

    member: Member
    holding: Holding

    @property
    def size(self) -> int:
        """The size of the file in bytes."""
        return self.holding.size

    @property
    def path(self) -> str:
        """The path below the download folder under which users know the file. A blob has only its repository."""
        return (self.holding.shown_path or self.holding.path or self.holding.repository)[-MAX_PATH_CHARS:]

    @property
    def name(self) -> str:
        """The last part of `path`."""
        return posixpath.basename(self.path)


class Found(NamedTuple):
    """The result of a search, by checksum. A checksum without a result has no entry."""

    holders: dict[str, list[Holder]]
    """The finished files, those of this node first."""
    arriving: dict[str, list[Arriving]]
    """The running downloads that will bring the content."""


class OutsideFiles(Protocol):
    """Files outside of the download folder that this node may offer, such as those in the cache of Hugging Face."""

    async def find(self, checksums: Collection[str], deadline: float) -> list[Holding]:
        """Return the files with these checksums, each with its `repository`. `deadline` is a loop time."""

    def open(self, holding: Holding, /) -> LocalFile:
        """Open a file that `find` has returned. Raises `NotFound` for any other file, and `OSError`. Blocking."""


@dataclass(eq=False)
class ContentLookup:
    """Asks this node and all reachable ones for content, and answers their requests."""

    replica: Replica
    files: StoredFiles
    peers: PeerClient
    node_status: NodeStatuses
    arriving: Callable[[Collection[str]], Iterable[Arriving]]
    """Returns this node's running downloads of these checksums."""

    def __post_init__(self) -> None:
        self.outside_files: OutsideFiles | None = None
        """Further files that this node offers. An extra sets this."""
        self._requests = SharedCalls[tuple[str, ContentRequest], ContentAnswer]()
        self._overdue: dict[str, asyncio.Task[ContentAnswer]] = {}
        """By node id: a request that a search has given up. The node is not asked again until that has ended."""
        self._proofs = SharedCalls[Holding, None]()
        self._verdicts: dict[Holding, bool] = {}
        """Whether the files of this node that it has hashed have their checksum."""

    async def run(self) -> None:
        """Wait until cancelled, and then stop the work that has outlived its callers."""
        await run_all(self._requests.run(), self._proofs.run())

    # -- ask ------------------------------------------------------------------------------------------------------

    async def find(self, checksums: Iterable[str], size: int = 0, paths: Mapping[str, str] | None = None) -> Found:
        """Return where these checksums are at home. Nodes that fail or hang count as having nothing.

        `size` is the bytes of the wanted content, if known. It decides how long the search waits for a node. `paths` has
        the destination of each checksum, where the user's own file may lie on any node.
        """
        found = Found({}, {})
        wanted = tuple(dict.fromkeys(filter(identifies_content, checksums)))
        for start in range(0, len(wanted), MAX_CHECKSUMS):
            some = wanted[start : start + MAX_CHECKSUMS]
            request = ContentRequest(some, size, tuple(paths[checksum] for checksum in some) if paths else ())
            async for member, answer in self._answers(request):
                async for holding in in_turns(answer.holdings):
                    found.holders.setdefault(holding.checksum, []).append(Holder(member, holding))
                for arriving in answer.arriving:
                    found.arriving.setdefault(arriving.checksum, []).append(arriving)
        return found

    async def holders_of(self, checksum: str, size: int) -> AsyncGenerator[Holder]:
        """Yield the files that have this checksum and size, those of the fastest node first, for a client that waits."""
        async with aclosing(self._answers(ContentRequest((checksum,), size))) as answers:
            async for member, answer in answers:
                for holding in answer.holdings:
                    if (holding.checksum, holding.size) == (checksum, size):
                        yield Holder(member, holding)

    async def _answers(self, request: ContentRequest) -> AsyncGenerator[tuple[Member, ContentAnswer]]:
        """Ask all nodes at once. Yield the answer of this node first, and the others as they come."""
        self._overdue = {node: call for node, call in self._overdue.items() if not call.done()}
        members = [member for member in self.replica.state.members.values() if self._may_ask(member.id)]
        calls = {self._requests.start((member.id, request), self._ask): member for member in members}
        deadline = _deadline_of(request)
        while calls:
            own = [call for call, member in calls.items() if member.id == self.replica.node_id]
            awaited = own or list(calls)
            done, _ = await asyncio.wait(awaited, timeout=deadline - loop_time(), return_when=asyncio.FIRST_COMPLETED)
            for call in done or awaited:
                member = calls.pop(call)
                if not done:
                    self._overdue[member.id] = call
                elif not call.cancelled():
                    yield member, call.result()

    def _may_ask(self, node: str) -> bool:
        is_reachable = node == self.replica.node_id or self.node_status.is_reachable(node)
        return is_reachable and node not in self._overdue

    async def _ask(self, question: tuple[str, ContentRequest]) -> ContentAnswer:
        node, request = question
        with suppress(AriaClusterError):
            if node == self.replica.node_id:
                return await self.answer(request)
            if member := self.replica.state.members.get(node):
                return await self.peers.fetch_content(member, request)
        return ContentAnswer()

    def source(self, holder: Holder) -> HeldFile | PeerSource:
        """Return a `Source` whose file 1 is the holder's. Its bytes may not have the checksum."""
        if holder.member.id == self.replica.node_id:
            return self._held(holder.holding)
        return PeerSource(self.peers, lambda: (_ref_of(holder, FilesKind.CONTENT), [holder.member]))

    async def small_files(self, member: Member, request: BatchRequest) -> dict[int, bytes]:
        """Return the contents of small files of a manifest on any node, by number. They may not have their checksums."""
        if member.id == self.replica.node_id:
            return await self.files.small_files(request)
        return await self.peers.fetch_batch(member, request)

    async def is_proved(self, holder: Holder) -> bool:
        """Let the holder hash its file, once, and return whether that has its checksum."""
        try:
            await self._ask_for_proof(holder)
        except AriaClusterError:
            return False
        return True

    async def read(self, holder: Holder, span: range) -> AsyncGenerator[bytes]:
        """Yield these bytes of a holder's file. Raises `AriaClusterError`, after which the caller may try another holder.

        If no trusted download has proved the content, the holder first hashes all of it, once.
        """
        if not holder.holding.is_proved:
            await self._ask_for_proof(holder)
        async with aclosing(read_pieces(self.source(holder), span)) as pieces:
            async for piece in pieces:
                yield piece

    async def _ask_for_proof(self, holder: Holder) -> None:
        if holder.member.id == self.replica.node_id:
            await self._prove(holder.holding)
        else:
            await self.peers.fetch_inventory(holder.member, _ref_of(holder, FilesKind.PROVEN_CONTENT))

    # -- answer ---------------------------------------------------------------------------------------------------

    async def answer(self, request: ContentRequest) -> ContentAnswer:
        """Return the files and the running downloads with these checksums that this node may offer."""
        checksums = set(filter(identifies_content, request.checksums))
        # The downloads come first, so that one that ends meanwhile is among the files.
        arriving = tuple(self.arriving(checksums))
        holdings = []
        if self.outside_files:
            holdings = await self.outside_files.find(checksums, _deadline_of(request) - REPLY_S)
        # The outside files count even if the download folder is away.
        with suppress(AriaClusterError):
            holdings = await self._stored(checksums) + holdings
            if request.paths:
                holdings += await read_in_thread(self._users_files, request)
        undamaged = [holding async for holding in in_turns(holdings) if self._verdicts.get(holding, True)]
        return ContentAnswer(tuple(undamaged), arriving)

    def _users_files(self, request: ContentRequest) -> list[Holding]:
        """Return the user's own files at the paths of the request, without reading them. Blocking."""
        holdings = []
        for checksum, path in zip(request.checksums, request.paths, strict=False):
            with suppress(OSError, AriaClusterError), closing(self.files.open_unlisted(path)) as file:
                status = fstat(file.descriptor)
                holdings.append(Holding(checksum, status.st_size, fingerprint_of(status), is_public=False, path=path))
        return holdings

    async def _stored(self, checksums: Collection[str]) -> list[Holding]:
        """Return the files with these checksums in the download folder that may be offered, and don't look changed."""

        def query(manifests: Manifests) -> list[tuple[str, Fate, dict[int, ManifestFile]]]:
            # The rows are read at one moment, because a removal moves them to a retired manifest with another id.
            with manifests.current():
                return [
                    (manifest_id, manifests.fate_of_manifest(manifest_id), manifests.files_of(manifest_id, numbers))
                    for manifest_id, numbers in manifests.with_checksums(checksums).items()
                ]

        by_checksum: dict[str, list[Holding]] = {}
        for manifest_id, fate, rows in await self.files.from_manifests(query):
            files, faults, unsure = await self.files.look_at(rows)
            is_trusted, touched = self._is_trusted_group(manifest_id), set(unsure)
            async for number, file in in_turns(files.items()):
                is_allowed = fate is Fate.LISTED or (fate is Fate.GONE and file.is_public)
                if number in faults or not is_allowed:
                    continue
                is_proved = is_trusted and not (file.is_doubted or number in touched)
                holding = Holding(
                    checksum=file.checksum,
                    size=file.size,
                    fingerprint=file.fingerprint,
                    manifest=manifest_id,
                    number=number,
                    is_proved=is_proved,
                    is_public=file.is_public,
                    changed_at=file.changed_at,
                    shown_path=posixpath.join(posixpath.dirname(file.path), posixpath.basename(file.name or file.path)),
                )
                by_checksum.setdefault(file.checksum, []).append(holding)
        return [holding for holdings in by_checksum.values() for holding in holdings[:MAX_HOLDINGS]]

    def _is_trusted_group(self, manifest_id: str) -> bool:
        """Return whether the manifest is that of a listed group whose checksums no stranger can have forged.

        The checksum of a single download is no proof: it may be that of the torrent behind its link.
        """
        state = self.replica.state
        group = state.tasks.get(manifest_id)
        return group is not None and not trust.may_be_forged(group, state.members)

    async def own_source(self, ref: FilesRef) -> Source:
        """Return a `Source` for a file that this node has offered to another one. For a proof, hash the file first."""
        try:
            holding = msgspec.json.decode(ref.version, type=Holding)
        except msgspec.MsgspecError, UnicodeError:
            raise NotFound("peer.no_file") from None
        if not identifies_content(holding.checksum):
            raise NotFound("peer.no_file")
        # Nobody gets a user's own file without knowing its checksum.
        if ref.kind is FilesKind.PROVEN_CONTENT or holding.path:
            await self._prove(holding)
        return self._held(holding)

    def _held(self, holding: Holding) -> HeldFile:
        return HeldFile(holding.size, lambda: self._open(holding))

    def _open(self, holding: Holding) -> LocalFile:
        """Open an offered file of this node. Raises `NotFound` if its place has other content by now. Blocking."""
        if holding.repository:
            if self.outside_files is None:
                raise NotFound("peer.no_file")
            return self.outside_files.open(holding)
        if holding.path:
            return if_unchanged(self.files.open_unlisted(holding.path), holding)
        try:
            file = self.files.open_now(holding.manifest, holding.number)
        except NotFound:
            # The file's download may have been removed since the offer.
            file = self.files.open_now(retired_id(holding.manifest), holding.number)
        if (file.entry.checksum, file.entry.size) != (holding.checksum, holding.size):
            file.close()
            raise NotFound("peer.no_file")
        file.reader = self.files.reads.watch(holding.manifest, holding.number, holding.size)
        return file

    async def _prove(self, holding: Holding) -> None:
        """Raise `Conflict` unless a file of this node has its checksum."""
        if holding not in self._verdicts:
            await asyncio.shield(self._proofs.start(holding, self._hash))
        if not self._verdicts.get(holding):
            raise Conflict("failure.checksum")

    async def _hash(self, holding: Holding) -> None:
        self._verdicts[holding] = await has_checksum(self._held(holding), holding.size, holding.checksum)
        drop_oldest(self._verdicts, MAX_VERDICTS)


class Turn:
    """Decides, from one search after the other, whether a task waits for another download of the same content.

    It waits for those that already use their server, and for those that were added before it. So no two wait for each other.
    It never waits if it has a server that the other download lacks, because that one may be much faster. `task` is None for a
    reader that has no download. Nothing waits for such a reader, so all downloads are ahead of it.
    """

    def __init__(self, task: Task | None, servers: Iterable[str]) -> None:
        self.waits_for = ""
        """The id of the task that is waited for; empty for none."""
        self._task = task
        self._servers = set(servers)
        self._ahead: set[Arriving] = set()
        self._deadline = 0.0

    def must_wait(self, arriving: Iterable[Arriving]) -> bool:
        """Note the downloads of the content that a search has found, and return whether the task goes on waiting."""
        ahead = {other for other in arriving if self._is_ahead(other) and self._servers.issubset(other.servers)}
        if not ahead:
            self._deadline = min(self._deadline, loop_time() + GONE_S)
        elif ahead != self._ahead:
            self._deadline = loop_time() + STUCK_S
            self.waits_for = min(ahead, key=lambda other: (not other.uses_origin, other.seq)).task
        self._ahead = ahead
        if loop_time() >= self._deadline:
            self.waits_for = ""
        return bool(self.waits_for)

    def _is_ahead(self, other: Arriving) -> bool:
        if self._task is None:
            return True
        return other.task != self._task.id and (other.uses_origin or other.seq < self._task.seq)


def _deadline_of(request: ContentRequest) -> float:
    """Return the loop time at which a search that begins now gives up."""
    return loop_time() + min(MIN_WAIT_S + request.size / BYTES_PER_WAIT_S, MAX_WAIT_S)


def _ref_of(holder: Holder, kind: FilesKind) -> FilesRef:
    return FilesRef("content", kind, msgspec.json.encode(holder.holding).decode())
