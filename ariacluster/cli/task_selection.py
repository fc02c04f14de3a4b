"""Find the tasks that the user selects by name or by a filter, and run a command on each of them."""

import inspect
import re
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Annotated, Any, NamedTuple

import typer
from msgspec.structs import replace

from ariacluster.cli.completion import complete_tasks
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output, exit_code
from ariacluster.cli.prompt import confirm_or_exit
from ariacluster.cli.task_options import (
    AllOption,
    NodeOption,
    SearchOption,
    StateOption,
    TagOption,
    describe_filter,
    filter_of,
)
from ariacluster.cli.typer_setup import Invocation, Work
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError, Conflict, NoLeader, NoQuorum, TaskNotFound
from ariacluster.domain.task import ATTENTION, FINAL, UNFINISHED_STATES, TaskState
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.task_resources import TaskResource
from ariacluster.units import plural

NAMES_OR_FILTER = "Give either names or a filter, not both."

MAX_CANDIDATES = 5
"""The maximum number of tasks that the error for an ambiguous name lists."""

_RUNNING = (TaskState.DOWNLOADING, TaskState.DELIVERING)

_BY_RELEVANCE: list[tuple[Sequence[str], str]] = [
    (_RUNNING, "created"),
    ([state for state in UNFINISHED_STATES if state not in _RUNNING], "created"),
    (sorted(FINAL), "-updated"),
]
"""The default order of a task list: groups of states, the most relevant first, each with its sort key."""


NamesArgument = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="NAME",
        help="Names or ids from `ariacluster ls`; - reads them from stdin. Or use a filter instead.",
        autocompletion=complete_tasks,
    ),
]


class Selection(NamedTuple):
    """The downloads that a command is about."""

    names: list[str]
    """The names and ids as the user has typed them; empty if the user has given a filter."""
    matching: TaskFilter
    """The filter from options such as `--status`. It applies only if there are no names."""

    @property
    def is_single(self) -> bool:
        """Whether the user has named exactly one download. `-o json` then prints an object instead of a list."""
        return len(self.names) == 1 and self.names != ["-"]


def with_selection(*, default_is_all: bool = False, not_both: str = NAMES_OR_FILTER) -> Callable[[Work], Work]:
    """Return a decorator that adds the NAME argument and the filter options to a command, and passes them as a `Selection`.

    The command's signature is `work(invocation, selection, …)`. With `default_is_all`, giving neither names nor a filter
    selects all tasks. `not_both` is the error text for giving both.
    """

    def decorate(work: Work) -> Work:
        async def run(
            invocation: Invocation,
            *,
            names: NamesArgument = None,
            everything: AllOption = False,
            state: StateOption = None,
            node: NodeOption = None,
            tag: TagOption = None,
            search: SearchOption = None,
            **options: Any,
        ) -> int | None:
            matching = filter_of(state, node, tag, search)
            has_filter = everything or matching != TaskFilter()
            if names and has_filter:
                raise typer.BadParameter(not_both, param_hint="NAME")
            if not (names or has_filter or default_is_all):
                raise typer.BadParameter(
                    "Name downloads, or select them with `--all`, `--status`, `--node`, `--tag` or `--search`.",
                    param_hint="NAME",
                )
            return await work(invocation, Selection(names or [], matching), **options)

        *shared, _options = inspect.signature(run).parameters.values()
        _invocation, _selection, *own = inspect.signature(work).parameters.values()
        parameters = [*shared, *(parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY) for parameter in own)]
        # typer reads the options from the signature.
        run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
        run.__doc__ = work.__doc__
        return run

    return decorate


async def select(
    output: Output,
    client: NodeClient,
    selection: Selection,
    *,
    applies: Callable[[TaskResource], object] = lambda task: True,
    needs_files: bool = False,
    question: str = "",
    yes: bool = False,
) -> dict[str, str]:
    """Return the ids of the selected tasks, each with the name to use in an error message about it.

    Args:
        output: Where notes and the question are printed.
        client: The connection to the node.
        selection: The names or the filter that the user has given.
        applies: Says whether the command applies to a task. A filter selects only such tasks; names are not checked.
        needs_files: Whether an ambiguous name prefers the tasks that have files or will get them.
        question: What to ask before a filter's tasks are used. `{}` stands for a phrase such as `3 downloads (failed)`.
        yes: Whether to skip the question.
    """
    if selection.names:
        # All names are resolved before the command runs. After `rm` has removed one of two tasks with the same name,
        # that name would select the other task.
        refs = read_references(selection.names)
        # Among several names, a wrong one must not keep the command from running on the others.
        suggests = selection.is_single
        return {await resolve_name(client, ref, needs_files=needs_files, suggests=suggests): ref for ref in refs}
    found = {task.id: task.name async for task in client.each_matching(selection.matching) if applies(task)}
    description = describe_filter(selection.matching)
    if not found:
        output.note(f"This applies to no download ({description})." if description else "This applies to no download.")
    elif question:
        confirm_or_exit(output, [], question.replace("{}", describe_selected(len(found), description), 1), yes)
    return found


def describe_selected(count: int, description: str) -> str:
    """Return a phrase such as `3 downloads (failed, on nas)`."""
    return f"{plural(count, 'download')} ({description})" if description else plural(count, "download")


