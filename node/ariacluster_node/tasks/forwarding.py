"""Requests that only one node can answer: any node forwards them to it."""

import asyncio
from itertools import islice
from pathlib import PurePosixPath

from ariacluster.domain.aria2_options import may_seed, selected_numbers
from ariacluster.domain.errors import Conflict, NoLeader, UnknownOutcome
from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.url_parser import split
from ariacluster.protocol.resources import LiveFile, LiveResource, LiveServer
from ariacluster.protocol.routes import MAX_LIVE_FILES
from ariacluster_node.aria2.interface import Downloader
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.credentials import redact_url
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.uploads import Documents

TRANSFER_TIMEOUT_S = 5.0
"""Seconds until another voter must have taken over. An election takes a fraction of a second."""

POLL_INTERVAL_S = 0.02
"""Seconds between checks for the new leader."""


class Forwarder:
    """Answers requests, or forwards them. `relayed`: another node has forwarded the request, so don't forward it again."""

    def __init__(
        self,
        replica: Replica,
        local_node: LocalNode,
        members: NodeActions,
        tasks: TaskActions,
        downloader: Downloader,
        peers: PeerClient,
        documents: Documents,
    ) -> None:
        self._replica = replica
        self._local_node = local_node
        self._members = members
        self._tasks = tasks
        self._downloader = downloader
        self._peers = peers
        self._documents = documents

    async def fetch_live(self, ref: str, *, relayed: bool) -> LiveResource:
        """Return aria2's details of a running task, or the files of a torrent that waits. Raises `Unavailable` if another
        node doesn't answer."""
        task = self._tasks.find(ref)
        seeds = task.state is TaskState.COMPLETED and may_seed(task.spec.options)
        node = task.node if task.state is TaskState.DOWNLOADING or seeds else None
        if node is None or (relayed and node != self._replica.node_id):
            return LiveResource(id=task.id, running=False, files=await self._torrent_files(task))
        if node != self._replica.node_id:
            member = self._replica.table.members.get(node)
            return (
                LiveResource(id=task.id, running=False)
                if member is None
                else await self._peers.fetch_live(member.api_address, task.id)
            )
        detail = await self._downloader.detail(task.id)
        if detail is None:
            return LiveResource(id=task.id, running=False)
        folder = f"{task.spec.dir}/" if task.spec.dir else ""
        speeds: dict[str, int] = {}
        for uri, speed in detail.servers:  # one entry per connection
            speeds[redact_url(uri)] = speeds.get(redact_url(uri), 0) + speed
        return LiveResource(
            id=task.id,
            running=True,
            piece_length=detail.piece_length,
            piece_count=detail.piece_count,
            pieces=detail.pieces,
            files=[
                LiveFile(
                    path=folder + file.path,
                    length=file.length,
                    completed=file.completed,
                    selected=file.selected,
                    number=file.number,
                )
                for file in detail.files[:MAX_LIVE_FILES]
            ],
            servers=[LiveServer(uri=uri, speed=speed) for uri, speed in speeds.items()],
            peers=list(detail.peers),
            trackers=[_tracker(url) for url in detail.trackers],
            seeders=detail.seeders,
            upload_speed=detail.upload_speed,
            uploaded=detail.uploaded,
        )

    async def _torrent_files(self, task: Task) -> list[LiveFile]:
        """Return the files of an uploaded torrent that is not completed."""
        spec = task.spec
        if spec.document is None or spec.document.kind != "torrent" or task.result is not None:
            return []
        torrent = await self._documents.read_torrent(spec.document)
        folder = PurePosixPath(spec.dir, "" if torrent.single else torrent.name)
        selected = selected_numbers(spec.options, len(torrent.files))
        files = (
            LiveFile(
                path=str(folder / file.path),
                length=file.length,
                completed=0,
                selected=number in selected,
                number=number,
            )
            for number, file in enumerate(torrent.files, 1)
            if not file.padding
        )
        return list(islice(files, MAX_LIVE_FILES))

    async def transfer_leadership(self, ref: str, *, relayed: bool) -> None:
        """Hand the leadership over to the voter `ref`; empty: to any voter. Returns once this node sees a new leader."""
        status = self._replica.status
        leader = self._local_node.leader()
        if status is None or leader is None:
            raise NoLeader("cluster.no_leader")
        target = self._members.find(ref) if ref else None
        if target is not None and target.id == leader.id:
            raise Conflict("node_error.already_leader", node=target.name, field="node")
        if target is not None and target.id not in status.voters:
            raise Conflict("node_error.no_vote", node=target.name, field="node")
        if len(status.voters) == 1:
            raise Conflict("raft.only_voter")
        if leader.id == self._replica.node_id:
            await self._replica.consensus.transfer(timeout=TRANSFER_TIMEOUT_S, to=target.id if target else None)
        elif relayed:
            raise NoLeader("raft.not_leader")
        else:
            await self._peers.transfer_leadership(leader.api_address, target.id if target else "")
        await self._wait_for_leader_change(leader.id)

    async def _wait_for_leader_change(self, before: str) -> None:
        try:
            async with asyncio.timeout(TRANSFER_TIMEOUT_S):
                while True:
                    leader = self._local_node.leader()
                    if leader is not None and leader.id != before:
                        return
                    await asyncio.sleep(POLL_INTERVAL_S)
        except TimeoutError:
            raise UnknownOutcome("raft.transfer_timeout") from None


def _tracker(url: str) -> str:
    """Return only the server: private trackers have the user's key anywhere in the rest."""
    parts = split(url)
    return f"{parts.scheme}://{parts.host}"
