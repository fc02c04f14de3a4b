"""Describe the copies and transfers of tasks for the API."""

import posixpath
from collections.abc import Sequence
from contextlib import suppress
from pathlib import PureWindowsPath
from typing import Any

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.file_names import is_absolute, is_windows_name, portable_name
from ariacluster.domain.member import Member
from ariacluster.domain.task import DOWNLOADED, Copy, CopyJob, CopyRole, CopyState, Task, TaskState
from ariacluster.messages import message, message_or_text, text_fields
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.task_resources import LocationResource, TransferResource
from ariacluster.time_zones import to_datetime
from ariacluster_node.files import copy_placement
from ariacluster_node.files.leader_loop import FreeSpace
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.scheduler.delivery_paths import DeliveryPaths
from ariacluster_node.scheduler.placement import Candidate, drain_reason
from ariacluster_node.state.api_resources import last_seen, offline_message, offline_reason
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import CancelCopy, WantCopy
from ariacluster_node.state.file_locations import (
    HAS_FILES,
    accepts_moved_files,
    copies_with_files,
    folders_of,
    folders_with_files,
    has_failed,
    is_seeded_from,
    may_drop,
    needs_download,
    senders_of,
    size_of,
    stored_bytes,
    target_folders,
)


class LocationResources:
    """Builds the parts of a task's API resource that say where its files are, and where they are being copied.

    `candidates` are the nodes as they are at `now` (ms since the epoch).
    """

    def __init__(self, state: ClusterState, candidates: Sequence[Candidate], now: int) -> None:
        self._state = state
        self._folders = folders_of(state.members)
        self._nodes = {candidate.id: candidate for candidate in candidates}
        self._free = FreeSpace(candidates)
        self._paths = DeliveryPaths(candidate.view for candidate in candidates)
        self._now = to_datetime(now)

    def describe(self, task: Task) -> tuple[str, dict[str, Any]]:
        """Return a message about the task's files (empty if all is well), and the `TaskResource` fields about them."""
        if task.source and task.state is TaskState.DOWNLOADING and (source := self._state.tasks.get(task.source)):
            return message("copy.from", nodes=[member.name for member in senders_of(source, self._folders)]), {}
        if not task.copies and task.result is None:
            return "", {}
        if task.is_dry_run:
            return "file_error.dry_run", {}
        locations = self._locations(task, HAS_FILES)
        damaged = self._locations(task, [CopyState.DAMAGED])
        unavailable = self._unavailable(task, locations, damaged) if task.result else ""
        transfers = self._transfers(task, unavailable)
        fields: dict[str, Any] = {
            "locations": locations,
            "damaged": damaged,
            "transfers": transfers,
            "stored_bytes": stored_bytes(task, self._folders),
            "delivering": task.state is TaskState.DELIVERING
            or (bool(locations) and any(transfer.reachable for transfer in transfers)),
            "can_retry_copies": task.state in DOWNLOADED
            and (needs_download(task, self._folders) or any(map(has_failed, task.copies))),
            "can_cancel_copies": task.delivery_due or any(copy.job >= CopyJob.USER for copy in task.copies),
        }
        if task.result is None:
            # Canceling the copies of an unfinished task would end its whole download.
            fields["can_cancel_copies"] = False
        partial = self._locations(task, [CopyState.PARTIAL])
        fields["partial"] = [place for place in partial if place.temporary or task.result is None]
        # If the files have left the node that downloaded them, the task shows the node with the best copy.
        best = locations or damaged
        if best and all(place.node.id != task.node or place.temporary for place in best):
            fields |= _node_fields(best[0].node)
        elif not best and self._was_lost_elsewhere(task):
            # Show no node, because the user would look for the files on the one that once downloaded them.
            fields |= {"node_id": None, "node_name": None, "worker_id": None}
        if task.result is None:
            return "", fields
        kept = next((_reason_of(place) for place in locations if place.kept_files), "")
        return unavailable or self._reason(task, transfers) or kept, fields

    def _was_lost_elsewhere(self, task: Task) -> bool:
        """Return whether the task's files are lost, unless that is because the node that downloaded them was removed."""
        if task.state is not TaskState.COMPLETED or not needs_download(task, self._folders):
            return False
        downloader = self._state.removed_members.get(task.node or "")
        return downloader is None or downloader.folder not in folders_with_files(task)

    def _unavailable(self, task: Task, locations: list[LocationResource], damaged: list[LocationResource]) -> str:
        """Return a message that says why nobody can get the task's files now. Empty if they are available."""
        if not (locations or damaged):
            return holder_gone(self._state, task)
        if not locations:
            code = "sync.restores" if accepts_moved_files(task, self._folders) else "file_error.lost"
            return message(code, reason=_reason_of(damaged[0]), id=task.id)
        if any(place.online for place in locations):
            return ""
        first = locations[0]
        if first.status == CopyState.AWAY:
            return _reason_of(first)
        if task.delivery_due or any(copy.job for copy in task.copies):
            status = f"absence.{first.offline_reason or 'offline'}"
            return message("copy.source_offline", node=first.node.name, status=status)
        return offline_message(first.node.name, first.offline_reason, first.last_seen)

    def _locations(self, task: Task, states: Sequence[CopyState]) -> list[LocationResource]:
        """Return the locations of the copies in these states."""
        return [
            self._location(task, copy, member)
            for copy in task.copies
            if copy.state in states and copy.folder in self._folders
            for member in sorted(self._folders[copy.folder].members, key=lambda member: member.id != task.node)
            if member.id in self._nodes
        ]

    def _location(self, task: Task, copy: Copy, member: Member) -> LocationResource:
        view = self._nodes[member.id].view
        # The error of a job is shown with its transfer instead.
        reason = copy.error if copy.error and not copy.job else copy.damage
        is_only_copy = not any(other.state in HAS_FILES for other in task.copies if other is not copy)
        # The downloader's copy is temporary from the start. Don't show that while it is the only one.
        is_needed = copy.role is CopyRole.TRANSIT and is_only_copy and task.state is not TaskState.COMPLETED
        is_leaving = copy.is_temporary and not is_needed
        if member.folder_away:
            reason = message("file_error.folder_away", node=member.name)
        wait_reason = self._why_undeleted(task, copy) if is_leaving else ""
        kept = copy.kept
        if kept and not reason:
            code = "copy.kept_older" if kept.has_older else "copy.kept"
            if task.is_for_hub_mirror:
                code = "copy.kept_by_hub_mirror"
            reason = message(code, node=member.name, paths=list(kept.paths), id=task.id)
        progress = self._progress(task, self._folders[copy.folder].node_for(task))
        return LocationResource(
            node=NamedId(member.id, member.name),
            path=_path_on(member, _shown_path(task, copy)),
            online=view.online and not member.folder_away and copy.state is not CopyState.AWAY,
            last_seen=None if view.online else last_seen(view, self._now),
            offline_reason=offline_reason(view),
            status=CopyState.AWAY if member.folder_away and copy.state in HAS_FILES else copy.state,
            **text_fields("reason", wait_reason or reason or self._pending_move(task, copy)),
            temporary=is_leaving,
            deletion_waits=bool(wait_reason),
            in_doubt=copy.state is CopyState.STORED and bool(copy.damage),
            lost_files=list(copy.lost_files),
            kept_files=list(kept.paths) if kept else [],
            verifying=copy.verify,
            verified_bytes=(progress.checked or 0) if copy.verify and progress else 0,
        )

    def _why_undeleted(self, task: Task, copy: Copy) -> str:
        """Return a message that says what the deletion of a leaving copy waits for. Empty if its node can go ahead."""
        if absence := self._absence(task, copy):
            return message("copy.stays_absent", reason=absence)
        if is_seeded_from(task, copy.folder, self._state.members):
            return message("copy.stays_seeding", id=task.id)
        others = [other for other in copies_with_files(task, self._folders) if other.is_keeper]
        absences = {other.folder: self._absence(task, other) for other in others}
        if may_drop(task, copy.folder, [folder for folder, absence in absences.items() if not absence]):
            return copy.error
        if absence := next(filter(None, absences.values()), ""):
            return message("copy.unproven", error=absence)
        return "copy.stays_for_transfer" if others or task.result is None else "copy.last"

    def _absence(self, task: Task, copy: Copy) -> str:
        """Return the message that a copy's node is offline, or its disk is not mounted. Empty if both are there."""
        member = self._folders[copy.folder].node_for(task)
        node = self._nodes.get(member.id)
        if node is None or not node.view.online:
            absence = node.view.absence if node else member.absence
            return message("unavailable.offline", node=member.name, status=f"absence.{absence}")
        is_unmounted = member.folder_away or copy.state is CopyState.AWAY
        return message("file_error.folder_away", node=member.name) if is_unmounted else ""

    def _pending_move(self, task: Task, copy: Copy) -> str:
        """Return a message that says that a move will delete this copy. Empty if there is no such move."""
        for other in task.copies:
            if other.replaces == copy.folder and other.folder in self._folders:
                return message("copy.moving", node=self._folders[other.folder].node_for(task).name)
        return ""

    def _transfers(self, task: Task, unavailable: str) -> list[TransferResource]:
        """Describe the copies to be fetched, deliveries first, including those that the leader is about to request."""
        if task.state is TaskState.CANCELED:
            return []
        jobs = {copy.folder: copy for copy in task.copies if copy.job}
        if task.id in self._state.watched:
            # An error in one task's plan must not make the whole list of tasks fail. The leader reports that error.
            with suppress(Exception):
                for command in copy_placement.plan(task, self._folders, self._free.for_task(task), self._paths):
                    if isinstance(command, WantCopy):
                        jobs.setdefault(command.folder, Copy(folder=command.folder, job=command.job))
                    elif isinstance(command, CancelCopy):
                        jobs.pop(command.folder, None)
        ordered = sorted(jobs.values(), key=lambda copy: copy.job is not CopyJob.DELIVERY)
        transfers = [self._transfer(task, copy, unavailable) for copy in ordered if copy.folder in self._folders]
        if task.result is None:
            # Keepers may have their jobs from the start. Show no transfer for the node that downloads the files itself, and
            # no waiting transfers unless the download is running.
            is_running = task.state is TaskState.DOWNLOADING
            others = (transfer for transfer in transfers if transfer.node.id != task.assigned_to)
            return [transfer for transfer in others if is_running or transfer.status != "waiting"]
        return transfers

    def _transfer(self, task: Task, copy: Copy, unavailable: str) -> TransferResource:
        member = self._folders[copy.folder].node_for(task)
        node, progress = self._nodes.get(member.id), self._progress(task, member)
        obstacle = ""
        if node is None or not node.view.online:
            absence = node.view.absence if node else member.absence
            obstacle = message("unavailable.offline", node=member.name, status=f"absence.{absence}")
        elif member.drain_until is not None:
            obstacle = drain_reason(member)
        elif member.folder_away:
            obstacle = message("file_error.folder_away", node=member.name)
        # A missing path leaves the transfer `reachable`, so that a client that waits for the files doesn't report success.
        no_path = self._paths.blocked_folders(folders_with_files(task)).get(copy.folder, "")
        running = progress if progress and progress.active and not (obstacle or no_path) else None
        node_problem = node.problem if node else ""
        reason = "" if running else no_path or obstacle or unavailable or copy.error or node_problem
        if running:
            status = "running"
        elif reason and reason == copy.error:
            status = "failed"
        else:
            status = "waiting"
        total = (running.total if running else 0) or size_of(task)
        checked = running.checked if running else None
        return TransferResource(
            node=NamedId(member.id, member.name),
            status=status,
            completed_bytes=min(running.completed, running.total) if running else 0,
            total_bytes=total,
            verifying=checked is not None,
            verified_bytes=min(checked or 0, total),
            speed=running.speed if running and checked is None else 0,
            reachable=not obstacle and cause_of(reason) is not Cause.NO_ROOM,
            **text_fields("reason", reason),
        )

    def _reason(self, task: Task, transfers: list[TransferResource]) -> str:
        """Return a message about the progress of the task's transfers, or about what they wait for. Empty if nothing is due."""
        is_delivering = task.state is TaskState.DELIVERING
        if moving := [transfer for transfer in transfers if not transfer.reason]:
            completed = sum(transfer.completed_bytes for transfer in moving)
            code = "copy.delivering" if is_delivering else "copy.to"
            if all(transfer.verifying for transfer in moving):
                code, completed = "copy.verifying", sum(transfer.verified_bytes for transfer in moving)
            total = sum(transfer.total_bytes for transfer in moving)
            percent = 100 * completed // max(1, total)
            return message(code, nodes=[transfer.node.name for transfer in moving], percent=percent)
        if transfers:
            blocked = max(transfers, key=lambda transfer: transfer.reachable)
            return message("copy.waiting", node=blocked.node.name, reason=_reason_of(blocked))
        if is_delivering and not target_folders(task, self._folders) and task.spec.deliver_to:
            return message("file_error.no_target", node=self._state.name_of(task.spec.deliver_to))
        return "copy.too_few" if copy_placement.lacks_copies(task, self._folders) else ""

    def _progress(self, task: Task, member: Member) -> Progress | None:
        report = self._nodes[member.id].view.report if member.id in self._nodes else None
        return report.copies.get(task.id) if report else None


