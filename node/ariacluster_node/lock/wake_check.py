"""After a start or a sleep, hold requests back for a moment, until the node has learned of revoked tokens."""

import asyncio
from contextlib import suppress

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.system.clock import MachineClock
from ariacluster_node.system.concurrency import until_next

MAX_WAIT_S = 2.0
"""The longest time after waking up for which requests wait. A node that reaches no leader must still serve its users."""

TICK_S = 1.0

SLEEP_S = 3.0
"""A node that has not run for this long counts as having slept."""

RETRY_DELAY_S = 0.1


class WakeCheck:
    """Notices that the node has not been running, and lets requests wait until it enforces the cluster's current lock."""

    def __init__(self, local_node: LocalNode, clock: MachineClock) -> None:
        self._local_node = local_node
        self._clock = clock
        self._ran_at = float("-inf")
        """When the node was last seen running, in seconds of the boot clock, which goes on during a suspend."""
        self._waits_until = float("-inf")

    async def run(self) -> None:
        """Keep noting that the node runs, until cancelled."""
        while True:
            self._note_running()
            await asyncio.sleep(until_next(TICK_S))

    async def wait(self) -> None:
        """Return once the lock is current, or `MAX_WAIT_S` after the node has woken up. Usually that is at once."""
        self._note_running()
        if len(self._local_node.access.certificates) < 2 or self._ran_at >= self._waits_until:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(self._waits_until - self._ran_at):
                while not await self._catch_up():  # noqa: ASYNC110  # no event reports that the network is back
                    await asyncio.sleep(RETRY_DELAY_S)
        self._waits_until = float("-inf")

    async def _catch_up(self) -> bool:
        try:
            await self._local_node.enforce_committed_access()
        except AriaClusterError:
            return False
        return True

    def _note_running(self) -> None:
        now = self._clock.boot_time() / 1000
        if now - self._ran_at > SLEEP_S:
            self._waits_until = now + MAX_WAIT_S
        self._ran_at = now
