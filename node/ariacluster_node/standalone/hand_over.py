"""Turn the changes that a node has made without a leader into commands for the cluster.

The node hands over whole tasks, as in a merge (`state/merge_rules.py`). If the cluster has changed a task meanwhile, the
cluster's version stays, and gets what the user and the download have changed here: a three-way merge. Its three versions are
called `base` (before the first local change), `own` (this node's) and `known` (the cluster's). `me` is this node's id.
"""

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from ariacluster.credential_detection import has_same_route, public_options, with_links
from ariacluster.domain.documents.file_selection import same_selection
from ariacluster.domain.seeding import can_seed
from ariacluster.domain.task import FINAL, NO_DATA, Copy, CopyJob, CopyState, Result, Task, TaskState, after_transition
from ariacluster.domain.task_spec import GroupSpec, spec_hash, spec_size
from ariacluster.domain.task_validation import MAX_SPEC_BYTES
from ariacluster_node.peers.access import accepts
from ariacluster_node.standalone.local_changes import STOPPED, LocalChange, login_digest_of
from ariacluster_node.state import keepers, trust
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
    is_awaited,
    is_wanted_in,
    short_hash,
    surviving_keepers,
)
from ariacluster_node.state.merge_rules import as_unauthorized, paused_for_review, recency, task_hash
from ariacluster_node.state.queries.same_files import files_hash
from ariacluster_node.state.redownload import without_files
from ariacluster_node.state.state_machine import apply

PAUSED, CANCELED = TaskState.PAUSED, TaskState.CANCELED

_REQUEST = frozenset({"urls", "document", "headers", "options"})
"""The fields of a spec that determine which server gets the request, and with which secrets."""


def diverged_groups(change: LocalChange, cluster: ClusterState) -> tuple[GroupSpec, GroupSpec, GroupSpec] | None:
    """Return the common, the cluster's and the local listing of a group that both sides have synced since they were split.

    Returns None for any other task, and once the local version has been handed over.
    """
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
    """Yield the commands that give the cluster the local changes of the node `me`, except those that it already has.

    If an `ImportTask` is refused as a conflict, the cluster has changed that task again; call this function once more. `merged`
    has the merged listing of each of the `diverged_groups`, by task id.
    """
    for change in changes:
        base, own, known = change.base, change.task, cluster.tasks.get(change.base.id)
        had_other_lock = cluster.lock and change.login_digest != login_digest_of(cluster)
        if had_other_lock and known is not None and known.created_at != base.created_at:
            continue  # A stranger may have chosen the id, to replace or delete a task that this node has never seen.
        is_dismissed = change.dismissed and known and known.result and known.result.manifest == change.dismissed
        if not all(accepts(cluster.lock, credential) for credential in change.credentials):
            yield from _unauthorized_commands(change, cluster, me, merged.get(base.id))
        elif is_dismissed:
            # The task is not simply removed, because it may have got copies or share links meanwhile.
            yield from (StopSeeding(base.id), Dismiss(base.id))
        elif own is None:
            yield from _removal_commands(change, cluster, me)
        else:
            yield from _update_commands(change, own, cluster, me, merged.get(own.id))


def _removal_commands(change: LocalChange, cluster: ClusterState, me: str) -> Iterator[Command]:
    """Yield the commands for a task that a user has removed on the node `me`. Other folders that keep it lose nothing."""
    base, known = change.base, cluster.tasks.get(change.base.id)
    if known is None:
        # The cluster must know the id anyway: a submit that had timed out may still arrive, and files may be left.
        yield ImportRemovals((base.id,), (base.id,) if change.with_data else ())
    elif change.with_data and _is_shared(base, known, cluster, me):
        # The task stays for the other folders, and loses only this node's copy.
        deletion = short_hash((task_hash(base), me))
        if known.handed_over != deletion:
            remaining = replace(_without_copy(known, cluster, me), handed_over=deletion)
            yield ImportTask(remaining, replaces=task_hash(known))
    elif not change.with_data and _is_needed(base, known, cluster, me):
        return  # Tidying the list on this node must not leave another folder with half of an update.
    else:
        yield Remove(base.id, change.with_data)


