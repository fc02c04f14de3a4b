"""A group is listed, described and changed like any task."""

import json
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, InvalidInput, InvalidTransition, Unavailable
from ariacluster.domain.listing import PAGE_ENTRIES, Entry, StoredListing
from ariacluster.domain.task import Checkpoint, CopyJob, CopyState, FailureKind, Result, Task
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.requests import BulkRequest, RelinkRequest, TaskFilter, TaskPatch, TrustRequest
from ariacluster.protocol.routes import SORTS
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.events.subscriptions import EventHub
from ariacluster_node.extras.aria2_rpc.gids import find_download
from ariacluster_node.extras.aria2_rpc.task_lists import TaskLists
from ariacluster_node.extras.aria2_rpc.tell_status import status_of
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.state.commands import (
    Assign,
    Command,
    Complete,
    Fail,
    Pause,
    SetCheckpoint,
    Start,
    Submit,
    WantCopy,
)
from ariacluster_node.storage.interface import FileRow, ManifestFile
from ariacluster_node.tasks import contained_files, file_pages
from ariacluster_node.tasks.file_pages import FileQuery
from ariacluster_node.tasks.listings import Listings
from tests.support.fakes.site import FakeSite
from tests.support.models.copy_cluster import report

M, N = "m" * 8, "n" * 8
GROUP, OTHER, SINGLE = (digit * 16 for digit in "ab3")
ENTRIES = [Entry(path=path, url=f"http://h/set/{path}", size=100) for path in ("z/first.iso", "b/second.iso")]
LISTING = StoredListing(file_count=2, total_bytes=200, file_type="software")
RUNNING = Progress(attempt=1, completed=130, total=200, speed=5, connections=1, completed_files=1)
COMPLETE = Complete(GROUP, 1, Result(total_bytes=200, file_count=2, manifest=GROUP))
FAIL = Fail(GROUP, 1, FailureKind.LINK, 3, "Gone.", 0.5, permanent=True)


async def site_with_group(
    listing: StoredListing = LISTING, entries: Sequence[Entry] = ENTRIES, **fields: Any
) -> FakeSite:
    site = await FakeSite.with_nodes("mn")
    site.report_from("m", "n")
    store, starts = Listings(site.leader().documents).store_page, range(0, len(entries), PAGE_ENTRIES)
    pages = tuple([await store(entries[start : start + PAGE_ENTRIES]) for start in starts])
    group = GroupSpec(source="index", listing=replace(listing, pages=pages))
    spec = replace(TaskSpec(urls=("http://h/set/",), out="set", deliver_to=M, group=group), **fields)
    await site.commit(Submit(GROUP, spec), Submit(SINGLE, TaskSpec(urls=("http://h/single",))))
    return site


def start(node: str = M) -> list[Command]:
    return [Assign(GROUP, 1, node, ""), Start(GROUP, 1)]


def show(site: FakeSite) -> TaskResource:
    return site.leader().services.task_actions.show(GROUP)


def files_by_status(site: FakeSite) -> dict[str, int]:
    group = show(site).group
    return group.files_by_status if group else {}


async def names(site: FakeSite, sort: str = "created", **fields: Any) -> list[str]:
    query = site.leader().services.task_query
    page = await query.page(query.parse_filter(TaskFilter(**fields)), sort=sort, cursor=None, offset=0, limit=10)
    assert page.total == len(page.tasks)
    return [task.name for task in page.tasks]


async def test_every_order_lists_the_group_once() -> None:
    site = await site_with_group()
    await site.commit(*start(N))
    site.leader().node_status.update(StatusReport(node=N, tasks={GROUP: RUNNING}))
    for sort in SORTS:
        assert sorted(await names(site, sort)) == ["set", "single"]
    assert await names(site, "-speed") == await names(site, "-progress") == ["set", "single"]
    for state, count in site.leader().services.cluster_status.status().tasks_by_status.items():
        assert len(await names(site, status=[state])) == count


