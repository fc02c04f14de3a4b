"""`cluster`: the password, invitations and recovery."""

from typing import Annotated

import typer
from rich.text import Text

from ariacluster.cli.commands import cluster_lock
from ariacluster.cli.prompt import YesOption, confirm_or_exit
from ariacluster.cli.safe_text import plain
from ariacluster.cli.typer_setup import Invocation, command, group
from ariacluster.protocol.cluster_resources import ClusterResource


def add_to(app: typer.Typer) -> None:
    """Register the command group `cluster`."""
    examples = [
        "ariacluster cluster lock    # set a password",
        "ariacluster cluster invite  # let another node join",
    ]
    clusters = group("cluster", "Set a password, invite a node, or recover the cluster.", examples)
    app.add_typer(clusters)
    cluster_lock.add_to(clusters)
    command(clusters, "invite", examples=["ariacluster cluster invite"])(invite)
    command(clusters, "recover", examples=["ariacluster cluster recover"])(recover)
    command(clusters, "home", examples=["ariacluster cluster home", "ariacluster cluster home --forget"])(home)


async def invite(invocation: Invocation) -> None:
    """Print the command that lets one more node join. It works once, within an hour."""
    async with invocation.client() as client:
        invitation = await client.invite()
    if invocation.output.for_people:
        invocation.output.note("Run one of these on the new machine. The invitation works once, within an hour.")
        invocation.output.note("To start a node there now and at boot:")
        invocation.output.note(invitation.install_command)
        invocation.output.note("If a node runs there already:")
        invocation.output.sentence(Text(plain(invitation.command)))
    else:
        invocation.output.document(invitation)


async def recover(invocation: Invocation, yes: YesOption = False) -> None:
    """Start a new cluster from the data of this node. Only if the missing nodes are gone for good.

    They stay in its list of nodes, as you need it after restoring a backup.
    For a dead machine, `ariacluster node rm NAME` does this and everything else.
    """
    async with invocation.client() as client:
        plan = await client.recovery()
        confirm_or_exit(invocation.output, plan.consequences, "Recover the cluster?", yes)
        cluster = await client.recover(plan.confirm)
    _report(invocation, cluster, f"The cluster is recovered. Its new id is {plain(cluster.id)}.")


async def home(
    invocation: Invocation,
    forget: Annotated[
        bool, typer.Option("--forget", help="This network is not home: serve no strangers on it.")
    ] = False,
) -> None:
    """Tell this laptop that it is on its home network. Everybody on it can then use and join the cluster."""
    async with invocation.client() as client:
        cluster = await client.set_home(not forget)
    _report(invocation, cluster, "This network no longer counts as home." if forget else "This network is home now.")


def _report(invocation: Invocation, cluster: ClusterResource, sentence: str) -> None:
    if invocation.output.for_people:
        invocation.output.sentence(Text(sentence))
    else:
        invocation.output.document(cluster)
