"""The open links of this node, and the best one to each member."""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol
from weakref import WeakSet

import msgspec

from ariacluster_node.links.messages import Hello, LinkMessage, Presence
from ariacluster_node.peers.network_paths import Route


class LinkSocket(Protocol):
    """A connection that carries the messages of a link. `send` and `receive` raise `ConnectionError` once it has ended."""

    local: tuple[str, int]
    """The IP address and port of this end."""
    remote: tuple[str, int]
    """The IP address and port of the other end, or of the machine that forwards to it."""
    is_tunnel: bool
    """Whether the address of this end belongs to a tunnel."""

    async def send(self, message: LinkMessage) -> None:
        """Send a message."""

    async def receive(self) -> LinkMessage:
        """Wait for the next message."""

    async def close(self) -> None:
        """End the connection."""


class Link:
    """A connection to the member with the id `node`, which has shown its certificate and sent `hello`."""

    def __init__(self, node: str, socket: LinkSocket, hello: Hello, *, is_dialed: bool, began_at: float) -> None:
        self.node = node
        self.socket = socket
        self.is_dialed = is_dialed
        """Whether this node has opened the link. If not, it may be unable to connect, and has to ask for call backs."""
        self.began_at = began_at
        """The loop time at which the handshake began. The member has answered since then."""
        self.update(hello.presence)
        self.is_tunnel = socket.is_tunnel or hello.is_tunnel
        self.is_forwarded = _without_scope(hello.local) != _without_scope(socket.remote)
        """Whether another machine passes the connection on. That may be a container's host, but also a stranger."""
        self.closed = asyncio.Event()
        self.connections: WeakSet[asyncio.Transport] = WeakSet()
        """The connections for requests that take the path of this link."""

    def update(self, presence: Presence) -> None:
        """Take the member's latest presence."""
        node, (host, port) = presence.node, self.socket.remote
        # A host that publishes a container's port 8000 as 9000 most likely publishes 8001 as 9001.
        shift = port - node.port if self.is_dialed else 0
        self.presence = presence
        self.description = msgspec.structs.replace(
            node, node_id=self.node, address=host, port=node.port + shift, raft_port=node.raft_port + shift
        )
        """The member's description of itself, with the address and the ports at which this node sees it."""

    @property
    def drawbacks(self) -> tuple[bool, ...]:
        """The flaws of this link, the worst first. The link with the smallest value is the best."""
        return self.is_tunnel, self.is_forwarded, not self.is_dialed

    @property
    def route(self) -> Route:
        """The link as status reports describe it."""
        return Route(self.socket.remote[0], self.is_tunnel, is_call_back=not self.is_dialed)

    def abort_connections(self) -> None:
        """End the requests that take this path. Transfers then go on by themselves, over the best link."""
        for transport in list(self.connections):
            with suppress(AttributeError):  # asyncio raises this for some transports that are closed already.
                transport.abort()
        self.connections.clear()


class LinkTable:
    """Holds at most two links for each member: one that this node has dialed, and one that the member has."""

    def __init__(self) -> None:
        self._links: dict[str, dict[bool, Link]] = {}
        """The links by the member's id, and then by `Link.is_dialed`."""
        self._best: dict[str, Link] = {}
        self._unlinked: defaultdict[str, WeakSet[asyncio.Transport]] = defaultdict(WeakSet)
        """The connections that were made to a member while it had no link. Its next link takes them over."""
        self._watchers: list[Callable[[str], None]] = []

    def best(self, node: str) -> Link | None:
        """Return the link along which to connect to the member with this id, if it has any."""
        return self._best.get(node)

    def dialed(self, node: str) -> Link | None:
        """Return the link that this node has opened to the member, if any."""
        return self._links.get(node, {}).get(True)

    def all_best(self) -> dict[str, Link]:
        """Return the best link of each linked member, by id."""
        return dict(self._best)

    def watch(self, callback: Callable[[str], None]) -> None:
        """Call `callback` with a member's id whenever it has gained or lost a link."""
        self._watchers.append(callback)

    def add(self, link: Link) -> None:
        """Add a link, which replaces the member's link in the same direction."""
        for other in list(self._links.get(link.node, {}).values()):
            if other.is_dialed == link.is_dialed:
                self.close(other)
            elif other.is_tunnel and not link.is_tunnel:
                other.abort_connections()  # A copy would otherwise stay in the tunnel, on its pooled connections.
        self._links.setdefault(link.node, {})[link.is_dialed] = link
        link.connections.update(self._unlinked.pop(link.node, ()))
        self._choose_best(link.node)

    def track(self, node: str, link: Link | None, connection: asyncio.Transport) -> None:
        """Let a new connection to a member end with the `link` along which it was made, or else with the next link."""
        link = link or self.best(node)
        (link.connections if link else self._unlinked[node]).add(connection)
        if link and link.closed.is_set():
            link.abort_connections()

    def close(self, link: Link) -> None:
        """Remove a link, and abort its connections. The task that holds the link then closes its socket."""
        if link.closed.is_set():
            return
        link.closed.set()
        link.abort_connections()
        del self._links[link.node][link.is_dialed]
        self._choose_best(link.node)

    def close_all(self) -> None:
        """Close the links of all members."""
        for link in [link for links in self._links.values() for link in links.values()]:
            self.close(link)

    def _choose_best(self, node: str) -> None:
        if links := self._links[node].values():
            self._best[node] = min(links, key=lambda link: link.drawbacks)
        else:
            del self._links[node], self._best[node]
        for watcher in self._watchers:
            watcher(node)


def _without_scope(address: tuple[str, int]) -> tuple[str, int]:
    """Return a link-local address without its interface, for which each machine has its own name."""
    host, port = address
    return host.partition("%")[0], port
