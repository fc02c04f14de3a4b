"""Reuse the finished file of another task with the same request, instead of downloading it from its server again."""

from collections.abc import Awaitable, Callable

from ariacluster.domain import aria2_options
from ariacluster.domain.errors import NotFound
from ariacluster.domain.member import Member
from ariacluster.domain.task import Task
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.peer_transfers import Bandwidth, PeerSource
from ariacluster_node.state.file_locations import folders_of, senders_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage import transfer
from ariacluster_node.storage.interface import DownloadStorage, Inventory, PublishRequest, Source, StagedFile
from ariacluster_node.system.concurrency import Throttle
from ariacluster_node.worker.reconcile import content_hash

_STAGED_PATH = "file"
"""The path of a reused file in the staging folder."""


class FileReuse:
    """Copies the file of a completed task (`Task.source`) from a node that has it, as the download of a new task."""

    def __init__(self, replica: Replica, storage: DownloadStorage, peers: PeerClient, bandwidth: Bandwidth) -> None:
        self._replica = replica
        self._storage = storage
        self._peers = peers
        self._bandwidth = bandwidth

    async def fetch(
        self, task: Task, name: str, receive: Callable[[Source, tuple[Throttle, ...]], Awaitable[Inventory]]
    ) -> int:
        """Stage the file of `task.source` as the complete download of `task`, and return its size in bytes.

        The file will be published as `name`. `receive` copies the files of a source into the task's staging folder, within
        the given speed limits. Raises `NotFound` if the file is gone or has changed.
        """
        source = self._replica.state.tasks.get(task.source)
        result = source.result if source else None

        def locate() -> tuple[FilesRef, list[Member]]:
            current = self._replica.state.tasks.get(task.source)
            if current is None or result is None or current.result != result:
                raise NotFound("failure.copy")
            senders = senders_of(current, folders_of(self._replica.state.members), self._replica.no_path_to)
            return FilesRef(current.id, FilesKind.STORED, result.manifest), senders

        def limit() -> int:
            # The user can change the speed limit without starting a new attempt, so it is read each time.
            options = self._replica.state.tasks.get(task.id, task).spec.options
            return int(aria2_options.size().normalize(options.get("max-download-limit", "0")))

        inventory = await receive(PeerSource(self._peers, locate), (Throttle(limit), self._bandwidth.throttle))
        received = [(file.size, file.length) for file in inventory.files]
        if result is None or received != [(result.total_bytes, result.total_bytes)]:
            raise NotFound("failure.copy")
        modified = inventory.files[0].modified if task.spec.options.get("remote-time") == "true" else 0
        inventory = Inventory(files=(transfer.whole_file(_STAGED_PATH, result.total_bytes, modified),))
        await self._storage.finish_receiving(task.id, inventory, task.spec.checksum)
        files = (StagedFile(_STAGED_PATH, name),)
        await self._storage.sync(PublishRequest(task.id, task.attempt, "", content_hash(task.spec), files=files))
        return inventory.length
