"""Run aria2c while it is needed: start and stop it, restart it when it exits or hangs, and kill an orphaned one."""

import asyncio
import contextlib
import os
import secrets
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import msgspec
import psutil
import structlog

from ariacluster.domain.errors import StartFailed, Unavailable
from ariacluster.host import children, files, signals
from ariacluster.timing import Backoff
from ariacluster_node.aria2.binary import Program
from ariacluster_node.aria2.command_line import Aria2Flags, command_line
from ariacluster_node.aria2.rpc import DOWN, OnEvent, Refused, Rpc
from ariacluster_node.system.child_environment import child_environment
from ariacluster_node.system.concurrency import cancel_and_wait
from ariacluster_node.system.disk_reserve import with_reserve

log = structlog.get_logger()


GRACE_S = 5.0
"""Time for aria2c to save its control files and exit, before it is killed. It needs a second, or four on Windows."""

_START_TIMEOUT_S = 15.0
"""The longest wait for a new aria2c to answer. It takes 0.05 s on an idle machine, but much longer on a small or busy one."""

_CONNECT_RETRY_S = 0.02

MAX_MEMORY_BYTES = 2 * 1024**3
"""The memory limit of aria2c, which is far more than real downloads need. A server can make aria2c allocate any amount, by a
huge length or a Metalink with tiny pieces. Above the limit it crashes, and the node finds the download that is to blame."""

_START_ATTEMPTS = 5
"""The number of tries to start aria2c, because another program may take the chosen port before aria2c binds it."""

_CLOCK_STEP_S = 2.0
"""Tolerance for a process's start time, which depends on the wall clock."""


class _ProcessId(msgspec.Struct, frozen=True):
    """The identity of a process. Its name and start time tell it apart from a later process with the same pid."""

    pid: int
    name: str
    started: float

    @classmethod
    def of(cls, process: psutil.Process) -> _ProcessId:
        return cls(process.pid, process.name(), process.create_time())

    def find(self) -> psutil.Process | None:
        """Return the process if it still runs and is not a zombie."""
        try:
            process = psutil.Process(self.pid)
            current = _ProcessId.of(process)
            if process.status() in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD):
                return None
        except psutil.Error:
            return None
        return process if current.name == self.name and abs(current.started - self.started) < _CLOCK_STEP_S else None


class _PidFile(msgspec.Struct, frozen=True):
    aria2: _ProcessId
    node: _ProcessId


def write_pid_file(data: Path, pid: int) -> None:
    """Record in the data folder that `pid` is this node's aria2c. Blocking."""
    try:
        record = _PidFile(_ProcessId.of(psutil.Process(pid)), _ProcessId.of(psutil.Process()))
    except psutil.Error:  # aria2c has exited already, which the caller reports.
        return
    path = _pid_file(data)
    temporary = path.with_suffix(".new")
    temporary.write_bytes(msgspec.json.encode(record))
    files.replace(temporary, path)


def stop_orphan(data: Path) -> None:
    """Stop the recorded aria2c if its node no longer runs. Blocks for up to 10 s."""
    try:
        record = msgspec.json.decode(_pid_file(data).read_bytes(), type=_PidFile)
    except OSError, msgspec.MsgspecError:
        return
    aria2 = record.aria2.find()
    if aria2 is None or record.node.find() is not None:
        return
    log.warning("orphaned aria2 stopped", pid=aria2.pid)
    try:
        aria2.terminate()
        try:
            aria2.wait(GRACE_S)
        except psutil.TimeoutExpired:
            aria2.kill()
            aria2.wait(GRACE_S)
    except psutil.NoSuchProcess:
        return
    except psutil.Error as error:
        log.warning("orphaned aria2 not stopped", pid=aria2.pid, error=type(error).__name__)


def _pid_file(data: Path) -> Path:
    return data / "aria2c.pid"


