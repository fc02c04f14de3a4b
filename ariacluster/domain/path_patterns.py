"""Select the files of a folder with `include` and `exclude`.

A pattern is a glob for the whole path in the folder, in which `*` also matches `/`, as in `hf download`. A pattern that
matches a folder matches everything in it. Case matters.
"""

import re
from bisect import bisect
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from functools import lru_cache
from itertools import accumulate
from operator import xor

from msgspec.structs import replace

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.listing import REST, Skipped, SkippedEntry
from ariacluster.domain.task_spec import GroupSpec, Selection

MAX_CHARS = 16_000
"""The most characters of all patterns of a group together, because they are stored in one task."""

MAX_SELECTIONS = 16
"""The most pairs of `include` and `exclude` in one group, because each path of a listing is compared with all of them."""

MAX_ACCEPTING_CHARS = 350
"""The longest text of `--exclude` options that `accepting` suggests. It must fit into the error of a task."""

_TOKEN = re.compile(r"\[!?+.[^]]{0,100}]|.", re.DOTALL)
"""Matches one element of a pattern: a set such as `[a-c]`, or a single character."""

_RANGE = re.compile(r"(.)(?:-(.))?", re.DOTALL)
_SPECIAL = re.compile(r"[*?[]")


def check(group: GroupSpec) -> None:
    """Raise `InvalidInput` if the patterns of a group are too long."""
    selections = selections_of(group)
    patterns = (pattern for selection in selections for pattern in (*selection.include, *selection.exclude))
    if len(selections) > MAX_SELECTIONS or len(" ".join(patterns)) > MAX_CHARS:
        raise InvalidInput("group.many_patterns", chars=MAX_CHARS, field="include")


def escape(path: str) -> str:
    """Return the pattern for exactly this file or folder."""
    return _SPECIAL.sub(r"[\g<0>]", path)


def short_pattern_for(path: str) -> str:
    """Return a pattern for this file that fits into an error. It names only the end of a very long path."""
    end = path[-MAX_ACCEPTING_CHARS:]
    return escape(path) if end == path else f"*{escape(end)}"


def matcher(patterns: Iterable[str], *, or_below: bool = False) -> Callable[[str], bool]:
    """Return a function that tells whether one of the patterns matches a path.

    With `or_below`, the function also accepts a folder in which a pattern could match something.

    `fnmatch` can take quadratic time. This is the Shift-And algorithm (Baeza-Yates and Gonnet, 1992), which reads a path once:
    each bit stands for a position in a pattern.
    """
    positions: defaultdict[str, int] = defaultdict(int)
    starts, ends, bit = 0, 0, 1
    for pattern in patterns:
        starts |= bit
        for token in _TOKEN.findall(pattern.removeprefix("./").strip("/") + "/"):
            positions[token] |= bit
            if token != "*":  # A star stays at its position, however many characters it matches.
                bit <<= 1
        ends |= bit
        bit <<= 1
    stars = positions.pop("*", 0) | ends
    bounds, in_sets = _index_sets({token: bits for token, bits in positions.items() if len(token) > 1})

    @lru_cache(10_000)
    def positions_for(char: str) -> int:
        return positions.get(char, 0) | positions.get("?", 0) | in_sets[bisect(bounds, ord(char)) - 1]

    def matches(path: str) -> bool:
        reached = starts
        for char in f"{path}/":
            advanced = (reached & positions_for(char)) << 1
            reached = advanced | (reached & stars)
            if not reached:
                break
        return bool(reached if or_below else reached & ends)

    return matches


def _index_sets(sets: dict[str, int]) -> tuple[list[int], list[int]]:
    """Build a table that tells, by binary search, which character sets such as `[a-c]` contain a character.

    `sets` has the position bits of each set. The result is the code points at which any set begins or ends, and for each of
    them the bits of the sets that match from there on.
    """
    flips = defaultdict(int, {0: sum(bits for token, bits in sets.items() if token.startswith("[!"))})
    for token, bits in sets.items():
        end = 0
        for first, last in sorted(_RANGE.findall(token[1:-1].removeprefix("!"))):
            # The ranges of a set may overlap, so the part that an earlier range has covered is skipped.
            if (start := max(end, ord(first))) <= ord(last or first):
                end = ord(last or first) + 1
                flips[start] ^= bits
                flips[end] ^= bits
    bounds = sorted(flips)
    return bounds, list(accumulate((flips[bound] for bound in bounds), xor))


def selector(include: Collection[str], exclude: Collection[str]) -> Callable[[str], bool]:
    """Return a function that tells whether a path is included, which all are by default, and not excluded."""
    if not (include or exclude):
        return lambda _: True
    is_included, is_excluded = matcher(include), matcher(exclude)
    return lambda path: (not include or is_included(path)) and not is_excluded(path)


