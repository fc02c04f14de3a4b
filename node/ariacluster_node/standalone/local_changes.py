"""Apply commands to a node's own copy of the state, and turn the result into commands for the cluster.

The node hands over whole tasks, as in a merge (`state/merge_rules.py`). If the cluster has changed a task meanwhile, its
version stays, and gets what the user and the download have changed here: a three-way merge.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ariacluster.credential_detection import has_same_route, with_links
from ariacluster.domain.file_selection import same_selection
from ariacluster.domain.member import Member
from ariacluster.domain.task import (
    FINAL,
    NO_DATA,
    Copy,
    CopyJob,
    CopyState,
    GroupSpec,
    Result,
    Task,
    TaskState,
    spec_hash,
    spec_size,
)
from ariacluster.domain.task_validation import MAX_SPEC_BYTES
from ariacluster_node.standalone import ownership
from ariacluster_node.standalone.ownership import Reach
from ariacluster_node.state import keepers
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    CancelCopy,
    Command,
    Complete,
    CompleteEarlier,
    Dismiss,
    Edit,
    Fail,
    FinishDelivery,
    HandoffDone,
    ImportRemovals,
    ImportTask,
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
from ariacluster_node.state.file_commands import MAX_SOURCES, files_hash, without_files
from ariacluster_node.state.file_locations import (
    HAS_FILES,
    copies_with_files,
    folders_of,
    is_delivered,
    is_wanted_in,
    other_keepers,
    short_hash,
    target_folders,
)
from ariacluster_node.state.history import History
from ariacluster_node.state.merge_rules import recency, task_hash
from ariacluster_node.state.queue import PendingQueue
from ariacluster_node.state.state_machine import ApplyResult, apply

PAUSED, FAILED, CANCELED = TaskState.PAUSED, TaskState.FAILED, TaskState.CANCELED
STOPPED = (PAUSED, FAILED, CANCELED)

RunControl = Pause | Resume | Cancel | Retry | Relink | Sync
"""Commands with which a user says whether a task should run."""

_LOCAL = (
    RunControl | Edit | SetQueuePosition | Remove | Dismiss | RecordSeeding | StopSeeding | SetCheckpoint | RecordDocument
    | Assign | SetFileInfo | HandoffDone | Start | Complete | CompleteEarlier | Fail | Withdraw | UseOrigin | ReportCopy
)  # fmt: skip
"""Commands about a node's own tasks that need no other node."""

_REQUEST = frozenset({"urls", "document", "headers", "options"})
"""The fields of a spec that say what is sent where."""


