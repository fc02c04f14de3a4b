"""The API's responses about nodes and the cluster: status, history, statistics, invitations and recovery.

Units and translatable texts follow the conventions in `task_resources.py`.
"""

from collections.abc import Iterable
from datetime import date, datetime

import msgspec

from ariacluster.domain.event_kinds import LATE_KINDS, Kind
from ariacluster.messages import Values, message
from ariacluster.units import format_size


class NamedId(msgspec.Struct, frozen=True):
    """The id of a node, together with its name for people."""

    id: str
    name: str


class HistoryEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An event in the history of the cluster."""

    seq: int
    """The number of the event, which is the same on every node. A `provisional` event repeats the latest number."""
    at: datetime
    """When the event happened. A lost node is recorded late, with the time at which it went silent."""
    kind: str
    """The type of the event for programs, such as `task_completed`, `node_lost` or `leader_elected`. It is stable."""
    text: str
    """The event as a sentence for users."""
    task: str | None = None
    """The id of the download that the event is about; if there are several, of the first."""
    task_name: str | None = None
    node: str | None = None
    node_name: str | None = None
    requested_by: str = ""
    """The client that asked for the change; empty if the cluster acted by itself."""
    count: int = 1
    """The number of downloads that the event is about."""
    text_code: str = ""
    text_values: Values = {}
    provisional: bool = False
    """Whether only the responding node knows the event, because it has no leader.

    Once it has one, the entry disappears, and the cluster records the results under new numbers.
    """


_SIGNS_OF_LIFE = frozenset(
    {*LATE_KINDS, Kind.NODE_JOINED, Kind.NODE_BACK, Kind.LEADER_ELECTED, Kind.TASK_STARTED, Kind.TASK_COMPLETED}
)
"""The kinds of events whose order tells whether their node is running."""


def in_order_of_time(entries: Iterable[HistoryEntry]) -> list[HistoryEntry]:
    """Take events in the order of their numbers, and return them with each cause before its effects, the oldest first.

    Only events that were recorded late move. Sorting all by time would mix up those of nodes whose clocks differ a little.
    """
    ordered: list[HistoryEntry] = []
    for entry in entries:
        position = len(ordered)
        while position and _happened_before(entry, ordered[position - 1]):
            position -= 1
        ordered.insert(position, entry)
    return ordered


def _happened_before(entry: HistoryEntry, recorded_earlier: HistoryEntry) -> bool:
    if entry.kind not in LATE_KINDS or entry.at > recorded_earlier.at:
        return False
    # A node's silence counts from its last report, after which it may have gone on for a second.
    return not (recorded_earlier.node == entry.node and recorded_earlier.kind in _SIGNS_OF_LIFE)


class OnlyCopiesResource(msgspec.Struct, frozen=True, kw_only=True):
    """The downloads whose files no other node has: their number, their size in bytes, and the names of the first few."""

    count: int
    total_bytes: int
    names: list[str]


class RouteResource(msgspec.Struct, frozen=True, kw_only=True):
    """The way by which some nodes reach another one."""

    nodes: list[NamedId]
    """The nodes that take this way. In a large cluster, the last route leaves this empty, and stands for all others."""
    network: str
    """`lan`, `vpn`, or `none` if there is no path."""
    address: str = ""
    """The IP address of the reached node, as these nodes see it."""
    call_back: bool = False
    """Whether the reached node opens the connections, because it is behind a firewall or NAT."""

    @property
    def description(self) -> str:
        """The way as a message, such as "on the LAN at 10.0.0.2"."""
        if self.network == "none":
            return "route.none"
        route = message("route.vpn" if self.network == "vpn" else "route.lan", address=self.address)
        return message("route.call_back", route=route) if self.call_back else route

    @property
    def origin(self) -> str:
        """The nodes as a message, such as "From nas and pi"."""
        return message("route.from", nodes=[node.name for node in self.nodes]) if self.nodes else "route.from_others"


class DiskResource(msgspec.Struct, frozen=True, kw_only=True):
    """A further disk that is mounted below a node's download folder."""

    dir: str
    """The disk's path below the download folder."""
    free: int
    total: int
    """The disk's size in bytes; 0 if its space is unknown."""
    available: bool
    """False while the disk is not mounted or can't be read."""


