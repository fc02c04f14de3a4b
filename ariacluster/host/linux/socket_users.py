"""The users of TCP sockets on Linux. The kernel tells a socket's user, but not its process; see proc_pid_fd(5)."""

import contextlib
import ctypes
import os
import sys
import time
from pathlib import Path

from ariacluster.host import process_tree
from ariacluster.host.endpoint import Endpoint
from ariacluster.host.linux import tcp_sockets
from ariacluster.host.posix import users

assert sys.platform == "linux"

_DEFAULT_OVERFLOW_UID = 65_534

_EXITING = 0x4
"""PF_EXITING among the flags of a process (linux/sched.h)."""

_EXIT_TIMEOUT_S, _EXIT_POLL_S = 1, 0.005
"""How long to wait for a descendant that is exiting, and how often to look. It usually takes a few milliseconds."""

_libc = ctypes.PyDLL(None, use_errno=True)
"""The C library, whose calls keep the GIL. After `os.readlink`, a thread waits up to 5 ms for a busy event loop, each time."""


def is_opened_by_user(remote: Endpoint, local: Endpoint, also: str) -> bool:
    """Return whether the user, but none of `process_tree.own_pids`, has the socket at `remote`. Raises `OSError`."""
    found = tcp_sockets.find_established(remote, local)
    if found is None or found.uid not in users.user_ids(also) or found.uid == _overflow_uid():
        return False
    if _is_own_socket(found.inode):
        return False
    # A descendant may have closed the socket before its descriptors were read.
    return tcp_sockets.find_established(remote, local) == found


def own_user_listens(port: int) -> bool:
    """Return whether this process's user has all listeners at this port, and at least one. Raises `OSError`."""
    uids = {listener.uid for listener in tcp_sockets.find_listeners(port)}
    return uids == {os.geteuid()} and _overflow_uid() not in uids


def _overflow_uid() -> int:
    """Return the id under which all users appear that this user namespace doesn't know."""
    try:
        return int(Path("/proc/sys/kernel/overflowuid").read_bytes())
    except FileNotFoundError, PermissionError:  # A sandbox hides /proc/sys.
        return _DEFAULT_OVERFLOW_UID


def _is_own_socket(inode: int) -> bool:
    has_children_files = os.path.exists("/proc/thread-self/children")
    checked: set[int] = set()
    # The second round finds the children that the kernel has left out because one of their siblings was exiting.
    for _ in range(2):
        pids = process_tree.own_pids(_list_children if has_children_files else None)
        if any(_has_socket(pid, inode) for pid in pids - checked):
            return True
        checked |= pids
    return False


def _list_children(pid: int) -> list[int]:
    found: list[int] = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found += map(int, _read(f"/proc/{pid}/task/{thread}/children").split())
    return found


def _has_socket(pid: int, inode: int) -> bool:
    """Return whether a process has this socket. Raises `OSError` if it hides its descriptors."""
    try:
        if _has_link(f"/proc/{pid}/fd", b"socket:[%d]" % inode):
            return True
    except FileNotFoundError, ProcessLookupError, PermissionError:
        if not _wait_if_exiting(pid):
            raise
    else:
        _wait_if_exiting(pid)
    return False


def _has_link(folder: str, target: bytes) -> bool:
    buffer = ctypes.create_string_buffer(len(target) + 1)
    size = ctypes.c_size_t(len(buffer))
    with contextlib.ExitStack() as cleanup:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        cleanup.callback(os.close, descriptor)
        for name in os.listdir(descriptor):
            length = _libc.readlinkat(descriptor, name.encode(), buffer, size)
            if length < 0:
                with contextlib.suppress(FileNotFoundError):  # The descriptor was just closed.
                    raise _last_error()
            elif buffer.raw[:length] == target:
                return True
    return False


def _wait_if_exiting(pid: int) -> bool:
    """Return whether a process has ended, and wait for that if it is exiting. Raises `TimeoutError`.

    A process that exits shows no descriptors any more, although its sockets stay established for a moment.
    """
    deadline = time.monotonic() + _EXIT_TIMEOUT_S
    while time.monotonic() < deadline:
        try:
            fields = _read(f"/proc/{pid}/stat").rpartition(b")")[2].split()
        except FileNotFoundError, ProcessLookupError:
            return True
        state, flags, threads = fields[0], int(fields[6]), int(fields[17])
        if not flags & _EXITING:
            return False
        if state == b"Z" and threads == 1:
            return True
        time.sleep(_EXIT_POLL_S)
    raise TimeoutError


def _read(path: str) -> bytes:
    """Return the content of a file in /proc, without giving up the GIL."""
    descriptor = _libc.open(path.encode(), os.O_RDONLY | os.O_CLOEXEC)
    if descriptor < 0:
        raise _last_error()
    try:
        buffer, content = ctypes.create_string_buffer(4096), b""
        while length := _libc.read(descriptor, buffer, ctypes.c_size_t(len(buffer))):
            if length < 0:
                raise _last_error()
            content += buffer.raw[:length]
        return content
    finally:
        _libc.close(descriptor)


def _last_error() -> OSError:
    code = ctypes.get_errno()
    return OSError(code, os.strerror(code))
