"""The MessagePack messages on a link. Each end begins with a `Hello`, the listening end first."""

from typing import Annotated

import msgspec

from ariacluster.domain.member import MAX_ADDRESSES
from ariacluster_node.peers.network_paths import Endpoint, MissingPath
from ariacluster_node.peers.node_info import NodeInfo, ShortText

MAX_MESSAGE_BYTES = 1024 * 1024
"""The size limit of a message. It is enough for 64 members of which no two reach each other."""

TICKET_PREFIX = b"\0"
"""The first byte of a call back, which its ticket follows. Neither TLS nor HTTP begins with it."""

TICKET_BYTES = 16


class Presence(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=True):
    """A member's description of itself and of whom it reaches. It is sent again whenever it changes."""

    node: NodeInfo
    api_addresses: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=MAX_ADDRESSES)] = ()
    is_private: bool = False
    """Whether the member is a laptop away from home."""
    leader: ShortText = ""
    """The id of the member's leader; empty if it has none."""
    without_link: frozenset[ShortText] = frozenset()
    """The ids of the members with which it has no link, and has none on its way. They may just be switched off."""
    without_raft: frozenset[ShortText] = frozenset()
    """The ids of the members with which it has a link, but to which its Raft fails to connect."""
    observed: tuple[MissingPath, ...] = ()
    """The missing paths of which it has heard from both ends."""
    forwarded: dict[ShortText, ShortText] = {}
    """The API addresses at which it reaches members through another machine, by id.

    A container doesn't know the address at which its host publishes it, and can't show it to a member behind a firewall.
    """

    @property
    def endpoint(self) -> Endpoint:
        """The member as one end of a missing path."""
        node = self.node
        return Endpoint(
            node.node_id, node.node_name, node.address, node.port, node.raft_port, self.is_private, node.firewall
        )


class Hello(msgspec.Struct, frozen=True, tag=True):
    """The first message of each end, which says how that end sees the connection."""

    presence: Presence
    local: tuple[ShortText, int]
    """The IP address and port of the sender's own socket."""
    is_tunnel: bool
    """Whether that address belongs to a tunnel. If a router runs the VPN, only one end can know."""


class CallBack(msgspec.Struct, frozen=True, tag=True):
    """Asks the member that has dialed the link to open another connection, and to begin it with this ticket."""

    ticket: Annotated[bytes, msgspec.Meta(min_length=TICKET_BYTES, max_length=TICKET_BYTES)]


LinkMessage = Hello | Presence | CallBack
