"""Take a task's file from a disk at home: that of another task with the same request, or any with the same checksum.

A torrent can use the files that are at its destination already.
"""

import asyncio
import posixpath
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

from msgspec.structs import replace

from ariacluster.domain import aria2_options
from ariacluster.domain.checksums import identifies_content
from ariacluster.domain.documents.file_selection import selected_numbers
from ariacluster.domain.documents.torrent import read_torrent
from ariacluster.domain.error_codes import WRONG_CHECKSUM
from ariacluster.domain.errors import AriaClusterError, NotFound
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member
from ariacluster.domain.name_conflicts import naming_of
from ariacluster.domain.task import Task, may_run
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import is_one_file
from ariacluster.messages import message
from ariacluster.timing import loop_time
from ariacluster_node.aria2.piece_check import check_pieces, fingerprint_if_sized, pieces_of
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.content_copies import copy_content
from ariacluster_node.files.content_lookup import POLL_S, ContentLookup, Holder, Turn
from ariacluster_node.files.link_check import Choice, LinkCheck, name_without_server
from ariacluster_node.files.peer_transfers import Bandwidth, PeerSource
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.state.commands import Move, RecordIncident, Withdraw
from ariacluster_node.state.file_locations import folders_of, is_wanted_in, senders_of
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.state.queries.same_files import files_hash
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage import transfer
from ariacluster_node.storage.checked_files import read_in_thread
from ariacluster_node.storage.interface import (
    DownloadStorage,
    Holding,
    Incoming,
    Inventory,
    InventoryFile,
    ManifestFile,
    PublishRequest,
    RefusedFile,
    RowsRequest,
    Source,
    StagedFile,
)
from ariacluster_node.storage.safe_paths import parts_of
from ariacluster_node.system.concurrency import Throttle
from ariacluster_node.tasks.document_replication import Documents
from ariacluster_node.worker.attempt_results import wrong_checksum
from ariacluster_node.worker.reconcile import content_hash

SENT_BACK_S = 5.0
"""A task that returns this soon after its move to its files was sent back, because that node takes no tasks now."""

MAX_WAIT_S = 300
"""The longest pause before a task looks for its files again. The pauses grow, because each try adds to the history."""

_STAGED_PATH = "file"
"""The path of a reused file in the staging folder."""

USUAL_BYTES = 300_000_000
"""The size that a search assumes for a file whose server has not been asked yet; see `ContentLookup.find`."""

_RunTransfer = Callable[[Source, Incoming, tuple[Throttle, ...]], Awaitable[Inventory]]
"""A function that runs a task's transfer within the given speed limits."""


class FileReuse:
    """Copies the file of a completed task (`Task.source`) from a node that has it, as the download of a new task."""

    def __init__(self, replica: Replica, storage: DownloadStorage, peers: PeerClient, bandwidth: Bandwidth) -> None:
        self._replica = replica
        self._storage = storage
        self._peers = peers
        self._bandwidth = bandwidth

    async def fetch(
        self, task: Task, name: str, receive: Callable[[Source, tuple[Throttle, ...]], Awaitable[Inventory]]
    ) -> int:
        """Stage the file of `task.source` as the complete download of `task`, and return its size in bytes.

        The file will be published as `name`. `receive` copies the files of a source into the task's staging folder, within
        the given speed limits. Raises `NotFound` if the file is gone or has changed.
        """
        source = self._replica.state.tasks.get(task.source)
        result = source.result if source else None

        def locate() -> tuple[FilesRef, list[Member]]:
            current = self._replica.state.tasks.get(task.source)
            if current is None or result is None or current.result != result:
                raise NotFound("failure.copy")
            senders = senders_of(current, folders_of(self._replica.state.members), self._replica.no_path_to)
            return FilesRef(current.id, FilesKind.STORED, result.manifest), senders

        inventory = await receive(PeerSource(self._peers, locate), _throttles(self._replica, task, self._bandwidth))
        received = [(file.size, file.length) for file in inventory.files]
        if result is None or received != [(result.total_bytes, result.total_bytes)]:
            raise NotFound("failure.copy")
        modified = inventory.files[0].modified if task.spec.options.get("remote-time") == "true" else 0
        await _stage(self._storage, task, transfer.whole_file(name, result.total_bytes, modified), task.spec.checksum)
        return inventory.length


