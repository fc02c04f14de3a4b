"""A file that has failed its checksum is kept, and a correction checks it again without a request to its server."""

import asyncio
import base64
import hashlib
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.integration.security.test_secret_routes import submit
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.nodes import Cluster, Node
from tests.support.servers.origin import Origin, serving
from tests.support.servers.scripted import file, scripted
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

WRONG = "sha-256=" + "0" * 64
PAGE = b"<!DOCTYPE html><html><head><title>Please log in</title></head><body>Welcome.</body></html>"

Resource = dict[str, Any]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("checksums"), 1) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def origin() -> AsyncIterator[Origin]:
    async with serving() as made:
        yield made


def checksum_of(data: bytes, kind: str = "sha-256") -> str:
    return f"{kind}={hashlib.new(kind.replace('-', ''), data).hexdigest()}"


async def refused(cluster: Cluster, url: str, checksum: str = WRONG, **fields: Any) -> Resource:
    [task] = await cluster.finished([await submit(cluster.nodes[0], url=url, checksum=checksum, **fields)])
    assert (task["status"], task["can_correct_checksum"]) == ("failed", True), task
    return task


async def edited(cluster: Cluster, task: Resource, by: Node | None = None, **patch: Any) -> Resource:
    status, answer = await (by or cluster.nodes[0]).call("PATCH", f"/tasks/{task['id']}", patch)
    assert status == 200, answer

    async def ended() -> Resource | None:
        [now] = await cluster.tasks([task["id"]], by=by)
        return now if now["status"] in ("completed", "failed") else None

    return await until(ended, "the download has ended")


async def content_of(cluster: Cluster, task: Resource) -> bytes:
    assert task["status"] == "completed", task
    return await asyncio.to_thread(cluster.path(task).read_bytes)


async def files_named(node: Node, name: str) -> list[Path]:
    return await asyncio.to_thread(lambda: list(node.downloads.rglob(name)))


async def test_corrected_checksum_completes_without_another_download(cluster: Cluster, origin: Origin) -> None:
    node, path = cluster.nodes[0], "/bytes/3000000/typo.iso"
    body = origin.body(path)
    task = await refused(cluster, origin.url(path))
    served = origin.served[path]
    assert task["reason_values"] == {"expected": WRONG, "actual": checksum_of(body)}
    assert (task["actual_checksum"], task["attempt"]) == (checksum_of(body), 1)
    assert (await node.get(f"/tasks/{task['id']}/files/1"))[0] == 404

    task = await edited(cluster, task, checksum="md5=" + "1" * 32)
    assert (task["status"], task["actual_checksum"]) == ("failed", checksum_of(body, "md5"))
    assert node.downloads / "typo.iso" not in await files_named(node, "typo.iso")

    task = await edited(cluster, task, checksum=checksum_of(body, "sha-512"), out="right.iso")
    assert await content_of(cluster, task) == body
    assert (task["name"], origin.served[path]) == ("right.iso", served)
    assert (await node.call("PATCH", f"/tasks/{task['id']}", {"checksum": WRONG}))[0] == 409


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"chunked": 1, "ranges": 0}, {"disposition": "named.bin"}])
async def test_dropped_checksum_completes_without_another_download(
    cluster: Cluster, origin: Origin, options: dict[str, Any]
) -> None:
    path, url = "/bytes/2000000/dropped.iso", f"http://{cluster.nodes[0].address}"
    task = await refused(cluster, origin.url(path, **options), headers=["Authorization: Bearer secret"])
    requests, shown = origin.requests[path], (await ariacluster("show", task["id"], url=url)).out
    assert f"ariacluster edit {task['id']} --checksum" in shown
    await ariacluster("edit", task["id"], "--checksum", "", url=url)
    [task] = await cluster.finished([task["id"]])
    assert await content_of(cluster, task) == origin.body(path)
    assert task["name"].startswith("named" if "disposition" in options else "dropped")
    assert (task["attempt"], origin.requests[path]) == (2, requests)


@pytest.mark.slow
async def test_large_file_with_several_connections_is_downloaded_once(cluster: Cluster, origin: Origin) -> None:
    path = "/bytes/40000000/large.iso"
    task = await refused(cluster, origin.url(path, rate=8_000_000), options={"min-split-size": "1M"})
    served = origin.served[path]
    assert origin.requests[path] > 1 and task["attempt"] == 1
    task = await edited(cluster, task, checksum=None)
    assert checksum_of(await content_of(cluster, task)) == checksum_of(origin.body(path))
    assert origin.served[path] == served < 60_000_000


