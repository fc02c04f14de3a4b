"""The commands that change tasks: `pause`, `resume`, `retry`, `cancel`, `rm`, `edit`, `move`, `copy`, `relink`, `login`.

Most of them take the names of tasks, or a filter.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Annotated, Any, NamedTuple

import typer
from msgspec.structs import replace
from rich.text import Text

from ariacluster.cli import server_logins
from ariacluster.cli.commands.remove_copy import remove_copies
from ariacluster.cli.completion import complete_tasks
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output
from ariacluster.cli.progress_view import print_result
from ariacluster.cli.prompt import YesOption, confirm_or_exit
from ariacluster.cli.safe_text import plain
from ariacluster.cli.task_options import (
    ARGUMENTS,
    FOLDERS,
    PLACEMENT,
    REQUEST,
    TIMING,
    CopiesOption,
    EveryOption,
    describe_filter,
    node_on_this_machine,
    node_option,
    parse_changed_pairs,
    parse_changed_tags,
    parse_copies,
    parse_interval,
    parse_start_time,
    priority_option,
    tag_option,
)
from ariacluster.cli.task_selection import (
    NAMES_OR_FILTER,
    Selection,
    describe_selected,
    describe_task,
    find_task,
    for_each,
    has_files,
    print_json,
    read_references,
    select,
    with_selection,
)
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError, InvalidTransition
from ariacluster.domain.task import ATTENTION, TRANSITIONS, TaskState
from ariacluster.domain.task_spec import HERE
from ariacluster.host.terminal import quote
from ariacluster.messages import message, to_text
from ariacluster.protocol.error_documents import error_from
from ariacluster.protocol.requests import ServerLogin, TaskFilter, TaskPatch, TrustRequest
from ariacluster.protocol.task_resources import BulkResult, TaskResource
from ariacluster.units import format_count, format_size, plural

TargetOption = Annotated[str, node_option("--to", "The target node.")]

MAX_SHOWN = 10
"""Number of tasks that the question or the errors of a bulk action list one by one."""


class Action(NamedTuple):
    """A change that the API can apply to one task or in bulk, such as pausing."""

    name: str
    """The action's name in the API."""
    past_tense: str
    """The words for reporting the result, such as `paused` in `3 downloads paused`."""


PAUSE = Action("pause", "paused")
RESUME = Action("resume", "resumed")
RETRY = Action("retry", "queued again")
CANCEL = Action("cancel", "canceled")
EDIT = Action("edit", "changed")
REMOVE = Action("remove", "removed")
DELETE = Action("delete", "removed")
"""The action of `rm --data`, which removes tasks and also deletes their files."""

EDIT_ARGUMENTS = ARGUMENTS | {"node": "--set-node", "tags": "--set-tag"}
"""The option of `edit` for each field of the API whose name differs from it."""

LOGIN_ARGUMENTS = ARGUMENTS | {"user": "--user", "options": "--host"}


