"""`ls`, `show` and `watch`: look at downloads."""

import sys
from contextlib import suppress
from datetime import UTC, datetime
from typing import Annotated

import typer
from msgspec.structs import replace
from rich.text import Text

from ariacluster.cli.output import Output
from ariacluster.cli.progress_view import watch_matching, watch_tasks
from ariacluster.cli.safe_text import plain
from ariacluster.cli.server_logins import refusals
from ariacluster.cli.task_options import NodeOption, SearchOption, StateOption, TagOption, describe_filter, filter_of
from ariacluster.cli.task_selection import Selection, first_tasks, for_each, print_json, select, with_selection
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.cli.views.group_view import file_lines
from ariacluster.cli.views.task_view import task_details, task_table
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import ATTENTION
from ariacluster.messages import to_text
from ariacluster.protocol import routes
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.task_resources import FILE_STATES, LiveResource, TaskFileResource, TaskResource

SHOWN_FILES = 20
"""How many files of a group `show` lists. They fit on one screen together with the other details."""

FILE_CHOICES = ("all", *FILE_STATES)
"""The values of `show --files`."""


def add_to(app: typer.Typer) -> None:
    """Register the commands `ls`, `show` and `watch`."""
    ls_examples = [
        "ariacluster ls",
        "ariacluster ls --status failed,pending --sort -updated",
        "ariacluster ls --node nas --search debian",
        "ariacluster ls --node nas --sort -size  # the largest on that node",
        "ariacluster ls --all -o ndjson | jq -r .url",
    ]
    command(app, "ls", examples=ls_examples)(ls)
    show_examples = [
        "ariacluster show debian.iso",
        "ariacluster show --status failed",
        "ariacluster show photos --files failed",
    ]
    command(app, "show", examples=show_examples)(show)
    command(app, "watch", examples=["ariacluster watch", "ariacluster watch debian.iso"])(watch)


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
        int, typer.Option("--limit", "-n", metavar="N", min=1, help="Show at most N downloads.")
    ] = routes.DEFAULT_LIMIT,
    everything: Annotated[bool, typer.Option("--all", "-a", help="Show all downloads, without a limit.")] = False,
    folders: Annotated[bool, typer.Option("--folders", help="List only folders and models.")] = False,
) -> None:
    """List the downloads.

    They come in the order they were added. If there are more than the limit, you see the running ones, then those that
    wait, then those that finished last. A folder is one row; `show` lists its files. For live progress, use `watch`.
    """
    if sort.removeprefix("-") not in ("", *routes.SORTS):
        raise typer.BadParameter(
            f"Unknown sort key {sort!r}. Valid keys: {', '.join(routes.SORTS)}.", param_hint="--sort"
        )
    matching = filter_of(state, node, tag, search)
    output = invocation.output
    async with invocation.client() as client:
        if everything and output.format == "ndjson" and not folders:
            await _print_pages(output, client, matching, sort)
            return
        max_count = sys.maxsize if everything else limit
        tasks, total = await first_tasks(client, matching, sort or "created", sys.maxsize if folders else max_count)
        if folders:  # The API can't filter for folders, so all tasks were fetched and are filtered here.
            groups = [task for task in tasks if task.group]
            tasks, total = groups[:max_count], len(groups)
        elif total > len(tasks) and not (sort or everything):
            tasks, total = await first_tasks(client, matching, "", limit)
        # A refused login needs attention once, so the downloads that wait for it are not in the list.
        refused = await refusals(client) if output.for_people and ATTENTION in matching.status else []
    if not output.for_people:
        output.document(tasks)
        return
    for refusal in refused:
        output.note(to_text(refusal))
    if refused and not tasks:
        return
    if not tasks:
        description = ", ".join(filter(None, ["folders" if folders else "", describe_filter(matching)]))
        output.note(
            f"No matching downloads ({description})."
            if description
            else "No downloads yet. Add one: ariacluster add URL"
        )
        return
    whole_ids = not output.console.is_terminal
    output.lines(task_table(tasks, output.width, datetime.now(UTC), whole_ids=whole_ids))
    if total > len(tasks):
        output.note(f"{len(tasks):,} of {total:,} downloads; use --all to show all.", style="dim")


async def _print_pages(output: Output, client: NodeClient, matching: TaskFilter, sort: str) -> None:
    """Print all matching tasks, each page as soon as it arrives."""
    page = await client.matching_page(matching, sort)
    output.document(page.tasks)
    while page.next_page:
        page = await client.page(next_page=page.next_page)
        output.document(page.tasks)


