"""Tell the other nodes of this user on this machine how much of each disk this one has reserved. Blocking."""

import os
from contextlib import suppress
from pathlib import Path


class SharedLedger:
    """One file `DEVICE.PID` per node and disk in `folder`. Without a writable folder, each node only knows its own."""

    def __init__(self, folder: Path) -> None:
        self.published: dict[int, int] = {}
        """This node's bytes by device."""
        self._folder = folder

    def publish(self, device: int, reserved: int) -> None:
        if reserved == self.published.get(device, 0):
            return
        file = self._folder / f"{device}.{os.getpid()}"
        with suppress(OSError):
            if reserved:
                self._folder.mkdir(mode=0o700, exist_ok=True)
                new = file.with_name(f"new.{file.name}")
                new.write_text(str(reserved))
                new.replace(file)
                self.published[device] = reserved
            else:
                del self.published[device]
                file.unlink()

    def reserved_by_others(self, device: int) -> int:
        total = 0
        with suppress(OSError):
            for file in self._folder.glob(f"{device}.*"):
                total += _reserved_in(file)
        return total


def _reserved_in(file: Path) -> int:
    """Return the bytes in another node's file. Delete it if that node has ended."""
    try:
        if (pid := int(file.suffix[1:])) == os.getpid():
            return 0
        os.kill(pid, 0)
        return max(0, int(file.read_text()))
    except (ProcessLookupError, PermissionError):
        file.unlink(missing_ok=True)
    except (OSError, ValueError):
        pass
    return 0
