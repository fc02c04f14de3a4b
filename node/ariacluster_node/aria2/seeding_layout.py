"""Lay a finished torrent over a view (`storage/views.py`), so that aria2 only reads its files.

aria2 writes to the files of a torrent whenever it wants a piece or their sizes are wrong. So it gets a control file with the
pieces that the view has, a selection without any file (`download_options.py`), and stand-ins that make the sizes add up.
"""

import asyncio
from collections.abc import Container, Iterator, Mapping
from pathlib import Path

from msgspec.structs import replace

from ariacluster.domain.documents.file_selection import selected_numbers
from ariacluster.domain.documents.torrent import Torrent, read_torrent
from ariacluster.domain.errors import Conflict
from ariacluster.host.files import allow_holes, truncate
from ariacluster_node.aria2.document_file import DocumentFile
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.aria2.interface import ForbiddenName
from ariacluster_node.aria2.piece_check import check_pieces, pieces_by_file
from ariacluster_node.storage.interface import StagedFile
from ariacluster_node.storage.partial_downloads import SUFFIX, control_file


def published_numbers(document: DocumentFile, options: Mapping[str, str], view: Path) -> dict[int, int]:
    """Return the number that each published file has in its manifest and its view, by its number in the torrent.

    Blocking.
    """
    wanted = set(selected_numbers(options, len(document.files)))
    selected = wanted - document.padding
    # Version 0.1.0 has published an empty file for each symbolic link.
    if (links := wanted & document.symbolic_links) and (view / str(len(selected | links))).exists():
        selected |= links
    by_name = sorted(selected, key=lambda number: document.files[number - 1].name.split("/"))
    return {number: published for published, number in enumerate(by_name, 1)}


def lay_out(job: Aria2Job) -> DocumentFile:
    """Write the stand-ins and the control file into the job's view, and return its torrent with the view's paths. Blocking.

    Raises `ForbiddenName` if the disk can't have the control file that a torrent with unselected files needs.
    """
    document = job.document
    assert document is not None  # Only a task with a torrent seeds.
    torrent, published = read_torrent(document.data), published_numbers(document, job.options, job.folder)
    paths = _paths_in_view(torrent, published)
    # A view of copies needs no protection, and on its disk a stand-in would take the space of the unselected file.
    is_linked = any((job.folder / str(number)).stat().st_nlink > 1 for number in published.values())
    for number, (file, path) in enumerate(zip(torrent.files, paths, strict=True), 1):
        if number not in published and (file.padding or is_linked):
            _write_stand_in(job.folder / path, file.length)
    if document.has_control_file:
        control = job.folder / ((document.folder.rstrip("/") or paths[0]) + SUFFIX)
        control.parent.mkdir(parents=True, exist_ok=True)
        total, pieces = sum(file.length for file in torrent.files), _whole_pieces(torrent, published)
        control.write_bytes(
            control_file(torrent.piece_length, total, pieces, bytes.fromhex(torrent.info_hash), job.uploaded)
        )
    elif len(published.keys() | document.padding) < len(paths):
        raise ForbiddenName("engine.torrent_name", name=repr(torrent.name[:200]))
    files = tuple(StagedFile(path, file.name) for path, file in zip(paths, document.files, strict=True))
    return replace(document, files=files, moved=frozenset(range(1, len(files) + 1)))


def _paths_in_view(torrent: Torrent, published: Mapping[int, int]) -> list[str]:
    return [str(published.get(number, f"stand-in-{number}")) for number in range(1, len(torrent.files) + 1)]


def _write_stand_in(path: Path, size: int) -> None:
    with path.open("ab") as file:
        allow_holes(file.fileno())
    truncate(path, size)


def _whole_pieces(torrent: Torrent, published: Container[int]) -> Iterator[range]:
    """Yield the pieces that lie wholly in published files or padding."""
    first = end = 0
    for number, pieces in pieces_by_file(torrent):
        end = max(end, pieces.stop)
        if pieces and not (number in published or torrent.files[number - 1].padding):
            yield range(first, pieces.start)
            first = pieces.stop
    yield range(first, end)


async def check_view(
    document: DocumentFile, options: Mapping[str, str], turn: asyncio.Lock, folder: Path, numbers: set[int]
) -> set[int] | None:
    """Do a `views.PieceCheck` for the view `folder` of a torrent with these options. `turn` is as in `check_pieces`."""

    def plan() -> tuple[Torrent, list[str], set[int], set[int]]:
        torrent, published = read_torrent(document.data), published_numbers(document, options, folder)
        checkable = set().union(*_whole_pieces(torrent, published))
        doubtful = {published[n]: pieces for n, pieces in pieces_by_file(torrent) if published.get(n) in numbers}
        to_check = checkable & set().union(*doubtful.values())
        covered = {number for number, pieces in doubtful.items() if checkable.issuperset(pieces)}
        return torrent, _paths_in_view(torrent, published), to_check, covered

    torrent, paths, pieces, covered = await asyncio.to_thread(plan)
    try:
        await check_pieces(torrent, folder, paths, pieces, turn)
    except Conflict:
        return None
    return covered
