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
"""RFC 3339 with an offset: without one, the time would depend on the node's time zone."""

Limit = Annotated[int, msgspec.Meta(ge=0, le=2**50)]
"""Bytes, or bytes per second."""


class TaskCreate(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /tasks`. Exactly one of `url`, `urls` (mirrors of one file), `torrent` and `metalink` (documents in
    base64) is required.

    `dir` is relative to the download folder. `not_before`: earliest start. `paused`: wait until the task is resumed.
    `force`: add it even if another task downloads the same file. `deliver_to`: where the finished files should end up: a node,
    `here` for the node that gets the request,
    `KEY=VALUE` for all nodes with this tag, or `all`; by default on the node that downloads them. `copies`: how many
    nodes keep them, or `all`.
    """

    url: str | None = None
    urls: list[str] | None = None
    torrent: str | None = None
    metalink: str | None = None
    out: str | None = None
    dir: str = ""
    options: dict[str, Any] = {}
    headers: list[str] = []
    checksum: str | None = None
    priority: str = DEFAULT_PRIORITY
    tags: dict[str, str] = {}
    prefer_tags: dict[str, str] = {}
    node: str | None = None
    deliver_to: str | None = None
    copies: Copies | None = None
    max_attempts: int | None = None
    not_before: Moment | None = None
    paused: bool = False
    force: bool = False


class TaskPatch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of `PATCH /tasks/{id}` (RFC 7396): only the named fields change, null resets a field. A running download is
    restarted if necessary and keeps its partial data. To change the links, use `relink`."""

    out: str | msgspec.UnsetType | None = msgspec.UNSET
    dir: str | msgspec.UnsetType = msgspec.UNSET
    options: dict[str, Any] | msgspec.UnsetType = msgspec.UNSET
    headers: list[str] | msgspec.UnsetType = msgspec.UNSET
    checksum: str | msgspec.UnsetType | None = msgspec.UNSET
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
    """Whether these syncs download changed files again."""


class BatchRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /tasks/batch`: at most `MAX_BATCH` tasks, each accepted or refused on its own."""

    tasks: list[TaskCreate]


class ImportRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /tasks/import`: a list of links or an aria2 input file (`aria2c -i`) as text. `defaults`: fields
    for all tasks, without links."""

    text: str
    defaults: TaskCreate = TaskCreate()


class TaskFilter(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Selects tasks that match all given fields. `q`: part of the name or a link, ignoring case. `tag`: `KEY=VALUE` or
    `KEY`. `file_type`, `min_size` and `stored_on` (a node that has the files) select completed tasks.
    `name`: the exact name."""

    ids: list[str] = []
    status: list[str] = []
    node: str | None = None
    tag: list[str] = []
    q: str = ""
    name: str = ""
    file_type: str = ""
    min_size: Limit = 0
    stored_on: str = ""

    @property
    def chosen_node(self) -> str:
        """The name or id of the node to which the filter is limited, or empty. Bulk actions delete files only there."""
        return self.stored_on or self.node or ""


class BulkRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of `POST /tasks/bulk`: apply one of `TASK_BULK_ACTIONS` to all matching tasks. An empty filter is
    refused. `dry_run`: only report which tasks match, and how many bytes `delete` would free. `node`: where to `move`
    or `copy` them; finished files leave the node `matching.stored_on` or `matching.node`. `changes`: for `edit`."""

    action: str
    matching: TaskFilter
    node: str | None = None
    changes: TaskPatch | None = None
    dry_run: bool = False


class ShareRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of `POST /tasks/{id}/share`. `file`: number of the file, from 1; 0: all files as one archive. `expires_in`:
    seconds."""

    file: Annotated[int, msgspec.Meta(ge=0, le=10_000_000)] = 0
    expires_in: Annotated[int, msgspec.Meta(ge=MIN_SHARE_LIFETIME_S, le=MAX_SHARE_LIFETIME_S)] = (
        DEFAULT_SHARE_LIFETIME_S
    )


class MoveRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /tasks/{id}/move` and `/tasks/{id}/copy`: name or id of the node. `from`: the node that finished files
    leave when they are moved; by default, their first location."""

    node: str
    source: str | None = msgspec.field(default=None, name="from")


class RelinkRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /tasks/{id}/relink`: new links to the same file. Without `headers`, the current ones are kept, except
    cookies, tokens and other secrets if a link leads to another server, or is new and you lack the scope `admin`."""

    url: str | None = None
    urls: list[str] | None = None
    headers: list[str] | None = None


class SeedingRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `PUT /clients/seeding`. Torrents that aria2 clients add from now on seed until they reach the `ratio` (0: no
    limit) or for `minutes`, whichever comes first. Without both, they don't seed."""

    ratio: Annotated[float, msgspec.Meta(ge=0, le=1_000_000)] | None = None
    minutes: Annotated[float, msgspec.Meta(ge=0, le=10_000_000)] | None = None


class TrustRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /tasks/{id}/trust`. `hosts`: each `HOST[:PORT]` that gets the login besides the servers of the links.

    The task loses its stored logins and secret headers, because somebody else may have entered them. Give `user` and
    `password`, or `headers`, in their place.
    """

    hosts: list[str] = []
    user: str = ""
    password: str = ""
    headers: list[str] = []


class TransferRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /cluster/transfer`: name or id of the new leader; empty: any other voter."""

    node: str = ""


class DrainRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /nodes/{id}/drain`: seconds that running tasks get to finish."""

    finish_within: Annotated[float, msgspec.Meta(ge=0, le=30 * DAY_S)] = 0


class NodePatch(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of `PATCH /nodes/{id}`: only the named fields change. `slots` null: use the node's own configuration. Limits
    in bytes per second, 0 for none."""

    slots: Annotated[int, msgspec.Meta(ge=1, le=MAX_SLOTS)] | msgspec.UnsetType | None = msgspec.UNSET
    download_limit: Limit | msgspec.UnsetType = msgspec.UNSET
    upload_limit: Limit | msgspec.UnsetType = msgspec.UNSET


def _patch_type(setting: Setting) -> Any:
    """Return the type that a setting has in a patch."""
    if setting.kind == "text":
        return str | msgspec.UnsetType | None
    if setting.kind == "switch":
        return bool | msgspec.UnsetType | None
    limits = msgspec.Meta(ge=setting.least, le=setting.most)
    if setting.kind == "limits":
        return dict[str, Annotated[int, limits] | None] | msgspec.UnsetType
    number: Any = float if setting.kind == "duration" else int
    return Annotated[number, limits] | msgspec.UnsetType | None


_Settings: Any = msgspec.defstruct(
    "_Settings",
    [(name, _patch_type(setting), msgspec.UNSET) for name, setting in SETTINGS.items()],
    frozen=True,
    kw_only=True,
    forbid_unknown_fields=True,
    omit_defaults=True,
)


class SettingsPatch(_Settings):  # type: ignore[misc]
    """Body of `PATCH /settings` (RFC 7396): only the named fields change, null resets a field to its default or removes
    the limit of a server."""


class HomeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`home`: whether a laptop serves everybody on the network that it is on now."""

    home: bool = True


class RecoverRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`confirm`: id of the cluster that is abandoned."""

    confirm: str


class MergeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`into`: id of the other cluster, or its first characters; may be empty if there is only one. `code`: an
    invitation of that cluster, needed if either is locked. It admits the nodes that are online. `access_version`:
    from `GET /cluster`; the merge is refused if the members have changed since."""

    into: str = ""
    code: str = ""
    access_version: int | None = None
