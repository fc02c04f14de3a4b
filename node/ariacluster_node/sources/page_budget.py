"""Limit the memory of the index pages that all listings of a node hold at a time.

The size of a page is known only at its end, so requests that waited for room could each hold a part and wait for each other.
Therefore only one request at a time may wait. Any other request that finds no room drops its page, queues for the right to
wait, and starts over. A listing must close its page before it requests the next one.
"""

import asyncio

from ariacluster.domain.errors import ListingFailed

BUDGET_BYTES = 96 * 1024 * 1024
"""The memory for the pages of all listings together, after decompression. WebDAV takes up to 900 bytes for a file, and a folder
may have 100,000 files."""

FREE_BYTES = 128 * 1024
"""The first bytes of each page, which don't count toward the budget. So a slow, huge page delays only other large pages."""


class NoRoom(Exception):
    """Other pages use up the memory budget. The request must acquire `PageBudget.right_to_wait` and start over."""


class PageBudget:
    """The memory that is left for the pages of all listings of a node."""

    def __init__(self) -> None:
        self.right_to_wait = asyncio.Lock()
        self._left = BUDGET_BYTES
        self._has_grown = asyncio.Event()

    async def take(self, size: int, *, may_wait: bool) -> None:
        """Take `size` bytes from the budget.

        A caller that holds `right_to_wait` passes `may_wait`, and waits for room. Any other caller gets `NoRoom` instead.
        """
        if not may_wait and (size > self._left or self.right_to_wait.locked()):
            raise NoRoom
        while size > self._left:
            self._has_grown.clear()
            await self._has_grown.wait()
        self._left -= size

    def give_back(self, size: int) -> None:
        """Return `size` bytes to the budget, and wake the request that waits for room."""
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
        """Give all of this page's bytes back to the budget."""
        self._budget.give_back(self._taken)
        self._taken = 0
