"""Building blocks of the terminal output: tables, progress bars, sparklines and status icons."""

from collections.abc import Sequence
from itertools import zip_longest
from typing import NamedTuple

from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from ariacluster.cli.safe_text import elide, plain
from ariacluster.line_breaks import line_starts

GAP = "  "


class Cell(NamedTuple):
    """Untrusted text with a rich style. `table` makes it safe to print."""

    text: str
    style: str = ""


class Column(NamedTuple):
    """A column of a table, and how it gives way if the table is too wide."""

    title: str = ""
    right: bool = False
    """Whether the cells are aligned to the right."""
    min_width: int | None = None
    """The width down to which the column may shrink by wrapping its text. None if it never shrinks."""
    priority: int | None = None
    """The column's importance: columns with the lowest priority are dropped first. None if it is never dropped."""


Row = Sequence[Cell | Text]


def table(
    columns: Sequence[Column],
    rows: Sequence[Row],
    width: int,
    *,
    titles: bool = True,
    gap: str = GAP,
    notes: Sequence[Cell] = (),
) -> list[Text]:
    """Return a title line and the rows, each at most `width` cells wide. `notes` has a sentence to print below each row."""
    shown = [i for i in range(len(columns)) if titles or any(_cell_width(row[i]) for row in rows)]
    natural = {
        i: max([cell_len(columns[i].title) if titles else 0, *(_cell_width(row[i]) for row in rows)], default=0)
        for i in shown
    }
    while _min_total_width({i: columns[i].min_width or natural[i] for i in shown}, gap, natural) > width:
        droppable = {i: priority for i in shown if (priority := columns[i].priority) is not None}
        if not droppable:
            break
        shown.remove(min(droppable, key=lambda i: droppable[i]))
    widths = _shrink({i: natural[i] for i in shown}, columns, width - len(gap) * (len(shown) - 1))
    lines = []
    if titles:
        heads = [Cell(column.title, "dim") for column in columns]
        lines.append(_line(heads, columns, widths, gap, width))
    for row, note in zip_longest(rows, notes):
        lines.extend(_line(part, columns, widths, gap, width) for part in _wrap(row, widths))
        if note and note.text:
            lines.extend(indent_wrapped(Text(" " * widths[0] + gap), Text(plain(note.text), style=note.style), width))
    return lines


def _cell_width(cell: Cell | Text) -> int:
    return cell.cell_len if isinstance(cell, Text) else cell_len(plain(cell.text))


def _min_total_width(minimums: dict[int, int], gap: str, natural: dict[int, int]) -> int:
    """Return the width of the table if every column shrinks as far as it may. Both dicts are by column index."""
    return sum(min(minimums[i], natural[i]) for i in minimums) + len(gap) * max(0, len(minimums) - 1)


def _shrink(widths: dict[int, int], columns: Sequence[Column], available: int) -> dict[int, int]:
    """Shrink the widest column again and again until all fit or none can shrink."""
    widths = dict(widths)
    while (over := sum(widths.values()) - available) > 0:
        shrinkable = {i: minimum for i in widths if (minimum := columns[i].min_width) and widths[i] > minimum}
        if not shrinkable:
            break
        widest = max(shrinkable, key=lambda i: widths[i])
        others = [widths[i] for i in shrinkable if widths[i] < widths[widest]]
        floor = max([shrinkable[widest], *others])
        step = max(1, widths[widest] - floor)
        widths[widest] -= min(over, step)
    return widths


def _wrap(row: Row, widths: dict[int, int]) -> list[Row]:
    """Split a row into several rows, so that each cell's text fits the width of its column."""

    def parts(cell: Cell | Text, width: int | None) -> Row:
        if isinstance(cell, Text) or width is None or _cell_width(cell) <= width:
            return [cell]
        lines = Text(plain(cell.text)).wrap(_MEASURE, width, overflow="fold")
        return [Cell(line.plain.rstrip(), cell.style) for line in lines]

    return list(zip_longest(*(parts(cell, widths.get(i)) for i, cell in enumerate(row)), fillvalue=Cell("")))


def _line(row: Row, columns: Sequence[Column], widths: dict[int, int], gap: str, max_width: int) -> Text:
    line = Text(no_wrap=True, end="")
    last = max(widths, default=-1)
    for position, width in widths.items():
        cell = row[position]
        text = cell.copy() if isinstance(cell, Text) else Text(elide(cell.text, width), style=cell.style)
        blank = " " * (width - text.cell_len)
        if columns[position].right:
            line.append(blank).append_text(text)
        else:
            line.append_text(text)
            line.append("" if position == last else blank)
        if position != last:
            line.append(gap)
    line.rstrip()
    line.truncate(max_width)
    return line


def wrap_words(text: Text, width: int) -> list[Text]:
    """Return a sentence in lines of `width` cells. A longer link, path or command stays whole; see `line_starts`."""
    lines = list(text.divide(line_starts(text.plain, width)))
    for line in lines:
        line.rstrip()
    return lines


