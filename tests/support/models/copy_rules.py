"""The part of `invariants` about finished files: which commands are refused, and what the others may and must change."""

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from ariacluster.domain.member import Member
from ariacluster.domain.task import DOWNLOADED, Copy, CopyJob, CopyState, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec, spec_hash
from ariacluster_node.state.commands import (
    Cancel,
    CancelCopy,
    Command,
    DropCopy,
    Edit,
    FinishDelivery,
    ReportCopy,
    Retry,
    Verify,
    WantCopy,
)
from ariacluster_node.state.file_locations import copy_hash, folders_of

Members = Mapping[str, Member]

STOPPED = (TaskState.FAILED, TaskState.CANCELED)


def named(spec: TaskSpec, members: Iterable[Member]) -> list[Member]:
    return [member for member in members if spec.deliver_to in ("all", member.id, member.name)]


def holders(task: Task, members: Members) -> list[Member]:
    folders = {copy.folder for copy in task.copies if copy.state not in (CopyState.WANTED, CopyState.DAMAGED)}
    return [member for member in members.values() if member.folder in folders]


def user_jobs(task: Task) -> tuple[Copy, ...]:
    """Return the copies that stay when a task is downloaded again: those that a user has asked for, without files."""
    asked = [copy for copy in task.copies if copy.job is CopyJob.USER]
    return tuple(Copy(folder=one.folder, state=CopyState.WANTED, job=one.job, replaces=one.replaces) for one in asked)


def _targets(task: Task, members: Members) -> set[str]:
    return {member.folder for member in named(task.spec, members.values())}


def _is_reachable(member: Member) -> bool:
    return not (member.lost_since or member.folder_away)


def _has_arrived(task: Task, members: Members) -> bool:
    arrived, targets = {copy.folder for copy in task.copies if copy.delivered}, _targets(task, members)
    ready = {m.folder for m in members.values() if _is_reachable(m) and not m.vote_released and m.drain_until is None}
    return bool(arrived & targets) and targets & ready <= arrived


def _has_lost_files(task: Task, members: Members) -> bool:
    return task.state is TaskState.DELIVERING and not holders(task, members)


def affects_only_files(command: Command, task: Task, members: Members) -> bool:
    """Return whether a user's command for a task is about its copies."""
    match command:
        case Retry() if task.state in DOWNLOADED:
            return any(task.state is TaskState.COMPLETED or _is_reachable(one) for one in holders(task, members))
        case Retry() | Edit():
            return task.result is not None
    return isinstance(command, Cancel) and task.state is TaskState.COMPLETED


def expected_refusal(command: Command, task: Task | None, members: Members) -> str | None:
    if task is None:
        return "task_not_found"
    code, allowed = "conflict", True
    match command:
        case WantCopy(_, folder, job, replaces):
            is_named = job is not CopyJob.DELIVERY or folder in _targets(task, members)
            moves_other = any(one.folder == folder and one.replaces not in ("", replaces) for one in task.copies)
            allowed = bool(job) and is_named and folder != replaces and task.state not in STOPPED
            allowed &= not (replaces and moves_other)
        case ReportCopy():
            is_current = command.expected == copy_hash(task.copy_in(command.folder))
            is_known = command.manifest == (task.result.manifest if task.result else "")
            allowed = is_current and is_known and (task.result is not None or command.state is CopyState.WANTED)
            allowed &= command.state is not CopyState.PARTIAL  # only groups have partial copies
        case DropCopy(_, folder, kept):
            stored = {copy.folder for copy in task.copies if copy.state is CopyState.STORED and copy.folder != folder}
            is_temporary = any(copy.is_temporary and copy.folder == folder for copy in task.copies)
            is_enough = task.spec.copies != "all" and len(set(kept)) >= int(task.spec.copies or 1)
            is_idle = all(copy.job is not CopyJob.DELIVERY for copy in task.copies)
            allowed = is_temporary and is_enough and is_idle and set(kept) <= stored
        case Verify():
            code, allowed = "invalid_transition", task.result is not None
        case Retry():
            has_failed = any(copy.error or copy.left_out for copy in task.copies)
            code, allowed = "invalid_transition", task.state is TaskState.CANCELED or has_failed
        case Cancel():
            has_jobs = any(copy.job >= CopyJob.USER for copy in task.copies)
            code, allowed = "invalid_transition", task.delivery_due or has_jobs
        case Edit(_, spec):
            options = spec.options if task.seeding else task.spec.options
            if (
                task.state in STOPPED
                or replace(task.spec, options=options, deliver_to=spec.deliver_to, copies=spec.copies) != spec
            ):
                return "invalid_transition"
            ends_empty = task.state is TaskState.DELIVERING and not (spec.deliver_to or holders(task, members))
            allowed = spec == task.spec or (command.expected_hash == spec_hash(task.spec) and not ends_empty)
    return None if allowed else code


