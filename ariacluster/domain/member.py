"""Cluster members, their addresses and their limits."""

import ipaddress
import re
from collections.abc import Iterable
from typing import Literal

import msgspec

UNKNOWN_FREE = 2**52
"""The free bytes of a disk that doesn't tell them. Every download fits, and only a failed write shows that it is full."""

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


MAX_ALIASES = 16
"""A container may get a new host name with every start."""

DEFAULT_SLOTS = 5
"""Simultaneous downloads of a node, as in aria2."""

DEFAULT_NODE_TIMEOUT_S = 20.0
DEFAULT_FORGET_AFTER_S = 604_800.0

DRAINED_AT_START = 0
"""The `drain_until` of a node that its own setting `drained` has drained."""


MachineKind = Literal["server", "desktop", "laptop"]
"""A server is always on. A desktop sleeps. A laptop sleeps and visits other networks."""


class NodeLimits(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Limits that users set on a running node. `slots` None: use the node's own configuration. Speed limits in bytes
    per second for all its downloads together, 0 for no limit."""

    slots: int | None = None
    download_limit: int = 0
    upload_limit: int = 0


class Member(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A node as recorded in the cluster. The id never changes; name, addresses and the rest may.

    `address:port` is its API, `raft_address` (`host:port`) its Raft port. `slots`: from its own configuration;
    `ClusterSettings.slots_of` returns the effective number.
    `command_version`: newest command version that it understands (`COMMAND_VERSION`). `ui_port`: port of its
    web app, 0 if it has none. `download_folder`: where it saves finished files, as an absolute path.
    `folder_marker`: the id in that folder's marker. `folder_away`: it has missed the marker for `node_timeout`.

    `lost_since`: when the leader last heard from it (ms since the epoch), 0 while it is online. `vote_released`: it shut
    down and gave up its vote until it is back. `drain_until`: deadline to finish its running tasks while it is drained
    (ms since the epoch), None if it is not.
    """

    id: str
    name: str
    address: str
    port: int
    raft_address: str
    slots: int = DEFAULT_SLOTS
    tags: dict[str, str] = {}
    version: str = ""
    witness: bool = False
    """Only in old logs and snapshots. Such a node is read as one that was started drained."""
    command_version: int = 1
    joined_at: int = 0
    lost_since: int = 0
    vote_released: bool = False
    drain_until: int | None = None
    limits: NodeLimits = NodeLimits()
    ui_port: int = 0
    https_url: str = ""
    """`https://HOST:PORT` of its API, or empty without HTTPS. With it, its web app uses HTTPS at the same host."""
    download_folder: str = ""
    folder_marker: str = ""
    folder_away: bool = False
    machine: MachineKind = "server"
    booted_at: int = 0
    """When its machine was started (ms since the epoch)."""
    suspended: bool = False
    """Whether it gave up its vote because its machine went to sleep."""
    certificate: bytes = b""
    """Its TLS certificate (DER), which never changes."""
    has_password: bool = False
    """Whether its own settings have a password. It never serves an open cluster, so the cluster can't be unlocked."""
    joining: bool = False
    """Whether it was admitted, but has not registered yet."""
    removing: bool = False
    """Whether it has to hand over its vote, because it is about to be removed."""
    aliases: tuple[str, ...] = ()
    """Its former names, and the ids of the nodes that it has succeeded; the oldest first."""
    node_timeout: float = DEFAULT_NODE_TIMEOUT_S
    forget_after: float = DEFAULT_FORGET_AFTER_S
    """These two are its own settings, in seconds. They apply while it leads, unless the cluster sets them."""
    hf_cache: str = ""
    """The cache of Hugging Face in which it links its models, or empty."""

    def __post_init__(self) -> None:
        if self.witness:
            msgspec.structs.force_setattr(self, "witness", False)
            msgspec.structs.force_setattr(self, "drain_until", DRAINED_AT_START)

    @property
    def is_drained_at_start(self) -> bool:
        """Whether it is drained for good, not because somebody is about to switch it off."""
        return self.drain_until == DRAINED_AT_START

    @property
    def sleeps(self) -> bool:
        """Whether it is normal for its machine to go to sleep."""
        return self.machine != "server"

    @property
    def api_address(self) -> str:
        """`host:port` of its API."""
        return host_port(self.address, self.port)

    @property
    def api_url(self) -> str:
        """The URL of its API for users, with HTTPS if it has that."""
        return self.https_url or f"http://{self.api_address}"

    @property
    def ui_url(self) -> str:
        """The URL of its web app, or empty."""
        return f"{self.api_url.rpartition(':')[0]}:{self.ui_port}" if self.ui_port else ""

    @property
    def folder(self) -> str:
        """The id of its download folder, the same for all nodes that share it."""
        return self.folder_marker or self.id

    @property
    def absence(self) -> str:
        """What it means if the node is offline: `asleep` and `stopped` are normal, `offline` is not. Most machines that
        sleep can't announce it, so their silence counts as sleep."""
        if self.vote_released:
            return "asleep" if self.suspended else "stopped"
        return "offline" if self.machine == "server" else "asleep"

    @property
    def references(self) -> tuple[str, ...]:
        """Everything that means this node in a task or a setting."""
        return self.id, self.name, *self.aliases

    def with_aliases(self, aliases: Iterable[str]) -> "Member":
        """Return the record with further aliases."""
        unique = dict.fromkeys(alias for alias in (*self.aliases, *aliases) if alias not in (self.id, self.name))
        return msgspec.structs.replace(self, aliases=tuple(unique)[-MAX_ALIASES:])

    def may_run(self, node: str | None, tags: Iterable[tuple[str, str]]) -> bool:
        """Return whether the node has all these tags and is `node` (id or name; None: any node)."""
        return (node is None or node in self.references) and all(self.tags.get(key) == value for key, value in tags)

    def registered(self, known: "Member") -> "Member":
        """Return the record after the node registers again: fields that the cluster sets are taken from `known`."""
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
    """The id of its download folder."""
    removed_at: int = 0
    """In ms since the epoch."""
    deliver_to: str | None = None
    """Where the files go that were meant for it: another target, `STAY`, or its own name to wait for a new node of that name.
    None if no user has decided that."""

    @classmethod
    def of(cls, member: Member, removed_at: int) -> "RemovedMember":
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
        """Everything that has meant this node in a task or a setting."""
        return self.id, self.name, *self.aliases

    @property
    def is_awaited(self) -> bool:
        """Whether its files wait for a new node of its name."""
        return self.deliver_to == self.name