class NodeResource(msgspec.Struct, frozen=True, kw_only=True):
    """A node of the cluster with its latest status."""

    id: str
    name: str
    address: str
    port: int
    status: str
    """`online`, `busy`, `draining` or `offline`."""
    role: str
    """The node's part in Raft: `leader`, `voter` or `learner`."""
    tags: dict[str, str]
    """The tags that apply: `own_tags`, overridden by `changed_tags`."""
    total_slots: int
    used_slots: int
    download_speed: int
    """The bytes per second that the node gets from the internet."""
    upload_speed: int
    """The bytes per second that the node sends to the internet."""
    disk_free: int
    disk_total: int
    cpu_usage: float
    memory_usage: float
    uptime: float
    version: str
    aria2_version: str
    problem: str
    """Why the node takes no downloads, or empty."""
    last_seen: datetime | None
    drained_at_start: bool = False
    """Whether the node was started with the setting `drained`, and is still drained."""
    download_limit: int = 0
    """The download speed limit for all its downloads together, in bytes per second; 0 for none."""
    upload_limit: int = 0
    """The upload speed limit for all its downloads together, in bytes per second; 0 for none."""
    drain_until: datetime | None = None
    """Until when a `draining` node may finish its running downloads."""
    tasks_left: int = 0
    """The number of downloads that a `draining` node still waits for. You can stop the node once this is 0."""
    waits_for: list[str] = []
    """The ids of the first ten downloads that `tasks_left` counts."""
    peak_speed: int = 0
    """The node's highest recent download speed."""
    ui_port: int = 0
    https_url: str = ""
    """The URL of the node's API over HTTPS, or empty."""
    download_folder: str = ""
    """The node's download folder. The paths of finished files are relative to it."""
    problem_code: str = ""
    problem_values: Values = {}
    machine: str = "server"
    """`server` if the machine is always on, else `desktop` or `laptop`."""
    offline_reason: str = ""
    """Why the node is offline: `asleep`, `stopped`, or `unreachable` if it runs but lacks a network path. Else empty."""
    needed_for_majority: bool = False
    """Whether the other nodes would have no leader without this one, even after a normal stop.

    In lists of nodes, it is set only for those that are draining.
    """
    only_copies: OnlyCopiesResource | None = None
    """The downloads whose files no other node has; null if there are none.

    In lists of nodes, it is set only for those that are draining.
    """
    hf_cache: str = ""
    """The cache of Hugging Face in which the node links its models; empty if that is off."""
    node_timeout: float = 0.0
    """The seconds after which the downloads of an offline node move, while this node is the leader."""
    forget_after: float = 0.0
    """The seconds after which an offline node is removed, while this node is the leader."""
    aliases: list[str] = []
    """The node's former names and ids, which still mean this node in `deliver_to` and `node`."""
    away: bool = False
    """Whether the node is a laptop away from home that reaches its cluster through a VPN."""
    reached_by: list[RouteResource] = []
    """How the other nodes reach this one. It is empty for a node that doesn't run."""
    folder_id: str = ""
    """The id of the node's download folder. Nodes that share a folder have the same id."""
    stored_bytes: int = 0
    """The space that the downloads in the list take in the node's download folder, also while the node is offline.

    An incomplete folder counts with an estimate.
    """
    disks: list[DiskResource] = []
    """The further disks. `disk_free` and `disk_total` describe only the disk of the download folder itself."""
    own_tags: dict[str, str] = {}
    """The tags in the node's own settings."""
    changed_tags: dict[str, str | None] = {}
    """The tags that were set with `PATCH /nodes/{id}`. Null stands for a removed one."""
    lan_receive_speed: int = 0
    """The bytes per second that the node gets from other nodes."""
    lan_send_speed: int = 0
    """The bytes per second that the node sends to other nodes."""
    disk_id: str = ""
    """A value that is the same for all nodes whose download folders are on one disk. Count its `disk_free` only once."""

    @property
    def tag_origins(self) -> list[tuple[str, str]]:
        """Each tag as `KEY=VALUE`, with a message that says where it comes from. Removed tags of the node come last."""
        origins = [(f"{key}={value}", self._origin_of_tag(key)) for key, value in sorted(self.tags.items())]
        removed = (f"{key}={value}" for key, value in sorted(self.own_tags.items()) if key not in self.tags)
        return [*origins, *((tag, "node_tag.removed") for tag in removed)]

    def _origin_of_tag(self, key: str) -> str:
        if key not in self.changed_tags:
            return "node_tag.own"
        if key not in self.own_tags:
            return "node_tag.added"
        return message("node_tag.changed", tag=f"{key}={self.own_tags[key]}")

    @property
    def stays_drained(self) -> bool:
        """Whether the node has no tasks because of its setting `drained`. Nobody waits for that, so it needs no warning."""
        return self.drained_at_start and not self.tasks_left

    @property
    def shown_status(self) -> str:
        """`status` for people, who read the `offline_reason` instead of `offline` if there is one."""
        if self.status == "draining" and not self.tasks_left:
            return "drained"
        return self.offline_reason or self.status

    @property
    def stop_warnings(self) -> list[str]:
        """Messages about what the other nodes would miss if this node were switched off now."""
        warnings = [message("drain.majority", node=self.name)] if self.needed_for_majority else []
        if only := self.only_copies:
            size = format_size(only.total_bytes)
            warnings.append(message("drain.only_copies", node=self.name, n=only.count, size=size, names=only.names))
        return warnings


