"""The preview of a folder as rows with check boxes, the patterns for the checked ones, and a group's changes and files."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple, Self

from ariacluster.domain import path_patterns
from ariacluster.domain.causes import Cause, blames_older_files, cause_of
from ariacluster.domain.errors import InvalidInput
from ariacluster.messages import message_or_text
from ariacluster.protocol.groups import Changes, GroupPreview, GroupResult
from ariacluster.protocol.task_resources import FILE_STATES, TaskFileResource, TaskResource
from ariacluster.units import DAY, HOUR, exact_duration
from ariacluster_ui.i18n import t
from ariacluster_ui.presenters.tasks import MAX_SEARCH_CHARS, skipped_rows

SYNC_INTERVALS = {HOUR: "hour", DAY: "day", 7 * DAY: "week"}
"""The intervals that the web app offers between two syncs of a group, in seconds, each with the key of its label."""


class Choice(NamedTuple):
    """One row with a checkbox in the preview of a folder (`FileChoice.vue`).

    A row is either one file, or all those files of a directory that the preview of a large folder doesn't list by name.
    """

    number: int
    """The row's index, by which the browser says which rows are checked."""
    path: str
    """The path of the file, or that of the directory with a final slash. It is empty for the top directory."""
    total_bytes: int
    file_count: int
    unsized_count: int
    """How many of the row's files have an unknown size."""

    @property
    def is_file(self) -> bool:
        """Whether the row is a single file, and not the unlisted files of a directory."""
        return bool(self.path) and not self.path.endswith("/")


class _Totals(NamedTuple):
    """The size and number of some files."""

    total_bytes: int
    file_count: int
    unsized_count: int

    def without(self, part: _Totals) -> _Totals:
        return _Totals(
            self.total_bytes - part.total_bytes,
            self.file_count - part.file_count,
            self.unsized_count - part.unsized_count,
        )


def choices_of(preview: GroupPreview) -> list[Choice]:
    """Return the rows for a folder's preview. Each of the folder's files belongs to exactly one row."""
    # A directory starts with the totals of everything below it. Each listed entry is subtracted from its parent, so that the
    # directory ends up with the totals of its unlisted files.
    totals = {"": _Totals(preview.total_bytes, preview.file_count, preview.unsized_count)}
    for entry in preview.tree:
        path = f"{entry.path}/" if entry.is_folder else entry.path
        totals[path] = _Totals(entry.total_bytes, entry.file_count, entry.unsized_count)
        parent = entry.path[: entry.path.rfind("/") + 1]
        totals[parent] = totals[parent].without(totals[path])
    paths = sorted((path for path in totals if totals[path].file_count), key=_tree_order)
    return [Choice(number, path, *totals[path]) for number, path in enumerate(paths)]


def _tree_order(path: str) -> list[tuple[bool, str]]:
    """Return a key that sorts paths by name, with the row for a directory's unlisted files after its listed ones."""
    return [(not name, name) for name in path.split("/")]


def narrow_patterns(
    choices: list[Choice], wanted: Collection[int], include: list[str], exclude: list[str], *, may_include: bool = True
) -> tuple[list[str], list[str]]:
    """Return the shortest `include` and `exclude` patterns that select only the checked rows of a folder's preview.

    `wanted` has the numbers of the checked rows. `include` and `exclude` are the patterns with which the preview was made.
    Without `may_include`, only `exclude` is changed.

    Raises `InvalidInput` if no row is checked, or if patterns can't express the choice.
    """
    checked = [choice for choice in choices if choice.number in wanted]
    unchecked = [choice for choice in choices if choice.number not in wanted]
    if not unchecked:
        return include, exclude
    if not checked:
        raise InvalidInput("task.choose_files.none")
    options = []
    if excluded := _patterns_for(unchecked, checked):
        options.append((include, exclude + excluded))
    if may_include:
        # If the preview was made with `include`, name each file. A directory would bring back the files that it left out.
        included = _patterns_for(checked, choices if include else unchecked)
        if included:
            options.append((included, exclude))
    if not options:
        raise InvalidInput("folder.unlisted_choice")
    return min(options, key=lambda option: len(" ".join(option[0] + option[1])))


def _patterns_for(choices: list[Choice], others: list[Choice]) -> list[str]:
    """Return patterns that match all `choices` and none of the `others`, or an empty list if that is impossible.

    Each choice is matched by its highest directory that contains none of the `others`, or else by its own path.
    """
    mixed = {folder for other in others for folder in _folders_above(other.path)}
    paths = []
    for choice in choices:
        whole_folder = next((folder for folder in _folders_above(choice.path) if folder not in mixed), None)
        if whole_folder is not None:
            paths.append(whole_folder)
        elif choice.is_file:
            paths.append(choice.path)
        else:
            return []  # The names of a directory's unlisted files are unknown.
    return [path_patterns.escape(path) for path in dict.fromkeys(paths)]


def _folders_above(path: str) -> Iterator[str]:
    """Yield the directories that contain a path, from the top: `a/` and `a/b/` for `a/b/c`."""
    end = 0
    while end := path.find("/", end) + 1:
        yield path[:end]


