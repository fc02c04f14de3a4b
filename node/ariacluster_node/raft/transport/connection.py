"""One connection to a peer: a handshake, then frames of messages. Sans-IO and deterministic.

Everything is prefixed with its length (4 bytes, big-endian). Each side sends a hello, and then frames. An empty frame is
a ping. The stream encrypts the data and authenticates the peer. Invalid or oversized data closes only this connection.
"""

import enum
import struct
from collections.abc import Callable
from typing import Protocol

import msgspec

from ariacluster_node.raft.log_comparison import LogSummary
from ariacluster_node.raft.transport.messages import MAX_FRAME_BYTES, Inconsistent, Message, decode

VERSION = 1
"""Version of the hello and the messages. It is read before the rest of the hello."""

MAX_HELLO_BYTES = 256

HANDSHAKE_S = 10.0
"""Time limit for the TLS handshake and the hellos together.

It is long, because a new attempt would only add to the load of a slow peer. The kernel notices a dead one earlier.
"""

DIAL_S = 4.0
"""Time limit for connecting, in case the socket layer does not time out first."""

PING_AFTER_S = 1.0
SILENT_AFTER_S = 3.0
"""Seconds without any data after which a connection counts as dead: three lost pings. TCP alone would take minutes."""

MAX_BACKLOG_BYTES = 16 * 1024 * 1024
"""Limit for the unsent data of one connection. A peer that is this far behind has stopped reading, and is disconnected."""

UNREACHABLE = "it cannot be reached"
NOT_A_MEMBER = "it does not have the certificate of a known node"
UNKNOWN_TO_PEER = "it does not know this node"
CLOSED_EARLY = "it keeps closing during the handshake: is it in this cluster?"

TRANSIENT_REFUSALS = (NOT_A_MEMBER, UNKNOWN_TO_PEER, CLOSED_EARLY)
"""The reasons for a failed handshake that are normal for a moment, and so are not logged at once.

A new member may dial before the other nodes have learned of it.
"""

_LIST_HEADER_BYTES = 5
"""Largest header of a frame's list of messages (MessagePack, array 32)."""

_length = struct.Struct(">I")
_encode = msgspec.msgpack.Encoder().encode


class Stream(Protocol):
    """An authenticated byte stream. Its methods never call the handler before they return."""

    @property
    def peer(self) -> str | None:
        """The id of the member at the other end. No data passes in either direction before it is known."""

    def write(self, data: bytes) -> None:
        """Send the data, or buffer it until that is possible. Never blocks."""

    def close(self) -> None:
        """Close immediately and discard unsent data. Idempotent."""

    @property
    def unsent(self) -> int:
        """The number of written bytes that the kernel has not taken yet."""


class StreamHandler(Protocol):
    """Receives the events of a stream.

    A dialed stream first gets `opened` or `failed`. `lost` is called at most once, possibly after `close`.
    """

    def opened(self, stream: Stream) -> None:
        """Take the stream that dialing has opened."""

    def failed(self) -> None:
        """Handle that dialing has failed."""

    def received(self, data: bytes) -> None:
        """Handle bytes from the peer. They may begin or end in the middle of a frame."""

    def lost(self, refusal: str | None = None) -> None:
        """Handle the end of the stream. If the authentication has failed, `refusal` says why."""


class Wire(Protocol):
    """Opens streams to other nodes, over real sockets or in a simulation."""

    def dial(self, address: str, handler: StreamHandler) -> None:
        """Start connecting to `host:port` or `[IPv6]:port`. Never raises: `handler` later gets `opened` or `failed`."""


class Hello(msgspec.Struct, frozen=True, omit_defaults=True):
    """The first message that each side of a connection sends.

    It names the cluster, because a node keeps its certificate when it moves to another cluster.
    """

    version: int
    cluster_id: str
    port: int
    """The port on which the sender accepts Raft connections; 0 if there is none."""
    log: LogSummary | None = None
    """The end of the sender's committed log. Version 0.1.0 neither sends nor reads it."""


class _Version(msgspec.Struct, frozen=True):
    version: int


_decode_version = msgspec.msgpack.Decoder(_Version).decode
_decode_hello = msgspec.msgpack.Decoder(Hello).decode


class State(enum.Enum):
    """The phases of a connection, in the order in which it passes through them."""

    DIALING = enum.auto()
    HANDSHAKING = enum.auto()
    ESTABLISHED = enum.auto()
    CLOSED = enum.auto()


