"""`status --watch`: the cluster in full screen."""

import asyncio
import contextlib
from collections import deque
from collections.abc import Sequence

import msgspec
import typer
from rich.text import Text

from ariacluster import units
from ariacluster.cli.fullscreen import QUIT_HINT, show
from ariacluster.cli.output import Output
from ariacluster.cli.progress_view import progress_rows
from ariacluster.cli.safe_text import elide, plain, truncate
from ariacluster.cli.tables_and_bars import LEADER, NODE_ICONS, UNKNOWN_ICON, Cell, Column, slots, sparkline, table
from ariacluster.cli.views.cluster_view import (
    cluster_problem_lines,
    drain_lines,
    header_lines,
    status_document,
    status_line,
    task_count_lines,
)
from ariacluster.cli.views.event_view import event_line
from ariacluster.client.client import NodeClient
from ariacluster.client.events import Disconnected, check_refusal, follow_cluster
from ariacluster.domain.event_kinds import FAILOVER_KINDS
from ariacluster.messages import to_text
from ariacluster.protocol.cluster_resources import HistoryEntry, NodeResource, StatusResource, in_order_of_time
from ariacluster.protocol.events import PERIOD, Frame, Hello, History, Nodes, Provisional, Summary
from ariacluster.protocol.task_resources import TaskResource

HISTORY_LENGTH = 300
"""The number of speeds that a graph keeps, one per second. That is more than a terminal is wide."""

MAX_DOWNLOADS = 30
"""The maximum number of downloads on the screen. The node reports the fastest ones."""

MAX_EVENTS = 50
"""The number of latest history events that are kept for the screen."""

SMOOTHING = 0.3
"""Weight of the newest speed in the average used for the time left."""


class DashboardState:
    """Everything that `status --watch` shows: the latest known state of the cluster, and the history of its speeds."""

    def __init__(self, status: StatusResource, nodes: Sequence[NodeResource], events: Sequence[HistoryEntry]) -> None:
        self.status = status
        self.nodes = {node.id: node for node in nodes}
        numbered = (entry for entry in events if not entry.provisional)
        self.events: deque[HistoryEntry] = deque(sorted(numbered, key=lambda entry: entry.seq), maxlen=MAX_EVENTS)
        self.provisional: list[HistoryEntry] = []
        """The events that only the connected node knows, because it has no leader."""
        self.top: list[TaskResource] = []
        """The fastest downloads, in the order in which they were added."""
        self.stale = False
        """Whether the connected node may be behind its cluster."""
        self.problem = ""
        """Why the connection is lost, or empty while it works."""
        self.speeds: deque[float] = deque(maxlen=HISTORY_LENGTH)
        self.node_speeds: dict[str, deque[float]] = {}
        self.task_speeds: dict[str, float] = {}
        self.redraws = 0
        """The number of frames drawn so far, which drives the animations."""

    def apply(self, frame: Frame | Disconnected) -> None:
        """Update the state from one frame of the event stream."""
        match frame:
            case Disconnected():
                self.problem = to_text(frame.reason)
            case Hello():
                self.problem, self.provisional = "", []
            case Summary():
                self.status, self.stale = frame.status, frame.stale
                # The tasks are not sorted by speed, because lines that change places every second can't be read.
                self.top = sorted(frame.top, key=lambda task: (task.created_at, task.id))
                self.task_speeds = {task.id: self._smooth_speed(task) for task in frame.top}
            case Nodes():
                before = {} if frame.whole else self.nodes
                for reported in frame.nodes:
                    known = msgspec.to_builtins(before[reported["id"]]) if reported["id"] in before else {}
                    # A partial update of an unknown node is skipped. The next frame has all its fields.
                    with contextlib.suppress(msgspec.ValidationError):
                        before = {**before, reported["id"]: msgspec.convert({**known, **reported}, NodeResource)}
                self.nodes = {node_id: node for node_id, node in before.items() if node_id not in frame.gone}
            case History():
                self.events.append(frame.entry)
            case Provisional():
                self.provisional = frame.entries

    def tick(self) -> None:
        """Record the current speeds; called once a second."""
        self.speeds.append(0.0 if self.problem else float(self.status.download_speed))
        for node in self.nodes.values():
            speeds = self.node_speeds.setdefault(node.id, deque(maxlen=HISTORY_LENGTH))
            speeds.append(0.0 if self.problem else float(node.download_speed))
        self.node_speeds = {node_id: self.node_speeds[node_id] for node_id in self.nodes}

    def _smooth_speed(self, task: TaskResource) -> float:
        before = self.task_speeds.get(task.id, float(task.download_speed))
        return before + SMOOTHING * (task.download_speed - before)


