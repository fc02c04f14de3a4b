"""The driver's side: node processes and clusters. No process outlives its cluster."""

import asyncio
import itertools
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from tests.support import ports
from tests.support.fakes.site import identity_of
from tests.support.raft.certificates import certificates_of

from .pipe import Answer, Question

ROOT = Path(__file__).parents[3]

SETTLE_S = 30.0
PAUSE_S = 0.02


class System(msgspec.Struct, frozen=True, kw_only=True):
    """A system under test. `options` are keyword arguments of a node's `open`."""

    name: str
    module: str
    options: dict[str, Any]


NAMES = [f"n{number:02d}" for number in range(1, 33)]
"""All are pinned from the start, so that learners can be added at any time."""

OURS = System(name="ours", module="tests.bench.raft.ours", options={"synced": True})
UNSYNCED = System(name="ours, no sync", module="tests.bench.raft.ours", options={"synced": False})
STOCK = System(name="stock", module="tests.bench.raft.stock", options={"best": False})
BEST = System(name="stock at its best", module="tests.bench.raft.stock", options={"best": True})


class NodeError(Exception):
    """The node returned an error, exited, or timed out."""


class Node:
    """The process of one node."""

    def __init__(self, system: System, name: str, port: int, folder: Path) -> None:
        self.system = system
        self.name = name
        self.port = port
        self.folder = folder
        self.address = f"127.0.0.1:{port}"
        self._numbers = itertools.count()
        self._asked: dict[int, asyncio.Future[Answer]] = {}

    @property
    def pid(self) -> int:
        return self._process.pid

    async def spawn(self) -> None:
        self.folder.mkdir(parents=True, exist_ok=True)
        with (self.folder / "log").open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                *("-m", self.system.module),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                cwd=ROOT,
                env=os.environ | {"PYTHONPATH": ""},
            )
        self._reading = asyncio.create_task(self._read())

    async def ask(self, what: str, within: float | None = None, **args: Any) -> Any:
        """Send a request. Raise `NodeError` on failure or after `within` seconds (default: `SETTLE_S`)."""
        within = within or SETTLE_S
        assert self._process.stdin is not None
        if self._reading.done():
            raise NodeError(f"{self.name} is gone: {self.log_tail()}")
        number = next(self._numbers)
        future = self._asked[number] = asyncio.get_running_loop().create_future()
        self._process.stdin.write(msgspec.json.encode(Question(number, what, args)) + b"\n")
        try:
            async with asyncio.timeout(within):
                answer = await future
        except TimeoutError:
            raise NodeError(f"{self.name} did not answer {what} in {within:.0f} s. {self.log_tail()}") from None
        finally:
            self._asked.pop(number, None)
        if answer.error:
            raise NodeError(f"{self.name} answered {what}: {answer.error}")
        return answer.value

    async def grants_vote(self, node: str) -> bool:
        """Ask our leader to promote `node`. Return False if the request must be retried."""
        with suppress(NodeError):
            await self.ask("add_voter", node=node)
            return True
        return False

    async def kill(self) -> None:
        """kill -9. Idempotent."""
        if not hasattr(self, "_process"):
            return
        with suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()
        await self._reading
        if self._process.stdin is not None:
            self._process.stdin.close()

    def log_tail(self) -> str:
        """Return the end of the node's log."""
        return (self.folder / "log").read_text("utf-8", "replace").strip()[-600:]

    async def _read(self) -> None:
        assert self._process.stdout is not None
        decoder = msgspec.json.Decoder(Answer)
        while line := await self._process.stdout.readline():
            answer = decoder.decode(line)
            future = self._asked.get(answer.number)
            if future is not None and not future.done():
                future.set_result(answer)
        for future in self._asked.values():
            if not future.done():
                future.set_result(Answer(0, error=f"gone. {self.log_tail()}"))


