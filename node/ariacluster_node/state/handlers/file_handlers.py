"""Apply the commands about finished files, and update a task's copies when other commands complete, retry or cancel it."""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.name_conflicts import FILE_EXISTS
from ariacluster.domain.seeding import will_seed
from ariacluster.domain.task import (
    DOWNLOADED,
    FINAL,
    NO_DATA,
    Checkpoint,
    Copy,
    CopyJob,
    CopyState,
    FailureKind,
    KeptFiles,
    Result,
    Seeding,
    Task,
    TaskState,
    after_transition,
    name_of,
)
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import is_document
from ariacluster.messages import message
from ariacluster_node.state import keepers
from ariacluster_node.state.cluster_state import INACTIVE, ClusterState, message_about
from ariacluster_node.state.commands import (
    CancelCopy,
    Dismiss,
    DropCopy,
    Expire,
    Fail,
    FinishDelivery,
    Outcome,
    RecordShare,
    Redirect,
    Refusal,
    Remove,
    ReportCopy,
    RevokeLinks,
    UseOrigin,
    Verify,
    WantCopy,
)
from ariacluster_node.state.delivery_rules import ALL, Redirection, targets
from ariacluster_node.state.file_locations import (
    INCOMPLETE,
    Folders,
    copies_with_files,
    copy_hash,
    folders_of,
    has_duties,
    has_nothing_to_deliver,
    is_awaited,
    is_awaited_in,
    is_delivered,
    may_drop,
    short_hash,
    target_folders,
)
from ariacluster_node.state.handlers import failure_handlers
from ariacluster_node.state.redownload import without_files

MAX_SOURCES = 8
"""How many tasks with the same link are searched for a file to copy. There is a limit because thousands may exist."""

MAX_LOST_FILES = 16
"""The most file numbers that `Copy.lost_files` stores."""

_SPEED_OPTIONS = {"split", "max-connection-per-server", "min-split-size", "max-download-limit", "lowest-speed-limit"}
"""The options of aria2 that affect only the speed of a download, and not what the server sends."""

_BEST_FIRST = (CopyState.STORED, CopyState.DROPPING, CopyState.AWAY, CopyState.DAMAGED, *INCOMPLETE)
"""The order in which a task lists its copies: those that are most likely to be readable come first."""

_FINAL_CAUSES = (Cause.NAME_TAKEN, Cause.NO_ORIGINAL, Cause.FILE_TAKEN_AWAY, Cause.OTHER_COMMIT)
"""The causes of a copy's error that fail a delivery, because waiting doesn't help."""

_OUTDATED = Refusal("conflict", "file_error.outdated")


def source_for(state: ClusterState, spec: TaskSpec) -> str | Refusal:
    """Return the id of a finished task whose file a new task can copy over the LAN; empty if there is none.

    The worker still asks the origin server whether that file is current. Returns a refusal if another task is downloading the
    same file, or already has it on the nodes that the new task asks for.
    """
    if duplicates := blocking_duplicates(state, spec):
        shown = _reachable_duplicate(state, duplicates[0], spec)
        return Refusal("duplicate", message_about(shown, "refused.duplicate", state=shown.state), shown.id)
    for other in islice(state.duplicates_of(spec, newest_first=True), MAX_SOURCES):
        is_reusable = other.result and other.result.file_count == 1 and request_of(other.spec) == request_of(spec)
        if is_reusable and other.validator and copies_with_files(other, folders_of(state.members)):
            return "" if any(map(is_document, spec.urls)) else other.id
    return ""


def blocking_duplicates(state: ClusterState, spec: TaskSpec) -> list[Task]:
    """Return up to `MAX_SOURCES` tasks that make a new one a duplicate. Those with its path and checksum come first."""
    found = (
        other
        for other in state.duplicates_of(spec)
        if other.state is not TaskState.COMPLETED or _is_where_wanted(state, other, spec)
    )
    return sorted(
        islice(found, MAX_SOURCES),
        key=lambda other: (other.spec.path != spec.path, other.spec.checksum != spec.checksum),
    )


def _reachable_duplicate(state: ClusterState, duplicate: Task, spec: TaskSpec) -> Task:
    """Return the task to name in the refusal of a duplicate: preferably one whose files are on a node that is online."""
    folders = folders_of(state.members)
    for task in (duplicate, *islice(state.duplicates_of(spec, newest_first=True), MAX_SOURCES)):
        holders = [folders[copy.folder] for copy in copies_with_files(task, folders)]
        if task.result is None or not all(folder.is_lost or folder.members[0].vote_released for folder in holders):
            return task
    return duplicate


