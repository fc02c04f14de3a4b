"""Content with a known checksum comes from a disk at home, but a checksum is no permission."""

import asyncio
import hashlib
import secrets
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.integration.files.steps import add, ask, completed, download, edit, stored_on, task_when
from tests.integration.groups.test_hf_cache import folder_of, running
from tests.integration.models.hub_mirror_steps import (
    LARGE,
    WEIGHTS,
    add_model,
    fetch,
    new_bytes,
    new_model,
    request,
    resolve,
    upstream,
)
from tests.support import locked
from tests.support.cli import ariacluster
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import TOKEN, Hub, hub
from tests.support.servers.scripted import Request, Response, file, scripted
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with running(tmp_path_factory.mktemp("content"), 2) as made:
        yield made


def checksum_of(content: bytes) -> str:
    return f"sha-256={hashlib.sha256(content).hexdigest()}"


def link_of(served: Hub, path: str = WEIGHTS) -> str:
    return f"{served.site.url}/{served.repository}/resolve/main/{path}"


def single(content: bytes) -> dict[str, Any]:
    """Return the fields of a single download with this content, in a folder of its own."""
    return {"checksum": checksum_of(content), "dir": secrets.token_hex(4), "force": True}


def model_folder(node: Node, served: Hub, dir: str = "") -> Path:
    return node.downloads / dir / served.repository.partition("/")[2]


def put_blob(node: Node, served: Hub, content: bytes, stored: bytes) -> None:
    blobs = folder_of(node, served) / "blobs"
    blobs.mkdir(parents=True, exist_ok=True)
    (blobs / hashlib.sha256(content).hexdigest()).write_bytes(stored)


async def add_on(node: Node, cluster: Cluster, served: Hub, **fields: Any) -> Any:
    return await add_model(cluster, served, defaults={"node": node.name, **fields})


async def remove(cluster: Cluster, task: Any, query: str = "") -> None:
    await ask(cluster.nodes[0], "DELETE", f"/tasks/{task['id']}{query}")

    async def is_gone() -> bool:
        return all([(await node.get(f"/tasks/{task['id']}"))[0] == 404 for node in cluster.nodes])

    await until(is_gone, "all nodes have removed the task")


async def is_at_home(node: Node, content: bytes) -> bool:
    """Return whether a download gets this content from a link that doesn't have it."""
    async with hub("org/decoy", {}) as decoy:
        decoy.replies[WEIGHTS] = Response(403)  # After a 404, only a file of the same name would stand in.
        task = await ask(
            node, "POST", "/tasks", {"url": link_of(decoy), "node": node.name, "checksum": checksum_of(content)}
        )
        ended = await task_when(node, task, lambda found: found["status"] in ("completed", "failed"), "it has ended")
    await ask(node, "DELETE", f"/tasks/{task['id']}?data=true")
    return bool(ended["status"] == "completed")


async def has_begun(served: Hub) -> None:
    async def sends() -> bool:
        return served.sent[WEIGHTS] > 0

    await until(sends, "the hub sends the weights")


async def waiting(node: Node, task: Any, other: Any) -> None:
    await task_when(node, task, lambda found: other["id"] in (found["reason"] or ""), "it waits for the other download")


@pytest.mark.parametrize("index", [0, 1])
async def test_removed_model_is_copied_instead_of_downloaded(cluster: Cluster, index: int) -> None:
    files, node = new_model(), cluster.nodes[index]
    async with upstream(cluster, files) as served:
        await remove(cluster, await add_on(cluster.nodes[0], cluster, served))
        sent = served.sent.copy()
        task = await add_on(node, cluster, served, dir="again")
        assert (task["internet_bytes"], task["home_bytes"]) == (0, task["total_bytes"])
        assert served.sent == sent
        assert files_in(model_folder(node, served, "again")) == files
        assert not (model_folder(node, served, "again") / WEIGHTS).samefile(
            model_folder(cluster.nodes[0], served) / WEIGHTS
        )


async def test_rollback_takes_the_weights_that_an_update_has_moved_aside(cluster: Cluster) -> None:
    files, node = new_model(), cluster.nodes[0]
    async with upstream(cluster, files) as served:
        task = await add_on(node, cluster, served)
        for commit in ({"other.bin": new_bytes(100)}, files):
            served.commit(commit)
            served.sent.clear()
            await ask(node, "POST", f"/groups/{task['id']}/sync", {"replace": True})
            await completed(node, task)
        assert files_in(model_folder(node, served)) == files
        assert not served.sent[WEIGHTS]
    assert files_in(Path(f"{model_folder(node, served)}.superseded"))[WEIGHTS] == files[WEIGHTS]


