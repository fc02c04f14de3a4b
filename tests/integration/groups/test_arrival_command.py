"""The command that a node runs when a download has arrived. The tests share two nodes."""

import secrets
import sqlite3
import sys
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import pytest
import pytest_asyncio

from ariacluster.messages import fill
from tests.support import nodes, ports, processes
from tests.support.nodes import Cluster, Node
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

COMMAND = r"""
cd "${DOWNLOAD_FILE_LIST%/*}"
case "$DOWNLOAD_NAME" in hangs) sleep 600 & echo $! > pid;; esac
echo "$DOWNLOAD_PATH $DOWNLOAD_FILE_COUNT $(xargs -0 cat < "$DOWNLOAD_FILE_LIST")" >> "$DOWNLOAD_ID.runs"
case "$DOWNLOAD_NAME" in fails) seq 100000; echo '"the end"' >&2; exit 3;; esac
wait # private words
"""


class Site(NamedTuple):
    cluster: Cluster
    served: Path
    url: str

    async def add(self, node: Node, name: str = "", **fields: Any) -> str:
        name, url = name or secrets.token_hex(4), f"{self.url}/file?{secrets.token_hex(4)}"
        status, task = await node.post("/tasks", {"url": url, "out": name, "node": node.name, **fields})
        assert status in (201, 202), task
        await Cluster([node]).finished([task["id"]])
        return str(task["id"])

    async def all_runs(self, node: Node, task: str) -> list[str]:
        """Return the task's runs after that of a later download, because a node runs them in order."""
        await wait_for_runs(node, await self.add(node))
        return runs(node, task)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    work, served, port = tmp_path_factory.mktemp("work"), tmp_path_factory.mktemp("served"), ports.free_port()
    (served / "file").write_text("data")
    server = [sys.executable, "-um", "http.server", "-b", "127.0.0.1", "-d", str(served), str(port)]
    async with (
        processes.running(server, work, name="origin") as origin,
        nodes.cluster(work, 2, arguments=["--on-arrival", COMMAND]) as cluster,
    ):
        await origin.wait_for_text("Serving")
        yield Site(cluster, served, f"http://127.0.0.1:{port}")


def runs(node: Node, task: str) -> list[str]:
    path = node.data / f"{task}.runs"
    return path.read_text().replace(f"{node.downloads}/", "").splitlines() if path.exists() else []


async def wait_for_runs(node: Node, task: str, count: int = 1) -> None:
    await until(lambda: len(runs(node, task)) >= count, f"run {count} on {node.name}")


async def reports(node: Node, task: str) -> list[dict[str, Any]]:
    async def found() -> list[dict[str, Any]]:
        return [one for one in (await node.get(f"/history?task={task}"))[1] if "command" in one["kind"]]

    return await until(found, "a report in the history")


async def test_command_runs_only_where_a_file_stays(site: Site) -> None:
    one, two = site.cluster.nodes
    name = "$(exit) `id`; 'a\" *"
    delivered = await site.add(one, name, deliver_to=two.name)
    kept = await site.add(one, "kept", deliver_to=two.name, copies=2)
    assert await site.all_runs(two, delivered) == [f"{name} 1 data"]
    assert await site.all_runs(one, delivered) == []
    assert runs(one, kept) == runs(two, kept) == ["kept 1 data"]
    assert [report["kind"] for report in await reports(one, delivered)] == ["task_command_succeeded"]


@pytest.mark.parametrize("copies", [1, 2])
async def test_group_runs_once_per_whole_copy_and_again_for_new_files(site: Site, copies: int) -> None:
    one, two = site.cluster.nodes
    (folder := site.served / str(copies) / "sub").mkdir(parents=True)
    for name in "ab":
        (folder / name).write_text(name)
    defaults = {"node": two.name, "deliver_to": one.name, "copies": copies}
    _, added = await one.post("/groups", {"url": f"{site.url}/{copies}/", "defaults": defaults})
    group, holders = added["task"]["id"], [one] if copies == 1 else [one, two]
    for node in holders:
        await wait_for_runs(node, group)
    await one.post(f"/groups/{group}/sync", {})
    await site.cluster.finished([group])
    (folder / "c").write_text("c")
    await one.post(f"/groups/{group}/sync", {})
    await wait_for_runs(one, group, 2)
    for node in (one, two):
        assert await site.all_runs(node, group) == [f"{copies} 2 ab", f"{copies} 3 abc"] * (node in holders)
        assert not any("/sub/" in path.read_text() for path in node.data.glob("*.runs"))


