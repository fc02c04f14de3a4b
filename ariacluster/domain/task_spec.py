"""The request behind a task: its links, options and targets, an uploaded document, and the source and schedule of a group."""

import hashlib
from enum import IntEnum
from hashlib import blake2b
from typing import Literal
from urllib.parse import quote

import msgspec

from ariacluster.domain.listing import StoredListing
from ariacluster.units import DAY, MINUTE

MAX_DOCUMENT = 15 * 1024 * 1024
"""The size limit in bytes for a torrent or Metalink file.

The largest torrents have a few MB, and aria2 refuses larger Metalinks ("Maximum length exceeded").
"""

MAX_TEXT = MAX_DOCUMENT // 3 * 4
"""The length in characters of the largest torrent or Metalink in base64 (RFC 4648, section 4)."""

MAX_NAME_CHARS = 255


class Document(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """A reference to a torrent or Metalink file that the nodes store. The content itself is not in the log."""

    kind: str
    """`torrent` or `metalink`."""
    digest: str
    """The SHA-256 of the document in hex, by which nodes fetch it from each other."""
    name: str
    size: int = 0
    """The bytes of the selected files that the document describes; 0 if unknown."""
    info_hash: str = ""
    """For a torrent: its info hash in hex."""
    has_secrets: bool = False
    """Whether the links in the document contain passkeys, tokens or passwords."""
    tracker_hosts: tuple[str, ...] = ()
    """For a torrent with secrets: the hosts of its first trackers. They tell a new passkey from a file of another site."""
    mirrors: tuple[str, ...] = ()
    """If the task is one file of a Metalink: its first links, without secrets. They are only for display."""

    @property
    def link(self) -> str:
        """The URL that stands for the document in `TaskSpec.urls`: a magnet link or `urn:sha256:DIGEST`."""
        if self.info_hash:
            return f"magnet:?xt=urn:btih:{self.info_hash}&dn={quote(self.name, safe='')}"
        return f"urn:sha256:{self.digest}"


def digest_of(data: bytes) -> str:
    """Return the SHA-256 in hex. Slow for large documents: do not call it on the event loop."""
    return hashlib.sha256(data).hexdigest()


class Priority(IntEnum):
    """The priority of a task in the queue. A higher value starts first."""

    LOW = 0
    NORMAL = 1
    HIGH = 2
    URGENT = 3


PRIORITIES = tuple(priority.name.lower() for priority in Priority)
"""The names of the priorities in the API, the lowest first."""

DEFAULT_PRIORITY = Priority.NORMAL.name.lower()

Copies = int | Literal["all"]
"""The number of nodes that keep the files of a task."""


HERE = "here"
"""The value of `deliver_to` that means the node that gets the request. Tasks store the id of that node instead."""


class ClientPaths(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """A task's paths as an aria2 client has spelled them. They are kept only so that answers use the same spelling."""

    root: str
    """The path by which the client knows the download folder."""
    dir: str = ""
    """The option `dir` as the client has sent it; empty if it is not set, or the task's folder was changed since."""
    folder: str = ""
    """The folder that `dir` means, relative to the download folder."""
    out: str = ""
    """The option `out` as the client has sent it; empty if it is not set, or the task's path was changed since."""


class Selection(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The files of a folder that match `include` (all if it is empty), but not `exclude`. See `path_patterns`."""

    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()


MAX_COMMITS = 8
"""A group of the hub mirror remembers so many commits, and so many manifests of Ollama, so that the task stays small."""


class StoredCommit(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A commit that the hub mirror has served, and can serve again without the internet."""

    id: str
    tree: str = ""
    """The digest of a stored page that lists all its files. Empty until that is stored, or if they need several pages."""
    refs: dict[str, int] = {}
    """The branches and tags that have led to it, each with a time at which the hub said so (ms since the epoch)."""
    is_public: bool = False
    """Whether the hub has called the repository public when it served this commit, and not the opposite since."""
    manifest: str = ""
    """If the commit stands for a model of Ollama: its manifest as JSON. See `extras/hub_mirror/ollama_manifests.py`."""


class GroupSpec(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The source of a group (one task with many files, such as a folder or model), and which of its files are wanted."""

    source: str = ""
    """The kind of server, such as `index` or `huggingface`; empty for a list of links."""
    include: tuple[str, ...] = ()
    """Patterns for the wanted paths (see `path_patterns`); empty for all. A model may also have a tag such as `:Q4_K_M`."""
    exclude: tuple[str, ...] = ()
    """Patterns for the paths that are left out."""
    earlier: tuple[Selection, ...] = ()
    """The patterns of earlier requests, if they select further files and can't be merged with `include` and `exclude`."""
    revision: str = ""
    """For a model: the commit to which all files of the listing belong."""
    revision_at: int = 0
    """When the model has moved to `revision`, as that sync's `listed_at`. A later sync may have left it there."""
    listing: StoredListing = StoredListing()
    tree: str = ""
    """For a model: the digest of a stored page that lists all files of `revision`, selected or not.

    The hub mirror answers from that page without the internet. Empty if the link names only a part of the repository, or if its
    files need several pages.
    """
    is_for_hub_mirror: bool = False
    """Whether the Hugging Face mirror has added the group. It then has the files that programs asked for, at `COMMIT/PATH`."""
    commits: tuple[StoredCommit, ...] = ()
    """For a group of the hub mirror, instead of `revision` and `tree`: its last commits, the latest first."""


MIN_SYNC_INTERVAL_S = MINUTE
"""The shortest interval of regular syncs. Each lists the whole folder at its server, and checks the files on every keeper."""

MAX_SYNC_INTERVAL_S = 366 * DAY

FIRST_SYNC_RETRY_S = 5 * MINUTE
"""The time until a failed sync check is repeated. It doubles with each failure, up to the interval."""

MAX_DOUBLINGS = 20
"""How often `FIRST_SYNC_RETRY_S` is doubled at most. By then, the delay is longer than any sync interval."""


class SyncSchedule(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The user's request to sync a group regularly."""

    interval_s: int
    replaces: bool = False
    """Whether the syncs download changed files again."""
    _may_not_move_users_files: bool = msgspec.field(default=False, name="spares_users_files")

    @property
    def may_move_users_files(self) -> bool:
        """False if somebody other than an owner or `admin` has set `replaces`; see `Naming.may_move_users_files`."""
        return not self._may_not_move_users_files

    def with_replaces(self, replaces: bool, *, may_move_users_files: bool) -> SyncSchedule:
        """Return the schedule with a user's new choice of `replaces`, and with that user's permission."""
        return SyncSchedule(self.interval_s, replaces, replaces and not may_move_users_files)


class SyncCheck(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The result of comparing a group with its source, at the time that its schedule asks for."""

    at: int
    """The time of the check, in ms since the epoch."""
    problem: str = ""
    """A message that says why the group is not up to date."""
    failures: int = 0
    """The number of checks in a row that have failed."""
    must_repeat: bool = False
    """Whether the next check is due at once, because a user may have solved the problem that this one has found."""


def sync_delay_ms(schedule: SyncSchedule, check: SyncCheck) -> int:
    """Return the time between this check and the next one: the interval, or less after a failure."""
    if check.must_repeat:
        return 0
    seconds = max(MIN_SYNC_INTERVAL_S, min(schedule.interval_s, MAX_SYNC_INTERVAL_S))
    if check.failures > 0:
        seconds = min(seconds, FIRST_SYNC_RETRY_S << min(check.failures - 1, MAX_DOUBLINGS))
    return 1000 * seconds


class Listed(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The size and version of one file, as the listing of its group has them."""

    size: int | None = None
    """The size in bytes; None if unknown."""
    version: str = ""
    """A date or ETag that changes with the file; empty if there is none."""


class TaskSpec(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The user's request for a download, as `task_validation` has checked it. `TaskCreate` explains the common fields."""

    urls: tuple[str, ...]
    """The mirrors of one file. For an uploaded document, the only entry is `Document.link`."""
    out: str | None = None
    dir: str = ""
    """The folder for the files, relative to the node's download folder."""
    options: dict[str, str] = {}
    headers: tuple[str, ...] = ()
    checksum: str | None = None
    priority: Priority = Priority.NORMAL
    tags: dict[str, str] = {}
    prefer_tags: dict[str, str] = {}
    node: str | None = None
    max_attempts: int = 0
    """The limit of attempts; 0 to use the one in `ClusterSettings`."""
    not_before: int = 0
    """The earliest start in ms since the epoch; 0 for at once."""
    document: Document | None = None
    """The torrent or Metalink that was uploaded instead of a link."""
    deliver_to: str | None = None
    """The nodes on which the finished files must end up: a node, `KEY=VALUE` or `all`. See `copy_placement`."""
    copies: Copies | None = None
    """The number of nodes that keep the finished files. See `copy_placement`."""
    from_rpc: bool = False
    """True if an aria2 client has added the task."""
    client_paths: ClientPaths | None = None
    group: GroupSpec | None = None
    """The source and selection of files if the task is a group: one download with many files.

    `urls` is then the link of the folder, or empty for a named list, and `out` is the folder's name in `dir`.
    """
    listed: Listed | None = None
    """The listed size and version, if this spec requests one file of a group.

    Such a file is saved as it is, even if it is a torrent. No stored task has the field.
    """
    sync_schedule: SyncSchedule | None = None
    """The regular syncs that the user has asked for. Only a group with a link can have them."""
    may_use_logins: bool = False
    """Whether requests for this spec get remembered logins. The node that makes them sets this; no stored task has it."""

    @property
    def path(self) -> str:
        """`dir` and `out` together: the folder of a group, or the path of a listed file."""
        return "/".join(filter(None, (self.dir, self.out)))

    @property
    def destination(self) -> str:
        """The folder that gets the files, relative to the download folder. It decides which disk needs the space."""
        return self.path if self.group else self.dir


def spec_hash(spec: TaskSpec) -> int:
    """Return a hash that identifies this spec."""
    return int.from_bytes(blake2b(msgspec.msgpack.encode(spec), digest_size=8).digest())


def spec_size(spec: TaskSpec) -> int:
    """Return the bytes that this spec takes in the log."""
    return len(msgspec.msgpack.encode(spec))