async def test_content_that_a_model_has_twice_is_downloaded_once(cluster: Cluster) -> None:
    files, node = dict.fromkeys(["a.bin", "b.bin"], new_bytes(LARGE)), cluster.nodes[0]
    async with upstream(cluster, files) as served:
        await add_on(node, cluster, served)
        assert files_in(model_folder(node, served)) == files
        assert served.sent.total() < 1.01 * LARGE


async def test_single_files_and_models_share_content(cluster: Cluster) -> None:
    files, (first, second) = new_model(), cluster.nodes
    async with upstream(cluster, files) as served:
        # Only the delivered copy stays, so that one must know its checksum.
        task = await download(first, link_of(served), deliver_to=second.name, **single(files[WEIGHTS]))
        assert (task["internet_bytes"], task["home_bytes"]) == (LARGE, 0)
        await stored_on(task, second)
        await remove(cluster, task)
        # The count begins here, because a fast server sends more than a download with several connections takes.
        served.sent.clear()
        await add_on(first, cluster, served)
        task = await download(second, link_of(served, "tokenizer.json"), **single(files["tokenizer.json"]))
        assert cluster.path(task).name == "tokenizer.json"
        assert (task["internet_bytes"], task["home_bytes"]) == (0, task["total_bytes"])
        assert cluster.path(task).read_bytes() == files["tokenizer.json"]
        assert not served.sent[WEIGHTS]
        assert served.sent["tokenizer.json"] < 1.01 * len(files["tokenizer.json"])


async def test_damaged_blob_and_edited_file_give_way_to_an_intact_blob(cluster: Cluster) -> None:
    files, (first, second) = new_model(), cluster.nodes
    async with upstream(cluster, files) as served:
        task = await download(first, link_of(served), **single(files[WEIGHTS]))
        edit(cluster.path(task), keep_time=True)
        put_blob(first, served, files[WEIGHTS], new_bytes(LARGE))
        put_blob(second, served, files[WEIGHTS], files[WEIGHTS])
        served.sent.clear()
        await add_on(first, cluster, served)
        assert files_in(model_folder(first, served)) == files
        assert not served.sent[WEIGHTS]


async def test_users_file_at_the_destination_is_taken(cluster: Cluster) -> None:
    files, node = new_model(), cluster.nodes[0]
    async with upstream(cluster, files) as served:
        model, alone = model_folder(node, served) / WEIGHTS, node.downloads / "own" / "tokenizer.json"
        for path in (model, alone):
            path.parent.mkdir()
            path.write_bytes(files[path.name])
        task = await download(node, link_of(served, alone.name), **single(files[alone.name]) | {"dir": "own"})
        await remove(cluster, await add_on(node, cluster, served), "?data=true")
        assert cluster.path(task) == alone
        await remove(cluster, task, "?data=true")
        await asyncio.sleep(1)
        assert files_in(alone.parent) == {alone.name: files[alone.name]}
        assert not served.sent[WEIGHTS]
        assert served.sent[alone.name] < 100
        assert model.read_bytes() == files[WEIGHTS]


async def test_users_files_on_the_target_are_not_downloaded(cluster: Cluster) -> None:
    files, (first, second) = new_model(), cluster.nodes
    async with upstream(cluster, files) as served:
        (folder := model_folder(second, served)).mkdir()
        (folder / WEIGHTS).write_bytes(files[WEIGHTS])
        await add_on(first, cluster, served, deliver_to=second.name)
        assert not served.sent[WEIGHTS]
        assert files_in(folder) == files


@pytest.fixture
def logged_in() -> Iterator[None]:
    with locked.logged_in():
        yield


@pytest.mark.usefixtures("logged_in")
async def test_locked_cluster_takes_only_users_files_that_the_hub_would_send(tmp_path: Path) -> None:
    files = {name: new_bytes(20_000) for name in ("here", "there", "private here", "private there")}
    async with running(tmp_path, 2, locked.SETTINGS) as cluster, upstream(cluster, files) as served:
        first, second = cluster.nodes
        served.replies = {name: Response(404) for name in files if "private" in name}
        for name, content in files.items():
            (folder := model_folder(second if "there" in name else first, served)).mkdir(exist_ok=True)
            (folder / name).write_bytes(content)
        added = await ask(
            first, "POST", "/groups", {"url": f"hf://{served.repository}", "defaults": {"node": first.name}}
        )
        task = await task_when(first, added["task"], lambda found: found["status"] == "failed", "it has failed")
        assert task["completed_bytes"] == 40_000
        assert not served.sent.total()


