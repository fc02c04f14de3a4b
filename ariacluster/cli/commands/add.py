"""`add`: the command's options, and the submission of its downloads in batches."""

import os
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Annotated, NamedTuple

import msgspec
import typer
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

from ariacluster import units
from ariacluster.cli.add_input import TaskRequest, read_list, requests_for_urls, requests_from_list
from ariacluster.cli.commands.add_folders import GroupAdder
from ariacluster.cli.commands.add_models import HubLinks
from ariacluster.cli.commands.add_offline_duplicates import (
    OutOfReach,
    file_request_for,
    folder_request_for,
    offer_new_download,
)
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output, exit_code
from ariacluster.cli.progress_view import print_result, watch_tasks
from ariacluster.cli.task_options import (
    ARGUMENTS,
    FOLDERS,
    PLACEMENT,
    REQUEST,
    TIMING,
    CopiesOption,
    EveryOption,
    ExcludeOption,
    ReplaceOption,
    WatchOption,
    node_on_this_machine,
    node_option,
    parse_copies,
    parse_interval,
    parse_pairs,
    parse_start_time,
    parse_tags,
    priority_option,
    tag_option,
)
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.cli.views.task_view import locations
from ariacluster.client.address import locate
from ariacluster.client.client import NodeClient
from ariacluster.domain.checksums import normalize_checksum
from ariacluster.domain.documents.file_selection import PAUSE_METADATA
from ariacluster.domain.errors import AriaClusterError, Duplicate
from ariacluster.domain.task_spec import DEFAULT_PRIORITY, HERE
from ariacluster.messages import to_text
from ariacluster.protocol.error_documents import error_from
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import TaskCreate, TaskPatch
from ariacluster.protocol.task_resources import TaskResource

MAX_TASKS = 1_000
"""The maximum number of tasks in one request. That is about a second of work for a small node, so the progress bar moves."""

MAX_BYTES = 900_000
"""The maximum size of the tasks in one request, in bytes. Nodes accept at most 1 MiB."""

LONG_LIST = 1_000
"""The number of links from which `add` suggests `--as-folder`, because so many single downloads crowd the list."""

MAX_SHOWN = 20
"""The maximum number of added tasks, and of errors, that are printed one by one."""


class Added(NamedTuple):
    """The result of submitting tasks."""

    tasks: list[TaskResource]
    """The added tasks, and the existing ones that satisfy a request. For a long list, they are fetched only if needed."""
    code: int
    """The exit code of the command."""
    targets: Mapping[str, str] = {}
    """The requested `deliver_to` by task id, for groups and for tasks that existed already.

    Such a task may be completed for somebody else before its files reach this target.
    """
    out_of_reach: Sequence[OutOfReach] = ()
    """The requests for files that the cluster already has, but only on offline nodes."""


class _Plan(NamedTuple):
    """The downloads that the checked options of `add` ask for."""

    requests: list[TaskRequest]
    common: TaskCreate
    list_name: str | None
    """The name from `--as-folder`. With it, the links are added as one group, from `list_text`."""
    list_text: str
    choose_files: bool
    watch: bool


def add_to(app: typer.Typer) -> None:
    """Register the command `add`."""
    examples = [
        "ariacluster add --watch --deliver-to nas https://example.org/disk.iso",
        "ariacluster add --recursive https://example.org/photos/ --exclude '*.raw'",
        "ariacluster add hf://ORG/MODEL --include '*Q4_K_M*' --copies all",
        "ariacluster add hf://ORG/MODEL --every 1d --replace",
        "ariacluster add --input-file list.txt --dir isos --not-before 22:00",
        "ariacluster add debian.torrent 'magnet:?xt=urn:btih:…' --paused",
        "ariacluster add old.torrent --dir films --option check-integrity=true --option seed-ratio=2",
        "ariacluster add --as-folder papers https://a.example/1.pdf https://b.example/2.pdf",
    ]
    command(app, "add", examples=examples)(add)


