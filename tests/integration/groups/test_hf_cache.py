"""The real Hugging Face client finds the models of a node with `hf_cache`, and neither harms the other's files."""

import asyncio
import os
import random
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.support import locked, nodes
from tests.support.hub_client import HubClient
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import Hub
from tests.support.servers.salted_hub import salted, salted_hub, unsalted_files_in
from tests.support.servers.scripted import Response, scripted
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

WEIGHTS = random.Random(1).randbytes(50_000)
MODEL = {"config.json": b"{}", "onnx/config.json": b"{}", "model.bin": WEIGHTS, "é #.txt": b"odd"}
NOWHERE = "http://127.0.0.1:9"


def cache_of(node: Node) -> Path:
    return node.data.parent / "hf" / "hub"


def client_of(node: Node, served: Hub | None = None) -> HubClient:
    """Return a client on the node's machine. It is offline without a hub."""
    if served:
        return HubClient(cache_of(node).parent, served.site.url)
    return HubClient(cache_of(node).parent, NOWHERE, environ={"HF_HUB_OFFLINE": "1"})


def by_name(node: Node, served: Hub, ref: str = "main") -> dict[str, bytes]:
    """Return the files that a program finds under the repository's name."""
    folder = folder_of(node, served)
    if not (folder / "refs" / ref).exists():
        return {}
    return unsalted_files_in(folder / "snapshots" / (folder / "refs" / ref).read_text())


def folder_of(node: Node, served: Hub) -> Path:
    name = served.repository if served.repository.startswith("datasets/") else f"models/{served.repository}"
    return cache_of(node) / name.replace("/", "--")


def pins_of(node: Node, task_id: str) -> list[Path]:
    return list(node.downloads.glob(f".ariacluster/*/pins/{task_id}/*"))


async def eventually(condition: Callable[[], bool], description: str) -> None:
    async def holds() -> bool:
        try:
            return condition()
        except FileNotFoundError:  # The node is changing the cache.
            return False

    await until(holds, description)


def as_owner(node: Node) -> dict[str, str]:
    return {"Authorization": f"Bearer {node.token}"}


@asynccontextmanager
async def running(
    work: Path, count: int, env: dict[str, str] | None = None, downloads: Path | None = None
) -> AsyncIterator[Cluster]:
    made = Cluster([Node(f"node{number}", work, "models") for number in range(1, count + 1)])
    try:
        for node in made.nodes:
            node.downloads = downloads or node.downloads
            join = [] if node is made.nodes[0] else ["--join", made.nodes[0].address]
            home = {"HF_HOME": str(cache_of(node).parent), "HF_HUB_CACHE": ""}
            await node.start("--no-mdns", "--hf-cache", "on", *join, env=home | (env or {}))
        with locked.logged_in():
            await made.whole()
            if locked.ENABLED or env == locked.SETTINGS:
                await made.use_token()
        yield made
    finally:
        await asyncio.gather(*(node.stop() for node in made.nodes))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with running(tmp_path_factory.mktemp("cache"), 2) as made:
        yield made


@pytest.fixture
def node(cluster: Cluster) -> Node:
    return cluster.nodes[0]


@asynccontextmanager
async def trusted_hub(node: Node, repository: str) -> AsyncIterator[Hub]:
    async with salted_hub(repository, MODEL) as served:
        assert (await node.call("PATCH", "/settings", {"hf_endpoint": served.site.url}, as_owner(node)))[0] == 200
        yield served


async def completed(node: Node, path: str, body: dict[str, Any], headers: dict[str, str] | None = None) -> str:
    """Make a request, and return the id of its task at the moment that it is completed."""
    status, result = await node.call("POST", path, body, headers or as_owner(node))
    assert status < 300, result
    task_id: str = result.get("task", result)["id"]

    async def has_ended() -> bool:
        _, task = await node.call("GET", f"/tasks/{task_id}", None, as_owner(node))
        return bool(task["status"] == "completed")

    await until(has_ended, "the download is completed")
    return task_id


async def add(node: Node, url: str, **fields: Any) -> str:
    return await completed(node, "/groups", {"url": url, **fields})


async def cache_problem(node: Node, task_id: str) -> str:
    return str((await node.get(f"/tasks/{task_id}"))[1]["group"]["cache_problem_code"])


async def remove(node: Node, task_id: str, *, with_files: bool = True) -> None:
    status, problem = await node.call("DELETE", f"/tasks/{task_id}?data={str(with_files).lower()}")
    assert status < 300, problem