async def test_private_content_is_offered_only_while_it_is_listed(cluster: Cluster) -> None:
    files, (first, second) = new_model(), cluster.nodes
    async with upstream(cluster, files) as served:
        defaults = {"node": first.name, "headers": [f"Authorization: {TOKEN}"]}
        served.is_gated = True
        private = await add_model(cluster, served, hub=served.site.url, defaults=defaults)
        served.is_gated = False
        assert await is_at_home(second, files[WEIGHTS])
        # These two have no secret, but their files come from the private download.
        copies = [await add_on(second, cluster, served, dir="copy")]
        copies.append(await download(second, link_of(served), **single(files[WEIGHTS])))
        for task in (private, *copies):
            await remove(cluster, task)
        assert not await is_at_home(second, files[WEIGHTS])


async def test_public_model_is_public_although_a_token_was_sent(cluster: Cluster) -> None:
    files, (first, second) = new_model(), cluster.nodes
    async with upstream(cluster, files) as served:
        defaults = {"node": first.name, "headers": [f"Authorization: {TOKEN}"]}
        await remove(cluster, await add_model(cluster, served, hub=served.site.url, defaults=defaults))
        assert await is_at_home(second, files[WEIGHTS])


async def test_blobs_of_gated_and_unknown_repositories_stay_private(cluster: Cluster) -> None:
    content, (first, second) = new_bytes(1000), cluster.nodes
    async with upstream(cluster, {}) as served:
        served.is_gated = True
        put_blob(first, served, content, content)
        put_blob(first, Hub("org/private"), content, content)
        assert not await is_at_home(second, content)


