"""Cluster members, and the status that they report."""

import ipaddress
import re
from collections.abc import Iterable

import msgspec

_ADDRESS = re.compile(r"(?:([0-9.]{7,15})|\[([0-9A-Fa-f:.]{2,45}(?:%[A-Za-z0-9_.-]{1,15})?)\]):([0-9]{1,5})")


def host_port(address: str, port: int) -> str:
    """Return `host:port`, with IPv6 addresses in brackets."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def parse_address(text: str) -> tuple[str, int]:
    """Reverse `host_port`. Raise `ValueError` unless the text is the IP address of one machine and a port."""
    if found := _ADDRESS.fullmatch(text):
        ip, port = ipaddress.ip_address(found[1] or found[2]), int(found[3])
        ip = getattr(ip, "ipv4_mapped", None) or ip
        if 0 < port <= 65_535 and not (ip.is_unspecified or ip.is_multicast):
            return str(ip), port
    raise ValueError("not an IP address and a port")


def is_address(text: str) -> bool:
    """Return whether `parse_address` accepts the text."""
    try:
        parse_address(text)
    except ValueError:
        return False
    return True


class NodeLimits(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Limits that users set on a running node. `slots` None: use the node's own configuration. Speed limits in bytes
    per second for all its downloads together, 0 for no limit."""

    slots: int | None = None
    download_limit: int = 0
    upload_limit: int = 0


class Member(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A node as recorded in the cluster. The id never changes; name, addresses and the rest may.

    `address:port` is its API, `raft_address` (`host:port`) its Raft port. `slots`: from its own configuration;
    `ClusterSettings.slots_of` returns the effective number. `witness`: it votes but downloads nothing.
    `command_version`: newest command version that it understands (`commands.COMMAND_VERSION`). `ui_port`: port of its
    web app, 0 if it has none. `download_folder`: where it saves finished files, as an absolute path.
    `folder_markers`: the marker files in that folder, by which nodes recognize that they share it.

    `lost_since`: when the leader last heard from it (ms since the epoch), 0 while it is online. `vote_released`: it shut
    down and gave up its vote until it is back. `drain_until`: deadline to finish its running tasks while it is drained
    (ms since the epoch), None if it is not.
    """

    id: str
    name: str
    address: str
    port: int
    raft_address: str
    slots: int = 5
    tags: dict[str, str] = {}
    version: str = ""
    witness: bool = False
    command_version: int = 1
    joined_at: int = 0
    lost_since: int = 0
    vote_released: bool = False
    drain_until: int | None = None
    limits: NodeLimits = NodeLimits()
    ui_port: int = 0
    download_folder: str = ""
    folder_markers: tuple[str, ...] = ()

    @property
    def api_address(self) -> str:
        """`host:port` of its API."""
        return host_port(self.address, self.port)

    def may_run(self, node: str | None, tags: Iterable[tuple[str, str]]) -> bool:
        """Return whether the node has all these tags and is `node` (id or name; None: any node)."""
        return node in (None, self.id, self.name) and all(self.tags.get(key) == value for key, value in tags)

    def shares_folder(self, other: "Member") -> bool:
        """Return whether both have the same download folder, for example on a network share."""
        return self.id == other.id or any(marker in other.folder_markers for marker in self.folder_markers)

    def registered(self, known: "Member") -> "Member":
        """Return the record after the node registers again: fields that the cluster sets are taken from `known`."""
        return msgspec.structs.replace(
            self,
            joined_at=known.joined_at,
            lost_since=known.lost_since,
            drain_until=known.drain_until,
            limits=known.limits,
        )


class Progress(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """Progress of one attempt, in bytes and bytes per second. Sent in status reports, never written to the log.
    `stalled_for`: whole minutes without progress."""

    attempt: int
    completed: int = 0
    total: int = 0
    speed: int = 0
    connections: int = 0
    active: bool = False
    stalled_for: int = 0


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

    def progress_of(self, task: str, attempt: int) -> Progress | None:
        """Return the progress of this attempt, if reported."""
        progress = self.tasks.get(task)
        return progress if progress is not None and progress.attempt == attempt else None


class NodeView(msgspec.Struct, frozen=True, kw_only=True):
    """A member with its latest report. `silent_for`: seconds since the last message, None if there was none.
    `vanished`: it reported to this leader and then disappeared without shutting down."""

    member: Member
    report: StatusReport | None
    silent_for: float | None
    online: bool
    vanished: bool = False
