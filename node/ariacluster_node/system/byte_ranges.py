"""Sets of bytes of a file, as ranges. Each function takes linear time, apart from sorting."""

from collections.abc import Iterable

Ranges = tuple[tuple[int, int], ...]
"""Pairs of start and stop in ascending order. None of them is empty, and they don't overlap."""


def merged(ranges: Iterable[tuple[int, int]]) -> Ranges:
    """Return the union of any ranges."""
    result: list[tuple[int, int]] = []
    for start, stop in sorted(ranges):
        if start >= stop:
            continue
        if result and start <= result[-1][1]:
            result[-1] = result[-1][0], max(stop, result[-1][1])
        else:
            result.append((start, stop))
    return tuple(result)


def without(ranges: Ranges, removed: Ranges) -> Ranges:
    """Return the bytes of `ranges` that are not in `removed`."""
    result = []
    index = 0
    for start, stop in ranges:
        while index < len(removed) and removed[index][0] < stop:
            cut_start, cut_stop = removed[index]
            if start < cut_start:
                result.append((start, cut_start))
            start = max(start, cut_stop)
            if cut_stop > stop:  # This cut may reach into the next range, too.
                break
            index += 1
        if start < stop:
            result.append((start, stop))
    return tuple(result)


def covers(ranges: Ranges, start: int, stop: int) -> bool:
    """Return whether `ranges` has all bytes from `start` to `stop`."""
    return not without(((start, stop),), ranges)


def byte_count(ranges: Ranges) -> int:
    """Return the number of bytes in the ranges."""
    return sum(stop - start for start, stop in ranges)
