"""The plan for removing a node, which the command line and the web app show before they ask."""

import msgspec

from ariacluster.domain.member import STAY
from ariacluster.messages import message
from ariacluster.protocol.cluster_resources import NamedId, OnlyCopiesResource, RecoveryResource
from ariacluster.units import format_size


class RemovalResource(msgspec.Struct, frozen=True, kw_only=True):
    """The effects of removing a node: the response to `GET /nodes/{id}/removal`."""

    node: NamedId
    is_member: bool = True
    """Whether the node still belongs to the cluster. For a removed node, you can still say where its files go."""
    online: bool = False
    replacement: str = ""
    """The node that has joined with this name since this one went offline. It gets the name, unless you choose a target."""
    lost: OnlyCopiesResource | None = None
    """The finished downloads whose files no other node has."""
    settings: list[str] = []
    """The settings that name the node."""
    deliveries: int = 0
    """The number of downloads that are meant for the node, and of folders that it keeps."""
    pinned: int = 0
    """The number of downloads that no other node may run, because of their `node`."""
    needing_tags: int = 0
    """The number of unfinished downloads whose `tags` no other node has. They keep them, and wait."""
    short_of_copies: int = 0
    """The number of downloads that ask for more `copies` than the other nodes can keep."""
    targets: list[str] = []
    """The nodes that can replace the removed one, the responding node first. Each is a value for `deliver_to`."""
    recovery: RecoveryResource | None = None
    """The effects of `POST /cluster/recover`, which must come first if the cluster has no majority without the node."""
    recovery_refusal: str = ""
    """Always empty: every admin may recover the cluster."""
    ending_tokens: list[str] = []
    """The tokens and logins that end, because nobody has confirmed the nodes, and this one may be a neighbor's."""

    @property
    def needs_target(self) -> bool:
        """Whether the user has to say where files go from now on."""
        return bool(self.settings or self.deliveries or self.pinned)

    @property
    def choices(self) -> dict[str, str]:
        """The places where the node's files can go from now on: a message for each possible value of `deliver_to`."""
        choices = {target: message("remove.to_node", node=target) for target in self.targets}
        choices[STAY] = "remove.stay"
        choices.setdefault(self.node.name, message("remove.wait", node=self.node.name))
        return choices

    @property
    def default_choice(self) -> str:
        """The one of `choices` to preselect. It lets no pinned download run on a node that the user hasn't chosen."""
        return self.node.name if self.pinned else next(iter(self.choices))

    @property
    def effects(self) -> list[str]:
        """Messages about the tokens and files that are lost, and about everything that names the node."""
        name = self.node.name
        effects = [message("remove.ending_tokens", names=self.ending_tokens)] if self.ending_tokens else []
        if self.replacement:
            effects.append(message("remove.successor", node=name, successor=self.replacement))
        if lost := self.lost:
            size = format_size(lost.total_bytes)
            effects.append(message("remove.lost", node=name, n=lost.count, size=size, names=lost.names))
        if self.settings:
            effects.append(message("remove.settings", node=name))
        if self.deliveries:
            effects.append(message("remove.deliveries", node=name, n=self.deliveries))
        if self.pinned:
            effects.append(message("remove.pinned", node=name, n=self.pinned))
        if self.needing_tags:
            effects.append(message("remove.needs_tags", node=name, n=self.needing_tags))
        if self.short_of_copies:
            effects.append(message("remove.short_of_copies", n=self.short_of_copies))
        return effects

    @property
    def recovery_effects(self) -> list[str]:
        """Messages about why the cluster has to be recovered first, and what that costs."""
        if self.recovery is None:
            return []
        effects = [message("remove.needs_recovery", node=self.node.name)]
        if others := [node.name for node in self.recovery.missing if node.id != self.node.id]:
            effects.append(message("remove.others_missing", nodes=others, n=len(others)))
        costs = zip(self.recovery.consequence_codes, self.recovery.consequence_values, strict=False)
        return effects + [message(code, **values) for code, values in costs]
