"""Prepare a torrent or Metalink for aria2: decompress it, rename files, find its links and padding files."""

import zlib
from collections.abc import Iterable, Mapping
from itertools import chain, islice

import msgspec

from ariacluster.domain.documents.file_selection import padding_of, selected_numbers
from ariacluster.domain.documents.metalink import read_metalink, with_base_uri
from ariacluster.domain.documents.torrent import Torrent, read_torrent
from ariacluster.domain.errors import InvalidInput, PayloadTooLarge
from ariacluster.domain.file_names import logical_paths, parse_index_out, portable_paths, staging_name
from ariacluster.domain.task_spec import MAX_DOCUMENT, MAX_NAME_CHARS
from ariacluster.messages import message
from ariacluster_node.storage.interface import StagedFile

GZIP = b"\x1f\x8b"

MAX_LINKS = 1_000
"""The most links that are taken from a torrent or Metalink to decide which servers may get the task's secrets."""


class DocumentFile(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed torrent or Metalink, with the paths that its files get on the disk. Its files are numbered from 1."""

    kind: str
    """`torrent` or `metalink`."""
    data: bytes
    links: tuple[str, ...] = ()
    """The URLs of its mirrors, web seeds and trackers, up to `MAX_LINKS`."""
    folder: str = ""
    """The top folder of a torrent with several files, with a trailing slash; else empty."""
    files: tuple[StagedFile, ...] = ()
    """The files with their staging paths. Apart from `folder`, these paths are the same on every node, and valid and distinct
    on every file system."""
    moved: frozenset[int] = frozenset()
    """The numbers of the torrent's files whose staging path differs from the path that aria2 would choose."""
    has_control_file: bool = True
    """Whether aria2 can write its control file. It can't if the file system refuses the torrent's name."""
    signed: frozenset[str] = frozenset()
    """Paths of the files of a Metalink that have a signature."""
    padding: frozenset[int] = frozenset()
    """The numbers of the torrent's padding files, which only align the other files with pieces, and of its links (BEP 47)."""
    symbolic_links: frozenset[int] = frozenset()
    """The numbers in `padding` that stand for symbolic links."""
    links_note: str = ""
    """The message that the selected symbolic links are left out; empty if there are none."""
    padding_size: int = 0
    """Bytes of padding among the selected files."""
    padding_seeds: Mapping[int, int] = {}
    """The size of each padding file by its number, if the torrent has web seeds. The gateway serves these files as zeros."""
    size: int = 0
    """The bytes of a torrent's selected files, without padding. As in aria2, selected numbers beyond the last file are
    ignored."""
    peers: tuple[str, ...] | None = None
    """The peers (`host:port`) that the torrent's magnet link has named; None if the torrent doesn't come from a magnet link."""
    is_private: bool = False

    def to_publish(self, numbers: Iterable[int]) -> dict[int, StagedFile]:
        """Return the torrent's files with these numbers, without padding and links.

        The first one in the order of a manifest carries `links_note` into the task's result.
        """
        files = {number: self.files[number - 1] for number in numbers if number not in self.padding}
        if files and self.links_note:
            first = min(files, key=lambda number: files[number].name.split("/"))
            files[first] = files[first]._replace(home_note=self.links_note)
        return files


def file_of(kind: str, data: bytes, options: Mapping[str, str], address: str = "") -> DocumentFile:
    """Parse a torrent or Metalink, as `kind` says. Call this in a thread.

    `address` is the URL that the document has come from, if any. Raises `InvalidInput` if the document can't be used.
    """
    if kind != "torrent":
        data = with_base_uri(data, options, address)
        listed = read_metalink(data).files
        names = [file.name for file in listed]
        paths = portable_paths(names, staging_name)
        return DocumentFile(
            kind=kind,
            data=data,
            links=tuple(islice((url for file in listed for url in file.urls), MAX_LINKS)),
            files=tuple(map(StagedFile, paths, names, strict=True)),
            signed=frozenset(path for path, file in zip(paths, listed, strict=True) if file.is_signed),
        )
    torrent = read_torrent(data)
    padding, size = padding_of(torrent.files, options)
    # The folder keeps the torrent's name, because aria2 names the control file after the torrent, and a folder is resumed only
    # if a control file has its name.
    folder = "" if torrent.single else f"{logical_paths([torrent.name])[0]}/"
    files, top = _files_of(torrent, folder), "" if torrent.single else f"{torrent.name}/"
    symbolic_links = frozenset(number for number in padding if torrent.files[number - 1].is_link)
    selected = selected_numbers(options, len(files))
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
        symbolic_links=symbolic_links,
        links_note=_links_note([files[number - 1].name for number in sorted(symbolic_links) if number in selected]),
        padding_size=size,
        size=sum(torrent.files[number - 1].length for number in selected) - size,
        peers=torrent.peers,
        is_private=torrent.is_private,
        padding_seeds={
            number: torrent.files[number - 1].length for number in padding - symbolic_links if torrent.web_seeds
        },
    )


def _links_note(paths: list[str]) -> str:
    return message("torrent.links_left_out", n=len(paths), path=paths[0][-MAX_NAME_CHARS:]) if paths else ""


def _files_of(torrent: Torrent, folder: str) -> tuple[StagedFile, ...]:
    own = list(dict.fromkeys(file.path for file in torrent.files))  # padding files may share a path
    paths = (folder + path for path in portable_paths(own, staging_name))
    files = dict(
        zip(own, map(StagedFile, paths, logical_paths(folder + path for path in own), strict=True), strict=True)
    )
    return tuple(files[file.path] for file in torrent.files)


def _renamed(files: tuple[StagedFile, ...], chosen: Mapping[int, str]) -> tuple[StagedFile, ...]:
    """Give files the final names that the user has `chosen` by file number. Their staging paths stay, so no data is lost."""
    if not chosen:
        return files
    wanted = {file.path: chosen[number] for number, file in enumerate(files, 1) if number in chosen}
    # The chosen names come first, because the later of two equal names gets a number.
    wanted |= {file.path: file.name for file in files if file.path not in wanted}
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
