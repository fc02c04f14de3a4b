"""Partial downloads on the disk: aria2's control files (.aria2), and reading and writing the files for a hand-off."""

import bisect
import errno
import os
import stat
import struct
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import structlog

from ariacluster.domain.errors import InvalidInput, Unavailable
from ariacluster.domain.file_names import split_path
from ariacluster.messages import message
from ariacluster_node.storage.interface import Partial, PartialFile
from ariacluster_node.storage.safe_paths import list_tree, real_folder, sync_path

log = structlog.get_logger()

SUFFIX = ".aria2"
"""The control file of X is X.aria2 beside it; X may be the folder of a torrent."""

VERSIONS = f"[METADATA]versions{SUFFIX}"
"""Says which versions the partial files have, and so moves with them. Like aria2's own files, it is never published."""

MAX_CONTROL_BYTES = 64 << 20
"""Enough for half a billion pieces."""

MAX_SEGMENTS = 1024
"""Limit per file. Beyond it, small holes are transferred as data."""

MAX_READ = 16 << 20
"""Bytes in one read: they are held in memory."""

_SMALL_HOLE = 64 << 10
"""Sending this many zeros is cheaper than another request."""

INCOMING = "arriving"
"""Folder for received control files until the transfer is complete."""

MAX_FILES = 100_000
MAX_FILE_BYTES = 1 << 50
"""Bytes of one file."""

_VERSION = 1
_BLOCK = 16 << 10
"""aria2 tracks incomplete pieces in blocks of this size."""

_HEAD = struct.Struct(">HII")
_LENGTHS = struct.Struct(">IQQI")
_COUNT = struct.Struct(">I")
_PIECE = struct.Struct(">III")


class Lengths(NamedTuple):
    """In bytes. `min_size`: the file must be this long to contain the pieces that its control file lists."""

    total: int
    min_size: int


# -- control files ---------------------------------------------------------------------------------------------------


def read_lengths(data: bytes) -> Lengths:
    """Parse a control file. Raises `Unavailable` if it is invalid, truncated or inconsistent."""
    try:
        return _parse(data)
    except (struct.error, ValueError) as error:
        reason = "it is cut short" if isinstance(error, struct.error) else str(error)
        raise Unavailable("partial.control_file", reason=reason) from None


def completed_bytes(data: Path) -> int:
    """Return the bytes in complete pieces that can be resumed. The control files decide: not all file systems report holes."""
    partial, completed = describe(data), 0
    for path in _control_files(partial) if partial else ():
        control = (data / path).read_bytes()
        at = _HEAD.size + _HEAD.unpack_from(control)[2]
        piece_length, _, _, field_length = _LENGTHS.unpack_from(control, at)
        completed += piece_length * int.from_bytes(_slice(control, at + _LENGTHS.size, field_length)).bit_count()
    return completed


def _check_control_file(control: bytes, size: int | None) -> None:
    """Raise `Unavailable` if the control file is invalid or needs more than `size` bytes (None for several files)."""
    total, min_size = read_lengths(control)
    if size is not None and not min_size <= size <= total:
        raise Unavailable("partial.control_mismatch", reach=str(min_size), total=str(total), size=str(size))


def _has_info_hash(data: bytes) -> bool:
    """Return whether the control file has an info hash. Its first 10 bytes are enough."""
    return any(data[6:10])