class Cluster:
    """Voters and learners of one system, each in its process."""

    def __init__(self, system: System, folder: Path, compact_entries: int) -> None:
        self.system = system
        self.nodes: dict[str, Node] = {}
        self.voters: list[str] = []
        self._folder = folder
        self._compact_entries = compact_entries

    async def add_learner(self, *, watched: bool) -> Node:
        """Add and open a non-voting node."""
        node = self._make(vote=False)
        await node.spawn()
        await self.open(node, watched=watched)
        return node

    async def begin(self, voters: int, learners: int) -> None:
        """Start all nodes and wait until they agree on a leader."""
        made = [self._make(vote=number < voters) for number in range(voters + learners)]
        async with asyncio.TaskGroup() as group:
            for node in made:
                group.create_task(node.spawn())
        # Start in port order: stock nodes dial the earlier ones, and retry only every 5 s.
        for node in made:
            await self.open(node, first=node is made[0])
        if self.system.module == OURS.module:
            leader = await self.leader(among=made[:1])
            for node in made[1:voters]:
                await _until(partial(leader.grants_vote, node.name), f"{node.name} is a voter")
        await self.whole()

    async def open(self, node: Node, *, first: bool = False, watched: bool = False) -> None:
        """Start Raft in a spawned process."""
        addresses = {name: self.nodes[name].address for name in self.voters}
        folder = str(node.folder / "data")
        if self.system.module == OURS.module:
            compact = self._compact_entries if first else 10**9
            more: dict[str, Any] = {
                "bootstrap": first,
                "compact_entries": compact,
                "watched": watched,
                "port": node.port,
                "identity": identity_of(node.name),
                "members": certificates_of(NAMES),
            }
        else:
            more = {"me": node.address if node.name in self.voters else None}
        await node.ask("open", name=node.name, addresses=addresses, folder=folder, **self.system.options, **more)

    async def restart(self, node: Node, *, wiped: bool = False) -> None:
        """Restart a node after `kill`."""
        if wiped:
            for file in (node.folder / "data").iterdir():
                file.unlink()
        await node.spawn()
        await self.open(node)

    async def leader(self, among: list[Node] | None = None) -> Node:
        """Return the leader once all of `among` (default: the voters) agree."""
        wanted = among or [self.nodes[name] for name in self.voters]
        found: set[str | None] = set()

        async def agreed() -> bool:
            statuses = [await node.ask("status") for node in wanted]
            found.clear()
            found.update(status["leader"] for status in statuses)
            return len(found) == 1 and None not in found and all(status["ready"] for status in statuses)

        await _until(agreed, "all nodes see one leader")
        return self.nodes[str(found.pop())]

    async def whole(self) -> None:
        """Wait until all nodes are ready and caught up."""

        async def is_whole() -> bool:
            leader = await self.leader()
            followers = (await leader.ask("status"))["followers"]
            if any(followers.get(name, 1) != 0 for name in self.voters if name != leader.name):
                return False
            others = [node for node in self.nodes.values() if node.name not in self.voters]
            return all([(await node.ask("status"))["ready"] for node in others])

        await _until(is_whole, "the cluster is healthy")

    async def end(self) -> None:
        for node in self.nodes.values():
            await node.kill()

    def _make(self, *, vote: bool) -> Node:
        name = NAMES[len(self.nodes)]
        node = self.nodes[name] = Node(self.system, name, ports.free_port(), self._folder / name)
        if vote:
            self.voters.append(name)
        return node


@asynccontextmanager
async def cluster(
    system: System, folder: Path, voters: int, learners: int = 0, compact_entries: int = 20_000
) -> AsyncIterator[Cluster]:
    """Run a healthy cluster, and stop all its processes afterward."""
    made = Cluster(system, folder, compact_entries)
    try:
        await made.begin(voters, learners)
        yield made
    finally:
        await asyncio.shield(made.end())


async def _until(holds: Callable[[], Awaitable[bool]], what: str) -> None:
    deadline = time.monotonic() + SETTLE_S
    while not await holds():
        if time.monotonic() > deadline:
            raise NodeError(f"not within {SETTLE_S:.0f} s: {what}")
        await asyncio.sleep(PAUSE_S)
