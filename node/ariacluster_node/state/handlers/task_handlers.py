"""Apply the commands that add, assign, run, change and end a task."""

from collections.abc import Callable
from typing import Any

import msgspec

from ariacluster import credential_detection
from ariacluster.domain.aria2_options import CHECK_INTEGRITY, have_same_files, start_options
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.documents.file_selection import same_selection
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.seeding import asks_for_more, can_seed, ratio_of, wants_seeding
from ariacluster.domain.task import (
    DOWNLOADED,
    FINAL,
    MAX_BITFIELD_BYTES,
    NO_DATA,
    SYNCED_ON_SCHEDULE,
    CopyState,
    Result,
    Seeding,
    Task,
    TaskState,
)
from ariacluster.domain.task_spec import Document, SyncCheck, TaskSpec, spec_hash, spec_size
from ariacluster.domain.url_parser import has_token
from ariacluster.messages import message
from ariacluster_node.state import file_locations, keepers, trust
from ariacluster_node.state.cluster_state import ClusterState, message_about
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Complete,
    CompleteEarlier,
    Edit,
    Fail,
    HandoffDone,
    Move,
    Outcome,
    Pause,
    RecordDocument,
    RecordSeeding,
    RecordSyncCheck,
    Refusal,
    Release,
    Relink,
    Resume,
    Retry,
    SetCheckpoint,
    SetFileInfo,
    SetQueuePosition,
    Start,
    StopSeeding,
    Submit,
    Sync,
    SyncKind,
    UseSpare,
    Withdraw,
)
from ariacluster_node.state.delivery_rules import with_defaults
from ariacluster_node.state.duplicates import normalize_url
from ariacluster_node.state.file_locations import (
    Folders,
    able_seeders,
    accepts_moved_files,
    folders_of,
    followers_of,
    keepers_of,
    keeping_folders,
    named_folders,
    target_folders,
)
from ariacluster_node.state.handlers import failure_handlers, file_handlers, private_torrents
from ariacluster_node.state.handlers.failure_handlers import MAX_HOLD_MS
from ariacluster_node.state.origin_servers import hash_links, origins_of
from ariacluster_node.state.queries import same_files
from ariacluster_node.state.queue import AGE_MS, MAX_POSITION, queue_position
from ariacluster_node.state.redownload import without_files
from ariacluster_node.state.retry import awaited_login

MAX_TASKS = 250_000
"""The most tasks that a cluster accepts, because every node keeps all of them in memory: about 2 KB each."""

MAX_SPEC_BYTES = 256 * 1024 * 1024
"""The limit for the total size of all task specs, because every node keeps them in memory."""


def submit(state: ClusterState, command: Submit, at: int) -> Outcome:
    """Add a new task to the state, unless the request is a repetition, a duplicate or over the limits."""
    known = state.tasks.get(command.task)
    if known is not None:
        is_same_request = command.request_hash != 0 and known.request_hash == command.request_hash
        is_repeated = known.spec == command.spec or is_same_request
        return None if is_repeated else Refusal("task_exists", message("refused.task_exists", id=command.task))
    if command.task in state.removed_ids:
        return Refusal("task_removed", message("refused.task_removed", id=command.task))
    try:
        spec = with_defaults(command.spec, state) if command.resolve_delivery else command.spec
    except InvalidInput as error:
        return Refusal(error.code, error.message, field=error.field or "")
    if spec.group and (refusal := keepers.refuse_taken_folder(state, spec)):
        return refusal
    source = file_handlers.source_for(state, spec) if command.reject_duplicate else ""
    if isinstance(source, Refusal):
        return source
    if len(state.tasks) >= MAX_TASKS or state.spec_bytes >= MAX_SPEC_BYTES:
        return Refusal("too_many_tasks", message("refused.too_many_tasks", n=len(state.tasks)))
    # `latest_submit_at` ignores a clock that is slightly behind, so that tasks queue in the order of submission. But it must go
    # back after a submit from a clock far in the future, or all later tasks would get the same time, and low priorities starve.
    if not 0 <= state.latest_submit_at - at <= AGE_MS:
        state.latest_submit_at = at
    task = Task(
        id=command.task,
        spec=spec,
        seq=state.next_seq,
        state=TaskState.PAUSED if command.paused else TaskState.PENDING,
        queue_position=queue_position(state.latest_submit_at, spec.priority),
        size=_known_size(spec),
        source=source,
        not_before=0 if command.paused else _not_before(spec.not_before, at),
        delivery_due=bool(spec.deliver_to) and not command.is_target_implied,
        request_hash=command.request_hash,
        created_at=at,
        updated_at=at,
    )
    if task.is_group:
        folders = folders_of(state.members)
        task = keepers.with_awaited_keeper(keepers.with_keepers(task, target_folders(task, folders), at), state)
    state.put(task)
    state.next_seq += 1
    return None


