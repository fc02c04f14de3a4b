"""Add a group's link again, with other secrets, patterns or files."""

from collections.abc import Iterable
from typing import Any

import pytest

from ariacluster.domain.errors import Conflict, Duplicate, InvalidInput, Unavailable
from ariacluster.domain.listing import PAGE_ENTRIES, Entry
from ariacluster.domain.task import Checkpoint, Task
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster.protocol.groups import GroupCreate, GroupResult, SyncRequest
from ariacluster.protocol.requests import TaskCreate, TaskPatch
from ariacluster_node.state.commands import Assign, SetCheckpoint, Start
from ariacluster_node.storage.interface import FileRow, ManifestFile
from ariacluster_node.tasks.listings import file_spec
from tests.support.fakes.lister import FakeLister, FakeListing
from tests.support.fakes.site import FakeSite, SiteNode

LINK, TOKEN = "http://one/d/", "Authorization: Bearer secret"
PROXY: dict[str, Any] = {"all-proxy": "http://proxy:3128"}
Rows = dict[int, FileRow]

FAILED = FileRow(ManifestFile(name="", size=0, modified=0, error="Not found."), "Not found.")


def downloaded(*paths: str) -> Rows:
    files = (ManifestFile(name=f"d/{path}", path=f"d/{path}", size=1, modified=0) for path in paths)
    return dict(enumerate(map(FileRow, files), 1))


@pytest.fixture
def rows() -> Rows:
    """The rows of the node's manifest."""
    return {}


@pytest.fixture
async def node(rows: Rows, monkeypatch: pytest.MonkeyPatch) -> SiteNode:
    async def rows_of(_task: Task, numbers: range, _node: str) -> Rows:
        return {number: row for number, row in rows.items() if number in numbers}

    [node] = await FakeSite().up("a")
    monkeypatch.setattr(node.task_files, "rows", rows_of)
    return node


async def add(
    node: SiteNode, url: str = LINK, *, names: Iterable[str] = "xy", size: int = 1, commit: str = "", **fields: Any
) -> GroupResult:
    assert isinstance(node.engine.lister, FakeLister)
    entries = [Entry(path=name, url=url + commit + name, size=size, version=commit or "1") for name in names]
    node.engine.lister.listings[url] = FakeListing("index", "d", entries, commit)
    return await node.groups.add(GroupCreate(url=url, **fields), by_owner=False)


async def add_links(node: SiteNode, text: str, **defaults: Any) -> GroupResult:
    return await node.groups.add(GroupCreate(text=text, name="d", defaults=TaskCreate(**defaults)), by_owner=False)


def group(node: SiteNode) -> Task:
    return node.task_actions.find("d")


async def entries(node: SiteNode) -> list[Entry]:
    listing = group(node).listing
    assert listing
    return [entry async for page in node.listings.pages(listing) for entry in page.values()]


async def paths(node: SiteNode) -> list[str]:
    return [entry.path for entry in await entries(node) if not entry.is_dropped]


async def requests(node: SiteNode) -> list[TaskSpec]:
    return [file_spec(node.submissions.request_of(group(node)), entry) for entry in await entries(node)]


async def test_new_token_does_not_take_a_proxy_from_the_group(node: SiteNode) -> None:
    await add(node, defaults=TaskCreate(options=PROXY))
    with pytest.raises(InvalidInput):
        await add(node, defaults=TaskCreate(headers=[TOKEN]))
    await add(node, defaults=TaskCreate(headers=[TOKEN], options=PROXY))
    await add(node, defaults=TaskCreate(headers=[TOKEN]))


@pytest.mark.parametrize("password", ["old", "new"])
async def test_host_key_changes_only_with_the_password(node: SiteNode, password: str) -> None:
    await add(node, "sftp://user:old@one/d/")
    defaults = TaskCreate(options={"ssh-host-key-md": "md5=" + "0" * 32})
    with pytest.raises(InvalidInput):
        await add(node, "sftp://one/d/", defaults=defaults)
    await add(node, link := f"sftp://user:{password}@one/d/", defaults=defaults)
    sent = {request.urls[0]: request.options for request in await requests(node)}
    assert sent == {link + name: defaults.options for name in "xy"}
    assert [entry.url for entry in await entries(node)] == ["sftp://one/d/x", "sftp://one/d/y"]


