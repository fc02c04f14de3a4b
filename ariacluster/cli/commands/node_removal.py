"""`node rm`: show what is lost with a node, ask where files go from now on, recover the cluster if necessary, and remove it."""

from typing import Annotated

import typer

from ariacluster.cli import prompt
from ariacluster.cli.commands.cluster import EndTokensOption, should_end_tokens
from ariacluster.cli.output import Output
from ariacluster.cli.progress_view import print_result
from ariacluster.cli.task_options import NodeArgument, node_on_this_machine, node_option
from ariacluster.cli.task_watch import nodes_named
from ariacluster.cli.typer_setup import Invocation
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Conflict, InvalidInput, NotFound
from ariacluster.domain.member import STAY
from ariacluster.domain.task_spec import HERE
from ariacluster.host.terminal import quote
from ariacluster.messages import to_text
from ariacluster.protocol.removal import RemovalResource

RETRY_COMMAND = "ariacluster retry --status attention"


async def rm(
    invocation: Invocation,
    node: NodeArgument,
    deliver_to: Annotated[
        str | None,
        node_option(
            "--deliver-to",
            "Where its files go from now on: another node, '' to leave them where they are downloaded, or its own "
            "name to wait for a new node.",
        ),
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Remove it even if it is online.")] = False,
    end_tokens: EndTokensOption = False,
    yes: prompt.YesOption = False,
) -> None:
    """Remove a node, for example because its machine has died.

    It shows which files are lost, and asks where files go from now on. If the cluster can't work without the node, it offers
    to recover the cluster. All share links and invitations end. If you start the node again, it works alone until you enter
    its code with `ariacluster allow`, unless it has the join secret. If two nodes have the name, the offline one is removed.
    """
    output = invocation.output
    async with invocation.client() as client:
        plan = await client.removal(node)
        _check_allowed(plan, force=force)
        for effect in (*plan.recovery_effects, *plan.effects):
            output.say(to_text(effect))
        if plan.is_member:
            output.note("Existing share links stop working, because the node knows their key.")
        if deliver_to is not None:
            deliver_to = await _resolve_target(client, plan, deliver_to)
        elif plan.needs_target:
            deliver_to = _ask_target(output, plan, yes)
        if plan.recovery:
            prompt.confirm_or_exit(output, [], f"Recover the cluster and remove {plan.node.name}?", yes)
        elif plan.is_member and plan.effects:
            prompt.confirm_or_exit(output, [], f"Remove {plan.node.name}?", yes)
        # If the responding node removes itself, the advice below must name another node on which to run the next command.
        removes_itself = plan.online and (await client.status()).node.id == plan.node.id
        if plan.recovery:
            end_tokens = should_end_tokens(output, plan.recovery, end_tokens=end_tokens, yes=yes)
            await client.recover(plan.recovery.confirm, end_tokens=end_tokens)
            output.note("The cluster is recovered.")
        # After a recovery, the removal is forced: a node that has just died may still count as online, but the user has
        # confirmed that it is gone.
        is_forced = force or plan.recovery is not None
        result = {"id": node, "message": await client.remove_node(plan.node.id, force=is_forced, deliver_to=deliver_to)}
    if not output.for_people:
        output.document(result)
        return
    print_result(output, result)
    if plan.needs_target:
        output.say(_describe_target(plan, deliver_to))
    if plan.lost and plan.targets:
        where = f" on {plan.targets[0]}" if removes_itself else ""
        when = f" once the new {plan.node.name} has joined" if deliver_to == plan.node.name else ""
        output.say(f"To download the lost files again, run `{RETRY_COMMAND}`{where}{when}.")


def _check_allowed(plan: RemovalResource, *, force: bool) -> None:
    """Raise the error with which the node would refuse the removal, so that the user isn't asked questions in vain."""
    if plan.online and not force:
        raise Conflict("node_error.online", node=plan.node.name)
    if not plan.is_member and not plan.needs_target:
        raise NotFound("node_error.removed", node=plan.node.name)


async def _resolve_target(client: NodeClient, plan: RemovalResource, deliver_to: str) -> str:
    """Return the value of `--deliver-to` for the API. Raises `InvalidInput` if it names no remaining node.

    The node checks that, too, but only after a recovery of the cluster, which can't be undone.
    """
    if deliver_to in (STAY, plan.node.name, plan.node.id):
        return plan.node.name if deliver_to else STAY
    others = [node for node in await client.nodes() if node.id != plan.node.id]
    if deliver_to == HERE:
        here = await node_on_this_machine(client)
        deliver_to = next((node.name for node in others if node.id == here and node.name in plan.targets), here)
    if not nodes_named(deliver_to, others):
        raise InvalidInput("file_error.no_target", node=deliver_to, field="--deliver-to")
    return deliver_to


def _ask_target(output: Output, plan: RemovalResource, yes: bool) -> str:
    """Ask where the files that were meant for the removed node should go from now on.

    No answer is right for everybody, so `--yes` doesn't choose one: it gets an error that lists the options.
    """
    choices = plan.choices
    if yes or not prompt.can_ask(output):
        for target, label in choices.items():
            output.say(f"  --deliver-to {quote(target):<16} {to_text(label)}")
        raise InvalidInput(
            "Say where files go from now on. Run it again with `--yes` and one of these options.", field="--deliver-to"
        )
    labels = [to_text(label) for label in choices.values()]
    return list(choices)[prompt.choose(output, to_text("remove.question"), labels)]


def _describe_target(plan: RemovalResource, deliver_to: str | None) -> str:
    if deliver_to == STAY:
        return "Files now stay where they are downloaded."
    if deliver_to == plan.node.name:
        change = f"ariacluster node rm {quote(plan.node.name)}"
        return f"Files wait for a new node named {plan.node.name}. To send them elsewhere, run `{change}` again."
    return f"Files now go to {deliver_to}."