def _known_size(spec: TaskSpec) -> int:
    """Return the size in bytes that a new task's listing, torrent or Metalink states; 0 if unknown."""
    if spec.group:
        return max(0, spec.group.listing.total_bytes)
    return max(0, spec.document.size) if spec.document else 0


def _set_file_info(state: ClusterState, task: Task, command: SetFileInfo, at: int) -> Outcome:
    if command.links_hash and command.links_hash != hash_links(task.spec):
        return Refusal("conflict", message("refused.links_changed", id=command.task))
    size = command.size if command.size > 0 else task.size
    validator, document = command.validator or task.validator, command.document or task.linked_document
    updated = msgspec.structs.replace(task, size=size, validator=validator, linked_document=document)
    if task.size not in (0, size) or task.validator not in ("", updated.validator):
        # The file has changed on the server, so the partial data that other nodes have is useless.
        updated = msgspec.structs.replace(updated, spare_nodes=())
    if updated != task:
        state.put(updated)
    return None


def _record_document(state: ClusterState, task: Task, command: RecordDocument, at: int) -> Outcome:
    fields: dict[str, Any] = {"linked_document": command.document, "size": max(0, command.size), "validator": ""}
    if command.document.kind == "torrent" and task.metadata is None:
        fields |= {"metadata": command.metadata, "checkpoint": None}
        is_plain_name = command.metadata.path.endswith(".torrent") and not has_token(command.metadata.path)
        if command.document.has_secrets and not (task.info_hash or is_plain_name):
            # The torrent's file may be named after the end of the link, which may be the passkey.
            fields["metadata"] = msgspec.structs.replace(command.metadata, path=f"{command.document.name}.torrent")
        # In aria2, a folder in the option `out` applies to the .torrent file, not to the torrent's content.
        if (paths := task.spec.client_paths) and paths.out:
            fields["spec"] = msgspec.structs.replace(task.spec, dir=paths.folder)
    if task.spec.options.get("pause-metadata") == "true" and not (task.metadata or task.linked_document):
        # Unless there is progress to keep, untie the task from this node, so that any node can resume it later.
        return state.transition(task, "pause", at, reason="", **fields, **({} if task.checkpoint else NO_DATA))
    state.put(msgspec.structs.replace(task, updated_at=at, **fields))
    return None


def _linked_document_for(task: Task, new: TaskSpec) -> Document | None:
    """Return the torrent or Metalink that the task's link has led to, if it is still valid for the `new` spec."""
    old, document = task.spec, task.linked_document
    # A checksum refers to the file behind the link, which is the document itself.
    if document is None or (old.urls, old.checksum) != (new.urls, new.checksum):
        return None
    # A new proxy could read the tracker passkeys in the document.
    return None if document.has_secrets and not credential_detection.has_same_route(old, new) else document


def _assign(state: ClusterState, task: Task, command: Assign, at: int) -> Outcome:
    if refusal := _refuse_assignment(state, command, task):
        return refusal
    if refusal := state.transition(task, "assign", at, **_assignment_fields(state, task, command, at)):
        return refusal
    failure_handlers.send_probe(state, task, command.node, at)
    return None


def _move(state: ClusterState, task: Task, command: Move, at: int) -> Outcome:
    if task.seeding and command.attempt == task.attempt:
        return _change_seeder(state, task, command.node)
    if refusal := _refuse_assignment(state, command, task):
        return refusal
    if task.assigned_to == command.node:
        return Refusal("conflict", message_about(task, "refused.same_node"))
    if command.only_if_idle and task.state is TaskState.DOWNLOADING:
        return Refusal("invalid_transition", message_about(task, "refused.finished", state=task.state))
    if task.state is TaskState.PENDING and state.downloads_left() <= 0:
        return Refusal("conflict", message("waiting.max_downloads", n=state.settings.max_downloads))
    return state.transition(task, "move", at, **_assignment_fields(state, task, command, at))