async def add(
    invocation: Invocation,
    urls: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="URL",
            help="A link (http, https, ftp, sftp, s3, magnet), a model (hf://ORG/MODEL), or a "
            ".torrent, .metalink or .meta4 file.",
        ),
    ] = None,
    deliver_to: Annotated[
        str | None,
        node_option(
            "--deliver-to",
            "Where to save the files: a node, 'here' for this machine, KEY=VALUE for all nodes "
            "with this tag, or 'all'.",
        ),
    ] = None,
    folder: Annotated[
        str, typer.Option("--dir", metavar="SUBDIR", help="Folder inside the node's download folder.")
    ] = "",
    out: Annotated[
        str | None, typer.Option("--out", "-O", metavar="NAME", help="Name of the file or folder (single URL only).")
    ] = None,
    watch: WatchOption = False,
    recursive: Annotated[
        bool, typer.Option("--recursive", "-r", help="Download a folder with all its subfolders.")
    ] = False,
    include: Annotated[
        list[str] | None,
        typer.Option(
            "--include", metavar="PATTERN", help="Only the folder's files whose path matches, such as '*.gguf'."
        ),
    ] = None,
    copies: CopiesOption = None,
    input_file: Annotated[
        str | None,
        typer.Option(
            "--input-file",
            "-i",
            metavar="FILE",
            help="A file with one URL per line, or in aria2's format; - for stdin.",
        ),
    ] = None,
    exclude: ExcludeOption = None,
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run", help="Only show the files of a folder, and whether they fit.", rich_help_panel=FOLDERS
        ),
    ] = False,
    every: EveryOption = None,
    replace: ReplaceOption = False,
    group: Annotated[
        str | None,
        typer.Option(
            "--as-folder",
            metavar="NAME",
            help="Add the links as one download, in a folder of this name.",
            rich_help_panel=FOLDERS,
        ),
    ] = None,
    hf_token: Annotated[
        str,
        typer.Option(
            "--hf-token",
            metavar="TOKEN",
            help="Your token for Hugging Face. Default: $HF_TOKEN, or that of `hf auth login`.",
            rich_help_panel=FOLDERS,
        ),
    ] = "",
    hf_endpoint: Annotated[
        str,
        typer.Option(
            "--hf-endpoint",
            metavar="URL",
            help="A mirror of Hugging Face. Default: $HF_ENDPOINT, or the setting hf_endpoint.",
            rich_help_panel=FOLDERS,
        ),
    ] = "",
    header: Annotated[
        list[str] | None,
        typer.Option(
            "--header",
            metavar="'Name: value'",
            help="Sent with every request, such as a cookie or token.",
            rich_help_panel=REQUEST,
        ),
    ] = None,
    mirror: Annotated[
        list[str] | None,
        typer.Option(
            "--mirror", metavar="URL", help="Another link to the same file (single URL only).", rich_help_panel=REQUEST
        ),
    ] = None,
    checksum: Annotated[
        str | None,
        typer.Option(
            "--checksum", metavar="TYPE=HEX", help="Expected checksum, e.g. sha-256=….", rich_help_panel=REQUEST
        ),
    ] = None,
    option: Annotated[
        list[str] | None,
        typer.Option(
            "--option",
            metavar="KEY=VALUE",
            help="An aria2 option: max-download-limit=1M limits the speed.",
            rich_help_panel=REQUEST,
        ),
    ] = None,
    choose_files: Annotated[
        bool,
        typer.Option(
            "--choose-files",
            help="Pause a torrent or magnet link as soon as its files are known. `show` then lists them.",
            rich_help_panel=REQUEST,
        ),
    ] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Add it even if it is already in the list, or a folder that doesn't fit.",
            rich_help_panel=REQUEST,
        ),
    ] = False,
    priority: Annotated[str, priority_option()] = DEFAULT_PRIORITY,
    not_before: Annotated[
        str | None,
        typer.Option(
            "--not-before",
            metavar="TIME",
            help="Start after this time: 2026-12-24T18:00, 22:00 or 2h (in two hours).",
            rich_help_panel=TIMING,
        ),
    ] = None,
    paused: Annotated[bool, typer.Option("--paused", help="Add it paused.", rich_help_panel=TIMING)] = False,
    max_attempts: Annotated[
        int | None,
        typer.Option(
            "--max-attempts",
            metavar="N",
            min=1,
            help="Attempts before the download fails. Default: the setting max_attempts.",
            rich_help_panel=TIMING,
        ),
    ] = None,
    node: Annotated[str | None, node_option("--node", "Run only on this node.", PLACEMENT)] = None,
    tag: Annotated[list[str] | None, tag_option("--tag", "Run only on nodes with this tag.")] = None,
    prefer_tag: Annotated[list[str] | None, tag_option("--prefer-tag", "Prefer nodes with this tag.")] = None,
) -> int:
    """Download files, folders, models and torrents.

    The cluster chooses the nodes. Invalid links and duplicates are reported and skipped.
    Add a folder or model again to get what is new in it, or to get it on another node. If the server needs a password,
    write https://USER:PASSWORD@HOST/…, or run `ariacluster login NAME --user USER` once the download has failed.
    With `--remember`, you do that only once for each server.
    """
    if out == "-":
        raise typer.BadParameter(
            "A node saves the file. To pipe it, add it and run `ariacluster get NAME -O -`.", param_hint="--out"
        )
    common = TaskCreate(
        out=out,
        dir=folder,
        options=parse_pairs(option, "--option"),
        headers=header or [],
        checksum=checksum,
        priority=priority.lower(),
        tags=parse_tags(tag, "--tag"),
        prefer_tags=parse_tags(prefer_tag, "--prefer-tag"),
        node=node,
        deliver_to=deliver_to,
        copies=parse_copies(copies),
        max_attempts=max_attempts,
        not_before=None if not_before is None else parse_start_time(not_before, "--not-before"),
        paused=paused,
        force=force,
    )
    urls = urls or []
    requests = requests_for_urls(urls, mirror, common)
    text = ""
    if input_file is not None:
        text = read_list(input_file)
        invocation.has_read_stdin = input_file == "-"
        requests += requests_from_list(text, input_file, common)
    sync_every = None if every is None else parse_interval(every)
    recursive = any((recursive, include, exclude, sync_every))
    if group is not None:
        if sync_every:
            raise typer.BadParameter(to_text("sync.no_folder"), param_hint="--every")
        if any((recursive, replace, out, mirror, choose_files)):
            raise typer.BadParameter(
                "This is for plain links to files. To name a folder, use `--out`.", param_hint="--as-folder"
            )
        if hf_token or hf_endpoint:
            raise typer.BadParameter(
                "A list takes no `--hf-token` or `--hf-endpoint`. Use `ariacluster add hf://ORG/NAME --include PATTERN`, or "
                "send the token to all its links with `--header 'Authorization: Bearer TOKEN'`.",
                param_hint="--as-folder",
            )
    _check_link_count(len(requests), common, has_input_file=input_file is not None)

    hub = hf_endpoint or os.environ.get("HF_ENDPOINT", "")
    groups = GroupAdder(
        output=invocation.output,
        common=GroupCreate(
            include=include or [], exclude=exclude or [], replace=replace, hub=hub, sync_every=sync_every
        ),
        hub=HubLinks(hub_mirror=hub, token=hf_token),
        recursive=recursive,
        dry_run=dry_run,
        verbose=not watch,
    )
    # The entries of `--input-file` come first in the text, so that the line numbers in errors match that file.
    list_text = "\n".join(filter(None, [text, *urls]))
    return await _execute(invocation, _Plan(requests, common, group, list_text, choose_files, watch), groups)


