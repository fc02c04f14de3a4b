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
    """Add a member of another cluster that is being merged into this one.

    If the node is a member already, it gets back its limits and its drain. That happens only before `ImportCluster`, because
    the values of a later import may be outdated.
    """

    member: Member
    source: str = ""
    """The id of the other cluster."""
    recovers: bool = False
    """Whether the proposing node is recovering this cluster from the other one.

    A locked cluster adds members only in that case, because strangers may have been able to join any other cluster.
    """


class ImportRemovedMember(msgspec.Struct, frozen=True, tag="import_removed_member"):
    """Remember a node that had been removed from another cluster, which is being merged into this one."""

    removed: RemovedMember


class ImportCluster(msgspec.Struct, frozen=True, tag="import_cluster"):
    """Adopt another cluster's settings wherever this cluster still has the default. Only the first import counts."""

    cluster: str
    """The id of the other cluster."""
    settings: ClusterSettings
    last_event: int | None = None
    """For a recovery: the number of the old cluster's last event, after which the history continues. None for a merge."""
    setting_owners: dict[str, str] = {}
    """The other cluster's `setting_owners`. They count only in a recovery, because a merging cluster may be a stranger's."""


class ImportHistory(msgspec.Struct, frozen=True, tag="import_history"):
    """Add older events to the history, from the cluster that this one was recovered from."""

    entries: tuple[Entry, ...]
    """The events, the newest first."""


class ImportUsage(msgspec.Struct, frozen=True, tag="import_usage"):
    """Import one day of another cluster's traffic statistics.

    Where both clusters have a number, the larger one is kept, because both may have counted the same bytes.
    """

    usage: DayUsage


class ImportTask(msgspec.Struct, frozen=True, omit_defaults=True, tag="import_task"):
    """Import a task, including its running attempt, from another cluster or a standalone node; see `merge_rules`."""

    imported: Task
    replaces: int | None = None
    """For a standalone node's task: the `task_hash` of the cluster's version that it replaces, 0 if there is none.

    The command is refused if the hash differs. With None, `resolve_conflict` chooses between the two versions.
    """


class ImportRemovals(msgspec.Struct, frozen=True, tag="import_removals"):
    """Record tasks that were removed in another cluster, so that no other member of that cluster brings them back."""

    tasks: tuple[str, ...]
    with_data: tuple[str, ...] = ()
    """The ids among `tasks` whose files must be deleted, too."""


class RecordMerge(msgspec.Struct, frozen=True, tag="record_merge"):
    """Record that another cluster was merged into this one, so that its remaining members are admitted here."""

    cluster: str
    complete: bool = False
    """Whether all its tasks are here, because `MergeInto` had frozen its state. If not, its members may still bring more."""


class MergeInto(msgspec.Struct, frozen=True, tag="merge_into"):
    """Merge this cluster into another one.

    All later commands are refused, so that every member exports the same state.
    """

    membership: Membership
    """The other cluster, with the data that the members need to join it."""
    expected_version: int | None = None
    """The `access_version` that the decision is based on, as in `SetLock`; None matches any."""
