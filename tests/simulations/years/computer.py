"""A simulated machine as a computer of the year: with a command line, a disk that can fill, and a way to the origin."""

import asyncio
import errno
import os
import random
import shutil
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ariacluster.domain.listing import Entry
from ariacluster_node.aria2.interface import Job
from ariacluster_node.gateway.interface import SmallFile, SmallFileClients
from ariacluster_node.storage.interface import StagedFile
from ariacluster_node.system.machine import SystemStats
from tests.simulations.homes.machine import Downloader, HomeNode, Machine
from tests.simulations.years.home import SMALL_BYTES, Computer
from tests.support.fakes.machine import FakeMachine
from tests.support.raft.power import PowerDisk

from .command_line import run_command

if TYPE_CHECKING:
    from .rounds import Year

DISK_BYTES = 10**12

FILE_S = 4
"""The time that a large file takes. A model takes twice as long, so a laptop that leaves is alone before its end."""

NO_SPACE = errno.ENOSPC, "No space left on device"


class YearMachine(Machine):
    """Implement `Computer`. Only the download folder counts as used space."""

    def __init__(self, home: Year, name: str, kind: Any, folder: Path) -> None:
        super().__init__(home, name, kind, folder)
        self.origin = home.models_origin
        self.downloads = folder / "downloads"
        self._installations = 0
        self._room: int | None = None
        """The bytes that another program has left for the download folder; None if it has taken nothing."""

    async def run(self, arguments: Sequence[str], on_line: Callable[[str], None]) -> int | None:
        command = self.running.process.spawn(run_command(arguments, on_line))
        await asyncio.wait([command])
        return None if command.cancelled() else command.result()

    async def leave(self) -> None:
        self.network = ord(self.name)

    async def come_home(self) -> None:
        self.network = 0

    async def close_lid(self) -> None:
        self.sleep()

    async def wake(self) -> None:
        self.start()

    async def restart(self) -> None:
        self.crash()
        await asyncio.sleep(1)
        self.start()

    async def reinstall(self, join: Computer) -> None:
        self.crash()
        await asyncio.sleep(1)
        shutil.rmtree(self.folder / "data")
        self.log_disk = PowerDisk(random.Random(self.home.latency()))
        self._installations += 1
        self.id = f"{self.name * 12}{self._installations:04}"
        self.join = [f"{join.name}:8000"]
        self.start()
        for machine in self.home.machines.values():
            machine.running.trust_all()

    def fill_disk(self, free_bytes: int) -> None:
        self._room = self._used_bytes() + free_bytes

    def empty_disk(self) -> None:
        self._room = None

    def free_bytes(self) -> int:
        return DISK_BYTES if self._room is None else max(0, self._room - self._used_bytes())

    def new_downloader(self, node: HomeNode) -> Downloader:
        return _Downloader(node, self)

    def small_files(self) -> SmallFileClients:
        return lambda _: _SmallFiles(self)

    def gauge(self) -> FakeMachine:
        return _Gauge(self)

    def _used_bytes(self) -> int:
        files = (os.stat(f"{folder}/{name}") for folder, _, names in os.walk(self.downloads) for name in names)
        return sum({status.st_ino: status.st_size for status in files}.values())  # A hard link takes no space.


class _Gauge(FakeMachine):
    def __init__(self, machine: YearMachine) -> None:
        self._machine = machine

    async def stats(self) -> SystemStats:
        return SystemStats(disk_free=self._machine.free_bytes(), disk_total=DISK_BYTES, cpu=5.0, memory=30.0)


class _SmallFiles:
    """Implement `SmallFileClient`."""

    def __init__(self, machine: YearMachine) -> None:
        self._machine = machine

    @asynccontextmanager
    async def connection(self) -> AsyncIterator[_SmallFiles]:
        yield self

    async def fetch(self, entry: Entry) -> SmallFile | None:
        if entry.size != SMALL_BYTES:
            return None
        await asyncio.sleep(0.1)
        return SmallFile(self._machine.origin.fetch(self._machine, entry.url))


class _Downloader(Downloader):
    """Writes a file at once, after it has been active for a few seconds."""

    def __init__(self, node: HomeNode, machine: YearMachine) -> None:
        super().__init__(node)
        self._machine = machine

    def _begin(self, job: Job) -> None:
        self._node.process.spawn(self._download(job))

    async def _download(self, job: Job) -> None:
        active_s = 0
        while active_s < FILE_S:
            await asyncio.sleep(1)
            if self.jobs.get(job.gid) is not job or not self._node.process.is_alive:
                return
            active_s += job.gid in self.active()
        content = self._machine.origin.fetch(self._machine, job.urls[0])
        if len(content) > self._machine.free_bytes():
            self.fail(job.gid, 9, NO_SPACE[1])  # aria2's exit code for a full disk
            return
        name = job.urls[0].rpartition("/")[2]
        (job.folder / name).write_bytes(content)
        self._set(job.gid, files=(StagedFile(name, name),))
        self.complete(job.gid, len(content))