class LocalChange(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A task as this node has left it; None if it was removed, and then `with_data` says whether its files are deleted.

    `base`: the task before the first change, or as it was submitted. `has_run_control`: there was a `RunControl` since.
    `login_digest`: that of this node's lock at the first change; empty if it had none.
    `dismissed`: the manifest of its result, if an aria2 client has only cleared it from its list.
    """

    task: Task | None
    base: Task
    with_data: bool = False
    has_run_control: bool = False
    login_digest: bytes = b""
    dismissed: str = ""
    is_foreign: bool = False
    """Another node is to run the task. This one has only edited it, or reported its own copy."""


class Review(NamedTuple):
    """The work that a node has to do alone, found by `LocalTable.review`."""

    queue: PendingQueue
    abandoned: list[str]
    """The ids of the tasks that it takes over from lost nodes."""
    delivered: list[str]
    """The ids of its groups that wait only for lost keepers."""


class LocalTable:
    """The copy of the state that the node `me` works on, and its `changes` by task id. Takes over both arguments.

    Building it takes time in proportion to the pending tasks.
    """

    def __init__(self, state: ClusterState, me: Member, changes: dict[str, LocalChange]) -> None:
        self.state = state
        self.changes = changes
        self.reach: Reach | None = None
        """None while the node starts no task of the cluster: until it has looked at the others, and once it has a leader."""
        self._me = state.record_of(me)
        self._folders = folders_of(state.members)
        self._started = {task_id for task_id, change in changes.items() if not change.is_foreign}
        """Unlike `changes`, this keeps the tasks that are handed over: the leader may be lost before the others follow."""
        for task_id, change in changes.items():
            _overlay(state, task_id, change)
        for task_ids in state.torrents.values():  # the tasks of other nodes are no duplicates now, see `_adapted`
            task_ids.intersection_update([task_id for task_id in task_ids if self.runs(state.tasks[task_id])])
        self.queue = self.review().queue
        """The pending tasks that this node runs."""

    def runs(self, task: Task) -> bool:
        """Return whether this node runs the task whenever it is pending."""
        if ownership.is_kept_elsewhere(task, self._me, self._folders) and task.spec.node not in self._me.references:
            return False
        if task.id in self._started or ownership.belongs_to(task, self._me):
            return True
        if self.reach is None or task.state is not TaskState.PENDING:
            return False
        if ownership.must_take_over(task, self._me, self._folders, self.reach):
            return True
        servers = ownership.working_servers(self.state.members, self._me, self.reach)
        return bool(servers) and ownership.is_share_of(task, self._me, servers, self._folders)

    def is_own(self, task: Task) -> bool:
        """Return whether this node may change the task without a leader."""
        return task.id in self.changes or ownership.concerns(task, self._me, self._folders) or self.runs(task)

    def follow(self, committed: ClusterState, me: Member) -> None:
        """Take everything but the tasks from the replicated state, and mark the members that `reach` has as lost.

        `me`: this node, which may not have registered yet.
        """
        state, known = self.state, committed.members.get(me.id)
        self._me = replace(me.registered(known), lost_since=0) if known else me
        if known:  # otherwise this node is still joining, and keeps the members and settings that it has brought
            state.members, state.settings, state.usage = committed.members, committed.settings, committed.usage
        members = state.members | committed.members | {me.id: self._me}
        lost_since = self.reach.lost_since if self.reach else {}
        for node in lost_since.keys() & members.keys():
            members[node] = replace(members[node], lost_since=lost_since[node])
        state.members, self._folders = members, folders_of(members)
        state.history, state.successor, state.term = committed.history, committed.successor, committed.term

    def review(self) -> Review:
        """Find the work that follows from `reach`. Changes nothing, and takes time in proportion to the unfinished tasks."""
        state, found = self.state, Review(PendingQueue(), [], [])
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
            if ownership.must_take_over(task, self._me, self._folders, self.reach):
                found.abandoned.append(task_id)
            elif self._is_delivered_here(task):
                found.delivered.append(task_id)
        return found

    def _is_delivered_here(self, task: Task) -> bool:
        copy = task.copy_in(self._me.folder)
        if not (task.listing and task.state is TaskState.DELIVERING and copy and copy.state is CopyState.STORED):
            return False
        return not copy.surplus and is_delivered(task, self._folders)

    def carry_out(self, review: Review, proposal: Proposal) -> ApplyResult:
        """Do the work of a review. `proposal` has no commands, and gives the id and the time."""
        self.queue = review.queue
        taken = [self._take_over(self.state.tasks[task_id], proposal.at) for task_id in review.abandoned]
        applied = self._apply(replace(proposal, commands=tuple(map(FinishDelivery, review.delivered))))
        return applied._replace(changes=(*taken, *applied.changes))

    def apply(self, proposal: Proposal, refusal: Refusal) -> ApplyResult:
        """Apply the commands that need no leader. The others get `refusal`."""
        if (committed := self.state.recent_proposals.get(proposal.id)) is not None:  # just before the leader was lost
            return ApplyResult(committed)
        outcomes: list[Outcome] = []
        commands: dict[int, Command] = {}
        taken: list[Change] = []
        for position, command in enumerate(proposal.commands):
            outcomes.append(None if self._allows(command) else refusal)
            if outcomes[position]:
                continue
            if task := self._claimed_by(command):
                taken.append(self._take_over(task, proposal.at))
                if isinstance(command, Resume | Retry):
                    self._note_run_control(task.id)
                    continue  # The task is pending now, which is all that these commands ask for.
            commands[position] = self._adapted(command)
        applied = self._apply(replace(proposal, commands=tuple(commands.values())))
        for position, outcome in zip(commands, applied.outcomes, strict=True):
            outcomes[position] = outcome
        self.state.recent_proposals[proposal.id] = tuple(outcomes)
        return applied._replace(outcomes=tuple(outcomes), changes=(*taken, *applied.changes))

    def _apply(self, proposal: Proposal) -> ApplyResult:
        state = self.state
        history, state.history = state.history, History()
        # This node has checked the credential, and its lock may be newer than that of the state.
        applied = apply(state, replace(proposal, credential=None))
        state.history = history
        pairs = zip(proposal.commands, applied.outcomes, strict=True)
        accepted = [command for command, outcome in pairs if outcome is None]
        self._started.update(command.task for command in accepted if isinstance(command, Submit | Assign | RunControl))
        dismissed = {command.task for command in accepted if isinstance(command, Dismiss)}
        for change in applied.changes:
            self._record(change, dismissed)
        for command in accepted:
            if isinstance(command, RunControl):
                self._note_run_control(command.task)
        return applied._replace(events=())

    def _allows(self, command: Command) -> bool:
        # A user may add the link of any group again, for its keepers.
        if isinstance(command, Submit | Sync):
            return True
        if not isinstance(command, _LOCAL):
            return False
        if (task := self.state.tasks.get(command.task)) is None:
            return command.task in self.state.removed_ids
        if isinstance(command, Assign):  # This node may have decided that while it was the leader.
            return command.node == self._me.id and self.runs(task)
        if isinstance(command, Remove) and command.data and task.copy_in(self._me.folder) is None:
            # This node has nothing to delete, and must not delete the files of others.
            has_files_elsewhere = any(copy.arrived_at for copy in task.copies) or bool(_holders(task))
            return self.is_own(task) and not has_files_elsewhere
        return self.is_own(task)

    def _claimed_by(self, command: Command) -> Task | None:
        """Return the task if this folder waits for it, another node has it, and a user now says whether it should run."""
        if not isinstance(command, Pause | Resume | Retry | Cancel):
            return None
        task = self.state.tasks.get(command.task)
        if task is None or task.state in STOPPED or not is_wanted_in(task, self._me.folder, self._folders):
            return None
        if task.result is None:
            is_here = self.runs(task) if task.state is TaskState.PENDING else task.assigned_to == self._me.id
            return None if is_here else task
        return None if isinstance(command, Cancel) else task  # Canceling ends only the delivery then.

    def _take_over(self, task: Task, at: int) -> Change:
        """Make the task pending for this node, and keep what the folder has of it."""
        reopened = without_files(self.state, task, at) if task.result else task
        pending = replace(reopened, state=TaskState.PENDING, reason="standalone.taken_over", updated_at=at)
        self.state.put(pending)
        self._started.add(task.id)
        self._record(change := Change(task, pending))
        return change

    def _adapted(self, command: Command) -> Command:
        """Accept a link that only other nodes have or download: their files are out of reach now."""
        if not (isinstance(command, Submit) and command.reject_duplicate):
            return command
        others = list(islice(self.state.duplicates_of(command.spec, newest_first=True), MAX_SOURCES))
        if not others or any(map(self._has, others)):
            return command
        spec = command.spec
        if command.resolve_delivery and spec.deliver_to is None and self.state.settings.deliver_to:
            spec = replace(spec, deliver_to=self._me.id)  # The usual target would get the file a second time.
        return replace(command, spec=spec, reject_duplicate=False)

    def _has(self, task: Task) -> bool:
        """Return whether this node has the files of a single download, or is going to download them."""
        if self._me.folder in _holders(task) or self.runs(task):
            return True
        return ownership.is_only_target(task, self._me.folder, self._folders) and task.state not in STOPPED

    def _note_run_control(self, task_id: str) -> None:
        if task_id in self.changes:
            self.changes[task_id] = replace(self.changes[task_id], has_run_control=True, is_foreign=False)

    def _record(self, change: Change, dismissed: Collection[str] = ()) -> None:
        before, after = change
        task = after or before
        assert task is not None
        known = self.changes.get(task.id) or LocalChange(
            task=None, base=before or task, login_digest=_login_digest(self.state)
        )
        if after is None and task.result and task.id in dismissed:
            known = replace(known, dismissed=task.result.manifest)
        if ownership.belongs_to(before or task, self._me):
            self._started.add(task.id)
        with_data = self.state.removed_ids.get(task.id, False)
        self.changes[task.id] = replace(known, task=after, with_data=with_data, is_foreign=task.id not in self._started)
        if before is not None and before.state is TaskState.PENDING:
            self.queue.discard(before)
        if after is not None and after.state is TaskState.PENDING and self.runs(after):
            self.queue.add(after)


def _login_digest(state: ClusterState) -> bytes:
    return state.lock.login_digest if state.lock else b""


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


def diverged_groups(change: LocalChange, cluster: ClusterState) -> tuple[GroupSpec, GroupSpec, GroupSpec] | None:
    """Return the common, the cluster's and the local version of a group that both sides have synced, until it is merged."""
    own, known = change.task, cluster.tasks.get(change.base.id)
    if own is None or known is None or known.handed_over == task_hash(own):
        return None
    common = change.base.spec.group
    if common and own.spec.group and known.spec.group and common not in (own.spec.group, known.spec.group):
        return common, known.spec.group, own.spec.group
    return None


def hand_over_commands(
    changes: Iterable[LocalChange], cluster: ClusterState, me: str, merged: Mapping[str, GroupSpec] = {}
) -> Iterator[Command]:
    """Yield the commands for each change of the node `me` that the cluster lacks. If an `ImportTask` is refused as a
    conflict, the task has changed once more: ask again. `merged`: by task id, the merge of its `diverged_groups`."""
    for change in changes:
        base, own, known = change.base, change.task, cluster.tasks.get(change.base.id)
        had_other_lock = cluster.lock and change.login_digest != _login_digest(cluster)
        if had_other_lock and known is not None and known.created_at != base.created_at:
            continue  # a stranger may have chosen the id, to replace or delete a task that this node has never seen
        if change.dismissed and known and known.result and known.result.manifest == change.dismissed:
            yield from (StopSeeding(base.id), Dismiss(base.id))  # it may have got copies or share links meanwhile
        elif own is None and known is not None and change.with_data and _is_shared(base, known, cluster, me):
            if known.handed_over != (deletion := short_hash((task_hash(base), me))):
                left = replace(_without_copy(known, cluster, me), handed_over=deletion)
                yield ImportTask(left, replaces=task_hash(known))
        elif own is None and known is not None and not change.with_data and _is_needed(base, known, cluster, me):
            continue  # Tidying the list here must not leave another folder with half of an update.
        elif own is None and known is not None:
            yield Remove(base.id, change.with_data)
        elif own is None:
            # The cluster must know the id anyway: a submit that had timed out may still arrive, and files may be left.
            yield ImportRemovals((base.id,), (base.id,) if change.with_data else ())
        elif known is None or known.handed_over != task_hash(own):
            task = _with_listing(own, merged[own.id]) if own.id in merged else own
            if known is not None and not _replaces(change, own, known, cluster, me):
                task = _merged(replace(change, task=task), task, cluster, me)
            yield ImportTask(replace(task, handed_over=task_hash(own)), replaces=task_hash(known))


def _with_listing(own: Task, group: GroupSpec) -> Task:
    """Return the local version of a group with a merged listing, which none of its attempts has downloaded."""
    return replace(own, spec=replace(own.spec, group=group), outdated_attempt=own.attempt)


def _is_shared(base: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether `me` had a copy of the task, and other folders keep it, too."""
    folder = _folder_of(cluster, me)
    return bool(base.copy_in(folder) and other_keepers(known, folder, folders_of(cluster.members)))


def _is_needed(base: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether the cluster works on a group for other keepers, or for a request that `me` has not seen."""
    if known.listing is None or known.state in FINAL:
        return False
    return base.state in FINAL or _is_shared(base, known, cluster, me)


def _stops_only_here(own: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether a group has stopped on `me` but has other keepers, for which it must go on."""
    return own.listing is not None and own.state in STOPPED and _is_shared(own, known, cluster, me)


def _folder_of(cluster: ClusterState, node: str) -> str:
    return cluster.members[node].folder if node in cluster.members else node


def _without_copy(task: Task, cluster: ClusterState, me: str) -> Task:
    """Return the task after a user has deleted its files on `me`, which then no longer keeps them."""
    folder, folders = _folder_of(cluster, me), folders_of(cluster.members)
    if (copy := task.copy_in(folder)) is None:
        return task
    # The copy stays in the table until its node has found it empty, because a restart may have interrupted the deletion.
    state = CopyState.PARTIAL if task.listing else CopyState.DAMAGED
    left = replace(keepers.dismissed(copy), state=state, left_out=bool(task.spec.copies))
    task = replace(task, copies=(*(other for other in task.copies if other is not copy), left))
    has_lost_files = task.result is not None and task.state is not CANCELED and not copies_with_files(task, folders)
    if has_lost_files or task.assigned_to == me:
        return replace(without_files(cluster, task, task.updated_at), state=TaskState.PENDING, **NO_DATA)
    return task


def _replaces(change: LocalChange, own: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether the local version of a task can take the place of the cluster's as a whole."""
    if task_hash(known) != task_hash(change.base) or _stops_only_here(own, known, cluster, me):
        return False
    # A node that has taken a delivery over has given up the result, which the cluster can still deliver.
    return own.result == change.base.result or not _is_delivery(change.base, cluster, me)


def _is_delivery(task: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether another folder has the files of the task, and that of `me` waits for them."""
    folder = _folder_of(cluster, me)
    return bool(_holders(task) - {folder}) and is_wanted_in(task, folder, folders_of(cluster.members))


def _merged(change: LocalChange, own: Task, cluster: ClusterState, me: str) -> Task:
    """Return the cluster's version of a task with the local changes, as far as the state machine accepts them."""
    task = cluster.tasks[own.id]
    if task.state is not CANCELED or change.base.state is CANCELED:
        state = ClusterState()
        state.members, state.settings = cluster.members, cluster.settings
        state.put(task := _with_torrent(_with_progress(change, own, cluster, me), own))
        if _stops_only_here(own, task, cluster, me):
            change = replace(change, has_run_control=False)
        commands = tuple(_local_commands(change, own, task, me))
        apply(state, Proposal(id="merge", at=max(own.updated_at, task.updated_at), node=me, commands=commands))
        task = _with_torrent(state.tasks[own.id], own)  # again, because it may have this link only now
    if own.result and own.result == task.result:
        task = _with_seeding(change, own, task)
        if own.hidden and task.state is own.state and not task.seeding:
            task = replace(task, hidden=True)
    if (result := _new_result(change)) is None or task.listing:  # All attempts of a group share its manifest.
        return task
    if result == task.result:
        return replace(task, copies=tuple(_as_last_checked(copy, own) for copy in task.copies))
    return task if _is_leaving(own, cluster) else replace(task, kept_manifests=(*task.kept_manifests, result.manifest))


def _with_sync(base: Task, own: Task, known: Task, cluster: ClusterState, *, is_retried: bool) -> Task:
    """Return the cluster's version of a group with the keepers of both sides and the newer listing.

    It runs again if a user has synced or retried it here, or if it is to get a keeper.
    """
    assert own.listing is not None
    unknown = [copy for copy in own.copies if not (known.copy_in(copy.folder) or base.copy_in(copy.folder))]
    # The cluster may know a new keeper already, as a folder that the files only pass through.
    added = _keepers(own) - _keepers(base)
    if not is_retried and own.spec.group == base.spec.group and not (unknown or added):
        return known
    if known.listing is None or known.spec.group == base.spec.group or recency(own.listing) > recency(known.listing):
        known = replace(known, spec=replace(known.spec, group=own.spec.group))
    known = replace(known, copies=(*known.copies, *unknown))
    known = without_files(cluster, keepers.with_keepers(known, sorted(added - _keepers(known))), own.updated_at)
    state = known.state if known.state in (PAUSED, CANCELED) else TaskState.PENDING
    return replace(known, state=state, outdated_attempt=max(known.attempt, own.outdated_attempt))


def _with_seeding(change: LocalChange, own: Task, known: Task) -> Task:
    """Return the cluster's version of a task with what this node has seeded. Seeding that either side has ended stays so."""
    is_changed = own.seeding is not change.base.seeding or own.result != change.base.result
    return replace(
        known,
        seeding=own.seeding if known.seeding and is_changed else known.seeding,
        uploaded=max(own.uploaded, known.uploaded),
        seeded_s=max(own.seeded_s, known.seeded_s),
    )


def _with_torrent(task: Task, own: Task) -> Task:
    """Return the task with the torrent that this node has found behind its link."""
    task = replace(task, metadata=task.metadata or own.metadata)
    if task.torrent or not own.torrent or task.spec.urls != own.spec.urls or not has_same_route(own.spec, task.spec):
        return task
    size = own.size if same_selection(task.spec.options, own.spec.options) else 0
    return replace(task, linked_document=own.linked_document, size=size)


def _as_last_checked(copy: Copy, own: Task) -> Copy:
    """Return the copy with the damage that this node has found, because a user may have taken its files away."""
    found = own.copy_in(copy.folder)
    return replace(copy, state=found.state, damage=found.damage) if found and found.original else copy


def _local_commands(change: LocalChange, own: Task, known: Task, me: str) -> Iterator[Command]:
    """Yield the commands that repeat on `known` what has happened here. The user's last word here decides whether the task
    runs, and otherwise the cluster's."""
    result, wanted = _new_result(change), own.state if change.has_run_control else known.state
    if known.state in STOPPED and (result or wanted not in STOPPED):
        yield Resume(own.id) if known.state is PAUSED else Retry(own.id)  # a task that has ended takes no edits
    yield from _edits(change.base, own, known)
    if result:
        original = next((copy for copy in own.copies if copy.original), None)
        yield CompleteEarlier(own.id, own.attempt, me, result, original, files_hash(own.spec))
    if own.checkpoint and own.checkpoint != change.base.checkpoint:
        yield SetCheckpoint(own.id, me, own.checkpoint, own.size)
    if wanted is PAUSED:
        yield Pause(own.id)
    elif wanted is CANCELED:
        yield Cancel(own.id)
    elif change.has_run_control:  # canceling a completed task only ends its moves and copies
        yield from (CancelCopy(own.id, folder, CopyJob.USER) for folder in _user_jobs(change.base) - _user_jobs(own))


def _is_leaving(task: Task, cluster: ClusterState) -> bool:
    """Return whether the files only wait where they were downloaded until they are delivered to other nodes."""
    targets = target_folders(task, folders_of(cluster.members))
    is_at_target = any(copy.original and copy.folder in targets for copy in task.copies)
    return task.state is TaskState.DELIVERING and not (is_at_target or task.spec.copies)


def _user_jobs(task: Task) -> set[str]:
    return {copy.folder for copy in task.copies if copy.job is CopyJob.USER}


def _keepers(group: Task) -> set[str]:
    return {copy.folder for copy in group.copies if not copy.surplus}


def _holders(task: Task) -> set[str]:
    return {copy.folder for copy in task.copies if copy.state in HAS_FILES}


def _new_result(change: LocalChange) -> Result | None:
    """Return what the node has downloaded alone, unless it has lost the files before the task was completed."""
    own = change.task
    if own is None or own.result == change.base.result:
        return None
    return own.result if own.state is TaskState.COMPLETED or _holders(own) else None


def _with_progress(change: LocalChange, own: Task, cluster: ClusterState, me: str) -> Task:
    """Return the cluster's version of a task with what `me` has downloaded alone."""
    base, known = change.base, cluster.tasks[own.id]
    is_new_run = not _is_delivery(change.base, cluster, me)
    if own.listing:
        known = _with_sync(
            base, own, known, cluster, is_retried=is_new_run and own.outdated_attempt != base.outdated_attempt
        )
    has_old_result = known.result is not None and known.result == base.result != own.result
    if has_old_result and (is_new_run or own.result) and _holders(known) <= _holders(base):
        # Its files were lost or out of reach, and this node has started it again.
        known = replace(without_files(cluster, known, own.updated_at), state=TaskState.PENDING)
    if known.result is not None:
        return known
    runs_elsewhere = known.assigned_to not in (None, me)
    if own.attempt > known.attempt and (own.result is not None or not runs_elsewhere):
        # The cluster accepts files only of attempts that it knows, and must not use their numbers again.
        known = replace(known, attempt=own.attempt, node=known.assigned_to or me)
    if own.data_node != me or me in (known.data_node, *known.spare_nodes) or known.state is CANCELED:
        return known
    if known.data_node is None and not runs_elsewhere:
        return replace(known, data_node=me)
    return known if known.assigned_to == me else replace(known, spare_nodes=(*known.spare_nodes, me))


def _edited_fields(base: Task, own: Task, known: Task) -> set[str]:
    """Return the fields of the spec that the cluster's task takes from this node's."""
    names = {name for name in own.spec.__struct_fields__ if getattr(own.spec, name) != getattr(base.spec, name)}
    names -= {"group"}  # see `_with_sync`
    if known.result is not None and not known.listing:
        # An edit of any other field would be refused as a whole.
        names &= (
            {"deliver_to", "copies", "options"}
            if known.seeding and own.result == known.result
            else {"deliver_to", "copies"}
        )
    if names & _REQUEST:
        # A mix could send the secrets of one side to the server or proxy of the other. No command brings an upload back.
        is_possible = own.spec.document in (None, known.spec.document)
        names = names | _REQUEST if is_possible else names - _REQUEST
    return names


def _edits(base: Task, own: Task, known: Task) -> Iterator[Command]:
    """Yield the commands that give the cluster's task the fields that the user has changed here."""
    names = _edited_fields(base, own, known)
    current, edited = known.spec, replace(known.spec, **{name: getattr(own.spec, name) for name in names})
    if edited.urls != current.urls and not known.listing:
        yield Relink(base.id, edited.urls, edited.headers)
        current = replace(with_links(current, edited.urls), headers=edited.headers, document=None)
    if edited != current and spec_size(edited) <= MAX_SPEC_BYTES:
        yield Edit(base.id, edited, spec_hash(current))
    if own.queue_position != base.queue_position:
        yield SetQueuePosition(base.id, own.queue_position)
