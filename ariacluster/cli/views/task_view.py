"""Views of tasks: the table of `ls` and the details of `show`."""

from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import datetime

from rich.text import Text

from ariacluster import units
from ariacluster.cli.output import PIPE_WIDTH
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import Cell, Column, bar, format_pairs, indent_wrapped, table, task_state
from ariacluster.cli.views.group_view import skipped_lines
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.task import CopyState, Trouble
from ariacluster.domain.task_spec import DEFAULT_PRIORITY
from ariacluster.host.terminal import quote
from ariacluster.messages import message, to_text
from ariacluster.protocol.task_resources import (
    GroupResource,
    LiveResource,
    LocationResource,
    SyncScheduleResource,
    TaskResource,
    TransferResource,
)

SHADES = "·░▒▓█"
"""The characters for a cell of the piece map, from none of the cell's pieces downloaded to all of them."""

MAX_ROWS = 8
"""The maximum number of rows in the piece map. If a file has more pieces than fit, a cell stands for several."""

MAX_FILES, MAX_SERVERS = 10, 8


def live_details(live: LiveResource, width: int) -> list[Text]:
    """Return nodes, pieces, files and servers of a running download, as far as known."""
    return [*_node_shares(live, width), *_pieces(live, width), *_live_files(live, width), *_servers(live, width)]


def piece_map(pieces: str, count: int, width: int) -> list[str]:
    """Draw which of a download's `count` pieces are complete, as rows of at most `width` characters.

    `pieces` is aria2's `bitfield`: hexadecimal, the highest bit is the first piece, and missing digits are 0.
    """
    width = max(1, width)
    bits = "".join(f"{int(digit, 16):04b}" for digit in pieces)
    cells = min(count, width * MAX_ROWS)
    shades = []
    for cell in range(cells):
        start, stop = cell * count // cells, (cell + 1) * count // cells
        share = bits.count("1", start, stop) / (stop - start)
        shades.append(_shade(share))
    return ["".join(shades[start : start + width]) for start in range(0, cells, width)]


def _shade(share: float) -> str:
    """Return the character for a cell of the piece map. Only a share of exactly 0 or 1 gets the first or last shade."""
    if share == 0:
        return SHADES[0]
    if share == 1:
        return SHADES[-1]
    partial = SHADES[1:-1]
    return partial[min(int(share * len(partial)), len(partial) - 1)]


def _node_shares(live: LiveResource, width: int) -> list[Text]:
    """Return a table of how much each node has fetched of a download that other nodes relay parts of."""
    if not live.nodes:
        return []
    total = sum(node.downloaded for node in live.nodes) or 1
    columns = [
        Column("  NODE", min_width=10),
        Column("UPLINK", min_width=7),
        Column(priority=1),
        *(Column(name, right=True) for name in ("SHARE", "FETCHED", "SPEED")),
    ]
    rows: list[list[Cell | Text]] = [
        [
            Cell(f"  {node.name}"),
            Cell(node.uplink, "dim"),
            bar(node.downloaded / total, BAR_WIDTH),
            Cell(f"{node.downloaded / total:.0%}"),
            Cell(units.format_size(node.downloaded)),
            Cell(units.format_speed(node.speed) or "-", "cyan"),
        ]
        for node in live.nodes
    ]
    note = Text(f"other nodes relay parts of the file to {plain(live.nodes[0].name)}", style="dim")
    return [Text(), *indent_wrapped(Text("Nodes  ", style="bold"), note, width), *table(columns, rows, width)]


def _pieces(live: LiveResource, width: int) -> list[Text]:
    if not live.piece_count or not live.pieces or set(live.pieces) - set("0123456789abcdefABCDEF"):
        return []
    complete = bin(int(live.pieces, 16)).count("1")
    head = Text("Pieces", style="bold")
    head.append(f"  {units.format_count(complete)} of {units.format_count(live.piece_count)}", style="default")
    head.append(f", {units.format_size(live.piece_length)} each", style="dim")
    rows = piece_map(live.pieces, live.piece_count, min(width - 4, 100))
    return [Text(), head, *(_shaded(f"  {row}") for row in rows)]


