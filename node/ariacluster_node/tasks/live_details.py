"""Live details of a task: pieces, files, servers and peers. Any node forwards the request to the one that runs the task."""

from itertools import islice
from pathlib import PurePosixPath

from ariacluster.domain.aria2_options import may_seed
from ariacluster.domain.file_selection import selected_numbers
from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.url_parser import split
from ariacluster.protocol.resources import LiveFile, LiveResource, LiveServer
from ariacluster.protocol.routes import MAX_LIVE_FILES
from ariacluster_node.aria2.interface import Downloader
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.credential_detection import redact_url
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.uploads import Documents


class LiveDetails:
    def __init__(
        self,
        replica: Replica,
        task_actions: TaskActions,
        downloader: Downloader,
        peer_client: PeerClient,
        documents: Documents,
    ) -> None:
        self._replica = replica
        self._task_actions = task_actions
        self._downloader = downloader
        self._peer_client = peer_client
        self._documents = documents

    async def fetch(self, task_id: str, *, relayed: bool) -> LiveResource:
        """Return aria2's details of a running task, or the files of a torrent that waits. Raises `Unavailable` if another
        node doesn't answer. `relayed`: another node has forwarded the request, so don't forward it again."""
        task = self._task_actions.find(task_id)
        seeds = task.result is not None and may_seed(task.spec.options)
        node = task.node if task.state is TaskState.DOWNLOADING or seeds else None
        if node is None or (relayed and node != self._replica.node_id):
            return LiveResource(id=task.id, running=False, files=await self._torrent_files(task))
        if node != self._replica.node_id:
            member = self._replica.state.members.get(node)
            return (
                LiveResource(id=task.id, running=False)
                if member is None
                else await self._peer_client.fetch_live(member.api_address, task.id)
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
                    path=folder + file.name,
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


def _tracker(url: str) -> str:
    """Return only the server: private trackers have the user's key anywhere in the rest."""
    parts = split(url)
    return f"{parts.scheme}://{parts.host}"
