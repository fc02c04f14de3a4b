"""The mirror with a node that dies, a disk that is full, and a node that is told to use itself as its hub."""

import asyncio
import shutil
import time
from contextlib import AsyncExitStack
from pathlib import Path
from signal import SIGKILL

import aiohttp
import pytest

from tests.integration.files.steps import mounted
from tests.integration.models.hub_mirror_steps import (
    MB,
    WEIGHTS,
    configure,
    endpoint,
    fetch,
    new_client,
    new_model,
    opened,
    request,
    resolve,
    settled,
    tasks,
    upstream,
)
from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Node
from tests.support.servers.hub import hub
from tests.support.servers.scripted import Response, scripted
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access]


@pytest.mark.slow
@pytest.mark.parametrize("has_default_target", [False, True])
async def test_clients_get_the_right_bytes_if_the_downloading_node_is_killed(
    tmp_path: Path, has_default_target: bool
) -> None:
    async with nodes.cluster(tmp_path) as cluster, upstream(cluster, model := new_model(40 * MB)) as served:
        if has_default_target:
            await configure(cluster, deliver_to=(await cluster.leader()).name)
        clients = {node.name: new_client(node, tmp_path) for node in cluster.nodes}
        with served.holding(25 * MB):
            runs = {
                name: asyncio.create_task(client.hf("download", served.repository)) for name, client in clients.items()
            }

            def have_begun() -> bool:
                """The client writes 10 MiB at a time."""
                return all(
                    any(len(part) > MB for part in files_in(client.cache).values()) for client in clients.values()
                )

            await until(have_begun, "each client has a part of the weights")
            [task] = await tasks(cluster.nodes[0])
            victim = cluster.node(task["node_name"])
            await victim.process.signal_family(SIGKILL)
        await asyncio.wait(runs.values())
    for name in clients.keys() - {victim.name}:
        assert runs[name].result().code == 0, runs[name].result().err
        [snapshot] = clients[name].cache.glob("*/snapshots/*")
        assert files_in(snapshot) == model


async def test_file_without_room_is_verified_and_passed_on(tmp_path: Path) -> None:
    async with (
        mounted(tmp_path / "disk", "-t", "tmpfs", "-o", f"size={10 * MB}", "tmpfs") as disk,
        nodes.cluster(tmp_path, 1, downloads=disk) as cluster,
        upstream(cluster, model := new_model(12 * MB)) as served,
    ):
        [node] = cluster.nodes
        await configure(cluster, min_free=MB)
        served.cuts = [3 * MB]
        assert await fetch(node, served, WEIGHTS) == model[WEIGHTS]
        assert not await tasks(node)
        served.replies = {WEIGHTS: Response(body=model[WEIGHTS][::-1])}
        with pytest.raises(aiohttp.ClientPayloadError):
            await fetch(node, served, WEIGHTS)
        await configure(cluster, data_cap=f"{20 * MB}")
        refusal = await request(node, resolve(served, WEIGHTS))
        assert refusal.status == 503 and b"data cap" in refusal.body


@pytest.mark.slow
async def test_passed_file_keeps_the_speed_limit(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster, upstream(cluster, model := new_model(3 * MB)) as served:
        await configure(cluster, min_free=10**15, speed_limit=MB)
        await fetch(cluster.nodes[0], served, "config.json")
        began = time.monotonic()
        assert await fetch(cluster.nodes[0], served, WEIGHTS) == model[WEIGHTS]
        assert time.monotonic() - began > 2


@pytest.mark.slow
async def test_rest_of_a_file_is_passed_on_if_the_disk_fills_up(tmp_path: Path) -> None:
    async with (
        mounted(tmp_path / "disk", "-t", "tmpfs", "-o", f"size={30 * MB}", "tmpfs") as disk,
        nodes.cluster(tmp_path, 1, downloads=disk) as cluster,
        upstream(cluster, model := new_model(20 * MB)) as served,
        AsyncExitStack() as stack,
    ):
        [node] = cluster.nodes
        await configure(cluster, min_free=MB)
        with served.holding(5 * MB):
            response = await stack.enter_async_context(opened(node, resolve(served, WEIGHTS)))
            beginning = await response.content.readexactly(2 * MB)
            (disk / "ballast").write_bytes(bytes(shutil.disk_usage(disk).free - 3 * MB))
        assert beginning + await response.content.read() == model[WEIGHTS]
        # The file that doesn't fit must not keep others from being stored.
        await fetch(node, served, "config.json")
        await settled(cluster)
        assert list(disk.rglob("config.json"))


async def test_node_ignores_an_endpoint_that_leads_to_itself(tmp_path: Path) -> None:
    """The variable is in the profile of a user who also starts the node. The proxy stands in for the internet."""
    node = Node("nas", tmp_path, "test-mirror")
    async with scripted(lambda _: Response(502)) as proxy:
        await node.start("--no-mdns", env={"HF_ENDPOINT": endpoint(node), "https_proxy": proxy.url})
        try:
            await node.ready()
            assert (await request(node, "api/models/org/model")).status >= 500
            asked_by_mirror = {sent.target for sent in proxy.requests}
            proxy.requests.clear()
            await node.post("/groups", {"url": "hf://org/model"})
        finally:
            await node.stop()
    assert asked_by_mirror == {sent.target for sent in proxy.requests} == {"huggingface.co:443"}


async def test_mirror_adds_no_download_that_it_would_not_use(tmp_path: Path) -> None:
    """It would look for the file in vain, and add it again without end."""
    node = Node("nas", tmp_path, "test-mirror")
    async with hub("org/model", new_model(100)) as served:
        await node.start("--no-mdns", env={"HF_ENDPOINT": served.site.url.replace("//", "//ann:secret@")})
        try:
            await node.ready()
            reply = await request(node, resolve(served, WEIGHTS))
            assert (reply.status, await tasks(node)) == (503, [])
            assert b"hf_endpoint" in reply.body and b"secret" not in reply.body
        finally:
            await node.stop()
