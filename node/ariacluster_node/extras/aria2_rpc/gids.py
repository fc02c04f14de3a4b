"""Map between task ids and GIDs, the ids that aria2's clients use for downloads.

aria2 ends the download of a magnet or torrent link when it has the metadata, and continues under a new GID (`followedBy`).
The cluster keeps one task for both. The task's id is the GID of the metadata, because nobody knows at first whether a link
leads to a torrent. The GID of the content is derived from the id.
"""

import re

from msgspec.structs import replace

from ariacluster.credential_detection import redact_link
from ariacluster.domain.task import Result, Task, TaskState
from ariacluster_node.extras.aria2_rpc.errors import RpcError
from ariacluster_node.state.cluster_state import ClusterState


def paired_gid(gid: str) -> str:
    """Convert a torrent's task id to the GID of its content, or that GID back to the task id.

    The first eight digits stay the same, because users know them as the short id.
    """
    return f"{int(gid, 16) ^ 0xFFFFFFFF:016x}"


def gid_of(task: Task) -> str:
    """Return the GID under which clients see the task in lists."""
    return paired_gid(task.id) if task.metadata else task.id


def find_download(state: ClusterState, gid: str) -> Task | None:
    """Return the download with this GID or unique prefix of a GID, or None.

    For the GID of a torrent's finished metadata, the result is a made-up completed task, so that clients can treat it like any
    stopped download. Raises `RpcError` if the GID is invalid or the prefix is ambiguous.
    """
    if not re.fullmatch("[0-9a-fA-F]{1,16}", gid):
        raise RpcError(f"Invalid GID {gid}")
    wanted = gid.lower()
    if len(wanted) < 16:
        found = [known for known in state.tasks if known.startswith(wanted) and not state.tasks[known].hidden]
        if not found:
            found = [content_gid for content_gid in map(paired_gid, state.followed) if content_gid.startswith(wanted)]
        if len(found) > 1:
            raise RpcError(f"GID {gid} is not unique")
        if not found:
            return None
        [wanted] = found
    task = state.tasks.get(wanted) or state.tasks.get(paired_gid(wanted))
    if task is None or task.hidden:
        return None
    if task.metadata and wanted == task.id:
        return Task(
            id=task.id,
            # The made-up task has no torrent, which would tell that its links are secret.
            spec=replace(task.spec, urls=tuple(redact_link(url, task.torrent) for url in task.spec.urls)),
            seq=task.seq,
            state=TaskState.COMPLETED,
            attempt=1,
            result=Result(total_bytes=task.metadata.length, file_count=1, files=(task.metadata,)),
            created_at=task.created_at,
            updated_at=task.created_at,
        )
    return task if wanted == gid_of(task) else None


def is_metadata(state: ClusterState, download: Task) -> bool:
    """Return whether a result of `find_download` is the made-up task that stands for a torrent's metadata."""
    return download.metadata is None and download.id in state.followed
