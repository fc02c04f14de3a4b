"""System calls that some builds of Python lack, such as conda's. They raise OSError."""

import ctypes
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

NEWNS = 0x00020000
NEWUTS = 0x04000000
NEWIPC = 0x08000000
NEWUSER = 0x10000000
NEWPID = 0x20000000
NEWNET = 0x40000000

_SYS_PIDFD_OPEN = 434
_MS_REC, _MS_PRIVATE = 1 << 14, 1 << 18
_PR_SET_PDEATHSIG = 1

_libc = ctypes.CDLL(None, use_errno=True)


def unshare(kinds: int) -> None:
    """Move this process to new namespaces. A new pid namespace applies only to future children."""
    _checked(_libc.unshare(kinds), "unshare")


def setns(namespace: int, kind: int) -> None:
    """Enter the namespace of the file descriptor. A pid namespace applies only to future children."""
    _checked(_libc.setns(namespace, kind), "setns")


def mount(what: str, where: str) -> None:
    """Mount a file system that needs no device, such as `proc`."""
    _checked(_libc.mount(what.encode(), where.encode(), what.encode(), 0, None), f"mount {what}")


def become_init() -> None:
    """Continue in a child that is the init process of new namespaces, as `unshare --fork --kill-child --mount-proc` does.

    This process waits for the child and then exits. It must have only one thread.
    """
    user, group = os.geteuid(), os.getegid()
    if user != 0:
        unshare(NEWUSER)
        for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
            Path("/proc/self", name).write_text(text)
    unshare(NEWNET | NEWNS | NEWUTS | NEWIPC | NEWPID)
    if child := os.fork():
        os.waitpid(child, 0)
        os._exit(0)
    _checked(_libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL), "prctl")
    # Otherwise, the following mounts would also appear outside.
    _checked(_libc.mount(None, b"/", None, _MS_REC | _MS_PRIVATE, None), "mount --make-rprivate")
    mount("proc", "/proc")


def pidfd_open(pid: int) -> int:
    """Return a file descriptor that stands for the process."""
    descriptor: int = _libc.syscall(_SYS_PIDFD_OPEN, pid, 0)
    _checked(min(descriptor, 0), "pidfd_open")
    return descriptor


@contextmanager
def inside(namespace: int, kind: int) -> Iterator[None]:
    """Run the block in the namespace. Only the calling thread switches."""
    own = os.open({NEWNET: "/proc/self/ns/net", NEWPID: "/proc/self/ns/pid"}[kind], os.O_RDONLY)
    try:
        setns(namespace, kind)
        try:
            yield
        finally:
            setns(own, kind)
    finally:
        os.close(own)


def _checked(result: int, what: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{what}: {os.strerror(number)}")
