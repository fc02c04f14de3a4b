"""The task list: filters, sorting, and paging during concurrent changes."""

import asyncio
import random
from collections.abc import Iterable

import msgspec
import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, InvalidInput
from ariacluster.domain.task import CopyJob, CopyState, FileEntry, Result
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.routes import SORTS
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Complete,
    Pause,
    Remove,
    Resume,
    Start,
    Submit,
    Unregister,
    WantCopy,
)
from ariacluster_node.state.log_codec import encode_snapshot
from ariacluster_node.state.snapshot import take
from ariacluster_node.tasks import query as query_module
from ariacluster_node.tasks import sort_and_search_index as task_index_module
from ariacluster_node.tasks.query import TaskQuery
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.site import FakeSite, SiteNode
from tests.support.models.copy_cluster import report

M, N = "m" * 8, "n" * 8


def task_id(number: int) -> str:
    return f"{number:016x}"


def spec(name: str, **changes: object) -> TaskSpec:
    return msgspec.structs.replace(TaskSpec(urls=(f"http://user:secret@host.example/{name}",)), **changes)


@pytest.fixture
async def site() -> FakeSite:
    site = await FakeSite.with_nodes("mn")
    specs = [
        spec("Delta.iso", priority=Priority.HIGH, tags={"kind": "iso", "place": "attic"}),
        spec("alpha.bin", tags={"kind": "bin"}),
        spec("Charlie.iso", tags={"kind": "iso"}),
        spec("bravo.bin", priority=Priority.LOW),
        spec("alpha.bin", out="Echo"),
    ]
    await site.commit(*(Submit(task_id(number), one) for number, one in enumerate(specs)))
    return site


@pytest.fixture
def listing(site: FakeSite) -> TaskQuery:
    return site.nodes["m"].services.task_query


async def found(
    listing: TaskQuery, *, sort: str = "created", offset: int = 0, limit: int = 100, **wanted: object
) -> str:
    """Return the task numbers on the first page, and the total if the page doesn't imply it."""
    page = await listing.page(
        listing.parse_filter(msgspec.convert(wanted, TaskFilter)), sort=sort, cursor=None, offset=offset, limit=limit
    )
    numbers = "".join(str(int(task.id, 16)) for task in page.tasks)
    return numbers if page.total == len(page.tasks) else f"{numbers} of {page.total}"


async def test_filters(site: FakeSite, listing: TaskQuery) -> None:
    await site.commit(Pause(task_id(1)), Assign(task_id(2), 1, N, ""))
    assert await found(listing) == "01234"
    assert await found(listing, status=["paused"]) == "1"
    assert await found(listing, status=["paused", "queued"]) == "12"
    assert await found(listing, status=["failed"]) == ""
    assert await found(listing, node="n") == await found(listing, node=N) == "2"
    assert await found(listing, tag=["kind=iso"]) == "02"
    assert await found(listing, tag=["kind"]) == "012"
    assert await found(listing, tag=["kind=iso", "place=attic"]) == "0"
    assert await found(listing, q="ALPHA") == "14"
    assert await found(listing, q="echo") == "4", "its name"
    assert await found(listing, q="host.example", status=["pending"]) == "034"
    assert await found(listing, q="secret") == "", "a password is not found out by searching"
    assert await found(listing, ids=[task_id(4), task_id(0), "nothing"]) == "04"
    assert await found(listing, ids=[task_id(4), task_id(1)], status=["paused"]) == "1"
    assert await found(listing, offset=3) == "34 of 5"
    assert await found(listing, offset=9, limit=1) == " of 5"


async def test_delivered_task_is_listed_under_its_target(site: FakeSite, listing: TaskQuery) -> None:
    new, result = task_id(5), Result(total_bytes=1, file_count=1)
    await site.commit(Submit(new, spec("new", deliver_to="n")), Assign(new, 1, M, ""), Complete(new, 1, result))
    await site.commit(Assign(task_id(1), 1, N, ""), WantCopy(new, N, CopyJob.DELIVERY))
    assert [await found(listing, node="m"), await found(listing, sort="node")] == ["5", "510234"]
    assert [(await found(listing, sort=sort))[0] for sort in ("-active", "-progress")] == ["5", "5"]
    await site.commit(report(site.leader().task(new), N, arrived=True))
    assert [await found(listing, node=node) for node in "mn"] == ["5", "15"], "its files still take space on m"
    assert await found(listing, sort="node") == "150234"
    await site.commit(Unregister(N))
    assert await found(listing, sort="node") == "510234", "the temporary copy is the only one"
    await site.commit(report(site.leader().task(new), M, CopyState.WANTED))
    assert await found(listing, node="m") == ""