def _shaded(row: str) -> Text:
    text = Text(row, style="blue", no_wrap=True)
    for position, char in enumerate(row):
        if char == SHADES[0]:
            text.stylize("bright_black", position, position + 1)
        elif char == SHADES[-1]:
            text.stylize("green", position, position + 1)
    return text


def _live_files(live: LiveResource, width: int) -> list[Text]:
    chosen = [file for file in live.files if file.selected]
    if len(live.files) < 2:
        return []
    rows: list[list[Cell | Text]] = [
        [
            Cell(f"  {units.format_size(file.length)}", "dim"),
            bar(file.completed / file.length if file.length else 0.0, 10),
            Cell(units.format_percent(100 * file.completed / file.length) if file.length else ""),
            Cell(file.path),
        ]
        for file in chosen[:MAX_FILES]
    ]
    head = Text("Files", style="bold")
    if len(chosen) < len(live.files):
        head.append(f"  {len(chosen)} of {len(live.files)} selected", style="dim")
    return [Text(), head, *_table(rows, width), *_more(len(chosen) - MAX_FILES, "file")]


def _file_choice(task: TaskResource, live: LiveResource, width: int) -> list[Text]:
    """Return all files of a paused torrent with their numbers, and the commands that choose among them."""
    lines = [Text(), Text("Files", style="bold")]
    # These lines are not a table, because that would cut off the part in which the names differ.
    for file in live.files:
        facts = f"{file.number:>6}  [{'x' if file.selected else ' '}]  {units.format_size(file.length):>7}  "
        lines.extend(indent_wrapped(Text(facts), Text(plain(file.path)), width))
    return [
        *lines,
        *_more(live.file_count - len(live.files), "file"),
        Text(),
        Text(f"To choose: ariacluster edit {task.id} --option select-file=1,3-5"),
        Text(f"To start:  ariacluster resume {task.id}"),
    ]


def _servers(live: LiveResource, width: int) -> list[Text]:
    if not live.servers:
        return []
    fastest = sorted(live.servers, key=lambda server: -server.speed)
    rows = [
        [Cell(f"  {units.format_speed(server.speed) or '-'}", "cyan"), Cell(plain(server.uri))] for server in fastest
    ]
    head = Text("Servers", style="bold")
    if live.seeders:
        head.append(f"  {units.plural(live.seeders, 'seeder')}", style="dim")
    if live.uploaded:
        head.append(
            f"  {units.format_size(live.uploaded)} uploaded, now {units.format_size(live.upload_speed)}/s", style="dim"
        )
    lines = table([Column(right=True), Column(min_width=20)], rows[:MAX_SERVERS], width, titles=False)
    return [Text(), head, *lines, *_more(len(rows) - MAX_SERVERS, "source")]


def _table(rows: Sequence[Sequence[Cell | Text]], width: int) -> list[Text]:
    columns = [Column(right=True), Column(priority=1), Column(right=True), Column(min_width=20)]
    return table(columns, rows, width, titles=False)


def _more(number: int, noun: str) -> list[Text]:
    return [Text(f"  … and {units.plural(number, f'further {noun}')}", style="dim")] if number > 0 else []


SHORT_ID = 8
"""How many digits of a task's id a list shows. Commands accept any unique prefix."""

BAR_WIDTH = 10

MAX_NAMES = 3
"""The maximum number of downloads that a sentence lists by name, before `and 4 more`."""

UNSYNCED = "only on this node so far; the cluster takes it over later"
"""The note for a task that a node has changed in standalone mode, and that the cluster doesn't know yet."""

_COLUMNS = [
    Column("ID"),
    Column("STATUS"),
    Column("NAME", min_width=32),
    Column("", priority=3),
    Column("DONE", right=True, priority=7),
    Column("SIZE", right=True, priority=5),
    Column("SPEED", right=True, priority=4),
    Column("NODE", min_width=7, priority=8),
    Column("CHANGED", right=True, priority=2),
]


