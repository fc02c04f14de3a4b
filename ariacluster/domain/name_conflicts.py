"""Decide what happens if a finished file's name is taken: aria2's `allow-overwrite` and `auto-file-renaming`."""

import msgspec
from msgspec.structs import replace

from ariacluster.domain.task import Task

FILE_EXISTS, NAME_TAKEN = 13, "storage.name_taken"
"""aria2's error code, and the message, for a name that is taken and must not change."""

OTHER_CONTENT = "storage.name_taken_by_other"
"""The message if the same content would have been accepted. Checks for `NAME_TAKEN` match it, too."""

CHANGED = "file_error.changed"
"""The message for a file that no longer has the bytes of its download."""

NO_ORIGINAL = "group.no_original"
"""The message for a file that a keeper can't get, because it was edited on the other nodes and its server has failed."""

TAKEN_AWAY = "failure.taken_away"
"""The message for a file of a group that keeps disappearing before the group is complete."""


class Naming(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The rules for naming files in one download folder.

    `overwrites`: they replace intact files that other tasks have published. `renames`: any other name that is taken gets a
    number, instead of being an error. `merges`: they go into existing folders if each of them can have its name there.
    `added_at`: when their task was added (ms since the epoch); a late copy doesn't replace the files of a newer task.
    """

    overwrites: bool = False
    renames: bool = True
    merges: bool = False
    added_at: int = 0
    group_depth: int | None = None
    """For a group: the number of folders above its own. Deleting it removes the empty ones below them."""
    replace_asked_at: int = 0
    """For a group: it may replace the files that it inherits from groups that were added until then (ms since the epoch)."""


def naming_of(task: Task, *, is_destination: bool, is_temporary: bool = False) -> Naming:
    """Return the task's rules for one folder. `is_destination`: the user expects the files there, unlike a further copy.
    `is_temporary`: they only wait there for their delivery, so any name will do."""
    naming = Naming(added_at=task.created_at, group_depth=task.spec.path.count("/") if task.listing else None)
    if is_temporary:
        return naming
    spec = task.spec
    overwrites, renames = (
        spec.options.get("allow-overwrite") == "true",
        spec.options.get("auto-file-renaming") != "false",
    )
    if task.listing:
        return replace(naming, overwrites=overwrites, renames=False, replace_asked_at=task.listing.replace_asked_at)
    # `addMetalink` makes a task of each file, and these share their folders.
    is_part = spec.from_rpc and spec.document is not None and spec.document.kind == "metalink"
    return replace(
        naming,
        overwrites=overwrites,
        renames=renames or not is_destination,
        merges=overwrites or not renames or is_part or "index-out" in spec.options,
    )
