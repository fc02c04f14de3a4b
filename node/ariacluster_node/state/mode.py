"""The modes of a node's copy of the state, and what a node may do in each."""

from enum import Enum, auto
from typing import NamedTuple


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
