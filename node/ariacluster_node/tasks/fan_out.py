"""Propose commands for any number of tasks: those that match a filter, or the files of a group."""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence

from ariacluster.domain.errors import AriaClusterError, by_code
from ariacluster_node.state.commands import Command
from ariacluster_node.state.replica import MAX_IN_FLIGHT, Replica
from ariacluster_node.system.concurrency import in_turns

CHUNK_SIZE = 1_000
"""Tasks per round of proposals."""


async def fan_out(
    replica: Replica, task_ids: Sequence[str], commands_for: Callable[[str], Iterable[Command]]
) -> AsyncIterator[tuple[str, AriaClusterError | None]]:
    """Yield the task's id and the refusal of each command. The commands are made when their round comes, so that they fit
    the current state. Raises like `Replica.propose`."""
    for start in range(0, len(task_ids), CHUNK_SIZE):
        chunk = task_ids[start : start + CHUNK_SIZE]
        if made := [(task_id, command) async for task_id in in_turns(chunk) for command in commands_for(task_id)]:
            outcomes = await replica.propose_many([command for _, command in made], at_once=MAX_IN_FLIGHT)
            for (task_id, _), refusal in zip(made, outcomes, strict=True):
                yield task_id, by_code(refusal.code)(refusal.detail) if refusal else None