def _parse(data: bytes) -> Lengths:
    version, _extension, hash_length = _HEAD.unpack_from(data)
    if version != _VERSION:
        raise ValueError(f"its version is {version}, not {_VERSION}")
    if hash_length not in (0, 20):
        raise ValueError(f"its info hash has {hash_length} bytes")
    at = _HEAD.size + hash_length
    piece_length, total, _uploaded, field_length = _LENGTHS.unpack_from(data, at)
    at += _LENGTHS.size
    if piece_length == 0 or total == 0:
        raise ValueError("it has no length")
    pieces = -(-total // piece_length)
    if field_length != -(-pieces // 8):
        raise ValueError("its bitfield has another length than its pieces")
    field = _slice(data, at, field_length)
    at += field_length
    min_size = min(total, (_last_set_bit(field, pieces) + 1) * piece_length)
    (in_flight,) = _COUNT.unpack_from(data, at)
    at += _COUNT.size
    for _ in range(in_flight):
        index, length, field_length = _PIECE.unpack_from(data, at)
        at += _PIECE.size
        blocks = -(-length // _BLOCK)
        if index >= pieces or not 0 < length <= piece_length or field_length != -(-blocks // 8):
            raise ValueError("an incomplete piece is invalid")
        last = _last_set_bit(_slice(data, at, field_length), blocks)
        at += field_length
        if last >= 0:
            min_size = max(min_size, min(total, index * piece_length + min(length, (last + 1) * _BLOCK)))
    if at != len(data):
        raise ValueError("it is longer than it says")
    return Lengths(total, min_size)


def _slice(data: bytes, at: int, length: int) -> bytes:
    if at + length > len(data):
        raise struct.error
    return data[at : at + length]


def _last_set_bit(field: bytes, count: int) -> int:
    """Return the index of the last set bit, most significant bit first; -1 if there is none."""
    for index in range(len(field) - 1, -1, -1):
        if byte := field[index]:
            last = index * 8 + 7 - ((byte & -byte).bit_length() - 1)
            if last >= count:
                raise ValueError("it lists pieces that don't exist")
            return last
    return -1


# -- sending ---------------------------------------------------------------------------------------------------------


def describe(data: Path) -> Partial | None:
    """Return the files in `data` that have a valid control file, with the control files last; None if there are none."""
    entries = {os.path.relpath(entry.path, data): entry for entry in list_tree(data)}
    controls = {path for path in entries if path.endswith(SUFFIX) and path.removesuffix(SUFFIX) in entries}
    files: set[str] = set()
    valid_controls: set[str] = set()
    for path in controls:
        top = path.removesuffix(SUFFIX)
        content = (
            {top}
            if entries[top].is_file()
            else {p for p in entries if p.startswith(f"{top}/") and entries[p].is_file()}
        )
        reason = _resume_problem(data, path, content - controls, single=entries[top].is_file())
        if reason:
            log.info("partial file left out", path=path, reason=reason)
            continue
        files |= content - controls
        valid_controls.add(path)
    if not files:
        return None
    if VERSIONS in entries and entries[VERSIONS].is_file():
        files.add(VERSIONS)
    return Partial(files=tuple(_file(data, path) for path in (*sorted(files), *sorted(valid_controls))))


def resumable_name(data: Path | None) -> str | None:
    """Return the name of the only resumable file directly in `data`.

    Torrents are excluded, because aria2 would save the .torrent of a URL under that name.
    """
    partial = describe(data) if data else None
    names = [file.path for file in partial.files if not file.path.endswith(SUFFIX)] if partial else []
    if data is None or len(names) != 1 or "/" in names[0]:
        return None
    with (data / (names[0] + SUFFIX)).open("rb") as file:
        return None if _has_info_hash(file.read(10)) else names[0]


def read(data: Path, file: PartialFile, offset: int, length: int) -> bytes:
    """Read a range of `file`. Raises `Unavailable` unless it is a regular file below `data` with the expected size."""
    if not 0 <= length <= MAX_READ or offset < 0 or offset + length > file.size:
        raise Unavailable("partial.read_range", path=file.path, most=str(MAX_READ))
    path = _path_below(data, file.path)
    with _RegularFile(path) as opened:
        if opened.size != file.size:
            raise Unavailable("partial.changed", path=file.path)
        parts: list[bytes] = []
        while length > 0 and (part := os.pread(opened.fd, length, offset)):
            parts.append(part)
            offset += len(part)
            length -= len(part)
    if length:
        raise Unavailable("partial.short", path=file.path)
    return b"".join(parts)


def _path_below(data: Path, path: str) -> Path:
    """Return `path` below `data`. Raises `Unavailable` if it is missing or leads through a symlink."""
    try:
        parts = split_path(path)
    except InvalidInput as error:
        raise Unavailable(error.message) from None
    here = data
    for part in parts[:-1]:
        here = here / part
        if not real_folder(here):
            raise Unavailable("partial.missing", path=path)
    return here / parts[-1]


class _RegularFile:
    """A regular file, open for reading, and its length."""

    def __init__(self, path: Path) -> None:
        try:
            self.fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        except FileNotFoundError:
            raise Unavailable("partial.missing", path=path.name) from None
        status = os.fstat(self.fd)
        self.size = status.st_size
        if not stat.S_ISREG(status.st_mode):
            os.close(self.fd)
            raise Unavailable("partial.not_a_file", path=path.name)

    def __enter__(self) -> "_RegularFile":
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self.fd)


def _resume_problem(data: Path, path: str, files: set[str], *, single: bool) -> str:
    """Return why another node could not resume this download, or an empty string."""
    try:
        for name in (path, *files):
            split_path(name)
        sizes = [(data / name).lstat().st_size for name in files]
        if not any(sizes):
            return "it has no data yet"
        _check_control_file((data / path).read_bytes(), sizes[0] if single else None)
    except (InvalidInput, Unavailable) as error:
        return error.detail
    return ""


def _file(data: Path, path: str) -> PartialFile:
    with _RegularFile(data / path) as opened:
        return PartialFile(path=path, size=opened.size, segments=_merged(list(_segments(opened.fd, opened.size))))


def _segments(fd: int, size: int) -> Iterator[tuple[int, int]]:
    """Return the ranges that contain data; the whole file if the file system does not report holes."""
    at = 0
    while at < size:
        try:
            start = os.lseek(fd, at, os.SEEK_DATA)
            end = min(size, os.lseek(fd, start, os.SEEK_HOLE))
        except OSError as error:
            if error.errno == errno.ENXIO:  # only a hole is left
                return
            if error.errno != errno.EINVAL:
                raise
            start, end = at, size
        if start >= size:
            return
        yield start, end - start
        at = end


def _merged(segments: list[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    """Merge ranges across small holes, and to limit their number."""
    hole = _SMALL_HOLE
    while True:
        merged: list[tuple[int, int]] = []
        for start, length in segments:
            if merged and start - sum(merged[-1]) < hole:
                start, length = merged[-1][0], start + length - merged[-1][0]
                merged.pop()
            merged.append((start, length))
        if len(merged) <= MAX_SEGMENTS:
            return tuple(merged)
        hole *= 2


# -- receiving -------------------------------------------------------------------------------------------------------


class PartialWriter:
    """Receive a partial download into empty folders. Thread-safe. Nothing is written after `end`."""

    def __init__(self, folder: Path, data: Path, partial: Partial) -> None:
        self._folder = folder
        self._data = data
        self._partial = partial
        controls = _control_files(partial)
        self._paths: dict[str, Path] = {}
        for number, file in enumerate(partial.files):
            self._paths[file.path] = folder / INCOMING / str(number) if file.path in controls else data / file.path
        self._files = {file.path: file for file in partial.files}
        self._controls = [file for file in partial.files if file.path in controls]
        self._received: dict[str, list[tuple[int, int]]] = {file.path: [] for file in partial.files}
        self._lock = threading.Lock()
        self._ended = False

    def create_files(self) -> None:
        """Create sparse files of the full size."""
        room = os.statvfs(self._folder)
        if room.f_bavail * room.f_frsize < self._partial.length:
            raise Unavailable("partial.no_room", size=str(self._partial.length))
        (self._folder / INCOMING).mkdir()
        for file in self._partial.files:
            path = self._paths[file.path]
            path.parent.mkdir(parents=True, exist_ok=True)
            fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o666)
            try:
                os.ftruncate(fd, file.size)
            finally:
                os.close(fd)

    def write(self, file: PartialFile, offset: int, data: bytes) -> None:
        if self._files.get(file.path) != file or offset < 0 or offset + len(data) > file.size:
            raise Unavailable("partial.write_range", path=file.path)
        with self._lock:
            self._check_open()
            fd = os.open(self._paths[file.path], os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                at, left = offset, memoryview(data)
                while left:
                    written = os.pwrite(fd, left, at)
                    at, left = at + written, left[written:]
            finally:
                os.close(fd)
            _add_span(self._received[file.path], offset, offset + len(data))

    def finish(self, partial: Partial) -> None:
        """Verify and sync the data, then move the control files into place."""
        if partial != self._partial:
            raise Unavailable("partial.other_transfer")
        with self._lock:
            self._check_open()
            for file in self._partial.files:
                if not all(
                    _covers(self._received[file.path], start, start + length) for start, length in file.segments
                ):
                    raise Unavailable("partial.incomplete", path=file.path)
                if self._paths[file.path].lstat().st_size != file.size:
                    raise Unavailable("partial.wrong_length", path=file.path)
            for file in self._controls:
                single = self._files.get(file.path.removesuffix(SUFFIX))
                _check_control_file(self._paths[file.path].read_bytes(), single.size if single else None)
            self._ended = True
            for file in self._partial.files:
                sync_path(self._paths[file.path])
            folders = {parent for file in self._partial.files for parent in _folders(self._data, file.path)}
            for folder in folders:
                sync_path(folder)
            sync_path(self._folder)
            for file in self._controls:
                os.replace(self._paths[file.path], self._data / file.path)
            for folder in folders:
                sync_path(folder)
            (self._folder / INCOMING).rmdir()

    def end(self) -> None:
        """Wait for running writes and reject later ones. Idempotent."""
        with self._lock:
            self._ended = True

    def _check_open(self) -> None:
        if self._ended:
            raise Unavailable("partial.ended")


def check_listing(partial: Partial) -> None:
    """Raise `InvalidInput` if another node's manifest has unsafe paths, inconsistent sizes or files that can't be resumed."""
    if not 0 < len(partial.files) <= MAX_FILES:
        raise _invalid(message("partial.file_count", count=str(len(partial.files))))
    controls = _control_files(partial)
    paths: set[str] = set()
    above: set[str] = set()
    for file in partial.files:
        parts = split_path(file.path)
        if file.path in paths:
            raise _invalid(message("partial.twice", path=repr(file.path)))
        paths.add(file.path)
        tops = ["/".join(parts[: n + 1]) for n in range(len(parts))]
        above.update(tops[:-1])
        if file.path not in controls and file.path != VERSIONS and not any(top + SUFFIX in controls for top in tops):
            raise _invalid(message("partial.no_control_file", path=repr(file.path)))
        _check_lengths(file, MAX_CONTROL_BYTES if file.path in controls else MAX_FILE_BYTES)
    if clash := above & paths:
        raise _invalid(message("partial.file_and_folder", path=repr(min(clash))))
    if controls == paths:
        raise _invalid("partial.only_control_files")


def _control_files(partial: Partial) -> set[str]:
    """Return the files that are control files of other files or folders."""
    tops: set[str] = set()
    for file in partial.files:
        parts = file.path.split("/")
        tops.update("/".join(parts[: n + 1]) for n in range(len(parts)))
    named = {file.path for file in partial.files if file.path.endswith(SUFFIX)}
    return {path for path in named if path.removesuffix(SUFFIX) in tops}


def _check_lengths(file: PartialFile, max_size: int) -> None:
    if not 0 <= file.size <= max_size or len(file.segments) > MAX_SEGMENTS:
        size, count = str(file.size), str(len(file.segments))
        raise _invalid(message("partial.too_large", path=repr(file.path), size=size, count=count))
    end = 0
    for start, length in file.segments:
        if start < end or length <= 0 or start + length > file.size:
            raise _invalid(message("partial.segments", path=repr(file.path)))
        end = start + length


def _invalid(reason: str) -> InvalidInput:
    return InvalidInput("partial.invalid", reason=reason, field="files")


def _folders(data: Path, path: str) -> list[Path]:
    """Return the folders from `data` down to the parent of `path`."""
    parts = split_path(path)[:-1]
    return [data.joinpath(*parts[:n]) for n in range(len(parts) + 1)]


def _add_span(spans: list[tuple[int, int]], start: int, end: int) -> None:
    """Add [start, end) to `spans`, keeping them sorted and disjoint."""
    first = bisect.bisect_left(spans, start, key=lambda span: span[1])
    last = bisect.bisect_right(spans, end, key=lambda span: span[0])
    if first < last:
        start, end = min(start, spans[first][0]), max(end, spans[last - 1][1])
    spans[first:last] = [(start, end)]


def _covers(spans: list[tuple[int, int]], start: int, end: int) -> bool:
    at = bisect.bisect_right(spans, start, key=lambda span: span[0]) - 1
    return at >= 0 and spans[at][1] >= end
