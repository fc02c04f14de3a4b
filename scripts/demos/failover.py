"""The steps of the demo: nodes elect a leader, share the downloads, and go on when the leader is killed."""

import asyncio
import contextlib
import filecmp
import itertools
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from rich.live import Live
from rich.text import Text

from ariacluster import units
from ariacluster.cli.output import Output
from ariacluster.cli.progress_view import progress_rows
from ariacluster.cli.safe_text import plain
from ariacluster.cli.task_watch import is_finished
from ariacluster.cli.temporary_node import Failed, own_command, stopped_afterwards
from ariacluster.cli.views.cluster_view import node_table
from ariacluster.cli.views.task_view import reason_text
from ariacluster.client.client import NodeClient
from ariacluster.client.transport import NotReached
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.protocol.cluster_resources import ClusterResource
from ariacluster.protocol.requests import SettingsPatch
from ariacluster.protocol.task_resources import TaskResource
from ariacluster.timing import loop_time
from ariacluster_node.peers.status_report import MIN_GAP_S
from local_cluster import NodeProcess

ELECTION_TIMEOUT_S = 60.0
"""Seconds to wait for a leader. That includes the start of the nodes, which is slow on a busy machine."""

ELECTION_POLL_S = 0.01
"""Seconds between two questions about the leader. The time of an election is measured about this precisely."""

POLL_INTERVAL_S = 0.25

STALL_TIMEOUT_S = 60.0
"""Seconds without a new byte after which the demo gives up. A real cluster would keep trying for hours."""

MIN_FREE_BYTES = 100_000_000
"""The disk space that stays free. The default would keep the demo from running on a small machine."""

MAX_WIDTH = 110
"""The most cells of a progress line. A pipe has no width of its own."""


