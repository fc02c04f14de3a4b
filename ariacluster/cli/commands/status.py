"""`status`: the cluster at a glance."""

import asyncio
from contextlib import suppress
from typing import Annotated

import typer

from ariacluster.cli.status_watch import watch_cluster
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.cli.views.cluster_view import newcomer_lines, overview, own_code_lines, status_document
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError
from ariacluster.protocol.codes import WaitingResource

WAITING_TIMEOUT_S = 1.0
"""Seconds after which a status is shown without the codes. The node answers from its memory."""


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
            await watch_cluster(output, client)
            return
        status, nodes = await asyncio.gather(client.status(), client.nodes())
        if not output.for_people:
            output.document(status_document(status, nodes))
            return
        output.lines(overview(status, nodes, output.width))
        if waiting := await waiting_if_allowed(client):
            output.lines([*own_code_lines(waiting, output.width), *newcomer_lines(waiting, output.width)])


async def waiting_if_allowed(client: NodeClient) -> WaitingResource | None:
    """Return this node's code and who is waiting; None if the client is no admin, or the node doesn't tell at once."""
    with suppress(AriaClusterError, TimeoutError):
        async with asyncio.timeout(WAITING_TIMEOUT_S):
            return await client.waiting()
    return None