async def for_each[T](
    output: Output,
    targets: Mapping[str, str],
    run: Callable[[str], Awaitable[T]],
    arguments: Mapping[str, str] | None = None,
) -> tuple[list[T], int]:
    """Run a command on each task from `select`, and return the results and the exit code.

    An error is printed and doesn't stop the rest, unless no node or no leader is reachable. `arguments` maps fields of the API
    to their options, for the error messages.
    """
    results = []
    code: int = ExitCode.DONE
    for position, (task_id, name) in enumerate(targets.items(), start=1):
        try:
            results.append(await run(task_id))
        except AriaClusterError as error:
            output.problem(error, about={"id": name}, arguments=arguments)
            code = exit_code(error)
            if error.code == "not_reached" or isinstance(error, NoLeader):
                if rest := len(targets) - position:
                    output.note(f"Skipped the remaining {plural(rest, 'download')}.")
                break
    return results, code


def print_json(output: Output, selection: Selection, results: Sequence[object]) -> None:
    """With `-o json`, print the result for a single name, or else the list of results."""
    if output.format != "json":
        return
    if not selection.is_single:
        output.document(results)
    elif results:
        output.document(results[0])


def has_files(task: TaskResource) -> bool:
    """Return whether a task is finished, and its files still exist."""
    return bool(task.locations)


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


async def resolve_name(client: NodeClient, ref: str, *, needs_files: bool = False, suggests: bool = True) -> str:
    """Return the id of the task named `ref`, or `ref` itself if no task has that name: it may be an id.

    Raises `Conflict` if `ref` could mean several tasks. With `needs_files`, tasks that have files or will get them are
    preferred. With `suggests`, it raises `TaskNotFound` if `ref` is only a part of some names, and lists those.
    """
    name = ref.removesuffix("/")
    # A complete id is never looked up as a name. A download server could name its file after the id of a removed task.
    if not name or re.fullmatch("[0-9a-fA-F]{16}", ref):
        return ref
    page = await client.page(name=name, limit=MAX_CANDIDATES)
    found, count = page.tasks, page.total
    if not found:
        if suggests and not re.fullmatch("[0-9a-fA-F]{4,}", ref):
            await _suggest_names(client, name)
        return ref
    if needs_files and count == len(found):
        found = [task for task in found if not (task.has_lost_files or task.status in ("failed", "canceled"))] or found
        count = len(found)
    if count == 1 and re.fullmatch("[0-9a-fA-F]+", ref):  # The name may also be the start of another task's id.
        with suppress(TaskNotFound, NoQuorum):
            if (other := await client.task(ref)).id != found[0].id:
                found, count = [*found, other], 2
    if count > 1:
        candidates = ", ".join([*map(describe_task, found), *(["…"] if count > len(found) else [])])
        raise Conflict(f"{ref!r} matches {count:,} downloads. Use an id instead: {candidates}")
    return found[0].id


async def _suggest_names(client: NodeClient, part: str) -> None:
    """Raise `TaskNotFound` with the newest names that contain `part`, if there are any."""
    page = await client.page(q=part, sort="-created", limit=MAX_CANDIDATES)
    # The search also looks at links and folders.
    if names := dict.fromkeys(task.name for task in page.tasks if part.casefold() in task.name.casefold()):
        raise TaskNotFound(f"No download is named {part!r}. Did you mean {', or '.join(names)}?")


async def find_task(client: NodeClient, ref: str, *, needs_files: bool = False) -> TaskResource:
    """Return a task by its name, its id, or the first digits of its id."""
    return await client.task(await resolve_name(client, ref, needs_files=needs_files))


def describe_task(task: TaskResource) -> str:
    """Return a task's id with its status, folder and node, which tell it from other tasks of the same name."""
    status = "files missing" if task.has_lost_files else task.status
    facts = [status, task.dir and f"in {task.dir}", task.node_name and f"on {task.node_name}"]
    return f"{task.id} ({' '.join(filter(None, facts))})"


async def first_tasks(
    client: NodeClient, matching: TaskFilter, sort: str, limit: int
) -> tuple[list[TaskResource], int]:
    """Return the first `limit` matching tasks for a list, and the number of all matching tasks.

    Without `sort`, running tasks come first, then waiting ones, then the most recently finished.
    """
    found: dict[str, TaskResource] = {}  # A task whose state has just changed can be returned by two queries.
    total = 0
    for states, key in _queries_for(matching, sort):
        page = await client.matching_page(replace(matching, status=states), key, max(1, limit - len(found)))
        total += page.total
        found |= {task.id: task for task in page.tasks}
        while page.next_page and len(found) < limit:
            page = await client.page(next_page=page.next_page)
            found |= {task.id: task for task in page.tasks}
    return list(found.values())[:limit], total


def _queries_for(matching: TaskFilter, sort: str) -> list[tuple[list[str], str]]:
    """Return the states and the sort key of each query that a task list needs, in the order of the list."""
    if sort or ATTENTION in matching.status:
        return [(matching.status, sort or "created")]
    queries = []
    for states, key in _BY_RELEVANCE:
        wanted = [state for state in states if not matching.status or state in matching.status]
        if wanted:
            queries.append((wanted, key))
    return queries
