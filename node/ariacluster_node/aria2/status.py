"""Parse the status of aria2's downloads."""

import itertools
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any

import msgspec

from ariacluster.domain.errors import Unavailable
from ariacluster.protocol.task_resources import LivePeer
from ariacluster_node.aria2.interface import Detail, DetailFile, Download, Job
from ariacluster_node.aria2.rpc import Call, Refused, Rpc

KEYS = [
    "gid",
    "status",
    "totalLength",
    "completedLength",
    "bitfield",
    "pieceLength",
    "downloadSpeed",
    "uploadSpeed",
    "uploadLength",
    "numSeeders",
    "connections",
    "errorCode",
    "errorMessage",
    "dir",
    "infoHash",
    "seeder",
    "verifiedLength",
    "verifyIntegrityPending",
]
"""The status keys that the node asks aria2 for. By default, aria2 would also send every file of every torrent."""

_ALL_DOWNLOADS = 1_000_000
"""A count that makes aria2 list all downloads."""

_LIST_CALLS = (
    Call("aria2.tellActive", (KEYS,)),
    Call("aria2.tellWaiting", (0, _ALL_DOWNLOADS, KEYS)),
    Call("aria2.tellStopped", (0, _ALL_DOWNLOADS, KEYS)),
)

FIRST_SPEED_S = 0.05
"""Seconds after the start of a download in which aria2's speed is not believed."""


