"""Hash the files that were published without digests: large ones that have a checksum, and those of version 0.1.0."""

import asyncio
from contextlib import suppress
from math import inf

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.files.peer_transfers import Bandwidth
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.concurrency import WakeEvent

HASH_REST = 2
"""While downloads or transfers run, the hasher rests this many times as long as it has worked."""


class BackgroundHasher:
    """Computes the missing block digests of the files that this node has downloaded, one download at a time."""

    def __init__(self, replica: Replica, files: StoredFiles, bandwidth: Bandwidth) -> None:
        self.wake = WakeEvent()
        """Call this to make the hasher look for files without digests."""
        self._replica = replica
        self._files = files
        self._bandwidth = bandwidth
        self._tried: set[tuple[str, str]] = set()
        """Task id and manifest id of the downloads that are skipped: their remaining files are missing or changed."""

    def on_new_files(self, task_id: str, manifest_id: str) -> None:
        """Have a newly published download hashed soon, even if an earlier try could not hash all its files."""
        self._tried.discard((task_id, manifest_id))
        self.wake()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await self.wake.wait(inf)
            with suppress(AriaClusterError):
                unhashed = await self._files.from_manifests(Manifests.unhashed)
                self._tried.intersection_update(unhashed)
                for task_id, manifest_id in unhashed:
                    if (task_id, manifest_id) in self._tried:
                        continue
                    with suppress(AriaClusterError):
                        await self._files.hash(manifest_id, self._rest)
                        self._tried.add((task_id, manifest_id))

    async def _rest(self, worked_s: float) -> None:
        """Pause after a step of hashing if this node is downloading or sending files, which need the disk, too."""
        if self._replica.state.load_of(self._replica.node_id) or self._bandwidth.is_sending:
            await asyncio.sleep(HASH_REST * worked_s)
