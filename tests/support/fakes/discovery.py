"""In-memory discovery: every node receives each announcement at once."""

from collections.abc import Callable

from ariacluster_node.peers.node_info import NodeInfo


class FakeMulticast:
    """The network shared by the nodes of one test. A muted node neither sends nor receives."""

    def __init__(self) -> None:
        self.entries: dict[str, NodeInfo] = {}
        self.muted: set[str] = set()

    def mute(self, node_id: str) -> None:
        self.muted.add(node_id)

    def unmute(self, node_id: str) -> None:
        self.muted.discard(node_id)

    def visible_to(self, node_id: str) -> list[NodeInfo]:
        if node_id in self.muted:
            return []
        return [h for id, h in sorted(self.entries.items()) if id != node_id and id not in self.muted]


class FakeDiscovery:
    """Implement `Discovery`. The test sets `duplicate_ids`; `asked` counts the queries."""

    def __init__(self, fake_multicast: FakeMulticast) -> None:
        self.fake_multicast = fake_multicast
        self.duplicate_ids: tuple[str, ...] = ()
        self.address_watchers: list[Callable[[str, str], None]] = []
        self.asked = 0
        self._mine: NodeInfo | None = None

    def watch_addresses(self, callback: Callable[[str, str], None]) -> None:
        self.address_watchers.append(callback)

    async def start(self, own: NodeInfo) -> None:
        await self.update(own)

    async def update(self, own: NodeInfo) -> None:
        self._mine = own
        self.fake_multicast.entries[own.node_id] = own

    def nodes(self) -> list[NodeInfo]:
        return self.fake_multicast.visible_to(self._mine.node_id) if self._mine else []

    def query(self) -> None:
        self.asked += 1

    async def stop(self) -> None:
        if self._mine:
            self.fake_multicast.entries.pop(self._mine.node_id, None)
            self._mine = None
