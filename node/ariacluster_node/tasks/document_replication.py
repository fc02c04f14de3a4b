"""Store documents and replicate them to all nodes. A document is a torrent, a Metalink, or a page of a group's listing.

An upload is stored on a majority of the voters before its task is accepted. Every node fetches the documents that the state
refers to, so that any node can run the task, and deletes those that have been unused for a while.
"""

import asyncio
from collections.abc import Mapping

import structlog
from msgspec.structs import replace

from ariacluster.domain.documents import file_selection
from ariacluster.domain.errors import AriaClusterError, InvalidInput, NoQuorum, NotFound, Unavailable
from ariacluster.domain.member import Member
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import MAX_DOCUMENT, Document, TaskSpec, digest_of
from ariacluster.messages import message
from ariacluster.timing import loop_time
from ariacluster_node.aria2.document_file import DocumentFile, file_of
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.raft.interface import SECOND_DISK_TIMEOUT_S
from ariacluster_node.state.replica import QUORUM_TIMEOUT, Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.storage.uploaded_documents import DocumentFolder
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, finish_in_thread, holding_thread_slot
from ariacluster_node.tasks.document_parsing import decode_upload, describe_document, metalink_parts

log = structlog.get_logger()

REPLICATION_TIMEOUT_S = 8.0
"""Seconds for which a document is offered to the voters, and for which each offer waits for their answers."""

CHECK_INTERVAL_S = 30.0
"""Seconds between checks of the whole state for missing and unused documents."""

READY_INTERVAL_S = 1.0
"""Replaces `CHECK_INTERVAL_S` while this node's copy of the state is incomplete, so that the first check comes soon."""

KEEP_UNUSED_S = 3_600.0
"""Seconds to keep an unused document: its task may still be being submitted, or not have reached this node."""

MAX_PARTS = 1_000
"""Maximum number of tasks that an uploaded Metalink is split into.

A Metalink with more downloads stays one task, because each task reads the whole document.
"""

CHUNK_SIZE = 5_000
"""Number of tasks that are checked before the event loop continues with other work. That takes about 1 ms."""


