"""Describe tasks as `tellStatus` does, with their files, URIs, servers and peers.

`StatusReader` collects what the replicated state lacks: the contents of torrents, and the details from the aria2c
that runs a download. The functions below it only convert.
"""

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from msgspec.structs import replace

from ariacluster.credential_detection import redact_tracker
from ariacluster.domain import task_validation
from ariacluster.domain.causes import Cause, cause_of, details_of
from ariacluster.domain.documents.torrent import Torrent
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import FINAL, Task, TaskState, name_of
from ariacluster.domain.url_parser import fields, split
from ariacluster.protocol.task_resources import LiveResource, LiveServer
from ariacluster.timing import loop_time
from ariacluster_node.api.services import Services
from ariacluster_node.extras.aria2_rpc.client_paths import client_dir, client_path
from ariacluster_node.extras.aria2_rpc.errors import error_fields
from ariacluster_node.extras.aria2_rpc.gids import gid_of, paired_gid
from ariacluster_node.extras.aria2_rpc.options import shown_urls
from ariacluster_node.extras.aria2_rpc.task_lists import STOPPED, WAITING, TaskLists, aria2_status, is_active
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.state.api_resources import really_seeds
from ariacluster_node.state.file_locations import Folders, folders_of, target_folders
from ariacluster_node.tasks.contained_files import (
    FETCH_TIMEOUT_S,
    MAX_CACHED_BYTES,
    Contents,
    TaskContents,
    has_more_files,
)
from ariacluster_node.tasks.seeding_status import SeedingStatus

Struct = dict[str, Any]

METADATA = "[METADATA]"
"""The prefix of the path that aria2 shows for a magnet link's metadata. Clients skip such downloads."""

PIECE_LENGTH = 1024 * 1024
"""aria2's default piece length in bytes, which is reported for downloads other than torrents."""

METADATA_PIECE_LENGTH = 16 * 1024
"""Piece length of a magnet link's metadata (BEP 9)."""

MAX_PIECES = 2**23
"""Limit of the pieces in a generated bitfield, because their number comes from another node and may be huge."""

LIVE_TIMEOUT_S = 1.0
"""Time to wait for details from the node that runs a download. After that, the node's previous answer is used."""

LIVE_MAX_AGE_S = 5.0
"""Age in seconds from which details of active torrents are fetched again for a list."""

MAX_REFRESHED_TORRENTS = 20
"""Limit of torrents whose details are fetched for one list, so that a list with hundreds of them stays fast."""

ACTIVE_MAX_AGE_S = 0.25
"""Time in seconds for which a list of all active tasks is used again. Nodes report their progress once a second."""

MAX_ACTIVE_LISTS = 20
"""Limit of cached results of `tellActive`. There is one for each set of keys that clients ask for."""

LIVE_KEYS = frozenset({"bitfield", "files"})
"""The keys of `tellStatus` whose values only the aria2c that runs the download knows."""

CONTENT_KEYS = LIVE_KEYS | {"bittorrent", "numPieces", "pieceLength"}
"""The keys of `tellStatus` for which the torrent file must be read."""

MAX_CACHED = 1_000
"""Limit of the downloads whose last details from their node's aria2c are cached."""

_NO_PROGRESS = Progress(attempt=0)


class Summary(NamedTuple):
    """One entry that replaces a list of files if the list is too long for the response."""

    item: Struct
    length: int
    """The number of entries in the full list."""
    size: int
    """The bytes that the paths in the full list take together."""


class LazyList:
    """A long list whose items are computed one by one while it is encoded, and only as far as the response has room.

    `summary` replaces the list if it doesn't fit.
    """

    def __init__(self, items: Callable[[], Iterable[Struct]]) -> None:
        self._items = items
        self.summary: Summary | None = None

    def __iter__(self) -> Iterator[Struct]:
        return iter(self._items())


