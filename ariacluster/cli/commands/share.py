"""`share`: create and revoke links to the files of a task, and show them as QR codes."""

from typing import Annotated

import segno
import typer
from msgspec.structs import replace
from rich.text import Text

from ariacluster import units
from ariacluster.cli.output import Output
from ariacluster.cli.prompt import YesOption
from ariacluster.cli.task_selection import Selection, for_each, has_files, print_json, select, with_selection
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.protocol.requests import (
    DEFAULT_SHARE_LIFETIME_S,
    MAX_SHARE_LIFETIME_S,
    MIN_SHARE_LIFETIME_S,
    ShareRequest,
)
from ariacluster.protocol.task_resources import ShareResource


def add_to(app: typer.Typer) -> None:
    """Register the command `share`."""
    examples = ["ariacluster share debian.iso --for 1h", "ariacluster share debian.iso --revoke"]
    command(app, "share", examples=examples)(share)


@with_selection()
async def share(
    invocation: Invocation,
    selection: Selection,
    file: Annotated[
        int | None, typer.Option("--file", metavar="N", min=1, help="Share only this file, from 1.")
    ] = None,
    lifetime: Annotated[
        str | None,
        typer.Option(
            "--for",
            metavar="TIME",
            help=f"How long the link works: 1h, 7d. Default: {DEFAULT_SHARE_LIFETIME_S // units.DAY}d.",
        ),
    ] = None,
    revoke: Annotated[bool, typer.Option("--revoke", help="Revoke all links to these downloads.")] = False,
    yes: YesOption = False,
) -> int:
    """Create a link to a download, for a phone or another person.

    The link works on your network until it expires or you revoke it. Several files come as one zip archive.
    """
    request = ShareRequest() if lifetime is None else ShareRequest(expires_in=_parse_lifetime(lifetime))
    request = replace(request, file=file or 0)
    output = invocation.output
    async with invocation.client() as client:
        if revoke:

            async def revoke_links(task_id: str) -> None:
                output.say(await client.revoke_links(task_id))

            targets = await select(output, client, selection, question="Revoke the links to {}?", yes=yes)
            _, code = await for_each(output, targets, revoke_links)
            return code
        targets = await select(
            output, client, selection, applies=has_files, needs_files=True, question="Share {}?", yes=yes
        )

        async def create_link(task_id: str) -> object:
            link = await client.share(task_id, request)
            if not selection.is_single:
                output.note(targets[task_id], style="bold")
            _print_link(output, link)
            if (task := await client.task(task_id)).is_out_of_reach:
                nodes = ", ".join(place.node.name for place in task.locations)
                output.note(f"The files are offline. The link works once they are back on {nodes}.", style="yellow")
            return link

        links, code = await for_each(output, targets, create_link)
    print_json(output, selection, links)
    return code


def _print_link(output: Output, link: ShareResource) -> None:
    if output.format == "ndjson":
        output.record(link)
    if not output.for_people:
        return
    output.sentence(Text(link.url, no_wrap=True, overflow="ignore"))
    if output.live:
        output.lines(_qr_code(link.url))
    output.note(f"It works until {link.expires_at.astimezone():%Y-%m-%d %H:%M}.")


def _parse_lifetime(text: str) -> int:
    seconds = units.parse_duration(text)
    if seconds is None or not MIN_SHARE_LIFETIME_S <= seconds <= MAX_SHARE_LIFETIME_S:
        raise typer.BadParameter("Use a time from 1 minute to 1 year, such as 1h or 7d.", param_hint="--for")
    return int(seconds)


def _qr_code(url: str) -> list[Text]:
    """Return a QR code of the URL as lines of block characters. Each line shows two rows of the code."""
    rows = [list(row) for row in segno.make(url, micro=False).matrix_iter(border=2)]
    if len(rows) % 2:
        rows.append([0] * len(rows[0]))
    lines = (
        "".join(" ▀▄█"[upper + 2 * lower] for upper, lower in zip(*pair, strict=True))
        for pair in zip(rows[::2], rows[1::2], strict=True)
    )
    return [Text(line, style="black on white", no_wrap=True) for line in lines]
