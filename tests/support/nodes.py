"""Real nodes as processes on loopback, and clusters of them, controlled through the API."""

import asyncio
import io
import itertools
import secrets
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import psutil

from ariacluster_node.cluster import voter_selection
from tests.support import locked, ports, processes
from tests.support.waiting import guard, until

PROGRAM = Path(sys.executable).with_name("ariacluster-node")

UNFORKED = ("env", str(PROGRAM))
"""The program for tests of a node's start, signals or command line. Plain `PROGRAM` is forked, see `fork_server`."""

_MODULES = ("ariacluster_node.main", "ariacluster.host.linux.logind", "cryptography.hazmat.backends.openssl")

_PRELOADS = itertools.cycle(processes.Preload(_MODULES, server) for server in range(3))
"""Three nodes get three hash seeds, as real ones would. So a result that depends on the order of a set still shows."""

_IMPORT_NODE = "from ariacluster_node.main import main\n"


def patched(code: str) -> tuple[str, ...]:
    """Return the program of a node that runs this code after its imports. It is forked, like `PROGRAM`."""
    return sys.executable, "-c", f"{_IMPORT_NODE}{code}\nmain()"


class Node:
    """One restartable node with its own data and download folders."""

    def __init__(self, name: str, work: Path, cluster: str) -> None:
        self.name = name
        self.port = ports.free_ports(2)
        self.data = work / name / "data"
        self.downloads = work / name / "downloads"
        self.cluster = cluster
        self.ui_port = 0
        """The port of the web app. 0 disables it, which starts faster."""
        self.program: Sequence[str] = (str(PROGRAM),)
        self.allow_local = True
        """Whether it may download from this machine, where the tests' servers are."""
        self.cluster_token = ""
        self._work = work
        self._preload = next(_PRELOADS)
        self._process: processes.Process | None = None

    @property
    def process(self) -> processes.Process:
        assert self._process is not None, f"{self.name} was never started"
        return self._process

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def token(self) -> str:
        """An admin token: that of its locked `cluster`, or else the owner's, once the node has started."""
        try:
            return self.cluster_token or (self.data / "owner-token").read_text().strip()
        except FileNotFoundError:
            return ""

    def command(self, *arguments: str) -> list[str]:
        return [
            *self.program, "--name", self.name, "--cluster", self.cluster, "--bind", "127.0.0.1", "--port", str(self.port),
            "--data", str(self.data), "--dir", str(self.downloads), "--node-timeout", "4", "--no-dht",
            *(["--allow-local"] if self.allow_local else []),
            "--rpc-port", "0",
            *(["--ui-port", str(self.ui_port)] if self.ui_port else ["--no-ui"]), *arguments,
        ]  # fmt: skip

    async def start(self, *arguments: str, env: Mapping[str, str] | None = None) -> None:
        """Start the process. Use `ready` to wait until it serves."""
        env = {"ARIACLUSTER_CONFIG": "", **(locked.SETTINGS if locked.ENABLED else {}), **(env or {})}
        locked.tokens[self.port] = locked.tokens[self.ui_port] = lambda: self.token
        can_fork = self.program[0] == str(PROGRAM) or self.program[-1].startswith(_IMPORT_NODE)
        preload = self._preload if can_fork else None
        command = self.command(*arguments)
        self._process = await processes.start(command, self._work / "logs", name=self.name, env=env, preload=preload)

    async def ready(self, *, timeout: float | None = None) -> None:
        async def answers() -> bool:
            try:
                return (await self.get("/readyz"))[0] == 200
            except aiohttp.ClientError:
                return False

        await self.process.wait_until(answers, f"{self.name} is ready", timeout=timeout)

    async def kill(self) -> None:
        """Send SIGKILL to the node only. Its children must exit by themselves."""
        self.process.kill()
        await self.process.wait()

    async def stop(self) -> int:
        return await self.process.stop(grace=10)

    async def aria2c(self) -> psutil.Process:
        """Return the aria2c process. An idle node has none, see `keep_busy`."""
        [aria2] = await self.process.descendants(lambda process: "aria2" in process.name())
        return aria2

    @asynccontextmanager
    async def keep_busy(self) -> AsyncIterator[None]:
        """Run a download that never ends, so that aria2c runs."""
        magnet = f"magnet:?xt=urn:btih:{secrets.token_hex(20)}"
        status, task = await self.post("/tasks", {"url": magnet, "node": self.name})
        assert status == 201, task

        async def has_started() -> bool:
            return bool((await self.get(f"/tasks/{task['id']}"))[1]["status"] == "downloading")

        await until(has_started, "aria2c has a download")
        yield
        await self.call("DELETE", f"/tasks/{task['id']}")

    async def get(self, path: str) -> tuple[int, Any]:
        return await self.call("GET", path)

    async def post(self, path: str, body: Any = None, **headers: str) -> tuple[int, Any]:
        return await self.call("POST", path, body, headers)

    async def recover(self) -> int:
        """Recover the cluster as the node's owner, and return the status of the response."""
        _, cluster = await self.get("/cluster")
        headers = {"Authorization": f"Bearer {self.token}"}
        return (await self.call("POST", "/cluster/recover", {"confirm": cluster["id"]}, headers))[0]

    async def call(
        self, method: str, path: str, body: Any = None, headers: Mapping[str, str] | None = None
    ) -> tuple[int, Any]:
        """Return the status and JSON of one request on a new connection, without retries."""
        kind = {"data": io.BytesIO(body)} if isinstance(body, bytes) else {"json": body} if body is not None else {}
        async with (
            aiohttp.ClientSession() as session,
            session.request(
                method,
                f"http://{self.address}{path}",
                headers=headers,
                timeout=aiohttp.ClientTimeout(guard(15)),
                **kind,
            ) as response,
        ):
            return response.status, await response.json(content_type=None)


