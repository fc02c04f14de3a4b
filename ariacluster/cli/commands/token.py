"""`token`: the tokens of programs, and the logins of browsers and command lines."""

from typing import Annotated

import typer
from rich.text import Text

from ariacluster.cli.commands.cluster_lock import show_change
from ariacluster.cli.completion import complete_tokens
from ariacluster.cli.node_confirmation import ask_beforehand
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import Column, table
from ariacluster.cli.typer_setup import Invocation, command, group
from ariacluster.client.address import TOKEN_VARIABLE
from ariacluster.protocol.lock import Scope


def add_to(app: typer.Typer) -> None:
    """Register the command group `token`."""
    examples = ["ariacluster token create sonarr", "ariacluster token create prometheus --read"]
    tokens = group("token", "Create tokens for programs, and end their access or a login.", examples)
    app.add_typer(tokens)
    command(tokens, "create", examples=examples)(create)
    command(tokens, "list", examples=["ariacluster token list"])(list_tokens)
    command(
        tokens, "revoke", examples=["ariacluster token revoke sonarr", "ariacluster token revoke firefox@192.168.1.7"]
    )(revoke)


async def create(
    invocation: Invocation,
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="The program or machine that gets it. The history shows it.")
    ],
    admin: Annotated[
        bool, typer.Option("--admin", help="Also allow changes to settings, nodes, tokens and the cluster.")
    ] = False,
    read: Annotated[
        bool, typer.Option("--read", help="Allow only reading the lists, status, events and metrics, without files.")
    ] = False,
) -> None:
    """Print a new token for a program. It allows downloads, files, events, metrics and aria2's RPC."""
    if admin and read:
        raise typer.BadParameter("Give either `--read` or `--admin`.", param_hint="--read")
    scope: Scope = "read" if read else "downloads"
    if admin:
        scope = "admin"
    output = invocation.output
    async with invocation.client() as client:
        await ask_beforehand(output, client)
        created = await client.create_token(name, scope)
    if output.for_people:
        output.sentence(Text(plain(created.token)))
    else:
        output.document(created)
    output.note(
        f"It is shown only once. Use it as an aria2 client's secret, in {TOKEN_VARIABLE}, or as a Bearer token."
    )


async def list_tokens(invocation: Invocation) -> None:
    """List the programs, browsers and command lines that have access."""
    output = invocation.output
    async with invocation.client() as client:
        tokens = await client.tokens()
    if not output.for_people:
        output.document(tokens)
    elif tokens:
        rows = [
            [
                Text(plain(token.name)),
                Text(f"{token.kind} (this one)" if token.is_current else token.kind),
                Text(token.scope),
                Text(f"{token.created_at.astimezone():%Y-%m-%d %H:%M}"),
            ]
            for token in tokens
        ]
        columns = [Column("NAME"), Column("KIND"), Column("SCOPE"), Column("CREATED", priority=1)]
        output.lines(table(columns, rows, output.width))
    else:
        output.note("No tokens and no logins. `ariacluster token create NAME` creates a token.")


async def revoke(
    invocation: Invocation,
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="A name from `token list`.", autocompletion=complete_tokens)
    ],
) -> None:
    """Revoke a token or a login, and close its streams and file transfers. Its downloads continue."""
    async with invocation.client() as client:
        change = await client.revoke_token(name)
    show_change(invocation.output, change, f"The token {name} is revoked.", until_then="accepts the token")