def request_of(spec: TaskSpec) -> object:
    """Return the parts of a spec that can influence what the server sends, as a value to compare with another spec's."""
    return spec.urls, spec.headers, {name: value for name, value in spec.options.items() if name not in _SPEED_OPTIONS}


def _is_where_wanted(state: ClusterState, task: Task, spec: TaskSpec) -> bool:
    """Return whether the finished `task` has its files on a node where the new `spec` wants them."""
    folders = folders_of(state.members)
    holders = [member for copy in copies_with_files(task, folders) for member in folders[copy.folder].members]
    if (spec.node, spec.tags, spec.deliver_to) == (task.spec.node, task.spec.tags, task.spec.deliver_to):
        # The new task names the same nodes as the old one, so it is a duplicate even if the files have moved since.
        return bool(holders)
    if spec.deliver_to:
        return bool(targets(spec.deliver_to, holders))
    return any(member.may_run(spec.node, spec.tags.items()) for member in holders)


def files_hash(spec: TaskSpec) -> int:
    """Return a hash, never 0, of the fields of a spec that say which files the task must produce, and under which paths."""
    selection = spec.group.listing.pages if spec.group else tuple(map(spec.options.get, ("select-file", "index-out")))
    return short_hash((spec.checksum, spec.dir, spec.out, *selection)) + 1


def add_files(
    state: ClusterState, task: Task, result: Result, reported: Copy | None, at: int, *, is_seeding: bool = False
) -> Outcome:
    """Record the result of a download whose files are now in its node's download folder.

    The task becomes completed, or delivering if other folders must get the files. `reported` is the copy that the node has
    described, if any. `is_seeding` says whether aria2 goes on seeding; see `will_seed`.
    """
    if not result.file_count:  # A dry run has nothing to copy or deliver.
        return state.transition(task, "complete", at, result=result, copies=(), not_before=0, **NO_DATA)
    node = task.node or ""
    registered_folder = state.members[node].folder if node in state.members else node
    folder = reported.folder if reported else registered_folder
    if task.listing:
        task = keepers.with_downloader(replace(task, result=result), folder)
        stored = next(replace(copy, state=CopyState.STORED) for copy in task.copies if copy.folder == folder)
        task = _with_arrival(task, _with_kept(state, task, stored, result.kept), at)
        return state.transition(task, "deliver", at, not_before=0, **NO_DATA) or _end_delivery(state, task.id, at)
    named = target_folders(task, folders_of(state.members)) if task.spec.deliver_to else []
    copy = Copy(folder=folder, paths=reported.paths if reported else None, original=True, delivered=folder in named)
    is_due = bool(task.spec.deliver_to) and named != [folder]
    seeding = Seeding.ACTIVE if will_seed(task, is_seeding) else Seeding.NONE
    name = "deliver" if is_due else "complete"
    return state.transition(
        _with_copy(task, copy, at),
        name,
        at,
        result=result,
        seeding=seeding,
        delivery_due=is_due,
        not_before=0,
        **NO_DATA,
    )


def needs_download(task: Task, folders: Folders) -> bool:
    """Return whether a retry downloads the files again: they are gone, or their delivery waits for a lost node."""
    is_stuck = task.state is TaskState.DELIVERING or (task.listing is not None and is_awaited(task, folders))
    return all(is_stuck and folders[copy.folder].is_lost for copy in copies_with_files(task, folders))


def retry_copies(state: ClusterState, task: Task, at: int) -> Outcome:
    """Resume a canceled delivery, or let the folders whose copies have failed or were given up try again now."""
    if task.state is TaskState.CANCELED:
        return state.transition(task, "redeliver", at)
    if not any(copy.error or copy.left_out for copy in task.copies):
        return state.transition(task, "retry", at)  # There is nothing to retry, so this returns the usual refusal.
    copies = (replace(copy, error="", left_out=False, lost_files=()) for copy in task.copies)
    state.put(_with_copies(task, copies, at))
    return None


