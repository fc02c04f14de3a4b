"""Live details of a task: pieces, files, servers and peers. Any node forwards the request to the one that runs the task."""

from dataclasses import dataclass

from msgspec.structs import replace

from ariacluster.credential_detection import redact_url
from ariacluster.domain.errors import Unavailable
from ariacluster.domain.task import Seeding, Task, TaskState
from ariacluster.domain.url_parser import split
from ariacluster.protocol.task_resources import LiveFile, LiveNode, LiveResource, LiveServer
from ariacluster_node.aria2.interface import Detail, Downloader
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.traffic_usage import uplink_of
from ariacluster_node.system.concurrency import finish_in_thread
from ariacluster_node.system.response_budget import fitting
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.contained_files import Contents, TaskContents


@dataclass(frozen=True)
class LiveDetails:
    """Gets the live details of a task from the aria2 that runs it, on this node or on another one."""

    replica: Replica
    task_actions: TaskActions
    downloader: Downloader
    peer_client: PeerClient
    contents: TaskContents

    async def fetch(self, task_id: str, *, forwarded: bool) -> LiveResource:
        """Return the details of a running task, and the files of a torrent in any state.

        `forwarded` tells that the request comes from another node, which adds the files of a torrent itself. Raises
        `Unavailable` if another node doesn't answer.
        """
        task = self.task_actions.find(task_id)
        live = await self.ask_aria2(task, forwarded=forwarded)
        if forwarded or task.torrent is None:
            return live
        if (contents := await self.contents.read(task)) is None:
            raise Unavailable("document.unavailable")
        return await finish_in_thread(_with_files, live, task, contents)

    async def ask_aria2(self, task: Task, *, forwarded: bool = False) -> LiveResource:
        """Return aria2's details of a task from the node that runs it, without the files of a torrent."""
        node = task.node if task.state is TaskState.DOWNLOADING or task.seeding is Seeding.ACTIVE else None
        if node is None or (forwarded and node != self.replica.node_id):
            return LiveResource(id=task.id, running=False)
        if node != self.replica.node_id:
            member = self.replica.state.members.get(node)
            if member is None:
                return LiveResource(id=task.id, running=False)
            return await self.peer_client.fetch_live(member, task.id)
        detail = await self.downloader.detail(task.id)
        if detail is None:
            return LiveResource(id=task.id, running=False)
        folder = f"{task.spec.dir}/" if task.spec.dir else ""
        files = () if task.torrent else detail.files
        speeds: dict[str, int] = {}
        for uri, speed in detail.servers:  # aria2 lists a server once for each connection.
            speeds[redact_url(uri)] = speeds.get(redact_url(uri), 0) + speed
        return LiveResource(
            id=task.id,
            running=True,
            piece_length=detail.piece_length,
            piece_count=detail.piece_count,
            pieces=detail.pieces,
            files=fitting(
                LiveFile(
                    path=folder + file.name,
                    length=file.length,
                    completed=file.completed,
                    selected=file.selected,
                    number=file.number,
                )
                for file in files
            ),
            file_count=len(detail.files),
            servers=[LiveServer(uri=uri, speed=speed) for uri, speed in speeds.items()],
            nodes=self._nodes(detail),
            peers=list(detail.peers),
            trackers=[_tracker(url) for url in detail.trackers],
            seeders=detail.seeders,
            upload_speed=detail.upload_speed,
            uploaded=detail.uploaded,
        )

    def _nodes(self, detail: Detail) -> list[LiveNode]:
        """Return how much this node and each relay have fetched for a download; empty if no relay has helped."""
        members, me = self.replica.state.members, self.replica.node_id
        nodes = [
            LiveNode(id=member.id, name=member.name, uplink=uplink_of(member), downloaded=downloaded, speed=speed)
            for node, (downloaded, speed) in {"": (0, 0), **detail.nodes}.items()
            if (member := members.get(node or me))
        ]
        return sorted(nodes, key=lambda node: (node.id != me, node.name)) if len(nodes) > 1 else []


def _with_files(live: LiveResource, task: Task, contents: Contents) -> LiveResource:
    done = contents.completed(task, live.pieces or (task.checkpoint.pieces.hex() if task.checkpoint else ""))
    files = [
        LiveFile(path=file.path, length=file.length, completed=completed, selected=file.selected, number=number)
        for number, (file, completed) in enumerate(zip(contents.files, done, strict=True), 1)
        if not file.padding
    ]
    return replace(live, files=fitting(files), file_count=len(files))


def _tracker(url: str) -> str:
    """Return only the scheme and host of a tracker's URL. Private trackers have the user's key anywhere in the rest."""
    parts = split(url)
    return f"{parts.scheme}://{parts.host}"