def _check_link_count(count: int, common: TaskCreate, *, has_input_file: bool) -> None:
    if not count and not has_input_file:
        raise typer.BadParameter("Give a URL or a .torrent file, or a list with `--input-file`.", param_hint="URL")
    if count > 1 and (common.out is not None or common.checksum is not None):
        raise typer.BadParameter("Can't be used with several URLs.", param_hint="--out" if common.out else "--checksum")


async def _execute(invocation: Invocation, plan: _Plan, groups: GroupAdder) -> int:
    """Add the groups and then the files, watch or print them, and return the exit code."""
    output = invocation.output
    if not plan.requests:
        output.note("The list is empty. Nothing was added.")
    sends_token = any(groups.has_token_for(item.task) for item in plan.requests)
    async with invocation.client(sends_password=sends_token) as client:
        files = await _add_groups(invocation, client, plan, groups)
        added = await _add_files(client, files, groups, watch=plan.watch)
        if plan.choose_files and output.for_people and added.code == ExitCode.DONE:
            task_id = added.tasks[0].id if len(added.tasks) == 1 else "ID"
            output.note(f"To see the files once it has paused: ariacluster show {task_id}")
        if plan.watch and added.tasks:
            return await watch_tasks(invocation, client, added.tasks, targets=added.targets) or added.code
    if groups.dry_run and not output.for_people:
        output.document(groups.previews)
    elif output.format == "json":
        output.document(added.tasks)
    return added.code


