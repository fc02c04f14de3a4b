"""The mirror has one download for a model, and its commits work without the internet: for programs, and for `add`."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from ariacluster.domain.task_spec import MAX_COMMITS
from tests.integration.files.steps import SHARED_NODES, ask, completed, edit, user_files, verify
from tests.integration.models.hub_mirror_steps import (
    WEIGHTS,
    add_model,
    assert_sent_once,
    configure,
    fetch,
    new_bytes,
    new_model,
    request,
    resolve,
    settled,
    tasks,
    upstream,
)
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import Hub
from tests.support.waiting import until

pytestmark = [*SHARED_NODES, pytest.mark.own_access, pytest.mark.slow]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("commits"), 2) as made:
        await configure(made, retry_delay=0.05)
        yield made


async def recorded(cluster: Cluster, commit: str) -> Any:
    """Wait until all nodes show a download of the mirror at this commit, and return it once it is completed."""

    async def is_shown() -> bool:
        lists = [await tasks(node) for node in cluster.nodes]
        return all(any(task["group"]["revision"] == commit for task in shown) for shown in lists)

    await until(is_shown, "the commit is recorded")
    return next(task for task in await settled(cluster) if task["group"]["revision"] == commit)


async def commit_of_main(node: Node, served: Hub) -> str:
    return str(json.loads((await request(node, f"api/models/{served.repository}")).body)["sha"])


async def test_commits_share_one_download_and_a_branch_leads_to_its_last_one(cluster: Cluster) -> None:
    first, second = cluster.nodes
    async with upstream(cluster, model := new_model(20_000)) as served:
        older = served.sha()
        await fetch(first, served, WEIGHTS)
        await recorded(cluster, older)
        newer = served.commit(model | {"README.md": b"new"})
        await fetch(second, served, WEIGHTS)
        task = await recorded(cluster, newer)
        # This node still remembers that the branch has led to the older commit.
        await fetch(first, served, "config.json", older)
        assert len(await settled(cluster)) == 1
        assert files_in(Path(task["locations"][0]["path"])).keys() == {
            f"{older[:8]}/{WEIGHTS}",
            f"{older[:8]}/config.json",
        }
        assert (await first.call("POST", f"/groups/{task['id']}/sync", {}))[0] == 400
        served.is_offline = True
        assert await commit_of_main(first, served) == newer
        assert await fetch(first, served, WEIGHTS) == model[WEIGHTS]
    assert_sent_once(served, {WEIGHTS: model[WEIGHTS]})


async def test_commit_of_a_removed_download_is_recorded_without_files(cluster: Cluster) -> None:
    first, second = cluster.nodes
    async with upstream(cluster, model := new_model(20_000)) as served:
        own = await add_model(cluster, served, exclude=["tokenizer.json"])
        await fetch(first, served, WEIGHTS)
        assert len(await settled(cluster)) == 1
        await ask(first, "DELETE", f"/tasks/{own['id']}")
        await fetch(first, served, WEIGHTS)
        task = await recorded(cluster, served.sha())
        assert task["group"]["file_count"] == 0
        served.is_offline = True
        assert await fetch(second, served, "config.json") == model["config.json"]
        assert (await request(second, resolve(served, "tokenizer.json"), "HEAD")).status == 503
        served.is_offline = False
        await fetch(second, served, "tokenizer.json")
        assert [(now["id"], now["group"]["file_count"]) for now in await settled(cluster)] == [(task["id"], 1)]
    assert_sent_once(served, model)


async def test_tidying_the_list_leaves_the_download_of_the_mirror(cluster: Cluster) -> None:
    first, second = cluster.nodes
    async with upstream(cluster, new_model(20_000)) as served:
        await fetch(first, served, WEIGHTS)
        task = await recorded(cluster, served.sha())
        ran = await ariacluster("rm", "--status", "completed", "--yes", url=first.address)
        assert ran.code == 0 and "1 download of the mirror" in ran.err, ran.err
        assert [listed["id"] for listed in await tasks(first)] == [task["id"]]
        await ask(first, "POST", f"/tasks/{task['id']}/copy", {"node": second.name})
        await settled(cluster)
        await ariacluster("rm", "--status", "completed", "--yes", url=first.address)
        assert not await tasks(first)


@pytest.mark.parametrize("is_read_first", [True, False])
async def test_model_is_served_offline_after_the_list_was_tidied(cluster: Cluster, is_read_first: bool) -> None:
    first, second = cluster.nodes
    async with upstream(cluster, model := new_model(20_000)) as served:
        if is_read_first:
            await fetch(first, served, WEIGHTS)
            await recorded(cluster, served.sha())
        await add_model(cluster, served, defaults={"node": first.name})
        if not is_read_first:
            await fetch(first, served, WEIGHTS)

        async def has_one_row() -> bool:
            return len(await tasks(first)) == 1

        await until(has_one_row, "only the user's download is listed")
        served.is_offline = True
        await ariacluster("rm", "--status", "completed", "--yes", url=first.address)
        await until(has_one_row, "the mirror has recorded the commit")
        await recorded(cluster, served.sha())
        for path in ("config.json", WEIGHTS):
            assert await fetch(second, served, path) == model[path]


async def test_edited_file_of_the_mirror_gets_no_advice_to_sync(cluster: Cluster) -> None:
    first, _ = cluster.nodes
    async with upstream(cluster, model := new_model(20_000)) as served:
        await fetch(first, served, WEIGHTS)
        task = await recorded(cluster, served.sha())
        [path] = first.downloads.glob(f"hf-mirror/**/{task['name']}/*/{WEIGHTS}")
        edit(path)
        assert (await verify(first, task))["reason_code"] == "copy.kept_by_hub_mirror"
        assert await fetch(first, served, WEIGHTS) == model[WEIGHTS]


async def test_commit_without_a_tree_calls_no_file_missing(cluster: Cluster) -> None:
    first, second = cluster.nodes
    async with upstream(cluster, model := {"onnx/a": new_bytes(10), "b": b"b"}) as served:
        added = await ask(first, "POST", "/groups", {"url": f"hf://{served.repository}/onnx"})
        await completed(second, added["task"])
        served.is_offline = True
        assert await fetch(second, served, "onnx/a") == model["onnx/a"]
        paths = [resolve(served, "b"), resolve(served, "b", served.sha()), f"api/models/{served.repository}/tree/main"]
        assert {(await request(second, path)).error for path in paths} == {(503, "")}


async def test_listing_does_not_grow_with_the_commits(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with upstream(cluster, model := new_model(20_000)) as served:
        await fetch(node, served, "config.json")
        for _ in range(MAX_COMMITS + 6):
            commit = served.commit(model | {"README.md": (readme := new_bytes(10))})
            assert await fetch(node, served, "README.md") == readme
            task = await recorded(cluster, commit)
        assert await fetch(node, served, "config.json") == model["config.json"]
        files = (await ask(node, "GET", f"/tasks/{task['id']}/files"))["files"]
        assert max(file["index"] for file in files) <= MAX_COMMITS + 3
        folder = Path(task["locations"][0]["path"])
        await until(lambda: len(user_files(folder)) == len(files), "old files are gone")
    assert_sent_once(served, {"config.json": model["config.json"]})


async def test_mirror_adds_no_file_to_a_download_that_a_user_has_copied(cluster: Cluster) -> None:
    first, second = cluster.nodes
    async with upstream(cluster, model := new_model(20_000)) as served:
        await fetch(first, served, WEIGHTS)
        copied = await recorded(cluster, served.sha())
        await ask(first, "POST", f"/tasks/{copied['id']}/copy", {"node": second.name})
        for path in ("config.json", "tokenizer.json", WEIGHTS):
            assert await fetch(first, served, path) == model[path]
        counts = {task["id"] == copied["id"]: task["group"]["file_count"] for task in await settled(cluster)}
    assert counts == {True: 1, False: 2}


async def test_add_delivers_a_download_without_the_internet(cluster: Cluster) -> None:
    _, second = cluster.nodes
    async with upstream(cluster, model := new_model()) as served:
        own = await add_model(cluster, served)
        served.is_offline = True
        ran = await ariacluster("add", f"hf://{served.repository}", "--deliver-to", "here", url=second.address)
        assert ran.code == 0 and served.sha()[:8] in ran.out + ran.err, ran.err
        await settled(cluster)
        assert files_in(second.downloads / own["name"]) == model
        assert await commit_of_main(second, served) == served.sha()


async def test_add_takes_the_commit_of_the_mirror_and_names_what_is_absent(cluster: Cluster) -> None:
    first, second = cluster.nodes
    async with upstream(cluster, model := new_model()) as served:
        for path in (WEIGHTS, "config.json"):
            await fetch(first, served, path)
        await recorded(cluster, served.sha())
        served.is_offline = True
        link = f"hf://{served.repository}"
        changes = (await ask(second, "POST", "/groups/preview", {"url": link}))["changes"]
        absent = ["pooling/é #?%41+.json", "tokenizer.json"]
        assert (changes["stored_commit"], changes["absent"]["paths"]) == (served.sha(), absent)
        added = await ask(second, "POST", "/groups", {"url": link, "exclude": ["pooling", "tokenizer.json"]})
        assert not added["changes"]["absent"]["count"]
        task = await completed(second, added["task"])
        assert files_in(second.downloads / task["name"]) == {path: model[path] for path in model.keys() - absent}
        assert (await second.call("POST", "/groups", {"url": link, "hub": f"{served.site.url}/other"}))[0] == 422
