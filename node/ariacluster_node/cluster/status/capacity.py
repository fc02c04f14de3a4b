"""Count the slots and disks of the cluster, without those that can't be used or that several nodes share."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from ariacluster.protocol.cluster_resources import NodeResource
from ariacluster_node.peers.status_report import NodeView


class Slots(NamedTuple):
    """The slots of the whole cluster."""

    used: int
    total: int


def count_slots(nodes: Iterable[NodeResource], max_downloads: int) -> Slots:
    """Return the slots that are in use, and those that can be used. `max_downloads` is the setting of that name."""
    used = total = 0
    for node in nodes:
        if node.status == "offline":
            continue
        running = min(node.used_slots, node.total_slots)
        takes_downloads = node.status != "draining" and not node.problem
        used += running
        total += node.total_slots if takes_downloads else running
    total = min(total, max_downloads or total)
    return Slots(min(used, total), total)


def disk_ids(views: Collection[NodeView]) -> dict[str, str]:
    """Return `NodeResource.disk_id` by node id.

    Two nodes share a disk if they report the same one, or have the same download folder, such as a network share.
    """
    parents: dict[str, str] = {}

    def root_of(folder: str) -> str:
        while folder in parents:
            folder = parents[folder]
        return folder

    first_folder_on: dict[str, str] = {}
    for view in views:
        if view.report and view.report.disk_id:
            first = first_folder_on.setdefault(view.report.disk_id, view.member.folder)
            lower, higher = sorted((root_of(first), root_of(view.member.folder)))
            if lower != higher:
                parents[higher] = lower
    return {view.member.id: root_of(view.member.folder) for view in views}