@dataclass(frozen=True)
class ContentSearch:
    """Looks for a file with a task's checksum at home, or waits for another download of it, and copies that."""

    replica: Replica
    storage: DownloadStorage
    lookup: ContentLookup
    bandwidth: Bandwidth
    link_check: Callable[[Task], LinkCheck]
    spec_of: Callable[[Task], TaskSpec]
    """Returns a task's spec with `may_use_logins` filled in (`RememberedLogins.spec_of`)."""
    turns: dict[str, Turn] = field(default_factory=dict, init=False)
    """The turns of the tasks that are searching, by task id."""

    async def fetch(self, task: Task, run: _RunTransfer) -> int | None:
        """Stage the content as the complete download of `task`, and return its size. None if its server must send it.

        Raises `GatewayError` if the server has another file than the one with the task's checksum.
        """
        checksum = task.spec.checksum or ""
        if await _has_partial_download(self.storage, task):
            return None
        # A token gives access to the downloads, but not to the other files in their folder.
        lock = self.replica.state.lock
        is_guarded = lock is not None and lock.guards_users_files
        paths = None if is_guarded else {checksum: posixpath.join(task.spec.dir, name_without_server(task.spec))}
        turn = self.turns[task.id] = Turn(task, origins_of(task.spec))
        tried: set[Holding] = set()
        try:
            while True:
                found = await self.lookup.find([checksum], task.size or USUAL_BYTES, paths)
                if holders := [holder for holder in found.holders.get(checksum, ()) if holder.holding not in tried]:
                    tried.update(holder.holding for holder in holders)
                    choice = await self.link_check(task).choose(self.spec_of(task), holders)
                    for holder in choice.holders:
                        if (size := await self._copy(task, choice, holder, run)) is not None:
                            return size
                if not turn.must_wait(found.arriving.get(checksum, ())):
                    return None
                await asyncio.sleep(POLL_S)
        finally:
            del self.turns[task.id]

    async def _copy(self, task: Task, choice: Choice, holder: Holder, run: _RunTransfer) -> int | None:
        """Stage the holder's file and return its size, or return None if it fails or has other content."""
        source, holding = self.lookup.source(holder), holder.holding
        if holding.path and not await self.lookup.is_proved(holder):
            return None
        incoming = await self.storage.begin_receiving(task.id, task.spec.destination)
        throttles = _throttles(self.replica, task, self.bandwidth) if isinstance(source, PeerSource) else ()
        file = await copy_content(source, task.spec.checksum or "", incoming, lambda: run(source, incoming, throttles))
        if file is None:
            await self.storage.open(task.id, discard_existing=True, dir=task.spec.destination)
            return None
        named = transfer.whole_file(choice.name, file.size)
        await _stage(self.storage, task, named, checksum=None, home_note=choice.note_about(holder))
        return file.size


@dataclass
class ExistingFiles:
    """Completes a torrent with the files that are at its destination already, if they match its pieces."""

    replica: Replica
    storage: DownloadStorage
    documents: Documents
    peers: PeerClient
    _reading: asyncio.Lock = field(default_factory=asyncio.Lock, init=False)
    _moved_at: dict[str, float] = field(default_factory=dict, init=False)
    """When this node has last moved each task to its files, in loop time."""

    async def borrow(self, task: Task) -> int | None:
        """Record the files as the task's published ones, and return their size in bytes.

        Return None if the task has left for a node with its files, or must be downloaded. The history then says why.
        """
        if await _has_partial_download(self.storage, task):
            return None
        try:
            return await self._check_and_borrow(task)
        except AriaClusterError as error:
            # The history belongs to the cluster, so a node without a leader can't add to it.
            if not self.replica.standalone:
                event = RecordIncident(Kind.TASK_NOT_REUSED, self.replica.node_id, error.message, task=task.id)
                with suppress(AriaClusterError):
                    await self.replica.change(event)
            return None

    async def _check_and_borrow(self, task: Task) -> int | None:
        assert task.torrent is not None  # Only a task that `checks_existing_files` gets here.
        document = await self.documents.file_of(task.torrent, task.spec.options)
        torrent = await asyncio.to_thread(read_torrent, document.data)
        selected = document.to_publish(selected_numbers(task.spec.options, len(torrent.files)))
        if not selected:
            return None
        names = [file.name for file in document.files]
        # For aria2's clients, `out` names the torrent behind a link, and not its content.
        out = None if task.spec.from_rpc and task.linked_document else task.spec.out
        if out and torrent.single and "/" not in names[0]:
            names = [out]
        folder = "".join(f"{part}/" for part in parts_of(task.spec.dir))
        paths = [folder + name for name in names]
        largest = max(selected, key=lambda number: torrent.files[number - 1].length)
        if await self._leave_for_file(task, paths[largest - 1], torrent.files[largest - 1].length):
            return None

        def describe(number: int) -> ManifestFile:
            size = torrent.files[number - 1].length
            fingerprint = fingerprint_if_sized(self.storage.root, paths[number - 1], size)
            return ManifestFile(
                name=names[number - 1],
                size=size,
                modified=0,
                fingerprint=fingerprint,
                is_from_home=True,
                home_note=selected[number].home_note,
            )

        # The fingerprints are taken first, so that they reveal an edit during the check.
        files = await read_in_thread(lambda: list(map(describe, sorted(selected))))
        pieces = await asyncio.to_thread(pieces_of, torrent, selected)
        await check_pieces(torrent, self.storage.root, paths, pieces, self._reading)
        request = PublishRequest(task.id, task.attempt, task.spec.dir, content_hash(task.spec))
        naming = naming_of(task, is_destination=True)
        await self.storage.borrow(request._replace(files_hash=files_hash(task.spec), naming=naming), files)
        return sum(file.size for file in files)

    async def _leave_for_file(self, task: Task, path: str, size: int) -> bool:
        """Give the task up if another node has, or may have, a file of this size at `path`. Return whether it has left."""
        if not size or self.replica.standalone:
            return False
        with suppress(AriaClusterError):
            await read_in_thread(fingerprint_if_sized, self.storage.root, path, size)
            return False

        async def has_file(member: Member) -> bool | None:
            """Return None if the node doesn't answer."""
            with suppress(AriaClusterError):
                if not member.lost_since:
                    rows = await self.peers.fetch_rows(member, RowsRequest(task=task.id, size_of=path))
                    return rows.measured_bytes == size
            return None

        others = [member for member in self.replica.state.members.values() if member.folder != self.replica.folder]
        answers = dict(zip((member.id for member in others), await asyncio.gather(*map(has_file, others)), strict=True))
        command = self._command_for(task, others, answers)
        if command is not None:
            await self.replica.change(command)
        return command is not None

    def _command_for(self, task: Task, others: list[Member], answers: dict[str, bool | None]) -> Move | Withdraw | None:
        """Return the command that moves the task to its files or makes it wait for them; None to download it."""
        state, now = self.replica.state, loop_time()
        self._moved_at = {task_id: at for task_id, at in self._moved_at.items() if now - at < SENT_BACK_S}
        holders = [member for member in others if answers[member.id]]
        able = [member for member in holders if member.drain_until is None and may_run(member, task, state.settings)]
        if able and task.id not in self._moved_at:
            self._moved_at[task.id] = now
            reason = message("placement.chosen", node=able[0].name, reasons=["placement.files"])
            return Move(task.id, task.attempt + 1, able[0].id, reason, task.connections)
        # Of the nodes that don't answer, only a target is waited for. Otherwise every sleeping laptop would hold tasks up.
        answered = {member.folder for member in others if answers[member.id] is not None}
        folders = folders_of(state.members)
        silent = [
            member for member in others if member.folder not in answered and is_wanted_in(task, member.folder, folders)
        ]
        if not (holders or silent):
            return None
        code = "existing.elsewhere" if holders else "existing.unknown"
        reason = message(code, node=(holders or silent)[0].name, id=task.id)
        return Withdraw(task.id, task.attempt, reason, 1000 * min(10 * task.attempt**2, MAX_WAIT_S))


