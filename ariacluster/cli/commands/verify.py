"""`verify`: have the nodes check all bytes of finished files, and report what they find."""

import time
from collections.abc import Sequence
from contextlib import suppress

import msgspec
import typer
from rich.live import Live
from rich.text import Text

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import bar
from ariacluster.cli.task_selection import Selection, select, with_selection
from ariacluster.cli.task_watch import View, Watch, follow
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.cli.views.task_view import obstacles
from ariacluster.client.client import MAX_IDS, NodeClient
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import CopyState
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.task_resources import LocationResource, TaskResource
from ariacluster.units import format_count, format_progress, plural

PIPE_INTERVAL_S = 10.0
"""Seconds between two lines of progress if they can't be redrawn."""

MARKS = {
    "intact": ("✓", "green"),
    "repaired": ("↻", "yellow"),
    "kept": ("!", "yellow"),
    "damaged": ("✗", "red"),
    "unchecked": ("?", "yellow"),
}
"""The symbol and style for each result that the check of a copy can have, from the best result to the worst."""


class CheckedCopy(msgspec.Struct, frozen=True):
    """The result of checking a task's files on one node."""

    node: str
    path: str
    result: str
    """One of the keys of `MARKS`, such as `intact` or `damaged`."""
    reason: str = ""
    """The fault that was found, or the reason why the copy could not be checked."""
    files: list[str] = []
    """The names of a group's latest files that were found missing or changed."""


class Report(msgspec.Struct, frozen=True):
    """The result of checking all copies of one task."""

    id: str
    name: str
    ok: bool
    """Whether at least one copy could be checked, and all checked copies are intact now."""
    copies: list[CheckedCopy]
    reason: str = ""
    """The reason why the task lacks files or copies; empty if it lacks none."""


def add_to(app: typer.Typer) -> None:
    """Register the command `verify`."""
    examples = [
        "ariacluster verify debian.iso",
        "ariacluster verify  # all downloads that have files",
        "ariacluster verify --tag kind=backup -o json",
    ]
    command(app, "verify", examples=examples)(verify)


@with_selection(default_is_all=True)
async def verify(invocation: Invocation, selection: Selection) -> int:
    """Check that finished files are intact.

    Every node that has them compares them with their checksums. By default, it checks all downloads.
    A damaged copy is repaired from another one if its `--copies` asks for that. Copies on nodes that are offline are
    checked when these are back. Exits with 1 if a copy stays damaged or has files that you have edited, or if no
    copy of a download could be checked. Ctrl-C stops watching only.
    """
    output = invocation.output
    async with invocation.client() as client:
        if selection.names:
            before = await _start_given(client, list(await select(output, client, selection)))
        else:
            before = await _start_matching(client, selection.matching)
        verification = Verification(client, before)
        view = VerificationView(output, verification)
        await follow(client, verification, view)
    if output.format == "json":
        output.document(view.reports)
    output.note(_summary(view.reports) if before else "No downloads with files.")
    return ExitCode.DONE if all(report.ok for report in view.reports) else ExitCode.FAILED


async def _start_given(client: NodeClient, ids: list[str]) -> list[TaskResource]:
    """Have the nodes start to check the tasks with these ids, and return the tasks as they were before."""
    tasks = {task.id: task for task in [await client.task(task_id) for task_id in ids]}
    for task_id in tasks:
        await client.run_action(task_id, "verify")
    return list(tasks.values())


async def _start_matching(client: NodeClient, matching: TaskFilter) -> list[TaskResource]:
    """Have the nodes start to check the matching tasks that have files, and return these tasks as they were before."""
    tasks = {task.id: task async for task in client.each_matching(matching) if _copies(task)}
    ids, started = list(tasks), []
    for start in range(0, len(ids), MAX_IDS):
        started += (await client.bulk_action("verify", TaskFilter(ids=ids[start : start + MAX_IDS]))).done
    return [tasks[task_id] for task_id in started]