def short_ids(ids: Iterable[str]) -> dict[str, str]:
    """Return the shortest prefixes (at least `SHORT_ID` digits) that tell these ids apart."""
    full_ids = list(ids)
    length = SHORT_ID
    while length < 16 and len({task_id[:length] for task_id in full_ids}) < len(set(full_ids)):
        length += 1
    return {task_id: task_id[:length] for task_id in full_ids}


def task_table(tasks: Sequence[TaskResource], width: int, now: datetime, *, whole_ids: bool) -> list[Text]:
    """Return the table of `ls`: a row for each task, with the reason why it waits or has failed."""
    ids = {task.id: task.id for task in tasks} if whole_ids else short_ids(task.id for task in tasks)
    reasons = [Cell(_reason_in_list(task), _reason_style(task)) for task in tasks]
    if width >= PIPE_WIDTH and any(reason.text for reason in reasons):
        # In a pipe, the reason becomes a column, so that grep finds each task on one line.
        rows = [[*_row(task, ids[task.id], now), reason] for task, reason in zip(tasks, reasons, strict=True)]
        lines = table([*_COLUMNS, Column("REASON", min_width=30)], rows, width)
    else:
        # A reason that several rows share becomes a footnote.
        shared = [reason for reason, count in Counter(reasons).items() if reason.text and count > 1]
        marks = {reason: f"[{number}]" for number, reason in enumerate(shared, 1)}
        rows = [
            _row(task, ids[task.id], now, marks.get(reason, "")) for task, reason in zip(tasks, reasons, strict=True)
        ]
        lines = table(_COLUMNS, rows, width, notes=[Cell("") if reason in marks else reason for reason in reasons])
        for reason, mark in marks.items():
            lines += indent_wrapped(Text(f"{mark} "), Text(plain(reason.text), style=reason.style), width)
    return [*lines, Text(f"* {UNSYNCED}", style="dim")] if any(task.unsynced for task in tasks) else lines


def _reason_in_list(task: TaskResource) -> str:
    """Return the note below a task's row: why it waits or has failed, or else its sync schedule.

    Suggested commands say `NAME` instead of the task's id, so that downloads with the same reason share a footnote.
    """
    reason = reason_text(task)
    if task.login_host or (task.needs_login and (task.can_keep or task.hosts_to_trust)):
        return f"{reason} See how: ariacluster show NAME"
    if task.needs_login:
        return f"{reason} Log in: ariacluster login NAME --user USER (--remember keeps it for this server)"
    if task.seeding and task.seeding_details and task.seeding_details.text != reason:
        return f"{task.seeding_details.text} {reason}"
    return reason or _schedule(task)


def _schedule(task: TaskResource) -> str:
    sync = task.group.sync if task.group else None
    return f"synced every {units.exact_duration(sync.every)}" if sync and sync.next_check_at else ""


def _reason_style(task: TaskResource) -> str:
    if task.status == "failed":
        return "red"
    return "yellow" if task.attention or task.awaited_login else "dim"


def _row(task: TaskResource, shown_id: str, now: datetime, footnote: str = "") -> list[Cell | Text]:
    is_running = task.status in ("downloading", "delivering") or task.verifying
    progress, speed = task.shown_progress, task.download_speed
    if task.shown_status == "delivering" and not task.group:
        total = sum(transfer.total_bytes for transfer in task.transfers)
        progress = 100 * sum(transfer.completed_bytes for transfer in task.transfers) / max(1, total)
        is_running = progress > 0
        speed = sum(transfer.speed for transfer in task.transfers)
    has_started = is_running or task.completed_bytes > 0
    state = _state_cell(task)
    status = f"{state.text}*" if task.unsynced else state.text
    return [
        Cell(shown_id, "dim"),
        Cell(f"{status} {footnote}".rstrip(), state.style),
        Cell(title(task)),
        bar(progress / 100, BAR_WIDTH) if is_running else Cell(""),
        Cell(units.format_percent(progress) if has_started and (task.total_bytes or progress) else ""),
        Cell(units.format_size(task.total_bytes) if known_size(task) else ""),
        Cell(units.format_speed(speed), "cyan"),
        Cell(task.node_name or ""),
        Cell(units.format_age(task.updated_at, now), "dim"),
    ]