async def load_dashboard(client: NodeClient) -> DashboardState:
    """Request the status, the nodes and the latest events, with which the dashboard starts."""
    status, nodes = await client.status(), await client.nodes()
    return DashboardState(status, nodes, await client.history(limit=MAX_EVENTS))


async def keep_updated(state: DashboardState, client: NodeClient, changed: asyncio.Event) -> None:
    """Apply the cluster's events to `state` and set `changed` after each, until canceled. Raises `Unauthorized`."""
    topics = ("summary", "nodes", "history")
    async with follow_cluster(client, state.nodes.values(), topics=topics, top=MAX_DOWNLOADS) as stream:
        async for frame in stream:
            state.apply(await check_refusal(client, frame))
            changed.set()


_COLUMNS = [
    Column("NODE", min_width=18),
    Column("SLOTS", priority=9),
    Column("DOWN", right=True, priority=8),
    Column("", priority=5),
    Column("UP", right=True, priority=3),
    Column("DISK FREE", right=True, priority=4),
    Column("CPU", right=True, priority=2),
]

NODE_SPARKLINE_WIDTH = 16
MIN_EVENTS = 3
"""The number of rows that are reserved for events, if the terminal is high enough."""


def draw(state: DashboardState, width: int, height: int) -> list[Text]:
    """Return the whole screen in at most `height` lines of at most `width` cells.

    If it doesn't fit, the list of events shrinks first, then that of downloads, then that of nodes.
    """
    top = [*header_lines(state.status, list(state.nodes.values()), width), _speeds(state, width)]
    tasks = [*task_count_lines(state.status, width), *_problems(state, width)]
    foot = [_footer(state, width)]
    free = height - len(top) - len(tasks) - len(foot) - 3  # Three empty lines separate the parts.
    nodes = _nodes(state, width)
    nodes = _truncate(nodes, max(4, free // 2 if state.top else free - MIN_EVENTS), "node")
    free -= len(nodes)
    downloads = progress_rows(state.top, state.task_speeds, width, state.redraws) if state.top else []
    downloads = downloads[: max(0, free - (MIN_EVENTS + 1 if free > 8 else 0))]
    free -= len(downloads)
    events = _events(state, width, free - 1)
    parts = [top, nodes, downloads, tasks, events]
    lines = [line for part in parts if part for line in (*part, Text())][: max(1, height - 1)]
    lines += [Text()] * (height - 1 - len(lines))
    return [*lines, *foot][:height]


def tree(nodes: Sequence[NodeResource]) -> list[tuple[str, NodeResource]]:
    """Return the nodes with the branches of a tree: the leader on top, and the others below it.

    Without a leader there are no branches.
    """
    leaders = [node for node in nodes if node.role == "leader"]
    others = sorted((node for node in nodes if node.role != "leader"), key=lambda node: node.name)
    branches = [(f"{LEADER} ", node) for node in leaders]
    for position, node in enumerate(others):
        if not leaders:
            branch = "  "
        elif position == len(others) - 1:
            branch = "└─"
        else:
            branch = "├─"
        branches.append((branch, node))
    return branches


def _speeds(state: DashboardState, width: int) -> Text:
    """Return the speed graph of the cluster."""
    peak = max(state.speeds, default=0.0)
    label = f"  peak {units.format_size(peak)}/s" if peak >= 1 else ""
    line = sparkline(state.speeds, max(0, width - len(label)))
    return line.append(label, style="dim")


def _nodes(state: DashboardState, width: int) -> list[Text]:
    lines: list[list[Cell | Text]] = []
    for branch, node in tree(list(state.nodes.values())):
        icon = NODE_ICONS.get(node.shown_status, UNKNOWN_ICON)
        online = node.status != "offline"
        name = Text.assemble(
            (branch, "yellow" if branch.startswith(LEADER) else "bright_black"), (icon.symbol, icon.style), " "
        )
        name.append(elide(node.name, 24), style="bold" if online else "dim")
        speeds = state.node_speeds.get(node.id, ())
        lines.append(
            [
                name,
                slots(node.used_slots, node.total_slots)
                if online
                else Text(plain(node.shown_status), style=icon.style),
                Cell(units.format_speed(node.download_speed), "cyan"),
                sparkline(speeds, NODE_SPARKLINE_WIDTH) if online else Text(" " * NODE_SPARKLINE_WIDTH),
                Cell(units.format_speed(node.upload_speed), "cyan"),
                Cell(units.format_size(node.disk_free) if online and node.disk_total else ""),
                Cell(units.format_percent(node.cpu_usage) if online else ""),
            ]
        )
    return table(_COLUMNS, lines, width)


def _truncate(lines: list[Text], max_lines: int, noun: str) -> list[Text]:
    """Return at most `max_lines` lines. If some are left out, the last line says how many."""
    if len(lines) <= max_lines:
        return lines
    return [
        *lines[: max_lines - 1],
        Text(f"   … and {units.plural(len(lines) - max_lines + 1, noun)} more", style="dim"),
    ]


def _problems(state: DashboardState, width: int) -> list[Text]:
    nodes = list(state.nodes.values())
    return [*drain_lines(nodes, width), *cluster_problem_lines(state.status, nodes, width)]


def _events(state: DashboardState, width: int, max_lines: int) -> list[Text]:
    if max_lines < 1:
        return []
    return [event_line(entry, width) for entry in in_order_of_time([*state.events, *state.provisional])[-max_lines:]]


def _footer(state: DashboardState, width: int) -> Text:
    if state.problem:
        waiting = f"↻ reconnecting{'.' * (state.redraws % 4):<3}  "
        return Text(waiting, style="bold yellow").append(truncate(state.problem, width - len(waiting)), style="yellow")
    if state.stale and not state.status.cluster.works_alone:
        sentence = f"{plain(state.status.node.name)} is out of contact with the cluster. Data may be outdated."
        return Text(truncate(sentence, width), style="yellow")
    return Text(elide(f"connected to {state.status.node.name}   {QUIT_HINT}", width), style="dim")


async def watch_cluster(output: Output, client: NodeClient) -> None:
    """Show the cluster until the user quits; in a pipe, print each change."""
    if output.format == "json":
        raise typer.BadParameter("`-o json` can't be used here. Use `-o ndjson`.", param_hint="--watch")
    state = await load_dashboard(client)
    if output.live:

        async def feed(changed: asyncio.Event) -> None:
            await asyncio.gather(keep_updated(state, client, changed), _tick(state, changed))

        def redraw(width: int, height: int) -> list[Text]:
            state.redraws += 1
            return draw(state, width, height)

        await show(output, redraw, feed)
        return
    await asyncio.gather(keep_updated(state, client, asyncio.Event()), _print_records(output, state))


async def _tick(state: DashboardState, changed: asyncio.Event) -> None:
    while True:
        state.tick()
        changed.set()
        await asyncio.sleep(PERIOD)


async def _print_records(output: Output, state: DashboardState) -> None:
    """Print a line or a JSON object each second in which something changed. People also get new problems and failovers."""
    last: object = None
    problems: list[str] = []
    seq = state.events[-1].seq if state.events else 0
    while True:
        if output.for_people:
            news = [entry.text for entry in state.events if entry.seq > seq and entry.kind in FAILOVER_KINDS]
            news += [problem for problem in state.status.problems if problem not in problems]
            for sentence in news:
                output.sentence(Text(plain(sentence)))
            problems, seq = state.status.problems, state.events[-1].seq if state.events else 0
        document = status_document(state.status, list(state.nodes.values()))
        line = status_line(state.status)
        current: object = line.plain if output.for_people else document
        if current != last:
            last = current
            if output.for_people:
                output.sentence(line)
            else:
                output.record(document)
        await asyncio.sleep(PERIOD)
