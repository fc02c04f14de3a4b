"""Progress of tasks: moving bars on a terminal, one line per change in a pipe, JSON for scripts."""

import asyncio
import os
import shutil
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import TracebackType

from rich.cells import cell_len
from rich.live import Live
from rich.text import Text

from ariacluster import units
from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output
from ariacluster.cli.safe_text import elide, plain, truncate
from ariacluster.cli.tables_and_bars import (
    TASK_ICONS,
    UNKNOWN_ICON,
    Cell,
    activity_bar,
    bar,
    indent_wrapped,
    task_state,
)
from ariacluster.cli.task_options import describe_filter
from ariacluster.cli.task_watch import View, Watch, follow, is_finished
from ariacluster.cli.typer_setup import Invocation
from ariacluster.cli.views.task_view import (
    known_size,
    locations,
    next_steps,
    obstacles,
    reason_text,
    result_notes,
    title,
)
from ariacluster.client.client import NodeClient
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.host.terminal import quote
from ariacluster.node_settings import TEMPORARY_NODE
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.task_resources import TaskResource

SMOOTHING = 0.25
"""The weight of the newest speed in the moving average from which the time left is estimated.

Single speeds fluctuate too much for that.
"""

MIN_NAME, MIN_BAR, MAX_BAR = 12, 8, 32
MIN_GROUP_NAME = 4
"""The fewest cells to which a group's name is shortened in order to keep its count of files."""

FINISHED_NAME = 60
"""The maximum width of the name in the line of a finished task."""

FINISHED_NODE = 20
"""The width that the line of a finished task reserves for its node, including the spacing."""

MAX_IDS = 3
"""The maximum number of task ids in the `watch` command that is suggested after Ctrl-C."""

ORDER = {"downloading": 0, "delivering": 1, "completed": 1, "queued": 2, "paused": 3, "pending": 4}
"""The rank of each state among the progress lines; the lowest is at the top."""

Document = Callable[[list[TaskResource]], object]
"""A function that turns the finished tasks into the result for `-o json`."""


def view_for(output: Output) -> View:
    """Return the view for the output format and terminal."""
    if output.live:
        return LiveView(output)
    return LinesView(output) if output.for_people else RecordsView(output)


class _PrintedNotes:
    """Remembers the printed notes, so that each appears once although many downloads may wait for the same node."""

    def __init__(self) -> None:
        self._printed: set[str] = set()

    def take_new(self, sentences: Sequence[str]) -> list[str]:
        """Return the sentences that were not printed yet, and count them as printed."""
        new = [sentence for sentence in sentences if sentence not in self._printed]
        self._printed.update(new)
        return new


class RecordsView(View):
    """The progress view for scripts. It prints each change with `-o ndjson`, and nothing with `-o json`."""

    def __init__(self, output: Output) -> None:
        self._output = output

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        pass

    def changed(self, task: TaskResource) -> None:
        if self._output.format == "ndjson":
            self._output.record(task)

    def gone(self, task: TaskResource) -> None:
        pass

    def draw(self, watch: Watch, problem: str) -> None:
        pass


class LinesView(RecordsView):
    """The progress view for pipes and logs, which prints one line per change."""

    def __init__(self, output: Output) -> None:
        super().__init__(output)
        self._problem = ""
        self._printed_notes = _PrintedNotes()

    def changed(self, task: TaskResource) -> None:
        cell = task_state(task.shown_status)
        line = Text.assemble((task.id, "dim"), "  ", (f"{cell.text:<13}", cell.style), "  ", plain(title(task)))
        places = locations(task) if task.status == "completed" and is_finished(task) else []
        if more := " ".join(places) or short_status(task):
            line.append(f"  {plain(more)}", style="dim")
        self._output.sentence(line)
        notes = [note for note in self._printed_notes.take_new(obstacles(task)) if note != more]
        for step in (*notes, *next_steps(task)):
            self._output.note(plain(step))
        if places:
            for note in result_notes(task):
                self._output.sentence(Text(plain(f"! {note}"), style="yellow"))

    def gone(self, task: TaskResource) -> None:
        self._output.sentence(Text(f"{task.id}  - removed      {plain(task.name)}"))

    def draw(self, watch: Watch, problem: str) -> None:
        has_connection_changed = bool(problem) != bool(self._problem)
        # A changed error during an outage is printed only if the other nodes refuse this client, which the user can fix.
        is_newly_refused = problem != self._problem and watch.is_refused
        if has_connection_changed or is_newly_refused:
            self._output.note(f"reconnecting… {problem}" if problem else "connected again")
        self._problem = problem


