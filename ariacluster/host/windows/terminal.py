"""The user's console and desktop, on Windows."""

import contextlib
import ctypes
import errno
import functools
import io
import msvcrt
import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from ctypes import wintypes
from typing import TYPE_CHECKING, Any, TextIO

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop, Handle

assert sys.platform == "win32"

KEY_INTERVAL_S = 0.05
"""Seconds between two looks at the keyboard. The event loop can't wait for a console."""

_ENABLE_VIRTUAL_TERMINAL_PROCESSING = 0x4

_SPECIAL_KEY_PREFIXES = (b"\x00", b"\xe0")
"""The bytes that announce an arrow or function key. Its code follows, and may look like a letter."""

_kernel = ctypes.WinDLL("kernel32")
_kernel.GetConsoleMode.argtypes = [wintypes.HANDLE, wintypes.LPDWORD]
_kernel.SetConsoleMode.argtypes = [wintypes.HANDLE, wintypes.DWORD]


class _Output(io.FileIO):
    """A redirected standard stream that fails as on other systems."""

    def write(self, data: Any) -> int:
        with _reporting_closed_pipe():
            return super().write(data)

    def isatty(self) -> bool:
        return False  # Windows calls its null device a terminal.


@functools.cache
def prepare_streams() -> None:
    """Make the standard streams work as on other systems. Call this before they are used.

    Pipes and files get UTF-8 and plain line feeds, and a closed pipe raises `BrokenPipeError`. A console understands escape
    sequences. A program without a console, such as `pythonw`, gets the null device.
    """
    for descriptor, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
            setattr(sys, name, open(descriptor, "w" if descriptor else "r", encoding="utf-8", closefd=False))  # noqa: SIM115
    if sys.stdin is sys.__stdin__ and isinstance(sys.stdin, io.TextIOWrapper) and not is_terminal(sys.stdin):
        sys.stdin.reconfigure(encoding="utf-8-sig", errors="surrogateescape")  # PowerShell may send a byte order mark.
    for name in ("stdout", "stderr"):
        # A stream that something else has replaced, such as a test, stays.
        if (stream := getattr(sys, name)) is getattr(sys, f"__{name}__"):
            setattr(sys, name, _prepared_output(stream))


def _prepared_output(stream: TextIO) -> TextIO:
    if (mode := _console_mode(stream)) is not None:
        _kernel.SetConsoleMode(msvcrt.get_osfhandle(stream.fileno()), mode | _ENABLE_VIRTUAL_TERMINAL_PROCESSING)
        return stream
    stream.flush()
    encoding = stream.encoding if os.environ.get("PYTHONIOENCODING") else "utf-8"
    file = io.BufferedWriter(_Output(stream.fileno(), "w", closefd=False))
    return io.TextIOWrapper(file, encoding, "backslashreplace", newline="\n", line_buffering=True)


def _console_mode(stream: TextIO) -> int | None:
    """Return the mode of the stream's console, or None if it has none."""
    mode = wintypes.DWORD()
    if stream.isatty() and _kernel.GetConsoleMode(msvcrt.get_osfhandle(stream.fileno()), ctypes.byref(mode)):
        return mode.value
    return None


def is_terminal(stream: TextIO) -> bool:
    """Return whether a person reads or types this stream. `isatty` alone is also true for the null device."""
    return _console_mode(stream) is not None


def write_output(data: bytes) -> int:
    """Write bytes to standard output without a buffer, and return how many were written. Raises `BrokenPipeError`."""
    with _reporting_closed_pipe():
        return os.write(sys.stdout.fileno(), data)


@contextlib.contextmanager
def _reporting_closed_pipe() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        # The C library has no better code for ERROR_NO_DATA, "The pipe is being closed".
        if error.errno == errno.EINVAL:
            raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from None
        raise


def is_output_paused() -> bool:
    """Wait while another thread is stuck in a write to standard error, and return False.

    Selecting text in a console stops its output, and Windows has no way to ask whether a write would wait.
    """
    with contextlib.suppress(OSError, ValueError):
        sys.stderr.flush()
    return False


def quote(*words: str) -> str:
    """Return the words as the user must type them into PowerShell. If possible, they also work in `cmd`."""
    return " ".join(map(_quote_word, words))


def _quote_word(word: str) -> str:
    if re.fullmatch(r"[\w%+=:./\\-]+", word):
        return word
    # PowerShell takes typographic quotes for plain ones.
    if not re.search(r'[$`"“”„]|\\\Z', word):
        return f'"{word}"'
    return "'" + re.sub("['‘’‚‛]", r"\g<0>\g<0>", word) + "'"


@contextlib.contextmanager
def reading_keys(loop: AbstractEventLoop, on_keys: Callable[[bytes], None]) -> Iterator[None]:
    """Give `on_keys` the keys that the user presses during the block, without echo. Standard input must be a terminal."""

    timer: Handle

    def read_keys() -> None:
        nonlocal timer
        timer = loop.call_later(KEY_INTERVAL_S, read_keys)
        while msvcrt.kbhit():
            key = msvcrt.getch()
            if key not in _SPECIAL_KEY_PREFIXES:
                on_keys(key)
            elif msvcrt.kbhit():
                msvcrt.getch()

    timer = loop.call_soon(read_keys)
    try:
        yield
    finally:
        timer.cancel()


@contextlib.contextmanager
def watching_size(loop: AbstractEventLoop, on_resize: Callable[[], None]) -> Iterator[None]:
    """Do nothing, because Windows has no signal for that. A view finds the new size when it is drawn again."""
    yield


def find_opener(environ: Mapping[str, str]) -> Callable[[str], bool] | None:
    """Return a function that opens a link on the desktop and says whether that has worked."""
    return _open


def _open(url: str) -> bool:
    try:
        os.startfile(url)
    except OSError:
        return False
    return True
