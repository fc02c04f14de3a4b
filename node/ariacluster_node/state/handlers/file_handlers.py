"""Apply the commands about finished files, and update a task's copies when other commands complete, retry or cancel it."""

from collections.abc import Callable
from itertools import islice
from typing import Any

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.error_codes import FILE_EXISTS
from ariacluster.domain.event_kinds import Kind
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
    ReleaseCopy,
    Remove,
    ReportCopy,
    RevokeLinks,
    UseOrigin,
    Verify,
    WantCopy,
)
from ariacluster_node.state.commands.file_commands import MAX_LOST_FILES
from ariacluster_node.state.delivery_rules import ALL, Redirection
from ariacluster_node.state.file_locations import (
    INCOMPLETE,
    Folders,
    copies_with_files,
    copy_hash,
    due_targets,
    folders_of,
    has_duties,
    has_failed,
    has_nothing_to_deliver,
    is_awaited,
    is_awaited_in,
    is_delivered,
    is_seeded_from,
    keepers_of,
    may_drop,
    target_folders,
)
from ariacluster_node.state.handlers import failure_handlers
from ariacluster_node.state.queries.same_files import MAX_SOURCES, blocking_duplicates, request_of
from ariacluster_node.state.redownload import without_files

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


def _reachable_duplicate(state: ClusterState, duplicate: Task, spec: TaskSpec) -> Task:
    """Return the task to name in the refusal of a duplicate: preferably one whose files are on a node that is online."""
    folders = folders_of(state.members)
    for task in (duplicate, *islice(state.duplicates_of(spec, newest_first=True), MAX_SOURCES)):
        holders = [folders[copy.folder] for copy in copies_with_files(task, folders)]
        if task.result is None or not all(folder.is_lost or folder.members[0].vote_released for folder in holders):
            return task
    return duplicate


def add_files(state: ClusterState, task: Task, result: Result, reported: Copy | None, at: int) -> Outcome:
    """Record the result of a download whose files are now in its node's download folder.

    The task becomes completed, or delivering if other folders must get the files. `reported` is the copy that the node has
    described, if any.
    """
    # A dry run has nothing to copy or deliver. A group of the hub mirror may be empty, too, but needs its keeper later.
    if not (result.file_count or task.is_group):
        task = replace(task, result=result, copies=(), delivery_due=False)
        return state.transition(task, "complete", at, not_before=0, **NO_DATA)
    node = task.node or ""
    registered_folder = state.members[node].folder if node in state.members else node
    folder, folders = reported.folder if reported else registered_folder, folders_of(state.members)
    seeding = Seeding.ACTIVE if will_seed(task) else Seeding.NONE
    task = replace(task, result=replace(result, folder=folder), seeding=seeding)
    task = keepers.with_keepers_of_download(task, folder, folders, at)
    paths = reported.paths if reported else None
    stored = replace(keepers.copy_or_empty(task, folder), state=CopyState.STORED, paths=paths, damage="")
    task = keepers.with_arrival(task, _with_kept(state, task, stored, result.kept), folders, at)
    if not is_delivered(task, folders):
        return state.transition(task, "deliver", at, not_before=0, **NO_DATA)
    return state.transition(keepers.with_stand_in_keepers(task, folders, at), "complete", at, not_before=0, **NO_DATA)


def retry_copies(state: ClusterState, task: Task, at: int) -> Outcome:
    """Resume a canceled delivery, or let the folders whose copies have failed or were given up try again now."""
    if task.state is TaskState.CANCELED:
        return state.transition(task, "redeliver", at)
    if not any(map(has_failed, task.copies)):
        return state.transition(task, "retry", at)  # There is nothing to retry, so this returns the usual refusal.
    # A copy that a user has removed stays left out.
    copies = (
        replace(copy, error="", left_out=copy.left_out and not copy.is_keeper, lost_files=()) for copy in task.copies
    )
    state.put(keepers.with_copies(task, copies, at))
    return None


def with_target(state: ClusterState, task: Task, deliver_to: str | None, at: int) -> Task:
    """Return the task with another `deliver_to`, and with the keepers and the state that follow from it."""
    folders = folders_of(state.members)
    task = keepers.with_edited_target(replace(task, spec=replace(task.spec, deliver_to=deliver_to)), folders, at)
    return _after_request(task, folders, at)


