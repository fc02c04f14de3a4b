"""Add a group's link again, with other secrets or patterns."""

import asyncio
from typing import Any

import pytest

from ariacluster.domain.errors import Duplicate, InvalidInput
from ariacluster.domain.task import FailureKind, Priority, Result, Task
from ariacluster.protocol.groups import GroupCreate, GroupResult, SyncRequest
from ariacluster.protocol.requests import RelinkRequest, TaskCreate, TaskPatch
from ariacluster_node.sources.interface import Entry, Listing
from ariacluster_node.state.commands import Assign, Complete, Fail
from tests.support.fakes.lister import FakeLister
from tests.support.fakes.site import FakeSite, SiteNode

LINK, TOKEN = "http://one/d/", "Authorization: Bearer secret"
PROXY: dict[str, Any] = {"all-proxy": "http://proxy:3128"}


@pytest.fixture
async def node() -> SiteNode:
    return (await FakeSite().up("a"))[0]


async def add(node: SiteNode, url: str = LINK, *, names: str = "xy", size: int = 1, **fields: Any) -> GroupResult:
    assert isinstance(node.groups.lister, FakeLister)
    entries = [Entry(path=name, url=url + name, size=size, version="1") for name in names]
    node.groups.lister.listings[url] = Listing(source="index", name="d", entries=entries)
    return await node.groups.add(GroupCreate(url=url, **fields), by_owner=False)


def files(node: SiteNode) -> dict[str | None, Task]:
    return {task.spec.out: task for task in node.replica.state.tasks.values() if task.spec.parent}


def states(node: SiteNode) -> dict[str | None, str]:
    return {name: task.state for name, task in files(node).items()}


async def test_new_token_does_not_take_a_proxy_from_the_group(node: SiteNode) -> None:
    await add(node, defaults=TaskCreate(options=PROXY))
    with pytest.raises(InvalidInput):
        await add(node, defaults=TaskCreate(headers=[TOKEN]))
    await add(node, defaults=TaskCreate(headers=[TOKEN], options=PROXY))
    await add(node, defaults=TaskCreate(headers=[TOKEN]))


async def test_new_secrets_skip_files_with_another_server_or_proxy(node: SiteNode) -> None:
    await add(node, names="xyz")
    await node.task_actions.relink(files(node)["x"].id, RelinkRequest(url="http://two/x"))
    await node.task_actions.edit(files(node)["y"].id, TaskPatch(options=PROXY))
    defaults = TaskCreate(headers=[TOKEN], options={"http-passwd": "secret", "split": "2"})
    await add(node, "http://user:secret@one/d/", names="xyz", defaults=defaults)
    assert [str(node.submissions.request_of(task)).count("secret") for task in files(node).values()] == [0, 0, 3]
    assert {task.spec.options["split"] for task in files(node).values()} == {"2"}


@pytest.mark.parametrize("password", ["old", "new"])
async def test_host_key_changes_only_with_the_password(node: SiteNode, password: str) -> None:
    await add(node, "sftp://user:old@one/d/")
    defaults = TaskCreate(options={"ssh-host-key-md": "md5=" + "0" * 32})
    with pytest.raises(InvalidInput):
        await add(node, "sftp://one/d/", defaults=defaults)
    await add(node, link := f"sftp://user:{password}@one/d/", defaults=defaults)
    specs = map(node.submissions.request_of, node.replica.state.tasks.values())
    assert {one.urls[0]: one.options for one in specs} == {link + name: defaults.options for name in ("", "x", "y")}


async def test_folder_of_another_account_is_another_group(node: SiteNode) -> None:
    await add(node, "ftp://ada:secret@one/d/")
    with pytest.raises(Duplicate):
        await add(node, "ftp://bob:secret@one/d/")
    with pytest.raises(Duplicate):
        await add(node, "ftp://one/d/", defaults=TaskCreate(options={"ftp-user": "bob"}))
    assert (await add(node, "ftp://bob:secret@one/d/", name="other")).created


async def test_repeated_request_finishes_an_interrupted_edit(node: SiteNode) -> None:
    await node.submissions.edit((await add(node)).task.id, TaskPatch(priority="high"))
    await add(node, defaults=TaskCreate(priority="high"))
    assert {task.spec.priority for task in files(node).values()} == {Priority.HIGH}


@pytest.mark.parametrize(("patterns", "later"), [({"exclude": ["x"]}, []), ({"include": ["y"]}, ["x"])])
async def test_only_selected_files_are_replaced(
    node: SiteNode, patterns: dict[str, Any], later: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node.task_files, "refresh_group", lambda _: asyncio.sleep(0))
    await add(node)
    for task in files(node).values():
        result = Result(total_bytes=1, file_count=1)
        await node.replica.propose([Assign(task.id, 1, node.replica.node_id, ""), Complete(task.id, 1, result)])
    await add(node, size=2, replace=True, **patterns)
    assert states(node) == {"x": "completed", "y": "pending"}
    assert (await node.groups.sync("d", SyncRequest())).changes.changed.paths == later


@pytest.mark.parametrize(("replace", "count"), [(False, 1), (True, 0)])
async def test_files_of_two_commits_are_reported(node: SiteNode, replace: bool, count: int) -> None:
    assert isinstance(node.groups.lister, FakeLister)
    for commit, names in (("1", "x"), ("2", "xy")):
        entries = [Entry(path=name, url=f"{LINK}{commit}/{name}", version=commit) for name in names]
        node.groups.lister.listings[LINK] = Listing(source="index", name="d", entries=entries, revision=commit)
        result = await node.groups.add(GroupCreate(url=LINK, replace=replace), by_owner=False)
    assert result.changes.mixed_count == count


async def test_canceled_files_leave_unless_they_are_selected(node: SiteNode) -> None:
    await add(node)
    await node.task_actions.run_action("cancel", "d")
    await add(node, include=["y"])
    assert states(node) == {"y": "pending"}


@pytest.mark.parametrize(
    ("fields", "left"), [({"exclude": ["x"]}, "y"), ({"names": "y"}, "y"), ({"include": ["y"]}, "xy")]
)
async def test_failed_file_leaves_if_it_is_excluded_or_gone(node: SiteNode, fields: dict[str, Any], left: str) -> None:
    await add(node)
    task = files(node)["x"].id
    failure = Fail(task, 1, FailureKind.ORIGIN, 3, "", 0, permanent=True)
    await node.replica.propose([Assign(task, 1, node.replica.node_id, ""), failure])
    await add(node, **fields)
    assert states(node) == dict.fromkeys(left, "pending")


async def test_list_takes_concurrent_requests_and_retries_with_the_new_token(node: SiteNode) -> None:
    async def add_link(name: str, *headers: str) -> None:
        request = GroupCreate(name="d", text=f"{LINK}{name}\n out={name}", defaults=TaskCreate(headers=list(headers)))
        await node.groups.add(request, by_owner=False)

    await asyncio.gather(*map(add_link, "xy"))
    await node.task_actions.run_action("cancel", "d")
    await add_link("x", TOKEN)
    assert [node.submissions.request_of(task).headers for task in files(node).values()] == [(TOKEN,), ()]
