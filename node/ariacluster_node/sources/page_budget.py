"""Limit the memory of the pages that all listings of a node hold at a time.

The size of a page is known only at its end, so requests that waited for room could each hold a part and wait for the others.
Therefore only one request at a time may wait. Any other one drops its page, queues for that right, and starts over. A listing
must close its page before it requests the next one.
"""

import asyncio

from ariacluster.domain.errors import ListingFailed

BUDGET_BYTES = 96 * 1024 * 1024
"""Counted after decompression. WebDAV takes up to 900 bytes for a file, and a folder may have 100,000."""

FREE_BYTES = 128 * 1024
"""The start of a page is not counted, like the buffer of its connection. A slow, huge page then delays only large ones."""


class NoRoom(Exception):
    """Other pages use the budget. Start over as the owner of `PageBudget.right_to_wait`."""


class PageBudget:
    """The bytes that are left for pages."""

    def __init__(self) -> None:
        self.right_to_wait = asyncio.Lock()
        self._left = BUDGET_BYTES
        self._has_grown = asyncio.Event()

    async def take(self, size: int, *, may_wait: bool) -> None:
        """Take bytes. `may_wait`: the caller owns `right_to_wait`. Raises `NoRoom` only if it doesn't."""
        if not may_wait and (size > self._left or self.right_to_wait.locked()):
            raise NoRoom
        while size > self._left:
            self._has_grown.clear()
            await self._has_grown.wait()
        self._left -= size

    def give_back(self, size: int) -> None:
        self._left += size
        self._has_grown.set()


class Share:
    """The part of the budget that one page has."""

    def __init__(self, budget: PageBudget) -> None:
        self._budget = budget
        self._taken = 0

    async def grow_to(self, size: int, *, may_wait: bool) -> None:
        """Make room for a page of this many bytes. Raises `NoRoom`, and `ListingFailed` if it can never fit."""
        if size > BUDGET_BYTES:
            raise ListingFailed("listing.too_large")
        if (lacking := size - FREE_BYTES - self._taken) > 0:
            await self._budget.take(lacking, may_wait=may_wait)
            self._taken += lacking

    def release(self) -> None:
        self._budget.give_back(self._taken)
        self._taken = 0
