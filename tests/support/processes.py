"""Subprocesses for tests, with log files, signals and reliable cleanup.

Each program gets its own process group and a marker in its environment, so that even detached or orphaned children are
found and killed. A guard process does the cleanup if the test run itself is killed.
"""

import asyncio
import inspect
import itertools
import os
import subprocess
import sys
import threading
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signals
from typing import NamedTuple, cast, overload

import psutil

from tests.support import fork_server
from tests.support.fork_server import ForkedProcess, ForkServer
from tests.support.waiting import guard, until

_MARK = "LC_TESTS_OF_ARIACLUSTER"
"""A node passes few variables on to its children. Those of the locale are among them."""
_RUN = uuid.uuid4().hex
_TAIL_BYTES = 4000
_serial = itertools.count(1)
_guard: tuple[int, int] | None = None  # pid of its creator, and our end of its pipe
_fork_servers: dict[Preload, ForkServer] = {}
_fork_servers_lock = threading.Lock()

_GUARD = """
import os, sys
if os.fork():
    os._exit(0)
os.setsid()
while os.read(0, 4096):
    pass
import psutil
mark, run = sys.argv[1:]
for process in psutil.process_iter():
    try:
        if process.environ().get(mark, "").startswith(run):
            process.kill()
    except (psutil.Error, OSError):
        pass
"""


class Preload(NamedTuple):
    """The fork server from which a Python program can start faster."""

    modules: tuple[str, ...]
    """The first has the program's `main()`. The others are those that it imports only while it runs."""
    server: int = 0
    """Programs that must not share a hash seed use servers with different numbers."""


class Process:
    """A running program, created by `start`. `stop` also handles paused programs and leftover children."""

    def __init__(self, name: str, popen: subprocess.Popen[bytes] | ForkedProcess, log: Path, mark: str) -> None:
        self.name = name
        self.log = log
        self.pid = popen.pid
        self._popen = popen
        self._mark = mark

    @property
    def returncode(self) -> int | None:
        """None while it runs; the negative signal number if it was killed."""
        return self._popen.poll()

    @property
    def running(self) -> bool:
        """A paused program counts as running."""
        return self.returncode is None

    async def text(self) -> str:
        """Return its stdout and stderr so far."""
        return await asyncio.to_thread(self.log.read_text, errors="replace")

    async def wait(self, *, timeout: float | None = None) -> int:
        """Wait for the exit and return the code. Raise TimeoutError after `timeout` seconds."""
        await until(lambda: not self.running, f"{self.name} (pid {self.pid}) exits", timeout=timeout)
        return cast(int, self.returncode)

    async def wait_for_text(self, text: str, *, timeout: float | None = None) -> str:
        """Return the output once it contains `text`. Raise AssertionError with the last output on exit or timeout."""

        async def written() -> str:
            output = await self.text()
            return output if text in output else ""

        return await self.wait_until(written, f"“{text}” in its output", timeout=timeout)

    @overload
    async def wait_until[T](
        self, condition: Callable[[], Awaitable[T]], what: str, *, timeout: float | None = ...
    ) -> T: ...
    @overload
    async def wait_until[T](self, condition: Callable[[], T], what: str, *, timeout: float | None = ...) -> T: ...
    async def wait_until[T](
        self, condition: Callable[[], T | Awaitable[T]], what: str, *, timeout: float | None = None
    ) -> T:
        """Like `until`, but fail at once if the program exits. The AssertionError shows its last output."""

        async def true() -> T | None:
            ended = not self.running  # checked first, so that its last action still counts
            value = condition()
            if inspect.isawaitable(value):
                value = await value
            if not value and ended:
                raise AssertionError(f"{self.name} exited with {self.returncode} before {what}\n{await self._tail()}")
            return cast(T, value) or None

        try:
            return cast(T, await until(true, what, timeout=timeout))
        except TimeoutError as error:
            raise AssertionError(f"{self.name}: {error}\n{await self._tail()}") from error

    def signal(self, number: Signals) -> None:
        """Signal the program but not its children. Does nothing if it has exited."""
        if self.running:
            os.kill(self.pid, number)

    def kill(self) -> None:
        """Simulate a crash with SIGKILL. The children keep running."""
        self.signal(SIGKILL)

    def pause(self) -> None:
        """Simulate a hang with SIGSTOP. Sockets stay open."""
        self.signal(SIGSTOP)

    def resume(self) -> None:
        """Continue after `pause`."""
        self.signal(SIGCONT)

    async def family(self) -> list[psutil.Process]:
        """Return the program and all its running descendants, including detached ones."""
        return await asyncio.to_thread(self._family)

    async def descendants(self, matches: Callable[[psutil.Process], bool]) -> list[psutil.Process]:
        """Return the running descendants that match. One that exits meanwhile is left out."""
        found = []
        for member in await self.family():
            with suppress(psutil.NoSuchProcess):
                if member.pid != self.pid and matches(member):
                    found.append(member)
        return found

    async def signal_family(self, number: Signals) -> None:
        """Signal the program and all its descendants, to simulate a power cut (SIGKILL) or a hung machine (SIGSTOP)."""
        await asyncio.to_thread(self._signal_family, number)

    async def stop(self, *, grace: float = 5.0) -> int:
        """Send SIGTERM, wait up to `grace` seconds, kill all remaining descendants, and return the exit code."""
        self.signal(SIGTERM)
        self.resume()  # a paused program can't handle SIGTERM
        try:
            with suppress(TimeoutError):
                await self.wait(timeout=grace)
        finally:
            self.kill()

        async def gone() -> bool:
            was_running = self.running
            return not await asyncio.to_thread(self._signal_family, SIGKILL) and not was_running

        await until(gone, f"{self.name} (pid {self.pid}) and its children are gone")
        return cast(int, self.returncode)

    def _family(self) -> list[psutil.Process]:
        family = []
        for pid in psutil.pids():
            with suppress(psutil.Error, OSError):  # exited, or owned by another user
                if self._owns(pid) and (process := psutil.Process(pid)).status() != psutil.STATUS_ZOMBIE:
                    family.append(process)
        return family

    def _signal_family(self, number: Signals) -> list[psutil.Process]:
        family = self._family()
        for member in family:
            with suppress(psutil.NoSuchProcess):
                member.send_signal(number)
        return family

    def _owns(self, pid: int) -> bool:
        if os.getpgid(pid) == self.pid:
            return True
        # This runs for each process of the machine, and psutil would take ten times as long to parse the variables.
        with open(f"/proc/{pid}/environ", "rb", buffering=0) as environ:
            return f"{_MARK}={self._mark}\0".encode() in environ.read()

    async def _tail(self) -> str:
        return f"--- {self.log} ---\n{(await self.text())[-_TAIL_BYTES:]}"


