"""A delivery is a part of its task: `completed` means that the files have arrived."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.utils import formatdate
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from aiohttp import test_utils
from aiohttp import web as aiohttp_web

from tests.integration.files.steps import (
    SHARED_NODES,
    add,
    ask,
    completed,
    delete,
    download,
    drained,
    gone,
    holders,
    mounted,
    read,
    restart,
    stopped,
    stored_on,
    task_when,
    user_files,
)
from tests.support import cli
from tests.support.folders import content_of, files_in
from tests.support.nodes import Cluster, Node, patched
from tests.support.servers.origin import Origin
from tests.support.waiting import guard, until

pytestmark = SHARED_NODES

MB = 1_000_000

NEVER_STANDALONE = "from ariacluster_node.standalone import mode_switch; mode_switch.STANDALONE_AFTER_S = 3600"


@asynccontextmanager
async def changed(node: Node, path: str, **fields: tuple[Any, Any]) -> AsyncIterator[None]:
    """Give each field its first value, and its second one at the end."""
    await ask(node, "PATCH", path, {name: during for name, (during, _) in fields.items()})
    try:
        yield
    finally:
        await ask(node, "PATCH", path, {name: afterwards for name, (_, afterwards) in fields.items()})


async def delivering(node: Node, task: Any) -> Any:
    """Return the task once its download has ended. It must wait for its delivery then."""
    task = await task_when(node, task, lambda found: found["result"], "the download has ended")
    assert task["status"] == "delivering"
    return task


async def test_event_and_notification_come_after_the_arrival(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    messages: list[str] = []

    async def receive(request: aiohttp_web.Request) -> aiohttp_web.Response:
        messages.append((await request.json())["message"])
        return aiohttp_web.Response()

    async def completions() -> int:
        return len(await ask(a, "GET", f"/history?task={task['id']}&kind=task_completed"))

    app = aiohttp_web.Application()
    app.router.add_post("/", receive)
    async with test_utils.TestServer(app) as hook, changed(a, "/settings", notify=(str(hook.make_url("/")), None)):
        async with drained(b):
            task = await add(a, web.put("/awaited", b"content"), deliver_to=b.name)
            await task_when(a, task, lambda found: found["result"], "the download has ended")
            # Messages keep the order of their events, so an early one would come before this task's.
            await download(a, web.put("/later", b"content"))
            await until(lambda: "later" in "".join(messages), "a later task is announced")
            assert ("awaited" in "".join(messages), await completions()) == (False, 0)
        await until(completions, "the history has the event")
        assert content_of(b.downloads / "awaited") == b"content"
        await until(lambda: "awaited" in "".join(messages), "the task is announced")
        assert await completions() == 1


async def test_delivery_says_that_its_source_is_away_and_continues(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    task = await download(a, web.put("/hidden", b"content"))

    def is_explained(found: Any) -> bool:
        return bool(found["reason"]) and any(transfer["reason"] for transfer in found.get("transfers", ()))

    async with mounted(a.downloads):
        await ask(b, "PATCH", f"/tasks/{task['id']}", {"deliver_to": b.name})
        await task_when(b, task, is_explained, "the task says what it waits for")
    await stored_on(task, a, b)
    assert (content_of(b.downloads / "hidden"), web.served["/hidden"]) == (b"content", 7)


async def test_watch_says_why_a_delivery_fails_and_waits_for_it(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    (b.downloads / "films").write_bytes(b"in the way")
    arguments = ("add", web.put("/watched", b"content"), "--node", a.name, "--dir", "films", "--deliver-to", b.name)
    watch = await cli.launch(*arguments, "--watch", url=f"http://{a.address}")
    assert watch.stdout
    try:
        async with asyncio.timeout(guard()):
            while b"not a folder" not in (line := await watch.stdout.readline()):
                assert line, f"it ended with {await watch.wait()} and gave no reason"
    finally:
        (b.downloads / "films").unlink()
        out, _ = await watch.communicate()
    assert (watch.returncode, content_of(b.downloads / "films" / "watched")) == (0, b"content")
    assert f"{b.name}:{b.downloads}/films/watched" in out.decode()


async def test_file_that_is_taken_away_is_delivered_once(cluster: Cluster, web: Origin, tmp_path: Path) -> None:
    a, b, _ = cluster.nodes
    arrived, taken = b.downloads / "taken", list[Path]()

    async def take_files() -> None:
        while True:
            if arrived.exists():
                taken.append(arrived.rename(tmp_path / str(len(taken))))
            await asyncio.sleep(0.005)

    async with asyncio.TaskGroup() as group:
        importer = group.create_task(take_files())
        task = await add(a, web.put("/taken", b"content"), deliver_to=b.name)
        await until(lambda: taken, "the file arrives")
        await completed(b, task)
        for number in range(3):  # time for the cluster to notice the loss and to act on it
            await read(b, f"/tasks/{task['id']}/files/1")
            await stored_on(await add(a, web.put(f"/next{number}", b"content"), deliver_to=b.name), b)
        importer.cancel()
    task = await ask(b, "GET", f"/tasks/{task['id']}")
    assert [path.read_bytes() for path in taken] == [b"content"]
    assert (task["status"], task["delivering"], web.served["/taken"]) == ("completed", False, 7)


@pytest.mark.slow
async def test_deliveries_wait_for_their_node_without_taking_slots(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    urls = [web.url(f"/bytes/300000/{number}") for number in range(12)]
    async with (
        changed(a, f"/nodes/{a.name}", slots=(2, None)),
        changed(a, f"/nodes/{b.name}", upload_limit=(20_000, 0)),
    ):
        tasks = [await add(b, url, dir="waiting", deliver_to=a.name) for url in urls]
        for task in tasks:
            await task_when(a, task, lambda found: found["result"], "the download has ended")
        async with stopped(cluster, b):
            await download(a, web.url("/bytes/1000/small"))
            assert "delivering" in {task["status"] for task in await cluster.tasks([task["id"] for task in tasks])}
    assert [(await completed(a, task))["attempt"] for task in tasks] == [1] * 12
    assert user_files(a.downloads / "waiting") == {str(number): web.body(url) for number, url in enumerate(urls)}


async def test_following_copy_obeys_a_new_dir(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    url = web.url(f"/bytes/{8 * MB}/followed.mkv")
    content = web.body(url)
    web.throttle(url, MB // 2)
    task = await add(a, url, dir="inbox", deliver_to="all", options={"split": "1"})

    def follows() -> bool:
        return any(part[:1000] == content[:1000] for part in files_in(b.downloads).values())

    await until(follows, "the copy follows the download")
    assert (await ask(a, "PATCH", f"/tasks/{task['id']}", {"dir": "series"}))["result"] is None
    web.throttle(url, None)
    task = await completed(a, task)
    for node in cluster.nodes:
        assert user_files(node.downloads / "inbox") == {}
        assert user_files(node.downloads / "series") == {"followed.mkv": content}
        assert f"{node.downloads}/series/followed.mkv" in [place["path"] for place in task["locations"]]


async def test_file_with_the_name_of_a_control_file_is_delivered(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    await stored_on(await add(a, web.put("/settings.aria2", b"content"), deliver_to=b.name), b)
    assert content_of(b.downloads / "settings.aria2") == b"content"


async def test_files_that_are_lost_before_their_delivery_are_downloaded_again(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    async with drained(b):
        tasks = [
            await add(a, web.put(f"/{name}", b"content"), dir="lost", deliver_to=b.name)
            for name in ("deleted", "edited")
        ]
        for task in tasks:
            await delivering(a, task)
        (a.downloads / "lost" / "deleted").unlink()
        (a.downloads / "lost" / "edited").write_bytes(b"my note")
    for task in tasks:
        await stored_on(await completed(a, task), b)
    assert user_files(b.downloads / "lost") == {"deleted": b"content", "edited": b"content"}
    await until(
        lambda: user_files(a.downloads / "lost") == {"edited": b"my note"},
        "a has only the user's file",
    )


async def test_target_that_has_had_the_file_does_not_get_it_again(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    async with changed(a, f"/nodes/{a.name}", upload_limit=(20_000, 0)):
        task = await delivering(a, await add(a, web.url(f"/bytes/{3 * MB}/imported"), deliver_to="all"))
        (a.downloads / "imported").unlink()
        task = await task_when(a, task, lambda found: found["status"] == "failed", "the task has failed")
    assert task["attempt"] == 1
    assert [content_of(node.downloads / "imported") for node in (a, b)] == [None, None]


@pytest.mark.slow
async def test_slow_transfers_hold_up_no_delivery(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    async with changed(a, f"/nodes/{a.name}", upload_limit=(20_000, 0)):
        slow = [await download(a, web.url(f"/bytes/{5 * MB}/slow{number}"), copies="all") for number in range(3)]
        await download(c, web.url(f"/bytes/{5 * MB}/quick"), deliver_to=b.name)
        assert [holders(await ask(a, "GET", f"/tasks/{task['id']}")) for task in slow] == [{a.name}] * 3
        for task in slow:
            await delete(a, task)


async def test_file_keeps_its_time_if_publishing_it_fails_at_first(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    url = web.url("/bytes/300000/old", modified=formatdate(1_600_000_000, usegmt=True))
    async with changed(a, f"/nodes/{a.name}", upload_limit=(50_000, 0)):
        task = await add(a, url, dir="blocked", deliver_to=b.name, options={"remote-time": "true"})
        await task_when(a, task, lambda found: any(one["completed_bytes"] for one in found["transfers"]), "it arrives")
        (b.downloads / "blocked").touch()
    await task_when(a, task, lambda found: any(one["reason"] for one in found["transfers"]), "it can't be published")
    (b.downloads / "blocked").unlink()
    await completed(a, task)
    assert (b.downloads / "blocked/old").stat().st_mtime == 1_600_000_000


@pytest_asyncio.fixture(loop_scope="module")
async def never_standalone(cluster: Cluster) -> AsyncIterator[Node]:
    """The third node. However long it has no leader, also after a restart, it completes no task on its own."""
    node = cluster.nodes[2]
    usual = node.program
    async with stopped(cluster, node):
        node.program = patched(NEVER_STANDALONE)
    yield node
    async with stopped(cluster, node):
        node.program = usual


async def test_files_published_before_an_edit_do_not_complete_the_task(
    cluster: Cluster, web: Origin, never_standalone: Node
) -> None:
    """Their node has no majority when it publishes them, and is killed before it can report them."""
    a, b, c = *cluster.nodes[:2], never_standalone
    urls = [web.url(f"/bytes/100000/late{number}") for number in range(2)]
    for url in urls:
        web.throttle(url, 1000)
    moved, checked = tasks = [await add(c, url, dir="unsorted", max_attempts=2) for url in urls]
    for task in tasks:
        await task_when(c, task, lambda found: found["status"] == "downloading", "it runs")
    await a.kill()
    await b.kill()
    await until(lambda: _has_no_leader(c), "the node has no leader")
    for url in urls:
        web.throttle(url, None)
    await until(lambda: len(user_files(c.downloads / "unsorted")) == 2, "both are published")
    await c.kill()
    for node in (a, b):
        await node.start("--no-mdns")
    await asyncio.gather(a.ready(), b.ready())
    await ask(a, "PATCH", f"/tasks/{moved['id']}", {"dir": "sorted"})
    await ask(a, "PATCH", f"/tasks/{checked['id']}", {"checksum": "sha-256=" + "0" * 64})
    await restart(cluster, c)
    await completed(c, moved)
    assert user_files(c.downloads / "sorted") == {"late0": web.body(urls[0])}
    await gone(c.downloads / "unsorted/late0")
    await task_when(c, checked, lambda found: found["status"] == "failed", "the checksum has failed it")


async def _has_no_leader(node: Node) -> bool:
    return not (await node.get("/cluster"))[1]["leader"]
