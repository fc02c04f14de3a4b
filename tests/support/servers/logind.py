"""A real D-Bus daemon with a stand-in for systemd-logind, whose inhibitor locks are pipes, too."""

import asyncio
import os
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from multiprocessing.connection import wait
from pathlib import Path

import pytest
from jeepney import DBusAddress, HeaderFields, Message, message_bus, new_method_return, new_signal
from jeepney.io.blocking import DBusConnection, open_dbus_connection

from tests.support import processes
from tests.support.waiting import guard

needed = pytest.mark.skipif(not shutil.which("dbus-daemon"), reason="needs dbus-daemon")

MANAGER = DBusAddress("/org/freedesktop/login1", "org.freedesktop.login1", "org.freedesktop.login1.Manager")


class Logind:
    """Serves one client, on the bus at `address`."""

    def __init__(self, address: str, bus: DBusConnection) -> None:
        self.address = address
        self.client = ""
        self._bus = bus
        self._lock: int | None = None

    async def start(self) -> None:
        await asyncio.to_thread(self._bus.send_and_get_reply, message_bus.RequestName(MANAGER.bus_name))

    async def grant_lock(self) -> None:
        """Wait until the client asks to delay suspends, and allow it."""
        await asyncio.to_thread(self._grant_lock)

    async def ignore_request(self) -> None:
        """Wait until the client asks to delay suspends, and don't answer."""
        await asyncio.to_thread(self._next_request)

    def _next_request(self) -> Message:
        while (call := self._bus.receive(timeout=guard())).header.fields.get(HeaderFields.member) != "Inhibit":
            pass
        return call

    def _grant_lock(self) -> None:
        call = self._next_request()
        assert (call.body[0], call.body[3]) == ("sleep", "delay")
        self.client = call.header.fields[HeaderFields.sender]
        self.close()
        self._lock, given = os.pipe()
        self._bus.send(new_method_return(call, "h", (given,)))
        os.close(given)

    @property
    def is_locked(self) -> bool:
        # `select` fails for descriptors above 1023, which a long test run can reach.
        return self._lock is not None and not wait([self._lock], 0)

    async def announce(self, *, sleeps: bool, to: str = "") -> None:
        """Broadcast `PrepareForSleep`, or send it `to` one connection, which any user could do."""
        signal = new_signal(MANAGER, "PrepareForSleep", "b", (sleeps,))
        if to:
            signal.header.fields[HeaderFields.destination] = to
        await asyncio.to_thread(self._bus.send, signal)

    def close(self) -> None:
        if self._lock is not None:
            os.close(self._lock)


@asynccontextmanager
async def system_bus(logs: Path) -> AsyncIterator[Logind]:
    """Run a bus. logind is on it once it is started."""
    folder = await asyncio.to_thread(tempfile.TemporaryDirectory)  # the path of a socket must be short
    path = Path(folder.name, "bus")
    address = f"unix:path={path}"
    try:
        async with processes.running(
            ["dbus-daemon", "--session", "--print-address", f"--address={address}"], logs
        ) as daemon:

            async def listens() -> bool:
                return address in await daemon.text()

            await daemon.wait_until(listens, "the bus listens")
            with await asyncio.to_thread(open_dbus_connection, address, enable_fds=True) as bus:
                logind = Logind(address, bus)
                try:
                    yield logind
                finally:
                    logind.close()
    finally:
        await asyncio.to_thread(folder.cleanup)
