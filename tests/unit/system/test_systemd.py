"""Notifications to systemd, over a real socket."""

import asyncio
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from ariacluster_node.system.systemd import SystemdNotifier
from tests.support.waiting import until


@pytest.fixture(params=["path", "abstract"])
def systemd(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(
            str(tmp_path / "notify") if request.param == "path" else f"\0ariacluster-{tmp_path.name}-{os.getpid()}"
        )
        listener.setblocking(False)
        yield listener


def environment(systemd: socket.socket, **more: str) -> dict[str, str]:
    name = systemd.getsockname()
    return {"NOTIFY_SOCKET": name if isinstance(name, str) else f"@{name[1:].decode()}", **more}


def notifications(systemd: socket.socket) -> list[str]:
    text = []
    while True:
        try:
            text.append(systemd.recv(4096).decode())
        except BlockingIOError:
            return text


async def test_ready_status_and_stopping_are_sent(systemd: socket.socket) -> None:
    supervisor = SystemdNotifier(environment(systemd))
    supervisor.ready()
    supervisor.status("up in cluster 'home'")
    supervisor.stopping()
    await supervisor.run()  # no watchdog is configured
    assert notifications(systemd) == ["READY=1", "STATUS=up in cluster 'home'", "STOPPING=1"]


async def test_watchdog_is_pinged_more_often_than_required(systemd: socket.socket) -> None:
    supervisor = SystemdNotifier(environment(systemd, WATCHDOG_USEC="20000", WATCHDOG_PID=str(os.getpid())))
    living = asyncio.create_task(supervisor.run())
    text: list[str] = []

    def three() -> bool:
        text.extend(notifications(systemd))
        return len(text) >= 3

    await until(three, "three watchdog pings")
    living.cancel()
    assert set(text) == {"WATCHDOG=1"}


async def test_watchdog_of_another_process_is_not_pinged(systemd: socket.socket) -> None:
    await SystemdNotifier(environment(systemd, WATCHDOG_USEC="20000", WATCHDOG_PID="1")).run()
    assert notifications(systemd) == []


async def test_nothing_is_sent_without_a_socket() -> None:
    supervisor = SystemdNotifier({"WATCHDOG_USEC": "20000"})
    supervisor.ready()
    await supervisor.run()


def test_missing_or_blocked_socket_is_harmless(tmp_path: Path) -> None:
    SystemdNotifier({"NOTIFY_SOCKET": str(tmp_path / "gone")}).ready()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as deaf:
        deaf.bind(str(tmp_path / "deaf"))
        supervisor = SystemdNotifier({"NOTIFY_SOCKET": str(tmp_path / "deaf")})
        for _ in range(1000):  # more than the socket buffers
            supervisor.ready()


def test_children_do_not_inherit_the_socket(systemd: socket.socket) -> None:
    given = environment(systemd, WATCHDOG_USEC="20000", WATCHDOG_PID="1", PATH="/bin")
    SystemdNotifier(given)
    assert given == {"PATH": "/bin"}
