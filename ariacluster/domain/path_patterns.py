"""Select the files of a folder with `include` and `exclude`.

A pattern is a glob for the whole path in the folder, in which `*` also matches `/`, as in `hf download`. A pattern that
matches a folder matches everything in it. Case matters.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from functools import lru_cache

from ariacluster.domain.errors import InvalidInput

MAX_CHARS = 16_000
"""Limit of all patterns together, because they are stored in one task."""

_TOKEN = re.compile(r"\[!?+.[^]]{0,100}]|.", re.DOTALL)
_RANGE = re.compile(r"(.)(?:-(.))?", re.DOTALL)
_SPECIAL = re.compile(r"[*?[]")


def check(patterns: Iterable[str]) -> None:
    """Raise `InvalidInput` if the patterns are too long."""
    if len(" ".join(patterns)) > MAX_CHARS:
        raise InvalidInput("group.many_patterns", chars=MAX_CHARS, field="include")


def escape(path: str) -> str:
    """Return the pattern for exactly this file or folder."""
    return _SPECIAL.sub(r"[\g<0>]", path)


def matcher(patterns: Iterable[str]) -> Callable[[str], bool]:
    """Return a function that tells whether one of the patterns matches a path.

    `fnmatch` can take the product of both lengths. This is the Shift-And algorithm (Baeza-Yates and Gonnet, 1992), which
    reads a path once: each bit stands for a position in a pattern.
    """
    positions: defaultdict[str, int] = defaultdict(int)
    starts, ends, bit = 0, 0, 1
    for pattern in patterns:
        starts |= bit
        for token in _TOKEN.findall(pattern.removeprefix("./").strip("/") + "/"):
            positions[token] |= bit
            bit <<= token != "*"
        ends |= bit
        bit <<= 1
    stars = positions.pop("*", 0) | ends
    sets = [token for token in positions if len(token) > 1]

    @lru_cache(10_000)
    def accepting(char: str) -> int:
        return sum(positions.get(token, 0) for token in {char, "?", *(one for one in sets if _is_in_set(char, one))})

    def matches(path: str) -> bool:
        reached = starts
        for char in f"{path}/":
            if not (reached := (reached & accepting(char)) << 1 | reached & stars):
                break
        return bool(reached & ends)

    return matches


def _is_in_set(char: str, token: str) -> bool:
    ranges = _RANGE.findall(token[1:-1].removeprefix("!"))
    return any(first <= char <= (last or first) for first, last in ranges) != token.startswith("[!")


def selector(include: Collection[str], exclude: Iterable[str]) -> Callable[[str], bool]:
    """Return a function that tells whether a path is included, which all are by default, and not excluded."""
    is_included, is_excluded = matcher(include), matcher(exclude)
    return lambda path: (not include or is_included(path)) and not is_excluded(path)
