"""Views of the cluster's status and of its nodes."""

import shlex
from collections.abc import Sequence
from datetime import UTC, datetime

from rich.text import Text

from ariacluster import units
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import (
    LEADER,
    TASK_ICONS,
    UNKNOWN_ICON,
    Cell,
    Column,
    Row,
    bar,
    flow,
    format_pairs,
    indent_wrapped,
    node_state,
    slots,
    table,
)
from ariacluster.domain.member import host_port
from ariacluster.domain.task import TaskState, Trouble
from ariacluster.messages import to_text
from ariacluster.protocol.cluster_resources import DiskResource, NodeResource, RouteResource, StatusResource
from ariacluster.protocol.codes import WaitingResource, code_advice

FILES_MISSING = "with files missing"

MAX_NEWCOMERS = 5
"""The most waiting devices that `status` names. Anybody on the network can add to that list."""

_OVERVIEW_COLUMNS = [
    Column(),
    Column("NODE", min_width=16),
    Column("STATUS"),
    Column("SLOTS"),
    Column("DOWN", right=True, priority=5),
    Column("UP", right=True, priority=2),
    Column("LAN IN", right=True, priority=5),
    Column("LAN OUT", right=True, priority=2),
    Column("DISK FREE", right=True, priority=4),
    Column("CPU", right=True, priority=3),
]

_LIST_COLUMNS = [
    Column(),
    Column("NODE", min_width=16),
    Column("STATUS"),
    Column("SLOTS"),
    Column("LIMITS", priority=3),
    Column("DOWN", right=True, priority=10),
    Column("UP", right=True, priority=4),
    Column("LAN IN", right=True, priority=8),
    Column("LAN OUT", right=True, priority=7),
    Column("STORED", right=True, priority=9),
    Column("DISK FREE", right=True, priority=8),
    Column("CPU", right=True, priority=3),
    Column("ADDRESS", min_width=21, priority=7),
    Column("TAGS", min_width=12, priority=7),
    Column("VERSION", priority=1),
    Column("SEEN", right=True, priority=6),
]


class StatusDocument(StatusResource, frozen=True, kw_only=True):
    """The output of `status -o json`: the status resource of the API, plus the nodes."""

    nodes: list[NodeResource]


def status_document(status: StatusResource, nodes: Sequence[NodeResource]) -> StatusDocument:
    """Combine the cluster's status and its nodes into the output of `status -o json`."""
    fields = {name: getattr(status, name) for name in status.__struct_fields__}
    return StatusDocument(**fields, nodes=list(nodes))


def overview(status: StatusResource, nodes: Sequence[NodeResource], width: int) -> list[Text]:
    """Return the output of `status`: the cluster's header, a table of its nodes, its problems, and the numbers of tasks."""
    lines = [*header_lines(status, nodes, width), *access_lines(status, width), Text()]
    rows = [
        [
            _leader_mark(node),
            Cell(node.name, "bold"),
            node_state(node.shown_status),
            _slots(node),
            *_speeds(node),
            *_load(node),
        ]
        for node in nodes
    ]
    lines.extend(_table(_OVERVIEW_COLUMNS, rows, nodes, width))
    lines.extend(drain_lines(nodes, width))
    lines.extend(cluster_problem_lines(status, nodes, width))
    lines.extend([Text(), *task_count_lines(status, width)])
    return lines


def node_table(nodes: Sequence[NodeResource], width: int, now: datetime) -> list[Text]:
    """Return the output of `node status`: a row for each node, then the progress of draining and the nodes' problems."""
    names = [node.name for node in nodes]
    rows = [
        [
            _leader_mark(node),
            Cell(node.name if names.count(node.name) == 1 else f"{node.name} {node.id}", "bold"),
            node_state(node.shown_status),
            _slots(node),
            Cell(_limits(node), "dim"),
            *_speeds(node),
            Cell(units.format_size(node.stored_bytes)),
            *_load(node),
            Cell(host_port(node.address, node.port)),
            Cell(format_pairs(node.tags)),
            Cell(node.version, "dim"),
            Cell(units.format_age(node.last_seen, now) if node.last_seen else "never", "dim"),
        ]
        for node in nodes
    ]
    return [*_table(_LIST_COLUMNS, rows, nodes, width), *drain_lines(nodes, width), *node_problem_lines(nodes, width)]


def _table(columns: Sequence[Column], rows: Sequence[Row], nodes: Sequence[NodeResource], width: int) -> list[Text]:
    """Return a table of the nodes, without the optional columns that would be empty."""
    is_needed = {
        "LIMITS": any(map(_limits, nodes)),
        "TAGS": any(node.tags for node in nodes),
        "LAN IN": any(node.lan_receive_speed for node in nodes),
        "LAN OUT": any(node.lan_send_speed for node in nodes),
    }
    shown = [i for i, column in enumerate(columns) if is_needed.get(column.title, True)]
    return table([columns[i] for i in shown], [[row[i] for i in shown] for row in rows], width)


