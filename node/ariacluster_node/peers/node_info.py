"""A node's announcement of itself, its request to join a cluster, and the membership that it gets."""

import hashlib
import re
from typing import Annotated

import msgspec

from ariacluster.domain.member import Member, host_port
from ariacluster_node.peers.access import Access

_CLUSTER_ID = re.compile(r"[0-9A-Za-z_-]{1,64}")
"""Cluster ids are part of folder and file names on the nodes."""

ShortText = Annotated[str, msgspec.Meta(max_length=255)]
"""Anybody can send announcements, and nodes keep them and pass them on."""


class NodeInfo(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A node as announced over mDNS.

    `cluster_id` is empty while the node has no cluster. `address:port` is its API; `raft_port` is its Raft port (0:
    unknown). `invited`: the node has no cluster and does not create one, because it was told which cluster to join.
    `run_id` distinguishes two runs of the same node; it is not announced.

    About its cluster: `members` is the number of members; `created_at` is the creation time in ms since the epoch (0:
    unknown); `single_node` means that it joins another cluster by itself (`cluster_choice.joins_by_itself`); `recovered_from`
    is the id of the cluster that it was recovered from.
    """

    node_id: ShortText
    node_name: ShortText
    cluster_name: ShortText
    cluster_id: ShortText = ""
    address: ShortText
    port: int
    raft_port: int = 0
    version: ShortText = ""
    members: int = 0
    created_at: int = 0
    single_node: bool = False
    recovered_from: ShortText = ""
    invited: bool = False
    run_id: ShortText = ""
    temporary: bool = False
    """Whether it runs only for one command, such as the quick start."""
    locked: bool = False
    """Whether its cluster is locked."""
    standalone: bool = False
    """Whether it has had no leader for a few seconds, and so admits no nodes."""
    downloads_log2: int = 0
    """The bit length of the number of downloads in an open cluster. Unlike the number, it rarely has to be announced again."""

    @property
    def api_address(self) -> str:
        """`host:port` of its API."""
        return host_port(self.address, self.port)

    @property
    def raft_address(self) -> str | None:
        """`host:port` of its Raft port, or None if unknown."""
        return host_port(self.address, self.raft_port) if self.raft_port else None


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A node's request to join a cluster.

    `signature` shows that it has the key of its certificate. `proof`: of an invitation code if it is `invited`, otherwise of
    the join secret; see `join_proofs`. `locked`: it must not end up in an open cluster. `from_cluster`: the cluster that it
    belongs to and whose tasks it brings along; empty for a new node. `disconnected`: it has lost contact with that cluster,
    and asks only for that one or its successor. `companions`: see `Admit`.
    """

    member: Member
    cluster_name: str
    signature: bytes
    proof: bytes = b""
    invited: bool = False
    locked: bool = False
    from_cluster: str = ""
    disconnected: bool = False
    companions: tuple[Member, ...] = ()


class Membership(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A node's credentials for its cluster: sent to a node that is admitted, and stored on disk.

    `key` is the cluster key in hex; it only encrypts the secrets of tasks. `peers` and `api_addresses` map the members'
    node ids to their last known Raft and API addresses (`host:port`), so that a node can find the others again.

    `created_at` and `recovered_from`: see `NodeInfo`. `single_node`: the cluster has never had another member; this is
    cleared on disk before the key is given to another node. `predecessors`: the clusters that this node has left, by id,
    with the version of their `Access` at that moment, or None if it left alone. `access`: see `LocalNode.access`.
    """

    cluster_id: str
    cluster_name: str
    key: str
    peers: dict[str, str]
    api_addresses: dict[str, str] = {}
    created_at: int = 0
    single_node: bool = False
    recovered_from: str = ""
    access: Access = msgspec.field(default_factory=Access)
    predecessors: dict[str, int | None] = {}
    is_locked_out: bool = False
    """A member has refused this node because the cluster is locked. It was removed before it could learn the lock."""

    def __post_init__(self) -> None:
        if not _CLUSTER_ID.fullmatch(self.cluster_id) or len(self.key) < 2 or not bytes.fromhex(self.key):
            raise ValueError("cluster_id must be letters and digits, and key must be hex digits")

    @property
    def fingerprint(self) -> str:
        """Identifies the cluster between its members. Unlike the public id, a stranger who leads a member into a made-up
        membership can't choose it."""
        return hashlib.sha256(f"{self.cluster_id} {self.key}".encode()).hexdigest()[:32]

    def __repr__(self) -> str:  # without the key, which must never be logged
        return f"Membership(cluster_id={self.cluster_id!r}, cluster_name={self.cluster_name!r}, peers={self.peers!r})"


class JoinResponse(msgspec.Struct, frozen=True):
    """A member's answer to a `JoinRequest`, with its own `proof`. `left_at_version`: if this member has come from the same
    cluster, its entry in `Membership.predecessors`."""

    membership: Membership
    proof: bytes = b""
    left_at_version: int | None = None
    command_version: int = 1
    """The `Member.command_version` of the node that answers."""
