"""The status that a node reports to the leader once a second: load, disk space, and the progress of its tasks."""

import msgspec

from ariacluster.domain.member import Member

OFFLINE_AFTER_S = 5.0
"""Seconds without a report until a node is offline and gets no new tasks: five report intervals."""


class Progress(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """Progress of one attempt, in bytes and bytes per second. Sent in status reports, never written to the log.
    `stalled_for`: whole minutes without progress. A torrent that is `seeding` is not `active`: it has no slot."""

    attempt: int
    completed: int = 0
    total: int = 0
    speed: int = 0
    connections: int = 0
    active: bool = False
    stalled_for: int = 0
    uploaded: int = 0
    upload_speed: int = 0
    seeders: int = 0
    seeding: bool = False
    completed_files: int = 0
    """See `Checkpoint`."""
    failed_files: int = 0
    """See `Checkpoint`."""


class StatusReport(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """Status that a node sends once a second. Not replicated: a lost report costs one second of staleness.

    `problem`: why the node takes no tasks, as a sentence, or empty. `evacuate`: running downloads should move to other
    nodes because the disk is almost full or a fault persists. `peak_speed`: highest recent speed (bytes/s).
    `completion_rate`: recently completed tasks per second. `stopping`: the node is shutting down, this is its last
    report. `clock`: its machine's time (ms since the epoch). `agreed_time`: the cluster's, 0 if it doesn't know it yet.
    """

    node: str
    download_speed: int = 0
    upload_speed: int = 0
    disk_free: int = 0
    disk_total: int = 0
    """0 if the disk doesn't tell its size. `disk_free` is `UNKNOWN_FREE` then."""
    cpu: float = 0.0
    memory: float = 0.0
    uptime: float = 0.0
    aria2_version: str = ""
    problem: str = ""
    evacuate: bool = False
    peak_speed: int = 0
    completion_rate: float = 0.0
    tasks: dict[str, Progress] = {}
    stopping: bool = False
    clock: int = 0
    spares: dict[str, int] = {}
    """Bytes that the node has of tasks that started over elsewhere; see `Task.spare_nodes`."""
    agreed_time: int = 0
    copies: dict[str, Progress] = {}
    """By task: its files that arrive from other nodes, or that are being verified."""
    undeleted: str = ""
    """Why the node can't delete the files of a removed task, or empty."""
    relayed_speed: int = 0
    """Bytes/s that relays bring for its downloads. They are part of the relays' `download_speed`, not of its own."""
    disk_reserved: int = 0
    """The part of `disk_free` that is reserved for its copies, and by other nodes on its machine."""
    cache_problem: str = ""
    """Why the node can't make or remove its links in the cache of Hugging Face, or empty."""

    def progress_of(self, task: str, attempt: int) -> Progress | None:
        """Return the progress of this attempt, if reported."""
        progress = self.tasks.get(task)
        return progress if progress is not None and progress.attempt == attempt else None


class NodeView(msgspec.Struct, frozen=True, kw_only=True):
    """A member with its latest report. `silent_for`: seconds since the last message, None if there was none.
    `vanished`: it reported to this leader and then disappeared without shutting down or going to sleep."""

    member: Member
    report: StatusReport | None
    silent_for: float | None
    online: bool
    vanished: bool = False
