"""When the files of the hub mirror were last read, and whether somebody is still reading them.

The times are in a file of each node's staging folder, so that they survive a restart, and nodes that share the download
folder see each other's. The files' own access times can't be used: many disks keep none, and setting one changes the
file's fingerprint.
"""

import threading
import time
from collections import Counter
from collections.abc import Container
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from ariacluster_node.storage.safe_paths import write_durably

READ_GAP_S = 60.0
"""Seconds for which a file counts as being read after only a part of it was, because the next range or block may follow."""

_SAVED = "reads.json"

FileId = tuple[str, int]
"""The id of a manifest, and the number of a file in it."""


class _Read(NamedTuple):
    """The latest read of a file."""

    at: float
    """Seconds since the epoch."""
    partial_bytes: int
    """The bytes that were read since the file was last read completely; 0 if this read has completed it."""


_decode = msgspec.json.Decoder(list[tuple[FileId, _Read]]).decode


class FileReads:
    """The latest reads of files in a download folder, in which this node has the folder `staging`. It is thread-safe."""

    def __init__(self, staging: Path) -> None:
        self.watched: Container[str] = ()
        """The ids of the manifests whose reads are recorded."""
        self.is_saved = True
        self._staging = staging
        self._lock = threading.Lock()
        self._reads: dict[FileId, _Read] = {}
        self._open: Counter[FileId] = Counter()

    @property
    def has_open_files(self) -> bool:
        """Whether a reader has a watched file open."""
        return bool(self._open)

    def watch(self, manifest_id: str, number: int, size: int) -> Reader | None:
        """Return the `LocalFile.reader` for a file of `size` bytes that was just opened; None if it is not `watched`."""
        if manifest_id not in self.watched:
            return None
        with self._lock:
            self._open[manifest_id, number] += 1
        return Reader(self, (manifest_id, number), size)

    def note_read(self, file: FileId, size: int, length: int) -> None:
        """Record that `length` bytes of a file of `size` bytes were read."""
        with self._lock:
            now, last = time.time(), self._reads.get(file)
            earlier_bytes = last.partial_bytes if last and now < last.at + READ_GAP_S else 0
            total = earlier_bytes + length
            self._reads[file] = _Read(now, total if total < size else 0)
            self.is_saved = False

    def note_closed(self, file: FileId) -> None:
        """Record that a reader has closed a file."""
        with self._lock:
            self._open -= Counter([file])

    def used_at(self, file: FileId, published_at: float) -> float:
        """Return when the file was last read or published, in seconds since the epoch."""
        last = self._reads.get(file)
        return max(published_at, last.at) if last else published_at

    def is_in_use(self, file: FileId, published_at: float) -> bool:
        """Return whether the file is open, is half read, or was just fetched for a reader that has yet to begin."""
        last = self._reads.get(file)
        awaits_reader = last is None or last.partial_bytes > 0
        # The clock may have been set back, which must not protect a file for long.
        is_recent = abs(time.time() - self.used_at(file, published_at)) < READ_GAP_S
        return file in self._open or (awaits_reader and is_recent)

    def forget(self, file: FileId) -> None:
        """Forget the reads of a file that was deleted."""
        with self._lock:
            self._reads.pop(file, None)

    def load(self) -> None:
        """Take the later reads from what this node and the folder's other nodes have saved. Blocking."""
        for path in self._staging.parent.glob(f"*/{_SAVED}"):
            with suppress(OSError, msgspec.MsgspecError):
                saved = _decode(path.read_bytes())
                with self._lock:
                    for file, read in saved:
                        if file[0] in self.watched and read.at > self.used_at(file, 0):
                            self._reads[file] = read

    def save(self) -> None:
        """Write the reads of the `watched` manifests to the disk, if it can be written. Blocking."""
        self.load()
        with self._lock:
            self._reads = {file: read for file, read in self._reads.items() if file[0] in self.watched}
            reads, self.is_saved = list(self._reads.items()), True
        with suppress(OSError):
            write_durably(self._staging / _SAVED, msgspec.json.encode(reads))


class Reader(NamedTuple):
    """Tells `FileReads` what happens to one open file of `size` bytes."""

    reads: FileReads
    file: FileId
    size: int

    def note_read(self, length: int) -> None:
        """Record that `length` bytes were read."""
        self.reads.note_read(self.file, self.size, length)

    def note_closed(self) -> None:
        """Record that the file was closed."""
        self.reads.note_closed(self.file)
