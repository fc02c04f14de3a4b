"""Select the files of a folder with `include` and `exclude`.

A pattern is a glob for the whole path in the folder, in which `*` also matches `/`, as in `hf download`. A pattern that
matches a folder matches everything in it. Case matters.
"""

import fnmatch
import re
from collections.abc import Callable, Iterable

from ariacluster.domain.errors import InvalidInput

MAX_CHARS = 16_000
"""Limit of all patterns together, because they are stored in one task."""

MAX_STARS = 200
"""Each one takes a pass over every path."""

_SPECIAL = re.compile(r"[*?[]")


def check(patterns: Iterable[str]) -> None:
    """Raise `InvalidInput` if the patterns are too long or would take too long to match."""
    text = " ".join(patterns)
    if len(text) > MAX_CHARS or text.count("*") > MAX_STARS:
        raise InvalidInput("group.many_patterns", chars=MAX_CHARS, stars=MAX_STARS, field="include")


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