def title(task: TaskResource) -> str:
    """Return the name of a task; for a group, with the number of its files, and how many have arrived."""
    if task.group is None:
        return task.name
    done = task.group.files_by_status.get("completed", 0)
    part = f"{units.format_count(done)} of " if 0 < done < task.group.file_count else ""
    return f"{task.name}/ ({part}{units.plural(task.group.file_count, 'file')})"


def list_names(tasks: Sequence[TaskResource]) -> str:
    """Return a phrase such as `a.iso, b.iso, c.iso and 4 more`."""
    names = ", ".join(task.name for task in tasks[:MAX_NAMES])
    return f"{names} and {units.format_count(len(tasks) - MAX_NAMES)} more" if len(tasks) > MAX_NAMES else names


def known_size(task: TaskResource) -> int:
    """Return the total size; 0 if it is unknown, or a group knows it only for some of its files."""
    return 0 if task.group and task.group.unsized_count else task.total_bytes


def reason_text(task: TaskResource) -> str:
    """Return why a task has failed or waits; empty if all is well."""
    if task.status == "failed":
        error = task.error_message or task.reason
        return f"needs a new link: {error}" if task.needs_link and not (task.login_host or task.needs_login) else error
    if task.attention == Trouble.CHOICE:
        return f"choose its files: ariacluster show {task.id}"
    return "" if cause_of(task.reason_code) is Cause.NODE_CHOSEN else task.reason


def obstacles(task: TaskResource) -> list[str]:
    """Return a sentence for each node that can't get the task's files now, or for the login that the task waits for."""
    if cause_of(task.reason_code) in (Cause.TOO_FEW_COPIES, Cause.LOGIN_WITHHELD):
        return [task.reason]
    blocked = (transfer for transfer in task.transfers if transfer.reason)
    return [to_text(message("copy.waiting", node=transfer.node.name, reason=transfer.reason)) for transfer in blocked]


def result_notes(task: TaskResource) -> list[str]:
    """Return a sentence for each way in which the files of a completed task may differ from those of its servers."""
    notes = [place.reason for place in task.locations if place.kept_files and task.status == "completed"]
    is_about_files = cause_of(task.reason_code) in (Cause.TAKEN_FROM_HOME, Cause.LINKS_LEFT_OUT)
    return [*notes, task.reason] if is_about_files else notes


def next_steps(task: TaskResource) -> list[str]:
    """Return the commands that may repair a failed task, each with its purpose."""
    if task.refused_key:
        return []  # The error names the command.
    if task.group and task.status == "failed" and task.group.files_by_status.get("failed"):
        return [
            f"see why: ariacluster show {task.id} --files failed",
            f"try these files again: ariacluster retry {task.id}",
            *([f"or keep them anyway: ariacluster retry --keep {task.id}"] if task.can_keep else []),
        ]
    if task.can_correct_checksum:
        return [
            f"if the checksum is wrong, correct it: ariacluster edit {task.id} --checksum TYPE=HEX",
            f"if the file is damaged, download it again: ariacluster retry {task.id}",
            f"or take the file unverified: ariacluster edit {task.id} --checksum ''",
        ]
    if task.login_host:
        return [f"if you trust this host: ariacluster login {_login_arguments(task)} --user NAME"]
    steps = [f"add a new link: ariacluster relink {task.id} URL"] if task.needs_link else []
    if task.needs_login:
        # If the server has sent a login page, it ignores HTTP passwords, so a cookie is suggested instead.
        login = "--header 'Cookie: NAME=VALUE'" if task.can_keep else "--user NAME"
        steps.insert(0, f"log in: ariacluster login {_login_arguments(task)} {login}")
        if len(task.servers) == 1 and not task.hosts_to_trust:
            steps.insert(1, "to log in only once for this server: add --remember")
    if task.is_folder_link:
        steps = [f"download the folder: ariacluster add --recursive {quote(*task.urls[:1])}"]
    return [*steps, f"or keep it anyway: ariacluster retry --keep {task.id}"] if task.can_keep else steps


