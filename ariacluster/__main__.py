"""Entry point of `ariacluster`. Ctrl-C ends it silently, even while it is still importing."""

import gc
import signal
import sys
from typing import NoReturn


def main() -> NoReturn:
    """Run the command line and end the process with its exit code."""
    # Until a command installs its own handler there is nothing to clean up, so the system may end the process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    # Nearly all objects of a command live until its end, so looking for garbage often only delays the start.
    gc.set_threshold(200_000)
    if sys.version_info >= (3, 15):
        sys.set_lazy_imports("all")  # A command needs only a small part of what its modules import.
    from ariacluster.cli.exit_codes import exit_now
    from ariacluster.cli.main import main as run

    exit_now(run())


if __name__ == "__main__":
    main()
