"""An in-memory disk that simulates power cuts, I/O errors, and kills in the middle of a call.

Synced data survives. A power cut keeps a random part of the rest: nothing, everything, a prefix, or blocks with holes
of zeros or stale data, and any subset of unsynced names. A kill alone loses no written data.
"""

import random
from pathlib import Path

from ariacluster_node.raft.store.disk import Data, Disk

BLOCK: int = 512
"""The size of an atomic write, in bytes."""

_STALE: int = 64 * 1024
"""Bytes of removed files that are kept as plausible garbage."""


class Killed(BaseException):
    """Simulates the death of the process. The code under test must not catch it."""


class _Inode:
    """A file's content. `data[:synced]` is on disk, except for `holes`: pages dropped by a failed sync.

    `before`: the content on disk while a truncation is not yet synced.
    """

    __slots__ = ("before", "data", "holes", "name", "synced")

    def __init__(self, name: str) -> None:
        self.name = name
        self.data = bytearray()
        self.synced = 0
        self.before: bytes | None = None
        self.holes: list[tuple[int, int]] = []

    def truncate(self, size: int) -> None:
        if self.synced > size:
            if self.before is None:
                self.before = bytes(self.data[: self.synced])
            self.synced = size
        self.holes = [(start, min(end, size)) for start, end in self.holes if start < size]
        if len(self.data) > size:
            del self.data[size:]
        else:
            self.data.extend(bytes(size - len(self.data)))

    def sync(self) -> None:
        self.synced = len(self.data)
        self.before = None

    def fail_to_sync(self) -> None:
        """Mark the pages clean without writing them, as the kernel does. The next sync succeeds but skips them."""
        if self.synced < len(self.data):
            self.holes.append((self.synced, len(self.data)))
            self.synced = len(self.data)


