"""The status that a node reports to the leader once a second: load, disk space, and the progress of its tasks."""

from collections.abc import Iterable, Mapping
from typing import Self

import msgspec

from ariacluster.domain.member import Member
from ariacluster.protocol.cluster_resources import CLIENTS, MAX_FLOW_TASKS
from ariacluster_node.peers.network_paths import Route

OFFLINE_AFTER_S = 5.0
"""Seconds without a report until a node is offline and gets no new tasks: five report intervals."""

MIN_GAP_S = 3.0
"""Seconds of silence until an offline node can lose tasks. A running node needs less to reconnect, or to find a new leader."""

RECONNECT_S = 1.0
"""Seconds in which a running node usually reports again after an election or a broken connection. Users don't see such gaps."""


class Progress(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """The progress of one attempt, in bytes and bytes per second. It is sent in status reports, never written to the log."""

    attempt: int
    completed: int = 0
    total: int = 0
    speed: int = 0
    connections: int = 0
    active: bool = False
    """Whether the download is running and takes a slot. A torrent that is `seeding` is not active."""
    stalled_for: int = 0
    """The whole minutes for which the download has made no progress."""
    uploaded: int = 0
    upload_speed: int = 0
    seeders: int = 0
    seeding: bool = False
    completed_files: int = 0
    """For a group: the number of files that are in the download folder."""
    failed_files: int = 0
    """For a group: the number of files that the attempt has given up."""
    checked: int | None = None
    """While the work only waits for a check of its files: the bytes that have been checked. Else None."""
    waits_for: str = ""
    """The id of another task that is downloading the same content, if this one only waits for that."""
    repeat_s: float | None = None
    """The seconds that fetching the `completed` bytes again would take; None unless the download `is_repeatable`."""
    lacks_dht: bool = False
    """Whether the download is a torrent that needs the DHT to find peers, on a node that has turned it off."""
    tracker_message: str = ""
    """As in `Download.tracker_message`."""


class Disk(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """A further disk, which is mounted below a node's download folder. Sizes are in bytes."""

    free: int = 0
    total: int = 0
    """The disk's size; 0 if it is unknown."""
    min_free: int = 0
    """The part of `free` that must stay free."""
    reserved: int = 0
    """The part of `free` that is reserved for the node's copies, and by other nodes on its machine."""
    problem: str = ""
    """The message that says why the disk can't be used, such as that it is not mounted; empty if it can."""


def disk_for(dir: str, places: Iterable[str]) -> str:
    """Return which of the further disks at `places` has the folder `dir`; empty for the download folder's own disk."""
    return max((place for place in places if f"{dir}/".startswith(f"{place}/")), key=len, default="")


def disk_problem(dir: str, disks: dict[str, Disk]) -> str:
    """Return the message that says why the further disk of the folder `dir` can't be used; empty if nothing is wrong."""
    return disks[place].problem if (place := disk_for(dir, disks)) else ""


def fastest(speeds: Mapping[str, int], count: int) -> dict[str, int]:
    """Return up to `count` of these speeds by task id, the highest first. Bytes of no task, and idle tasks, are left out."""
    ranked = sorted(
        (task_id for task_id in speeds if task_id and speeds[task_id]), key=lambda task_id: -speeds[task_id]
    )
    return {task_id: speeds[task_id] for task_id in ranked[:count]}


class Flow(msgspec.Struct, frozen=True, array_like=True):
    """The traffic from one place to another."""

    speed: int
    """Bytes per second."""
    tasks: tuple[str, ...] = ()
    """The ids of the fastest tasks whose bytes these are."""

    @classmethod
    def of(cls, speeds: Mapping[str, int]) -> Self:
        """Return the flow that consists of these speeds by task id."""
        return cls(sum(speeds.values()), tuple(fastest(speeds, MAX_FLOW_TASKS)))


class WaitingClient(msgspec.Struct, frozen=True, array_like=True):
    """A browser or a command line that shows a code, with the fields of its `LoginRequest`."""

    name: str
    address: str
    proof: str
    dialed: str


class StatusReport(msgspec.Struct, frozen=True, array_like=True, kw_only=True, omit_defaults=True):
    """The status that a node sends to the leader once a second. It is not replicated, and a lost report doesn't matter."""

    node: str
    download_speed: int = 0
    """The bytes per second that the node gets from the internet, also as a relay."""
    upload_speed: int = 0
    """The bytes per second that the node sends to the peers of torrents."""
    disk_free: int = 0
    disk_total: int = 0
    """The size of the download folder's disk; 0 if the disk doesn't report it. `disk_free` is `UNKNOWN_FREE` then."""
    cpu: float = 0.0
    memory: float = 0.0
    uptime: float = 0.0
    aria2_version: str = ""
    problem: str = ""
    """Why the node takes no tasks, as a sentence, or empty."""
    evacuate: bool = False
    """Whether the running downloads should move to other nodes, because the disk is almost full or a fault persists."""
    peak_speed: int = 0
    """The node's highest recent download speed, in bytes per second."""
    completion_rate: float = 0.0
    """The number of tasks per second that the node has recently completed."""
    tasks: dict[str, Progress] = {}
    """The progress of the node's downloads, by task id."""
    stopping: bool = False
    """Whether the node is shutting down, so that this is its last report."""
    clock: int = 0
    """The time of the node's machine, in ms since the epoch."""
    spares: dict[str, int] = {}
    """The bytes that the node still has of tasks that started over elsewhere, by task id; see `Task.spare_nodes`."""
    agreed_time: int = 0
    """The cluster's time as the node knows it, in ms since the epoch; 0 if it doesn't know it yet."""
    copies: dict[str, Progress] = {}
    """The progress of the files that arrive from other nodes or are being verified, by task id."""
    undeleted: str = ""
    """Why the node can't delete the files of a removed task, or empty."""
    fetched_speed: int = 0
    """The bytes per second that count against the node's download limit besides `download_speed`: from relays, and copies."""
    disk_reserved: int = 0
    """The part of `disk_free` that is reserved for this node's copies, and by other nodes on its machine."""
    cache_problem: str = ""
    """Why the node can't make or remove its links in the cache of Hugging Face, or empty."""
    routes: dict[str, Route | None] = {}
    """How the node reaches other members, by id; None for those that it doesn't reach.

    The usual route, `Route(member.address)`, is left out, so that a report doesn't grow with the cluster.
    """
    disks: dict[str, Disk] = {}
    """The further disks, by their path below the download folder."""
    evictable: dict[str, int] = {}
    """The bytes that the hub mirror's cache gives up when they are needed, by the keys of `disks`; "" for the main disk."""
    download_tasks: dict[str, int] = {}
    """The parts of `download_speed` by task id, the fastest first."""
    sent: dict[str, Flow] = {}
    """The files that the node sends, by the id of the receiving node, or `CLIENTS`."""
    seeding_notes: dict[str, str] = {}
    """Messages about the torrents that the node should seed, by task id.

    If the task's progress is not `seeding`, the message names the obstacle. Otherwise it is a remark about the seeding.
    """
    waiting: tuple[WaitingClient, ...] = ()
    """The clients that have recently asked this node whether their code is allowed."""
    follower_problems: dict[str, str] = {}
    """From the leader: the problems that it sees in Raft and that other nodes can't report themselves, by their ids."""
    is_private: bool = False
    """Whether the node is a laptop away from home. Unlike `Member.away`, this is also true without a tunnel to its cluster."""
    has_dht: bool = True
    """Whether the node's torrents use the DHT."""
    may_be_faster: bool = False
    """Whether `peak_speed` may tell only how fast the servers were, because the node hasn't reached a limit of its own."""
    disk_id: str = ""
    """The `disk_id` of the download folder; empty if it is unknown."""
    notify_problem: str = ""
    """From the leader: why a target of notifications has not got the latest one, or empty."""

    @property
    def lan_speed(self) -> int:
        """The bytes per second that the node sends to other nodes."""
        return sum(flow.speed for target, flow in self.sent.items() if target != CLIENTS)

    def free_for(self, dir: str) -> int:
        """Return the free bytes on the disk that has the folder `dir`, or `UNKNOWN_FREE`."""
        return self.disks[place].free if (place := disk_for(dir, self.disks)) else self.disk_free

    def room_on(self, place: str) -> int:
        """Return the bytes that are free or evictable on the further disk at `place`, or on the main disk if that is empty."""
        free = self.disks[place].free if place else self.disk_free
        return free + self.evictable.get(place, 0)

    def progress_of(self, task: str, attempt: int) -> Progress | None:
        """Return the progress of this attempt, if reported."""
        progress = self.tasks.get(task)
        return progress if progress is not None and progress.attempt == attempt else None


class NodeView(msgspec.Struct, frozen=True, kw_only=True):
    """A member together with its latest status report."""

    member: Member
    report: StatusReport | None
    silent_for: float | None
    """The seconds since the member's last message; None if there was none."""
    online: bool
    vanished: bool = False
    """Whether the member reported to this leader, and then disappeared without shutting down or going to sleep."""
    is_unreachable: bool = False
    """Whether the member is known to run although it is not online, because a network path is missing."""
    no_path_to: frozenset[str] = frozenset()
    """The ids of the running members with which this one can't exchange files."""
    had_no_path_to: frozenset[str] = frozenset()
    """The ids of the members, running or not, to which it has had no link since a path was missing. Only for placement."""
    recent_gap_s: float = 0.0
    """For how long the member was offline, if it has recently come back; else 0. An announced restart doesn't count."""
    is_report_outdated: bool = False
    """Whether the member has gone on long after `report`. A new leader may have such reports."""

    @property
    def absence(self) -> str:
        """The status to show while the member is not online: `unreachable`, or else `Member.absence`."""
        return "unreachable" if self.is_unreachable else self.member.absence
