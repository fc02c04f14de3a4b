"""Ask whether all nodes are the user's, before the cluster stores its first password, cookie or token."""

from collections.abc import Sequence
from contextlib import suppress

import typer

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output
from ariacluster.cli.prompt import can_ask, confirm
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Forbidden, NotFound
from ariacluster.messages import message, to_text
from ariacluster.protocol.cluster_resources import NamedId


async def list_nodes(output: Output, client: NodeClient, nodes: Sequence[NamedId]) -> None:
    """Print the nodes with their addresses and ids, because a stranger's node can choose any name."""
    addresses = {node.id: node.address for node in await client.nodes()}
    width = max(len(node.name) for node in nodes)
    for node in nodes:
        output.say(f"  {node.name:<{width}}  {addresses.get(node.id, '')}  id {node.id}")


async def ask_about(output: Output, client: NodeClient, nodes: Sequence[NamedId]) -> bool:
    """Ask whether these nodes are the user's, and return the answer. A yes confirms them; a no prints what to do."""
    with output.without_animation():
        await list_nodes(output, client, nodes)
        are_own = confirm(to_text(message("allow.question", nodes=[node.name for node in nodes])))
    if are_own:
        await client.confirm_nodes([node.id for node in nodes])
    else:
        output.say(to_text("allow.not_mine"))
    return are_own


async def ask_beforehand(output: Output, client: NodeClient) -> None:
    """Ask now if a person is present, so that no program is refused later. The command goes on whatever the answer is."""
    if can_ask(output) and (nodes := await _unconfirmed(client)):
        await ask_about(output, client, nodes)


async def ask_after_refusal(output: Output, client: NodeClient) -> bool:
    """Ask because a request has failed with `UnconfirmedNodes`, and return whether to repeat it. A no ends the command."""
    if not can_ask(output) or not (nodes := await _unconfirmed(client)):
        return False
    if not await ask_about(output, client, nodes):
        raise typer.Exit(ExitCode.FAILED)
    return True


async def _unconfirmed(client: NodeClient) -> list[NamedId]:
    """Return the nodes that need a confirmation; none if the client is no admin, and so can't give it."""
    with suppress(Forbidden, NotFound):  # A node of version 0.1.0 doesn't know the request.
        return (await client.waiting()).unconfirmed
    return []
