"""Start-up errors of a node, and error messages of failed tasks."""

import asyncio
import contextlib
import itertools
import socket
from pathlib import Path
from typing import Any

import aiohttp
import psutil
import pytest

from tests.integration.files.steps import small_disk, task_when
from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Node
from tests.support.servers import nginx
from tests.support.waiting import until

pytestmark = pytest.mark.integration


async def refused(node: Node, *arguments: str, env: dict[str, str] | None = None, code: int = 1) -> str:
    """Start a node that must fail, check that no process is left, and return its error message.

    Exit code 2 tells a supervisor not to restart the node.
    """
    await node.start("--no-mdns", *arguments, env=env)
    assert await node.process.wait() == code
    text = await node.process.text()
    assert "Traceback" not in text
    errors = [line for line in text.splitlines() if line.startswith("error: ")]
    assert len(errors) == 1, text
    assert await node.process.family() == []
    return errors[0]


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node("alone", tmp_path, "bad-days")


@pytest.mark.slow
@pytest.mark.parametrize("which", ["API", "other nodes"])
async def test_port_taken(node: Node, which: str) -> None:
    port = node.port if which == "API" else node.port + 1
    with socket.create_server(("127.0.0.1", port)):
        text = await refused(node)
    assert str(port) in text
    assert which in text
    assert "--port" in text


async def test_download_folder_is_not_a_directory(node: Node) -> None:
    node.downloads.parent.mkdir(parents=True)
    node.downloads.write_text("a file")
    text = await refused(node)
    assert str(node.downloads) in text
    assert "--dir" in text


async def test_aria2c_missing(node: Node) -> None:
    text = await refused(node, "--aria2c", "/nowhere/aria2c")
    assert "/nowhere/aria2c" in text


async def test_data_folder_in_use(node: Node, tmp_path: Path) -> None:
    await node.start("--no-mdns")
    try:
        await node.ready()
        other = Node("other", tmp_path, "bad-days")
        text = await refused(other, "--data", str(node.data))
        assert str(node.data) in text
        assert "in use" in text
        assert (await node.get("/readyz"))[0] == 200, "the first one was not disturbed"
    finally:
        await node.stop()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("slots = ", "not valid TOML"),
        ("solts = 3", "Did you mean 'slots'?"),
        ("slots = 'many'", "slots"),
        ("slots = 0", "slots"),
        ("tags = 3", "tags"),
    ],
)
async def test_broken_config(node: Node, tmp_path: Path, text: str, expected: str) -> None:
    file = tmp_path / "node.toml"
    file.write_text(text)
    answer = await refused(node, "--config", str(file), code=2)
    assert expected in answer
    assert str(file) in answer


async def test_task_failures_have_code_and_message(tmp_path: Path) -> None:
    """404, 403 and 410 fail at once. `Retry-After` of a busy server is honored."""
    content = tmp_path / "content"
    content.mkdir()
    (content / "there.bin").write_bytes(b"x" * 1000)
    async with nodes.cluster(tmp_path / "nodes", 1) as cluster, nginx.origin(content, tmp_path / "nginx") as web:
        [node] = cluster.nodes
        cases = {
            web.url("missing.bin"): (1, 3, "does not have this file"),
            web.url("there.bin", "secret"): (1, 22, "Add a new link"),
            web.url("there.bin", "gone"): (1, 22, "deleted"),
            web.url("there.bin", "auth"): (1, 24, "login"),
        }
        ids = {}
        for url in cases:
            status, task = await node.post("/tasks", {"url": url, "max_attempts": 2})
            assert status == 201
            ids[task["id"]] = url
        busy = web.url("there.bin", "busy")
        _, wanted = await node.post("/tasks", {"url": busy, "max_attempts": 1})
        waiting = await task_when(node, wanted, lambda task: len(task["failures"]) > 1, "the retry follows Retry-After")
        assert waiting["status"] != "failed", waiting
        assert {failure["kind"] for failure in waiting["failures"]} == {"throttled"}
        for task in await cluster.finished(list(ids)):
            attempts, code, sentence = cases[ids[task["id"]]]
            assert task["status"] == "failed", task
            assert len(task["failures"]) == attempts, (task["url"], task["failures"])
            assert task["failures"][-1]["error_code"] == code, task["failures"]
            assert sentence in task["error_message"], task["error_message"]


SIZE = 120_000_000
"""Size in bytes of a download that takes about ten seconds."""


def fill(filler: Path, left: int) -> None:
    """Write to `filler` until the disk has only the given number of free bytes, despite concurrent writers."""
    with filler.open("wb", buffering=0) as file:
        while psutil.disk_usage(str(filler.parent)).free > left:
            file.write(bytes(1_000_000))


