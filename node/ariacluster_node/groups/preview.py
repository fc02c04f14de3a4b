"""Describe the files of a group before they are added: their tree, and the nodes that must have room for them."""

from collections.abc import Collection, Sequence
from itertools import islice
from typing import NamedTuple

from ariacluster.domain.listing import Entry
from ariacluster.protocol.groups import MAX_TREE_ENTRIES, TreeEntry
from ariacluster_node.scheduler.placement import Candidate
from ariacluster_node.system.response_budget import fitting


class _Totals(NamedTuple):
    """The totals of one file, or of all files below one folder."""

    size: int = 0
    file_count: int = 0
    unsized_count: int = 0


_NO_FILES = _Totals()


class Tree:
    """Collects the top levels of a group's folder tree, with sizes and file counts, for a preview."""

    def __init__(self) -> None:
        self._levels: dict[tuple[int, bool], dict[str, _Totals]] = {}
        """The totals by path, grouped by the depth of the path and by whether it is a file."""

    def add(self, entry: Entry) -> None:
        """Count a file in its own entry and in each folder above it."""
        path, is_file = entry.path, True
        while path:
            level = self._levels.setdefault((path.count("/"), is_file), {})
            if path in level or len(level) < MAX_TREE_ENTRIES:
                size, count, unsized = level.get(path, _NO_FILES)
                level[path] = _Totals(size + (entry.size or 0), count + 1, unsized + (entry.size is None))
            path, is_file = path.rpartition("/")[0], False

    def entries(self) -> list[TreeEntry]:
        """Return as many entries as fit into a response: level by level from the top, with folders before files."""
        tree = (
            TreeEntry(path=path, is_folder=not is_file, total_bytes=size, file_count=count, unsized_count=unsized)
            for (_, is_file), level in sorted(self._levels.items())
            for path, (size, count, unsized) in sorted(level.items())
        )
        return fitting(islice(tree, MAX_TREE_ENTRIES))


def holders_of(folders: Collection[str], nodes: Sequence[Candidate]) -> list[Candidate]:
    """Return one node for each of these download folders, to judge the folder's free space.

    Nodes that are offline or haven't reported their disk are left out: a laptop that has left with a full disk must not block
    the others.
    """
    present = (node for node in nodes if node.view.online and node.view.report)
    known = {node.view.member.folder: node for node in present}
    return [known[folder] for folder in folders if folder in known]
