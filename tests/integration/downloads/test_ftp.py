"""FTP servers that refuse, break off or replace their file, on nodes with a real aria2c."""

import asyncio
import base64
import random
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from ariacluster.domain.documents.metalink import V4
from tests.support import nodes
from tests.support.nodes import Cluster
from tests.support.servers import ftp
from tests.support.servers.proxies import Proxy
from tests.support.servers.scripted import listening
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

OLD, NEW = (random.Random(seed).randbytes(3 << 20) for seed in (1, 2))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("ftp"), 2) as made:
        await made.nodes[0].call("PATCH", "/settings", {"retry_delay": 0})
        yield made


async def add(cluster: Cluster, **fields: Any) -> str:
    status, task = await cluster.nodes[0].post("/tasks", fields)
    assert status == 201, task
    return str(task["id"])


async def has_content(cluster: Cluster, task_id: str, content: bytes) -> bool:
    [task] = await cluster.finished([task_id])
    assert task["status"] == "completed", task["failures"]
    return await asyncio.to_thread(cluster.path(task).read_bytes) == content


async def wait_for(cluster: Cluster, task_id: str, field: str, least: int) -> dict[str, Any]:
    async def reached() -> list[dict[str, Any]]:
        return [task for task in await cluster.tasks([task_id]) if task[field] >= least]

    return dict((await until(reached, f"{field} is {least}"))[0])


async def test_failed_transfer_of_unknown_size_is_not_completed(cluster: Cluster) -> None:
    async with ftp.scripted(OLD) as server:
        server.replies |= {"SIZE": "502 Unknown", "MDTM": "502 Unknown"}
        server.replacement = OLD
        assert await has_content(cluster, await add(cluster, url=server.url), OLD)


async def test_aria2_that_reads_late_gets_the_greeting(cluster: Cluster) -> None:
    """On a busy machine, the tunnel's response and the server's greeting both wait for aria2."""
    node = cluster.nodes[0]

    async def connect_while_aria2_is_stopped(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        aria2 = await node.aria2c()
        aria2.suspend()
        asyncio.get_running_loop().call_later(0.5, aria2.resume)
        await Proxy(login="").serve(reader, writer)

    async with ftp.scripted(OLD) as server, listening(connect_while_aria2_is_stopped) as proxy:
        task_id = await add(cluster, url=server.url, node=node.name, options={"all-proxy": f"socks5://{proxy}"})
        assert await has_content(cluster, task_id, OLD)


async def test_server_with_only_ipv6_is_used(cluster: Cluster, tmp_path: Path) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("no IPv6")
    await asyncio.to_thread((tmp_path / "six").write_bytes, OLD)
    async with ftp.origin(tmp_path, tmp_path / "ftp", host="::1") as server:
        assert await has_content(cluster, await add(cluster, url=f"ftp://[::1]:{server.port}/six"), OLD)


async def test_server_that_demands_tls_fails_at_once(cluster: Cluster) -> None:
    async with ftp.scripted(OLD) as server:
        server.replies["USER"] = "530 Anonymous sessions must use encryption."
        [task] = await cluster.finished([await add(cluster, url=server.url)])
    assert len(task["failures"]) == 1 and "FTPS" in task["error_message"]


async def test_busy_server_uses_up_no_attempt(cluster: Cluster) -> None:
    async with ftp.scripted(OLD) as server:
        server.replies[""] = "421 Too many connections"
        task_id = await add(cluster, url=server.url, max_attempts=1)
        await wait_for(cluster, task_id, "attempt", 2)
        server.replies.clear()
        server.max_clients = 1
        assert await has_content(cluster, task_id, OLD)


@pytest.mark.parametrize("case", ["same size", "other size", "metalink"])
async def test_file_that_is_replaced_when_the_connection_breaks_starts_over(cluster: Cluster, case: str) -> None:
    async with ftp.scripted(OLD) as server:
        server.replacement = new = NEW[:-1] if case == "other size" else NEW
        metalink = f'<metalink xmlns="{V4}"><file name="listed"><url>{server.url}</url></file></metalink>'
        source = (
            {"metalink": base64.b64encode(metalink.encode()).decode()} if case == "metalink" else {"url": server.url}
        )
        assert await has_content(cluster, await add(cluster, **source, options={"split": "1"}), new)


@pytest.mark.parametrize(
    ("action", "new"),
    [("pause", NEW), ("move", NEW), ("move", OLD)],
    ids=["pause", "move", "unchanged"],
)
async def test_interrupted_file_is_continued_only_in_its_version(cluster: Cluster, action: str, new: bytes) -> None:
    post = cluster.nodes[0].post
    async with ftp.scripted(OLD) as server:
        server.stalls = True
        task_id = await add(cluster, url=server.url, options={"split": "1"})
        task = await wait_for(cluster, task_id, "completed_bytes", 1)
        if new is not OLD:
            server.replace(new)
        if action == "move":
            [other] = [node.name for node in cluster.nodes if node.name != task["node_name"]]
            assert (await post(f"/tasks/{task_id}/move", {"node": other}))[0] == 200
        else:
            assert (await post(f"/tasks/{task_id}/pause"))[0] == 200
            await until(lambda: asyncio.sleep(0, all(one.done() for one in server.handlers)), "aria2 has hung up")
            assert (await post(f"/tasks/{task_id}/resume"))[0] == 200
        assert await has_content(cluster, task_id, new)
    assert len(server.offsets) == 2 and bool(server.offsets[1]) == (new is OLD)