class Owner(Protocol):
    """The callbacks through which a connection reports to its pool.

    They are called only from the connection's `opened`, `failed`, `received` and `lost`.
    """

    def refuses(self, link: PeerConnection, peer: str) -> str | None:
        """Return a reason to reject `peer` after its hello, if there is one."""

    def established(self, link: PeerConnection) -> None:
        """Take a connection whose handshake is complete."""

    def on_received(self, link: PeerConnection, messages: list[Message]) -> None:
        """Handle the messages of one frame. Raising `Inconsistent` closes the connection."""

    def closed(self, link: PeerConnection, reason: str, *, suspect: bool) -> None:
        """Handle the end of a connection. `suspect` says that the peer has misbehaved, which should be logged."""


class PeerConnection(StreamHandler):
    """One Raft connection to another node: exchanges the hellos, and then turns messages into frames and back."""

    def __init__(
        self,
        owner: Owner,
        hello: Callable[[], Hello],
        clock: Callable[[], float],
        *,
        where: str,
        peer: str | None = None,
        stream: Stream | None = None,
    ) -> None:
        self.where = where
        """The address that was dialed, or the IP address from which the connection has come."""
        self.peer = peer
        """The id of the node at the other end. For an incoming connection, None until its hello is accepted."""
        self.port = 0
        self.log: LogSummary | None = None
        """The summary in the peer's hello."""
        self.dialed = stream is None
        self.state = State.DIALING if stream is None else State.HANDSHAKING
        self.established_at = 0.0
        self._owner = owner
        self._hello = hello
        self._clock = clock
        self._stream = stream
        self._has_hello = False
        self._held = bytearray()
        """The received bytes of a frame that is not complete yet."""
        self._due_bytes = 0
        """The length that `_held` must reach before parsing can continue."""
        self._queue: list[msgspec.Raw] = []
        self._queued_bytes = 0
        self._sent_at = self._received_at = self._since = clock()

    @property
    def is_open(self) -> bool:
        """Whether the stream is open."""
        return self.state in (State.HANDSHAKING, State.ESTABLISHED)

    @property
    def open_for(self) -> float:
        """The seconds since the stream has opened, and the handshake began."""
        return self._clock() - self._since

    # Events of the stream.

    def opened(self, stream: Stream) -> None:
        if self.state is not State.DIALING:
            stream.close()
            return
        self._stream = stream
        self.state = State.HANDSHAKING
        self._since = self._clock()
        stream.write(_framed(_encode(self._hello())))

    def failed(self) -> None:
        self._end(UNREACHABLE)

    def lost(self, refusal: str | None = None) -> None:
        if refusal is not None:
            self._end(refusal, suspect=True)
        elif self.dialed and self.state is State.HANDSHAKING:
            self._end(CLOSED_EARLY, suspect=True)
        else:
            self._end("the connection was lost")

    def received(self, data: bytes) -> None:
        """Parse received bytes and deliver complete frames, until the connection is closed."""
        if not self.is_open:
            return
        self._received_at = self._clock()
        chunk: bytes | bytearray = data
        if self._held:
            self._held += data
            if len(self._held) < self._due_bytes:
                return
            chunk = self._held
        position, end = 0, len(chunk)
        self._due_bytes = _length.size
        try:
            with memoryview(chunk) as view:
                while end - position >= _length.size:
                    (size,) = _length.unpack_from(view, position)
                    is_established = self.state is State.ESTABLISHED
                    if size > (MAX_FRAME_BYTES if is_established else MAX_HELLO_BYTES):
                        self._end("it sent an invalid frame", suspect=True)
                        return
                    start, after = position + _length.size, position + _length.size + size
                    if after > end:
                        self._due_bytes = after - position
                        break
                    position = after  # Advance first, so that the frame isn't read again if the callback raises.
                    if self._has_hello:
                        self._read_frame(bytes(view[start:after]))
                    else:
                        self._continue_handshake(bytes(view[start:after]))
                    if not self.is_open:
                        return
        finally:
            if not self.is_open:
                self._held = bytearray()
            elif position or chunk is data:
                self._held = bytearray(memoryview(chunk)[position:])

    # Called by the owner.

    def send(self, message: Message) -> None:
        """Queue a message until the next `flush`. Raises `ValueError` if it is too large for a frame."""
        body = _encode(message)
        if len(body) > MAX_FRAME_BYTES - _LIST_HEADER_BYTES:
            raise ValueError(f"a message of {len(body)} bytes does not fit a frame")
        self._queue.append(msgspec.Raw(body))
        self._queued_bytes += len(body)

    def flush(self) -> None:
        """Send all queued messages, in as few frames as possible."""
        queue, self._queue, self._queued_bytes = self._queue, [], 0
        if not queue:
            return
        first, size = 0, _LIST_HEADER_BYTES
        for place, body in enumerate(queue):
            size += len(body)
            if size > MAX_FRAME_BYTES:
                self._write(_encode(queue[first:place]))
                first, size = place, _LIST_HEADER_BYTES + len(body)
        self._write(_encode(queue[first:] if first else queue))

    @property
    def backlog(self) -> int:
        """The number of bytes that are queued here, or that the stream has not sent yet."""
        return self._queued_bytes + (self._stream.unsent if self._stream else 0)

    def overdue(self, now: float) -> str | None:
        """Return why the connection has timed out, or None if it hasn't. Also sends a ping if the connection is idle."""
        if self.state is State.ESTABLISHED:
            if now - self._received_at >= SILENT_AFTER_S:
                return "it sent nothing for 3 s"
            if self.backlog > MAX_BACKLOG_BYTES:
                return "it does not read what it is sent"
            if now - self._sent_at >= PING_AFTER_S:
                self._write(b"")
        elif self.state is State.DIALING and now - self._since >= DIAL_S:
            return UNREACHABLE
        elif self.state is State.HANDSHAKING and now - self._since >= HANDSHAKE_S:
            return "it did not finish the handshake"
        return None

    def extend_timeouts(self, seconds: float, now: float) -> None:
        """Extend the timeouts by the time for which this node was suspended."""
        self._received_at = min(now, self._received_at + seconds)
        self._since = min(now, self._since + seconds)

    def close(self) -> None:
        """Close immediately, without calling the owner."""
        self.state = State.CLOSED
        self._queue, self._queued_bytes = [], 0
        if self._stream is not None:
            self._stream.close()

    # Internals.

    def _continue_handshake(self, payload: bytes) -> None:
        reason = self._read_hello(payload)
        if reason is not None:
            self._end(reason, suspect=True)
            return
        self._has_hello = True
        if self.dialed:
            # Send a ping at once. The accepting side waits for a first frame before it uses the connection, so that an
            # attempt that the dialer has given up never replaces a working connection.
            self._write(b"")
            self._establish()
        else:
            self._write(_encode(self._hello()))

    def _read_hello(self, payload: bytes) -> str | None:
        """Check the peer's hello, and record its id and port. Return the reason to reject the peer, or None."""
        try:
            version = _decode_version(payload).version
            if version != VERSION:
                return f"it speaks version {version} of the protocol, this node speaks {VERSION}: update the older one"
            hello = _decode_hello(payload)
        except msgspec.DecodeError, UnicodeDecodeError:
            return "its hello is invalid"
        if not 0 <= hello.port <= 0xFFFF:
            return "its hello is invalid"
        if hello.cluster_id != self._hello().cluster_id:
            return "it belongs to another cluster"
        assert self._stream is not None
        assert self._stream.peer is not None
        reason = self._owner.refuses(self, self._stream.peer)
        if reason is None:
            self.peer, self.port, self.log = self._stream.peer, hello.port, hello.log
        return reason

    def _read_frame(self, frame: bytes) -> None:
        if self.state is State.HANDSHAKING:
            self._establish()
        if not frame or self.state is not State.ESTABLISHED:
            return
        try:
            messages = decode(frame)
        except msgspec.DecodeError, RecursionError:
            self._end("it sent a frame that does not decode: does it run another version?", suspect=True)
            return
        try:
            self._owner.on_received(self, messages)
        except Inconsistent as error:
            self._end(f"it sent an impossible message: {error}", suspect=True)

    def _establish(self) -> None:
        self.state = State.ESTABLISHED
        self.established_at = self._clock()
        self._owner.established(self)

    def _write(self, content: bytes) -> None:
        assert self._stream is not None
        self._sent_at = self._clock()
        self._stream.write(_framed(content))

    def _end(self, reason: str, *, suspect: bool = False) -> None:
        if self.state is not State.CLOSED:
            self.close()
            self._owner.closed(self, reason, suspect=suspect)


def _framed(content: bytes) -> bytes:
    return _length.pack(len(content)) + content
