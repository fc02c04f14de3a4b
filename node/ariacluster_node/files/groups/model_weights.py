"""Notice that an update would take a model's weights away, and bring no others because the patterns leave them out."""

import re
from collections import Counter
from posixpath import dirname
from typing import NoReturn

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_types import extension_of, is_binary, type_of

LARGE_BYTES = 16 << 20
"""From this size on, a file counts as weights whatever its extension is."""

MIN_SUCCESSOR_SHARE = 0.4
"""How large other weights must be to stand in for lost ones. A model in 16 bits is half as large as in 32."""

MAX_TRIVIAL_SHARE = 0.01
"""Up to this share of the weights that stay, a lost file is a part of the training, such as `training_args.bin`."""

SAME_SIZE_FACTOR = 1.1
"""Up to this factor between their sizes, two files may hold the same weights under another name or in another format."""

MAX_COMPARED = 10
"""The most lost files, from the largest on, for which a file of the same size is searched."""

_SHARD = re.compile(r"-\d+-of-\d+")


class Weights:
    """Collects what a new commit does to the files with a model's weights, or with the rows of a data set.

    It counts bytes by subfolder, because weights may be split differently, and a pipeline has a model in each subfolder.
    """

    def __init__(self) -> None:
        self._lost: Counter[str] = Counter()
        self._largest_lost: dict[str, tuple[int, str]] = {}
        """The size and the path of the largest lost file of each subfolder."""
        self._gained: Counter[str] = Counter()
        self._kept: dict[str, Counter[str]] = {}
        """The bytes that stay in each subfolder, by extension."""
        self._lost_files, self._selected_files, self._left_out_files = Counter[str](), Counter[str](), Counter[str]()
        """The sizes by path. The parts of a split file count as one, with `-*` for their numbers."""
        self._new_left_out_files = Counter[str]()
        """The left-out files that the previous commit is known to lack."""

    def lose(self, path: str, size: int | None) -> None:
        """Note a selected file that the commit no longer has."""
        if weight := _weight_of(path, size):
            folder = dirname(path)
            self._lost[folder] += weight
            self._lost_files[_unsharded(path)] += weight
            self._largest_lost[folder] = max(self._largest_lost.get(folder, (0, "")), (weight, path))

    def gain(self, path: str, size: int | None) -> None:
        """Note a selected file that the model didn't have."""
        if weight := _weight_of(path, size):
            self._gained[dirname(path)] += weight
            self._selected_files[_unsharded(path)] += weight

    def keep(self, path: str, size: int | None) -> None:
        """Note a selected file that both commits have."""
        if weight := _weight_of(path, size):
            self._kept.setdefault(dirname(path), Counter())[extension_of(path)] += weight
            self._selected_files[_unsharded(path)] += weight

    def leave_out(self, path: str, size: int | None, *, is_new: bool = False) -> None:
        """Note a file of the commit that the patterns don't select. `is_new` says that the previous commit lacks it."""
        if weight := _weight_of(path, size):
            self._left_out_files[_unsharded(path)] += weight
            if is_new:
                self._new_left_out_files[_unsharded(path)] += weight

    def check(self) -> None:
        """Raise `InvalidInput` if lost weights get no successor, although the commit may have one under another name."""
        if not self._left_out_files:
            return
        for path, size in self._lost_files.most_common(MAX_COMPARED):
            is_trivial = size <= MAX_TRIVIAL_SHARE * self._selected_files.total()
            is_renamed = _has_size(self._new_left_out_files, size) and not _has_size(self._selected_files, size)
            if is_renamed and not is_trivial:
                self._refuse(path)
        lacking = [folder for folder in self._lost if not self._is_made_up_for(folder)]
        moved_bytes = sum(size for folder, size in self._gained.items() if folder not in self._lost)
        if moved_bytes < MIN_SUCCESSOR_SHARE * sum(self._lost[folder] for folder in lacking):
            _, path = max(self._largest_lost[folder] for folder in lacking)
            self._refuse(_unsharded(path))

    def _refuse(self, lost: str) -> NoReturn:
        """Raise the error for a lost file. It names the left-out file of the closest size, a new one if possible."""
        size, left_out = self._lost_files[lost], self._new_left_out_files or self._left_out_files
        other = min(left_out, key=lambda path: _size_factor(left_out[path], size))
        raise InvalidInput("group.weights_gone", path=lost, other=other)

    def _is_made_up_for(self, folder: str) -> bool:
        """Return whether the subfolder gets new weights, keeps them in another format, or loses next to nothing."""
        lost, kept = self._lost[folder], self._kept.get(folder, Counter())
        in_other_formats = kept.total() - kept[extension_of(self._largest_lost[folder][1])]
        has_successor = self._gained[folder] + in_other_formats >= MIN_SUCCESSOR_SHARE * lost
        return has_successor or lost <= MAX_TRIVIAL_SHARE * kept.total()


def _unsharded(path: str) -> str:
    return _SHARD.sub("-*", path)


def _size_factor(size: int, other: int) -> float:
    return max(size, other) / min(size, other)


def _has_size(files: Counter[str], size: int) -> bool:
    return any(_size_factor(other, size) <= SAME_SIZE_FACTOR for other in files.values())


def _weight_of(path: str, size: int | None) -> int:
    """Return the size of a file with weights, which is at least 1; else 0."""
    # Formats such as `.bin` and `.parquet` have no type of their own.
    is_known_format = is_binary(path) and type_of(path) in ("model", "other")
    return (size or 1) if is_known_format or (size or 0) >= LARGE_BYTES else 0
