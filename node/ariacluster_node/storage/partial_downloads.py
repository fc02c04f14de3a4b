"""Partial downloads on the disk: aria2's control files (.aria2), and the files that belong to them."""

import hashlib
import os
import posixpath
import struct
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import NamedTuple

import structlog

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import InvalidInput, Unavailable
from ariacluster.domain.file_names import fit, numbered, split_path
from ariacluster.host.files import data_ranges, open_no_link, replace, sync_path
from ariacluster.host.paths import local_path, stored_path
from ariacluster_node.storage.interface import BLOCK_BYTES, MAX_SEGMENTS, Inventory, InventoryFile, StagedFile
from ariacluster_node.storage.safe_paths import list_tree, open_regular
from ariacluster_node.system.check_meter import checking, count_checked

log = structlog.get_logger()

SUFFIX = ".aria2"
"""The suffix of aria2's control files. That of X is X.aria2 beside it, where X may be the folder of a torrent."""

VERSIONS = f"[METADATA]versions{SUFFIX}"
"""The name of the file that records which version of the server's file each partial file has.

It moves to other nodes with the partial files. Like aria2's own files, it is never published.
"""

BACKUP_PREFIX = "[METADATA]backup-"
"""The start of the name of a control file's backup. The name ends in `SUFFIX`, so that the backup is never published."""

MAX_CONTROL_BYTES = 64 << 20
"""The most bytes that are read of another node's control file. That is enough for half a billion pieces."""

_SMALL_HOLE = 64 << 10
"""Holes in a sparse file below this size are sent as zeros, which is cheaper than another request."""

_VERSION = 1
_CHECK_INFO_HASH = 1
_BLOCK = 16 << 10
"""aria2 tracks incomplete pieces in blocks of this size."""

_HEAD = struct.Struct(">HII")
_LENGTHS = struct.Struct(">IQQI")
_COUNT = struct.Struct(">I")
_PIECE = struct.Struct(">III")


class Lengths(NamedTuple):
    """The sizes in bytes that a control file gives for its download."""

    total: int
    min_size: int
    """How long the file must be to contain the pieces that the control file lists as downloaded."""


# -- control files ---------------------------------------------------------------------------------------------------


def read_lengths(data: bytes) -> Lengths:
    """Parse a control file. Raises `Unavailable` if it is invalid, truncated or inconsistent."""
    try:
        return _parse(data)
    except (struct.error, ValueError) as error:
        reason = "it is cut short" if isinstance(error, struct.error) else str(error)
        raise Unavailable("partial.control_file", reason=reason) from None


