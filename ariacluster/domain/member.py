"""Cluster members, their addresses and their limits."""

import ipaddress
import re
from collections.abc import Iterable
from typing import Annotated, Literal

import msgspec

UNKNOWN_FREE = 2**52
"""The free bytes assumed for a disk that reports none. Every download fits, and only a failed write shows that it is full."""

_ADDRESS = re.compile(r"(?:([0-9.]{7,15})|\[([0-9A-Fa-f:.]{2,45}(?:%[A-Za-z0-9_.-]{1,15})?)\]):([0-9]{1,5})")

_BLANK_LETTERS = "\u115f\u1160\u3164\uffa0"
"""The Hangul fillers, which count as letters but look like a space."""

MAX_NAME_CHARS = 63

NAME_PATTERN = rf"\A(?!-)(?:(?![{_BLANK_LETTERS}])[\w.-]){{1,{MAX_NAME_CHARS}}}\Z"
"""Matches the name of a node or cluster. It is one word, so that a stranger's name can't pass for a part of our advice."""

WORD_PATTERN = r"\A[0-9A-Za-z_.:%+-]{0,64}\Z"
"""Matches the other texts that a node says about itself, such as an id, a version or an IP address."""


def is_name(text: str) -> bool:
    """Return whether a node or cluster may have this name."""
    return re.match(NAME_PATTERN, text) is not None


def substitute_name(name: str, node_id: str) -> str:
    """Return the name that a node gets if another one has `name`, such as `raspberrypi-3fa2`.

    It has the start of the id instead of a counter, so that nodes that join at the same time get different names.
    """
    suffix = f"-{node_id[:4]}"
    return name.removesuffix(suffix)[: MAX_NAME_CHARS - len(suffix)] + suffix


def is_word(text: str) -> bool:
    """Return whether the text matches `WORD_PATTERN`."""
    return re.match(WORD_PATTERN, text) is not None


def host_port(address: str, port: int) -> str:
    """Return `host:port`, with IPv6 addresses in brackets."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def parse_address(text: str) -> tuple[str, int]:
    """Split `host:port` into IP address and port. Raises `ValueError` unless the host is the IP address of one machine."""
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


MAX_ADDRESSES = 8
"""The most addresses that a member registers: enough for a cable, Wi-Fi and two VPNs, each with IPv4 and IPv6."""

MAX_ALIASES = 16
"""The most former names and ids that a member keeps. A container may get a new host name with every start."""

DEFAULT_SLOTS = 5
"""The default number of simultaneous downloads of a node, as in aria2."""

DEFAULT_NODE_TIMEOUT_S = 20.0

_STORED_FORGET_AFTER_S = 604_800.0
"""The value of `Member.forget_after` in a record that leaves it out. It was the default of version 0.1.0."""

DRAINED_AT_START = 0
"""The value of `Member.drain_until` for a node that was started with the setting `drained`."""


MachineKind = Literal["server", "desktop", "laptop"]
"""The kind of a node's machine: a server is always on, a desktop sleeps, and a laptop also visits other networks."""


