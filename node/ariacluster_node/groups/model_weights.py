"""Notice that an update would take a model's weights away, and bring no others because the patterns leave them out."""

from posixpath import dirname

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_types import is_binary, type_of


class Weights:
    """Collects what a new commit does to the files with a model's weights, or with the rows of a data set.

    It counts subfolders and not files, because weights may be split anew, and a pipeline has a model in each subfolder.
    """

    def __init__(self) -> None:
        self._lost: dict[str, str] = {}
        """One lost file for each subfolder."""
        self._gained: set[str] = set()
        """The subfolders with new files."""
        self._left_out = ""

    def lose(self, path: str) -> None:
        """Note a selected file that the commit no longer has."""
        if _has_weights(path):
            self._lost.setdefault(dirname(path), path)

    def gain(self, path: str) -> None:
        """Note a selected file that the model didn't have."""
        if _has_weights(path):
            self._gained.add(dirname(path))

    def leave_out(self, path: str) -> None:
        """Note a file of the commit that the patterns don't select."""
        if not self._left_out and _has_weights(path):
            self._left_out = path

    def check(self) -> None:
        """Raise `InvalidInput` if lost weights get no successor, although the commit may have one under another name."""
        if self._left_out and len(self._lost) > len(self._gained):
            path = next(path for folder, path in self._lost.items() if folder not in self._gained)
            raise InvalidInput("group.weights_gone", path=path, other=self._left_out)


def _has_weights(path: str) -> bool:
    # Formats such as `.bin` and `.parquet` have no type of their own.
    return is_binary(path) and type_of(path) in ("model", "other")
