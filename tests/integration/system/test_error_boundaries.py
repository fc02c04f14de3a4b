"""No bug in the work for one task, and no file that a server or torrent sends, stops a node."""

import asyncio
import base64
import hashlib
import io
import signal
import sys
import zipfile
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import pytest

from ariacluster.domain.documents.metalink import MAX_FILES, V4
from ariacluster.domain.file_names import MAX_PATH_DEPTH
from ariacluster_node.aria2.process import MAX_MEMORY_BYTES
from ariacluster_node.storage.safe_paths import remove
from ariacluster_node.worker.publish_plan import SMALL_FILE_BYTES
from tests.integration.downloads.test_files import fetch
from tests.integration.files.steps import stored_on
from tests.support import faulty_node, nodes
from tests.support.servers import origin, torrent
from tests.support.waiting import until

pytestmark = pytest.mark.integration

FAULTY = (sys.executable, "-m", "tests.support.faulty_node")
HANG_S = 3


async def add(node: nodes.Node, /, **fields: Any) -> Any:
    status, task = await node.post("/tasks", fields)
    assert status == 201, task
    return task


async def shown(node: nodes.Node, path: str, text: str) -> None:
    async def has_text() -> bool:
        return text in str((await node.get(path))[1])

    await node.process.wait_until(has_text, f"{path} shows {text!r}")


async def test_unexpected_error_stays_with_its_task(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path, 2, programs=[FAULTY] * 2, slots=16) as cluster:
        one, two = cluster.nodes
        steps = [*faulty_node.ACTIONS, *faulty_node.STEPS, "report"]
        special = {"copy": {"deliver_to": two.name}, "place": {"deliver_to": two.name}}
        tasks = {}
        for name in (name for step in steps for name in (step, f"beside-{step}")):
            url = web.url(f"/bytes/{SMALL_FILE_BYTES + 1 if name == 'flush' else 100}/{name}")
            tasks[name] = (await add(one, url=url, node=one.name, paused=True, **special.get(name, {})))["id"]
        # Together, so that they share batches.
        await asyncio.gather(*(one.post(f"/tasks/{task_id}/resume") for task_id in tasks.values()))

        others = await cluster.finished([tasks[f"beside-{step}"] for step in steps] + [tasks["delete"]])
        assert [(task["status"], task["failures"]) for task in others] == [("completed", [])] * len(others)
        await one.call("DELETE", f"/tasks/{tasks['delete']}?data=true")
        await one.call("DELETE", f"/tasks/{tasks['beside-delete']}?data=true")
        await until(lambda: not (one.downloads / "beside-delete").exists(), "other files are deleted")

        elsewhere = {
            "copy": "/tasks",
            "place": f"/history?task={tasks['place']}",
            "delete": "/history?kind=task_error",
        }
        for step in steps:
            reason = "cannot be stored" if step == "report" else f"RuntimeError: bug in {step}"
            await shown(one, elsewhere.get(step, f"/tasks/{tasks[step]}"), reason)
        log = await one.process.text() + await two.process.text()
        tracebacks = "".join(line for line in log.splitlines() if "Traceback" in line)
        assert [name for name in (*steps[:-1], *faulty_node.SERVICES) if f"bug in {name}" not in tracebacks] == []
        assert cluster.living() == cluster.nodes


@pytest.mark.slow
async def test_hung_node_exits_with_a_traceback_and_a_stopped_one_does_not(tmp_path: Path) -> None:
    async def hang(number: signal.Signals, function: str) -> None:
        async with nodes.cluster(tmp_path / function, 1, programs=[FAULTY], env={"HANG_S": str(HANG_S)}) as cluster:
            [node] = cluster.nodes
            node.process.pause()
            await asyncio.sleep(HANG_S + 1)  # the pause is the fault
            node.process.resume()
            await node.ready()
            node.process.signal(number)
            assert await node.process.wait(timeout=90) != 0
            assert f"in {function}" in await node.process.text()

    async with asyncio.TaskGroup() as group:
        group.create_task(hang(signal.SIGUSR1, "block_forever"))
        group.create_task(hang(signal.SIGUSR2, "backtrack_forever"))


async def test_response_that_is_not_utf8_leaves_aria2_running(tmp_path: Path) -> None:
    names = ("Transfer-Encoding", "Content-Encoding", "Content-Type", "ETag", "Last-Modified", "Digest", "Set-Cookie")
    response = "HTTP/1.1 200 \udcff\r\n" + "".join(f"{name}: \udcff\r\n" for name in names) + "\r\nbody"
    async with origin.responding(response) as url, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        [task] = await cluster.finished([(await add(node, url=url))["id"]])
        assert cluster.path(task).read_bytes() == b"body"
        assert "aria2 exited" not in await node.process.text()


PAUSED_TERMINAL = """
import asyncio, os, pty, termios, threading
from ariacluster_node.system import lifecycle

async def main():
    async with lifecycle.background_tasks(lifecycle.exit_if_loop_hangs()):
        await asyncio.sleep(0)
        termios.tcflow(2, termios.TCOOFF)
        threading.Timer(2, termios.tcflow, (2, termios.TCOON)).start()
        os.write(2, b"log line")

lifecycle.HANG_S, lifecycle.WATCHDOG_INTERVAL_S = 1, 0.1
os.dup2(pty.openpty()[1], 2)
asyncio.run(main())
"""