async def test_folder_of_another_account_is_another_group(node: SiteNode) -> None:
    await add(node, "ftp://ada:secret@one/d/")
    with pytest.raises(Duplicate):
        await add(node, "ftp://bob:secret@one/d/")
    with pytest.raises(Duplicate):
        await add(node, "ftp://one/d/", defaults=TaskCreate(options={"ftp-user": "bob"}))
    assert (await add(node, "ftp://bob:secret@one/d/", name="other")).created


@pytest.mark.parametrize("step", ["list_files", "change"])
async def test_request_syncs_a_group_that_gets_its_folder_meanwhile(
    node: SiteNode, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    owner = node.engine.lister if step == "list_files" else node.replica
    original = getattr(owner, step)

    async def after_other_request(*arguments: object, **options: object) -> object:
        monkeypatch.setattr(owner, step, original)
        await add(node, include=["x"])
        return await original(*arguments, **options)

    monkeypatch.setattr(owner, step, after_other_request)
    assert not (await add(node, include=["y"])).created
    assert await paths(node) == ["x", "y"]


async def test_running_group_is_edited_without_a_restart_if_nothing_is_new(node: SiteNode) -> None:
    task = (await add(node, include=["x"])).task.id
    await node.replica.propose([Assign(task, 1, node.replica.node_id, ""), Start(task, 1)])
    await add(node, include=["later", "x"], defaults=TaskCreate(priority="high"))
    assert (group(node).state, group(node).spec.priority) == ("downloading", Priority.HIGH)
    assert (await add(node, names=["later", "x", "y"], include=["x"])).changes.new.paths == ["later"]
    assert group(node).state == "pending"


@pytest.mark.parametrize(("patterns", "later"), [({"exclude": ["x"]}, []), ({"include": ["y"]}, ["x"])])
async def test_only_selected_files_are_replaced(
    node: SiteNode, rows: Rows, patterns: dict[str, Any], later: list[str]
) -> None:
    await add(node)
    rows |= downloaded("x", "y")
    await add(node, size=2, replace=True, **patterns)
    assert [(entry.size, entry.changed_at > 0) for entry in await entries(node)] == [(1, False), (2, True)]
    assert (await node.groups.sync("d", SyncRequest())).changes.changed.paths == later
    assert await paths(node) == ["x", "y"]


async def test_file_on_an_unreachable_keeper_is_replaced_only_on_request(
    node: SiteNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_arguments: object) -> Rows:
        raise Unavailable("The node is offline.")

    task = (await add(node, names="x")).task.id
    progress = SetCheckpoint(task, node.replica.node_id, Checkpoint(1, completed_files=1))
    await node.replica.propose([Assign(task, 1, node.replica.node_id, ""), Start(task, 1), progress])
    monkeypatch.setattr(node.task_files, "rows", refuse)
    assert (await add(node, size=2)).changes.changed.paths == ["x"]
    assert [entry.size for entry in await entries(node)] == [1, 2]


@pytest.mark.parametrize("names", ["xy", "y"], ids=["changed", "gone"])
async def test_model_takes_no_file_of_a_commit_that_needs_replace(node: SiteNode, names: str) -> None:
    await add(node, names="x", commit="1")
    before = group(node)
    assert (await add(node, names=names, commit="2")).changes.newer_commit == "2"
    with pytest.raises(Conflict, match="--replace"):
        await add(node, names=names, commit="2", include=["y"])
    assert group(node) == before


@pytest.mark.parametrize(("patterns", "left"), [({"include": ["y"]}, "xy"), ({"exclude": ["x"]}, "y")])
async def test_patterns_hold_no_file_of_a_model_back(
    node: SiteNode, rows: Rows, patterns: dict[str, Any], left: str
) -> None:
    await add(node, commit="1")
    rows |= downloaded("x", "y")
    await add(node, commit="2", replace=True, **patterns)
    assert ([entry.version for entry in await entries(node)], await paths(node)) == (["2", "2"], list(left))


async def test_preview_from_before_an_update_does_not_undo_it(node: SiteNode) -> None:
    await add(node, commit="1")
    preview = await node.groups.preview(GroupCreate(url=LINK), by_owner=False)
    await add(node, commit="2", replace=True)
    await add(node, commit="2", replace=True, listing=preview.listing)
    assert [entry.version for entry in await entries(node)] == ["2", "2"]


async def test_canceled_files_leave_unless_they_are_selected(node: SiteNode) -> None:
    await add(node)
    await node.task_actions.run_action("cancel", "d")
    await add(node, include=["y"])
    assert (await paths(node), group(node).state) == (["y"], "pending")


@pytest.mark.parametrize(
    ("fields", "left"), [({"exclude": ["x"]}, "y"), ({"names": "y"}, "y"), ({"include": ["y"]}, "xy")]
)
async def test_failed_file_leaves_if_it_is_excluded_or_gone_and_returns_under_its_number(
    node: SiteNode, rows: Rows, fields: dict[str, Any], left: str
) -> None:
    await add(node)
    rows[1] = FAILED
    await add(node, **fields)
    assert await paths(node) == list(left)
    await add(node, names="axy")
    assert await paths(node) == ["x", "y", "a"]


@pytest.mark.parametrize(("old", "new"), [("x", "x/y"), ("x/y", "x")])
async def test_downloaded_file_leaves_if_it_is_in_the_way(node: SiteNode, rows: Rows, old: str, new: str) -> None:
    await add(node, names=["gone", old])
    rows |= downloaded("gone", old)
    await add(node, names=[new])
    assert await paths(node) == ["gone", new]


@pytest.mark.medium
async def test_sync_stores_only_the_pages_that_change(node: SiteNode, monkeypatch: pytest.MonkeyPatch) -> None:
    names = [f"{number:05}" for number in range(PAGE_ENTRIES + 1)]
    await add(node, names=names)
    stored, store_page = [], node.listings.store_page

    async def record(page: list[Entry]) -> str:
        stored.append(len(page))
        return await store_page(page)

    monkeypatch.setattr(node.listings, "store_page", record)
    await add(node, names=["0", *names])
    assert (stored, await paths(node)) == ([2], [*names, "0"])


async def test_list_numbers_equal_names_and_knows_them_again(node: SiteNode) -> None:
    text = "http://one/a.txt\nhttp://two/a.txt\nhttp://one/b\thttp://two/b\n out=sub/c\n"
    assert (await add_links(node, text)).changes.renamed.paths == ["a.1.txt"]
    assert (await add_links(node, f"{text}http://three/a.txt")).changes.unchanged_count == 3
    assert await paths(node) == ["a.txt", "a.1.txt", "sub/c", "a.2.txt"]


@pytest.mark.parametrize(
    "line",
    ["magnet:?xt=urn:btih:" + "0" * 40, "http://one/b\n split=2", "http://one/b\n dir=a", "http://one/b\n dir=.."],
)
async def test_list_with_one_invalid_line_adds_nothing(node: SiteNode, line: str) -> None:
    with pytest.raises(InvalidInput, match="Line 2: "):
        await add_links(node, f"http://one/a\n{line}")
    assert not node.replica.state.tasks


async def test_later_links_of_a_list_do_not_get_the_headers_of_an_edit(node: SiteNode) -> None:
    task = (await add_links(node, "http://one/a")).task.id
    await node.task_actions.edit(task, TaskPatch(headers=[TOKEN]))
    await add_links(node, "http://two/b")
    assert [request.headers for request in await requests(node)] == [(TOKEN,), ()]
    with pytest.raises(InvalidInput):
        await node.task_actions.edit(task, TaskPatch(options=PROXY))


async def test_failed_link_of_a_list_gets_new_secrets_or_is_excluded(node: SiteNode, rows: Rows) -> None:
    text = "http://one/a\nhttp://one/b"
    await add_links(node, text, headers=["Cookie: old"])
    rows |= downloaded("a") | {2: FAILED}
    await add_links(node, text, headers=["Cookie: new"])
    assert [request.headers for request in await requests(node)] == [("Cookie: old",), ("Cookie: new",)]
    assert (await node.groups.sync("d", SyncRequest(exclude=["*"]))).changes.dropped.paths == ["b"]
    assert await paths(node) == ["a"]
