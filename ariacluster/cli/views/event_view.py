"""Events of the history as lines for a terminal."""

from rich.text import Text

from ariacluster.cli.safe_text import plain, truncate
from ariacluster.cli.tables_and_bars import indent_wrapped
from ariacluster.protocol.cluster_resources import HistoryEntry

EVENT_ICONS = {
    "task_completed": ("✓", "green"),
    "task_failed": ("✗", "red"),
    "task_attempt_failed": ("↻", "yellow"),
    "task_error": ("!", "red"),
    "task_command_succeeded": ("✓", "green"),
    "task_command_failed": ("!", "red"),
    "task_outdated": ("!", "yellow"),
    "task_not_reused": ("!", "yellow"),
    "files_kept": ("!", "yellow"),
    "task_copied": ("→", "cyan"),
    "task_lost": ("↻", "bright_black"),
    "task_canceled": ("⊘", "bright_black"),
    "task_started": ("↓", "bold blue"),
    "task_continued": ("→", "green"),
    "task_restarted": ("↻", "yellow"),
    "task_moved": ("→", "cyan"),
    "node_lost": ("○", "red"),
    "node_left": ("○", "red"),
    "node_joined": ("●", "green"),
    "node_back": ("●", "green"),
    **dict.fromkeys(("node_problem", "node_aria2_crashed", "node_clock_wrong"), ("!", "red")),
    **dict.fromkeys(("node_healthy", "node_clock_right", "majority_restored", "cluster_recovered"), ("●", "green")),
    "leader_elected": ("★", "yellow"),
}
"""The symbol and style for each kind of event. Other kinds get `OTHER_EVENT_ICON`."""

MIN_WIDTH_FOR_DATE = 60

OTHER_EVENT_ICON = ("·", "bright_black")


def event_line(entry: HistoryEntry, width: int) -> Text:
    """Return an event on one line, without its date. The text is cut to `width`."""
    head = _time_and_icon(entry, short=True)
    sentence = truncate(entry.text, width - head.cell_len)
    return head.append(sentence).append(_requested_by(entry), style="dim")


def event_lines(entry: HistoryEntry, width: int) -> list[Text]:
    """Return an event with its text wrapped and indented."""
    body = Text(plain(entry.text)).append(_requested_by(entry), style="dim")
    return indent_wrapped(_time_and_icon(entry, short=width < MIN_WIDTH_FOR_DATE), body, width)


def _time_and_icon(entry: HistoryEntry, *, short: bool) -> Text:
    symbol, style = EVENT_ICONS.get(entry.kind, OTHER_EVENT_ICON)
    local = entry.at.astimezone()
    when = f"{local:%H:%M:%S}" if short else f"{local:%Y-%m-%d %H:%M:%S}"
    return Text.assemble((when, "dim"), "  ", (symbol, style), " ", no_wrap=True, end="")


def _requested_by(entry: HistoryEntry) -> str:
    return f"  ({plain(entry.requested_by)})" if entry.requested_by else ""