@pytest.mark.slow
async def test_retry_downloads_again_with_one_connection(cluster: Cluster, origin: Origin) -> None:
    path = "/bytes/12000000/mixed.iso"
    url, right = origin.url(path, parts="zeros", rate=6_000_000), checksum_of(origin.body(path))
    task = await refused(cluster, url, right, options={"min-split-size": "1M"})
    assert (await cluster.nodes[0].post(f"/tasks/{task['id']}/retry"))[0] == 200
    [task] = await cluster.finished([task["id"]])
    assert checksum_of(await content_of(cluster, task)) == right


@pytest.mark.slow
async def test_checksum_of_a_newer_file_needs_a_retry(cluster: Cluster, origin: Origin) -> None:
    old, new = (random.Random(seed).randbytes(100_000) for seed in (1, 2))
    task = await refused(cluster, origin.put("/nightly.bin", old))
    origin.put("/nightly.bin", new)
    task = await edited(cluster, task, checksum=checksum_of(new))
    assert (task["status"], task["actual_checksum"]) == ("failed", checksum_of(old))
    await cluster.nodes[0].post(f"/tasks/{task['id']}/retry")
    assert await content_of(cluster, (await cluster.finished([task["id"]]))[0]) == new


@pytest.mark.slow
async def test_dropped_checksum_publishes_no_error_page(cluster: Cluster, origin: Origin) -> None:
    task = await edited(cluster, await refused(cluster, origin.put("/get.zip", PAGE, "text/html")), checksum=None)
    assert (task["status"], task["can_keep"]) == ("failed", True)


@pytest.mark.slow
async def test_dropped_checksum_leaves_the_announced_one(cluster: Cluster) -> None:
    headers = {"ETag": '"1"', "Digest": f"SHA-256={base64.b64encode(bytes(range(32))).decode()}"}
    async with scripted(lambda request: file(request, random.Random(3).randbytes(100_000), headers)) as server:
        task = await edited(cluster, await refused(cluster, f"{server.url}/announced.bin"), checksum=None)
    assert (task["status"], task["can_correct_checksum"]) == ("failed", False)
    assert task["failures"][-1]["message_code"] == "failure.announced_checksum"


@pytest.mark.slow
async def test_kept_file_that_was_changed_is_downloaded_again(cluster: Cluster, origin: Origin) -> None:
    path = "/bytes/100000/touched.iso"
    task = await refused(cluster, origin.url(path))
    [kept] = await files_named(cluster.nodes[0], "touched.iso")
    await asyncio.to_thread(kept.write_bytes, bytes(100_000))
    assert await content_of(cluster, await edited(cluster, task, checksum=None)) == origin.body(path)


@pytest.mark.slow
async def test_kept_file_is_deleted_with_its_download(cluster: Cluster, origin: Origin) -> None:
    node, task = cluster.nodes[0], await refused(cluster, origin.url("/bytes/100000/removed.iso"))
    assert await files_named(node, "removed.iso")
    await node.call("DELETE", f"/tasks/{task['id']}")

    async def is_gone() -> bool:
        return not await files_named(node, "removed.iso")

    await until(is_gone, "the file is deleted")


@pytest.mark.slow
@pytest.mark.parametrize("is_back", [True, False], ids=["restarted", "offline"])
async def test_correction_at_another_node_outlasts_a_killed_leader(
    tmp_path: Path, origin: Origin, is_back: bool
) -> None:
    async with nodes.cluster(tmp_path, 3) as cluster:
        path, holder = "/bytes/3000000/far.iso", await cluster.leader()
        other = next(node for node in cluster.nodes if node is not holder)
        task = await refused(cluster, origin.url(path), node=holder.name)
        served = origin.served[path]
        await holder.kill()
        await cluster.leader()
        if is_back:
            await holder.start("--no-mdns")
            await cluster.whole()
        patch = {"checksum": checksum_of(origin.body(path)), "node": None}
        assert (await other.call("PATCH", f"/tasks/{task['id']}", patch))[0] == 200
        if not is_back:
            await holder.start("--no-mdns")
            await cluster.whole()
        [task] = await cluster.finished([task["id"]])
        assert await content_of(cluster, task) == origin.body(path)
        assert (task["node_name"], origin.served[path]) == (holder.name, served)


@pytest.mark.slow
async def test_busy_node_checks_its_file_and_delivers_it(tmp_path: Path, origin: Origin) -> None:
    async with nodes.cluster(tmp_path, 2) as cluster:
        holder, other = cluster.nodes
        path = "/bytes/3000000/delivered.iso"
        task = await refused(cluster, origin.url(path), node=holder.name, deliver_to=other.name)
        served = origin.served[path]
        assert not await files_named(other, "delivered.iso")
        for number in range(12):
            await submit(holder, url=origin.url(f"/bytes/9000000/{number}", rate=100), node=holder.name)
        task = await edited(cluster, task, other, checksum=checksum_of(origin.body(path)), node=None)
        assert await asyncio.to_thread((other.downloads / "delivered.iso").read_bytes) == origin.body(path)
        assert (task["status"], origin.served[path]) == ("completed", served)