async def _add_groups(invocation: Invocation, client: NodeClient, plan: _Plan, groups: GroupAdder) -> list[TaskRequest]:
    """Add the named list, or the links that are folders or models. Return the other requests, which are for files."""
    requests, common = plan.requests, plan.common
    if plan.choose_files:
        requests = [item._replace(task=_paused_for_choice(item.task)) for item in requests]
    if common.deliver_to == HERE:
        here = await node_on_this_machine(client)
        common = msgspec.structs.replace(common, deliver_to=here)
        requests = [item._replace(task=msgspec.structs.replace(item.task, deliver_to=here)) for item in requests]
    if plan.list_name is not None and requests:
        await groups.add_list(client, plan.list_name, plan.list_text, common)
        return []
    # A node that has proved a code is no stranger, even if mDNS has found it.
    is_discovered = client.url != locate(invocation.url_option, os.environ) and not client.token
    await groups.prepare(client, [item.task for item in requests], is_discovered=is_discovered)
    return [
        item._replace(task=task)
        for item in requests
        for task in await groups.take_folder(client, item.task, item.source)
    ]


async def _add_files(client: NodeClient, requests: list[TaskRequest], groups: GroupAdder, *, watch: bool) -> Added:
    """Submit the requests for files, and return the result of the whole command, including its groups."""
    output = groups.output
    if sum(not (item.task.torrent or item.task.metalink) for item in requests) >= LONG_LIST:
        output.note("Each link becomes its own download. To add a long list as one, use --as-folder NAME.")
    return_tasks = watch or output.format == "json"
    send = partial(submit, client, output=output, return_tasks=return_tasks, verbose=not watch, accept_duplicates=watch)
    added = await send(requests)
    if groups.out_of_reach or added.out_of_reach:
        added = await _download_offline_files_again(client, groups, added, send)
    return Added([*groups.tasks, *added.tasks], added.code or groups.code, {**groups.targets, **added.targets})


async def _download_offline_files_again(
    client: NodeClient, groups: GroupAdder, added: Added, send: Callable[[Sequence[TaskRequest]], Awaitable[Added]]
) -> Added:
    """Offer to download again the files that only an offline node has, and return `added` with the new tasks."""
    found = [*groups.out_of_reach, *added.out_of_reach]
    node = await offer_new_download(groups.output, client, found)
    if node is None:
        return added._replace(code=added.code or ExitCode.FAILED)
    files = []
    for request, task in found:
        if isinstance(request, GroupCreate):
            await groups.send(client, folder_request_for(node, request))
        else:
            files.append(TaskRequest(file_request_for(node, request), task.name))
    again = await send(files)
    return Added([*added.tasks, *again.tasks], added.code or again.code, added.targets)


def _paused_for_choice(task: TaskCreate) -> TaskCreate:
    """Return the request changed so that the task pauses as soon as its files are known, for `--choose-files`."""
    if task.torrent or task.metalink:  # The document lists the files, so they are known from the start.
        return msgspec.structs.replace(task, paused=True)
    return msgspec.structs.replace(task, options=task.options | {PAUSE_METADATA: "true"})


