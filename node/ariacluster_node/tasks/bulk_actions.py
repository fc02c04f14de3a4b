"""Run one action on all tasks that match a filter."""

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import islice, repeat
from typing import Any

import msgspec
from msgspec.structs import asdict

from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    InvalidInput,
    NotFound,
    Unavailable,
    UnknownOutcome,
    by_code,
)
from ariacluster.domain.task import DOWNLOADED, FINAL, Task, TaskState, name_of
from ariacluster.protocol.error_documents import problem_of
from ariacluster.protocol.requests import BulkRequest, TaskPatch
from ariacluster.protocol.routes import DESTRUCTIVE_ACTIONS, TASK_BULK_ACTIONS
from ariacluster.protocol.task_resources import BatchItem, BulkResult
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.scheduler.attention import RETRY_HELPS, advice_for
from ariacluster_node.state.cluster_state import message_about
from ariacluster_node.state.commands import Command, Remove
from ariacluster_node.state.file_locations import folders_of, other_keepers
from ariacluster_node.state.replica import MAX_IN_FLIGHT, Replica
from ariacluster_node.system.concurrency import in_turns, run_all
from ariacluster_node.tasks.actions import ACTIONS, TaskActions
from ariacluster_node.tasks.attention_index import AttentionIndex
from ariacluster_node.tasks.filters import TaskSelector
from ariacluster_node.tasks.query import TaskQuery
from ariacluster_node.tasks.submit import check_expanded

COMMANDS: dict[str, Callable[[str], Command]] = {
    **ACTIONS,
    "remove": Remove,
    "delete": partial(Remove, data=True),
}
"""The bulk actions that take a single command per task, by name. The other actions must check each task first."""

CHUNK_SIZE = 1_000
"""Number of tasks whose commands are proposed together."""

MAX_AT_ONCE = 16
"""Maximum number of tasks that are moved, copied or edited concurrently.

Each takes about a millisecond of the same turn of the event loop, and any other request needs several turns.
"""

MAX_REPORTED = 100
"""Maximum number of refused tasks that a response lists. Its count includes all of them."""

_Run = Callable[[Sequence[str]], Awaitable[list[AriaClusterError | None]]]
"""Runs an action on some tasks, and returns the refusal of each; None for a task that has accepted it."""


def refuse_blank_filter(body: dict[str, Any]) -> None:
    """Raise `InvalidInput` if the JSON of a destructive `BulkRequest` has a filter with an empty value.

    An empty filter would be ignored. A script that has found no ids would then delete all tasks that match its other filters.
    """
    if body["action"] not in DESTRUCTIVE_ACTIONS:
        return
    for name, value in body["matching"].items():
        if value in (None, []) or (isinstance(value, str) and not value.strip()):
            raise InvalidInput("request.blank_filter", field=f"matching.{name}")


class _Refusals:
    """Counts the tasks that refuse an action, and keeps the first `MAX_REPORTED` for the response."""

    def __init__(self) -> None:
        self.count = 0
        self.items: list[BatchItem] = []

    def add(self, task_id: str, error: AriaClusterError) -> None:
        self.count += 1
        if len(self.items) < MAX_REPORTED:
            self.items.append(BatchItem(id=task_id, problem=problem_of(error)))


