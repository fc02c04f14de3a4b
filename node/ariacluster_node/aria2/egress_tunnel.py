"""One connection through the egress proxy: read aria2's request, then copy bytes in both directions."""

import asyncio
import re
import socket
import struct
from collections.abc import Callable, Coroutine

from ariacluster.protocol.quotas import Quota, oldest_of_greediest

REQUEST_TIMEOUT_S = 10.0

MAX_SILENT = 1024
"""Connections without a request yet, on all ports. Any program can connect, and aria2 may start 1,000 downloads at once."""

MAX_PER_DOWNLOAD = 512
"""Twice the connections that aria2 may open for a download."""

MAX_TUNNELS = 6000
"""Each takes two of the node's 16,384 file descriptors."""

MAX_HEAD_BYTES = 64 * 1024
"""More than the link and the headers of any task, or the headers of any response."""

_END_OF_HEAD = re.compile(rb"\r?\n\r?\n")
_KEPT_HEADER = re.compile(rb"(?!(?:proxy-)?connection:)[^\s:]+:", re.IGNORECASE)
_PASSIVE_REPLY = re.compile(
    rb"^22[79] [^(\n]{0,100}\((?:\|{3}(\d{1,5})\||(?:\d{1,3},){4}(\d{1,3}),(\d{1,3}))\)", re.MULTILINE
)
_MAX_REPLY_BYTES = 256


class _End(asyncio.Protocol):
    """One end of a tunnel. Sends what it receives to the other one."""

    transport: asyncio.Transport

    def __init__(self, other: asyncio.Transport | None = None) -> None:
        self.other = other

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        if self.other is not None:
            self.other.write(data)

    def pause_writing(self) -> None:
        if self.other is not None:
            self.other.pause_reading()

    def resume_writing(self) -> None:
        if self.other is not None:
            self.other.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        if self.other is not None and not self.other.is_closing():
            if exc is not None:  # reset it, too: a normal end would complete a response of unknown length
                self.other.get_extra_info("socket").setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                )
            self.other.close()  # after it has sent what is left


class _RepairingEnd(_End):
    """The end at a server whose response has malformed header lines. Drops them, as browsers do: aria2 would give up."""

    _head: bytes | None = b""
    """None once the headers were sent on."""

    def data_received(self, data: bytes) -> None:
        if self._head is None:
            super().data_received(data)
            return
        self._head += data
        # Only the new bytes are searched, and the three before them: a server may send one at a time.
        if end := _END_OF_HEAD.search(self._head, max(0, len(self._head) - len(data) - 3)):
            status, *lines = re.split(rb"\r?\n", self._head[: end.start()])
            body, self._head = self._head[end.end() :], None
            # Only the first response of a connection is repaired.
            super().data_received(
                b"\r\n".join([status, *filter(_KEPT_HEADER.match, lines), b"Connection: close", b"", body])
            )
        elif len(self._head) > MAX_HEAD_BYTES:
            self.transport.abort()


class _FtpControlEnd(_End):
    """The end at an FTP server. `data_port`: the port of its latest reply to PASV (RFC 959) or EPSV (RFC 2428)."""

    data_port = 0
    _latest = b""

    def data_received(self, data: bytes) -> None:
        self._latest = (self._latest + data)[-_MAX_REPLY_BYTES:]
        for port, high, low in _PASSIVE_REPLY.findall(self._latest):
            self.data_port = int(port) if port else 256 * int(high) + int(low)
        super().data_received(data)


class TunnelLimiter:
    """Closes old tunnels when there are too many. All clients are on loopback, so they are told apart by their download."""

    def __init__(self) -> None:
        self._gids: dict[Tunnel, str] = {}
        self._silent, self._of_downloads = Quota(MAX_SILENT), Quota(MAX_PER_DOWNLOAD)

    def add(self, tunnel: "Tunnel", gid: str = "") -> None:
        """Count a new tunnel, and again once its download is known."""
        self.discard(tunnel)
        self._gids[tunnel] = gid
        if not (self._of_downloads if gid else self._silent).take(gid):
            oldest = next(other for other, its_gid in self._gids.items() if its_gid == gid)
        elif len(self._gids) > MAX_TUNNELS:
            oldest = oldest_of_greediest(self._gids)
        else:
            return
        self.discard(oldest)
        oldest.abort()

    def discard(self, tunnel: "Tunnel") -> None:
        if (gid := self._gids.pop(tunnel, None)) is not None:
            (self._of_downloads if gid else self._silent).release(gid)


class Tunnel(_End):
    """The end at aria2. `handle` gets the request, and must call `join` or close the transport. The tunnel is in `tunnels`
    while it is open."""

    def __init__(
        self,
        handle: Callable[["Tunnel", bytes], Coroutine[None, None, None]],
        tunnels: set["Tunnel"],
        limiter: TunnelLimiter,
    ) -> None:
        super().__init__()
        self._limiter = limiter
        self._handle = handle
        self._tunnels = tunnels
        self._request = b""
        self._server_end: _End | None = None
        self._handler: asyncio.Task[None] | None = None

    @property
    def data_port(self) -> int:
        """The port at which the FTP server expects the data connection; 0 if there is none."""
        return self._server_end.data_port if isinstance(self._server_end, _FtpControlEnd) else 0

    async def join(
        self, server: socket.socket, request: bytes = b"", *, repair: bool = False, watch_ftp: bool = False
    ) -> None:
        """Send `request` to the connected server, and from then on all that aria2 sends. `repair`: see `_RepairingEnd`.
        `watch_ftp`: keep `data_port` up to date."""
        end = _RepairingEnd if repair else _FtpControlEnd if watch_ftp else _End
        self.other, self._server_end = await asyncio.get_running_loop().create_connection(
            lambda: end(self.transport), sock=server
        )
        self.other.write(request)
        self.transport.resume_reading()

    def abort(self) -> None:
        self.transport.abort()
        if self.other is not None:
            self.other.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._tunnels.add(self)
        self._deadline = asyncio.get_running_loop().call_later(REQUEST_TIMEOUT_S, self.abort)
        self._limiter.add(self)

    def data_received(self, data: bytes) -> None:
        if self._handler is not None:
            super().data_received(data)
            return
        self._request += data
        if len(self._request) > MAX_HEAD_BYTES:
            self.abort()
        elif b"\r\n\r\n" in self._request:
            self._deadline.cancel()
            self.transport.pause_reading()
            self._handler = asyncio.create_task(self._handle(self, self._request))

    def connection_lost(self, exc: Exception | None) -> None:
        self._deadline.cancel()
        if self._handler is not None:
            self._handler.cancel()
        self._tunnels.discard(self)
        self._limiter.discard(self)
        super().connection_lost(exc)
