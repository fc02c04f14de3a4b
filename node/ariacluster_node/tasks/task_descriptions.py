"""Describe tasks for the API, with their live progress and the reason why they wait."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.member import Member, RemovedMember
from ariacluster.domain.seeding import can_seed, wants_seeding
from ariacluster.domain.task import (
    ASSIGNED,
    DOWNLOADED,
    SYNCED_ON_SCHEDULE,
    Checkpoint,
    Task,
    TaskState,
    Trouble,
    name_of,
)
from ariacluster.domain.task_spec import GroupSpec, sync_delay_ms
from ariacluster.messages import message, text_fields, to_text
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.task_resources import (
    GroupResource,
    SkippedResource,
    SyncScheduleResource,
    TaskResource,
    TransferResource,
)
from ariacluster.time_zones import to_datetime
from ariacluster_node.aria2.stalled_downloads import stall_reason
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.files.location_resources import LocationResources
from ariacluster_node.peers.status_report import RECONNECT_S, Progress
from ariacluster_node.scheduler import decisions, placement, takeover
from ariacluster_node.scheduler.attention import Judge, concern_of, why_outdated
from ariacluster_node.state.api_resources import proxy_warning, really_seeds, task_resource
from ariacluster_node.state.file_locations import (
    Folders,
    folders_of,
    is_wanted_in,
    keeping_folders,
    senders_of,
    short_hash,
    size_of,
    surviving_keepers,
)
from ariacluster_node.state.replica import Replica
from ariacluster_node.tasks.attention_index import AttentionIndex
from ariacluster_node.tasks.seeding_status import SeedingStatus

ALMOST_DONE = 99.99
"""The highest progress in percent that a group shows while any of its files is missing."""


@dataclass(eq=False)
class TaskResources:
    """Converts tasks to API resources, using one snapshot of the nodes taken at `now` (ms since the epoch)."""

    replica: Replica
    node_status: NodeStatuses
    attention: AttentionIndex
    now: int
    why_unlinked: Callable[[Task], str]

    def __post_init__(self) -> None:
        self._state = state = self.replica.state
        nodes: list[Member | RemovedMember] = [*state.removed_members.values(), *state.members.values()]
        self._names = {reference: node.name for node in nodes for reference in node.references}
        self._candidates = decisions.candidates(state, self.node_status.views())
        self._views = {candidate.id: candidate.view for candidate in self._candidates}
        self._copies = LocationResources(state, self._candidates, self.now)
        self._folders = folders_of(state.members)
        self._seeding = SeedingStatus(self.replica, self.node_status, self._folders)
        self._judge = Judge(state, self._candidates, self.now)

    def describe(self, task: Task) -> TaskResource:
        """Return the task as an API resource, with its live progress, its copies and the reason for its status."""
        progress = self.node_status.last_progress(task)
        reason, fields = self._copies.describe(task)
        if task.spec.group:
            fields["group"] = group = self._group(task, task.spec.group, progress)
            if task.state is TaskState.DELIVERING:
                fields |= _delivery_progress(task, fields["transfers"])
            elif task.result is None:
                fields |= _download_progress(task, group, progress)
        if task.state is TaskState.DELIVERING:
            fields |= _delivery_check(task, fields.get("transfers", []))
        if can_seed(task):
            fields["seeding_details"] = self._seeding.describe(task, progress)
        standalone_reason, standalone_fields = self._describe_standalone(task)
        reason = standalone_reason or reason
        fields |= standalone_fields | self._share_fields(task)
        if trouble := self.attention.trouble_of(task, self._judge):
            fields["attention"] = trouble.value
        if trouble is Trouble.NO_TARGET:
            reason = message("file_error.no_target", node=self._state.name_of(task.spec.deliver_to or ""))
        if trouble is Trouble.NO_PATH and (concern := concern_of(task)):
            reason = self._judge.why_blocked(concern)
        if trouble is Trouble.OUTDATED:
            reason = why_outdated(task)
        if progress and really_seeds(task, progress):
            reason = reason or progress.tracker_message
        reason = reason or _links_note(task) or self._seeding.text(task, progress) or self._reason(task, progress)
        if task.state is TaskState.QUEUED and cause_of(reason) is Cause.SERVER_UNREACHABLE:
            # While a node only tests whether the server is back, users see the task as still pending.
            fields |= {"status": TaskState.PENDING.value, "node_id": None, "node_name": None, "worker_id": None}
        if warning := proxy_warning(self._state, task):
            fields |= {"warning": to_text(warning), "warning_code": warning}
        resource = task_resource(task, progress, self._names, reason, self._state.settings)
        return replace(resource, **fields) if fields else resource

    def _share_fields(self, task: Task) -> dict[str, Any]:
        lock = self._state.lock
        if task.shared_until > self.now and task.shared_with_key_until(short_hash(lock.signing_key) if lock else 0):
            return {"shared_until": to_datetime(task.shared_until)}
        return {}

    def _describe_standalone(self, task: Task) -> tuple[str, dict[str, Any]]:
        """Return a message about how standalone mode affects the task (empty if there is none), and the fields about it."""
        reason = ""
        fields: dict[str, Any] = {}
        if is_unsynced := task.id in self.replica.unsynced:
            fields["unsynced"] = True
        if spared := spared_keepers(self.replica, task, self._folders):
            fields["spared_keepers"] = spared
            if task.is_group and task.state is TaskState.PAUSED and is_unsynced:
                reason = message("standalone.paused_here", nodes=spared)
        if self._waits_for_unreachable_nodes(task):
            reason, fields["can_retry_copies"] = "standalone.cut_off", True
        return reason, fields

    def _group(self, task: Task, spec: GroupSpec, progress: Progress | None) -> GroupResource:
        file_count = task.result.file_count if task.result else spec.listing.file_count
        counts: Progress | Checkpoint = task.checkpoint or Checkpoint(0)
        if progress and (progress.completed_files or progress.failed_files):
            counts = progress
        completed = file_count if task.result else min(counts.completed_files, file_count)
        failed = min(counts.failed_files, file_count - completed)
        by_status = {"completed": completed, "failed": failed, "pending": file_count - completed - failed}
        keepers = (node for folder in keeping_folders(task, self._folders) for node in self._folders[folder].members)
        cache_problem = self.why_unlinked(task) if any(node.hf_cache for node in keepers) else ""
        return GroupResource(
            file_count=file_count,
            files_by_status={status: count for status, count in by_status.items() if count},
            keepers=[NamedId(node.id, node.name) for node in keeping_nodes(task, self._folders)],
            unsized_count=0 if task.result else spec.listing.unsized_count,
            source=spec.source,
            revision=spec.commits[0].id if spec.commits else spec.revision,
            is_for_hub_mirror=spec.is_for_hub_mirror,
            include=list(spec.include),
            exclude=list(spec.exclude),
            skipped=SkippedResource.of(spec.listing.skipped),
            sync=_sync_schedule(task, self.now),
            **text_fields("cache_problem", cache_problem),
        )

    def _waits_for_unreachable_nodes(self, task: Task) -> bool:
        """Return whether this node has no leader, and waits for files from nodes that it doesn't reach."""
        replica = self.replica
        if not replica.standalone or not is_wanted_in(task, replica.folder, self._folders):
            return False
        if task.state is TaskState.PENDING:
            return not replica.runs_alone(task.id)
        if task.state not in (*ASSIGNED, *DOWNLOADED):
            return False
        senders = [task.node] if task.assigned_to else [member.id for member in senders_of(task, self._folders)]
        return not any(self.node_status.is_reachable(node) for node in senders if node)

    def _reason(self, task: Task, progress: Progress | None) -> str:
        """Return a message that says why the task waits or stalls; else the reason stored in the task."""
        if task.state is TaskState.PENDING:
            if self.replica.standalone and not self.replica.runs_alone(task.id):
                return "waiting.cluster"
            reason = placement.explain(self._state, task, self._candidates, self.now)
            awaited = task.data_node if cause_of(reason) is Cause.AWAITS_NODE else None
            return self._takeover_reason(task, awaited) or reason
        if reason := self._takeover_reason(task, task.assigned_to):
            return reason
        # An aria2 client may give its options for seeding to every download, so its user has not asked for this.
        if task.result and task.has_metalink and wants_seeding(task.spec.options) and not task.spec.from_rpc:
            return "seeding.metalink"
        if task.state is TaskState.COMPLETED and task.result and task.result.home_notes:
            return message("home.taken", files=task.result.home_notes)
        if task.assigned_to and progress and (other := self._state.tasks.get(progress.waits_for)):
            return message("waiting.same_content", name=name_of(other), id=other.id)
        if task.assigned_to and progress and progress.lacks_dht and not progress.connections:
            return message("waiting.no_dht", node=self._state.name_of(task.assigned_to))
        if task.state is TaskState.DOWNLOADING and progress and progress.stalled_for:
            return stall_reason(60 * progress.stalled_for, progress)
        if task.state is TaskState.DOWNLOADING and progress and progress.tracker_message:
            return progress.tracker_message
        if (node := task.assigned_to) and (problem := next((c.problem for c in self._candidates if c.id == node), "")):
            return message("waiting.node", problem=problem)
        has_left_its_node = task.result is not None and task.copy_in(task.result.folder) is None
        if has_left_its_node and cause_of(task.reason) is Cause.NODE_CHOSEN:
            return ""
        return placement.server_wait_reason(self._state, task, self.now) or self._slot_reason(task) or task.reason

    def _slot_reason(self, task: Task) -> str:
        """Return the message that a queued task waits because running ones have all slots of its node; otherwise empty."""
        state = self._state
        if task.state is not TaskState.QUEUED or (member := state.members.get(task.node or "")) is None:
            return ""
        running = state.load_of(member.id) - state.idle_count(member.id)
        return message("waiting.slot", node=member.name) if running >= state.settings.slots_of(member) else ""

    def _takeover_reason(self, task: Task, node: str | None) -> str:
        """Return the message that says when the task goes on without this node; empty unless the node is offline."""
        view = self._views.get(node or "")
        if view is None or view.online:
            return ""
        if self.replica.standalone:
            is_reachable = self.node_status.is_reachable(view.member.id)
            return "" if is_reachable else message("waiting.unreached", node=view.member.name)
        if (view.silent_for or 0.0) < RECONNECT_S:
            return ""
        timeout = self._node_timeout()
        return "" if timeout is None else takeover.wait_reason(self._state, task, view, self._candidates, timeout)

    def takeover_waits(self, node: str) -> list[float | None]:
        """Return `takeover.seconds_left` for each task that is assigned to this offline node."""
        timeout = self._node_timeout()
        if timeout is None:
            return []
        view, tasks = self._views[node], self._state.assigned_to(node)
        return [takeover.seconds_left(self._state, task, view, self._candidates, timeout) for task in tasks]

    def _node_timeout(self) -> float | None:
        """Return the leader's `node_timeout`; None if even the leader seems offline, because this node lacks recent reports."""
        status = self.replica.status
        leader = self._views.get(status.leader or "") if status else None
        if leader is None or not leader.online:
            return None
        return self._state.settings.node_timeout or leader.member.node_timeout


