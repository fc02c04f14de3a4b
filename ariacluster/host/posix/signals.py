"""Requests to stop a process, as signals."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable

assert sys.platform != "win32"


def on_interrupt(callback: Callable[[], object]) -> None:
    """Call `callback` when the user presses Ctrl-C."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGINT, callback)


def on_terminate(callback: Callable[[], object]) -> None:
    """Call `callback` when the system or another program asks this process to stop."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, callback)


def on_hangup(callback: Callable[[], object]) -> None:
    """Call `callback` when the terminal is closed, instead of ending at once."""
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # Under `nohup`, the signal stays ignored.
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, callback)


def ignore_signals() -> None:
    """Ignore Ctrl-C and `terminate` from now on, also after the event loop has closed."""
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().remove_signal_handler(number)
        signal.signal(number, signal.SIG_IGN)


def terminate(pid: int) -> bool:
    """Ask a process to stop. Return whether it has got the request."""
    try:
        os.kill(pid, signal.SIGTERM)
    except ProcessLookupError, PermissionError:
        return False
    return True
