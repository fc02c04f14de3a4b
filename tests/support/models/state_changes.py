"""Check the changes of tasks' states against `TRANSITIONS`, and the copies that they leave against their rules."""

from collections.abc import Iterable, Iterator

from ariacluster.domain.task import TRANSITIONS, Task
from ariacluster_node.state import keepers
from ariacluster_node.state.cluster_state import Change
from ariacluster_node.state.commands import ImportTask, Proposal

_NEVER = {"review", "take_over"}
"""The transitions that the log of an open cluster never has. They start almost anywhere, so they would excuse too much."""

_ONLY_FOR_GROUPS = {"sync", "add_keeper"}


def illegal_changes(proposal: Proposal, changes: Iterable[Change]) -> Iterator[str]:
    """Yield each change of a state that no transition allows, and each rule that a copy breaks afterwards.

    An import replaces a whole task, so it may skip steps.
    """
    imported = {command.imported.id for command in proposal.commands if isinstance(command, ImportTask)}
    for before, after in changes:
        if after is None:
            continue
        if before and after.id not in imported and not _is_listed(before, after):
            yield f"no transition leads from {before.state} to {after.state}: {after.id}"
        for copy in after.copies:
            yield from (f"a copy breaks the rule that {rule}: {copy}" for rule in keepers.broken_rules(after, copy))


def _is_listed(before: Task, after: Task) -> bool:
    excluded = _NEVER if before.spec.group else _NEVER | _ONLY_FOR_GROUPS
    possible = (move for name, move in TRANSITIONS.items() if name not in excluded and before.state in move.sources)
    return after.state is before.state or any(move.target is after.state for move in possible)
