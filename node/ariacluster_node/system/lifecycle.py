"""Start and stop a process: file limit, signals, background tasks that end together, and a watchdog."""

import asyncio
import contextlib
import errno
import faulthandler
import gc
import os
import socket
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any

import structlog

from ariacluster.domain.errors import AriaClusterError, FatalError, StartFailed
from ariacluster.host import heap, processes, signals, terminal
from ariacluster.timing import Backoff, loop_time
from ariacluster_node.system.concurrency import cancel_and_wait

log = structlog.get_logger()

SPARE_FILES = 4
"""The number of files that a working node can still open. Another node needs that many connections to it."""

OPEN_FILES = 16_384
"""Open files and sockets that a node may need for connections, downloads and the Raft log."""

FIRST_RESTART_S = 0.5
"""Seconds until a service that has failed runs again. The pause doubles with each failure, up to `MAX_RESTART_S`."""

MAX_RESTART_S = 30.0

HANG_S = 60
"""Seconds for which the event loop may be blocked before the node exits. It is long, because a machine may be swapping."""

WATCHDOG_INTERVAL_S = 2

TRIM_INTERVAL_S = 15.0


def raise_file_limit() -> None:
    """Raise the limit of open files to `OPEN_FILES` if the system allows it. The default is often 1,024."""
    processes.raise_file_limit(OPEN_FILES)


def is_out_of_files() -> bool:
    """Return whether the limit of open files leaves this process fewer than `SPARE_FILES`."""
    try:
        with contextlib.ExitStack() as opened:
            for _ in range(SPARE_FILES):
                opened.enter_context(socket.socket())
    except OSError as error:
        return error.errno in (errno.EMFILE, errno.ENFILE)
    return False


def release_startup_memory() -> None:
    """Give the memory that was needed only during start-up back to the operating system."""
    gc.collect()
    gc.freeze()  # The remaining objects live forever. Collections that visit them all would block the event loop.
    heap.trim_heap()


async def release_free_memory() -> None:
    """Give free memory back to the operating system regularly, until cancelled.

    Otherwise, a node would stay as large as it was in its busiest moment.
    """
    while True:
        await asyncio.sleep(TRIM_INTERVAL_S)
        await asyncio.to_thread(heap.trim_heap)


@contextlib.contextmanager
def _signals(stop: asyncio.Event) -> Iterator[None]:
    signals.on_interrupt(stop.set)
    signals.on_terminate(stop.set)
    try:
        yield
    finally:
        if stop.is_set():
            signals.ignore_signals()


async def run_until_signal(*loops: Coroutine[Any, Any, None], on_stop: Callable[[], None] = lambda: None) -> None:
    """Run the loops until SIGINT or SIGTERM, then call `on_stop` and cancel them. Further signals are ignored.

    If a loop fails, the others are cancelled. An `AriaClusterError` is raised by itself, other errors in their group.
    """
    stop = asyncio.Event()
    try:
        with _signals(stop):
            async with asyncio.TaskGroup() as group:
                running = [group.create_task(loop) for loop in loops]
                await stop.wait()
                on_stop()
                for task in running:
                    task.cancel()
    except BaseExceptionGroup as errors:
        known = _find_known_error(errors)
        if known is None:
            raise
        raise known from errors


def _find_known_error(error: BaseException) -> AriaClusterError | None:
    """Return the first `AriaClusterError` in nested groups."""
    if isinstance(error, BaseExceptionGroup):
        return next((found for inner in error.exceptions if (found := _find_known_error(inner))), None)
    return error if isinstance(error, AriaClusterError) else None


@contextlib.asynccontextmanager
async def background_tasks(*loops: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run the loops while the body runs. A loop that fails cancels the body and raises."""
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(loop) for loop in loops]
        try:
            yield
        finally:
            for task in running:
                task.cancel()


async def keep_running[T](service: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run the service until it returns, and again after each error. Only `FatalError` and `StartFailed` are raised."""
    backoff = Backoff(FIRST_RESTART_S, MAX_RESTART_S, stable_after=MAX_RESTART_S)
    while True:
        began, run = loop_time(), asyncio.create_task(service())
        try:
            # The service runs in a task of its own, so that an error in its clean-up can't replace our cancellation.
            await asyncio.wait({run})
        finally:
            await cancel_and_wait(run)
        try:
            return run.result()
        except* FatalError, StartFailed:
            raise
        except* Exception:
            pause = backoff.next_delay(loop_time() - began)
            log.exception("service failed", service=service.__qualname__, again_in=pause)
        await asyncio.sleep(pause)


async def exit_if_loop_hangs() -> None:
    """Until cancelled, end the process with a traceback if the event loop hangs for `HANG_S`.

    `faulthandler.dump_traceback_later` would also count the time in which the process was stopped, and end a healthy node. So
    a watchdog thread counts how often it finds the loop unresponsive. Code that holds the GIL, such as `re`, stops that
    thread too. In that case, a timer of the process's CPU time expires.
    """
    loop, answered, ended = asyncio.get_running_loop(), threading.Event(), threading.Event()

    def watch(reset_cpu_watchdog: Callable[[], object]) -> None:
        silent_s = 0
        while not ended.wait(WATCHDOG_INTERVAL_S):
            reset_cpu_watchdog()
            # After Ctrl-S in the terminal, or behind a pager, the loop only waits until its log line is read.
            is_output_paused = terminal.is_output_paused()
            silent_s = 0 if answered.is_set() or is_output_paused else silent_s + WATCHDOG_INTERVAL_S
            if silent_s >= HANG_S:
                os.write(2, b"The event loop hangs.\n")
                faulthandler.dump_traceback(2)
                os._exit(1)
            answered.clear()
            loop.call_soon_threadsafe(answered.set)

    with processes.cpu_watchdog(HANG_S) as reset:
        thread = threading.Thread(target=watch, args=[reset], name="watchdog", daemon=True)
        thread.start()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()
            thread.join()