async def submit(
    client: NodeClient,
    requests: Sequence[TaskRequest],
    output: Output,
    *,
    return_tasks: bool,
    verbose: bool = True,
    accept_duplicates: bool = False,
) -> Added:
    """Submit tasks in batches, and print an error for each one that is refused.

    If no node or no leader is reachable, stop and print how many tasks were added.

    Args:
        client: The connection to the node.
        requests: The tasks to add.
        output: Where results and errors are printed.
        return_tasks: Whether the result must contain the added tasks, which takes further requests.
        verbose: Whether the added tasks are printed, too.
        accept_duplicates: Whether a task that is already in the list is returned, instead of being reported as an error.
    """
    if skipped := sorted({option for item in requests for option in item.skipped}):
        output.note(f"Skipped options that the cluster sets itself: {', '.join(skipped)}.")
    if len(requests) == 1:
        return await _submit_one(client, requests[0], output, verbose=verbose, accept_duplicates=accept_duplicates)
    report = _SubmitReport(output, len(requests), verbose=verbose)
    tasks: list[TaskResource] = []
    targets: dict[str, str] = {}
    out_of_reach: list[OutOfReach] = []
    count = 0
    with report:
        for batch in batches(requests):
            try:
                response = await client.submit_all([item.task for item in batch])
            except AriaClusterError as error:
                report.interrupted(error, count, batch)
                return Added(tasks, exit_code(error), targets)
            report.warn(response.warning)
            ids = [item.id for item in response.results if item.id is not None]
            known = [result.problem.task for result in response.results if result.problem and result.problem.task]
            duplicates = await client.tasks_by_id(known) if known else {}
            for item, result in zip(batch, response.results, strict=True):
                if result.problem is None:
                    continue
                refusal = error_from(result.problem)
                existing = duplicates.get(refusal.task or "") if isinstance(refusal, Duplicate) else None
                if existing and (objection := _checksum_objection(item.task, existing)):
                    report.refused(objection, item)
                elif existing and existing.is_out_of_reach:
                    out_of_reach.append(OutOfReach(item.task, existing))
                elif existing and (accept_duplicates or _is_delivered(item.task, existing)):
                    ids.append(existing.id)
                    targets |= _target_of(item.task, existing.id)
                else:
                    report.refused(refusal, item)
            count += len(ids)
            if ids and (return_tasks or report.lists_tasks):
                found = await client.tasks_by_id(ids)
                added = [found[task_id] for task_id in ids if task_id in found]
                tasks.extend(added)
                report.added(added)
            report.advance(len(batch))
    report.finish(count)
    return Added(tasks, ExitCode.FAILED if report.refusals else ExitCode.DONE, targets, out_of_reach)


def _target_of(request: TaskCreate, task_id: str) -> dict[str, str]:
    """Return `{task_id: deliver_to}` for a request that an existing task satisfies; empty if the request has no target."""
    return {task_id: request.deliver_to} if request.deliver_to else {}


def batches(requests: Sequence[TaskRequest]) -> Iterator[Sequence[TaskRequest]]:
    """Split the tasks into batches that a node accepts."""
    start, size = 0, 0
    for position, item in enumerate(requests):
        # A .torrent or Metalink file gets a request of its own.
        is_link = item.task.torrent is None and item.task.metalink is None
        item_size = len(msgspec.json.encode(item.task)) if is_link else MAX_BYTES
        if position > start and (position - start >= MAX_TASKS or size + item_size > MAX_BYTES):
            yield requests[start:position]
            start, size = position, 0
        size += item_size
    if start < len(requests):
        yield requests[start:]


async def _submit_one(
    client: NodeClient, item: TaskRequest, output: Output, *, verbose: bool, accept_duplicates: bool
) -> Added:
    try:
        task = await client.submit(item.task)
    except AriaClusterError as error:
        if isinstance(error, Duplicate) and error.task:
            return await _handle_duplicate(client, item, output, error, accept=accept_duplicates)
        output.problem(_with_hint(error), about={"url": item.source}, arguments=ARGUMENTS)
        return Added([], exit_code(error))
    if task.warning:
        output.note(f"Warning: {task.warning}", style="yellow")
    if task.unsynced and output.for_people:
        output.note("This node works on its own right now. The cluster takes the download over later.", style="dim")
    if task.source and output.for_people:
        output.note("The cluster has this file. It is copied over the LAN unless it has changed on the server.")
    if verbose:
        print_result(output, task)
    return Added([task], ExitCode.DONE)


async def _handle_duplicate(
    client: NodeClient, item: TaskRequest, output: Output, error: Duplicate, *, accept: bool
) -> Added:
    """Handle a request for a file that is already in the list: return the existing task if it will do, or print the error.

    The existing task will do if the request sets `copies`, if `accept` is set, or if the file is already on the requested node.
    """
    task = await client.task(error.task or "")
    if objection := _checksum_objection(item.task, task):
        output.problem(_with_hint(objection), about={"url": item.source}, arguments=ARGUMENTS)
        return Added([], exit_code(objection))
    if item.task.copies:
        task = await client.edit(task.id, TaskPatch(copies=item.task.copies))
        output.note(f"{task.name} is already in the list. Its number of copies is now: {task.copies}.")
        return Added([task], ExitCode.DONE, _target_of(item.task, task.id))
    if task.is_out_of_reach:
        return Added([], ExitCode.DONE, out_of_reach=[OutOfReach(item.task, task)])
    if accept:
        output.note("This download is already in the list.")
        return Added([task], ExitCode.DONE, _target_of(item.task, task.id))
    places = ", ".join(locations(task))
    if _is_delivered(item.task, task):
        output.note(f"The file is already at {places}")
        if output.format == "ndjson":
            output.record(task)
        return Added([task], ExitCode.DONE)
    output.problem(_with_hint(error), about={"url": item.source}, arguments=ARGUMENTS)
    output.note(f"The file is at {places}" if places else f"To follow it: ariacluster watch {task.id}")
    return Added([], exit_code(error))