def _login_arguments(task: TaskResource) -> str:
    return quote(task.id, *(word for host in task.hosts_to_trust for word in ("--host", host)))


def locations(task: TaskResource) -> list[str]:
    """Return the places of a task's files in the notation of `scp`: `nas:/srv/downloads/disk.iso`.

    Temporary copies, which are about to be deleted, are left out unless the task's `copies` still needs them.
    """
    needed = len(task.locations) if task.copies == "all" else int(task.copies or 1)
    places = []
    for position, copy in enumerate(task.locations):  # The API lists temporary copies last.
        if copy.temporary and position >= needed:
            continue
        remark = "" if copy.online else f" ({copy.offline_reason or 'offline'})"
        places.append(f"{copy.node.name}:{copy.path}{remark}")
    return places


def task_details(task: TaskResource, width: int, now: datetime, *, live: LiveResource | None = None) -> list[Text]:
    """Return all details of a task, with aria2's live data while it runs."""
    lines = [Text(plain(task.name), style="bold")]
    for label, value in (*_state_facts(task, now), *_option_facts(task, now)):
        lines.extend(indent_wrapped(Text(f"  {label:<12}   ", style="dim"), value, width))
    if live is not None and live.running:
        lines.extend(live_details(live, width))
    elif live is not None and live.files:
        lines.extend(_file_choice(task, live, width))
    lines.extend(_attempts(task, width, now))
    if len(task.files) > 1 or not task.locations:
        lines.extend(_files(task, width))
    return lines


def _state_facts(task: TaskResource, now: datetime) -> list[tuple[str, Text]]:
    """Return the first part of a task's details as labels and values: its state, where its files are, and its links."""
    facts: list[tuple[str, Text]] = [("id", Text(task.id)), ("status", _state_line(task, now))]
    if task.error_message:
        facts.append(("error", Text(plain(task.error_message), style="red")))
    facts += _under_one_label("what to do", (Text(plain(step)) for step in next_steps(task)))
    seeding = _seeding_lines(task)
    is_new_reason = task.reason not in ("", task.error_message, *seeding)
    if is_new_reason and not (task.result and task.locations and task.transfers):
        facts.append((_reason_label(task), Text(plain(task.reason))))
    facts += _under_one_label("seeding", (Text(plain(line)) for line in seeding))
    facts += _under_one_label("saved at", (_copy_line(task, copy) for copy in task.locations))
    facts += _under_one_label("damaged", (_copy_line(task, copy) for copy in task.damaged))
    facts += _under_one_label("transfer to", map(_transfer_line, task.transfers))
    if task.node_name:
        facts.append(("node", Text(plain(task.node_name))))
    if task.data_node and task.data_node != task.node_name:
        facts.append(("partial file", Text(plain(task.data_node))))
    if task.status in ("downloading", "queued", "paused") or task.completed_bytes:
        facts.append(("progress", _progress_line(task)))
    if task.result and task.result.file_count:
        from_internet, from_disks = units.format_size(task.internet_bytes), units.format_size(task.home_bytes)
        sources = f"{from_internet} from the internet, {from_disks} from your disks"
        facts.append(("received", Text(sources)))
    facts += _under_one_label("url", (Text(plain(url)) for url in task.urls[:1]))
    facts += _under_one_label("mirrors", (Text(plain(url)) for url in task.urls[1:]))
    return facts


def _seeding_lines(task: TaskResource) -> list[str]:
    """Return where a downloaded torrent seeds or why it doesn't, and how much it has seeded."""
    if (details := task.seeding_details) is None:
        return []
    lines = [details.text, details.note]
    if task.seeding in (None, "waiting") and task.uploaded_bytes:
        lines.append(f"ratio {details.ratio:.2f}, {units.format_size(task.uploaded_bytes)} uploaded")
    if details.seconds:
        lines.append(f"seeded for at least {units.format_duration(details.seconds)}")
    return [line for line in lines if line]


def _under_one_label(label: str, values: Iterable[Text]) -> list[tuple[str, Text]]:
    """Return a row of details for each value. Only the first row shows the label."""
    return [(label if position == 0 else "", value) for position, value in enumerate(values)]


