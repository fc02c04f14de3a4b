"""Apply commands to a node's own copy of the state, and turn the result into commands for the cluster.

The node hands over whole tasks, as in a merge (`state/merge_rules.py`). If the cluster has changed a task meanwhile, its
version stays, and the node repeats the user's requests and its completion there.
"""

from collections.abc import Iterator, Mapping

import msgspec
from msgspec.structs import replace

from ariacluster.domain.member import Member
from ariacluster.domain.task import Task, TaskState
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    CompleteEarlier,
    Edit,
    Fail,
    HandoffDone,
    ImportRemovals,
    ImportTask,
    Pause,
    Proposal,
    Refusal,
    Relink,
    Remove,
    ReportCopy,
    Resume,
    Retry,
    SetFileInfo,
    SetQueuePosition,
    Start,
    Submit,
    UseOrigin,
    Withdraw,
)
from ariacluster_node.state.history import History
from ariacluster_node.state.merge_rules import task_hash
from ariacluster_node.state.queue import PendingQueue
from ariacluster_node.state.state_machine import ApplyResult, apply

Request = Pause | Resume | Cancel | Retry | Relink | Edit | SetQueuePosition | CompleteEarlier
"""Commands whose effect somebody relies on, so they are repeated if the cluster has changed the task."""

Report = Assign | SetFileInfo | HandoffDone | Start | Complete | Fail | Withdraw | UseOrigin | ReportCopy
"""Commands with which a node runs its tasks and looks after their files."""


