"""Exit codes, and a fast way to exit."""

import contextlib
import os
import sys
from typing import NoReturn


class ExitCode:
    """Exit codes of the program."""

    DONE = 0
    FAILED = 1
    USAGE = 2
    NOT_REACHED = 3
    NO_LEADER = 4
    INTERRUPTED = 130
    TERMINATED = 143


def exit_now(code: int) -> NoReturn:
    """Flush the output and end the process at once, skipping the interpreter's clean-up.

    The clean-up takes a fifth of the time of a short command, and waits for threads that are still resolving a host name.
    """
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
    os._exit(code)