def add_to(app: typer.Typer) -> None:
    """Register all commands that change tasks."""
    command(app, "pause", examples=["ariacluster pause debian.iso", "ariacluster pause --node nas"])(pause)
    resume_examples = [
        "ariacluster resume debian.iso",
        "ariacluster resume --all",
        "ariacluster resume --seeding debian.iso",
    ]
    command(app, "resume", examples=resume_examples)(resume)
    retry_examples = [
        "ariacluster retry debian.iso",
        "ariacluster retry --status attention",
        "ariacluster retry --status failed --search mirror.example --yes",
    ]
    command(app, "retry", examples=retry_examples)(retry)
    cancel_examples = ["ariacluster cancel debian.iso", "ariacluster cancel --seeding --all"]
    command(app, "cancel", examples=cancel_examples)(cancel)
    rm_examples = [
        "ariacluster rm debian.iso",
        "ariacluster rm debian.iso --data  # delete the file, too",
        "ariacluster rm debian.iso --from nas  # delete only that copy",
        "ariacluster rm --status failed,canceled --yes",
    ]
    command(app, "rm", examples=rm_examples)(rm)
    edit_examples = [
        "ariacluster edit debian.iso --first  # download it next",
        "ariacluster edit debian.iso --deliver-to nas",
        "ariacluster edit debian.iso --option max-download-limit=1M  # limit its speed",
        "ariacluster edit debian.iso --option seed-ratio=2  # seed it, unless you have stopped that",
        "ariacluster edit photos --every 1d --replace  # keep a folder up to date",
        "ariacluster edit --status unfinished --set-node any --not-before now",
    ]
    command(app, "edit", examples=edit_examples)(edit)
    move_examples = ["ariacluster move debian.iso --to nas", "ariacluster move --node workstation --to nas"]
    command(app, "move", examples=move_examples)(move)
    command(app, "copy", examples=["ariacluster copy debian.iso --to nas"])(copy)
    relink_examples = [
        "ariacluster relink debian.iso https://example.org/new-link",
        "ariacluster relink debian.iso https://example.org/file --header 'Cookie: session=…'",
    ]
    command(app, "relink", examples=relink_examples)(relink)
    login_examples = [
        "ariacluster login debian.iso --user ann",
        "ariacluster login debian.iso --host login.example.org --user ann",
        "ariacluster login debian.iso --header 'Authorization: Bearer …'",
        "ariacluster login https://example.org --user ann --remember",
        "ariacluster login https://example.org --forget",
        "ariacluster login sftp://nas --accept-key SHA256:…  # after its key has changed",
    ]
    command(app, "login", examples=login_examples)(login)


@with_selection()
async def pause(invocation: Invocation, selection: Selection) -> int:
    """Pause downloads.

    They keep their partial files, and others take their slots. `--all` pauses all of them.
    """
    return await _run_action(invocation, PAUSE, selection, yes=True)


@with_selection()
async def resume(
    invocation: Invocation,
    selection: Selection,
    seeding: Annotated[bool, typer.Option("--seeding", help="Start to seed downloaded torrents again.")] = False,
) -> int:
    """Resume paused downloads."""
    if not seeding:
        return await _run_action(invocation, RESUME, selection, yes=True)
    return await _change(
        invocation,
        selection,
        lambda client, ref: client.run_action(ref, "start-seeding"),
        applies=lambda task: task.seeding_details and task.seeding in (None, "paused"),
        yes=True,
    )


@with_selection()
async def retry(
    invocation: Invocation,
    selection: Selection,
    keep: Annotated[bool, typer.Option("--keep", help="Accept a file that was taken for an error page.")] = False,
    yes: YesOption = False,
) -> int:
    """Try failed or canceled downloads again.

    For a completed download, it retries the copies, or downloads lost files again. If the server asks for a password,
    use `login`. If the link has expired, use `relink`.
    """
    if not keep:
        return await _run_action(invocation, RETRY, selection, yes)
    return await _change(
        invocation,
        selection,
        lambda client, ref: client.run_action(ref, "keep"),
        applies=lambda task: task.can_keep,
        question="Keep the files of {}?",
        yes=yes,
    )


@with_selection()
async def cancel(
    invocation: Invocation,
    selection: Selection,
    seeding: Annotated[bool, typer.Option("--seeding", help="Only stop seeding torrents. Their files stay.")] = False,
    yes: YesOption = False,
) -> int:
    """Stop downloads and delete their partial files.

    They stay in the list. For a completed download, it cancels the copy or move.
    """
    if not seeding:
        return await _run_action(invocation, CANCEL, selection, yes)
    return await _change(
        invocation,
        selection,
        lambda client, ref: client.run_action(ref, "stop-seeding"),
        applies=lambda task: task.seeding,
        question="Stop seeding {}?",
        yes=yes,
    )