def _reason_label(task: TaskResource) -> str:
    """Return the label under which the details show `task.reason`, which depends on what that explains."""
    cause = cause_of(task.reason_code)
    is_obstacle = cause in (Cause.SERVER_UNREACHABLE, Cause.LOGIN_WITHHELD, Cause.AWAITS_NODE)
    if is_obstacle or task.attention == Trouble.OUTDATED:
        return "reason"
    return "files" if task.result and cause is not Cause.NODE_CHOSEN else "reason"


def _option_facts(task: TaskResource, now: datetime) -> list[tuple[str, Text]]:
    """Return the second part of a task's details as labels and values: the options that are set, and its dates."""
    options = [
        *(_group_facts(task.group) if task.group else [("file name", task.out)]),
        *(_sync_facts(task, task.group.sync, now) if task.group and task.group.sync else []),
        ("folder", task.dir),
        ("checksum", task.checksum),
        ("priority", task.priority if task.priority != DEFAULT_PRIORITY else None),
        ("download on", task.pinned_node_name or task.node),
        ("deliver to", None if task.group else task.deliver_to_name or task.deliver_to),
        ("copies", str(task.copies or "")),
        ("reuses", task.source),
        ("needs tags", format_pairs(task.tags)),
        ("prefers tags", format_pairs(task.prefer_tags)),
        ("options", format_pairs(task.options)),
        ("start after", _format_start(task.not_before, now) if task.not_before else None),
        ("shared until", f"{task.shared_until.astimezone():%Y-%m-%d %H:%M}" if task.shared_until else None),
        ("source", f"a {task.document} file" if task.document else None),
        ("info hash", task.info_hash),
        ("secrets", ", ".join(task.secrets)),
        ("attempts", _attempt_limit(task)),
        ("added", _format_time(task.created_at, now)),
        ("changed", _format_time(task.updated_at, now)),
        ("cluster", UNSYNCED if task.unsynced else None),
    ]
    return [(label, Text(plain(value))) for label, value in options if value]


def _attempt_limit(task: TaskResource) -> str | None:
    if not task.attempt:
        return None
    has_waited = any(failure.is_connection_failure for failure in task.failures) and task.status != "failed"
    return f"at most {task.max_attempts}" + ("; waiting for the server doesn't count" if has_waited else "")


def _group_facts(group: GroupResource) -> list[tuple[str, str | None]]:
    counts = (f"{units.format_count(count)} {state}" for state, count in group.files_by_status.items())
    return [
        ("files", ", ".join(counts)),
        ("kept on", ", ".join(keeper.name for keeper in group.keepers)),
        ("revision", group.revision),
        ("hf cache", group.cache_problem),
        ("include", quote(*group.include)),
        ("exclude", quote(*group.exclude)),
        *(("" if number else "skipped", line) for number, line in enumerate(skipped_lines(group.skipped))),
    ]


def _sync_facts(task: TaskResource, sync: SyncScheduleResource, now: datetime) -> list[tuple[str, str | None]]:
    changed_files = "replaces changed files" if sync.replaces else "keeps changed files"
    return [
        ("sync", f"every {units.exact_duration(sync.every)}, {changed_files}"),
        ("last check", _format_time(sync.checked_at, now)),
        (
            "next check",
            _format_start(sync.next_check_at, now) if sync.next_check_at else f"not while it is {task.status}",
        ),
        ("last error", None if sync.problem == task.reason else sync.problem),
    ]


def _state_line(task: TaskResource, now: datetime) -> Text:
    cell = _state_cell(task)
    return Text.assemble((cell.text, cell.style), (f"  {units.format_age(task.updated_at, now)}", "dim"))