class StatusReader:
    """Collect the progress, torrent contents and live details that `tellStatus` needs, and cache them briefly."""

    def __init__(self, services: Services, lists: TaskLists, contents: TaskContents) -> None:
        self._live_details = services.live_details
        self._status_reporter = services.status_reporter
        self._replica = services.replica
        self._node_status = services.node_status
        self._lists = lists
        self._contents = contents
        self._active: dict[tuple[str, ...], tuple[float, list[Struct]]] = {}
        """Recent results of `tellActive` with their time, by the requested keys. Many clients ask for the same every second."""
        services.replica.watch(lambda _: self._active.clear())
        self._live: OrderedDict[str, LiveResource] = OrderedDict()
        """The last details from the aria2c that runs each download, by GID, the oldest first."""
        self._asked_at: dict[str, float] = {}
        """When each torrent's details were last requested for a list, by task id."""

    async def describe(self, tasks: Sequence[Task], keys: Sequence[str] = ()) -> LazyList:
        """Return the answer of `tellStatus` for each task, with these keys, or with all if `keys` is empty."""
        if any(task.progress_node or is_active(task) for task in tasks if task.attempt):
            await self._status_reporter.refresh()
        folders = folders_of(self._replica.state.members)
        tasks = [_at_destination(task, folders) if len(task.copies) > 1 else task for task in tasks]
        contents = await self._contents_of(tasks) if not keys or not CONTENT_KEYS.isdisjoint(keys) else {}
        wanted, seeding = frozenset(keys), SeedingStatus(self._replica, self._node_status, folders)

        def describe(task: Task) -> Struct:
            if not task.attempt:  # A task that has never started has no progress to look up.
                return status_of(task, None, contents.get(task.id), None, wanted)
            progress = self._lists.progress(task)
            obstacle = seeding.obstacle(task) if task.seeder and not really_seeds(task, progress) else ""
            return status_of(task, progress, contents.get(task.id), self.latest(task), wanted, obstacle)

        return LazyList(lambda: map(describe, tasks))

    async def describe_one(self, task: Task, keys: Sequence[str]) -> Struct:
        """Describe a task with the latest details from its node."""
        is_asked = is_active(task) and task.result is None and (not keys or not LIVE_KEYS.isdisjoint(keys))
        live = await self.refresh(task) if is_asked else None
        [found] = await self.describe([task], keys)
        if live and "numSeeders" in found:
            # The number of seeders must agree with `getPeers`. The number in the status report is a second old.
            found["numSeeders"] = str(live.seeders)
        return found

    async def describe_active(self, keys: Sequence[str]) -> list[Struct]:
        """Describe all active tasks. The result is cached for `ACTIVE_MAX_AGE_S`, or until the state changes."""
        now = loop_time()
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
        """Fetch the task's live details from the node that runs it. If that fails, return the last known details."""
        if is_active(task):
            with contextlib.suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(LIVE_TIMEOUT_S):
                    answer = await self._live_details.ask_aria2(task)
                if answer.running:
                    self._live[gid_of(task)] = answer
                    self._live.move_to_end(gid_of(task))
                    if len(self._live) > MAX_CACHED:
                        self._live.popitem(last=False)
        return self.latest(task)

    async def _refresh_all(self, tasks: Iterable[Task]) -> None:
        """Refresh the active torrents whose details are old: the state lacks the progress of their files."""
        now = loop_time()
        self._asked_at = {task_id: at for task_id, at in self._asked_at.items() if now - at < LIVE_MAX_AGE_S}
        due = (task for task in tasks if task.document and not task.result and task.id not in self._asked_at)
        chosen = list(islice(due, MAX_REFRESHED_TORRENTS))
        self._asked_at |= {task.id: now for task in chosen}
        await asyncio.gather(*map(self.refresh, chosen))

    def latest(self, task: Task) -> LiveResource | None:
        """Return the cached live details of a task that still downloads or seeds, or None."""
        return self._live.get(gid_of(task)) if task.result is None or task.seeding else None

    async def _contents_of(self, tasks: Iterable[Task]) -> dict[str, Contents]:
        """Return the file lists of the torrents and Metalinks among these tasks, by task id.

        Reading stops at a time limit, and before the lists would push each other out of the cache.
        """
        found: dict[str, Contents] = {}
        deadline, room = loop_time() + FETCH_TIMEOUT_S, MAX_CACHED_BYTES // 2
        for task in filter(has_more_files, tasks):
            if contents := await self._contents.read(task, deadline):
                found[task.id] = contents
                room -= contents.memory_bytes
                if room < 0:
                    break
        return found


def _at_destination(task: Task, folders: Folders) -> Task:
    """Return the task with its delivered copy first, so that clients see the file names that it has at its destination.

    That holds even if a client has moved those files away. Another copy's names may belong to a different download at the
    destination, and Sonarr deletes the path of a download that it has imported.
    """
    targets, downloader = target_folders(task, folders), task.result.folder if task.result else ""
    arrived = [copy for copy in task.copies if copy.is_keeper and copy.arrived_at]
    destination = min(arrived, key=lambda copy: (copy.folder not in targets, copy.folder != downloader), default=None)
    copies = sorted(task.copies, key=lambda copy: copy is not destination)
    return replace(task, copies=tuple(copies))


def is_document_link(task: Task) -> bool:
    """Return whether the task downloads the content of a torrent or Metalink, as far as is known so far."""
    return task.torrent is not None or task_validation.has_document_link(task.spec)