@dataclass(eq=False)
class BulkActions:
    """Runs an action on many tasks."""

    replica: Replica
    task_query: TaskQuery
    task_actions: TaskActions
    node_actions: NodeActions
    attention: AttentionIndex

    async def run_action(self, request: BulkRequest) -> BulkResult:
        """Run the request's action on each matching task, and report which tasks have accepted or refused it.

        The changes are committed when this returns. If an error interrupts the work, some tasks are done, and the request can
        be repeated.
        """
        selector = self._selector_of(request)
        run = partial(self._propose, request.action) if request.action in COMMANDS else self._one_by_one(request)
        refusals = _Refusals()
        found, skipped_count = await self._select(request, selector, refusals)
        check_expanded(repeat(len(msgspec.json.encode(request.changes)), len(found)), "changes")
        sizes = await self.task_actions.stored_sizes(found if request.action == "delete" else ())
        freed_on = sorted(member.name for member in self.replica.state.members.values() if member.folder in sizes)
        # A node without a leader must not change its own tasks first, and then give up at another node's task.
        if request.dry_run or request.action not in COMMANDS:
            for task_id in found:
                self.replica.check_own(task_id)
        leaves_list = request.action in ("remove", "delete")
        scheduled = self._scheduled_names() if leaves_list else {}
        models = self._model_names() if leaves_list else {}
        if request.dry_run:
            done = found
        elif request.action == "retry" and selector.attention:
            done = await self._run_in_chunks(self._retry_troubled, found, sizes.keys(), refusals)
            # A retried task may have a second trouble that a retry can't fix, such as a target node that is gone. Such a task
            # is reported both as done and as refused.
            for task_id, advice in self._advice(done).items():
                refusals.add(task_id, advice)
        else:
            done = await self._run_in_chunks(run, found, sizes.keys(), refusals)
        return BulkResult(
            done_count=len(done),
            refused_count=refusals.count,
            done=done,
            refused=refusals.items,
            skipped_count=skipped_count,
            freed_bytes=sizes.total(),
            freed_on=freed_on,
            ended_schedules=_names_of(done, scheduled),
            removed_models=_names_of(done, models),
        )

    def _selector_of(self, request: BulkRequest) -> TaskSelector:
        """Return the request's filter. Raises `InvalidInput` if the action is unknown, or the filter is invalid or empty."""
        if request.action not in TASK_BULK_ACTIONS:
            raise InvalidInput(
                "request.action", name=repr(request.action), valid=", ".join(TASK_BULK_ACTIONS), field="action"
            )
        try:
            selector = self.task_query.parse_filter(request.matching)
        except NotFound as error:
            raise InvalidInput(error.message, field="matching.node") from None
        if selector.selects_all:
            raise InvalidInput("request.no_filter", field="matching")
        return selector

    async def _select(self, request: BulkRequest, selector: TaskSelector, refusals: _Refusals) -> tuple[list[str], int]:
        """Return the tasks to change, and the number of matching tasks that can't take the change. Refuse the spared ones."""
        matching = await self.task_query.matching(selector)
        found = await self._suitable(request, matching) if request.action in ("edit", "remove") else matching
        spared = await self._spared(request, selector, found) if request.action in DESTRUCTIVE_ACTIONS else {}
        async for task_id in in_turns(spared):
            refusals.add(task_id, Conflict(spared[task_id]))
        return [task_id for task_id in found if task_id not in spared], len(matching) - len(found)

    async def _run_in_chunks(
        self, run: _Run, found: list[str], freed: Collection[str], refusals: _Refusals
    ) -> list[str]:
        """Run an action that deletes files in the folders `freed`, if any. Return the tasks that have accepted it."""
        done: list[str] = []
        task_ids = iter(found)
        while chunk := list(islice(task_ids, CHUNK_SIZE)):
            with self.task_actions.deleting_from(freed), _reporting_partial(has_changed=bool(done)):
                outcomes = await run(chunk)
            for task_id, refusal in zip(chunk, outcomes, strict=True):
                if refusal is None:
                    done.append(task_id)
                else:
                    refusals.add(task_id, refusal)
        return done

    def _scheduled_names(self) -> dict[str, str]:
        """Return the names of the groups that are synced at an interval, by id."""
        state = self.replica.state
        return {task_id: name_of(state.tasks[task_id]) for task_id in state.scheduled}

    def _model_names(self) -> dict[str, str]:
        """Return the names of the downloaded models, by id."""
        groups = (self.replica.state.tasks[task_id] for task_id in self.replica.state.groups)
        return {group.id: name_of(group) for group in groups if group.is_model and group.result}

    async def _suitable(self, request: BulkRequest, found: list[str]) -> list[str]:
        """Return those of the tasks that can take the request's kind of change."""
        fields = {name for name, value in asdict(request.changes or TaskPatch()).items() if value is not msgspec.UNSET}
        suits = _can_leave_list if request.action == "remove" else partial(_can_take, fields=fields)
        tasks = self.replica.state.tasks
        return [task_id async for task_id in in_turns(found) if task_id not in tasks or suits(tasks[task_id])]

    async def _spared(self, request: BulkRequest, selector: TaskSelector, found: list[str]) -> dict[str, str]:
        """Return the matching tasks that a destructive action must skip, by id, each with a message that says why.

        A task is skipped if it also has files that the filter doesn't cover, for example on another node.
        """
        state, spared = self.replica.state, {}
        folders = folders_of(state.members)
        deletes = request.action == "delete"
        node_name = request.matching.chosen_node
        node = self.node_actions.find_ever(node_name) if deletes and node_name else None
        # Without a node in the filter, only a group can match in part.
        candidates = found if node else sorted(state.groups.keys() & found)
        async for task_id in in_turns(candidates):
            if (task := state.tasks.get(task_id)) is None:
                continue
            if selector.fits_in_part(task, deletes_files=deletes):
                spared[task_id] = message_about(task, "group.partial_match")
            elif node and (others := other_keepers(task, node.folder, folders)):
                names = sorted(folders[folder].members[0].name for folder in others)
                spared[task_id] = message_about(
                    task, "file_error.elsewhere_too", others=names, node=state.name_of(node.id)
                )
        return spared

    async def _propose(self, action: str, task_ids: Sequence[str]) -> list[AriaClusterError | None]:
        if action == "retry":
            await self.task_actions.refresh_copies(task_ids)
        if action == "remove":
            await self.task_actions.drop_seeded_copies(task_ids)
        outcomes = await self.replica.propose_many(list(map(COMMANDS[action], task_ids)), at_once=MAX_IN_FLIGHT)
        return [by_code(refusal.code)(refusal.detail) if refusal else None for refusal in outcomes]

    async def _retry_troubled(self, task_ids: Sequence[str]) -> list[AriaClusterError | None]:
        """Retry those of the tasks whose trouble a retry can fix. Refuse the rest with advice on what to do instead."""
        advice = self._advice(task_ids)
        retried = [task_id for task_id in task_ids if task_id not in advice]
        outcomes = dict(zip(retried, await self._propose("retry", retried), strict=True))
        return [advice.get(task_id) or outcomes[task_id] for task_id in task_ids]

    def _advice(self, task_ids: Sequence[str]) -> dict[str, AriaClusterError]:
        """Return an error with advice for each of the tasks whose trouble a retry can't fix, by task id."""
        advice: dict[str, AriaClusterError] = {}
        judge = self.attention.judge()
        for task in map(self.replica.state.tasks.get, task_ids):
            if task and (trouble := self.attention.trouble_of(task, judge)) and trouble not in RETRY_HELPS:
                advice[task.id] = Conflict(advice_for(self.replica.state, task, trouble))
        return advice

    def _one_by_one(self, request: BulkRequest) -> _Run:
        """Return a function for an action that checks each task. Raises `InvalidInput` if the request lacks what that needs."""
        change: Callable[[str], Awaitable[object]]
        if request.action in ("move", "copy"):
            if request.node is None:
                raise InvalidInput("request.no_node", action=request.action, field="node")
            target, source = self.node_actions.named(request.node), request.matching.chosen_node
            change = partial(self.task_actions.copy, target=target)
            if request.action == "move":
                change = partial(
                    self.task_actions.move,
                    target=target,
                    source=self.node_actions.find_ever(source) if source else None,
                )
        elif request.action == "remove-copy":
            if request.node is None:
                raise InvalidInput("request.no_copy_node", field="node")
            change = partial(self.task_actions.remove_copy, node=self.node_actions.named(request.node))
        else:
            if request.changes in (None, TaskPatch()):
                raise InvalidInput("request.no_changes", field="changes")
            if request.changes and request.changes.first:
                raise InvalidInput("request.first_of_many", field="changes")
            change = partial(self.task_actions.edit, patch=request.changes)
        return partial(_change_each, change)