class Verification(Watch):
    """Follows tasks until their reachable copies are checked, and repairs have ended or are blocked."""

    def __init__(self, client: NodeClient, before: Sequence[TaskResource]) -> None:
        super().__init__(client)
        self._before = {task.id: task for task in before}
        self._findings: dict[tuple[str, str], str] = {}
        """The damage that was seen in each copy, by task id and node id. It is remembered after the repair, for the report."""
        self._names: dict[tuple[str, int], str] = {}
        """The paths of the lost files of groups, by task id and number."""
        self.tasks = dict(self._before)
        for task in before:
            self._note_findings(task)

    async def refresh(self) -> tuple[list[TaskResource], list[TaskResource]]:
        done, removed = await super().refresh()
        for group in (task for task in done if task.group):
            with suppress(AriaClusterError):  # Without the names, the report shows the files' numbers.
                for number in {number for copy in _copies(group) for number in self._lost_files(group, copy)}:
                    page = await self._client.files(group.id, after=number - 1, limit=1)
                    self._names |= {(group.id, file.index): file.name for file in page.files}
        return done, removed

    def is_done(self, task: TaskResource) -> bool:
        if task is self._before[task.id] or any(copy.verifying and copy.online for copy in _copies(task)):
            return False
        has_findings = not _unfinished_copies(task) and any(self._finding(task, copy) for copy in _copies(task))
        return not (has_findings and any(not transfer.reason for transfer in task.transfers))

    def changes(self, seen: list[TaskResource]) -> list[TaskResource]:
        for task in seen:
            self._note_findings(task)
        return [task for task in seen if self.is_done(task)]

    def report(self, task: TaskResource) -> Report:
        """Return the result of the check for one task, from its latest state."""
        copies = []
        for copy in _copies(task):
            names = [self._name(task, number) for number in self._lost_files(task, copy)] if task.group else []
            # The user's edited files are listed only for a damaged copy. Other copies name them in their `reason`.
            if copy.status == CopyState.DAMAGED:
                names += copy.kept_files
            copies.append(CheckedCopy(copy.node.name, copy.path, *self._result(task, copy), files=names))
        results = {copy.result for copy in copies} - {"unchecked"}
        reason = " ".join(obstacles(task)) if task.locations else task.reason
        return Report(task.id, task.name, bool(results) and results.isdisjoint(("damaged", "kept")), copies, reason)

    def progress(self) -> tuple[int, int]:
        """Return how many bytes are checked so far, and how many are to be checked in all."""
        started = (task for task in self.tasks.values() if task is not self._before[task.id])
        copies = [(copy, task.total_bytes) for task in started for copy in _copies(task) if copy.online]
        done = sum(min(copy.verified_bytes, size) if copy.verifying else size for copy, size in copies)
        return done, sum(size for _, size in copies)

    def _result(self, task: TaskResource, copy: LocationResource) -> tuple[str, str]:
        """Return the result for one copy, which is a key of `MARKS`, and the reason for it."""
        has_lost_files = copy.status == CopyState.PARTIAL and copy.lost_files and not copy.verifying
        if copy.status == CopyState.DAMAGED or has_lost_files:
            return "damaged", copy.reason
        if copy.verifying or copy.in_doubt or copy.status in (CopyState.AWAY, CopyState.DROPPING):
            fallback = f"{copy.node.name} is offline." if copy.verifying else "It is being deleted."
            return "unchecked", copy.reason or fallback
        if copy.kept_files:
            return "kept", copy.reason
        finding = self._finding(task, copy)
        return "repaired" if finding else "intact", finding

    def _note_findings(self, task: TaskResource) -> None:
        self._findings |= {(task.id, copy.node.id): copy.reason for copy in task.damaged}

    def _finding(self, task: TaskResource, copy: LocationResource) -> str:
        """Return the damage that this check has found in a copy, even if it is repaired by now; empty if there was none."""
        if finding := self._findings.get((task.id, copy.node.id)):
            return finding
        # A small file may have been repaired between two polls, so its damage was never seen. `lost_files` still shows it.
        numbers = self._lost_files(task, copy)
        return f"{self._name(task, numbers[-1])} replaces a file that was missing or changed." if numbers else ""

    def _lost_files(self, task: TaskResource, copy: LocationResource) -> list[int]:
        """Return the numbers of the files that the copy has lost, without those that were repaired before this check."""
        known = next((old.lost_files for old in self._before[task.id].locations if old.node.id == copy.node.id), [])
        if copy.lost_files == known:
            return []
        return [number for number in copy.lost_files if number not in known] or copy.lost_files[-1:]

    def _name(self, task: TaskResource, number: int) -> str:
        if 0 < number <= len(task.files):
            return task.files[number - 1].path
        return self._names.get((task.id, number), f"File {number}")


