"""The command line against a real node. The unit tests use a fake one."""

import json
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.support import nodes, processes
from tests.support.cli import Ran, ariacluster
from tests.support.nodes import Node
from tests.support.servers import origin

pytestmark = pytest.mark.integration

NEVER = "http://127.0.0.1:9"


@pytest_asyncio.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with nodes.cluster(tmp_path, 1) as cluster:
        await cluster.leader()
        yield cluster.nodes[0]


async def test_commands_work_with_a_real_node(node: Node, tmp_path: Path) -> None:
    async def run(*arguments: str) -> Ran:
        return await ariacluster(*arguments, url=node.address)

    async def listed(*arguments: str) -> list[dict[str, Any]]:
        return list(json.loads((await run("ls", "-o", "json", "--all", *arguments)).out))

    links = tmp_path / "links.txt"
    links.write_text("\n".join(f"{NEVER}/{number}.iso" for number in range(1200)) + "\ngopher://x\n")
    ran = await run("add", "-i", str(links), "--paused", "--tag", "batch=7")
    assert ran.code == 1 and f"{links}:1201: gopher://x" in ran.err and "1,200 downloads added, 1 not added." in ran.err
    assert [task["name"] for task in await listed()] == [f"{number}.iso" for number in range(1200)]

    again = await run("add", f"{NEVER}/7.iso")
    first = (await listed("--search", "/7.iso"))[0]
    assert again.code == 1 and first["id"] in again.err and again.err.count("--force") == 1
    assert (await run("add", f"{NEVER}/7.iso", "--force", "--paused")).code == 0

    changed = await run("edit", first["id"], "--priority", "urgent", "--out", "seven.iso", "--set-tag", "batch=")
    assert (changed.code, changed.err) == (0, "") and "seven.iso" in changed.out
    assert len(await listed("--tag", "batch=7")) == 1199
    assert [task["name"] for task in await listed("--search", "SEVEN")] == ["seven.iso"]
    assert (await listed("--sort", "-created"))[-1]["name"] == "0.iso"
    refused = await run("edit", first["id"], "--dir", "../up")
    assert refused.code == 1 and "--dir: " in refused.err
    assert "seven.iso" in (await run("show", first["id"])).out

    assert (await run("rm", "--tag", "batch=7")).code == 1, "no terminal for the confirmation"
    assert (await run("cancel", "--status", "paused", "--search", "seven", "--yes")).out == "1 download canceled.\n"
    assert (await run("rm", "--all", "--yes")).out == "1,201 downloads removed.\n"
    assert await listed() == []

    known = [json.loads(line) for line in (await run("events", "--since", "0", "-o", "ndjson")).out.splitlines()]
    assert [event["seq"] for event in known] == sorted(event["seq"] for event in known)
    assert {"leader_elected", "task_submitted", "task_edited", "task_canceled", "task_removed"} <= {
        event["kind"] for event in known
    }
    since = str(known[-1]["seq"] - 1)
    assert len((await run("events", "--since", since)).out.splitlines()) == 1
    tab = {"_ARIACLUSTER_COMPLETE": "complete_bash", "COMP_WORDS": "ariacluster node drain", "COMP_CWORD": "3"}
    assert (await ariacluster(url=node.address, environ=tab)).out.split() == [node.name]


@pytest.mark.smoke
@pytest.mark.medium
async def test_watch_continues_on_another_node(tmp_path: Path) -> None:
    path = "/bytes/5000000/film.mkv"
    async with origin.serving() as web, nodes.cluster(tmp_path, 3) as cluster:
        watched, worker, _ = cluster.nodes
        web.throttle(path, 10_000)
        command = [sys.executable, "-m", "ariacluster", "--url", watched.address, "add", web.url(path)]
        watch = await processes.start([*command, "--node", worker.name, "--watch"], tmp_path, name="watch")

        async def shows_the_download() -> bool:
            return worker.name in await watch.text()

        try:
            await watch.wait_until(shows_the_download, "the download is shown")
            await watched.kill()
            web.throttle(path, None)
            assert await watch.wait() == 0
        finally:
            await watch.stop()
