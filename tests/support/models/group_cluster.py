"""Like `copy_cluster`, for a group."""

from typing import Any

from msgspec.structs import replace

from ariacluster.domain.listing import StoredListing
from ariacluster.domain.task import CopyState, Result, Task
from ariacluster.domain.task_spec import GroupSpec, TaskSpec, spec_hash
from ariacluster_node.state.commands import Assign, Complete, DropCopy, Edit, Submit, Sync
from ariacluster_node.state.file_locations import keeping_folders
from tests.support.models.copy_cluster import CopyCluster


def listed(at: int) -> GroupSpec:
    return GroupSpec(listing=StoredListing(pages=(f"{at:064}",), file_count=2, total_bytes=7, listed_at=at))


GROUP = TaskSpec(urls=("http://origin/set/",), out="set", deliver_to="a", group=listed(1))


def completion(group: Task) -> Complete:
    """Return the command with which the latest attempt reports all files."""
    return Complete(group.id, group.attempt, Result(total_bytes=7, file_count=2, manifest=group.id))


def sync(group: Task, deliver_to: str | None = None, listed_at: int = 2) -> Sync:
    return Sync(group.id, replace(group.spec, group=listed(listed_at)), spec_hash(group.spec), deliver_to)


def edit(group: Task, /, **fields: Any) -> Edit:
    return Edit(group.id, replace(group.spec, **fields), spec_hash(group.spec))


class GroupCluster(CopyCluster):
    """The nodes `a` to `d`, and the pending group `t`. `fields`: those in which it differs from `GROUP`."""

    def __init__(self, **fields: Any) -> None:
        super().__init__("abcd")
        assert self.apply(Submit("t", replace(GROUP, **fields))) == [None]

    def keepers(self) -> str:
        return "".join(sorted(keeping_folders(self.task, self.folders)))

    def download_on(self, node: str) -> None:
        self.jobs()
        assert self.apply(Assign("t", self.task.attempt + 1, node, "")) == [None]
        assert self.apply(completion(self.task)) == [None]

    def settle(self) -> str:
        """Let all folders that take files do their jobs and drop their temporary copies. Return those that have the files."""
        while ready := [one for one in self.jobs() if one in self.folders and self.folders[one].takes_files]:
            self.report(ready[0], arrived=True)
        for folder in [copy.folder for copy in self.task.copies]:
            if self.apply(DropCopy("t", folder, self.provers())) == [None]:
                self.report(folder, CopyState.WANTED)
        assert not self.plan()
        return self.stored()


def settled(node: str = "a", **fields: Any) -> GroupCluster:
    """Return a cluster in which `node` has downloaded the group, and all its keepers have it."""
    cluster = GroupCluster(**fields)
    cluster.download_on(node)
    cluster.settle()
    return cluster
