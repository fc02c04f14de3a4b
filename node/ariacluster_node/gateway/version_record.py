"""Store which version of a file each partial download has, in a file beside the partial files."""

import asyncio
import contextlib
import hashlib
import os
from collections.abc import Sequence
from pathlib import Path

import msgspec

from ariacluster.credential_detection import public_link
from ariacluster.host.paths import stored_path
from ariacluster_node.gateway.versions import Versions
from ariacluster_node.storage.partial_downloads import MAX_CONTROL_BYTES, SUFFIX, VERSIONS
from ariacluster_node.storage.safe_paths import list_tree

_LINE = msgspec.json.Decoder(tuple[str, Versions])


def key_of(links: Sequence[str]) -> str:
    """Return a hash that identifies links in the record, also when they get new tokens."""
    return hashlib.blake2b(" ".join(map(public_link, links)).encode(errors="replace"), digest_size=8).hexdigest()


def line_of(name: str, versions: Versions) -> bytes:
    """Return the record's line for the file `name`. The line break comes first, in case the last line was cut short."""
    return b"\n" + msgspec.json.encode((name, versions))


class VersionRecord:
    """The stored versions of the partial files in one staging folder.

    Each change appends a line of JSON, and the last line about a file counts. The record is not synced to disk: a partial file
    whose line was lost starts over, which is safe.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.versions: dict[str, Versions] = {}
        """The recorded versions by file name, as `load` has found them."""
        self.partial_files: set[str] = set()
        """The names of the files that aria2 will resume, as `load` has found them."""
        self._appending = asyncio.Lock()

    def load(self) -> None:
        """Read the record, and find the folder's partial files. Blocking. Raises `OSError` or `Unavailable`."""
        with contextlib.suppress(FileNotFoundError):
            entries = {stored_path(entry, self.folder): entry for entry in list_tree(self.folder)}
            # An empty file doesn't count as partial, because aria2 writes the control files of a Metalink before it has any
            # byte. `entry.stat` won't do, because NTFS may update the size in a folder's list only when the file is closed.
            self.partial_files = {
                name for name, entry in entries.items() if name + SUFFIX in entries and os.stat(entry).st_size
            }
            if VERSIONS in entries:
                with (self.folder / VERSIONS).open("rb") as file:
                    for line in file.read(MAX_CONTROL_BYTES).splitlines():
                        with contextlib.suppress(msgspec.MsgspecError, UnicodeDecodeError):
                            name, self.versions[name] = _LINE.decode(line)

    async def save(self, name: str, versions: Versions) -> None:
        """Append the versions of the file `name`. A disk error is ignored, because writing the file itself fails then, too."""
        line = line_of(name, versions)

        def append() -> None:
            with contextlib.suppress(OSError), (self.folder / VERSIONS).open("ab") as file:
                file.write(line)

        async with self._appending:
            await asyncio.to_thread(append)
