"""The modes of a node's copy of the state, and what the node may do in each."""

from collections.abc import Collection
from enum import Enum, auto
from typing import NamedTuple, Protocol

from ariacluster.domain.task import Task
from ariacluster_node.state.commands import (
    Outcome,
    Proposal,
)
from ariacluster_node.state.queue import PendingQueue


class Mode(Enum):
    """How a node's copy of the state relates to the log of its cluster."""

    STARTING = auto()
    """It has yet to catch up with a leader, or it lacks changes that the node has made alone before its restart."""
    IMPORTING = auto()
    """It has caught up, but lacks the tasks that the node brings from its previous cluster."""
    IN_CLUSTER = auto()
    """It follows the log. This includes the seconds of an election."""
    STANDALONE = auto()
    """There is no leader, and the node works on a copy of its own."""
    HANDING_OVER = auto()
    """A leader is back, and the node proposes the changes of that copy."""


class Allowed(NamedTuple):
    """The things that a node may do in one mode."""

    decide_alone: bool
    """Change its own tasks without the log. It refuses other changes."""
    speak_for_cluster: bool
    """Report that it is ready, admit a cluster, and assign tasks if it is the leader."""
    work_on_own_tasks: bool
    """Download, copy and delete their files. With a part of its tasks, it would delete the partial files of the others."""
    trust_absence: bool
    """Conclude that a task doesn't exist because the state lacks it, and delete its documents."""


ALLOWED = {
    Mode.STARTING: Allowed(decide_alone=False, speak_for_cluster=False, work_on_own_tasks=False, trust_absence=False),
    Mode.IMPORTING: Allowed(decide_alone=False, speak_for_cluster=True, work_on_own_tasks=False, trust_absence=False),
    Mode.IN_CLUSTER: Allowed(decide_alone=False, speak_for_cluster=True, work_on_own_tasks=True, trust_absence=True),
    Mode.STANDALONE: Allowed(decide_alone=True, speak_for_cluster=False, work_on_own_tasks=True, trust_absence=False),
    Mode.HANDING_OVER: Allowed(decide_alone=True, speak_for_cluster=False, work_on_own_tasks=True, trust_absence=False),
}


class Fallback(Protocol):
    """Keeps a node working without a leader; see the package `standalone`."""

    @property
    def has_handed_over(self) -> bool:
        """Whether the cluster has all changes that this node has made alone, also those of earlier runs."""

    @property
    def changes(self) -> Collection[str]:
        """The ids of the tasks whose changes the cluster doesn't have yet."""

    @property
    def queue(self) -> PendingQueue:
        """This node's own pending tasks, while it is standalone."""

    def is_own(self, task: Task) -> bool:
        """Return whether this node is standalone, and may change the task."""

    def runs(self, task: Task) -> bool:
        """Return whether this node is standalone, and runs the task whenever it is pending."""

    def follow(self) -> None:
        """Bring the local state up to date with the replicated one, except for its tasks."""

    async def apply(self, proposal: Proposal) -> tuple[Outcome, ...] | None:
        """Apply the proposal to the local state and store the result. Return None if the node is not standalone any more.
        Raises `UnknownOutcome` if the result could not be stored."""
