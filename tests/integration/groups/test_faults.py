"""A bad file stays one bad file, and a node that is killed or lost costs little."""

import asyncio
import random
import secrets
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer

from ariacluster_node.gateway.interface import MAX_SMALL_BYTES
from tests.integration.files.steps import (
    LARGE,
    SHARED_NODES,
    ask,
    completed,
    delete,
    gone,
    read,
    restart,
    run,
    share,
    small_disk,
    stopped,
    task_when,
)
from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.waiting import guard, until

pytestmark = SHARED_NODES


def numbered_files(count: int) -> dict[str, bytes]:
    return {f"{number:03}.bin": b"%d" % number for number in range(count)}


class Source:
    """A folder with one index page, whose files can misbehave."""

    def __init__(self) -> None:
        self.name, self.url = secrets.token_hex(4), ""
        self.files = numbered_files(6)
        self.statuses: dict[str, list[int]] = {}
        """The statuses of a file's next responses. The last one repeats."""
        self.held: dict[str, int] = {}
        """The offset at which a file's responses wait for `is_released`."""
        self.is_released = asyncio.Event()
        self.requests: Counter[str] = Counter()
        self.last_start: dict[str, int] = {}
        """The first byte that the last request for a file has asked for."""
        self.running = self.most_running = 0
        self.max_running: int | None = None
        """Further requests at the same time get status 429."""
        self.delay_s = 0.005

    async def serve(self, request: web.Request) -> web.StreamResponse:
        if not (name := request.match_info["name"]):
            links = "".join(f'<a href="{name}">{name}</a>' for name in self.files)
            return web.Response(text=f"<title>Index of {request.path}</title>{links}", content_type="text/html")
        self.requests[name] += request.method == "GET"
        statuses = self.statuses.get(name, [200])
        if (status := statuses.pop(0) if len(statuses) > 1 else statuses[0]) != 200:
            return web.Response(status=status)
        is_get = request.method == "GET"  # The listing asks for the sizes with HEAD.
        if is_get and self.running == self.max_running:
            return web.Response(status=429)
        self.running += is_get
        self.most_running = max(self.most_running, self.running)
        try:
            await asyncio.sleep(self.delay_s)
        finally:
            self.running -= is_get
        data = self.files[name]
        start, stop, _ = request.http_range.indices(len(data))
        response = web.StreamResponse(headers={"ETag": '"1"', "Accept-Ranges": "bytes"})
        if "Range" in request.headers:
            response.set_status(206)
            response.headers["Content-Range"] = f"bytes {start}-{stop - 1}/{len(data)}"
        response.content_length = stop - start
        self.last_start[name] = start
        await response.prepare(request)
        for offset in range(start, stop if is_get else start, 100_000):
            if offset >= self.held.get(name, stop):
                await self.is_released.wait()
            await response.write(data[offset : min(stop, offset + 100_000)])
        return response

    async def add(self, target: Node, **defaults: Any) -> Any:
        request = {"url": self.url, "name": self.name, "defaults": {"deliver_to": target.name, **defaults}}
        return (await ask(target, "POST", "/groups", request))["task"]

    def on(self, node: Node) -> Path:
        return node.downloads / self.name

    async def arrives(self, node: Node, *, without: set[str]) -> None:
        expected = self.files.keys() - without

        def has_them() -> bool:
            return {path.name for path in self.on(node).glob("*")} == expected

        await until(has_them, f"{node.name} has all files but {without}")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("faults"), 3) as made:
        await ask(made.nodes[0], "PATCH", "/settings", {"retry_delay": 1, "max_retry_delay": 1, "node_timeout": 5})
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def source() -> AsyncIterator[Source]:
    made, app = Source(), web.Application()
    app.router.add_get("/folder/{name:.*}", made.serve)
    async with TestServer(app) as server:
        made.url = str(server.make_url("/folder/"))
        yield made
        made.is_released.set()


