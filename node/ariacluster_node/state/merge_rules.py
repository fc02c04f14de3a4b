"""Merge two clusters: export a state as commands, resolve conflicting tasks, and restrict what a stranger may have added."""

from collections.abc import Iterator, Mapping
from itertools import islice

import msgspec

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.listing import StoredListing
from ariacluster.domain.member import STAY, Member, RemovedMember
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Seeding, Task, TaskState, after_transition
from ariacluster.domain.task_spec import SyncSchedule, TaskSpec
from ariacluster.messages import message
from ariacluster_node.state import trust
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Command,
    ImportCluster,
    ImportHistory,
    ImportMember,
    ImportRemovals,
    ImportRemovedMember,
    ImportTask,
    ImportUsage,
    LearnServerKeys,
    MarkNotified,
    RecordMerge,
)
from ariacluster_node.state.file_locations import folders_with_files, short_hash
from ariacluster_node.state.redownload import without_files

_STATE_ORDER = (
    TaskState.PENDING,
    TaskState.QUEUED,
    TaskState.DOWNLOADING,
    TaskState.PAUSED,
    TaskState.FAILED,
    TaskState.DELIVERING,
    TaskState.CANCELED,
    TaskState.COMPLETED,
)
"""The task states in the order in which they win a conflict within one attempt, the strongest last.

This is the order in which they occur, and a user's decision ranks above a node's.
"""


def resolve_conflict(first: Task, second: Task) -> Task:
    """Return the version that a merge keeps if both clusters have a task with the same id.

    The group with the newer listing wins, then a completed task, and then one that has its files. Otherwise the later attempt
    wins, and within one attempt the later state. `seq` is not compared, because each cluster has its own numbers.
    """
    return max(first, second, key=_precedence)


def with_tags_of(task: Task, other: Task | None) -> Task:
    """Return the task with the required tags of another version of it, too. A tag may be all that keeps it in a VPN."""
    if other is None or other.spec.tags.keys() <= task.spec.tags.keys():
        return task
    return msgspec.structs.replace(task, spec=msgspec.structs.replace(task.spec, tags=other.spec.tags | task.spec.tags))


def keeping_tags(command: Command, known: Mapping[str, Task]) -> Command:
    """Return an import command that takes no required tag from a `known` task, even if its version wins."""
    if not isinstance(command, ImportTask):
        return command
    return msgspec.structs.replace(command, imported=with_tags_of(command.imported, known.get(command.imported.id)))


def missing_tags(imported: Mapping[str, Task], known: Mapping[str, Task]) -> Iterator[Command]:
    """Yield the commands that give the `known` tasks the required tags of their `imported` versions, which have lost."""
    for task_id, other in imported.items():
        if (task := known.get(task_id)) and (tagged := with_tags_of(task, other)) is not task:
            yield ImportTask(tagged, replaces=task_hash(task))


def recency(listing: StoredListing) -> tuple[int, int]:
    """Return a sort key that puts the more up-to-date listing of a group last.

    The time at which a sync last replaced files counts first, and the time of the listing second. The reason is that a sync
    which may not replace files keeps their old versions, however recent it is.
    """
    return listing.replaced_at, listing.listed_at


def task_hash(task: Task | None) -> int:
    """Return a hash of all fields of a task except `seq`, which differs between clusters; 0 for None."""
    return short_hash(msgspec.structs.replace(task, seq=0)) + 1 if task else 0


def combine_settings(own: ClusterSettings, imported: ClusterSettings) -> ClusterSettings:
    """Return this cluster's settings, with the imported value for each setting that still has its default."""
    return msgspec.structs.replace(
        imported, **{name: getattr(own, name) for name in own.changed_fields(ClusterSettings())}
    )


def has_valid_counters(task: Task) -> bool:
    """Return whether the numbers in an imported task are in range, so that they can grow without overflowing 64 bits."""
    counters = (task.attempt, task.failed_attempts, task.link_revision)
    signed = (task.queue_position, task.updated_at)
    return all(0 <= number < 2**53 for number in counters) and all(abs(number) < 2**53 for number in signed)


def without_history(command: Command) -> Command:
    """Return an import command without its task's long fields: the list of files, the bitfield, and the earlier failures."""
    if not isinstance(command, ImportTask):
        return command
    task = command.imported
    result = msgspec.structs.replace(task.result, files=()) if task.result else None
    copies = tuple(msgspec.structs.replace(copy, paths=None, damage="", error="") for copy in task.copies)
    checkpoint = msgspec.structs.replace(task.checkpoint, pieces=b"") if task.checkpoint else None
    task = msgspec.structs.replace(
        task, checkpoint=checkpoint, result=result, copies=copies, failures=task.failures[-1:]
    )
    return msgspec.structs.replace(command, imported=task)


