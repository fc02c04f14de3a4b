"""The user's terminal and desktop, on Linux and macOS."""

import contextlib
import functools
import os
import select
import shlex
import shutil
import signal
import subprocess
import sys
import termios
import tty
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, TextIO

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

assert sys.platform != "win32"

OPENER_TIMEOUT_S = 1.0
"""Seconds to wait for `xdg-open` or `open` to fail. If it finds no browser, it has exited by then."""


def prepare_streams() -> None:
    """Do nothing: the locale says how the standard streams are encoded, and a closed pipe raises `BrokenPipeError`."""


def is_terminal(stream: TextIO) -> bool:
    """Return whether a person reads or types this stream."""
    return stream.isatty()


def write_output(data: bytes) -> int:
    """Write bytes to standard output without a buffer, and return how many were written. Raises `BrokenPipeError`."""
    return os.write(sys.stdout.fileno(), data)


def is_output_paused() -> bool:
    """Return whether a write to standard error would wait: after Ctrl-S in the terminal, or behind a pager."""
    return not select.select([], [2], [], 0)[1]


def quote(*words: str) -> str:
    """Return the words as the user must type them into the shell."""
    return shlex.join(words)


@contextlib.contextmanager
def reading_keys(loop: AbstractEventLoop, on_keys: Callable[[bytes], None]) -> Iterator[None]:
    """Give `on_keys` the keys that the user presses during the block, without echo. Standard input must be a terminal."""
    stdin = sys.stdin.fileno()

    def read_keys() -> None:
        if keys := os.read(stdin, 64):
            on_keys(keys)
        else:
            loop.remove_reader(stdin)  # Stdin has ended, so no more keys can come.

    before = termios.tcgetattr(stdin)
    tty.setcbreak(stdin)  # In cbreak mode, unlike raw mode, Ctrl-C still sends SIGINT.
    loop.add_reader(stdin, read_keys)
    try:
        yield
    finally:
        loop.remove_reader(stdin)
        termios.tcsetattr(stdin, termios.TCSADRAIN, before)


@contextlib.contextmanager
def watching_size(loop: AbstractEventLoop, on_resize: Callable[[], None]) -> Iterator[None]:
    """Call `on_resize` when the window is resized during the block. Only the main thread can do that."""
    loop.add_signal_handler(signal.SIGWINCH, on_resize)
    try:
        yield
    finally:
        loop.remove_signal_handler(signal.SIGWINCH)


def find_opener(environ: Mapping[str, str]) -> Callable[[str], bool] | None:
    """Return a function that opens a link on the desktop and says whether that has worked; None if there is no desktop.

    Python's `webbrowser` is not used, because it would also start a text browser, which takes over the terminal.
    """
    if sys.platform == "darwin":
        program = shutil.which("open")
    else:
        has_desktop = environ.get("DISPLAY") or environ.get("WAYLAND_DISPLAY")
        program = shutil.which("xdg-open") if has_desktop else None
    return functools.partial(_open, program) if program else None


def _open(opener: str, url: str) -> bool:
    """Open the URL with `opener`, detached from the terminal. Return False if the program fails at once.

    This doesn't wait for the program's end, because it may run as long as the browser does.
    """
    nothing = subprocess.DEVNULL
    try:
        process = subprocess.Popen([opener, url], stdin=nothing, stdout=nothing, stderr=nothing, start_new_session=True)
    except OSError:
        return False
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(OPENER_TIMEOUT_S)
    return not process.returncode