def edit_delivery(state: ClusterState, task: Task, spec: TaskSpec, at: int) -> Outcome:
    """Apply a new `spec` to a single download that already has its files, and redirect them if `deliver_to` has changed."""
    if task.is_dry_run:
        return Refusal("conflict", "file_error.dry_run")
    if not spec.deliver_to and has_nothing_to_deliver(task, folders_of(state.members)):
        # Dropping the target would complete the task without files, although the leader is about to download them again.
        return _OUTDATED
    before, task = task.spec, replace(task, spec=spec, updated_at=at)
    if spec.deliver_to != before.deliver_to:
        # The folder that has downloaded the files keeps them until they have reached the new target.
        copies = (replace(copy, delivered=False, surplus=copy.surplus and not copy.original) for copy in task.copies)
        task = _with_copies(replace(task, delivery_due=True), copies, at)
        if not spec.deliver_to:
            task = without_jobs(task, at, CopyJob.DELIVERY)
            if task.state is not TaskState.COMPLETED:
                task = after_transition(task, "drop_target", at)
    state.put(task)
    return None


def _redirect(state: ClusterState, task: Task, _command: Redirect, at: int) -> Outcome:
    redirection = Redirection(state.members.values(), state.removed_members.values())
    if not redirection.changes(task):
        return None
    folders, spec = folders_of(state.members), redirection.spec(task)
    if task.listing:
        for keeper, successors in redirection.replaced_keepers(task):
            task = keepers.with_replaced_keeper(task, keeper, successors, folders)
        task = replace(task, spec=spec)
        # A group whose files are lost keeps its state, because the user decides whether they are downloaded again.
        if copies_with_files(task, folders):
            task = _after_delivery(state, as_delivering(state, task, at), at)
        state.put(task)
        return None
    if task.delivery_due and copies_with_files(task, folders):
        return edit_delivery(state, task, spec, at)
    # Files that were already delivered stay where they are. The new target applies only if the task is retried.
    state.put(replace(task, spec=spec))
    return None


def without_jobs(task: Task, at: int, at_least: CopyJob = CopyJob.USER) -> Task:
    """Return the task with its pending transfers canceled.

    By default these are its delivery and the copies and moves of users. With `at_least=CopyJob.DELIVERY`, only the delivery is
    canceled.
    """
    copies = (_without_job(copy) if copy.job >= at_least else copy for copy in task.copies)
    return _with_copies(replace(task, delivery_due=False), copies, at)


def _without_job(copy: Copy) -> Copy:
    """Return the copy after its pending transfer was finished or canceled."""
    copy = replace(copy, is_requested=False)
    if copy.state is CopyState.PARTIAL:
        # A partial copy is either completed or deleted. A keeper that has only missed a sync keeps its job and its files.
        return copy if copy.job is CopyJob.DELIVERY and copy.arrived_at else keepers.dismissed(copy)
    return replace(copy, job=CopyJob.NONE, replaces="", error="")


def _with_copy(task: Task, copy: Copy, at: int) -> Task:
    """Return the task with this copy, in place of any other in the same folder."""
    return _with_copies(task, ({other.folder: other for other in task.copies} | {copy.folder: copy}).values(), at)


def _with_copies(task: Task, copies: Iterable[Copy], at: int) -> Task:
    """Return the task with exactly these copies, the best first, and with the time `at` on those that have changed.

    A copy that has no files and no job is omitted, unless it is marked as `left_out`.
    """
    known = {copy.folder: copy for copy in task.copies}
    kept = [
        copy if copy == known.get(copy.folder) else replace(copy, changed_at=at)
        for copy in copies
        if copy.job or copy.left_out or copy.state is not CopyState.WANTED
    ]
    kept.sort(key=lambda copy: (_BEST_FIRST.index(copy.state), copy.surplus, not copy.delivered))
    return replace(task, copies=tuple(kept))


def _want_copy(state: ClusterState, task: Task, command: WantCopy, at: int) -> Outcome:
    # A failed group may still be copied, because the files that it did download must reach its keepers.
    has_ended = task.state is TaskState.CANCELED if task.listing else task.state in INACTIVE
    if has_ended or not command.job or command.folder == command.replaces:
        return _OUTDATED
    if command.job is CopyJob.DELIVERY and command.folder not in target_folders(task, folders_of(state.members)):
        return _OUTDATED
    if task.listing:
        task = keepers.with_stand_in_keepers(task, folders_of(state.members))
    copy = task.copy_in(command.folder) or _empty_copy(task, command.folder)
    if command.replaces and copy.replaces not in ("", command.replaces):
        return Refusal("conflict", message("file_error.moving", name=name_of(task)))
    job, replaces = max(copy.job, command.job), command.replaces or copy.replaces
    task = _with_copy(task, replace(copy, job=job, replaces=replaces, surplus=False), at)
    move_source = task.copy_in(command.replaces)
    if task.listing and move_source and move_source.job is CopyJob.USER:
        # A user's older request for a copy in the move's source folder must not keep the files from leaving that folder.
        task = _with_copy(task, replace(move_source, job=CopyJob.DELIVERY), at)
    state.put(as_delivering(state, task, at) if task.listing and command.job >= CopyJob.USER else task)
    return None


