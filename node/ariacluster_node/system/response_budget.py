"""Limit the size of a JSON response, whatever the request asks for. Files and event streams have no limit."""

from collections.abc import Iterable

import msgspec

MAX_RESPONSE_BYTES = 16_000_000

ENVELOPE_BYTES = 64 * 1024
"""Bytes of a response that are set aside for the fields around its list of items."""


class ResponseBudget:
    """Counts the bytes of the items in one JSON response. `reserved` is the bytes that the caller needs for other data."""

    def __init__(self, reserved: int = 0) -> None:
        self._left = MAX_RESPONSE_BYTES - ENVELOPE_BYTES - reserved

    def admit(self, item: object) -> bool:
        """Count an item's size in JSON, and return whether it still fits. Once an item hasn't fit, no later item does."""
        if self._left >= 0:
            self._left -= len(msgspec.json.encode(item)) + 1
        return self._left >= 0


def fitting[T](items: Iterable[T]) -> list[T]:
    """Return the first items that fit into one response, and at least one, so that paging makes progress.

    An iterator is read only up to the first item that doesn't fit.
    """
    budget = ResponseBudget()
    found: list[T] = []
    for item in items:
        if not budget.admit(item) and found:
            break
        found.append(item)
    return found
