"""Find the tasks that the user names, and choose those that a list shows."""

import re
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Conflict, NoQuorum, TaskNotFound
from ariacluster.domain.task import ATTENTION, FINAL, UNFINISHED_STATES, TaskState
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.resources import TaskResource

MAX_CANDIDATES = 5
"""Tasks that the error for an ambiguous name lists."""

_RUNNING = (TaskState.DOWNLOADING, TaskState.DELIVERING)

_BY_RELEVANCE: list[tuple[Sequence[str], str]] = [
    (_RUNNING, "created"),
    ([state for state in UNFINISHED_STATES if state not in _RUNNING], "created"),
    (sorted(FINAL), "-updated"),
]
"""States, and the sort key within them."""


def read_references(arguments: Iterable[str]) -> list[str]:
    """Return the ids and names without duplicates. `-` reads them from stdin, where a line has one name or several ids."""
    refs: list[str] = []
    for argument in arguments:
        if argument != "-":
            refs.append(argument)
            continue
        for line in sys.stdin:
            words = line.split()
            refs += words if all(re.fullmatch("[0-9a-fA-F]{8,16}", word) for word in words) else [line.rstrip("\r\n")]
    return list(dict.fromkeys(refs))


async def resolve_name(client: NodeClient, ref: str, *, needs_files: bool = False) -> str:
    """Return the id of the task with this name, or `ref` if there is none. Raises `Conflict` if it could mean several.

    `needs_files`: prefer the tasks that have files or will get them."""
    name = ref.removesuffix("/")
    # A server may choose a name, which must not stand in for the id of a removed task.
    if not name or re.fullmatch("[0-9a-fA-F]{16}", ref):
        return ref
    page = await client.page(name=name, limit=MAX_CANDIDATES)
    found, count = page.tasks, page.total
    if not found:
        return ref
    if needs_files and count == len(found):
        found = [task for task in found if not (task.has_lost_files or task.status in ("failed", "canceled"))] or found
        count = len(found)
    if count == 1 and re.fullmatch("[0-9a-fA-F]+", ref):  # it may be the start of an id, too
        with suppress(TaskNotFound, NoQuorum):
            if (other := await client.task(ref)).id != found[0].id:
                found, count = [*found, other], 2
    if count > 1:
        candidates = ", ".join([*map(describe_task, found), *(["…"] if count > len(found) else [])])
        raise Conflict(f"{ref!r} matches {count:,} downloads. Use an id instead: {candidates}")
    return found[0].id


async def find_task(client: NodeClient, ref: str, *, needs_files: bool = False) -> TaskResource:
    """Return a task by its name, its id, or the first digits of that."""
    return await client.task(await resolve_name(client, ref, needs_files=needs_files))


def describe_task(task: TaskResource) -> str:
    """Return the id with the facts that tell the task from others of its name."""
    status = "files missing" if task.has_lost_files else task.status
    facts = [status, task.dir and f"in {task.dir}", task.node_name and f"on {task.node_name}"]
    return f"{task.id} ({' '.join(filter(None, facts))})"


async def first_tasks(
    client: NodeClient, matching: TaskFilter, sort: str, limit: int
) -> tuple[list[TaskResource], int]:
    """Return at most `limit` tasks, and how many match. Without `sort`: running, then waiting, then the last finished."""
    parts = [(matching.status, sort or "created")]
    if not sort and ATTENTION not in matching.status:
        parts = [
            (wanted, key)
            for states, key in _BY_RELEVANCE
            if (wanted := [state for state in states if state in (matching.status or states)])
        ]
    found: dict[str, TaskResource] = {}  # a task that has just changed can be in two parts
    total = 0
    for states, key in parts:
        page = await client.matching_page(replace(matching, status=states), key, max(1, limit - len(found)))
        total += page.total
        found |= {task.id: task for task in page.tasks}
        while page.next_page and len(found) < limit:
            page = await client.page(next_page=page.next_page)
            found |= {task.id: task for task in page.tasks}
    return list(found.values())[:limit], total
