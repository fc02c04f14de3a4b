"""Models on a laptop that leaves home, and on a NAS whose laptops sleep. A frozen node stands for one that is out of reach."""

import asyncio
import re
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.integration.cluster.test_standalone import add, shown, synced
from tests.support import locked
from tests.support.cli import Ran, ariacluster
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.servers import origin
from tests.support.servers.hub import Hub, hub
from tests.support.servers.scripted import Response
from tests.support.waiting import until

pytestmark = pytest.mark.integration

MODEL = {"config.json": b"{}", "shard-1": b"1" * 4000, "shard-2": b"2" * 4000}
BUSY = Response(503, {"Retry-After": "1"})


@asynccontextmanager
async def home(work: Path, laptops: int) -> AsyncIterator[Cluster]:
    """Run a cluster of a NAS, which comes first, and laptops."""
    members = [Node(name, work, "home") for name in ("nas", *(f"laptop{n}" for n in range(laptops)))]
    async with AsyncExitStack() as stack:
        for node in members:
            role = (
                ["--machine", "server"] if node is members[0] else ["--machine", "laptop", "--join", members[0].address]
            )
            await node.start("--no-mdns", "--node-timeout", "6", "--slots", "3", *role)
            stack.push_async_callback(node.stop)
        await (cluster := Cluster(members)).whole()
        if locked.ENABLED:
            await cluster.use_token()
        yield cluster


@asynccontextmanager
async def frozen(*members: Node) -> AsyncIterator[None]:
    await asyncio.gather(*(node.process.signal_family(signal.SIGSTOP) for node in members))
    try:
        yield
    finally:
        await asyncio.gather(*(node.process.signal_family(signal.SIGCONT) for node in members))


async def run(node: Node, *arguments: str, code: int = 0) -> Ran:
    ran = await ariacluster(*arguments, url=node.address, environ={"HF_TOKEN": "", "HF_ENDPOINT": ""})
    assert ran.code == code, ran
    return ran


async def get(node: Node, model: Hub, *options: str, code: int = 0) -> Ran:
    link = f"hf://{model.repository}"
    return await run(node, "add", link, "--hf-endpoint", model.site.url, "--watch", *options, code=code)


async def begin(node: Node, model: Hub, **defaults: Any) -> str:
    """Add a model whose last file is not to be had yet."""
    model.replies["shard-2"] = BUSY
    _, result = await node.post(
        "/groups", {"url": f"hf://{model.repository}", "hub": model.site.url, "defaults": defaults}
    )
    await until(lambda: "shard-2" in model.resolved, "the download has begun")
    return str(result["task"]["id"])


def stored(node: Node, model: Hub) -> dict[str, bytes]:
    return files_in(node.downloads / model.repository.removeprefix("org/"))


async def test_laptop_on_a_trip_gets_finishes_pauses_and_deletes_its_models(tmp_path: Path) -> None:
    async with home(tmp_path, 1) as cluster, AsyncExitStack() as stack:
        nas, laptop = cluster.nodes
        models = dict.fromkeys(("at-home", "halfway", "paused", "only-here", "both"), MODEL)
        # These two must wait for their hub, so no other model may have their last shard.
        models |= {name: MODEL | {"shard-2": name.encode()} for name in ("halfway", "paused")}
        at_home, halfway, paused, only_here, both = [
            await stack.enter_async_context(hub(f"org/{name}", models[name])) for name in models
        ]
        await get(nas, at_home)
        await get(laptop, only_here)
        await get(nas, both, "--copies", "all")
        halfway_id, paused_id = await begin(laptop, halfway), await begin(laptop, paused)

        async with frozen(nas):
            await get(laptop, at_home)
            assert stored(laptop, at_home) == MODEL
            await run(laptop, "pause", "paused")
            halfway.replies.clear()
            await shown(laptop, halfway_id, "completed")
            assert stored(laptop, halfway) == models["halfway"]
            await run(laptop, "rm", "only-here", "--data", "--yes")
            assert "Those on nas stay" in (await run(laptop, "rm", "both", "--data", "--yes")).out
            await until(lambda: not (stored(laptop, only_here) or stored(laptop, both)), "the files are deleted")

        await synced(laptop)
        await shown(nas, paused_id, "paused")
        await shown(nas, halfway_id, "completed")
        at_home.commit(updated := MODEL | {"config.json": b"{1}", "shard-3": b"3"})
        await get(laptop, at_home, "--replace")
        assert (stored(laptop, at_home), stored(nas, at_home)) == (updated, MODEL)
        await get(nas, both)
        assert (stored(laptop, both), stored(nas, both)) == ({}, MODEL)
        assert "only-here" not in (await run(nas, "ls")).out


