"""Make untrusted text safe to print, fit it to a width, and replace symbols on terminals that know only ASCII."""

import codecs
import re
import sys
import unicodedata
from collections.abc import Iterable

from rich.cells import cell_len, set_cell_size

from ariacluster.credential_detection import redact_message

_JOINERS = {"\u200c": ("Lo", "Lm"), "\u200d": ("So", "Sk", "Mn")}
"""The zero-width non-joiner and joiner, each with the Unicode categories of the characters that it may follow.

Persian needs the first, and emoji need the second. Elsewhere they would hide text, and terminals disagree about their width.
"""

_UNSAFE = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
"""The Unicode categories of characters that are invisible but affect the terminal.

These are control and format characters (bidirectional overrides, for example), surrogates, and line and paragraph separators.
"""

_SUSPECT = re.compile(r"[^ -~]")
"""Matches any character that is not printable ASCII."""

_TYPED_PASSWORD = re.compile(r"((?<![^\s/'(=])[^\s/:@]{1,100}+:)(?!/|[0-9]{1,5}/)\S{1,200}@")
"""Matches `USER:PASSWORD@` in a link that the user has typed. The group is `USER:`.

It also matches in an invalid link: one without a scheme, or with `#` or `/` in its password.
"""

MAX_MARKS = 4
"""The most combining marks in a row that are printed. Real writing systems need no more, and more would cover other lines."""

MAX_CLUSTER = 16
"""Maximum code points per grapheme cluster: a little more than the longest emoji has."""


def plain(text: str) -> str:
    """Return `text` on one line, with unsafe characters as Python escapes."""
    if not _SUSPECT.search(text):
        return text
    shown = []
    marks = 0
    previous = ""
    for char in text:
        category = unicodedata.category(char)
        marks = marks + 1 if category.startswith("M") else 0
        joins = previous in _JOINERS.get(char, ())
        is_safe = marks <= MAX_MARKS and (joins or category not in _UNSAFE)
        shown.append(char if is_safe else char.encode("unicode_escape").decode("ascii"))
        previous = category
    return "".join(shown)


def hide_secrets(text: str) -> str:
    """Return an error message without the passwords and tokens of the links in it."""
    hidden = redact_message(_TYPED_PASSWORD.sub(r"\1***@", text))
    # Our own advice shows the form of a link with this placeholder, which is no secret.
    return hidden.replace("USER:***@", "USER:PASSWORD@") if "USER:PASSWORD@" in text else hidden


def json_safe(encoded: str, *, ascii_only: bool = False) -> str:
    """Return the same JSON with unsafe characters as `\\uXXXX`, which a terminal can show."""

    def escape(match: re.Match[str]) -> str:
        char = match[0]
        if char == "\n" or not (ascii_only or unicodedata.category(char) in _UNSAFE):
            return char
        data = char.encode("utf-16-be", "surrogatepass")
        return "".join(f"\\u{data[i : i + 2].hex()}" for i in range(0, len(data), 2))

    return _SUSPECT.sub(escape, encoded)


def elide(text: str, width: int) -> str:
    """Return `plain(text)` shortened to `width` cells with `…` in the middle, because names differ at their start and end."""
    safe = plain(text)
    if cell_len(safe) <= width:
        return safe
    if width <= 1:
        return "…"[:width]
    clusters = _clusters(safe)
    head = _fitting(clusters, width // 2)
    tail = _fitting(reversed(clusters), width - 1 - sum(map(cell_len, head)))
    while cell_len(shown := "".join([*head, "…", *reversed(tail)])) > width:
        # Some clusters are wider side by side than alone, such as a skin tone before a variation selector.
        (tail or head).pop()
    return shown


def truncate(sentence: str, width: int) -> str:
    """Return `plain(sentence)` shortened to `width` cells at its end, for a line that is redrawn and can't wrap."""
    safe = plain(sentence)
    if cell_len(safe) <= width or width <= 1:
        return elide(safe, width)
    return set_cell_size(safe, width - 1) + "…"


def _fitting(clusters: Iterable[str], width: int) -> list[str]:
    """Return as many grapheme clusters from the start as fit in `width` cells."""
    taken = []
    for cluster in clusters:
        width -= cell_len(cluster)
        if width < 0:
            break
        taken.append(cluster)
    return taken


def _clusters(text: str) -> list[str]:
    """Split into approximate grapheme clusters: a character with its marks and everything attached by joiners."""
    clusters: list[str] = []
    for char in text:
        extends = char in _JOINERS or unicodedata.category(char).startswith("M")
        if clusters and len(clusters[-1]) < MAX_CLUSTER and (extends or clusters[-1][-1] in _JOINERS):
            clusters[-1] += char
        else:
            clusters.append(char)
    return clusters


ERROR_HANDLER = "ariacluster-ascii"
"""Name of the codec error handler for characters that a stream can't encode."""

ASCII_FALLBACKS = {
    "━": "=", "─": "-", "╸": "-", "╺": "-", "├": "|", "└": "`", "╌": "-", "│": "|",
    "▰": "#", "▱": ".", "●": "*", "○": "o", "◎": "@", "◐": "%", "↓": "v", "↑": "^", "→": ">", "↻": "~",
    "‖": "=", "✓": "+", "✗": "x", "⊘": "-", "★": "*", "…": "~", "·": ".",
    "░": ".", "▒": ":", "▓": "+", "█": "#",
    "▁": "_", "▂": ".", "▃": ".", "▄": "-", "▅": "-", "▆": "=", "▇": "=",
    "╭": "+", "╮": "+", "╰": "+", "╯": "+", "’": "'", "‘": "'", "“": '"', "”": '"', "–": "-", "—": "-",
}  # fmt: skip
"""The ASCII replacement for each symbol that this program prints, for terminals that can't encode it.

Other characters become question marks of the same width.
"""


def _replace(error: UnicodeError) -> tuple[str, int]:
    if not isinstance(error, UnicodeEncodeError):
        raise error
    unsupported = error.object[error.start : error.end]
    return "".join(ASCII_FALLBACKS.get(char, "?" * cell_len(char)) for char in unsupported), error.end


def use_ascii_fallbacks() -> None:
    """Let stdout and stderr replace characters that their encoding lacks."""
    codecs.register_error(ERROR_HANDLER, _replace)
    for stream in (sys.stdout, sys.stderr):
        if callable(reconfigure := getattr(stream, "reconfigure", None)):
            reconfigure(errors=ERROR_HANDLER)