@with_selection()
async def rm(
    invocation: Invocation,
    selection: Selection,
    data: Annotated[bool, typer.Option("--data", help="Also delete the files, on all nodes. Asks to confirm.")] = False,
    source: Annotated[
        str | None,
        node_option("--from", "Delete only the copy on this node, or 'here'. The download and its other copies stay."),
    ] = None,
    yes: YesOption = False,
) -> int:
    """Remove downloads from the list, or also delete their files.

    Running ones stop. Finished files stay, unless you add `--data`. With `--node`, that spares downloads which have
    files on another node, too.

    `--from` frees one node. Its copy is deleted once another one has been checked, and doesn't come back until you ask for
    it there. `--copies N` is lowered if fewer remain. If the deletion has to wait, the exit code is 1, and it happens later.
    """
    if source is not None:
        if data:
            raise typer.BadParameter(
                "It deletes the files on all nodes. To delete only one copy, use `--from` alone.", param_hint="--data"
            )
        if not source.strip():
            raise typer.BadParameter("It is empty. Name the node whose copy you want to delete.", param_hint="--from")
        return await remove_copies(invocation, selection, source, yes)
    return await _run_action(invocation, DELETE if data else REMOVE, selection, yes)


@with_selection(not_both=f"{NAMES_OR_FILTER} To change where a download runs, use `--set-node` or `--set-tag`.")
async def edit(
    invocation: Invocation,
    selection: Selection,
    deliver_to: Annotated[
        str | None,
        node_option("--deliver-to", "Where to save the files; 'here' for this machine, '' for no other node."),
    ] = None,
    folder: Annotated[
        str | None, typer.Option("--dir", metavar="SUBDIR", help="Folder inside the download folder.")
    ] = None,
    out: Annotated[
        str | None, typer.Option("--out", "-O", metavar="NAME", help="File name; '' for the name from the server.")
    ] = None,
    copies: CopiesOption = None,
    every: EveryOption = None,
    replaces: Annotated[
        bool | None,
        typer.Option(
            "--replace/--no-replace",
            help="Whether the syncs of --every replace changed files.",
            rich_help_panel=FOLDERS,
        ),
    ] = None,
    header: Annotated[
        list[str] | None,
        typer.Option(
            "--header",
            metavar="'Name: value'",
            help="Sent with every request; replaces the current headers.",
            rich_help_panel=REQUEST,
        ),
    ] = None,
    checksum: Annotated[
        str | None,
        typer.Option("--checksum", metavar="TYPE=HEX", help="Expected checksum; '' for none.", rich_help_panel=REQUEST),
    ] = None,
    option: Annotated[
        list[str] | None,
        typer.Option(
            "--option",
            metavar="KEY=VALUE",
            help="An aria2 option: max-download-limit=1M limits the speed. KEY= removes it.",
            rich_help_panel=REQUEST,
        ),
    ] = None,
    priority: Annotated[str | None, priority_option()] = None,
    first: Annotated[
        bool, typer.Option("--first", help="Give it the next free slot, before all others.", rich_help_panel=TIMING)
    ] = False,
    not_before: Annotated[
        str | None,
        typer.Option(
            "--not-before",
            metavar="TIME",
            help="Start after this time: 2026-12-24T18:00, 22:00, 2h or now.",
            rich_help_panel=TIMING,
        ),
    ] = None,
    max_attempts: Annotated[
        int | None,
        typer.Option(
            "--max-attempts", metavar="N", min=1, help="Attempts before the download fails.", rich_help_panel=TIMING
        ),
    ] = None,
    set_node: Annotated[str | None, node_option("--set-node", "Run only on this node, or on 'any'.", PLACEMENT)] = None,
    set_tag: Annotated[
        list[str] | None, tag_option("--set-tag", "Run only on nodes with this tag; KEY= removes it.")
    ] = None,
    prefer_tag: Annotated[
        list[str] | None, tag_option("--prefer-tag", "Prefer nodes with this tag; KEY= removes it.")
    ] = None,
    yes: YesOption = False,
) -> int:
    """Change the options of downloads.

    A running download keeps its partial file. To change its link, use `relink`; for a password, use `login`.
    """
    # Each row has a field of the API, the value of its option, and the function that converts that value.
    fields: list[tuple[str, Any, Callable[[Any], object]]] = [
        ("out", out, lambda name: name or None),
        ("dir", folder, str),
        ("checksum", checksum, lambda text: text or None),
        ("headers", header, lambda lines: list(filter(None, lines))),
        ("options", option, partial(parse_changed_pairs, hint="--option")),
        ("tags", set_tag, partial(parse_changed_tags, hint="--set-tag")),
        ("prefer_tags", prefer_tag, partial(parse_changed_tags, hint="--prefer-tag")),
        ("priority", priority, str.lower),
        ("first", first or None, bool),
        ("max_attempts", max_attempts, int),
        ("not_before", not_before, lambda text: None if text == "now" else parse_start_time(text, "--not-before")),
        ("deliver_to", deliver_to, lambda node: node or None),
        ("copies", copies, parse_copies),
        ("node", set_node, lambda node: None if node in ("any", "") else node),
        ("sync_every", every, parse_interval),
        ("sync_replaces", replaces, bool),
    ]
    changes: dict[str, Any] = {field: convert(value) for field, value, convert in fields if value is not None}
    if not changes:
        raise typer.BadParameter("Nothing to change. Example: --priority high.", param_hint="OPTIONS")

    if not selection.names and (out or checksum):
        raise typer.BadParameter(
            "It belongs to one file. Name the download.", param_hint="--out" if out else "--checksum"
        )

    if first and not selection.is_single:
        raise typer.BadParameter("Only one download can be first. For several, use --priority.", param_hint="--first")

    if deliver_to == HERE:
        async with invocation.client() as client:
            changes["deliver_to"] = await node_on_this_machine(client)
    patch = TaskPatch(**changes)
    if not selection.names:
        return await _bulk_action(invocation, EDIT, selection.matching, yes, patch)
    return await _change(invocation, selection, partial(_edit_one, invocation.output, patch), EDIT_ARGUMENTS)


