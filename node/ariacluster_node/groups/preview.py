"""Describe the files of a group before they are added: their tree, and whether they fit."""

from collections.abc import Iterable, Sequence
from itertools import islice

from ariacluster.domain.task import TaskSpec
from ariacluster.protocol.groups import MAX_TREE_ENTRIES, TreeEntry
from ariacluster_node.scheduler.placement import Candidate
from ariacluster_node.sources.interface import Entry
from ariacluster_node.state.delivery_rules import ALL, targets
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.system.response_budget import fitting


async def tree_of(entries: Iterable[Entry]) -> list[TreeEntry]:
    """Return the upper levels of the files' tree, with the folders of each level before its files."""
    levels: dict[tuple[int, bool], dict[str, tuple[int, int, int]]] = {}
    async for entry in in_turns(entries):
        path, is_file = entry.path, True
        while path:
            level = levels.setdefault((path.count("/"), is_file), {})
            if path in level or len(level) < MAX_TREE_ENTRIES:
                size, count, unsized = level.get(path, (0, 0, 0))
                level[path] = size + (entry.size or 0), count + 1, unsized + (entry.size is None)
            path, is_file = path.rpartition("/")[0], False
    tree = (
        TreeEntry(path=path, is_folder=not is_file, total_bytes=size, file_count=count, unsized_count=unsized)
        for (_, is_file), level in sorted(levels.items())
        for path, (size, count, unsized) in sorted(level.items())
    )
    return fitting(islice(tree, MAX_TREE_ENTRIES))


def fullest_holder(group: TaskSpec, nodes: Sequence[Candidate]) -> Candidate | None:
    """Return the node with the least space among those that must have the whole folder; None if none has reported its disk."""
    named = {member.folder for member in targets(group.deliver_to, (node.view.member for node in nodes))}
    known = {node.view.member.folder: node for node in nodes if node.view.report and not node.view.member.witness}
    others = sorted((known[folder] for folder in known.keys() - named), key=lambda node: -node.free)
    further = len(others) if group.copies == ALL else max(0, int(group.copies or 0) - len(named))
    holders = [*(known[folder] for folder in named & known.keys()), *others[:further]]
    return min(holders, key=lambda node: node.free, default=None)