def _update_commands(
    change: LocalChange, own: Task, cluster: ClusterState, me: str, group: GroupSpec | None
) -> Iterator[Command]:
    """Yield the import of a task that the node `me` has added or changed, unless the cluster already has that version.

    `group` is the merged listing if both sides have synced the task.
    """
    known = cluster.tasks.get(change.base.id)
    if known is not None and known.handed_over == task_hash(own):
        return
    task = _with_listing(own, group) if group else own
    if known is not None and not _replaces(change, own, known, cluster, me):
        task = _merged(replace(change, task=task), task, cluster, me)
    yield ImportTask(replace(task, handed_over=task_hash(own)), replaces=task_hash(known))


def _unauthorized_commands(
    change: LocalChange, cluster: ClusterState, me: str, group: GroupSpec | None
) -> Iterator[Command]:
    """Yield the commands for a change by a client whose credential the cluster doesn't accept.

    This node has allowed the change only because it had missed the lock, a new password or the revocation of a token. The
    change must not make another node download, replace or delete anything. `group` is the merged listing, if any.
    """
    base, own, known = change.base, change.task, cluster.tasks.get(change.base.id)
    version = task_hash(own) or short_hash((task_hash(base), me))
    if known is None:
        if own:
            yield ImportTask(replace(as_unauthorized(cluster, own), handed_over=version), replaces=0)
        else:
            yield ImportRemovals((base.id,))
    elif known.handed_over != version:
        task = (
            _with_unauthorized_edits(change, own, cluster, me, group)
            if own
            else _after_unauthorized_removal(change, known, cluster, me)
        )
        if task != known:
            yield ImportTask(replace(task, handed_over=version), replaces=task_hash(known))


def _after_unauthorized_removal(change: LocalChange, known: Task, cluster: ClusterState, me: str) -> Task:
    """Return the cluster's version of a task that a stranger has removed on this node. It loses at most this node's copy."""
    left = _without_copy(known, cluster, me) if change.with_data else known
    must_run_again = left.state is TaskState.PENDING and known.state is not TaskState.PENDING
    return paused_for_review(cluster, left, left.updated_at) if must_run_again else left


def _with_unauthorized_edits(
    change: LocalChange, own: Task, cluster: ClusterState, me: str, group: GroupSpec | None
) -> Task:
    """Return the cluster's version of a task with a stranger's changes, paused. A finished single download ignores them."""
    known = cluster.tasks[own.id]
    if known.result and not known.is_group:
        result = _new_result(change)
        return replace(known, kept_manifests=(*known.kept_manifests, result.manifest)) if result else known
    own = _with_listing(own, group) if group else own
    # Canceling would delete the partial files of other nodes, so the task is only paused.
    task = _merged(replace(change, task=own, has_run_control=False), own, cluster, me)
    has_run_here = own.attempt != change.base.attempt
    if known.state in FINAL and not has_run_here and (task.spec, task.state) == (known.spec, known.state):
        return known
    if task.spec != known.spec:
        task = trust.as_anonymous(task)
    return paused_for_review(cluster, task, max(own.updated_at, known.updated_at))


def _with_listing(own: Task, group: GroupSpec) -> Task:
    """Return the local version of a group with a merged listing. Its earlier attempts can no longer complete it."""
    return replace(own, spec=replace(own.spec, group=group), outdated_attempt=own.attempt)


