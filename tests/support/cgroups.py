"""Cleanup of the empty cgroups that killed test daemons leave behind."""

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