def preview_row(preview: GroupPreview) -> dict[str, Any]:
    """Return what the dialog for new downloads shows about a folder, apart from its files."""
    # For a folder that was not added before, every file is new, so only the unusual ones are worth showing.
    odd_entries = Changes(
        absent=preview.changes.absent, renamed=preview.changes.renamed, skipped=preview.changes.skipped
    )
    return {
        "name": preview.name,
        "folder": preview.folder or t("task.folder_top"),
        "is_file": bool(preview.single_files),
        "listing": preview.listing,
        "excluded": preview.excluded_count,
        "keepers": ", ".join(preview.keepers),
        "free": preview.free_bytes,
        "space_problem": message_or_text(
            preview.space_problem_code, preview.space_problem_values, preview.space_problem
        ),
        "stored_note": stored_note(preview.changes),
        "group": preview.group,
        "intervals": interval_options(),
        "changes": change_rows(preview.changes if preview.group else odd_entries),
        "changed": preview.changes.changed.count,
    }


def stored_note(changes: Changes) -> str:
    """Return the sentence that says that a model is added without its hub; empty if it isn't."""
    return t("folder.stored_commit", commit=changes.stored_commit[:8]) if changes.stored_commit else ""


def interval_options(current: int = 0) -> dict[str, str]:
    """Return the choices for a group's sync interval, as labels by seconds.

    The `current` interval is always among them, because the CLI can set any.
    """
    labels = {current: t("sync.every.other", time=exact_duration(current)), 0: t("sync.every.off")}
    labels |= {seconds: t(f"sync.every.{name}") for seconds, name in SYNC_INTERVALS.items()}
    return {str(seconds): labels[seconds] for seconds in sorted(labels)}


def result_text(result: GroupResult, *, replace: bool = False) -> str:
    """Return a sentence that says what adding or syncing a group has done."""
    name, changes = result.task.name, result.changes
    if result.new_keepers:
        return t("folder.new_keepers", name=name, nodes=result.new_keepers)
    count = changes.new.count + changes.retried.count
    if replace:
        count += changes.changed.count
    if count:
        return t("folder.added", name=name, n=count)
    if changes.newer_commit:
        return t("folder.newer_commit", name=name)
    if changes.dropped.count:
        return t("folder.dropped", name=name, n=changes.dropped.count)
    return t("folder.nothing_new", name=name)


def replace_action(group: TaskResource, changes: Changes) -> str:
    """Return the label of the button that replaces files after a sync; empty if there are none to replace."""
    if changes.newer_commit:
        return t("folder.update_model")
    if changes.changed.count:
        return t("folder.replace", n=changes.changed.count)
    reasons = {group.reason_code, *(place.reason_code for place in group.locations)}
    reasons |= {transfer.reason_code for transfer in group.transfers}
    has_older = any(blames_older_files(reason) or cause_of(reason) is Cause.OTHER_COMMIT for reason in reasons)
    return t("folder.replace_older") if has_older else ""


def change_rows(changes: Changes) -> list[dict[str, Any]]:
    """Return how a group differs from its source, as one row per kind of change, for `GroupChanges.vue`."""
    named = {"absent": changes.absent, "new": changes.new, "retried": changes.retried, "changed": changes.changed}
    is_model = changes.newer_commit or changes.superseded_folder
    named["superseded" if is_model else "gone"] = changes.gone
    named |= {"dropped": changes.dropped, "renamed": changes.renamed}
    rows = [(kind, files.count, files.total_bytes, files.paths) for kind, files in named.items()]
    rows.append(("unchanged", changes.unchanged_count - changes.unverified_count, 0, []))
    rows.append(("unverified", changes.unverified_count, 0, []))
    found = [{"kind": kind, "count": count, "size": size, "paths": paths} for kind, count, size, paths in rows if count]
    return [*skipped_rows(changes.skipped), *found]


class FileView(NamedTuple):
    """The filter, search and page that choose which files of a group are shown."""

    number: object
    """The browser's number for this view, by which it recognizes late answers."""
    status: str
    """Only files with this status are shown. It is empty for all files."""
    words: frozenset[str]
    """The words of the search, in lower case. A file is shown only if its path contains all of them."""
    after: int
    """The number of the last file on the previous page."""

    @classmethod
    def parse(cls, view: Mapping[str, Any]) -> Self:
        """Return the view for the URL parameters that the browser has sent. Invalid values are ignored."""
        after = view.get("after")
        return cls(
            number=view.get("number"),
            status=view["show"] if view.get("show") in FILE_STATES else "",
            words=frozenset(str(view.get("q") or "")[:MAX_SEARCH_CHARS].lower().split()),
            after=max(0, after) if isinstance(after, int) else 0,
        )


def path_in_group(group: TaskResource, file: TaskFileResource) -> str:
    """Return the path of a file below its group's folder."""
    return file.name.removeprefix(f"{group.name}/")


def group_file_row(group: TaskResource, file: TaskFileResource) -> dict[str, Any]:
    """Return one file of a group as a row for `GroupFiles.vue`."""
    return {
        "number": file.index,
        "path": path_in_group(group, file),
        "length": file.length,
        "done": file.available,
        "status": file.status,
        "error": message_or_text(file.error_code, file.error_values, file.error),
    }
