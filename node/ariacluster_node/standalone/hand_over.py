"""Turn the changes that a node has made without a leader into commands for the cluster.

The node hands over whole tasks, as in a merge (`state/merge_rules.py`). If the cluster has changed a task meanwhile, its
version stays, and gets what the user and the download have changed here: a three-way merge. Its three versions are called
`base` (before the first local change), `own` (this node's) and `known` (the cluster's).
"""

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from ariacluster.credential_detection import has_same_route, public_options, with_links
from ariacluster.domain.file_selection import same_selection
from ariacluster.domain.task import FINAL, NO_DATA, Copy, CopyJob, CopyState, Result, Task, TaskState
from ariacluster.domain.task_spec import GroupSpec, spec_hash, spec_size
from ariacluster.domain.task_validation import MAX_SPEC_BYTES
from ariacluster_node.peers.access import accepts
from ariacluster_node.standalone.local_changes import STOPPED, LocalChange, login_digest_of
from ariacluster_node.state import keepers
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Cancel,
    CancelCopy,
    Command,
    CompleteEarlier,
    Dismiss,
    Edit,
    ImportRemovals,
    ImportTask,
    Pause,
    Proposal,
    Relink,
    Remove,
    Resume,
    Retry,
    SetCheckpoint,
    SetQueuePosition,
    StopSeeding,
)
from ariacluster_node.state.file_locations import (
    copies_with_files,
    folders_of,
    folders_with_files,
    is_wanted_in,
    other_keepers,
    short_hash,
    target_folders,
)
from ariacluster_node.state.handlers.file_handlers import files_hash
from ariacluster_node.state.merge_rules import from_stranger, paused_for_review, recency, task_hash
from ariacluster_node.state.redownload import without_files
from ariacluster_node.state.state_machine import apply

PAUSED, CANCELED = TaskState.PAUSED, TaskState.CANCELED

_REQUEST = frozenset({"urls", "document", "headers", "options"})
"""The fields of a spec that say what is sent where."""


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
        had_other_lock = cluster.lock and change.login_digest != login_digest_of(cluster)
        if had_other_lock and known is not None and known.created_at != base.created_at:
            continue  # a stranger may have chosen the id, to replace or delete a task that this node has never seen
        if not all(accepts(cluster.lock, credential) for credential in change.credentials):
            yield from _unauthorized_commands(change, cluster, me, merged.get(base.id))
        elif change.dismissed and known and known.result and known.result.manifest == change.dismissed:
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


def _unauthorized_commands(
    change: LocalChange, cluster: ClusterState, me: str, group: GroupSpec | None
) -> Iterator[Command]:
    """Yield the commands for a change that this node has accepted only because it had missed the lock, a new password or the
    end of a token. It must not make another node download, replace or delete anything. `group`: the merged listing."""
    base, own, known = change.base, change.task, cluster.tasks.get(change.base.id)
    version = task_hash(own) or short_hash((task_hash(base), me))
    if known is None:
        yield (
            ImportTask(replace(from_stranger(cluster, own), handed_over=version), 0)
            if own
            else ImportRemovals((base.id,))
        )
    elif known.handed_over != version:
        task = _with_unauthorized_edits(change, own, cluster, me, group) if own else _kept(change, known, cluster, me)
        if task != known:
            yield ImportTask(replace(task, handed_over=version), replaces=task_hash(known))


def _kept(change: LocalChange, known: Task, cluster: ClusterState, me: str) -> Task:
    """Return the cluster's version of a task that a stranger has removed here. It loses at most the files of this node."""
    left = _without_copy(known, cluster, me) if change.with_data else known
    must_run_again = left.state is TaskState.PENDING and known.state is not TaskState.PENDING
    return paused_for_review(cluster, left, left.updated_at) if must_run_again else left


def _with_unauthorized_edits(
    change: LocalChange, own: Task, cluster: ClusterState, me: str, group: GroupSpec | None
) -> Task:
    """Return the cluster's version of a task with a stranger's changes, paused. A finished single download ignores them."""
    known = cluster.tasks[own.id]
    if known.result and not known.listing:
        result = _new_result(change)
        return replace(known, kept_manifests=(*known.kept_manifests, result.manifest)) if result else known
    own = _with_listing(own, group) if group else own
    # Canceling would delete the partial files of other nodes, so the task is only paused.
    task = _merged(replace(change, task=own, has_run_control=False), own, cluster, me)
    has_run_here = own.attempt != change.base.attempt
    if known.state in FINAL and not has_run_here and (task.spec, task.state) == (known.spec, known.state):
        return known
    task = replace(task, is_anonymous=known.is_anonymous or task.spec != known.spec)
    return paused_for_review(cluster, task, max(own.updated_at, known.updated_at))


