"""`events`: the history of the cluster, and new events as they happen."""

from datetime import UTC, datetime, timedelta
from typing import Annotated, NamedTuple

import typer

from ariacluster.cli.completion import complete_tasks
from ariacluster.cli.output import Output
from ariacluster.cli.task_options import node_option
from ariacluster.cli.task_selection import find_task
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.cli.views.event_view import event_lines
from ariacluster.client.client import NodeClient
from ariacluster.client.events import Disconnected, check_refusal, follow_cluster
from ariacluster.domain.event_kinds import Kind, api_kind, shown_kind
from ariacluster.messages import to_text
from ariacluster.protocol.cluster_resources import HistoryEntry, in_order_of_time
from ariacluster.protocol.events import Hello, History, Provisional
from ariacluster.units import parse_duration

DEFAULT_LIMIT = 50
"""Number of events shown without `--limit` and `--since`."""

PAGE_SIZE = 500
"""Events per request."""


class EventFilter(NamedTuple):
    """The events that the user wants to see, by task id, node and kind. An empty field matches all events."""

    task: str
    node: str
    kinds: list[str]

    def matches(self, entry: HistoryEntry) -> bool:
        """Return whether the event passes all fields of this filter."""
        return (
            (not self.task or entry.task == self.task)
            and (not self.node or self.node in (entry.node, entry.node_name))
            and (not self.kinds or entry.kind in self.kinds)
        )


def add_to(app: typer.Typer) -> None:
    """Register the command `events`."""
    examples = [
        "ariacluster events",
        "ariacluster events --since 2h --node nas",
        "ariacluster events --follow",
        "ariacluster events --download debian.iso",
        "ariacluster events --since 1841 --follow -o ndjson | jq -r .kind",
    ]
    command(app, "events", examples=examples)(events)


async def events(
    invocation: Invocation,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Print new events until Ctrl-C; reconnects automatically.")
    ] = False,
    since: Annotated[
        str | None,
        typer.Option("--since", metavar="WHEN", help="2h (two hours ago), a time, or the number of an event."),
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option(
            "--limit", "-n", metavar="N", min=1, help="Show only the latest N.", show_default=str(DEFAULT_LIMIT)
        ),
    ] = None,
    task: Annotated[
        str,
        typer.Option("--download", metavar="NAME", help="Only events of this download.", autocompletion=complete_tasks),
    ] = "",
    node: Annotated[str, node_option("--node", "Only events of this node (name or id).")] = "",
    kind: Annotated[
        list[str] | None,
        typer.Option(
            "--kind",
            metavar="KIND",
            help="Only these kinds, e.g. download_failed,node_lost.",
            autocompletion=lambda: [shown_kind(kind.value) for kind in Kind],
        ),
    ] = None,
) -> None:
    """Show the history of the cluster, and new events.

    Events of downloads, nodes and settings, oldest first. All nodes keep the same history. With `-o ndjson` each event
    has its number in `seq`; pass it to `--since` to continue.
    """
    output = invocation.output
    if follow and output.format == "json":
        raise typer.BadParameter("`-o json` can't be used here. Use `-o ndjson`.", param_hint="--follow")
    after, begin = _parse_since(since)
    kinds = [_parse_kind(part) for text in kind or [] for part in text.split(",") if part]
    async with invocation.client() as client:
        wanted = EventFilter(task and (await find_task(client, task)).id, node, kinds)
        if limit is None and since is None:
            limit = DEFAULT_LIMIT
        entries = await _past_entries(client, wanted, after, begin, limit)
        if follow and not output.for_people:
            # A program that follows the events gets each once, when it has its number.
            entries = [entry for entry in entries if not entry.provisional]
        if output.format == "json":
            output.document(entries)
            return
        _print_entries(output, entries)
        if not entries and not follow:
            output.note("No matching events.")
        if follow:
            newest = entries[-1].seq if entries else await _newest_number(client, after)
            await _follow(output, client, newest, wanted, [entry for entry in entries if entry.provisional])


