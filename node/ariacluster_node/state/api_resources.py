"""Convert tasks and nodes to API resources."""

import re
from datetime import UTC, datetime
from typing import Any

from ariacluster import credential_detection
from ariacluster.domain.causes import actual_checksum_in, details_of, reports_stand_in
from ariacluster.domain.documents.file_selection import file_choice
from ariacluster.domain.error_codes import LOCAL_SERVER, SSH_REFUSED, WHOLE_PAGE
from ariacluster.domain.file_types import file_type
from ariacluster.domain.member import UNKNOWN_FREE, Member
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Failure, FailureKind, FileEntry, Task, TaskState, may_run, name_of
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message, text_fields, to_text
from ariacluster.protocol.cluster_resources import DiskResource, NodeResource
from ariacluster.protocol.task_resources import AttemptResource, FileResource, ResultResource, ServerKey, TaskResource
from ariacluster.time_zones import to_datetime
from ariacluster_node.peers.status_report import NodeView, Progress
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.retry import (
    awaited_login,
    checksum_failure,
    final_failure,
    is_folder_link,
    login_host,
    max_attempts,
    needs_login,
    refused_key,
)

DEFAULT_SETTINGS = ClusterSettings()
_NO_PROGRESS = Progress(attempt=0)

_CONVERTED = {"urls", "priority", "options", "max_attempts", "not_before", "document", "group"}
"""The fields that a task spec and its API resource both have, but in different forms."""
_COPIED = set(TaskSpec.__struct_fields__) & set(TaskResource.__struct_fields__) - _CONVERTED
"""The fields of a task spec that the API shows unchanged."""


def _internet_bytes(task: Task) -> int:
    """Return the bytes that servers have sent for a task. The count of a node that has died lacks its last seconds."""
    if task.result is None or not task.result.file_count:
        return task.origin_bytes
    return max(task.origin_bytes, task.result.total_bytes - task.result.home_bytes)


def task_resource(
    task: Task,
    progress: Progress | None,
    names: dict[str, str],
    reason: str,
    settings: ClusterSettings = DEFAULT_SETTINGS,
) -> TaskResource:
    """Return a task as the API shows it, with the latest progress that its node has reported.

    `names` maps node ids to names. `reason` is the message that explains the task's current state.
    """
    node = task.node if task.state is not TaskState.PENDING else None
    mismatch = checksum_failure(task)
    return TaskResource(
        **_spec_fields(task, names),
        **_progress_fields(task, progress or _NO_PROGRESS),
        id=task.id,
        name=name_of(task),
        status=task.state.value,
        node_id=node,
        worker_id=node,
        node_name=names.get(node, node) if node else None,
        aria2_gid=task.id,
        internet_bytes=_internet_bytes(task),
        home_bytes=task.result.home_bytes if task.result else 0,
        seeding=_seeding_status(task, progress),
        error_message=to_text(task.reason) if task.state is TaskState.FAILED else None,
        attempt=task.attempt,
        max_attempts=max_attempts(task, settings),
        **text_fields("reason", reason),
        failures=[_attempt(failure, names) for failure in task.failures],
        files=[_file(entry) for entry in task.files_in()],
        result=ResultResource(total_bytes=task.result.total_bytes, file_count=task.result.file_count)
        if task.result
        else None,
        created_at=to_datetime(task.created_at),
        updated_at=to_datetime(task.updated_at),
        data_node=names.get(task.data_node, task.data_node) if task.data_node else None,
        file_type=file_type(task),
        source=task.source or None,
        file_choice=file_choice(task),
        needs_link=_needs_link(task),
        needs_login=needs_login(task),
        awaited_login=awaited_login(task) or None,
        is_folder_link=is_folder_link(task),
        can_keep=can_keep(task),
        can_correct_checksum=mismatch is not None,
        actual_checksum=(actual_checksum_in(mismatch.message) or None) if mismatch else None,
        login_host=login_host(task),
        refused_key=ServerKey(*key) if (key := refused_key(task)) else None,
        info_hash=task.info_hash or None,
    )


def _seeding_status(task: Task, progress: Progress | None) -> str | None:
    if task.seeder is None:
        return "paused" if task.seeding else None
    return "active" if really_seeds(task, progress) else "waiting"


def really_seeds(task: Task, progress: Progress | None) -> bool:
    """Return whether the task's seeder reports that it seeds. `progress` is the result of `NodeStatuses.last_progress`."""
    return task.seeder is not None and progress is not None and progress.seeding