def keeping_nodes(group: Task, folders: Folders) -> list[Member]:
    """Return one node for each download folder that keeps the group."""
    return [folders[folder].node_for(group) for folder in keeping_folders(group, folders)]


def spared_keepers(replica: Replica, task: Task, folders: Folders) -> list[str]:
    """Return the names of the other nodes whose copies would survive if this node deleted the task now.

    The list is empty unless this node has no leader, in which case it deletes only its own copy.
    """
    if not (replica.standalone and task.id in replica.committed.tasks and task.copy_in(replica.folder)):
        return []
    return [folders[folder].node_for(task).name for folder in surviving_keepers(task, replica.folder, folders)]


def _sync_schedule(group: Task, now: int) -> SyncScheduleResource | None:
    if (schedule := group.spec.sync_schedule) is None:
        return None
    check = group.last_sync_check
    checked_at = max(0, min(check.at, now))
    next_check_at = to_datetime(checked_at + sync_delay_ms(schedule, check))
    return SyncScheduleResource(
        every=schedule.interval_s,
        replaces=schedule.replaces,
        checked_at=to_datetime(checked_at),
        next_check_at=next_check_at if group.state in SYNCED_ON_SCHEDULE else None,
        **text_fields("problem", check.problem),
    )


def _download_progress(task: Task, group: GroupResource, progress: Progress | None) -> dict[str, Any]:
    """Return the progress fields of the API resource for a group that is being downloaded.

    The files that it has finished count between two attempts, too.
    """
    done = (progress or task.checkpoint or Checkpoint(0)).completed
    total = max(done, task.size, progress.total if progress else 0)
    share = done / max(1, total)
    # Files are counted instead of bytes, because the known bytes would fill the progress bar long before the end.
    if group.unsized_count:
        share = group.files_by_status.get("completed", 0) / max(1, group.file_count)
    return {"progress": min(ALMOST_DONE, round(100 * share, 2)), "completed_bytes": done, "total_bytes": total}