async def _edit_one(output: Output, patch: TaskPatch, client: NodeClient, ref: str) -> TaskResource:
    """Edit a task. If its target has got the files before, say that they are not sent again."""
    task = await client.edit(ref, patch)
    target = patch.deliver_to
    if target and task.is_settled and not task.transfers and _is_on(task, target) and output.for_people:
        command = f"ariacluster copy {task.id} --to {quote(target)}"
        output.note(f"{target} has got the files already. If some are missing there, run `{command}`.")
    return task


@with_selection()
async def move(
    invocation: Invocation,
    selection: Selection,
    to: TargetOption,
    source: Annotated[
        str | None, node_option("--from", "The node that finished files leave. Default: their first location.")
    ] = None,
    yes: YesOption = False,
) -> int:
    """Move downloads to another node.

    An unfinished download continues there. Finished files are copied over the LAN, and deleted once they have arrived intact.
    `watch` follows the transfer. With `--node`, the files leave that node.
    """
    source = source or selection.matching.node

    def applies(task: TaskResource) -> bool:
        if has_files(task):
            return _is_on(task, source) if source else not _is_on(task, to)
        return TaskState(task.status) in TRANSITIONS["move"].sources and to not in (task.node_name, task.node_id)

    return await _change(
        invocation,
        selection,
        lambda client, ref: client.move(ref, to, source=source),
        {"node": "--to", "from": "--from"},
        applies=applies,
        question=f"Move {{}} to {to}?",
        yes=yes,
    )


@with_selection()
async def copy(invocation: Invocation, selection: Selection, to: TargetOption, yes: YesOption = False) -> int:
    """Copy finished downloads to another node.

    If the node has the files already, it replaces those that are missing or changed; a filter skips such downloads.
    `watch` follows the transfer.
    """

    async def copy_one(client: NodeClient, ref: str) -> TaskResource:
        task = await client.copy(ref, to)
        if task.is_synced and task.group and len(task.group.keepers) > 1:
            invocation.output.note(to_text("sync.all_keep"))
        return task

    return await _change(
        invocation,
        selection,
        copy_one,
        {"node": "--to"},
        applies=lambda task: has_files(task) and not _is_on(task, to),
        question=f"Copy {{}} to {to}?",
        yes=yes,
    )