def _change_seeder(state: ClusterState, task: Task, node: str) -> Outcome:
    if all(member.id != node for member in able_seeders(task, folders_of(state.members), state.settings)):
        return Refusal("conflict", message_about(task, "refused.wrong_node", node=state.name_of(node)))
    if node != task.node:
        state.put(msgspec.structs.replace(task, node=node))
    return None


def _refuse_assignment(state: ClusterState, command: Assign | Move, task: Task) -> Outcome:
    if command.attempt != task.attempt + 1:
        return Refusal(
            "stale_attempt",
            message("refused.attempt", id=command.task, attempt=command.attempt, next=task.attempt + 1),
        )
    if command.node not in state.members:
        return Refusal("not_found", message("refused.no_node", node=state.name_of(command.node)))
    return None


def _assignment_fields(state: ClusterState, task: Task, command: Assign | Move, at: int) -> dict[str, Any]:
    """Return the fields of a task that change when it is assigned or moved to a node."""
    # This comes first, because the new downloader of a group becomes a keeper, but has not followed.
    followers = followers_of(task, folders_of(state.members)) if task.data_node else []
    if task.is_group:
        task = keepers.with_downloader(task, state.members[command.node].folder, at)
    nodes_with_data = (*task.spare_nodes, task.data_node) if task.data_node else task.spare_nodes
    data_node = task.data_node if command.transfer or command.node == task.data_node else None
    # If the node with the partial data can't send it, a follower has nearly as much. The state doesn't know which one has the
    # most, so even a follower asks the others, in a hand-off.
    if data_node is None and followers:
        data_node = next((node for node in followers if node != command.node), command.node)
    if data_node is None and command.node in nodes_with_data:
        data_node = command.node
    return {
        "attempt": command.attempt,
        "node": command.node,
        "data_node": data_node,
        "spare_nodes": tuple(node for node in nodes_with_data if node not in (command.node, data_node)),
        "copies": task.copies,
        "connections": command.connections,
        "reason": command.reason,
        "not_before": 0,
    }


def _handoff_done(state: ClusterState, task: Task, _command: HandoffDone, _at: int) -> Outcome:
    if task.holder is not None:
        state.put(msgspec.structs.replace(task, data_node=task.node))
    return None


def _start(state: ClusterState, task: Task, command: Start, at: int) -> Outcome:
    size = command.size if command.size > 0 else task.size
    if task.state is not TaskState.DOWNLOADING:
        return state.transition(task, "start", at, data_node=task.node, size=size, needed_space=_needed_elsewhere(task))
    failure_handlers.record_reachable(state, task, at)
    if size != task.size:
        state.put(msgspec.structs.replace(task, size=size))
    return None


def _set_checkpoint(state: ClusterState, task: Task, command: SetCheckpoint, _at: int) -> Outcome:
    checkpoint = command.checkpoint
    has_progress = checkpoint.completed > 0 or checkpoint.completed_files > 0 or checkpoint.failed_files > 0
    is_valid = has_progress and len(checkpoint.pieces) <= MAX_BITFIELD_BYTES
    if is_valid and command.node == task.progress_node and checkpoint != task.checkpoint:
        state.put(msgspec.structs.replace(task, checkpoint=checkpoint, size=task.size or max(0, command.size)))
    return None


def _complete(state: ClusterState, task: Task, command: Complete, at: int) -> Outcome:
    # An attempt that was released or paused may still complete the task.
    is_latest = task.outdated_attempt < command.attempt == task.attempt
    if not is_latest or task.node is None or task.state in (*DOWNLOADED, TaskState.CANCELED):
        return state.stale_attempt(task, command.attempt)
    if command.files_hash not in (0, same_files.files_hash(task.spec)) or _has_other_files(task, command.result):
        refusal = Refusal("conflict", message_about(task, "refused.edited"))
        return state.transition(task, "edit", at, reason="") if task.assigned_to else refusal
    reason = task.reason if task.assigned_to else ""
    expired = [origin for origin in origins_of(task.spec) if origin in state.holds and state.holds[origin].until <= at]
    if expired:
        state.holds = {origin: hold for origin, hold in state.holds.items() if origin not in expired}
    failure_handlers.record_reachable(state, task, at)
    task = msgspec.structs.replace(
        task, validator=command.validator or task.validator, reason=reason, uploaded=max(0, command.uploaded)
    )
    return file_handlers.add_files(state, task, command.result, command.copy, at)


