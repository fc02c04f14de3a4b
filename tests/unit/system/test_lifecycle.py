import asyncio
import os
import platform
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest

from ariacluster.domain.errors import FatalError, StartFailed
from ariacluster_node.system.lifecycle import background_tasks, run_until_signal
from ariacluster_node.system.listening_sockets import listen
from tests.support.waiting import guard


@pytest.fixture(autouse=True)
def _restore_signal_handlers() -> Iterator[None]:
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


def port_of(listener: socket.socket) -> int:
    port: int = listener.getsockname()[1]
    return port


def test_listen_returns_non_blocking_socket() -> None:
    with listen("127.0.0.1", 0, "API") as listener, socket.create_connection(("127.0.0.1", port_of(listener))):
        assert not listener.getblocking()


def test_port_in_use_is_named_with_the_flags_to_change_it() -> None:
    with listen("127.0.0.1", 0, "API") as listener:
        port = port_of(listener)
        with pytest.raises(StartFailed, match=rf"Port {port} \(other nodes\) is in use on 127\.0\.0\.1.*--port"):
            listen("127.0.0.1", port, "other nodes")


def test_address_of_another_machine_is_named() -> None:
    with pytest.raises(StartFailed, match=r"Can't listen on 192\.0\.2\.1 port 0 \(API\): \S"):
        listen("192.0.2.1", 0, "API")


def test_invalid_address_raises_start_failed() -> None:
    with pytest.raises(StartFailed, match="Can't listen on ::zz port 0"):
        listen("::zz", 0, "API")


def test_listen_on_ipv6_address() -> None:
    try:
        listener = listen("::1", 0, "API")
    except StartFailed:
        pytest.skip("no IPv6 here")
    with listener:
        assert listener.family == socket.AF_INET6


@pytest.mark.parametrize("family", ["both", "only IPv4"])
def test_listen_on_any_address_accepts_both_families(family: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if family == "only IPv4":
        monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    elif not socket.has_dualstack_ipv6():
        pytest.skip("no IPv6 here")
    with listen("::", 0, "API") as listener:
        port = port_of(listener)
        with socket.create_connection(("127.0.0.1", port)):
            pass
        if family == "both":
            with socket.create_connection(("::1", port)):
                pass
        with pytest.raises(StartFailed, match=f"Port {port} .* is in use"):
            listen("0.0.0.0", port, "API")


def test_listen_on_any_ipv4_address_refuses_ipv6() -> None:
    with listen("0.0.0.0", 0, "API") as listener, pytest.raises(OSError):
        socket.create_connection(("::1", port_of(listener)), timeout=5)


async def forever(ended: list[str], name: str) -> None:
    try:
        await asyncio.Event().wait()
    finally:
        ended.append(name)


async def broken() -> None:
    raise ZeroDivisionError


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
async def test_signal_cancels_the_loops(number: signal.Signals) -> None:
    ended: list[str] = []
    asyncio.get_running_loop().call_later(0.01, os.kill, os.getpid(), number)
    await asyncio.wait_for(run_until_signal(forever(ended, "one"), forever(ended, "two")), guard())
    assert sorted(ended) == ["one", "two"]


async def test_further_signals_do_not_interrupt_the_stop() -> None:
    """Ctrl-C sends SIGINT to the whole process group, and a script that started the node may pass it on."""
    steps: list[str] = []

    async def slow_to_end() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            steps.append("ending")
            for number in (signal.SIGINT, signal.SIGTERM):
                os.kill(os.getpid(), number)
                await asyncio.sleep(0.01)
            steps.append("ended")

    asyncio.get_running_loop().call_later(0.01, os.kill, os.getpid(), signal.SIGTERM)
    await asyncio.wait_for(run_until_signal(slow_to_end(), on_stop=lambda: steps.append("stopping")), guard())
    assert steps == ["stopping", "ending", "ended"]


async def test_failed_loop_cancels_the_others_and_raises() -> None:
    ended: list[str] = []
    with pytest.raises(ExceptionGroup) as caught:
        await asyncio.wait_for(run_until_signal(forever(ended, "one"), broken()), guard())
    assert caught.value.subgroup(ZeroDivisionError)
    assert ended == ["one"]


async def test_known_error_is_raised_without_its_group() -> None:
    """The user reads one sentence, not a tree of tasks."""

    async def fails() -> None:
        raise FatalError("the disk is full")

    async def holds() -> None:
        async with background_tasks(fails()):
            await asyncio.Event().wait()

    ended: list[str] = []
    with pytest.raises(FatalError, match="the disk is full"):
        await asyncio.wait_for(run_until_signal(forever(ended, "one"), holds()), guard())
    assert ended == ["one"]


async def test_background_tasks_run_while_the_body_runs() -> None:
    ended: list[str] = []
    async with background_tasks(forever(ended, "one")):
        await asyncio.sleep(0)
        assert ended == []
    assert ended == ["one"]


async def test_failed_background_task_cancels_the_body() -> None:
    with pytest.raises(ExceptionGroup) as caught:
        async with background_tasks(broken()):
            await asyncio.wait_for(asyncio.Event().wait(), guard())
    assert caught.value.subgroup(ZeroDivisionError)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_threads_share_one_heap() -> None:
    program = """
import asyncio, ctypes
from ariacluster.host import heap
heap.share_one_heap()
asyncio.run(asyncio.to_thread(bytearray, 10_000))
ctypes.CDLL(None).malloc_stats()
"""
    statistics = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stderr
    assert statistics.count("Arena") == 1


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_free_memory_in_the_middle_of_the_heap_is_returned() -> None:
    program = """
import asyncio, psutil
from ariacluster_node.system import lifecycle
async def main():
    last = [b"x" * 50_000 for _ in range(1000)][-1]
    before, lifecycle.TRIM_INTERVAL_S = psutil.Process().memory_info().rss, 0.01
    service = asyncio.create_task(lifecycle.release_free_memory())
    while psutil.Process().memory_info().rss > before - 40e6:
        await asyncio.sleep(0.01)
asyncio.run(main())
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=guard(30))
