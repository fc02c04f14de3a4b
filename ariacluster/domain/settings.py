"""Cluster settings. They are replicated, so that every leader uses the same ones.

A setting is declared once, as a field of `ClusterSettings`. The API, the command line and the form of the web app are
derived from it.
"""

from collections.abc import Collection
from enum import IntEnum, StrEnum
from hashlib import blake2b
from typing import Annotated, Any, Literal, NamedTuple, get_origin, get_type_hints

import msgspec

from ariacluster import units
from ariacluster.domain.event_kinds import shown_kind
from ariacluster.domain.member import DEFAULT_SLOTS, Member
from ariacluster.messages import message

MIN_FREE = 1_000_000_000
"""The default for the bytes that stay free on every disk, because a node must be able to write its log."""

DAY_S = 86_400
MIN_FORGET_AFTER_S = 60
MAX_FORGET_AFTER_S = 3_660 * DAY_S

MAX_SLOTS = 1_000

DEFAULT_UPLINK = "default"
"""The name of the internet connection of all nodes that have no tag `uplink`."""


# These four limits keep the settings within one log entry.
MAX_ORIGINS = 64
"""The most servers in the setting `origin_limits`."""

MAX_ORIGIN_CHARS = 255
MAX_TEXT_CHARS = 1_000
MAX_TARGETS = 5
"""The most URLs in the setting `notify`."""


class Strategy(StrEnum):
    """How a node is chosen among those that can run a download."""

    LEAST_LOADED = "least_loaded"
    ROUND_ROBIN = "round_robin"
    RANDOM = "random"
    TAGS = "tags"


class SlowMode(StrEnum):
    """Whether the slow speed limit applies. With `AUTO`, it applies during the setting `slow_hours`."""

    AUTO = "auto"
    ON = "on"
    OFF = "off"


class Setting(NamedTuple):
    """The description of a cluster setting, from which the API, the command line and the web app derive theirs."""

    help: str
    kind: Literal["text", "number", "size", "speed", "duration", "switch", "limits"] = "number"
    """How users write the value.

    A size is stored in bytes, a speed in bytes per second, and a duration in seconds. A switch is on or off, and `limits` has
    one number per server.
    """
    least: float = 0
    """The lowest value that users can set. Values in the log are not checked against it."""
    most: float = 2**53
    """The highest value that users can set. Values in the log are not checked against it."""
    is_sensitive: bool = False
    """Whether the setting directs traffic, files or secrets, silences notifications, or removes nodes or downloads.

    Logs of version 0.1.0 record who has set these, and reset them. So the mark of an existing setting must not change.
    """
    needs_owner: bool = False
    """Whether logs of version 0.1.0 refuse a change of the setting by a request without a credential."""


class RememberedLogin(msgspec.Struct, frozen=True, kw_only=True):
    """A login that the cluster sends to one server, for all downloads that have none of their own."""

    secret: str
    """The user name, password and headers. They are stored encrypted, and shown as `***`."""
    header: str = ""
    """The name of the header that has the token or cookie; empty for a user name and password."""
    saved_at: int
    """When the login was entered or retried, in ms since the epoch."""
    refused_link: str = ""
    """The link for which the server has refused the login, which is then not sent any more; empty while it works."""


class TorrentUse(IntEnum):
    """A task's use of BitTorrent, which decides the nodes that may run it."""

    NONE = 0
    FILE = 1
    """The task fetches a .torrent file. Its site learns the node's address, unless a proxy hides it."""
    PEERS = 2
    """The task talks to peers, trackers or the DHT, from which no proxy hides the node's address."""
    PEERS_DESPITE_PROXY = 3
    """As `PEERS`, for a task that has a proxy of its own."""


class ClusterSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that apply to all nodes.

    Sizes are in bytes, and durations in seconds. Where a setting is null, each node uses its own configuration.
    """

    strategy: Annotated[
        Strategy,
        Setting(f"how the node for a download is chosen: {', '.join(strategy.value for strategy in Strategy)}", "text"),
    ] = Strategy.LEAST_LOADED
    speed_limit: Annotated[int, Setting("download speed of all nodes together; 0: unlimited", "speed")] = 0
    slow_speed_limit: Annotated[
        int, Setting("download speed of all nodes together in slow mode", "speed", least=1_000)
    ] = 1_000_000
    slow_mode: Annotated[
        SlowMode,
        Setting(
            "whether slow_speed_limit applies: auto (during slow_hours), or on or off until those next begin or end",
            "text",
        ),
    ] = SlowMode.AUTO
    slow_hours: Annotated[str, Setting("when slow mode is on: mon-fri 08:00-17:00, sat 10:00-12:00", "text")] = ""
    upload_limit: Annotated[int, Setting("upload speed of all nodes together; 0: unlimited", "speed")] = 0
    data_cap: Annotated[
        str,
        Setting("data to download per month; NAME=SIZE for the nodes with the tag uplink=NAME: 1TB, lte=20GB", "text"),
    ] = ""
    data_cap_day: Annotated[int, Setting("day of the month on which data caps reset", least=1, most=28)] = 1
    relay: Annotated[
        bool, Setting("idle nodes with another uplink tag fetch parts of running downloads: on or off", "switch")
    ] = True
    time_zone: Annotated[
        str,
        Setting(
            "time zone for slow_hours, data caps and statistics, such as Europe/Berlin; empty: each node's own", "text"
        ),
    ] = ""
    notify: Annotated[
        str, Setting("where to send notifications: https://, ntfy:// or mailto:// URLs", "text", is_sensitive=True)
    ] = ""
    notify_on: Annotated[
        str,
        Setting(
            "kinds of events that cause a notification; setting notify adds node_problem and login_refused",
            "text",
            is_sensitive=True,
        ),
    ] = "task_completed,task_failed,node_lost"
    origin_connections: Annotated[
        int, Setting("connections of all nodes to each server; 0: unlimited", most=1_000_000)
    ] = 0
    origin_limits: Annotated[
        dict[str, int],
        Setting(
            "connections of all nodes to a certain server: origin_limits.HOST=N; 0: unlimited", "limits", most=1_000_000
        ),
    ] = {}
    min_free: Annotated[int, Setting("minimum free disk space on each node", "size")] = MIN_FREE
    max_attempts: Annotated[int, Setting("attempts per download, unless it sets its own", least=1, most=100)] = 5
    retry_delay: Annotated[
        float,
        Setting("delay before the second attempt of a download; doubles for each further one", "duration", most=DAY_S),
    ] = 2.0
    max_retry_delay: Annotated[
        float, Setting("maximum delay between two attempts of a download", "duration", most=DAY_S)
    ] = 300.0
    stall_timeout: Annotated[
        float,
        Setting(
            "a download without progress for this time gives its slot to a waiting one", "duration", least=1, most=DAY_S
        ),
    ] = 180.0
    node_timeout: Annotated[
        float | None,
        Setting(
            "downloads of an offline node move to other nodes after at most this time", "duration", least=2, most=DAY_S
        ),
    ] = None
    forget_after: Annotated[
        float | None,
        Setting(
            "an offline node is removed from the cluster after this time",
            "duration",
            least=MIN_FORGET_AFTER_S,
            most=MAX_FORGET_AFTER_S,
            is_sensitive=True,
        ),
    ] = None
    max_downloads: Annotated[int, Setting("parallel downloads of all nodes together; 0: one for each slot")] = 0
    slots: Annotated[
        int | None, Setting("parallel downloads per node, unless set for the node", least=1, most=MAX_SLOTS)
    ] = None
    deliver_to: Annotated[
        str | None,
        Setting(
            "where to save finished files, unless the download sets its own: a node, KEY=VALUE for a tag, or all",
            "text",
            is_sensitive=True,
        ),
    ] = None
    delivery_rules: Annotated[
        str,
        Setting(
            "where to save downloads with a certain tag, or how many copies to keep: kind=film: nas, kind=backup: 2",
            "text",
            is_sensitive=True,
        ),
    ] = ""
    torrent_nodes: Annotated[
        str,
        Setting(
            "only this node or tag may use BitTorrent; empty: all at home without a proxy",
            "text",
        ),
    ] = ""
    """The nodes that may use BitTorrent. One node is stored by its id, and shown by its name."""
    path_aliases: Annotated[
        str,
        Setting(
            "other paths by which aria2 clients know the download folder: /mnt/nas, /data", "text", is_sensitive=True
        ),
    ] = ""
    hf_endpoint: Annotated[
        str,
        Setting(
            "address of a Hugging Face mirror; empty: the node's HF_ENDPOINT, or huggingface.co",
            "text",
            is_sensitive=True,
            needs_owner=True,
        ),
    ] = ""
    hf_token: Annotated[
        str,
        Setting(
            "token of Hugging Face with which the mirror gets gated models",
            "text",
            is_sensitive=True,
            needs_owner=True,
        ),
    ] = ""
    """The token of Hugging Face for gated models. It is stored encrypted, and shown as `***`."""
    public_mirror: Annotated[
        bool,
        Setting(
            "the mirror serves public models to the LAN without a token: on or off",
            "switch",
            is_sensitive=True,
            needs_owner=True,
        ),
    ] = False
    keep_finished: Annotated[
        int,
        Setting(
            "finished downloads that stay in the list; at 10000, also all that have files; 0: all",
            is_sensitive=True,
        ),
    ] = 10_000
    rpc_options: dict[str, str] = {}
    """aria2 options that RPC clients have set for all downloads that they add. Their secrets are encrypted."""
    slow_mode_until: int = 0
    """When `slow_mode` returns to `auto`, in ms since the epoch; 0: never. The node sets it from `slow_hours`."""
    logins: dict[str, RememberedLogin] = {}
    """The remembered logins, by server: `scheme://host`, with the port if it is unusual."""

    @property
    def notify_targets(self) -> list[str]:
        """The URLs in `notify`, each encrypted after its scheme."""
        return [target for target in self.notify.split(" ") if target]

    @property
    def alias_paths(self) -> list[str]:
        """The paths in `path_aliases`."""
        return [path.strip() for path in self.path_aliases.split(",") if path.strip()]

    def limit_of(self, origin: str) -> int:
        """Return the limit of connections to `origin` (`host:port`) over all nodes; 0: no limit."""
        host, _, _ = origin.rpartition(":")
        return self.origin_limits.get(origin, self.origin_limits.get(host, self.origin_connections))

    def is_torrent_node(self, member: Member) -> bool:
        """Return whether `torrent_nodes` is empty or names the member. A machine that replaces a node may lack its VPN."""
        key, is_tag, value = self.torrent_nodes.partition("=")
        if is_tag:
            return member.tags.get(key) == value
        return self.torrent_nodes in ("", member.id)

    def torrent_obstacle(self, member: Member, use: TorrentUse) -> str:
        """Return the clause that says why the member may not use BitTorrent in this way; empty if it may.

        This is the one rule for downloading, seeding and the DHT. The nodes that `torrent_nodes` names may do all of it, and
        no others. Without that setting, a node may unless it would bypass a proxy, or is away from home.
        """
        if use is TorrentUse.NONE:
            return ""
        if self.torrent_nodes:
            return "" if self.is_torrent_node(member) else message("bittorrent.not_named", node=member.name)
        if use is TorrentUse.FILE:
            return ""
        if use is TorrentUse.PEERS_DESPITE_PROXY:
            return "bittorrent.own_proxy"
        if member.has_proxy:
            return message("bittorrent.proxy", node=member.name)
        return message("bittorrent.away", node=member.name) if member.away else ""

    def slots_of(self, member: Member) -> int:
        """Return how many tasks the member runs at a time.

        The limit that users have set for this node comes first, then the cluster's setting, then the node's configuration.
        """
        if member.limits.slots is not None:
            return member.limits.slots
        if self.slots is not None:
            return self.slots
        if member.slots == DEFAULT_SLOTS and self.max_downloads > DEFAULT_SLOTS:
            # A node with the default number of slots gets `max_downloads` slots instead, so that the cluster can run that many
            # downloads even if only this node is online.
            return min(self.max_downloads, MAX_SLOTS)
        return member.slots

    def changed_fields(self, before: ClusterSettings) -> list[str]:
        """Return the names of the fields that differ."""
        return [name for name in self.__struct_fields__ if getattr(self, name) != getattr(before, name)]


def settings_hash(settings: ClusterSettings) -> int:
    """Return a hash that identifies these settings, never 0."""
    # The log stores such hashes. Defaults are left out, so that a hash stays valid when a later version adds a setting.
    changed = {name: getattr(settings, name) for name in settings.changed_fields(type(settings)())}
    return int.from_bytes(blake2b(msgspec.msgpack.encode(changed), digest_size=8).digest()) or 1


SETTINGS: dict[str, Setting] = {
    name: hint.__metadata__[0]
    for name, hint in get_type_hints(ClusterSettings, include_extras=True).items()
    if get_origin(hint) is Annotated
}
"""The settings that users change by name."""

SECRET_SETTINGS = ("notify", "hf_token")
"""The settings that are stored encrypted, and whose values no event shows."""


def setting_text(name: str, value: Any) -> str:
    """Return the value of a setting as users write it."""
    kind = SETTINGS[name].kind
    if value is None:
        return ""
    if name == "notify_on":
        return ",".join(map(shown_kind, value.split(",")))
    if kind == "size":
        return units.exact_size(value)
    if kind == "speed" and value:
        return f"{units.exact_size(value)}/s"
    if kind == "duration":
        return units.exact_duration(value)
    if kind == "switch":
        return "on" if value else "off"
    return str(value)


RPC_OPTION = "rpc_options."
"""The prefix of an aria2 option in `sensitive_values`. Each counts as a setting, because clients set them one by one."""


def sensitive_values(settings: ClusterSettings) -> dict[str, str]:
    """Return the sensitive settings that differ from their defaults, by name. See `Setting.is_sensitive`."""
    changed = settings.changed_fields(ClusterSettings())
    values = {
        name: str(getattr(settings, name)) for name in changed if name in SETTINGS and SETTINGS[name].is_sensitive
    }
    return values | {RPC_OPTION + name: value for name, value in sorted(settings.rpc_options.items())}


def with_defaults_for(settings: ClusterSettings, names: Collection[str]) -> ClusterSettings:
    """Return the settings with the named ones reset to their defaults. `names` are keys of `sensitive_values`."""
    defaults = {name: getattr(ClusterSettings(), name) for name in names if name in SETTINGS}
    options = {name: value for name, value in settings.rpc_options.items() if RPC_OPTION + name not in names}
    return msgspec.structs.replace(settings, rpc_options=options, **defaults)


def needs_owner(name: str) -> bool:
    """Return `Setting.needs_owner` for any field of the settings."""
    return name == "logins" or (name in SETTINGS and SETTINGS[name].needs_owner)