def control_file(
    piece_length: int, total: int, pieces: Iterable[range], info_hash: bytes = b"", uploaded: int = 0
) -> bytes:
    """Return a control file that lists the pieces with these numbers as complete."""
    field = bytearray(-(-total // (8 * piece_length)))
    for piece in chain.from_iterable(pieces):
        field[piece // 8] |= 0x80 >> piece % 8
    head = _HEAD.pack(_VERSION, _CHECK_INFO_HASH if info_hash else 0, len(info_hash))
    lengths = _LENGTHS.pack(piece_length, total, uploaded, len(field))
    return head + info_hash + lengths + field + _COUNT.pack(0)


def completed_bytes(data: Path) -> int:
    """Return the bytes in the complete pieces of the partial downloads in the folder `data`.

    They are counted in the control files, because not all file systems report holes.
    """
    partial = describe(data)
    if partial is None:
        return 0
    completed = 0
    for path in _control_files(partial):
        control = (data / path).read_bytes()
        at = _HEAD.size + _HEAD.unpack_from(control)[2]
        piece_length, _, _, field_length = _LENGTHS.unpack_from(control, at)
        completed += piece_length * int.from_bytes(_slice(control, at + _LENGTHS.size, field_length)).bit_count()
    return completed


def _check_control_file(control: bytes, size: int | None) -> None:
    """Raise `Unavailable` if the control file is invalid, or doesn't fit a file of `size` bytes (None for several files)."""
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


# -- backups of control files --------------------------------------------------------------------------------------------


def back_up_control_files(paths: Iterable[Path]) -> None:
    """Renew the backups of the valid control files among these paths. Raises `OSError`.

    aria2 doesn't notice if the disk has no room for a new control file, and replaces the old one by an empty file. An older
    control file is still true, because aria2 never takes back a piece that it has written.
    """
    for control in filter(_is_control_file, paths):
        content, backup = _read_valid(control), _backup_of(control)
        if content and content != _read_valid(backup):
            # The backup is not synced, because `restore_control_files` checks it.
            temporary = control.with_name(f"{BACKUP_PREFIX}new{SUFFIX}")
            temporary.write_bytes(content)
            replace(temporary, backup)


def restore_control_files(data: Path) -> None:
    """Replace the invalid control files below `data` by their backups. This works on a full disk, too."""
    for control in filter(_is_control_file, list(map(Path, list_tree(data)))):
        if not _read_valid(control) and _read_valid(backup := _backup_of(control)):
            replace(backup, control)


def _is_control_file(path: Path) -> bool:
    return path.name.endswith(SUFFIX) and not path.name.startswith(BACKUP_PREFIX) and path.is_file()


def _backup_of(control: Path) -> Path:
    """Return the path of a control file's backup. It has a hash of the name, which may be too long for an addition."""
    name_hash = hashlib.blake2b(os.fsencode(control.name), digest_size=8).hexdigest()
    return control.with_name(f"{BACKUP_PREFIX}{name_hash}{SUFFIX}")


def _read_valid(path: Path) -> bytes | None:
    """Return the content of a control file or a backup; None if it is missing or invalid."""
    with suppress(FileNotFoundError, Unavailable), open(path, "rb", opener=open_no_link) as file:
        content = file.read(MAX_CONTROL_BYTES)
        read_lengths(content)
        return content
    return None


# -- sending ---------------------------------------------------------------------------------------------------------


def describe(data: Path) -> Inventory | None:
    """Return the files in `data` that have a valid control file, with the control files last; None if there are none."""
    entries = {stored_path(entry, data): entry for entry in list_tree(data)}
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
    # Each file of a group is downloaded in its own folder, which has its own `VERSIONS` file.
    records = {VERSIONS, *(posixpath.join(posixpath.dirname(path), VERSIONS) for path in files)}
    files |= {path for path in records if path in entries and entries[path].is_file()}
    return Inventory(files=tuple(describe_file(data, path) for path in (*sorted(files), *sorted(valid_controls))))


def resumable_name(data: Path | None) -> str | None:
    """Return the name of the only resumable file directly in `data`, or None if there is not exactly one.

    Torrents are excluded, because aria2 would save the .torrent of a URL under that name.
    """
    partial = describe(data) if data else None
    names = [file.path for file in partial.files if not file.path.endswith(SUFFIX)] if partial else []
    if data is None or len(names) != 1 or "/" in names[0]:
        return None
    with (data / (names[0] + SUFFIX)).open("rb") as file:
        return None if _has_info_hash(file.read(10)) else names[0]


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


def describe_file(data: Path, path: str) -> InventoryFile:
    """Return the inventory entry of a file in the folder `data`, without its holes."""
    with open(open_regular(data, path), "rb", buffering=0) as file:
        size = os.fstat(file.fileno()).st_size
        return InventoryFile(path, size, _merged(list(data_ranges(file.fileno(), size))))


def _merged(segments: list[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    """Join ranges (offset, length) across small holes, and across larger ones until at most `MAX_SEGMENTS` are left."""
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


def has_checksum(path: Path, checksum: str) -> bool:
    """Return whether the file has this checksum (`TYPE=DIGEST`). Blocking."""
    hashed, expected = start_hash(checksum, path.stat().st_size)
    with path.open("rb") as file, checking():
        while block := file.read(BLOCK_BYTES):
            hashed.update(block)
            count_checked(len(block))
    return hashed.hexdigest() == expected


def arrange(incoming: Path, data: Path, inventory: Inventory, checksum: str | None) -> None:
    """Check the numbered files in `incoming`, and move them to their paths in the empty folder `data`.

    Control files are moved last. So an interrupted move is never resumed, because opening the folder deletes files without
    a control file.
    """
    paths = [split_path(file.path) for file in inventory.files]
    targets = {file.path: local_path(data, file.path) for file in inventory.files}
    folders = {data.joinpath(*parts[:depth]) for parts in paths for depth in range(len(parts))}
    controls, sizes = _control_files(inventory), {file.path: file.size for file in inventory.files}
    numbers = {file.path: str(number) for number, file in enumerate(inventory.files, 1)}
    for path in controls:
        with (incoming / numbers[path]).open("rb") as file:
            _check_control_file(file.read(MAX_CONTROL_BYTES), sizes.get(path.removesuffix(SUFFIX)))
    if checksum and not has_checksum(incoming / "1", checksum):
        raise Unavailable("file_error.damaged", name=inventory.files[0].path)
    for batch in (numbers.keys() - controls, controls):
        for path in batch:
            targets[path].parent.mkdir(parents=True, exist_ok=True)
            targets[path].touch(exist_ok=False)  # This fails if the disk treats two of the names as equal.
            replace(incoming / numbers[path], targets[path])
            if not inventory.files[int(numbers[path]) - 1].modified:
                targets[path].touch()
        for folder in folders:
            sync_path(folder)
    sync_path(data.parent)
    incoming.rmdir()


def _control_files(partial: Inventory) -> set[str]:
    """Return the files that are control files of other files or folders."""
    tops: set[str] = set()
    for file in partial.files:
        parts = file.path.split("/")
        tops.update("/".join(parts[: n + 1]) for n in range(len(parts)))
    named = {file.path for file in partial.files if file.path.endswith(SUFFIX)}
    return {path for path in named if path.removesuffix(SUFFIX) in tops}


# -- complete downloads ------------------------------------------------------------------------------------------------


def finished_files(data: Path) -> tuple[StagedFile, ...]:
    """Return the files in `data` that are not aria2's own. Rename those that are not UTF-8, which the API can't show."""
    entries = list(list_tree(data))
    if _rename_non_utf8(entries):
        entries = list(list_tree(data))
    paths = (stored_path(entry, data) for entry in entries if entry.is_file(follow_symlinks=False))
    return tuple(StagedFile(path, path) for path in paths if not path.endswith(SUFFIX))


def _rename_non_utf8(entries: list[os.DirEntry[str]]) -> int:
    renamed = 0
    for entry in reversed(entries):  # Children come before their folders.
        name = free = fit(os.fsencode(entry.name).decode(errors="replace"))
        if name != entry.name:
            renamed += 1
            while os.path.lexists(path := os.path.join(os.path.dirname(entry.path), free)):
                free = numbered(name, renamed := renamed + 1)
            os.rename(entry.path, path)
    return renamed
