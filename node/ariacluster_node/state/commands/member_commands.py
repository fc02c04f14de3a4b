"""Commands that admit, register, change and remove the members of the cluster."""

import msgspec

from ariacluster.domain.member import Member, NodeLimits


class Admit(msgspec.Struct, frozen=True, tag="admit"):
    """Add a member that has asked to join, so that the other members accept its certificate.

    It requires either `invitation` or `knows_secret`.
    """

    member: Member
    invitation: bytes = b""
    """The key of the invitation that the node has presented, if any. An invitation works only once."""
    knows_secret: bool = False
    """Whether the node has proved the join secret, or may join unasked; see `cluster/unasked_joins.py`."""
    companions: tuple[Member, ...] = ()
    """The other members of the node's cluster, if a user merges the two clusters. The invitation admits them, too."""


class SetRemoving(msgspec.Struct, frozen=True, tag="set_removing"):
    """Mark a member as about to be removed, so that it hands over its vote first, or clear that mark."""

    node: str
    removing: bool


class Register(msgspec.Struct, frozen=True, tag="register"):
    """Update a member's record with what the node says about itself. Only a state without a lock adds an unknown one."""

    member: Member


class Unregister(msgspec.Struct, frozen=True, tag="unregister"):
    """Remove a member from the cluster.

    The scheduler then takes its tasks back, and the leader removes its vote. The last member cannot be removed.
    """

    node: str
    deliver_to: str | None = None
    """The new target for the files that were meant for this node; see `RemovedMember.deliver_to`.

    The settings change at once, and each task changes with a `Redirect`. A target may also be given for a node that was removed
    earlier.
    """
    owner: str = ""
    """The id of the node at which an owner has asked for the removal, if any; see `ClusterState.setting_owners`."""


class Drain(msgspec.Struct, frozen=True, tag="drain"):
    """Stop assigning tasks to a node, and move its tasks to other nodes with their partial data."""

    node: str
    until: int
    """The deadline for running downloads to finish, in ms since the epoch. Tasks that have not started move at once."""


class Undrain(msgspec.Struct, frozen=True, tag="undrain"):
    """End the drain of a node, so that it gets tasks again."""

    node: str


class SetNodeLimits(msgspec.Struct, frozen=True, tag="set_node_limits"):
    """Set the number of slots, the speed limits and the tags of a node, overriding its own configuration."""

    node: str
    limits: NodeLimits
    expected: NodeLimits | None = None
    """The limits that the change is based on, so that a concurrent change is not overwritten; None matches any."""


class SetFolder(msgspec.Struct, frozen=True, tag="set_folder"):
    """Record which download folder a node has, and whether that folder is available."""

    node: str
    marker: str
    """The id in the folder's marker file."""
    away: bool
    """Whether the node has not found the marker file for `node_timeout`, for example because the disk is not mounted."""


class MarkLost(msgspec.Struct, frozen=True, tag="mark_lost"):
    """Record that the leader no longer hears from a node, or that the node is back."""

    node: str
    since: int
    """When the leader last heard from the node, in ms since the epoch; 0 if the node is back."""


class ReleaseVote(msgspec.Struct, frozen=True, tag="release_vote"):
    """Give up a node's Raft vote before it shuts down or sleeps. The node may vote again once it has registered."""

    node: str
    suspends: bool = False
    """Whether the machine goes to sleep, as opposed to the node shutting down."""
