"""Print results: lines and colors for people, JSON for scripts."""

import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property
from typing import Any, Literal, Protocol, TextIO

import msgspec
from rich.console import Console
from rich.text import Text

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.safe_text import hide_secrets, json_safe, plain
from ariacluster.cli.tables_and_bars import wrap_words
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, NoLeader
from ariacluster.protocol.error_documents import problem_of

OutputFormat = Literal["table", "json", "ndjson"]
"""`table` is for people. For scripts, `json` prints one document, and `ndjson` prints one object per line."""

PIPE_WIDTH = 10_000
"""Cells per line when printing to a pipe or file, so that nothing is cut."""

TOKEN_ADVICE = (
    "Put the token in ARIACLUSTER_TOKEN, and the node's address in ARIACLUSTER_URL. Or run the command again without "
    "ARIACLUSTER_TOKEN: it then shows a code, unless the node is your own on this machine."
)


class Animation(Protocol):
    """A spinner or a progress bar, which redraws its line until it is stopped."""

    def start(self) -> None:
        """Begin to draw the line."""

    def stop(self) -> None:
        """Stop drawing the line."""


def exit_code(error: AriaClusterError) -> int:
    """Return the exit code for an error. Scripts can tell an unreachable node and a missing leader from other failures."""
    if error.code == "not_reached":
        return ExitCode.NOT_REACHED
    return ExitCode.NO_LEADER if isinstance(error, NoLeader) else ExitCode.FAILED


class Output:
    """Prints results to `out` and everything else to `err`."""

    def __init__(self, format: OutputFormat = "table", out: TextIO | None = None, err: TextIO | None = None) -> None:
        self.format = format
        self.out = out or sys.stdout
        self.err = err or sys.stderr
        self.arguments: dict[str, str] = {}
        """The options of the running command, keyed by their field in the API: `{"deliver_to": "--deliver-to"}`.

        An error about a field can then name the option that the user has typed.
        """
        self.animation: Animation | None = None
        """The spinner or progress bar that is on the screen while a request runs."""

    @property
    def for_people(self) -> bool:
        """Whether the output format is text and tables, rather than JSON for scripts."""
        return self.format == "table"

    @cached_property
    def console(self) -> Console:
        """The rich console that prints to `out`."""
        return _console(self.out)

    @cached_property
    def err_console(self) -> Console:
        """The rich console that prints to `err`."""
        return _console(self.err)

    @property
    def live(self) -> bool:
        """Whether progress can be redrawn in place. It can't with JSON output, in a pipe or on a dumb terminal."""
        return self.for_people and self.console.is_terminal and not self.console.is_dumb_terminal

    @property
    def width(self) -> int:
        """The width of `out` in terminal cells. A pipe or file has `PIPE_WIDTH`."""
        return self.console.width

    @contextmanager
    def spinner(self, text: str) -> Iterator[None]:
        """Show a spinner on a terminal for the length of the block."""
        if not self.live:
            yield
            return
        with self.err_console.status(text, spinner="line") as self.animation:
            try:
                yield
            finally:
                self.animation = None

    @contextmanager
    def without_animation(self) -> Iterator[None]:
        """Stop the `animation` for the length of the block, because it would draw over a question."""
        if self.animation:
            self.animation.stop()
        yield
        if self.animation:
            self.animation.start()

    def lines(self, lines: Iterable[Text]) -> None:
        """Print lines that already fit `width`."""
        for line in lines:
            self.console.print(line, no_wrap=True, crop=False, overflow="ignore")
        self.out.flush()

    def sentence(self, text: Text) -> None:
        """Print a line, wrapped between its words."""
        _print_wrapped(self.console, text)
        self.out.flush()

    def document(self, value: Any) -> None:
        """Print the result as one JSON document or, with ndjson, one line per item."""
        if self.format == "ndjson":
            items = value if isinstance(value, list) else [value]
            for item in items:
                self.record(item)
        else:
            self._write(self.out, msgspec.json.format(msgspec.json.encode(value), indent=2).decode())

    def record(self, value: Any) -> None:
        """Print a JSON object on one line."""
        self._write(self.out, msgspec.json.encode(value).decode())

    def note(self, sentence: str, *, style: str = "") -> None:
        """Print a remark to `err`, unless the output is for scripts."""
        if self.for_people:
            self.say(sentence, style=style)

    def say(self, sentence: str, *, style: str = "") -> None:
        """Print a sentence to `err`, whatever the output format is."""
        _print_wrapped(self.err_console, Text(plain(sentence), style=style))
        self.err.flush()

    def problem(
        self,
        error: AriaClusterError,
        *,
        about: dict[str, str] | None = None,
        arguments: Mapping[str, str] | None = None,
    ) -> None:
        """Print an error to `err`: a red line for people, or a problem document (RFC 9457) for scripts.

        Args:
            error: The error to print.
            about: What the error concerns, such as `{"url": …}`.
            arguments: The option for each API field whose name differs from it, such as `{"headers": "--header"}`.
        """
        about = {key: hide_secrets(value) for key, value in (about or {}).items()}
        if not self.for_people:
            # Command line arguments may contain bytes that are not UTF-8, which JSON can't hold.
            subject = {key: value.encode(errors="backslashreplace").decode() for key, value in about.items()}
            self._write(
                self.err,
                msgspec.json.encode(subject | _without_secrets(msgspec.to_builtins(problem_of(error)))).decode(),
            )
            return
        line = Text("error: ", style="bold red")
        option = _option_of(error.field or "", {**self.arguments, **(arguments or {})})
        subjects = [name for name in about.values() if not error.detail.startswith(f"{name} ")]
        for name in filter(None, [*subjects, option]):
            line.append(f"{plain(name)}: ", style="default")
        line.append(plain(hide_secrets(error.detail)), style="red")
        _print_wrapped(self.err_console, line)
        if cause_of(error.message) is Cause.TOKEN_NEEDED:
            self.say(TOKEN_ADVICE)
        if error.code == "not_enough_space":
            self.say("To add them anyway, use --force.")
        if cause_of(error.message) is Cause.NODE_ONLINE:
            self.say("To remove it anyway, use --force.")
        self.err.flush()

    def _write(self, stream: TextIO, encoded: str) -> None:
        ascii_only = (stream.encoding or "").lower().replace("-", "") != "utf8"
        stream.write(json_safe(encoded, ascii_only=ascii_only) + "\n")
        stream.flush()


def _print_wrapped(console: Console, text: Text) -> None:
    lines = [text] if console.width == PIPE_WIDTH else wrap_words(text, console.width)
    for line in lines:
        console.print(line, soft_wrap=True)


def _option_of(field: str, arguments: Mapping[str, str]) -> str:
    """Return what the user typed for a field of the API: `--option split` for `options.split`. Empty if that is unknown."""
    name, _, key = field.removeprefix("defaults.").partition(".")
    option = arguments.get(name.partition("[")[0], "")
    return f"{option} {key}".rstrip() if option not in ("", "URL") else ""


def _without_secrets(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_secrets(item) for key, item in value.items()}
    return hide_secrets(value) if isinstance(value, str) else value


def _console(stream: TextIO) -> Console:
    # rich would interpret markup and emoji codes in file names, and color their numbers.
    # It would also take Windows for an old one without escape sequences as soon as standard output is a pipe.
    console = Console(file=stream, markup=False, emoji=False, highlight=False, legacy_windows=False)
    if not console.is_terminal and not os.environ.get("COLUMNS"):
        console.width = PIPE_WIDTH
    return console
