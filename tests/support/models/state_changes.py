"""Check the changes of tasks' states against `TRANSITIONS`."""

from collections.abc import Iterable, Iterator

from ariacluster.domain.task import TRANSITIONS, Task
from ariacluster_node.state.cluster_state import Change
from ariacluster_node.state.commands import ImportTask, Proposal

_NEVER = {"review", "take_over"}
"""The transitions that the log of an open cluster never has. They start almost anywhere, so they would excuse too much."""

_ONLY_FOR_GROUPS = {"sync", "add_keeper"}


def unlisted_changes(proposal: Proposal, changes: Iterable[Change]) -> Iterator[str]:
    """Yield each change of a state that no transition allows. An import replaces a whole task, so it may skip steps."""
    imported = {command.imported.id for command in proposal.commands if isinstance(command, ImportTask)}
    for before, after in changes:
        if before and after and after.id not in imported and not _is_listed(before, after):
            yield f"no transition leads from {before.state} to {after.state}: {after.id}"


def _is_listed(before: Task, after: Task) -> bool:
    excluded = _NEVER if before.spec.group else _NEVER | _ONLY_FOR_GROUPS
    possible = (move for name, move in TRANSITIONS.items() if name not in excluded and before.state in move.sources)
    return after.state is before.state or any(move.target is after.state for move in possible)
