"""Describe tasks as `tellStatus` does, with their files, URIs, servers and peers.

`StatusReader` collects what the replicated state lacks: the contents of uploaded torrents, and the details from the aria2c
that runs a download. The functions below it only convert.
"""

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, TypeVar

from ariacluster.domain import task_validation
from ariacluster.domain.aria2_options import LAST_ERROR_CODE
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.file_selection import selected_numbers
from ariacluster.domain.task import FINAL, Document, Task, TaskState, name_of
from ariacluster.domain.torrent import Torrent
from ariacluster.domain.url_parser import fields, info_hash_of, split
from ariacluster.messages import to_text
from ariacluster.protocol.resources import LiveResource, LiveServer
from ariacluster_node.api.services import Services
from ariacluster_node.aria2_rpc.options import ROOT, absolute_folder
from ariacluster_node.aria2_rpc.task_lists import TaskLists, is_active
from ariacluster_node.system.credential_detection import redact_tracker, redact_url
from ariacluster_node.system.status_report import Progress
from ariacluster_node.tasks.uploads import Documents

Struct = dict[str, Any]

PIECE_LENGTH = 1024 * 1024
"""aria2's default, for downloads other than torrents."""

METADATA_PIECE_LENGTH = 16 * 1024
"""Piece length of a magnet link's metadata (BEP 9)."""

MAX_PIECES = 2**23
"""Limit of the pieces in a generated bitfield, because their number comes from another node and may be huge."""

STATUSES = {
    TaskState.PENDING: "waiting",
    TaskState.QUEUED: "waiting",
    TaskState.DOWNLOADING: "active",
    TaskState.DELIVERING: "active",
    TaskState.PAUSED: "paused",
    TaskState.COMPLETED: "complete",
    TaskState.FAILED: "error",
    TaskState.CANCELED: "removed",
}

REMOVED = 31
"""aria2's error code of a download that a user removed."""

LIVE_TIMEOUT_S = 1.0
"""Time limit for the node that runs a download, in seconds. After that, its last answer is used."""

LIVE_MAX_AGE_S = 5.0
"""Age in seconds from which details of active torrents are fetched again for a list."""

MAX_REFRESHED_TORRENTS = 20
"""Limit of torrents whose details are fetched for one list, so that a list with hundreds of them stays fast."""

ACTIVE_MAX_AGE_S = 0.25
"""Time in seconds for which a list of all active tasks is used again. Nodes report their progress once a second."""

MAX_ACTIVE_LISTS = 20
"""Limit of such lists: there is one for each set of keys that clients ask for."""

LIVE_KEYS = frozenset(
    {"bitfield", "files", "numPieces", "numSeeders", "pieceLength", "seeder", "uploadLength", "uploadSpeed"}
)
"""Keys whose values only the aria2c that runs a torrent knows."""

URL_LIVE_KEYS = frozenset({"bitfield", "files"})
"""The same for other downloads."""

TORRENT_TIMEOUT_S = 1.0
"""Time limit for torrents that this node has to fetch from another one, in seconds."""

MAX_CACHED = 1_000
"""Limit of cached answers, and of cached torrents."""

T = TypeVar("T")


class LazyList:
    """A list that may be long. Its items are computed one by one while it is encoded, and only as many as fit the response."""

    def __init__(self, items: Callable[[], Iterable[Struct]]) -> None:
        self._items = items

    def __iter__(self) -> Iterator[Struct]:
        return iter(self._items())


