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
"""The most files and folders that `GroupPreview.tree` lists."""

MAX_NAMED_PATHS = 100
"""The most paths that one `Paths` lists."""

MAX_NAMED_SKIPPED = 1_000
"""The most skipped entries that the response to a preview, add or sync lists."""


class GroupCreate(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A folder, model or named list to download: the body of `POST /groups` and `/groups/preview`.

    Exactly one of `url` and `text` is required. If the folder was added before, it is synced.
    """

    url: str | None = None
    """The link of a folder, or `hf://ORG/MODEL`."""
    text: str | None = None
    """A list of links, as for an import."""
    name: str | None = None
    """The name of the download and of its folder in `defaults.dir`. A list of links needs one."""
    include: list[str] = []
    """Patterns for the paths in the folder that you want; empty for all."""
    exclude: list[str] = []
    """Patterns for the paths in the folder that you don't want."""
    defaults: TaskCreate = TaskCreate()
    """The fields for all files, without links.

    Send a token as the header `Authorization: Bearer …`. With `force`, the files are added even if they don't fit.
    """
    hub: str = ""
    """The address of a Hugging Face mirror, by default from the settings. A request with a token must name it."""
    replace: bool = False
    """Whether to download changed files again."""
    listing: str = ""
    """The `listing` of a preview, to use the same list of files if the node still has it."""
    detect: bool = False
    """Whether to fail with `not_a_folder` unless the server's first response clearly lists a folder.

    The preview of a file on Hugging Face has `single_files` instead, and its `defaults` may have `out` and `checksum`.
    """
    sync_every: int | None = None
    """The seconds between later syncs; 0 ends them, and null changes nothing. `replace` turns on replacing for them, too."""


class HubResource(msgspec.Struct, frozen=True, kw_only=True):
    """The server from which new models are downloaded: Hugging Face or a mirror of it."""

    address: str


class SyncRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request to compare a folder with its source and get what is new: the body of `POST /groups/{id}/sync`."""

    replace: bool = False
    """Whether to download changed files again."""
    dry_run: bool = False
    """Whether to only report the changes."""
    force: bool = False
    """Whether to add the files even if they don't fit."""
    exclude: list[str] = []
    """Patterns for files that you no longer need.

    No file is deleted. A list of links has no source, so it can only be synced with this field.
    """


class Paths(msgspec.Struct, frozen=True, kw_only=True):
    """Some files of a folder: their number, their known size, and the first 100 paths, relative to the folder."""

    count: int = 0
    total_bytes: int = 0
    paths: list[str] = []


class Changes(msgspec.Struct, frozen=True, kw_only=True):
    """The differences between a source and the folder that is downloaded from it."""

    new: Paths = Paths()
    """The files that only the source has. They are downloaded."""
    retried: Paths = Paths()
    """The files that have failed or are missing on disk. They are downloaded again."""
    changed: Paths = Paths()
    """The files that have changed at the source. They are downloaded again only with `replace`."""
    gone: Paths = Paths()
    """The files that the source no longer has. They stay in the folder, unless there is a `superseded_folder`."""
    renamed: Paths = Paths()
    """The new files whose path at the source can't be used, listed by the path that they get."""
    unchanged_count: int = 0
    unverified_count: int = 0
    """The number of unchanged files for which the server gave no checksum, date or ETag to compare."""
    newer_commit: str = ""
    """A model's latest commit, if the model stays at its own one, because taking `changed` and `gone` needs `replace`."""
    stored_commit: str = ""
    """If a model's hub can't be asked: the commit that is taken instead of its latest, because the cluster has stored it."""
    absent: Paths = Paths()
    """With `stored_commit`: the files that no reachable node has. The download waits until the hub sends them."""
    superseded_folder: str = ""
    """For a model with `replace`: where old files go that are not overwritten, relative to the download folder."""
    dropped: Paths = Paths()
    """The files that were not downloaded and no longer will be, because they are excluded or gone from the source."""
    skipped: SkippedResource = SkippedResource()
    """Entries of the source that can't be read or saved."""


class TreeEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A file in a preview, or a folder with the totals of all files in it."""

    path: str
    is_folder: bool = False
    total_bytes: int = 0
    file_count: int = 1
    unsized_count: int = 0
    """The number of files whose size is unknown, and so is missing from `total_bytes`."""


class SingleFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file on Hugging Face as an ordinary download: the fields to send to `POST /tasks`, along with your `defaults`."""

    url: str
    out: str | None = None
    checksum: str | None = None
    """The checksum that the hub lists, unless you have given one."""
    deliver_to: str | None = None
    """The target, chosen as for a folder, so that all parts of a model end up on the same node."""
    force: bool = False
    """Whether to skip the check for duplicates. That is also so if the list has the file only under another path."""
    options: tuple[tuple[str, str], ...] = ()
    """Names and values of the aria2 options to add to yours. They decide what happens if the file's name is taken."""

    def to_task(self, defaults: TaskCreate) -> TaskCreate:
        """Return the request for this download. `defaults` are those of the preview."""
        fields = msgspec.structs.asdict(self) | {"options": {**dict(self.options), **defaults.options}}
        return msgspec.structs.replace(defaults, **fields)


class GroupPreview(msgspec.Struct, frozen=True, kw_only=True):
    """The files that a request selects, and where they would go: the response to `POST /groups/preview`."""

    name: str
    folder: str
    """Where the files go, relative to the download folder of `deliver_to_name`."""
    source: str
    revision: str = ""
    listing: str = ""
    """The id of this list of files. Send it with `POST /groups`, so that the source need not be listed again."""
    file_count: int
    total_bytes: int
    unsized_count: int = 0
    excluded_count: int = 0
    """The number of files that the patterns leave out."""
    tree: list[TreeEntry]
    """At most 5,000 files and folders, the upper levels first."""
    deliver_to_name: str = ""
    keepers: list[str] = []
    """The names of all nodes that will get the files."""
    free_bytes: int | None = None
    """The free space on the fullest target, if known."""
    space_problem: str = ""
    """Why the files don't fit; empty if they do."""
    space_problem_code: str = ""
    space_problem_values: Values = {}
    group: str | None = None
    """The id of the download, if the folder was added before."""
    changes: Changes
    single_files: list[SingleFile] = []
    """With `detect`, for a link to a file on Hugging Face: that file and its other parts. Add them instead of a group."""


class GroupResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of adding or syncing a folder, model or named list."""

    task: TaskResource
    created: bool = False
    """Whether the download is new. Otherwise, an existing one was synced."""
    target: str | None = None
    """The nodes that the request wants the files on, as in `deliver_to`; null for a sync."""
    new_keepers: list[str] = []
    """The names of the further nodes that keep an existing folder because of this request."""
    suggests_hf_cache: bool = False
    """Whether to suggest the setting `hf_cache`, with which programs find models.

    That is so if this is the only model in the list, and no node has the setting.
    """
    space_problem: str = ""
    """For a dry run: why the files don't fit; empty if they do."""
    space_problem_code: str = ""
    space_problem_values: Values = {}
    changes: Changes
