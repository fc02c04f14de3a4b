"""Graceful shutdown of a real node."""

import asyncio
from pathlib import Path
from signal import SIGINT, SIGTERM, Signals

import pytest

from tests.support import nodes
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZE = 3_000_000


@pytest.mark.smoke
@pytest.mark.medium
async def test_stopping_leader_transfers_leadership_and_keeps_partial_downloads(tmp_path: Path) -> None:
    # On a busy machine the restart takes longer than the tests' usual node timeout.
    timeout = ("--node-timeout", "60")
    async with (
        origin.serving() as site,
        nodes.cluster(tmp_path, programs=[nodes.UNFORKED], arguments=timeout) as cluster,
    ):
        leader = await cluster.leader()  # The first node has created the cluster, so it leads.
        url = site.url(f"/bytes/{SIZE}/half", rate=700_000)
        status, task = await leader.post("/tasks", {"url": url, "node": leader.name})
        assert status == 201, task
        await until(lambda: site.served[f"/bytes/{SIZE}/half"] > SIZE / 3, "a third is there")

        leader.process.signal(SIGTERM)
        assert await leader.process.wait() == 0
        for other in cluster.living():
            status, now = await other.get("/status")
            led_by = now["cluster"]["leader"]
            assert led_by and led_by["name"] != leader.name, "no election is needed"
        assert await leader.process.family() == []
        text = await leader.process.text()
        assert "event=stopping" in text and "event=stopped" in text

        # The server stays slow, or it would fill the buffers while aria2 asks for the size.
        leader.program = (str(nodes.PROGRAM),)
        await leader.start("--no-mdns", *timeout)
        await leader.ready()
        [done] = await cluster.finished([task["id"]])
        assert (done["status"], done["attempt"]) == ("completed", 1), done["failures"]
        assert site.served[f"/bytes/{SIZE}/half"] < SIZE * 1.25, "the download resumed"


@pytest.mark.slow
@pytest.mark.parametrize("number", [SIGTERM, SIGINT])
async def test_repeated_signals_still_stop_gracefully(number: Signals, tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1, programs=[nodes.UNFORKED]) as cluster:
        [node] = cluster.nodes
        while node.process.running:
            node.process.signal(number)
            await asyncio.sleep(0.005)
        assert node.process.returncode == 0, await node.process.text()
        assert "event=stopped" in await node.process.text()
        assert await node.process.family() == []


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["event=starting", 'event="aria2 started"', 'event="creating cluster"'])
async def test_signal_during_startup_stops_gracefully(moment: str, tmp_path: Path) -> None:
    node = Node("early", tmp_path, "stopping")
    node.program = nodes.UNFORKED
    await node.start("--no-mdns")
    await node.process.wait_for_text(moment)
    node.process.signal(SIGINT)
    assert await node.process.wait() == 0
    text = await node.process.text()
    assert "Traceback" not in text and "event=stopped" in text
    assert await node.process.family() == []
