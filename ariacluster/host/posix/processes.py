"""Find, limit and replace processes on Linux and macOS."""

import contextlib
import faulthandler
import os
import resource
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import NoReturn

assert sys.platform != "win32"

PROGRAM_SUFFIX = ""
"""The end of the name of a program's file."""

_OPEN_MAX = 10_240
"""The limit of open files that every macOS grants. It may refuse a higher one, although its hard limit is infinite."""

_NICENESS = 3


def user_name() -> str:
    """Return how to name this process's user in advice about permissions. It is the number, which containers share."""
    return str(os.getuid())


def exists(pid: int) -> bool:
    """Return whether a process of any user has this id."""
    try:
        with contextlib.suppress(PermissionError):  # The process belongs to another user.
            os.kill(pid, 0)
    except OSError, OverflowError:
        return False
    return True


def with_descendants(pid: int) -> list[int]:
    """Return the ids under which the program that was started as `pid` may run. No launcher stands in between here."""
    return [pid]


def replace_process(module: str, arguments: Sequence[str], program: str | None = None) -> NoReturn:
    """Run a Python module as the main program, in the place of this one. No event loop may be running. Raises `OSError`.

    `program` is an installed script that does the same, and gives the process its name.
    """
    # -P: don't import modules from the current folder.
    command = [program] if program else [sys.executable, "-P", "-m", module]
    os.execv(command[0], [*command, *arguments])


def file_limit() -> int:
    """Return how many files and sockets this process may have open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def raise_file_limit(wanted: int) -> None:
    """Raise the limit of open files towards `wanted`, as far as the system allows."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    for limit in (allowed, min(allowed, _OPEN_MAX)):
        if file_limit() < limit:
            with contextlib.suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))


def lower_priority() -> None:
    """Let other processes use the CPU first."""
    os.nice(_NICENESS)


@contextlib.contextmanager
def cpu_watchdog(seconds: float) -> Iterator[Callable[[], object]]:
    """End the process with a traceback if it computes for `seconds` without calling the function that this yields."""

    def reset() -> None:
        signal.setitimer(signal.ITIMER_VIRTUAL, seconds)

    signal.signal(signal.SIGVTALRM, signal.SIG_DFL)
    # With `chain`, the signal's default action follows the traceback, and ends the process.
    faulthandler.register(signal.SIGVTALRM, 2, chain=True)
    reset()
    try:
        yield reset
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        faulthandler.unregister(signal.SIGVTALRM)
