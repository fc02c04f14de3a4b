"""Views of a folder download: the preview before it is added, the changes that a sync finds, and the state of each file."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager

from rich.text import Text

from ariacluster.cli.output import Output
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import TASK_ICONS, Icon
from ariacluster.domain.path_patterns import exclude_options
from ariacluster.messages import message, to_text
from ariacluster.protocol.groups import Changes, GroupPreview, Paths, TreeEntry
from ariacluster.protocol.task_resources import SkippedResource, TaskFileResource
from ariacluster.units import format_count, format_size, plural

MISSING_ICON = Icon("!", "yellow")


def listing_spinner(output: Output) -> AbstractContextManager[object]:
    """Return a context manager that shows a spinner on a terminal while the node lists a folder."""
    return output.spinner("Listing the files …")


def describe_files(files: GroupPreview) -> str:
    """Return the number and total size of a folder's files, such as `3 files, at least 2.0 GB`."""
    count = plural(files.file_count, "file")
    if files.unsized_count and not files.total_bytes:
        return f"{count} of unknown size"
    return f"{count}, {'at least ' if files.unsized_count else ''}{format_size(files.total_bytes)}"


def preview_lines(preview: GroupPreview) -> list[Text]:
    """Return the preview of a folder: the tree of its files, their totals, and where they would be stored.

    No name is shortened, because users write their `--include` and `--exclude` patterns from these names.
    """
    folder = preview.folder or "."
    root = folder if preview.single_files else preview.name
    lines = [Text(plain(f"{'':>8}  {root}/"), style="bold"), *_tree_lines(preview.tree)]
    if hidden := preview.file_count - sum(not entry.is_folder for entry in preview.tree):
        lines.append(Text(f"{'':>8}  … and {plural(hidden, 'more file')}", style="dim"))
    excluded = f" ({format_count(preview.excluded_count)} left out)" if preview.excluded_count else ""
    nodes = "all nodes" if preview.deliver_to_name == "all" else ", ".join(preview.keepers)
    target = f"Folder: {folder} on {nodes}."
    if preview.free_bytes is not None and not preview.space_problem:
        fits = "" if preview.unsized_count else "The files fit: "
        target += f" {fits}{format_size(preview.free_bytes)} free."
    return [*lines, Text(f"{describe_files(preview)}{excluded}.", style="bold"), Text(plain(target))]


def _tree_lines(tree: Sequence[TreeEntry]) -> Iterator[Text]:
    children = defaultdict(list)
    for entry in tree:
        children[entry.path.rpartition("/")[0]].append(entry)
    stack = [(entry, "") for entry in reversed(children[""])]
    while stack:
        entry, indent = stack.pop()
        parent, _, name = entry.path.rpartition("/")
        branch, below = ("└─ ", "   ") if entry is children[parent][-1] else ("├─ ", "│  ")
        size = "?" if entry.unsized_count else format_size(entry.total_bytes)
        line = Text.assemble((f"{size:>8}  {indent}{branch}", "dim"), plain(name))
        if entry.is_folder and name:
            line.append("/").append(f"  {plural(entry.file_count, 'file')}", style="dim")
            stack.extend((child, indent + below) for child in reversed(children[entry.path]))
        yield line


def file_lines(files: Sequence[TaskFileResource]) -> list[Text]:
    """Return a line for each file. The columns have fixed widths, so that the lines of several pages align."""
    lines = []
    for file in files:
        icon = TASK_ICONS.get(file.status, MISSING_ICON)
        size = format_size(file.length) if file.length or file.status == "completed" else ""
        facts = [(f"{file.index:>7}  ", "dim"), (f"{icon.symbol} {plain(file.status):<11}", icon.style)]
        line = Text.assemble(*facts, (f"{size:>9}  ", "dim"), plain(file.name))
        lines.append(line.append(f"  {plain(file.error)}", style="red") if file.error else line)
    return lines


def skipped_lines(skipped: SkippedResource) -> list[str]:
    """Return a line for each skipped entry, with its reason."""
    lines = [f"{entry.path or '.'}: {entry.reason}" for entry in skipped.entries]
    if more := skipped.count - len(skipped.entries):
        lines.append(f"… and {format_count(more)} more")
    return lines


def note_odd_entries(output: Output, changes: Changes) -> None:
    """Tell the user which entries of the server's folder are skipped or renamed, and whether a model comes without its hub."""
    if changes.stored_commit:
        output.say(to_text(message("folder.stored_commit", commit=changes.stored_commit[:8])))
    if changes.absent.count:
        output.say(
            f"Warning: {to_text(message('folder.changes.absent', n=changes.absent.count))}: {_listed(changes.absent)}"
        )
    for line in skipped_lines(changes.skipped):
        output.say(f"Skipped {line}")
    if count := changes.skipped.blocking_count:
        options = exclude_options(changes.skipped.accept_with)
        output.say(
            f"Warning: files may be missing at {plural(count, 'place')}, so the folder won't count as completed. "
            f"To accept that, add: {options}"
        )
    if count := changes.renamed.count:
        output.say(
            f"Not all names on the server can be used. Renaming {plural(count, 'file')} to: {_listed(changes.renamed)}"
        )


def _listed(files: Paths) -> str:
    return ", ".join(files.paths) + (", …" if files.count > len(files.paths) else "")


def change_lines(changes: Changes, *, replace: bool, new_keepers: Sequence[str] = ()) -> list[Text]:
    """Return the result of a sync: a line for each file that differs from the source, then the totals and some notes.

    `replace` says whether changed files are downloaded again. `new_keepers` names further nodes that get the folder.
    """
    lines: list[Text] = []
    totals = []
    for label, files, style in (
        ("new", changes.new, "green"),
        ("to retry", changes.retried, "cyan"),
        ("to replace" if replace else "changed", changes.changed, "yellow"),
        ("gone", changes.gone, "dim"),
        ("left out", changes.dropped, "dim"),
    ):
        more = files.count - len(files.paths)
        paths = [*files.paths, f"… and {format_count(more)} more"] if more else files.paths
        lines.extend(Text.assemble((f"{label:<12}", style), plain(path)) for path in paths)
        if files.count:
            size = f" ({format_size(files.total_bytes)})" if files.total_bytes else ""
            totals.append(f"{format_count(files.count)} {label}{size}")
    if not (totals or new_keepers):
        totals.append("Nothing new")
    totals.append(f"{format_count(changes.unchanged_count)} unchanged")
    notes = _change_notes(changes, replace=replace, new_keepers=new_keepers)
    return [*lines, Text(f"{', '.join(totals)}.", style="bold"), *map(Text, notes)]


def superseded_note(changes: Changes) -> str:
    """Return the sentence that names the folder to which an update of a model moves old files."""
    return plain(to_text(message("folder.superseded", folder=changes.superseded_folder)))


def _change_notes(changes: Changes, *, replace: bool, new_keepers: Sequence[str]) -> Iterator[str]:
    """Yield a sentence for each effect of a sync that the user may not expect."""
    if new_keepers:
        yield f"The folder also goes to {plain(', '.join(new_keepers))}. Nodes that have it keep it."
    if changes.unverified_count:
        unverified = plural(changes.unverified_count, "file")
        yield f"The server gives no checksum or date for {unverified}, so a change may go unnoticed."
    if changes.newer_commit:
        yield "The model stays at its commit. Use --replace to update it."
        return
    if changes.changed.count and not replace:
        yield "Changed files keep their old content. Use --replace to download them again."
    if changes.superseded_folder:
        yield superseded_note(changes)
    elif changes.gone.count:
        yield "Files that are gone from the source stay in your folder."
