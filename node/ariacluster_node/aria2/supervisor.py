"""Keep aria2c running while it is needed: restart it when it exits or hangs."""

import asyncio
import signal
from collections.abc import Awaitable, Callable

import msgspec
import structlog

from ariacluster.domain.errors import StartFailed, Unavailable
from ariacluster_node.aria2.process import Aria2Process
from ariacluster_node.aria2.rpc import DOWN, Refused, Rpc

log = structlog.get_logger()

_KILLED = (-signal.SIGKILL, -signal.SIGTERM, 0, 7)
"""Return codes after a signal from another program. aria2c handles SIGTERM, SIGINT and SIGHUP, and then exits with 7 if
downloads are unfinished (aria2 manual, "Exit status")."""


class SupervisorTimings(msgspec.Struct, frozen=True, kw_only=True):
    """All in seconds. `hang_timeout`: for the answer to a health check. `first_delay`, `max_delay`: before a restart.
    `stable_after`: uptime that resets this delay."""

    check_interval: float = 2.0
    hang_timeout: float = 10.0
    first_delay: float = 0.5
    max_delay: float = 30.0
    stable_after: float = 60.0
    idle_timeout: float = 15.0
    """Time without downloads after which aria2c is stopped, to free its memory."""


class Backoff:
    """Restart delay that doubles until a run was stable."""

    def __init__(self, timings: SupervisorTimings) -> None:
        self._timings = timings
        self._next = timings.first_delay

    def after(self, uptime: float) -> float:
        """Return the seconds to wait after a run of `uptime` seconds. A failed start has an uptime of 0."""
        if uptime >= self._timings.stable_after:
            self._next = self._timings.first_delay
        delay = self._next
        self._next = min(self._timings.max_delay, delay * 2)
        return delay


class Aria2Supervisor:
    """Owns aria2c. `launch` starts a new one; `on_start` is called with each one that runs, `on_exit` when it ended,
    with whether another program killed it."""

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
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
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

    async def _stand_by(self, aria2: Aria2Process) -> None:
        await aria2.end()
        self._aria2 = None
        log.info("aria2 stopped until the next download")
        await self._needed.wait()
        await self._supervise(await self._restart(Backoff(self._timings), 0))

    async def _supervise(self, aria2: Aria2Process) -> None:
        clock = asyncio.get_running_loop().time
        backoff = Backoff(self._timings)
        while True:
            since = clock()
            reason = await self._watch(aria2)
            was_killed = aria2.process.returncode in _KILLED
            await aria2.end(gently=False)
            self._aria2 = None
            self._on_exit(was_killed)
            delay = backoff.after(clock() - since)
            log.warning("aria2 exited", reason=reason, code=aria2.process.returncode, restart_in=delay)
            aria2 = await self._restart(backoff, delay)

    async def _restart(self, backoff: Backoff, delay: float) -> Aria2Process:
        while True:
            await asyncio.sleep(delay)
            try:
                aria2 = await self._launch()
            except StartFailed as error:
                delay = backoff.after(0)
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
                if closed.done():  # the exit status comes a moment later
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
            exited.cancel()
            closed.cancel()
            await asyncio.gather(exited, closed, return_exceptions=True)
