"""The API's responses about nodes and the cluster: status, history, statistics, invitations and recovery.

Units and translatable texts follow the conventions in `task_resources.py`.
"""

from datetime import date, datetime

import msgspec

from ariacluster.messages import Values, message
from ariacluster.units import format_size


class NamedId(msgspec.Struct, frozen=True):
    id: str
    name: str


class HistoryEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An event of the cluster, with the same `seq` on every node.

    `kind` is stable and meant for programs (`task_completed`, `node_lost`, `leader_elected` …), `text` is a sentence
    for users. `requested_by`: the client that asked for it, empty if the cluster acted by itself. `count`: number of
    tasks; `task` is the first of them.
    """

    seq: int
    at: datetime
    kind: str
    text: str
    task: str | None = None
    task_name: str | None = None
    node: str | None = None
    node_name: str | None = None
    requested_by: str = ""
    count: int = 1
    text_code: str = ""
    text_values: Values = {}


class OnlyCopiesResource(msgspec.Struct, frozen=True, kw_only=True):
    """The downloads whose files no other node has: their number, their size in bytes, and the names of the first few."""

    count: int
    total_bytes: int
    names: list[str]


class NodeResource(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster member with its latest status.

    `problem`: why it takes no tasks, or empty. Speed limits in bytes per second for all its downloads together, 0 for
    none. `peak_speed`: highest recent speed. While `draining`, it may finish its running tasks until `drain_until`; it
    can be stopped once `tasks_left` is 0, and `waits_for` has the ids of the first ten of those tasks.
    The paths of finished files are relative to its `download_folder`. `https_url`: its API over HTTPS, or empty.

    `machine`: `server` if it is always on, else `desktop` or `laptop`. `offline_reason`: `asleep` or `stopped` if it is
    offline and that is normal, else empty. `node_timeout`, `forget_after`: the seconds that apply while it is the leader.

    `witness`: it was started with the setting `drained`, and is still drained.

    Before you switch it off: `needed_for_majority` means that the others would have no leader even after a normal stop.
    `only_copies` is null if there are none. Lists of nodes have these two only for nodes that are draining.
    """

    id: str
    name: str
    address: str
    port: int
    status: str
    role: str
    tags: dict[str, str]
    total_slots: int
    used_slots: int
    download_speed: int
    upload_speed: int
    disk_free: int
    disk_total: int
    cpu_usage: float
    memory_usage: float
    uptime: float
    version: str
    aria2_version: str
    problem: str
    last_seen: datetime | None
    drained_at_start: bool = msgspec.field(default=False, name="witness")
    """Whether its own setting `drained` has drained it."""
    download_limit: int = 0
    upload_limit: int = 0
    drain_until: datetime | None = None
    tasks_left: int = 0
    waits_for: list[str] = []
    peak_speed: int = 0
    ui_port: int = 0
    https_url: str = ""
    download_folder: str = ""
    problem_code: str = ""
    problem_values: Values = {}
    machine: str = "server"
    offline_reason: str = ""
    needed_for_majority: bool = False
    only_copies: OnlyCopiesResource | None = None
    hf_cache: str = ""
    """The cache of Hugging Face in which it links its models; empty if that is off."""
    node_timeout: float = 0.0
    forget_after: float = 0.0
    aliases: list[str] = []
    """Its former names and ids, which still mean this node in `deliver_to` and `node`."""

    @property
    def stays_drained(self) -> bool:
        """Whether it is empty because its settings say so. Nobody waits for that, and it needs no warning."""
        return self.drained_at_start and not self.tasks_left

    @property
    def shown_status(self) -> str:
        """`status` for people, who read `asleep` or `stopped` instead of `offline` if that is the reason."""
        if self.status == "draining" and self.stays_drained:
            return "drained"
        return self.offline_reason or self.status

    @property
    def stop_warnings(self) -> list[str]:
        """Messages about what the others would miss if it were switched off now."""
        warnings = [message("drain.majority", node=self.name)] if self.needed_for_majority else []
        if only := self.only_copies:
            size = format_size(only.total_bytes)
            warnings.append(message("drain.only_copies", node=self.name, n=only.count, size=size, names=only.names))
        return warnings


# The nodes also store this in the log and in snapshots.
class DayUsage(msgspec.Struct, frozen=True, kw_only=True):
    """Bytes of one `day` (YYYY-MM-DD). `nodes`, `tags`: downloaded, by name and by `KEY=VALUE`. `uplinks`: downloaded and
    uploaded. An empty name stands for all that are not listed."""

    day: str
    nodes: dict[str, int] = {}
    tags: dict[str, int] = {}
    uplinks: dict[str, int] = {}


class UplinkResource(msgspec.Struct, frozen=True, kw_only=True):
    """An internet connection with the names of its nodes, its bytes in this month, and its data cap; 0: none."""

    name: str
    nodes: list[str]
    used: int
    cap: int


