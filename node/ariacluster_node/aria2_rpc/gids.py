"""The GIDs of a task.

aria2 ends the download of a magnet or torrent link when it has the metadata, and continues under a new GID (`followedBy`). The
cluster keeps one task. Its id is the first GID, because nobody knows yet whether a link leads to a torrent. The second one is
derived from it.
"""

import re

from ariacluster.domain.task import Result, Task, TaskState
from ariacluster_node.aria2_rpc.errors import RpcError
from ariacluster_node.state.cluster_state import ClusterState


def paired_gid(gid: str) -> str:
    """Return the content's GID for a task id, and the reverse. The first half stays, because users know it as the short id."""
    return f"{int(gid, 16) ^ 0xFFFFFFFF:016x}"


def gid_of(task: Task) -> str:
    """Return the GID under which the task is listed."""
    return paired_gid(task.id) if task.metadata else task.id


def find_download(state: ClusterState, gid: str) -> Task | None:
    """Return the download with this GID or unique prefix. Task ids come first. For the first GID of a task that has two,
    return a stand-in that is completed, so that it behaves like any stopped download. Raises `RpcError`."""
    if not re.fullmatch("[0-9a-fA-F]{1,16}", gid):
        raise RpcError(f"Invalid GID {gid}")
    wanted = gid.lower()
    if len(wanted) < 16:
        found = [known for known in state.tasks if known.startswith(wanted) and not state.tasks[known].hidden]
        found = found or [one for one in map(paired_gid, state.followed) if one.startswith(wanted)]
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
            spec=task.spec,
            seq=task.seq,
            state=TaskState.COMPLETED,
            attempt=1,
            result=Result(total_bytes=task.metadata.length, file_count=1, files=(task.metadata,)),
            created_at=task.created_at,
            updated_at=task.created_at,
        )
    return task if wanted == gid_of(task) else None


def is_metadata(state: ClusterState, download: Task) -> bool:
    """Return whether `find_download` has returned a stand-in."""
    return download.metadata is None and download.id in state.followed
