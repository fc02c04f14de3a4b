"""Clients that read a download in small ranges from any node, and the judge of what they get."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing, closing, suppress
from random import Random

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import Task
from tests.simulations.files.cluster import Cluster, Node, answered

PAUSE_S = 1.0
"""The mean time between two requests, and between two blocks of one response."""


class Readers:
    """Two ranges with the same ETag must fit together, and so must the blocks of one response.

    The simulated server has a strong ETag, and its files have no checksum unless they belong to a model. So the same bytes
    must also have the same ETag, whichever attempt or node has them.
    """

    def __init__(self, cluster: Cluster, rng: Random, fail: Callable[[str], None]) -> None:
        self._cluster, self._rng, self._fail = cluster, rng, fail
        self._fitting: dict[tuple[str, int, str], set[bytes]] = {}
        """The server's files that fit all bytes that were read, by task id, file number and ETag."""

    async def run(self) -> None:
        """Keep reading, until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                await asyncio.sleep(self._rng.uniform(0, 2 * PAUSE_S))
                for node in [one.node for one in self._cluster.machines.values() if one.node]:
                    for task in node.replica.state.tasks.values():
                        group.create_task(self._request(node, task))

    async def _request(self, node: Node, task: Task) -> None:
        with suppress(AriaClusterError):
            await answered(node, self._read(node, task))

    async def _read(self, node: Node, task: Task) -> None:
        node.task_files.nodes_to_ask(task, forwarded=True)
        number = self._rng.randint(1, task.listing.file_count if task.listing else 1)
        content = await node.task_files.open(task, number)
        with closing(content.file):
            offset = self._rng.randrange(content.length)
            async with aclosing(content.read(offset, content.length)) as blocks:
                async for block in blocks:
                    self._judge(task, number, content.etag, offset, block)
                    offset += len(block)
                    await asyncio.sleep(self._rng.uniform(0, 2 * PAUSE_S))

    def _judge(self, task: Task, number: int, etag: str, offset: int, block: bytes) -> None:
        known = self._fitting.get((task.id, number, etag)) or self._cluster.origin.contents
        fitting = self._fitting[task.id, number, etag] = {file for file in known if file.startswith(block, offset)}
        if not fitting:
            self._fail(f"a reader got two versions: {block!r} at {offset} of file {number} of {task.id}, as {etag}")
        etags = {key[2] for key, files in self._fitting.items() if key[:2] == (task.id, number) and files == fitting}
        if len(fitting) == 1 and len(etags) > 1 and not task.is_group:
            self._fail(f"a reader can't go on: the same bytes of {task.id} have the ETags {sorted(etags)}")
