"""The files of a torrent or Metalink that the option `select-file` selects."""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import groupby

from ariacluster.domain.documents.torrent import TorrentFile
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task import Task, TaskState, name_of
from ariacluster.domain.url_parser import fields, split

SELECT_FILE = "select-file"

PAUSE_METADATA = "pause-metadata"
"""The option that pauses a task as soon as the files of the torrent behind its link are known."""

METALINK_FILTERS = ("metalink-language", "metalink-os", "metalink-version")
"""The options that filter the files of a Metalink. With any of them, aria2 numbers only the matching files."""

MAX_FILE_NUMBER = 1_048_576
"""Highest file number that aria2 accepts."""

_RANGE = re.compile(r" *([0-9]{1,7})(?: *- *([0-9]{1,7}))? *")


def parse_ranges(text: str) -> list[range]:
    """Parse a list of file numbers such as `1,3-5`. Return the ranges sorted and without overlaps, counted from 0.

    Raise `InvalidInput` for anything else: aria2 downloads every file when a range runs backwards.
    """
    found = []
    for part in text.split(","):
        match = _RANGE.fullmatch(part)
        first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
        if not 1 <= first <= last <= MAX_FILE_NUMBER:
            raise InvalidInput("input.file_numbers", most=MAX_FILE_NUMBER, field=f"options.{SELECT_FILE}")
        found.append(range(first - 1, last))
    disjoint: list[range] = []
    for files in sorted(found, key=lambda files: files.start):
        if rest := range(max(files.start, disjoint[-1].stop if disjoint else 0), files.stop):
            disjoint.append(rest)
    return disjoint


def format_ranges(numbers: Iterable[int], offered: Iterable[int]) -> str:
    """Return the chosen file `numbers` as `select-file` takes them, such as `1,3-5`.

    `offered` are the numbers that the user could choose from. A range spans those that were not offered: they are padding
    files, and may be every second file.
    """
    chosen = set(numbers)
    runs = (list(run) for is_chosen, run in groupby(offered, chosen.__contains__) if is_chosen)
    return ",".join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)


def selection_of(urls: Sequence[str]) -> str:
    """Return the files that a magnet link selects (`so=0,2-4`, BEP 53) as `select-file` counts them; empty for all."""
    selections = fields(split(urls[0]).query, "so") if len(urls) == 1 and urls[0].startswith("magnet:") else []
    numbers = re.split("([,-])", selections[0]) if selections else []
    return "".join(str(int(part) + 1) if part.isdecimal() and len(part) < 8 else part for part in numbers)


def exclude_padding(text: str | None, padding: Collection[int]) -> str:
    """Return the `select-file` value `text` (None for all files) without a torrent's padding files.

    `padding` has their numbers, counted from 1. If no file would remain, the selection stays as it is.
    """
    kept = []
    skipped = sorted(padding)
    for files in parse_ranges(text or f"1-{MAX_FILE_NUMBER}"):
        first = files.start + 1
        for number in skipped[bisect_left(skipped, first) : bisect_right(skipped, files.stop)]:
            if first < number:
                kept.append(f"{first}-{number - 1}")
            first = number + 1
        if first <= files.stop:
            kept.append(f"{first}-{files.stop}")
    return ",".join(kept) or text or f"1-{MAX_FILE_NUMBER}"


def selected_numbers(options: Mapping[str, str], count: int) -> Collection[int]:
    """Return the numbers (from 1) of the selected files of a document with `count` files."""
    if not (text := options.get(SELECT_FILE)):
        return range(1, count + 1)
    return frozenset(
        number + 1 for files in parse_ranges(text) for number in range(files.start, min(files.stop, count))
    )


def selected_size(lengths: Sequence[int], options: Mapping[str, str], *, is_strict: bool = True) -> int:
    """Return the bytes of the selected files, given the lengths of all files of a document.

    If only aria2 can tell which files match, all of them count. Raises `InvalidInput` if a selected file does not exist;
    without `is_strict`, only if none of them exists.
    """
    if SELECT_FILE not in options:
        return sum(lengths)
    wanted = parse_ranges(options[SELECT_FILE])
    must_exist = wanted[-1][-1] if is_strict else wanted[0][0]
    if must_exist >= len(lengths):
        raise InvalidInput("input.file_count", n=len(lengths), field=f"options.{SELECT_FILE}")
    if any(name in options for name in METALINK_FILTERS):
        return sum(lengths)
    return sum(sum(lengths[files.start : files.stop]) for files in wanted)


def padding_of(files: Sequence[TorrentFile], options: Mapping[str, str]) -> tuple[frozenset[int], int]:
    """Return the indices (from 1) of a torrent's padding files, and the total size of the selected ones."""
    indices = frozenset(index for index, file in enumerate(files, 1) if file.padding)
    selected = selected_numbers(options, len(files))
    return indices, sum(files[index - 1].length for index in indices if index in selected)


def same_selection(options: Mapping[str, str], others: Mapping[str, str]) -> bool:
    """Return whether both option sets select the same files."""
    return all(options.get(name) == others.get(name) for name in (SELECT_FILE, *METALINK_FILTERS))


def file_choice(task: Task) -> str | None:
    """Return `fetching` or `ready` if the user is to choose among the files of a torrent; see `TaskResource`."""
    if task.spec.options.get(PAUSE_METADATA) != "true" or task.spec.document or task.is_group:
        return None
    if task.torrent:
        has_started = task.checkpoint is not None and task.checkpoint.completed > 0
        return "ready" if task.state is TaskState.PAUSED and not has_started else None
    # `pause-metadata` may be set on any link, so `fetching` is reported only for a link that looks like a torrent.
    is_torrent = task.info_hash or name_of(task).lower().endswith(".torrent")
    is_active = task.state in (TaskState.PENDING, TaskState.QUEUED, TaskState.DOWNLOADING)
    # Only the first torrent that the link leads to pauses the task, and `metadata` records that one.
    return "fetching" if is_torrent and is_active and not task.metadata else None
