"""The preview of a folder as rows with check boxes, the patterns for the checked ones, and a group's changes and files."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple, Self

from ariacluster.domain import path_patterns
from ariacluster.domain.errors import InvalidInput
from ariacluster.messages import message_or_text
from ariacluster.protocol.groups import Changes, GroupPreview, GroupResult
from ariacluster.protocol.task_resources import FILE_STATES, TaskFileResource, TaskResource
from ariacluster.units import DAY, HOUR, exact_duration
from ariacluster_ui.i18n import t
from ariacluster_ui.presenters.tasks import MAX_SEARCH_CHARS, skipped_rows

SYNC_INTERVALS = {HOUR: "hour", DAY: "day", 7 * DAY: "week"}
"""The seconds that the web app offers between two syncs."""


class Choice(NamedTuple):
    """A row for `controls/file_picker.js`: a file, or all files of a folder that a large preview leaves out. The `path` of
    those is their folder's, with a final slash; it is empty at the top."""

    number: int
    path: str
    total_bytes: int
    file_count: int
    unsized_count: int

    @property
    def is_file(self) -> bool:
        return bool(self.path) and not self.path.endswith("/")


def choices_of(preview: GroupPreview) -> list[Choice]:
    """Return rows that have each file of the preview exactly once."""
    rest = {"": [preview.total_bytes, preview.file_count, preview.unsized_count]}
    for entry in preview.tree:
        own = rest[entry.path + "/" * entry.is_folder] = [entry.total_bytes, entry.file_count, entry.unsized_count]
        parent = entry.path[: entry.path.rfind("/") + 1]
        rest[parent] = [whole - part for whole, part in zip(rest[parent], own, strict=True)]
    paths = sorted(
        (path for path in rest if rest[path][1]), key=lambda path: [(not one, one) for one in path.split("/")]
    )
    return [Choice(number, path, *rest[path]) for number, path in enumerate(paths)]


def narrow_patterns(
    choices: list[Choice], wanted: Collection[int], include: list[str], exclude: list[str], *, may_include: bool = True
) -> tuple[list[str], list[str]]:
    """Return the shortest `include` and `exclude` that select only the `wanted` rows of a preview with these patterns.

    Raises `InvalidInput` if there are none.
    """
    checked = [one for one in choices if one.number in wanted]
    unchecked = [one for one in choices if one.number not in wanted]
    if not unchecked:
        return include, exclude
    if not checked:
        raise InvalidInput("task.choose_files.none")
    options = []
    if excluded := _patterns_for(unchecked, checked):
        options.append((include, exclude + excluded))
    # A folder's name would bring back the files in it that `include` has left out.
    if may_include and (included := _patterns_for(checked, choices if include else unchecked)):
        options.append((included, exclude))
    if not options:
        raise InvalidInput("folder.unlisted_choice")
    return min(options, key=lambda option: len(" ".join(option[0] + option[1])))


def _patterns_for(choices: list[Choice], others: list[Choice]) -> list[str]:
    """Name each choice by its highest folder that has none of the `others`. Empty if one of them can't be named."""
    mixed = {folder for one in others for folder in _folders_above(one.path)}
    paths = dict.fromkeys(
        next((folder for folder in _folders_above(one.path) if folder not in mixed), one.path if one.is_file else "")
        for one in choices
    )
    return [] if "" in paths else [path_patterns.escape(path) for path in paths]


def _folders_above(path: str) -> Iterator[str]:
    end = 0
    while end := path.find("/", end) + 1:
        yield path[:end]


def preview_row(preview: GroupPreview) -> dict[str, Any]:
    odd_entries = Changes(renamed=preview.changes.renamed, skipped=preview.changes.skipped)
    return {
        "name": preview.name,
        "folder": preview.folder,
        "listing": preview.listing,
        "excluded": preview.excluded_count,
        "keepers": ", ".join(preview.keepers),
        "free": preview.free_bytes,
        "space_problem": message_or_text(
            preview.space_problem_code, preview.space_problem_values, preview.space_problem
        ),
        "group": preview.group,
        "intervals": interval_options(),
        "changes": change_rows(preview.changes if preview.group else odd_entries),
        "changed": preview.changes.changed.count,
    }


def interval_options(current: int = 0) -> dict[str, str]:
    """Return the labels of the intervals by their seconds. The `current` one may come from the command line."""
    labels = {current: t("sync.every.other", time=exact_duration(current)), 0: t("sync.every.off")}
    labels |= {seconds: t(f"sync.every.{name}") for seconds, name in SYNC_INTERVALS.items()}
    return {str(seconds): labels[seconds] for seconds in sorted(labels)}


def result_text(result: GroupResult, *, replace: bool = False) -> str:
    """Say what adding or synchronizing a group has done."""
    name, changes = result.task.name, result.changes
    if result.new_keepers:
        return t("folder.new_keepers", name=name, nodes=result.new_keepers)
    if count := changes.new.count + changes.retried.count + (changes.changed.count if replace else 0):
        return t("folder.added", name=name, n=count)
    if changes.dropped.count:
        return t("folder.dropped", name=name, n=changes.dropped.count)
    return t("folder.nothing_new", name=name)


def replace_action(group: TaskResource, changes: Changes) -> str:
    """Return the label of the button that replaces files after a sync; empty if there are none to replace."""
    if changes.changed.count:
        return t("folder.replace", n=changes.changed.count)
    reasons = {group.reason_code, *(place.reason_code for place in group.locations)}
    reasons |= {transfer.reason_code for transfer in group.transfers}
    return t("folder.replace_older") if reasons & {"copy.kept_older", "storage.no_room_beside_older"} else ""


def change_rows(changes: Changes) -> list[dict[str, Any]]:
    """Return a row per kind of change, for `controls/group_changes.js`."""
    named = {"new": changes.new, "retried": changes.retried, "changed": changes.changed, "gone": changes.gone}
    named |= {"dropped": changes.dropped, "renamed": changes.renamed}
    rows = [(kind, files.count, files.total_bytes, files.paths) for kind, files in named.items()]
    rows.append(("unchanged", changes.unchanged_count - changes.unverified_count, 0, []))
    rows.append(("unverified", changes.unverified_count, 0, []))
    rows.append(("mixed", changes.mixed_count, 0, []))
    found = [{"kind": kind, "count": count, "size": size, "paths": paths} for kind, count, size, paths in rows if count]
    return [*skipped_rows(changes.skipped), *found]


class FileView(NamedTuple):
    """The files of a group that the user wants to see."""

    number: object
    """The browser's number for this view, by which it recognizes late answers."""
    status: str
    """Empty for all files."""
    words: frozenset[str]
    """Each of them must be in a file's path."""
    after: int
    """The number of the last file on the previous page."""

    @classmethod
    def parse(cls, view: Mapping[str, Any]) -> Self:
        """Read the view in a URL. Invalid values are ignored."""
        after = view.get("after")
        return cls(
            number=view.get("number"),
            status=view["show"] if view.get("show") in FILE_STATES else "",
            words=frozenset(str(view.get("q") or "")[:MAX_SEARCH_CHARS].lower().split()),
            after=max(0, after) if isinstance(after, int) else 0,
        )


def path_in_group(group: TaskResource, file: TaskFileResource) -> str:
    return file.name.removeprefix(f"{group.name}/")


def group_file_row(group: TaskResource, file: TaskFileResource) -> dict[str, Any]:
    return {
        "number": file.index,
        "path": path_in_group(group, file),
        "length": file.length,
        "done": file.available,
        "status": file.status,
        "error": message_or_text(file.error_code, file.error_values, file.error),
    }
