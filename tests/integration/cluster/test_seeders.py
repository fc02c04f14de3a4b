"""Any allowed node with a copy seeds, another takes over when it dies, and obstacles only make a torrent wait."""

import os
import re
import shlex
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.integration.files.steps import ask, completed, gone, restart, stored_on, task_when
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.folders import content_of
from tests.support.nodes import Node
from tests.support.servers import torrent
from tests.support.servers.torrent import Swarm, fetch_as_peer
from tests.support.waiting import until

pytestmark = pytest.mark.integration

FILM = os.urandom(600_000)
ENDLESS = {"seed-ratio": "0"}
IMPATIENT = ("--node-timeout", "5")


@asynccontextmanager
async def downloaded(node: Node, work: Path, **fields: Any) -> AsyncIterator[tuple[Any, Swarm]]:
    """Download a torrent of `FILM` on this node, without a pin, and stop the seeder that it came from."""
    (content := work / "film").write_bytes(FILM)
    async with torrent.swarm(content, work / "swarm") as swarm:
        create = {"torrent": b64encode(swarm.torrent.data).decode(), "node": node.name, **fields}
        task = await completed(node, await ask(node, "POST", "/tasks", create))
        await ask(node, "PATCH", f"/tasks/{task['id']}", {"node": None})
        swarm.seeder.kill()
        yield task, swarm


async def seeds(task: Any, asked: Node, *seeders: Node) -> Any:
    """Return the task once the node `asked` says that one of these nodes seeds it."""
    names = [node.name for node in seeders]

    def is_seeded(found: Any) -> bool:
        return found["seeding"] == "active" and found["seeding_details"]["node"]["name"] in names

    return await task_when(asked, task, is_seeded, f"one of {names} seeds")


async def waits(task: Any, asked: Node, code: str) -> Any:
    found = await task_when(asked, task, lambda found: found["seeding_details"]["text_code"] == code, code)
    assert (found["seeding"], found["seeding_details"]["node"]) == ("waiting", None)
    return found


async def uploads(task: Any, asked: Node, swarm: Swarm, folder: Path, ratio: int) -> None:
    """Fetch the file as a peer, and wait until the task has this ratio."""
    await fetch_as_peer(swarm, folder, "film", FILM)
    await task_when(asked, task, lambda found: found["seeding_details"]["ratio"] >= ratio, f"the ratio is {ratio}")


async def run(node: Node, *arguments: str) -> str:
    ran = await ariacluster(*arguments, url=f"http://{node.address}")
    assert ran.code == 0, ran
    return ran.out


async def follow_advice(node: Node, text: str) -> None:
    """Run the command that the text suggests."""
    [command] = re.findall(r"`ariacluster (.*?)`", text)
    await run(node, *shlex.split(command))


async def test_nas_seeds_after_the_delivery_and_the_downloader_loses_its_copy(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path / "nodes", names=("nas", "laptop")) as cluster:
        nas, laptop = cluster.nodes
        async with downloaded(laptop, tmp_path, options=ENDLESS, deliver_to="nas") as (task, swarm):
            await seeds(task, nas, nas)
            await gone(laptop.downloads / "film")
            await laptop.stop()
            await uploads(task, nas, swarm, tmp_path / "peer", 1)


@pytest.mark.slow
async def test_another_copy_takes_over_from_a_killed_seeder_and_counts_on(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path / "nodes", arguments=IMPATIENT) as cluster:
        first, *others = cluster.nodes
        async with downloaded(first, tmp_path, options=ENDLESS, copies=3) as (task, swarm):
            await stored_on(task, *cluster.nodes)
            await seeds(task, others[0], first)
            await uploads(task, others[0], swarm, tmp_path / "first", 1)
            await ask(first, "POST", f"/tasks/{task['id']}/pause")  # This records the counts.
            await task_when(others[0], task, lambda found: found["seeding"] == "paused", "it is paused")
            await task_when(others[0], task, lambda found: found["uploaded_bytes"] >= len(FILM), "it is recorded")
            await ask(first, "POST", f"/tasks/{task['id']}/resume")
            await seeds(task, others[0], first)

            await first.kill()
            await waits(task, others[0], "seeding.takeover")
            assert (await seeds(task, others[0], *others))["attempt"] == 1
            await uploads(task, others[0], swarm, tmp_path / "second", 2)


