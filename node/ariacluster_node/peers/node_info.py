"""A node's announcement of itself, its request to join a cluster, and the membership that it gets."""

import hashlib
import re
from typing import Annotated

import msgspec

from ariacluster.domain.member import NAME_PATTERN, WORD_PATTERN, Member, host_port
from ariacluster_node.peers.access import Access

_CLUSTER_ID = re.compile(r"[0-9A-Za-z_-]{1,64}")
"""Matches a valid cluster id. The ids become part of folder and file names on the nodes, so they must be safe for that."""

ShortText = Annotated[str, msgspec.Meta(max_length=255)]
"""A text of limited length from another member."""

# Anybody can send an announcement, and nodes keep it, pass it on and quote it to users. So decoding checks each text.
Name = Annotated[str, msgspec.Meta(pattern=NAME_PATTERN)]
Word = Annotated[str, msgspec.Meta(pattern=WORD_PATTERN)]

MAX_UNREACHABLE = 8
"""The most clusters that a node announces as unreachable. Their ids must fit into one value of a TXT record."""


class NodeInfo(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A node's announcement of itself and its cluster, as it is sent over mDNS."""

    node_id: Word
    node_name: Name
    cluster_name: Name
    cluster_id: Word = ""
    """The id of the node's cluster; empty while it has none."""
    address: Word
    port: int
    """The port of the node's API at `address`."""
    raft_port: int = 0
    """The node's Raft port; 0 if unknown."""
    version: Word = ""
    members: int = 0
    """The number of members of the node's cluster."""
    created_at: int = 0
    """When the node's cluster was created, in ms since the epoch; 0 if unknown."""
    single_node: bool = False
    """Whether the node's cluster has never had another member, and has no downloads."""
    recovered_from: Word = ""
    """The id of the cluster from which the node's cluster was recovered, if any."""
    invited: bool = False
    """Whether the node has no cluster and creates none, because it was told which cluster to join."""
    run_id: Word = ""
    """A value that distinguishes two runs of the same node. It is not announced over mDNS."""
    temporary: bool = False
    """Whether the node runs only for one command, such as the quick start."""
    locked: bool = False
    """Whether the node's cluster has a password."""
    standalone: bool = False
    """Whether the node has had no leader for a few seconds, and so admits no other nodes."""
    downloads_log2: int = 0
    """The `cluster_choice.amount_of_use` of a cluster without a password. Unlike a count, it rarely changes."""
    unreachable: Annotated[tuple[Word, ...], msgspec.Meta(max_length=MAX_UNREACHABLE)] = ()
    """The ids of the clusters that the node should join, but can't connect to. They may be able to join it instead."""
    firewall: Word = "linux"
    """The node's `Member.firewall`."""
    is_new: bool = False
    """Whether the node's cluster is young and empty, and so may pair; see `LocalNode.is_new`."""
    inviting: bool = False
    """Whether the node's cluster has an invitation that has not expired. Only then does a lone node offer it its code."""

    @property
    def shows_code(self) -> bool:
        """Whether the node is alone in its cluster, or waits for one, and so has a code."""
        return self.members == 1 or self.invited

    @property
    def api_address(self) -> str:
        """The `host:port` of the node's API."""
        return host_port(self.address, self.port)

    @property
    def raft_address(self) -> str | None:
        """The `host:port` at which the node takes Raft connections; None if unknown."""
        return host_port(self.address, self.raft_port) if self.raft_port else None


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A node's request to join a cluster."""

    member: Member
    cluster_name: str
    signature: bytes
    """The signature that shows that the node has the key of its certificate."""
    proof: bytes = b""
    """The proof that the node knows an invitation code if it is `invited`, or else the join secret; see `join_proofs`."""
    invited: bool = False
    locked: bool = False
    """Whether the node must not end up in a cluster that version 0.1.0 has left open."""
    is_new: bool = False
    """Whether the node asks to pair."""
    has_downloads: bool = False
    """Whether the node brings any downloads."""
    has_secrets: bool = False
    """Whether the node brings downloads with a password, a cookie or a token."""
    from_cluster: str = ""
    """The cluster that the node belongs to and whose tasks it brings along; empty for a new node."""
    disconnected: bool = False
    """Whether the node has lost contact with `from_cluster`, and asks only for that cluster or its successor."""
    companions: tuple[Member, ...] = ()
    """The other members of `from_cluster`, which an invitation admits together with this node; see the command `Admit`."""


class RemovalNotice(msgspec.Struct, frozen=True):
    """A leader's message to a node that it was removed. It is signed, because members have no TLS connection to such a node."""

    sender: Word
    """The id of the leader."""
    access_version: int
    """The version of a member list that lacks the node."""
    signature: bytes


class Membership(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A node's credentials for its cluster. They are sent to a node that is admitted, which stores them on disk."""

    cluster_id: str
    cluster_name: str
    key: str
    """The cluster key in hex. It only encrypts the secrets of tasks."""
    peers: dict[str, str]
    """The last known Raft address (`host:port`) of each member by node id, so that a node can find the others again."""
    api_addresses: dict[str, str] = {}
    """The API address (`host:port`) at which each member has last answered, or else its main one, by node id."""
    created_at: int = 0
    """When the cluster was created, in ms since the epoch; 0 if unknown."""
    single_node: bool = False
    """Whether the cluster has never had another member. It is cleared on disk before the key is given to another node."""
    recovered_from: str = ""
    """The id of the cluster from which this one was recovered, if any."""
    access: Access = msgspec.field(default_factory=Access)
    """The newest member list and lock that the node has seen; see `LocalNode.access`."""
    predecessors: dict[str, int | None] = {}
    """The clusters that this node has left, by id, each with its `Access.version` at that moment.

    The version is None if the node left alone.
    """
    is_locked_out: bool = False
    """Not used. Log entries of version 0.1.0 have it."""
    addresses: dict[str, tuple[str, ...]] = {}
    """Each member's `Member.api_addresses` by node id, for a node that has not read the log yet."""
    is_new: bool = False
    """Whether the cluster may still pair. Once cleared, it stays so, whatever the clock or a replaying log says."""

    def __post_init__(self) -> None:
        if not _CLUSTER_ID.fullmatch(self.cluster_id) or len(self.key) < 2 or not bytes.fromhex(self.key):
            raise ValueError("cluster_id must be letters and digits, and key must be hex digits")

    @property
    def fingerprint(self) -> str:
        """A hash of the cluster's id and key, by which its members tell it from other clusters.

        Unlike the public id, it can't be chosen by a stranger who leads a member into a made-up membership.
        """
        return hashlib.sha256(f"{self.cluster_id} {self.key}".encode()).hexdigest()[:32]

    # The text leaves out the key, which must never be logged.
    def __repr__(self) -> str:
        return f"Membership(cluster_id={self.cluster_id!r}, cluster_name={self.cluster_name!r}, peers={self.peers!r})"


class JoinResponse(msgspec.Struct, frozen=True):
    """A member's answer to a `JoinRequest`."""

    membership: Membership
    proof: bytes = b""
    """The answering member's own proof that it knows the invitation code or the join secret."""
    left_at_version: int | None = None
    """If the answering member has come from the same cluster as the asking node: its entry in `Membership.predecessors`."""
    command_version: int = 1
    """The `Member.command_version` of the node that answers."""