def status_of(
    task: Task,
    progress: Progress | None = None,
    contents: Contents | None = None,
    live: LiveResource | None = None,
    wanted: frozenset[str] = frozenset(),
    obstacle: str = "",
) -> Struct:
    """Return the answer of `tellStatus`, with the `wanted` keys, or with all if none is given.

    `live` has the last details from the aria2c that runs the task. `obstacle` is a message if a torrent should seed but can't.
    """
    state = aria2_status(task)
    progress = progress or _NO_PROGRESS
    current = progress if state == "active" else _NO_PROGRESS
    torrent = contents.torrent if contents else None
    total, completed = _lengths(task, progress)
    info_hash = task.info_hash
    piece_length, piece_count = _piece_layout(info_hash, torrent, live, total)
    status: Struct = {
        "completedLength": str(completed),
        "connections": str(current.connections),
        "dir": client_dir(task),
        "downloadSpeed": str(current.speed),
        "gid": gid_of(task),
        "numPieces": str(piece_count),
        "pieceLength": str(piece_length),
        "status": state,
        "totalLength": str(total),
        "uploadLength": str(max(task.uploaded, progress.uploaded)),
        "uploadSpeed": str(current.upload_speed),
    }
    if task.failures or state not in WAITING:
        status |= error_fields(task, obstacle)
    keys = wanted or CONTENT_KEYS  # A client that names no keys gets the costly ones, too.
    if "files" in keys:
        status["files"] = _file_list(task, contents, live, total, completed)
    if "bitfield" in keys and (bitfield := _bitfield(task, live, piece_count)) is not None:
        status["bitfield"] = bitfield
    if current.checked:
        status["verifiedLength"] = str(min(current.checked, total))
    elif current.checked == 0:
        status["verifyIntegrityPending"] = "true"
    if task.metadata:
        status["following"] = task.id
    if info_hash:
        status |= {"infoHash": info_hash, "numSeeders": str(current.seeders)}
        if state not in STOPPED:
            status["seeder"] = _flag(task.state is TaskState.COMPLETED and not obstacle)
        if "bittorrent" in keys:
            status["bittorrent"] = _bittorrent(task, torrent)
    return _only(status, wanted)


def metadata_status(download: Task, wanted: frozenset[str]) -> Struct:
    """Return the answer of `tellStatus` for the finished download of a torrent's metadata; see `gids.find_download`."""
    [file] = download.files_in()
    path = _metadata_path(file.path) if _is_magnet(download) else _path_of(download, file.path)
    status = status_of(download) | {
        "dir": client_dir(replace(download, result=None)),
        "files": [_file(1, path, file.length, file.length, uris_of(download))],
        "followedBy": [paired_gid(download.id)],
    }
    return _only(status, wanted)


def _only(status: Struct, wanted: frozenset[str]) -> Struct:
    return {key: value for key, value in status.items() if key in wanted} if wanted else status


def _lengths(task: Task, progress: Progress) -> tuple[int, int]:
    """Return the task's `totalLength` and `completedLength`."""
    if task.result is not None:
        total = downloaded = task.result_bytes
    else:
        total = progress.total if progress.total and not task.torrent else task.size
        downloaded = progress.completed
    if not total and (task.result or task.document) and task.state is not TaskState.COMPLETED:
        # Clients must not take an empty download for complete too early, so it gets one byte that `_arrived` holds back.
        total = 1
    return total, _arrived(task, downloaded, total)


def _arrived(task: Task, downloaded: int, length: int) -> int:
    """Return the `completedLength` of a file or task, which stays one byte short until the task is completed.

    Sonarr and others take an active download with all its bytes for a complete one that seeds. They would look for files
    that are not published or delivered yet.
    """
    return downloaded if task.state is TaskState.COMPLETED or not length else min(downloaded, length - 1)


