"""Run the web app as a child process, but only while somebody uses it: it needs more memory than the node.

This is socket activation. The node holds the listening socket and passes it to the web app when a browser connects. Until that
is ready, `webapp_waiting_room` takes the connections, so none is refused.
"""

import asyncio
import contextlib
import socket
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path

import msgspec
import structlog

from ariacluster.protocol.https import ServerCertificate
from ariacluster_node.system.child_environment import child_environment
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.system.webapp_waiting_room import WaitingRoom

log = structlog.get_logger()

PACKAGE = "ariacluster_ui"

IDLE_TIMEOUT_S = 60.0
"""The web app exits after this time without a visitor."""

LOGGED_LINES = 5
"""Number of its last lines to log when it fails."""

MAX_LINE_BYTES = 8192

WARNING_PREFIX = "warning: "
"""Marks the lines that the owner has to see."""


class RestartTimings(msgspec.Struct, frozen=True, kw_only=True):
    """The restart delay doubles from `first_delay_s`, and starts there again after a run of `stable_run_s`."""

    first_delay_s: float = 1.0
    max_delay_s: float = 60.0
    stable_run_s: float = 60.0
    exit_timeout_s: float = 5.0


class WebApp:
    """Starts `command` whenever a connection waits on `listener`. The process inherits the socket. It gets `token` as a line on
    its standard input, because other users can read a command line. `admits`: see `WaitingRoom`."""

    def __init__(
        self,
        command: Sequence[str],
        listener: socket.socket,
        timings: RestartTimings | None = None,
        *,
        token: str = "",
        admits: Callable[[str], bool] = lambda _: True,
        certificate: ServerCertificate | None = None,
    ) -> None:
        self._command = [*command, "--socket", str(listener.fileno())]
        self._listener = listener
        self._token = token
        self._waiting_room = WaitingRoom(listener, admits, certificate)
        self._timings = timings or RestartTimings()

    async def run(self) -> None:
        """Run until cancelled, and leave no process behind."""
        with contextlib.closing(self._waiting_room):
            await self._start_on_demand()

    async def _start_on_demand(self) -> None:
        clock = asyncio.get_running_loop().time
        pause = self._timings.first_delay_s
        while True:
            await self._waiting_room.wait_for_visitor()
            since = clock()
            ours, theirs = socket.socketpair()
            with ours, theirs:
                async with background_tasks(self._waiting_room.serve(ours)):
                    code, output = await self._run_process(theirs)
            if clock() - since >= self._timings.stable_run_s:
                pause = self._timings.first_delay_s
            if code == 0:
                log.info("web app stopped until the next visitor")
                continue
            log.warning("web app exited", code=code, output=output, next_try_in=pause)
            await asyncio.sleep(pause)
            pause = min(self._timings.max_delay_s, pause * 2)

    async def _run_process(self, channel: socket.socket) -> tuple[int | None, str]:
        """Return the exit code, or None if the process could not start, and its last lines."""
        try:
            process = await asyncio.create_subprocess_exec(
                *self._command,
                f"--channel={channel.fileno()}",
                stdin=asyncio.subprocess.PIPE,  # the web app exits when this closes, so also if the node is killed
                stdout=asyncio.subprocess.DEVNULL,
                stderr=asyncio.subprocess.PIPE,
                env=child_environment(),
                pass_fds=[self._listener.fileno(), channel.fileno()],
                process_group=0,  # only the node gets a terminal's Ctrl-C, and then stops the web app
            )
        except OSError as error:
            return None, error.strerror or str(error)
        log.info("web app started", pid=process.pid)
        assert process.stdin is not None
        assert process.stderr is not None
        process.stdin.write(f"{self._token}\n".encode())
        last: deque[str] = deque(maxlen=LOGGED_LINES)
        try:
            async for line in _lines(process.stderr):
                last.append(line)
                if line.startswith(WARNING_PREFIX):
                    log.warning("web app", reason=line.removeprefix(WARNING_PREFIX))
                else:
                    log.debug("web app", output=line)
            return await process.wait(), " ".join(last)
        finally:
            await self._terminate(process)

    async def _terminate(self, process: asyncio.subprocess.Process) -> None:
        """Terminate the process, and kill it if that takes too long."""
        with contextlib.suppress(ProcessLookupError):
            if process.returncode is None:
                process.terminate()
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(process.wait(), self._timings.exit_timeout_s)
            if process.returncode is None:
                process.kill()
        await process.communicate()  # `wait` may return before the pipes are closed


async def _lines(stream: asyncio.StreamReader) -> AsyncIterator[str]:
    """Yield the lines of the stream, long ones in pieces."""
    while text := await stream.read(MAX_LINE_BYTES):
        for line in text.decode(errors="replace").splitlines():
            if line.strip():
                yield line.strip()


def command(
    *,
    url: str,
    storage: str,
    names: Sequence[str] = (),
    networks: Sequence[str] = (),
    tls_files: tuple[Path, Path] | None = None,
    idle_timeout_s: float = IDLE_TIMEOUT_S,
) -> list[str]:
    """Return the command line of the web app."""
    return [
        # -P: don't import modules from the current folder.
        *(sys.executable, "-P", "-m", f"{PACKAGE}.main"),
        f"--storage={storage}",
        f"--idle-timeout={idle_timeout_s}",
        f"--url={url}",
        *(f"--allow-host={name}" for name in names),
        *(f"--allow-network={network}" for network in networks),
        *([f"--tls-cert={tls_files[0]}", f"--tls-key={tls_files[1]}"] if tls_files else []),
    ]