def _links_note(task: Task) -> str:
    """Return the message that a completed torrent lacks its symbolic links; empty if it has none."""
    is_completed_torrent = task.state is TaskState.COMPLETED and task.torrent is not None
    return task.result.home_notes[0] if is_completed_torrent and task.result and task.result.home_notes else ""


def _delivery_progress(group: Task, transfers: list[TransferResource]) -> dict[str, Any]:
    """Return the progress fields of the API resource for a group that is being delivered: the average of the receiving nodes.

    Transfers that are blocked count only if there are no others.
    """
    shown = [transfer for transfer in transfers if not transfer.reason] or transfers
    done = sum(transfer.completed_bytes for transfer in shown) // len(shown) if shown else size_of(group)
    return {
        "progress": min(ALMOST_DONE, round(100 * done / max(1, size_of(group)), 2)),
        "completed_bytes": done,
        "download_speed": sum(transfer.speed for transfer in shown) // max(1, len(shown)),
    }


def _delivery_check(task: Task, transfers: list[TransferResource]) -> dict[str, Any]:
    """Return the fields of the API resource that say that a delivery only waits for checks; none if it doesn't."""
    moving = [transfer for transfer in transfers if not transfer.reason]
    if not (moving and all(transfer.verifying for transfer in moving)):
        return {}
    checked = min(transfer.verified_bytes * size_of(task) // max(1, transfer.total_bytes) for transfer in moving)
    return {"verifying": True, "verified_bytes": checked}
