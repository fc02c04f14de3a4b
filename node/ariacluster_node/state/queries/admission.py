"""Find out whether a node may become a member, and whose place it takes."""

from ariacluster.domain.member import Member
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Admit, Outcome, Refusal

LOCKED = Refusal("forbidden", "join.locked")


def check_admission(state: ClusterState, command: Admit, at: int) -> Outcome:
    """Return the refusal that this `Admit` command would get at the time `at`; None if it would be accepted."""
    if not all(member.has_valid_texts for member in (command.member, *command.companions)):
        return Refusal("conflict", "join.invalid_texts")
    if command.invitation:
        if (invitation := state.invitations.get(command.invitation)) is None:
            return Refusal("forbidden", "join.wrong_code")
        if invitation.used or at >= invitation.expires_at:
            return Refusal("forbidden", "join.used_code" if invitation.used else "join.expired_code")
    elif state.lock and not command.knows_secret:
        return LOCKED
    known = state.members.get(command.member.id)
    return duplicate_id(known.id) if known and known.certificate != command.member.certificate else None


def duplicate_id(node: str) -> Refusal:
    """Return the refusal for a node that has the id of a member, but another certificate."""
    return Refusal("conflict", message("join.duplicate_id", id=node))


def successor_of(state: ClusterState, old: Member) -> Member | None:
    """Return the member that takes the place of an offline member when that one is removed, if any.

    The successor is the only other member with the same name: probably the same machine, with a new id and perhaps a new
    address.
    """
    others = namesakes(state, old)
    return others[0] if (old.lost_since or old.vote_released) and len(others) == 1 else None


def namesakes(state: ClusterState, member: Member) -> list[Member]:
    """Return the other members that have the same name as this one, sorted by id."""
    members = (other for _, other in sorted(state.members.items()))
    return [other for other in members if other.name == member.name and other.id != member.id]