def _empty_copy(task: Task, folder: str) -> Copy:
    return Copy(folder=folder, state=CopyState.PARTIAL if task.listing else CopyState.WANTED)


def as_delivering(state: ClusterState, group: Task, at: int) -> Task:
    """Return a completed group in the state delivering if an available folder still has to fetch its files; else unchanged."""
    if group.state is TaskState.COMPLETED and is_awaited(group, folders_of(state.members)):
        return after_transition(group, "add_keeper", at, delivery_due=True)
    return group


def cancel_copies(state: ClusterState, task: Task, at: int) -> bool:
    """Cancel the pending copies, moves and deliveries of a task that was completed before. Return False if there are none."""
    if task.state is TaskState.COMPLETED:
        canceled = without_jobs(task, at)
    elif task.listing and task.state is TaskState.DELIVERING:
        folders = folders_of(state.members)
        copies = (_without_job(copy) if _is_later_request(task, copy, folders) else copy for copy in task.copies)
        canceled = _after_delivery(state, _with_copies(task, copies, at), at)
    else:
        return False
    if canceled != task:
        state.put(canceled)
    return canceled != task


def _is_later_request(group: Task, copy: Copy, folders: Folders) -> bool:
    """Return whether a folder waits for the group because of a later request: a copy, a move, or the same link added again."""
    if copy.job is CopyJob.USER:
        return True
    is_new_keeper = copy.job is CopyJob.DELIVERY and not copy.arrived_at and is_awaited_in(copy, folders)
    is_first_target = copy.folder in target_folders(group, folders)
    return is_new_keeper and not is_first_target and any(other.arrived_at for other in group.copies)


def _cancel_copy(state: ClusterState, task: Task, command: CancelCopy, at: int) -> Outcome:
    if (copy := task.copy_in(command.folder)) and copy.job is command.job:
        state.put(_with_copy(task, _without_job(copy), at))
    return None


def _report_copy(state: ClusterState, task: Task, command: ReportCopy, at: int) -> Outcome:
    known = task.copy_in(command.folder)
    if command.expected != copy_hash(known) or command.manifest != (task.result.manifest if task.result else ""):
        return _OUTDATED
    before = known or _empty_copy(task, command.folder)
    # A report can change a copy's state only if the task has a result, and never to partial: only running a group does that.
    if command.state is not before.state and (task.result is None or command.state is CopyState.PARTIAL):
        return _OUTDATED
    if reason := _final_error(state, task, before, command.error):
        return _fail_delivery(state, task, FILE_EXISTS, reason, at, is_final=True)
    copy = replace(before, state=command.state, paths=command.paths, damage=command.damage, error=command.error)
    copy = _with_kept(state, task, copy, command.kept)
    if task.listing and (known is None or (copy.job and copy.state is CopyState.WANTED)):
        # The folder may have outdated files of the group, so it gets the job of comparing them with the result.
        copy = replace(copy, state=CopyState.PARTIAL, job=copy.job or CopyJob.USER)
    if command.verified or command.state is CopyState.WANTED:
        copy = replace(copy, verify=False)
    if command.verified and command.state is CopyState.PARTIAL:
        copy = replace(copy, lost_files=command.lost_files[:MAX_LOST_FILES])
    # A report of a finished repair can be a new loss, too: a user may have removed the repaired file in the meantime.
    if command.state is CopyState.DAMAGED and (before.state is not CopyState.DAMAGED or command.arrived):
        is_repeated = not set(command.lost_files).isdisjoint(before.lost_files)
        copy = replace(
            copy, lost_files=(*before.lost_files, *command.lost_files)[-MAX_LOST_FILES:], left_out=is_repeated
        )
    if command.state is CopyState.DAMAGED and not (copy.job or copy.surplus) and _is_reaching_keepers(task):
        copy = replace(copy, job=CopyJob.DELIVERY)
    if command.state is CopyState.STORED and command.damage:
        # The file may have been changed. Without a validator, no other task copies it instead of downloading.
        task = replace(task, validator="")
    if command.arrived:
        is_new_copy = before.state is not CopyState.STORED and task.state is TaskState.COMPLETED
        if is_new_copy and (folder := folders_of(state.members).get(copy.folder)):
            state.note(Kind.TASK_COPIED, folder.node_for(task).id, task=task)
    task = _with_arrival(task, copy, at) if command.arrived else _with_copy(task, copy, at)
    state.put(_after_delivery(state, task, at))
    return None