def node_details(node: NodeResource, width: int, now: datetime) -> list[Text]:
    """Return all details of a node."""
    state = node_state(node.shown_status)
    facts = [
        ("id", Text(plain(node.id))),
        (
            "status",
            Text.assemble((state.text, state.style), ("  accepts downloads" if _accepts_tasks(node) else "", "dim")),
        ),
        ("draining", Text(plain(drain_sentence(node)), style="yellow")),
        *(("", Text(plain(warning), style="yellow")) for warning in drain_warnings(node)),
        ("problem", Text(plain(node.problem), style="red")),
        ("role", Text(f"{LEADER} leader" if node.role == "leader" else "")),
        ("address", Text(plain(host_port(node.address, node.port)))),
        ("location", Text("away from home" if node.away else "")),
        *(("" if row else "reached", _route(route)) for row, route in enumerate(node.reached_by)),
        ("slots", _slots(node)),
        ("internet", _down_and_up(node.download_speed, node.upload_speed)),
        ("LAN", _down_and_up(node.lan_receive_speed, node.lan_send_speed)),
        ("limits", Text(_limits(node))),
        ("peak speed", Text(f"{units.format_size(node.peak_speed)}/s" if node.peak_speed else "")),
        ("disk", _disk(node.disk_free, node.disk_total)),
        *(("", _further_disk(disk)) for disk in node.disks),
        ("stored", _stored(node)),
        ("downloads", Text(plain(node.download_folder))),
        ("hf cache", Text(plain(node.hf_cache))),
        ("cpu", Text(units.format_percent(node.cpu_usage))),
        ("memory", Text(units.format_percent(node.memory_usage))),
        *(("" if row else "tags", _tag(tag, origin)) for row, (tag, origin) in enumerate(node.tag_origins)),
        ("version", Text(plain(node.version))),
        ("aria2", Text(plain(node.aria2_version))),
        ("uptime", Text(units.format_duration(node.uptime) if node.uptime else "")),
        ("last seen", Text(units.format_age(node.last_seen, now) if node.last_seen else "never")),
    ]
    lines = [Text(plain(node.name), style="bold")]
    for label, value in facts:
        if value.plain:
            lines.extend(indent_wrapped(Text(f"  {label:<11}  ", style="dim"), value, width))
    return lines


def cluster_problem_lines(status: StatusResource, nodes: Sequence[NodeResource], width: int) -> list[Text]:
    """Return the problems of the cluster, and each node's problem unless one of the cluster's already includes it."""
    unmentioned = [node for node in nodes if not any(node.problem in problem for problem in status.problems)]
    lines = node_problem_lines(unmentioned, width)
    # Working alone or in private is normal for a laptop. The first problem then only describes that, and is no warning.
    is_calm = status.cluster.works_alone or status.cluster.private
    for position, problem in enumerate(status.problems):
        mark, style = ("· ", "") if position == 0 and is_calm else ("! ", "yellow")
        lines.extend(indent_wrapped(Text(mark, style=f"bold {style}"), Text(plain(problem), style=style), width))
    return lines


def header_lines(status: StatusResource, nodes: Sequence[NodeResource], width: int) -> list[Text]:
    """Return name, size, speed and leader of the cluster, and the nodes that are missing."""
    cluster = status.cluster
    name = Text.assemble((plain(cluster.name), "bold"), "  ", units.plural(cluster.members, "node"))
    down = Text(f"↓ {units.format_size(status.download_speed)}/s", style="cyan")
    up = Text(f"↑ {units.format_size(status.upload_speed)}/s", style="cyan")
    lan = [Text(f"LAN {units.format_size(status.lan_speed)}/s", style="cyan")] if cluster.members > 1 else []
    slots_used = Text(f"{units.format_percent(status.system_load)} of slots in use")
    if cluster.leader:
        leader = Text.assemble((f"{LEADER} ", "yellow"), plain(cluster.leader.name), " (leader)")
    elif cluster.works_alone:
        leader = Text(f"{plain(status.node.name)} works on its own")
    else:
        leader = Text("electing a leader" if cluster.id else "not in a cluster yet", style="yellow")
    leadership = flow([leader, *(Text(phrase, style="dim") for phrase in _absences(nodes))], width, indent=2)
    return [*flow([name, down, up, *lan, slots_used], width, indent=2), *leadership]


