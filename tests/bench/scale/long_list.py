"""The time that a node needs to start with 100,000 downloads in its list, against 1,000."""

import asyncio
import secrets
import shutil
import statistics
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import msgspec
from msgspec.structs import replace

from ariacluster.domain.task import FileEntry, Task
from ariacluster_node.raft.store.disk import Disk
from ariacluster_node.raft.store.snapshots import Snapshots
from ariacluster_node.state import log_codec, snapshot
from ariacluster_node.storage.manifests import Manifest
from tests.bench.dispatch.lines import Line
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers.scripted import file, scripted
from tests.support.waiting import until

PART = "long list"

SHORT, LONG, QUICK_LONG = 1_000, 100_000, 10_000

BATCH = 10_000

POLL_S = 0.02

REST_S = 5.0
"""Seconds between the last bulk action and the stop of the node."""

ARGUMENTS = ("--no-mdns", "--drained")
"""The node is drained, so that waiting downloads stay in the queue."""

EAGER_SNAPSHOTS = "import ariacluster_node.raft.compaction as compaction\ncompaction.COMPACT_BYTES = 1"


def link(number: int) -> str:
    return f"https://mirror-{number % 7}.invalid/pub/release-{number % 97}/file-{number:07}.iso"


async def add_waiting(node: Node, count: int) -> None:
    """Add the downloads through the API. The latest ones stay in the log, and each start applies them again."""
    await node.start(*ARGUMENTS)
    await node.ready()
    for first in range(0, count, BATCH):
        tasks = [{"url": link(number)} for number in range(first, min(first + BATCH, count))]
        _, added = await node.post("/tasks/batch", {"tasks": tasks})
        assert not added["refused"], added["results"][0]
    await node.stop()


async def pause_and_resume(node: Node) -> None:
    """Pause all downloads and resume them. These commands are small, so the log holds many of them."""
    await node.start(*ARGUMENTS)
    await node.ready()
    for action, status in (("pause", "pending"), ("resume", "paused")):
        code, answer = await node.post("/tasks/bulk", {"action": action, "matching": {"status": [status]}})
        assert code == 200, answer
    await asyncio.sleep(REST_S)
    await node.stop()


async def add_finished(node: Node, count: int) -> None:
    """Download one file, and multiply it in the node's snapshot and manifests. Real downloads would take a quarter hour."""
    program, node.program = node.program, nodes.patched(EAGER_SNAPSHOTS)
    await node.start("--no-mdns")
    await node.ready()
    async with scripted(lambda request: file(request, bytes(1000))) as server:
        _, task = await node.post("/tasks", {"url": f"{server.url}/first.iso"})
        await Cluster([node]).finished([task["id"]])
    # This entry is large enough to cause another snapshot, which has the finished download.
    await node.post("/tasks", {"url": link(0) + "?" + "x" * 2000, "paused": True})
    await asyncio.sleep(0.5)
    await node.stop()
    clones = multiply_in_snapshot(node, task["id"], count - 2)
    multiply_in_manifests(node, clones)
    # This start builds the index of the manifests, which a real node would have already.
    node.program = program
    await node.start(*ARGUMENTS)
    await node.ready()
    await until(lambda: has_indexed(node, clones[-1]), "the manifests are indexed")
    await node.stop()


def multiply_in_snapshot(node: Node, task_id: str, count: int) -> list[Task]:
    snapshots = Snapshots(Disk(next(node.data.rglob("snapshot-*")).parent))
    state = log_codec.decode_snapshot(snapshots.chunks())
    first, clones = state.tasks[task_id], []
    assert first.result and snapshots.latest
    for number in range(1, count + 1):
        files = (FileEntry(f"file-{number:07}.iso", first.result.total_bytes),)
        result = replace(first.result, files=files, manifest=secrets.token_hex(8))
        spec = replace(first.spec, urls=(link(number),))
        clone = replace(first, id=secrets.token_hex(8), seq=state.next_seq + number, spec=spec, result=result)
        clones.append(replace(clone, updated_at=first.updated_at - count + number))
    tasks = state.tasks | {clone.id: clone for clone in clones}
    taken = replace(snapshot.take(state), tasks=tasks, next_seq=clones[-1].seq + 1)
    for _ in snapshots.write(snapshots.latest, log_codec.encode_snapshot(taken)):
        pass
    return clones


def multiply_in_manifests(node: Node, clones: list[Task]) -> None:
    [journal] = node.downloads.rglob("*.jsonl")
    first = msgspec.json.decode(journal.read_bytes().splitlines()[-1], type=Manifest)
    with journal.open("ab") as lines:
        for clone in clones:
            assert clone.result
            files = (replace(first.files[0], path=clone.result.files[0].path),)
            lines.write(msgspec.json.encode(replace(first, id=clone.result.manifest, task=clone.id, files=files)))
            lines.write(b"\n")


async def has_indexed(node: Node, task: Task) -> bool:
    status, _ = await node.get(f"/tasks/{task.id}/files")
    return status == 200


async def time_start(node: Node, count: int) -> float:
    """Return the seconds from the start of the process until it is ready, and its status counts all downloads."""
    saved = node.data.with_name("saved")
    shutil.copytree(node.data, saved)
    began = time.perf_counter()
    await node.start(*ARGUMENTS)
    while not await is_ready(node):
        assert node.process.running, await node.process.text()
        await asyncio.sleep(POLL_S)
    _, status = await node.get("/status")
    took = time.perf_counter() - began
    assert sum(status["tasks_by_status"].values()) == count, status
    await node.stop()
    # The node may have made a snapshot, which would spare the next start the end of the log.
    shutil.rmtree(node.data)
    saved.rename(node.data)
    return took


async def is_ready(node: Node) -> bool:
    try:
        return (await node.get("/readyz"))[0] == 200
    except aiohttp.ClientError:
        return False


@asynccontextmanager
async def new_node(program: Path) -> AsyncIterator[Node]:
    with tempfile.TemporaryDirectory(prefix="ariacluster-bench-") as work:
        node = Node("node1", Path(work), f"bench-{secrets.token_hex(4)}")
        node.program = ("env", str(program))
        try:
            yield node
        finally:
            await node.stop()


async def measure(program: Path, is_quick: bool) -> list[Line]:
    long, rounds = (QUICK_LONG, 1) if is_quick else (LONG, 3)

    async def median_start(node: Node, count: int) -> float:
        return statistics.median([await time_start(node, count) for _ in range(rounds)])

    took = {}
    async with new_node(program) as node:
        await add_waiting(node, SHORT)
        short = await median_start(node, SHORT)
    async with new_node(program) as node:
        await add_waiting(node, long)
        took["waiting, just added"] = await median_start(node, long)
        await pause_and_resume(node)
        took["waiting, after bulk actions"] = await median_start(node, long)
    async with new_node(program) as node:
        await add_finished(node, long)
        took["finished"] = await median_start(node, long)
    return [
        Line(
            part=PART,
            what=f"start with {long:,} {kind}",
            ours=ours,
            best=short,
            unit="s",
            ratio=ours / short,
            aim="≤ 3",
        )
        for kind, ours in took.items()
    ]