async def test_search_follows_state(site: FakeSite, listing: TaskQuery) -> None:
    assert await found(listing, q="zulu") == ""
    await site.commit(Submit(task_id(7), spec("zulu.bin")))
    assert await found(listing, q="zulu") == "7"
    await site.commit(Assign(task_id(1), 1, N, ""), Start(task_id(1), 1))
    await site.commit(Complete(task_id(1), 1, Result(total_bytes=1, file_count=1, files=(FileEntry("Real name", 1),))))
    assert await found(listing, q="real n") == "1"
    await site.commit(Remove(task_id(7)))
    assert await found(listing, q="zulu") == ""


async def test_sort_orders(site: FakeSite, listing: TaskQuery) -> None:
    assert await found(listing, sort="name") == "13204"
    assert await found(listing, sort="-name") == "40231"
    assert await found(listing, sort="-created") == "43210"
    assert await found(listing, sort="priority") == "31240"
    for number in (0, 3):
        await site.commit(Assign(task_id(number), 1, N, ""), Start(task_id(number), 1, 10 if number else 90))
    assert await found(listing, sort="size") == "12430"
    assert await found(listing, sort="status") == "12403"
    tasks = {
        task_id(0): Progress(attempt=1, completed=9, total=90, speed=5),
        task_id(3): Progress(attempt=1, completed=5, total=10, speed=1),
    }
    site.nodes["m"].node_status.update(StatusReport(node=N, tasks=tasks))
    assert await found(listing, sort="-speed", limit=2) == "03 of 5"
    assert await found(listing, sort="speed") == "12430"
    site.clock.advance(2)
    assert await found(listing, sort="progress") == "12403"
    await site.commit(Complete(task_id(0), 1, Result(total_bytes=90, file_count=1)))
    assert await found(listing, sort="-progress") == "03421"
    assert await found(listing, sort="-updated", limit=1) == "0 of 5"
    assert await found(listing, sort="name", q="iso") == "20"


async def test_unknown_values_are_refused(listing: TaskQuery) -> None:
    wanted = listing.parse_filter(TaskFilter())
    for sort, cursor, offset, field in (
        ("colour", None, 0, "sort"), ("created", "x", 0, "cursor"), ("created", "3", 1, "offset"),
    ):  # fmt: skip
        with pytest.raises(InvalidInput) as caught:
            await listing.page(wanted, sort=sort, cursor=cursor, offset=offset, limit=1)
        assert caught.value.field == field
    with pytest.raises(InvalidInput):
        listing.parse_filter(TaskFilter(status=["lost"]))
    for cursor in ("123456789abc.5", "x.7"):
        with pytest.raises(Conflict):
            await listing.page(wanted, sort="name", cursor=cursor, offset=0, limit=1)


async def test_cursor_belongs_to_query_and_expires(site: FakeSite, listing: TaskQuery) -> None:
    everything, isos = listing.parse_filter(TaskFilter()), listing.parse_filter(TaskFilter(q="iso"))
    page = await listing.page(everything, sort="name", cursor=None, offset=0, limit=2)
    with pytest.raises(InvalidInput):
        await listing.page(isos, sort="name", cursor=page.cursor, offset=0, limit=2)
    with pytest.raises(InvalidInput):
        await listing.page(everything, sort="size", cursor=page.cursor, offset=0, limit=2)
    site.clock.advance(query_module.SNAPSHOT_S - 1)
    page = await listing.page(everything, sort="name", cursor=page.cursor, offset=0, limit=2)
    site.clock.advance(query_module.SNAPSHOT_S + 1)
    with pytest.raises(Conflict):
        await listing.page(everything, sort="name", cursor=page.cursor, offset=0, limit=2)


async def test_number_of_snapshots_is_limited(listing: TaskQuery) -> None:
    wanted = listing.parse_filter(TaskFilter())
    for _ in range(query_module.MAX_SNAPSHOTS + 5):
        await listing.page(wanted, sort="name", cursor=None, offset=0, limit=2)
    assert len(listing._snapshots) == query_module.MAX_SNAPSHOTS


@pytest.mark.parametrize("sort", [*SORTS, *(f"-{sort}" for sort in SORTS)])
@pytest.mark.parametrize("q", ["", "item"])
@pytest.mark.medium
async def test_pages_show_every_task_once(sort: str, q: str) -> None:
    site = await FakeSite.with_nodes("m")
    node, rng = site.nodes["m"], random.Random(sort)
    await site.commit(*(Submit(task_id(number), spec(f"item{number % 7}")) for number in range(60)))
    wanted = node.services.task_query.parse_filter(TaskFilter(q=q))
    throughout, shown = set(map(task_id, range(60))), []
    cursor, next_number = None, 60
    while True:
        page = await node.services.task_query.page(wanted, sort=sort, cursor=cursor, offset=0, limit=7)
        shown += [task.id for task in page.tasks]
        if (cursor := page.cursor) is None:
            break
        for _ in range(6):
            await stir(site, node, rng, throughout, task_id(next_number))
            next_number += 1
    assert len(shown) == len(set(shown))
    assert throughout <= set(shown)


