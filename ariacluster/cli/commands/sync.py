"""`sync`: download what is new in folders and models."""

from typing import Annotated

import typer
from msgspec.structs import replace
from rich.text import Text

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output
from ariacluster.cli.progress_view import watch_tasks
from ariacluster.cli.prompt import YesOption
from ariacluster.cli.safe_text import plain
from ariacluster.cli.task_options import ExcludeOption, ReplaceOption, WatchOption
from ariacluster.cli.task_selection import Selection, for_each, print_json, select, with_selection
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.cli.views.group_view import change_lines, listing_spinner, note_odd_entries
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import NotEnoughSpace
from ariacluster.protocol.groups import GroupResult, SyncRequest
from ariacluster.protocol.task_resources import TaskResource


def add_to(app: typer.Typer) -> None:
    """Register the command `sync`."""
    examples = [
        "ariacluster sync photos --dry-run",
        "ariacluster sync photos --replace --watch",
        "ariacluster sync --all",
    ]
    command(app, "sync", examples=examples)(sync)


@with_selection()
async def sync(
    invocation: Invocation,
    selection: Selection,
    replace_changed: ReplaceOption = False,
    exclude: ExcludeOption = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only say what has changed.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Add the files even if they don't fit.")] = False,
    watch: WatchOption = False,
    yes: YesOption = False,
) -> int:
    """Download what is new in folders and models.

    It also retries failed and missing files, and deletes nothing. To sync every day, use `edit NAME --every 1d`.
    `--exclude` lets a folder complete without files that keep failing, or that its listing can't read. That also works
    for a folder that you have made from links.
    """
    output = invocation.output
    request = SyncRequest(replace=replace_changed, exclude=exclude or [], dry_run=dry_run, force=force)

    def can_sync(task: TaskResource) -> bool:
        """Return whether the task is a group with a source to list again. A list of links has none, but takes `--exclude`."""
        return task.group is not None and not task.group.is_for_hub_mirror and bool(task.group.source or exclude)

    async with invocation.client() as client:
        targets = await select(output, client, selection, applies=can_sync, question="Sync {}?", yes=yes or dry_run)

        async def sync_one(task_id: str) -> GroupResult:
            if output.for_people and not selection.is_single:
                output.sentence(Text(plain(targets[task_id]), style="bold"))
            return await _sync(output, client, task_id, request, is_watched=watch)

        results, code = await for_each(output, targets, sync_one)
        if dry_run and results:
            output.note("This was a dry run. Nothing was changed.")
        elif watch and results:

            def document(tasks: list[TaskResource]) -> object:
                latest = {task.id: task for task in tasks}
                finished = [replace(result, task=latest[result.task.id]) for result in results]
                return finished[0] if selection.is_single else finished

            return await watch_tasks(invocation, client, [result.task for result in results], document) or code
    print_json(output, selection, results)
    for result in results:
        if result.space_problem and not force:
            output.problem(NotEnoughSpace(result.space_problem), about={"id": result.task.name})
            code = code or ExitCode.FAILED
    return code


async def _sync(
    output: Output, client: NodeClient, task_id: str, request: SyncRequest, *, is_watched: bool
) -> GroupResult:
    """Sync one folder, and print its changes."""
    with listing_spinner(output):
        result = await client.sync_group(task_id, request)
    note_odd_entries(output, result.changes)
    if output.for_people:
        output.lines(change_lines(result.changes, replace=request.replace))
    elif output.format == "ndjson":
        output.record(result)
    if result.task.status == "paused" and not (request.dry_run or is_watched):
        output.note(result.task.reason or f"It is paused. To download the files: ariacluster resume {result.task.id}")
    return result
