"""Expand links such as `http://{a,b}/part[01-10:2]` (aria2 manual, `--parameterized-uri`)."""

import re
from collections.abc import Sequence
from functools import reduce

from ariacluster.domain.errors import InvalidInput

_PARAMETER = re.compile(
    r"\{([^{}]*+)\}|\[([0-9]{1,9}-[0-9]{1,9}|[a-z]{1,6}-[a-z]{1,6}|[A-Z]{1,6}-[A-Z]{1,6})(?::([1-9][0-9]{0,8}))?\]"
)
"""Matches a list such as `{a,b}`, or a range of numbers or letters with an optional step, such as `[01-10:2]`."""


def expand_links(urls: Sequence[str], limit: int) -> list[str]:
    """Return the links for all values of their parameters: `a[1-2]` becomes `a1` and `a2`.

    Raises `InvalidInput` if there would be more than `limit` links, or if one link has more than `limit` parameters.
    """
    expanded: list[str] = []
    for url in urls:
        links, end = [""], 0
        for count, found in enumerate(_PARAMETER.finditer(url), 1):
            values = _values(found, limit + 1)
            if max(count, len(expanded) + len(links) * len(values)) > limit:
                raise InvalidInput("input.many_parameters", most=limit, field="urls")
            text_before = url[end : found.start()]
            links = [link + text_before + value for link in links for value in values]
            end = found.end()
        expanded += [link + url[end:] for link in links]
    return expanded


def _values(parameter: re.Match[str], limit: int) -> list[str]:
    """Return at most `limit` values of one parameter. A range of letters counts like a number in base 26."""
    choices, bounds, step = parameter.groups()
    if bounds is None:
        return choices.split(",")[:limit]
    first, last = bounds.split("-")
    if first.isdigit():
        zero, base = "0", 10
    elif first.islower():
        zero, base = "a", 26
    else:
        zero, base = "A", 26

    def read(text: str) -> int:
        return reduce(lambda number, digit: number * base + ord(digit) - ord(zero), text, 0)

    def write(number: int) -> str:
        return (write(number // base) if number >= base else "") + chr(ord(zero) + number % base)

    width = len(first) if len(first) == len(last) else 0
    return [write(number).rjust(width, zero) for number in range(read(first), read(last) + 1, int(step or 1))[:limit]]