class Entry(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """One download as aria2 reports it. aria2 sends numbers as strings, so this must be decoded with `strict=False`."""

    gid: str
    status: str
    total_length: int = 0
    completed_length: int = 0
    bitfield: str = ""
    piece_length: int = 0
    download_speed: int = 0
    upload_speed: int = 0
    upload_length: int = 0
    num_seeders: int = 0
    connections: int = 0
    error_code: int = 0
    error_message: str = ""
    dir: str = ""
    info_hash: str = ""
    """Empty unless the download is a torrent or magnet link."""
    seeder: bool = False
    verified_length: int | None = None
    """The bytes that aria2's running check of the files has read; None without one."""
    verify_integrity_pending: bool = False
    """Whether a check waits for its turn. aria2 checks one download at a time."""

    @property
    def checked(self) -> int | None:
        """The bytes that have been checked; None unless a check is running or waiting."""
        if self.verified_length is None:
            return 0 if self.verify_integrity_pending else None
        # aria2 also counts the files of a torrent that are not selected.
        return min(self.verified_length, self.total_length)

    @property
    def length_without_gap(self) -> int:
        """The bytes before the first piece that is not finished."""
        # Each hex digit stands for four pieces, the first in its highest bit.
        rest = self.bitfield.lstrip("f")
        full_digits = len(self.bitfield) - len(rest)
        next_bits = format(int(rest[:1] or "0", 16), "04b")
        pieces = 4 * full_digits + next_bits.index("0")
        return min(pieces * self.piece_length, self.total_length)


def entries(lists: Iterable[object]) -> list[Entry]:
    """Decode the answers of tellActive, tellWaiting and tellStopped."""
    return [entry for answer in lists for entry in msgspec.convert(answer, list[Entry], strict=False)]


async def list_entries(rpc: Rpc) -> list[Entry]:
    """Ask aria2 for all its downloads. Raises `Unavailable` if it refuses."""
    lists = await rpc.multicall(_LIST_CALLS)
    for answer in lists:
        if isinstance(answer, Refused):
            raise Unavailable("engine.list_refused", reason=answer.message)
    return entries(lists)


class FirstSpeeds:
    """Hides the speed of downloads that have just started.

    aria2 divides the first burst of bytes by the few milliseconds that have passed, and gets several times the true speed.
    """

    def __init__(self) -> None:
        self._active_since: dict[str, float] = {}

    def hide(self, downloads: Mapping[str, Download], now: float) -> dict[str, Download]:
        """Return all downloads by GID, the new ones with a speed of 0. `now` is the monotonic time in seconds."""
        active = (gid for gid, download in downloads.items() if download.status == "active")
        self._active_since = {gid: self._active_since.get(gid, now) for gid in active}
        new = (gid for gid, since in self._active_since.items() if now - since < FIRST_SPEED_S)
        return {**downloads, **{gid: msgspec.structs.replace(downloads[gid], speed=0) for gid in new}}


def families(listed: Iterable[Entry], folders: Mapping[str, str] = MappingProxyType({})) -> dict[str, list[Entry]]:
    """Group aria2's downloads by the GID of their job. The downloads of one job are its family; only a Metalink has several.

    aria2 chooses the GIDs for a Metalink's files itself, so `folders` gives the job's GID by its staging folder.
    """
    grouped = defaultdict(list)
    for entry in listed:
        grouped[folders.get(entry.dir, entry.gid)].append(entry)
    return dict(grouped)


def fold(root: str, family: Iterable[Entry]) -> Download:
    """Combine the downloads of the job with the GID `root`.

    It is complete when all are, and failed as soon as one has failed.
    """
    family = list(family)
    status = _worst(entry.status for entry in family)
    failed = next((entry for entry in family if status in ("error", "removed") and entry.status == status), None)
    speed = sum(entry.download_speed for entry in family if entry.checked is None)
    is_checking = status == "active" and not speed and any(entry.checked is not None for entry in family)
    checked = sum(entry.completed_length if entry.checked is None else entry.checked for entry in family)
    return Download(
        gid=root,
        status=status,
        total=sum(entry.total_length for entry in family),
        completed=sum(entry.completed_length for entry in family),
        pieces=family[0].bitfield if len(family) == 1 else "",
        checked=checked if is_checking else None,
        speed=speed,
        upload_speed=sum(entry.upload_speed for entry in family),
        uploaded=sum(entry.upload_length for entry in family),
        seeders=sum(entry.num_seeders for entry in family),
        connections=sum(entry.connections for entry in family),
        error_code=failed.error_code if failed else 0,
        error_message=failed.error_message if failed else "",
    )


_WORST_FIRST = ("error", "removed", "active", "waiting", "paused")


def _worst(statuses: Iterable[str]) -> str:
    present = set(statuses)
    return next((status for status in _WORST_FIRST if status in present), "complete")


MAX_SERVERS = 100
"""The most servers, peers and trackers in a download's details. A torrent may have hundreds of peers, so only the fastest are
kept."""

DETAIL_KEYS = [
    "status",
    "pieceLength",
    "numPieces",
    "bitfield",
    "files",
    "numSeeders",
    "uploadSpeed",
    "uploadLength",
    "bittorrent",
]


class _File(msgspec.Struct, rename="camel"):
    path: str
    length: int = 0
    completed_length: int = 0
    selected: str = "true"


class _Torrent(msgspec.Struct, frozen=True, rename="camel"):
    announce_list: list[list[str]] = []


class _Status(msgspec.Struct, rename="camel"):
    """aria2's status of one download, with the fields that its details need. aria2 sends the numbers as strings."""

    status: str
    piece_length: int = 0
    num_pieces: int = 0
    bitfield: str = ""
    files: list[_File] = []
    num_seeders: int = 0
    upload_speed: int = 0
    upload_length: int = 0
    bittorrent: _Torrent = _Torrent()


async def detail_of(rpc: Rpc, gid: str, job: Job, *, is_checking: bool = False) -> Detail | None:
    """Return the details of `gid`; None if it is not running. While the node `is_checking` its file, a complete one counts."""
    answer, servers, peers = await rpc.multicall(
        [Call("aria2.tellStatus", (gid, DETAIL_KEYS)), Call("aria2.getServers", (gid,)), Call("aria2.getPeers", (gid,))]
    )
    if isinstance(answer, Refused):
        return None
    status = msgspec.convert(answer, _Status, strict=False)
    if status.status != "active" and not (is_checking and status.status == "complete"):
        return None
    padding = job.document.padding if job.document else frozenset()
    connected = _peers(peers)
    offsets = itertools.accumulate((file.length for file in status.files), initial=0)
    return Detail(
        piece_length=status.piece_length,
        piece_count=status.num_pieces,
        pieces=status.bitfield,
        files=tuple(
            _file(file, job, offset, number)
            for number, (file, offset) in enumerate(zip(status.files, offsets, strict=False), 1)
            # aria2 lists a magnet link's metadata as a pseudo-file. Real files have absolute paths.
            if number not in padding and not file.path.startswith("[METADATA]")
        ),
        servers=tuple(
            sorted(
                _servers(servers) + [(f"{peer.address}:{peer.port}", peer.speed) for peer in connected],
                key=lambda server: (-server[1], server[0]),
            )[:MAX_SERVERS]
        ),
        peers=tuple(connected[:MAX_SERVERS]),
        trackers=tuple(url for tier in status.bittorrent.announce_list for url in tier)[:MAX_SERVERS],
        seeders=status.num_seeders,
        upload_speed=status.upload_speed,
        uploaded=status.upload_length,
    )


async def member_files(rpc: Rpc, family: Sequence[Entry], job: Job) -> dict[str, DetailFile]:
    """Return the selected files of all downloads of a job (its `family`), by path.

    A file counts as `available` only if its download is complete.
    """
    answers = await rpc.multicall([Call("aria2.getFiles", (entry.gid,)) for entry in family])
    files = (
        msgspec.structs.replace(_file(file, job), available=file.length if entry.status == "complete" else 0)
        for entry, answer in zip(family, answers, strict=True)
        if not isinstance(answer, Refused)
        for file in msgspec.convert(answer, list[_File], strict=False)
    )
    return {file.path: file for file in files if file.selected}


def _file(file: _File, job: Job, offset: int = 0, number: int = 1) -> DetailFile:
    whole = Path(file.path)
    path = whole.relative_to(job.folder).as_posix() if whole.is_relative_to(job.folder) else whole.name
    return DetailFile(path, path, file.length, file.completed_length, file.selected == "true", offset, number)


def _servers(answer: Any) -> list[tuple[str, int]]:
    """Return the URL and the speed of each server in an answer to `getServers`. aria2 refuses that call for torrents."""
    if isinstance(answer, Refused):
        return []
    return [(server["currentUri"], int(server["downloadSpeed"])) for file in answer for server in file["servers"]]


def _peers(answer: Any) -> list[LivePeer]:
    """Return the peers, the fastest first."""
    if isinstance(answer, Refused):
        return []
    peers = [
        LivePeer(
            address=peer["ip"],
            port=int(peer["port"]),
            client=peer["peerId"],
            speed=int(peer["downloadSpeed"]),
            upload_speed=int(peer["uploadSpeed"]),
            seeder=peer["seeder"] == "true",
            choked=peer["amChoking"] == "true",
            choking=peer["peerChoking"] == "true",
        )
        for peer in answer
    ]
    return sorted(peers, key=lambda peer: -peer.speed)
