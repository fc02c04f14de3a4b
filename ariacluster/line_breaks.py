"""Wrap text between its words. Left to itself, a terminal would break lines in the middle of a word."""

import os
import re
from contextlib import suppress
from typing import TextIO

from rich.cells import cell_len

_UNBREAKABLE = re.compile(
    r"""(?:^|(?<=:\ )|(?<=\ \ ))(?:sudo|python3|[\w./-]*ariacluster)\ .*  # a command at the end of the text
        | [^\s`]*`[^`]*`\S*                                               # a command in a sentence
        | [\w.-]+:/(?!/)(?:(?!,\ |\ \(|\ \ ).)*,?                         # a location, such as nas:/srv/my film.mkv
        | \S+""",
    re.VERBOSE,
)
"""Matches a piece of text that must stay on one line: a word, a command or the location of a file."""


def line_starts(text: str, width: int) -> list[int]:
    """Return the positions in a line of text at which further lines should begin, so that each fits in `width` cells.

    Words, commands and locations stay whole, even if they are too long: the terminal then continues them in the next row
    without a line break, so that they can still be copied.
    """
    starts: list[int] = []
    used = end = 0
    for part in _UNBREAKABLE.finditer(text):
        used += cell_len(text[end : part.end()])
        if used > width and end:
            starts.append(part.start())
            used = cell_len(part[0])
        end = part.end()
    return starts


def wrapped_for(stream: TextIO, text: str) -> str:
    """Return the text with line breaks if the stream is a terminal. Logs and pipes get it as it is."""
    width = 0
    with suppress(OSError, ValueError):
        width = os.get_terminal_size(stream.fileno()).columns
    if not width:
        return text
    lines = []
    for line in text.split("\n"):
        starts = line_starts(line, width)
        lines += [line[start:end].rstrip() for start, end in zip([0, *starts], [*starts, len(line)], strict=True)]
    return "\n".join(lines)
