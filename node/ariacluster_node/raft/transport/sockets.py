"""Carry the Raft connections over TCP sockets with mutual TLS, on an asyncio loop."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

import structlog

from ariacluster.messages import to_text
from ariacluster.protocol.allowed_networks import Admission
from ariacluster_node.peers.address_check import PeerAddresses
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.raft.transport.connection import NOT_A_MEMBER, UNKNOWN_TO_PEER, Stream, StreamHandler, Wire
from ariacluster_node.system import tcp
from ariacluster_node.system.accepting import AcceptLoop

DIAL_TIMEOUT_S = 3.0
"""Seconds allowed for connecting to a node."""

SILENCE_S = 5
"""Seconds without an answer from the other machine until the kernel closes a connection."""

RECORD_BYTES = 16 * 1024
"""Largest TLS record (RFC 8446, 5.1). A smaller read could leave data in OpenSSL, where the loop doesn't see it."""

RECORDS_PER_READ = 16
"""Limit for the TLS records that are read from one connection before the others are served. It fits a batch of entries."""

log = structlog.get_logger()


class Acceptor(Protocol):
    """The pool of connections, as far as `Sockets` needs it."""

    def accepted(self, stream: Stream, host: str) -> StreamHandler:
        """Take an incoming stream from the IP address `host`, and return the handler for its events."""

    def reset_backoff(self) -> None:
        """Dial the missing nodes again at once, because the member list has changed."""


