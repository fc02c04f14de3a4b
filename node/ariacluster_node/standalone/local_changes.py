"""Apply commands to a standalone node's copy of the state, and record the changes for `hand_over.py`."""

from collections.abc import Collection, Container, Iterable
from itertools import islice
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ariacluster.domain.errors import NoQuorum
from ariacluster.domain.member import Member
from ariacluster.domain.task import CopyState, Task, TaskState, after_transition, name_of
from ariacluster.messages import message
from ariacluster_node.standalone import ownership
from ariacluster_node.standalone.ownership import Reach
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    CompleteEarlier,
    Dismiss,
    Edit,
    Fail,
    FinishDelivery,
    HandoffDone,
    ImportTask,
    Move,
    Outcome,
    Pause,
    Proposal,
    RecordDocument,
    RecordSeeding,
    Refusal,
    Relink,
    Remove,
    ReportCopy,
    Resume,
    Retry,
    SetCheckpoint,
    SetFileInfo,
    SetQueuePosition,
    Start,
    StopSeeding,
    Submit,
    Sync,
    UseOrigin,
    Withdraw,
)
from ariacluster_node.state.file_locations import (
    better_seeder,
    folders_of,
    folders_with_files,
    is_delivered,
    is_wanted_in,
    keepers_of,
)
from ariacluster_node.state.history import History
from ariacluster_node.state.queries.same_files import MAX_SOURCES, files_hash
from ariacluster_node.state.queue import PendingQueue
from ariacluster_node.state.redownload import without_files
from ariacluster_node.state.state_machine import ApplyResult, apply
from ariacluster_node.state.task_events import note_of

STOPPED = (TaskState.PAUSED, TaskState.FAILED, TaskState.CANCELED)

RunControl = Pause | Resume | Cancel | Retry | Relink | Sync
"""Commands with which a user says whether a task should run."""

_LOCAL = (
    RunControl | Edit | SetQueuePosition | Remove | Dismiss | RecordSeeding | StopSeeding | SetCheckpoint | RecordDocument
    | Assign | SetFileInfo | HandoffDone | Start | Complete | CompleteEarlier | Fail | Withdraw | UseOrigin | ReportCopy
)  # fmt: skip
"""Commands about a node's own tasks that need no other node."""