def _absences(nodes: Sequence[NodeResource]) -> list[str]:
    """Return phrases about the nodes that are not online, such as `laptop is asleep`."""
    phrases = []
    for state in ("offline", "unreachable", "asleep", "stopped"):
        if names := [plain(node.name) for node in nodes if node.shown_status == state]:
            subject = f"{', '.join(names[:-1])} and {names[-1]}" if len(names) <= 3 else f"{len(names)} nodes"
            phrases.append(f"{names[0]} is {state}" if len(names) == 1 else f"{subject} are {state}")
    return phrases


def access_lines(status: StatusResource, width: int) -> list[Text]:
    """Return a sentence about who can use the cluster, followed by the cluster's id."""
    if not status.cluster.id:  # Who can use this node depends on the cluster that it has yet to join.
        return []
    if status.cluster.private:
        text = "away from home: only this machine and the other nodes can use this node"
    elif status.cluster.mode == "locked":
        text = "locked: it needs the password, a code or a token"
    elif status.cluster.mode == "private":
        text = "private: other devices need a code or a token"
    else:
        text = "open to anyone on this network: update this node"  # Only a node of version 0.1.0 reports that.
    return flow([Text(text, style="dim"), Text(f"id {plain(status.cluster.id)}", style="dim")], width, indent=2)


def own_code_lines(waiting: WaitingResource, width: int) -> list[Text]:
    """Return how to add this node to another cluster, if it is alone and has found one."""
    if not (waiting.code and waiting.hosts):
        return []
    advice = code_advice(waiting.code, waiting.hosts, has_losses=waiting.has_losses)
    return _notice(" ".join(map(to_text, advice)), width)


def newcomer_lines(waiting: WaitingResource, width: int) -> list[Text]:
    """Return who waits to be allowed in, if anybody does."""
    if not waiting.newcomers:
        return []
    names = [f"{newcomer.name} ({newcomer.address})" for newcomer in waiting.newcomers[:MAX_NEWCOMERS]]
    more = f" and {hidden} more" if (hidden := len(waiting.newcomers) - len(names)) else ""
    advice = "To let in a device of yours, run `ariacluster allow CODE` with the code that it shows."
    return _notice(f"Waiting: {', '.join(names)}{more}. {advice}", width)


def _notice(sentence: str, width: int) -> list[Text]:
    return indent_wrapped(Text("· ", style="bold"), Text(plain(sentence)), width)


def status_line(status: StatusResource) -> Text:
    """Return the status on one line, for logs."""
    cluster = status.cluster
    line = Text.assemble((plain(cluster.name), "bold"), "  ", units.plural(cluster.members, "node"))
    if cluster.leader:
        line.append(f"  {LEADER} {plain(cluster.leader.name)}", style="yellow")
    else:
        line.append("  on its own" if cluster.works_alone else "  no leader")
    line.append(f"  ↓ {units.format_size(status.download_speed)}/s", style="cyan")
    if status.lan_speed:
        line.append(f"  LAN {units.format_size(status.lan_speed)}/s", style="cyan")
    for state, number in _shown_counts(status).items():
        if number:
            line.append(f"  {units.format_count(number)} {plain(state)}")
    return line


def _shown_counts(status: StatusResource) -> dict[str, int]:
    """Return the number of tasks per state. Those that have lost their files don't count as completed."""
    counts = dict(status.tasks_by_status)
    if lost := status.attention_by_kind.get(Trouble.LOST):
        counts[TaskState.COMPLETED] -= lost
        counts[FILES_MISSING] = lost
    return counts


def task_count_lines(status: StatusResource, width: int) -> list[Text]:
    """Return the number of tasks per state, running ones first."""
    order = ["downloading", "delivering", "queued", "pending", "paused", "completed", "failed", "canceled"]
    order += [state.value for state in TaskState if state.value not in order]
    counts = _shown_counts(status)
    order += [state for state in counts if state not in order]
    pieces = [Text(units.plural(status.total_tasks, "download"), style="bold")]
    for state in order:
        if number := counts.get(state, 0):
            icon = TASK_ICONS.get(TaskState.FAILED if state == FILES_MISSING else state, UNKNOWN_ICON)
            count = Text.assemble(
                (f"{icon.symbol} ", icon.style), (units.format_count(number), "bold"), f" {plain(state)}"
            )
            pieces.append(count)
    return flow(pieces, width, indent=pieces[0].cell_len + 3)


def node_problem_lines(nodes: Sequence[NodeResource], width: int) -> list[Text]:
    """Return a line for each node with a problem."""
    lines = []
    for node in nodes:
        if node.problem:
            head = Text.assemble(("! ", "bold yellow"), (f"{plain(node.name)}  ", "bold"))
            lines.extend(indent_wrapped(head, Text(plain(node.problem), style="yellow"), width))
    return lines