class Sockets(Wire):
    """Dials and accepts TLS connections on one event loop. Call `attach`, `start`, `dial` and finally `close`.

    An exception in a handler or `on_work` closes that connection and goes to the loop's exception handler.
    """

    def __init__(
        self,
        on_work: Callable[[], None],
        tls: PeerTls,
        admission: Admission | None = None,
        peers: PeerAddresses | None = None,
    ) -> None:
        """Start without sockets.

        Args:
            on_work: Called after each event of a connection.
            admission: Decides which IP addresses may connect.
            peers: Decides which addresses may be dialed.
        """
        self._peers = peers or PeerAddresses()
        self.on_work = on_work
        self._tls = tls
        self._watching = contextlib.ExitStack()
        self._admission = admission or Admission()
        self._acceptor: Acceptor
        self._loop: asyncio.AbstractEventLoop
        self._accepting: AcceptLoop | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._open: set[_Connection] = set()
        self._is_closed = False

    def attach(self, links: Acceptor) -> None:
        """Set the pool that gets the incoming connections.

        It can't be an argument of the constructor, because the pool needs this object for its own construction.
        """
        self._acceptor = links

    async def start(self, sock: socket.socket | None) -> None:
        """Accept connections on the listening `sock` and take ownership of it. With None, only dial."""
        self._loop = asyncio.get_running_loop()
        self._watching.callback(self._tls.watch(self._on_members_changed))
        if sock is not None:
            # One at a time, so that a flood of connections neither delays ticks nor pushes out a member's handshake.
            self._accepting = AcceptLoop(sock, self._admit, batch=1)

    def dial(self, address: str, handler: StreamHandler) -> None:
        if not self._is_closed:
            self._begin(self._connect(address, handler))

    async def close(self) -> None:
        """Close all sockets at once, and wait until no task of this object runs any more."""
        self._is_closed = True
        self._watching.close()
        if self._accepting is not None:
            self._accepting.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for connection in list(self._open):
            connection.close()
        await asyncio.sleep(0)  # Let the calls of the handlers' `lost` run, which closing has scheduled.

    # Following the member list.

    def _on_members_changed(self) -> None:
        """Schedule `_apply_members` on the loop. This is called in any thread, possibly just after the loop was closed."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._apply_members)

    def _apply_members(self) -> None:
        """Close the connections of removed members, and dial the missing members again at once."""
        for connection in list(self._open):
            if connection.peer != self._tls.member_of(connection.certificate):
                connection.close()
        self._acceptor.reset_backoff()
        self.on_work()

    # Accepting.

    def _admit(self, sock: socket.socket, peer: tuple[Any, ...]) -> None:
        host = tcp.host_of(peer)
        with sock:
            if why := self._admission.refusal(host):
                if self._admission.should_log():
                    log.warning("connection refused", address=host, reason=to_text(why))
                return
            try:
                connection = _Connection(self, sock, server_side=True)
            except OSError:  # the peer has closed already
                return
        # The acceptor gets the connection before its TLS handshake, so that its limits cover the handshake, too.
        connection.start(self._acceptor.accepted(connection, host))
        self.on_work()

    # Dialing.

    async def _connect(self, address: str, handler: StreamHandler) -> None:
        try:
            async with asyncio.timeout(DIAL_TIMEOUT_S):
                sock = await tcp.dial(*await self._peers.check(address))
            with sock:
                connection = _Connection(self, sock, server_side=False)
        except OSError, ValueError:  # includes TimeoutError, and UnicodeError for invalid names
            handler.failed()
            self.on_work()
        else:
            connection.start(handler)
            connection.guarded(handler.opened, connection)

    # Both directions.

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._loop.call_exception_handler({"message": "the sockets failed", "exception": error, "task": task})


class _Connection:
    """Implement `Stream` with a non-blocking TLS socket.

    asyncio's TLS transport needs several more calls for each message, which made an idle node a quarter more expensive.
    """

    def __init__(self, sockets: Sockets, sock: socket.socket, *, server_side: bool) -> None:
        """Take the file descriptor from `sock`. Raises `OSError` if the peer has reset the connection."""
        self.peer: str | None = None
        self.certificate: bytes | None = None
        self._sockets = sockets
        self._loop = sockets._loop
        self._handler: StreamHandler
        self._unsent = bytearray()
        self._is_closed = False
        context = sockets._tls.server_context if server_side else sockets._tls.client_context
        tcp.keep_alive(sock, SILENCE_S)
        sock.getpeername()  # `wrap_socket` would accept a socket that is no longer connected
        self._sock = context.wrap_socket(sock, server_side=server_side, do_handshake_on_connect=False)
        self._fd = self._sock.fileno()
        sockets._open.add(self)

    def start(self, handler: StreamHandler) -> None:
        """Begin the TLS handshake."""
        self._handler = handler
        if not self._is_closed:
            self._loop.add_writer(self._fd, self._continue_handshake)

    def write(self, data: bytes) -> None:
        if self._is_closed:
            return
        must_wait = self.peer is None or bool(self._unsent)
        self._unsent += data
        if not must_wait:
            self._send()

    def close(self, refusal: str | None = None) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self._unsent.clear()
        self._stop_waiting()
        self._sock.close()
        _clear_openssl_errors(self._sockets._tls.server_context)
        self._sockets._open.remove(self)
        self._loop.call_soon(self.guarded, lambda: self._handler.lost(refusal))

    @property
    def unsent(self) -> int:
        return len(self._unsent)

    def guarded(self, callback: Callable[..., None], *args: object) -> None:
        """Call a handler. If it raises, close the connection and report the exception."""
        try:
            callback(*args)
            self._sockets.on_work()
        except Exception as error:
            self.close()
            self._loop.call_exception_handler({"message": "connection callback failed", "exception": error})

    def _continue_handshake(self) -> None:
        self._stop_waiting()
        try:
            self._sock.do_handshake()
            certificate = self._sock.getpeercert(binary_form=True)
        except ssl.SSLWantReadError:
            self._loop.add_reader(self._fd, self._continue_handshake)
        except ssl.SSLWantWriteError:
            self._loop.add_writer(self._fd, self._continue_handshake)
        except OSError as error:
            self.close(_describe_refusal(error))
        else:
            self._authenticate(certificate)

    def _authenticate(self, certificate: bytes | None) -> None:
        # A finished handshake is not enough: a client may have no certificate, and a member may just have been removed.
        self.certificate, self.peer = certificate, self._sockets._tls.member_of(certificate)
        if self.peer is None:
            self.close(NOT_A_MEMBER)
        else:
            self._loop.add_reader(self._fd, self._receive)
            self._send()

    def _receive(self) -> None:
        for _ in range(RECORDS_PER_READ):
            try:
                data = self._sock.read(RECORD_BYTES)
            except ssl.SSLWantReadError:
                return
            except OSError as error:
                self.close(_describe_refusal(error))
                return
            if data:
                self.guarded(self._handler.received, data)
            else:
                self.close()
            if self._is_closed or len(data) < RECORD_BYTES:
                return

    def _send(self) -> None:
        try:
            while self._unsent:
                del self._unsent[: self._sock.write(self._unsent)]
        except ssl.SSLWantWriteError:
            self._loop.add_writer(self._fd, self._resume_sending)
        except OSError:
            self.close()

    def _resume_sending(self) -> None:
        self._loop.remove_writer(self._fd)
        self._send()

    def _stop_waiting(self) -> None:
        self._loop.remove_reader(self._fd)
        self._loop.remove_writer(self._fd)


def _clear_openssl_errors(context: ssl.SSLContext) -> None:
    """Clear this thread's OpenSSL error queue.

    Python leaves a failed socket's error there, and raises it on the next connection that would block (CPython issue 148594).
    `ssl` has no function to clear the queue, but creating a TLS object does so.
    """
    context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)


def _describe_refusal(error: OSError) -> str | None:
    """Return why TLS has failed, or None if the connection has merely ended."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return NOT_A_MEMBER
    reason = getattr(error, "reason", None)
    if reason in (None, "UNEXPECTED_EOF_WHILE_READING"):
        return None
    if reason == "TLSV1_ALERT_UNKNOWN_CA":
        return UNKNOWN_TO_PEER
    return f"TLS failed with {reason}: is it a node, and does it run the same version?"
