"""Make an imported state name the same nodes as it did in its own cluster."""

from collections.abc import Collection

from msgspec.structs import replace

from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings
from ariacluster_node.state.commands import Command, ImportCluster, ImportMember, ImportTask
from ariacluster_node.state.delivery_rules import ALL, parse_rules


class ImportedNames:
    """Replaces each name of an imported member by that member's id, if a node of this cluster has the name, too."""

    def __init__(self, imported: Collection[Member], members: Collection[Member]) -> None:
        self._ids: dict[str | None, str] = {}
        """The id of the imported member for each name that would mean another node here."""
        imported_ids = {member.id for member in imported}
        strangers = [member for member in members if member.id not in imported_ids]
        for member in imported:
            # A node that has replaced the member is meant by its names.
            taken = {name for other in strangers if member.id not in other.aliases for name in other.references}
            self._ids |= dict.fromkeys(taken.intersection(member.references) - {ALL}, member.id)
        self._names = {member.id: member.name for member in members}

    def adapt(self, command: Command) -> Command:
        """Return an import command without the names that mean another node here."""
        match command:
            case ImportMember(member) if self._ids:
                name = self._names.get(member.id, member.name) if member.name in self._ids else member.name
                aliases = tuple(alias for alias in member.aliases if alias not in self._ids)
                return replace(command, member=replace(member, name=name, aliases=aliases))
            case ImportCluster(settings=settings) if self._ids:
                return replace(command, settings=self._settings(settings))
            case ImportTask(task) if task.spec.node in self._ids or task.spec.deliver_to in self._ids:
                spec = replace(task.spec, node=self._node(task.spec.node), deliver_to=self._node(task.spec.deliver_to))
                return replace(command, imported=replace(task, spec=spec))
        return command

    def _settings(self, settings: ClusterSettings) -> ClusterSettings:
        rules = (rule._replace(deliver_to=self._node(rule.deliver_to)) for rule in parse_rules(settings.delivery_rules))
        return replace(settings, deliver_to=self._node(settings.deliver_to), delivery_rules=", ".join(map(str, rules)))

    def _node(self, reference: str | None) -> str | None:
        return self._ids.get(reference, reference)
