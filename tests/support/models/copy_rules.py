"""The part of `invariants` about finished files: which commands are refused, and what the others may and must change."""

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from ariacluster.domain.member import Member
from ariacluster.domain.task import DOWNLOADED, Copy, CopyJob, CopyRole, CopyState, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec, spec_hash
from ariacluster_node.state import retry
from ariacluster_node.state.commands import (
    Cancel,
    CancelCopy,
    Command,
    DropCopy,
    Edit,
    FinishDelivery,
    ReleaseCopy,
    ReportCopy,
    Retry,
    Verify,
    WantCopy,
)
from ariacluster_node.state.file_locations import copy_hash, folders_of

Members = Mapping[str, Member]


def named(spec: TaskSpec, members: Iterable[Member]) -> list[Member]:
    return [member for member in members if spec.deliver_to in ("all", member.id, member.name)]


def holders(task: Task, members: Members) -> list[Member]:
    folders = {copy.folder for copy in task.copies if copy.state not in (CopyState.WANTED, CopyState.DAMAGED)}
    return [member for member in members.values() if member.folder in folders]


def _keepers(task: Task, members: Members) -> dict[str, Copy]:
    folders = {member.folder for member in members.values()}
    return {copy.folder: copy for copy in task.copies if copy.role is CopyRole.KEEPER and copy.folder in folders}


def judge_reopening(before: Task, after: Task, members: Members) -> dict[str, Any]:
    """Check the copies of a task that is to be downloaded again. Return the fields that depend on them."""
    assert _keepers(after, members).keys() >= _keepers(before, members).keys(), "a keeper stays a keeper"
    assert all(copy.state is CopyState.WANTED for copy in after.copies)
    assert after.delivery_due or not before.delivery_due, "the first target is still awaited"
    assert after.delivery_due or _keepers(after, members) or not after.spec.deliver_to, "the files must go somewhere"
    return {"result": None, "copies": after.copies, "delivery_due": after.delivery_due}


def judge_target(before: Task, after: Task) -> dict[str, Any]:
    """Check the copies after an edit. Return the fields that depend on the target."""
    if before.spec.deliver_to == after.spec.deliver_to:
        return {}
    for copy in before.copies:
        stays = copy.role is CopyRole.KEEPER and copy.arrived_at
        assert not stays or any(one.folder == copy.folder and one.role is CopyRole.KEEPER for one in after.copies)
    assert after.delivery_due == bool(after.spec.deliver_to)
    return {"copies": after.copies, "delivery_due": after.delivery_due}


def _targets(task: Task, members: Members) -> set[str]:
    return {member.folder for member in named(task.spec, members.values())}


def _is_reachable(member: Member) -> bool:
    return not (member.lost_since or member.folder_away)


def _has_arrived(task: Task, members: Members) -> bool:
    """Return whether the first target and one keeper have got the files, and no available folder waits for a delivery."""
    ready = {m.folder for m in members.values() if _is_reachable(m) and not m.vote_released and m.drain_until is None}
    awaited = [copy for copy in task.copies if copy.job is CopyJob.DELIVERY and copy.folder in ready]
    if keepers := _keepers(task, members).values():
        has_files = any(copy.state is CopyState.STORED or not copy.job for copy in keepers)
    else:
        folders = {member.folder for member in members.values()}
        has_files = any(copy.state is CopyState.STORED and copy.folder in folders for copy in task.copies)
    return has_files and not awaited and not task.delivery_due


def _is_later_request(task: Task, copy: Copy, members: Members) -> bool:
    ready = folders_of(members).get(copy.folder)
    is_new = copy.job is CopyJob.DELIVERY and not copy.arrived_at and ready is not None and ready.takes_files
    is_further = is_new and copy.folder not in _targets(task, members) and any(one.arrived_at for one in task.copies)
    return copy.job is CopyJob.USER or is_further


