"""A file is replaced only by a version that is known to be newer, and only on request. A folder has one download."""

from typing import Any

import pytest

from tests.integration.files.steps import ask, guest, stopped, stored_on, task_when
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import Hub

from .test_delivery import Source, source
from .test_keepers import CONFIG, MODEL, add, cluster, completed, model, request_for, stored
from .test_ownership import SHARDED, delete_everywhere

__all__ = ["cluster", "model", "source"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


async def add_folder(node: Node, source: Source, **fields: Any) -> dict[str, Any]:
    return await completed(node, "/groups", {"url": source.url, "name": source.name, **fields})


async def test_removed_node_returns_and_keeps_its_files_until_replace(cluster: Cluster, source: Source) -> None:
    nas = cluster.nodes[0]
    source.files = {"a": b"first"}
    async with guest(cluster) as attic:
        group = (await add_folder(attic, source))["task"]
    source.files = {"a": b"second"}
    await completed(nas, f"/groups/{group['id']}/sync", {})

    def has_reported(task: Any) -> bool:
        return any(place["kept_files"] for place in task["locations"])

    async with guest(cluster, attic.downloads):
        await task_when(nas, group, has_reported, "the node that is back reports its older file")
        assert files_in(attic.downloads / source.name) == {"a": b"first"}
        await completed(nas, f"/groups/{group['id']}/sync", {"replace": True})
        assert files_in(attic.downloads / source.name) == source.files


async def test_removed_node_returns_and_keeps_its_commit_until_replace(cluster: Cluster, model: Hub) -> None:
    nas = cluster.nodes[0]
    async with guest(cluster) as attic:
        group = (await add(attic, model))["task"]
    model.commit(SHARDED)
    await completed(nas, f"/groups/{group['id']}/sync", {})
    async with guest(cluster, attic.downloads):
        await task_when(nas, group, lambda task: "group.earlier_commit" in str(task), "the node that is back refuses")
        assert stored(attic, model) == MODEL
        await completed(nas, f"/groups/{group['id']}/sync", {"replace": True})
        assert stored(attic, model) == SHARDED


async def test_replacing_some_files_takes_no_other_back_to_an_older_version(cluster: Cluster, source: Source) -> None:
    nas, laptop = cluster.nodes
    source.files = {"a": b"1", "b": b"1", "c": b"1"}
    await add_folder(nas, source)
    source.files = {"a": b"22", "b": b"22", "c": b"1"}
    later = await add_folder(laptop, source, exclude=["c"])
    await ask(laptop, "DELETE", f"/tasks/{later['task']['id']}")
    source.files = {"a": b"333", "b": b"22", "c": b"1"}
    await add_folder(nas, source, include=["a"], replace=True, defaults={"copies": "all"})
    assert files_in(laptop.downloads / source.name) == source.files


async def test_model_does_not_pass_through_a_folder_with_another_commit(cluster: Cluster, model: Hub) -> None:
    """If its only target were removed, the mixed folder would count as the model."""
    nas, laptop = cluster.nodes
    await ask(nas, "DELETE", f"/tasks/{(await add(nas, model))['task']['id']}")
    model.commit(SHARDED)
    async with stopped(cluster, laptop):
        defaults = {"deliver_to": laptop.name, "max_attempts": 1}
        group = (await ask(nas, "POST", "/groups", request_for(model, defaults=defaults)))["task"]
        [failed] = await Cluster([nas]).finished([group["id"]])
    assert (failed["reason_values"]["error"]["code"], stored(nas, model)) == ("group.passing_commit", MODEL)
    await ask(nas, "POST", f"/tasks/{group['id']}/retry")
    await task_when(nas, group, lambda task: task["status"] == "completed", "the target has downloaded it")
    assert (stored(nas, model), stored(laptop, model)) == (MODEL, SHARDED)


async def test_second_download_that_reaches_a_folder_leaves_it_alone(cluster: Cluster, source: Source) -> None:
    """The node gets the tag only later, so no request could be refused."""
    nas, laptop = cluster.nodes
    source.files = {"a": b"1"}
    first = await add_folder(nas, source, include=["a"])
    source.files = {"a": b"22", "b": b"22"}
    request = {"url": source.url, "name": source.name, "defaults": {"deliver_to": f"{source.name}=yes"}}
    await ask(nas, "PATCH", f"/nodes/{laptop.name}", {"tags": {source.name: "yes"}})
    second = (await ask(nas, "POST", "/groups", request | {"defaults": request["defaults"] | {"paused": True}}))["task"]
    await ask(nas, "PATCH", f"/nodes/{nas.name}", {"tags": {source.name: "yes"}})
    await ask(nas, "POST", f"/tasks/{second['id']}/resume")
    [failed] = await cluster.finished([second["id"]])
    assert first["task"]["id"] in failed["reason"]
    assert files_in(nas.downloads / source.name) == {"a": b"1"}

    status, refusal = await nas.post(f"/groups/{second['id']}/sync", {"replace": True})
    assert (status, refusal["code"]) == (409, "duplicate")
    await ask(nas, "DELETE", f"/tasks/{first['task']['id']}")
    await completed(nas, f"/groups/{second['id']}/sync", {"replace": True})
    assert files_in(nas.downloads / source.name) == source.files


async def test_copy_move_and_new_target_into_the_folder_of_another_download_are_refused(
    cluster: Cluster, model: Hub
) -> None:
    nas, laptop = cluster.nodes
    first = (await add(nas, model))["task"]["id"]
    second = (await add(laptop, model, exclude=["*.md"]))["task"]["id"]
    requests = [
        ("POST", f"/tasks/{second}/copy", {"node": nas.name}),
        ("POST", f"/tasks/{second}/move", {"node": nas.name}),
        ("PATCH", f"/tasks/{second}", {"deliver_to": "all"}),
    ]
    for request in requests:
        status, refusal = await nas.call(*request)
        assert (status, first in refusal["detail"]) == (409, True), request


async def test_two_downloads_of_one_commit_share_a_folder_until_both_are_deleted(cluster: Cluster, model: Hub) -> None:
    """Version 0.1.0 has let users bring them together with a copy."""
    nas, laptop = cluster.nodes
    first = (await add(nas, model))["task"]
    second = (await add(laptop, model, exclude=["*.md"]))["task"]
    await ask(nas, "PATCH", f"/tasks/{second['id']}", {"copies": "all"})
    await stored_on(second, nas, laptop)
    await ask(nas, "DELETE", f"/tasks/{first['id']}?data=true")
    model.commit(SHARDED)
    await completed(nas, f"/groups/{second['id']}/sync", {"replace": True})
    assert [stored(nas, model), stored(laptop, model)] == [SHARDED, SHARDED]
    await delete_everywhere(cluster, model, second["id"])


@pytest.mark.parametrize("wants_new", [False, True])
async def test_weights_of_a_removed_download_stay_if_the_patterns_miss_the_new_ones(
    cluster: Cluster, model: Hub, wants_new: bool
) -> None:
    nas, patterns = cluster.nodes[0], ["*.bin", "*.json"]
    model.commit(old := CONFIG | {"m.bin": b"1"})
    await ask(nas, "DELETE", f"/tasks/{(await add(nas, model, include=patterns))['task']['id']}")
    model.commit(new := CONFIG | {"m.safetensors": b"2"})
    group = (await ask(nas, "POST", "/groups", request_for(model, include=patterns, replace=True)))["task"]
    [failed] = await cluster.finished([group["id"]])
    assert ("leave out m.safetensors" in failed["reason"], stored(nas, model)) == (True, old)
    if wants_new:
        await add(nas, model, include=["*.safetensors"], replace=True)
    else:
        await completed(nas, f"/groups/{group['id']}/sync", {"replace": True, "exclude": ["m.bin"]})
    assert stored(nas, model) == (new if wants_new else CONFIG)
