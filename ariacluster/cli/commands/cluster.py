"""`cluster`: membership, leadership and recovery."""

from typing import Annotated

import typer
from rich.text import Text

from ariacluster.cli.cluster_view import cluster_details
from ariacluster.cli.command_groups import Invocation, command, group
from ariacluster.cli.commands import cluster_lock
from ariacluster.cli.commands.completion import complete_nodes
from ariacluster.cli.prompt import YesOption, confirm_or_exit
from ariacluster.cli.safe_text import plain
from ariacluster.protocol.resources import ClusterResource


def add_to(app: typer.Typer) -> None:
    examples = [
        "ariacluster cluster status             # members, missing nodes, other clusters on this network",
        "ariacluster cluster lock               # set a password",
        "ariacluster cluster transfer --to nas  # make nas the leader",
    ]
    clusters = group("cluster", "Show, lock or recover the cluster.", examples)
    app.add_typer(clusters)
    command(clusters, "status", examples=["ariacluster cluster status", "ariacluster cluster status -o json"])(status)
    cluster_lock.add_to(clusters)
    command(clusters, "invite", examples=["ariacluster cluster invite"])(invite)
    transfer_examples = ["ariacluster cluster transfer", "ariacluster cluster transfer --to nas"]
    command(clusters, "transfer", examples=transfer_examples)(transfer)
    command(clusters, "recover", examples=["ariacluster cluster recover"])(recover)
    command(clusters, "home", examples=["ariacluster cluster home", "ariacluster cluster home --forget"])(home)


async def status(invocation: Invocation) -> None:
    """Show the members, missing nodes, and other clusters with the same name on this network."""
    async with invocation.client() as client:
        _show(invocation, await client.cluster())


async def invite(invocation: Invocation) -> None:
    """Print the command that lets one more machine join. It works once, within an hour."""
    async with invocation.client() as client:
        invitation = await client.invite()
    if invocation.output.for_people:
        invocation.output.note("Run this on the new machine. It works once, within an hour:")
        invocation.output.sentence(Text(plain(invitation.command)))
    else:
        invocation.output.document(invitation)


async def transfer(
    invocation: Invocation,
    to: Annotated[
        str,
        typer.Option(
            "--to", metavar="NODE", help="The new leader. Default: any that can lead.", autocompletion=complete_nodes
        ),
    ] = "",
) -> None:
    """Make another node the leader, for example before you switch this one off. Downloads are not affected."""
    async with invocation.client() as client:
        _show(invocation, await client.transfer(to))


async def recover(invocation: Invocation, yes: YesOption = False) -> None:
    """Start a new cluster from the data of this node. Only if the missing nodes are gone for good.

    It keeps them as members, as you need it after restoring a backup. For a dead machine, `ariacluster node rm NAME` does this
    and everything else.
    """
    async with invocation.client() as client:
        plan = await client.recovery()
        confirm_or_exit(invocation.output, plan.consequences, "Recover the cluster?", yes)
        _show(invocation, await client.recover(plan.confirm))


async def home(
    invocation: Invocation,
    forget: Annotated[
        bool, typer.Option("--forget", help="This network is not home: serve no strangers on it.")
    ] = False,
) -> None:
    """Tell this laptop that the network it is on is home, so that everybody on it can use and join the cluster."""
    async with invocation.client() as client:
        _show(invocation, await client.set_home(not forget))


def _show(invocation: Invocation, cluster: ClusterResource) -> None:
    if invocation.output.for_people:
        invocation.output.lines(cluster_details(cluster, invocation.output.width))
    else:
        invocation.output.document(cluster)