def _with_kept(state: ClusterState, group: Task, copy: Copy, kept: KeptFiles | None) -> Copy:
    """Return the copy with the list of files that were not overwritten, such as a user's edits. A new one causes an event."""
    if kept is None or copy.surplus:
        return replace(copy, kept=None)
    known = copy.kept.paths if copy.kept else ()
    new = [path for path in kept.paths if path not in known]
    if new and (folder := folders_of(state.members).get(copy.folder)):
        state.note(Kind.FILES_KEPT, folder.node_for(group).id, new[0], task=group)
    return replace(copy, kept=kept)


def _is_reaching_keepers(task: Task) -> bool:
    """Return whether a group is being delivered after a download or sync, as opposed to a user's copy or move.

    All its keepers must then end up with all files, so a damaged copy is repaired at once.
    """
    has_jobs = any(copy.job in (CopyJob.DELIVERY, CopyJob.RULE) for copy in task.copies)
    return task.listing is not None and task.state is TaskState.DELIVERING and has_jobs


def _final_error(state: ClusterState, task: Task, copy: Copy, error: str) -> str:
    """Return the message with which a delivering task fails because of this copy's error; empty if it doesn't fail.

    It fails if its delivery depends on the copy, and only the user can help, for example because the file name is taken.
    """
    folders = folders_of(state.members)
    if task.state is not TaskState.DELIVERING or cause_of(error) not in _FINAL_CAUSES:
        return ""
    if task.listing is None:
        return error if target_folders(task, folders) == [copy.folder] else ""
    may_be_replaced = copy.job is CopyJob.RULE and task.spec.copies != ALL
    # If a user's copy or move fails, only that copy is affected. The group stays complete for its other keepers.
    is_own_problem = copy.job is CopyJob.USER and cause_of(error) is not Cause.NO_ORIGINAL
    if may_be_replaced or is_own_problem or copy.folder not in folders:
        return ""
    return message("group.on_node", node=folders[copy.folder].node_for(task).name, error=error)


def _with_arrival(task: Task, copy: Copy, at: int) -> Task:
    """Return the task after the files have arrived in the folder of `copy`. After a move, the old copy becomes temporary."""
    if replaced := task.copy_in(copy.replaces):
        is_dismissed = task.listing and replaced.job is not CopyJob.USER
        task = _with_copy(task, keepers.dismissed(replaced) if is_dismissed else _surplus(replaced), at)
    delivered = copy.delivered or copy.job is CopyJob.DELIVERY
    return _with_copy(task, replace(_without_job(copy), arrived_at=0 if copy.surplus else at, delivered=delivered), at)


def _surplus(copy: Copy) -> Copy:
    """Return the copy marked as temporary (`surplus`), so that it gets deleted, unless a pending request wants it."""
    # A copy that a user or a delivery has asked for stays: that request is newer than the one that would delete it.
    return replace(copy, surplus=copy.job < CopyJob.USER)


def _after_delivery(state: ClusterState, task: Task, at: int) -> Task:
    """Return the task as completed if its files have just reached their targets; otherwise unchanged.

    The copy in the folder that has only downloaded the files becomes temporary.
    """
    folders = folders_of(state.members)
    if not task.delivery_due or task.state not in DOWNLOADED or not is_delivered(task, folders):
        return task
    copies = (_surplus(copy) if copy.is_download_only else copy for copy in task.copies)
    task = replace(_with_copies(task, copies, at), delivery_due=False, updated_at=at)
    if task.state is TaskState.DELIVERING:
        task = after_transition(task, "arrive", at)
    return keepers.with_stand_in_keepers(task, folders) if task.listing else task


def _finish_delivery(state: ClusterState, task: Task, _command: FinishDelivery, at: int) -> Outcome:
    if not has_nothing_to_deliver(task, folders_of(state.members)):
        return _end_delivery(state, task.id, at)
    # If a single download has reached a target before, it fails instead of being downloaded and delivered a second time.
    # A group can always run again, because it fetches only the missing files.
    is_final = task.listing is None and any(copy.delivered for copy in task.copies)
    return _fail_delivery(state, task, 0, "failure.undelivered", at, is_final=is_final)