class NodeLimits(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The limits and tags that users have set on a running node. They win over the node's own settings."""

    slots: int | None = None
    """The number of simultaneous downloads; None to use the node's own configuration."""
    download_limit: int = 0
    """The download speed of all the node's downloads together, in bytes per second; 0 for no limit."""
    upload_limit: int = 0
    """The upload speed of all the node's downloads together, in bytes per second; 0 for no limit."""
    tags: dict[str, str | None] = {}
    """The tags that users have added or changed. None removes a tag that the node has in its own settings."""


class Member(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A node as the replicated state records it. Its id never changes; its name, addresses and the rest may."""

    id: str
    name: str
    address: str
    """The IP address for people: that on the LAN, if the machine has one. Other nodes try all `addresses`."""
    port: int
    """The port of the node's API at `address`."""
    raft_address: str
    """The `host:port` at which the node takes Raft connections."""
    slots: int = DEFAULT_SLOTS
    """The simultaneous downloads in the node's own configuration. `ClusterSettings.slots_of` has the effective number."""
    own_tags: dict[str, str] = {}
    """The tags in the node's own settings. `tags` has those that apply."""
    version: str = ""
    command_version: int = 1
    """The newest version of the log's commands that the node understands (`COMMAND_VERSION`)."""
    joined_at: int = 0
    lost_since: int = 0
    """When the leader last heard from an offline node, in ms since the epoch; 0 while the node is online."""
    vote_released: bool = False
    """Whether the node has shut down and given up its vote until it is back."""
    drain_until: int | None = None
    """For a drained node: until when it may finish its running tasks, in ms since the epoch. None for other nodes."""
    limits: NodeLimits = NodeLimits()
    ui_port: int = 0
    """The port of the node's web app; 0 if it has none."""
    https_url: str = ""
    """`https://HOST:PORT` of the node's API, or empty without HTTPS. If it is set, the web app uses HTTPS at that host, too."""
    download_folder: str = ""
    """The absolute path at which the node saves finished files."""
    folder_marker: str = ""
    """The id in the marker file of the download folder. Nodes that share a folder have the same."""
    folder_away: bool = False
    """Whether the marker of the download folder has been missing for `node_timeout`, as when its disk is not mounted."""
    machine: MachineKind = "server"
    booted_at: int = 0
    """When the node's machine was started, in ms since the epoch."""
    suspended: bool = False
    """Whether the node gave up its vote because its machine went to sleep."""
    certificate: bytes = b""
    """The node's TLS certificate (DER), which never changes."""
    has_password: bool = False
    """Whether the node's own settings have a password. Such a node prevents `cluster unlock`."""
    has_proxy: bool = False
    """Whether the node's settings or environment have a proxy for its downloads."""
    joining: bool = False
    """Whether the node was admitted to the cluster, but has not registered yet."""
    removing: bool = False
    """Whether the node has to hand over its vote, because it is about to be removed."""
    aliases: tuple[str, ...] = ()
    """The node's former names, and the ids of the nodes that it has replaced; the oldest first."""
    node_timeout: float = DEFAULT_NODE_TIMEOUT_S
    """The node's own setting `node_timeout` in seconds. It applies while the node leads, unless the cluster sets one."""
    forget_after: float = _STORED_FORGET_AFTER_S
    """The node's own setting `forget_after` in seconds; 0: never. It applies while it leads, unless the cluster sets one."""
    hf_cache: str = ""
    """The cache of Hugging Face in which the node links its models, or empty."""
    addresses: tuple[str, ...] = ()
    """The IP addresses at which other members may reach the node: at most `MAX_ADDRESSES`, with those of tunnels last."""
    away: bool = False
    """Whether the node is a laptop away from home that reaches its cluster through a tunnel."""
    firewall: Annotated[str, msgspec.Meta(max_length=255)] = "linux"
    """The kind of its machine's firewall, which decides the advice to open it: `linux`, `windows` or `macos`."""

    @property
    def tags(self) -> dict[str, str]:
        """The tags that apply: those of the node's own settings, with the changes that users have made."""
        if not self.limits.tags:
            return self.own_tags
        merged = self.own_tags | self.limits.tags
        return {key: value for key, value in merged.items() if value is not None}

    @property
    def has_valid_texts(self) -> bool:
        """Whether the id, names, version and addresses are single words, so that messages can quote them."""
        names = self.name, *self.aliases
        words = self.id, self.version, self.address, *self.addresses
        return all(map(is_name, names)) and all(map(is_word, words))

    @property
    def is_drained_at_start(self) -> bool:
        """Whether the node is drained permanently by its setting `drained`, and not because it is about to be switched off."""
        return self.drain_until == DRAINED_AT_START

    @property
    def sleeps(self) -> bool:
        """Whether it is normal for the node's machine to go to sleep."""
        return self.machine != "server"

    @property
    def api_address(self) -> str:
        """The `host:port` of the node's API."""
        return host_port(self.address, self.port)

    @property
    def api_addresses(self) -> tuple[str, ...]:
        """Each `host:port` at which other members may reach the node's API, the best first."""
        return tuple(host_port(address, self.port) for address in self.addresses[:MAX_ADDRESSES] or [self.address])

    @property
    def raft_port(self) -> int:
        """The port at which the node takes Raft connections."""
        return int(self.raft_address.rpartition(":")[2])

    @property
    def api_url(self) -> str:
        """The URL of the node's API for users, with HTTPS if the node has that."""
        return self.https_url or f"http://{self.api_address}"

    @property
    def ui_url(self) -> str:
        """The URL of the node's web app, or empty."""
        return f"{self.api_url.rpartition(':')[0]}:{self.ui_port}" if self.ui_port else ""

    @property
    def folder(self) -> str:
        """The id of the node's download folder, the same for all nodes that share the folder."""
        return self.folder_marker or self.id

    @property
    def absence(self) -> str:
        """The status to show while the node is offline: `asleep` and `stopped` are normal, `offline` is not.

        Most machines that sleep can't announce it, so their silence counts as sleep.
        """
        if self.vote_released:
            return "asleep" if self.suspended else "stopped"
        return "offline" if self.machine == "server" else "asleep"

    @property
    def references(self) -> tuple[str, ...]:
        """The id, name and aliases by which a task or a setting may name this node."""
        return self.id, self.name, *self.aliases

    def with_aliases(self, aliases: Iterable[str]) -> Member:
        """Return the member with further aliases, of which it keeps the latest `MAX_ALIASES`."""
        unique = dict.fromkeys(alias for alias in (*self.aliases, *aliases) if alias not in (self.id, self.name))
        return msgspec.structs.replace(self, aliases=tuple(unique)[-MAX_ALIASES:])

    def may_run(self, node: str | None, tags: Iterable[tuple[str, str]]) -> bool:
        """Return whether the node has all these tags and is `node` (id or name; None: any node)."""
        return (node is None or node in self.references) and all(self.tags.get(key) == value for key, value in tags)

    def registered(self, known: Member) -> Member:
        """Return the record of a node that registers again: its new values, plus those that the cluster has set in `known`."""
        return msgspec.structs.replace(
            self,
            joined_at=known.joined_at,
            lost_since=known.lost_since,
            folder_away=known.folder_away,
            drain_until=known.drain_until,
            limits=known.limits,
            removing=known.removing,
            aliases=known.aliases,
        ).with_aliases([known.name])


STAY = ""
"""The value of `RemovedMember.deliver_to` that leaves files on the node that downloads them."""


class RemovedMember(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A node that was removed from the cluster. Tasks and settings may still name it."""

    id: str
    name: str
    aliases: tuple[str, ...] = ()
    tags: dict[str, str] = {}
    folder: str = ""
    """The id of the node's download folder."""
    removed_at: int = 0
    """When the node was removed, in ms since the epoch."""
    deliver_to: str | None = None
    """Where the files go that were meant for the removed node; None if no user has decided that.

    The value is another target, `STAY`, or the node's own name to wait for a new node of that name.
    """

    @classmethod
    def of(cls, member: Member, removed_at: int) -> RemovedMember:
        """Return the record that remains of a member that is removed at `removed_at` (ms since the epoch)."""
        return cls(
            id=member.id,
            name=member.name,
            aliases=member.aliases,
            tags=member.tags,
            folder=member.folder,
            removed_at=removed_at,
        )

    @property
    def references(self) -> tuple[str, ...]:
        """The id, name and aliases by which a task or a setting may still name this node."""
        return self.id, self.name, *self.aliases

    @property
    def is_awaited(self) -> bool:
        """Whether the files that were meant for this node wait for a new node of the same name."""
        return self.deliver_to == self.name
