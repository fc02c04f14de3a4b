"""Run a shell command with a time limit, and keep the end of its output."""

import asyncio
import os
import re
import signal
from collections.abc import Mapping
from contextlib import closing, suppress

from ariacluster_node.system.child_environment import child_environment

MAX_OUTPUT_BYTES = 8192

DRAIN_TIMEOUT_S = 1.0
"""Seconds to wait for the rest of a command's output after it has ended.

A program that has left the process group may keep the output open forever.
"""

_WRAPPER = 'exec 3<&0 </dev/null; (read _ <&3; kill -KILL 0) >/dev/null 2>&1 & exec /bin/sh -c "$0" 3<&-'
"""A shell script that runs the command, and kills its whole process group when the node's end of its stdin closes.

Otherwise the command would have no time limit after a crash of the node.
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
    owner = {name: os.environ[name] for name in ("HOME", "USER", "LOGNAME") if name in os.environ}
    transport, process = await asyncio.get_running_loop().subprocess_exec(
        _Process,
        *("/bin/sh", "-c", _WRAPPER, command),
        stderr=asyncio.subprocess.STDOUT,
        env={**inherited, **owner, **variables},
        # Python and other programs load code from the working folder, so that folder must not contain downloads.
        cwd="/",
        start_new_session=True,
    )
    with closing(transport):
        try:
            await _wait(process.exited, timeout)
            status = transport.get_returncode()
        finally:
            with suppress(OSError):
                os.killpg(transport.get_pid(), signal.SIGKILL)
            await _wait(process.closed, DRAIN_TIMEOUT_S)
    lines = (" ".join(line.split()) for line in _COLOR.sub("", process.output.decode(errors="replace")).splitlines())
    output = "".join(filter(str.isprintable, " | ".join(filter(None, lines))))
    if status is not None and status < 0:  # A signal has ended the command. Shells report that as 128 + its number.
        status = 128 - status
    return status, output


async def _wait(event: asyncio.Event, timeout: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
