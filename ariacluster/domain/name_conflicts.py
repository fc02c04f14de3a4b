"""Decide what happens if a finished file's name is taken: aria2's `allow-overwrite` and `auto-file-renaming`."""

import msgspec
from msgspec.structs import replace

from ariacluster.domain.task import Task

FILE_EXISTS, NAME_TAKEN = 13, "storage.name_taken"
"""aria2's error code, and the message, for a name that is taken and must not change."""

OTHER_CONTENT = "storage.name_taken_by_other"
"""The message if the same content would have been accepted. Checks for `NAME_TAKEN` match it, too."""


class Naming(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, kw_only=True):
    """The rules for naming files in one download folder.

    `overwrites`: they replace intact files that other tasks have published. `renames`: any other name that is taken gets a
    number, instead of being an error. `merges`: they go into existing folders if each of them can have its name there.
    `added_at`: when their task was added (ms since the epoch); a late copy doesn't replace the files of a newer task.

    For the files of a group: `is_exact`: an existing file with the same content counts as theirs. `outdated_attempt`: see
    `Task`. `group_depth`: the number of folders above the group's own; deleting removes the empty ones below them.
    """

    overwrites: bool = False
    renames: bool = True
    merges: bool = False
    added_at: int = 0
    is_exact: bool = False
    outdated_attempt: int = 0
    group_depth: int | None = None

    @property
    def may_replace(self) -> bool:
        return self.overwrites or self.outdated_attempt > 0


def naming_of(task: Task, group: Task | None, *, is_destination: bool, is_temporary: bool = False) -> Naming:
    """Return the task's rules for one folder. `is_destination`: the user expects the files there, unlike a further copy.
    `is_temporary`: they only wait there for their delivery, so any name will do."""
    depth = group.spec.path.count("/") if group else None
    naming = Naming(added_at=task.created_at, outdated_attempt=task.outdated_attempt, group_depth=depth)
    if is_temporary:
        return naming
    spec = task.spec
    overwrites, renames = (
        spec.options.get("allow-overwrite") == "true",
        spec.options.get("auto-file-renaming") != "false",
    )
    if spec.listed:
        return replace(naming, overwrites=overwrites, renames=False, is_exact=True)
    # `addMetalink` makes a task of each file, and these share their folders.
    is_part = spec.from_rpc and spec.document is not None and spec.document.kind == "metalink"
    return replace(
        naming,
        overwrites=overwrites,
        renames=renames or not is_destination,
        merges=overwrites or not renames or is_part or "index-out" in spec.options,
    )
