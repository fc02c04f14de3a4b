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
"""Bytes. The largest torrents have a few MB, and aria2 refuses larger Metalinks ("Maximum length exceeded")."""

MAX_TEXT = MAX_DOCUMENT // 3 * 4
"""Characters of the largest document in base64 (RFC 4648, section 4)."""

MAX_NAME_CHARS = 255


class Document(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """A torrent or Metalink that the nodes store.

    `kind`: `torrent` or `metalink`. `digest`: SHA-256 in hex, by which nodes fetch it. `size`: bytes of the selected
    files, 0 if unknown. `info_hash`: of a torrent, in hex. `has_secrets`: its links contain passkeys, tokens or passwords.
    `mirrors`: the first links without secrets, if the task is one file of a Metalink; only to show them.
    """

    kind: str
    digest: str
    name: str
    size: int = 0
    info_hash: str = ""
    has_secrets: bool = False
    mirrors: tuple[str, ...] = ()

    @property
    def link(self) -> str:
        """URL that represents the document in `TaskSpec.urls`."""
        if self.info_hash:
            return f"magnet:?xt=urn:btih:{self.info_hash}&dn={quote(self.name, safe='')}"
        return f"urn:sha256:{self.digest}"


def digest_of(data: bytes) -> str:
    """Return the SHA-256 in hex. Slow for large documents: do not call it on the event loop."""
    return hashlib.sha256(data).hexdigest()


class Priority(IntEnum):
    LOW = 0
    NORMAL = 1
    HIGH = 2
    URGENT = 3


PRIORITIES = tuple(priority.name.lower() for priority in Priority)
"""The names in the API, lowest first."""

DEFAULT_PRIORITY = Priority.NORMAL.name.lower()

Copies = int | Literal["all"]
"""Number of nodes that keep the files of a task."""


HERE = "here"
"""In requests, `deliver_to` may be this word. Tasks store the id of the node instead."""


class ClientPaths(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """A task's paths as an aria2 client has spelled them; only for answers. `root`: its name for the download folder. `dir` and
    `out`: its options, empty if they are not set or outdated. `folder`: where `dir` is, relative to the download folder."""

    root: str
    dir: str = ""
    folder: str = ""
    out: str = ""


class Selection(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The files of a folder that match `include` (all if it is empty), but not `exclude`. See `path_patterns`."""

    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()


class GroupSpec(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """Where a group has its files from. `source`: the kind of server, such as `index` or `huggingface`; empty for a list of
    links. `include`, `exclude`: see `path_patterns`; a model may also include a tag such as `:Q4_K_M`.
    `revision`: the commit of its latest listing, if the source has one."""

    source: str = ""
    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    earlier: tuple[Selection, ...] = ()
    """The patterns of earlier requests, if they select further files and can't be merged with `include` and `exclude`."""
    revision: str = ""
    listing: StoredListing = StoredListing()
    tree: str = ""
    """For a model: the digest of a page with all files of `revision`, selected or not. The mirror answers from it without the
    internet. Empty if the link names only a part of the repository, or if its files need several pages."""
    is_mirrored: bool = False
    """The mirror has added the group. It has the files of one commit that programs have asked for."""
    refs: tuple[str, ...] = ()
    """For a mirrored group: the branches and tags under which programs have asked for its commit."""
    gone: tuple[int, ...] = ()
    """The numbers of the files that stay in the folder, although `revision` no longer has them."""
    is_mixed: bool = False
    """Even without those, its files are not all those of `revision`."""


MIN_SYNC_INTERVAL_S = MINUTE
"""Each check lists the whole folder at its server, and looks at its files on every keeper."""

MAX_SYNC_INTERVAL_S = 366 * DAY

FIRST_SYNC_RETRY_S = 5 * MINUTE
"""The time until a failed check is repeated. It doubles with each failure, up to the interval."""

MAX_DOUBLINGS = 20
"""With so many, the time is longer than any interval."""


class SyncSchedule(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The user's request to sync a group regularly."""

    interval_s: int
    replaces: bool = False
    """Changed files are downloaded again."""


class SyncCheck(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The result of comparing a group with its source, at the time that its schedule asks for."""

    at: int
    """In ms since the epoch."""
    problem: str = ""
    """A message that says why the group is not up to date."""
    failures: int = 0
    """The number of checks in a row that have failed."""
    must_repeat: bool = False
    """It has found a problem, which a user may have solved since."""


def sync_delay_ms(schedule: SyncSchedule, check: SyncCheck) -> int:
    """Return the time between this check and the next one."""
    if check.must_repeat:
        return 0
    seconds = max(MIN_SYNC_INTERVAL_S, min(schedule.interval_s, MAX_SYNC_INTERVAL_S))
    if check.failures > 0:
        seconds = min(seconds, FIRST_SYNC_RETRY_S << min(check.failures - 1, MAX_DOUBLINGS))
    return 1000 * seconds


class Listed(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """A file as a listing describes it. `size` in bytes, None if unknown. `version`: a date or ETag that changes
    with the file, empty if there is none."""

    size: int | None = None
    version: str = ""


class TaskSpec(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The user's request, validated by `task_validation`.

    Paths are relative to the node's download folder. `max_attempts` 0: as in `ClusterSettings`. `not_before`: ms since
    the epoch, 0 for at once. `deliver_to`, `copies`: see `copy_placement`. `document`: an upload; `urls`
    then has only its `link`.
    """

    urls: tuple[str, ...]
    out: str | None = None
    dir: str = ""
    options: dict[str, str] = {}
    headers: tuple[str, ...] = ()
    checksum: str | None = None
    priority: Priority = Priority.NORMAL
    tags: dict[str, str] = {}
    prefer_tags: dict[str, str] = {}
    node: str | None = None
    max_attempts: int = 0
    not_before: int = 0
    document: Document | None = None
    deliver_to: str | None = None
    copies: Copies | None = None
    from_rpc: bool = False
    """True if an aria2 client has added the task."""
    client_paths: ClientPaths | None = None
    group: GroupSpec | None = None
    """Makes the task a group: one download with many files. `urls` is then the link of the folder, or empty for a named list,
    and `out` is the folder's name in `dir`."""
    listed: Listed | None = None
    """Set in the request for one file of a group, which is saved as it is. No task has it."""
    sync_schedule: SyncSchedule | None = None
    """Only for a group with a link."""

    @property
    def path(self) -> str:
        """`dir` and `out` together: the folder of a group, or the path of a listed file."""
        return "/".join(filter(None, (self.dir, self.out)))


def spec_hash(spec: TaskSpec) -> int:
    """Return a hash that identifies this spec."""
    return int.from_bytes(blake2b(msgspec.msgpack.encode(spec), digest_size=8).digest())


def spec_size(spec: TaskSpec) -> int:
    """Return the bytes that this spec takes in the log."""
    return len(msgspec.msgpack.encode(spec))