def _redirect(state: ClusterState, task: Task, command: Redirect, at: int) -> Outcome:
    redirection = Redirection(state.members.values(), state.removed_members.values())
    spec = redirection.spec(task) if command.keeps_tags else redirection.spec_with_fewer_tags(task)
    replaced_keepers = redirection.replaced_keepers(task)
    if spec is task.spec and not replaced_keepers:
        return None
    folders = folders_of(state.members)
    for keeper, successors in replaced_keepers:
        task = keepers.with_replaced_keeper(task, keeper, successors, folders, at)
    # Only a task that still waits for its target is delivered to the new one. The leader then makes that one a keeper.
    task = replace(task, spec=spec, delivery_due=task.delivery_due and bool(spec.deliver_to))
    # A task whose files are lost keeps its state, because the user decides whether they are downloaded again.
    state.put(_after_request(task, folders, at) if copies_with_files(task, folders) else task)
    return None


def _want_copy(state: ClusterState, task: Task, command: WantCopy, at: int) -> Outcome:
    folders, copy = folders_of(state.members), keepers.copy_or_empty(task, command.folder)
    if task.state is TaskState.CANCELED or not command.job or command.folder == command.replaces:
        return _OUTDATED
    if command.job is CopyJob.DELIVERY and command.folder not in due_targets(task, folders):
        return _OUTDATED
    if command.job is CopyJob.RULE and copy.left_out:
        return _OUTDATED
    if command.replaces and copy.replaces not in ("", command.replaces):
        return Refusal("conflict", message("file_error.moving", name=name_of(task)))
    if task.is_for_hub_mirror and command.job is CopyJob.USER:
        task = replace(task, is_claimed=True)
    task = keepers.with_stand_in_keepers(task, folders, at)
    task = keepers.with_job(task, command.folder, command.job, at, command.replaces)
    state.put(task if command.job is CopyJob.RULE else _after_request(task, folders, at))
    return None


def _release_copy(state: ClusterState, task: Task, command: ReleaseCopy, at: int) -> Outcome:
    if task.state not in DOWNLOADED:
        return Refusal("conflict", message("file_error.unfinished", name=name_of(task), state=task.state))
    folders, copy = folders_of(state.members), task.copy_in(command.folder)
    if copy is None or command.folder not in folders:
        return _OUTDATED
    others = [other for other in keepers_of(task, folders) if other is not copy]
    if not any(other.state in (CopyState.STORED, CopyState.AWAY) for other in others):
        return Refusal(
            "conflict", message_about(task, "file_error.only_copy", node=folders[copy.folder].node_for(task).name)
        )
    if isinstance(task.spec.copies, int):
        # The user wants to free space, so no other folder is to get a copy instead.
        task = replace(task, spec=replace(task.spec, copies=min(task.spec.copies, len(others))))
    # As in a move, the keepers read all their bytes first, because a disk can corrupt files silently.
    for other in others:
        task = keepers.with_copy(task, replace(other, verify=other.state in (CopyState.STORED, CopyState.AWAY)), at)
    state.put(_after_delivery(keepers.without_copy(task, copy, folders, at), folders, at))
    return None


def cancel_copies(state: ClusterState, task: Task, at: int) -> bool:
    """Cancel the pending copies, moves and deliveries of a task that was completed before. Return False if there are none."""
    folders = folders_of(state.members)
    has_failed_later = task.is_group and task.state is TaskState.FAILED and task.has_arrived
    if task.state is TaskState.COMPLETED:
        requests = [copy for copy in task.copies if copy.job >= CopyJob.USER]
    elif task.state is TaskState.DELIVERING or has_failed_later:
        requests = [copy for copy in task.copies if _is_later_request(task, copy, folders)]
    else:
        return False
    canceled = replace(task, delivery_due=False) if _was_completed(task, folders) else task
    for copy in requests:
        canceled = keepers.with_copy(canceled, keepers.without_job(copy), at)
    if canceled == task:
        return False
    state.put(_after_delivery(canceled, folders, at))
    return True


def _was_completed(task: Task, folders: Folders) -> bool:
    """Return whether the task is completed, or is a group that is delivering again only because it has got a new target."""
    if task.state is TaskState.COMPLETED:
        return True
    # With `copies`, the files may have reached other keepers before the first target.
    had_arrived = not task.spec.copies and task.has_arrived
    is_target_awaited = any(folders[folder].takes_files for folder in due_targets(task, folders))
    return task.is_group and had_arrived and is_target_awaited