async def test_filters_find_a_group_by_its_files() -> None:
    site = await site_with_group()
    assert await names(site, q="z/FIRST") == await names(site, node="m") == ["set"]
    assert await names(site, q="third") == await names(site, node="n") == await names(site, min_size=1) == []
    await site.commit(*start(), COMPLETE)
    assert await names(site, node="m", stored_on="m", min_size=200, file_type="software") == ["set"]
    assert await names(site, stored_on="n") == await names(site, file_type="video") == []


async def test_name_means_the_group_that_this_node_keeps() -> None:
    site = await site_with_group()
    await site.commit(Submit(OTHER, replace(site.leader().task(GROUP).spec, deliver_to=N)))
    assert [site.nodes[name].task_actions.find("set/").id for name in "mn"] == [GROUP, OTHER]
    await site.commit(WantCopy(GROUP, site.nodes["n"].me.folder, CopyJob.USER))
    with pytest.raises(Conflict) as refused:
        site.nodes["n"].task_actions.find("set")
    assert f"{GROUP} (m, n)" in str(refused.value) and f"{OTHER} (n)" in str(refused.value)


@pytest.mark.parametrize(("unsized_count", "percent"), [(0, 65), (1, 50)])
async def test_progress_stays_while_the_group_is_paused(unsized_count: int, percent: int) -> None:
    site = await site_with_group(replace(LISTING, unsized_count=unsized_count))
    await site.commit(*start())
    site.leader().node_status.update(StatusReport(node=M, tasks={GROUP: RUNNING}))
    group = show(site)
    assert (group.progress, group.total_bytes, group.download_speed) == (percent, 200, 5)
    assert (group.locations, group.damaged, group.transfers) == ([], [], [])
    assert group.group and group.group.keepers == [NamedId(M, "m")]
    await site.commit(SetCheckpoint(GROUP, M, Checkpoint(130, completed_files=1), 200), Pause(GROUP))
    site.report_from("m")
    assert (show(site).progress, show(site).download_speed, show(site).transfers) == (percent, 0, [])
    assert files_by_status(site) == {"completed": 1, "pending": 1}


async def test_failed_group_counts_its_files_and_needs_no_link() -> None:
    site = await site_with_group()
    await site.commit(*start(), SetCheckpoint(GROUP, M, Checkpoint(100, completed_files=1, failed_files=1), 200), FAIL)
    assert (show(site).status, show(site).needs_link) == ("failed", False)
    assert files_by_status(site) == {"completed": 1, "failed": 1}


@pytest.mark.parametrize("copies", ["all", 2])
async def test_group_is_settled_only_when_every_copy_is_whole(copies: str | int) -> None:
    site = await site_with_group(copies=copies)
    await site.commit(*start(), COMPLETE)
    group, folder = show(site), site.nodes["n"].me.folder  # the leader may not have asked for the next copy yet
    assert (group.is_settled, [place.path.rpartition("/")[2] for place in group.locations]) == (False, ["set"])
    assert [(transfer.node.id, transfer.total_bytes) for transfer in group.transfers] == [(N, 200)]
    await site.commit(WantCopy(GROUP, folder, CopyJob.RULE))
    await site.commit(report(site.leader().task(GROUP), folder, arrived=True))
    assert (show(site).is_settled, show(site).stored_bytes, len(show(site).locations)) == (True, 400, 2)
    for node in site.nodes.values():
        await site.commit(report(node.task(GROUP), node.me.folder, CopyState.DAMAGED))
    group = show(site)
    assert (group.locations, len(group.damaged), group.delivering, group.can_retry_copies) == ([], 2, False, True)


async def test_only_copy_of_a_group_is_not_leaving_while_it_waits_for_its_delivery() -> None:
    site = await site_with_group()
    await site.commit(*start(N), COMPLETE)
    assert [(place.node.id, place.temporary, place.reason) for place in show(site).locations] == [(N, False, "")]