class Failover:
    """Leads a new cluster through the steps, and prints what its nodes report. A step that goes wrong raises `Failed`.

    `client` may talk to any of the `nodes` at first. It is switched to one that survives.
    """

    def __init__(self, nodes: Sequence[NodeProcess], client: NodeClient, output: Output) -> None:
        self._nodes = {node.name: node for node in nodes}
        self._client = client
        self._output = output
        self.target = nodes[0]
        """The node that gets the finished files and answers all requests. It is never killed."""
        self._killed: NodeProcess | None = None
        self._killed_at = 0.0
        self._task_ids: list[str] = []
        self._stranded: set[str] = set()
        """The ids of the killed node's downloads that have not gone on yet."""
        self._counted_bytes = 0
        self._counted_at = loop_time()
        """When the downloads' bytes were last seen to change, in loop time."""

    async def elect_leader(self, found_by: str) -> None:
        """Wait until all nodes vote and have a leader. `found_by` says how they find each other, such as `mDNS`."""
        began = loop_time()
        cluster = await self._wait_for_leader(lambda cluster: cluster.voters == len(self._nodes))
        leader = _leader_of(cluster)
        self.say(f"{cluster.members} nodes found each other by {found_by} in {loop_time() - began:.1f} s.")
        self.say(f"They elected {leader} as their leader.")
        self.target = next(node for node in self._nodes.values() if node.name != leader)
        self._client.switch_to(self.target.api_url)
        self.say(f"Web app: {self.target.web_app_url}")

    async def add_downloads(self, arguments: Sequence[str], environment: Mapping[str, str]) -> None:
        """Run `ariacluster add` with these links and options, for delivery to the target."""
        await self._client.update_settings(SettingsPatch(min_free=MIN_FREE_BYTES))
        self.heading(f"Adding downloads, for delivery to {self.target.name}")
        command = own_command("--url", self.target.api_url, "add", "--deliver-to", self.target.name, *arguments)
        async with stopped_afterwards(await asyncio.create_subprocess_exec(*command, env=environment)) as add:
            exit_code = await add.wait()
        self._counted_at = loop_time()
        self._task_ids = [task.id async for task in self._client.each_task()]
        if exit_code or not self._task_ids:
            raise Failed("The demo can't go on without these downloads.")

    async def download_half(self) -> None:
        """Wait until the running downloads have half of their bytes, and show which node has which."""
        self.heading("The leader spreads them over the nodes")
        async with self._watching() as updates:
            async for tasks in updates:
                running = [task for task in tasks if not (_has_ended(task) or task.result)]
                total_bytes = sum(task.total_bytes for task in running)
                if 0 < total_bytes <= 2 * sum(task.completed_bytes for task in running):
                    break
        self._output.lines(self._progress_lines(tasks, frame=0))

    async def kill_leader(self) -> int:
        """Kill the leader, and measure the time until there is a new one. Return how many downloads it was running."""
        leader = self._killed = await self._choose_leader()
        self.heading(f"Killing the leader {leader.name} with SIGKILL (process {leader.pid})")
        self._killed_at = loop_time()
        await leader.kill()
        after = await self._wait_for_leader(lambda cluster: _leader_of(cluster) != leader.name, ELECTION_POLL_S)
        took = loop_time() - self._killed_at
        self.say(f"{_leader_of(after)} is the new leader. The election took {took:.2f} s.")

        self._stranded = {task.id for task in await self._read_tasks() if _runs_on(task, leader.name)}
        if self._stranded:
            downloads = units.plural(len(self._stranded), "download")
            timeout = f"{(await self._client.node(leader.name)).node_timeout:g} s"
            self.say(
                f"{leader.name} had {downloads}. The others take over after {MIN_GAP_S:g} s, or at most {timeout}."
            )
        else:
            self.say(f"{leader.name} had no running download, so none has to move.")
        return len(self._stranded)

    async def _choose_leader(self) -> NodeProcess:
        """Return the leader. If it is idle or the target, first hand the lead to another node, preferably a busy one."""
        tasks = await self._read_tasks()
        others = [name for name in self._nodes if name != self.target.name]
        suitable = [name for name in others if any(_runs_on(task, name) for task in tasks)] or others
        leader = _leader_of(await self._wait_for_leader(lambda _: True))
        if leader not in suitable:
            self.say(f"{leader} hands the lead to {suitable[0]}, which the demo is going to kill.")
            await self._client.transfer(suitable[0])
            leader = _leader_of(await self._wait_for_leader(lambda cluster: _leader_of(cluster) in suitable))
        return self._nodes[leader]

    async def download_rest(self) -> None:
        """Wait until all downloads have ended, and show how those of the killed node go on."""
        assert self._killed is not None
        async with self._watching() as updates:
            async for tasks in updates:
                for task in tasks:
                    self._report_takeover(task, self._killed)
                    await self._restart_for_delivery(task, self._killed)

    def _report_takeover(self, task: TaskResource, killed: NodeProcess) -> None:
        """Print a line when a download of the killed node gets bytes again, on another node."""
        has_moved = task.id in self._stranded and task.node_name not in (None, killed.name)
        if has_moved and (task.download_speed or task.result):
            self._stranded.remove(task.id)
            took, percent = loop_time() - self._killed_at, units.format_percent(task.progress)
            self.say(f"{task.name} continues on {task.node_name} at {percent}, {took:.1f} s after the kill.")

    async def _restart_for_delivery(self, task: TaskResource, killed: NodeProcess) -> None:
        """Start the killed node again if it had just finished a download. The delivery would otherwise wait forever."""
        if task.status == "delivering" and task.node_name == killed.name and killed.ended.is_set():
            self.say(f"Only {killed.name} has the finished {task.name}, so it is started again to deliver that.")
            await killed.start()

    async def check_files(self, sources: Path | None) -> None:
        """Check that all downloads are completed and on the disk, and compare them with the files in `sources`, if given."""
        self.heading("Comparing the files with their sources" if sources else "Your files")
        intact = 0
        for task in await self._read_tasks():
            path = Path(task.locations[0].path) if task.locations else None
            if task.status != "completed":
                self._print_result(task, reason_text(task) or task.status, is_intact=False)
            elif path is None or not await asyncio.to_thread(path.exists):
                self._print_result(task, "It was moved or deleted after its download.", is_intact=False)
            elif sources and not await asyncio.to_thread(filecmp.cmp, path, sources / task.name, shallow=False):
                self._print_result(task, f"{path} differs from its source", is_intact=False)
            else:
                verdict = "identical" if sources else str(path)
                self._print_result(task, f"{units.format_size(task.total_bytes)}, {verdict}", is_intact=True)
                intact += 1
        if faults := len(self._task_ids) - intact:
            raise Failed(f"{units.plural(faults, 'download')} did not arrive intact.")

    async def show_nodes(self) -> None:
        """Print what `ariacluster node status` prints."""
        assert self._killed is not None
        # A new leader gives every node a few seconds to report, and small downloads may have finished before that.
        while self._killed.ended.is_set() and (await self._client.node(self._killed.name)).status != "offline":
            self._check_processes()
            await asyncio.sleep(POLL_INTERVAL_S)
        self.heading("ariacluster node status")
        self._output.lines(node_table(await self._client.nodes(), self._output.width, datetime.now(UTC)))

    def heading(self, text: str) -> None:
        """Print the title of a step."""
        self._output.lines([Text()])
        self._output.sentence(Text(text, style="bold"))

    def say(self, sentence: str) -> None:
        """Print a sentence to standard output."""
        self._output.sentence(Text(plain(sentence)))

    def _print_result(self, task: TaskResource, result: str, *, is_intact: bool) -> None:
        mark = ("✓ ", "green") if is_intact else ("✗ ", "red")
        self._output.sentence(Text.assemble(mark, plain(f"{task.name}: {result}")))

    async def _wait_for_leader(
        self, is_wanted: Callable[[ClusterResource], bool], interval_s: float = POLL_INTERVAL_S
    ) -> ClusterResource:
        """Return the cluster as soon as it has a leader and meets the condition."""
        deadline = loop_time() + ELECTION_TIMEOUT_S
        while loop_time() < deadline:
            self._check_processes()
            with contextlib.suppress(NotReached):  # The node may still be starting.
                cluster = await self._client.cluster()
                if cluster.leader and is_wanted(cluster):
                    return cluster
            await asyncio.sleep(interval_s)
        raise Failed(f"The nodes have not agreed on a leader within {ELECTION_TIMEOUT_S:g} s.")

    @contextlib.asynccontextmanager
    async def _watching(self) -> AsyncIterator[AsyncIterator[list[TaskResource]]]:
        """Yield a series of the downloads' current values, until all have ended or stalled. A terminal shows their progress."""
        live = Live(console=self._output.console, auto_refresh=False, transient=True)

        async def updates() -> AsyncGenerator[list[TaskResource]]:
            for frame in itertools.count():
                tasks = await self._read_tasks()
                live.update(Text("\n").join(self._progress_lines(tasks, frame)), refresh=True)
                yield tasks
                if all(map(_has_ended, tasks)) or self._have_stalled(tasks):
                    return
                await asyncio.sleep(POLL_INTERVAL_S)

        with live if self._output.live else contextlib.nullcontext():
            async with contextlib.aclosing(updates()) as series:
                yield series

    def _have_stalled(self, tasks: Sequence[TaskResource]) -> bool:
        """Return whether no byte has been downloaded, verified or delivered for `STALL_TIMEOUT_S`."""
        counted = sum(task.completed_bytes + task.verified_bytes for task in tasks)
        counted += sum(copy.completed_bytes + copy.verified_bytes for task in tasks for copy in task.transfers)
        if counted != self._counted_bytes:
            self._counted_bytes, self._counted_at = counted, loop_time()
        return loop_time() - self._counted_at > STALL_TIMEOUT_S

    async def _read_tasks(self) -> list[TaskResource]:
        self._check_processes()
        found = await self._client.tasks_by_id(self._task_ids)
        return [found[task_id] for task_id in self._task_ids if task_id in found]

    def _progress_lines(self, tasks: Sequence[TaskResource], frame: int) -> list[Text]:
        speeds = {task.id: float(task.download_speed) for task in tasks}
        return progress_rows(tasks, speeds, min(self._output.width, MAX_WIDTH), frame)

    def _check_processes(self) -> None:
        """Raise `Failed` if a node has ended that the demo has not killed."""
        for node in self._nodes.values():
            if node.ended.is_set() and node is not self._killed:
                raise Failed(node.describe_end())


def _leader_of(cluster: ClusterResource) -> str:
    return cluster.leader.name if cluster.leader else ""


def _runs_on(task: TaskResource, node: str) -> bool:
    return task.status in ("queued", "downloading") and task.node_name == node


def _has_ended(task: TaskResource) -> bool:
    """Return whether a download is finished, can't go on without the user, or has never reached its server."""
    lacks_server = cause_of(task.reason_code) is Cause.SERVER_UNREACHABLE and not task.total_bytes
    return is_finished(task) or task.attention is not None or lacks_server
