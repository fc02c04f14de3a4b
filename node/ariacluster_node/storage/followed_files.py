"""Files that this node copies while another node downloads them, and how they become its own partial downloads. Blocking.

A followed file has holes. The `Note` beside it lists the pieces that it has, and names their `Generation`.

- A piece is listed only once it is synced, and the note is deleted before the file loses a byte. So a power cut can lose
  pieces, but the note never lists wrong ones.
- Only the listed pieces are resumed, and never the file's last one. So the gateway judges the server's version.
"""

import os
import posixpath
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec.structs import replace

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import split_path
from ariacluster.host import files
from ariacluster.host.paths import local_path
from ariacluster_node.storage import partial_downloads
from ariacluster_node.storage.interface import Arrived, Generation, InventoryFile
from ariacluster_node.storage.partial_downloads import SUFFIX, VERSIONS
from ariacluster_node.storage.safe_paths import remove, write_durably
from ariacluster_node.system.byte_ranges import merged

_NOTE = ".followed"
"""The suffix of a note. That of the file X is X.followed beside it."""

MAX_PIECES = 8 * partial_downloads.MAX_CONTROL_BYTES
"""The most pieces that a control file can list."""

_Offset = Annotated[int, msgspec.Meta(ge=0)]


class Note(msgspec.Struct, frozen=True):
    """The description of a followed file."""

    path: str
    """The file's path in the data folder of its download."""
    size: int
    generation: Generation
    pieces: tuple[tuple[_Offset, _Offset], ...] = ()
    """See `Arrived`, also for `length`."""
    length: _Offset = 0

    @property
    def resumable_pieces(self) -> list[range]:
        """The numbers of aria2's pieces that the file has completely, without the last one."""
        step = self.generation.piece_length
        return [range(-(-start // step), min(stop, self.size - 1) // step) for start, stop in merged(self.pieces)]

    @property
    def resumable_bytes(self) -> int:
        """The size of the `resumable_pieces`."""
        return self.generation.piece_length * sum(map(len, self.resumable_pieces))


def is_same_generation(generation: Generation | None, wanted_id: str) -> bool:
    """Return whether bytes of `generation` may be combined with those of the generation `wanted_id`."""
    return generation is not None and generation.id == wanted_id


def read_note(file: Path) -> Note | None:
    """Return the note of a file; None if it has none that fits."""
    note = _decode_note(file)
    if note is None or not file.is_file():
        return None
    listed_length = max([note.length, *(stop for _, stop in note.pieces)])
    is_plausible = note.size <= MAX_PIECES * note.generation.piece_length
    return note if is_plausible and listed_length <= file.lstat().st_size <= note.size else None


def resume(file: Path, offered: InventoryFile) -> Arrived | None:
    """Return what the file has of the `offered` one, and empty it if that is nothing. None for a file that is not followed."""
    generation = offered.generation
    if generation is None and not os.path.lexists(_note_of(file)):
        return None
    note = read_note(file)
    if note and note.pieces and note.size == offered.size:
        if generation is None:  # The download has ended, so its digests will show whether the bytes are right.
            return Arrived(note.length, merged(note.pieces))
        if is_same_generation(note.generation, generation.id):
            return Arrived(0, merged(note.pieces))
    forget(file)
    remove(file)
    file.touch()
    if generation:
        _write_note(file, Note(offered.path, offered.size, generation))
    return Arrived(0)


def list_pieces(file: Path, arrived: Arrived, generation: Generation | None) -> None:
    """Record what has `arrived` of a followed file, which must be synced. A `generation` brings a newer record."""
    if note := read_note(file):
        generation = generation or note.generation
        _write_note(file, replace(note, generation=generation, pieces=arrived.pieces, length=arrived.length))


def forget(file: Path) -> None:
    """Delete the file's note, if it has one."""
    with suppress(FileNotFoundError):
        _note_of(file).unlink()
        files.sync_path(file.parent)


def notes_in(folders: Iterable[Path]) -> dict[Path, Note]:
    """Return the notes of the followed files in these folders that have something to resume, by file."""
    followed = sorted(path.with_suffix("") for folder in folders for path in folder.glob(f"*{_NOTE}"))
    return {file: note for file in followed if (note := read_note(file)) and note.resumable_bytes}


def as_partial_download(file: Path, note: Note) -> dict[str, Path]:
    """Write a version record and a control file beside a followed file. Return all three by their paths in a data folder.

    The control file comes last.
    """
    record, control = file.with_suffix(".record"), file.with_suffix(SUFFIX)
    write_durably(record, note.generation.record)
    write_durably(
        control, partial_downloads.control_file(note.generation.piece_length, note.size, note.resumable_pieces)
    )
    return {
        note.path: file,
        posixpath.join(posixpath.dirname(note.path), VERSIONS): record,
        note.path + SUFFIX: control,
    }


def adopt(file: Path, data: Path, subfolder: str) -> int:
    """Turn a followed file into the partial download in `subfolder` of the data folder, unless that has more bytes already.

    Return the bytes that can be resumed from the file; 0 if it is not used. An interrupted adoption leaves no control file, so
    it is never resumed.
    """
    note, folder = read_note(file), data / subfolder
    if note is None or not _is_in(note.path, subfolder) or file.lstat().st_dev != folder.lstat().st_dev:
        return 0
    if note.resumable_bytes <= partial_downloads.completed_bytes(folder):
        return 0
    parts = as_partial_download(file, note)
    for own in list(folder.iterdir()):
        remove(own)
    files.sync_path(folder)
    files.replace(parts.pop(note.path), local_path(data, note.path))
    # The transfer may not have stopped yet. If it has emptied the file just before the move, the note is no longer the same.
    now = _decode_note(file)
    if now is None or now.generation.id != note.generation.id:
        remove(local_path(data, note.path))
        return 0
    forget(file)
    for path, part in parts.items():
        files.replace(part, local_path(data, path))
        files.sync_path(folder)
    return note.resumable_bytes


def _decode_note(file: Path) -> Note | None:
    try:
        with open(_note_of(file), "rb", opener=files.open_no_link) as opened:
            return msgspec.json.decode(opened.read(partial_downloads.MAX_CONTROL_BYTES), type=Note)
    except FileNotFoundError, msgspec.MsgspecError, UnicodeDecodeError:
        return None


def _is_in(path: str, subfolder: str) -> bool:
    """Return whether another node's `path` names a downloaded file directly in `subfolder`."""
    try:
        *folders, name = split_path(path)
    except InvalidInput:
        return False
    return "/".join(folders) == subfolder and not name.endswith(SUFFIX)


def _note_of(file: Path) -> Path:
    return file.with_name(file.name + _NOTE)


def _write_note(file: Path, note: Note) -> None:
    write_durably(_note_of(file), msgspec.json.encode(note))
