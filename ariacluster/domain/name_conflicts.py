"""Decide what happens if a finished file's name is taken: aria2's `allow-overwrite` and `auto-file-renaming`."""

import msgspec
from msgspec.structs import replace

from ariacluster.domain.task import Task


class Naming(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The rules for naming a task's files in one download folder."""

    overwrites: bool = False
    """Whether the files replace intact files that other tasks have published under the same name."""
    renames: bool = True
    """Whether a file gets a number if its name is taken and it may not overwrite. Otherwise, that is an error."""
    merges: bool = False
    """Whether the files go into existing folders, provided that each of them can have its name there."""
    added_at: int = 0
    """When the task was added, in ms since the epoch. A late copy doesn't replace the files of a newer task.

    A model counts as added again with each request to update it, because that compares all its files with the hub's.
    """
    group_depth: int | None = None
    """For a group: the number of folders above the group's own. Deleting the group removes empty folders only below them."""
    replace_asked_at: int = 0
    """For a group: when a user last asked it to replace files, in ms since the epoch; see `Owner.gives_way_to`."""
    may_move_users_files: bool = msgspec.field(default=False, name="moves_users_files")
    """For a model: whether files that the user has put there move aside, if they have the content of an earlier commit."""
    keeps_older: bool = False
    """For a group: whether this folder's file stays if another node has downloaded newer bytes for the same entry."""


def superseded_folder(model_folder: str) -> str:
    """Return the path of the folder beside a model's own to which an update moves the files of earlier commits."""
    return f"{model_folder}.superseded"


def naming_of(task: Task, *, is_destination: bool, is_temporary: bool = False) -> Naming:
    """Return the rules for naming a task's files in one download folder.

    `is_destination` means that the user expects the files there, unlike those of a further copy. `is_temporary` means that they
    only wait there for their delivery, so any name will do.
    """
    naming = Naming(added_at=task.created_at, group_depth=task.spec.path.count("/") if task.is_group else None)
    if is_temporary:
        return naming
    spec = task.spec
    overwrites = spec.options.get("allow-overwrite") == "true"
    renames = spec.options.get("auto-file-renaming") != "false"
    if task.listing:
        asked_at = task.listing.replace_asked_at
        if task.is_model and asked_at:
            added_at = max(task.created_at, asked_at)
            naming = replace(naming, added_at=added_at, may_move_users_files=task.listing.may_move_users_files)
        return replace(naming, overwrites=overwrites, renames=False, replace_asked_at=asked_at)
    # aria2's RPC method `addMetalink` makes one task per file, so these tasks must be able to share their folders.
    is_part = spec.from_rpc and spec.document is not None and spec.document.kind == "metalink"
    return replace(
        naming,
        overwrites=overwrites,
        renames=renames or not is_destination,
        merges=overwrites or not renames or is_part or "index-out" in spec.options,
    )