class Documents:
    """The documents on this node and their replication to the others."""

    def __init__(self, replica: Replica, folder: DocumentFolder, peer_client: PeerClient, clock: Clock) -> None:
        self._replica = replica
        self._folder = folder
        self._peer_client = peer_client
        self._clock = clock
        self._local: set[str] | None = None
        """The digests of the documents on this node's disk; None until the folder has been read."""
        self._unneeded_since: dict[str, float] = {}
        self._skips_second_disk_until = float("-inf")
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    # -- upload --------------------------------------------------------------------------------------------------

    async def add(self, kind: str, text: str, options: Mapping[str, str], *, is_strict: bool = True) -> Document:
        """Decode and check an uploaded torrent or Metalink (base64 in `text`), and store it on a majority of the voters.

        Raises `InvalidInput` with the name of the field or option, and `NoQuorum` if no majority stores the document. With
        `is_strict`, every file that `options` select must exist.
        """
        # One slot is held for all steps. Otherwise each waiting request would keep its decompressed document in memory.
        async with holding_thread_slot():
            data = await finish_in_thread(decode_upload, kind, text)
            document = await finish_in_thread(describe_document, kind, data, options, is_strict)
            await self._store_local(document.digest, data)
        await self._replicate(document.digest, data)
        return document

    async def keep(self, file: DocumentFile) -> Document:
        """Store the torrent or Metalink that a link has led to, on this node only. Others fetch it once a task refers to it."""
        document = await asyncio.to_thread(describe_document, file.kind, file.data, {})
        await self._store_local(document.digest, file.data)
        return document

    async def share(self, file: DocumentFile) -> Document:
        """Store the torrent or Metalink that a link has led to on a majority of the voters. Raises `NoQuorum`."""
        document = await self.keep(file)
        await self._replicate(document.digest, file.data)
        return document

    async def store(self, data: bytes) -> str:
        """Store the page of a listing on a majority of the voters, and return its digest. Raises `NoQuorum`."""
        if len(data) > MAX_DOCUMENT:
            raise InvalidInput("listing.too_large")
        digest = await finish_in_thread(digest_of, data)
        await self._store_local(digest, data)
        await self._replicate(digest, data)
        return digest

    async def size_of(self, document: Document, options: Mapping[str, str], *, is_strict: bool) -> int:
        """Return the size in bytes of the document's files that `options` select; 0 if it is unknown.

        Raises `InvalidInput` for a wrong option, and `Unavailable` if the document can't be fetched now.
        """
        # The slot is taken before the document is read. Otherwise each waiting request would have it in memory.
        async with holding_thread_slot():
            data = await self.data_of(document.digest)
            return (await finish_in_thread(describe_document, document.kind, data, options, is_strict)).size

    async def file_of(self, document: Document, options: Mapping[str, str]) -> DocumentFile:
        """Return the document in the form that aria2 needs. Raises `NotFound` if no node can send it now."""
        try:
            data = await self.data_of(document.digest)
        except Unavailable:
            raise NotFound("failure.no_document") from None
        return await asyncio.to_thread(file_of, document.kind, data, options)

    async def split_metalink(self, spec: TaskSpec, options: Mapping[str, str]) -> list[TaskSpec]:
        """Return one task spec for each download that aria2 makes of an uploaded Metalink.

        `options` are the decrypted options of `spec`.
        """
        assert spec.document is not None
        async with holding_thread_slot():
            parts = await finish_in_thread(
                metalink_parts, spec.document, await self.data_of(spec.document.digest), options
            )
        if len(parts) > MAX_PARTS:
            return [spec]
        return [
            replace(spec, document=document, options=spec.options | {file_selection.SELECT_FILE: selection})
            for selection, document in parts.items()
        ]

    async def data_of(self, digest: str) -> bytes:
        """Return a document, from another node if necessary. Raises `Unavailable` if none can send it now."""
        await self.ensure_local(digest)
        try:
            return await self.read(digest)
        except NotFound as error:  # The document was damaged on disk, and is being fetched again.
            raise Unavailable("document.try_again", error=error.message) from None

    async def _store_local(self, digest: str, data: bytes) -> None:
        await self._folder.put(digest, data)
        (await self._local_digests()).add(digest)
        self._unneeded_since[digest] = self._clock.monotonic()

    async def _replicate(self, digest: str, data: bytes) -> None:
        """Return once a majority of the voters has the document, or this node is standalone. Raises `NoQuorum`."""
        deadline = loop_time() + REPLICATION_TIMEOUT_S
        while problem := await self._send_to_majority(digest, data):
            # The voters may just have gone. Until its lease has expired, their leader still confirms that all is well.
            await asyncio.sleep(min(QUORUM_TIMEOUT, deadline - loop_time()))
            # Afterwards this node is standalone, or there is a majority again, perhaps of other voters.
            await self._replica.sync_for_write(fall_back=True)
            if not self._replica.standalone and loop_time() >= deadline:
                raise NoQuorum(problem)
        await self._send_to_second_disk(digest, data)

    async def _send_to_second_disk(self, digest: str, data: bytes) -> None:
        """On the only voter: try briefly to store the document on a connected node, as the log does with its task."""
        consensus, members = self._replica.consensus, self._replica.state.members
        if len(consensus.status().voters) > 1 or loop_time() < self._skips_second_disk_until:
            return
        connected = [follower.node for follower in consensus.followers() if follower.connected]
        try:
            async with asyncio.timeout(SECOND_DISK_TIMEOUT_S):
                for member in filter(None, map(members.get, connected)):
                    if not await self._send_to(member, digest, data):
                        return
        except TimeoutError:
            # A listing has many pages, and each of them would wait again.
            self._skips_second_disk_until = loop_time() + REPLICATION_TIMEOUT_S

    async def _send_to_majority(self, digest: str, data: bytes) -> str:
        """Send a document to the other voters. Return a message that says why no majority has it, or an empty string.

        A standalone node needs no majority.
        """
        status, me = self._replica.consensus.status(), self._replica.node_id
        receivers = [member for member in self._replica.state.members.values() if member.id in status.voters]
        missing = len(status.voters) // 2 + 1 - (me in status.voters)
        if missing <= 0 or self._replica.standalone:
            return ""
        refusals: list[str] = []
        async with asyncio.TaskGroup() as group:
            pending = {
                group.create_task(self._send_to(member, digest, data)) for member in receivers if member.id != me
            }
            deadline = self._clock.monotonic() + REPLICATION_TIMEOUT_S
            while missing > 0 and pending and (time_left := deadline - self._clock.monotonic()) > 0:
                done, pending = await asyncio.wait(pending, timeout=time_left, return_when=asyncio.FIRST_COMPLETED)
                for send in done:
                    if refusal := send.result():
                        refusals.append(refusal)
                    else:
                        missing -= 1
            for send in pending:
                send.cancel()
        if missing <= 0:
            return ""
        return refusals[0] if refusals else "document.no_majority"

    async def _send_to(self, member: Member, digest: str, data: bytes) -> str:
        """Send a document to a node.

        Return a message that says why the node has not stored it, or an empty string if it has.
        """
        try:
            await self._peer_client.send_document(member, digest, data)
        except AriaClusterError as error:
            log.info("document rejected", node=member.name, reason=error.detail)
            return message("document.refused", node=member.name, error=error.message)
        return ""

    # -- other nodes ----------------------------------------------------------------------------------------------

    async def accept(self, digest: str, data: bytes) -> None:
        """Store a document sent by another node."""
        await self._store_local(digest, data)

    async def read(self, digest: str) -> bytes:
        """Return a document from this node's disk, without asking other nodes. Raises `NotFound` if it isn't here."""
        data = await self._folder.get(digest)
        if data is None:
            # The document may have been damaged on disk, so it is fetched again.
            (await self._local_digests()).discard(digest)
            self._wake()
            raise NotFound("document.missing")
        return data

    async def ensure_local(self, digest: str) -> None:
        """Fetch the document if it is missing here. Raises `Unavailable` if no other node can send it now."""
        if digest in await self._local_digests() or await self._fetch(digest):
            return
        raise Unavailable("document.unavailable")

    # -- the loop -----------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Fetch missing documents and delete unused ones, until cancelled."""
        self._wake()
        while True:
            await self._wake.wait(CHECK_INTERVAL_S if self._replica.has_all_tasks else READY_INTERVAL_S)
            try:
                if self._replica.has_all_tasks:
                    await self._round()
            except AriaClusterError as error:
                log.warning("document check postponed", reason=error.detail)

    async def _round(self) -> None:
        needed = await self._needed_digests()
        local = await self._local_digests()
        for digest in sorted(needed - local):
            await self._fetch(digest)
        now = self._clock.monotonic()
        for digest in list(local):
            if digest in needed:
                self._unneeded_since.pop(digest, None)
            elif now - self._unneeded_since.setdefault(digest, now) > KEEP_UNUSED_S:
                await self._folder.remove(digest)
                local.discard(digest)
                del self._unneeded_since[digest]

    async def _needed_digests(self) -> set[str]:
        """Return the digests of the documents that tasks refer to. A task that is added meanwhile causes another check."""
        needed: set[str] = set()
        for number, task_id in enumerate(list(self._replica.state.order.values()), 1):
            task = self._replica.state.tasks.get(task_id)
            needed.update(_digests_of(task))
            if number % CHUNK_SIZE == 0:
                await asyncio.sleep(0)
        return needed

    async def _fetch(self, digest: str) -> bool:
        me = self._replica.node_id

        def may_be_silent(member: Member) -> bool:
            return bool(member.lost_since) or self._replica.is_cut_off_from(member.id)

        # Each silent node costs seconds, in which the only node with the document may go to sleep.
        for member in sorted(self._replica.state.members.values(), key=may_be_silent):
            if member.id == me:
                continue
            try:
                await self._store_local(digest, await self._peer_client.fetch_document(member, digest))
            except AriaClusterError:
                continue
            log.info("document fetched", node=member.name, digest=digest)
            return True
        return False

    async def _local_digests(self) -> set[str]:
        if self._local is None:
            self._local = await self._folder.list_digests()
        return self._local

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None or any(self._is_missing(change.after) for change in applied.changes):
            self._wake()

    def _is_missing(self, task: Task | None) -> bool:
        return not (self._local or set()).issuperset(_digests_of(task))


def _digests_of(task: Task | None) -> tuple[str, ...]:
    """Return the digests of the documents that the task needs."""
    if task is None:
        return ()
    if group := task.spec.group:
        trees = (group.tree, *(commit.tree for commit in group.commits))
        return (*group.listing.pages, *filter(None, trees))
    return (task.document.digest,) if task.document else ()