# The nodes also store `DayUsage` in the log and in snapshots.
class DayUsage(msgspec.Struct, frozen=True, kw_only=True):
    """The traffic of one day in bytes. In each table, the empty name stands for all that are not listed."""

    day: str
    """The date as YYYY-MM-DD."""
    nodes: dict[str, int] = {}
    """The downloaded bytes by the name of the node."""
    tags: dict[str, int] = {}
    """The downloaded bytes by tag, written as `KEY=VALUE`."""
    uplinks: dict[str, int] = {}
    """The downloaded and uploaded bytes by the name of the internet connection."""


class UplinkResource(msgspec.Struct, frozen=True, kw_only=True):
    """An internet connection that one or more nodes use."""

    name: str
    nodes: list[str]
    """The names of the nodes that use this connection."""
    used: int
    """The bytes transferred in this month."""
    cap: int
    """The data cap in bytes per month; 0 for none."""


class StatisticsResource(msgspec.Struct, frozen=True, kw_only=True):
    """The traffic by day and by internet connection: the response to `GET /statistics`."""

    today: date
    resets_on: date
    """The day on which the data caps reset."""
    uplinks: list[UplinkResource]
    days: list[DayUsage]
    """The latest 366 days with traffic, the oldest first."""


class SpeedHistoryResource(msgspec.Struct, frozen=True, kw_only=True):
    """The recent speeds of the cluster: the response to `GET /statistics/speeds`.

    Each list has one value in bytes per second for each second up to `until`, the oldest first.
    """

    until: datetime
    download_speeds: list[int]
    upload_speeds: list[int]
    nodes: dict[str, list[int]]
    """The download speeds of the nodes that have downloaded from the internet, by node id."""
    lan_speeds: list[int] = []
    """The traffic between the nodes, which the other lists don't include."""


class FolderResource(msgspec.Struct, frozen=True):
    """The absolute path of a download folder, and the names of the nodes that have theirs at this path."""

    path: str
    nodes: list[str]


class ClientSetupResource(msgspec.Struct, frozen=True, kw_only=True):
    """How aria2 clients reach the responding node, and where they find their files (`GET /clients`)."""

    node: NamedId
    host: str
    port: int
    https: bool
    local_only: bool
    """Whether only programs on the node's own machine can connect."""
    sleeps: bool
    """Whether the node's machine is not always on."""
    secret: str
    """The kind of secret that clients send: `token`, or `rpc_secret` if the node's setting of that name works, too."""
    folders: list[FolderResource]
    """The download folders in which the files of new downloads end up."""
    scattered: bool
    """Whether there are several `folders`, and each download ends up in only one of them."""
    path_aliases: list[str]
    seeding: dict[str, str]
    """The global options `seed-ratio` and `seed-time`, if they are set."""
    api_port: int = 0
    """The port of the whole API, which includes the mirror of Hugging Face. `port` may serve only aria2's RPC."""
    public_mirror: bool = False
    """Whether the mirror serves public models without a token."""


class OtherClusterResource(msgspec.Struct, frozen=True, kw_only=True):
    """Another cluster of the same name in this network."""

    id: str
    members: int
    """The number of its nodes."""
    nodes: list[str]
    """The names of those of its nodes that are visible from here."""