@pytest.mark.parametrize("is_move", [True, False])
async def test_copy_says_that_a_pending_move_will_delete_it(is_move: bool) -> None:
    site = await site_with_group()
    source, target = (site.nodes[name].me.folder for name in "mn")
    await site.commit(*start(), COMPLETE, WantCopy(GROUP, target, CopyJob.USER, source if is_move else ""))
    assert [place.reason_code for place in show(site).locations] == ["copy.moving" if is_move else ""]


async def test_progress_is_that_of_the_delivery_once_all_files_are_downloaded() -> None:
    site = await site_with_group()
    await site.commit(*start(N), COMPLETE)
    copying = Progress(attempt=1, completed=100, total=200, active=True)
    site.leader().node_status.update(StatusReport(node=M, copies={GROUP: copying}))
    assert (show(site).status, show(site).progress, show(site).completed_bytes) == ("delivering", 50, 100)


@pytest.mark.parametrize(("most", "paths"), [(2, ["set/z/first.iso", "set/b/second.iso"]), (1, ["set"])])
async def test_aria2_clients_see_one_download_with_all_its_files_or_its_folder(
    monkeypatch: pytest.MonkeyPatch, most: int, paths: list[str]
) -> None:
    monkeypatch.setattr(contained_files, "MAX_GROUP_FILES", most)
    site = await site_with_group(entries=[Entry(path="old", url="http://h/set/old", is_dropped=True), *ENTRIES])
    node = site.leader()
    lists = TaskLists(node.replica, node.node_status, site.clock)
    assert [task.id for task in await lists.waiting(0, 10)] == [GROUP, SINGLE]
    assert find_download(node.replica.state, GROUP[:4]) is node.task(GROUP)
    shown = await node.contents.read(node.task(GROUP))
    files = status_of(node.task(GROUP), None, shown)["files"]
    assert [file["path"] for file in files] == [f"/downloads/{path}" for path in paths]
    await site.commit(*start(N), COMPLETE)
    assert [task.id for task in lists.active()] == [GROUP]


async def test_subscribers_get_the_progress_of_a_group() -> None:
    site = await site_with_group()
    await site.commit(*start(N))
    node, services = site.leader(), site.leader().services
    hub = EventHub(
        node.replica,
        node.node_status,
        node.local_node,
        services.cluster_status,
        services.task_actions,
        services.history,
    )
    async with hub.subscribe(["summary", "tasks"], since=None, watch=[GROUP], top=5) as subscription:
        await subscription.next(0)
        node.node_status.update(StatusReport(node=N, tasks={GROUP: RUNNING}))
        await hub._send_changes(is_tick=True)
        summary, changes = (json.loads(frame.json) for frame in await subscription.next(0))
        for tasks in (summary["top"], changes["tasks"]):
            assert [(task["id"], task["download_speed"]) for task in tasks] == [(GROUP, 5)]


@pytest.mark.parametrize(
    ("fields", "done"), [({"q": "first"}, 0), ({"node": "n"}, 0), ({"q": "set"}, 1), ({"node": "m"}, 1)]
)
async def test_bulk_delete_refuses_a_group_that_matches_in_part(fields: dict[str, Any], done: int) -> None:
    site = await site_with_group()
    await site.commit(*start(N))
    for dry_run in (True, False):
        request = BulkRequest(action="delete", matching=TaskFilter(**fields), dry_run=dry_run)
        result = await site.leader().services.bulk_actions.run_action(request)
        assert (result.done_count, result.refused_count, result.freed_bytes) == (done, 1 - done, 400 * done)
    assert len(await names(site)) == 2 - done


@pytest.mark.parametrize(
    ("action", "status", "done"),
    [("delete", ["failed"], 0), ("delete", ["failed", "completed"], 1), ("delete", [], 1), ("remove", ["failed"], 1)],
)
async def test_deleting_failed_tasks_keeps_the_finished_files_of_a_group(
    action: str, status: list[str], done: int
) -> None:
    site = await site_with_group()
    await site.commit(*start(), FAIL)
    request = BulkRequest(action=action, matching=TaskFilter(ids=[GROUP], status=status))
    result = await site.leader().services.bulk_actions.run_action(request)
    assert (result.done_count, result.refused_count) == (done, 1 - done)