def _with_listing(own: Task, group: GroupSpec) -> Task:
    """Return the local version of a group with a merged listing, which none of its attempts has downloaded."""
    return replace(own, spec=replace(own.spec, group=group), outdated_attempt=own.attempt)


def _is_shared(base: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether `me` had a copy of the task, and other folders keep it, too."""
    folder = _folder_of(cluster, me)
    return bool(base.copy_in(folder) and other_keepers(known, folder, folders_of(cluster.members)))


def _is_needed(base: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether the cluster has work left on a group for other keepers, or for a request that `me` has not seen."""
    if known.listing is None:
        return False
    has_failed_since = known.state is TaskState.FAILED and base.state is not TaskState.FAILED
    newly_waiting = _waiting_folders(known) - _waiting_folders(base) - {_folder_of(cluster, me)}
    has_late_keepers = known.state is TaskState.COMPLETED and bool(newly_waiting)
    has_work_left = known.state not in FINAL or has_failed_since or has_late_keepers
    return has_work_left and (base.state in FINAL or _is_shared(base, known, cluster, me))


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
    return bool(folders_with_files(task) - {folder}) and is_wanted_in(task, folder, folders_of(cluster.members))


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
        if task.spec != cluster.tasks[own.id].spec:
            task = _with_senders(task, own)
    if own.result and own.result == task.result:
        task = _with_seeding(change, own, task)
        if own.hidden and task.state is own.state and not task.seeding:
            task = replace(task, hidden=True)
    if (result := _new_result(change)) is None or task.listing:  # All attempts of a group share its manifest.
        return task
    if result == task.result:
        return replace(task, copies=tuple(_as_last_checked(copy, own) for copy in task.copies))
    return task if _is_leaving(own, cluster) else replace(task, kept_manifests=(*task.kept_manifests, result.manifest))


def _with_senders(task: Task, own: Task) -> Task:
    """Return the task with the record of who has changed it here, which a later lock needs."""
    return replace(
        task,
        is_anonymous=task.is_anonymous or own.is_anonymous,
        vouched_by=tuple(sorted({*task.vouched_by, *own.vouched_by})),
        is_relinked=task.is_relinked or own.is_relinked,
        is_rerouted=task.is_rerouted or own.is_rerouted,
        is_reviewed=task.is_reviewed and own.is_reviewed,
    )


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


def _waiting_folders(task: Task) -> set[str]:
    return {copy.folder for copy in task.copies if copy.job}


def _keepers(group: Task) -> set[str]:
    return {copy.folder for copy in group.copies if not copy.surplus}


def _new_result(change: LocalChange) -> Result | None:
    """Return what the node has downloaded alone, unless it has lost the files before the task was completed."""
    own = change.task
    if own is None or own.result == change.base.result:
        return None
    return own.result if own.state is TaskState.COMPLETED or folders_with_files(own) else None


def _with_progress(change: LocalChange, own: Task, cluster: ClusterState, me: str) -> Task:
    """Return the cluster's version of a task with what `me` has downloaded alone."""
    base, known = change.base, cluster.tasks[own.id]
    is_new_run = not _is_delivery(change.base, cluster, me)
    if own.listing:
        known = _with_sync(
            base, own, known, cluster, is_retried=is_new_run and own.outdated_attempt != base.outdated_attempt
        )
    has_old_result = known.result is not None and known.result == base.result != own.result
    if has_old_result and (is_new_run or own.result) and folders_with_files(known) <= folders_with_files(base):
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
        # If the new link didn't get the login here, it must not get it in the cluster before the edit arrives.
        drops_secrets = public_options(edited.options) == edited.options
        yield Relink(base.id, edited.urls, edited.headers, drops_secrets=drops_secrets)
        current = with_links(current, edited.urls, drops_secrets=drops_secrets)
        current = replace(current, headers=edited.headers, document=None)
    if edited != current and spec_size(edited) <= MAX_SPEC_BYTES:
        yield Edit(base.id, edited, spec_hash(current))
    if own.queue_position != base.queue_position:
        yield SetQueuePosition(base.id, own.queue_position)