def _checksum_objection(request: TaskCreate, existing: TaskResource) -> Duplicate | None:
    """Return an error if the existing task can't stand in for the request, because it isn't checked with its checksum."""
    if not request.checksum or normalize_checksum(request.checksum) == existing.checksum:
        return None
    return Duplicate(f"You already added this link as {existing.name}, but not with this checksum.", task=existing.id)


def _is_delivered(request: TaskCreate, existing: TaskResource) -> bool:
    """Return whether the existing task's files are already on the node to which the new request wants them delivered."""
    return existing.is_settled and any(
        request.deliver_to in (place.node.id, place.node.name) and place.online and not place.temporary
        for place in existing.locations
    )


class _SubmitReport:
    """Prints the results of many tasks: one line each if they are few, a progress bar if they are many."""

    def __init__(self, output: Output, total: int, *, verbose: bool) -> None:
        self._output = output
        self._total = total
        self._verbose = verbose
        self.lists_tasks = verbose and (total <= MAX_SHOWN or not output.for_people)
        """Whether each added task is printed."""
        self.refusals = 0
        self._duplicates = 0
        self._warnings: set[str] = set()
        self._bar: Progress | None = None

    def __enter__(self) -> None:
        if self._output.live and self._total > MAX_TASKS:
            self._bar = self._output.animation = _bar(self._output, self._total)
            self._bar.start()

    def __exit__(self, *_: object) -> None:
        if self._bar is not None:
            self._bar.stop()
            self._output.animation = None

    def advance(self, number: int) -> None:
        if self._bar is not None:
            self._bar.advance(self._bar.task_ids[0], number)

    def warn(self, warning: str) -> None:
        if warning and warning not in self._warnings:
            self._warnings.add(warning)
            self._output.note(f"Warning: {warning}", style="yellow")

    def added(self, tasks: list[TaskResource]) -> None:
        if not self.lists_tasks:
            return
        for task in tasks:
            print_result(self._output, task)

    def refused(self, error: AriaClusterError, item: TaskRequest) -> None:
        self.refusals += 1
        if isinstance(error, Duplicate):
            self._duplicates += 1
        if self.refusals <= MAX_SHOWN or not self._output.for_people:
            self._output.problem(_with_hint(error), about={"url": item.source}, arguments=ARGUMENTS)

    def interrupted(self, error: AriaClusterError, added: int, batch: Sequence[TaskRequest]) -> None:
        """Print an error that ends the submission, and how many tasks were added at least.

        The exact number is unknown, because the node may have accepted `batch` if only its response was lost.
        """
        self._output.problem(error, about={"url": batch[0].source})
        self._output.note(
            f"At least {units.format_count(added)} of {units.format_count(self._total)} downloads were added. "
            "Run the same command again to add the rest: duplicates are skipped."
        )

    def finish(self, added: int) -> None:
        if self._verbose and self._total > MAX_SHOWN:
            text = f"{units.plural(added, 'download')} added"
            if self.refusals:
                text += f", {units.format_count(self.refusals)} not added"
            if self._duplicates:
                text += f", {units.format_count(self._duplicates)} of them duplicates"
            if self.refusals > MAX_SHOWN:
                text += f" (the first {MAX_SHOWN} are shown)"
            self._output.note(f"{text}.")


def _bar(output: Output, total: int) -> Progress:
    columns = (TextColumn("adding"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    bar = Progress(*columns, console=output.err_console, transient=True)
    bar.add_task("", total=total)
    return bar


def _with_hint(error: AriaClusterError) -> AriaClusterError:
    """Return the error with a hint at `--force` if the task is a duplicate."""
    if not isinstance(error, Duplicate):
        return error
    # The node's message may mention the API field `force`, which is the option `--force` here.
    text, replaced = re.subn(r"(?<![-\w])force\b", "--force", error.detail)
    return Duplicate(text if replaced else f"{text} Use --force to add it anyway.", field=error.field, task=error.task)