def _is_shared(base: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether the node `me` had a copy of the task in `base`, and other folders keep the task in the cluster, too."""
    folder = _folder_of(cluster, me)
    return bool(base.copy_in(folder) and surviving_keepers(known, folder, folders_of(cluster.members)))


def _is_needed(base: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether a group that was removed on the node `me` must stay in the cluster.

    It must stay if work is left for other keepers, or for a request that `me` has not seen.
    """
    if not known.is_group:
        return False
    has_failed_since = known.state is TaskState.FAILED and base.state is not TaskState.FAILED
    newly_waiting = _waiting_folders(known) - _waiting_folders(base) - {_folder_of(cluster, me)}
    has_late_keepers = known.state is TaskState.COMPLETED and bool(newly_waiting)
    has_work_left = known.state not in FINAL or has_failed_since or has_late_keepers
    return has_work_left and (base.state in FINAL or _is_shared(base, known, cluster, me))


def _stops_only_here(own: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether a group was paused, canceled or failed on the node `me`, but must go on for its other keepers."""
    return own.is_group and own.state in STOPPED and _is_shared(own, known, cluster, me)


def _folder_of(cluster: ClusterState, node: str) -> str:
    return cluster.members[node].folder if node in cluster.members else node


def _without_copy(task: Task, cluster: ClusterState, me: str) -> Task:
    """Return the task after a user has deleted its files on the node `me`, whose folder then no longer keeps the task."""
    folder, folders = _folder_of(cluster, me), folders_of(cluster.members)
    if (copy := task.copy_in(folder)) is None:
        return task
    # The copy stays listed until its node has found the files gone, because a restart may have interrupted the deletion.
    state = CopyState.PARTIAL if task.is_group else CopyState.DAMAGED
    state = copy.state if copy.state is CopyState.WANTED else state
    task = keepers.without_copy(task, replace(copy, state=state), folders, task.updated_at)
    has_lost_files = task.result is not None and task.state is not CANCELED and not copies_with_files(task, folders)
    if has_lost_files or task.assigned_to == me:
        name = "redownload" if has_lost_files else "release"
        return after_transition(without_files(cluster, task, task.updated_at), name, task.updated_at, **NO_DATA)
    return task


def _replaces(change: LocalChange, own: Task, known: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether the local version of a task can take the place of the cluster's as a whole."""
    if task_hash(known) != task_hash(change.base) or _stops_only_here(own, known, cluster, me):
        return False
    # The node has completed the group without the keepers that it couldn't reach. The cluster waits for those that it can.
    has_completed = own.state is TaskState.COMPLETED and own.result != change.base.result
    if own.is_group and has_completed and is_awaited(own, folders_of(cluster.members)):
        return False
    # A node that has taken over a delivery has discarded the task's result. The cluster keeps it, and can still deliver it.
    return own.result == change.base.result or not _is_delivery(change.base, cluster, me)


def _is_delivery(task: Task, cluster: ClusterState, me: str) -> bool:
    """Return whether another folder has the files of the task, and the folder of the node `me` waits for them."""
    folder = _folder_of(cluster, me)
    return bool(folders_with_files(task) - {folder}) and is_wanted_in(task, folder, folders_of(cluster.members))


def _merged(change: LocalChange, own: Task, cluster: ClusterState, me: str) -> Task:
    """Return the cluster's version of a task with the local changes, as far as the state machine accepts them."""
    task = cluster.tasks[own.id]
    if task.state is not CANCELED or change.base.state is CANCELED:
        state = ClusterState()
        state.members, state.settings = cluster.members, cluster.settings
        task = _with_torrent(_with_progress(change, own, cluster, me), own)
        state.put(task)
        if _stops_only_here(own, task, cluster, me):
            change = replace(change, has_run_control=False)
        commands = tuple(_local_commands(change, own, task, me))
        apply(state, Proposal(id="merge", at=max(own.updated_at, task.updated_at), node=me, commands=commands))
        # The torrent is added a second time, because the commands may just have given the task the matching link.
        task = _with_torrent(state.tasks[own.id], own)
        if task.spec != cluster.tasks[own.id].spec:
            task = trust.with_senders_of(task, own)
    if own.result and own.result == task.result:
        task = _with_seeding(change, own, task)
        if own.hidden and task.state is own.state and not task.seeding:
            task = replace(task, hidden=True)
    # A group has no second manifest to remember in `kept_manifests`, because all its attempts share one.
    if (result := _new_result(change)) is None or task.is_group:
        return task
    if result == task.result:
        return keepers.with_copies(task, (_as_last_checked(copy, own) for copy in task.copies), task.updated_at)
    return task if _is_in_transit(own) else replace(task, kept_manifests=(*task.kept_manifests, result.manifest))


def _with_sync(base: Task, own: Task, known: Task, cluster: ClusterState, *, is_retried: bool) -> Task:
    """Return the cluster's version of a group with the keepers of both sides and the newer listing.

    The group runs again if a user has synced or retried it on this node, or if it gets a new keeper.
    """
    assert own.listing is not None
    unknown = [copy for copy in own.copies if not (known.copy_in(copy.folder) or base.copy_in(copy.folder))]
    # A keeper that this node has added may be missing from `unknown`, if the cluster already lists a temporary copy there.
    added = _keepers(own) - _keepers(base)
    if not is_retried and own.spec.group == base.spec.group and not (unknown or added):
        return known
    if known.listing is None or known.spec.group == base.spec.group or recency(own.listing) > recency(known.listing):
        known = replace(known, spec=replace(known.spec, group=own.spec.group))
    known = replace(known, copies=(*known.copies, *unknown))
    known = keepers.with_keepers(known, sorted(added - _keepers(known)), own.updated_at)
    known = without_files(cluster, replace(known, delivery_due=known.delivery_due and own.delivery_due), own.updated_at)
    if known.state not in (PAUSED, CANCELED):
        known = after_transition(known, "sync", known.updated_at)
    return replace(known, outdated_attempt=max(known.attempt, own.outdated_attempt))


def _with_seeding(change: LocalChange, own: Task, known: Task) -> Task:
    """Return the cluster's version of a task with this node's upload counts. Seeding that either side has ended stays ended."""
    base = change.base
    is_changed = own.seeding is not base.seeding or own.result != base.result
    is_started_here = own.seeding and not base.seeding and own.result == base.result and can_seed(known)
    return replace(
        known,
        seeding=own.seeding if is_started_here or (known.seeding and is_changed) else known.seeding,
        hidden=known.hidden and not is_started_here,
        uploaded=max(own.uploaded, known.uploaded),
        seeded_s=max(own.seeded_s, known.seeded_s),
    )


def _with_torrent(task: Task, own: Task) -> Task:
    """Return the task with the torrent that this node has fetched from its link, if the task still has the same link."""
    task = replace(task, metadata=task.metadata or own.metadata)
    if task.torrent or not own.torrent or task.spec.urls != own.spec.urls or not has_same_route(own.spec, task.spec):
        return task
    size = own.size if same_selection(task.spec.options, own.spec.options) else 0
    return replace(task, linked_document=own.linked_document, size=size)


def _as_last_checked(copy: Copy, own: Task) -> Copy:
    """Return the copy with the state and damage that this node has last seen, if the files were downloaded there.

    A user may have removed the files since the download.
    """
    found = _downloaded_copy(own)
    return replace(copy, state=found.state, damage=found.damage) if found and found.folder == copy.folder else copy


def _downloaded_copy(task: Task) -> Copy | None:
    """Return the copy in the folder that has downloaded the task, if it is still there."""
    return task.copy_in(task.result.folder) if task.result else None


def _local_commands(change: LocalChange, own: Task, known: Task, me: str) -> Iterator[Command]:
    """Yield the commands that repeat this node's changes of a task on the cluster's version, `known`.

    If a user has paused, resumed, retried or canceled the task on this node, that decides whether it runs. Otherwise the
    cluster's state does.
    """
    result, wanted = _new_result(change), own.state if change.has_run_control else known.state
    if known.state in STOPPED and (result or wanted not in STOPPED):
        # The task is restarted before it is edited, because a task that has ended accepts no edits.
        yield Resume(own.id) if known.state is PAUSED else Retry(own.id)
    yield from _edits(change.base, own, known)
    if result:
        yield CompleteEarlier(own.id, own.attempt, me, result, _downloaded_copy(own), files_hash(own.spec))
    if own.checkpoint and own.checkpoint != change.base.checkpoint:
        yield SetCheckpoint(own.id, me, own.checkpoint, own.size)
    if wanted is PAUSED:
        yield Pause(own.id)
    elif wanted is CANCELED:
        yield Cancel(own.id)
    elif change.has_run_control:  # Canceling a completed task doesn't change its state, but ends its moves and copies.
        yield from (CancelCopy(own.id, folder, CopyJob.USER) for folder in _user_jobs(change.base) - _user_jobs(own))


def _is_in_transit(task: Task) -> bool:
    """Return whether the task's files are only temporarily where they were downloaded, until they are delivered elsewhere."""
    copy = _downloaded_copy(task)
    return task.state is TaskState.DELIVERING and not (copy and copy.is_keeper) and not task.spec.copies


def _user_jobs(task: Task) -> set[str]:
    return {copy.folder for copy in task.copies if copy.job is CopyJob.USER}


def _waiting_folders(task: Task) -> set[str]:
    return {copy.folder for copy in task.copies if copy.job}


def _keepers(group: Task) -> set[str]:
    return {copy.folder for copy in group.copies if copy.is_keeper}


def _new_result(change: LocalChange) -> Result | None:
    """Return the result of a download that the node has finished alone; None if it lost the files before delivery."""
    own = change.task
    if own is None or own.result == change.base.result:
        return None
    return own.result if own.state is TaskState.COMPLETED or folders_with_files(own) else None


def _with_progress(change: LocalChange, own: Task, cluster: ClusterState, me: str) -> Task:
    """Return the cluster's version of a task with the attempts, partial data and syncs that the node `me` has made alone."""
    base, known = change.base, cluster.tasks[own.id]
    is_new_run = not _is_delivery(change.base, cluster, me)
    if own.is_group:
        known = _with_sync(
            base, own, known, cluster, is_retried=is_new_run and own.outdated_attempt != base.outdated_attempt
        )
    has_old_result = known.result is not None and known.result == base.result and own.result != base.result
    if has_old_result and (is_new_run or own.result) and folders_with_files(known) <= folders_with_files(base):
        # The task's files were lost or out of reach, and this node has started to download them again.
        name = "retry" if known.state is CANCELED else "redownload"
        known = after_transition(without_files(cluster, known, own.updated_at), name, known.updated_at)
    if known.result is not None:
        return known
    runs_elsewhere = known.assigned_to not in (None, me)
    if own.attempt > known.attempt and (own.result is not None or not runs_elsewhere):
        # The cluster needs this attempt's number: it accepts files only from known attempts, and must not reuse numbers.
        known = replace(known, attempt=own.attempt, node=known.assigned_to or me)
    if own.data_node != me or me in (known.data_node, *known.spare_nodes) or known.state is CANCELED:
        return known
    if known.data_node is None and not runs_elsewhere:
        return replace(known, data_node=me)
    return known if known.assigned_to == me else replace(known, spare_nodes=(*known.spare_nodes, me))


def _edited_fields(base: Task, own: Task, known: Task) -> set[str]:
    """Return the names of the spec fields that a user has edited on this node, and that the cluster's task can adopt."""
    names = {name for name in own.spec.__struct_fields__ if getattr(own.spec, name) != getattr(base.spec, name)}
    # A group's listing is not handed over as an edit, because `_with_sync` merges it.
    names -= {"group"}
    if known.result is not None and not known.is_group:
        # A downloaded task allows edits of only a few fields, and would refuse the whole edit if it changed any other.
        editable = {"deliver_to", "copies"}
        if can_seed(known) and own.result == known.result:
            editable |= {"options", "node", "tags"}
        names &= editable
    if names & _REQUEST:
        # These fields are taken all or none, because a mix could send one side's secrets to the other side's server or proxy.
        # None are taken if this node's spec has an uploaded document that the cluster's lacks: no command can restore that.
        is_possible = own.spec.document in (None, known.spec.document)
        names = names | _REQUEST if is_possible else names - _REQUEST
    return names


def _edits(base: Task, own: Task, known: Task) -> Iterator[Command]:
    """Yield the commands that give the cluster's task the fields that the user has changed here."""
    names = _edited_fields(base, own, known)
    current, edited = known.spec, replace(known.spec, **{name: getattr(own.spec, name) for name in names})
    if edited.urls != current.urls and not known.is_group:
        # If the user has dropped the login for the new link, the cluster must not send it between `Relink` and `Edit` either.
        drops_secrets = public_options(edited.options) == edited.options
        yield Relink(base.id, edited.urls, edited.headers, drops_secrets=drops_secrets)
        current = with_links(current, edited.urls, drops_secrets=drops_secrets)
        current = replace(current, headers=edited.headers, document=None)
    if edited != current and spec_size(edited) <= MAX_SPEC_BYTES:
        yield Edit(base.id, edited, spec_hash(current))
    if own.queue_position != base.queue_position:
        yield SetQueuePosition(base.id, own.queue_position)