def _precedence(task: Task) -> tuple[object, ...]:
    """Return the sort key by which `resolve_conflict` compares two versions of a task. The larger key wins."""
    done = task.state is TaskState.COMPLETED, task.result is not None
    # The encoded task breaks a tie, so that every node keeps the same one.
    encoded = msgspec.msgpack.encode(msgspec.structs.replace(task, seq=0))
    synced = recency(task.listing) if task.listing else (0, 0), task.outdated_attempt
    return synced, done, task.attempt, _STATE_ORDER.index(task.state), task.updated_at, encoded


def without_replacing(spec: TaskSpec) -> TaskSpec:
    """Return the spec without its permissions to replace the files of other downloads."""
    if spec.options.get("allow-overwrite") == "true":
        options = {name: value for name, value in spec.options.items() if name != "allow-overwrite"}
        spec = msgspec.structs.replace(spec, options=options)
    if spec.group and spec.group.listing.replace_asked_at:
        listing = msgspec.structs.replace(spec.group.listing, replace_asked_at=0)
        spec = msgspec.structs.replace(spec, group=msgspec.structs.replace(spec.group, listing=listing))
    if spec.sync_schedule:
        spec = msgspec.structs.replace(spec, sync_schedule=SyncSchedule(spec.sync_schedule.interval_s))
    return spec


def paused_for_review(state: ClusterState, task: Task, at: int) -> Task:
    """Return a task that may be a stranger's as paused, with a reason that asks the user to review it.

    No node gets a file of the task until a user resumes it. Files that it has finished stay where they are, but no longer count
    as its result.
    """
    if task.result and not task.is_group:
        task = msgspec.structs.replace(task, kept_manifests=(*task.kept_manifests, task.result.manifest))
    if task.result:
        task = without_files(state, task, at)
    return after_transition(
        trust.as_reviewed(task),
        "review",
        at,
        spec=without_replacing(task.spec),
        reason=message("auth.paused_for_review", id=task.id),
        not_before=0,
        # Marking the last attempt as outdated keeps it from completing the task, and a group's keepers from copying its files.
        outdated_attempt=task.attempt,
    )


def made_harmless(state: ClusterState, task: Task, at: int) -> Task:
    """Return a risky task paused. If only its delivery is left, return it without the right to overwrite files instead.

    Resuming such a task would download its file again, and its link may have expired.
    """
    if task.result is not None and not task.is_group:
        return msgspec.structs.replace(task, spec=without_replacing(task.spec))
    return paused_for_review(state, task, at)


def waits_for_review(task: Task) -> bool:
    """Return whether `paused_for_review` has paused the task."""
    return task.state is TaskState.PAUSED and cause_of(task.reason) is Cause.NEEDS_REVIEW


def as_unauthorized(state: ClusterState, task: Task) -> Task:
    """Return an imported task, which was added without a valid credential, in the harmless form that the cluster accepts.

    The task may no longer overwrite files, and is paused. If it has already ended, only its seeding is paused.
    """
    task = trust.as_anonymous(task)
    if not _has_ended(task):
        return paused_for_review(state, task, task.updated_at)
    seeding = Seeding.PAUSED if task.seeding else Seeding.NONE
    return msgspec.structs.replace(task, spec=without_replacing(task.spec), seeding=seeding)


def _without_further_copies(task: Task) -> Task:
    """Return a completed task with `copies` lowered to the number that it already has.

    Such a task causes no further transfers, so it needs no pause for a review, which would cost it its result.
    """
    if task.state is not TaskState.COMPLETED or task.spec.copies is None:
        return task
    present = max(1, len(folders_with_files(task)))
    copies = min(task.spec.copies, present) if isinstance(task.spec.copies, int) else present
    return msgspec.structs.replace(task, spec=msgspec.structs.replace(task.spec, copies=copies))


def _has_ended(task: Task) -> bool:
    """Return whether no node is going to download or copy a file of the task."""
    if task.state is not TaskState.COMPLETED:
        return task.state is TaskState.CANCELED
    copies = task.spec.copies or 0
    has_enough_copies = isinstance(copies, int) and copies <= len(folders_with_files(task))
    return has_enough_copies and not task.delivery_due and not any(copy.job for copy in task.copies)


REMOVALS_PER_COMMAND = 500
"""The number of task ids in one `ImportRemovals`, which then has at most 27 KB and fits into a log entry."""

EVENTS_PER_COMMAND = 8
"""The number of events in one `ImportHistory`. An event has less than 4 KB, so the command fits into a log entry."""


