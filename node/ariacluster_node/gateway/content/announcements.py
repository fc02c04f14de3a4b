"""Find what a link's redirects and its response say about its file: its checksums, its size and its name."""

import base64
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from ariacluster.domain.checksums import DIGESTS, start_hash
from ariacluster.domain.file_names import name_from_header
from ariacluster_node.gateway.response_headers import field_of

_BASE64 = re.compile(r"(?i)(?:^|,)\s*(md5|sha(?:-(?:1|224|256|384|512))?)=:?([A-Za-z0-9+/]+)")
"""Matches a member of `Digest` (RFC 3230), of the fields of RFC 9530, or of Google's `X-Goog-Hash`."""

_HEX = re.compile(r'"?(?:sha256:)?([0-9a-f]+)"?')

_HEX_FIELDS = {
    "x-checksum-md5": "md5",
    "x-checksum-sha1": "sha-1",
    "x-checksum-sha256": "sha-256",
    "x-checksum-sha512": "sha-512",
    "x-linked-etag": "sha-256",
    "docker-content-digest": "sha-256",
}
"""The kind of checksum in the headers of Maven's repositories, of Hugging Face and of container registries."""


class Announced(NamedTuple):
    """The facts that servers have given about a file. Unknown ones are empty or 0."""

    checksums: tuple[str, ...] = ()
    """Each as `KIND=DIGEST`: those of earlier servers first, and of each server the strongest first."""
    size: int = 0
    name: str = ""
    """The name that a redirect gives."""

    @property
    def checksum(self) -> str:
        """The checksum to verify the file with. A mirror may have hashed its damaged copy, so the first server decides."""
        return self.checksums[0] if self.checksums else ""

    @property
    def is_contradictory(self) -> bool:
        """Whether there are two different checksums of one kind."""
        return len({checksum.partition("=")[0] for checksum in self.checksums}) < len(self.checksums)

    def then(self, later: Announced) -> Announced:
        """Return these facts, together with those of a later response."""
        checksums = tuple(dict.fromkeys(self.checksums + later.checksums))
        return Announced(checksums, self.size or later.size, self.name or later.name)

    def without_checksums_of(self, body: bytes) -> Announced:
        """Return the facts of a redirect without the checksums of its own body, which some servers add to every response."""
        others = tuple(checksum for checksum in self.checksums if not _has_checksum(body, checksum))
        return self._replace(checksums=others)


def announced_by_redirect(headers: Mapping[str, str]) -> Announced:
    """Return what a redirect says about the file to which it leads, as in RFC 6249."""
    size = headers.get("X-Linked-Size", "").strip()
    is_number = size.isascii() and size.isdigit() and len(size) <= 18
    checksums = [*_checksums_of_file(headers), *_in_base64(field_of(headers, "x-goog-hash"))]
    return Announced(_strongest_first(checksums), int(size) if is_number else 0, name_in(headers))


def announced_with_body(headers: Mapping[str, str], *, is_whole: bool) -> Announced:
    """Return what a successful response says about its file. `is_whole` says that its body is all of that file."""
    checksums = list(_checksums_of_file(headers))
    if is_whole:
        checksums += _in_base64(field_of(headers, "content-digest"))
        checksums += _in_base64(f"md5={headers.get('Content-MD5', '')}")
    # Google's hash is that of the stored object, which Google may have decoded, or a CDN may have made smaller.
    length = headers.get("Content-Length")
    if is_whole and headers.get("X-Goog-Stored-Content-Length", length) == length:
        checksums += _in_base64(field_of(headers, "x-goog-hash"))
    return Announced(_strongest_first(checksums))


def name_in(headers: Mapping[str, str]) -> str:
    """Return the file name in Content-Disposition; empty if there is none."""
    header = headers.get("Content-Disposition", "")
    return header and name_from_header(header.encode(errors="surrogateescape"))


def _checksums_of_file(headers: Mapping[str, str]) -> Iterator[str]:
    """Yield the checksums that are about the whole file, whichever part of it the response has."""
    for name, value in headers.items():
        if (field := name.lower()) in ("digest", "repr-digest"):
            yield from _in_base64(value)
        elif (kind := _HEX_FIELDS.get(field)) and (found := _HEX.fullmatch(value.strip().lower())):
            yield f"{kind}={found[1]}"


def _in_base64(field: str) -> Iterator[str]:
    for name, value in _BASE64.findall(field):
        kind = "sha-1" if name.lower() == "sha" else name.lower()
        with suppress(ValueError):
            yield f"{kind}={base64.b64decode(f'{value}==').hex()}"


def _strongest_first(checksums: list[str]) -> tuple[str, ...]:
    """Return the first well-formed checksum of each kind."""
    by_kind: dict[str, str] = {}
    for checksum in checksums:
        kind, _, digest = checksum.partition("=")
        if len(digest) == DIGESTS[kind]:
            by_kind.setdefault(kind, checksum)
    return tuple(sorted(by_kind.values(), key=len, reverse=True))


def _has_checksum(data: bytes, checksum: str) -> bool:
    hashed, expected = start_hash(checksum, len(data))
    hashed.update(data)
    return hashed.hexdigest() == expected