def _has_other_files(task: Task, result: Result) -> bool:
    """Return whether the Hugging Face mirror has added or evicted files of the group since this result was counted."""
    return task.is_for_hub_mirror and task.listing is not None and result.file_count != task.listing.file_count


def _complete_earlier(state: ClusterState, task: Task, command: CompleteEarlier, at: int) -> Outcome:
    if not task.outdated_attempt < command.attempt <= task.attempt or task.state in (*DOWNLOADED, TaskState.CANCELED):
        return state.stale_attempt(task, command.attempt)
    if command.files_hash not in (0, same_files.files_hash(task.spec)):
        return Refusal("conflict", message_about(task, "refused.edited"))
    member = state.members.get(command.node)
    if member is None or not member.may_run(task.spec.node, task.spec.tags.items()):
        return Refusal("conflict", message_about(task, "refused.wrong_node", node=state.name_of(command.node)))
    task = msgspec.structs.replace(task, node=command.node, reason=message("released.completed", n=command.attempt))
    return file_handlers.add_files(state, task, command.result, command.copy, at)


def _withdraw(state: ClusterState, task: Task, command: Withdraw, at: int) -> Outcome:
    due = at + min(command.delay_ms, MAX_HOLD_MS) if command.delay_ms > 0 else 0
    needed_space = _needed_elsewhere(task)
    if command.needed_space > 0 and task.node:
        needed_space += ((task.node, command.needed_space),)
    fields = (NO_DATA if command.discard else {}) | {"needed_space": needed_space}
    return state.transition(task, "release", at, reason=command.message, not_before=due, **fields)


def _needed_elsewhere(task: Task) -> tuple[tuple[str, int], ...]:
    """Return the task's `needed_space` without the entry for its current node."""
    return tuple((node, size) for node, size in task.needed_space if node != task.node)


def _use_spare(state: ClusterState, task: Task, command: UseSpare, at: int) -> Outcome:
    if command.node not in task.spare_nodes:
        return state.stale_attempt(task, command.attempt)
    others = tuple(node for node in task.spare_nodes if node != command.node)
    reason = message("released.spare", node=state.name_of(command.node))
    return state.transition(task, "release", at, reason=reason, data_node=command.node, spare_nodes=others)


def _record_seeding(state: ClusterState, task: Task, command: RecordSeeding, _at: int) -> Outcome:
    # The sender need not be the seeder any more: its final numbers arrive after the seeding has moved, paused or stopped.
    if task.attempt != command.attempt or task.result is None:
        return state.stale_attempt(task, command.attempt)
    uploaded, seeded_s = max(task.uploaded, command.uploaded), max(task.seeded_s, command.seeded_s)
    if (uploaded, seeded_s) != (task.uploaded, task.seeded_s):
        state.put(msgspec.structs.replace(task, uploaded=uploaded, seeded_s=seeded_s))
    return None


def _stop_seeding(state: ClusterState, task: Task, command: StopSeeding, at: int) -> Outcome:
    if command.attempt not in (None, task.attempt):
        return state.stale_attempt(task, command.attempt)
    if not task.seeding:
        return Refusal("invalid_transition", message_about(task, "refused.not_seeding"))
    return _set_seeding(state, task, Seeding.NONE, at)


def _start_seeding(state: ClusterState, task: Task, at: int) -> Outcome:
    if task.seeding is Seeding.ACTIVE:
        return None
    if task.result and task.has_metalink:
        return Refusal("conflict", "seeding.metalink")
    if not can_seed(task):
        return Refusal("conflict", message_about(task, "refused.cannot_seed"))
    if not asks_for_more(task):
        ratio = int(ratio_of(task, task.uploaded)) + 1
        return Refusal("invalid_transition", message_about(task, "refused.seeded_enough", ratio=ratio))
    if others := state.torrents.get(task.info_hash, set()) - {task.id}:
        return Refusal("conflict", message_about(task, "refused.same_torrent", other=min(others)))
    return _set_seeding(state, task, Seeding.ACTIVE, at)


