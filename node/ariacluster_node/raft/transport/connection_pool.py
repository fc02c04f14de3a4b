"""Connections to all peers: when to dial, and which of two connections to keep. Sans-IO and deterministic.

There is one connection per peer. Both ends may dial at the same time, and must choose the same one independently:

* If different ends dialed, the connection dialed by the smaller node id is kept.

* If the same end dialed twice, the newer connection is kept, because the dialer has given up the older one.

* Once a connection is established, pending attempts are cancelled. They are not established at the other end either.

So the smaller id dials at once. The larger one dials after a delay, in case the other does not know its address or a
firewall allows only one direction.

A large cluster must not dial all pairs at once. So only the peers that Raft needs now are dialed at once, up to a limit, and
the spare ones take turns.
"""

import math
from collections.abc import Callable, Collection

import structlog

from ariacluster.protocol.address_quotas import oldest_of_greediest
from ariacluster.timing import Backoff
from ariacluster_node.peers.pacing import turn_length
from ariacluster_node.raft.log_comparison import LogSummary
from ariacluster_node.raft.transport.connection import (
    TRANSIENT_REFUSALS,
    UNREACHABLE,
    VERSION,
    Hello,
    Owner,
    PeerConnection,
    State,
    Stream,
    StreamHandler,
    Wire,
)
from ariacluster_node.raft.transport.messages import Message

__all__ = ["CONGESTED_BYTES", "PeerConnections", "Stream", "StreamHandler", "Wire"]

CONGESTED_BYTES = 1024 * 1024
"""Unsent bytes above which the leader stops sending entries to a node: four full batches.

More would only delay later messages.
"""

MAX_UNAUTHENTICATED = 64
"""Limit for the incoming connections that are still in their handshake, which normally takes milliseconds.

At the limit, the oldest connection of the IP address that has the most is closed.
"""

MAX_HANDSHAKES = 6
"""Limit for the handshakes that this node has begun and not finished. It is enough for all voters."""

STALLED_AFTER_S = 3.0
"""Seconds after which a handshake no longer counts towards `MAX_HANDSHAKES`, so that frozen peers don't hold up the others."""

SPARE_INTERVAL_S = 0.1
"""The least seconds between two dials of spare peers. A handshake makes the pause longer; see `turn_length`."""

FIRST_RETRY_S = 0.2
LAST_RETRY_S = 2.0
LARGER_WAITS_S = 0.3
"""Seconds by which the node with the larger id delays dialing, so that the two nodes rarely dial at once."""
STEADY_S = 2.0
"""A connection that ends within this many seconds counts as a failure, and the next attempt is delayed.

Otherwise two nodes with the same id would keep replacing each other's connection.
"""

SWEEP_S = 0.05
"""Shortest time between two checks of the connections' timeouts, in seconds."""

SUSPEND_THRESHOLD_S = 1.0
"""A gap of more than this many seconds between ticks means that this node was suspended.

The silence of its peers during that time is not their fault, so it doesn't count towards their timeouts.
"""

MAX_WARNINGS = 1000
"""Limit for the remembered pairs of peer and problem that were logged. A stranger can cause any number."""

REFUSALS_BEFORE_WARNING = 8
"""A refusal that may be transient is logged when it has happened this often, which takes about 8 s."""

REPLACED = "another node has its address now"
"""The reason for closing a dialed connection at which another member than the expected one has answered.

That is normal after a machine was set up again or DHCP reassigned the address, so it is not worth a warning.
"""

log = structlog.get_logger()


class _Peer:
    """The dialing state for one node: when the next attempt is due, and the attempt that is under way."""

    def __init__(self, due: float) -> None:
        self.due = due
        self.backoff = Backoff(FIRST_RETRY_S, LAST_RETRY_S)
        self.attempt: PeerConnection | None = None
        self.dialed_at = -math.inf
        self.was_unreachable = False
        """Whether the last attempt has ended without a TCP connection."""

    @property
    def is_shaking_hands(self) -> bool:
        """Whether the attempt counts towards `MAX_HANDSHAKES`."""
        attempt = self.attempt
        return attempt is not None and attempt.state is State.HANDSHAKING and attempt.open_for < STALLED_AFTER_S

    @property
    def is_failing(self) -> bool:
        """Whether something may be in the way. That is not so before the first attempt, or if the peer is only slow."""
        attempt = self.attempt
        return attempt.state is State.DIALING if attempt else self.was_unreachable