def _has_lost_files(task: Task, members: Members) -> bool:
    return task.state is TaskState.DELIVERING and not holders(task, members)


def affects_only_files(command: Command, task: Task, members: Members) -> bool:
    """Return whether a user's command for a task is about its copies."""
    match command:
        case Retry() if task.state in DOWNLOADED:
            return any(task.state is TaskState.COMPLETED or _is_reachable(one) for one in holders(task, members))
        case Retry() | Edit():
            return task.result is not None
        case Cancel() if task.state is TaskState.DELIVERING:
            return any(_is_later_request(task, copy, members) for copy in task.copies)
    return isinstance(command, Cancel) and task.state is TaskState.COMPLETED


def expected_refusal(command: Command, task: Task | None, members: Members) -> str | None:
    if task is None:
        return "task_not_found"
    code, allowed = "conflict", True
    match command:
        case WantCopy(_, folder, job, replaces):
            is_due = task.delivery_due or (task.state is not TaskState.COMPLETED and not _keepers(task, members))
            is_named = job is not CopyJob.DELIVERY or (is_due and folder in _targets(task, members))
            is_left_out = job is CopyJob.RULE and any(one.folder == folder and one.left_out for one in task.copies)
            moves_other = any(one.folder == folder and one.replaces not in ("", replaces) for one in task.copies)
            allowed = bool(job) and is_named and folder != replaces and task.state is not TaskState.CANCELED
            allowed &= not (replaces and moves_other) and not is_left_out
        case ReleaseCopy(_, folder):
            others = [copy for copy in _keepers(task, members).values() if copy.folder != folder]
            allowed = any(copy.state in (CopyState.STORED, CopyState.AWAY) for copy in others)
            allowed &= task.state in DOWNLOADED and folder in folders_of(members) and task.copy_in(folder) is not None
        case ReportCopy():
            is_current = command.expected == copy_hash(task.copy_in(command.folder))
            is_known = command.manifest == (task.result.manifest if task.result else "")
            allowed = is_current and is_known and (task.result is not None or command.state is CopyState.WANTED)
            allowed &= command.state is not CopyState.PARTIAL  # only groups have partial copies
        case DropCopy(_, folder, kept):
            stored = {copy.folder for copy in task.copies if copy.state is CopyState.STORED and copy.is_keeper}
            own = task.copy_in(folder)
            if own and own.left_out:
                is_enough = bool(kept)
            elif task.spec.copies == "all":
                is_enough = False
            else:
                is_enough = len(set(kept)) >= int(task.spec.copies or 1)
            is_temporary = own is not None and own.role is not CopyRole.KEEPER
            allowed = is_temporary and is_enough and task.state is TaskState.COMPLETED and set(kept) <= stored
            seeder = members.get(task.node or "") if task.seeding else None
            allowed &= seeder is None or seeder.folder != folder
        case Verify():
            code, allowed = "invalid_transition", task.result is not None
        case Retry():
            has_failed = any(copy.error or (copy.left_out and copy.role is CopyRole.KEEPER) for copy in task.copies)
            code, allowed = "invalid_transition", task.state is TaskState.CANCELED or has_failed
        case Cancel():
            has_jobs = any(copy.job >= CopyJob.USER for copy in task.copies)
            code, allowed = "invalid_transition", task.delivery_due or has_jobs
        case Edit(_, spec):
            may_seed = task.torrent and task.state in DOWNLOADED
            old = replace(task.spec, options=spec.options, node=spec.node, tags=spec.tags) if may_seed else task.spec
            if replace(old, deliver_to=spec.deliver_to, copies=spec.copies) != spec:
                return "invalid_transition"
            allowed = spec == task.spec or command.expected_hash == spec_hash(task.spec)
    return None if allowed else code