class StatisticsResource(msgspec.Struct, frozen=True, kw_only=True):
    """`GET /statistics`. `days`: the latest 366 with traffic, oldest first. `resets_on`: when data caps reset."""

    today: date
    resets_on: date
    uplinks: list[UplinkResource]
    days: list[DayUsage]


class SpeedHistoryResource(msgspec.Struct, frozen=True, kw_only=True):
    """`GET /statistics/speeds`: bytes per second, for each second up to `until`, oldest first. `nodes`: the download speeds of
    the nodes that had traffic, by id."""

    until: datetime
    download_speeds: list[int]
    upload_speeds: list[int]
    nodes: dict[str, list[int]]


class FolderResource(msgspec.Struct, frozen=True):
    """The absolute path of a download folder, and the names of the nodes that have theirs at this path."""

    path: str
    nodes: list[str]


class ClientSetupResource(msgspec.Struct, frozen=True, kw_only=True):
    """`GET /clients`: how aria2 clients reach the responding node, and where they find their files.

    `local_only`: other machines can't connect. `sleeps`: its machine is not always on. `secret`: the kind that clients have
    to send: `none`, `rpc_secret` or `token`. `folders`: where the files of new downloads end up. `scattered`: each download
    ends up in only one of several folders. `seeding`: the global options `seed-ratio` and `seed-time`, if they are set.
    """

    node: NamedId
    host: str
    port: int
    https: bool
    local_only: bool
    sleeps: bool
    secret: str
    folders: list[FolderResource]
    scattered: bool
    path_aliases: list[str]
    seeding: dict[str, str]
    api_port: int = 0
    """The port for everything else, such as the mirror of Hugging Face. `port` may be one that serves only the RPC."""


class OtherClusterResource(msgspec.Struct, frozen=True, kw_only=True):
    """Another cluster of the same name in this network: number of members, and names of those that are visible."""

    id: str
    members: int
    nodes: list[str]


class InvitationResource(msgspec.Struct, frozen=True, kw_only=True):
    """An invitation for one machine: run `command` there. It contains `code`, which `POST /cluster/merge` takes by itself."""

    command: str
    code: str
    expires_at: datetime

    @property
    def install_command(self) -> str:
        """The command for a machine without a node. It starts one that outlasts the terminal and a restart."""
        return self.command.replace("ariacluster join ", "ariacluster service install --join ", 1)


class RecoveryResource(msgspec.Struct, frozen=True, kw_only=True):
    """The effects of `POST /cluster/recover`, in sentences for the user. `confirm`: value that the request must
    contain."""

    confirm: str
    missing: list[NamedId]
    consequences: list[str]
    consequence_codes: list[str] = []
    consequence_values: list[Values] = []
    """These two are the `consequences` as messages, for other languages."""


class ClusterResource(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster as the responding node sees it. `mode`: `open` or `locked`. `missing`: voters that it cannot reach. `others`:
    other clusters of the same name. `standalone`: it has had no leader for a few seconds, so it accepts and runs downloads
    by itself. `unsynced_tasks`: tasks that it has added, changed or removed since, which the cluster doesn't know yet.
    `private`: it is a laptop away from home, and serves only its own machine and the members. `access_version` changes
    with the password, the tokens and the members."""

    id: str
    name: str
    mode: str
    leader: NamedId | None
    term: int
    voters: int
    members: int
    has_quorum: bool
    missing: list[NamedId] = []
    others: list[OtherClusterResource] = []
    standalone: bool = False
    unsynced_tasks: int = 0
    private: bool = False
    access_version: int = 0
    removed: list[NamedId] = []
    """The latest nodes that were removed. Tasks and events may still have their ids."""

    @property
    def works_alone(self) -> bool:
        """Whether the node is standalone, or will be in a moment. The first problem of its status then says so."""
        return self.standalone or (self.voters > 0 and not self.has_quorum)


class StatusResource(msgspec.Struct, frozen=True, kw_only=True):
    """`GET /status`: overview of the cluster. `system_load`: used share of all slots in percent. `problems`: what needs
    the user's attention, the most urgent first. `revision` increases with every change of the replicated state. `speed_limit`:
    for the downloads of all nodes together now, in bytes per second; 0: none. `slow_mode`: whether it is the slow one."""

    node: NamedId
    cluster: ClusterResource
    active_workers: int
    total_tasks: int
    tasks_by_status: dict[str, int]
    system_load: float
    download_speed: int
    upload_speed: int
    version: str
    problems: list[str] = []
    problem_codes: list[str] = []
    problem_values: list[Values] = []
    revision: int = 0
    speed_limit: int = 0
    slow_mode: bool = False
    needs_attention: int = 0
    """The number of tasks that can't go on without you, or have lost their files. The filter `status=attention` lists them."""
    attention_by_kind: dict[str, int] = {}
    """The same tasks by their field `attention`. Those that are `lost` are among the completed ones in `tasks_by_status`."""