def _outside() -> dict[str, str]:
    """Return our environment without the variables that put libraries into test mode."""
    return {name: value for name, value in os.environ.items() if name != "PYTEST_CURRENT_TEST"}


async def start(
    args: Sequence[str | Path],
    folder: Path,
    *,
    name: str | None = None,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    preload: Preload | None = None,
) -> Process:
    """Start a program; its output goes to `folder`/NAME.log. `env` is added to the environment. The caller stops it.

    With `preload`, the program is forked if `fork_server.is_enabled`. Then `args` is only its `sys.argv`.
    """
    return await asyncio.to_thread(_start, args, folder, name or Path(args[0]).name, env or {}, cwd, preload)


@asynccontextmanager
async def running(
    args: Sequence[str | Path],
    folder: Path,
    *,
    name: str | None = None,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    preload: Preload | None = None,
) -> AsyncIterator[Process]:
    """`start`, and `stop` at the end of the block."""
    process = await start(args, folder, name=name, env=env, cwd=cwd, preload=preload)
    try:
        yield process
    finally:
        await process.stop()


def _start(
    args: Sequence[str | Path],
    folder: Path,
    name: str,
    env: Mapping[str, str],
    cwd: Path | None,
    preload: Preload | None,
) -> Process:
    _ensure_guard()
    folder.mkdir(parents=True, exist_ok=True)
    mark = f"{_RUN}-{next(_serial)}"
    env = {**_outside(), **env, _MARK: mark}
    child: subprocess.Popen[bytes] | ForkedProcess
    with _new_log(folder, name).open("wb") as log:
        if preload and fork_server.is_enabled():
            request = fork_server.Request([str(word) for word in args], env, str(cwd or Path.cwd()))
            with open(os.devnull) as nothing:
                child = fork_server_for(preload).start(request, nothing.fileno(), log.fileno(), log.fileno())
        else:
            child = subprocess.Popen(
                args,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd=cwd,
                env=env,
                start_new_session=True,
            )
    return Process(name, child, Path(log.name), mark)


def fork_server_for(preload: Preload) -> ForkServer:
    """Start the server on its first use. Its children show its marker in `/proc`, so the guard finds them."""
    with _fork_servers_lock:
        _ensure_guard()
        if preload not in _fork_servers:
            _fork_servers[preload] = ForkServer(preload.modules, {**_outside(), _MARK: _RUN})
        return _fork_servers[preload]


def _new_log(folder: Path, name: str) -> Path:
    """Create a new log file for each start, so that output of an earlier run can't match."""
    candidates = itertools.chain([f"{name}.log"], (f"{name}.{number}.log" for number in itertools.count(2)))
    return next(path for path in (folder / candidate for candidate in candidates) if not path.exists())


def _ensure_guard() -> None:
    """Start the guard once. It waits for this process to exit and then kills all marked processes.

    A parent-death signal won't work: it fires when the *thread* that started the child ends.
    """
    global _guard
    if _guard is not None and _guard[0] == os.getpid():
        return
    theirs, ours = os.pipe()
    try:
        subprocess.run(
            [sys.executable, "-c", _GUARD, _MARK, _RUN],
            stdin=theirs,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=True,
            timeout=guard(),
        )
    finally:
        os.close(theirs)
    _guard = (os.getpid(), ours)