class PowerDisk(Disk):
    """Implement `disk.Disk` in memory, for one process at a time. The caller supplies all randomness.

    After a kill, every call raises `Killed` until `restart` or `cut_power`; files opened earlier stay unusable. An
    operation is a call that changes something: create, write, sync, truncate, rename, remove, sync_folder.
    """

    def __init__(self, rng: random.Random, folder: Path = Path("/disk")) -> None:
        super().__init__(folder)
        self.operations = 0
        """The number of operations so far."""
        self.trace: list[str] | None = None
        """Set it to a list to record every operation."""
        self._jitter = rng
        self._names: dict[str, _Inode] = {}
        self._durable: dict[str, _Inode] = {}
        self._unsynced: list[tuple[str | None, str | None, _Inode]] = []  # old name, new name, inode
        self._stale = bytearray()
        self._life = 0
        self._dead = False
        self._until_kill = 0
        self._failing: OSError | None = None

    # Fault injection.

    def kill_at(self, n: int) -> None:
        """Make the `n`th operation from now (1: the next) take partial effect and raise `Killed`. 0 disables this."""
        self._until_kill = n

    def kill(self) -> None:
        """Kill the process between two operations."""
        self._dead = True

    def fail_with(self, error: OSError | None) -> None:
        """Make all operations raise the error. Writes are short, and a failed sync loses data silently."""
        self._failing = error

    def restart(self) -> None:
        """Start a new process that sees all written data. Resets `kill_at`, but not `fail_with`."""
        self._life += 1
        self._dead = False
        self._until_kill = 0

    def cut_power(self, rng: random.Random | None = None) -> None:
        """Cut the power and restart. Synced data and a random part of the rest survive."""
        rng = rng or self._jitter
        style = rng.randrange(4)
        count = len(self._unsynced)
        some = rng.randint(0, count)
        for number, (old, new, inode) in enumerate(self._unsynced):
            if (False, True, number < some, style == 3 and rng.random() < 0.5)[style]:
                self._rename_durable(old, new, inode)
        self._unsynced.clear()
        self._names = dict(self._durable)
        for name in sorted(self._names):
            self._names[name].name = name
            self._settle(self._names[name], rng)
        self.restart()

    def flip(self, name: str, bit: int) -> None:
        """Flip one bit, counted from the start of the file."""
        self._names[name].data[bit // 8] ^= 1 << bit % 8

    def put(self, name: str, data: bytes) -> None:
        """Create a synced file with this content."""
        inode = _Inode(name)
        inode.data += data
        inode.sync()
        self._names[name] = self._durable[name] = inode

    def copy_files(self) -> dict[str, bytes]:
        """Return the content of all files, as the snapshot of a virtual machine has it."""
        return {name: bytes(inode.data) for name, inode in self._names.items()}

    def roll_back(self, files: dict[str, bytes]) -> None:
        """Replace all files with the result of `copy_files`."""
        self._names, self._durable, self._unsynced = {}, {}, []
        for name, data in files.items():
            self.put(name, data)

    # The `Disk` interface.

    def names(self) -> list[str]:
        self._alive()
        return sorted(self._names)

    def read(self, name: str) -> bytes:
        return bytes(self._inode(name).data)

    def size(self, name: str) -> int:
        return len(self._inode(name).data)

    def open_read(self, name: str) -> _Reader:
        return _Reader(self, self._inode(name))

    def create(self, name: str) -> _File:
        done = self._begin("create", name)
        inode = self._names.get(name)
        if done:
            if inode is not None:
                inode.truncate(0)
            else:
                inode = self._names[name] = _Inode(name)
                self._unsynced.append((None, name, inode))
        self._end()
        assert inode is not None
        return _File(self, inode)

    def append(self, name: str) -> _File:
        return _File(self, self._inode(name))

    def truncate(self, name: str, size: int) -> None:
        inode = self._inode(name)
        if self._begin("truncate", name):
            inode.truncate(size)
            if not self._ending() or self._jitter.random() < 0.5:
                inode.sync()
        self._end()

    def rename(self, old: str, new: str) -> None:
        inode = self._inode(old)
        if self._begin("rename", f"{old} {new}"):
            self._forget(self._names.get(new))
            del self._names[old]
            self._names[new] = inode
            inode.name = new
            self._unsynced.append((old, new, inode))
        self._end()

    def remove(self, name: str) -> None:
        inode = self._inode(name)
        if self._begin("remove", name):
            self._forget(inode)
            del self._names[name]
            self._unsynced.append((name, None, inode))
        self._end()

    def sync_folder(self) -> None:
        if self._begin("sync_folder", ""):
            for change in self._unsynced:
                self._rename_durable(*change)
            self._unsynced.clear()
        self._end()

    # Internals.

    def _alive(self) -> None:
        if self._dead:
            raise Killed

    def _inode(self, name: str) -> _Inode:
        self._alive()
        inode = self._names.get(name)
        if inode is None:
            raise FileNotFoundError(2, "No such file or directory", str(self.folder / name))
        return inode

    def _begin(self, what: str, name: str) -> bool:
        """Count an operation and return whether it takes effect."""
        if self._dead:
            raise Killed
        self.operations += 1
        if self.trace is not None:
            self.trace.append(f"{what} {name}".rstrip())
        if self._until_kill:
            self._until_kill -= 1
            if not self._until_kill:
                self._dead = True
                return self._jitter.random() < 0.5
        if self._failing is not None:
            raise self._failing
        return True

    def _ending(self) -> bool:
        return self._dead or self._failing is not None

    def _end(self) -> None:
        if self._dead:
            raise Killed

    def _rename_durable(self, old: str | None, new: str | None, inode: _Inode) -> None:
        if old is not None and self._durable.get(old) is inode:
            del self._durable[old]
        if new is not None:
            self._durable[new] = inode

    def _forget(self, inode: _Inode | None) -> None:
        if inode is not None:
            self._stale += inode.data[:_STALE]
            del self._stale[:-_STALE]

    def _settle(self, inode: _Inode, rng: random.Random) -> None:
        """Decide which content survives a power cut."""
        if inode.before is not None and rng.random() < 0.5:
            inode.data[:] = inode.before
        else:
            for start, end in inode.holes:
                self._tear(inode.data, start, end, rng)
            if inode.synced < len(inode.data):
                style = rng.randrange(4)
                if style == 0:
                    del inode.data[inode.synced :]
                elif style >= 2:
                    del inode.data[rng.randint(inode.synced, len(inode.data)) :]
                    if style == 3:
                        self._tear(inode.data, inode.synced, len(inode.data), rng)
        inode.holes.clear()
        inode.sync()

    def _tear(self, data: bytearray, start: int, end: int, rng: random.Random) -> None:
        while start < end:
            size = min(BLOCK - start % BLOCK, end - start)
            fate = rng.randrange(4)
            if fate == 0:
                data[start : start + size] = bytes(size)
            elif fate == 1:
                data[start : start + size] = rng.randbytes(size)
            elif fate == 2 and len(self._stale) >= size:
                at = rng.randint(0, len(self._stale) - size)
                data[start : start + size] = self._stale[at : at + size]
            start += size


class _File:
    __slots__ = ("_disk", "_inode", "_life")

    def __init__(self, disk: PowerDisk, inode: _Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._life = disk._life

    @property
    def _name(self) -> str:
        """Return the file's current name."""
        return self._inode.name

    def write(self, data: Data) -> None:
        disk = self._disk
        if self._life != disk._life or disk._dead:
            raise Killed
        try:
            disk._begin("write", self._name)
            if disk._dead:
                raise Killed
        except BaseException:
            self._inode.data += data[: disk._jitter.randint(0, len(data))]
            raise
        self._inode.data += data

    def sync(self) -> None:
        disk = self._disk
        if self._life != disk._life:
            raise Killed
        try:
            if disk._begin("sync", self._name):
                self._inode.sync()
        except OSError:
            self._inode.fail_to_sync()
            raise
        disk._end()

    def close(self) -> None:
        pass


class _Reader:
    __slots__ = ("_disk", "_inode", "_life", "size")

    def __init__(self, disk: PowerDisk, inode: _Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._life = disk._life
        self.size = len(inode.data)

    def pread(self, offset: int, size: int) -> bytes:
        if self._life != self._disk._life:
            raise Killed
        self._disk._alive()
        return bytes(self._inode.data[offset : offset + size])

    def close(self) -> None:
        pass
