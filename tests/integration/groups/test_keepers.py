"""Add a model again from another machine. No machine ever loses a file by that."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import Hub
from tests.support.servers.salted_hub import salted_hub, unsalted_files_in
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

Q4, Q8 = {"Q4.gguf": b"4" * 4000}, {"Q8.gguf": b"8" * 8000}
CONFIG = {"config.json": b"{}"}
MODEL = CONFIG | Q4 | Q8
HERE = {"deliver_to": "here"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("keepers"), 2) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def model(tmp_path: Path) -> AsyncIterator[Hub]:
    async with salted_hub(f"org/{tmp_path.name}", MODEL) as served:
        yield served


def request_for(model: Hub, **fields: Any) -> dict[str, Any]:
    return {"url": f"hf://{model.repository}", "hub": model.site.url, **fields}


async def completed(node: Node, path: str, body: dict[str, Any]) -> dict[str, Any]:
    """Send the request, and return its result once the group has completed."""
    _, result = await node.post(path, body)
    assert "task" in result, result
    [group] = await Cluster([node]).finished([result["task"]["id"]])
    assert group["status"] == "completed", group
    return dict(result, task=group)


async def add(node: Node, model: Hub, **fields: Any) -> dict[str, Any]:
    return await completed(node, "/groups", request_for(model, **fields))


def stored(node: Node, model: Hub) -> dict[str, bytes]:
    return unsalted_files_in(node.downloads / model.repository.removeprefix("org/"))


def keepers(result: dict[str, Any]) -> list[str]:
    return sorted(keeper["name"] for keeper in result["task"]["group"]["keepers"])


async def test_new_target_with_another_selection_gets_a_download_of_its_own(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    first = await add(nas, model, include=["*Q8*", "*.json"])
    second = await add(laptop, model, include=["*Q4*", "*.json"], defaults=HERE)
    assert (second["created"], keepers(second)) == (True, [laptop.name])
    assert [stored(nas, model), stored(laptop, model)] == [CONFIG | Q8, CONFIG | Q4]
    assert model.resolved == sorted(MODEL), "the file that both have comes over the LAN"
    for node, result in ((nas, first), (laptop, second)):
        _, preview = await node.post("/groups/preview", request_for(model, include=["*.json"]))
        assert preview["group"] == result["task"]["id"]


async def test_new_patterns_extend_the_selection_on_all_keepers(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    await add(nas, model, exclude=["*.gguf"], defaults={"deliver_to": "all"})
    _, preview = await laptop.post("/groups/preview", request_for(model, include=["Q4.gguf"]))
    assert (preview["keepers"], preview["changes"]["new"]["paths"]) == ([nas.name, laptop.name], ["Q4.gguf"])
    again = await add(laptop, model, include=["Q4.gguf"])
    assert (again["created"], again["new_keepers"]) == (False, [])
    assert [stored(nas, model), stored(laptop, model)] == [CONFIG | Q4, CONFIG | Q4]


async def test_laptop_carries_on_without_the_nas(tmp_path: Path, model: Hub) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster, salted_hub("org/other", MODEL) as other:
        nas, laptop = cluster.nodes
        shared = (await add(nas, model, defaults={"copies": 2}))["task"]["id"]
        only_on_nas = (await add(nas, other, name="later"))["task"]["id"]

        async def has_two_keepers() -> bool:
            [group] = await cluster.tasks([shared], by=laptop)
            return len(group["group"]["keepers"]) == 2 and stored(laptop, model) == MODEL

        await until(has_two_keepers, "the laptop has the second copy")
        await Cluster([laptop]).finished([only_on_nas])
        await nas.kill()

        alone = await add(laptop, other)
        assert (alone["created"], keepers(alone), stored(laptop, other)) == (True, [laptop.name], MODEL)
        assert alone["task"]["id"] != only_on_nas

        assert await laptop.recover() == 200
        await Cluster([laptop]).leader()
        later_copy = await add(laptop, other, name="later")
        assert (later_copy["task"]["id"], later_copy["new_keepers"]) == (only_on_nas, [laptop.name])
        assert unsalted_files_in(laptop.downloads / "later") == MODEL

        status, body = await laptop.call("DELETE", f"/nodes/{nas.name}?force=true")
        assert status == 200, body
        model.commit(later := MODEL | {"shard": b"new"})
        again = await add(laptop, model)
        assert (again["task"]["id"], keepers(again), stored(laptop, model)) == (shared, [laptop.name], later)


async def test_model_of_a_removed_keeper_is_downloaded_again(tmp_path: Path, model: Hub) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster:
        nas, laptop = cluster.nodes
        group = (await add(laptop, model))["task"]["id"]
        await laptop.stop()
        assert (await nas.call("DELETE", f"/nodes/{laptop.name}?force=true"))[0] == 200
        _, preview = await nas.post("/groups/preview", request_for(model))
        assert preview["group"] is None, "adding the link makes a download of its own"
        synced = await completed(nas, f"/groups/{group}/sync", {})
        assert (keepers(synced), stored(nas, model)) == ([nas.name], MODEL)


@pytest.mark.parametrize("field", ["deliver_to", "copies"])
async def test_second_download_into_a_folder_is_refused(cluster: Cluster, model: Hub, field: str) -> None:
    nas, laptop = cluster.nodes
    first = await add(nas, model, include=["*Q8*", "*.json"])
    second = await add(laptop, model, include=["*Q4*", "*.json"], defaults=HERE)
    model.commit(updated := MODEL | {"config.json": b"{1}"})
    everywhere = request_for(model, include=["*.json", "*Q4*"], replace=True, defaults={field: "all"})
    status, refusal = await nas.post("/groups", everywhere)
    assert (status, second["task"]["id"] in refusal["detail"]) == (409, True)
    assert [stored(nas, model), stored(laptop, model)] == [CONFIG | Q8, CONFIG | Q4]

    await nas.call("DELETE", f"/tasks/{second['task']['id']}")
    both = await completed(nas, "/groups", everywhere)
    assert (both["task"]["id"], keepers(both)) == (first["task"]["id"], [nas.name, laptop.name])
    assert [stored(nas, model), stored(laptop, model)] == [updated, updated]
