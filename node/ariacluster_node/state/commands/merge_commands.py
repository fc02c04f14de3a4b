"""Commands that import another cluster, or merge this cluster into another."""

import msgspec

from ariacluster.domain.member import Member, RemovedMember
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import (
    Task,
)
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.state.history import Entry


class ImportMember(msgspec.Struct, frozen=True, tag="import_member"):
    """Add a member of the cluster `source`, which is merged into this one. If the member is here already, it gets its
    limits and drain back, but only before `ImportCluster`: later ones may be outdated. A locked cluster adds it only for
    the node that `recovers` it, because others may come from a cluster that strangers could join."""

    member: Member
    source: str = ""
    recovers: bool = False


class ImportRemovedMember(msgspec.Struct, frozen=True, tag="import_removed_member"):
    """Remember a node that was removed from a cluster which is merged into this one."""

    removed: RemovedMember


class ImportCluster(msgspec.Struct, frozen=True, tag="import_cluster"):
    """Adopt those settings of another cluster that weren't changed in this one. Only the first import counts.

    `last_event`: if this cluster was recovered from the other one, the number after which its history continues.
    """

    cluster: str
    settings: ClusterSettings
    last_event: int | None = None
    setting_owners: dict[str, str] = {}
    """They count only in a recovery, because a cluster that merges into this one may be a stranger's."""


class ImportHistory(msgspec.Struct, frozen=True, tag="import_history"):
    """Add events, the newest first, of the cluster that this one was recovered from."""

    entries: tuple[Entry, ...]


class ImportUsage(msgspec.Struct, frozen=True, tag="import_usage"):
    """Import a day of another cluster's statistics. The larger of two numbers is kept: both may count the same bytes."""

    usage: DayUsage


class ImportTask(msgspec.Struct, frozen=True, omit_defaults=True, tag="import_task"):
    """Import a task of another cluster with its history and its running attempt; see `merge_rules`.

    `replaces`: for a task of a standalone node, the `task_hash` that it must have here; it then replaces that version.
    """

    imported: Task = msgspec.field(name="row")
    replaces: int | None = None


class ImportRemovals(msgspec.Struct, frozen=True, tag="import_removals"):
    """Record tasks that were removed in another cluster, so that no other member of that cluster brings them back.

    `with_data`: those whose files are to be deleted.
    """

    tasks: tuple[str, ...]
    with_data: tuple[str, ...] = ()


class RecordMerge(msgspec.Struct, frozen=True, tag="record_merge"):
    """Record that another cluster was merged into this one, so that its remaining members are admitted here.

    `complete`: all of its tasks are here because its state was closed. Otherwise other members may still bring unknown
    tasks.
    """

    cluster: str
    complete: bool = False


class MergeInto(msgspec.Struct, frozen=True, tag="merge_into"):
    """Merge this cluster into another one. This is the last command of the log: later ones are refused, so that every
    member exports the same state. `expected_version`: see `SetLock`; None matches any."""

    membership: Membership
    expected_version: int | None = None
