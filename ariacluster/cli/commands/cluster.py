"""`cluster`: the password, invitations, confirming the nodes, and recovery."""

from typing import Annotated

import typer
from rich.text import Text

from ariacluster.cli.commands import cluster_lock
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.node_confirmation import ask_about, list_nodes
from ariacluster.cli.output import Output
from ariacluster.cli.prompt import YesOption, can_ask, confirm, confirm_or_exit
from ariacluster.cli.safe_text import plain
from ariacluster.cli.typer_setup import Invocation, command, group
from ariacluster.domain.errors import InvalidInput
from ariacluster.protocol.cluster_resources import ClusterResource, RecoveryResource

EndTokensOption = Annotated[
    bool,
    typer.Option("--end-tokens", help="In a recovery, end the tokens and logins of all other programs and browsers."),
]


def add_to(app: typer.Typer) -> None:
    """Register the command group `cluster`."""
    examples = [
        "ariacluster cluster lock    # set a password",
        "ariacluster cluster invite  # let another node join",
    ]
    clusters = group("cluster", "Set a password, invite a node, or recover the cluster.", examples)
    app.add_typer(clusters)
    cluster_lock.add_to(clusters)
    command(clusters, "confirm", examples=["ariacluster cluster confirm"])(confirm_nodes)
    command(clusters, "invite", examples=["ariacluster cluster invite"])(invite)
    command(clusters, "recover", examples=["ariacluster cluster recover"])(recover)
    command(clusters, "home", examples=["ariacluster cluster home", "ariacluster cluster home --forget"])(home)


async def confirm_nodes(invocation: Invocation, yes: YesOption = False) -> int:
    """Confirm that all nodes are yours.

    New nodes on one network form a cluster by themselves, so a neighbor's could be among them. The cluster stores no password,
    cookie or token for a download until you have confirmed them once.
    """
    output = invocation.output
    async with invocation.client() as client:
        nodes = (await client.waiting()).unconfirmed
        if nodes and yes:
            if output.for_people:
                await list_nodes(output, client, nodes)
            await client.confirm_nodes([node.id for node in nodes])
        elif nodes and not can_ask(output):
            await list_nodes(output, client, nodes)
            raise InvalidInput("If all of these nodes are yours, run this again with `--yes`.", field="--yes")
        elif nodes and not await ask_about(output, client, nodes):
            return ExitCode.FAILED
    if output.for_people:
        output.sentence(Text("The nodes are confirmed." if nodes else "No node needs a confirmation."))
    else:
        output.document({"confirmed": nodes})
    return ExitCode.DONE


async def invite(invocation: Invocation) -> None:
    """Print the command that lets one more node join without a code. It works once, within an hour."""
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


async def recover(invocation: Invocation, end_tokens: EndTokensOption = False, yes: YesOption = False) -> None:
    """Start a new cluster from the data of this node. Only if the missing nodes are gone for good.

    They stay in its list of nodes, as you need it after restoring a backup.
    For a dead machine, `ariacluster node rm NAME` does this and everything else.
    """
    async with invocation.client() as client:
        plan = await client.recovery()
        confirm_or_exit(invocation.output, plan.consequences, "Recover the cluster?", yes)
        end_tokens = should_end_tokens(invocation.output, plan, end_tokens=end_tokens, yes=yes)
        cluster = await client.recover(plan.confirm, end_tokens=end_tokens)
    _report(invocation, cluster, f"The cluster is recovered. Its new id is {plain(cluster.id)}.")


def should_end_tokens(output: Output, plan: RecoveryResource, *, end_tokens: bool, yes: bool) -> bool:
    """List the tokens that would outlast a recovery, and return whether to end them. `--yes` alone keeps them."""
    if not plan.tokens:
        return end_tokens
    names = ", ".join(plan.tokens)
    if end_tokens:
        output.note(f"These tokens and logins end, except for the one that this command uses: {names}.")
        return True
    output.note(f"These tokens and logins are valid on this node, which may have missed a revocation: {names}.")
    if not yes and can_ask(output) and confirm("End them? Programs then need a new token, and browsers a new login."):
        return True
    output.note("They stay valid. To end one, run `ariacluster token revoke NAME`.")
    return False


async def home(
    invocation: Invocation,
    forget: Annotated[
        bool, typer.Option("--forget", help="This network is not home: serve only this machine and the other nodes.")
    ] = False,
) -> None:
    """Tell this laptop that it is on its home network. Your other devices can then find and use it there."""
    async with invocation.client() as client:
        cluster = await client.set_home(not forget)
    _report(invocation, cluster, "This network no longer counts as home." if forget else "This network is home now.")


def _report(invocation: Invocation, cluster: ClusterResource, sentence: str) -> None:
    if invocation.output.for_people:
        invocation.output.sentence(Text(sentence))
    else:
        invocation.output.document(cluster)
