"""The nodes update and delete the unchanged files that they wrote, whichever download that was, and keep all others."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from ariacluster_node.storage.interface import ORIGINALS
from tests.integration.files.steps import ask, gone, restart, task_when
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import Hub
from tests.support.servers.salted_hub import salted, unsalted_files_in

from .test_keepers import CONFIG, MODEL, Q4, Q8, add, cluster, completed, model, request_for, stored

__all__ = ["cluster", "model"]

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

EVERYWHERE = {"deliver_to": "all"}
LATER = MODEL | {"config.json": b'{"version": 2}'}
SHARDED = {"config.json": LATER["config.json"], "shard-1": b"1", "shard-2": b"2"}
EDIT = {"config.json": b"[]"}
"""It has the size of the original, so only its bytes give it away."""


def folder(node: Node, model: Hub) -> Path:
    return node.downloads / model.repository.removeprefix("org/")


def put(node: Node, model: Hub, files: dict[str, bytes]) -> None:
    folder(node, model).mkdir(exist_ok=True)
    for path, content in files.items():
        (folder(node, model) / path).write_bytes(salted(content))


def edit(node: Node, model: Hub) -> None:
    put(node, model, EDIT)


def superseded(node: Node, result: dict[str, Any]) -> dict[str, bytes]:
    """Return the files in the folder that the result of an update names."""
    return unsalted_files_in(node.downloads / result["changes"]["superseded_folder"])


def keeping(result: dict[str, Any]) -> list[str]:
    """Return the nodes that have kept files."""
    return sorted(place["node"]["name"] for place in result["task"]["locations"] if place["kept_files"])


async def delete_everywhere(cluster: Cluster, model: Hub, group_id: str) -> None:
    await ask(cluster.nodes[0], "DELETE", f"/tasks/{group_id}?data=true")
    for node in cluster.nodes:
        await gone(folder(node, model))


async def test_files_are_replaced_and_deleted_after_the_list_was_tidied(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    first = await add(nas, model, defaults=EVERYWHERE)
    await ask(nas, "DELETE", f"/tasks/{first['task']['id']}")
    model.commit(LATER)
    second = await add(nas, model, defaults=EVERYWHERE, replace=True)
    assert [stored(nas, model), stored(laptop, model)] == [LATER, LATER]
    assert model.resolved == sorted([*MODEL, "config.json"]), "unchanged files are not downloaded again"
    await delete_everywhere(cluster, model, second["task"]["id"])


async def test_older_versions_stay_until_the_printed_advice_is_followed(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    first = await add(nas, model, defaults=EVERYWHERE)
    await ask(nas, "DELETE", f"/tasks/{first['task']['id']}")
    model.commit(SHARDED)
    second = await ask(nas, "POST", "/groups", request_for(model, defaults=EVERYWHERE))
    [failed] = await cluster.finished([second["task"]["id"]])
    assert (failed["status"], failed["reason_values"]["error"]["code"]) == ("failed", "group.earlier_commit")
    assert [stored(nas, model), stored(laptop, model)] == [MODEL, MODEL]
    third = await completed(nas, f"/groups/{failed['id']}/sync", {"replace": True})
    assert (keeping(third), stored(nas, model), stored(laptop, model)) == ([], SHARDED, SHARDED)
    assert [superseded(node, third) for node in cluster.nodes] == [Q4 | Q8] * 2


async def test_update_moves_only_our_unchanged_files_aside_and_a_rollback_syncs(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    sync = f"/groups/{(await add(nas, model, defaults=EVERYWHERE))['task']['id']}/sync"
    users = {"Q4.gguf": b"edited", "notes": b"added"}
    put(laptop, model, users)
    model.commit(SHARDED)
    result = await completed(nas, sync, {"replace": True})
    assert [stored(nas, model), stored(laptop, model)] == [SHARDED, SHARDED | users]
    assert [superseded(nas, result), superseded(laptop, result)] == [Q4 | Q8, Q8]
    model.commit(MODEL)
    await completed(nas, sync, {"replace": True})
    assert [stored(nas, model), stored(laptop, model)] == [MODEL, MODEL | users]


async def test_copy_of_an_older_commit_neither_joins_nor_replaces_a_newer_one(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    newer = (await add(laptop, model, exclude=["*.md"]))["task"]
    older = (await add(nas, model, replace=True))["task"]
    model.commit(SHARDED)
    await completed(nas, f"/groups/{newer['id']}/sync", {"replace": True})
    await ask(nas, "PATCH", f"/tasks/{older['id']}", {"copies": "all"})
    await task_when(nas, older, lambda task: task["reason_code"] == "group.listed_commit", "the copy is refused")
    await ask(nas, "DELETE", f"/tasks/{newer['id']}")
    await task_when(nas, older, lambda task: task["reason_code"] == "group.earlier_commit", "it is still refused")
    assert stored(laptop, model) == SHARDED
    await completed(nas, f"/groups/{older['id']}/sync", {"replace": True})
    assert [stored(nas, model), stored(laptop, model)] == [SHARDED, SHARDED]


async def test_removed_download_of_another_revision_and_selection_moves_aside(cluster: Cluster, model: Hub) -> None:
    nas = cluster.nodes[0]
    pinned = await add(nas, model, url=f"hf://{model.repository}@{model.sha()}")
    await ask(nas, "DELETE", f"/tasks/{pinned['task']['id']}")
    model.commit(CONFIG | Q4)
    result = await add(nas, model, include=["*.json"], replace=True)
    assert (stored(nas, model), superseded(nas, result)) == (CONFIG | Q4, Q8)


async def test_update_recognizes_the_old_commit_in_a_copy_that_the_user_has_made(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    await add(nas, model)
    edited = {"Q4.gguf": b"e" * 4000}
    put(laptop, model, MODEL | edited)
    model.commit(SHARDED)
    _, result = await laptop.post("/groups", request_for(model, replace=True), Authorization=f"Bearer {laptop.token}")
    await Cluster([laptop]).finished([result["task"]["id"]])
    assert (stored(laptop, model), superseded(laptop, result)) == (SHARDED | edited, CONFIG | Q8)


async def test_further_files_come_from_the_commit_that_the_model_has(cluster: Cluster, model: Hub) -> None:
    nas = cluster.nodes[0]
    await add(nas, model, include=["*.json"])
    model.commit(LATER | {"Q4.gguf": b"later"})
    await add(nas, model, include=["*.gguf"])
    assert stored(nas, model) == MODEL


async def sync_without_admin(node: Node, group: str) -> tuple[int, Any]:
    """Update a model with a token that only allows downloads."""
    token = (await ask(node, "POST", "/tokens", {"name": group, "scope": "downloads"}))["token"]
    return await node.post(f"/groups/{group}/sync", {"replace": True}, Authorization=f"Bearer {token}")


@pytest.mark.own_access
async def test_only_an_admin_updates_a_model_that_the_user_has_put_there(cluster: Cluster, model: Hub) -> None:
    nas = cluster.nodes[0]
    put(nas, model, MODEL)
    group = (await add(nas, model))["task"]["id"]
    model.commit(SHARDED | Q4)
    status, _ = await sync_without_admin(nas, group)
    assert (status, stored(nas, model)) == (409, MODEL)
    _, result = await nas.post(f"/groups/{group}/sync", {"replace": True}, Authorization=f"Bearer {nas.token}")
    await Cluster([nas]).finished([group])
    assert stored(nas, model) == SHARDED | Q4
    await ask(nas, "DELETE", f"/tasks/{group}?data=true")
    await gone(*(folder(nas, model) / path for path in SHARDED))
    assert (stored(nas, model), superseded(nas, result)) == (Q4, CONFIG | Q8)


@pytest.mark.parametrize("editor", [0, 1], ids=["downloader", "further keeper"])
async def test_edited_file_is_reported_once_and_blocks_no_sync(cluster: Cluster, model: Hub, editor: int) -> None:
    nas, edited, other = cluster.nodes[0], cluster.nodes[editor], cluster.nodes[1 - editor]
    group = (await add(nas, model, defaults=EVERYWHERE | {"node": nas.name}))["task"]["id"]
    edit(edited, model)
    for files in (MODEL | {"shard": b"new"}, LATER | {"shard": b"new"}):
        model.commit(files)
        synced = await completed(nas, f"/groups/{group}/sync", {"replace": True})
        assert (keeping(synced), stored(edited, model), stored(other, model)) == ([edited.name], files | EDIT, files)
    history = await ask(nas, "GET", "/history?kind=files_kept")
    assert [event["task"] for event in history].count(group) == 1
    await ask(nas, "DELETE", f"/tasks/{group}?data=true")
    await gone(folder(other, model), folder(edited, model) / "shard", edited.downloads / ORIGINALS / group)
    assert stored(edited, model) == EDIT


async def test_new_keeper_gets_the_original_of_an_edited_file(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    group = (await add(nas, model, defaults={"node": nas.name}))["task"]
    edit(nas, model)
    await ask(nas, "POST", f"/tasks/{group['id']}/move", {"node": laptop.name})
    await task_when(nas, group, lambda found: found["status"] == "completed", "the files have arrived")
    await task_when(nas, group, lambda found: len(found["locations"]) == 1, "the files have left")
    assert (stored(nas, model), stored(laptop, model)) == (EDIT, MODEL)


@pytest.mark.slow
async def test_watch_says_that_a_file_was_kept(cluster: Cluster, model: Hub) -> None:
    nas = cluster.nodes[0]
    group = (await add(nas, model, defaults={"copies": "all"}))["task"]["id"]
    edit(nas, model)
    ran = await ariacluster("sync", group, "--watch", url=nas.address)
    assert ran.code == 0 and f"{nas.name} has kept your files" in ran.out, ran
    ran = await ariacluster("verify", group, url=nas.address)
    assert ran.code == 1 and "! kept" in ran.out, ran


@pytest.mark.slow
async def test_sleeping_keeper_deletes_all_files_of_a_group_that_was_added_again(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    model.commit({f"part-{number}": bytes(number) for number in range(150)})
    first = await add(nas, model, defaults=EVERYWHERE)
    await laptop.stop()
    await ask(nas, "DELETE", f"/tasks/{first['task']['id']}?data=true")
    second = (await add(nas, model, defaults=EVERYWHERE))["task"]
    await restart(cluster, laptop)
    await task_when(nas, second, lambda found: len(found["locations"]) == 2, "the laptop has caught up")
    assert len(stored(laptop, model)) == 150
    await delete_everywhere(cluster, model, second["id"])


@pytest.mark.slow
async def test_reinstalled_machine_updates_and_deletes_its_model(tmp_path: Path, model: Hub) -> None:
    async with nodes.cluster(tmp_path, 1) as alone:
        [nas] = alone.nodes
        await add(nas, model)
        await nas.stop()
        shutil.rmtree(nas.data)
        await restart(alone, nas)
        group = (await add(nas, model))["task"]["id"]
        model.commit(LATER)
        await completed(nas, f"/groups/{group}/sync", {"replace": True})
        assert stored(nas, model) == LATER
        await delete_everywhere(alone, model, group)
