"""The time until the downloads of a dead node go on, and what a short gap costs downloads that can't be repeated."""

import asyncio
import random
import signal
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

from ariacluster.domain.member import DEFAULT_NODE_TIMEOUT_S
from ariacluster.timing import loop_time
from ariacluster_node.cluster.node_liveness import WATCH_S
from tests.bench.dispatch.lines import Line
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers import origin
from tests.support.waiting import until

SIZE = 64 << 20

RATE = 150_000
"""Bytes per second and connection. A download of `SIZE` then outlasts every measurement."""

OLD_S = WATCH_S + 1
"""The age of a followed download at the kill. By then, no node asks for reports because of the benchmark's requests."""

NEW_S = 4.0
"""The age of a new download at the kill. A younger one may not have shown yet that its link works twice."""

GAP_S = 5.0

GAP_FILE_BYTES = 12 * RATE
"""A file of this size is still running after the gap."""


class Site(NamedTuple):
    """Three nodes with the default `node_timeout`, and a server."""

    cluster: Cluster
    leader: Node
    other: Node
    web: origin.Origin

    async def start(self, node: Node, url: str, **fields: str) -> str:
        """Start a download on this node, and return its id. Only the leader is asked, so that no other node watches."""
        fields["node"] = node.name
        if url.endswith("/"):
            status, answer = await self.leader.post("/groups", {"url": url, "defaults": fields})
        else:
            status, answer = await self.leader.post("/tasks", {"url": url, **fields})
        assert status in (200, 201), answer
        task_id = str(answer.get("task", answer)["id"])

        async def has_started() -> bool:
            return bool((await self.leader.get(f"/tasks/{task_id}"))[1]["status"] == "downloading")

        await until(has_started, "the download runs")
        # A download that stayed pinned could not move.
        status, answer = await self.leader.call("PATCH", f"/tasks/{task_id}", {"node": None})
        assert status == 200, answer
        return task_id


@asynccontextmanager
async def site_of(program: Path) -> AsyncIterator[Site]:
    arguments = ("--node-timeout", str(DEFAULT_NODE_TIMEOUT_S), "--machine", "server")
    with tempfile.TemporaryDirectory() as work:
        running = nodes.cluster(Path(work), programs=[("env", str(program))] * 3, arguments=arguments)
        async with running as cluster, origin.serving() as web:
            leader = await cluster.leader()
            yield Site(cluster, leader, next(node for node in cluster.nodes if node is not leader), web)


async def _seconds_until_bytes(web: origin.Origin, paths: list[str], since: float) -> float:
    """Return the time until the server sends bytes for one of the paths again. Only the server is watched."""
    requests = sum(web.requests[path] for path in paths)
    await until(lambda: sum(web.requests[path] for path in paths) > requests, "another node asks the server")
    served = sum(web.served[path] for path in paths)
    await until(lambda: sum(web.served[path] for path in paths) > served, "bytes flow again")
    return loop_time() - since


async def lose_leader(program: Path, how: signal.Signals) -> dict[str, float]:
    """Send the signal to a leader with three downloads, and return the seconds until each goes on."""
    async with site_of(program) as site:
        web, content = site.web, random.Random(1).randbytes(SIZE // 2)
        folder = web.put_folder("/set/", {"a.bin": content, "b.bin": content[::-1]})
        file, new = f"/bytes/{SIZE}/followed.bin", f"/bytes/{SIZE}/new.bin"
        paths = {"followed file": [file], "followed folder": ["/set/a.bin", "/set/b.bin"], "new download": [new]}
        for path in paths["followed folder"]:
            web.throttle(path, RATE // 2)
        await site.start(site.leader, web.url(file, rate=RATE), deliver_to=site.other.name)
        await site.start(site.leader, folder, deliver_to=site.other.name)
        await asyncio.sleep(OLD_S - NEW_S)
        await site.start(site.leader, web.url(new, rate=RATE))
        await asyncio.sleep(NEW_S)
        site.leader.process.signal(how)
        lost_at = loop_time()
        try:
            await asyncio.sleep(1)  # The last requests of the old node must not count.
            seconds = await asyncio.gather(*(_seconds_until_bytes(web, some, lost_at) for some in paths.values()))
        finally:
            await site.leader.kill()
        return dict(zip(paths, seconds, strict=True))


async def takeover(program: Path, is_quick: bool) -> list[Line]:
    """Kill a downloader that also leads. The full run also freezes one, which closes no connection."""
    lines = [
        Line(part="takeover", what=f"kill -9: {what}", ours=seconds, unit="s", aim="≤ 5 s")
        for what, seconds in (await lose_leader(program, signal.SIGKILL)).items()
    ]
    if not is_quick:
        lines += [
            Line(part="takeover", what=f"silent drop: {what}", ours=seconds, unit="s")
            for what, seconds in (await lose_leader(program, signal.SIGSTOP)).items()
        ]
    return lines


async def gap(program: Path, _is_quick: bool) -> list[Line]:
    """Freeze a downloader for `GAP_S`, and count the attempts that its downloads need until they are complete."""
    async with site_of(program) as site:
        once, plain = f"/bytes/{GAP_FILE_BYTES}/once.bin", f"/bytes/{GAP_FILE_BYTES}/plain.bin"
        links = {
            "a link that works once": site.web.url(once, rate=RATE, quota=1),
            "a server without ranges": site.web.url(plain, rate=RATE, ranges=0),
        }
        ids = [await site.start(site.other, link) for link in links.values()]
        await asyncio.sleep(NEW_S)
        site.other.process.pause()
        # The leader's own clock decides, so the node stays frozen until the leader has surely had it as offline.
        await asyncio.sleep(GAP_S + 1)
        site.other.process.resume()
        tasks = {task["id"]: task for task in await site.cluster.finished(ids)}
    assert all(task["status"] == "completed" for task in tasks.values()), tasks
    return [
        Line(part="gap", what=f"{what}: attempts until complete", ours=tasks[task_id]["attempt"], unit="", aim="1")
        for what, task_id in zip(links, ids, strict=True)
    ]