@pytest.mark.slow
async def test_seeding_goes_on_when_its_only_node_is_back_after_it_was_lost(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path / "nodes", names=("pi", "desktop", "nas"), arguments=IMPATIENT) as cluster:
        pi, desktop, nas = cluster.nodes
        async with downloaded(desktop, tmp_path, options=ENDLESS, deliver_to="nas") as (task, swarm):
            await seeds(task, pi, nas)
            await gone(desktop.downloads / "film")
            await nas.kill()
            await waits(task, pi, "seeding.absent")

            async def is_lost() -> bool:
                return any(entry["kind"] == "node_lost" for entry in await ask(pi, "GET", "/history"))

            await until(is_lost, "the leader has given up the NAS")
            await waits(task, pi, "seeding.absent")
            await restart(cluster, nas)
            await seeds(task, pi, nas)
            await uploads(task, pi, swarm, tmp_path / "peer", 1)


@pytest.mark.slow
async def test_vpn_node_keeps_its_copy_until_the_ratio_and_gets_it_back_on_request(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path / "nodes", names=("nas", "vpn")) as cluster:
        nas, vpn = cluster.nodes
        await ask(nas, "PATCH", "/settings", {"torrent_nodes": "vpn"})
        async with downloaded(vpn, tmp_path, options={"seed-ratio": "1"}, deliver_to="nas") as (task, swarm):
            await seeds(task, nas, vpn)
            await uploads(task, nas, swarm, tmp_path / "first", 1)
            await gone(vpn.downloads / "film")

            await run(nas, "edit", "film", "--option", "seed-ratio=9")
            await follow_advice(nas, (await waits(task, nas, "seeding.no_copy"))["reason"])
            await seeds(task, nas, vpn)
            await uploads(task, nas, swarm, tmp_path / "second", 2)


@pytest.mark.slow
async def test_removal_deletes_the_temporary_copy_from_which_the_vpn_node_seeds(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path / "nodes", names=("nas", "vpn")) as cluster:
        nas, vpn = cluster.nodes
        await ask(nas, "PATCH", "/settings", {"torrent_nodes": "vpn"})
        async with downloaded(vpn, tmp_path, options=ENDLESS, deliver_to="nas") as (task, _):
            await seeds(task, nas, vpn)
            await run(nas, "rm", "--yes", "film")
            assert [(node.downloads / "film").exists() for node in (nas, vpn)] == [True, False]


@pytest.mark.slow
async def test_edited_file_stays_as_it_is_and_another_node_seeds(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path / "nodes", 2) as cluster:
        first, second = cluster.nodes
        async with downloaded(first, tmp_path, options=ENDLESS, copies=2) as (task, swarm):
            await stored_on(task, first, second)
            await seeds(task, first, first)
            (first.downloads / "film").write_bytes(edited := bytes(len(FILM)))
            (await first.aria2c()).kill()  # The restart makes the node check its files at once.
            await seeds(task, first, second)
            await uploads(task, first, swarm, tmp_path / "peer", 1)
            assert content_of(first.downloads / "film") == edited


@pytest.mark.slow
async def test_user_starts_and_stops_seeding(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path / "nodes", 1) as cluster:
        [node] = cluster.nodes

        async def is_listed_as_seeding() -> bool:
            return f"Seeding on {node.name}: ratio" in await run(node, "ls", "--all")

        async with downloaded(node, tmp_path) as (task, swarm):
            for ratio in (1, 2):  # At first it has never seeded, and then it has reached its ratio.
                _, refusal = await node.post(f"/tasks/{task['id']}/start-seeding")
                await follow_advice(node, refusal["detail"])
                await seeds(task, node, node)
                # The node's latest report may still have been about the seeding that has just ended.
                await until(is_listed_as_seeding, "`ls` shows the seeder")

                await run(node, "cancel", "--seeding", "film")
                await ask(node, "POST", "/tasks/bulk", {"action": "resume", "matching": {"status": ["completed"]}})
                assert (await ask(node, "GET", f"/tasks/{task['id']}"))["seeding"] is None
                await run(node, "resume", "--seeding", "film")
                await uploads(task, node, swarm, tmp_path / f"peer{ratio}", ratio)
                await task_when(node, task, lambda found: not found["seeding"], "the ratio is reached")