async def _has_partial_download(storage: DownloadStorage, task: Task) -> bool:
    """Return whether this node has bytes of the task. They are resumed, because other files might turn out to be damaged."""
    with suppress(AriaClusterError):
        return bool(task.data_node and await storage.completed_bytes(task.id))
    return False


async def recheck(storage: DownloadStorage, task: Task, refused: RefusedFile) -> int:
    """Make the refused file the task's complete download if it has the task's new checksum, and return its size.

    Raises `GatewayError` if it fails that checksum, too, and `NotFound` if it must be downloaded again.
    """
    wanted = task.spec.checksum or refused.fallback
    actual = await storage.checksum_of(task.id, wanted)
    request = PublishRequest(task.id, task.attempt, "")
    if actual == wanted:
        await storage.mark_complete(request._replace(content_hash=content_hash(task.spec)))
        return task.size
    if task.spec.checksum is None:
        raise NotFound("failure.checksum")
    await storage.mark_complete(request._replace(refused=replace(refused, checksum=wanted, attempt=task.attempt)))
    raise GatewayError(WRONG_CHECKSUM, wrong_checksum(task, actual))


def can_search(task: Task) -> bool:
    """Return whether any file with the task's checksum would complete it."""
    spec = task.spec
    if task.is_group or not identifies_content(spec.checksum):
        return False
    return is_one_file(spec) and task.linked_document is None and spec.options.get("dry-run") != "true"


def _throttles(replica: Replica, task: Task, bandwidth: Bandwidth) -> tuple[Throttle, ...]:
    def limit() -> int:
        # The user can change the speed limit without starting a new attempt, so it is read each time.
        options = replica.state.tasks.get(task.id, task).spec.options
        return int(aria2_options.size().normalize(options.get("max-download-limit", "0")))

    return Throttle(limit), bandwidth.throttle


async def _stage(
    storage: DownloadStorage, task: Task, file: InventoryFile, checksum: str | None, home_note: str = ""
) -> None:
    """Make the received file the task's complete download, to be published as `file.path`. A `checksum` is verified.

    For `home_note`, see `StagedFile`.
    """
    await storage.finish_receiving(task.id, Inventory(files=(replace(file, path=_STAGED_PATH),)), checksum)
    files = (StagedFile(_STAGED_PATH, file.path, is_from_home=True, home_note=home_note),)
    await storage.sync(PublishRequest(task.id, task.attempt, "", content_hash(task.spec), files=files))
