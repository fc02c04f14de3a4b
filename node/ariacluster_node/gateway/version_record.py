"""The versions of a download's partial files, in a file beside them."""

import asyncio
import contextlib
import hashlib
import os
from collections.abc import Sequence
from pathlib import Path

import msgspec

from ariacluster.credential_detection import public_link
from ariacluster_node.gateway.versions import Versions
from ariacluster_node.storage.partial_downloads import MAX_CONTROL_BYTES, SUFFIX, VERSIONS
from ariacluster_node.storage.safe_paths import list_tree

_LINE = msgspec.json.Decoder(tuple[str, Versions])


def key_of(links: Sequence[str]) -> str:
    """Return a hash that identifies links in the record, also when they get new tokens."""
    return hashlib.blake2b(" ".join(map(public_link, links)).encode(errors="replace"), digest_size=8).hexdigest()


class VersionRecord:
    """One line of JSON for each change; the last line of a file counts.

    It is not synced. A partial file whose line was lost starts over, which is safe.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.versions: dict[str, Versions] = {}
        """By file name, as of `load`."""
        self.partial_files: set[str] = set()
        """The files that aria2 will resume, as of `load`."""
        self._appending = asyncio.Lock()

    def load(self) -> None:
        """Read the folder. Blocking. Raises `OSError` or `Unavailable`."""
        with contextlib.suppress(FileNotFoundError):
            entries = {os.path.relpath(entry.path, self.folder): entry for entry in list_tree(self.folder)}
            # aria2 writes the control files of a Metalink before it has any byte.
            self.partial_files = {
                name for name, entry in entries.items() if name + SUFFIX in entries and entry.stat().st_size
            }
            if VERSIONS in entries:
                with (self.folder / VERSIONS).open("rb") as file:
                    for line in file.read(MAX_CONTROL_BYTES).splitlines():
                        with contextlib.suppress(msgspec.MsgspecError, UnicodeDecodeError):
                            name, self.versions[name] = _LINE.decode(line)

    async def save(self, name: str, versions: Versions) -> None:
        """Record the versions of a file. If the disk refuses that, it refuses the file's bytes, too."""
        line = b"\n" + msgspec.json.encode((name, versions))  # an earlier line may be cut short

        def append() -> None:
            with contextlib.suppress(OSError), (self.folder / VERSIONS).open("ab") as file:
                file.write(line)

        async with self._appending:
            await asyncio.to_thread(append)