class StatusReader:
    def __init__(self, services: Services, lists: TaskLists, documents: Documents) -> None:
        self._live_details = services.live_details
        self._heartbeats = services.heartbeats
        self._lists = lists
        self._documents = documents
        self._active: dict[tuple[str, ...], tuple[float, list[Struct]]] = {}
        """Recent descriptions of all active tasks by keys: many clients ask for the same every second."""
        services.replica.watch(lambda _: self._active.clear())
        self._live: OrderedDict[str, LiveResource] = OrderedDict()
        self._asked_at: dict[str, float] = {}
        self._torrents: OrderedDict[str, Torrent] = OrderedDict()

    async def describe(self, tasks: Sequence[Task], keys: Sequence[str] = ()) -> LazyList:
        """Return the descriptions of the tasks. `keys`: the fields to return; all if there are none."""
        if any(map(is_active, tasks)):
            await self._heartbeats.refresh()
        torrents = await self._torrents_of(tasks)
        wanted = frozenset(keys)

        def describe(task: Task) -> Struct:
            torrent = torrents.get(task.spec.document.digest) if task.spec.document else None
            return status_of(task, self._lists.progress(task), torrent, self.latest(task), wanted)

        return LazyList(lambda: map(describe, tasks))

    async def describe_one(self, task: Task, keys: Sequence[str]) -> Struct:
        """Describe a task with the latest details from its node."""
        if not keys or not (LIVE_KEYS if is_document_link(task) else URL_LIVE_KEYS).isdisjoint(keys):
            await self.refresh(task)
        [found] = await self.describe([task], keys)
        return found

    async def describe_active(self, keys: Sequence[str]) -> list[Struct]:
        """Describe all active tasks. The result is cached for `ACTIVE_MAX_AGE_S`, or until the state changes."""
        now = asyncio.get_running_loop().time()
        cached_at, cached = self._active.get(tuple(keys), (now - ACTIVE_MAX_AGE_S, []))
        if now - cached_at < ACTIVE_MAX_AGE_S:
            return cached
        tasks = self._lists.active()
        if not keys or not LIVE_KEYS.isdisjoint(keys):
            await self._refresh_all(tasks)
        found = list(await self.describe(tasks, keys))
        if tasks == self._lists.active():
            if len(self._active) >= MAX_ACTIVE_LISTS:
                self._active.clear()
            self._active[tuple(keys)] = now, found
        return found

    async def refresh(self, task: Task) -> LiveResource | None:
        """Ask the node that runs the task, and return its answer or the last known one."""
        if is_active(task) and task.result is None:
            with contextlib.suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(LIVE_TIMEOUT_S):
                    answer = await self._live_details.fetch(task.id, relayed=False)
                if answer.running:
                    _remember(self._live, task.id, answer)
        return self.latest(task)

    async def _refresh_all(self, tasks: Iterable[Task]) -> None:
        """Refresh the active torrents whose details are old: the state has neither their files nor their peers."""
        now = asyncio.get_running_loop().time()
        self._asked_at = {task_id: at for task_id, at in self._asked_at.items() if now - at < LIVE_MAX_AGE_S}
        due = (task for task in tasks if is_active(task) and task.id not in self._asked_at and is_document_link(task))
        chosen = list(islice(due, MAX_REFRESHED_TORRENTS))
        self._asked_at |= {task.id: now for task in chosen}
        await asyncio.gather(*map(self.refresh, chosen))

    def latest(self, task: Task) -> LiveResource | None:
        """Return the last answer about an unfinished task."""
        return self._live.get(task.id) if task.result is None else None

    async def _torrents_of(self, tasks: Iterable[Task]) -> dict[str, Torrent]:
        """Return the uploaded torrents of these tasks by digest, as far as they can be read soon."""
        documents = {
            document.digest: document
            for task in tasks
            if (document := task.spec.document) is not None and document.kind == "torrent"
        }
        missing = [document for digest, document in documents.items() if digest not in self._torrents]
        clock = asyncio.get_running_loop().time
        deadline = clock() + TORRENT_TIMEOUT_S
        for document in missing:
            if clock() < deadline:
                await self._read_torrent(document, deadline)
        return {digest: self._torrents[digest] for digest in documents if digest in self._torrents}

    async def _read_torrent(self, document: Document, deadline: float) -> None:
        try:
            async with asyncio.timeout_at(deadline):
                await self._documents.ensure_local(document.digest)
            # Parsing has no deadline: it can't be stopped, and the client would get a wrong list of files.
            torrent = await self._documents.read_torrent(document)
        except (AriaClusterError, TimeoutError):
            return
        _remember(self._torrents, document.digest, torrent)


def is_document_link(task: Task) -> bool:
    return any(map(task_validation.is_document, task.spec.urls))


def _remember(cache: OrderedDict[str, T], key: str, value: T) -> None:
    cache[key] = value
    cache.move_to_end(key)
    if len(cache) > MAX_CACHED:
        cache.popitem(last=False)


