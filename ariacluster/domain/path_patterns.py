"""Select the files of a folder with `include` and `exclude`.

A pattern is a glob for the whole path in the folder, in which `*` also matches `/`, as in `hf download`. A pattern that matches a
folder matches everything in it. Case matters.
"""

import fnmatch
import re
from collections.abc import Callable, Iterable

_SPECIAL = re.compile(r"[*?[]")


def escape(path: str) -> str:
    """Return the pattern for exactly this file or folder."""
    return _SPECIAL.sub(r"[\g<0>]", path)


def matcher(patterns: Iterable[str]) -> Callable[[str], bool]:
    """Return a function that tells whether one of the patterns matches a path."""
    globs = [fnmatch.translate(pattern.removeprefix("./").strip("/") + "/*") for pattern in patterns]
    match = re.compile("|".join(globs) or "(?!)").match
    return lambda path: match(f"{path}/") is not None


def selector(include: Iterable[str], exclude: Iterable[str]) -> Callable[[str], bool]:
    """Return a function that tells whether a path is included, which all are by default, and not excluded."""
    is_included, is_excluded = matcher(list(include) or ["*"]), matcher(exclude)
    return lambda path: is_included(path) and not is_excluded(path)
