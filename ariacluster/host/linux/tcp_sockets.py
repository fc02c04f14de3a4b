"""Look up the TCP sockets of this network namespace; see sock_diag(7) and proc_net(5). All functions raise `OSError`."""

import contextlib
import errno
import os
import socket
import struct
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

from ariacluster.host.endpoint import Endpoint

assert sys.platform == "linux"

_ESTABLISHED, _LISTENING = 1, 10
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY = 4, 20
_REQUEST, _DUMP = 0x1, 0x300
_ERROR, _DONE = 2, 3
_ANY_COOKIE = b"\xff" * 8

_HEADER = struct.Struct("=IHH8x")
"""The length, type and flags in an nlmsghdr."""

_QUERY = struct.Struct("=BB2xI36sI8s")
"""The family, protocol, states, endpoints, interface and cookie in an inet_diag_req_v2."""

_ENDPOINTS = struct.Struct("!HH16s16s")
"""The own port, other port, own address and other address at the start of an inet_diag_sockid."""

_ANSWER = struct.Struct("=xB62xII")
"""The state, user and inode in an inet_diag_msg."""

_MAX_DATAGRAM_BYTES = 32_768
_TIMEOUT_S = 2

_UNSUPPORTED = (
    errno.ENOENT,
    errno.EPERM,
    errno.EACCES,
    errno.EINVAL,
    errno.EAFNOSUPPORT,
    errno.EPROTONOSUPPORT,
    errno.EOPNOTSUPP,
)
"""The errors of a kernel without the module tcp_diag, as on some NAS, and of a sandbox that forbids netlink."""


class TcpSocket(NamedTuple):
    """A socket as the kernel describes it."""

    state: int
    uid: int
    """The user who has created the socket."""
    inode: int
    """The number in the links of /proc/PID/fd; 0 if no process has the socket."""


def find_established(own: Endpoint, other: Endpoint) -> TcpSocket | None:
    """Return the socket at `own` that is connected to `other`, or None if no process has such a socket."""
    if _has_sock_diag():
        family = socket.AF_INET if own.ip.version == 4 else socket.AF_INET6
        endpoints = _ENDPOINTS.pack(own.port, other.port, own.ip.packed, other.ip.packed)
        try:
            found = _ask_kernel(_REQUEST, family, 1 << _ESTABLISHED, endpoints, own.interface)
        except FileNotFoundError:
            return None
    else:
        found = [entry for at, to, entry in _read_tables(own.port) if (at, to) == (own, other)]
    # The kernel ignores the states in a query for one socket. It may answer with a listener, or with a closed socket of "root".
    return next((entry for entry in found if entry.state == _ESTABLISHED and entry.inode), None)


def find_listeners(port: int) -> list[TcpSocket]:
    """Return the sockets that listen at this port, on any address."""
    if not _has_sock_diag():
        return [entry for _, _, entry in _read_tables(port) if entry.state == _LISTENING]
    endpoints = _ENDPOINTS.pack(port, 0, b"", b"")
    return [
        entry
        for family in (socket.AF_INET, socket.AF_INET6)
        for entry in _ask_kernel(_REQUEST | _DUMP, family, 1 << _LISTENING, endpoints)
    ]


@cache
def _has_sock_diag() -> bool:
    try:
        _ask_kernel(_REQUEST | _DUMP, socket.AF_INET, states=0, endpoints=b"")
    except OSError as error:
        if error.errno in _UNSUPPORTED:
            return False
        raise
    return True


def _ask_kernel(flags: int, family: int, states: int, endpoints: bytes, interface: int = 0) -> list[TcpSocket]:
    query = _QUERY.pack(family, socket.IPPROTO_TCP, states, endpoints, interface, _ANY_COOKIE)
    found = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.settimeout(_TIMEOUT_S)
        kernel.connect((0, 0))  # From now on, only the kernel can send to this socket.
        kernel.send(_HEADER.pack(_HEADER.size + len(query), _SOCK_DIAG_BY_FAMILY, flags) + query)
        for kind, body in _receive(kernel):
            if kind in (_ERROR, _DONE):
                if code := -int.from_bytes(body[:4], sys.byteorder, signed=True):
                    raise OSError(code, os.strerror(code))
                break
            found.append(TcpSocket(*_ANSWER.unpack_from(body)))
            if not flags & _DUMP:
                break
    return found


def _receive(kernel: socket.socket) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the body of each netlink message."""
    while True:
        data, start = kernel.recv(_MAX_DATAGRAM_BYTES), 0
        while start < len(data):
            length, kind, _ = _HEADER.unpack_from(data, start)
            yield kind, data[start + _HEADER.size : start + length]
            start += length + -length % 4


def _read_tables(port: int) -> Iterator[tuple[Endpoint, Endpoint, TcpSocket]]:
    """Yield the sockets at this port with their own and their other end. It is slow, because the kernel lists all sockets."""
    lines = Path("/proc/self/net/tcp").read_text(encoding="ascii").splitlines()[1:]
    with contextlib.suppress(FileNotFoundError):  # The kernel has no IPv6.
        lines += Path("/proc/self/net/tcp6").read_text(encoding="ascii").splitlines()[1:]
    for line in lines:
        _, own, other, state, _, _, _, uid, _, inode, *_ = line.split()
        if own.endswith(f":{port:04X}"):
            yield _parse_endpoint(own), _parse_endpoint(other), TcpSocket(int(state, 16), int(uid), int(inode))


def _parse_endpoint(text: str) -> Endpoint:
    """Parse `ADDRESS:PORT` in hexadecimal. The address consists of 32-bit words in this machine's byte order."""
    host, _, port = text.partition(":")
    packed = b"".join(int(host[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(host), 8))
    return Endpoint.parse((packed, int(port, 16)))