class LiveView(View):
    """The progress view for terminals. Finished tasks scroll up as lines, and unfinished ones are redrawn below them."""

    def __init__(self, output: Output) -> None:
        self._output = output
        self._live = Live(
            console=output.console,
            auto_refresh=False,
            transient=True,
            redirect_stdout=False,
            redirect_stderr=False,
            vertical_overflow="crop",
        )
        self._task_speeds: dict[str, float] = {}
        self._began = time.monotonic()
        self._redraws = 0
        self._printed_notes = _PrintedNotes()
        self._watch: Watch | None = None

    def __enter__(self) -> None:
        self._live.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._live.stop()
        if kind is None and self._watch is not None and len(self._watch.tasks) > 1:
            self._output.sentence(_summary(self._watch, time.monotonic() - self._began))

    def changed(self, task: TaskResource) -> None:
        if is_finished(task):
            self._task_speeds.pop(task.id, None)
            self._output.lines(finished_lines(task, self._output.width))
            for line in (*locations(task), *self._printed_notes.take_new(obstacles(task)), *next_steps(task)):
                self._output.sentence(Text(f"  {plain(line)}"))
            for note in result_notes(task):
                self._output.sentence(Text(plain(f"! {note}"), style="yellow"))
        else:
            # Obstacles get lines of their own, because the task's row has no room for the whole reason.
            for line in self._printed_notes.take_new(obstacles(task)):
                self._output.sentence(Text(plain(f"! {line}"), style="yellow"))

    def gone(self, task: TaskResource) -> None:
        icon = TASK_ICONS["canceled"]
        name = elide(task.name, self._output.width // 2)
        self._output.sentence(Text.assemble((icon.symbol, icon.style), f" {name}  ", ("removed", "dim")))

    def draw(self, watch: Watch, problem: str) -> None:
        self._watch = watch
        self._redraws += 1
        for task in watch.unfinished:
            before = self._task_speeds.get(task.id, float(task.download_speed))
            self._task_speeds[task.id] = before + SMOOTHING * (task.download_speed - before)
        size = self._output.console.size
        lines = unfinished_lines(watch, self._task_speeds, size.width, size.height, self._redraws, problem)
        self._live.update(Text("\n").join(lines), refresh=True)


def unfinished_lines(
    watch: Watch, task_speeds: dict[str, float], width: int, height: int, redraws: int, problem: str = ""
) -> list[Text]:
    """Return the part that is redrawn: a line per unfinished task, as many as fit, and one with the totals."""
    tasks = sorted(watch.unfinished, key=lambda task: ORDER.get(task.status, 0))
    max_lines = max(3, height - 4)
    shown = tasks if len(tasks) <= max_lines else tasks[: max_lines - 1]
    lines = progress_rows(shown, task_speeds, width, redraws)
    if len(tasks) > len(shown):
        lines.append(Text(f"  … and {units.format_count(len(tasks) - len(shown))} more", style="dim"))
    if problem:
        waiting = f"↻ reconnecting{'.' * (redraws % 4):<3}  "
        lines.append(
            Text(waiting, style="bold yellow").append(truncate(problem, width - len(waiting) - 1), style="yellow")
        )
    elif len(watch.tasks) > 1 and tasks:
        lines.append(_total(watch, tasks, task_speeds, width))
    return lines


def finished_lines(task: TaskResource, width: int) -> list[Text]:
    """Return the lines for a finished task: its name with size, duration and node, or with the reason for its failure."""
    icon = TASK_ICONS.get(task.status, UNKNOWN_ICON)
    if task.status == "completed":
        took = units.format_duration((task.updated_at - task.created_at).total_seconds())
        facts = f"  {units.format_size(task.total_bytes):>7}  {took:>11}"
        name_width = min(FINISHED_NAME, max(MIN_NAME, width - len(facts) - FINISHED_NODE))
        name = _fitting_title(task, name_width)
        line = Text.assemble(
            (f"{icon.symbol} ", icon.style), name + " " * (name_width - cell_len(name)), (facts, "dim")
        )
        if task.node_name:
            line.append(f"  {elide(task.node_name, FINISHED_NODE - 5)}", style="dim")
        line.truncate(width)
        return [line]
    head = Text.assemble((f"{icon.symbol} ", icon.style), elide(task.name, max(MIN_NAME, width * 2 // 5)), "  ")
    return indent_wrapped(head, Text(plain(reason_text(task) or task.status), style=icon.style), width)


def progress_rows(tasks: Sequence[TaskResource], task_speeds: dict[str, float], width: int, redraws: int) -> list[Text]:
    """Return a progress line for each task, shorter than `width` cells.

    `task_speeds` has the average speed by task id, for the time left. `redraws` counts the frames, to animate the bars of
    unknown sizes.
    """
    gap = "  " if width >= 100 else " "
    widths = _number_widths(tasks, width, gap)
    names = max([cell_len(plain(title(task))) for task in tasks], default=MIN_NAME)
    left = max(MIN_NAME, _space_for_name_and_bar(width, widths, gap))
    # The title of a group has its count of files, which tells the user more than a longer bar would.
    min_bar = MIN_BAR if any(task.group for task in tasks) else max(MIN_BAR, left * 2 // 5)
    name_width = max(MIN_NAME, min(names, left - min_bar))
    bar_width = max(0, min(MAX_BAR, left - name_width))
    lines = []
    for task in tasks:
        shown_status = "delivering" if task.delivering and task.status == "completed" else task.shown_status
        icon = TASK_ICONS.get(shown_status, UNKNOWN_ICON)
        name = _fitting_title(task, name_width)
        line = Text(f"{icon.symbol} ", style=icon.style, no_wrap=True, end="")
        line.append(name + " " * (name_width - cell_len(name)) + gap, style="default")
        if cause_of(task.reason_code) is Cause.AWAITS_NODE:
            line.append(truncate(plain(task.reason), width - 4 - name_width - len(gap)), style="yellow")
        elif task.status == "downloading" or task.verifying:
            line.append_text(_bar(task, bar_width, redraws))
            cells = _numbers(task, task_speeds.get(task.id, 0.0))
            for column, column_width in widths.items():
                text, style = cells[column]
                text = elide(text, column_width)
                pad = " " * (column_width - cell_len(text))
                line.append(gap + (text if column == "node" else pad + text), style=style)
        else:
            rest = width - 4 - name_width - len(gap)
            line.append(
                truncate(short_status(task) or task.status, rest), style="dim" if task.status != "paused" else "yellow"
            )
        line.truncate(width - 1)
        lines.append(line)
    return lines


def _fitting_title(task: TaskResource, width: int) -> str:
    """Return the title in `width` cells. If possible, shorten only the name of a group, and keep its count of files."""
    count = title(task).removeprefix(task.name)
    if width - len(count) < MIN_GROUP_NAME:
        return elide(title(task), width)
    return elide(task.name, width - len(count)) + count


def _number_widths(tasks: Sequence[TaskResource], width: int, gap: str) -> dict[str, int]:
    """Return the widths of the columns after the bar, without those that don't fit."""
    widths = {"percent": 4, "bytes": 12, "speed": 10, "time_left": 6}
    if node_width := max([len(plain(task.node_name or "")) for task in tasks], default=0):
        widths["node"] = min(12, node_width)
    for least_important in ("node", "bytes", "time_left", "speed", "percent"):
        if _space_for_name_and_bar(width, widths, gap) < MIN_NAME + MIN_BAR:
            widths.pop(least_important, None)
    return widths


def _space_for_name_and_bar(width: int, number_widths: dict[str, int], gap: str) -> int:
    return width - 3 - sum(number_widths.values()) - len(gap) * (len(number_widths) + 1)


def _bar(task: TaskResource, width: int, redraws: int) -> Text:
    is_known = task.total_bytes or task.progress
    return bar(task.shown_progress / 100, width) if is_known else activity_bar(redraws, width)


def _numbers(task: TaskResource, average_speed: float) -> dict[str, Cell]:
    """Return the cells after a task's progress bar, by the name of their column."""
    left = task.total_bytes - task.completed_bytes
    total = known_size(task)
    time_left = units.format_time_left(left / average_speed) if total and average_speed >= 1 else ""
    return {
        "percent": Cell(units.format_percent(task.shown_progress) if task.total_bytes else "", "bold"),
        "bytes": Cell(units.format_progress(task.shown_bytes, total), "default"),
        "speed": Cell("verifying" if task.verifying else units.format_speed(task.download_speed), "cyan"),
        "time_left": Cell("" if task.verifying else time_left, "default"),
        "node": Cell(task.node_name or "", "dim"),
    }


def _total(watch: Watch, unfinished: Sequence[TaskResource], task_speeds: dict[str, float], width: int) -> Text:
    """Return the line below the progress bars, with the totals of all watched tasks."""
    tasks = watch.tasks.values()
    failed = sum(task.status == "failed" for task in tasks)
    speed = sum(task.download_speed for task in unfinished)
    sizes_known = all(map(known_size, unfinished))
    left = sum(task.total_bytes - task.completed_bytes for task in unfinished)
    average_speed = sum(task_speeds.get(task.id, 0.0) for task in unfinished)
    done = sum(task.completed_bytes for task in tasks)
    line = Text("  ", no_wrap=True, end="")
    line.append(
        f"{units.format_count(len(tasks) - len(unfinished))} of {units.format_count(len(tasks))} done", style="bold"
    )
    if failed:
        line.append("  ").append(f"✗ {units.format_count(failed)} failed", style="red")
    if done:
        total_bytes = sum(task.total_bytes or task.completed_bytes for task in tasks)
        line.append(f"  {units.format_progress(done, total_bytes) if sizes_known else units.format_size(done)}")
    if speed:
        line.append(f"  {units.format_speed(speed)}", style="cyan")
    if sizes_known and average_speed >= 1:
        line.append(f"  {units.format_time_left(left / average_speed)} left")
    line.truncate(width - 1)
    return line


def _summary(watch: Watch, seconds: float) -> Text:
    """Return the final line after several tasks: how many have ended in each state, their size, and the time taken."""
    states = [task.status for task in watch.tasks.values() if task.id not in watch.gone]
    text = Text(units.plural(len(watch.tasks), "download"), style="bold").append(": ", style="bold")
    parts = []
    for state in ("completed", "failed", "canceled", "paused"):
        if number := states.count(state):
            parts.append(Text(f"{units.format_count(number)} {state}", style=TASK_ICONS[state].style))
    if watch.gone:
        parts.append(Text(f"{units.format_count(len(watch.gone))} removed", style=TASK_ICONS["canceled"].style))
    text.append_text(Text(", ").join(parts))
    done = sum(task.total_bytes for task in watch.tasks.values() if task.status == "completed")
    return text.append(f"  {units.format_size(done)} in {units.format_duration(seconds)}", style="dim")


def short_status(task: TaskResource) -> str:
    """Return where a task runs or why it doesn't, in a few words."""
    if task.status == "completed" and not reason_text(task):
        return f"{units.format_size(task.total_bytes)}" + (f" on {task.node_name}" if task.node_name else "")
    where = f"on {task.node_name}" if task.node_name and task.status in ("queued", "downloading") else ""
    return ": ".join(text for text in (where, reason_text(task)) if text)


def print_result(output: Output, result: TaskResource | dict[str, str]) -> None:
    """Print one line about a changed task, or the node's message about a removed one. With `-o json`, print nothing."""
    if output.format == "ndjson":
        output.record(result)
    if not output.for_people:
        return
    if isinstance(result, dict):
        output.sentence(Text(plain(result["message"] or result["id"])))
        return
    cell = task_state(result.status)
    line = Text.assemble((f"{cell.text:<13}", cell.style), "  ", (result.id, "dim"), "  ", plain(title(result)))
    more = short_status(result)
    output.sentence(line.append(f"  {plain(more)}", style="dim") if more else line)


async def watch_tasks(
    invocation: Invocation,
    client: NodeClient,
    tasks: list[TaskResource],
    document: Document = list,
    targets: Mapping[str, str] | None = None,
) -> int:
    """Show the progress of `tasks` until they finish, and return the exit code.

    `targets` has the `deliver_to` that the user has requested, by task id. Such a task counts as finished only when its files
    are there.
    """
    return await _watch(invocation, client, Watch(client, tasks, targets=targets), document)


async def watch_matching(invocation: Invocation, client: NodeClient, matching: TaskFilter) -> int:
    """Follow the matching tasks, also new ones, until they finish and return the exit code."""
    watch = Watch(client, matching=matching)
    code = await _watch(invocation, client, watch)
    if not watch.tasks:
        description = describe_filter(matching)
        invocation.output.note(f"Nothing to watch ({description})." if description else "Nothing is downloading.")
    return code


async def _watch(invocation: Invocation, client: NodeClient, watch: Watch, document: Document = list) -> int:
    output = invocation.output
    try:
        await follow(client, watch, view_for(output))
    except asyncio.CancelledError:
        ids = [task.id for task in watch.unfinished]
        is_off_path = Path(sys.argv[0]).stem == "ariacluster" and not shutil.which("ariacluster")
        program = sys.argv[0] if is_off_path else "ariacluster"
        again = " ".join([program, "watch", *(ids if len(ids) <= MAX_IDS else [])])
        if TEMPORARY_NODE not in os.environ:
            output.say(f"Downloads continue while their nodes are running. To follow them again: {again}")
        raise
    if watch.is_stuck:
        first = watch.unfinished[0]
        output.say(f"{plain(first.name)} is not downloaded. {plain(first.reason)}")
        if TEMPORARY_NODE not in os.environ:
            output.say(f"The nodes keep trying. To stop that: ariacluster rm {first.id}")
    for task in watch.tasks.values():
        if task.id not in watch.gone and (missed := sorted(watch.missed_nodes(task))):
            copy = f"ariacluster copy {task.id} --to {quote(missed[0])}"
            output.say(
                f"{plain(task.name)} is completed, but not on {plain(' or '.join(missed))}. To get it there: {copy}"
            )
    if output.format == "json":
        output.document(document(list(watch.tasks.values())))
    return ExitCode.FAILED if watch.failed else ExitCode.DONE
