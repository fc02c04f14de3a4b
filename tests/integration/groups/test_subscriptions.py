"""A scheduled sync brings what is new, and not what the user has moved away."""

import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from ariacluster.units import DAY
from tests.integration.files.steps import ask, completed, drained, restart, stored_on, task_when, verify
from tests.integration.groups.test_sync import Folder, content, folder
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.waiting import until

__all__ = ["folder"]

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

WITH_SHORT_INTERVALS = """
from ariacluster.domain import task_spec
from ariacluster_node.groups import sync_timer
from ariacluster_node.tasks import submit
task_spec.MIN_SYNC_INTERVAL_S = submit.MIN_SYNC_INTERVAL_S = 1
sync_timer.TICK_S = 0.1
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    programs = [nodes.patched(WITH_SHORT_INTERVALS)] * 3
    work = tmp_path_factory.mktemp("subscriptions")
    async with nodes.cluster(work, names=("nas", "laptop", "desktop"), programs=programs) as made:
        yield made


async def subscribe(nas: Node, folder: Folder, **defaults: object) -> Any:
    folder.write({"1.mp3": "1", "2.mp3": "2"})
    request = {"url": folder.url, "sync_every": DAY, "defaults": {"deliver_to": nas.name, **defaults}}
    return await completed(nas, (await ask(nas, "POST", "/groups", request))["task"])


async def check(node: Node, task: Any) -> Any:
    """Let the schedule check the folder, and return the task once it is completed."""
    path = f"/tasks/{task['id']}"
    before = (await ask(node, "PATCH", path, {"sync_every": DAY}))["group"]["sync"]["checked_at"]
    await ask(node, "PATCH", path, {"sync_every": 1})
    await task_when(node, task, lambda found: found["group"]["sync"]["checked_at"] != before, "it is checked")
    await ask(node, "PATCH", path, {"sync_every": DAY})
    return await completed(node, task)


def place(node: Node, folder: Folder) -> Path:
    return node.downloads / folder.path.name


async def test_moved_files_stay_away_until_a_sync_by_hand(cluster: Cluster, folder: Folder) -> None:
    nas, laptop, desktop = cluster.nodes
    task = await subscribe(nas, folder, node=desktop.name)
    shutil.rmtree(place(nas, folder))
    assert (await verify(nas, task))["attention"] is None
    assert (await check(nas, task))["attention"] is None
    folder.write({"1.mp3": "changed", "3.mp3": "3"})
    task = await check(nas, task)
    assert (task["attention"], task["group"]["file_count"]) == (None, 1)
    await ask(nas, "POST", f"/tasks/{task['id']}/copy", {"node": laptop.name})
    await completed(nas, task)
    assert content(place(nas, folder)) == content(place(laptop, folder)) == {"3.mp3": "3"}
    assert sorted(folder.fetched) == ["1.mp3", "2.mp3", "3.mp3"]

    await ask(nas, "POST", f"/groups/{task['id']}/sync", {})
    await completed(nas, task)
    assert content(place(nas, folder)) == content(folder.path)


async def test_file_that_one_of_two_keepers_lacks_comes_from_the_other(cluster: Cluster, folder: Folder) -> None:
    nas, laptop, _ = cluster.nodes
    task = await subscribe(nas, folder)
    await ask(nas, "POST", f"/tasks/{task['id']}/copy", {"node": laptop.name})
    await completed(nas, task)
    await laptop.stop()
    (place(laptop, folder) / "1.mp3").unlink()
    (folder.path / "1.mp3").unlink()
    folder.write({"3.mp3": "3"})
    await check(nas, task)
    await restart(cluster, laptop)

    async def has_new_file() -> bool:
        return (place(laptop, folder) / "3.mp3").exists()

    await until(has_new_file, "the laptop has caught up")
    task = await check(nas, task)
    assert (task["attention"], task["group"]["file_count"]) == (None, 3)
    assert content(place(laptop, folder)) == content(place(nas, folder)) == {"1.mp3": "1"} | content(folder.path)


async def test_single_copy_restores_no_moved_file(cluster: Cluster, folder: Folder) -> None:
    nas, *_ = cluster.nodes
    task = await subscribe(nas, folder)
    await ask(nas, "PATCH", f"/tasks/{task['id']}", {"copies": 1})
    (place(nas, folder) / "1.mp3").unlink()
    assert (await check(nas, task))["attention"] is None
    assert content(place(nas, folder)) == {"2.mp3": "2"}


@pytest.mark.parametrize("action", ["copy", "move", "edit", "add"])
async def test_new_keeper_brings_no_moved_file_back(cluster: Cluster, folder: Folder, action: str) -> None:
    nas, laptop, _ = cluster.nodes
    task = await subscribe(nas, folder)
    (place(nas, folder) / "1.mp3").unlink()
    if action == "edit":
        await ask(nas, "PATCH", f"/tasks/{task['id']}", {"deliver_to": laptop.name})
    elif action == "add":
        await ask(nas, "POST", "/groups", {"url": folder.url, "defaults": {"deliver_to": laptop.name}})
    else:
        await ask(nas, "POST", f"/tasks/{task['id']}/{action}", {"node": laptop.name})
    await completed(nas, task)
    assert content(place(laptop, folder)) == {"2.mp3": "2"}
    assert sorted(folder.fetched) == ["1.mp3", "2.mp3"]


@pytest.mark.parametrize("sleeps", ["source", "target"])
async def test_copy_ends_although_its_source_loses_a_file(cluster: Cluster, folder: Folder, sleeps: str) -> None:
    nas, laptop, _ = cluster.nodes
    source, target = (laptop, nas) if sleeps == "source" else (nas, laptop)
    task = await subscribe(source, folder)
    await laptop.stop()
    await ask(nas, "POST", f"/tasks/{task['id']}/copy", {"node": target.name})
    (place(source, folder) / "1.mp3").unlink()
    await restart(cluster, laptop)
    await task_when(nas, task, lambda found: len(found["locations"]) == 2, "both nodes have the folder")
    assert content(place(nas, folder)) == content(place(laptop, folder)) == content(folder.path)


@pytest.mark.parametrize("is_by_hand", [False, True], ids=["scheduled", "by hand"])
async def test_file_deleted_while_a_sync_waits_stays_away(cluster: Cluster, folder: Folder, is_by_hand: bool) -> None:
    """Users do that if the sync waits for room."""
    nas, *_ = cluster.nodes
    # A run has the decrypted header, which must not get into its change of the group.
    task = await subscribe(nas, folder, node=nas.name, headers=["Authorization: Bearer secret"])
    async with drained(nas):
        folder.write({"3.mp3": "3"})
        if is_by_hand:
            await ask(nas, "POST", f"/groups/{task['id']}/sync", {})
        else:
            await ask(nas, "PATCH", f"/tasks/{task['id']}", {"sync_every": 1})
        await task_when(nas, task, lambda found: found["status"] == "pending", "the sync waits")
        await ask(nas, "PATCH", f"/tasks/{task['id']}", {"sync_every": DAY})
        (place(nas, folder) / "1.mp3").unlink()
    await completed(nas, task)
    assert content(place(nas, folder)) == {"2.mp3": "2", "3.mp3": "3"}


@pytest.mark.parametrize("action", ["sync", "exclude"])
async def test_only_a_whole_sync_restores_a_moved_file(cluster: Cluster, folder: Folder, action: str) -> None:
    nas, _, desktop = cluster.nodes
    task = await subscribe(nas, folder, node=desktop.name)
    await stored_on(task, nas)  # The file is not missing as long as the desktop has its copy in transit.
    (place(nas, folder) / "1.mp3").unlink()
    advice = f"ariacluster sync {task['id']}"
    assert advice in (await verify(nas, task))["reason"]
    status, problem = await nas.call("POST", f"/tasks/{task['id']}/retry")
    assert status == 409 and advice in problem["detail"]
    await ask(nas, "POST", f"/groups/{task['id']}/sync", {"exclude": ["3.mp3"]} if action == "exclude" else {})
    await completed(nas, task)
    assert (place(nas, folder) / "1.mp3").exists() == (action != "exclude")


async def test_copy_is_refused_if_all_files_were_moved(cluster: Cluster, folder: Folder) -> None:
    nas, laptop, _ = cluster.nodes
    task = await subscribe(nas, folder)
    shutil.rmtree(place(nas, folder))
    status, problem = await nas.call("POST", f"/tasks/{task['id']}/copy", {"node": laptop.name})
    assert status == 409 and "ariacluster sync" in problem["detail"]
    again = await nas.call("POST", "/groups", {"url": folder.url, "defaults": {"deliver_to": laptop.name}})
    assert (again[0], again[1]["detail"]) == (status, problem["detail"])


async def test_copy_stays_while_the_other_keeper_lacks_a_file(cluster: Cluster, folder: Folder) -> None:
    nas, laptop, _ = cluster.nodes
    task = await subscribe(nas, folder)
    path = f"/tasks/{task['id']}"
    await ask(nas, "POST", f"{path}/copy", {"node": laptop.name})
    await completed(nas, task)
    (place(nas, folder) / "1.mp3").unlink()
    assert (await nas.call("DELETE", f"{path}/copies/{laptop.name}"))[0] == 409
    await check(nas, task)
    await ask(nas, "DELETE", f"{path}/copies/{laptop.name}")
    await task_when(nas, task, lambda found: len(found["locations"]) == 1, "the laptop has deleted its copy")

    # The only keeper may be tidied again.
    (place(nas, folder) / "2.mp3").unlink()
    await check(nas, task)
    assert content(place(nas, folder)) == {"1.mp3": "1"}


async def test_rewritten_file_of_the_same_size_returns_with_replace(cluster: Cluster, folder: Folder) -> None:
    nas, *_ = cluster.nodes
    task = await subscribe(nas, folder)
    await ask(nas, "PATCH", f"/tasks/{task['id']}", {"sync_replaces": True})
    for modified, text in enumerate("ab", 1_100_000_000):
        (place(nas, folder) / "1.mp3").unlink()
        await check(nas, task)
        await check(nas, task)
        assert content(place(nas, folder)) == {"2.mp3": "2"}
        folder.write({"1.mp3": text}, modified)
        await check(nas, task)
        assert content(place(nas, folder)) == content(folder.path)