def _piece_layout(info_hash: str, torrent: Torrent | None, live: LiveResource | None, total: int) -> tuple[int, int]:
    """Return the piece length and the number of pieces. A torrent's pieces include those of its unselected files."""
    if torrent is not None:
        return torrent.piece_length, -(-torrent.size // torrent.piece_length)
    length = METADATA_PIECE_LENGTH if info_hash else PIECE_LENGTH
    if live and live.piece_length:
        length = live.piece_length
    return length, live.piece_count if live and live.piece_count else -(-total // length)


def _bitfield(task: Task, live: LiveResource | None, piece_count: int) -> str | None:
    if task.result:
        return _full_bitfield(piece_count)
    return _finished_pieces(task, live) or None


def _finished_pieces(task: Task, live: LiveResource | None) -> str:
    """Return the last known bitfield of an unfinished download in hex; empty if there is none."""
    recorded = task.checkpoint.pieces.hex() if task.checkpoint else ""
    if live and live.pieces and (not recorded or is_active(task)):
        return live.pieces
    return recorded


def _full_bitfield(pieces: int) -> str:
    """Return the bitfield of a complete download in hex: a bit per piece, the highest bit first, padded to bytes."""
    full_bytes, rest = divmod(min(pieces, MAX_PIECES), 8)
    return "ff" * full_bytes + (f"{0xFF00 >> rest & 0xFF:02x}" if rest else "")


def _bittorrent(task: Task, torrent: Torrent | None) -> Struct:
    described: Struct = {"info": {"name": task.torrent.name}} if task.torrent else {}
    if torrent is None:
        links = fields(split(task.spec.urls[0]).query, "tr") if task.spec.urls else ()
        return described | {"announceList": [[redact_tracker(link)] for link in links]}
    # The passkey of a private torrent may have any form, and some sites repeat it in the comment.
    redact = _tracker_server if torrent.is_private else redact_tracker
    described["announceList"] = [[redact(url) for url in tier] for tier in torrent.trackers]
    described["mode"] = "single" if torrent.single else "multi"
    if torrent.comment and not torrent.is_private:
        described["comment"] = torrent.comment
    # A creation date beyond 32 bits is left out, because XML-RPC can't encode it. Some torrents have it in milliseconds.
    if 0 < torrent.created < 2**31:
        described["creationDate"] = torrent.created
    return described


def _tracker_server(url: str) -> str:
    parts = split(url)
    return f"{parts.scheme}://{parts.host}:{parts.port}/***"


def _file_list(
    task: Task, contents: Contents | None, live: LiveResource | None, total: int, completed: int
) -> Iterable[Struct]:
    if contents and contents.files:
        files = LazyList(partial(_content_files, task, contents, _finished_pieces(task, live)))
        if len(contents.files) > 1:
            whole = _file(1, _path(task), total, completed, [])
            files.summary = Summary(whole, len(contents.files), contents.path_bytes)
        return files
    if live or (task.result and task.result.file_count > 1):
        return LazyList(partial(_files, task, total, completed, live))
    # Most downloads have one file, and a plain list is encoded faster.
    return list(_files(task, total, completed, live))


def _content_files(task: Task, contents: Contents, pieces: str) -> Iterator[Struct]:
    for number, (file, done) in enumerate(zip(contents.files, contents.completed(task, pieces), strict=True), 1):
        path = client_path(task, file.path)
        yield _file(number, path, file.length, _arrived(task, done, file.length), [], file.selected)


def _files(task: Task, total: int, completed: int, live: LiveResource | None) -> Iterator[Struct]:
    """Yield the `files` entries of a task whose full list of files was not read from a torrent or Metalink.

    If some files are unknown, one entry stands for all, so that no client takes a part for the whole.
    """
    files: Sequence[tuple[str, int, int]] = ()
    if task.result and len(task.result.files) == task.result.file_count:
        files = [(file.path, file.length, file.length) for file in task.files_in()]
    elif live and not (task.result or task.torrent or task.is_group):
        files = [(file.path, file.length, file.completed) for file in live.files if _is_below(file.path)]
    for number, (path, length, done) in enumerate(files, 1):
        uris = uris_of(task) if number == 1 else []
        yield _file(number, client_path(task, path), length, _arrived(task, done, length), uris)
    if not files:
        yield _file(1, _path(task), total, completed, uris_of(task))


def _path(task: Task) -> str:
    """Return the path of a download that is one file or whose files are unknown; empty until the origin has named it."""
    if _is_magnet(task) and not (task.metadata or task.files_in()):
        return _metadata_path(next(iter(fields(split(task.spec.urls[0]).query, "dn")), task.info_hash))
    # A dry run has no file. If it had a path, a client might import another download's file of that name.
    if task.is_dry_run:
        return ""
    if task.failures and task.state is TaskState.FAILED and cause_of(task.failures[-1].message) is Cause.NAME_TAKEN:
        return client_path(task, str(details_of(task.failures[-1].message).get("path", "")))
    is_named = task.spec.out or task.document or task.result or task.checkpoint or is_active(task)
    return _path_of(task, name_of(task)) if is_named else ""


def _metadata_path(name: str) -> str:
    return METADATA + name.replace("/", "-")


def _path_of(task: Task, name: str) -> str:
    if not _is_below(name):
        return ""
    return client_path(task, f"{task.spec.dir}/{name}" if task.spec.dir else name)


def _is_below(path: str) -> bool:
    """Return whether a relative path names something inside its folder, and not the folder itself or its parent.

    Clients delete the path of a download that they remove. A file has no name until its server answers, and the name in a link
    can be anything.
    """
    return {"", ".", ".."}.isdisjoint(path.split("/"))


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
    if task.metadata or _is_magnet(task):
        return []
    status = "used" if task.attempt and (task.state in FINAL or is_active(task)) else "waiting"
    urls = task.spec.document.mirrors if task.spec.document else shown_urls(task)
    return [{"status": status, "uri": url} for url in urls]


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