async def stir(site: FakeSite, node: SiteNode, rng: random.Random, throughout: set[str], new: str) -> None:
    """Make a random change to the tasks."""
    victim = rng.choice(sorted(node.replica.state.tasks))
    row = node.task(victim)
    progress = {
        i: Progress(attempt=t.attempt, completed=rng.randrange(9), total=9, speed=rng.randrange(9))
        for i, t in node.replica.state.tasks.items()
        if t.attempt
    }
    node.node_status.update(StatusReport(node=M, tasks=progress))
    site.clock.advance(rng.choice([0.1, 2.0]))
    match rng.randrange(4):
        case 0:
            await site.commit(Submit(new, spec(f"item{rng.randrange(9)}", priority=rng.choice(list(Priority)))))
        case 1:
            await site.commit(Remove(victim))
            throughout.discard(victim)
        case 2 if row.state == "pending":
            await site.commit(
                Assign(victim, row.attempt + 1, M, ""), Start(victim, row.attempt + 1, rng.randrange(1, 99))
            )
        case 2 if row.state == "downloading":
            files = (FileEntry(f"item-{rng.randrange(99)}", 1),)
            await site.commit(Complete(victim, row.attempt, Result(total_bytes=7, file_count=1, files=files)))
        case 3 if row.state in ("pending", "downloading", "queued"):
            await site.commit(Pause(victim) if rng.random() < 0.7 else Cancel(victim))
        case 3 if row.state == "paused":
            await site.commit(Resume(victim))


async def test_indexes_are_consistent_while_built(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    """Tasks change and the state is replaced while an index is being built."""
    monkeypatch.setattr(task_index_module, "CHUNK_SIZE", 1)
    node = site.nodes["m"]
    task_index = node.services.task_query.task_index
    first = asyncio.create_task(task_index.sorted_by("priority"))
    words = asyncio.create_task(task_index.search_texts())
    for _ in range(2):
        await asyncio.sleep(0)
    await site.commit(Submit(task_id(9), spec("late", priority=Priority.URGENT)), Remove(task_id(3)), Pause(task_id(0)))
    assert numbers(node, await first) == [1, 2, 4, 0, 9]
    assert len(await words) == 5
    second = asyncio.create_task(task_index.sorted_by("name"))
    await asyncio.sleep(0)
    node.replica.load(encode_snapshot(take(node.replica.state)))()
    assert numbers(node, await second) == [1, 2, 0, 4, 9]


def numbers(node: SiteNode, seqs: Iterable[int]) -> list[int]:
    return [int(node.replica.state.order[seq], 16) for seq in seqs]


async def test_unused_indexes_are_dropped(site: FakeSite, listing: TaskQuery) -> None:
    await found(listing, sort="name", q="iso")
    task_index = listing.task_index
    site.clock.advance(task_index_module.KEEP_S + 1)
    await site.commit(Pause(task_id(1)))
    assert not task_index._search.by_seq and not task_index._orders["name"]._sorted
    assert await found(listing, sort="name", q="iso") == "20"


async def test_index_forgets_a_task_from_the_first_minutes_after_boot(site: FakeSite) -> None:
    clock = FakeClock(monotonic_s=30)
    replica = site.nodes["m"].replica
    index = task_index_module.SortIndex(replica, clock, task_index_module.SORT_KEYS["name"])
    replica.watch(index.follow)
    await site.commit(Submit(task_id(9), spec("early")))
    clock.advance(task_index_module.KEEP_S + 1)
    await site.commit(Remove(task_id(9)))
    assert sorted(await index.seqs()) == list(replica.state.order)


async def test_groups_have_running_tasks_first() -> None:
    site = FakeSite()
    [node] = await site.up("m")
    tags = [{}, {"a": "2"}, {"a": "1"}, {"a": "2"}, {}, {}]
    await site.commit(*(Submit(task_id(i), replace(spec(str(i)), tags=one)) for i, one in enumerate(tags)))
    await site.commit(
        Assign(task_id(4), 1, node.me.id, ""), Assign(task_id(5), 1, node.me.id, ""), Start(task_id(5), 1)
    )
    query = node.services.task_query
    for sort, order in (("node", "540123"), ("tag", "213504")):
        page = await query.page(query.parse_filter(TaskFilter()), sort=sort, cursor=None, offset=0, limit=9)
        assert "".join(task.name for task in page.tasks) == order