def holder_gone(state: ClusterState, task: Task) -> str:
    """Return the message that the task's files have left the cluster, with the name of their node if that was removed."""
    folders = folders_with_files(task)
    for removed in reversed(state.removed_members.values()):
        if removed.folder in folders:
            return message("file_error.holder_removed", node=removed.name)
    return "file_error.node_removed"


def _shown_path(task: Task, copy: Copy) -> str:
    """Return the path of the copy below the download folder: its only file, its own folder, or else the task's `dir`."""
    if task.is_group:
        return task.spec.path
    files = task.files_in(copy)
    if len(files) == 1:
        return files[0].path
    depth = task.spec.dir.count("/") + 2 if task.spec.dir else 1
    tops = {"/".join(file.path.split("/")[:depth]) for file in files}
    return tops.pop() if len(tops) == 1 else task.spec.dir


def _path_on(member: Member, path: str) -> str:
    """Return a path below the member's download folder as that machine writes it."""
    if member.download_folder.startswith("/") or not is_absolute(member.download_folder):
        return posixpath.join(member.download_folder, path).rstrip("/")
    names = (name if is_windows_name(name) else portable_name(name) for name in path.split("/"))
    return str(PureWindowsPath(member.download_folder, *names))


def _node_fields(node: NamedId) -> dict[str, str]:
    return {"node_id": node.id, "node_name": node.name, "worker_id": node.id}


def _reason_of(copy: LocationResource | TransferResource) -> str:
    return message_or_text(copy.reason_code, copy.reason_values, copy.reason)
