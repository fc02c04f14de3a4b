"""Requests and responses for adding a group: a folder, a model or a named list of links. Sizes in bytes.

Once it is added, a group is a task with `TaskResource.group`, and the routes for tasks take its id.
"""

import msgspec

from ariacluster.messages import Values
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.task_resources import SkippedResource, TaskResource

LISTING_TIMEOUT_S = 600.0
"""A node gives up a listing after this time, so clients must wait longer than for other requests."""

MAX_TREE_ENTRIES = 5_000
MAX_NAMED_PATHS = 100
MAX_NAMED_SKIPPED = 1_000


class GroupCreate(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of `POST /groups` and `/groups/preview`. Exactly one of `url` (a folder, or `hf://ORG/MODEL`) and `text` (a list of
    links, as for an import) is required. If the group exists, it is synchronized.

    `name`: of the group and of its folder in `defaults.dir`; a list needs one. `include`, `exclude`: patterns for paths in the
    folder. `defaults`: fields for all files, without links; a token is the header `Authorization: Bearer …`, and `force` adds
    files that don't fit. `hub`: the address of a Hugging Face mirror, by default from the settings; a request with a
    token must name it. `replace`: download changed files again. `listing`: from a preview, to use the same listing if the
    node still has it. `detect`: fail with `not_a_folder` unless the first response clearly is a listing.
    """

    url: str | None = None
    text: str | None = None
    name: str | None = None
    include: list[str] = []
    exclude: list[str] = []
    defaults: TaskCreate = TaskCreate()
    hub: str = ""
    replace: bool = False
    listing: str = ""
    detect: bool = False
    sync_every: int | None = None
    """The seconds between later syncs; 0 ends them, and null changes nothing. `replace` turns on replacing for them, too."""


class HubResource(msgspec.Struct, frozen=True, kw_only=True):
    """The server from which a new group gets its model."""

    address: str


class SyncRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of `POST /groups/{id}/sync`. `replace`: download changed files again. `dry_run`: only report the changes.
    `force`: add files that don't fit. `exclude`: patterns for files that the group no longer needs; none is deleted. A list of
    links has no source, so it can only be synchronized with `exclude`."""

    replace: bool = False
    dry_run: bool = False
    force: bool = False
    exclude: list[str] = []


class Paths(msgspec.Struct, frozen=True, kw_only=True):
    """Some files of a group: their number, their known size, and the first 100 paths in its folder."""

    count: int = 0
    total_bytes: int = 0
    paths: list[str] = []


class Changes(msgspec.Struct, frozen=True, kw_only=True):
    """How the source differs from a group. `new` files are downloaded, and so are `retried` ones, which have failed or are
    missing on disk. `changed` files are only downloaded with `replace`. Files that are `gone` from the source stay.
    `renamed`: those of the new files whose path at the source can't be used, by the path that they get.
    `unverified_count`: those of the unchanged files for which the server gave no checksum, date or ETag to compare.
    `mixed_count`: files that come from the latest commit of a model, while its changed files keep an older one."""

    new: Paths = Paths()
    retried: Paths = Paths()
    changed: Paths = Paths()
    gone: Paths = Paths()
    renamed: Paths = Paths()
    unchanged_count: int = 0
    unverified_count: int = 0
    mixed_count: int = 0
    dropped: Paths = Paths()
    """Files that were not downloaded and leave the group, because they are excluded or gone from the source."""
    skipped: SkippedResource = SkippedResource()
    """Entries of the source that can't be read or saved."""


class TreeEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A file, or a folder with the totals of all files in it. `unsized_count`: files that `total_bytes` lacks."""

    path: str
    is_folder: bool = False
    total_bytes: int = 0
    file_count: int = 1
    unsized_count: int = 0


class GroupPreview(msgspec.Struct, frozen=True, kw_only=True):
    """The files that a request selects. `tree`: at most 5,000 entries, the upper levels first. `excluded_count`: files that the
    patterns leave out. `folder`: where they go, relative to the download folder of `deliver_to_name`. `group`: the id of the
    group, if it exists. `space_problem`: why the files don't fit, empty if they do. `free_bytes`: on the fullest target,
    if known."""

    name: str
    folder: str
    source: str
    revision: str = ""
    listing: str = ""
    file_count: int
    total_bytes: int
    unsized_count: int = 0
    excluded_count: int = 0
    tree: list[TreeEntry]
    deliver_to_name: str = ""
    keepers: list[str] = []
    """The names of all nodes that will get the files."""
    free_bytes: int | None = None
    space_problem: str = ""
    space_problem_code: str = ""
    space_problem_values: Values = {}
    group: str | None = None
    changes: Changes


class GroupResult(msgspec.Struct, frozen=True, kw_only=True):
    """The group after it was `created` or synchronized. `space_problem`: of a dry run, as in a preview."""

    task: TaskResource
    created: bool = False
    target: str | None = None
    """The nodes that the request wants the files on, as in `deliver_to`. None for a sync."""
    new_keepers: list[str] = []
    """The names of the nodes that the request has added to the keepers of an existing group."""
    suggests_hf_cache: bool = False
    """It is the only model in the list, and no node has the setting `hf_cache`, with which programs would find it."""
    space_problem: str = ""
    space_problem_code: str = ""
    space_problem_values: Values = {}
    changes: Changes