def _is_later_request(task: Task, copy: Copy, folders: Folders) -> bool:
    """Return whether a folder waits for the files because of a later request: a copy, a move, or the same link added again."""
    if copy.job is CopyJob.USER:
        return True
    if copy.job is not CopyJob.DELIVERY or copy.arrived_at:
        return False
    if copy.folder in target_folders(task, folders):
        return _was_completed(task, folders)
    return is_awaited_in(copy, folders) and task.has_arrived


def _cancel_copy(state: ClusterState, task: Task, command: CancelCopy, at: int) -> Outcome:
    if (copy := task.copy_in(command.folder)) and copy.job is command.job:
        state.put(keepers.with_copy(task, keepers.without_job(copy), at))
    return None


def _report_copy(state: ClusterState, task: Task, command: ReportCopy, at: int) -> Outcome:
    known = task.copy_in(command.folder)
    if command.expected != copy_hash(known) or command.manifest != (task.result.manifest if task.result else ""):
        return _OUTDATED
    before, folders = known or keepers.copy_or_empty(task, command.folder), folders_of(state.members)
    # A report can change a copy's state only if the task has a result, and never to partial: only running a group does that.
    if command.state is not before.state and (task.result is None or command.state is CopyState.PARTIAL):
        return _OUTDATED
    if reason := _final_error(state, task, before, command.error):
        return _fail_delivery(state, task, FILE_EXISTS, reason, at, is_final=True)
    copy = replace(before, state=command.state, paths=command.paths, damage=command.damage, error=command.error)
    copy = _with_kept(state, task, copy, command.kept)
    if command.verified or command.state is CopyState.WANTED:
        copy = replace(copy, verify=False)
    if command.verified and command.state is CopyState.PARTIAL:
        copy = replace(copy, lost_files=command.lost_files[:MAX_LOST_FILES])
    # A report of a finished repair can be a new loss, too: a user may have removed the repaired file in the meantime.
    if command.state is CopyState.DAMAGED and (before.state is not CopyState.DAMAGED or command.arrived):
        is_repeated = not set(command.lost_files).isdisjoint(before.lost_files)
        lost_files = (*before.lost_files, *command.lost_files)[-MAX_LOST_FILES:]
        copy = replace(copy, lost_files=lost_files, left_out=is_repeated if copy.is_keeper else copy.left_out)
    if command.state is CopyState.STORED and command.damage:
        # The file may have been changed. Without a validator, no other task copies it instead of downloading.
        task = replace(task, validator="")
    if command.arrived:
        is_new_copy = before.state is not CopyState.STORED and task.state is TaskState.COMPLETED
        if is_new_copy and (folder := folders.get(copy.folder)):
            left = folders.get(before.replaces)  # For a move, this is the folder that loses its copy.
            state.note(Kind.TASK_COPIED, folder.node_for(task).id, left.node_for(task).name if left else "", task=task)
    if known is None:
        task = keepers.with_found_copy(task, copy, at)
    elif command.arrived:
        task = keepers.with_arrival(task, copy, folders, at)
    else:
        task = keepers.with_reported_copy(task, copy, at)
    state.put(_after_delivery(task, folders, at))
    return None


def _with_kept(state: ClusterState, task: Task, copy: Copy, kept: KeptFiles | None) -> Copy:
    """Return the copy with the list of files that were not overwritten, such as a user's edits. A new one causes an event."""
    if kept is None or not copy.is_keeper:
        return replace(copy, kept=None)
    known = copy.kept.paths if copy.kept else ()
    new = [path for path in kept.paths if path not in known]
    if new and (folder := folders_of(state.members).get(copy.folder)):
        state.note(Kind.FILES_KEPT, folder.node_for(task).id, new[0], task=task)
    return replace(copy, kept=kept)


def _final_error(state: ClusterState, task: Task, copy: Copy, error: str) -> str:
    """Return the message with which a delivering task fails because of this copy's error; empty if it doesn't fail.

    It fails if its delivery depends on the copy, and only the user can help, for example because the file name is taken.
    """
    folders = folders_of(state.members)
    if task.state is not TaskState.DELIVERING or cause_of(error) not in _FINAL_CAUSES:
        return ""
    if not task.is_group:
        return error if target_folders(task, folders) == [copy.folder] else ""
    may_be_replaced = copy.job is CopyJob.RULE and task.spec.copies != ALL
    # If a user's copy or move fails, only that copy is affected. The group stays complete for its other keepers.
    is_own_problem = copy.job is CopyJob.USER and cause_of(error) is not Cause.NO_ORIGINAL
    if may_be_replaced or is_own_problem or copy.folder not in folders:
        return ""
    return message("group.on_node", node=folders[copy.folder].node_for(task).name, error=error)