def proxy_warning(state: ClusterState, task: Task) -> str:
    """Return a message if the task is a torrent that bypasses a proxy, which only the nodes in `torrent_nodes` let it do."""
    if not state.settings.torrent_nodes:
        return ""
    if task.is_group or task.state in (TaskState.FAILED, TaskState.CANCELED) or (task.result and not task.seeding):
        return ""
    if not task.torrent_use or (task.spec.options.get("follow-torrent") == "false" and not task.info_hash):
        return ""
    own = [value for name, value in task.spec.options.items() if name.endswith("-proxy") and name != "no-proxy"]
    nodes = (member for member in state.members.values() if member.has_proxy and may_run(member, task, state.settings))
    # An empty option turns off the node's proxy.
    has_proxy = any(own) if own else any(nodes)
    return "proxy.not_for_peers" if has_proxy else ""


def _spec_fields(task: Task, names: dict[str, str]) -> dict[str, Any]:
    """Return the fields of the API resource that show the user's request, without its secrets."""
    spec = task.spec
    urls = [credential_detection.redact_link(url, task.torrent) for url in spec.urls]
    return {name: getattr(spec, name) for name in _COPIED} | {
        "url": urls[0] if urls else "",
        "urls": urls,
        "priority": spec.priority.name.lower(),
        "options": {key: credential_detection.display_option(key, value) for key, value in spec.options.items()},
        "not_before": to_datetime(spec.not_before) if spec.not_before else None,
        "pinned_node_name": spec.node and names.get(spec.node, spec.node),
        "deliver_to_name": spec.deliver_to and names.get(spec.deliver_to, spec.deliver_to),
        "document": spec.document.kind if spec.document else None,
        "secrets": credential_detection.secret_fields(spec),
    }


def _progress_fields(task: Task, progress: Progress) -> dict[str, Any]:
    """Return the fields of the API resource that depend on the report of the task's node."""
    current = progress if progress.attempt == task.attempt else _NO_PROGRESS
    is_downloading = task.state is TaskState.DOWNLOADING
    is_connected = is_downloading or task.seeder
    upload = current if is_connected else _NO_PROGRESS
    checked = current.checked if task.assigned_to else None
    done, total = _done_and_total_bytes(task, current)
    return {
        "progress": 100.0 if task.result is not None else _percent(done, total),
        "completed_bytes": done,
        "total_bytes": total,
        "verifying": checked is not None,
        "verified_bytes": min(checked or 0, total),
        "download_speed": current.speed if is_downloading and task.result is None and checked is None else 0,
        "connections": progress.connections if is_connected else 0,
        "uploaded_bytes": max(task.uploaded, upload.uploaded),
        "upload_speed": upload.upload_speed,
    }


def _done_and_total_bytes(task: Task, progress: Progress) -> tuple[int, int]:
    if task.result is not None:
        return task.result_bytes, task.result_bytes or task.size
    if task.size and task.torrent:  # aria2 counts whole pieces, which may include parts of unselected files.
        return min(progress.completed, task.size), task.size
    return progress.completed, progress.total or task.size


def _percent(done: int, total: int) -> float:
    return min(100.0, round(100 * done / total, 2)) if total else 0.0


def offline_message(node: str, reason: str, last_seen: datetime | None) -> str:
    """Return the error message for files that are on an offline node. `reason` is a result of `offline_reason`."""
    status = f"absence.{reason or 'offline'}"
    if last_seen is None:
        return message("file_error.offline", node=node, status=status)
    return message("file_error.offline_since", node=node, status=status, time=f"{last_seen:%Y-%m-%d %H:%M:%S}")


def _needs_link(task: Task) -> bool:
    last = final_failure(task)
    if last is None or task.is_group or is_folder_link(task):
        return False
    return last.kind is FailureKind.LINK and last.code not in (LOCAL_SERVER, SSH_REFUSED)


def can_keep(task: Task) -> bool:
    """Return whether a user may keep the downloaded file of a task that has failed because the file looks like an error page.

    An error page that came instead of the rest of a file doesn't count, because keeping it would replace the partial data.
    """
    if (last := final_failure(task)) is None:
        return False
    # A group never has the code of such a file, but its error quotes that of the file.
    return reports_stand_in(last.message) if task.is_group else last.code == WHOLE_PAGE


