"""Limit the handshakes of links, because a cluster of 48 members needs more than 2,000 of them when it starts.

A node shakes hands with a few members at a time, and pauses after each handshake; see `peers/pacing.py`.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from ariacluster.timing import loop_time
from ariacluster_node.peers.pacing import turn_length

MAX_TURNS = 4
"""The number of members with which a node may shake hands at the same time. A cluster of five never has to wait."""

Rank = tuple[bool | str, ...]


@dataclass(eq=False)
class _Turn:
    """The time in which the addresses of one member may be dialed."""

    began_at: float
    """The loop time at which the turn was granted."""
    end: asyncio.TimerHandle


@dataclass(eq=False)
class HandshakeQueue:
    """Gives the members their turns. All addresses of a member share one turn, so that they can race."""

    rank: Callable[[str], Rank]
    """Returns the sort key of a member's id. The member with the smallest key is next."""
    cluster_size: Callable[[], int]
    _turns: dict[str, _Turn] = field(default_factory=dict, init=False)
    _waiting: dict[asyncio.Event, str] = field(default_factory=dict, init=False)
    """The member's id for each handshake that waits."""

    @asynccontextmanager
    async def turn(self, node: str) -> AsyncIterator[None]:
        """Wait until it is the turn of the member with this id. The block is its handshake."""
        granted = asyncio.Event()
        self._waiting[granted] = node
        try:
            self._grant()
            await granted.wait()
        finally:
            del self._waiting[granted]
        turn = self._turns.get(node)
        try:
            yield
        finally:
            if turn and turn is self._turns.get(node):
                self._shorten(node, turn)

    def _grant(self) -> None:
        """Begin as many turns as are free, and let the handshakes go on whose members have a turn."""
        loop = asyncio.get_running_loop()
        if free := MAX_TURNS - len(self._turns):
            waiting = set(self._waiting.values()) - self._turns.keys()
            for node in sorted(waiting, key=self.rank)[:free]:
                # A handshake that outlasts the longest turn goes on, but no longer holds up the others.
                longest_s = turn_length(math.inf, self.cluster_size())
                self._turns[node] = _Turn(loop.time(), loop.call_later(longest_s, self._end, node))
        for granted, node in self._waiting.items():
            if node in self._turns:
                granted.set()

    def _shorten(self, node: str, turn: _Turn) -> None:
        """Let the turn end as early as the time of its handshake allows."""
        ends_at = turn.began_at + turn_length(loop_time() - turn.began_at, self.cluster_size())
        if ends_at < turn.end.when():
            turn.end.cancel()
            turn.end = asyncio.get_running_loop().call_at(ends_at, self._end, node)

    def _end(self, node: str) -> None:
        del self._turns[node]
        self._grant()
