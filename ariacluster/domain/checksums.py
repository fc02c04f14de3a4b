"""The kinds of checksums. A checksum is written as `KIND=DIGEST`, as in aria2."""

import hashlib
import re
from typing import cast

DIGESTS = {"md5": 32, "sha-1": 40, "sha-224": 56, "sha-256": 64, "sha-384": 96, "sha-512": 128}
"""The hash types of aria2's option `checksum`, with their length in hex digits."""

_TYPES_BY_LENGTH = {length: kind for kind, length in DIGESTS.items()}

GIT_BLOB = "git-sha-1"
"""The kind of checksum that is a file's id in Git. It also covers a header with the file's size."""

EMPTY_BLOB = f"{GIT_BLOB}=e69de29bb2d1d6434b8b29ae775ad8c2e48c5391"
"""The checksum of an empty file in Git."""

_IDENTIFYING = re.compile(rf"sha-256=[0-9a-f]{{64}}|{GIT_BLOB}=[0-9a-f]{{40}}")


def identifies_content(checksum: str | None) -> bool:
    """Return whether any file with this checksum may stand in for another. MD5 and plain SHA-1 have known collisions."""
    return _IDENTIFYING.fullmatch(checksum or "") is not None


def normalize_checksum(checksum: str) -> str:
    """Return a checksum as tasks store it: in lower case, and with `sha-256=` for `sha256=` or `sha256:`.

    A bare digest gets the type that has its length.
    """
    checksum = checksum.strip().lower()
    if re.fullmatch("[0-9a-f]+", checksum) and len(checksum) in _TYPES_BY_LENGTH:
        return f"{_TYPES_BY_LENGTH[len(checksum)]}={checksum}"
    return re.sub(r"^sha(\d)", r"sha-\1", checksum.replace(":", "=", 1))


def start_hash(checksum: str, size: int) -> tuple[hashlib._Hash, str]:
    """Return a hash for the content of a file of `size` bytes, and the hex digest that it must end up with."""
    kind, _, digest = checksum.partition("=")
    if kind == GIT_BLOB:
        return hashlib.sha1(b"blob %d\0" % size, usedforsecurity=False), digest
    return cast("hashlib._Hash", hashlib.new(kind.replace("-", ""))), digest
