"""Learn from systemd-logind that the machine goes to sleep, and delay that briefly (org.freedesktop.login1(5))."""

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable

import structlog
from jeepney import DBusAddress, DBusErrorResponse, HeaderFields, MatchRule, Message, message_bus, new_method_call
from jeepney.io.blocking import DBusConnection, open_dbus_connection
from jeepney.wrappers import unwrap_msg

from ariacluster_node.system.concurrency import finish_in_thread

log = structlog.get_logger()

CALL_TIMEOUT_S = 2.0
"""Seconds until logind must have answered. A stopping node waits for a call that is under way."""

RETRY_DELAY_S = 2.0
"""Seconds until logind is asked again. It may be busy after waking, or restarting."""

_MANAGER = DBusAddress("/org/freedesktop/login1", "org.freedesktop.login1", "org.freedesktop.login1.Manager")
_SIGNAL = {"type": "signal", "path": _MANAGER.object_path, "interface": _MANAGER.interface, "member": "PrepareForSleep"}
_INHIBIT = ("sleep", "Aria Cluster", "Tells the other nodes that it goes to sleep", "delay")


async def watch_sleep(before_sleep: Callable[[], Awaitable[None]], after_sleep: Callable[[], None]) -> None:
    """Call `before_sleep` before each suspend of the machine and `after_sleep` after it, until cancelled.

    The suspend is held back until `before_sleep` has returned, or for as long as logind allows. `after_sleep` is also called
    if the suspend has failed. Returns at once if there is no logind.
    """
    has_logind = False
    while True:
        try:
            with contextlib.ExitStack() as cleanup:
                logind = _Logind(cleanup)
                await finish_in_thread(logind.connect)
                while True:
                    await finish_in_thread(logind.lock)
                    has_logind = True
                    await logind.wait_until(sleeps=True)
                    try:
                        await before_sleep()
                        logind.unlock()
                        await logind.wait_until(sleeps=False)
                    finally:
                        after_sleep()
        # jeepney raises `ValueError` if the bus rejects this user, and `RuntimeError` for an address that it can't use.
        except (OSError, DBusErrorResponse, ValueError, RuntimeError) as error:
            log.debug("suspends are not announced", reason=str(error))
            if not (has_logind or isinstance(error, TimeoutError)):
                return
        await asyncio.sleep(RETRY_DELAY_S)


class _Logind:
    """A D-Bus connection to systemd-logind, which announces suspends and lets this process delay them.

    It uses jeepney's blocking connection, because the one for asyncio can't receive the lock, which is a file descriptor.
    """

    def __init__(self, cleanup: contextlib.ExitStack) -> None:
        self._cleanup = cleanup
        self._lock = cleanup.enter_context(contextlib.ExitStack())
        self._signals: deque[Message] = deque()

    def connect(self) -> None:
        """Subscribe to logind's announcements. Blocking."""
        self._bus: DBusConnection = self._cleanup.enter_context(open_dbus_connection("SYSTEM", enable_fds=True))
        self._bus.filter(MatchRule(**_SIGNAL), queue=self._signals)
        subscription = message_bus.AddMatch(MatchRule(sender=_MANAGER.bus_name, **_SIGNAL))
        unwrap_msg(self._bus.send_and_get_reply(subscription, timeout=CALL_TIMEOUT_S))

    def lock(self) -> None:
        """Delay the next suspend until `unlock`. Blocking."""
        call = new_method_call(_MANAGER, "Inhibit", "ssss", _INHIBIT)
        [lock] = unwrap_msg(self._bus.send_and_get_reply(call, timeout=CALL_TIMEOUT_S))
        self._lock.enter_context(lock)

    def unlock(self) -> None:
        self._lock.close()

    async def wait_until(self, *, sleeps: bool) -> None:
        """Wait until logind announces that the machine `sleeps`, or that it is awake."""
        while True:
            try:
                signal = await finish_in_thread(lambda: self._bus.recv_until_filtered(self._signals, timeout=0))
            except TimeoutError:
                await self._readable()
                continue
            # Accept only broadcasts, because the bus checks their sender. Any user can send a signal directly to us.
            if HeaderFields.destination not in signal.header.fields and signal.body == (sleeps,):
                return

    async def _readable(self) -> None:
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._bus.sock, readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(self._bus.sock)
