"""Apply proposals to the replicated state, with the same result on every node.

`apply` never raises on an invalid command and never reads a clock: it returns refusals. The handlers are in
`task_commands`, `file_commands` and `cluster_commands`, the data in `state`, the events in `history`.

A command takes effect completely or not at all. If it raises an exception, which is a bug, it is undone and refused;
the other commands of its proposal still apply. Nothing called by `apply` may depend on the Python version, the locale
or a library; tests/properties compares the results.
"""

from typing import NamedTuple

from ariacluster.domain.history import Entry
from ariacluster.domain.task import LATEST_MS
from ariacluster_node.state import cluster_commands, file_commands, task_commands
from ariacluster_node.state.commands import Command, Outcome, Proposal, Refusal
from ariacluster_node.state.store import DROP_BATCH, MAX_REMOVED_IDS, Change, StateStore, drop_oldest
from ariacluster_node.state.task_events import note_of

__all__ = ["DROP_BATCH", "MAX_REMEMBERED_PROPOSALS", "MAX_REMOVED_IDS", "ApplyResult", "Change", "ClusterState"]

MAX_REMEMBERED_PROPOSALS = 65_536
"""Minimum number of proposal ids that are remembered: more than can be in flight while a caller retries."""

FAULT = Refusal(
    "internal",
    "refused.bug",
)
"""The outcome of a command that raised an exception: the same on every node, whatever was raised."""

HANDLERS = task_commands.HANDLERS | file_commands.HANDLERS | cluster_commands.HANDLERS


class ApplyResult(NamedTuple):
    """Result of a proposal: an outcome per command, the task changes in order, and the new history entries. `faults`:
    exceptions raised by commands, for this node's log."""

    outcomes: tuple[Outcome, ...]
    changes: tuple[Change, ...] = ()
    members_changed: bool = False
    settings_changed: bool = False
    events: tuple[Entry, ...] = ()
    faults: tuple[Exception, ...] = ()


class ClusterState(StateStore):
    """The replicated state with its state machine."""

    def apply(self, proposal: Proposal) -> ApplyResult:
        """Apply a committed proposal. A proposal id that was applied before changes nothing and returns the same
        outcomes."""
        if (known := self.recent_proposals.get(proposal.id)) is not None:
            return ApplyResult(known)
        self._changes, self._notes, self._new_removed_ids, self._members_changed = [], [], [], False
        self.command_version = max(self.command_version, proposal.version)
        settings, at = self.settings, min(max(proposal.at, 0), LATEST_MS)
        faults: list[Exception] = []
        outcomes = tuple(self._execute(command, at, faults) for command in proposal.commands)
        self.recent_proposals[proposal.id] = outcomes
        drop_oldest(self.recent_proposals, MAX_REMEMBERED_PROPOSALS)
        self.forget_old_removals()
        events = self._append_history(at, proposal.requested_by, faults)
        changed = self._members_changed, self.settings is not settings
        return ApplyResult(outcomes, tuple(self._changes), *changed, events, tuple(faults))

    def _append_history(self, at: int, requested_by: str, faults: list[Exception]) -> tuple[Entry, ...]:
        """Write the history of the proposal. If that raises an exception, the proposal has no history."""
        try:
            return self.history.append(self._notes, at=at, requested_by=requested_by, node_name_of=self.name_of)
        except MemoryError:
            raise
        except Exception as error:
            faults.append(error)
            return ()

    def _execute(self, command: Command, at: int, faults: list[Exception]) -> Outcome:
        if self.successor is not None:
            return Refusal("moved", "cluster.merging")
        before = self.mark()
        self.latest_at = max(self.latest_at, at)
        try:
            outcome = HANDLERS[type(command)](self, command, at)
            if len(self._changes) > before.changes and (note := note_of(command, *self._changes[-1])):
                self._notes.append(note)
        except MemoryError:
            raise  # only this node is affected, so its state would diverge: it must stop
        except Exception as error:
            self.undo(before)
            faults.append(error)
            return FAULT
        return outcome
