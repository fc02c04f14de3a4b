"""Send notifications through a child process, `sender_process.py`.

The process ends afterwards, because Apprise blocks, and would never give its memory back.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Protocol

from ariacluster.domain.errors import Unavailable
from ariacluster.host import children
from ariacluster.installed_programs import node_module_command
from ariacluster_node.system.child_environment import child_environment

SendMessage = Callable[[str, str], Awaitable[None]]
"""Sends a text (the second argument) to a URL. Raises `Unavailable` with a reason that doesn't reveal the URL."""


class NotificationSender(Protocol):
    """Sends text messages to webhooks, push services and e-mail addresses."""

    def open(self) -> AbstractAsyncContextManager[SendMessage]:
        """Return a context manager that does the slow preparations, and provides the function that sends a message.

        Messages then leave at once. Raises `Unavailable` if the preparations fail.
        """


TIMEOUT_S = 60.0
"""Seconds to wait for the child process to start, and for it to send each message."""


class AppriseSender(NotificationSender):
    """Sends notifications through a child process. With `allow_local`, the targets may be services on this machine."""

    def __init__(self, *, allow_local: bool) -> None:
        self._command = node_module_command("events.sender_process") + (["--allow-local"] if allow_local else [])
        self._one_process = asyncio.Lock()

    @asynccontextmanager
    async def open(self) -> AsyncIterator[SendMessage]:
        async def send(url: str, text: str) -> None:
            assert process.stdin is not None
            process.stdin.write(json.dumps([url, text]).encode() + b"\n")
            await _read_result(process)

        async with self._one_process:
            pipe = asyncio.subprocess.PIPE
            try:
                process = await children.spawn(*self._command, stdin=pipe, stdout=pipe, env=child_environment())
            except OSError as error:
                raise Unavailable("notify.no_start", error=error.strerror) from None
            try:
                await _read_result(process)
                yield send
            finally:
                await _end(process)


async def _read_result(process: asyncio.subprocess.Process) -> None:
    assert process.stdout is not None
    try:
        async with asyncio.timeout(TIMEOUT_S):
            error = json.loads(await process.stdout.readline())
    except TimeoutError, ValueError:
        # The process is ended, because a late result would be mistaken for that of the next message.
        await _end(process)
        error = "notify.timeout"
    if error:
        raise Unavailable(error)


async def _end(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        process.kill()
    await process.wait()