def _is_on(task: TaskResource, node: str) -> bool:
    """Return whether the node with this name or id has the task's files."""
    return any(node in (place.node.name, place.node.id) for place in task.locations)


async def relink(
    invocation: Invocation,
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="Name or id of the download.", autocompletion=complete_tasks)
    ],
    urls: Annotated[list[str], typer.Argument(metavar="URL", help="The new link; several links are mirrors.")],
    header: Annotated[
        list[str] | None,
        typer.Option(
            "--header", metavar="'Name: value'", help="Sent with every request; replaces the current headers."
        ),
    ] = None,
) -> int:
    """Give a download a new link.

    It must lead to the same file. The download continues where it stopped.
    """
    selection = Selection([name], TaskFilter())
    return await _change(
        invocation, selection, lambda client, ref: client.relink(ref, urls, headers=header or None), ARGUMENTS
    )


@with_selection()
async def login(
    invocation: Invocation,
    selection: Selection,
    user: Annotated[
        str,
        typer.Option("--user", metavar="NAME", help="The user name. Asks for the password, or reads it from stdin."),
    ] = "",
    header: Annotated[
        list[str] | None, typer.Option("--header", metavar="'Name: value'", help="A header with a token or cookie.")
    ] = None,
    hosts: Annotated[
        list[str] | None,
        typer.Option(
            "--host", metavar="HOST[:PORT]", help="Another host that may get the login, such as a login server."
        ),
    ] = None,
    remember: Annotated[
        bool, typer.Option("--remember", help="Use the login for all downloads from this server, also later ones.")
    ] = False,
    forget: Annotated[bool, typer.Option("--forget", help="Delete the server's remembered login.")] = False,
    retry: Annotated[
        bool, typer.Option("--retry", help="Send a remembered login again that the server has refused.")
    ] = False,
    accept_key: Annotated[
        list[str] | None,
        typer.Option(
            "--accept-key",
            metavar="SHA256:…",
            help="Accept this key of the server sftp://HOST instead of the known ones. Repeat it for several.",
        ),
    ] = None,
    yes: YesOption = False,
) -> int:
    """Give downloads or a server a password, token or cookie.

    NAME is a download, or a server's address such as https://example.org. An address or a filter selects the downloads that
    need a login, which must all be on the same server. They continue where they stopped. The login replaces their passwords and
    secret headers, which may be somebody else's.

    With `--remember`, the cluster keeps the login for that server. Everybody who may add downloads can then fetch from it.
    """
    has_several_options = sum(map(bool, (user, header, hosts, remember, forget, retry, accept_key))) > 1
    if accept_key:
        if has_several_options or not selection.is_single:
            raise typer.BadParameter("Name one server as sftp://HOST, without a login.", param_hint="--accept-key")
        async with invocation.client() as client:
            await server_logins.accept_keys(invocation.output, client, selection.names[0], accept_key)
        return ExitCode.DONE
    server = server_logins.named_server(selection.names)
    if forget or retry:
        if has_several_options or not server:
            option = "--forget" if forget else "--retry"
            raise typer.BadParameter(
                "Give only the server's address, as `ariacluster settings` lists it.", param_hint=option
            )
        async with invocation.client() as client:
            await server_logins.change_login(invocation.output, client, server, None if forget else ServerLogin())
        return ExitCode.DONE
    if not (user or header):
        raise typer.BadParameter("Give a login with `--user NAME` or `--header 'Name: value'`.", param_hint="--user")
    request = TrustRequest(hosts=hosts or [], user=user, headers=header or [])
    if remember:
        return await _remember_login(invocation, selection, request, yes)
    return await _give_own_login(invocation, selection, request, yes)


