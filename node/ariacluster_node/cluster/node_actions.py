"""Find a node by its name, drain it, and set its limits and tags. `node_removal.py` removes nodes."""

import msgspec

from ariacluster.domain.errors import Conflict, InvalidInput, NotFound
from ariacluster.domain.member import Member, RemovedMember
from ariacluster.domain.task_validation import checked_tags
from ariacluster.protocol.requests import NodePatch
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.state.commands import Drain, SetNodeLimits, Undrain
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock


class NodeActions:
    """Finds members by name or id, and carries out a user's changes to them."""

    def __init__(self, replica: Replica, node_status: NodeStatuses, clock: Clock) -> None:
        self._replica = replica
        self._node_status = node_status
        self._clock = clock

    def find(self, name_or_id: str, *, prefer_online: bool = True) -> Member:
        """Return a member by its id or name. Raises `NotFound`, or `Conflict` if the name is ambiguous.

        A machine that was reset appears as two members with the same name. `prefer_online` says whether to choose the member
        that is online or the one that is offline.
        """
        members = self._replica.state.members
        if (member := members.get(name_or_id)) is not None:
            return member
        found = [member for member in members.values() if member.name == name_or_id]
        if not found:
            raise NotFound("node_error.unknown", node=self._replica.state.name_of(name_or_id))
        if len(found) > 1:
            found = [member for member in found if self.is_online(member) == prefer_online] or found
        if len(found) > 1:
            ids = [f"{member.id} ({member.api_address})" for member in found]
            raise Conflict("node_error.several", n=len(found), node=name_or_id, ids=ids)
        return found[0]

    def find_ever(self, name_or_id: str, *, prefer_online: bool = True) -> Member | RemovedMember:
        """Return the member with this id or name, or else the node that had it and was removed last. Raises like `find`."""
        try:
            return self.find(name_or_id, prefer_online=prefer_online)
        except NotFound:
            for removed in reversed(self._replica.state.removed_members.values()):
                if name_or_id in (removed.id, removed.name):
                    return removed
            raise

    def is_online(self, member: Member) -> bool:
        """Return whether the member is running.

        A member whose machine was reset and has joined under a new id is not, however recent its last report is.
        """
        has_successor = any(member.id in other.aliases for other in self._replica.state.members.values())
        return self._node_status.is_reachable(member.id) and not has_successor

    def named(self, name_or_id: str) -> Member:
        """Return the member that a field of a request body names. Unlike `find`, raises `InvalidInput` if there is none."""
        try:
            return self.find(name_or_id)
        except NotFound as error:
            raise InvalidInput(error.message, field="node") from None

    async def drain(self, name_or_id: str, finish_within: float) -> Member:
        """Assign no new tasks to a node, and move those that it doesn't finish within this many seconds."""
        member = self.find(name_or_id)
        await self._replica.change(Drain(member.id, self._clock.now() + round(finish_within * 1000)))
        return member

    async def undrain(self, name_or_id: str) -> Member:
        """Assign tasks to a drained node again."""
        member = self.find(name_or_id)
        if member.drain_until is not None:
            await self._replica.change(Undrain(member.id))
        return member

    async def set_limits(self, name_or_id: str, patch: NodePatch) -> Member:
        """Change the limits and tags of a node. Fields missing in the patch stay as they are. Raises `InvalidInput`."""
        member = self.find(name_or_id)
        given = {name: getattr(patch, name) for name in patch.__struct_fields__}
        changes = {name: value for name, value in given.items() if value is not msgspec.UNSET}

        def command() -> SetNodeLimits | None:
            current = self.find(member.id)
            changes["tags"] = _changed_tags(current, patch)
            changed = msgspec.structs.replace(current.limits, **changes)
            return None if changed == current.limits else SetNodeLimits(member.id, changed, current.limits)

        await self._replica.change_current(command)
        return member


def _changed_tags(member: Member, patch: NodePatch) -> dict[str, str | None]:
    """Return the member's `NodeLimits.tags` after the patch. Raises `InvalidInput` for invalid or too many tags."""
    if patch.tags is msgspec.UNSET:
        return member.limits.tags
    if patch.tags is None:
        return {}
    changed = member.limits.tags | patch.tags
    for key, value in patch.tags.items():
        # A removal is stored only to hide a tag of the node's own settings. Any other tag is simply gone.
        if value is None and key not in member.own_tags:
            del changed[key]
    checked_tags({key: value for key, value in changed.items() if value is not None}, "tags")
    return changed
