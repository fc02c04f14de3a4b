"""Commands that admit, register, change and remove the members of the cluster."""

import msgspec

from ariacluster.domain.member import Member, NodeLimits


class Admit(msgspec.Struct, frozen=True, tag="admit"):
    """Add a member that has asked to join, so that the others accept its certificate. A locked cluster requires the key of
    an `invitation`, which is used up, or that the node `knows_secret`. An invitation also admits the `companions`: the other
    members of a cluster that a user merges."""

    member: Member
    invitation: bytes = b""
    knows_secret: bool = False
    companions: tuple[Member, ...] = ()


class SetRemoving(msgspec.Struct, frozen=True, tag="set_removing"):
    """Prepare the removal of a member, or call it off; see `Member.removing`."""

    node: str
    removing: bool


class Register(msgspec.Struct, frozen=True, tag="register"):
    """Update what changed about a member. An open cluster also adds it if it is unknown."""

    member: Member


class Unregister(msgspec.Struct, frozen=True, tag="unregister"):
    """Remove a member. The scheduler then releases its tasks, and the leader removes its vote. The last member cannot
    be removed."""

    node: str
    deliver_to: str | None = None
    """See `RemovedMember`. It changes the settings at once, and the tasks by `Redirect`. It may also be given for a node that
    was removed earlier."""
    owner: str = ""
    """The node at which an owner has asked for this, if any. See `ClusterState.setting_owners`."""


class Drain(msgspec.Struct, frozen=True, tag="drain"):
    """Stop assigning tasks to the node and move its tasks to other nodes with their partial data: tasks that have not
    started at once, the others if they are not finished by `until` (ms since the epoch)."""

    node: str
    until: int


class Undrain(msgspec.Struct, frozen=True, tag="undrain"):
    """Assign tasks to the node again."""

    node: str


class SetNodeLimits(msgspec.Struct, frozen=True, tag="set_node_limits"):
    """Set slots and speed limits of a node, overriding its own configuration.

    `expected`: the limits that the change is based on, so that concurrent changes are not lost; None matches any.
    """

    node: str
    limits: NodeLimits
    expected: NodeLimits | None = None


class SetFolder(msgspec.Struct, frozen=True, tag="set_folder"):
    """Record which download folder `node` has, and whether it is away; see `Member`."""

    node: str
    marker: str
    away: bool


class MarkLost(msgspec.Struct, frozen=True, tag="mark_lost"):
    """Record that the leader has not heard from `node` since `since` (ms since the epoch), or with 0 that the node is
    back."""

    node: str
    since: int


class ReleaseVote(msgspec.Struct, frozen=True, tag="release_vote"):
    """The node shuts down, or its machine `suspends`. It gives up its vote until it registers again."""

    node: str
    suspends: bool = False