def makes_change(command: Command, task: Task, members: Members) -> bool:
    match command:
        case CancelCopy(_, folder, job):
            return any((copy.folder, copy.job) == (folder, job) for copy in task.copies)
        case FinishDelivery() if _has_lost_files(task, members):
            return True
        case FinishDelivery():
            return task.state is TaskState.DELIVERING and _has_arrived(task, members)
        case Edit(_, spec):
            return spec != task.spec
    return True


def judge_download(before: Task, after: Task, members: Members) -> dict[str, Any]:
    """Check the copies at the end of a download. Return the fields that depend on them."""
    folder = members[node].folder if (node := after.node or "") in members else node
    own, targets = after.copy_in(folder), _targets(before, members)
    assert (
        own and after.result and (own.state, own.job, after.result.folder) == (CopyState.STORED, CopyJob.NONE, folder)
    )
    assert [copy for copy in after.copies if copy.state is not CopyState.WANTED] == [own]
    if before.delivery_due:
        assert _keepers(after, members).keys() >= targets, "the targets are keepers"
        assert after.delivery_due == (folder not in targets) or any(copy.replaces for copy in before.copies)
    if not before.copies:
        assert own.is_keeper == (folder in targets or not before.spec.deliver_to)
    state = TaskState.COMPLETED if _has_arrived(after, members) else TaskState.DELIVERING
    return {"copies": after.copies, "delivery_due": after.delivery_due, "state": state}


def _completing_node(before: Task, after: Task, members: Members) -> str:
    """Return the node that the history names for a delivery: the last to get the files, else the first that has them."""
    done = [copy.folder for copy in after.copies if copy.role is CopyRole.KEEPER and not copy.job]
    last = [copy.folder for copy in before.copies if copy.job and copy.folder in done]
    folder = next((one for one in done if one in last), next(iter(done), ""))
    if after.result is None or folder in ("", after.result.folder):
        return after.node or ""
    nodes = folders_of(members).get(folder)
    return nodes.node_for(after).id if nodes else ""


def judge(command: Command, before: Task, after: Task, members: Members) -> list[tuple[str, str]]:
    """Check a change, and return the kind and node of each history entry that it must cause."""
    if isinstance(command, FinishDelivery) and _has_lost_files(before, members):
        assert after.result is None
        judge_reopening(before, after, members)
        # The loss always counts as a failed attempt, except the first one of an aria2 client's task.
        counts = not before.spec.from_rpc or retry.counts_as_attempt(before, after.failures[-1])
        assert after.failed_attempts == min(before.failed_attempts, before.attempt - 1) + counts
        return [("task_failed" if after.state is TaskState.FAILED else "task_attempt_failed", before.node or "")]
    spec = command.spec if isinstance(command, Edit) else before.spec
    if isinstance(command, ReleaseCopy) and isinstance(spec.copies, int):
        spec = replace(spec, copies=min(spec.copies, len(_keepers(after, members))))
    judge_target(before, after)
    if before.delivery_due and not after.delivery_due and isinstance(command, ReportCopy):
        moved = before.copy_in(command.folder)
        assert command.arrived and {command.folder, moved and moved.replaces} & _targets(before, members)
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
        assert any(copy.state is CopyState.STORED and copy.is_keeper for copy in after.copies), (
            "the last copy is dropped"
        )
    if before.state is not TaskState.COMPLETED is after.state:
        assert _has_arrived(after, members), "completed before its files have arrived"
        assert any(copy.arrived_at or copy.state is CopyState.STORED for copy in after.copies), (
            "completed without files"
        )
        events = [("task_completed", _completing_node(before, after, members))]
    else:
        assert before.state is after.state or isinstance(command, Retry)
        events = [("task_edited", "")] * isinstance(command, Edit) + [("task_retried", "")] * isinstance(command, Retry)
    if isinstance(command, ReportCopy) and command.arrived and before.state is TaskState.COMPLETED:
        was_there = any((copy.folder, copy.state) == (reported, CopyState.STORED) for copy in before.copies)
        events += [("task_copied", "")] * (not was_there and any(m.folder == reported for m in members.values()))
    return events