async def _give_own_login(invocation: Invocation, selection: Selection, request: TrustRequest, yes: bool) -> int:
    """Ask for the password that `request` lacks, and give the login to the selected downloads only."""
    async with invocation.client() as client:
        targets = await server_logins.select_for_login(invocation.output, client, selection, yes)
        if targets:
            request = replace(request, password=server_logins.ask_login(request.user, request.headers).password)
        give_login = partial(server_logins.give_login, client, request, is_remembered=False)
        return await _change_each(invocation.output, targets, give_login, LOGIN_ARGUMENTS)


async def _remember_login(invocation: Invocation, selection: Selection, request: TrustRequest, yes: bool) -> int:
    """Ask for the password that `request` lacks, and remember the login for the named server or that of the downloads."""
    if request.hosts:
        raise typer.BadParameter("A remembered login goes only to its own server.", param_hint="--host")
    output = invocation.output
    async with invocation.client(sends_password=True) as client:
        await server_logins.check_may_remember(client)
        if server := server_logins.named_server(selection.names):
            entered = server_logins.ask_login(request.user, request.headers)
            await server_logins.change_login(output, client, server, entered)
            return ExitCode.DONE
        targets = await server_logins.select_for_login(output, client, selection, yes)
        if not targets:
            print_json(output, selection, [])
            return ExitCode.DONE
        server = server_logins.common_server([await client.task(task_id) for task_id in targets])
        entered = server_logins.ask_login(request.user, request.headers)
        waiting = await server_logins.save_login(output, client, server, entered)
        request = replace(request, password=entered.password)
        give_login = partial(server_logins.give_login, client, request, is_remembered=True)
        code = await _change_each(output, targets, give_login, LOGIN_ARGUMENTS)
        done = await server_logins.await_verdict(output, client, server, waiting)
        if output.for_people:
            output.sentence(Text(plain(done)))
        return code


async def _run_action(invocation: Invocation, action: Action, selection: Selection, yes: bool) -> int:
    """Run the action on the named tasks one by one, or in bulk on all that match."""
    if not selection.names:
        return await _bulk_action(invocation, action, selection.matching, yes)
    refs = read_references(selection.names)
    if action is DELETE and refs and not yes:
        refs = await _confirm_deletion(invocation, refs)

    async def run_one(client: NodeClient, ref: str) -> Any:
        if action.name in ("remove", "delete"):
            return {"id": ref, "message": await client.remove(ref, data=action is DELETE)}
        try:
            return await client.run_action(ref, action.name)
        except InvalidTransition:
            if action is CANCEL and (task := await client.task(ref)).seeding:
                advice = f"To stop seeding, run `ariacluster cancel --seeding {task.id}`."
                raise InvalidTransition(f"{task.name} is already completed. {advice}") from None
            if action is RESUME and (task := await client.task(ref)).seeding_details and not task.seeding:
                advice = f"To seed it, run `ariacluster resume --seeding {task.id}`."
                raise InvalidTransition(f"{task.name} is already downloaded. {advice}") from None
            raise

    async with invocation.client() as client:
        targets = await select(invocation.output, client, selection._replace(names=refs)) if refs else {}
        return await _change_each(invocation.output, targets, partial(run_one, client))


async def _confirm_deletion(invocation: Invocation, refs: list[str]) -> list[str]:
    """Ask whether to delete the files of the named tasks, and exit unless the answer is yes.

    Return the ids of these tasks, because a name may mean another task by the time that the user answers.
    """
    async with invocation.client() as client:
        tasks = {task.id: task for task in [await find_task(client, ref) for ref in refs]}.values()
    question = _question(DELETE, plural(len(tasks), "download"), sum(task.stored_bytes for task in tasks))
    if all(task.spared_keepers for task in tasks):
        spared = sorted({name for task in tasks for name in task.spared_keepers})
        question = f"Delete the files on this node? While it works on its own, those on {', '.join(spared)} stay."
    lines = [_line_for(task) for task in tasks] + _schedule_warnings([task.name for task in tasks if task.is_synced])
    confirm_or_exit(invocation.output, lines, question, yes=False)
    return [task.id for task in tasks]


