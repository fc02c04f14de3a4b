"""The modes of a node's copy of the state, and what the node may do in each."""

from collections.abc import Collection, Sequence
from enum import Enum, auto
from typing import NamedTuple, Protocol

from ariacluster.domain.task import Task
from ariacluster_node.state.commands import (
    Outcome,
    Proposal,
)
from ariacluster_node.state.history import Entry
from ariacluster_node.state.queue import PendingQueue


class Mode(Enum):
    """How a node's copy of the state relates to the log of its cluster."""

    STARTING = auto()
    """The state has not caught up with a leader yet, or lacks changes that the node made alone before its restart."""
    IMPORTING = auto()
    """The state has caught up, but still lacks the tasks that the node brings from its previous cluster."""
    IN_CLUSTER = auto()
    """The state follows the log. This is the normal mode, and it includes the seconds of an election."""
    STANDALONE = auto()
    """There is no leader, so the node works on a local copy of the state."""
    HANDING_OVER = auto()
    """A leader is back, and the node proposes the changes that it has made to its local copy."""


class Allowed(NamedTuple):
    """The things that a node may do in one mode."""

    decide_alone: bool
    """Whether the node may change its own tasks without the log. It refuses all other changes meanwhile."""
    speak_for_cluster: bool
    """Whether the node may report that it is ready, admit another cluster, and assign tasks if it is the leader."""
    work_on_own_tasks: bool
    """Whether the node may download, copy and delete the files of its tasks.

    A node that knew only some of its tasks would delete the partial files of the rest.
    """
    trust_absence: bool
    """Whether the node may conclude that a task doesn't exist because the state lacks it, and delete its documents."""


ALLOWED = {
    Mode.STARTING: Allowed(decide_alone=False, speak_for_cluster=False, work_on_own_tasks=False, trust_absence=False),
    Mode.IMPORTING: Allowed(decide_alone=False, speak_for_cluster=True, work_on_own_tasks=False, trust_absence=False),
    Mode.IN_CLUSTER: Allowed(decide_alone=False, speak_for_cluster=True, work_on_own_tasks=True, trust_absence=True),
    Mode.STANDALONE: Allowed(decide_alone=True, speak_for_cluster=False, work_on_own_tasks=True, trust_absence=False),
    Mode.HANDING_OVER: Allowed(decide_alone=True, speak_for_cluster=False, work_on_own_tasks=True, trust_absence=False),
}
"""The things that a node may do, by mode.

`Replica.standalone`, `ready`, `has_own_tasks` and `has_all_tasks` read this table.
"""


class Fallback(Protocol):
    """The service that keeps a node working while it has no leader; see the package `standalone`."""

    @property
    def has_handed_over(self) -> bool:
        """Whether the cluster has all changes that this node has made alone, also those of earlier runs."""

    @property
    def changes(self) -> Collection[str]:
        """The ids of the tasks whose changes the cluster doesn't have yet."""

    @property
    def events(self) -> Sequence[Entry]:
        """The events of this node's local changes, the oldest first."""

    @property
    def queue(self) -> PendingQueue:
        """The pending tasks that this node runs while it is standalone."""

    def is_own(self, task: Task) -> bool:
        """Return whether this node is standalone, and may change the task."""

    def runs(self, task: Task) -> bool:
        """Return whether this node is standalone, and runs the task whenever it is pending."""

    def follow(self) -> None:
        """Update the members, settings and history of the local copy from the replicated state. The tasks stay as they are."""

    async def apply(self, proposal: Proposal) -> tuple[Outcome, ...] | None:
        """Apply the proposal to the local copy, store the changes on disk, and return the outcomes.

        Returns None if the node is not standalone any more. Raises `UnknownOutcome` if the changes could not be stored.
        """