@pytest.mark.parametrize(
    ("dir", "names", "expected"),
    [
        ("", "a b", ["a 1 data", "b 1 data"]),
        ("films", "a b", ["films/a 1 data", "films/b 1 data"]),
        ("", "own/a own/b", ["own 2 datadata"]),
    ],
)
async def test_files_without_their_own_folder_get_one_run_each(
    site: Site, dir: str, names: str, expected: list[str]
) -> None:
    node, document = site.cluster.nodes[0], f"{secrets.token_hex(4)}.meta4"
    files = "".join(f'<file name="{name}"><url>file?{name}</url></file>' for name in names.split())
    (site.served / document).write_text(f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{files}</metalink>')
    task = await site.add(node, url=f"{site.url}/{document}", out=None, dir=dir)
    assert await site.all_runs(node, task) == expected


async def test_group_in_a_folder_with_other_files_gets_one_run_for_each_file(site: Site) -> None:
    node = site.cluster.nodes[0]
    await site.add(node, "other", dir="mixed")
    body = {"name": "mixed", "text": f"{site.url}/file", "defaults": {"node": node.name, "deliver_to": node.name}}
    group = (await node.post("/groups", body))[1]["task"]["id"]
    await wait_for_runs(node, group)
    assert await site.all_runs(node, group) == ["mixed/file 1 data"]


async def test_command_never_gets_a_file_that_the_group_has_kept(site: Site) -> None:
    node = site.cluster.nodes[0]
    (site.served / "second").write_text("2")
    (node.downloads / "own-file").mkdir()
    (node.downloads / "own-file/file").write_text("mine")
    links = f"{site.url}/file\n{site.url}/second"
    body = {"name": "own-file", "text": links, "defaults": {"node": node.name, "deliver_to": node.name}}
    group = (await node.post("/groups", body))[1]["task"]["id"]
    await wait_for_runs(node, group)
    assert await site.all_runs(node, group) == ["own-file/second 1 2"]


async def test_history_has_status_and_end_of_output_but_not_the_command(site: Site) -> None:
    node = site.cluster.nodes[0]
    [report] = await reports(node, await site.add(node, "fails"))
    assert report["kind"] == "task_command_failed"
    for text in (report["text"], fill(report["text_code"], report["text_values"], "de")):
        assert "status 3" in text.lower() and text.endswith('99999 | 100000 | "the end").')
    for path in ("/history", "/nodes", "/settings", "/status"):
        assert "private words" not in str(await node.get(path))


@pytest.mark.slow
async def test_crash_standalone_mode_and_a_new_setting_repeat_nothing(site: Site) -> None:
    leader = await site.cluster.leader()
    [other] = [node for node in site.cluster.nodes if node is not leader]
    before, hanging = await site.add(leader), await site.add(leader, "hangs")
    await wait_for_runs(leader, hanging)
    child = psutil.Process(int((leader.data / "pid").read_text()))
    waiting = await site.add(leader)
    await leader.kill()
    await until(lambda: not child.is_running() or child.status() == "zombie", "the end of the command")
    alone = await site.add(other)
    await wait_for_runs(other, alone)

    await leader.start("--no-mdns", "--on-arrival", COMMAND)
    await site.cluster.whole()
    assert len(await reports(leader, alone)) == len(await site.all_runs(other, alone)) == 1
    assert "arrival.interrupted" in str((await reports(leader, hanging))[0])
    assert len(await site.all_runs(leader, before)) == len(runs(leader, hanging)) == len(runs(leader, waiting)) == 1

    tasks = []
    for command in ("", COMMAND):
        await other.stop()
        await other.start("--no-mdns", "--on-arrival", command)
        await other.ready()
        tasks.append(await site.add(other))
    await wait_for_runs(other, tasks[1])
    assert (runs(other, tasks[0]), len(runs(other, alone))) == ([], 1)


async def test_command_runs_for_a_group_that_is_removed_at_once(site: Site) -> None:
    node = site.cluster.nodes[0]
    with closing(sqlite3.connect(node.data / "arrivals.sqlite")) as database:
        database.execute("BEGIN IMMEDIATE")  # the node stays busy with the first arrival
        await site.add(node)
        group = (await node.post("/groups", {"name": "brief", "text": f"{site.url}/file"}))[1]["task"]["id"]
        await Cluster([node]).finished([group])
        await node.call("DELETE", f"/tasks/{group}")
    assert len(await site.all_runs(node, group)) == 1