class PeerConnections(Owner):
    """All connections of this node. Callbacks are called only from `tick`, `close` and the stream handlers.

    `on_connected` and `on_disconnected` alternate for each peer, with `on_messages` only between them. Exceptions of
    callbacks propagate and leave the connections consistent.
    """

    def __init__(
        self,
        me: str,
        *,
        cluster_id: str,
        port: int,
        wire: Wire,
        clock: Callable[[], float],
        entropy: Callable[[int], bytes],
        on_connected: Callable[[str], None],
        on_disconnected: Callable[[str], None],
        on_messages: Callable[[str, list[Message]], None],
        is_member: Callable[[str], bool] = lambda node: True,
    ) -> None:
        """Start without connections.

        Args:
            port: The port at which other nodes can dial this node; 0 if there is none.
            clock: Returns monotonic seconds.
            entropy: Returns that many random bytes, for the jitter of retries.
            is_member: Returns whether a node may be dialed. Addresses may also be known for removed members and strangers.
        """
        self.me = me
        self.addresses: dict[str, str] = {}
        self.summarize_log: Callable[[], LogSummary | None] = lambda: None
        """Returns the summary for this node's hello. It is set later, because it comes from the core, which needs this pool."""
        self._hello = lambda: Hello(VERSION, cluster_id, port, self.summarize_log())
        self._wire = wire
        self._clock = clock
        self._entropy = entropy
        self._on_connected = on_connected
        self._on_disconnected = on_disconnected
        self._on_messages = on_messages
        self._is_member = is_member
        self._serial = 0
        self._serials: dict[PeerConnection, int] = {}
        """All open connections, the oldest first, each with a number that grows with every new connection."""
        self._unauthenticated: dict[PeerConnection, None] = {}
        """The incoming connections that are still in their handshake, the oldest first. The dict is an ordered set."""
        self._established: dict[str, PeerConnection] = {}
        self._connected: frozenset[str] = frozenset()
        self._unflushed: dict[PeerConnection, None] = {}
        self._wanted: dict[str, _Peer] = {}
        self._needed: Collection[str] | None = ()
        self._wants_everybody = False
        self._spare_due = clock()
        """The time from which the next spare peer may be dialed."""
        self._rejections: dict[tuple[str, str], int] = {}
        """How often each peer was rejected for each reason, so that a problem is logged only once."""
        self._swept_at = clock()
        self._sweep_due = self._swept_at
        self._is_closed = False

    @property
    def connected(self) -> frozenset[str]:
        """The ids of the nodes that this node has an established connection to. Any thread may read this."""
        return self._connected

    def log_of(self, node: str) -> LogSummary | None:
        """Return the summary in the hello of a connected node."""
        return self._established[node].log

    def fails_to_connect(self, node: str) -> bool:
        """Return whether this node wants a connection to `node`, and tries in vain. Any thread may call this."""
        peer = self._wanted.get(node)
        return peer is not None and peer.is_failing and node not in self._connected

    def accepted(self, stream: Stream, host: str) -> StreamHandler:
        """Take an incoming stream from the IP address `host`, and return the handler for its events."""
        link = self._begin(host, stream=stream)
        if self._is_closed:
            self._forget(link)
            return link
        while len(self._unauthenticated) >= MAX_UNAUTHENTICATED:
            oldest = oldest_of_greediest({other: other.where for other in self._unauthenticated})
            self._log_once(oldest.where, "too many unauthenticated connections are open: the oldest ones are closed")
            self._forget(oldest)
        self._unauthenticated[link] = None
        return link

    def set_address(self, node: str, address: str) -> None:
        """Set the address at which `node` is dialed."""
        if self.addresses.get(node) == address:
            return
        self._note_address(node, address)
        peer = self._wanted.get(node)
        if peer is not None:
            if peer.attempt is not None:
                self._forget(peer.attempt)
            if self.me < node:
                peer.due = self._clock()
            peer.backoff.reset()
            self._sweep_due = self._clock()

    def want(self, nodes: Collection[str] | None, *, with_spares: bool = False) -> None:
        """Stay connected to these nodes, or to all known ones if None. Existing connections to others stay open.

        `with_spares` adds all other known nodes, which are dialed one by one, in the order of `addresses`.
        """
        self._needed = nodes
        self._wants_everybody = nodes is None or with_spares
        wanted = dict.fromkeys([*(self.addresses if self._wants_everybody else ()), *sorted(nodes or ())])
        wanted.pop(self.me, None)
        if wanted.keys() == self._wanted.keys():
            return
        for node, peer in self._wanted.items():
            if node not in wanted and peer.attempt is not None:
                self._forget(peer.attempt)
        self._wanted = {node: self._wanted.get(node) or self._new_peer(node) for node in wanted}
        self._sweep_due = self._clock()

    def reset_backoff(self) -> None:
        """Dial missing peers in the next tick, because the reason for earlier failures may be gone."""
        self._sweep_due = now = self._clock()
        for peer in self._wanted.values():
            peer.due = now
            peer.backoff.reset()

    def send(self, node: str, message: Message) -> bool:
        """Queue a message for `node` until the next `flush`. Return False if there is no connection to it.

        Raises `ValueError` if the message is too large for a frame.
        """
        link = self._established.get(node)
        if link is None:
            return False
        link.send(message)
        self._unflushed[link] = None
        return True

    def flush(self) -> None:
        """Send all queued messages, in one frame per peer if they fit."""
        unflushed, self._unflushed = self._unflushed, {}
        for link in unflushed:
            link.flush()

    def congested(self, node: str) -> bool:
        """Return whether more than `CONGESTED_BYTES` are unsent, or there is no connection."""
        link = self._established.get(node)
        return link is None or link.backlog > CONGESTED_BYTES

    def tick(self) -> None:
        """Handle timeouts and dial. Call this after every input and several times a second."""
        now = self._clock()
        if now < self._sweep_due or self._is_closed:
            return
        asleep, self._swept_at, self._sweep_due = now - self._swept_at, now, now + SWEEP_S
        for link in list(self._serials):
            if asleep > SUSPEND_THRESHOLD_S:
                link.extend_timeouts(asleep, now)
            reason = None if link.state is State.CLOSED else link.overdue(now)
            if reason is not None:
                link.close()
                self.closed(link, reason, suspect=False)
        for node in self._next_to_dial(now):
            self._dial(node, self._wanted[node])

    def close(self) -> None:
        """Close all connections and stop dialing."""
        self._is_closed = True
        links = list(self._serials)
        for link in links:
            link.close()
        for link in links:
            self.closed(link, "this node stops", suspect=False)

    # Callbacks of the connections (`Owner`).

    def refuses(self, link: PeerConnection, peer: str) -> str | None:
        if peer == self.me:
            return "it has the id of this node: is it this node, or was a data folder copied?"
        if link.peer is not None and link.peer != peer:
            return REPLACED
        return None

    def established(self, link: PeerConnection) -> None:
        node = link.peer
        assert node is not None
        self._unauthenticated.pop(link, None)
        self._pause_after(link)
        rival = self._established.get(node)
        if rival is not None and not self._outranks(link, rival, node):
            self._forget(link)
            return
        if not link.dialed and link.port:
            host = f"[{link.where}]" if ":" in link.where else link.where
            self._note_address(node, f"{host}:{link.port}")
        peer = self._wanted.get(node)
        attempt = peer.attempt if peer else None
        if peer is not None:
            peer.attempt, peer.was_unreachable = None, False
        if attempt is not None and attempt is not link:
            self._forget(attempt)
        if rival is not None:
            self._forget(rival)
            self._replace(node, None)
            try:
                self._on_disconnected(node)
            except BaseException:
                self._forget(link)  # The new connection is not registered yet, so nobody else would close it.
                raise
            if link.state is State.CLOSED or node in self._established:
                return  # The callback has closed the new connection, or has established another.
        self._rejections = {key: count for key, count in self._rejections.items() if key[0] not in (node, link.where)}
        self._replace(node, link)
        log.info("peer connected", node=node, where=link.where, dialed=link.dialed)
        self._on_connected(node)

    def on_received(self, link: PeerConnection, messages: list[Message]) -> None:
        assert link.peer is not None
        self._on_messages(link.peer, messages)

    def closed(self, link: PeerConnection, reason: str, *, suspect: bool) -> None:
        node = link.peer
        if node in self._wanted and self._wanted[node].attempt is link:
            self._wanted[node].was_unreachable = reason == UNREACHABLE
        self._forget(link)
        if reason in TRANSIENT_REFUSALS:
            self._pause_after(link)
        if suspect and reason != REPLACED:
            self._log_once(node or link.where, reason, where=link.where)
        if node is None or self._established.get(node) is not link:
            return
        log.info("peer disconnected", node=node, where=link.where, reason=reason)
        self._replace(node, None)
        peer = self._wanted.get(node)
        if peer is not None:
            now = self._clock()
            wait = 0.0 if self.me < node else LARGER_WAITS_S
            if now - link.established_at >= STEADY_S:
                peer.backoff.reset()
            else:
                wait = max(wait, self._next_retry(peer))
            peer.due = now + wait
            self._sweep_due = now
        self._on_disconnected(node)

    # Internals.

    def _outranks(self, link: PeerConnection, rival: PeerConnection, node: str) -> bool:
        """Return whether the new `link` to `node` replaces the existing connection `rival`.

        The connection that the smaller id has dialed wins. If the same side has dialed both, the newer wins.
        """
        if link.dialed != rival.dialed:
            return link.dialed == (self.me < node)
        return self._serials[link] > self._serials[rival]

    def _note_address(self, node: str, address: str) -> None:
        self.addresses[node] = address
        if self._wants_everybody and node != self.me and node not in self._wanted:
            self._wanted[node] = self._new_peer(node)

    def _new_peer(self, node: str) -> _Peer:
        return _Peer(self._clock() + (0.0 if self.me < node else LARGER_WAITS_S))

    def _begin(self, where: str, *, node: str | None = None, stream: Stream | None = None) -> PeerConnection:
        link = PeerConnection(self, self._hello, self._clock, where=where, peer=node, stream=stream)
        self._serial += 1
        self._serials[link] = self._serial
        return link

    def _next_to_dial(self, now: float) -> list[str]:
        """Return the peers to dial now: the needed ones first, and within each kind those that have waited longest."""
        due = [node for node, peer in self._wanted.items() if now >= peer.due and self._can_dial(node, peer)]
        if not due:
            return []
        due.sort(key=lambda node: self._wanted[node].dialed_at)
        needed = [node for node in due if self._needed is None or node in self._needed]
        spare = [node for node in due if node not in needed]
        handshakes = sum(peer.is_shaking_hands for peer in self._wanted.values())
        if spare and not handshakes and now >= self._spare_due:
            self._spare_due = now + SPARE_INTERVAL_S
            needed.append(spare[0])
        return needed[: max(0, MAX_HANDSHAKES - handshakes)]

    def _pause_after(self, link: PeerConnection) -> None:
        """Delay the next spare peer, because this handshake has ended."""
        if link.dialed:
            pause_s = turn_length(link.open_for, len(self._wanted))
            self._spare_due = max(self._spare_due, self._clock() + pause_s)

    def _can_dial(self, node: str, peer: _Peer) -> bool:
        is_missing = peer.attempt is None and node not in self._established
        return is_missing and node in self.addresses and self._is_member(node)

    def _dial(self, node: str, peer: _Peer) -> None:
        # Count from the start of the attempt, so that a slow failure is retried at once.
        peer.dialed_at = self._clock()
        peer.due = peer.dialed_at + self._next_retry(peer)
        peer.attempt = link = self._begin(self.addresses[node], node=node)
        self._wire.dial(link.where, link)

    def _next_retry(self, peer: _Peer) -> float:
        """Return the next delay in seconds: exponential backoff with 25 % jitter."""
        return peer.backoff.next_delay() * (1 - int.from_bytes(self._entropy(2)) / 65536 / 4)

    def _replace(self, node: str, link: PeerConnection | None) -> None:
        if link is None:
            self._established.pop(node, None)
        else:
            self._established[node] = link
        self._connected = frozenset(self._established)

    def _forget(self, link: PeerConnection) -> None:
        """Close and drop the connection. `_established` is updated separately, together with the callbacks."""
        link.close()
        self._serials.pop(link, None)
        self._unauthenticated.pop(link, None)
        peer = self._wanted.get(link.peer) if link.peer else None
        if peer is not None and peer.attempt is link:
            peer.attempt = None

    def _log_once(self, peer: str, what: str, **more: str) -> None:
        """Warn that `peer` was rejected for the reason `what`, but only once and not for every attempt."""
        if len(self._rejections) >= MAX_WARNINGS:
            self._rejections.clear()
        self._rejections[peer, what] = count = self._rejections.get((peer, what), 0) + 1
        if count == (REFUSALS_BEFORE_WARNING if what in TRANSIENT_REFUSALS else 1):
            log.warning("peer rejected", peer=peer, reason=what, **more)