@with_selection()
async def show(
    invocation: Invocation,
    selection: Selection,
    files: Annotated[
        str | None,
        typer.Option(
            "--files",
            metavar="WHICH",
            help=f"List only a folder's files, each with its status and error: {', '.join(FILE_CHOICES)}.",
            autocompletion=lambda: FILE_CHOICES,
        ),
    ] = None,
) -> int:
    """Show the details of downloads, and where their files are.

    You see what a download waits for, its copies, its pieces, past errors, and the first files of a folder.
    A paused torrent shows all its files, with their numbers for the option `select-file`.
    """
    if files not in (None, *FILE_CHOICES):
        raise typer.BadParameter(
            f"Unknown status {files!r}. Valid values: {', '.join(FILE_CHOICES)}.", param_hint="--files"
        )
    output = invocation.output
    async with invocation.client() as client:
        targets = await select(output, client, selection, applies=lambda task: files is None or task.group)
        first_id = next(iter(targets), None)
        explained: set[str] = set()

        async def show_one(task_id: str) -> object:
            if output.for_people and task_id != first_id:
                output.lines([Text()])
            if files is None:
                return await _print_details(output, client, task_id, explained)
            if output.for_people and not selection.is_single:
                output.sentence(Text(plain(targets[task_id]), style="bold"))
            return await _print_files(output, client, task_id, "" if files == "all" else files)

        results, code = await for_each(output, targets, show_one)
    print_json(output, selection, results)
    return code


async def _print_details(output: Output, client: NodeClient, task_id: str, explained: set[str]) -> TaskResource:
    """Print the details of a task, and return the task. With `-o json`, only return it.

    `explained` collects the reasons about offline nodes that were printed, so that each appears for one task only.
    """
    task = await client.task(task_id)
    if task.locations:
        with suppress(AriaClusterError):
            await client.files(task.id)  # Asking for the files makes the node check whether they still exist.
        task = await client.task(task.id)
    if output.for_people:
        shown = task
        # Tasks on the same offline node share a reason, which is printed only for the first. The others still show `offline` at
        # their locations.
        if task.is_out_of_reach:
            shown = replace(task, reason="") if task.reason in explained else task
            explained.add(task.reason)
        details = task_details(shown, output.width, datetime.now(UTC), live=await _live_details(client, task))
        output.lines([*details, *await _group_files(client, task)])
    elif output.format == "ndjson":
        output.record(task)
    return task


async def _print_files(output: Output, client: NodeClient, task_id: str, status: str) -> list[TaskFileResource]:
    """Print a task's files page by page. With `-o json`, return them instead."""
    collected: list[TaskFileResource] = []
    count = 0
    async for page in client.file_pages(task_id, status=status):
        count += len(page.files)
        if output.for_people:
            output.lines(file_lines(page.files))
        elif output.format == "ndjson":
            output.document(page.files)
        else:
            collected += page.files
    if not count:
        output.note("No matching files.")
    return collected


async def _group_files(client: NodeClient, task: TaskResource) -> list[Text]:
    """Return a group's first files; only the failed ones if it has too many to show."""
    if task.group is None:
        return []
    count = task.group.file_count
    status = "failed" if count > SHOWN_FILES and task.group.files_by_status.get("failed") else ""
    files: list[TaskFileResource] = []
    with suppress(AriaClusterError):  # The other details are worth showing even without the files.
        async for page in client.file_pages(task.id, limit=SHOWN_FILES, status=status):
            files += page.files
            if len(files) >= SHOWN_FILES:
                break
    lines = [Text(), Text("Files", style="bold"), *file_lines(files[:SHOWN_FILES])]
    if count > len(files[:SHOWN_FILES]):
        lines.append(Text(f"To list all {count:,} files: ariacluster show {task.id} --files all", style="dim"))
    return lines


async def _live_details(client: NodeClient, task: TaskResource) -> LiveResource | None:
    """Return the details of a running download, or the files of a paused one; None if that is not available."""
    if task.group or task.status not in ("downloading", "paused"):
        return None
    try:
        return await client.task_details(task.id)
    except AriaClusterError:
        return None


@with_selection(default_is_all=True)
async def watch(invocation: Invocation, selection: Selection) -> int:
    """Show the progress of downloads until they finish.

    By default, it follows all that are neither finished nor paused, also new ones. It ends when all reachable nodes
    have their copies, with exit code 1 if a download has failed. Ctrl-C stops watching, not the downloads.

    `-o ndjson` prints an object whenever the status, node or attempt changes, or what the files wait for;
    `-o json` prints the downloads at the end.
    """
    async with invocation.client() as client:
        if not selection.names:
            return await watch_matching(invocation, client, selection.matching)
        found = [await client.task(task_id) for task_id in await select(invocation.output, client, selection)]
        return await watch_tasks(invocation, client, found)