def _put_edited(state: ClusterState, before: Task, task: Task, at: int) -> Outcome:
    """Store an edited task. A downloaded torrent starts or stops seeding if the edit has moved its limits past its counts.

    A torrent that a user has stopped below its limits stays stopped.
    """
    if task.seeding and not asks_for_more(task):
        return _set_seeding(state, task, Seeding.NONE, at)
    if can_seed(task) and not task.seeding and asks_for_more(task) and not asks_for_more(before):
        return _start_seeding(state, task, at)
    state.put(task)
    return None


def _set_seeding(state: ClusterState, task: Task, seeding: Seeding, at: int) -> Outcome:
    state.put(msgspec.structs.replace(task, seeding=seeding, hidden=False, updated_at=at))
    return None


def _pause(state: ClusterState, task: Task, _command: Pause, at: int) -> Outcome:
    if task.seeding is Seeding.ACTIVE:
        return _set_seeding(state, task, Seeding.PAUSED, at)
    return state.transition(task, "pause", at, reason="", not_before=0)


def _resume(state: ClusterState, task: Task, command: Resume, at: int) -> Outcome:
    if command.starts_seeding:
        return _start_seeding(state, task, at)
    if task.seeding is Seeding.PAUSED:
        return _set_seeding(state, task, Seeding.ACTIVE, at)
    due = _not_before(task.spec.not_before, at)
    return state.transition(task, "resume", at, not_before=due) or _forget_outages(state, task)


def _retry(state: ClusterState, task: Task, command: Retry, at: int) -> Outcome:
    if command.spec is not None:
        if spec_hash(task.spec) != command.expected_hash:
            return Refusal("conflict", message_about(task, "refused.edited"))
        due = at + min(command.delay_ms, MAX_HOLD_MS) if command.delay_ms > 0 else 0
        if task.result is not None:
            return Refusal("invalid_transition", message_about(task, "refused.not_editable", state=task.state))
        return state.transition(
            task, "retry", at, spec=command.spec, not_before=due, **_reset_attempts(task, command.spec)
        )
    if damage := _moved_file(task, folders_of(state.members)):
        # The run would let the file leave the group, although the user asks for it.
        return Refusal("conflict", message("sync.restores", reason=damage, id=task.id))
    if task.is_group and _lacks_files(task, folders_of(state.members)):
        return _run_again(state, task, at)
    if task.state in DOWNLOADED and file_locations.needs_download(task, folders_of(state.members)):
        return state.transition(without_files(state, task, at), "redownload", at, **_reset_attempts(task, task.spec))
    if task.result is not None:
        return file_handlers.retry_copies(state, task, at)
    return state.transition(task, "retry", at, **_reset_attempts(task, task.spec)) or _forget_outages(state, task)


def _forget_outages(state: ClusterState, task: Task) -> Outcome:
    """Forget that the task's origins were unreachable, because a user wants it to start now."""
    origins = origins_of(task.spec)
    if not state.outages.keys().isdisjoint(origins):
        state.outages = {origin: known for origin, known in state.outages.items() if origin not in origins}
    return None


def _relink(state: ClusterState, task: Task, command: Relink, at: int) -> Outcome:
    if command.expected_hash not in (0, spec_hash(task.spec)) or task.is_group:
        return Refusal("conflict", message_about(task, "refused.edited"))
    spec = credential_detection.with_links(task.spec, command.urls, drops_secrets=command.drops_secrets)
    spec = msgspec.structs.replace(spec, document=None)
    if command.headers is not None:
        spec = msgspec.structs.replace(spec, headers=command.headers)
    # The ETag of the old links says nothing about the new ones, so it is cleared. The user claims that the file is the same.
    return state.transition(
        task,
        "relink",
        at,
        spec=spec,
        validator="",
        source="",
        not_before=_not_before(spec.not_before, at),
        **_reset_attempts(task, spec),
    )