class Cluster:
    """The nodes of one cluster, with helpers for tests."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes

    def living(self) -> list[Node]:
        return [node for node in self.nodes if node.process.running]

    async def leader(self, *, timeout: float | None = None) -> Node:
        """Return the leader according to a majority of the running nodes."""

        async def agreed() -> list[Node]:
            text: list[str | None] = []
            for node in self.living():
                status, body = await node.get("/status")
                leader = body["cluster"]["leader"] if status == 200 else None
                text.append(leader["name"] if leader else None)
            return [node for node in self.living() if text.count(node.name) * 2 > len(self.nodes)]

        [leader] = await until(agreed, "a majority agrees on a leader", timeout=timeout)
        return leader

    async def whole(self, *, timeout: float | None = None) -> None:
        """Wait until all nodes are ready and see each other online, with the desired number of voters."""

        async def seen() -> bool:
            for node in self.living():
                status, body = await node.get("/nodes")
                if status != 200 or sum(n["status"] != "offline" for n in body) != len(self.living()):
                    return False
                wanted = voter_selection.voter_count(sum(not n["offline_reason"] for n in body))
                status, body = await node.get("/status")
                if status != 200 or body["cluster"]["voters"] != wanted:
                    return False
            return True

        for node in self.living():
            await node.ready(timeout=timeout)
        await until(seen, "every node sees every node, and enough of them vote", timeout=timeout)

    async def use_token(self) -> None:
        """Create an admin token, and use it from now on, as a program on another machine would."""
        status, created = await self.nodes[0].post("/tokens", {"name": "tests", "scope": "admin"})
        assert status == 201, created
        for node in self.nodes:
            node.cluster_token = created["token"]

        async def is_accepted() -> bool:
            answers = [(await node.get("/access"))[1] for node in self.nodes]
            return all(access["locked"] and access["scope"] == "admin" for access in answers)

        await until(is_accepted, "every node is locked and accepts the token")

    async def tasks(self, ids: list[str], *, by: Node | None = None) -> list[dict[str, Any]]:
        node = by or self.living()[0]
        status, body = await node.get(f"/tasks?limit=1000&ids={','.join(ids)}")
        assert status == 200, body
        return list(body)

    async def finished(self, ids: list[str], *, timeout: float = 90) -> list[dict[str, Any]]:
        """Return the tasks once each is completed, failed or canceled."""

        async def all_final() -> list[dict[str, Any]]:
            tasks = await self.tasks(ids)  # this node may lag behind the one that accepted the task
            final = [task for task in tasks if task["status"] in ("completed", "failed", "canceled")]
            return tasks if len(final) == len(ids) else []

        try:
            return await until(all_final, f"{len(ids)} tasks end", timeout=timeout)
        except TimeoutError as error:
            tasks = await self.tasks(ids)
            left = [t for t in tasks if t["status"] not in ("completed", "failed", "canceled")]
            gone = set(ids) - {task["id"] for task in tasks}
            text = [(t["name"], t["status"], t["reason"]) for t in left]
            raise AssertionError(f"{error}; left: {text}; not in the table: {gone}") from None

    def node(self, name: str) -> Node:
        [node] = [node for node in self.nodes if node.name == name]
        return node

    def path(self, task: dict[str, Any], file: int = 0) -> Path:
        """Return the path of a file of a completed task."""
        return Path(self.node(task["node_name"]).downloads, task["files"][file]["path"])


@asynccontextmanager
async def cluster(
    work: Path,
    count: int = 3,
    *,
    names: Sequence[str] = (),
    mdns: bool = False,
    web_apps: bool = False,
    slots: int = 5,
    programs: Sequence[Sequence[str] | None] = (),
    env: Mapping[str, str] | None = None,
    downloads: Path | None = None,
    arguments: Sequence[str] = (),
) -> AsyncIterator[Cluster]:
    """Run a cluster of `count` nodes, joined by multicast on loopback or by the first node's address.

    `names` replace node1, node2 and so on, and the `count`. `programs` replace the program of the first nodes.
    `env` and `arguments` apply to all nodes. `downloads` is a shared
    download folder; by default each node has its own.
    """
    name = f"test-{secrets.token_hex(4)}"
    names = names or [f"node{number}" for number in range(1, count + 1)]
    nodes = [Node(node_name, work, name) for node_name in names]
    for node, program in zip(nodes, programs, strict=False):
        node.program = program or node.program
    for node in nodes:
        node.downloads = downloads or node.downloads
        node.ui_port = ports.free_port() if web_apps else 0
    try:
        for node in nodes:
            known = [] if mdns else ["--no-mdns", *(["--join", nodes[0].address] if node is not nodes[0] else [])]
            await node.start("--slots", str(slots), *known, *arguments, env=env)
        made = Cluster(nodes)
        await made.whole()
        if locked.ENABLED:
            await made.use_token()
        yield made
    finally:
        await asyncio.gather(*(node.stop() for node in nodes if node._process is not None))