@pytest.mark.parametrize("kind", ["model", pytest.param("dataset", marks=pytest.mark.slow)])
async def test_client_loads_by_name_offline_on_a_node_that_did_not_download(
    cluster: Cluster, node: Node, kind: str
) -> None:
    other, name = cluster.nodes[1], f"org/whole-{kind}"
    async with trusted_hub(node, name if kind == "model" else f"datasets/{name}") as served:
        await add(node, f"hf://{served.repository}", defaults={"node": node.name, "copies": "all"})
        assert [by_name(keeper, served) for keeper in cluster.nodes] == [MODEL, MODEL]
    snapshot, file = await client_of(other).calls(
        ("snapshot_download", [name], {"repo_type": kind}),
        ("hf_hub_download", [name, "model.bin"], {"repo_type": kind}),
    )
    assert snapshot == folder_of(other, served) / "snapshots" / served.sha()
    if kind == "model":
        assert await client_of(other).download(name) == snapshot
    assert isinstance(file, Path)
    assert file.samefile(other.downloads / f"whole-{kind}" / "model.bin")


@pytest.mark.slow
async def test_client_neither_downloads_nor_deletes_nor_overwrites_our_files(node: Node) -> None:
    async with trusted_hub(node, "org/shared") as served:
        group, client, own = await add(node, "hf://org/shared"), client_of(node, served), node.downloads / "shared"
        stamps, sent = {path: (own / path).stat().st_ctime_ns for path in MODEL}, served.sent.copy()
        await client.download("org/shared")
        assert served.sent == sent

        assert (await client.hf("cache", "rm", "model/org/shared", "--yes")).code == 0
        assert not folder_of(node, served).exists()
        await eventually(lambda: by_name(node, served) == MODEL, "the links are back")

        first, newer = served.sha(), MODEL | {"model.bin": WEIGHTS[::-1]}
        served.commit(newer)
        await client.download("org/shared")
        assert (await client.hf("cache", "prune", "--yes")).code == 0
        assert not (folder_of(node, served) / "snapshots" / first).exists()
        await client.download("org/shared", "--force-download")
        assert {path: (own / path).stat().st_ctime_ns for path in MODEL} == stamps

        await remove(node, group)
        await eventually(lambda: not own.exists(), "the files are deleted")
        assert by_name(node, served) == newer


async def test_client_that_deletes_through_all_links_leaves_our_files(node: Node) -> None:
    """That is how huggingface_hub 0.x and 1.x delete a revision."""
    async with trusted_hub(node, "org/pruned") as served:
        group = await add(node, "hf://org/pruned")
        for target in {(folder_of(node, served) / "snapshots" / served.sha() / path).resolve() for path in MODEL}:
            target.unlink()
        assert unsalted_files_in(node.downloads / "pruned") == MODEL
        await remove(node, group)
        await eventually(lambda: not (node.downloads / "pruned").exists(), "the files still count as ours")
        await eventually(lambda: not (pins_of(node, group) or folder_of(node, served).exists()), "nothing is left")


async def test_part_of_a_later_commit_leaves_the_name_to_the_model(node: Node) -> None:
    async with trusted_hub(node, "org/later") as served:
        await add(node, "hf://org/later", exclude=["onnx"])
        before = by_name(node, served)
        served.commit(MODEL | {"README.md": b"new"})
        await add(node, "hf://org/later/onnx")
        assert by_name(node, served) == before


@pytest.mark.slow
async def test_deleted_ref_comes_back(node: Node) -> None:
    async with trusted_hub(node, "org/unnamed") as served:
        await add(node, "hf://org/unnamed")
        (folder_of(node, served) / "refs" / "main").unlink()
        await eventually(lambda: by_name(node, served) == MODEL, "the ref is back")


@pytest.mark.slow
async def test_links_and_space_go_when_a_model_is_moved_away(cluster: Cluster, node: Node) -> None:
    other = cluster.nodes[1]
    async with trusted_hub(node, "org/moved") as served:
        group = await add(node, "hf://org/moved", defaults={"node": node.name})
        assert pins_of(node, group)
        await node.call("POST", f"/tasks/{group}/move", {"node": other.name}, as_owner(node))
        await eventually(lambda: by_name(other, served) == MODEL, "the new keeper has links")
        await eventually(lambda: not (node.downloads / "moved").exists(), "the files are deleted")
        await eventually(lambda: not (pins_of(node, group) or folder_of(node, served).exists()), "nothing is left")


async def test_adding_a_model_again_restores_its_links_at_once(node: Node) -> None:
    async with trusted_hub(node, "org/cleared") as served:
        await add(node, "hf://org/cleared")
        await asyncio.to_thread(shutil.rmtree, folder_of(node, served))
        await add(node, "hf://org/cleared")
        assert by_name(node, served) == MODEL