def selections_of(group: GroupSpec) -> list[Selection]:
    """Return the selections of a group. It has the files that any of them selects."""
    return [Selection(group.include, group.exclude), *group.earlier]


def group_selector(group: GroupSpec) -> Callable[[str], bool]:
    """Return a function that tells whether a path belongs to a group."""
    selectors = [selector(selection.include, selection.exclude) for selection in selections_of(group)]
    if len(selectors) == 1:
        return selectors[0]
    return lambda path: any(is_selected(path) for is_selected in selectors)


def folder_selector(group: GroupSpec) -> Callable[[str], bool]:
    """Return a function that tells whether a path, or anything below it, may belong to a group."""
    selections = [
        (matcher(selection.include or ["*"], or_below=True), matcher(selection.exclude))
        for selection in selections_of(group)
    ]
    return lambda path: (
        not path or any(may_include(path) and not excludes(path) for may_include, excludes in selections)
    )


def acceptor(group: GroupSpec) -> Callable[[SkippedEntry], bool]:
    """Return a function that tells whether the group's `exclude` accepts that the files behind a skipped entry are missing."""
    # Only patterns that end in `...` or `/*` count. Otherwise, a pattern for hidden files, such as `*/.*`, would match the
    # entry's `PATH/...` by accident.
    matches = matcher(pattern for pattern in group.exclude if pattern.endswith((REST, "/*")))
    return lambda entry: matches(entry.rest)


def accepting(skipped: Skipped) -> list[str]:
    """Return the `exclude` patterns with which a group completes despite its blocking skipped entries.

    There is one pattern for each entry, or two that match any entry if the entries are too many.
    """
    blocking = [entry for entry in skipped.first if entry.is_blocking]
    patterns = list(dict.fromkeys(escape(entry.rest) for entry in blocking))
    is_too_long = len(exclude_options(patterns)) > MAX_ACCEPTING_CHARS
    return [REST, f"*/{REST}"] if is_too_long or len(blocking) < skipped.blocking_count else patterns


def exclude_options(patterns: Iterable[str]) -> str:
    """Return the patterns as options for a shell. Each has quotes, or the period of a sentence would look like a part of it."""
    quoted = (pattern.replace("'", "'\\''") for pattern in patterns)
    return " ".join(f"--exclude '{pattern}'" for pattern in quoted)


def extended(group: GroupSpec, added: Selection) -> GroupSpec:
    """Return the group with the files of a further request. The request's `exclude` applies to the earlier ones, too."""
    include, earlier = added.include, []
    for old in selections_of(excluding(group, added.exclude)):
        if set(old.exclude) == set(added.exclude):
            include = _joined(old.include, include) if old.include and include else ()
        else:
            earlier.append(old)
    merged = Selection(include, added.exclude)
    needed = tuple(old for old in earlier if not _contains(merged, old))
    return replace(group, include=include, exclude=added.exclude, earlier=needed)


def merged(base: GroupSpec, later: GroupSpec, earlier: GroupSpec) -> GroupSpec:
    """Merge the patterns of two versions of the group `base` that were changed without knowing of each other.

    The result is `later` with the selections of both. The new exclusions of one version apply to the files of `base`, but not
    to those that the other version has newly asked for.
    """
    excluded = [pattern for pattern in (*later.exclude, *earlier.exclude) if pattern not in base.exclude]
    selections: list[Selection] = []
    for selection in (*selections_of(later), *selections_of(earlier)):
        is_new = not any(_contains(old, selection) for old in selections_of(base))
        narrowed = selection if is_new else Selection(selection.include, _joined(selection.exclude, excluded))
        if not any(_contains(kept, narrowed) for kept in selections):
            selections.append(narrowed)
    first, *others = selections
    return replace(later, include=first.include, exclude=first.exclude, earlier=tuple(others))


def excluding(group: GroupSpec, patterns: Collection[str]) -> GroupSpec:
    """Return the group with these patterns added to the `exclude` of each of its selections."""
    earlier = tuple(Selection(old.include, _joined(old.exclude, patterns)) for old in group.earlier)
    return replace(group, exclude=_joined(group.exclude, patterns), earlier=earlier)


def covers(wide: GroupSpec, narrow: GroupSpec) -> bool:
    """Return whether the patterns alone show that `wide` selects all files that `narrow` selects."""
    return all(any(_contains(outer, inner) for outer in selections_of(wide)) for inner in selections_of(narrow))


def _contains(outer: Selection, inner: Selection) -> bool:
    """Return whether `outer` selects all that `inner` does. Patterns are compared as text, so False may be too cautious."""
    includes_all = not outer.include or (bool(inner.include) and set(inner.include) <= set(outer.include))
    return includes_all and set(outer.exclude) <= set(inner.exclude)


def _joined(first: Iterable[str], second: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys((*first, *second)))