def _names_of(task_ids: list[str], names: dict[str, str]) -> list[str]:
    return [names[task_id] for task_id in task_ids if task_id in names]


def _can_leave_list(task: Task) -> bool:
    """Return whether tidying the list removes the task. The hub mirror needs its own for evictions and offline use."""
    return not (task.is_cache and task.state is TaskState.COMPLETED)


def _can_take(task: Task, fields: set[str]) -> bool:
    """Return whether an edit of these fields of `TaskPatch` is meant for such a task. It may still refuse the values."""
    if fields & {"sync_every", "sync_replaces"}:
        return task.is_group and bool(task.spec.urls)
    # Even a finished group takes changes, because a retry or a sync may run it again.
    if task.is_group:
        return True
    if task.state in DOWNLOADED:
        return fields <= {"deliver_to", "copies", *(["options"] if task.seeding else [])}
    return task.state not in FINAL


@contextmanager
def _reporting_partial(*, has_changed: bool) -> Iterator[None]:
    """Replace `Unavailable`, which promises that nothing was changed, if some tasks are done."""
    try:
        yield
    except Unavailable:
        if has_changed:
            raise UnknownOutcome("cluster.partly_applied") from None
        raise


async def _change_each(
    change: Callable[[str], Awaitable[object]], task_ids: Sequence[str]
) -> list[AriaClusterError | None]:
    """Change `MAX_AT_ONCE` tasks at a time, and return the refusal of each. After a server error, no further change starts."""
    outcomes: dict[str, AriaClusterError | None] = {}
    errors: list[AriaClusterError] = []
    waiting = iter(task_ids)

    async def work() -> None:
        while not errors and (task_id := next(waiting, None)):
            try:
                outcomes[task_id] = await _refusal_of(change(task_id))
            except AriaClusterError as error:
                errors.append(error)

    await run_all(*(work() for _ in range(MAX_AT_ONCE)))
    if errors:
        with _reporting_partial(has_changed=None in outcomes.values()):
            raise next((error for error in errors if isinstance(error, UnknownOutcome)), errors[0])
    return [outcomes[task_id] for task_id in task_ids]


async def _refusal_of(change: Awaitable[object]) -> AriaClusterError | None:
    """Await the change of one task, and return the error with which the task refused it; None if it succeeded."""
    try:
        await change
    except AriaClusterError as error:
        if error.status >= 500:  # A server error is not about this task, so it ends the whole request.
            raise
        # A new error is returned, because the original's traceback would keep the data of each refused task in memory.
        return by_code(error.code)(error.message, field=error.field, task=error.task)
    return None
