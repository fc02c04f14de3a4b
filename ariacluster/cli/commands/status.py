"""`status`: the cluster at a glance."""

import asyncio
from typing import Annotated

import typer

from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.cli.views.cluster_view import overview, status_document


def add_to(app: typer.Typer) -> None:
    """Register the command `status`."""
    examples = [
        "ariacluster status",
        "ariacluster status --watch",
        "ariacluster status -o json | jq .cluster.leader.name",
    ]
    command(app, "status", examples=examples)(status)


async def status(
    invocation: Invocation,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Update continuously in full screen; q or Ctrl-C ends it.")
    ] = False,
) -> None:
    """Show the nodes, what they do, and any problems.

    `--watch -o ndjson` prints a JSON object whenever something changes, at most once a second.
    """
    output = invocation.output
    async with invocation.client() as client:
        if watch:
            from ariacluster.cli.status_watch import watch_cluster

            await watch_cluster(output, client)
            return
        status, nodes = await asyncio.gather(client.status(), client.nodes())
    if output.for_people:
        output.lines(overview(status, nodes, output.width))
    else:
        output.document(status_document(status, nodes))