def restrict_import(state: ClusterState, existing: Mapping[str, Task], shared_until: int) -> ClusterState:
    """Return the part of a state that a cluster with another lock accepts: members, statistics, and tasks with new ids.

    A stranger may have written the rest. A removal would delete files, and a setting could send notifications to the stranger.
    If `state` has no lock, tasks that were added or changed there without a credential arrive paused, and no existing task is
    removed.

    `existing` has the tasks of the accepting cluster. The import may change or remove one of them only if that was created
    before `shared_until`: the time of the recovery that split the two clusters, in ms since the epoch, or 0 if there was none.
    """
    restricted = ClusterState()
    restricted.members, restricted.usage, restricted.successor = state.members, state.usage, state.successor
    # This setting only forbids something. Without it, the imported torrents would run on all nodes.
    restricted.settings = ClusterSettings(torrent_nodes=state.settings.torrent_nodes)
    for task in state.tasks.values():
        known = existing.get(task.id)
        if known is not None and known.created_at >= shared_until:
            continue
        if state.lock or not trust.is_unowned(task, state.members) or (known and known.spec == task.spec):
            restricted.load(task)
        elif known is None:
            restricted.load(as_unauthorized(state, _without_further_copies(task)))
        else:
            restricted.load(paused_for_review(state, task, task.updated_at))
    for task_id, with_data in state.removed_ids.items():
        if (known := existing.get(task_id)) is None:
            restricted.note_removed(task_id)  # A node that merges later must not bring the task back.
        elif known.created_at < shared_until and state.lock:
            restricted.note_removed(task_id, with_data)
    return restricted


def after_removal(state: ClusterState, me: Member) -> ClusterState:
    """Return the part of a state that the removed node `me` keeps: the finished tasks whose files it has.

    It must not go on with the downloads, notifications and logins of its former cluster.
    """
    kept = ClusterState()
    known = state.members.get(me.id, me)
    kept.members, kept.server_keys = {me.id: known}, state.server_keys
    kept.settings = ClusterSettings(torrent_nodes=state.settings.torrent_nodes)
    for member in state.members.values():
        if member.id != me.id:
            kept.put_removed_member(msgspec.structs.replace(RemovedMember.of(member, state.latest_at), deliver_to=STAY))
    for task in state.tasks.values():
        if task.result is not None and known.folder in folders_with_files(task):
            kept.load(task)
    return kept


def export_commands(
    state: ClusterState, cluster_id: str, *, replaces_source: bool = False, recovers: bool = False
) -> Iterator[Command]:
    """Yield the commands that import the whole state of the cluster `cluster_id` into another cluster.

    Set `replaces_source` if the other cluster was recovered from the exported one, and continues its history. Set `recovers` if
    this node has run that recovery itself; see `ImportMember.recovers`.

    Proposing the commands again, even from another member, changes nothing. Members come first, because tasks refer to them.
    The `RecordMerge` commands come last, because they say that everything is there.
    """
    yield from (ImportMember(member, cluster_id, recovers) for member in state.members.values())
    yield from map(ImportRemovedMember, state.removed_members.values())
    yield ImportCluster(
        cluster_id, state.settings, state.history.seq if replaces_source else None, state.setting_owners
    )
    if replaces_source:
        # Imported tasks get new sequence numbers, so an entry's `seqs` would point to the wrong tasks.
        events = (msgspec.structs.replace(entry, seqs=b"") for entry in reversed(state.history.entries))
        while entries := tuple(islice(events, EVENTS_PER_COMMAND)):
            yield ImportHistory(entries)
    yield from map(ImportUsage, state.usage.values())
    yield from (LearnServerKeys(server, keys, is_imported=True) for server, keys in state.server_keys.items())
    removed = tuple(state.removed_ids.items())
    for start in range(0, len(removed), REMOVALS_PER_COMMAND):
        part = removed[start : start + REMOVALS_PER_COMMAND]
        yield ImportRemovals(tuple(task for task, _ in part), tuple(task for task, with_data in part if with_data))
    for task_id in state.order.values():
        yield ImportTask(state.tasks[task_id])
    closed = state.successor is not None
    for merged_cluster, complete in (state.merged_clusters | {cluster_id: closed}).items():
        yield RecordMerge(merged_cluster, complete)


def resume_notifications(old: ClusterState, recovered: ClusterState) -> list[MarkNotified]:
    """Return the commands after which a recovered cluster sends the events that the old one had yet to send.

    The targets in `old.notified` are encrypted with the old key, so they are matched by their order.
    """
    return [
        MarkNotified(target, recovered.notified[target], seq)
        for target, seq in zip(dict.fromkeys(old.settings.notify_targets), old.notified.values(), strict=False)
        if target in recovered.notified
    ]
