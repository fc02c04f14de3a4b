"""Lay a finished torrent over a view (`storage/views.py`), so that aria2 only reads its files.

aria2 writes to the files of a torrent whenever it wants a piece or their sizes are wrong. So it gets a control file with the
pieces that the view has, a selection without any file (`download_options.py`), and stand-ins that make the sizes add up.
"""

import asyncio
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from ariacluster.domain.file_selection import selected_numbers
from ariacluster.domain.torrent import read_torrent
from ariacluster.host.files import allow_holes, truncate
from ariacluster_node.aria2.document_file import DocumentFile
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.aria2.interface import ForbiddenName
from ariacluster_node.aria2.piece_check import check_pieces, whole_pieces
from ariacluster_node.storage.interface import StagedFile
from ariacluster_node.storage.partial_downloads import SUFFIX, control_file


def published_numbers(document: DocumentFile, options: Mapping[str, str]) -> dict[int, int]:
    """Return the number that each published file has in its manifest and its view, by its number in the torrent."""
    selected = set(selected_numbers(options, len(document.files))) - document.padding
    by_name = sorted(selected, key=lambda number: document.files[number - 1].name.split("/"))
    return {number: published for published, number in enumerate(by_name, 1)}


def lay_out(job: Aria2Job) -> DocumentFile:
    """Write the stand-ins and the control file into the job's view, and return its torrent with the view's paths. Blocking.

    Raises `ForbiddenName` if the disk can't have the control file that a torrent with unselected files needs.
    """
    document = job.document
    assert document is not None  # Only a task with a torrent seeds.
    torrent, published = read_torrent(document.data), published_numbers(document, job.options)
    paths = [str(published.get(number, f"stand-in-{number}")) for number in range(1, len(torrent.files) + 1)]
    # A view of copies needs no protection, and on its disk a stand-in would take the space of the unselected file.
    is_linked = any((job.folder / str(number)).stat().st_nlink > 1 for number in published.values())
    for number, (file, path) in enumerate(zip(torrent.files, paths, strict=True), 1):
        if number not in published and (file.padding or is_linked):
            _write_stand_in(job.folder / path, file.length)
    if document.has_control_file:
        control = job.folder / ((document.folder.rstrip("/") or paths[0]) + SUFFIX)
        control.parent.mkdir(parents=True, exist_ok=True)
        total, pieces = sum(file.length for file in torrent.files), whole_pieces(torrent, published)
        control.write_bytes(
            control_file(torrent.piece_length, total, pieces, bytes.fromhex(torrent.info_hash), job.uploaded)
        )
    elif len(published) + len(document.padding) < len(paths):
        raise ForbiddenName("engine.torrent_name", name=repr(torrent.name[:200]))
    files = tuple(StagedFile(path, file.name) for path, file in zip(paths, document.files, strict=True))
    return replace(document, files=files, moved=frozenset(range(1, len(files) + 1)))


def _write_stand_in(path: Path, size: int) -> None:
    with path.open("ab") as file:
        allow_holes(file.fileno())
    truncate(path, size)


async def check_view(
    document: DocumentFile, options: Mapping[str, str], folder: Path, numbers: set[int]
) -> set[int] | None:
    """Do a `views.PieceCheck` for the view `folder` of a torrent with these options."""
    published = await asyncio.to_thread(published_numbers, document, options)
    paths = {number: folder / str(own) for number, own in published.items()}
    proven = await check_pieces(document.data, paths, [number for number, own in published.items() if own in numbers])
    return None if proven is None else {published[number] for number in proven}