def _schedule_warnings(names: list[str]) -> list[str]:
    """Return the warning that these folders will no longer be synced; none if there are no names."""
    return [f"This ends the automatic sync (`--every`) of {_list_folders(names)}."] if names else []


def _model_warnings(action: Action, result: BulkResult) -> list[str]:
    """Return the warning that removed models need the internet again, although their files stay; none if there are none."""
    names = result.removed_models if action is REMOVE else []
    return [to_text(message("hub_mirror.ends_offline_use", names=[_list_folders(names)]))] if names else []


def _list_folders(names: list[str]) -> str:
    rest = f" and {format_count(len(names) - MAX_SHOWN)} more" if len(names) > MAX_SHOWN else ""
    return ", ".join(names[:MAX_SHOWN]) + rest


def _question(action: Action, selection: str, freed_bytes: int) -> str:
    if action is DELETE:
        # Running tasks count as 0 bytes, so a total of 0 doesn't mean that nothing is freed.
        size = f" This frees up to {format_size(freed_bytes)}." if freed_bytes else ""
        return f"Remove {selection} and delete the files on all nodes?{size}"
    return f"{action.name.capitalize()} {selection}?"


async def _bulk_action(
    invocation: Invocation, action: Action, matching: TaskFilter, yes: bool, changes: TaskPatch | None = None
) -> int:
    """Run the action on all tasks that match the filter, after asking unless `yes` is set. Return the exit code.

    `changes` are for `EDIT`.
    """
    output = invocation.output
    description = describe_filter(matching)
    # `retry --status attention` needs no question: it deletes nothing, and `status` suggests it with the number of downloads.
    yes = yes or (action.name == "retry" and matching.status == [ATTENTION])
    if not matching.status:
        # Select only tasks that allow the action: the others would be reported as errors.
        # For an edit, that depends on more than the status, so the node chooses.
        allows_all = action is EDIT or action.name not in TRANSITIONS
        sources = frozenset(TaskState) if allows_all else TRANSITIONS[action.name].sources
        matching = replace(matching, status=[state.value for state in TaskState if state in sources])
    async with invocation.client() as client:
        parts = [matching] if yes else await client.freeze_filter(matching)
        preview = BulkResult.total([])
        if action in (REMOVE, DELETE, EDIT) and not yes:
            parts, preview = await client.preview_action(action.name, parts, changes)
        if parts and preview.refused_count:
            output.note(f"Skipping {plural(preview.refused_count, 'download')} with files outside this filter.")
        _note_skipped(output, action, preview, changes)
        if parts and not yes:
            selection = describe_selected(sum(len(part.ids) for part in parts), description)
            names = await _lines_for_question(client, parts) if action in (CANCEL, REMOVE, DELETE) else []
            names += _schedule_warnings(preview.ended_schedules) + _model_warnings(action, preview)
            confirm_or_exit(output, names, _question(action, selection, preview.freed_bytes), yes)
        spared = replace(
            preview, done_count=0, done=[], freed_bytes=0, freed_on=[], ended_schedules=[], removed_models=[]
        )
        result = BulkResult.total([spared, await _send_parts(output, client, action, parts, changes)])
        refused_ids = [item.id for item in result.refused[:MAX_SHOWN] if item.id]
        refused = await client.tasks_by_id(refused_ids) if refused_ids and output.for_people else {}
    if yes:
        _note_skipped(output, action, result, changes)
    if not (result.done_count or result.refused_count or result.skipped_count):
        output.note(f"No matching downloads ({description})." if description else f"No downloads to {action.name}.")
    return _print_bulk_result(invocation, action, result, {task.id: task.name for task in refused.values()})