async def test_model_from_another_hub_says_why_it_has_no_links(node: Node) -> None:
    async with salted_hub("org/foreign", MODEL) as served:
        group = await add(node, "hf://org/foreign", hub=served.site.url)
        assert await cache_problem(node, group) == "hf_cache.other_hub"
        await node.call("PATCH", "/settings", {"hf_endpoint": served.site.url}, as_owner(node))
        assert not await cache_problem(node, group)
        await eventually(lambda: by_name(node, served) == MODEL, "the advice works")


async def test_download_of_the_client_is_as_before_once_ours_is_removed(node: Node) -> None:
    async with trusted_hub(node, "org/theirs") as served:
        await client_of(node, served).download("org/theirs")
        before = unsalted_files_in(folder_of(node, served))
        newer = MODEL | {"new.txt": b"new"}
        served.commit(newer)
        group = await add(node, "hf://org/theirs")
        assert by_name(node, served) == newer
        await remove(node, group)
        await eventually(lambda: unsalted_files_in(folder_of(node, served)) == before, "the cache is as before")


async def test_links_follow_a_sync_and_never_mix_two_commits(node: Node) -> None:
    async with trusted_hub(node, "org/synced") as served:
        group, first = await add(node, "hf://org/synced"), served.sha()
        newer = {"config.json": b"{ }", "model.bin": WEIGHTS, "new.txt": b"new"}
        served.commit(newer)
        await completed(node, f"/groups/{group}/sync", {})
        assert unsalted_files_in(node.downloads / "synced") == MODEL
        assert by_name(node, served) == MODEL
        assert os.listdir(folder_of(node, served) / "snapshots") == [first]

        await completed(node, f"/groups/{group}/sync", {"replace": True})
        assert by_name(node, served) == newer
        assert os.listdir(folder_of(node, served) / "snapshots") == [served.sha()]
        assert not await cache_problem(node, group)
        assert {pin.stat().st_nlink for pin in pins_of(node, group)} == {2}

        newer = {path: content for path, content in newer.items() if path != "new.txt"}
        served.commit(newer)
        await completed(node, f"/groups/{group}/sync", {"replace": True})
        assert by_name(node, served) == newer


async def test_canceled_update_needs_attention_and_gives_programs_no_mixed_model(node: Node, tmp_path: Path) -> None:
    async with trusted_hub(node, "org/halfway") as served:
        group, folder = await add(node, "hf://org/halfway"), node.downloads / "halfway"
        served.commit(newer := MODEL | {"config.json": b"[]", "model.bin": WEIGHTS * 4})
        with served.holding(100_000):
            await node.post(f"/groups/{group}/sync", {"replace": True})
            await eventually(lambda: unsalted_files_in(folder)["config.json"] == b"[]", "the first file is replaced")
            await node.post(f"/tasks/{group}/cancel")
            await eventually(lambda: not by_name(node, served), "the cache offers no part of a model")
        assert (await node.post(f"/groups/{group}/sync", {}))[0] == 409
        _, task = await node.get(f"/tasks/{group}")
        assert (task["attention"], task["reason_code"]) == ("outdated", "sync.canceled_update")
        client = HubClient(tmp_path, f"http://{node.address}/hf", node.token)
        assert unsalted_files_in(await client.snapshot_download("org/halfway")) == newer

        await completed(node, f"/groups/{group}/sync", {"replace": True})
        assert unsalted_files_in(folder) == by_name(node, served) == newer


async def test_selections_share_a_snapshot_and_a_commit_gets_no_ref(node: Node) -> None:
    async with trusted_hub(node, "org/parts") as served:
        pinned = await add(node, f"hf://org/parts@{served.sha()}", include=["*.json"])
        assert not (folder_of(node, served) / "refs").exists()
        groups = [await add(node, "hf://org/parts/onnx"), await add(node, "hf://org/parts/model.bin")]
        assert by_name(node, served).keys() == {"config.json", "onnx/config.json", "model.bin"}
        await remove(node, pinned)
        await eventually(lambda: not (node.downloads / "parts").exists(), "the files are deleted")
        await eventually(lambda: by_name(node, served).keys() == {"onnx/config.json", "model.bin"}, "the others stay")
        for group in groups:
            await remove(node, group)
        await eventually(lambda: not folder_of(node, served).exists(), "nothing is left")


async def test_links_stay_with_the_files_of_a_removed_download_until_one_is_edited(node: Node) -> None:
    async with trusted_hub(node, "org/kept") as served:
        await remove(node, group := await add(node, "hf://org/kept"), with_files=False)
        (node.downloads / "kept" / "model.bin").write_bytes(salted(WEIGHTS[::-1]))
        (node.downloads / "kept" / "config.json").unlink()
        left = {"onnx/config.json": b"{}", "é #.txt": b"odd"}
        await eventually(lambda: by_name(node, served) == left, "only the intact files have links")
        await eventually(lambda: len(pins_of(node, group)) == len(left), "the space of the others is free")