class Aria2Process:
    """A running aria2c that has accepted our secret."""

    def __init__(self, process: asyncio.subprocess.Process, rpc: Rpc, version: str) -> None:
        self.process = process
        self.rpc = rpc
        self.version = version

    @classmethod
    async def start(cls, program: Program, data: Path, flags: Aria2Flags, on_event: OnEvent) -> Aria2Process:
        """Start aria2c on free ports, and connect to it. Raises `StartFailed`.

        `data` is the absolute path of the data folder. `on_event` gets aria2's notifications.
        """
        # Windows redirects the files of a Python from the Microsoft Store, so aria2c finds them only at their real path.
        data = await asyncio.to_thread(data.resolve)
        await asyncio.to_thread(stop_orphan, data)
        failure = ""
        for _ in range(_START_ATTEMPTS):
            try:
                return await _start_once(program, data, flags, on_event)
            except Unavailable as error:
                failure = error.detail
                log.info("aria2 did not start", reason=failure)
        raise StartFailed(f"{program.path} does not start: {failure}")

    async def end(self, *, gently: bool = True) -> None:
        """Ask aria2c to save and exit. Kill it if that takes too long, or if not `gently`. Idempotent."""
        if gently and self.process.returncode is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(GRACE_S):
                    await self._ask_to_exit()
                    await self.process.wait()
        await _kill(self.process)
        await self.rpc.close()

    async def _ask_to_exit(self) -> None:
        # Windows has no signal for that. The call works everywhere, but aria2 waits three seconds before it obeys.
        if not signals.terminate(self.process.pid):
            with contextlib.suppress(Unavailable, Refused):
                await self.rpc.call("aria2.forceShutdown")


async def _start_once(program: Program, data: Path, flags: Aria2Flags, on_event: OnEvent) -> Aria2Process:
    """Try once to start aria2c. Raises `Unavailable` if it exits or does not respond, or if another program has its port."""
    secret = secrets.token_hex(16)
    secret_file, error_file = data / "aria2c.secret.conf", data / "aria2c.err"
    rpc_port = _free_port()
    arguments = command_line(flags, data=data, secret_file=secret_file, rpc_port=rpc_port)
    process: asyncio.subprocess.Process | None = None
    try:
        try:
            await _write_for_start(data, partial(_write_private, secret_file, f"rpc-secret={secret}\n"))
            errors = await _write_for_start(data, partial(_open_private, error_file))
        except OSError as error:
            raise _unwritable(data, error) from None
        try:
            process = await children.spawn(
                program.path,
                *arguments,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.DEVNULL,
                stderr=errors,
                env={name: value for name, value in child_environment().items() if "_proxy" not in name.lower()},
            )
        except OSError as error:
            raise StartFailed(f"{program.path} cannot be executed ({error.strerror}).") from None
        finally:
            os.close(errors)
        try:
            await asyncio.to_thread(children.limit_memory, process.pid, MAX_MEMORY_BYTES)
            await _write_for_start(data, partial(write_pid_file, data, process.pid))
        except OSError as error:
            raise _unwritable(data, error) from None
        rpc = await _wait_for_rpc(process, rpc_port, secret, error_file, on_event)
        try:
            version = str((await rpc.call("aria2.getVersion"))["version"])
        except BaseException:
            await rpc.close()
            raise
        log.info("aria2 started", pid=process.pid, version=version, path=str(program.path))
        return Aria2Process(process, rpc, version)
    except BaseException:
        if process is not None:
            await _kill(process)
        raise
    finally:
        # The file is not deleted in a thread: if the node stopped during that wait, the new aria2c would be left running.
        with contextlib.suppress(OSError):
            secret_file.unlink()


async def _write_for_start[T](data: Path, write: Callable[[], T]) -> T:
    return await asyncio.to_thread(with_reserve, data, write, keep=0)


def _unwritable(data: Path, error: OSError) -> StartFailed:
    return StartFailed(f"The node cannot write to its data folder {data}: {error.strerror}.")


