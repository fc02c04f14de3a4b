"""An HTTPS server, and the same downloads from it with plain aria2c and with a node."""

import asyncio
import itertools
import resource
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Protocol

import aiohttp
import msgspec
import psutil
from yarl import URL

from ariacluster_node.aria2.binary import Program, locate
from tests.bench.dispatch.rounds import completed, listed
from tests.support import nodes
from tests.support.servers import nginx
from tests.support.waiting import until

MEMORY = "/dev/shm"
"""A disk would be slower than the downloads."""

TIMEOUT_S = 300
POLL_S = 0.5
"""Polling costs the node CPU time. The result doesn't depend on it, because the node records when a task is completed."""

QUIET_SHARE = 0.05
"""A node is quiet if it takes less than this share of a core."""


class Workload(msgspec.Struct, frozen=True, kw_only=True):
    """`files` of `size` bytes, `slots` at a time. `rate`: the server's limit per connection. `options`: aria2's."""

    size: int
    files: int = 1
    slots: int = 5
    place: nginx.Place = "files"
    rate: int | None = None
    options: Mapping[str, str] = {}
    on_disk: bool = False
    checksum: str | None = None
    """Only the node gets it."""
    port: int | None = None
    """The port of a line in front of the server."""


class Cost(msgspec.Struct, frozen=True, kw_only=True):
    """Seconds until all files are complete under their final names, and CPU seconds during that time."""

    seconds: float
    aria2c_cpu: float
    node_cpu: float = 0.0


class Run(Protocol):
    """Downloads that have been started."""

    aria2c: psutil.Process
    begun: float
    """Unix time."""

    async def finish(self) -> Cost: ...


def connections(count: int) -> dict[str, str]:
    """Return the options for this many connections per download."""
    return {"split": str(count), "max-connection-per-server": str(count)}


class Testbed:
    """The server, the node's program, and the aria2c that both sides use."""

    def __init__(self, origin: nginx.Nginx, node: Path, aria2c: Program) -> None:
        self.origin = origin
        self.aria2c = aria2c
        self._node = node
        self._numbers = itertools.count()

    @asynccontextmanager
    async def cluster(self, work: Workload, count: int = 1) -> AsyncIterator[nodes.Cluster]:
        """Run new nodes. Their state is always on the disk."""
        with tempfile.TemporaryDirectory(prefix="bench-") as state, _folder(work) as downloads:
            async with nodes.cluster(
                Path(state),
                count,
                slots=work.slots,
                programs=[[str(self._node)]] * count,
                downloads=Path(downloads),
                arguments=["--aria2c", str(self.aria2c.path), "--ca-certificate", str(self.origin.certificate)],
            ) as cluster:
                yield cluster

    @asynccontextmanager
    async def plain(self, work: Workload) -> AsyncIterator[Run]:
        """Start the downloads with `aria2c -i`."""
        with _folder(work) as parent:
            folder = Path(parent, "plain")
            command = listed(self.aria2c.path, folder, self._new_links(work))
            options = {
                "ca-certificate": self.origin.certificate,
                "max-concurrent-downloads": work.slots,
                **work.options,
            }
            begun = time.time()
            process = await asyncio.create_subprocess_exec(*command, *(f"--{k}={v}" for k, v in options.items()))
            try:
                yield _PlainRun(process, work, folder, begun)
            finally:
                if process.returncode is None:
                    process.kill()
                    await process.wait()

    async def submit(self, node: nodes.Node, work: Workload) -> NodeRun:
        """Start the downloads on a new node. They are submitted in advance, with a start time that also starts the clock."""
        links = self._new_links(work)
        begun = time.time() + 1 + work.files / 1_000
        task = {
            "not_before": datetime.fromtimestamp(begun, UTC).isoformat(),
            "node": node.name,
            "options": work.options,
            "checksum": work.checksum,
        }
        _, answer = await node.post("/tasks/batch", {"tasks": [{"url": link, **task} for link in links]})
        assert answer.get("accepted") == work.files, answer
        used = self._cpu_of(node)
        assert time.time() < begun, "the tasks were not submitted before their start time"
        await asyncio.sleep(begun - time.time())
        aria2c = await until(lambda: self.processes_of(node)[0], "the node runs the same aria2c", timeout=30)
        assert aria2c is not None
        return NodeRun(node, aria2c, work, begun, lambda: self._cpu_of(node, since=used))

    def processes_of(self, node: nodes.Node) -> tuple[psutil.Process | None, list[psutil.Process]]:
        """Return the node's aria2c, and its own processes."""
        main = psutil.Process(node.process.pid)
        family = [main, *main.children(recursive=True)]
        aria2c = next((process for process in family if self.aria2c.path.samefile(process.exe())), None)
        return aria2c, [process for process in family if process != aria2c]

    def _cpu_of(self, node: nodes.Node, since: tuple[float, float] = (0, 0)) -> tuple[float, float]:
        """Return the CPU seconds of the node's aria2c, and of its own processes."""
        aria2c, own = self.processes_of(node)
        return (_cpu_seconds(aria2c) if aria2c else 0) - since[0], sum(map(_cpu_seconds, own)) - since[1]

    def new_file(self, size: int) -> Path:
        """Create a sparse file, which the server reads without the disk."""
        path = self.origin.served / f"f{next(self._numbers)}.bin"
        with path.open("wb") as file:
            file.truncate(size)
        return path

    def _new_links(self, work: Workload) -> list[str]:
        links = [self.origin.url(self.new_file(work.size).name, work.place, rate=work.rate) for _ in range(work.files)]
        return [str(URL(link).with_port(work.port)) for link in links] if work.port else links


