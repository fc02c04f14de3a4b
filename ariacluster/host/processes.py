"""Find processes, set their limits, and let one program take the place of another."""

import os
import sys

if sys.platform == "win32":
    from ariacluster.host.windows.processes import (
        PROGRAM_SUFFIX,
        cpu_watchdog,
        exists,
        file_limit,
        lower_priority,
        raise_file_limit,
        replace_process,
        user_name,
        with_descendants,
    )
else:
    from ariacluster.host.posix.processes import (
        PROGRAM_SUFFIX,
        cpu_watchdog,
        exists,
        file_limit,
        lower_priority,
        raise_file_limit,
        replace_process,
        user_name,
        with_descendants,
    )

__all__ = [
    "PROGRAM_SUFFIX",
    "cpu_watchdog",
    "discard_output",
    "exists",
    "file_limit",
    "lower_priority",
    "raise_file_limit",
    "replace_process",
    "user_name",
    "wait_for_end_of_input",
    "with_descendants",
]


def discard_output() -> None:
    """Send all further output to the null device, so that flushing it at exit can't fail."""
    with open(os.devnull, "wb") as nothing:
        os.dup2(nothing.fileno(), 1)


def wait_for_end_of_input() -> None:
    """Block until the other end of standard input is closed. Nobody else can read it from now on."""
    # On Windows, a waiting read blocks every other use of its handle, and a DLL that loads may look at standard input.
    with open(os.dup(0), "rb", buffering=0) as pipe:
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        while pipe.read(4096):
            pass