class VerificationView(View):
    """The view of `verify`. It prints each task's report when its check is done, and the total progress meanwhile."""

    def __init__(self, output: Output, verification: Verification) -> None:
        self.reports: list[Report] = []
        self._output = output
        self._verification = verification
        self._live = Live(
            console=output.console, auto_refresh=False, transient=True, redirect_stdout=False, redirect_stderr=False
        )
        self._printed_at = time.monotonic()

    def __enter__(self) -> None:
        if self._output.live:
            self._live.start()

    def __exit__(self, *_: object) -> None:
        self._live.stop()

    def changed(self, task: TaskResource) -> None:
        self._print(self._verification.report(task))

    def gone(self, task: TaskResource) -> None:
        self._print(Report(task.id, task.name, False, [], "The download was removed."))

    def draw(self, watch: Watch, problem: str) -> None:
        if not self._output.live and time.monotonic() - self._printed_at < PIPE_INTERVAL_S:
            return
        self._printed_at = time.monotonic()
        done, total = self._verification.progress()
        facts = [f"{format_count(len(self.reports))} of {plural(len(watch.tasks), 'download')} checked"]
        facts.append(format_progress(done, total))
        facts.append(
            f"reconnecting… {problem}"
            if problem
            else next((task.reason for task in watch.unfinished if task.delivering), "")
        )
        text = plain("  ".join(filter(None, facts)))
        if self._output.live:
            line = bar(done / total if total else 0.0, 20).append(f" {text}", style="default")
            line.truncate(self._output.width - 1)
            self._live.update(line, refresh=True)
        else:
            self._output.note(text)

    def _print(self, report: Report) -> None:
        self.reports.append(report)
        if self._output.format == "ndjson":
            self._output.record(report)
        elif self._output.for_people:
            for line in report_lines(report):
                self._output.sentence(line)


def report_lines(report: Report) -> list[Text]:
    """Return a line for the task with its intact copies, and one for each other copy."""
    symbol, style = MARKS["intact" if report.ok else "damaged"]
    intact = ", ".join(copy.node for copy in report.copies if copy.result == "intact")
    head = Text.assemble((symbol, style), " ", (report.id, "dim"), "  ", plain(report.name))
    lines = [head.append(plain(f"  intact on {intact}") if intact else "", style="dim")]
    for copy in report.copies:
        if copy.result != "intact":
            symbol, style = MARKS[copy.result]
            label = "not checked" if copy.result == "unchecked" else copy.result
            lines.append(
                Text.assemble((f"  {symbol} {label}", style), plain(f"  {copy.node}:{copy.path}  {copy.reason}"))
            )
            lines.extend(Text(plain(f"      {name}")) for name in copy.files)
    if report.reason and all(copy.reason != report.reason for copy in report.copies):
        lines.append(Text(plain(f"  {report.reason}")))
    return lines


def _summary(reports: Sequence[Report]) -> str:
    results = [copy.result for report in reports for copy in report.copies]
    counts = ", ".join(f"{format_count(results.count(result))} {result}" for result in MARKS if result in results)
    return f"Copies of {plural(len(reports), 'download')}: {counts or 'none'}."


def _copies(task: TaskResource) -> list[LocationResource]:
    return [*task.locations, *task.damaged, *_unfinished_copies(task)]


def _unfinished_copies(task: TaskResource) -> list[LocationResource]:
    """Return the copies of a folder that is not downloaded yet. Later, a partial copy only waits for its deletion."""
    return [] if task.result else task.partial