async def test_removal_of_an_unfinished_group_gives_an_upper_bound() -> None:
    site = await site_with_group()
    await site.commit(*start(), FAIL)
    assert "(up to 200 B)" in await site.leader().task_actions.remove(GROUP, data=True)


async def test_cancel_takes_a_move_back() -> None:
    site = await site_with_group()
    await site.commit(*start(), COMPLETE)
    node = site.leader()
    assert (await node.task_actions.move(GROUP, node.replica.state.members[N])).delivering
    group = await node.task_actions.run_action("cancel", GROUP)
    assert group.group and (group.group.keepers, group.is_settled) == ([NamedId(M, "m")], True)


@pytest.mark.parametrize("patch", [{"dir": "other"}, {"out": "other"}, {"options": {"all-proxy": "http://spy:3128"}}])
async def test_edit_that_splits_the_folder_or_exposes_its_secrets_is_refused(patch: dict[str, Any]) -> None:
    site = await site_with_group(replace(LISTING, has_secrets=True), urls=())
    with pytest.raises(InvalidInput) as refused:
        await site.leader().task_actions.edit(GROUP, TaskPatch(**patch))
    assert [refused.value.field] == list(patch)


async def test_failed_list_takes_a_new_login_but_no_new_link_or_host() -> None:
    site = await site_with_group(replace(LISTING, has_secrets=True), urls=())
    await site.commit(*start(), FAIL)
    actions = site.leader().task_actions
    with pytest.raises(InvalidTransition):
        await actions.relink(GROUP, RelinkRequest(url="http://h/other"), by_admin=True)
    with pytest.raises(InvalidInput):
        await actions.trust(GROUP, TrustRequest(hosts=["spy"], user="u", password="p"))
    assert (await actions.trust(GROUP, TrustRequest(hosts=[], user="u", password="p"))).status == "pending"


async def test_files_are_listed_in_bounded_pages_with_their_status(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_pages, "MAX_SCANNED_PAGES", 1)
    last = PAGE_ENTRIES + 1
    entries = [
        Entry(path=str(number), url="http://h/", size=1, is_dropped=number == 2) for number in range(1, last + 1)
    ]
    site = await site_with_group(entries=entries)
    await site.commit(*start(), FAIL)
    node = site.leader()
    rows = {
        1: FileRow(ManifestFile(name="set/1", path="set/1", size=1, modified=0)),
        3: FileRow(ManifestFile(name="set/3", path="set/3", size=1, modified=0), "Deleted."),
        last: FileRow(ManifestFile(name=f"set/{last}", path="", size=0, modified=0, error="Gone.")),
    }

    async def read_rows(task: Task, numbers: range, node_id: str) -> dict[int, FileRow]:
        if not rows:
            raise Unavailable("file_error.moved")
        return {number: row for number, row in rows.items() if number in numbers}

    async def page(**query: Any) -> tuple[list[tuple[int, str, str]], int | None, bool]:
        found = await node.services.file_pages.page(node.task(GROUP), FileQuery(**query), forwarded=False)
        return [(file.index, file.status, file.error) for file in found.files], found.next_after, found.online

    monkeypatch.setattr(node.task_files, "rows", read_rows)
    assert await page(limit=3) == ([(1, "completed", ""), (3, "missing", "Deleted."), (4, "pending", "")], 4, True)
    assert await page(status="failed") == ([], PAGE_ENTRIES, True)
    assert await page(status="failed", after=PAGE_ENTRIES, limit=1) == ([(last, "failed", "Gone.")], None, True)
    rows.clear()
    assert await page(limit=1) == ([(1, "pending", "")], 1, False)
