"""Record in the history when a torrent begins and ends to seed.

The commands that change the seeding must apply as they did in 0.1.0, without an event. So the leader adds one afterwards.
"""

import asyncio
from contextlib import suppress

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.event_kinds import Kind
from ariacluster_node.state.commands import RecordIncident
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult


class SeedingHistory:
    """Watches the seeding of all torrents. It runs on every node, but records only on the leader."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._unrecorded: list[RecordIncident] = []
        self._has_events = asyncio.Event()
        replica.watch(self._on_applied)

    async def run(self) -> None:
        """Record new events until cancelled."""
        while True:
            await self._has_events.wait()
            self._has_events.clear()
            events, self._unrecorded = self._unrecorded, []
            # The events are dropped while a node has a version that doesn't know them, or if the lead has just moved.
            with suppress(AriaClusterError):
                await self._replica.propose_to_cluster(events)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None or not self._replica.leads_tasks:
            return
        for before, after in applied.changes:
            if before and after and bool(before.seeding) != bool(after.seeding):
                kind = Kind.TASK_SEEDING_STARTED if after.seeding else Kind.TASK_SEEDING_ENDED
                self._unrecorded.append(RecordIncident(kind, after.node or before.node or "", task=after.id))
                self._has_events.set()
