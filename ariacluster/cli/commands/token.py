"""`token`: the tokens with which programs use a locked cluster."""

from typing import Annotated

import typer
from rich.text import Text

from ariacluster.cli.commands.cluster_lock import show_change
from ariacluster.cli.completion import complete_tokens
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import Column, table
from ariacluster.cli.typer_setup import Invocation, command, group
from ariacluster.client.address import TOKEN_VARIABLE


def add_to(app: typer.Typer) -> None:
    """Register the command group `token`."""
    examples = ["ariacluster token create sonarr", "ariacluster token create laptop --admin"]
    tokens = group("token", "Create and revoke the tokens of a locked cluster.", examples)
    app.add_typer(tokens)
    command(tokens, "create", examples=examples)(create)
    command(tokens, "list", examples=["ariacluster token list"])(list_tokens)
    command(tokens, "revoke", examples=["ariacluster token revoke sonarr"])(revoke)


async def create(
    invocation: Invocation,
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="The program or machine that gets it. The history shows it.")
    ],
    admin: Annotated[
        bool, typer.Option("--admin", help="Also allow changes to settings, nodes, tokens and the cluster.")
    ] = False,
) -> None:
    """Print a new token for a program. It allows downloads, files, events, metrics and aria2's RPC."""
    output = invocation.output
    async with invocation.client() as client:
        created = await client.create_token(name, "admin" if admin else "downloads")
    if output.for_people:
        output.sentence(Text(plain(created.token)))
    else:
        output.document(created)
    output.note(
        f"It is shown only once. Use it as an aria2 client's secret, in {TOKEN_VARIABLE}, or as a Bearer token."
    )


async def list_tokens(invocation: Invocation) -> None:
    """List the tokens, without their secrets."""
    output = invocation.output
    async with invocation.client() as client:
        tokens = await client.tokens()
    if not output.for_people:
        output.document(tokens)
    elif tokens:
        rows = [
            [Text(plain(token.name)), Text(token.scope), Text(f"{token.created_at.astimezone():%Y-%m-%d %H:%M}")]
            for token in tokens
        ]
        output.lines(table([Column("NAME"), Column("SCOPE"), Column("CREATED", priority=1)], rows, output.width))
    else:
        output.note("No tokens. In a locked cluster, `ariacluster token create NAME` creates one.")


async def revoke(
    invocation: Invocation,
    name: Annotated[str, typer.Argument(metavar="NAME", help="The token's name.", autocompletion=complete_tokens)],
) -> None:
    """Revoke a token, and close its streams and file transfers. Its downloads continue."""
    async with invocation.client() as client:
        change = await client.revoke_token(name)
    show_change(invocation.output, change, f"The token {name} is revoked.", until_then="accepts the token")
