"""A site whose nodes run their background services and serve the real API on loopback ports."""

import asyncio
import contextlib
import socket
import time
from collections.abc import AsyncIterator, Mapping
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import FailureKind, FileEntry, Result
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.api.responses import error_response
from ariacluster_node.api.server import client_limits
from ariacluster_node.state.commands import Assign, Command, Complete, Fail, Pause, Register, Submit
from ariacluster_node.wiring.hooks import Service
from tests.support.fakes.site import WELCOME, FakeSite, SiteNode
from tests.support.resources import task_id
from tests.support.waiting import until

Fault = AriaClusterError | bytes | str | float | None
"""An error is sent as its problem document, bytes as a web page, and a string as a redirect. A number delays the request by
that many seconds. With None, the node carries out the request and the connection breaks before the response."""


class ServedApi:
    """The API of one node at `url`. After `stop`, `start` reuses the port.

    `requests` records method, path and query of each request. Each request takes the first of `faults`; a GET only
    with `faults_in_reads`.
    """

    def __init__(self, node: SiteNode, port: int = 0) -> None:
        self.node = node
        self.port = port
        self.requests: list[str] = []
        self.faults: list[Fault] = []
        self.faults_in_reads = True
        self._server = contextlib.AsyncExitStack()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def writes(self) -> list[str]:
        return [request for request in self.requests if not request.startswith("GET ")]

    async def start(self) -> None:
        self.node.event_hub._closed = False  # `stop` closes it for good; a restarted node would have a new one
        app = self.node.create_app()
        app.middlewares.insert(0, self._intercept)
        listener = socket.create_server(("127.0.0.1", self.port))
        self.port = listener.getsockname()[1]
        await self._server.enter_async_context(client_limits.running_server(app, listener))

    async def stop(self) -> None:
        await self._server.aclose()

    async def polled(self) -> None:
        """Wait until a client that polls has seen the current state: its next request has been followed by another."""
        count = len(self.requests) + 2
        await until(lambda: len(self.requests) >= count, timeout=20)

    @web.middleware
    async def _intercept(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        self.requests.append(f"{request.method} {request.path_qs}")
        if not self.faults or (request.method == "GET" and not self.faults_in_reads):
            return await handler(request)
        match self.faults.pop(0):
            case AriaClusterError() as error:
                return error_response(error)
            case bytes(page):
                return web.Response(body=page, content_type="text/html")
            case str(location):
                raise web.HTTPFound(location)
            case None:
                response = await handler(request)
                assert request.transport is not None
                request.transport.abort()
                return response
            case delay_s:
                await asyncio.sleep(delay_s)
                return await handler(request)


class ServedSite(FakeSite):
    """Create it with `served_site`. `apis` is keyed by node name.

    The clock starts at the real time, because clients compare times with their own. It moves only with `clock.advance`.
    Without `scheduling`, tasks stay pending until the test assigns them.
    """

    def __init__(self, group: asyncio.TaskGroup, cluster_id: str, scheduling: bool) -> None:
        super().__init__()
        self.clock.jump(time.time() - self.clock.now() / 1000)
        self.apis: dict[str, ServedApi] = {}
        self._group = group
        self._membership = msgspec.structs.replace(WELCOME, cluster_id=cluster_id)
        self._scheduling = scheduling
        self._submitted = 0
        self._loops: dict[str, list[asyncio.Task[None]]] = {}

    async def add(self, name: str, port: int = 0, *, node_id: str = "") -> SiteNode:
        """Start a voter, and return when the leader can give it tasks. The first one is the leader."""
        node = self.nodes[name] = SiteNode(self, name, node_id=node_id, membership=self._membership)
        self.consensus.voters.append(node.me.id)
        await node.join_log()
        await node.downloader.start()
        await self.settled()
        await self.register(node)
        self.apis[name] = ServedApi(node, port)
        await self.start(name)
        status = self.leader().node_status
        await until(lambda: (report := status.view(node.me.id).report) is not None and not report.problem)
        await until(lambda: bool(self.leader().replica.state.members[node.me.id].folder_marker))
        return node

    async def start(self, name: str) -> None:
        """Start the node's background services and its API."""
        node = self.nodes[name]
        # These would undo the members and voters that a test has arranged.
        left_out = [node.local_node.run, node.voter_changes.run, node.lost_node_monitor.run]
        left_out += [] if self._scheduling else [node.task_scheduler.run]
        services = [*node.node_services(), *node.cluster_services()]
        self.start_services(name, [run for run in services if run not in left_out])
        self.peers.unreachable.discard(node.api_address)
        await self.apis[name].start()

    async def stop(self, name: str) -> None:
        """Stop them, so that the leader sees the node as offline. It still votes: see `consensus.cut`."""
        await self.apis[name].stop()
        self.peers.unreachable.add(self.nodes[name].api_address)
        await self.stop_services(name)

    def start_services(self, name: str, services: list[Service]) -> None:
        self._loops[name] = [self._group.create_task(run()) for run in services]

    async def stop_services(self, name: str) -> None:
        loops = self._loops.pop(name, [])
        for loop in loops:
            loop.cancel()
        await asyncio.gather(*loops, return_exceptions=True)

    async def update(self, node: str, /, **fields: Any) -> None:
        """Register the node again with other fields of `Member`."""
        member = msgspec.structs.replace(self.leader().replica.state.members[self.nodes[node].me.id], **fields)
        self.peers.nodes[member.api_address] = self.nodes[node]
        await self.commit(Register(member))

    def tasks(self) -> list[TaskResource]:
        """Return all tasks as the leader shows them, the oldest first."""
        leader = self.leader()
        return list(leader.task_actions.resources(leader.replica.state.tasks.values()))

    async def put(self, *states: str, **spec: Any) -> list[str]:
        """Add a task in each of these states, and return their ids. The first of a site is `00000001…`, for `file-1.bin`."""
        submits = []
        for _ in states:
            number = self._submitted = self._submitted + 1
            default = TaskSpec(urls=(f"http://origin.example/file-{number}.bin",))
            submits.append(Submit(task_id(number), msgspec.structs.replace(default, **spec)))
        await self.commit(*submits)
        for state, submit in zip(states, submits, strict=True):
            match state:
                case "paused":
                    await self.commit(Pause(submit.task))
                case "downloading":
                    await self.download(submit.task, 1, 2)
                case "completed":
                    await self.complete(submit.task)
                case "failed":
                    await self.fail(submit.task)
                case _:
                    assert state == "pending"
        return [submit.task for submit in submits]

    async def download(self, task: str, done: int, total: int, *, node: str = "alpha", speed: int = 10**6) -> None:
        """Let the node's downloader make this progress, and wait until the leader shows it."""
        if assign := self._assignment(task, node)[1]:
            await self.commit(*assign)
        downloader = self.nodes[node].downloader
        await until(lambda: task in downloader.jobs)
        downloader.progress(task, done, total, speed=speed)

        def is_shown() -> bool:
            # Progress causes no event, so the worker and its heartbeat would each take up to a second.
            self.nodes[node].worker._wake()
            self.nodes[node].status_reporter._wake()
            shown = self.leader().task_actions.show(task)
            return (shown.status, shown.completed_bytes) == ("downloading", done)

        await until(is_shown)

    async def complete(self, task: str, size: int = 1, *paths: str, node: str = "alpha") -> None:
        """Complete the task with files of `size` bytes each; by default one, with the task's name."""
        files = tuple(FileEntry(path, size) for path in paths or [self.leader().task_actions.show(task).name])
        result = Result(total_bytes=size * len(files), file_count=len(files), files=files)
        attempt, assign = self._assignment(task, node)
        await self.commit(*assign, Complete(task, attempt, result))

    async def publish(self, task: str, files: Mapping[str, bytes], *, node: str = "alpha") -> None:
        """Complete the task with files that are really in the node's folder, so that a check finds them."""
        attempt, assign = self._assignment(task, node)
        receipt = await self.nodes[node].publish(task, files, attempt)
        await self.commit(*assign, Complete(task, attempt, receipt.result))

    async def fail(self, task: str, text: str = "Gone.", *, node: str = "alpha") -> None:
        """Fail the task without a retry."""
        attempt, assign = self._assignment(task, node)
        await self.commit(*assign, Fail(task, attempt, FailureKind.ORIGIN, 1, text, 0.0, permanent=True))

    def _assignment(self, task: str, node: str) -> tuple[int, list[Command]]:
        """Return the task's attempt, and the command that begins it unless it runs already."""
        row = self.leader().task(task)
        if row.assigned_to:
            return row.attempt, []
        member = self.nodes[node].me
        reason = message("placement.chosen", node=member.name, reasons=["placement.only"])
        return row.attempt + 1, [Assign(task, row.attempt + 1, member.id, reason)]


@contextlib.asynccontextmanager
async def served_site(
    *names: str, cluster_id: str = WELCOME.cluster_id, scheduling: bool = True
) -> AsyncIterator[ServedSite]:
    """Run a cluster of these nodes. A background service that fails cancels the body and raises."""
    async with asyncio.TaskGroup() as group:
        site = ServedSite(group, cluster_id, scheduling)
        try:
            for name in names:
                await site.add(name)
            yield site
        finally:
            for name in site.apis:
                await site.stop(name)
