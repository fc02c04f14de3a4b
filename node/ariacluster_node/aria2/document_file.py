"""Prepare a torrent or Metalink for aria2: decompress it, rename files, find its links and padding files."""

import zlib
from collections.abc import Mapping
from itertools import chain, islice

import msgspec

from ariacluster.domain.errors import InvalidInput, PayloadTooLarge
from ariacluster.domain.file_names import MAX_PARTIAL_NAME_BYTES, fit, split_extension
from ariacluster.domain.file_selection import padding_of
from ariacluster.domain.metalink import read_metalink, rewrite
from ariacluster.domain.task import MAX_DOCUMENT
from ariacluster.domain.torrent import Torrent, read_torrent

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
    """The name of a torrent with several files."""
    padding: frozenset[int] = frozenset()
    """Files that only align pieces (BEP 47)."""
    padding_size: int = 0
    """Bytes of padding among the selected files."""
    padding_seeds: Mapping[int, int] = {}
    """Sizes of the padding files, if the torrent has web seeds."""
    new_paths: Mapping[int, str] = {}
    """Replacements for paths that have been cleaned, or are too long for file systems."""


def file_of(kind: str, data: bytes, options: Mapping[str, str]) -> DocumentFile:
    """Read a document. Raises `InvalidInput` if it can't be used. Call this in a thread."""
    if kind != "torrent":
        files, has_doctype = read_metalink(data)
        # aria2 has no option to rename these files, and what it does with a DTD depends on its XML library.
        if has_doctype or any(_shorten_path(file.name) != file.name for file in files):
            data = rewrite(data, _shorten_path)
        mirrors = (url for file in files for url in file.urls)
        return DocumentFile(kind=kind, data=data, links=tuple(islice(mirrors, MAX_LINKS)))
    torrent = read_torrent(data)
    padding, size = padding_of(torrent.files, options)
    return DocumentFile(
        kind=kind,
        data=data,
        links=tuple(islice(chain(torrent.web_seeds, *torrent.trackers), MAX_LINKS)),
        folder="" if torrent.single else torrent.name,
        padding=padding,
        padding_size=size,
        padding_seeds={number: torrent.files[number - 1].length for number in padding if torrent.web_seeds},
        new_paths=_new_paths(torrent),
    )


def _new_paths(torrent: Torrent) -> dict[int, str]:
    folder = "" if torrent.single else f"{torrent.name}/"
    short_folder = _shorten_path(folder)
    return {
        number: short
        for number, file in enumerate(torrent.files, 1)
        if (short := short_folder + _shorten_path(file.path)) != folder + file.path or file.renamed
    }


def _shorten_path(path: str) -> str:
    return "/".join(map(_shorten, path.split("/")))


def _shorten(name: str) -> str:
    """Cut a name that is too long. A checksum keeps names apart that differ only in the part that is cut."""
    if fit(name) == name:
        return name
    mark = f"~{zlib.crc32(name.encode()):08x}"
    stem, extension = split_extension(fit(name, MAX_PARTIAL_NAME_BYTES - len(mark)))
    return stem + mark + extension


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
