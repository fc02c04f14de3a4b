"""Find the download folders that are to keep a group, and check that its files fit there."""

from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain.errors import Duplicate, NotEnoughSpace
from ariacluster.domain.member import UNKNOWN_FREE
from ariacluster.domain.task import CopyJob, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster.units import format_size
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.groups.downloaded_files import DownloadedFiles
from ariacluster_node.groups.plan import Plan
from ariacluster_node.groups.preview import holders_of
from ariacluster_node.peers.status_report import disk_problem
from ariacluster_node.scheduler import decisions
from ariacluster_node.scheduler.placement import Candidate
from ariacluster_node.state.delivery_rules import ALL
from ariacluster_node.state.file_locations import Folders, folders_of, keeping_folders, named_folders
from ariacluster_node.state.keepers import refuse_taken_folder
from ariacluster_node.state.replica import Replica


class SpaceCheck(NamedTuple):
    """Whether a group fits on its targets, judged by the target that will be the fullest."""

    free_bytes: int | None
    """The free space of that target now; None if no target has reported its disk."""
    problem: str
    """A message if the files can't fit; else empty."""


class _TargetSpace(NamedTuple):
    """The free disk space of a target node, and the bytes that a group needs there at least."""

    free: int
    needed: int
    node_name: str


@dataclass(frozen=True)
class Targets:
    """Answers where the files of a `Plan` go. A keeper is given as the id of its download folder."""

    replica: Replica
    local_node: LocalNode
    node_status: NodeStatuses
    downloaded: DownloadedFiles

    @property
    def folders(self) -> Folders:
        """The download folders of all members."""
        return folders_of(self.replica.state.members)

    def implied_for(self, spec: TaskSpec, groups: list[Task]) -> str:
        """Return the target node for a request that names none. `groups` are the existing groups with the same link."""
        copies = (group.copy_in(self.replica.folder) for group in groups)
        is_passing_through = any(copy and copy.is_temporary for copy in copies)
        if groups and self.replica.standalone and not is_passing_through:
            # The cluster has this folder already, so a user who adds it while away from the cluster needs it on this node.
            return self.replica.node_id
        return spec.deliver_to or spec.node or self._default_target()

    def _default_target(self) -> str:
        """Return this node's id, or if this node is drained, the id of the available node with the most free space."""
        me = self.replica.state.members.get(self.replica.node_id, self.local_node.member)
        if me.drain_until is None:
            return me.id
        nodes = decisions.candidates(self.replica.state, self.node_status.views())
        return max(nodes, key=lambda node: (node.view.online, node.view.member.drain_until is None, node.free)).id

    def _old_keepers(self, plan: Plan) -> list[str]:
        """Return the ids of the download folders that already keep the plan's existing group."""
        return keeping_folders(plan.known, self.folders) if plan.known else []

    def new_keepers(self, plan: Plan) -> list[str]:
        """Return the ids of the plan's target folders that are not yet permanent keepers of the group.

        A keeper is not permanent if a move is taking its files away, or if the rule `copies` has chosen it and may still
        choose another folder, because it doesn't have all files yet.
        """
        copies = plan.known.copies if plan.known else ()
        unsure = {copy.folder for copy in copies if copy.job is CopyJob.RULE and not copy.arrived_at}
        lasting = set(self._old_keepers(plan)) - unsure - {copy.replaces for copy in copies}
        return [folder for folder in named_folders(plan.target, self.folders) if folder not in lasting]

    def keepers(self, plan: Plan) -> list[str]:
        """Return the ids of all folders that will keep the group."""
        return list(dict.fromkeys(self._old_keepers(plan) + self.new_keepers(plan)))

    def names(self, keepers: list[str]) -> list[str]:
        """Return the name of one node for each of these download folders, sorted."""
        folders = self.folders
        return sorted(folders[keeper].members[0].name for keeper in keepers)

    def check_sole_owner(self, plan: Plan) -> None:
        """Raise `Duplicate` if another group keeps the plan's folder on a node that is to keep this group."""
        folders, old_keepers, path = self.folders, self._old_keepers(plan), plan.spec.path
        keepers = list(folders) if plan.spec.copies == ALL else self.keepers(plan)
        for keeper in keepers:
            node = folders[keeper].members[0]
            refusal = refuse_taken_folder(self.replica.state, replace(plan.spec, deliver_to=node.id), [plan.id])
            if refusal is None:
                continue
            if keeper in old_keepers:
                detail = message("group.folder_shared", node=node.name, folder=path, id=refusal.task)
            elif self.replica.standalone and keeper != self.replica.folder:
                # That group may have the same link. With a leader, the request would then update it.
                detail = message("standalone.shared_folder", name=path, nodes=[node.name])
            else:
                detail = refusal.detail
            raise Duplicate(detail, field="name", task=refusal.task)

    async def estimate_space(self, plan: Plan) -> SpaceCheck:
        """Estimate whether the group's files fit on the nodes that the request names as targets.

        Other keepers are not checked, because the group doesn't wait for them.
        """
        nodes = decisions.candidates(self.replica.state, self.node_status.views())
        targets = named_folders(plan.target or plan.spec.deliver_to, self.folders)
        needs = []
        for node in holders_of([keeper for keeper in self.keepers(plan) if keeper in targets], nodes):
            report, path = node.view.report, plan.spec.path
            # The space of a disk that is not mounted is unknown, too. The group waits for that disk.
            if report and (report.free_for(path) == UNKNOWN_FREE or disk_problem(path, report.disks)):
                continue
            free = max(0, node.free_for(path))
            needs.append(_TargetSpace(free, await self._least_need(plan, node), node.view.member.name))
        if not needs:
            return SpaceCheck(None, "")
        free, needed, node_name = min(needs, key=lambda target: target.free - target.needed)
        problem = message("group.no_space", size=format_size(needed), free=format_size(free), node=node_name)
        return SpaceCheck(free, problem if needed > free else "")

    async def _least_need(self, plan: Plan, node: Candidate) -> int:
        """Return a lower bound for the disk space in bytes that the plan needs on `node`.

        The node works out the exact number itself before it begins; see `GroupSpace`.
        """
        total = plan.draft.files.total_bytes
        if node.view.member.folder in self._old_keepers(plan):
            new, replacement = plan.new.total_bytes, plan.replacement_bytes
        else:
            new, replacement = total, 0
        if new and new + replacement > node.free_for(plan.spec.path):
            # The group may inherit or replace the files that an earlier download has left in its folder.
            present = await self.downloaded.bytes_below(plan.id, plan.spec.path, node.id)
            new = min(new, max(0, total - present))
        return new + replacement

    async def check_space(self, plan: Plan, force: bool) -> None:
        """Raise `NotEnoughSpace` if the group's files can't fit on its targets, unless `force` is set."""
        if not force and (problem := (await self.estimate_space(plan)).problem):
            raise NotEnoughSpace(problem)