async def test_model_waits_for_the_hub_mirrors_download(cluster: Cluster) -> None:
    files, (first, second) = new_model(), cluster.nodes
    async with upstream(cluster, files) as served:
        with served.holding(LARGE // 2):
            reading = asyncio.create_task(fetch(first, served, WEIGHTS))
            await has_begun(served)
            [mirrors] = await ask(first, "GET", "/tasks")
            task = (
                await ask(
                    second, "POST", "/groups", {"url": f"hf://{served.repository}", "defaults": {"node": second.name}}
                )
            )["task"]
            await waiting(second, task, mirrors)
        assert await reading == files[WEIGHTS]
        await completed(second, task)
        assert files_in(model_folder(second, served)) == files
        assert served.sent[WEIGHTS] < 1.1 * LARGE


@pytest.mark.parametrize("is_paused", [False, True])
async def test_single_file_waits_only_while_the_other_download_runs(cluster: Cluster, is_paused: bool) -> None:
    files, (first, second) = new_model(), cluster.nodes
    async with upstream(cluster, files) as served:
        with served.holding(LARGE // 2):
            earlier = await add(first, link_of(served), **single(files[WEIGHTS]))
            later = await add(second, link_of(served) + "?download=true", **single(files[WEIGHTS]))
            await waiting(second, later, earlier)
            if is_paused:
                await ask(first, "POST", f"/tasks/{earlier['id']}/pause")
        assert cluster.path(await completed(second, later)).read_bytes() == files[WEIGHTS]
        assert is_paused or served.sent[WEIGHTS] < 1.1 * LARGE


@pytest.mark.parametrize("is_paused", [False, True])
async def test_mirror_waits_only_while_a_link_to_the_file_downloads(cluster: Cluster, is_paused: bool) -> None:
    files, (first, second) = new_model(), cluster.nodes
    async with upstream(cluster, files) as served:
        with served.holding(LARGE // 2):
            task = await add(first, link_of(served), options={"split": "1"}, **single(files[WEIGHTS]))
            await task_when(second, task, lambda found: found["status"] == "downloading", "the link downloads")
            reading = asyncio.create_task(fetch(second, served, WEIGHTS))
            await asyncio.sleep(1)
            if is_paused:
                await ask(first, "POST", f"/tasks/{task['id']}/pause")
        assert await reading == files[WEIGHTS]
        assert is_paused or served.sent[WEIGHTS] < 1.1 * LARGE


@pytest.mark.parametrize("kind", ["single", "model", "mirror"])
async def test_nothing_waits_for_a_download_from_another_server(cluster: Cluster, kind: str) -> None:
    files, (first, second) = new_model(), cluster.nodes
    slow_server = scripted(lambda asked: replace(file(asked, files[WEIGHTS]), rate=LARGE // 1000))
    async with upstream(cluster, files) as served, slow_server as slow:
        task = await add(first, f"{slow.url}/weights", options={"split": "1"}, **single(files[WEIGHTS]))
        await task_when(second, task, lambda found: found["completed_bytes"], "the slow server sends")
        if kind == "single":
            await download(second, link_of(served), **single(files[WEIGHTS]))
        elif kind == "model":
            await add_on(second, cluster, served)
        else:
            assert await fetch(second, served, WEIGHTS) == files[WEIGHTS]
        await remove(cluster, task)
    assert served.sent[WEIGHTS] >= LARGE


async def test_checksum_of_another_file_fails_or_names_its_source(cluster: Cluster) -> None:
    old, (first, second) = new_bytes(2000), cluster.nodes
    files = {"/os-12.iso": old, "/os-13.iso": new_bytes(3000), "/os-14.iso": new_bytes(2000)}
    async with scripted(lambda asked: file(asked, files[asked.path])) as server:
        await download(first, f"{server.url}/os-12.iso", **(fields := single(old)))
        options = ("--checksum", checksum_of(old), "--deliver-to", second.name, "--watch")
        larger = await ariacluster("add", f"{server.url}/os-13.iso", *options, url=f"http://{second.address}")
        as_large = await ariacluster("add", f"{server.url}/os-14.iso", *options, url=f"http://{second.address}")
    source = f"{fields['dir']}/os-12.iso on {first.name}"
    assert larger.code == 1 and f"that of {source}" in larger.out
    assert as_large.code == 0 and f"from {source}" in as_large.out


async def test_wrong_answer_to_head_fails_no_right_checksum(cluster: Cluster) -> None:
    content, (first, second) = new_bytes(2000), cluster.nodes
    async with scripted(lambda asked: file(asked, b"?" if asked.method == "HEAD" else content)) as server:
        await download(first, f"{server.url}/a.iso", **single(content))
        assert (await download(second, f"{server.url}/a.iso", **single(content)))["home_bytes"] == len(content)


@pytest.mark.parametrize("to_head", [Response(500), Response(200), Response(200, {"Content-Type": "text/html"}, b"?")])
async def test_useless_answer_to_head_hides_no_other_file(cluster: Cluster, to_head: Response) -> None:
    old, node = new_bytes(2000), cluster.nodes[0]
    files = {"/os-12.iso": old, "/os-13.iso": new_bytes(3000)}
    async with scripted(lambda asked: to_head if asked.method == "HEAD" else file(asked, files[asked.path])) as server:
        await download(node, f"{server.url}/os-12.iso", **single(old))
        [task] = await cluster.finished([(await add(node, f"{server.url}/os-13.iso", **single(old)))["id"]])
    assert task["status"] == "failed" and "os-12.iso" in task["reason"]


async def test_blob_that_is_newer_than_the_hubs_answer_is_not_offered(cluster: Cluster) -> None:
    public, private, node = new_bytes(2000), new_bytes(2000), cluster.nodes[0]
    async with upstream(cluster, {WEIGHTS: public}) as served:
        put_blob(node, served, public, public)
        assert await is_at_home(node, public)
        served.is_gated = True
        put_blob(node, served, private, private)
        assert not await is_at_home(node, private)


async def test_mirror_serves_a_removed_model(cluster: Cluster) -> None:
    async with upstream(cluster, files := new_model()) as served:
        await remove(cluster, await add_on(cluster.nodes[0], cluster, served))
        served.sent.clear()
        for node in cluster.nodes:
            assert await fetch(node, served, WEIGHTS) == files[WEIGHTS]
    assert not served.sent


@pytest.mark.parametrize("headers", [{}, {"Range": "bytes=0-99"}], ids=["whole", "range"])
async def test_mirror_serves_a_cached_blob_only_if_it_is_intact(cluster: Cluster, headers: dict[str, str]) -> None:
    first, second = cluster.nodes
    async with upstream(cluster, files := {"intact": new_bytes(LARGE), "damaged": new_bytes(LARGE)}) as served:
        put_blob(first, served, files["intact"], files["intact"])
        put_blob(first, served, files["damaged"], new_bytes(LARGE))
        for path, content in files.items():
            reply = await request(second, resolve(served, path), headers=headers)
            assert reply.body == content[: 100 if headers else None]
        assert list(served.sent) == ["damaged"]
        served.is_gated = True
        later = served.commit(files)
        assert (await request(second, resolve(served, "intact", later), headers=headers)).error[1] == "GatedRepo"


async def test_search_waits_for_a_slow_hub(cluster: Cluster) -> None:
    async def slowly(request: Request) -> Response:
        await asyncio.sleep(1.7 if "/revision/" in request.path else 0)
        return served.answer(request)

    files, (first, second) = new_model(), cluster.nodes
    async with upstream(cluster, files) as served:
        served.site.script = slowly
        put_blob(second, served, files[WEIGHTS], files[WEIGHTS])
        await add_on(first, cluster, served)
        assert not served.sent[WEIGHTS]
