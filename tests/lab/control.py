"""The control protocol of a lab's holder: JSON packets and file descriptors over a Unix socket in the lab's folder.

Each connection carries one request and one reply. The socket is opened through a descriptor of the folder, because
socket paths are limited to 107 bytes and test folders can be longer.
"""

import math
import os
import socket
import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec

from tests.support.waiting import guard

NAME = "control"
_MAX_BYTES = 100_000
_MAX_FILES = 250  # the kernel's limit is 253


class LabError(Exception):
    """A lab operation failed."""


def listen(folder: Path) -> socket.socket:
    """Create the holder's socket, replacing a stale one."""
    (folder / NAME).unlink(missing_ok=True)
    control = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with _reachable(folder) as path:
        control.bind(path)
    control.listen(64)
    return control


def send(to: socket.socket, message: object, files: Sequence[int] = ()) -> None:
    socket.send_fds(to, [msgspec.json.encode(message)], list(files))


def receive(of: socket.socket) -> tuple[Any, list[int]]:
    """Return a message and its file descriptors, which the caller must close. Raise EOFError on disconnect."""
    data, files, _, _ = socket.recv_fds(of, _MAX_BYTES, _MAX_FILES)
    if not data:
        raise EOFError
    for file in files:
        os.set_inheritable(file, False)
    return msgspec.json.decode(data), files


def call(
    folder: Path,
    action: str,
    words: Mapping[str, object] | None = None,
    *,
    files: Sequence[int] = (),
    timeout: float | None = None,
) -> tuple[Any, list[int]]:
    """Send a request and return the reply and its file descriptors. Blocks.

    Raise LabError if the holder refuses, is not running, or has not answered after `guard(timeout)`, which may be infinite.
    """
    seconds = guard(timeout)
    with _connected(folder) as control:
        control.settimeout(None if seconds == math.inf else seconds)
        try:
            send(control, {"action": action, **(words or {})}, files)
            reply, received = receive(control)
        except TimeoutError:
            raise LabError(f"{action}: no answer within {seconds:.0f} s") from None
        except EOFError, OSError:
            raise LabError(f"{action}: the lab has ended") from None
    if "error" in reply:
        raise LabError(f"{action}: {reply['error']}")
    return reply.get("answer"), received


def holder_of(folder: Path) -> int:
    """Return the holder's pid in our namespace. Raise LabError if there is none."""
    with _connected(folder) as control:
        pid, _, _ = struct.unpack("3i", control.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return int(pid)


@contextmanager
def _connected(folder: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as control:
        try:
            with _reachable(folder) as path:
                control.connect(path)
        except OSError:
            raise LabError(f"no lab runs in {folder}") from None
        yield control


@contextmanager
def _reachable(folder: Path) -> Iterator[str]:
    opened = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{opened}/{NAME}"
    finally:
        with suppress(OSError):
            os.close(opened)
