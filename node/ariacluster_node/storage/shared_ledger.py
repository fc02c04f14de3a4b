"""Tell the other nodes of this user on this machine how much of each disk this one has reserved. Blocking."""

import os
from contextlib import suppress
from pathlib import Path

import psutil


class SharedLedger:
    """Shares disk reservations between the nodes on one machine, through one file `DEVICE.PID` per disk and node in `folder`.

    If the folder is not writable, each node knows only its own reservations.
    """

    def __init__(self, folder: Path) -> None:
        self.published: dict[int, int] = {}
        """The reserved bytes that this node has written to the ledger, by device number."""
        self._folder = folder

    def publish(self, device: int, reserved: int) -> None:
        """Record that this node has reserved so many bytes on a disk. 0 removes its file."""
        if reserved == self.published.get(device, 0):
            return
        file = self._folder / f"{device}.{os.getpid()}"
        with suppress(OSError):
            if reserved:
                self._folder.mkdir(mode=0o700, exist_ok=True)
                new = file.with_name(f"new.{file.name}")
                new.write_text(str(reserved), encoding="ascii")
                new.replace(file)
                self.published[device] = reserved
            else:
                del self.published[device]
                file.unlink()

    def reserved_by_others(self, device: int) -> int:
        """Return the bytes that the other running nodes have reserved on a disk."""
        total = 0
        with suppress(OSError):
            for file in self._folder.glob(f"{device}.*"):
                total += _reserved_in(file)
        return total


def _runs_as_this_user(pid: int) -> bool:
    try:
        return psutil.Process(pid).username() == psutil.Process().username()
    except psutil.Error:
        return False


def _reserved_in(file: Path) -> int:
    """Return the bytes in another node's file. Delete it if that node has ended."""
    try:
        if (pid := int(file.suffix[1:])) == os.getpid():
            return 0
        if _runs_as_this_user(pid):
            return max(0, int(file.read_bytes()))
        file.unlink(missing_ok=True)
    except OSError, ValueError:
        pass
    return 0