_HTTPS_URL = re.compile(r"https://([\w.-]{1,253}|\[[0-9a-f:]{2,39}\]):\d{1,5}", re.ASCII)
"""The allowed form of a node's HTTPS URL. It is checked because another node chooses the URL, and clients link to it."""

MAX_WAITS_FOR = 10
"""The most task ids that the API lists for a draining node.

That is enough to see what holds up the drain, and keeps the nodes small, which are sent with every event stream.
"""


def node_resource(
    view: NodeView, *, settings: ClusterSettings, role: str, used: int, waits_for: list[str], now: datetime
) -> NodeResource:
    """Return a member as the API shows it.

    `role` is leader, voter or learner. `used` is the number of tasks assigned to the node. For a draining node, `waits_for` has
    the ids of the tasks that still need it.
    """
    slots = settings.slots_of(view.member)
    member, report = view.member, view.report
    draining = member.drain_until is not None
    return NodeResource(
        id=member.id,
        name=member.name,
        address=member.address,
        port=member.port,
        status=_node_status(view, is_busy=used >= slots > 0),
        role=role,
        tags=member.tags,
        own_tags=member.own_tags,
        changed_tags=member.limits.tags,
        total_slots=slots,
        used_slots=used,
        download_speed=report.download_speed if report and view.online else 0,
        upload_speed=report.upload_speed if report and view.online else 0,
        disk_free=report.disk_free if report and report.disk_free != UNKNOWN_FREE else 0,
        disk_total=report.disk_total if report else 0,
        disks=[
            DiskResource(dir=place, free=disk.free if disk.total else 0, total=disk.total, available=not disk.problem)
            for place, disk in (report.disks if report else {}).items()
        ],
        cpu_usage=report.cpu if report else 0.0,
        memory_usage=report.memory if report else 0.0,
        uptime=report.uptime if report else 0.0,
        version=member.version,
        aria2_version=report.aria2_version if report else "",
        **text_fields("problem", report.problem if report else ""),
        last_seen=last_seen(view, now),
        drained_at_start=member.is_drained_at_start,
        node_timeout=settings.node_timeout or member.node_timeout,
        forget_after=settings.forget_after or member.forget_after,
        download_limit=member.limits.download_limit,
        upload_limit=member.limits.upload_limit,
        drain_until=to_datetime(member.drain_until) if member.drain_until is not None else None,
        tasks_left=len(waits_for) if draining else used,
        waits_for=waits_for[:MAX_WAITS_FOR],
        peak_speed=report.peak_speed if report else 0,
        ui_port=member.ui_port,
        https_url=valid_https_url(member),
        folder_id=member.folder,
        download_folder=member.download_folder,
        hf_cache=member.hf_cache,
        machine=member.machine,
        away=member.away,
        aliases=list(member.aliases),
        offline_reason=offline_reason(view),
    )


def _node_status(view: NodeView, *, is_busy: bool) -> str:
    if not view.online:
        return "offline"
    if view.member.drain_until is not None:
        return "draining"
    return "busy" if is_busy else "online"


def valid_https_url(member: Member) -> str:
    """Return the URL of a node's API over HTTPS; empty if it has none that is safe to link to."""
    return member.https_url if _HTTPS_URL.fullmatch(member.https_url) else ""


def offline_reason(view: NodeView) -> str:
    """Return `asleep`, `stopped` or `unreachable` if the node is offline for that reason; otherwise an empty string."""
    return "" if view.online or view.absence == "offline" else view.absence


def last_seen(view: NodeView, now: datetime) -> datetime | None:
    """Return when the leader last heard from the node; None if that is unknown.

    For an offline node, the time in the replicated state is preferred, because a new leader has never heard from that node.
    """
    if view.member.lost_since and not view.online:
        return to_datetime(view.member.lost_since)
    return None if view.silent_for is None else datetime.fromtimestamp(now.timestamp() - view.silent_for, UTC)


def _attempt(failure: Failure, names: dict[str, str]) -> AttemptResource:
    return AttemptResource(
        attempt=failure.attempt,
        node_id=failure.node,
        node_name=names.get(failure.node, failure.node),
        at=to_datetime(failure.at),
        kind=failure.kind.value,
        error_code=failure.code,
        **text_fields("message", failure.message),
        detail=str(details_of(failure.message).get("aria2_text", "")),
    )


def _file(entry: FileEntry) -> FileResource:
    return FileResource(path=entry.path, length=entry.length)
