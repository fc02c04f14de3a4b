"""Plays the year of `tests/simulations/years` on real nodes, with the real command line and small disks."""

import asyncio
import os
import random
import shlex
import shutil
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path

from tests.integration.files.steps import mounted
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.simulations.years.home import Computer, Model
from tests.simulations.years.life import Life

from .cluster import log_event
from .judge import check_log

KINDS = {"nas": "server", "laptop-b": "laptop", "laptop-c": "laptop"}

STEPS_PER_MINUTE = 12

SHARD_BYTES = 4_400_000
"""Large enough for aria2: the node fetches up to 4 MiB itself."""

UPLINK = "30mbit"
"""A model takes about eight seconds, so that steps hit running downloads."""

DISK_SIZE = "500m"
"""Room for all models, several times over. A full tmpfs takes this much memory."""


async def play_year(folder: Path, seed: int, steps: Sequence[str] | int) -> list[str]:
    """Take these steps, or so many random ones, until one goes wrong. Return the problems. Logs stay in `folder`."""
    problems: list[str] = []
    async with AsyncExitStack() as stack:
        # The hosts see only the mounts that were there when the lab started.
        options = "-t", "tmpfs", "-o", f"size={DISK_SIZE}", "tmpfs"
        disks = {name: await stack.enter_async_context(mounted(folder / f"disk-{name}", *options)) for name in KINDS}
        lab = await stack.enter_async_context(Lab(hosts=0, folder=folder))
        origin = await lab.origin()
        away: set[str] = set()
        nas, *laptops = computers = [_Computer(lab, await lab.add(name), disk, away) for name, disk in disks.items()]
        for computer in computers:
            await computer.host.shape_uplink(origin, UPLINK)
            await computer.start()
        await lab.one_cluster(timeout=120)  # The nodes pair only until the first download.

        def fail(problem: str) -> None:
            log_event(folder, f"BROKEN: {problem}")
            problems.append(problem)
            playing.cancel()

        models = [Model(name, SHARD_BYTES) for name in ("model", "other")]
        life = Life(nas, laptops, models, _Origin(origin), random.Random(seed), partial(log_event, folder), fail)
        playing = asyncio.create_task(life.play(life.random_steps(steps) if isinstance(steps, int) else steps))
        with suppress(asyncio.CancelledError):
            await playing
        await lab.look()
        for host in (computer.host for computer in computers):
            problems += check_log(host.name, await host.log_text())
            if not host.facts.running:
                problems.append(f"the node of {host.name} has ended")
    return problems


class _Computer:
    """Implement `Computer`. As by default, the data folder is on the disk of the downloads."""

    def __init__(self, lab: Lab, host: Host, disk: Path, away: set[str]) -> None:
        self._lab, self.host, self._disk = lab, host, disk
        self.name, self.downloads = host.name, disk / "downloads"
        self._away = away
        """The names of the computers on a trip. All computers share this set."""
        self._kills = 0

    async def start(self, *flags: str) -> None:
        folders = "--data", str(self._disk / "data"), "--dir", str(self.downloads)
        await self.host.start(*folders, "--machine", KINDS[self.name], "--node-timeout", "12", *flags)
        await self._lab.alive([self.host], timeout=120)

    async def run(self, arguments: Sequence[str], on_line: Callable[[str], None]) -> int | None:
        kills, lines = self._kills, asyncio.StreamReader(limit=1 << 24)
        reading, writing = os.pipe()

        async def execute() -> int:
            with open(os.devnull, "rb") as nothing, open(writing, "wb"):  # noqa: ASYNC230
                command = sys.executable, "-m", "ariacluster.cli.main", *arguments
                return (await self.host.exec(*command, files=[nothing.fileno(), writing, writing])).code

        protocol = partial(asyncio.StreamReaderProtocol, lines)
        pipe, _ = await asyncio.get_running_loop().connect_read_pipe(protocol, os.fdopen(reading, "rb"))
        try:
            async with asyncio.TaskGroup() as group:
                command = group.create_task(execute())
                async for line in lines:
                    on_line(line.decode().rstrip("\n"))
        finally:
            pipe.close()
        return command.result() if kills == self._kills else None

    async def leave(self) -> None:
        self._away.add(self.name)
        for other in self._others():
            await self._lab.cut(self.host, other)

    async def come_home(self) -> None:
        self._away.remove(self.name)
        for other in self._others():
            if other.name not in self._away:
                await self._lab.heal(self.host, other)

    async def close_lid(self) -> None:
        await self.host.pause()
        await self.host.link(False)

    async def wake(self) -> None:
        await self.host.link(True)
        await self.host.resume()

    async def restart(self) -> None:
        await self._kill()
        await self.start()

    async def reinstall(self, join: Computer) -> None:
        invited = await self._lab.host(join.name).cli("cluster", "invite")
        assert invited.code == 0, invited.output
        await self._kill()
        await asyncio.to_thread(shutil.rmtree, self._disk / "data")
        await self.start("--join", shlex.split(invited.output.splitlines()[-1])[-1])

    def fill_disk(self, free_bytes: int) -> None:
        self.empty_disk()
        with (self._disk / "filler").open("wb", buffering=0) as filler, suppress(OSError):
            while (excess := self.free_bytes() - free_bytes) > 0:
                filler.write(bytes(min(excess, 1 << 24)))

    def empty_disk(self) -> None:
        (self._disk / "filler").unlink(missing_ok=True)

    def free_bytes(self) -> int:
        return shutil.disk_usage(self._disk).free

    async def _kill(self) -> None:
        self._kills += 1
        await self.host.kill()

    def _others(self) -> list[Host]:
        return [self._lab.host(name) for name in KINDS if name != self.name]


class _Origin:
    """Implement `Origin` with pages like those of nginx."""

    def __init__(self, server: LanOrigin) -> None:
        self._server = server

    def publish(self, model: Model) -> None:
        pages = {"": '<a href="docs/">docs/</a>    01-Jan-2024 00:00    -\n', "docs": ""}
        for path, version in model.versions.items():
            content = model.content(path, version)
            # The server would put a new version into the responses that it is sending, which no client can notice.
            self._server.put(blob := f"/blobs/{model.name}/{version}/{path}", content)
            self._server.expire(f"/{model.name}/{path}", to=blob)
            folder, _, name = path.rpartition("/")
            pages[folder] += f'<a href="{name}">{name}</a>    01-Jan-{2000 + version} 00:00    {len(content)}\n'
        for folder, page in pages.items():
            self._server.put(f"{Path('/', model.name, folder)}/", f"<pre>{page}</pre>".encode(), "text/html")

    def link_of(self, model: Model) -> list[str]:
        return [self._server.url(f"/{model.name}/"), "--recursive"]

    def publish_file(self, name: str, content: bytes) -> str:
        self._server.put(f"/{name}", content)
        return self._server.url(f"/{name}", delay=2)

    def traffic(self, computer: Computer, model: Model) -> int:
        assert isinstance(computer, _Computer)
        blobs = (served for path, served in self._server.served_to.items() if path.startswith(f"/blobs/{model.name}/"))
        return sum(served[computer.host.address] for served in blobs)
