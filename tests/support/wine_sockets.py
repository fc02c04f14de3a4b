"""List the TCP sockets of Wine's programs with their processes, as Windows does.

It looks at a copy of each handle. So the programs of Linux, and those of another prefix, seem to be on another machine.
"""

import contextlib
import ctypes
import os
import socket
import struct
import sys
from collections.abc import Iterator
from typing import NamedTuple

import psutil

assert sys.platform == "win32"

import _winapi  # noqa: E402

_EXTENDED_HANDLE_INFORMATION = 64
_TABLE_BYTES = 1 << 20

_TABLE_HEADER = struct.Struct("<Q8x")
_HANDLE = struct.Struct("<8xQQ6xH8x")
"""The process, handle and type in a SYSTEM_HANDLE_TABLE_ENTRY_INFO_EX."""

_SHARED_SOCKET = struct.Struct("<8xII60xi548x")
"""A WSAPROTOCOL_INFOW as Wine's WSADuplicateSocket fills it: a handle, `_SHARED_MARK` and the address family."""

_SHARED_MARK = 0xFF00FF00

_nt = ctypes.WinDLL("ntdll")


class Address(NamedTuple):
    ip: str
    port: int


class Connection(NamedTuple):
    """The fields of psutil's connections that the product uses."""

    laddr: Address
    raddr: Address | tuple[()]
    status: str
    pid: int


def list_tcp_sockets() -> Iterator[Connection]:
    """Yield the sockets that listen or are connected."""
    for pid, handle in _list_file_handles():
        with contextlib.suppress(OSError), _copy_socket(pid, handle) as copy:
            if copy.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) != socket.SOCK_STREAM:
                continue
            own = Address(*copy.getsockname()[:2])
            if copy.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                yield Connection(own, (), psutil.CONN_LISTEN, pid)
            else:
                yield Connection(own, Address(*copy.getpeername()[:2]), psutil.CONN_ESTABLISHED, pid)


def _list_file_handles() -> list[tuple[int, int]]:
    table = ctypes.create_string_buffer(_TABLE_BYTES)
    with socket.socket() as sample:
        if _nt.NtQuerySystemInformation(_EXTENDED_HANDLE_INFORMATION, table, len(table), None):
            raise psutil.AccessDenied
        (count,) = _TABLE_HEADER.unpack_from(table)
        rows = _HANDLE.iter_unpack(table[_TABLE_HEADER.size : _TABLE_HEADER.size + count * _HANDLE.size])
        types = {(pid, handle): kind for pid, handle, kind in rows}
        return [key for key, kind in types.items() if kind == types[os.getpid(), sample.fileno()]]


def _copy_socket(pid: int, handle: int) -> socket.socket:
    """Return a copy of a socket of any process. If the handle is another kind of file, its methods raise `OSError`."""
    process = _winapi.OpenProcess(_winapi.PROCESS_DUP_HANDLE, False, pid)
    try:
        copy = _winapi.DuplicateHandle(
            process, handle, _winapi.GetCurrentProcess(), 0, False, _winapi.DUPLICATE_SAME_ACCESS
        )
    finally:
        _winapi.CloseHandle(process)
    # Python takes only the size of an address from the family.
    return socket.fromshare(_SHARED_SOCKET.pack(copy, _SHARED_MARK, socket.AF_INET6))
