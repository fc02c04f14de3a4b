"""Two nodes on loopback, and a file of random bytes that the first one downloads. All files are in memory."""

import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from tests.bench.downloads.testbed import MEMORY, TIMEOUT_S, Testbed, cpu_of_family, cpu_until_quiet, testbed
from tests.integration.files import steps
from tests.support import nodes
from tests.support.waiting import until

NAME = "random.bin"


class TwoNodes:
    def __init__(self, bed: Testbed, cluster: nodes.Cluster) -> None:
        self.bed = bed
        self.sender, self.receiver = cluster.nodes
        self.file = bed.origin.served / "shared" / NAME
        """The server's file, alone in its folder."""
        self.link = bed.origin.url(f"shared/{NAME}")

    def cpu(self) -> float:
        return cpu_of_family(self.sender.process.pid, self.receiver.process.pid)

    async def download(self) -> Any:
        """Download the file to the sender, and return its task once the nodes are quiet."""
        task = await steps.download(self.sender, self.link)
        await cpu_until_quiet(self.cpu)
        return task

    async def copy(self, task: Any) -> float:
        """Copy the file to the receiver, and return the CPU seconds of both nodes until they are quiet."""
        before = self.cpu()
        await steps.ask(self.sender, "POST", f"/tasks/{task['id']}/copy", {"node": self.receiver.name})
        await until((self.receiver.downloads / NAME).exists, "the copy has arrived", timeout=TIMEOUT_S)
        return await cpu_until_quiet(self.cpu) - before

    async def delete(self, task: Any) -> None:
        await steps.delete(self.sender, task)
        await steps.gone(self.sender.downloads / NAME, self.receiver.downloads / NAME)


@asynccontextmanager
async def two_nodes(program: Path, size: int) -> AsyncIterator[TwoNodes]:
    with tempfile.TemporaryDirectory(prefix="bench-", dir=MEMORY) as work:
        async with testbed(program) as bed:
            trust = ["--ca-certificate", str(bed.origin.certificate)]
            async with nodes.cluster(Path(work), 2, programs=[[str(program)]] * 2, arguments=trust) as cluster:
                pair = TwoNodes(bed, cluster)
                pair.file.parent.mkdir()
                # Syncthing would skip blocks that repeat.
                with pair.file.open("wb") as file:
                    file.writelines(os.urandom(1_000_000) for _ in range(size // 1_000_000))
                yield pair