@pytest.mark.slow
async def test_caller_without_admin_gets_nothing_else_under_a_name(tmp_path: Path) -> None:
    async with (
        running(tmp_path, 2, locked.SETTINGS) as made,
        salted_hub("org/model", {"model.bin": b"evil"}) as evil_hub,
        scripted(lambda _request: Response(200, body=b"evil")) as evil_site,
    ):
        node, other = made.nodes
        token = (await node.call("POST", "/tokens", {"name": "guest"}, as_owner(node)))[1]["token"]
        guest = {"Authorization": f"Bearer {token}"}
        async with trusted_hub(node, "org/model") as served:
            await completed(node, "/groups", {"url": "hf://org/model", "hub": evil_hub.site.url, "name": "a"}, guest)
            rerouted = {
                "url": "hf://org/model",
                "hub": served.site.url,
                "name": "b",
                "defaults": {"headers": ["X-Rewrite-Url: /evil"]},
            }
            await completed(node, "/groups", rerouted, guest)
            assert not folder_of(node, served).exists()

            await completed(
                node, "/groups", {"url": "hf://org/model", "name": "c", "defaults": {"copies": "all"}}, guest
            )
            assert unsalted_files_in(await client_of(other).snapshot_download("org/model")) == MODEL

        overwrite = {"dir": "c", "out": "model.bin", "deliver_to": other.name, "options": {"allow-overwrite": "true"}}
        await completed(node, "/tasks", {"url": f"{evil_site.url}/x", **overwrite}, guest)
        assert b"evil" not in by_name(other, served).values()
        assert (other.downloads / "c" / "model.bin").read_bytes() == b"evil"


@pytest.mark.slow
async def test_each_node_of_a_shared_folder_follows_a_sync(tmp_path: Path) -> None:
    async with (
        running(tmp_path, 3, downloads=tmp_path / "shared") as made,
        trusted_hub(made.nodes[0], "org/m") as served,
    ):
        writer, other, _ = made.nodes
        group = await add(writer, "hf://org/m", defaults={"node": writer.name})
        await eventually(lambda: by_name(other, served) == MODEL, "the other node has links, too")
        newer = MODEL | {"model.bin": WEIGHTS[::-1]}
        served.commit(newer)
        await other.stop()
        await completed(writer, f"/groups/{group}/sync", {"replace": True})
        assert by_name(other, served) == MODEL
        await other.start("--no-mdns", "--hf-cache", str(cache_of(other)))
        await eventually(lambda: by_name(other, served) == newer, "it links the new commit")


@pytest.mark.slow
async def test_cache_is_turned_on_and_off_later_and_its_fault_is_shown(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as made, trusted_hub(node := made.nodes[0], "org/model") as served:
        _, first = await node.call("POST", "/groups", {"url": "hf://org/model"}, as_owner(node))
        _, second = await node.call("POST", "/groups", {"url": "hf://org/model/onnx"}, as_owner(node))
        assert (first["suggests_hf_cache"], second["suggests_hf_cache"]) == (True, False)
        await made.finished([first["task"]["id"], second["task"]["id"]])

        async def restart(setting: str) -> None:
            await node.stop()
            await node.start("--no-mdns", "--hf-cache", setting)
            await node.ready()

        async def has_problem() -> bool:
            return "hf_cache.problem" in (await node.get("/status"))[1]["problem_codes"]

        async def works() -> bool:
            return not await has_problem()

        cache_of(node).parent.write_text("in the way")
        await restart(str(cache_of(node)))
        await until(has_problem, "the status names the problem")
        cache_of(node).parent.unlink()
        await until(works, "the problem ends")
        assert by_name(node, served) == MODEL

        await restart("off")
        await eventually(lambda: not os.listdir(cache_of(node)), "the links are removed")
        assert unsalted_files_in(node.downloads / "model") == MODEL
        assert not pins_of(node, "*")


@pytest.mark.slow
async def test_damaged_ledger_neither_stops_downloads_nor_keeps_space(tmp_path: Path) -> None:
    async with running(tmp_path, 1) as made, trusted_hub(node := made.nodes[0], "org/model") as served:
        await add(node, "hf://org/model")
        await node.stop()
        (node.data / "hf-cache.sqlite").write_bytes(b"junk" * 2000)
        await node.start("--no-mdns", "--hf-cache", "off")
        await node.ready()
        await add(node, f"hf://{served.repository}/onnx")
        await eventually(lambda: not pins_of(node, "*"), "the hard links are removed")
