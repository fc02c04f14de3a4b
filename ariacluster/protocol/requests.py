"""Bodies of API requests. Names are the original Aria Cluster's where it had one, so that its scripts keep working.

Sizes in bytes, speeds in bytes per second, times in RFC 3339 with their offset. Unknown fields are refused.
"""

from datetime import datetime
from typing import Annotated, Any

import msgspec

from ariacluster.domain.settings import DAY_S, MAX_SLOTS, SETTINGS, Setting
from ariacluster.domain.task_spec import DEFAULT_PRIORITY, Copies

MIN_SHARE_LIFETIME_S, DEFAULT_SHARE_LIFETIME_S, MAX_SHARE_LIFETIME_S = 60, DAY_S, 366 * DAY_S

Moment = Annotated[datetime, msgspec.Meta(tz=True)]
"""A time in RFC 3339 with an offset. Without the offset, it would depend on the node's time zone."""

Size = Annotated[int, msgspec.Meta(ge=0, le=2**50, extra={"unit": "size"})]
"""A size in bytes, within the range that requests may use."""

Speed = Annotated[int, msgspec.Meta(ge=0, le=2**50, extra={"unit": "speed"})]
"""A speed in bytes per second, within the range that requests may use."""


class TaskCreate(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A new download: the body of `POST /tasks`.

    Exactly one of `url`, `urls`, `torrent` and `metalink` is required.
    """

    url: str | None = None
    urls: list[str] | None = None
    """Several links to the same file (mirrors)."""
    torrent: str | None = None
    """A torrent file in base64."""
    metalink: str | None = None
    """A Metalink file in base64."""
    out: str | None = None
    """The name of the file."""
    dir: str = ""
    """The folder for the file, relative to the download folder."""
    options: dict[str, Any] = {}
    """Options of aria2 by name, such as `max-download-limit`."""
    headers: list[str] = []
    """Further HTTP headers, each as `Name: value`."""
    checksum: str | None = None
    """The expected checksum as `TYPE=HEX`, such as `sha-256=…`."""
    priority: str = DEFAULT_PRIORITY
    tags: dict[str, str] = {}
    """The tags that a node must have to run the download."""
    prefer_tags: dict[str, str] = {}
    """The tags that the node should have, if possible."""
    node: str | None = None
    """The name or id of the only node that may run the download."""
    deliver_to: str | None = None
    """Where the finished files should end up; by default on the node that downloads them.

    Give a node, `here` for the node that gets the request, `KEY=VALUE` for all nodes with this tag, or `all`.
    """
    copies: Copies | None = None
    """The number of nodes that keep the finished files, or `all`."""
    max_attempts: int | None = None
    not_before: Moment | None = None
    """The earliest start."""
    paused: bool = False
    """Whether the download waits until you resume it."""
    force: bool = False
    """Whether to add the download even if another one has the same file."""


class TaskPatch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Changes to a download: the body of `PATCH /tasks/{id}` (RFC 7396).

    Only the named fields change, and null resets a field. A running download is restarted if necessary and keeps its partial
    data. To change the links, use `relink`.
    """

    out: str | msgspec.UnsetType | None = msgspec.UNSET
    dir: str | msgspec.UnsetType = msgspec.UNSET
    options: dict[str, Any] | msgspec.UnsetType = msgspec.UNSET
    headers: list[str] | msgspec.UnsetType = msgspec.UNSET
    checksum: str | msgspec.UnsetType | None = msgspec.UNSET
    """If the download has failed because of its checksum, another one or null lets it go on with the file that it has."""
    priority: str | msgspec.UnsetType = msgspec.UNSET
    tags: dict[str, str | None] | msgspec.UnsetType = msgspec.UNSET
    prefer_tags: dict[str, str | None] | msgspec.UnsetType = msgspec.UNSET
    node: str | msgspec.UnsetType | None = msgspec.UNSET
    deliver_to: str | msgspec.UnsetType | None = msgspec.UNSET
    copies: Copies | msgspec.UnsetType | None = msgspec.UNSET
    max_attempts: int | msgspec.UnsetType | None = msgspec.UNSET
    not_before: Moment | msgspec.UnsetType | None = msgspec.UNSET
    sync_every: int | msgspec.UnsetType | None = msgspec.UNSET
    """For a folder or model: the seconds between two syncs, at least 60. Null or 0 turns them off."""
    sync_replaces: bool | msgspec.UnsetType = msgspec.UNSET
    """Whether the regular syncs download changed files again."""
    first: bool | msgspec.UnsetType = msgspec.UNSET
    """True makes a single download `urgent`, and moves it to the front of the queue, so that it gets the next free slot."""


class BatchRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Up to 10,000 new downloads, each accepted or refused on its own: the body of `POST /tasks/batch`."""

    tasks: list[TaskCreate]


class ImportRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """New downloads as text: the body of `POST /tasks/import`."""

    text: str
    """A list of links, or an aria2 input file (`aria2c -i`)."""
    defaults: TaskCreate = TaskCreate()
    """The fields for all these downloads, without links."""


class TaskFilter(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A filter that selects the downloads that match all given fields."""

    ids: list[str] = []
    status: list[str] = []
    node: str | None = None
    tag: list[str] = []
    """Tags, each as `KEY=VALUE` or `KEY`."""
    q: str = ""
    """A part of the name or of a link. Case doesn't matter."""
    name: str = ""
    """The exact name."""
    file_type: str = ""
    """Selects the completed downloads whose largest file has this type."""
    min_size: Size = 0
    """Selects the completed downloads with at least this many bytes."""
    stored_on: str = ""
    """Selects the completed downloads whose files this node has."""

    @property
    def chosen_node(self) -> str:
        """The name or id of the node to which the filter is limited, or empty. Bulk actions delete files only there."""
        return self.stored_on or self.node or ""


class BulkRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An action on all downloads that match a filter: the body of `POST /tasks/bulk`."""

    action: str
    """`pause`, `resume`, `retry`, `cancel`, `verify`, `remove`, `delete`, `move`, `copy`, `remove-copy` or `edit`."""
    matching: TaskFilter
    """The downloads to act on. An empty filter is refused."""
    node: str | None = None
    """The target of `move` or `copy`, or the node whose copies `remove-copy` deletes.

    In a move, finished files leave the node `matching.stored_on` or `matching.node`.
    """
    changes: TaskPatch | None = None
    """The changes for the action `edit`."""
    dry_run: bool = False
    """Whether to only report which downloads match, and how many bytes `delete` would free."""


class ShareRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request for a share link: the body of `POST /tasks/{id}/share`."""

    file: Annotated[int, msgspec.Meta(ge=0, le=10_000_000)] = 0
    """The number of the file, counted from 1; 0 for all files as one archive."""
    expires_in: Annotated[
        int, msgspec.Meta(ge=MIN_SHARE_LIFETIME_S, le=MAX_SHARE_LIFETIME_S, extra={"unit": "duration"})
    ] = DEFAULT_SHARE_LIFETIME_S
    """The seconds for which the link works."""


class MoveRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /tasks/{id}/move` and `/tasks/{id}/copy`."""

    node: str
    """The name or id of the node that gets the download or its files."""
    source: str | None = msgspec.field(default=None, name="from")
    """The node that finished files leave when they are moved; by default, their first location."""


class RelinkRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """New links to the same file: the body of `POST /tasks/{id}/relink`."""

    url: str | None = None
    urls: list[str] | None = None
    headers: list[str] | None = None
    """The new HTTP headers; without this field, the current ones are kept.

    Cookies, tokens and other secrets are not kept if a link leads to another server, or if it is new and you lack the scope
    `admin`.
    """


class SeedingRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How long the torrents that aria2 clients add from now on seed: the body of `PUT /clients/seeding`.

    Seeding ends at whichever limit comes first. If both fields are left out, the torrents don't seed.
    """

    ratio: Annotated[float, msgspec.Meta(ge=0, le=1_000_000)] | None = None
    """The uploaded bytes, as a multiple of the torrent's size, at which seeding ends; 0 for no limit."""
    minutes: Annotated[float, msgspec.Meta(ge=0, le=10_000_000)] | None = None
    """The time after which seeding ends."""


class TrustRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A new login for a failed download: the body of `POST /tasks/{id}/trust`.

    The download loses its stored logins and secret headers, because somebody else may have entered them. Give `user` and
    `password`, or `headers`, in their place.
    """

    hosts: list[str] = []
    """Each `HOST[:PORT]` that gets the login besides the servers of the links."""
    user: str = ""
    password: str = ""
    headers: list[str] = []


class ServerKeysRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The keys to accept from an SFTP server in place of the known ones: the body of `PUT /server-keys`."""

    server: str
    """The server as `sftp://HOST[:PORT]`."""
    fingerprints: list[str]
    """The fingerprint of each key as OpenSSH shows it: `SHA256:…`."""


class TransferRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to change the leader: the body of `POST /cluster/transfer`."""

    node: str = ""
    """The name or id of the new leader; empty for any other voter."""


class DrainRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /nodes/{id}/drain`."""

    finish_within: Annotated[float, msgspec.Meta(ge=0, le=30 * DAY_S, extra={"unit": "duration"})] = 0
    """The seconds that running downloads get to finish before they move to other nodes."""


class NodePatch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Changes to the limits and tags of a node: the body of `PATCH /nodes/{id}`. Only the named fields change."""

    slots: Annotated[int, msgspec.Meta(ge=1, le=MAX_SLOTS)] | msgspec.UnsetType | None = msgspec.UNSET
    """The number of parallel downloads; null to use the node's own configuration."""
    download_limit: Speed | msgspec.UnsetType = msgspec.UNSET
    """The node's download speed limit in bytes per second; 0 for none."""
    upload_limit: Speed | msgspec.UnsetType = msgspec.UNSET
    """The node's upload speed limit in bytes per second; 0 for none."""
    tags: dict[str, str | None] | msgspec.UnsetType | None = msgspec.UNSET
    """The tags to add or change; a tag with the value null is removed. These changes win over the node's own settings.

    Null instead of an object drops all changes, so that only the node's own tags apply.
    """


class ServerLogin(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A login to remember for a server: `user` and `password`, or `headers` with a token or cookie."""

    user: str = ""
    password: str = ""
    headers: list[str] = []


def _patch_type(setting: Setting) -> Any:
    """Return the type that a setting has in a patch."""
    if setting.kind == "text":
        return str | msgspec.UnsetType | None
    if setting.kind == "switch":
        return bool | msgspec.UnsetType | None
    limits = msgspec.Meta(ge=setting.least, le=setting.most, extra={"unit": setting.kind})
    if setting.kind == "limits":
        return dict[str, Annotated[int, limits] | None] | msgspec.UnsetType
    number: Any = float if setting.kind == "duration" else int
    return Annotated[number, limits] | msgspec.UnsetType | None


_Settings: Any = msgspec.defstruct(
    "_Settings",
    [
        *((name, _patch_type(setting), msgspec.UNSET) for name, setting in SETTINGS.items()),
        ("logins", dict[str, ServerLogin | None] | msgspec.UnsetType, msgspec.UNSET),
    ],
    frozen=True,
    kw_only=True,
    forbid_unknown_fields=True,
    omit_defaults=True,
)
"""A struct with one optional field for each cluster setting. `SettingsPatch` gives it a name and a description."""


class SettingsPatch(_Settings):  # type: ignore[misc]
    """Changes to the cluster settings: the body of `PATCH /settings` (RFC 7396).

    Only the named fields change. Null resets a field to its default, or removes the limit of a server.

    `logins` names servers, such as `https://example.org`. A login is remembered for that server, null forgets it, and `{}`
    retries one that was refused. Everybody who may add downloads can then fetch from that server.
    """


class HomeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /cluster/home`."""

    home: bool = True
    """Whether a laptop serves everybody on the network that it is on now."""


class RecoverRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /cluster/recover`."""

    confirm: str
    """The id of the cluster that is abandoned."""
    end_tokens: bool = False
    """Whether to end the tokens of all browsers and programs, except the one that this request has."""


class MergeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to move this cluster into another one: the body of `POST /cluster/merge`."""

    into: str = ""
    """The id of the other cluster, or its first characters. It may be empty if there is only one other cluster."""
    code: str = ""
    """An invitation of the other cluster. It admits the nodes that are online."""
    access_version: int | None = None
    """The value from `GET /cluster`. The merge is refused if the list of nodes has changed since."""