def indent_wrapped(head: Text, body: Text, width: int) -> list[Text]:
    """Return `head` and `body` side by side; further lines of `body` are indented, as far as they then fit."""
    first, *others = wrap_words(body, max(20, width - head.cell_len))
    lines = [Text.assemble(head, first, no_wrap=True, end="")]
    for part in others:
        indent = min(head.cell_len, width - part.cell_len)
        lines.append(Text.assemble(" " * indent, part, no_wrap=True, end=""))
    return lines


def flow(pieces: Sequence[Text], width: int, *, indent: int = 0, gap: str = "   ") -> list[Text]:
    """Return the pieces side by side, wrapped between them; further lines are indented by `indent` cells."""
    lines: list[Text] = []
    for piece in pieces:
        if lines and lines[-1].cell_len + len(gap) + piece.cell_len <= width:
            lines[-1].append(gap).append_text(piece)
            continue
        for part in piece.wrap(_MEASURE, max(10, width - (indent if lines else 0)), overflow="fold"):
            part.rstrip()
            lines.append(Text(" " * indent if lines else "", no_wrap=True, end="").append_text(part))
    return lines


_MEASURE = Console(width=80, markup=False, emoji=False, highlight=False)
"""A console that rich needs in order to wrap lines. Nothing is printed to it."""


class Icon(NamedTuple):
    """A one-character symbol for a state, with its rich style."""

    symbol: str
    style: str


TASK_ICONS = {
    "pending": Icon("○", "bright_black"),
    "queued": Icon("◎", "cyan"),
    "downloading": Icon("↓", "bold blue"),
    "verifying": Icon("◐", "bold blue"),
    "delivering": Icon("→", "bold cyan"),
    "paused": Icon("‖", "yellow"),
    "completed": Icon("✓", "green"),
    "failed": Icon("✗", "red"),
    "canceled": Icon("⊘", "bright_black"),
}

NODE_ICONS = {
    "online": Icon("●", "green"),
    "busy": Icon("●", "yellow"),
    "draining": Icon("◐", "yellow"),
    "drained": Icon("◐", "bright_black"),
    "offline": Icon("○", "red"),
    "unreachable": Icon("○", "yellow"),
    "asleep": Icon("☾", "bright_black"),
    "stopped": Icon("○", "bright_black"),
}

UNKNOWN_ICON = Icon("?", "magenta")
"""The icon for a state that this version doesn't know, from a node of a newer version."""

LEADER = "★"


def task_state(state: str) -> Cell:
    """Return a table cell with the icon and name of a task's state, such as `✓ completed`."""
    icon = TASK_ICONS.get(state, UNKNOWN_ICON)
    return Cell(f"{icon.symbol} {state}", icon.style)


def node_state(state: str) -> Cell:
    """Return a table cell with the icon and name of a node's state, such as `● online`."""
    icon = NODE_ICONS.get(state, UNKNOWN_ICON)
    return Cell(f"{icon.symbol} {state}", icon.style)


def bar(share: float, width: int, *, style: str = "blue") -> Text:
    """Return a progress bar for a `share` from 0 to 1. The filled part is thicker, so that it shows without colors."""
    halves = round(max(0.0, min(share, 1.0)) * width * 2)
    text = Text("━" * (halves // 2), style=style)
    if halves % 2:
        text.append("╸", style=style)
    return text.append("─" * (width - (halves + 1) // 2), style="bright_black")


def activity_bar(redraws: int, width: int) -> Text:
    """Return a bar for an unknown size: a segment that moves by one cell per redraw."""
    piece = max(1, width // 4)
    start = redraws % (2 * max(1, width - piece))
    start = min(start, 2 * (width - piece) - start)
    text = Text("─" * start, style="bright_black")
    text.append("━" * piece, style="blue")
    return text.append("─" * (width - start - piece), style="bright_black")


TICKS = "▁▂▃▄▅▆▇█"


def sparkline(values: Sequence[float], width: int) -> Text:
    """Return a graph of the last `width` values, the newest on the right, scaled to the highest."""
    shown = list(values)[-width:] if width > 0 else []
    highest = max(shown, default=0.0)
    text = Text(" " * (max(0, width) - len(shown)), no_wrap=True, end="")
    for value in shown:
        if value <= 0:
            text.append(TICKS[0], style="bright_black")
        else:
            text.append(TICKS[min(len(TICKS) - 1, int(value / highest * len(TICKS)))], style="cyan")
    return text


def slots(used: int, total: int, *, width: int = 8) -> Text:
    """Return a gauge of a node's download slots in use, such as `▰▰▱▱ 2/4`.

    It has one mark per slot. If there are more slots than `width`, it has `width` marks that are filled in proportion.
    """
    marks = total if 0 < total <= width else width
    full = min(marks, -(-used * marks // total)) if total > 0 else 0
    style = "yellow" if total and used >= total else "green"
    text = Text("▰" * full, style=style).append("▱" * (marks - full), style="bright_black")
    return text.append(f" {used}/{total}")


def format_pairs(values: dict[str, str]) -> str:
    """Return tags or options on one line."""
    return "  ".join(f"{key}={value}" for key, value in values.items())
