"""Run one action on all tasks that match a filter."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import islice, repeat

import msgspec

from ariacluster.domain.errors import AriaClusterError, InvalidInput, NotFound, by_code
from ariacluster.protocol.problems import problem_of
from ariacluster.protocol.requests import BulkRequest, TaskPatch
from ariacluster.protocol.resources import BatchItem, BulkResult
from ariacluster.protocol.routes import TASK_BULK_ACTIONS
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.state.commands import Command, Refusal, Remove
from ariacluster_node.state.file_locations import folders_of, stored_bytes
from ariacluster_node.state.replica import MAX_IN_FLIGHT, Replica
from ariacluster_node.tasks.actions import ACTIONS, TaskActions
from ariacluster_node.tasks.query import TaskQuery
from ariacluster_node.tasks.submit import check_expanded

COMMANDS: dict[str, Callable[[str], Command]] = {
    **ACTIONS,
    "remove": Remove,
    "delete": partial(Remove, data=True),
}
"""Actions that are a single command. The others check each task first."""

CHUNK_SIZE = 4_000
"""Tasks per round of proposals."""

MAX_AT_ONCE = 64
"""Tasks that are moved or edited at a time."""

MAX_REPORTED = 100
"""Refused tasks listed in the response. The count includes all."""


class BulkActions:
    """Runs an action on many tasks."""

    def __init__(
        self, replica: Replica, task_query: TaskQuery, task_actions: TaskActions, node_actions: NodeActions
    ) -> None:
        self._replica = replica
        self._task_query = task_query
        self._task_actions = task_actions
        self._node_actions = node_actions

    async def run_action(self, request: BulkRequest) -> BulkResult:
        """Run the action on each matching task; some may refuse it. Committed when this returns. If an error interrupts
        it, a part is done and the request can be repeated."""
        if request.action not in TASK_BULK_ACTIONS:
            raise InvalidInput(
                "request.action", name=repr(request.action), valid=", ".join(TASK_BULK_ACTIONS), field="action"
            )
        try:
            selector = self._task_query.parse_filter(request.matching)
        except NotFound as error:
            raise InvalidInput(error.message, field="matching.node") from None
        if selector.selects_all:
            raise InvalidInput("request.no_filter", field="matching")
        run = partial(self._propose, request.action) if request.action in COMMANDS else self._one_by_one(request)
        done: list[str] = []
        refused: list[BatchItem] = []
        refused_count = 0
        found = await self._task_query.matching(selector)
        check_expanded(repeat(len(msgspec.json.encode(request.changes)), len(found)), "changes")
        freed_bytes = self._size_of(found) if request.action == "delete" else 0
        if request.dry_run:
            return BulkResult(done_count=len(found), refused_count=0, done=[], refused=[], freed_bytes=freed_bytes)
        task_ids = iter(found)
        while chunk := list(islice(task_ids, CHUNK_SIZE)):
            for task_id, refusal in zip(chunk, await run(chunk), strict=True):
                if refusal is None:
                    done.append(task_id)
                    continue
                refused_count += 1
                if len(refused) < MAX_REPORTED:
                    refused.append(BatchItem(id=task_id, problem=problem_of(refusal)))
        return BulkResult(
            done_count=len(done), refused_count=refused_count, done=done, refused=refused, freed_bytes=freed_bytes
        )

    async def _propose(self, action: str, task_ids: Sequence[str]) -> list[AriaClusterError | None]:
        if action == "retry":
            await self._task_actions.refresh_copies(task_ids)
        commands = [COMMANDS[action](task_id) for task_id in task_ids]
        outcomes = await self._replica.propose_many(commands, at_once=MAX_IN_FLIGHT)
        return [by_code(one.code)(one.detail) if isinstance(one, Refusal) else None for one in outcomes]

    def _one_by_one(self, request: BulkRequest) -> Callable[[Sequence[str]], Awaitable[list[AriaClusterError | None]]]:
        """Return a function that moves, copies or edits tasks. Raises `InvalidInput` if the request lacks what that needs."""
        change: Callable[[str], Awaitable[object]]
        if request.action in ("move", "copy"):
            if request.node is None:
                raise InvalidInput("request.no_node", action=request.action, field="node")
            target, stored_on = self._node_actions.named(request.node), request.matching.stored_on
            change = partial(self._task_actions.copy, target=target)
            if request.action == "move":
                change = partial(
                    self._task_actions.move,
                    target=target,
                    source=self._node_actions.find(stored_on) if stored_on else None,
                )
        else:
            if request.changes in (None, TaskPatch()):
                raise InvalidInput("request.no_changes", field="changes")
            change = partial(self._task_actions.edit, patch=request.changes)
        limit = asyncio.Semaphore(MAX_AT_ONCE)

        async def attempt(task_id: str) -> AriaClusterError | None:
            async with limit:
                try:
                    await change(task_id)
                except AriaClusterError as error:
                    if error.status >= 500:  # not about this task
                        raise
                    # The traceback would keep the data of each refused task in memory.
                    return by_code(error.code)(error.message, field=error.field, task=error.task)
                return None

        async def run(task_ids: Sequence[str]) -> list[AriaClusterError | None]:
            return await asyncio.gather(*map(attempt, task_ids))

        return run

    def _size_of(self, task_ids: Iterable[str]) -> int:
        """Return the size of the tasks' files in bytes."""
        state = self._replica.state
        folders = folders_of(state.members)
        return sum(stored_bytes(state.tasks[task_id], folders) for task_id in task_ids if task_id in state.tasks)