def _end_delivery(state: ClusterState, task_id: str, at: int) -> Outcome:
    task = state.tasks[task_id]
    if (delivered := _after_delivery(state, task, at)) is not task:
        state.put(delivered)
    return None


def _drop_copy(state: ClusterState, task: Task, command: DropCopy, at: int) -> Outcome:
    if (copy := task.copy_in(command.folder)) is None or not may_drop(task, command.folder, command.kept):
        return Refusal("conflict", message("file_error.last_copy", name=name_of(task)))
    if copy.state is not CopyState.PARTIAL:
        # The state `DROPPING` keeps other nodes from taking this copy as proof that they may delete their own.
        # A partial copy needs no such mark, because it never counts as proof.
        state.put(_with_copy(task, replace(copy, state=CopyState.DROPPING, verify=False), at))
    return None


def _fail_delivery(state: ClusterState, task: Task, code: int, reason: str, at: int, *, is_final: bool) -> Outcome:
    """Give up the task's result and record a failed attempt. The task is downloaded again, unless `is_final` is set."""
    # An attempt that had already failed when it reported its files must not count twice.
    earlier_failures = min(task.failed_attempts, task.attempt - 1)
    emptied = replace(without_files(state, task, at), failed_attempts=earlier_failures)
    if is_final and task.listing and task.result:  # Other keepers still have all files, so show them as progress.
        emptied = replace(
            emptied, checkpoint=Checkpoint(task.result.total_bytes, completed_files=task.result.file_count)
        )
    failure = Fail(task.id, task.attempt, FailureKind.NODE, code, reason, 0, permanent=is_final)
    return failure_handlers.fail(state, emptied, failure, at)


def _verify(state: ClusterState, task: Task, _command: Verify, at: int) -> Outcome:
    has_stopped = task.state in (*INACTIVE, TaskState.PAUSED)
    if task.result is None and not (task.listing and has_stopped):
        key = "file_error.unfinished" if task.listing else "file_error.none"
        return Refusal("invalid_transition", message(key, name=name_of(task), state=task.state))
    # A group without a result has only partial copies, whose finished files can be checked.
    skipped = (*INCOMPLETE, CopyState.DROPPING) if task.result else ()
    state.put(_with_copies(task, (replace(copy, verify=copy.state not in skipped) for copy in task.copies), at))
    return None


def _remove(state: ClusterState, task: Task, command: Remove, _at: int) -> Outcome:
    state.drop(task, with_data=command.data)
    return None


def _dismiss(state: ClusterState, task: Task, _command: Dismiss, at: int) -> Outcome:
    if task.state not in FINAL or task.seeding:
        return Refusal("conflict", message_about(task, "refused.edited"))
    if not has_duties(task, at):
        state.drop(task)
    elif not task.hidden:
        state.put(replace(task, hidden=True))
    return None


def _expire(state: ClusterState, task: Task, _command: Expire, at: int) -> Outcome:
    if not state.finished.may_expire(task, state.settings.keep_finished, folders_of(state.members), at):
        return Refusal("conflict", message_about(task, "refused.edited"))
    state.drop(task)
    return None


def _use_origin(state: ClusterState, task: Task, command: UseOrigin, at: int) -> Outcome:
    return state.transition(task, "release", at, reason=command.message, source="", **NO_DATA, size=0, validator="")


def _record_share(state: ClusterState, task: Task, command: RecordShare, _at: int) -> Outcome:
    if command.until > task.shared_until:
        state.put(replace(task, shared_until=command.until))
    return None


def _revoke_links(state: ClusterState, task: Task, _command: RevokeLinks, _at: int) -> Outcome:
    state.put(replace(task, link_revision=task.link_revision + 1, shared_until=0))
    return None


HANDLERS: dict[type, Callable[[ClusterState, Task, Any, int], Outcome]] = {
    WantCopy: _want_copy,
    CancelCopy: _cancel_copy,
    ReportCopy: _report_copy,
    DropCopy: _drop_copy,
    FinishDelivery: _finish_delivery,
    Verify: _verify,
    Remove: _remove,
    Dismiss: _dismiss,
    Expire: _expire,
    RecordShare: _record_share,
    UseOrigin: _use_origin,
    RevokeLinks: _revoke_links,
    Redirect: _redirect,
}