@pytest.mark.slow
async def test_nas_finishes_its_model_and_the_waiting_downloads_while_both_laptops_sleep(tmp_path: Path) -> None:
    async with home(tmp_path, 2) as cluster, origin.serving() as server, hub("org/model", MODEL) as model:
        nas, *laptops = cluster.nodes
        model_id = await begin(nas, model, copies="all")
        paths = [f"/bytes/2000000/{number}" for number in range(40)]
        ids = [await add(nas, server.url(path, rate=1000), 201) for path in paths]
        await asyncio.gather(*(shown(nas, task_id, "downloading") for task_id in ids[:6]))
        async with frozen(*laptops):
            _, tasks = await nas.get("/tasks?fresh=false&limit=100")
            away = {task["id"] for task in tasks if task["node_name"] not in (None, "nas") and not task["group"]}
            assert 0 < len(away) < 20
            model.replies.clear()
            for path in paths:
                server.throttle(path, 10**9)
            for task_id in {model_id, *ids} - away:
                await shown(nas, task_id, "completed")
            assert stored(nas, model) == MODEL
        assert {task["status"] for task in await cluster.finished([model_id, *ids])} == {"completed"}
        await until(lambda: all(stored(node, model) == MODEL for node in laptops), "all have it")


@pytest.mark.slow
async def test_model_that_was_added_on_a_trip_and_at_home_is_updated_once_one_is_removed(tmp_path: Path) -> None:
    async with home(tmp_path, 1) as cluster, hub("org/model", MODEL) as model:
        nas, laptop = cluster.nodes
        async with frozen(nas):
            await get(laptop, model)
            await laptop.stop()
        model.commit(second := MODEL | {"config.json": b"{2}"})
        await get(nas, model, "--copies", "all")
        await laptop.start("--no-mdns", "--machine", "laptop")
        await laptop.ready()
        await synced(laptop)
        assert (len((await nas.get("/tasks"))[1]), stored(nas, model)) == (2, second)

        model.commit(third := MODEL | {"config.json": b"{3}", "shard-1": b"3"})
        refused = await get(laptop, model, "--replace", code=1)
        assert (stored(nas, model), stored(laptop, model)) == (second, MODEL)
        [other] = re.findall(r"the download (\w+)", refused.err)
        await run(laptop, "rm", other, "--yes")
        await get(laptop, model, "--replace", "--copies", "all")
        assert (len((await nas.get("/tasks"))[1]), stored(nas, model), stored(laptop, model)) == (1, third, third)
        await run(laptop, "rm", "model", "--data", "--yes")
        await until(lambda: not (stored(nas, model) or stored(laptop, model)), "the files are deleted")


@pytest.mark.slow
async def test_model_that_others_have_too_is_not_updated_on_a_trip(tmp_path: Path) -> None:
    async with home(tmp_path, 1) as cluster, hub("org/model", MODEL) as model:
        nas, laptop = cluster.nodes
        await get(nas, model, "--deliver-to", "all")
        await until(lambda: stored(laptop, model) == MODEL, "the laptop has it")
        async with frozen(nas):
            (laptop.downloads / "model/shard-1").unlink()
            await get(laptop, model)
            model.commit(updated := MODEL | {"config.json": b"{2}"})
            assert "is on nas, too" in (await get(laptop, model, "--replace", code=4)).err
            assert stored(laptop, model) == MODEL
        await synced(laptop)
        await get(laptop, model, "--replace")
        await until(lambda: stored(nas, model) == stored(laptop, model) == updated, "both are updated")


@pytest.mark.slow
async def test_update_on_a_trip_and_a_later_sync_at_home_both_count(tmp_path: Path) -> None:
    async with home(tmp_path, 1) as cluster, hub("org/model", MODEL) as model:
        nas, laptop = cluster.nodes
        await get(laptop, model, "--include", "*.json")
        model.commit(updated := MODEL | {"config.json": b"{2}"})
        async with frozen(nas):
            await get(laptop, model, "--replace", "--include", "*.json", "--include", "shard-1")
            await laptop.stop()
        link = f"hf://{model.repository}"
        await run(nas, "add", link, "--hf-endpoint", model.site.url, "--include", "shard-2", "--deliver-to", "all")
        await laptop.start("--no-mdns", "--machine", "laptop")
        await laptop.ready()
        await synced(laptop)
        await until(lambda: stored(nas, model) == stored(laptop, model) == updated, "both have all")
        await run(nas, "rm", "model", "--data", "--yes")
        await until(lambda: not (stored(nas, model) or stored(laptop, model)), "the files are deleted")
