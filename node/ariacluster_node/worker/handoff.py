"""Hand off a partial download from one node to another when its task moves, so that the download needn't start over."""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog

from ariacluster.domain.errors import AriaClusterError, NotFound, NotReady, Unavailable
from ariacluster.domain.member import Member
from ariacluster.domain.task import Task
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef, PeerClient
from ariacluster_node.files.peer_transfers import PeerSource
from ariacluster_node.state.file_locations import folders_of, followers_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.interface import DownloadStorage, Inventory, Source
from ariacluster_node.system.concurrency import race

log = structlog.get_logger()

RETRY_DELAY_S = 0.5
"""Seconds between two checks whether the sending node is still in the cluster."""

RELEASE_TIMEOUT_S = 60.0
"""Seconds to wait for the other node's aria2 to stop the download."""

STALL_TIMEOUT_S = 30.0
"""Seconds without an answer after which a hand-off is abandoned. The download then starts from the beginning."""

COMPARE_TIMEOUT_S = 5.0
"""Seconds to wait for a follower to say how many bytes it has."""

CACHE_SIZE = 16
"""Number of offered downloads whose file lists are kept between requests."""


class HandoffTarget:
    """The receiving end of hand-offs: it fetches a task's partial download from the node that ran the task before."""

    def __init__(self, replica: Replica, storage: DownloadStorage, peers: PeerClient) -> None:
        self._replica = replica
        self._storage = storage
        self._peers = peers

    async def fetch(self, task: Task, receive: Callable[[Source], Awaitable[Inventory]]) -> int:
        """Fetch the partial download from `task.holder` or from a follower that has more, and return its length in bytes.

        `receive` copies the files of a source into the task's staging folder.
        """
        ref = FilesRef(task.id, FilesKind.PARTIAL, str(task.attempt))
        sender = await self._best_sender(task, ref)
        if sender == self._replica.node_id:
            return 0  # The worker adopts the bytes that this node has followed.

        def locate() -> tuple[FilesRef, list[Member]]:
            member = self._replica.state.members.get(sender)
            if member is None or member.lost_since:
                raise NotFound("handoff.node_left")
            if member.id in self._replica.no_path_to:
                me = self._replica.state.name_of(self._replica.node_id)
                raise NotFound("file_error.no_path", node=member.name, other=me)
            return ref, [member]

        async def watch_holder() -> None:
            """Raise `NotFound` as soon as the sending node is lost, because a request for its files has a long timeout."""
            while locate():  # noqa: ASYNC110
                await asyncio.sleep(RETRY_DELAY_S)

        async def fetch() -> None:
            patience: dict[type[AriaClusterError], float] = {NotReady: RELEASE_TIMEOUT_S, Unavailable: STALL_TIMEOUT_S}
            inventories.append(await receive(PeerSource(self._peers, locate, patience=patience)))

        inventories: list[Inventory] = []
        await race(fetch(), watch_holder())
        await self._storage.finish_receiving(task.id, inventories[0])
        return inventories[0].length

    async def _best_sender(self, task: Task, ref: FilesRef) -> str:
        """Return the id of the node with the most bytes of the partial download. It may be this one."""
        members, holder = self._replica.state.members, task.holder or ""
        # A holder that is no follower has run the download, and so has at least as much as they.
        if holder not in members or members[holder].folder not in task.following_folders:
            return holder
        nodes = list(dict.fromkeys([self._replica.node_id, holder, *followers_of(task, folders_of(members))]))
        lengths = dict(zip(nodes, await asyncio.gather(*(self._length_at(node, ref) for node in nodes)), strict=True))
        # If nobody has answered, the holder gets more time, because it may still be stopping its own download.
        return max(nodes, key=lengths.__getitem__) if any(lengths.values()) else holder

    async def _length_at(self, node: str, ref: FilesRef) -> int:
        """Return the bytes of the partial download that a node offers; 0 if it fails."""
        members = self._replica.state.members
        with suppress(AriaClusterError, TimeoutError):
            async with asyncio.timeout(COMPARE_TIMEOUT_S):
                if node == self._replica.node_id:
                    source = await self._storage.partial_source(ref.task_id)
                else:
                    source = PeerSource(self._peers, lambda: (ref, [members[node]]))
                return (await source.inventory()).length if source else 0
        return 0


class HandoffSource:
    """The sending end of hand-offs: it offers this node's partial downloads to the nodes that continue them.

    `writes` gets a task's id, and returns whether this node's aria2 may still be writing to the task's files.
    """

    def __init__(self, replica: Replica, storage: DownloadStorage, writes: Callable[[str], bool]) -> None:
        self._replica = replica
        self._storage = storage
        self._writes = writes
        self._sources: OrderedDict[FilesRef, Source] = OrderedDict()

    async def source(self, ref: FilesRef) -> Source:
        """Return the partial download that another node needs for the attempt with the number `ref.version`.

        Raises `NotReady` if the other node should ask again later, and `NotFound` if this node has nothing for that attempt.
        """
        self._check(ref)
        if ref not in self._sources:
            source = await self._storage.partial_source(ref.task_id)
            self._check(ref)  # The task may have changed during the `await`.
            if source is None:
                raise NotFound("handoff.no_partial", id=ref.task_id)
            self._sources[ref] = source
            log.info("partial download offered", task=ref.task_id, attempt=ref.version)
        self._sources.move_to_end(ref)
        while len(self._sources) > CACHE_SIZE:
            self._sources.popitem(last=False)
        return self._sources[ref]

    def _check(self, ref: FilesRef) -> None:
        """Raise an error unless the attempt in `ref` is to continue from this node's files, and aria2 has released them."""
        task_id = ref.task_id
        is_number = ref.version.isdecimal() and len(ref.version) < 19
        attempt = int(ref.version) if is_number else 0
        task = self._replica.state.tasks.get(task_id)
        if task is None and task_id in self._replica.state.removed_ids:
            raise NotFound("handoff.removed", id=task_id)
        if task is None or task.attempt < attempt:
            raise NotReady("handoff.unknown_attempt")
        is_follower = task.holder is not None and self._replica.folder in task.following_folders
        if task.attempt != attempt or not (task.holder == self._replica.node_id or is_follower):
            raise NotFound("handoff.no_data", attempt=str(attempt), id=task_id)
        if self._writes(task_id):
            raise NotReady("handoff.in_use")
