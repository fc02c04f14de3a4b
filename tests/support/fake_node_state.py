"""A node's data folder, in memory."""

from ariacluster_node.cluster.node_state import PendingImport
from ariacluster_node.system.node_info import Membership


class FakeNodeState:
    """Implement `NodeStateStore`. Records saved `memberships`, `noted` logs, and the name of every write in `saved`."""

    def __init__(self) -> None:
        self.memberships: list[Membership] = []
        self.noted: list[str] = []
        self.kept: dict[str, PendingImport] = {}
        """Keyed by target cluster."""
        self.saved: list[str] = []

    async def save_membership(self, membership: Membership) -> None:
        self.saved.append("membership")
        self.memberships.append(membership)

    async def record_log(self, cluster_id: str) -> None:
        self.noted.append(cluster_id)

    async def save_pending_import(self, pending_import: PendingImport) -> None:
        self.saved.append("heritage")
        self.kept[pending_import.target] = pending_import

    async def pending_import(self, target: str) -> PendingImport | None:
        return self.kept.get(target)

    async def drop_pending_import(self) -> None:
        self.kept.clear()

    async def tidy(self, cluster_id: str) -> None:
        self.saved.append("tidy")
        self.kept = {into: kept for into, kept in self.kept.items() if into == cluster_id}