def _sync(state: ClusterState, task: Task, command: Sync, at: int) -> Outcome:
    old, new = task.spec, msgspec.structs.replace(command.spec, deliver_to=task.spec.deliver_to)
    if spec_hash(old) != command.expected_hash or not _is_same_group(old, new):
        return Refusal("conflict", "group.changed")
    kinds = command.kinds_for(task)
    if SyncKind.EVICT_FILES in kinds:
        return _drop_evicted(state, task, new)
    if SyncKind.REQUESTED in kinds:
        task = without_sync_problem(task)
    elif not _takes_scheduled_sync(state, task, kinds):
        return Refusal("conflict", "group.changed")
    if SyncKind.ADD_FILES in kinds and new.group and task.assigned_to and not _must_restart(state, task, new):
        state.put(msgspec.structs.replace(task, spec=new, size=max(0, new.group.listing.total_bytes)))
        return None
    is_paused = command.paused or task.state is TaskState.PAUSED
    pause_reason = task.reason if task.state is TaskState.PAUSED else ""
    position = task.queue_position + queue_position(0, new.priority) - queue_position(0, old.priority)
    folders = folders_of(state.members)
    task = keepers.with_stand_in_keepers(msgspec.structs.replace(task, spec=new, queue_position=position), folders, at)
    for absorbed_id in command.absorbs:
        if absorbed_id != task.id and (absorbed := state.tasks.get(absorbed_id)) and _is_same_group(absorbed.spec, new):
            task = keepers.with_keepers(task, keeping_folders(absorbed, folders), at)
            state.drop(absorbed)
    if SyncKind.DROP_MOVED_FILES not in kinds:
        task = keepers.with_request(task, named_folders(command.deliver_to, folders), at)
    _run_again(state, task, at)
    return state.transition(state.tasks[task.id], "pause", at, reason=pause_reason, not_before=0) if is_paused else None


def _drop_evicted(state: ClusterState, group: Task, new: TaskSpec) -> Outcome:
    """Give a group of the hub mirror a listing with fewer files, unless it has become a user's."""
    if not group.is_cache or new.group is None:
        return Refusal("conflict", "group.changed")
    file_count, size = new.group.listing.file_count, max(0, new.group.listing.total_bytes)
    if file_count <= 0 and not new.group.commits:
        state.drop(group, with_data=True)
        return None
    result = group.result and msgspec.structs.replace(group.result, file_count=file_count, total_bytes=size)
    evicted_bytes = max(0, group.size - size)
    copies = tuple(
        msgspec.structs.replace(copy, earlier_bytes=max(0, copy.earlier_bytes - evicted_bytes)) for copy in group.copies
    )
    state.put(msgspec.structs.replace(group, spec=new, size=size, result=result, copies=copies))
    return None


def _takes_scheduled_sync(state: ClusterState, group: Task, kinds: set[SyncKind]) -> bool:
    """Return whether the group may be synced without a user's request."""
    if state.lock and trust.needs_review(group, state.members):
        return False
    if SyncKind.DROP_MOVED_FILES in kinds:
        return group.state not in (TaskState.PAUSED, TaskState.CANCELED)
    return group.state in SYNCED_ON_SCHEDULE


def _record_sync_check(state: ClusterState, task: Task, command: RecordSyncCheck, at: int) -> Outcome:
    if spec_hash(task.spec) != command.expected_hash:
        return Refusal("conflict", "group.changed")
    if command.problem and not task.sync_problem:
        state.note(Kind.TASK_OUTDATED, detail=command.problem, task=task)
    failures = task.last_sync_check.failures + 1 if command.has_failed else 0
    state.put(msgspec.structs.replace(task, sync_check=SyncCheck(at=at, problem=command.problem, failures=failures)))
    return None


def without_sync_problem(task: Task) -> Task:
    """Return the group without its recorded sync problem, because a user has just synced, edited or repaired it.

    The next scheduled check is due at once, and shows whether the problem is gone.
    """
    if not task.sync_problem:
        return task
    return msgspec.structs.replace(task, sync_check=SyncCheck(at=task.last_sync_check.at, must_repeat=True))


