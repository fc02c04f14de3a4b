"""Describe the files of a group before they are added: their tree, and the nodes that must have room for them."""

from collections.abc import Collection, Sequence
from itertools import islice

from ariacluster.domain.listing import Entry
from ariacluster.protocol.groups import MAX_TREE_ENTRIES, TreeEntry
from ariacluster_node.scheduler.placement import Candidate
from ariacluster_node.system.response_budget import fitting


class Tree:
    """The upper levels of a folder."""

    def __init__(self) -> None:
        self._levels: dict[tuple[int, bool], dict[str, tuple[int, int, int]]] = {}

    def add(self, entry: Entry) -> None:
        path, is_file = entry.path, True
        while path:
            level = self._levels.setdefault((path.count("/"), is_file), {})
            if path in level or len(level) < MAX_TREE_ENTRIES:
                size, count, unsized = level.get(path, (0, 0, 0))
                level[path] = size + (entry.size or 0), count + 1, unsized + (entry.size is None)
            path, is_file = path.rpartition("/")[0], False

    def entries(self) -> list[TreeEntry]:
        """Return level after level, each with its folders before its files."""
        tree = (
            TreeEntry(path=path, is_folder=not is_file, total_bytes=size, file_count=count, unsized_count=unsized)
            for (_, is_file), level in sorted(self._levels.items())
            for path, (size, count, unsized) in sorted(level.items())
        )
        return fitting(islice(tree, MAX_TREE_ENTRIES))


def holders_of(folders: Collection[str], nodes: Sequence[Candidate]) -> list[Candidate]:
    """Return a node for each of these folders. Nodes that haven't reported their disk are left out, and so are absent
    ones: a laptop that has left with a full disk must not block the others."""
    present = (node for node in nodes if node.view.online and node.view.report)
    known = {node.view.member.folder: node for node in present}
    return [known[folder] for folder in folders if folder in known]