class InvitationResource(msgspec.Struct, frozen=True, kw_only=True):
    """An invitation with which one machine can join the cluster."""

    command: str
    """The command to run on that machine."""
    code: str
    """The secret part of `command`, which `POST /cluster/merge` takes by itself."""
    expires_at: datetime

    @property
    def install_command(self) -> str:
        """The command for a machine without a node. It installs the node as a service, which survives a restart."""
        return self.command.replace("ariacluster join ", "ariacluster service install --join ", 1)


class RecoveryResource(msgspec.Struct, frozen=True, kw_only=True):
    """The effects that `POST /cluster/recover` would have."""

    confirm: str
    """The value that the request must contain."""
    missing: list[NamedId]
    consequences: list[str]
    """The effects as English sentences for the user."""
    consequence_codes: list[str] = []
    """The message code of each of the `consequences`, for other languages."""
    consequence_values: list[Values] = []
    """The values for each of the `consequence_codes`."""
    tokens: list[str] = []
    """The names of the tokens that stay valid unless the request ends them. This node may have missed a revocation."""


class ClusterResource(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster as the responding node sees it."""

    id: str
    name: str
    mode: str
    """`locked` if the cluster has a password, and otherwise `private`. Strangers get nothing in either case."""
    leader: NamedId | None
    term: int
    voters: int
    members: int
    has_quorum: bool
    missing: list[NamedId] = []
    """The voters that the node cannot reach."""
    others: list[OtherClusterResource] = []
    """Other clusters of the same name in this network."""
    standalone: bool = False
    """Whether the node has had no leader for a few seconds, and so accepts and runs downloads by itself."""
    unsynced_tasks: int = 0
    """The number of downloads that the node has added, changed or removed without the cluster knowing yet."""
    private: bool = False
    """Whether the node is a laptop away from home, and serves only its own machine and the other nodes."""
    access_version: int = 0
    """A number that changes with the password, the tokens and the list of nodes."""
    removed: list[NamedId] = []
    """The latest nodes that were removed. Downloads and events may still have their ids."""

    @property
    def works_alone(self) -> bool:
        """Whether the node is standalone, or will be in a moment. The first of `StatusResource.problems` then says so."""
        return self.standalone or (self.voters > 0 and not self.has_quorum)


INTERNET = "internet"
"""The end of a flow that stands for all servers and torrent peers."""

CLIENTS = "clients"
"""The end of a flow that stands for the programs on other machines that read files from a node, or use its mirror."""

MAX_FLOW_TASKS = 10
"""The most downloads that a flow names."""


class FlowResource(msgspec.Struct, frozen=True, kw_only=True):
    """The traffic from one place to another. Each place is the id of a node, `internet` or `clients`."""

    source: str
    target: str
    speed: int
    tasks: list[str] = []
    """The ids of up to ten downloads whose bytes these are, the fastest first."""


class StatusResource(msgspec.Struct, frozen=True, kw_only=True):
    """The overview of the cluster: the response to `GET /status`."""

    node: NamedId
    cluster: ClusterResource
    active_workers: int
    """The number of nodes that are online."""
    total_tasks: int
    tasks_by_status: dict[str, int]
    system_load: float
    """`used_slots` as a share of `total_slots`, in percent."""
    download_speed: int
    """The bytes per second that all nodes get from the internet."""
    upload_speed: int
    """The bytes per second that all nodes send to the internet."""
    version: str
    problems: list[str] = []
    """Sentences about everything that needs your attention, the most urgent first."""
    problem_codes: list[str] = []
    problem_values: list[Values] = []
    revision: int = 0
    """A number that increases with every change of the replicated state."""
    speed_limit: int = 0
    """The limit that applies now to the downloads of all nodes together, in bytes per second; 0 for none."""
    slow_mode: bool = False
    """Whether slow mode is on, so that the setting `slow_speed_limit` applies."""
    needs_attention: int = 0
    """The number of downloads that can't go on without you, or have lost their files.

    The filter `status=attention` lists them.
    """
    attention_by_kind: dict[str, int] = {}
    """The number of downloads that need attention, by their field `attention`.

    Those that are `lost` count as completed in `tasks_by_status`.
    """
    lan_speed: int = 0
    """The bytes per second that the nodes send to each other. `download_speed` and `upload_speed` don't include them."""
    flows: list[FlowResource] = []
    """All traffic at this moment, with one entry for each direction between two places."""
    total_slots: int = 0
    """The number of downloads that can run at a time. A node that takes no downloads counts only with those that it runs."""
    used_slots: int = 0
