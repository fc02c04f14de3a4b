"""A `PowerDisk` whose syncs take time."""

import random
from collections.abc import Callable

from tests.support.raft.power import PowerDisk, _Inode

SLOW = frozenset({"sync", "sync_folder", "truncate"})


class TimedDisk(PowerDisk):
    """Calls `spend` with the duration of each operation in seconds, before it takes effect."""

    def __init__(self, rng: random.Random, spend: Callable[[float], None]) -> None:
        super().__init__(rng)
        self.sync_s = 0.0
        """The average duration of a sync."""
        self.seconds = rng
        self._spend = spend
        self._dies_at_sync = 0

    def kill_at_sync(self, n: int) -> None:
        """Like `kill_at`, but count only syncs. 0 disables it."""
        self._dies_at_sync = n

    def restart(self) -> None:
        super().restart()
        self._dies_at_sync = 0

    def _begin(self, what: str, name: str) -> bool:
        if self.sync_s and what in SLOW:
            self._spend(self.sync_s * 2 * self.seconds.random())
        if self._dies_at_sync and what in SLOW:
            self._dies_at_sync -= 1
            if not self._dies_at_sync:
                self.kill_at(1)
        return super()._begin(what, name)

    def _settle(self, inode: _Inode, rng: random.Random) -> None:
        """Sometimes keep a file's new length without all of its new blocks."""
        if inode.synced < len(inode.data) and rng.random() < 0.4:
            self._tear(inode.data, inode.synced, len(inode.data), rng)
            inode.synced = len(inode.data)
        super()._settle(inode, rng)