def _is_same_group(old: TaskSpec, new: TaskSpec) -> bool:
    """Return whether both specs are groups with the same source and target folder. Their logins may differ."""
    has_same_source = list(map(normalize_url, old.urls)) == list(map(normalize_url, new.urls))
    return bool(old.group and new.group) and has_same_source and old.path == new.path


def _moved_file(task: Task, folders: Folders) -> str:
    """Return the message that names a file which has left a completed subscription's only keeper; empty if none has."""
    if task.state is not TaskState.COMPLETED or not accepts_moved_files(task, folders):
        return ""
    return next((copy.damage for copy in keepers_of(task, folders) if cause_of(copy.damage) is Cause.FILE_MISSING), "")


def _lacks_files(group: Task, folders: Folders) -> bool:
    """Return whether a retry must run the group again: it has failed, was canceled, is delivering, or has a damaged copy."""
    if group.state is not TaskState.COMPLETED:
        return group.state in FINAL or group.state is TaskState.DELIVERING
    return any(copy.state is CopyState.DAMAGED for copy in keepers_of(group, folders))


def _run_again(state: ClusterState, group: Task, at: int) -> Outcome:
    """Make a group pending again, so that its next attempt fetches the files that its keepers lack."""
    fields = _reset_attempts(group, group.spec) | {"not_before": _not_before(group.spec.not_before, at)}
    reopened = without_files(state, group, at)
    return state.transition(reopened, "sync", at, **fields) or _forget_outages(state, group)


def _edit(state: ClusterState, task: Task, command: Edit, at: int) -> Outcome:
    document = command.spec.document
    if document is None or not same_files.has_other_trackers(task, document):
        return _edit_spec(state, task, command, at)
    if spec_hash(task.spec) != command.expected_hash:
        return Refusal("conflict", message_about(task, "refused.edited"))
    return private_torrents.replace_trackers(state, task, document, at)


def _edit_spec(state: ClusterState, task: Task, command: Edit, at: int) -> Outcome:
    old, new = task.spec, command.spec
    has_ended = task.state in FINAL or task.result is not None
    # A group can change in any state, because a retry or a sync may run it again.
    if has_ended and not (task.is_group or _may_edit_finished(task, new)):
        return _refuse_edit(task, new)
    if old == new:
        return None
    has_same_links = _is_same_group(old, new) if old.group else old.urls == new.urls
    has_same_listing = task.listing == (new.group and new.group.listing)
    if spec_hash(old) != command.expected_hash or not has_same_links or not has_same_listing:
        return Refusal("conflict", message_about(task, "refused.edited"))
    if state.spec_bytes >= MAX_SPEC_BYTES and spec_size(new) > spec_size(old):
        return Refusal("too_many_tasks", message("refused.too_many_tasks", n=len(state.tasks)))
    if task.is_dry_run:
        return Refusal("conflict", "file_error.dry_run")
    task = without_sync_problem(task)
    if new.deliver_to != old.deliver_to:
        task = file_handlers.with_target(state, task, new.deliver_to, at)
    fields: dict[str, Any] = {
        "spec": new,
        "linked_document": _linked_document_for(task, new),
        "queue_position": task.queue_position + queue_position(0, new.priority) - queue_position(0, old.priority),
    }
    # A torrent that waits for its existing files stops waiting if the user no longer asks for them.
    ends_wait = task.checks_existing_files and new.options.get(CHECK_INTEGRITY) != "true"
    if (new.not_before != old.not_before or ends_wait) and task.state is TaskState.PENDING:
        fields["not_before"] = _not_before(new.not_before, at)
    if same_files.request_of(old) != same_files.request_of(new):
        fields["source"] = ""
        if awaited_login(task):  # The task may have a login of its own now.
            fields["reason"] = ""
    # The download may have ended since the proposing node estimated its size.
    if command.size is not None and task.result is None:
        fields["size"] = max(0, command.size)
    elif task.torrent and not same_selection(old.options, new.options):
        fields["size"] = 0  # The proposing node didn't know the torrent yet, so it sent no new size.
    if task.assigned_to is not None and _must_restart(state, task, new):
        return state.transition(task, "edit", at, reason="", not_before=_not_before(new.not_before, at), **fields)
    return _put_edited(state, task, msgspec.structs.replace(task, updated_at=at, **fields), at)


