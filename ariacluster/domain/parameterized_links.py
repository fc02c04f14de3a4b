"""Expand links such as `http://{a,b}/part[01-10:2]` (aria2 manual, `--parameterized-uri`)."""

import re
from collections.abc import Sequence
from functools import reduce

from ariacluster.domain.errors import InvalidInput

_PARAMETER = re.compile(
    r"\{([^{}]*+)\}|\[([0-9]{1,9}-[0-9]{1,9}|[a-z]{1,6}-[a-z]{1,6}|[A-Z]{1,6}-[A-Z]{1,6})(?::([1-9][0-9]{0,8}))?\]"
)


def expand_links(urls: Sequence[str], limit: int) -> list[str]:
    """Return the links for all values of their parameters. Raises `InvalidInput` for more than `limit` links, or parameters
    in a link."""
    expanded: list[str] = []
    for url in urls:
        links, end = [""], 0
        for count, found in enumerate(_PARAMETER.finditer(url), 1):
            values = _values(found, limit + 1)
            if max(count, len(expanded) + len(links) * len(values)) > limit:
                raise InvalidInput("input.many_parameters", most=limit, field="urls")
            links, end = [link + url[end : found.start()] + value for link in links for value in values], found.end()
        expanded += [link + url[end:] for link in links]
    return expanded


def _values(parameter: re.Match[str], limit: int) -> list[str]:
    choices, bounds, step = parameter.groups()
    if bounds is None:
        return choices.split(",")[:limit]
    first, last = bounds.split("-")
    zero, base = ("0", 10) if first.isdigit() else ("a" if first.islower() else "A", 26)

    def read(text: str) -> int:
        return reduce(lambda number, digit: number * base + ord(digit) - ord(zero), text, 0)

    def write(number: int) -> str:
        return (write(number // base) if number >= base else "") + chr(ord(zero) + number % base)

    width = len(first) if len(first) == len(last) else 0
    return [write(number).rjust(width, zero) for number in range(read(first), read(last) + 1, int(step or 1))[:limit]]