async def test_no_space_left(tmp_path: Path) -> None:
    """Another program fills the disk. The download waits, shows the reason, and resumes when space is freed."""
    content = tmp_path / "content"
    content.mkdir()
    with (content / "large.bin").open("wb") as file:
        file.truncate(SIZE)
    async with small_disk(tmp_path / "small", 300) as small, nginx.origin(content, tmp_path / "nginx") as web:
        node = Node("alone", tmp_path, "bad-days")
        try:
            await node.start("--no-mdns", "--dir", str(small))
            await node.ready()
            assert (await node.call("PATCH", "/settings", {"min_free": 160_000_000}))[0] == 200
            _, task = await node.post("/tasks", {"url": web.url("large.bin", "slow", rate=1_500_000)})
            await task_when(node, task, lambda now: now["completed_bytes"] > SIZE // 4, "a part of it is there")
            filler = small / "somebody-elses"
            await asyncio.to_thread(fill, filler, 36_000_000)
            now = await task_when(node, task, lambda now: "Delete some files" in now["reason"], "it says why it waits")
            assert "disk" in now["reason"]
            assert now["status"] in ("queued", "downloading"), "its data is here, and there is no other node"
            assert now["failures"] == [], "aria2 never ran out of space"
            _, status = await node.get("/status")
            assert any("alone takes no downloads" in problem for problem in status["problems"]), status["problems"]

            filler.unlink()
            [now] = await nodes.Cluster([node]).finished([task["id"]])
            assert now["status"] == "completed", [(f["error_code"], f["message"]) for f in now["failures"]]
            assert (small / "large.bin").stat().st_size == SIZE
            assert await web.bytes_sent("/slow/large.bin") < SIZE + 10_000_000, "the download resumed"
        finally:
            await node.stop()


@pytest.mark.slow
async def test_download_moves_off_a_filling_disk(tmp_path: Path) -> None:
    """The download is handed off with its partial data before space runs out."""
    content = tmp_path / "content"
    content.mkdir()
    with (content / "large.bin").open("wb") as file:
        file.truncate(SIZE)
    async with (
        small_disk(tmp_path / "small", 300) as small,
        nginx.origin(content, tmp_path / "nginx") as web,
        nodes.cluster(tmp_path / "nodes", 2) as cluster,
    ):
        tight, roomy = cluster.nodes[1], cluster.nodes[0]
        await tight.stop()
        await tight.start("--no-mdns", "--join", roomy.address, "--dir", str(small))
        await cluster.whole()
        assert (await roomy.call("PATCH", "/settings", {"min_free": 100_000_000}))[0] == 200
        url = web.url("large.bin", "slow", rate=1_000_000)
        _, task = await tight.post("/tasks", {"url": url})
        if (await running(cluster, task["id"]))["node_name"] != tight.name:
            assert (await roomy.post(f"/tasks/{task['id']}/move", {"node": tight.name}))[0] == 200
            await running(cluster, task["id"])
        filler = small / "somebody-elses"
        await asyncio.to_thread(fill, filler, 60_000_000)
        [now] = await cluster.finished([task["id"]])
        assert (now["status"], now["node_name"], now["failures"]) == ("completed", roomy.name, []), now
        assert f"{tight.name} was running out of disk space" in now["reason"], now["reason"]
        assert await web.bytes_sent("/slow/large.bin") < SIZE + 10_000_000, "the download resumed"
        filler.unlink()


async def running(cluster: nodes.Cluster, task_id: str) -> dict[str, Any]:
    """Return the task once it has downloaded some data."""

    async def has_a_part() -> Any:
        [task] = await cluster.tasks([task_id])
        return task if task["status"] == "downloading" and task["completed_bytes"] > 5_000_000 else None

    found: dict[str, Any] = await until(has_a_part, "a part of it is there")
    return found


async def test_task_waits_with_a_reason_if_the_disk_is_full(tmp_path: Path) -> None:
    async with small_disk(tmp_path / "small", 8) as small:
        node = Node("alone", tmp_path, "bad-days")
        try:
            await node.start("--no-mdns", "--dir", str(small))
            await node.ready()
            _, task = await node.post("/tasks", {"url": "http://127.0.0.1:9/x"})
            now = await task_when(node, task, lambda now: "free" in now["reason"], "the task says why it waits")
            assert now["status"] == "pending"
            assert "alone takes no downloads: The disk has only" in now["reason"]
        finally:
            await node.stop()


@pytest.mark.slow
async def test_node_exits_with_the_reason_if_its_log_is_not_writable(node: Node) -> None:
    """The node must not acknowledge writes that it can't store. Earlier writes survive the restart."""
    await node.start("--no-mdns")
    await node.ready()
    _, first = await node.post("/tasks", {"url": "http://127.0.0.1:9/first"})
    written = max(map(len, (await asyncio.to_thread(files_in, node.data / "raft")).values()))
    psutil.Process(node.process.pid).rlimit(psutil.RLIMIT_FSIZE, (written + 10_000, written + 10_000))
    changing_values = itertools.cycle((2, 3))

    async def ended() -> bool:
        with contextlib.suppress(aiohttp.ClientError, TimeoutError):
            # New tasks might not reach the log: the node refuses them if the limit has hit its file index first.
            await node.call("PATCH", "/settings", {"max_attempts": next(changing_values)})
        return not node.process.running

    await until(ended, "the node ends")
    assert await node.process.wait() == 1
    last = [line for line in (await node.process.text()).splitlines() if line.strip()][-1]
    assert "node failed" in last, last
    assert "reason=" in last
    assert await node.process.family() == []
    try:
        await node.start("--no-mdns")
        await node.ready()
        status, _ = await node.get(f"/tasks/{first['id']}")
        assert status == 200
    finally:
        await node.stop()
