"""`group`: list and synchronize groups. `add` creates them, and the commands for tasks do everything else."""

from datetime import UTC, datetime
from typing import Annotated

import typer
from msgspec.structs import replace

from ariacluster.cli.command_groups import Invocation, command, group
from ariacluster.cli.commands import ls_show_watch as task_commands
from ariacluster.cli.commands.completion import complete_tasks
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.group_view import change_lines, file_lines, listing_spinner, note_odd_entries
from ariacluster.cli.progress_view import watch_tasks
from ariacluster.cli.task_options import ExcludeOption, ReplaceOption, WatchOption
from ariacluster.cli.task_selection import find_task
from ariacluster.cli.task_view import task_table
from ariacluster.domain.errors import NotEnoughSpace
from ariacluster.protocol.groups import SyncRequest
from ariacluster.protocol.resources import FILE_STATES, TaskFileResource

GroupArgument = Annotated[
    str, typer.Argument(metavar="GROUP", help="The group's name or id.", autocompletion=complete_tasks)
]


def add_to(app: typer.Typer) -> None:
    examples = [
        "ariacluster add --recursive https://example.org/photos/  # add a folder as a group",
        "ariacluster group sync photos                            # download what is new in it",
        "ariacluster task edit photos --copies 2                  # the commands for tasks take a group, too",
        "ariacluster task edit photos --every 1d --replace        # keep it up to date",
    ]
    groups = group("group", "List and update folders, models and named lists of links.", examples)
    app.add_typer(groups)
    command(groups, "ls", examples=["ariacluster group ls"])(ls)
    show_examples = ["ariacluster group show photos", "ariacluster group show photos --status failed"]
    command(groups, "show", examples=show_examples)(show)
    sync_examples = ["ariacluster group sync photos --dry-run", "ariacluster group sync photos --replace --watch"]
    command(groups, "sync", examples=sync_examples)(sync)


async def ls(invocation: Invocation) -> None:
    """List the groups."""
    output = invocation.output
    async with invocation.client() as client:
        groups = [task async for task in client.each_task() if task.group]
    if not output.for_people:
        output.document(groups)
    elif groups:
        output.lines(task_table(groups, output.width, datetime.now(UTC), whole_ids=not output.console.is_terminal))
    else:
        output.note("No groups yet. Add one: ariacluster add --recursive URL")


async def show(
    invocation: Invocation,
    ref: GroupArgument,
    status: Annotated[
        str | None,
        typer.Option(
            "--status",
            metavar="STATUS",
            help=f"List the files with this status: {', '.join(FILE_STATES)}.",
            autocompletion=lambda: FILE_STATES,
        ),
    ] = None,
    everything: Annotated[bool, typer.Option("--all", "-a", help="List all files.")] = False,
) -> None:
    """Show a group and its first files. With `--all` or `--status`, list only the files, each with its status and error."""
    if status is None and not everything:
        await task_commands.show(invocation, ref)
        return
    if status not in (None, *FILE_STATES):
        raise typer.BadParameter(
            f"Unknown status {status!r}. Valid statuses: {', '.join(FILE_STATES)}.", param_hint="--status"
        )
    output = invocation.output
    collected: list[TaskFileResource] = []
    count = 0
    async with invocation.client() as client:
        task = await find_task(client, ref)
        async for page in client.file_pages(task.id, status=status or ""):
            count += len(page.files)
            if output.for_people:
                output.lines(file_lines(page.files))
            elif output.format == "ndjson":
                output.document(page.files)
            else:
                collected += page.files
    if output.format == "json":
        output.document(collected)
    elif not count:
        output.note("No matching files.")


async def sync(
    invocation: Invocation,
    ref: GroupArgument,
    replace_changed: ReplaceOption = False,
    exclude: ExcludeOption = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only say what has changed.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Add the files even if they don't fit.")] = False,
    watch: WatchOption = False,
) -> int:
    """Compare a group with its source, and download the new, failed and missing files. Nothing is deleted.

    `--exclude` lets a group complete without files that keep failing, or that its listing can't read. It also works for a
    named list of links.
    """
    output = invocation.output
    request = SyncRequest(replace=replace_changed, exclude=exclude or [], dry_run=dry_run, force=force)
    async with invocation.client() as client:
        with listing_spinner(output):
            result = await client.sync_group(ref, request)
        note_odd_entries(output, result.changes)
        if output.for_people:
            output.lines(change_lines(result.changes, replace=replace_changed))
        elif output.format == "ndjson":
            output.record(result)
        if dry_run:
            output.note("This was a dry run. Nothing was changed.")
        elif watch:
            return await watch_tasks(invocation, client, [result.task], lambda tasks: replace(result, task=tasks[0]))
        elif result.task.status == "paused":
            output.note(
                result.task.reason or f"It is paused. To download the files: ariacluster resume {result.task.id}"
            )
    if output.format == "json":
        output.document(result)
    if result.space_problem and not force:
        raise NotEnoughSpace(result.space_problem)
    return ExitCode.DONE