def drain_sentence(node: NodeResource) -> str:
    """Return the progress of draining a node; empty if it is not draining."""
    if node.drain_until is None or node.stays_drained:
        return ""
    offline = node.status == "offline"
    if not node.tasks_left:
        if offline:
            return f"empty, and {node.shown_status}"
        return (
            "no downloads left, but read this before you switch it off:"
            if node.stop_warnings
            else "no downloads left: you can switch it off now"
        )
    left = f"{units.plural(node.tasks_left, 'download')} left"
    if offline:
        return f"{left}; it is {node.shown_status}, so they restart on other nodes unless it comes back soon"
    if node.drain_until > datetime.now(UTC):
        return f"{left}; running downloads may finish until {node.drain_until.astimezone():%H:%M:%S}"
    return f"{left}; each continues here until another node has a free slot"


def drain_warnings(node: NodeResource) -> list[str]:
    """Return the reasons not to switch off a draining node yet, and what to do about them."""
    if node.drain_until is None or node.stays_drained or node.status == "offline":
        return []
    advice = ["To keep a download within reach: ariacluster move ID --to NODE"] if node.only_copies else []
    return [*map(to_text, node.stop_warnings), *advice]


def drain_warning_lines(node: NodeResource, width: int) -> list[Text]:
    """Return the `drain_warnings` of a node as indented yellow lines."""
    texts = (Text(plain(warning), style="yellow") for warning in drain_warnings(node))
    return [line for text in texts for line in indent_wrapped(Text("  "), text, width)]


def drain_lines(nodes: Sequence[NodeResource], width: int) -> list[Text]:
    """Return a line for each draining node."""
    lines = []
    for node in nodes:
        if sentence := drain_sentence(node):
            head = Text.assemble(("◐ ", "yellow"), (f"{plain(node.name)}  ", "bold"))
            lines.extend([*indent_wrapped(head, Text(plain(sentence)), width), *drain_warning_lines(node, width)])
    return lines


def _route(route: RouteResource) -> Text:
    text = f"{to_text(route.origin)}: {to_text(route.description)}"
    return Text(plain(text), style="yellow" if route.network == "none" else "")


def _tag(tag: str, origin: str) -> Text:
    return Text.assemble(plain(tag), (f"  {plain(to_text(origin))}", "dim"))


def _limits(node: NodeResource) -> str:
    """Return the speed limits, e.g. `↓ 5.00 MB/s ↑ 500 kB/s`."""
    limits = (("↓", node.download_limit), ("↑", node.upload_limit))
    return " ".join(f"{arrow} {units.format_speed(limit)}" for arrow, limit in limits if limit)


def _leader_mark(node: NodeResource) -> Cell:
    return Cell(LEADER if node.role == "leader" else "", "yellow")


def _speeds(node: NodeResource) -> list[Cell | Text]:
    speeds = (node.download_speed, node.upload_speed, node.lan_receive_speed, node.lan_send_speed)
    return [Cell(units.format_speed(speed), "cyan") for speed in speeds]


def _down_and_up(down: int, up: int) -> Text:
    return Text(f"↓ {units.format_size(down)}/s   ↑ {units.format_size(up)}/s")


def _load(node: NodeResource) -> list[Cell | Text]:
    """Return the cells for a node's free disk space and CPU usage."""
    online = node.status != "offline"
    return [
        Cell(units.format_size(node.disk_free) if online and node.disk_total else ""),
        Cell(units.format_percent(node.cpu_usage) if online else ""),
    ]


def _slots(node: NodeResource) -> Text:
    return slots(node.used_slots, node.total_slots)


def _disk(free: int, total: int) -> Text:
    if not total:
        return Text()
    used = 1 - free / total
    line = bar(used, 20, style="red" if used > 0.95 else "green")
    return line.append(f"  {units.format_size(free)} free of {units.format_size(total)}")


def _further_disk(disk: DiskResource) -> Text:
    if not disk.available:
        return Text(f"{plain(disk.dir)} is not mounted", style="yellow")
    return _disk(disk.free, disk.total).append(f" in {plain(disk.dir)}")


def _stored(node: NodeResource) -> Text:
    """Return the space that the downloads take on a node, with the command that lists them."""
    advice = f"  largest first: ariacluster ls --node {shlex.quote(plain(node.name))} --sort -size"
    return Text.assemble(units.format_size(node.stored_bytes), (advice if node.stored_bytes else "", "dim"))


def _accepts_tasks(node: NodeResource) -> bool:
    return node.status == "online" and not node.problem
