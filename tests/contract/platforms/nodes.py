"""Start the installed programs as a user would, on any system."""

import asyncio
import json
import os
import secrets
import shutil
import subprocess
import sys
import sysconfig
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, cast

import psutil

from tests.support import fork_server, ports, waiting
from tests.support.waiting import guard

PROGRAM = shutil.which("ariacluster", path=sysconfig.get_path("scripts")) or "ariacluster"

_WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def until[T](condition: Callable[[], T | None], what: str) -> T:
    """Return the first true result of `condition`. An `OSError`, as from a node that doesn't answer yet, counts as false."""

    def result() -> T | None:
        with suppress(OSError):
            return condition()
        return None

    return cast(T, asyncio.run(waiting.until(result, what)))


def fetch(url: str, body: Any = None, method: str | None = None) -> bytes:
    """Return the body of the response. `body` is sent as JSON. Raises `OSError`, also for an error status."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    try:
        with _WITHOUT_PROXY.open(request, timeout=guard()) as response:
            return bytes(response.read())
    except urllib.error.HTTPError as error:
        with error:
            raise OSError(f"{url}: {error.code} {error.read()!r}") from None


class Node:
    """A node with ports and folders of its own. It can be started again after a kill."""

    def __init__(self, name: str, work: Path, cluster: str) -> None:
        self.name = name
        self.port = ports.free_ports(3)
        self.url = f"http://127.0.0.1:{self.port}"
        self.web_app = f"http://127.0.0.1:{self.port + 2}"
        self.data = work / name / "data"
        self.downloads = work / name / "downloads"
        self.log = work / f"{name}.log"
        self.environment = {
            **os.environ,
            "ARIACLUSTER_CONFIG": "",
            "ARIACLUSTER_DATA": str(self.data),
            "ARIACLUSTER_URL": self.url,
        }
        """The variables for the node, and for a command line that uses it."""
        self._cluster = cluster
        self._launcher_pid = 0
        self._runs: Callable[[], bool] = lambda: False

    def start(self, *flags: str) -> None:
        """Start the node without waiting for it."""
        options = [
            "--name", self.name, "--cluster", self._cluster, "--dir", str(self.downloads),
            "--bind", "127.0.0.1", "--port", str(self.port), "--ui-port", str(self.port + 2), "--rpc-port", "0",
            "--no-mdns", "--no-dht", "--allow-local", "--machine", "server", *flags,
        ]  # fmt: skip
        if sys.platform == "linux" and fork_server.is_enabled():  # Other tests cover the normal start there.
            from tests.support import processes

            preload = processes.Preload(("ariacluster_node.main",))
            forked = asyncio.run(
                processes.start(
                    [PROGRAM, *options], self.log.parent, name=self.name, env=self.environment, preload=preload
                )
            )
            self.log, self._launcher_pid, self._runs = forked.log, forked.pid, lambda: forked.running
            return
        with self.log.open("ab") as log:
            launcher = subprocess.Popen(
                [PROGRAM, "up", *options], stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.environment
            )
        self._launcher_pid, self._runs = launcher.pid, lambda: launcher.poll() is None

    def process(self) -> psutil.Process:
        """Return the node's own process. On Windows, the program that the user starts is only a launcher."""
        return psutil.Process(json.loads((self.data / "running.json").read_bytes())["pid"])

    def kill(self) -> None:
        """Kill the node's own process, and wait until it has ended. Its children must end by themselves."""
        self.process().kill()
        until(lambda: not self._runs(), f"{self.name} has ended")

    def close(self) -> None:
        """Kill all processes of the node, and print its log, which pytest shows if the test has failed."""
        if not self._launcher_pid:
            return
        if self._runs():
            launcher = psutil.Process(self._launcher_pid)
            for process in (*launcher.children(recursive=True), launcher):
                with suppress(psutil.Error):
                    process.kill()
            until(lambda: not self._runs(), f"{self.name} has ended")
        print(f"--- {self.name} ---\n{self.log.read_text('ascii', 'backslashreplace')[-5000:]}")  # noqa: T201

    def get(self, path: str) -> Any:
        return json.loads(fetch(self.url + path))

    def post(self, path: str, body: Any = None) -> Any:
        return json.loads(fetch(self.url + path, body, "POST"))

    def task_has(self, task_id: str, **fields: Any) -> Any:
        """Wait until the node shows the task with these fields, and return it."""

        def matching_task() -> Any:
            task = self.get(f"/tasks/{task_id}")
            return task if fields.items() <= task.items() else None

        return until(matching_task, f"the task has {fields}")

    def cli(self, *arguments: str, stdin: bytes = b"", cwd: Path | None = None) -> subprocess.CompletedProcess[bytes]:
        """Run a command of the CLI with pipes as its standard streams."""
        return subprocess.run(
            [PROGRAM, *arguments], input=stdin, capture_output=True, env=self.environment, cwd=cwd, timeout=guard()
        )


@contextmanager
def cluster(work: Path, size: int) -> Iterator[list[Node]]:
    """Run a cluster of one or three nodes. The block begins once all are online and vote."""
    name = f"test-{secrets.token_hex(4)}"
    nodes = [Node(f"node{number}", work, name) for number in range(1, size + 1)]
    first, *others = nodes

    def is_complete(node: Node) -> bool:
        status = node.get("/status")
        return bool(status["active_workers"] == status["cluster"]["voters"] == size)

    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.close)
        first.start()
        until(lambda: fetch(f"{first.url}/readyz"), "the first node is ready")
        for node in others:
            node.start("--join", f"127.0.0.1:{first.port}")
        until(lambda: all(map(is_complete, nodes)), "all nodes are online and vote")
        yield nodes
