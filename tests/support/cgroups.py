"""Cgroups for tests: one that counts CPU time, and the cleanup of those that killed test daemons leave behind."""

import os
import secrets
from contextlib import suppress
from pathlib import Path

_PREFIX = "ariacluster-test-"
_ROOT = Path("/sys/fs/cgroup")


def new_name() -> str:
    """Return a name that no other test uses."""
    return f"{_PREFIX}{secrets.token_hex(4)}"


def unified() -> Path | None:
    """Return the mount point of cgroup v2, if any."""
    kinds = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    return next((Path(at) for _, at, kind, *_ in kinds if kind == "cgroup2"), None)


def remove(name: str) -> bool:
    """Remove the cgroups of an exited daemon, and return whether they are gone. Blocks."""
    groups = [*_ROOT.glob(name), *_ROOT.glob(f"*/{name}")]
    for group in groups:
        for inner in sorted(group.rglob("*/"), reverse=True):
            with suppress(OSError):
                inner.rmdir()
        with suppress(OSError):
            group.rmdir()
    return not any(group.exists() for group in groups)


class Cgroup:
    """A new cgroup (v2) that contains this process, and all that it starts from now on. Raises OSError without root."""

    def __init__(self) -> None:
        root = unified()
        if root is None:
            raise OSError("cgroup v2 is not mounted")
        memberships = Path("/proc/self/cgroup").read_text().splitlines()
        [own] = [line.removeprefix("0::/") for line in memberships if line.startswith("0::/")]
        self._folder = root / own / new_name()
        self._folder.mkdir()
        (self._folder / "cgroup.procs").write_text(str(os.getpid()))

    def cpu_seconds(self) -> float:
        """Return the user and system time of all its processes so far, including those that have exited."""
        counters = dict(line.split() for line in (self._folder / "cpu.stat").read_text().splitlines())
        return int(counters["usage_usec"]) / 1e6

    def close(self) -> None:
        """Move the remaining processes back, and remove the cgroup."""
        for pid in (self._folder / "cgroup.procs").read_text().split():
            with suppress(ProcessLookupError):
                (self._folder.parent / "cgroup.procs").write_text(pid)
        with suppress(OSError):  # A process may have forked meanwhile. An empty cgroup that stays does no harm.
            self._folder.rmdir()
