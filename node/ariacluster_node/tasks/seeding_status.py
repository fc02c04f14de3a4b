"""Tell users whether a torrent really seeds, or else what it waits for."""

from dataclasses import dataclass

from ariacluster.domain.member import Member
from ariacluster.domain.seeding import ratio_of
from ariacluster.domain.task import CopyState, Task, may_run
from ariacluster.messages import message, text_fields
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.task_resources import SeedingResource
from ariacluster.units import format_size
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.peers.status_report import Progress
from ariacluster_node.scheduler.placement import any_node_options, no_torrent_node_reason
from ariacluster_node.state.api_resources import really_seeds
from ariacluster_node.state.file_locations import Folders, allowed_seeders, copies_with_files, is_present
from ariacluster_node.state.replica import Replica


@dataclass
class SeedingStatus:
    """Describes the seeding of downloaded torrents. `folders` are those of the replica's members."""

    replica: Replica
    node_status: NodeStatuses
    folders: Folders

    def describe(self, task: Task, progress: Progress | None) -> SeedingResource:
        """Return the seeding of a downloaded torrent as the API shows it."""
        node = task.node if really_seeds(task, progress) else None
        return SeedingResource(
            node=NamedId(node, self.replica.state.name_of(node)) if node else None,
            ratio=ratio_of(task, _uploaded(task, progress)),
            seconds=task.seeded_s,
            **text_fields("text", self.text(task, progress)),
            **text_fields("note", self._note(task) if node else ""),
        )

    def text(self, task: Task, progress: Progress | None) -> str:
        """Return the message that says where the torrent seeds, or why it doesn't; empty if it is not meant to."""
        if not task.seeding:
            return ""
        uploaded, node = _uploaded(task, progress), self.replica.state.name_of(task.node or "")
        ratio, size = f"{ratio_of(task, uploaded):.2f}", format_size(uploaded)
        if task.seeder is None:
            return message("seeding.paused", ratio=ratio, size=size)
        if really_seeds(task, progress):
            return message("seeding.active", node=node, ratio=ratio, size=size)
        return self.obstacle(task) or message("seeding.starting", node=node)

    def obstacle(self, task: Task) -> str:
        """Return the message that says why no node seeds a torrent that should seed; empty if one is about to."""
        replica, state = self.replica, self.replica.state
        if replica.standalone and task.node != replica.node_id:
            return message("seeding.unknown", node=state.name_of(task.node or ""))
        able = allowed_seeders(task, self.folders, state.settings)
        if not able:
            return self._why_unable(task)
        best = able[0]
        if best.folder_away:
            return message("seeding.waiting", reason=message("file_error.folder_away", node=best.name))
        if not self.node_status.is_reachable(best.id):
            status = f"absence.{self.node_status.view(best.id).absence}"
            has_successor = any(map(is_present, able[1:]))
            return message("seeding.takeover" if has_successor else "seeding.absent", node=best.name, status=status)
        note = self._note(task) if best.id == task.node else ""
        return note and message("seeding.waiting_on", node=best.name, reason=note)

    def _why_unable(self, task: Task) -> str:
        """Return the message that says why no node both has a stored copy and may seed it, and what to do."""
        members, settings = self.replica.state.members.values(), self.replica.state.settings
        if not any(map(settings.is_torrent_node, members)):
            return message("seeding.no_node", nodes=self.replica.state.name_of(settings.torrent_nodes))
        if not settings.torrent_nodes and (reason := no_torrent_node_reason(self.replica.state, task)):
            return message("seeding.waiting", reason=reason)
        allowed = [member for member in members if may_run(member, task, settings)]
        if not allowed:
            return message("seeding.pinned", id=task.id, options=any_node_options(task))

        def lacks_copy(member: Member) -> bool:
            copy = task.copy_in(member.folder)
            return copy is None or copy.state is CopyState.WANTED

        target = min(
            allowed, key=lambda member: (not is_present(member), lacks_copy(member), member.sleeps, member.name)
        )
        copy = task.copy_in(target.folder)
        if copy and copy.state is CopyState.AWAY:
            return message("seeding.waiting", reason=copy.damage or message("file_error.folder_away", node=target.name))
        if not copies_with_files(task, self.folders):
            return message("seeding.no_files", id=task.id)
        if copy and copy.job:
            return message("seeding.awaits_copy", node=target.name)
        return message("seeding.no_copy", id=task.id, node=target.name)

    def _note(self, task: Task) -> str:
        """Return the message that the task's seeder has reported about it, if any."""
        if task.node is None or not self.node_status.is_online(task.node):
            return ""
        report = self.node_status.view(task.node).report
        return report.seeding_notes.get(task.id, "") if report else ""


def _uploaded(task: Task, progress: Progress | None) -> int:
    return max(task.uploaded, progress.uploaded if progress and task.seeder else 0)
