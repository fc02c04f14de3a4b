"""Choose the name under which a node joins and registers: the one that it wants, or its `substitute_name`."""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from ariacluster.domain.member import Member, substitute_name
from ariacluster.domain.task import TaskState
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Register
from ariacluster_node.state.delivery_rules import parse_rules


def as_admitted(node: Member, state: ClusterState) -> Member:
    """Return the record with which a new node joins: with a free name, and without the aliases that members have.

    A node with the name and address of a member keeps that name: it is the same machine, whose data folder was emptied.
    """
    others = [other for other in state.members.values() if other.id != node.id]
    is_reset = any((other.name, other.api_address) == (node.name, node.api_address) for other in others)
    name = node.name if is_reset or _is_free(node, state) else substitute_name(node.name, node.id)
    taken = {reference for other in others for reference in other.references}
    return replace(node, name=name, aliases=tuple(alias for alias in node.aliases if alias not in taken))


def own_name(me: Member, state: ClusterState, *, is_starting: bool) -> str:
    """Return the name under which the member `me` registers. `me.name` is the name that it wants."""
    known, substitute = state.members[me.id], substitute_name(me.name, me.id)
    if known.name == me.name:
        # Version 0.1.0 let several nodes have one name, and two nodes can take a name at the same moment.
        namesakes = (other for other in _rivals(known, state) if other.name.casefold() == me.name.casefold())
        may_have_it = not any(_is_older(other, known) for other in namesakes)
    elif known.name == substitute:
        # The name has meant another node, so it must not bring that node's files here.
        may_have_it = is_starting and _is_free(me, state) and not _is_in_use(me.name, state)
    else:
        may_have_it = _is_free(me, state)
    return me.name if may_have_it else substitute


def return_aliases(me: Member, state: ClusterState) -> Iterator[Register]:
    """Yield the commands that follow the registration of `me`, and take those of its aliases that are another member's.

    A registration removes its name from the aliases of all others. So the other member is registered under that name, and
    then under its own again. Unlike a new command, that works with nodes of version 0.1.0.
    """
    record = me.registered(state.members[me.id])
    for other in _rivals(record, state):
        if other.name in record.aliases:
            yield Register(other)
        if _is_older(other, record):
            for alias in sorted(set(record.aliases).intersection(other.aliases)):
                yield Register(replace(other, name=alias))
                yield Register(other)


def find_replacement(old: Member, heard_at: int, members: Iterable[Member]) -> Member | None:
    """Return the only member that has joined with the name of `old` since that was last heard (ms since the epoch)."""
    if heard_at < old.joined_at:
        return None  # The cluster was recovered since, so the times of joining say nothing.
    found = [
        member
        for member in members
        if member.name.casefold() == substitute_name(old.name, member.id).casefold() and member.joined_at > heard_at
    ]
    return found[0] if len(found) == 1 else None


def _is_free(node: Member, state: ClusterState) -> bool:
    """Return whether the node's name means no other member. A former name does as long as it is in use."""
    name = node.name.casefold()
    others = [other for other in state.members.values() if other.id != node.id]
    if any(name in (other.id, other.name.casefold()) for other in others):
        return False
    aliases = (alias for other in others for alias in other.aliases if alias.casefold() == name)
    return not any(_is_in_use(alias, state) for alias in aliases)


def _is_in_use(name: str, state: ClusterState) -> bool:
    """Return whether a setting has this name, or a task that may still download or deliver something."""
    settings = state.settings
    if name in (settings.deliver_to, *(rule.deliver_to for rule in parse_rules(settings.delivery_rules))):
        return True
    named = (task for task in state.tasks.values() if name in (task.spec.node, task.spec.deliver_to))
    return any(task.is_group or task.state not in (TaskState.COMPLETED, TaskState.CANCELED) for task in named)


def _rivals(member: Member, state: ClusterState) -> Iterator[Member]:
    """Yield the other members, except those that are replaced, or were already gone when a namesake joined."""
    replaced = {alias for other in state.members.values() for alias in other.aliases}
    for other in state.members.values():
        is_predecessor = other.name == member.name and 0 < other.lost_since < member.joined_at
        if other.id != member.id and other.id not in replaced and not is_predecessor:
            yield other


def _is_older(member: Member, other: Member) -> bool:
    return (member.joined_at, member.id) < (other.joined_at, other.id)