def makes_change(command: Command, task: Task, members: Members) -> bool:
    match command:
        case CancelCopy(_, folder, job):
            return any((copy.folder, copy.job) == (folder, job) for copy in task.copies)
        case FinishDelivery() if _has_lost_files(task, members):
            return True
        case FinishDelivery():
            return task.delivery_due and task.state not in STOPPED and _has_arrived(task, members)
        case Edit(_, spec):
            return spec != task.spec
    return True


def judge_download(before: Task, after: Task, members: Members) -> dict[str, Any]:
    """Check the copies at the end of a download. Return the fields that depend on them."""
    folder = members[node].folder if (node := after.node or "") in members else node
    own, *others = after.copies
    assert (own.folder, own.state, own.original, own.job) == (folder, CopyState.STORED, True, CopyJob.NONE)
    assert others == [copy for copy in before.copies if copy.folder != folder]
    is_due = bool(before.spec.deliver_to) and _targets(before, members) != {folder}
    state = TaskState.DELIVERING if is_due else TaskState.COMPLETED
    return {"copies": after.copies, "delivery_due": is_due, "state": state}


def judge(command: Command, before: Task, after: Task, members: Members) -> list[tuple[str, str]]:
    """Check a change, and return the kind and node of each history entry that it must cause."""
    if isinstance(command, FinishDelivery) and _has_lost_files(before, members):
        assert (after.result, after.copies) == (None, user_jobs(before))
        assert after.failed_attempts == min(before.failed_attempts + 1, before.attempt)
        return [("task_failed" if after.state is TaskState.FAILED else "task_attempt_failed", before.node or "")]
    spec = command.spec if isinstance(command, Edit) else before.spec
    free = {name: getattr(after, name) for name in ("copies", "state", "delivery_due", "updated_at")}
    assert after == replace(before, spec=spec, **free)
    reported = command.folder if isinstance(command, ReportCopy | DropCopy) else None
    states = [
        {
            copy.folder: copy.state
            for copy in task.copies
            if copy.state is not CopyState.WANTED and copy.folder != reported
        }
        for task in (before, after)
    ]
    assert states[0] == states[1], "only a folder itself knows what it has"
    if isinstance(command, DropCopy):
        assert any(copy.state is CopyState.STORED for copy in after.copies), "the last copy is dropped"
    if before.state is not TaskState.COMPLETED is after.state:
        assert not spec.deliver_to or _has_arrived(after, members), "completed before its files have arrived"
        assert spec.deliver_to or holders(after, members), "completed without files"
        folder = folders_of(members).get(after.copies[0].folder)
        node = after.node if after.copies[0].original else folder.node_for(after).id if folder else ""
        events = [("task_completed", node or "")]
    else:
        assert before.state is after.state or isinstance(command, Retry)
        events = [("task_edited", "")] * isinstance(command, Edit) + [("task_retried", "")] * isinstance(command, Retry)
    if isinstance(command, ReportCopy) and command.arrived and before.state is TaskState.COMPLETED:
        was_there = any((copy.folder, copy.state) == (reported, CopyState.STORED) for copy in before.copies)
        events += [("task_copied", "")] * (not was_there and any(m.folder == reported for m in members.values()))
    return events
