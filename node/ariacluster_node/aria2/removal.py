"""Remove downloads from aria2. A torrent first gets a moment for its last announce.

Without that announce, a private tracker doesn't count the bytes since the previous one, and still lists this node as a peer.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from ariacluster_node.aria2.rpc import Call, Rpc
from ariacluster_node.aria2.status import Entry

ANNOUNCE_S = 2.0
"""The time that a torrent gets for its last announce. On its own, aria2 would wait minutes for a tracker that hangs."""

COMPLETION_S = 1
"""The time for which aria2 seeds each finished download. Without any, it never announces `completed`."""

_FINISH_TIMEOUT_S = COMPLETION_S + 2 * ANNOUNCE_S
"""The time that a finished torrent gets to announce both `completed` and `stopped`."""

_REMOVE_TIMEOUT_S = 10.0
"""The longest wait for aria2 to remove a download. It does so within milliseconds, or as soon as its buffers are written."""

_REMOVE_POLL_S = 0.02

_OK = "OK"
"""aria2's response when it has removed a result."""


async def remove_stopped(rpc: Rpc, stopped: Sequence[Entry]) -> set[str]:
    """Remove stopped downloads in one request, and return the GIDs of those that are gone."""
    answers = await rpc.multicall([_next_call(entry, may_announce=False) for entry in stopped])
    return {entry.gid for entry, answer in zip(stopped, answers, strict=True) if answer == _OK}


async def remove_families(
    rpc: Rpc, gids: set[str], list_families: Callable[[], Awaitable[Mapping[str, Sequence[Entry]]]]
) -> set[str]:
    """Remove all downloads of the jobs with these GIDs, and return the GIDs of the jobs that aria2 still has."""
    began = time.monotonic()
    remaining = gids
    while True:
        found = await list_families()
        remaining = {gid for gid in remaining if gid in found}
        if not remaining or (waited := time.monotonic() - began) > _REMOVE_TIMEOUT_S:
            return remaining
        # aria2 rejects a call if the download's status has changed meanwhile. The loop's next pass then makes the right call.
        await rpc.multicall(
            [_next_call(entry, may_announce=waited < ANNOUNCE_S) for gid in remaining for entry in found[gid]]
        )
        await asyncio.sleep(_REMOVE_POLL_S)


def _next_call(entry: Entry, *, may_announce: bool) -> Call:
    """Return the next call that is needed to remove a download from aria2."""
    if entry.status in ("active", "waiting"):
        # A pause keeps the control file. aria2 deletes it when a finished download is removed, and aria2-next for any
        # running one. A waiting download may start at any moment.
        return Call("aria2.pause" if may_announce and entry.info_hash else "aria2.forcePause", (entry.gid,))
    return Call("aria2.forceRemove" if entry.status == "paused" else "aria2.removeDownloadResult", (entry.gid,))


class FinishTimer:
    """Ends the finished torrents that only wait for a tracker. aria2 then reports them as complete."""

    def __init__(self) -> None:
        self._finished_at: dict[str, float] = {}

    async def end_overdue(self, rpc: Rpc, downloading: Iterable[Entry]) -> None:
        """Look at all downloads that are not meant to seed, and end those that have been finished for too long."""
        now = time.monotonic()
        finished = (
            entry for entry in downloading if entry.status == "active" and entry.seeder and entry.checked is None
        )
        self._finished_at = {entry.gid: self._finished_at.get(entry.gid, now) for entry in finished}
        if overdue := [gid for gid, since in self._finished_at.items() if now - since > _FINISH_TIMEOUT_S]:
            await rpc.multicall([Call("aria2.forceRemove", (gid,)) for gid in overdue])