def _copy_line(task: TaskResource, copy: LocationResource) -> Text:
    """Return the place of one copy of a task's files, with remarks such as `offline` or `being deleted`."""
    line = Text(plain(f"{copy.node.name}:{copy.path}"), style="bold")
    checked = units.format_percent(100 * copy.verified_bytes / max(1, task.total_bytes))
    notes = {
        copy.offline_reason or "offline": not copy.online and copy.status != CopyState.AWAY,
        "disk away": copy.status == CopyState.AWAY,
        "being deleted": copy.status == CopyState.DROPPING,
        "deleted once enough other copies are confirmed": copy.temporary and copy.status == CopyState.STORED,
        f"being verified, {checked}" if copy.online else "to be verified": copy.verifying,
    }
    if text := "; ".join(note for note, applies in notes.items() if applies):
        line.append(f" ({text})", style="not bold")
    return line.append(plain(f"  {copy.reason}") if copy.reason else "", style="not bold red")


def _transfer_line(transfer: TransferResource) -> Text:
    line = Text(plain(f"{transfer.node.name}  "))
    if transfer.status != "running":
        state = "failed, will be retried" if transfer.status == "failed" else transfer.status
        text = plain(": ".join(filter(None, (state, transfer.reason))))
        return line.append(text, style="red" if transfer.status == "failed" else "dim")
    done = transfer.verified_bytes if transfer.verifying else transfer.completed_bytes
    share = done / max(1, transfer.total_bytes)
    speed = "verifying" if transfer.verifying else units.format_speed(transfer.speed)
    numbers = (units.format_percent(100 * share), units.format_progress(done, transfer.total_bytes), speed)
    return line.append_text(bar(share, BAR_WIDTH)).append(" " + "  ".join(filter(None, numbers)))


def _progress_line(task: TaskResource) -> Text:
    line = bar(task.shown_progress / 100, 24, style="green" if task.status == "completed" else "blue")
    line.append(f" {units.format_percent(task.shown_progress)}")
    for text in (
        units.format_progress(task.shown_bytes, known_size(task)),
        "verified" if task.verifying else units.format_speed(task.download_speed),
    ):
        if text:
            line.append(f"  {text}")
    if task.download_speed and known_size(task) > task.completed_bytes:
        line.append(f"  {units.format_time_left((task.total_bytes - task.completed_bytes) / task.download_speed)} left")
    if task.connections and not task.verifying:
        line.append(f"  over {units.plural(task.connections, 'connection')}", style="dim")
    return line


def _attempts(task: TaskResource, width: int, now: datetime) -> list[Text]:
    """Return the section `Errors` of a task's details, with a line for each failed attempt that is shown."""
    if not task.shown_failures:
        return []
    lines = [Text(), Text("Errors", style="bold")]
    for failure in task.shown_failures:
        label = "no connection" if failure.is_connection_failure else f"attempt {failure.attempt}"
        head = Text.assemble("  ", ("✗", "red"), f" {label} on {plain(failure.node_name)}  ")
        body = Text(plain(failure.message))
        body.append(f" {plain(failure.detail)}" if failure.detail else "", style="dim")
        body.append(f" (error code {failure.aria2_code})" if failure.aria2_code else "", style="dim")
        body.append(f"  {units.format_age(failure.at, now)}", style="dim")
        lines.extend(indent_wrapped(head, body, width))
    return lines


def _files(task: TaskResource, width: int) -> list[Text]:
    if not task.files:
        return []
    lines = [Text(), Text("Files", style="bold")]
    for file in task.files:
        lines.extend(
            indent_wrapped(Text(f"  {units.format_size(file.length):>7}  ", style="dim"), Text(plain(file.path)), width)
        )
    more = task.result.file_count - len(task.files) if task.result else 0
    if more > 0:
        lines.append(Text(f"  … and {units.plural(more, 'more file')}", style="dim"))
    return lines


def _format_time(then: datetime, now: datetime) -> str:
    return f"{then.astimezone():%Y-%m-%d %H:%M:%S}  ({units.format_age(then, now)})"


def _format_start(then: datetime, now: datetime) -> str:
    left = (then - now).total_seconds()
    return f"{then.astimezone():%Y-%m-%d %H:%M:%S}" + (f"  (in {units.format_duration(left)})" if left > 0 else "")


def _state_cell(task: TaskResource) -> Cell:
    return Cell("! files missing", "yellow") if task.has_lost_files else task_state(task.shown_status)