async def failed(node: Node, group: Any) -> Any:
    return await task_when(node, group, lambda found: found["status"] == "failed", "the group has failed")


async def errors_of(node: Node, group: Any) -> dict[str, str]:
    files = (await ask(node, "GET", f"/tasks/{group['id']}/files?status=failed"))["files"]
    return {file["name"].rpartition("/")[2]: file["error"] for file in files}


async def test_bad_files_are_named_and_the_others_reach_all_keepers(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    source.statuses = {"001.bin": [404], "002.bin": [500], "003.bin": [500, 200]}
    group = await failed(a, await source.add(a, copies="all", max_attempts=2))
    assert group["reason_code"] == "group.failed_files"
    assert group["reason_values"]["paths"] == ["001.bin", "002.bin"]
    assert group["group"]["files_by_status"] == {"completed": 4, "failed": 2}
    assert (await errors_of(b, group)).keys() == {"001.bin", "002.bin"}
    for node in cluster.nodes:
        await source.arrives(node, without={"001.bin", "002.bin"})

    (source.on(b) / "004.bin").write_bytes(b"x")
    await ask(a, "POST", f"/tasks/{group['id']}/verify")
    group = await task_when(
        a, group, lambda found: not any(place["verifying"] for place in found["partial"]), "checked"
    )
    assert {place["node"]["name"]: place["lost_files"] for place in group["partial"] if place["reason"]} == {
        b.name: [5]
    }
    (source.on(b) / "004.bin").unlink()

    source.requests.clear()
    del source.statuses["002.bin"]
    await ask(a, "POST", f"/tasks/{group['id']}/retry")
    await task_when(a, group, lambda found: found["reason_values"].get("failed") == 1, "only one file fails")
    assert source.requests == {"001.bin": 1, "002.bin": 1}

    await ask(a, "POST", f"/groups/{group['id']}/sync", {"exclude": ["001.bin"]})
    await completed(a, group)
    del source.files["001.bin"]
    assert [files_in(source.on(node)) for node in cluster.nodes] == [source.files] * 3


async def test_files_that_are_always_busy_do_not_hold_the_others(cluster: Cluster, source: Source) -> None:
    source.files = numbered_files(60)
    a, busy = cluster.nodes[0], set(list(source.files)[:30])
    source.statuses = {name: [503] for name in busy}
    group = await source.add(a)
    await source.arrives(a, without=busy)
    source.statuses.clear()
    assert (await completed(a, group))["group"]["files_by_status"] == {"completed": 60}


@pytest.mark.parametrize(("status", "state"), [(401, "failed"), (429, "pending")])
async def test_refusal_of_the_whole_server_holds_its_files(
    cluster: Cluster, source: Source, status: int, state: str
) -> None:
    a, source.files = cluster.nodes[0], numbered_files(60)
    source.statuses = {name: [status] for name in source.files}
    group = await source.add(a)
    group = await task_when(a, group, lambda found: found["failures"], "the attempt has ended")
    assert (group["status"], group["needs_login"]) == (state, status == 401)
    assert source.requests.total() < 30
    await delete(a, group)


async def test_connection_limit_of_the_server_covers_small_files(cluster: Cluster, source: Source) -> None:
    a, source.files = cluster.nodes[0], numbered_files(60)
    await ask(a, "PATCH", "/settings", {"origin_connections": 2})
    try:
        await completed(a, await source.add(a))
    finally:
        await ask(a, "PATCH", "/settings", {"origin_connections": None})
    assert source.most_running == 2


@pytest.mark.parametrize("how", ["restart", "move"])
async def test_interrupted_group_keeps_its_files_and_resumes_the_large_one(
    cluster: Cluster, source: Source, how: str
) -> None:
    a, b, _ = cluster.nodes
    source.files["large"], source.held["large"] = random.Random(1).randbytes(LARGE), 7_000_000
    group = await source.add(a, options={"split": "1"})
    await source.arrives(a, without={"large"})
    await task_when(a, group, lambda found: found["completed_bytes"] > 6_000_000, "most of the large file is there")
    source.requests.clear()
    if how == "restart":
        await a.kill()
        source.held.clear()
        await restart(cluster, a)
    else:
        source.held.clear()
        await ask(a, "POST", f"/nodes/{a.name}/drain", {"finish_within": 0})
        await task_when(b, group, lambda found: found["status"] == "delivering", "another node has the rest")
        await ask(a, "POST", f"/nodes/{a.name}/undrain")
    await completed(a, group)
    is_right = files_in(source.on(a)) == source.files
    assert is_right
    assert +source.requests == {"large": source.requests["large"]}
    assert source.last_start["large"] > LARGE / 2


async def test_another_keeper_takes_over_with_what_it_has_followed(cluster: Cluster, source: Source) -> None:
    a, b, c = cluster.nodes
    source.files = numbered_files(60)
    source.held["059.bin"] = 0
    group = await source.add(a, copies="all", deliver_to=None)
    await source.arrives(b, without={"059.bin"})
    await source.arrives(c, without={"059.bin"})
    await a.kill()
    try:
        source.requests.clear()
        source.is_released.set()
        await completed(b, group)
        assert [files_in(source.on(node)) for node in (b, c)] == [source.files] * 2
    finally:
        await restart(cluster, a)
    await source.arrives(a, without=set())
    assert source.requests == {"059.bin": 1}


@pytest.mark.slow
@pytest.mark.parametrize("change", ["other bytes", "gone"])
async def test_keeper_that_was_off_keeps_its_version_and_replaces_no_newer_one(
    cluster: Cluster, source: Source, change: str
) -> None:
    a, b, _ = cluster.nodes
    original = source.files = {"kept": b"old", "same": b"same"}
    group = await completed(a, await source.add(b))
    async with stopped(cluster, b):
        source.files = original | {"kept": b"new"}
        source.statuses = {"kept": [404]} if change == "gone" else {}
        await source.add(a)
        await (failed if change == "gone" else completed)(a, group)
    found = await task_when(a, group, lambda found: len(found["locations"]) == 2, "both nodes have the folder")
    if change == "gone":
        assert [files_in(source.on(node)) for node in (a, b)] == [original] * 2
        return
    assert [files_in(source.on(node)) for node in (a, b)] == [source.files, original]
    assert found["reason_code"] == "copy.kept_older"
    await ask(a, "POST", f"/tasks/{group['id']}/move", {"node": b.name, "from": a.name})
    await task_when(a, group, lambda task: "copy.only_newer" in str(task["locations"]), "the newer copy stays")
    assert files_in(source.on(a)) == source.files
    await ask(a, "POST", f"/groups/{group['id']}/sync", {"replace": True})
    assert not any(place["kept_files"] for place in (await completed(a, group))["locations"])
    assert files_in(source.on(b)) == source.files
    await gone(source.on(a))


async def test_name_that_is_taken_on_the_way_fails_nothing(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    source.on(b).mkdir()
    (source.on(b) / "001.bin").write_bytes(b"mine")
    await completed(a, await source.add(a, node=b.name))
    assert files_in(source.on(a)) == source.files
    await source.arrives(b, without=source.files.keys() - {"001.bin"})
    assert files_in(source.on(b)) == {"001.bin": b"mine"}


async def test_further_patterns_do_not_bring_back_a_deleted_file(cluster: Cluster, source: Source) -> None:
    a = cluster.nodes[0]
    for name in ("001.bin", "002.bin", "003.bin"):
        request = {"url": source.url, "name": source.name, "include": [name]}
        await completed(a, (await ask(a, "POST", "/groups", request))["task"])
        assert files_in(source.on(a)).keys() == {name}
        (source.on(a) / name).unlink()


async def test_edited_file_without_an_original_fails_only_for_a_new_keeper(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    group = await completed(a, await source.add(a))
    (source.on(a) / "001.bin").write_bytes(b"edited")
    source.statuses = {"001.bin": [404]}
    source.files["new"] = b"new"
    await completed(a, await source.add(a))
    await ask(a, "POST", f"/tasks/{group['id']}/copy", {"node": b.name})
    assert "001.bin was edited on the other nodes" in (await failed(a, group))["reason"]
    await ask(a, "POST", f"/tasks/{group['id']}/cancel")
    await completed(a, group)
    await gone(source.on(b))
    await ask(a, "POST", f"/tasks/{group['id']}/copy", {"node": b.name})
    await failed(a, group)
    await ask(a, "POST", f"/groups/{group['id']}/sync", {"exclude": ["001.bin"]})
    await completed(a, group)
    assert files_in(source.on(a)) == source.files | {"001.bin": b"edited"}
    assert files_in(source.on(b)).keys() == source.files.keys() - {"001.bin"}


@pytest.mark.slow
async def test_move_to_a_keeper_with_an_edited_file_ends(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    source.files["large"] = bytes(LARGE)
    group = await completed(a, await source.add(a))
    await completed(a, await source.add(b))
    (source.on(b) / "large").write_bytes(b"x" * LARGE)
    await ask(a, "POST", f"/tasks/{group['id']}/move", {"node": b.name, "from": a.name})
    await task_when(a, group, lambda found: len(found["locations"]) == 1, "the move has ended")
    # The node can't tell an edit from damage, so the last intact file that a user can see stays.
    assert files_in(source.on(a)) == {"large": bytes(LARGE)}
    assert files_in(source.on(b)) == source.files | {"large": b"x" * LARGE}
    assert await read(a, f"/tasks/{group['id']}/files/{len(source.files)}") == (200, source.files["large"])


@pytest.mark.slow
async def test_group_that_is_removed_as_it_completes_leaves_its_downloader(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    source.files["large"] = bytes(4 * LARGE)
    group = await source.add(a, node=b.name)
    async with asyncio.timeout(guard()):
        while (await ask(a, "GET", f"/tasks/{group['id']}"))["status"] != "completed":
            pass
    await ask(a, "DELETE", f"/tasks/{group['id']}")
    await gone(source.on(b))
    assert files_in(source.on(a)) == source.files


async def test_edit_on_one_keeper_does_not_keep_the_file_from_a_new_one(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    group = await completed(a, await source.add(a))
    link = await share(a, group, file=1)
    (source.on(a) / "001.bin").write_bytes(b"x")
    source.files["new"] = b"new"
    await source.add(b)
    assert (await completed(a, group))["reason"].startswith(f"{a.name} has kept your files")
    assert files_in(source.on(b)) == source.files
    async with aiohttp.request("GET", f"http://{a.address}{link}") as response:
        assert await response.read() == source.files["000.bin"]


async def test_copy_that_cannot_arrive_leaves_the_group_usable(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    group = await completed(a, await source.add(a))
    (source.on(b) / "001.bin").mkdir(parents=True)
    await ask(a, "POST", f"/tasks/{group['id']}/copy", {"node": b.name})

    def has_failed_copy(found: Any) -> bool:
        return [transfer["status"] for transfer in found["transfers"]] == ["failed"]

    assert "001.bin" in (await task_when(a, group, has_failed_copy, "the copy has failed"))["transfers"][0]["reason"]
    assert await share(a, group, file=2)
    (source.on(b) / "001.bin").rmdir()
    await ask(a, "POST", f"/tasks/{group['id']}/retry")
    await completed(a, group)
    assert files_in(source.on(b)) == source.files


async def test_group_waits_on_a_full_disk_and_keeps_what_fits(tmp_path: Path, source: Source) -> None:
    source.files = {f"{number}.bin": bytes(1_000_000) for number in range(30)}
    async with (
        small_disk(tmp_path / "disk", 20) as disk,
        nodes.cluster(tmp_path, 1, downloads=disk) as cluster,
    ):
        [node] = cluster.nodes
        await ask(node, "PATCH", "/settings", {"min_free": 5_000_000, "retry_delay": 1, "max_retry_delay": 1})
        links = "\n".join(source.url + name for name in source.files)
        group = (await ask(node, "POST", "/groups", {"text": links, "name": source.name}))["task"]
        await task_when(node, group, lambda found: found["reason_code"] == "waiting.disk", "the group waits for room")
        kept = files_in(disk / source.name)
        assert len(kept) >= 10
        assert not await run("mount", "-o", "remount,size=100m", disk)
        await completed(node, group)
        assert files_in(disk / source.name).keys() == source.files.keys()
        assert {source.requests[name] for name in kept} == {1}


async def test_file_that_only_a_sleeping_keeper_has_stays_in_the_group(cluster: Cluster, source: Source) -> None:
    a, b, _ = cluster.nodes
    original = dict(source.files)
    group = await completed(a, await source.add(b))
    async with stopped(cluster, b):
        del source.files["001.bin"]
        source.statuses = {"001.bin": [404]}
        await source.add(a)
        await failed(a, group)
        await ask(a, "POST", f"/groups/{group['id']}/sync", {})
        await failed(a, group)
    await completed(a, group)
    assert files_in(source.on(a)) == original


async def test_canceled_request_leaves_the_earlier_patterns(cluster: Cluster, source: Source) -> None:
    a = cluster.nodes[0]

    async def add(name: str, *, paused: bool = False) -> Any:
        request = {"url": source.url, "name": source.name, "include": [name], "defaults": {"paused": paused}}
        return (await ask(a, "POST", "/groups", request))["task"]

    group = await completed(a, await add("001.bin"))
    await add("002.bin", paused=True)
    await ask(a, "POST", f"/tasks/{group['id']}/cancel")
    await completed(a, await add("003.bin"))
    assert files_in(source.on(a)).keys() == {"001.bin", "003.bin"}
    source.files["001.bin"] = b"changed"
    await ask(a, "POST", f"/groups/{group['id']}/sync", {"replace": True})
    await completed(a, group)
    assert files_in(source.on(a))["001.bin"] == b"changed"


@pytest.mark.parametrize("size", [1, MAX_SMALL_BYTES + 1], ids=["small", "large"])
async def test_server_that_allows_two_requests_at_a_time_costs_no_attempt(
    cluster: Cluster, source: Source, size: int
) -> None:
    a = cluster.nodes[0]
    source.files = {f"{number}.bin": bytes(size) for number in range(8)}
    source.max_running, source.delay_s = 2, 0.3
    assert (await completed(a, await source.add(a)))["failures"] == []


async def test_canceled_replacement_needs_a_new_request(cluster: Cluster, source: Source) -> None:
    a = cluster.nodes[0]
    original = dict(source.files)
    group = await completed(a, await source.add(a))
    source.files["001.bin"], source.held["001.bin"] = b"changed", 0
    await ask(a, "POST", f"/groups/{group['id']}/sync", {"replace": True})
    await ask(a, "POST", f"/tasks/{group['id']}/cancel")
    assert (await ask(a, "POST", f"/groups/{group['id']}/sync", {}))["changes"]["changed"]["paths"] == ["001.bin"]
    await completed(a, group)
    assert files_in(source.on(a)) == original
    source.held.clear()  # Not earlier: the canceled attempt may still have been running.
    await ask(a, "POST", f"/groups/{group['id']}/sync", {"replace": True})
    await completed(a, group)
    assert files_in(source.on(a)) == source.files


async def test_file_that_is_always_throttled_comes_last(cluster: Cluster, source: Source) -> None:
    a = cluster.nodes[0]
    source.statuses = {"000.bin": [429]}
    group = await source.add(a, options={"split": "1"})
    await source.arrives(a, without={"000.bin"})
    await delete(a, group)
