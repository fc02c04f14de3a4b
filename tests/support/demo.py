"""Run the web app with simulated downloads, in two processes, with five minutes of speed history: for browser tests, for
pictures, and to look at it.

`python -m tests.support.demo --nodes 8 --tasks 5000 --port 18080`, then open http://localhost:18080.
"""

import argparse
import asyncio
import math
import random
import re
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

import aiohttp

from ariacluster.protocol.routes import LOGIN_TICKETS
from tests.support import locked, ports, processes

if TYPE_CHECKING:
    from ariacluster_node.cluster.node_liveness import NodeStatuses
    from tests.support.fakes.busy_site import BusySite

WEB_APP = "tests.support.web_app"


class Show(NamedTuple):
    """URLs of the web app and of its node, and their processes."""

    url: str
    node: str
    app: processes.Process
    cluster: processes.Process


@asynccontextmanager
async def show(work: Path, *, nodes: int = 8, tasks: int = 2000, lost: int = 0, port: int = 0) -> AsyncIterator[Show]:
    """Run the cluster and the web app."""
    node_port = ports.free_port()
    arguments = ["--nodes", str(nodes), "--tasks", str(tasks), "--lost", str(lost), "--port", str(node_port)]
    cluster = await processes.start(
        [sys.executable, "-m", "tests.support.demo", "--cluster", *arguments], work, name="cluster"
    )
    try:
        await cluster.wait_for_text("serving the API", timeout=300)
        node = f"http://127.0.0.1:{node_port}"
        [token] = re.findall(r"owner token (\w+)", await cluster.text())
        async with webapp(work, node, port=port, token=token) as (url, app):
            yield Show(url, node, app, cluster)
    finally:
        await cluster.stop()


@asynccontextmanager
async def webapp(
    work: Path, node: str | BusySite, *, port: int = 0, token: str = ""
) -> AsyncIterator[tuple[str, processes.Process]]:
    """Run only the web app, for a simulated site or the node at a URL. Returns when it has the state of the cluster.

    `token` is the owner token of a simulated node in another process.
    """
    port = port or ports.free_port()
    url = f"http://127.0.0.1:{port}"
    if not isinstance(node, str):
        token, node = node.api.node.services.owner_token, node.url
    admin_token = locked.token_for(urlsplit(node).port) if locked.ENABLED else ""
    locked.tokens[port] = lambda: admin_token
    token = token or admin_token
    app = await processes.start(
        [sys.executable, "-m", WEB_APP, node, str(port), work],
        work,
        name="app",
        env={"ARIACLUSTER_TOKEN": token} if token else None,
        preload=processes.Preload((WEB_APP, "ariacluster_ui.app")),
    )
    try:

        async def has_state() -> bool:
            try:
                async with aiohttp.ClientSession() as session, session.get(f"{url}/ui/state") as response:
                    return b'"nodes":{"' in await response.read()
            except aiohttp.ClientError:
                return False

        await app.wait_until(has_state, "the web app has the state of the cluster")
        yield url, app
    finally:
        await app.stop()


def actions_sent_to(site: BusySite) -> list[str]:
    """Return the writes that the site has got, without those with which each tab asks for its ticket."""
    return [write for write in site.api.writes if write != f"POST {LOGIN_TICKETS}"]


def _invent_past_speeds(node_status: NodeStatuses) -> None:
    """Fill the last five minutes with waves around the current speeds."""
    from ariacluster_node.cluster.peer_messages import Speeds

    rng, history = random.Random(3), node_status.speeds
    for node, (report, _) in node_status.reports().items():
        shape = rng.uniform(9, 40), rng.uniform(0, 7), rng.uniform(0.1, 0.4)
        for age in range(300):
            factor = _wave(age, *shape) * rng.uniform(0.94, 1.06)
            speeds = Speeds(int(report.download_speed * factor), int(report.upload_speed * factor))
            history.merge({history.end - age: {node: speeds}})


def _wave(second: float, length: float, shift: float, height: float) -> float:
    return 1 + height * math.sin(second / length + shift)


async def _cluster(nodes: int, tasks: int, lost: int, port: int) -> None:
    """Run the nodes. With `lost`, the last one is offline, and in a large cluster another one is being drained."""
    from ariacluster_node.state.commands import Drain
    from tests.support.fakes.busy_site import busy_site

    async with busy_site(nodes=nodes, tasks=tasks, running=True) as cluster:
        for number, node in enumerate(cluster.nodes):
            await cluster.site.update(
                node.me.name, address=f"192.168.1.{20 + number}", ui_port=8080
            )  # for the pictures
        await cluster.record_a_year()
        if lost:
            await cluster.site.stop(cluster.nodes[-1].me.name)
        if lost and nodes > 4:
            await cluster.site.commit(Drain(cluster.nodes[-2].me.id, cluster.site.clock.now() + 600_000))
        await cluster.api.stop()
        cluster.api.port = port
        await asyncio.sleep(7)  # until all have measured and reported their speeds
        _invent_past_speeds(cluster.nodes[0].node_status)
        await cluster.api.start()
        print(f"owner token {cluster.api.node.services.owner_token}, serving the API", flush=True)  # noqa: T201
        await asyncio.Event().wait()


async def _both(nodes: int, tasks: int, lost: int, port: int) -> None:
    with tempfile.TemporaryDirectory() as work:
        async with show(Path(work), nodes=nodes, tasks=tasks, lost=lost, port=port) as shown:
            print(f"{shown.url} over {shown.node}", flush=True)  # noqa: T201
            await asyncio.Event().wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--nodes", type=int, default=8)
    parser.add_argument("--tasks", type=int, default=5000)
    parser.add_argument("--lost", type=int, default=1)
    parser.add_argument("--port", type=int, default=18080)
    parser.add_argument("--cluster", action="store_true")
    options = parser.parse_args()
    asyncio.run((_cluster if options.cluster else _both)(options.nodes, options.tasks, options.lost, options.port))