def _refuse_edit(task: Task, new: TaskSpec) -> Refusal:
    """Return the refusal of an edit that comes too late for a task."""
    if task.result and task.has_metalink and wants_seeding(new.options):
        return Refusal("conflict", "seeding.metalink")
    return Refusal("invalid_transition", message_about(task, "refused.not_editable", state=task.state))


def _may_edit_finished(task: Task, new: TaskSpec) -> bool:
    """Return whether an edit is allowed for a task whose download has ended.

    It may change only the delivery, how and where a torrent seeds, and limits that no longer matter.
    """
    old = task.spec
    # A new proxy could read the tracker passkeys in the task's torrent.
    is_safe = not (task.torrent and task.torrent.has_secrets) or credential_detection.has_same_route(old, new)
    if can_seed(task):
        is_allowed = have_same_files(old.options, new.options)
        old = msgspec.structs.replace(old, node=new.node, tags=new.tags)
    else:
        # aria2 clients see a delivery as an active download, so they may change its limits.
        is_same = start_options(old.options) == start_options(new.options)
        is_allowed = task.state is TaskState.DELIVERING and is_same
    options = new.options if is_allowed and is_safe else old.options
    permitted = msgspec.structs.replace(
        old, deliver_to=new.deliver_to, copies=new.copies, client_paths=new.client_paths, options=options
    )
    return permitted == new


def _set_queue_position(state: ClusterState, task: Task, command: SetQueuePosition, _at: int) -> Outcome:
    if task.state in FINAL or task.result:
        return Refusal("invalid_transition", message_about(task, "refused.not_queued", state=task.state))
    position = max(-MAX_POSITION, min(command.position, MAX_POSITION))
    if position != task.queue_position:
        state.put(msgspec.structs.replace(task, queue_position=position))
    return None


def _must_restart(state: ClusterState, task: Task, new: TaskSpec) -> bool:
    """Return whether the `new` spec needs a new attempt, because aria2's request changes or the node no longer qualifies."""
    old = task.spec
    # A change of `dir` or `out` needs no restart, because the file gets its final name only when it is complete.
    if start_options(old.options) != start_options(new.options) or (old.headers, old.checksum) != (
        new.headers,
        new.checksum,
    ):
        return True
    member = state.members.get(task.node or "")
    return member is not None and not member.may_run(new.node, new.tags.items())


def _reset_attempts(task: Task, new: TaskSpec) -> dict[str, Any]:
    """Return the fields that clear a task's failures before it is retried with the `new` spec."""
    # A torrent is kept. A Metalink is fetched again, because its mirrors may be the reason for the failure.
    torrent = task.torrent and _linked_document_for(task, new)
    return {"failures": (), "failed_attempts": 0, "reason": "", "linked_document": torrent}


def _cancel(state: ClusterState, task: Task, _command: Cancel, at: int) -> Outcome:
    if file_handlers.cancel_copies(state, task, at):
        # A group may have failed only because of the canceled copy.
        return _run_again(state, state.tasks[task.id], at) if task.state is TaskState.FAILED else None
    return state.transition(task, "cancel", at, seeding=Seeding.NONE, reason="", not_before=0, **NO_DATA)


def _not_before(requested: int, at: int) -> int:
    """Return the start time that a user has requested if it is after `at`; otherwise 0, which means at once."""
    return requested if requested > at else 0


HANDLERS: dict[type, Callable[[ClusterState, Task, Any, int], Outcome]] = {
    SetFileInfo: _set_file_info,
    RecordDocument: _record_document,
    Assign: _assign,
    Move: _move,
    HandoffDone: _handoff_done,
    Start: _start,
    SetCheckpoint: _set_checkpoint,
    Complete: _complete,
    CompleteEarlier: _complete_earlier,
    Fail: failure_handlers.fail,
    Release: failure_handlers.release,
    Withdraw: _withdraw,
    UseSpare: _use_spare,
    Pause: _pause,
    Resume: _resume,
    Retry: _retry,
    Relink: _relink,
    Sync: _sync,
    RecordSyncCheck: _record_sync_check,
    Edit: _edit,
    SetQueuePosition: _set_queue_position,
    Cancel: _cancel,
    RecordSeeding: _record_seeding,
    StopSeeding: _stop_seeding,
}
