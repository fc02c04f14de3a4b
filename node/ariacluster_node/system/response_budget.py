"""The limit for the size of a response, whatever the request asks for. Files and event streams have none."""

from collections.abc import Iterable
from typing import TypeVar

import msgspec

T = TypeVar("T")

MAX_RESPONSE_BYTES = 16_000_000

ENVELOPE_BYTES = 64 * 1024
"""Room for the fields around a list."""


class ResponseBudget:
    """Counts the items of one JSON response. `reserved`: bytes that the caller needs besides."""

    def __init__(self, reserved: int = 0) -> None:
        self._left = MAX_RESPONSE_BYTES - ENVELOPE_BYTES - reserved

    def admit(self, item: object) -> bool:
        """Count an item, and return whether it fits."""
        if self._left >= 0:
            self._left -= len(msgspec.json.encode(item)) + 1
        return self._left >= 0


def fitting(items: Iterable[T]) -> list[T]:
    """Return the first items that fit into one response, and at least one, so that paging makes progress. An iterator is not
    read further."""
    budget = ResponseBudget()
    found: list[T] = []
    for item in items:
        if not budget.admit(item) and found:
            break
        found.append(item)
    return found