def _note_skipped(output: Output, action: Action, result: BulkResult, changes: TaskPatch | None) -> None:
    skipped = plural(result.skipped_count, "download")
    if result.skipped_count and action is REMOVE:
        output.note(f"Skipping {skipped} of the mirror, whose files make room by themselves.")
    elif result.skipped_count:
        advice = " For finished files, use `move` or `copy`." if changes and changes.deliver_to else ""
        output.note(f"Skipping {skipped} that can't take this change.{advice}")


async def _send_parts(
    output: Output, client: NodeClient, action: Action, parts: Iterable[TaskFilter], changes: TaskPatch | None
) -> BulkResult:
    """Run the action on one filter after another. If a request fails, say what the earlier ones have done."""
    results: list[BulkResult] = []
    for part in parts:
        try:
            results.append(await client.bulk_action(action.name, part, changes=changes))
        except AriaClusterError:
            if done_count := BulkResult.total(results).done_count:
                output.note(f"{plural(done_count, 'download')} {action.past_tense} before this error:")
            raise
    return BulkResult.total(results)


async def _lines_for_question(client: NodeClient, parts: Iterable[TaskFilter]) -> list[str]:
    """Return the lines that tell the user which tasks a question is about."""
    ids = [task_id for part in parts for task_id in part.ids]
    lines = [_line_for(task) for task in (await client.tasks_by_id(ids[:MAX_SHOWN])).values()]
    if len(ids) > MAX_SHOWN:
        lines.append(f"… and {format_count(len(ids) - MAX_SHOWN)} more.")
    return lines


def _line_for(task: TaskResource) -> str:
    return f"{task.name}  {describe_task(task)}"


def _print_bulk_result(invocation: Invocation, action: Action, result: BulkResult, names: Mapping[str, str]) -> int:
    """Print the result of a bulk action, and return the exit code. `names` has the names of the refused tasks, by id."""
    output = invocation.output
    if not output.for_people:
        output.document(result)
    elif result.done_count or result.refused_count:
        output.sentence(Text(f"{plural(result.done_count, 'download')} {action.past_tense}."))
        if action.name == "remove" and result.done_count:
            output.note("Finished files stay where they are.")
        for warning in _model_warnings(action, result):
            output.note(warning)
        if result.ended_schedules:
            folders = _list_folders(result.ended_schedules)
            output.note(f"Now no longer synced: {folders}. To go on, add the link again with `--every`.")
        arguments = EDIT_ARGUMENTS if action is EDIT else None
        for item in result.refused[:MAX_SHOWN]:
            if item.problem is not None:
                name = names.get(item.id or "", item.id or "")
                output.problem(error_from(item.problem), about={"id": name}, arguments=arguments)
        if result.refused_count > MAX_SHOWN:
            output.note(f"… and {format_count(result.refused_count - MAX_SHOWN)} more errors.")
    return ExitCode.FAILED if result.refused_count else ExitCode.DONE


async def _change(
    invocation: Invocation,
    selection: Selection,
    run: Callable[[NodeClient, str], Awaitable[Any]],
    arguments: Mapping[str, str] | None = None,
    *,
    applies: Callable[[TaskResource], object] = lambda task: True,
    question: str = "",
    yes: bool = False,
) -> int:
    """Call `run` for each selected task, print the results, and return the exit code.

    `for_each` explains `arguments`, and `select` explains the keyword arguments.
    """
    async with invocation.client() as client:
        targets = await select(invocation.output, client, selection, applies=applies, question=question, yes=yes)
        return await _change_each(invocation.output, targets, partial(run, client), arguments)


async def _change_each(
    output: Output,
    targets: Mapping[str, str],
    run: Callable[[str], Awaitable[Any]],
    arguments: Mapping[str, str] | None = None,
) -> int:
    """Change one task after another, and print each result."""

    async def run_and_print(task_id: str) -> Any:
        result = await run(task_id)
        print_result(output, result)
        return result

    results, code = await for_each(output, targets, run_and_print, arguments)
    if output.format == "json":
        output.document(results)
    return code
