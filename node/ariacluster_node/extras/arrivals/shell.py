"""Run a shell command with a time limit, and keep the end of its output."""

import asyncio
import re
from collections.abc import Mapping
from contextlib import AsyncExitStack, suppress

from ariacluster.host import children
from ariacluster_node.system.child_environment import child_environment

MAX_OUTPUT_BYTES = 8192

DRAIN_TIMEOUT_S = 1.0
"""Seconds to wait for the rest of a command's output after it has ended.

A program that has left the process group may keep the output open forever.
"""

_COLOR = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class _Process(asyncio.SubprocessProtocol):
    def __init__(self) -> None:
        self.output = b""
        self.exited, self.closed = asyncio.Event(), asyncio.Event()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self.output = (self.output + data)[-MAX_OUTPUT_BYTES:]

    def process_exited(self) -> None:
        self.exited.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed.set()


async def run_shell(command: str, variables: Mapping[str, str], timeout: float) -> tuple[int | None, str]:
    """Run a shell command with extra environment `variables`, and return its exit status and the end of its output.

    The status is None if the command was killed after `timeout` seconds. The output is one printable line. Raises `OSError`
    if the shell can't be started.
    """
    # The address of a proxy may contain a password, and the output is public.
    inherited = {name: value for name, value in child_environment().items() if "_proxy" not in name.lower()}
    process = _Process()
    async with (
        AsyncExitStack() as afterwards,
        children.shell(command, {**inherited, **variables}, process) as transport,
    ):
        # These steps run in reverse order, once the command and its children have been killed.
        afterwards.callback(transport.close)
        afterwards.push_async_callback(_wait, process.closed, DRAIN_TIMEOUT_S)
        await _wait(process.exited, timeout)
        status = transport.get_returncode()
    lines = (" ".join(line.split()) for line in _COLOR.sub("", process.output.decode(errors="replace")).splitlines())
    output = "".join(filter(str.isprintable, " | ".join(filter(None, lines))))
    if status is not None and status < 0:  # A signal has ended the command. Shells report that as 128 + its number.
        status = 128 - status
    return status, output


async def _wait(event: asyncio.Event, timeout: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