async def _past_entries(
    client: NodeClient, wanted: EventFilter, after: int, begin: datetime | None, limit: int | None
) -> list[HistoryEntry]:
    """Return the latest `limit` entries with a number above `after` and not before `begin`, oldest first."""
    entries: list[HistoryEntry] = []
    before: int | None = None
    while limit is None or len(entries) < limit:
        page_size = PAGE_SIZE if limit is None else min(PAGE_SIZE, limit - len(entries))
        page = await client.history(**wanted._asdict(), limit=page_size, before=before)
        matching = [entry for entry in page if entry.seq > after and (begin is None or entry.at >= begin)]
        entries.extend(matching)
        # A node that was cut off records its incidents late, so newer entries may follow an old one. Stop only when the
        # whole page is too old.
        if len(page) < page_size or not matching or page[-1].seq <= after:
            break
        before = page[-1].seq
    return entries[::-1]


async def _newest_number(client: NodeClient, after: int) -> int:
    """Return the number of the latest event, or `after` if that is higher. `--follow` starts from there.

    Events that don't match the user's filter count, too.
    """
    latest = await client.history(limit=1)
    return max([after, *(entry.seq for entry in latest)])


async def _follow(
    output: Output, client: NodeClient, newest: int, wanted: EventFilter, printed: list[HistoryEntry]
) -> None:
    """Print each matching event after the number `newest` as it happens, until canceled.

    People also get the provisional events, of which `printed` has those that they have seen.
    """
    problem = ""
    seen = {(entry.at, entry.text) for entry in printed}
    # The cluster will record these events again, with other times and numbers.
    awaited = {_subject_of(entry) for entry in printed}
    async with follow_cluster(client, await client.nodes(), topics=("history",), since=newest) as stream:
        async for frame in stream:
            match await check_refusal(client, frame):
                case Disconnected(reason) if reason != problem:
                    problem = reason
                    output.note(f"reconnecting… {to_text(reason)}", style="yellow")
                case Hello(resumed=resumed):
                    if problem:
                        output.note("connected again", style="dim")
                    if not resumed:
                        output.say("Some events during the interruption are lost; new ones follow.")
                    problem = ""
                case Provisional(entries=entries) if output.for_people:
                    news = [entry for entry in entries if wanted.matches(entry) and (entry.at, entry.text) not in seen]
                    seen.update((entry.at, entry.text) for entry in news)
                    awaited.update(map(_subject_of, news))
                    _print_entries(output, news)
                case History(entry=entry) if entry.count == 1 and _subject_of(entry) in awaited:
                    awaited.remove(_subject_of(entry))
                case History(entry=entry) if wanted.matches(entry):
                    _print_entries(output, [entry])


def _subject_of(entry: HistoryEntry) -> tuple[str, str | None]:
    return entry.kind, entry.task or entry.node


def _print_entries(output: Output, entries: list[HistoryEntry]) -> None:
    if not output.for_people:
        output.document(entries)
        return
    for entry in in_order_of_time(entries):
        output.lines(event_lines(entry, output.width))


def _parse_kind(typed: str) -> str:
    """Return a kind of event in the API's spelling."""
    if api_kind(typed) not in {kind.value for kind in Kind}:
        valid = ", ".join(shown_kind(kind.value) for kind in Kind)
        raise typer.BadParameter(f"Unknown kind {typed!r}. Valid kinds: {valid}.", param_hint="--kind")
    return api_kind(typed)


def _parse_since(text: str | None) -> tuple[int, datetime | None]:
    """Parse `--since` into an event number and a time, of which at most one is set; the other is 0 or None."""
    if text is None:
        return 0, None
    if text.isascii() and text.isdigit() and len(text) < 16:
        return int(text), None
    now = datetime.now(UTC)
    if (seconds := parse_duration(text)) is not None and seconds < 10**9:
        return 0, now - timedelta(seconds=seconds)
    try:
        return 0, datetime.fromisoformat(text).astimezone(UTC)
    except ValueError, OverflowError:
        raise typer.BadParameter(
            f"{text!r} is not a time. Use 2h, 2026-12-24T18:00, or the number of an event.", param_hint="--since"
        ) from None