def _after_request(task: Task, folders: Folders, at: int) -> Task:
    """Return the task in the state that follows from a user's change of its keepers."""
    # A completed file stays completed, because aria2 clients rely on that.
    if task.is_group and task.state is TaskState.COMPLETED and is_awaited(task, folders):
        task = after_transition(task, "add_keeper", at)
    return _after_delivery(task, folders, at)


def _after_delivery(task: Task, folders: Folders, at: int) -> Task:
    """Return a delivering task as completed if its keepers have the files; otherwise unchanged."""
    if task.state is not TaskState.DELIVERING or not is_delivered(task, folders):
        return task
    return after_transition(keepers.with_stand_in_keepers(task, folders, at), "arrive", at)


def _finish_delivery(state: ClusterState, task: Task, _command: FinishDelivery, at: int) -> Outcome:
    folders = folders_of(state.members)
    if not has_nothing_to_deliver(task, folders):
        if (delivered := _after_delivery(task, folders, at)) is not task:
            state.put(delivered)
        return None
    # If a single download has reached a keeper before, it fails instead of being downloaded and delivered a second time.
    # A group can always run again, because it fetches only the missing files.
    is_final = not task.is_group and task.has_arrived
    return _fail_delivery(state, task, 0, "failure.undelivered", at, is_final=is_final)


def _drop_copy(state: ClusterState, task: Task, command: DropCopy, at: int) -> Outcome:
    if (copy := task.copy_in(command.folder)) is None or not may_drop(task, command.folder, command.kept):
        return Refusal("conflict", message("file_error.last_copy", name=name_of(task)))
    if is_seeded_from(task, copy.folder, state.members):
        return Refusal("conflict", message("copy.stays_seeding", id=task.id))
    if copy.state is not CopyState.PARTIAL:
        # The state `DROPPING` keeps this copy from counting as proof if a user makes its folder a keeper again.
        # A partial copy needs no such mark, because it never counts as proof.
        state.put(keepers.with_copy(task, replace(copy, state=CopyState.DROPPING, verify=False), at))
    return None


def _fail_delivery(state: ClusterState, task: Task, code: int, reason: str, at: int, *, is_final: bool) -> Outcome:
    """Give up the task's result and record a failed attempt. The task is downloaded again, unless `is_final` is set."""
    # An attempt that had already failed when it reported its files must not count twice.
    earlier_failures = min(task.failed_attempts, task.attempt - 1)
    emptied = replace(without_files(state, task, at), failed_attempts=earlier_failures)
    if is_final and task.is_group and task.result:  # Other keepers still have all files, so show them as progress.
        emptied = replace(
            emptied, checkpoint=Checkpoint(task.result.total_bytes, completed_files=task.result.file_count)
        )
    failure = Fail(task.id, task.attempt, FailureKind.NODE, code, reason, 0, permanent=is_final)
    return failure_handlers.fail(state, emptied, failure, at)


def _verify(state: ClusterState, task: Task, _command: Verify, at: int) -> Outcome:
    has_stopped = task.state in (*INACTIVE, TaskState.PAUSED)
    if task.result is None and not (task.is_group and has_stopped):
        key = "file_error.unfinished" if task.is_group else "file_error.none"
        return Refusal("invalid_transition", message(key, name=name_of(task), state=task.state))
    # A group without a result has only partial copies, whose finished files can be checked.
    skipped = (*INCOMPLETE, CopyState.DROPPING) if task.result else (CopyState.WANTED,)
    copies = (replace(copy, verify=copy.state not in skipped) for copy in task.copies)
    state.put(keepers.with_copies(task, copies, at))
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
    until = max(command.until, task.shared_with_key_until(command.key))
    if (until, command.key) != (task.shared_until, task.share_key):
        state.put(replace(task, shared_until=until, share_key=command.key))
    return None


def _revoke_links(state: ClusterState, task: Task, _command: RevokeLinks, _at: int) -> Outcome:
    state.put(replace(task, link_revision=task.link_revision + 1, shared_until=0))
    return None


HANDLERS: dict[type, Callable[[ClusterState, Task, Any, int], Outcome]] = {
    WantCopy: _want_copy,
    CancelCopy: _cancel_copy,
    ReleaseCopy: _release_copy,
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
