"""`task`: list, show and follow tasks. The commands that change tasks are in `actions`."""

import sys
from contextlib import suppress
from datetime import UTC, datetime
from typing import Annotated

import typer
from rich.text import Text

from ariacluster.cli.command_groups import Invocation, command, group
from ariacluster.cli.commands import actions, get_share, verify
from ariacluster.cli.commands.completion import complete_tasks
from ariacluster.cli.group_view import file_lines
from ariacluster.cli.output import Output
from ariacluster.cli.progress_view import watch_all, watch_tasks
from ariacluster.cli.task_list_watch import watch_list
from ariacluster.cli.task_options import NodeOption, SearchOption, StateOption, TagOption, describe_filter, filter_of
from ariacluster.cli.task_selection import find_task, first_tasks, read_references
from ariacluster.cli.task_view import task_details, task_table
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError
from ariacluster.protocol import routes
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.resources import LiveResource, TaskFileResource, TaskResource

SHOWN_FILES = 20
"""Files of a group that fit on a screen together with its details."""


def add_to(app: typer.Typer) -> None:
    examples = [
        "ariacluster task ls --status failed      # what failed, and why",
        "ariacluster task show 1f2e3d4c           # all details of a task, and where its files are",
        "ariacluster task retry --status failed   # try all failed downloads again",
        "ariacluster task move 1f2e3d4c --to nas  # continue a download on another node",
    ]
    tasks = group("task", "List, follow and change downloads.", examples)
    app.add_typer(tasks)
    ls_examples = [
        "ariacluster task ls",
        "ariacluster task ls --status failed,pending --sort -updated",
        "ariacluster task ls --node nas --search debian --watch",
        "ariacluster task ls --all -o ndjson | jq -r .url",
    ]
    command(tasks, "ls", examples=ls_examples)(ls)
    command(tasks, "show", examples=["ariacluster task show 1f2e3d4c", "ariacluster task show 1f2e3d4c -o json"])(show)
    command(tasks, "watch", examples=["ariacluster task watch", "ariacluster task watch 1f2e3d4c"])(watch)
    get_share.add_to(tasks)
    verify.add_to(tasks)
    actions.add_to(tasks)
    command(app, "tasks", hidden=True, examples=["ariacluster tasks"])(ls)


async def ls(
    invocation: Invocation,
    state: StateOption = None,
    node: NodeOption = None,
    tag: TagOption = None,
    search: SearchOption = None,
    sort: Annotated[
        str,
        typer.Option(
            "--sort",
            metavar="KEY",
            help=f"Sort by {', '.join(routes.SORTS)}; -KEY reverses the order.",
            autocompletion=lambda: routes.SORTS,
        ),
    ] = "",
    limit: Annotated[
        int, typer.Option("--limit", "-n", metavar="N", min=1, help="Show at most N tasks.")
    ] = routes.DEFAULT_LIMIT,
    everything: Annotated[bool, typer.Option("--all", "-a", help="Show all tasks, without a limit.")] = False,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Update continuously until Ctrl-C.")] = False,
) -> None:
    """List the tasks, by default in the order they were added. A group is one row; `group show` lists its files.

    If there are more than the limit, you see the running ones, then those that wait, then those that finished last.
    """
    if sort.removeprefix("-") not in ("", *routes.SORTS):
        raise typer.BadParameter(
            f"Unknown sort key {sort!r}. Valid keys: {', '.join(routes.SORTS)}.", param_hint="--sort"
        )
    matching = filter_of(state, node, tag, search)
    output = invocation.output
    async with invocation.client() as client:
        if watch:
            await watch_list(output, client, matching, sort)
            return
        if everything and output.format == "ndjson":
            await _print_pages(output, client, matching, sort)
            return
        tasks, total = await first_tasks(client, matching, sort or "created", sys.maxsize if everything else limit)
        if total > len(tasks) and not (sort or everything):
            tasks, total = await first_tasks(client, matching, "", limit)
    if not output.for_people:
        output.document(tasks)
        return
    if not tasks:
        description = describe_filter(matching)
        output.note(
            f"No matching tasks ({description})." if description else "No tasks yet. Add one: ariacluster add URL"
        )
        return
    whole_ids = not output.console.is_terminal
    output.lines(task_table(tasks, output.width, datetime.now(UTC), whole_ids=whole_ids))
    if total > len(tasks):
        output.note(f"{len(tasks):,} of {total:,} tasks; use --all to show all.", style="dim")


async def _print_pages(output: Output, client: NodeClient, matching: TaskFilter, sort: str) -> None:
    """Print all matching tasks, each page as soon as it arrives."""
    page = await client.matching_page(matching, sort)
    output.document(page.tasks)
    while page.next_page:
        page = await client.page(next_page=page.next_page)
        output.document(page.tasks)


async def show(invocation: Invocation, task: actions.TaskArgument) -> None:
    """Show all details of a task.

    Its status and what it waits for, its copies and transfers, the downloaded pieces, and past errors.
    If other nodes relay parts of the download, how much each has fetched.
    For a paused torrent, all its files with their numbers for the option `select-file`.
    """
    async with invocation.client() as client:
        found = await find_task(client, task)
        if found.locations:
            with suppress(AriaClusterError):
                await client.files(found.id)  # makes the node look whether they are still there
            found = await client.task(found.id)
        if not invocation.output.for_people:
            invocation.output.document(found)
            return
        live = await _live_details(client, found)
        files = await _group_files(client, found)
    lines = task_details(found, invocation.output.width, datetime.now(UTC), live=live)
    invocation.output.lines([*lines, *files])


async def _group_files(client: NodeClient, task: TaskResource) -> list[Text]:
    """Return a group's first files; only the failed ones if it has too many to show."""
    if task.group is None:
        return []
    count = task.group.file_count
    status = "failed" if count > SHOWN_FILES and task.group.files_by_status.get("failed") else ""
    files: list[TaskFileResource] = []
    with suppress(AriaClusterError):  # the other details are still worth showing
        async for page in client.file_pages(task.id, limit=SHOWN_FILES, status=status):
            files += page.files
            if len(files) >= SHOWN_FILES:
                break
    lines = [Text(), Text("Files", style="bold"), *file_lines(files[:SHOWN_FILES])]
    if count > len(files[:SHOWN_FILES]):
        lines.append(Text(f"To list all {count:,} files: ariacluster group show {task.id} --all", style="dim"))
    return lines


async def _live_details(client: NodeClient, task: TaskResource) -> LiveResource | None:
    """Return the details of a running download, or the files of a paused one; None if that is not available."""
    if task.group or task.status not in ("downloading", "paused"):
        return None
    try:
        return await client.task_details(task.id)
    except AriaClusterError:
        return None


async def watch(
    invocation: Invocation,
    tasks: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="TASK",
            help="Names, ids, or the first digits of ids; - reads them from stdin. Default: all unfinished tasks.",
            autocompletion=complete_tasks,
        ),
    ] = None,
) -> int:
    """Follow tasks until they finish, and all reachable nodes have their copies. Ctrl-C stops watching, not the downloads.

    `-o ndjson` prints an object whenever the status, node or attempt changes, or what the files wait for;
    `-o json` prints the tasks at the end.
    """
    async with invocation.client() as client:
        if not tasks:
            return await watch_all(invocation, client)
        found = {task.id: task for task in [await find_task(client, ref) for ref in read_references(tasks)]}
        return await watch_tasks(invocation, client, list(found.values()))
