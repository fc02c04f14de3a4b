"""Prepare a torrent or Metalink for aria2: decompress it, rename files, find its links and padding files."""

import zlib
from collections.abc import Mapping
from itertools import chain, islice

import msgspec

from ariacluster.domain.errors import InvalidInput, PayloadTooLarge
from ariacluster.domain.file_names import logical_paths, parse_index_out, portable_paths, staging_name
from ariacluster.domain.file_selection import padding_of, selected_numbers
from ariacluster.domain.metalink import read_metalink, with_base_uri
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.domain.torrent import Torrent, read_torrent
from ariacluster_node.storage.interface import StagedFile

GZIP = b"\x1f\x8b"

MAX_LINKS = 1_000
"""Links of a document whose servers may get the secrets of its task."""


class DocumentFile(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a torrent or Metalink file. Its files are numbered from 1."""

    kind: str
    """`torrent` or `metalink`."""
    data: bytes
    links: tuple[str, ...] = ()
    """Mirrors, web seeds and trackers."""
    folder: str = ""
    """The name of a torrent with several files, and a slash."""
    files: tuple[StagedFile, ...] = ()
    """Their paths are the same on every node, and no disk refuses or confuses them, apart from `folder`."""
    moved: frozenset[int] = frozenset()
    """Files of a torrent for which aria2 would choose another path."""
    has_control_file: bool = True
    """False if the disk refuses the torrent's name."""
    signed: frozenset[str] = frozenset()
    """Paths of the files of a Metalink that have a signature."""
    padding: frozenset[int] = frozenset()
    """Files that only align pieces (BEP 47)."""
    padding_size: int = 0
    """Bytes of padding among the selected files."""
    padding_seeds: Mapping[int, int] = {}
    """Sizes of the padding files, if the torrent has web seeds."""
    size: int = 0
    """Bytes of the selected files of a torrent, without padding. As in aria2, numbers that it doesn't have are ignored."""
    peers: tuple[str, ...] | None = None
    """See `Torrent`."""


def file_of(kind: str, data: bytes, options: Mapping[str, str], address: str = "") -> DocumentFile:
    """Read a document. `address`: its link, if any. Raises `InvalidInput` if it can't be used. Call this in a thread."""
    if kind != "torrent":
        data = with_base_uri(data, options, address)
        listed = read_metalink(data).files
        names = [file.name for file in listed]
        paths = portable_paths(names, staging_name)
        return DocumentFile(
            kind=kind,
            data=data,
            links=tuple(islice((url for file in listed for url in file.urls), MAX_LINKS)),
            files=tuple(map(StagedFile, paths, names)),
            signed=frozenset(path for path, file in zip(paths, listed, strict=True) if file.is_signed),
        )
    torrent = read_torrent(data)
    padding, size = padding_of(torrent.files, options)
    # aria2 names the control file after the torrent, and only a folder of the same name is resumed. So it keeps its name.
    folder = "" if torrent.single else f"{logical_paths([torrent.name])[0]}/"
    files, top = _files_of(torrent, folder), "" if torrent.single else f"{torrent.name}/"
    return DocumentFile(
        kind=kind,
        data=data,
        links=tuple(islice(chain(torrent.web_seeds, *torrent.trackers), MAX_LINKS)),
        folder=folder,
        files=_renamed(files, parse_index_out(options.get("index-out", ""))),
        moved=frozenset(
            number
            for number, file in enumerate(torrent.files, 1)
            if file.renamed or files[number - 1].path != top + file.path
        ),
        padding=padding,
        padding_size=size,
        size=sum(torrent.files[number - 1].length for number in selected_numbers(options, len(files))) - size,
        peers=torrent.peers,
        padding_seeds={number: torrent.files[number - 1].length for number in padding if torrent.web_seeds},
    )


def _files_of(torrent: Torrent, folder: str) -> tuple[StagedFile, ...]:
    own = list(dict.fromkeys(file.path for file in torrent.files))  # padding files may share a path
    paths = (folder + path for path in portable_paths(own, staging_name))
    files = dict(zip(own, map(StagedFile, paths, logical_paths(folder + path for path in own)), strict=True))
    return tuple(files[file.path] for file in torrent.files)


def _renamed(files: tuple[StagedFile, ...], chosen: Mapping[int, str]) -> tuple[StagedFile, ...]:
    """Give files the names that the user has `chosen`, by number. Their staged paths stay, so a change loses no data."""
    if not chosen:
        return files
    wanted = {file.path: chosen[number] for number, file in enumerate(files, 1) if number in chosen}
    wanted |= {file.path: file.name for file in files if file.path not in wanted}  # the last of two gets a number
    names = dict(zip(wanted, logical_paths(wanted.values()), strict=True))
    return tuple(StagedFile(file.path, names[file.path]) for file in files)


def may_be_torrent(head: bytes) -> bool:
    """Return whether a file begins like a torrent, which may be compressed."""
    try:
        return (zlib.decompressobj(wbits=31).decompress(head, 1) if head.startswith(GZIP) else head[:1]) == b"d"
    except zlib.error:
        return False


def decompress(kind: str, data: bytes) -> bytes:
    """Decompress a document: some sites serve them compressed with gzip."""
    if not data.startswith(GZIP):
        return data
    reader = zlib.decompressobj(wbits=31)
    try:
        decompressed = reader.decompress(data, MAX_DOCUMENT)
    except zlib.error:
        raise InvalidInput("document.gzip", field=kind) from None
    if reader.unconsumed_tail:
        raise PayloadTooLarge("document.too_large", most=MAX_DOCUMENT, field=kind)
    return decompressed
