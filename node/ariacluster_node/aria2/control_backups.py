"""Back up the control files of the running downloads regularly, so that a full disk costs them only their last seconds."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.storage.partial_downloads import BACKUP_PREFIX, SUFFIX, back_up_control_files

INTERVAL_S = 0.9
"""The fewest seconds between two backups. aria2 renews its control files once a second, and the worker polls as often."""


class BackupTimer:
    """Limits how often the control files are backed up."""

    def __init__(self) -> None:
        self._due_at = 0.0

    async def back_up_if_due(self, jobs: Sequence[Aria2Job]) -> None:
        """Back up the control files of these jobs, unless that has just been done."""
        if jobs and time.monotonic() >= self._due_at:
            self._due_at = time.monotonic() + INTERVAL_S
            await asyncio.to_thread(_back_up, jobs)


def remove_backups(job: Aria2Job) -> None:
    """Delete the backups of a job that is complete. Another job may follow in its folder. Blocking."""
    for path in _own_files(job):
        if path.name.startswith(BACKUP_PREFIX):
            path.unlink()


def _back_up(jobs: Sequence[Aria2Job]) -> None:
    for job in jobs:
        with suppress(OSError):  # On a full disk, the previous backup stays.
            back_up_control_files(_own_files(job))


def _own_files(job: Aria2Job) -> list[Path]:
    """Return the job's control files, their backups and its version record."""
    # Only a Metalink has control files in subfolders, and those of a torrent may take long to list.
    return list(job.folder.glob(f"**/*{SUFFIX}" if job.is_metalink else f"*{SUFFIX}"))