async def _wait_for_rpc(
    process: asyncio.subprocess.Process, port: int, secret: str, error_file: Path, on_event: OnEvent
) -> Rpc:
    """Try to connect until aria2c responds or exits."""
    opening = asyncio.create_task(_connect(port, secret, on_event))
    exited = asyncio.create_task(process.wait())
    try:
        # The timeout is needed: if another program has the port on 127.0.0.1, aria2 binds only [::1] and keeps running,
        # and that other program may never respond.
        await asyncio.wait({opening, exited}, timeout=_START_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)
        if opening.done():
            return opening.result()
        if exited.done():
            first_line = await asyncio.to_thread(_first_line, error_file)
            raise Unavailable(first_line) if first_line else Unavailable("engine.start_exit", code=process.returncode)
        raise Unavailable("engine.start_timeout", seconds=round(_START_TIMEOUT_S))
    finally:
        await cancel_and_wait(opening, exited)


async def _connect(port: int, secret: str, on_event: OnEvent) -> Rpc:
    while True:
        try:
            return await Rpc.open(port, secret, on_event)
        except Refused:
            raise Unavailable("engine.start_port", port=str(port)) from None
        except Unavailable:
            await asyncio.sleep(_CONNECT_RETRY_S)


async def _kill(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        if process.returncode is None:
            process.kill()
    await process.wait()


def _free_port() -> int:
    """Return a loopback port that is free now. It is not reserved."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def _write_private(path: Path, text: str) -> None:
    with os.fdopen(_open_private(path), "w", encoding="utf-8") as file:
        file.write(text)


def _open_private(path: Path) -> int:
    """Open a new file that only this user can read. Replaces anything at that path."""
    path.unlink(missing_ok=True)
    return files.open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)


def _first_line(path: Path) -> str:
    """Return aria2c's error message, without the program name and the help text."""
    try:
        lines = path.read_text("utf-8", errors="replace").splitlines()
    except OSError:
        return ""
    return lines[0].strip()[:200] if lines else ""


_KILLED = (*children.KILLED_CODES, 0, 7)
"""The return codes that mean that another program has ended aria2c. aria2c handles SIGTERM, SIGINT and SIGHUP,
and then exits with 7 if downloads are unfinished (aria2 manual, "Exit status")."""


class SupervisorTimings(msgspec.Struct, frozen=True, kw_only=True):
    """The intervals and timeouts with which aria2c is supervised, in seconds."""

    check_interval: float = 2.0
    """The time between two health checks."""
    hang_timeout: float = 10.0
    """The longest wait for the answer to a health check."""
    first_delay: float = 0.5
    """The delay before the first restart. It grows with each further crash, up to `max_delay`."""
    max_delay: float = 30.0
    stable_after: float = 60.0
    """The uptime after which the delay before a restart is `first_delay` again."""
    idle_timeout: float = 15.0
    """Time without downloads after which aria2c is stopped, to free its memory."""


class Aria2Supervisor:
    """Keeps an aria2c running: restarts it when it exits or hangs, and stops it while it is not needed.

    Args:
        launch: Starts a new aria2c.
        timings: The intervals and timeouts.
        on_start: Is called with each aria2c that has started.
        on_exit: Is called when aria2c has ended unexpectedly, with whether another program has killed it.
    """

    def __init__(
        self,
        launch: Callable[[], Awaitable[Aria2Process]],
        timings: SupervisorTimings,
        *,
        on_start: Callable[[Aria2Process], None],
        on_exit: Callable[[bool], None],
    ) -> None:
        self._launch = launch
        self._timings = timings
        self._on_start = on_start
        self._on_exit = on_exit
        self._aria2: Aria2Process | None = None
        self._task: asyncio.Task[None] | None = None
        self._needed = asyncio.Event()
        self._awake = asyncio.Event()
        self._awake.set()

    @property
    def rpc(self) -> Rpc:
        """Connection to the running aria2c. Raises `Unavailable` if there is none."""
        if self._aria2 is None or self._aria2.rpc.closed.is_set():
            raise Unavailable(DOWN)
        return self._aria2.rpc

    @property
    def pid(self) -> int | None:
        """Process id of the running aria2c."""
        return self._aria2.process.pid if self._aria2 else None

    @property
    def is_on_standby(self) -> bool:
        """Whether aria2c was stopped because it is not needed, and has not been started again."""
        return not self._awake.is_set()

    async def start(self) -> None:
        """Start aria2c or raise `StartFailed`. Later restarts are retried forever."""
        if self._task is not None:
            return
        aria2 = await self._launch()
        self._adopt(aria2)
        self._task = asyncio.create_task(self._supervise(aria2))

    async def stop(self) -> None:
        """Stop aria2c and its supervision. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            await cancel_and_wait(task)
        self._awake.set()
        aria2, self._aria2 = self._aria2, None
        if aria2 is not None:
            await aria2.end()

    def stand_by(self) -> None:
        """Stop aria2c in the background, until `wake` is called."""
        if self._task is not None and self._aria2 is not None and not self.is_on_standby:
            self._needed.clear()
            self._awake.clear()
            self._task.cancel()
            self._task = asyncio.create_task(self._stand_by(self._aria2))

    async def wake(self) -> None:
        """End the standby. Return when aria2c runs or its first start has failed."""
        self._needed.set()
        await self._awake.wait()

    async def restart(self) -> None:
        """End aria2c without a last announce to any tracker, and start a new one. This doesn't count as an exit."""
        self.stand_by()
        await self.wake()

    async def _stand_by(self, aria2: Aria2Process) -> None:
        await aria2.end()
        self._aria2 = None
        log.info("aria2 stopped until the next download")
        await self._needed.wait()
        await self._supervise(await self._restart(self._new_backoff(), 0))

    def _new_backoff(self) -> Backoff:
        timings = self._timings
        return Backoff(timings.first_delay, timings.max_delay, stable_after=timings.stable_after)

    async def _supervise(self, aria2: Aria2Process) -> None:
        clock = asyncio.get_running_loop().time
        backoff = self._new_backoff()
        while True:
            since = clock()
            reason = await self._watch(aria2)
            was_killed = aria2.process.returncode in _KILLED
            await aria2.end(gently=False)
            self._aria2 = None
            self._on_exit(was_killed)
            delay = backoff.next_delay(clock() - since)
            log.warning("aria2 exited", reason=reason, code=aria2.process.returncode, restart_in=delay)
            aria2 = await self._restart(backoff, delay)

    async def _restart(self, backoff: Backoff, delay: float) -> Aria2Process:
        while True:
            await asyncio.sleep(delay)
            try:
                aria2 = await self._launch()
            except StartFailed as error:
                delay = backoff.next_delay()
                log.error("aria2 cannot start", reason=error.detail, next_try_in=delay)
            else:
                self._adopt(aria2)
                return aria2
            finally:
                self._awake.set()

    def _adopt(self, aria2: Aria2Process) -> None:
        self._aria2 = aria2
        self._on_start(aria2)

    async def _watch(self, aria2: Aria2Process) -> str:
        """Wait until aria2c exits or hangs, and return the reason."""
        exited = asyncio.create_task(aria2.process.wait())
        closed = asyncio.create_task(aria2.rpc.closed.wait())
        try:
            while True:
                await asyncio.wait(
                    {exited, closed}, timeout=self._timings.check_interval, return_when=asyncio.FIRST_COMPLETED
                )
                # If aria2c has closed the connection by exiting, its exit status follows a moment later.
                if closed.done():
                    await asyncio.wait({exited}, timeout=self._timings.check_interval)
                if exited.done():
                    return "it ended"
                if closed.done():
                    return "it closed the connection"
                try:
                    await aria2.rpc.call("aria2.getVersion", timeout=self._timings.hang_timeout)
                except Refused as error:
                    return f"it rejected the health check: {error.message}"
                except Unavailable as error:
                    if not aria2.rpc.closed.is_set():
                        return error.detail
        finally:
            await cancel_and_wait(exited, closed)