@asynccontextmanager
async def testbed(node: Path) -> AsyncIterator[Testbed]:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # for the connections of nginx and plain aria2c
    with tempfile.TemporaryDirectory(prefix="bench-", dir=MEMORY) as folder:
        async with nginx.origin(Path(folder), Path(folder, "nginx"), tls=True) as origin:
            yield Testbed(origin, node, await locate())


class _PlainRun:
    def __init__(self, process: asyncio.subprocess.Process, work: Workload, folder: Path, begun: float) -> None:
        self.aria2c = psutil.Process(process.pid)
        self._process = process
        self._work = work
        self._folder = folder
        self.begun = begun
        self._used = _cpu_of_exited_children()

    async def finish(self) -> Cost:
        code = await asyncio.wait_for(self._process.wait(), TIMEOUT_S)
        seconds = time.time() - self.begun
        assert code == 0, f"plain aria2c exited with {code}"
        _check_files(self._folder, self._work)
        return Cost(seconds=seconds, aria2c_cpu=_cpu_of_exited_children() - self._used)


class NodeRun:
    def __init__(
        self,
        node: nodes.Node,
        aria2c: psutil.Process,
        work: Workload,
        begun: float,
        cpu: Callable[[], tuple[float, float]],
    ) -> None:
        self.aria2c = aria2c
        self._node = node
        self._work = work
        self.begun = begun
        self._cpu = cpu

    async def finish(self) -> Cost:
        async with aiohttp.ClientSession(f"http://{self._node.address}") as session:

            async def all_completed() -> bool:
                await asyncio.sleep(POLL_S)
                return await completed(session, self._work.files)

            await until(all_completed, "the node completes all tasks", timeout=TIMEOUT_S)
        aria2c, own = self._cpu()
        _, [last] = await self._node.get("/tasks?sort=-updated&limit=1")
        seconds = datetime.fromisoformat(last["updated_at"]).timestamp() - self.begun
        _check_files(self._node.downloads, self._work)
        return Cost(seconds=seconds, aria2c_cpu=aria2c, node_cpu=own)

    async def cpu_until_quiet(self) -> float:
        """Return the CPU seconds of the node and its aria2c, with the work that follows the last download."""
        return await cpu_until_quiet(lambda: sum(self._cpu()))


async def cpu_until_quiet(cpu: Callable[[], float]) -> float:
    """Wait until these CPU seconds hardly grow, and return them."""
    while True:
        before = cpu()
        await asyncio.sleep(1)
        if cpu() - before < QUIET_SHARE:
            return before


def cpu_of_family(*pids: int) -> float:
    """Return the CPU seconds of these processes and all their descendants."""
    parents = [psutil.Process(pid) for pid in pids]
    return sum(_cpu_seconds(process) for parent in parents for process in (parent, *parent.children(recursive=True)))


async def cpu_of_command(*command: str | Path) -> float:
    """Run a command, and return its CPU seconds. No other child of this process may exit meanwhile."""
    before = _cpu_of_exited_children()
    process = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.DEVNULL)
    code = await process.wait()
    assert code == 0, f"{command[0]} exited with {code}"
    return _cpu_of_exited_children() - before


def _folder(work: Workload) -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="bench-", dir=None if work.on_disk else MEMORY)


def _check_files(folder: Path, work: Workload) -> None:
    assert [path.stat().st_size for path in folder.glob("f*.bin")] == [work.size] * work.files, "files are missing"


def _cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return times.user + times.system + times.children_user + times.children_system


def _cpu_of_exited_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
