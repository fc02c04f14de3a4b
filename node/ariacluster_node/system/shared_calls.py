"""Run calls in the background, once for all callers that need the same result."""

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from typing import Any

from ariacluster_node.system.concurrency import cancel_and_wait


class SharedCalls[K, T]:
    """The running calls by their argument. A call goes on if its callers give up, because they may soon ask again."""

    def __init__(self) -> None:
        self._running: dict[K, asyncio.Task[T]] = {}

    def __len__(self) -> int:
        return len(self._running)

    def start(self, argument: K, function: Callable[[K], Coroutine[Any, Any, T]]) -> asyncio.Task[T]:
        """Return the running call with this argument, or start one."""

        def forget(call: asyncio.Task[T]) -> None:
            del self._running[argument]
            # If no caller waits any more, asyncio would log the error as unretrieved.
            if not call.cancelled():
                call.exception()

        if argument not in self._running:
            self._running[argument] = asyncio.create_task(function(argument), context=contextvars.Context())
            self._running[argument].add_done_callback(forget)
        return self._running[argument]

    async def run(self) -> None:
        """Wait until cancelled. Then cancel the calls that have outlived their callers, and wait for their end."""
        try:
            await asyncio.Event().wait()
        finally:
            await cancel_and_wait(*self._running.values())