def status_of(
    task: Task,
    progress: Progress | None = None,
    torrent: Torrent | None = None,
    live: LiveResource | None = None,
    wanted: frozenset[str] = frozenset(),
) -> Struct:
    """Return the answer of `tellStatus`. `torrent`: contents of an uploaded torrent. `live`: the last report of the aria2c that
    runs the task. `wanted`: the keys to return; all if there are none."""
    result, active = task.result, is_active(task)
    if progress is not None and progress.attempt != task.attempt:
        progress = None
    is_complete = task.state is TaskState.COMPLETED
    if result is not None:
        total, completed = result.total_bytes or int(not is_complete), _arrived(task, result.total_bytes)
    elif progress is not None:
        total = progress.total or task.size
        completed = _arrived(task, total) if 0 < total <= progress.completed else progress.completed
    else:
        total, completed = task.size, 0
    info_hash = _info_hash(task)
    piece_length = _piece_length(info_hash, torrent, live)
    pieces = -(-(torrent.size if torrent else total) // piece_length)
    status: Struct = {
        "completedLength": str(completed),
        "connections": str(progress.connections if active and progress else 0),
        "dir": _folder(task),
        "downloadSpeed": str(progress.speed if active and progress else 0),
        "gid": task.id,
        "numPieces": str(live.piece_count if live and live.piece_count else pieces),
        "pieceLength": str(piece_length),
        "status": "active" if active else STATUSES[task.state],
        "totalLength": str(total),
        "uploadLength": str(live.uploaded if live else 0),
        "uploadSpeed": str(live.upload_speed if live and active else 0),
    }
    if not wanted or "files" in wanted:
        files = LazyList(lambda: _files(task, total, completed, torrent, live))
        # Most downloads have one file, and a plain list is encoded faster.
        status["files"] = files if torrent or live or (result and len(result.files) > 1) else list(files)
    if is_complete and (not wanted or "bitfield" in wanted):
        status["bitfield"] = _full_bitfield(pieces)
    elif live and live.pieces:
        status["bitfield"] = live.pieces
    if info_hash:
        status["infoHash"] = info_hash
        status["numSeeders"] = str(live.seeders if live and active else 0)
        status["seeder"] = _flag(is_complete)
        if not wanted or "bittorrent" in wanted:
            status["bittorrent"] = _bittorrent(task, torrent)
    if task.state in FINAL:
        code, status["errorMessage"] = _error(task)
        status["errorCode"] = str(code)
    elif task.state is TaskState.PENDING and task.failures:
        status["errorMessage"] = to_text(task.failures[-1].message)  # without a code, which clients take for the end
    return {key: value for key, value in status.items() if key in wanted} if wanted else status


def _arrived(task: Task, length: int) -> int:
    """Return the completed bytes of a downloaded file or task. One is missing until the delivery has ended, because Sonarr
    and others take an active download with all its bytes for a complete one that seeds."""
    return length if task.state is TaskState.COMPLETED else max(0, length - 1)


def _folder(task: Task) -> str:
    """Return the task's folder with the name that it has at the first location, whose disk may have refused the given one."""
    if task.spec.dir and (files := task.files_in()):
        return absolute_folder("/".join(files[0].path.split("/")[:-1][: task.spec.dir.count("/") + 1]))
    return absolute_folder(task.spec.dir)


def _error(task: Task) -> tuple[int, str]:
    if task.state is TaskState.FAILED:
        last = task.failures[-1] if task.failures else None
        code = last.code if last and 0 < last.code <= LAST_ERROR_CODE else 1  # clients know only aria2's codes
        return code, to_text(task.reason or (last.message if last else ""))
    return (REMOVED if task.state is TaskState.CANCELED else 0), ""


def _info_hash(task: Task) -> str:
    if task.spec.document is not None:
        return task.spec.document.info_hash
    return info_hash_of(task.spec.urls[0]) if _is_magnet(task) else ""


def _piece_length(info_hash: str, torrent: Torrent | None, live: LiveResource | None) -> int:
    if torrent is not None:
        return torrent.piece_length
    if live is not None and live.piece_length:
        return live.piece_length
    return METADATA_PIECE_LENGTH if info_hash else PIECE_LENGTH


def _full_bitfield(pieces: int) -> str:
    """Return the bitfield of a complete download in hex: a bit per piece, the highest bit first, padded to bytes."""
    full_bytes, rest = divmod(min(pieces, MAX_PIECES), 8)
    return "ff" * full_bytes + (f"{0xFF00 >> rest & 0xFF:02x}" if rest else "")


def _bittorrent(task: Task, torrent: Torrent | None) -> Struct:
    described: Struct = {"info": {"name": torrent.name if torrent else name_of(task)}}
    if torrent is None:
        links = fields(split(task.spec.urls[0]).query, "tr") if task.spec.urls else ()
        return described | {"announceList": [[redact_tracker(link)] for link in links]}
    described["announceList"] = [[redact_tracker(url) for url in tier] for tier in torrent.trackers]
    described["mode"] = "single" if torrent.single else "multi"
    if torrent.comment:
        described["comment"] = torrent.comment
    if torrent.created:
        described["creationDate"] = torrent.created
    return described


def _files(
    task: Task, total: int, completed: int, torrent: Torrent | None, live: LiveResource | None
) -> Iterable[Struct]:
    result = task.result
    if result is not None and (torrent is None or len(result.files) == result.file_count):
        return (
            _file(
                number,
                f"{ROOT}/{file.path}",
                file.length,
                _arrived(task, file.length),
                uris_of(task) if number == 1 else [],
            )
            for number, file in enumerate(task.files_in(), 1)
        )
    if live is not None and live.files:
        return (
            _file(number, f"{ROOT}/{file.path}", file.length, file.completed, uris_of(task), file.selected)
            for number, file in enumerate(live.files, 1)
        )
    folder = _folder(task)
    if torrent is not None:
        wanted = selected_numbers(task.spec.options, len(torrent.files))
        top_folder = folder if torrent.single else f"{folder}/{name_of(task) if result else torrent.name}"
        return (
            _file(
                number,
                f"{top_folder}/{file.path}",
                file.length,
                _arrived(task, file.length) if result else 0,
                [],
                number in wanted,
            )
            for number, file in enumerate(torrent.files, 1)
            if not file.padding
        )
    return [_file(1, _path(task, folder, total), total, completed, uris_of(task))]


def _path(task: Task, folder: str, total: int) -> str:
    """Return the path of a download that is one file or whose files are unknown; empty until the origin has named it."""
    if _is_magnet(task) and not (is_active(task) and total):
        return f"[METADATA]{name_of(task)}"
    if task.spec.out or task.spec.document or is_active(task) or task.result:
        return f"{folder}/{name_of(task)}"
    return ""


def _is_magnet(task: Task) -> bool:
    return task.spec.document is None and bool(task.spec.urls) and task.spec.urls[0][:7].lower() == "magnet:"


def _file(number: int, path: str, length: int, completed: int, uris: Sequence[Struct], selected: bool = True) -> Struct:
    return {
        "completedLength": str(completed),
        "index": str(number),
        "length": str(length),
        "path": path,
        "selected": _flag(selected),
        "uris": uris,
    }


def uris_of(task: Task) -> list[Struct]:
    """Return the answer of `getUris`. Passwords are redacted."""
    if task.spec.document is not None or _is_magnet(task):
        return []
    status = "used" if is_active(task) or (task.state in FINAL and task.attempt) else "waiting"
    return [{"status": status, "uri": redact_url(url)} for url in task.spec.urls]


def servers_of(task: Task, live: LiveResource) -> list[Struct]:
    """Return the answer of `getServers`: every file has all servers, because aria2 does not say more."""
    servers = [
        {"currentUri": server.uri, "downloadSpeed": str(server.speed), "uri": server.uri}
        for server in live.servers
        if not _is_peer(server)
    ]
    return [{"index": str(number), "servers": servers} for number in range(1, max(1, len(live.files)) + 1)]


def peers_of(live: LiveResource) -> Iterable[Struct]:
    """Return the answer of `getPeers`. The pieces are known only for seeders, which have all of them."""
    return (
        {
            "amChoking": _flag(peer.choked),
            "bitfield": _full_bitfield(live.piece_count if peer.seeder else 0),
            "downloadSpeed": str(peer.speed),
            "ip": peer.address,
            "peerChoking": _flag(peer.choking),
            "peerId": peer.client,
            "port": str(peer.port),
            "seeder": _flag(peer.seeder),
            "uploadSpeed": str(peer.upload_speed),
        }
        for peer in live.peers
    )


def _flag(value: bool) -> str:
    return "true" if value else "false"


def _is_peer(server: LiveServer) -> bool:
    return "://" not in server.uri