class LocalChange(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A task before and after the changes that this node has made without a leader. This is what the journal stores."""

    task: Task | None
    """The task after the changes; None if it was removed."""
    base: Task
    """The task before the first change, or as it was submitted if it was added on this node."""
    with_data: bool = False
    """Whether the removal of the task also deletes its files."""
    has_run_control: bool = False
    """Whether a user has said here if the task should run, with a `RunControl` command such as a pause or a retry."""
    login_digest: bytes = b""
    """The digest of this node's lock at the first change; empty if the cluster was open."""
    credentials: frozenset[bytes] = frozenset()
    """The credentials of the clients that have made the changes, except owners.

    The hand-over checks them again, because the cluster may have revoked them meanwhile.
    """
    dismissed: str = ""
    """If an aria2 client has only cleared the task from its list: the manifest id of the task's result; else empty."""
    is_foreign: bool = False
    """Whether running the task is left to another node, because this node has only edited it or reported its own copy.

    This is how `LocalTable._claimed` survives a restart: the flag is set for the changed tasks that are not in that set.
    """


class LocalWork(NamedTuple):
    """The work that a node has to do alone, found by `LocalTable.find_work`."""

    queue: PendingQueue
    """The pending tasks that this node runs."""
    abandoned: list[str]
    """The ids of the tasks that this node takes over from lost nodes."""
    delivered: list[str]
    """The ids of the groups that this node can complete, because it has all files and only lost keepers lack them."""
    seeded: list[Move]
    """The commands with which this node takes over the seeding of torrents from lost nodes."""


class LocalTable:
    """The copy of the state that a standalone node works on, together with the changes that it has made.

    The constructor applies `changes`, which are keyed by task id, to `state`, and the table goes on modifying both. Building it
    takes time in proportion to the pending tasks.
    """

    def __init__(self, state: ClusterState, me: Member, changes: dict[str, LocalChange]) -> None:
        self.state = state
        self.changes = changes
        self.reach: Reach | None = None
        """The members that this node can reach. While this is None, the node takes no tasks from the rest of the cluster.

        It is None until the first check, and again once a leader is back.
        """
        self._me = state.record_of(me)
        self._committed: Container[str] = state.tasks
        """The ids of the tasks that the cluster is known to have."""
        self._folders = folders_of(state.members)
        self._claimed = {task_id for task_id, change in changes.items() if not change.is_foreign}
        """The ids of the tasks that this node has added, run or taken over, or that a user has paused or resumed here.

        The journal stores this as `LocalChange.is_foreign`. The set is needed besides, because a task leaves `changes` when it
        is handed over, and this node must go on running it if the leader is lost again before the hand-over is complete.
        """
        self.history = _results_of(changes.values(), state)
        """The events of the local changes. Their numbers mean nothing to the cluster."""
        for task_id, change in changes.items():
            _overlay(state, task_id, change)
        # The torrents of other nodes are out of reach, so they don't count as duplicates; see `_accept_duplicate`.
        for task_ids in state.torrents.values():
            task_ids.intersection_update([task_id for task_id in task_ids if self.runs(state.tasks[task_id])])
        self.queue = self.find_work().queue
        """The pending tasks that this node runs."""

    def runs(self, task: Task) -> bool:
        """Return whether this node runs the task whenever it is pending."""
        if ownership.is_kept_elsewhere(task, self._me, self._folders) and task.spec.node not in self._me.references:
            return False
        if task.id in self._claimed or ownership.belongs_to(task, self._me):
            return True
        if self.reach is None or task.state is not TaskState.PENDING:
            return False
        if ownership.must_take_over(task, self._me, self._folders, self.reach, self.state.settings):
            return True
        servers = ownership.working_servers(self.state.members, self._me, self.reach)
        return bool(servers) and ownership.is_share_of(task, self._me, servers, self._folders, self.state.settings)

    def is_own(self, task: Task) -> bool:
        """Return whether this node may change the task without a leader."""
        return task.id in self.changes or ownership.concerns(task, self._me, self._folders) or self.runs(task)

    def follow(self, committed: ClusterState, me: Member) -> None:
        """Take everything but the tasks from the replicated state, and mark the members that `reach` lists as lost.

        `me` is this node's own record, because the replicated state may not have it yet.
        """
        state, known = self.state, committed.members.get(me.id)
        self._committed = committed.tasks
        self._me = replace(me.registered(known), lost_since=0) if known else me
        if known:  # A node that is still joining keeps the members and settings that it has brought.
            state.members, state.settings, state.usage = committed.members, committed.settings, committed.usage
            state.server_keys = committed.server_keys
        members = state.members | committed.members | {me.id: self._me}
        lost_since = self.reach.lost_since if self.reach else {}
        for node in lost_since.keys() & members.keys():
            members[node] = replace(members[node], lost_since=lost_since[node])
        state.members, self._folders = members, folders_of(members)
        state.history, state.successor, state.term = committed.history, committed.successor, committed.term

    def find_work(self) -> LocalWork:
        """Find the tasks that this node must run, take over or complete, given the members that it can reach.

        This changes nothing, so it can run in a thread. It takes time in proportion to the unfinished tasks.
        """
        state, found = self.state, LocalWork(PendingQueue(), [], [], [])
        for task_id in state.by_state[TaskState.PENDING].values():
            if self.runs(task := state.tasks[task_id]):
                found.queue.add(task)
        if self.reach is None:
            return found
        running = (task.id for node in state.busy_nodes() for task in state.assigned_to(node))
        for task_id in dict.fromkeys((*running, *state.watched)):
            task = state.tasks[task_id]
            if task.state is TaskState.PENDING:
                continue
            if ownership.must_take_over(task, self._me, self._folders, self.reach, self.state.settings):
                found.abandoned.append(task_id)
            elif self._is_delivered_here(task):
                found.delivered.append(task_id)
            # A laptop that has lost its cluster has usually left home, where the seeder goes on.
            elif not self._me.sleeps and better_seeder(task, self._folders, state.settings) == self._me.id:
                found.seeded.append(Move(task_id, task.attempt, self._me.id, ""))
        return found

    def _is_delivered_here(self, task: Task) -> bool:
        """Return whether this node keeps all files of a delivering task, and no available keeper still waits for them."""
        copy = task.copy_in(self._me.folder)
        if not (task.state is TaskState.DELIVERING and copy and copy.state is CopyState.STORED):
            return False
        return copy.is_keeper and is_delivered(task, self._folders)

    def start_work(self, work: LocalWork, proposal: Proposal) -> ApplyResult:
        """Take over and complete the tasks that `find_work` has found.

        `proposal` has no commands, only the id and time to use.
        """
        self.queue = work.queue
        taken = [self._take_over(self.state.tasks[task_id], proposal.at) for task_id in work.abandoned]
        applied = self._apply(replace(proposal, commands=(*map(FinishDelivery, work.delivered), *work.seeded)))
        return applied._replace(changes=(*taken, *applied.changes))

    def apply(self, proposal: Proposal, refusal: Refusal) -> ApplyResult:
        """Apply the commands that need no leader to the local copy. All other commands get `refusal` as their outcome."""
        if (committed := self.state.recent_proposals.get(proposal.id)) is not None:
            # The cluster has committed this proposal just before the leader was lost.
            return ApplyResult(committed)
        outcomes: list[Outcome] = [None] * len(proposal.commands)
        # These commands go to the state machine. The key is their position in the proposal.
        passed_on: dict[int, Command] = {}
        taken: list[Change] = []
        for position, command in enumerate(proposal.commands):
            outcomes[position] = self._refuse_shared_update(command) if self._allows(command) else refusal
            if outcomes[position]:
                continue
            if task := self._task_to_take_over(command):
                taken.append(self._take_over(task, proposal.at))
                if isinstance(command, Resume | Retry):
                    self._note_run_control(task.id)
                    continue  # The task is pending now, which is all that these commands ask for.
            passed_on[position] = self._accept_duplicate(command)
        applied = self._apply(replace(proposal, commands=tuple(passed_on.values())))
        for position, outcome in zip(passed_on, applied.outcomes, strict=True):
            outcomes[position] = outcome
        self.state.recent_proposals[proposal.id] = tuple(outcomes)
        changes = (*taken, *applied.changes)
        self._note_sender(proposal, changes)
        return applied._replace(outcomes=tuple(outcomes), changes=changes)

    def _note_sender(self, proposal: Proposal, changes: Iterable[Change]) -> None:
        """Add the credential of the proposal's client to the records of the tasks that it has changed."""
        credential = proposal.credential
        sender = frozenset[bytes]() if credential is None else frozenset({credential})
        for before, after in changes:
            task = after or before
            assert task is not None
            known = self.changes[task.id]
            # After a removal, only the remover's credential matters, because the earlier changes are gone.
            self.changes[task.id] = replace(known, credentials=(known.credentials | sender) if after else sender)

    def _apply(self, proposal: Proposal) -> ApplyResult:
        """Run the proposal through the state machine, and record the changed tasks. Its events go to the local `history`."""
        state = self.state
        history, state.history = state.history, self.history
        # This node has checked the credential, and its lock may be newer than that of the state.
        applied = apply(state, replace(proposal, credential=None))
        state.history = history
        pairs = zip(proposal.commands, applied.outcomes, strict=True)
        accepted = [command for command, outcome in pairs if outcome is None]
        self._claimed.update(command.task for command in accepted if isinstance(command, Assign | RunControl))
        # A client may repeat a `Submit` that the cluster already has. That changes nothing, so the task stays the cluster's.
        submitted = {command.task for command in accepted if isinstance(command, Submit)}
        self._claimed.update(after.id for _, after in applied.changes if after and after.id in submitted)
        dismissed = {command.task for command in accepted if isinstance(command, Dismiss)}
        for change in applied.changes:
            self._record(change, dismissed)
        for command in accepted:
            if isinstance(command, RunControl):
                self._note_run_control(command.task)
        return applied._replace(events=())

    def _allows(self, command: Command) -> bool:
        """Return whether this node may apply the command without a leader."""
        # A user may add the link of any group again, to get its files here.
        if isinstance(command, Submit | Sync):
            return True
        if not isinstance(command, _LOCAL):
            return False
        if (task := self.state.tasks.get(command.task)) is None:
            return command.task in self.state.removed_ids
        if isinstance(command, Assign):
            # The command may have been made while this node was still the leader, and so may name another node.
            return command.node == self._me.id and self.runs(task)
        if isinstance(command, Remove) and command.data and task.copy_in(self._me.folder) is None:
            # This node has nothing to delete, and must not delete the files of others.
            has_files_elsewhere = task.has_arrived or bool(folders_with_files(task))
            return self.is_own(task) and not has_files_elsewhere
        return self.is_own(task)

    def _refuse_shared_update(self, command: Command) -> Outcome:
        """Return a refusal if the command changes which files a group of the cluster has, and other folders keep it, too.

        They may update the group as well, and nobody could tell afterwards which files belong together.
        """
        if not (isinstance(command, Sync) and command.task in self._committed):
            return None
        group = self.state.tasks.get(command.task)
        # The hub mirror only adds files, and has each commit in a folder of its own.
        if group is None or group.is_for_hub_mirror or files_hash(command.spec) == files_hash(group.spec):
            return None
        others = [copy.folder for copy in keepers_of(group, self._folders) if copy.folder != self._me.folder]
        if not others:
            return None
        nodes = sorted(self._folders[folder].members[0].name for folder in others)
        return Refusal(NoQuorum.code, message("standalone.shared_folder", name=name_of(group), nodes=nodes))

    def _task_to_take_over(self, command: Command) -> Task | None:
        """Return the task that this node takes over because of a user's pause, resume, retry or cancel, if any.

        That happens if this node's folder waits for the task's files, and another node has or runs the task.
        """
        if not isinstance(command, Pause | Resume | Retry | Cancel):
            return None
        if isinstance(command, Resume) and command.starts_seeding:
            return None
        task = self.state.tasks.get(command.task)
        if task is None or task.state in STOPPED or not is_wanted_in(task, self._me.folder, self._folders):
            return None
        if task.result is None:
            is_here = self.runs(task) if task.state is TaskState.PENDING else task.assigned_to == self._me.id
            return None if is_here else task
        return None if isinstance(command, Cancel) else task  # Canceling a downloaded task only ends its delivery.

    def _take_over(self, task: Task, at: int) -> Change:
        """Make the task pending, so that this node runs it. The files that its folder already has are kept."""
        reopened = without_files(self.state, task, at) if task.result else task
        pending = after_transition(reopened, "take_over", at, reason="standalone.taken_over")
        self.state.put(pending)
        self._claimed.add(task.id)
        self._record(change := Change(task, pending))
        return change

    def _accept_duplicate(self, command: Command) -> Command:
        """Return a `Submit` without its duplicate check if only other nodes have that file, because they are out of reach now.

        Unless the user has named a target, the new download stays on this node. Other commands are returned unchanged.
        """
        if not (isinstance(command, Submit) and command.reject_duplicate):
            return command
        others = list(islice(self.state.duplicates_of(command.spec, newest_first=True), MAX_SOURCES))
        if not others or any(map(self._has_or_downloads, others)):
            return command
        spec = command.spec
        if command.resolve_delivery and spec.deliver_to is None and self.state.settings.deliver_to:
            spec = replace(spec, deliver_to=self._me.id)  # The usual target would get the file a second time.
        return replace(command, spec=spec, reject_duplicate=False)

    def _has_or_downloads(self, task: Task) -> bool:
        """Return whether this node has the files of a single download, or is going to download them."""
        if self._me.folder in folders_with_files(task) or self.runs(task):
            return True
        return ownership.is_only_target(task, self._me.folder, self._folders) and task.state not in STOPPED

    def _note_run_control(self, task_id: str) -> None:
        if task_id in self.changes:
            self.changes[task_id] = replace(self.changes[task_id], has_run_control=True, is_foreign=False)

    def _record(self, change: Change, dismissed: Collection[str] = ()) -> None:
        """Update a task's entry in `changes`, and the local queue, after one change of the task."""
        before, after = change
        task = after or before
        assert task is not None
        known = self.changes.get(task.id) or LocalChange(
            task=None, base=before or task, login_digest=login_digest_of(self.state)
        )
        if after is None and task.result and task.id in dismissed:
            known = replace(known, dismissed=task.result.manifest)
        if ownership.belongs_to(before or task, self._me):
            self._claimed.add(task.id)
        with_data = self.state.removed_ids.get(task.id, False)
        self.changes[task.id] = replace(known, task=after, with_data=with_data, is_foreign=task.id not in self._claimed)
        if before is not None and before.state is TaskState.PENDING:
            self.queue.discard(before)
        if after is not None and after.state is TaskState.PENDING and self.runs(after):
            self.queue.add(after)


def login_digest_of(state: ClusterState) -> bytes:
    """Return the digest of the cluster's lock; empty if it is open."""
    return state.lock.login_digest if state.lock else b""


def _results_of(changes: Iterable[LocalChange], state: ClusterState) -> History:
    """Return a history with the results of the changes from before a restart, as the hand-over will record them."""
    history = History()
    for task in sorted((change.task for change in changes if change.task), key=lambda task: task.updated_at):
        if note := note_of(ImportTask(task, replaces=0), state.tasks.get(task.id), task, state.members):
            history.append([note], at=task.updated_at, requested_by="", node_name_of=state.name_of)
    return history


def _overlay(state: ClusterState, task_id: str, change: LocalChange) -> None:
    """Put the local version of a task into the state, or remove the task if it was removed locally."""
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
