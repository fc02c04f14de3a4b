"""`add`: add downloads."""

from typing import Annotated

import typer

from ariacluster.cli.commands.completion import complete_nodes, complete_tags
from ariacluster.cli.framework import Invocation, command
from ariacluster.cli.progress_view import watch_tasks
from ariacluster.cli.submit import (
    PRIORITIES,
    TaskRequest,
    parse_copies,
    parse_pairs,
    parse_start_time,
    requests_for_urls,
    requests_from_file,
    submit,
)
from ariacluster.protocol.requests import TaskCreate


def add_to(app: typer.Typer) -> None:
    examples = [
        "ariacluster add --watch https://example.org/disk.iso",
        "ariacluster add --input-file list.txt --dir isos --tag disk=big",
        "ariacluster add --not-before 22:00 https://example.org/big.tar",
        "ariacluster add debian.torrent 'magnet:?xt=urn:btih:…' --paused",
        "grep iso links.txt | ariacluster add --input-file - --priority low",
        "ariacluster add https://a.example/f.zip --mirror https://b.example/f.zip --checksum sha-256=…",
    ]
    command(app, "add", examples=examples)(add)
    command(app, "create", hidden=True, examples=["ariacluster create https://example.org/disk.iso"])(add)


async def add(
    invocation: Invocation,
    urls: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="URL",
            help="http, https, ftp, sftp or magnet link, or a .torrent, .metalink or .meta4 file.",
        ),
    ] = None,
    input_file: Annotated[
        str | None,
        typer.Option(
            "--input-file",
            "-i",
            metavar="FILE",
            help="A file with one URL per line, or in aria2's format; - for stdin.",
        ),
    ] = None,
    mirror: Annotated[
        list[str] | None,
        typer.Option("--mirror", metavar="URL", help="Another link to the same file (single URL only)."),
    ] = None,
    out: Annotated[str | None, typer.Option("--out", metavar="NAME", help="File name (single URL only).")] = None,
    folder: Annotated[
        str | None, typer.Option("--dir", metavar="SUBDIR", help="Folder inside the node's download folder.")
    ] = None,
    checksum: Annotated[
        str | None, typer.Option("--checksum", metavar="TYPE=HEX", help="Expected checksum, e.g. sha-256=….")
    ] = None,
    header: Annotated[
        list[str] | None, typer.Option("--header", metavar="'Name: value'", help="Sent with every request.")
    ] = None,
    option: Annotated[list[str] | None, typer.Option("--option", metavar="KEY=VALUE", help="An aria2 option.")] = None,
    priority: Annotated[
        str,
        typer.Option(
            "--priority", metavar="NAME", help=f"One of {', '.join(PRIORITIES)}.", autocompletion=lambda: PRIORITIES
        ),
    ] = "normal",
    not_before: Annotated[
        str | None,
        typer.Option(
            "--not-before", metavar="TIME", help="Start after this time: 2026-12-24T18:00, 22:00 or 2h (in two hours)."
        ),
    ] = None,
    node: Annotated[
        str | None, typer.Option("--node", metavar="NODE", help="Run only on this node.", autocompletion=complete_nodes)
    ] = None,
    tag: Annotated[
        list[str] | None,
        typer.Option(
            "--tag", metavar="KEY=VALUE", help="Run only on nodes with this tag.", autocompletion=complete_tags
        ),
    ] = None,
    deliver_to: Annotated[
        str | None,
        typer.Option(
            "--deliver-to",
            metavar="NODE",
            help="Where the finished files should end up: a node, KEY=VALUE for all nodes with this tag, or 'all'.",
            autocompletion=complete_nodes,
        ),
    ] = None,
    copies: Annotated[
        str | None,
        typer.Option("--copies", metavar="N", help="Keep the files on N nodes, or on 'all'."),
    ] = None,
    prefer_tag: Annotated[
        list[str] | None,
        typer.Option(
            "--prefer-tag", metavar="KEY=VALUE", help="Prefer nodes with this tag.", autocompletion=complete_tags
        ),
    ] = None,
    max_attempts: Annotated[
        int | None,
        typer.Option(
            "--max-attempts",
            metavar="N",
            min=1,
            help="Attempts before the task fails. Default: the setting max_attempts.",
        ),
    ] = None,
    paused: Annotated[bool, typer.Option("--paused", help="Add the task paused.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Add it even if it is already in the list.")] = False,
    watch: Annotated[
        bool,
        typer.Option(
            "--watch",
            "-w",
            help="Show progress until all are finished. Ctrl-C stops watching only.",
        ),
    ] = False,
) -> int:
    """Add downloads: one task per URL, file or line of a list.

    The cluster chooses the nodes. Invalid links and duplicates are reported and skipped.
    """
    common = TaskCreate(
        out=out,
        dir=folder or "",
        options=parse_pairs(option or [], "--option"),
        headers=header or [],
        checksum=checksum,
        priority=priority.lower(),
        tags=parse_pairs(tag or [], "--tag"),
        prefer_tags=parse_pairs(prefer_tag or [], "--prefer-tag"),
        node=node,
        deliver_to=deliver_to,
        copies=parse_copies(copies),
        max_attempts=max_attempts,
        not_before=None if not_before is None else parse_start_time(not_before, "--not-before"),
        paused=paused,
        force=force,
    )
    requests = requests_for_urls(urls or [], mirror or [], common)
    if input_file is not None:
        requests.extend(requests_from_file(input_file, common))
    if not requests and input_file is None:
        raise typer.BadParameter("Give a URL or a .torrent file, or a list with `--input-file`.", param_hint="URL")
    if len(requests) > 1 and (out is not None or checksum is not None):
        raise typer.BadParameter("Can't be used with several URLs.", param_hint="--out" if out else "--checksum")
    if not requests:
        invocation.output.note("The list is empty. Nothing was added.")
    return await _submit(invocation, requests, watch)


async def _submit(invocation: Invocation, requests: list[TaskRequest], watch: bool) -> int:
    output = invocation.output
    async with invocation.client() as client:
        return_tasks = watch or output.format == "json"
        added = await submit(
            client, requests, output, return_tasks=return_tasks, verbose=not watch, accept_duplicates=watch
        )
        if watch and added.tasks:
            return await watch_tasks(invocation, client, added.tasks) or added.code
    if output.format == "json":
        output.document(added.tasks)
    return added.code
