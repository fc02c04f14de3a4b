"""Decode an uploaded torrent or Metalink, and read from it the facts that a task stores. All functions block."""

import base64
import binascii
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from ariacluster.credential_detection import has_passkey, redact_url
from ariacluster.domain.documents import file_selection
from ariacluster.domain.documents.metalink import MetalinkFile, read_metalink, with_base_uri
from ariacluster.domain.documents.torrent import read_torrent
from ariacluster.domain.errors import InvalidInput, PayloadTooLarge
from ariacluster.domain.task_spec import MAX_DOCUMENT, MAX_NAME_CHARS, MAX_TEXT, Document, digest_of
from ariacluster.domain.url_parser import split
from ariacluster_node.aria2.document_file import decompress

MAX_MIRRORS, MAX_MIRROR_BYTES = 3, 300
"""How many links a task from a split Metalink shows at most, and how long each may be. Every node keeps them in memory."""


def decode_upload(kind: str, text: str) -> bytes:
    """Return the bytes of a torrent or Metalink that was uploaded as base64, decompressed.

    Raises `PayloadTooLarge` or `InvalidInput`, with `kind` ("torrent" or "metalink") as the field.
    """
    if len(text) > MAX_TEXT:
        raise PayloadTooLarge("document.too_large", most=MAX_DOCUMENT, field=kind)
    try:
        data = base64.b64decode(text, validate=True)
    except binascii.Error, ValueError:
        raise InvalidInput("document.base64", field=kind) from None
    return decompress(kind, data)


_MAX_TRACKER_HOSTS = 3
"""A private torrent has one or two trackers. Their hosts go into the log, so the number must be bounded."""


def describe_document(kind: str, data: bytes, options: Mapping[str, str], is_strict: bool = True) -> Document:
    """Parse a torrent or Metalink, and return its name, its digest, and the size of the files that `options` select.

    Raises `InvalidInput` if a selected file doesn't exist. Without `is_strict`, that happens only if none of them exists.
    """
    if kind == "torrent":
        torrent = read_torrent(data)
        name, info_hash = torrent.name, torrent.info_hash
        lengths = [0 if file.padding else file.length for file in torrent.files]
        links = [*torrent.web_seeds]
        trackers = [url for tier in torrent.trackers for url in tier]
        # A passkey may have any form, so each private torrent counts as having one.
        is_personal = torrent.is_private or any(map(has_passkey, trackers))
    else:
        files = read_metalink(with_base_uri(data, options)).files
        name, lengths, info_hash = _display_name(file.name for file in files), [file.size for file in files], ""
        links, trackers, is_personal = [url for file in files for url in file.urls], [], False
    size = file_selection.selected_size(lengths, options, is_strict=is_strict)
    return Document(
        kind=kind,
        digest=digest_of(data),
        name=name[:MAX_NAME_CHARS],
        size=min(size, 2**62),
        info_hash=info_hash,
        has_secrets=is_personal or any(redact_url(url) != url for url in links),
        tracker_hosts=tuple(split(url).host[:MAX_NAME_CHARS] for url in trackers[:_MAX_TRACKER_HOSTS] if is_personal),
    )


def numbered_files(data: bytes, options: Mapping[str, str]) -> list[MetalinkFile]:
    """Return the files of a Metalink that pass the filters in `options`. The numbers in `select-file` refer to this list."""
    filters = {(name, options[name]) for name in file_selection.METALINK_FILTERS if options.get(name)}
    return [file for file in read_metalink(with_base_uri(data, options)).files if filters <= file.filters]


def metalink_parts(document: Document, data: bytes, options: Mapping[str, str]) -> dict[str, Document]:
    """Split a Metalink into its selected downloads, and return each one by the `select-file` value that selects it.

    Each file is a download of its own, except that the files of the same torrent are one download.
    """
    files = numbered_files(data, options)
    groups: dict[str | int, list[int]] = {}
    for number in sorted(file_selection.selected_numbers(options, len(files))):
        groups.setdefault(next(iter(files[number - 1].documents), number), []).append(number)
    return {
        file_selection.format_ranges(numbers, range(numbers[0], numbers[-1] + 1)): replace(
            document,
            name=_display_name(files[number - 1].name for number in numbers)[:MAX_NAME_CHARS],
            size=min(sum(files[number - 1].size for number in numbers), document.size),
            mirrors=_shown_mirrors(files[numbers[0] - 1].urls) if len(numbers) == 1 else (),
        )
        for numbers in groups.values()
    }


def _shown_mirrors(urls: Sequence[str]) -> tuple[str, ...]:
    return tuple(url for url in urls[:MAX_MIRRORS] if len(url.encode()) <= MAX_MIRROR_BYTES and redact_url(url) == url)


def _display_name(names: Iterable[str]) -> str:
    first, *others = names
    return f"{first} and {len(others):,} more" if others else first