async def test_watchdog_waits_for_a_paused_terminal() -> None:
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", PAUSED_TERMINAL)
    assert await process.wait() == 0


def web_seeded(seed: str, name: str, paths: list[list[bytes]]) -> str:
    """Return a torrent in base64 with a file of one byte at each path."""
    files: list[torrent.Bencodable] = [{"length": 1, "path": list(path)} for path in paths]
    pieces = hashlib.sha1(b"x" * len(paths)).digest()
    info: dict[str, torrent.Bencodable] = {"name": name, "piece length": 16_384, "pieces": pieces, "files": files}
    return base64.b64encode(torrent.bencode({"info": info, "url-list": seed})).decode()


@pytest.mark.slow
async def test_worst_accepted_files_can_be_read_copied_and_deleted(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    request.addfinalizer(partial(remove, tmp_path / "node1" / "downloads"))  # too deep for the cleanup of pytest
    deep, long = [b"d"] * (MAX_PATH_DEPTH - 3), [b"n" * 240] * 12
    paths = [[*deep, b"deep"], [*long, b"long"], [b"\xff" * 80], [b'a\\b "c" %2F ']]
    layout = b"<!-- x -->\n" * 45 + b"<layout/>\n"
    async with (
        origin.serving() as web,
        origin.responding("HTTP/1.1 200 OK\r\nContent-Length: 1\r\nConnection: close\r\n\r\nx") as seed,
        nodes.cluster(tmp_path, 2) as cluster,
    ):
        one, two = cluster.nodes
        page = await add(one, url=web.put("/layout.bin", layout))
        good = await add(one, torrent=web_seeded(seed, ".ariacluster", paths), dir="in", copies="all")
        bad = await add(one, torrent=web_seeded(seed, "bad", [[b"d"] * 1_200]), max_attempts=1, node=one.name)
        assert (await one.post("/tasks", {"url": seed, "dir": "d/" * MAX_PATH_DEPTH}))[0] == 400

        [page] = await cluster.finished([page["id"]])
        assert cluster.path(page).read_bytes() == layout
        [bad] = await cluster.finished([bad["id"]])
        assert bad["status"] == "failed" and "too deep" in bad["reason"], bad
        await stored_on(good, one, two)
        for node in cluster.nodes:
            for number in range(1, len(paths) + 1):
                assert (await fetch(node, f"/tasks/{good['id']}/files/{number}"))[::2] == (200, b"x")
            with zipfile.ZipFile(io.BytesIO((await fetch(node, f"/tasks/{good['id']}/archive"))[2])) as archive:
                assert [archive.read(name) for name in archive.namelist()] == [b"x"] * len(paths)

        for task in (good, bad):
            assert (await one.call("DELETE", f"/tasks/{task['id']}?data=true"))[0] == 200
        for node in cluster.nodes:
            await node.process.wait_until(partial(is_clean, node.downloads), "the files are deleted")
        assert cluster.living() == cluster.nodes


def is_clean(downloads: Path) -> bool:
    return not [*downloads.glob("in/*"), *downloads.glob("bad"), *downloads.glob(".ariacluster/*/*/data")]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can limit the memory of another process")
async def test_linked_metalink_cannot_take_all_memory(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        document = f"""<metalink xmlns="{V4}"><file name="a"><size>300000000</size>
            <pieces length="1" type="sha-1"><hash>{"a" * 40}</hash></pieces>
            <url>{web.url("/bytes/300000000/a", rate=1_000)}</url></file></metalink>"""
        url = web.put("/a.meta4", document.encode(), "application/metalink4+xml")
        [bad] = await cluster.finished([(await add(node, url=url, max_attempts=1))["id"]])
        assert bad["status"] == "failed" and "too small" in bad["reason"], bad
        [good] = await cluster.finished([(await add(node, url=web.url("/bytes/100/small")))["id"]])
        assert good["status"] == "completed"
        [aria2] = [child for child in psutil.Process(node.process.pid).children() if child.name() == "aria2c"]
        assert aria2.rlimit(psutil.RLIMIT_DATA)[0] == MAX_MEMORY_BYTES


async def test_linked_metalinks_are_followed_within_limits(tmp_path: Path) -> None:
    async with origin.serving() as web, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes

        def publish(path: str, target: str, names: list[str]) -> str:
            files = "".join(f'<file name="{name}"><url>{web.url(target)}</url></file>' for name in names)
            return web.put(path, f'<metalink xmlns="{V4}">{files}</metalink>'.encode(), "application/metalink4+xml")

        publish("/inner.meta4", "/bytes/100/small", ["small"])
        urls = [
            publish("/self.meta4", "/self.meta4", ["a.meta4"]),
            publish("/twice.meta4", "/twice.meta4", ["b.meta4", "c.meta4"]),
            publish("/many.meta4", "/bytes/1/x", [str(number) for number in range(MAX_FILES + 1)]),
            publish("/outer.meta4", "/inner.meta4", ["inner.meta4"]),
        ]
        [endless], [twice], [many], [nested] = [
            await cluster.finished([(await add(node, url=url))["id"]]) for url in urls
        ]
        assert endless["status"] == "failed" and "may list itself" in endless["reason"], endless
        assert twice["status"] == "completed" and (node.downloads / "c.meta4").exists(), (
            "only a single file is followed"
        )
        assert many["status"] == "failed" and "more than 10,000 files" in many["reason"], many
        assert cluster.path(nested).read_bytes() == web.body("/bytes/100/small")
