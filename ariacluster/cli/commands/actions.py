"""Commands that change tasks: those with given ids, or all that match a filter."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Annotated, Any, NamedTuple

import typer
from msgspec.structs import replace
from rich.text import Text

from ariacluster.cli.command_groups import Invocation, Work, command
from ariacluster.cli.commands.completion import complete_nodes, complete_tags, complete_tasks
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import exit_code
from ariacluster.cli.progress_view import print_result
from ariacluster.cli.prompt import YesOption, ask_secret, confirm_or_exit
from ariacluster.cli.task_options import (
    ARGUMENTS,
    EveryOption,
    NodeOption,
    SearchOption,
    StateOption,
    TagOption,
    describe_filter,
    filter_of,
    node_on_this_machine,
    parse_copies,
    parse_interval,
    parse_pairs,
    parse_start_time,
)
from ariacluster.cli.task_selection import describe_task, find_task, read_references, resolve_name
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError, NoLeader
from ariacluster.domain.task import ATTENTION, HERE, PRIORITIES, TRANSITIONS, TaskState
from ariacluster.protocol.problems import error_from
from ariacluster.protocol.requests import TaskFilter, TaskPatch, TrustRequest
from ariacluster.protocol.resources import BulkResult, TaskResource
from ariacluster.units import format_count, format_size, plural

TaskArgument = Annotated[
    str,
    typer.Argument(metavar="TASK", help="Name, id, or the first digits of the id.", autocompletion=complete_tasks),
]
TaskArguments = Annotated[
    list[str],
    typer.Argument(metavar="TASK", help="Names, ids, or the first digits of ids.", autocompletion=complete_tasks),
]
OptionalTaskArguments = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="TASK",
        help="Names, ids, or the first digits of ids; - reads them from stdin.",
        autocompletion=complete_tasks,
    ),
]
TargetOption = Annotated[
    str, typer.Option("--to", metavar="NODE", help="The target node.", autocompletion=complete_nodes)
]
AllOption = Annotated[bool, typer.Option("--all", "-a", help="All tasks that allow this action.")]

MAX_SHOWN = 10
"""Number of failed tasks that a bulk action lists one by one."""


class Action(NamedTuple):
    name: str
    """The name in the API."""
    past_tense: str
    """For the result: `3 tasks paused`."""
    help: str
    examples: list[str]


ACTIONS = {
    "pause": Action(
        "pause",
        "paused",
        "Pause tasks. They keep their partial files and free their slots.",
        ["ariacluster task pause 1f2e3d4c", "ariacluster task pause --node nas"],
    ),
    "resume": Action(
        "resume",
        "resumed",
        "Resume paused tasks.",
        ["ariacluster task resume 1f2e3d4c", "ariacluster task resume --all"],
    ),
    "retry": Action(
        "retry",
        "queued again",
        "Retry failed or canceled tasks. For a completed task, retry its copies, or download lost files again.",
        [
            "ariacluster task retry 1f2e3d4c",
            "ariacluster task retry --status attention",
            "ariacluster task retry --status failed --search mirror.example --yes",
        ],
    ),
    "cancel": Action(
        "cancel",
        "canceled",
        "Cancel tasks and delete their partial files. They stay in the list. For a completed task, cancel its copy or move.",
        ["ariacluster task cancel 1f2e3d4c", "ariacluster task cancel --tag batch=7"],
    ),
    "rm": Action(
        "remove",
        "removed",
        "Remove tasks from the list. Running ones stop; finished files stay.",
        [
            "ariacluster task rm 1f2e3d4c",
            "ariacluster task rm 1f2e3d4c --data    # delete the files, too",
            "ariacluster task rm --status completed,canceled --yes",
            "ariacluster task ls --search old -o ndjson | jq -r .id | ariacluster task rm -",
        ],
    ),
}
"""By command name."""

DELETE = Action("delete", "removed", "", [])
"""`rm --data`."""


def add_to(tasks: typer.Typer) -> None:
    for name, action in ACTIONS.items():
        command(tasks, name, examples=action.examples)(rm if name == "rm" else action_command(action))
    edit_examples = [
        "ariacluster task edit 1f2e3d4c --priority urgent --max-attempts 20",
        "ariacluster task edit 1f2e3d4c --option max-download-limit=1M --tag place=attic",
        "ariacluster task edit 1f2e3d4c --tag place= --node any --not-before now",
    ]
    command(tasks, "edit", examples=edit_examples)(edit)
    move_examples = ["ariacluster task move 1f2e3d4c --to nas", "ariacluster task move 1f2e3d4c --from pi --to nas"]
    command(tasks, "move", examples=move_examples)(move)
    command(tasks, "copy", examples=["ariacluster task copy 1f2e3d4c --to nas"])(copy)
    relink_examples = [
        "ariacluster task relink 1f2e3d4c https://example.org/new-link",
        "ariacluster task relink 1f2e3d4c https://example.org/file --header 'Cookie: session=…'",
    ]
    command(tasks, "relink", examples=relink_examples)(relink)
    command(tasks, "keep", examples=["ariacluster task keep 1f2e3d4c"])(keep)
    command(tasks, "stop-seeding", examples=["ariacluster task stop-seeding 1f2e3d4c"])(stop_seeding)
    trust_examples = [
        "ariacluster task trust 1f2e3d4c --user ann",
        "ariacluster task trust 1f2e3d4c login.example.org --user ann",
        "ariacluster task trust 1f2e3d4c login.example.org --header 'Authorization: Bearer …'",
    ]
    command(tasks, "trust", examples=trust_examples)(trust)


def action_command(action: Action) -> Work:
    """Return the command for an action on tasks given by ids or by a filter."""

    async def run(
        invocation: Invocation,
        tasks: OptionalTaskArguments = None,
        everything: AllOption = False,
        state: StateOption = None,
        node: NodeOption = None,
        tag: TagOption = None,
        search: SearchOption = None,
        yes: YesOption = False,
    ) -> int:
        return await _run_action(invocation, action, tasks, everything, filter_of(state, node, tag, search), yes)

    run.__doc__ = f"{action.help}\n\nGive names, ids or a filter. With a filter you are asked to confirm."
    return run


async def rm(
    invocation: Invocation,
    tasks: OptionalTaskArguments = None,
    everything: AllOption = False,
    state: StateOption = None,
    node: NodeOption = None,
    tag: TagOption = None,
    search: SearchOption = None,
    data: Annotated[
        bool, typer.Option("--data", help="Also delete the files, on whichever node they are. Asks to confirm.")
    ] = False,
    yes: YesOption = False,
) -> int:
    """Remove tasks from the list. Running ones stop; finished files stay, unless you add `--data`.

    Give names, ids or a filter. With a filter you are asked to confirm.
    """
    action = DELETE if data else ACTIONS["rm"]
    return await _run_action(invocation, action, tasks, everything, filter_of(state, node, tag, search), yes)


async def edit(
    invocation: Invocation,
    tasks: TaskArguments,
    out: Annotated[
        str | None, typer.Option("--out", "-O", metavar="NAME", help="File name; '' for the name from the server.")
    ] = None,
    folder: Annotated[
        str | None, typer.Option("--dir", metavar="SUBDIR", help="Folder inside the download folder.")
    ] = None,
    checksum: Annotated[
        str | None, typer.Option("--checksum", metavar="TYPE=HEX", help="Expected checksum; '' for none.")
    ] = None,
    header: Annotated[
        list[str] | None,
        typer.Option(
            "--header", metavar="'Name: value'", help="Sent with every request; replaces the current headers."
        ),
    ] = None,
    option: Annotated[
        list[str] | None,
        typer.Option("--option", metavar="KEY=VALUE", help="An aria2 option; KEY= removes it."),
    ] = None,
    priority: Annotated[
        str | None,
        typer.Option(
            "--priority", metavar="NAME", help=f"One of {', '.join(PRIORITIES)}.", autocompletion=lambda: PRIORITIES
        ),
    ] = None,
    max_attempts: Annotated[
        int | None, typer.Option("--max-attempts", metavar="N", min=1, help="Attempts before the task fails.")
    ] = None,
    not_before: Annotated[
        str | None,
        typer.Option("--not-before", metavar="TIME", help="Start after this time: 2026-12-24T18:00, 22:00, 2h or now."),
    ] = None,
    node: Annotated[
        str | None,
        typer.Option(
            "--node", metavar="NODE", help="Run only on this node, or on 'any'.", autocompletion=complete_nodes
        ),
    ] = None,
    tag: Annotated[
        list[str] | None,
        typer.Option(
            "--tag",
            metavar="KEY=VALUE",
            help="Run only on nodes with this tag; KEY= removes it.",
            autocompletion=complete_tags,
        ),
    ] = None,
    deliver_to: Annotated[
        str | None,
        typer.Option(
            "--deliver-to",
            metavar="NODE",
            help="Where the finished files should end up; 'here' for this machine, '' for no other node.",
            autocompletion=complete_nodes,
        ),
    ] = None,
    copies: Annotated[
        str | None, typer.Option("--copies", metavar="N", help="Keep the files on N nodes, or on 'all'.")
    ] = None,
    prefer_tag: Annotated[
        list[str] | None,
        typer.Option(
            "--prefer-tag",
            metavar="KEY=VALUE",
            help="Prefer nodes with this tag; KEY= removes it.",
            autocompletion=complete_tags,
        ),
    ] = None,
    every: EveryOption = None,
    replaces: Annotated[
        bool | None, typer.Option("--replace/--no-replace", help="Whether the syncs of --every replace changed files.")
    ] = None,
) -> int:
    """Change the options of tasks. A running task keeps its partial file.

    To change the links use `task relink`; to move a running download use `task move`.
    """
    changes: dict[str, Any] = {}
    if out is not None:
        changes["out"] = out or None
    if folder is not None:
        changes["dir"] = folder
    if checksum is not None:
        changes["checksum"] = checksum or None
    if header is not None:
        changes["headers"] = [line for line in header if line]
    for key, values, hint in (
        ("options", option, "--option"),
        ("tags", tag, "--tag"),
        ("prefer_tags", prefer_tag, "--prefer-tag"),
    ):
        if values:
            changes[key] = {name: value or None for name, value in parse_pairs(values, hint).items()}
    if priority is not None:
        changes["priority"] = priority.lower()
    if max_attempts is not None:
        changes["max_attempts"] = max_attempts
    if not_before is not None:
        changes["not_before"] = None if not_before == "now" else parse_start_time(not_before, "--not-before")
    if deliver_to is not None:
        changes["deliver_to"] = deliver_to or None
    if copies is not None:
        changes["copies"] = parse_copies(copies)
    if node is not None:
        changes["node"] = None if node in ("any", "") else node
    if every is not None:
        changes["sync_every"] = parse_interval(every)
    if replaces is not None:
        changes["sync_replaces"] = replaces
    if not changes:
        raise typer.BadParameter("Nothing to change. Example: --priority high.", param_hint="OPTIONS")

    async def run(client: NodeClient, ref: str) -> TaskResource:
        if deliver_to == HERE:
            changes["deliver_to"] = await node_on_this_machine(client)
        return await client.edit(ref, TaskPatch(**changes))

    return await _for_each(invocation, read_references(tasks), run, ARGUMENTS)


async def move(
    invocation: Invocation,
    tasks: TaskArguments,
    to: TargetOption,
    source: Annotated[
        str | None,
        typer.Option(
            "--from",
            metavar="NODE",
            help="The node that finished files leave. Default: their first location.",
            autocompletion=complete_nodes,
        ),
    ] = None,
) -> int:
    """Move tasks to another node, with their partial or finished files.

    An unfinished download continues there. Finished files are copied over the LAN, and deleted once they have arrived intact.
    `task watch` follows the transfer.
    """
    arguments = {"node": "--to", "from": "--from"}
    return await _for_each(
        invocation, read_references(tasks), lambda client, ref: client.move(ref, to, source=source), arguments
    )


async def copy(
    invocation: Invocation,
    tasks: TaskArguments,
    to: TargetOption,
) -> int:
    """Copy the files of completed tasks to another node, over the LAN.

    If the node has them already, it replaces those that are missing or changed. `task watch` follows the transfer.
    """
    return await _for_each(
        invocation, read_references(tasks), lambda client, ref: client.copy(ref, to), {"node": "--to"}
    )


async def relink(
    invocation: Invocation,
    task: TaskArgument,
    urls: Annotated[list[str], typer.Argument(metavar="URL", help="The new link; several links are mirrors.")],
    header: Annotated[
        list[str] | None,
        typer.Option(
            "--header", metavar="'Name: value'", help="Sent with every request; replaces the current headers."
        ),
    ] = None,
) -> int:
    """Replace the link of a task. It must lead to the same file; the download continues where it stopped."""
    return await _for_each(
        invocation, [task], lambda client, ref: client.relink(ref, urls, headers=header or None), ARGUMENTS
    )


async def keep(invocation: Invocation, tasks: TaskArguments) -> int:
    """Keep a file that was taken for an error page. It is downloaded again only if its node no longer has it."""
    return await _for_each(invocation, read_references(tasks), lambda client, ref: client.run_action(ref, "keep"))


async def stop_seeding(invocation: Invocation, tasks: TaskArguments) -> int:
    """Stop seeding torrents. Their files stay."""
    return await _for_each(
        invocation, read_references(tasks), lambda client, ref: client.run_action(ref, "stop-seeding")
    )


async def trust(
    invocation: Invocation,
    task: TaskArgument,
    hosts: Annotated[
        list[str] | None,
        typer.Argument(metavar="[HOST]", help="Each other HOST[:PORT] that may get the login, such as a login server."),
    ] = None,
    user: Annotated[
        str,
        typer.Option("--user", metavar="NAME", help="The user name. Asks for the password, or reads it from stdin."),
    ] = "",
    header: Annotated[
        list[str] | None, typer.Option("--header", metavar="'Name: value'", help="A header with a token or cookie.")
    ] = None,
) -> int:
    """Give a failed task a login. It continues where it stopped.

    The login replaces the stored passwords and secret headers, which may be somebody else's.
    """
    request = TrustRequest(
        hosts=hosts or [], user=user, password=ask_secret(f"Password of {user}: ") if user else "", headers=header or []
    )
    arguments = ARGUMENTS | {"user": "--user", "options": "HOST"}
    return await _for_each(invocation, [task], lambda client, ref: client.trust(ref, request), arguments)


async def _run_action(
    invocation: Invocation, action: Action, tasks: list[str] | None, everything: bool, matching: TaskFilter, yes: bool
) -> int:
    """Run the action on the tasks with these ids or, without ids, on all that match."""
    filtered = matching != TaskFilter()
    if not tasks:
        if not filtered and not everything:
            raise typer.BadParameter(
                "Give names or ids, or select tasks with `--all`, `--status`, `--node`, `--tag` or `--search`.",
                param_hint="TASK",
            )
        return await _bulk_action(invocation, action, matching, yes)
    if filtered or everything:
        raise typer.BadParameter("Give either tasks or a filter, not both.", param_hint="TASK")

    refs = read_references(tasks)
    if action is DELETE and refs and not yes:
        async with invocation.client() as client:
            found = {task.id: task for task in [await find_task(client, ref) for ref in refs]}.values()
        size = sum(task.stored_bytes for task in found)
        refs = [task.id for task in found]  # a name may mean another task by the time of the answer
        names = [f"{task.name}  {describe_task(task)}" for task in found]
        question = _question(action, plural(len(found), "task"), size)
        if all(task.spared_keepers for task in found):
            spared = sorted({name for task in found for name in task.spared_keepers})
            question = f"Delete the files on this node? While it has no leader, those on {', '.join(spared)} stay."
        confirm_or_exit(invocation.output, names, question, yes)

    async def run_one(client: NodeClient, ref: str) -> Any:
        if action.name in ("remove", "delete"):
            return {"id": ref, "message": await client.remove(ref, data=action is DELETE)}
        return await client.run_action(ref, action.name)

    return await _for_each(invocation, refs, run_one)


def _question(action: Action, selection: str, freed_bytes: int) -> str:
    if action is DELETE:
        size = f" This frees up to {format_size(freed_bytes)}." if freed_bytes else ""  # running tasks count as 0
        return f"Remove {selection} and delete the files on all nodes?{size}"
    return f"{action.name.capitalize()} {selection}?"


async def _bulk_action(invocation: Invocation, action: Action, matching: TaskFilter, yes: bool) -> int:
    output = invocation.output
    description = describe_filter(matching)
    # `status` advises this command with the number of downloads, and it deletes nothing.
    yes = yes or (action.name == "retry" and matching.status == [ATTENTION])
    if not matching.status:
        # Select only tasks that allow the action: the others would be reported as errors.
        sources = TRANSITIONS[action.name].sources if action.name in TRANSITIONS else frozenset(TaskState)
        matching = replace(matching, status=[state.value for state in TaskState if state in sources])
    async with invocation.client() as client:
        parts = [matching] if yes else await client.freeze_filter(matching)
        preview = BulkResult.total([])
        if action is DELETE and not yes:
            parts, preview = await client.preview_deletion(parts)
        if parts and not yes:
            count = plural(sum(len(part.ids) for part in parts), "task")
            selection = f"{count} ({description})" if description else count
            confirm_or_exit(output, [], _question(action, selection, preview.freed_bytes), yes)
        spared = replace(preview, done_count=0, done=[], freed_bytes=0)
        result = BulkResult.total([spared, *[await client.bulk_action(action.name, part) for part in parts]])
    if not (result.done_count or result.refused_count):
        output.note(f"No matching tasks ({description})." if description else f"No tasks to {action.name}.")
    return _print_bulk_result(invocation, action, result)


def _print_bulk_result(invocation: Invocation, action: Action, result: BulkResult) -> int:
    output = invocation.output
    if not output.for_people:
        output.document(result)
    elif result.done_count or result.refused_count:
        output.sentence(Text(f"{plural(result.done_count, 'task')} {action.past_tense}."))
        if result.ended_schedules:
            folders = plural(result.ended_schedules, "folder")
            output.note(f"This includes {folders} with `--every`, now no longer synced. To go on, add the link again.")
        for item in result.refused[:MAX_SHOWN]:
            if item.problem is not None:
                output.problem(error_from(item.problem), about={"id": item.id or ""})
        if result.refused_count > MAX_SHOWN:
            output.note(f"… and {format_count(result.refused_count - MAX_SHOWN)} more errors.")
    return ExitCode.FAILED if result.refused_count else ExitCode.DONE


async def _for_each(
    invocation: Invocation,
    refs: list[str],
    run: Callable[[NodeClient, str], Awaitable[Any]],
    arguments: Mapping[str, str] | None = None,
) -> int:
    """Run an action on one task after another. An error doesn't stop the rest, unless no node or no leader is reachable."""
    output = invocation.output
    results: list[Any] = []
    code = ExitCode.DONE
    async with invocation.client() as client:
        # Resolve all names first: once a task is removed, an ambiguous name would mean the other one.
        targets = {await resolve_name(client, ref): ref for ref in refs}
        for position, (target, ref) in enumerate(targets.items()):
            try:
                result = await run(client, target)
            except AriaClusterError as error:
                output.problem(error, about={"id": ref}, arguments=arguments)
                if error.code == "not_reached" or isinstance(error, NoLeader):
                    code = exit_code(error)
                    if rest := len(targets) - position - 1:
                        output.note(f"Skipped the remaining {plural(rest, 'task')}.")
                    break
                code = ExitCode.FAILED
                continue
            results.append(result)
            if output.format == "ndjson":
                output.record(result)
            elif output.for_people:
                print_result(output, result)
    if output.format == "json":
        output.document(results)
    return code
