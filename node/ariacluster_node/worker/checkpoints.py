"""Record the progress of downloads in the log, because status reports have it only while aria2 runs them."""

from collections.abc import Mapping, Sequence

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import MAX_BITFIELD_BYTES, Checkpoint
from ariacluster_node.aria2.interface import Download
from ariacluster_node.state.commands import SetCheckpoint
from ariacluster_node.state.replica import Replica
from ariacluster_node.worker.reconcile import Action, RemoveDownload, ReportFailed, task_of

log = structlog.get_logger()

FIRST_AFTER_S = 10.0
"""Seconds until a running download gets its first checkpoint. Most downloads end sooner, and need no log entry."""

INTERVAL_S = 60.0
"""Seconds between the checkpoints of a running download, which needs them because its node may crash."""

TIMEOUT_S = 1.0
"""Seconds to wait for checkpoints to be committed. Downloads must stop even if the leader doesn't answer."""


class Checkpoints:
    """Writes the progress of this node's downloads to the log: periodically, and just before a download stops."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._due: dict[str, float] = {}
        """When the next checkpoint is due (monotonic seconds), for each download that has made progress, by GID."""

    async def save(self, downloads: Mapping[str, Download], plan: Sequence[Action], now: float) -> None:
        """Record the progress of the downloads that `plan` is about to stop, and of those whose checkpoint is due.

        `now` is in monotonic seconds.
        """
        begun = (
            gid for gid, known in downloads.items() if known.completed or known.completed_files or known.failed_files
        )
        self._due = {gid: self._due.get(gid, now + FIRST_AFTER_S) for gid in begun}
        ending = {task_of(action) for action in plan if isinstance(action, RemoveDownload | ReportFailed)}
        # A node without a leader writes no periodic checkpoints. Each would count as a change of the task, which the node
        # would have to hand over to the cluster later.
        due = [gid for gid, at in self._due.items() if gid in ending or (at <= now and not self._replica.standalone)]
        self._due.update(dict.fromkeys(due, now + INTERVAL_S))
        if commands := [command for gid in due if (command := self._command(downloads[gid]))]:
            try:
                await self._replica.propose(commands, timeout=TIMEOUT_S)
            except AriaClusterError as error:
                log.info("progress not recorded", reason=error.detail)

    def _command(self, download: Download) -> SetCheckpoint | None:
        """Return the command that records the download's progress; None if the progress doesn't count or is unchanged."""
        task, me = self._replica.state.tasks.get(download.gid), self._replica.node_id
        if task is None or download.page or task.progress_node != me:
            return None
        pieces = bytes.fromhex(download.pieces) if len(download.pieces) <= 2 * MAX_BITFIELD_BYTES else b""
        checkpoint = Checkpoint(download.completed, pieces, download.completed_files, download.failed_files)
        return None if checkpoint == task.checkpoint else SetCheckpoint(task.id, me, checkpoint, download.total)
