"""Many real nodes that start at the same moment, as in a classroom after a power cut."""

import asyncio
import math
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Literal

import aiohttp

from tests.support.nodes import PROGRAM, Node
from tests.support.waiting import until

Joining = Literal["alone", "--join", "mDNS"]
"""How the nodes find each other. With `alone`, each one is a cluster of its own."""


class Crowd:
    """Nodes with the default timeouts. Each step returns the seconds until it has ended, or infinity after `limit_s`."""

    def __init__(self, nodes: list[Node], joining: Joining, limit_s: float) -> None:
        self.nodes = nodes
        self.limit_s = limit_s
        self._joining = joining

    async def start(self) -> float:
        """Start all nodes at once, and wait until they are one cluster, or until each is ready if they are alone."""
        began = time.monotonic()
        await asyncio.gather(*(node.start("--node-timeout", "20", *self._arguments(node)) for node in self.nodes))
        return await self._wait_since(began)

    async def restart(self) -> float:
        """Kill all nodes, start them again, and wait until the cluster is whole."""
        await self.kill()
        return await self.start()

    async def freeze(self, seconds: float) -> float:
        """Stop all processes for these seconds, and then wait until the cluster is whole."""
        for node in self.nodes:
            node.process.pause()
        await asyncio.sleep(seconds)
        for node in self.nodes:
            node.process.resume()
        return await self._wait_since(time.monotonic())

    async def kill(self) -> None:
        await asyncio.gather(*(node.process.stop(grace=0) for node in self.nodes))

    async def firewall_advice(self) -> list[str]:
        """Return the lines about firewalls in the logs that the nodes have written since their last start."""
        logs = [await node.process.text() for node in self.nodes]
        return [line for log in logs for line in log.splitlines() if "firewall" in line.lower() or "ufw" in line]

    def _arguments(self, node: Node) -> list[str]:
        if self._joining == "mDNS":
            return []
        if self._joining == "alone" or node is self.nodes[0]:
            return ["--no-mdns"]
        return ["--no-mdns", "--join", self.nodes[0].address]

    async def _wait_since(self, began: float) -> float:
        try:
            async with asyncio.timeout(self.limit_s):
                await self._wait_for_each(self._is_ready)
                if self._joining != "alone":
                    await self._wait_for_each(self._sees_whole_cluster)
        except TimeoutError:
            return math.inf
        return time.monotonic() - began

    async def _wait_for_each(self, condition: Callable[[Node], Awaitable[bool]]) -> None:
        """Ask one node at a time, so that the questions add little to the load."""
        for node in self.nodes:
            await until(partial(_holds, condition, node), timeout=math.inf)

    async def _is_ready(self, node: Node) -> bool:
        return (await node.get("/readyz"))[0] == 200

    async def _sees_whole_cluster(self, node: Node) -> bool:
        """Return whether the node has a leader, five voters, and all nodes online."""
        code, status = await node.get("/status")
        if code != 200 or not status["cluster"]["leader"] or status["cluster"]["voters"] != 5:
            return False
        _, listed = await node.get("/nodes")
        return len(listed) == len(self.nodes) and all(other["status"] != "offline" for other in listed)


async def _holds(condition: Callable[[Node], Awaitable[bool]], node: Node) -> bool:
    try:
        return await condition(node)
    except aiohttp.ClientError, TimeoutError:
        return False


@asynccontextmanager
async def crowd(
    work: Path, count: int, joining: Joining, *, limit_s: float, program: Path = PROGRAM
) -> AsyncIterator[Crowd]:
    """Prepare `count` nodes, at least five, and kill them at the end. They are not forked, because their start counts."""
    name = f"test-{secrets.token_hex(4)}"
    nodes = [Node(f"node{number}", work, name) for number in range(1, count + 1)]
    for node in nodes:
        node.program = ("env", str(program))
    made = Crowd(nodes, joining, limit_s)
    try:
        yield made
    finally:
        await made.kill()
