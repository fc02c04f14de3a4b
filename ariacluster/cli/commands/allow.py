"""`allow`: let in a node, a browser or a command line that shows a code."""

from typing import Annotated

import typer
from rich.text import Text

from ariacluster.cli.node_confirmation import ask_beforehand
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import Column, table
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.cli.views.cluster_view import own_code_lines
from ariacluster.domain.errors import InvalidInput
from ariacluster.messages import message, to_text
from ariacluster.protocol.codes import parse_code


def add_to(app: typer.Typer) -> None:
    """Register the command `allow`."""
    examples = ["ariacluster allow 7KQ2-M9XD-4HTB", "ariacluster allow  # list who is waiting"]
    command(app, "allow", examples=examples)(allow)


async def allow(
    invocation: Invocation,
    words: Annotated[
        list[str] | None,
        typer.Argument(metavar="CODE", help="The code that the newcomer shows. Case and spaces don't matter."),
    ] = None,
) -> None:
    """Let in a node, browser or command line that shows a code.

    It gets full access, so enter only a code that you have read on your own device. Without a code, this lists who is waiting.
    """
    if not words:
        await _list_waiting(invocation)
        return
    try:
        code = parse_code(" ".join(words))
    except InvalidInput as error:
        raise typer.BadParameter(error.detail, param_hint="CODE") from None
    output = invocation.output
    async with invocation.client() as client:
        await ask_beforehand(output, client)
        with output.spinner("Waiting for the device that shows this code …"):
            newcomer = await client.allow(code)
    if output.for_people:
        output.sentence(Text(plain(to_text(message("allow.done", name=newcomer.name, address=newcomer.address)))))
    else:
        output.document(newcomer)


async def _list_waiting(invocation: Invocation) -> None:
    output = invocation.output
    async with invocation.client() as client:
        waiting = await client.waiting()
    if not output.for_people:
        output.document(waiting)
        return
    if waiting.newcomers:
        rows = [
            [Text(plain(newcomer.name)), Text(newcomer.kind), Text(plain(newcomer.address))]
            for newcomer in waiting.newcomers
        ]
        output.lines(table([Column("NAME"), Column("KIND"), Column("ADDRESS")], rows, output.width))
        output.note("Each shows its code. To let one in, run `ariacluster allow CODE`.")
    else:
        output.note("Nobody is waiting.")
    output.lines(own_code_lines(waiting, output.width))