class LocalChange(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A task as this node has left it; None if it was removed, and then `with_data` says whether its files are deleted.

    `base`: the `task_hash` from before the first change. `requests`: those that were applied since, in order.
    """

    task: Task | None
    base: int
    with_data: bool = False
    requests: tuple[Request, ...] = ()


class LocalTable:
    """The copy of the state that the node `me` works on, and its `changes` by task id. Takes over both arguments.

    `queue`: the pending tasks that are its own. Building it takes time in proportion to the pending tasks.
    """

    def __init__(self, state: ClusterState, me: Member, changes: dict[str, LocalChange]) -> None:
        self.state = state
        self.changes = changes
        self.queue = PendingQueue()
        self._me = me
        for task_id, change in changes.items():
            _overlay(state, task_id, change)
        for task_id in state.by_state[TaskState.PENDING].values():
            if self.is_own(task := state.tasks[task_id]):
                self.queue.add(task)

    def is_own(self, task: Task) -> bool:
        """Return whether this node may change and run the task without a leader."""
        return task.id in self.changes or task.node == self._me.id or task.spec.node in (self._me.id, self._me.name)

    def follow(self, committed: ClusterState, me: Member) -> None:
        """Take everything but the tasks from the replicated state. `me`: this node, which may not have registered yet."""
        state, known = self.state, committed.members.get(me.id)
        own = replace(me.registered(known), lost_since=0) if known else me
        if known:  # otherwise this node is still joining, and keeps the members and settings that it has brought
            state.members, state.settings, state.usage = committed.members, committed.settings, committed.usage
        state.members = state.members | committed.members | {me.id: own}
        state.history, state.successor, state.term = committed.history, committed.successor, committed.term

    def apply(self, proposal: Proposal, refusal: Refusal) -> ApplyResult:
        """Apply the commands that need no leader. The others get `refusal`."""
        state = self.state
        if (committed := state.recent_proposals.get(proposal.id)) is not None:  # just before the leader was lost
            return ApplyResult(committed)
        is_allowed = list(map(self._allows, proposal.commands))
        commands = tuple(command for command, allowed in zip(proposal.commands, is_allowed, strict=True) if allowed)
        history, state.history = state.history, History()
        applied = apply(state, replace(proposal, commands=commands))
        state.history = history
        for change in applied.changes:
            self._record(change)
        for command, outcome in zip(commands, applied.outcomes, strict=True):
            if outcome is None and (request := self._request_of(command)) and (own := self.changes.get(request.task)):
                self.changes[request.task] = replace(own, requests=(*own.requests, request) if own.task else ())
        outcomes = iter(applied.outcomes)
        return applied._replace(outcomes=tuple(next(outcomes) if one else refusal for one in is_allowed), events=())

    def _allows(self, command: Command) -> bool:
        if isinstance(command, Submit):
            return True
        if not isinstance(command, Request | Report | Remove):
            return False
        if isinstance(command, Assign) and command.node != self._me.id:
            return False  # this node has decided that while it was the leader
        task = self.state.tasks.get(command.task)
        return self.is_own(task) if task else command.task in self.state.removed_ids

    def _record(self, change: Change) -> None:
        before, after = change
        task = after or before
        assert task is not None
        known = self.changes.get(task.id) or LocalChange(task=None, base=task_hash(before))
        self.changes[task.id] = replace(known, task=after, with_data=self.state.removed_ids.get(task.id, False))
        if before is not None and before.state is TaskState.PENDING:
            self.queue.discard(before)
        if after is not None and after.state is TaskState.PENDING:
            self.queue.add(after)

    def _request_of(self, command: Command) -> Request | None:
        if isinstance(command, Complete):
            return CompleteEarlier(
                command.task, command.attempt, self._me.id, command.result, command.copy, command.files_hash
            )
        return command if isinstance(command, Request) else None


def _overlay(state: ClusterState, task_id: str, change: LocalChange) -> None:
    known = state.tasks.get(task_id)
    if change.task is None:
        if known is not None:
            state.drop(known, with_data=change.with_data)
        state.note_removed(task_id, change.with_data)
    elif known is not None:
        state.put(replace(change.task, seq=known.seq))
    elif task_id not in state.removed_ids:
        state.put(replace(change.task, seq=state.next_seq))
        state.next_seq += 1


def hand_over_commands(task_id: str, change: LocalChange, cluster: ClusterState, me: str) -> Iterator[Command]:
    """Yield the commands that bring one change of the node `me` into the cluster. If an `ImportTask` among them is refused
    as a conflict, the task has changed once more: ask again."""
    known, own = cluster.tasks.get(task_id), change.task
    if own is None:
        yield Remove(task_id, change.with_data) if known else _removal(task_id, change.with_data)
    elif known is None or task_hash(known) == change.base:
        yield ImportTask(own, replaces=task_hash(known))
    elif task_hash(known) != task_hash(own):  # they are equal after a hand-over that was not confirmed
        if (combined := _with_progress(known, own, me)) != known:
            yield ImportTask(combined, replaces=task_hash(known))
        yield from change.requests


def _removal(task_id: str, with_data: bool) -> ImportRemovals:
    """The cluster must know the id anyway: a submit that had timed out may still arrive, and files may be left to delete."""
    return ImportRemovals((task_id,), (task_id,) if with_data else ())


def _with_progress(known: Task, own: Task, me: str) -> Task:
    """Return the cluster's version of a task with what `me` has downloaded alone."""
    if known.result is not None or known.state is TaskState.CANCELED:
        return known
    runs_elsewhere = known.assigned_to not in (None, me)
    if own.attempt > known.attempt and (own.result is not None or not runs_elsewhere):
        # The cluster accepts files only of attempts that it knows, and must not use their numbers again.
        known = replace(known, attempt=own.attempt, node=known.assigned_to or me)
    if own.data_node != me or me in (known.data_node, *known.spare_nodes):
        return known
    if known.data_node is None and not runs_elsewhere:
        return replace(known, data_node=me)
    return known if known.assigned_to == me else replace(known, spare_nodes=(*known.spare_nodes, me))


def superseded_manifests(changes: Mapping[str, LocalChange], cluster: ClusterState) -> list[str]:
    """Return the manifests of the downloads that this node has completed alone, and the cluster with other files."""
    return [
        request.result.manifest
        for change in changes.values()
        for request in change.requests
        if isinstance(request, CompleteEarlier)
        and (known := cluster.tasks.get(request.task))
        and known.result
        and known.result.manifest != request.result.manifest
    ]
