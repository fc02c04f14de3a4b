"""Poll tasks until they finish, for `watch` and `add --watch`. `progress_view.py` draws them."""

import asyncio
import time
from collections import deque
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from types import TracebackType
from typing import Protocol

from msgspec.structs import replace

from ariacluster.client.client import NodeClient
from ariacluster.client.failover import Failover, node_urls
from ariacluster.domain.causes import Cause, cause_of, waits_after_suspect_answer
from ariacluster.domain.errors import AriaClusterError, Unauthorized
from ariacluster.domain.task import FINAL, UNFINISHED_STATES, TaskState, Trouble
from ariacluster.messages import to_text
from ariacluster.protocol.cluster_resources import NodeResource
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.task_resources import TaskResource

POLL_INTERVAL_S = 0.5
"""The minimum seconds between two polls of the watched tasks."""

REDRAW_INTERVAL_S = 0.25
"""Seconds between two redraws, also while waiting for a response."""

REQUEST_TIMEOUT_S = 2.0
"""Seconds after which the view says that the node doesn't answer."""

MAX_OUTAGE_S = 300.0
"""Seconds without a response after which watching fails, so that scripts end."""

MAX_MISSES = 4
"""How many responses in a row must lack a task before it counts as removed. A restarted node may lag behind."""

FINAL_STATES = frozenset(state.value for state in FINAL)
ACTIVE_STATES = tuple(state for state in UNFINISHED_STATES if state != TaskState.PAUSED)


def is_finished(task: TaskResource) -> bool:
    """Return whether the task has ended, and no reachable node still has to get its files."""
    return task.status in FINAL_STATES and not (task.status == TaskState.COMPLETED and task.delivering)


def _has_failed(task: TaskResource) -> bool:
    """Return whether a task has failed or was canceled, or is completed but its files can't be stored as requested."""
    if task.status == TaskState.COMPLETED:
        lacks_room = any(cause_of(transfer.reason_code) is Cause.NO_ROOM for transfer in task.transfers)
        lacks_nodes = cause_of(task.reason_code) is Cause.TOO_FEW_COPIES
        return lacks_room or lacks_nodes or bool(task.transfers and not task.locations)
    return task.status in FINAL_STATES


def nodes_named(deliver_to: str, nodes: Iterable[NodeResource]) -> set[str]:
    """Return the names of the nodes that a value of `deliver_to` means."""
    key, is_tag, value = deliver_to.partition("=")
    if is_tag or deliver_to == "all":
        storing = (node for node in nodes if not node.drained_at_start)
        return {node.name for node in storing if not is_tag or node.tags.get(key) == value}
    return {node.name for node in nodes if deliver_to in (node.id, node.name, *node.aliases)}


def _has_reached(task: TaskResource, nodes: Collection[str]) -> bool:
    """Return whether the files of a completed task have reached one of the nodes with these names."""
    # Damaged copies count, too: another program may move the files away as soon as they arrive, which looks like damage.
    holders = {place.node.name for place in (*task.locations, *task.damaged) if not place.temporary}
    receivers = {transfer.node.name for transfer in task.transfers}
    return any(node in holders and node not in receivers for node in nodes)


def milestone(task: TaskResource) -> tuple[object, ...]:
    """Return a summary of a task that changes only when a new line should be printed about it.

    It holds the task's state, node and attempt, and what its files wait for. It leaves out bytes and speed.
    """
    # While a task waits for its server, each test of the connection is a new attempt, which is not worth a line.
    if cause_of(task.reason_code) is Cause.SERVER_UNREACHABLE:
        return task.status, task.reason_code
    obstacles = [(transfer.node, transfer.reason) for transfer in task.transfers if transfer.reason]
    is_copied = bool(task.transfers and task.result)
    return task.shown_status, task.node_id, task.attempt, is_finished(task), is_copied, obstacles, task.awaited_login


class View(Protocol):
    """Shows the progress of the tasks being followed."""

    def __enter__(self) -> object: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, /
    ) -> None: ...

    def changed(self, task: TaskResource) -> None:
        """Report a task that is seen for the first time, or whose `milestone` (such as its state or node) has changed."""

    def gone(self, task: TaskResource) -> None:
        """Report a task that was removed from the list."""

    def draw(self, watch: Watch, problem: str) -> None:
        """Redraw the progress of all tasks, several times a second. `problem` says why the node can't be reached, if so."""


class Watch:
    """The tasks that a command follows, with their latest known values.

    The tasks are either given, or found with a filter, which by default matches the unfinished ones. Paused tasks are followed
    only if they were given, because they may stay paused forever.
    """

    def __init__(
        self,
        client: NodeClient,
        tasks: Iterable[TaskResource] = (),
        *,
        matching: TaskFilter | None = None,
        targets: Mapping[str, str] | None = None,
    ) -> None:
        self._client = client
        self.failover = Failover(client)
        """The credentials for the other nodes. `follow` enters this context."""
        self._targets = dict(targets or {})
        """The `deliver_to` that this user has requested, by task id.

        A task that somebody else has also added may be completed before its files reach this user's target.
        """
        self._nodes: list[NodeResource] = []
        self._first_url = client.url
        self._matching = matching
        self._reported: dict[str, tuple[object, ...]] = {}
        """The `milestone` of each task when the view was last told about it."""
        self._misses: dict[str, int] = {}
        """How many responses in a row have lacked each task."""
        self._unreported = list(tasks)
        self._urls: deque[str] = deque()
        """The URLs of the cluster's nodes, with the one in use first."""
        self.tasks: dict[str, TaskResource] = {task.id: task for task in self._unreported}
        """The latest known value of each followed task by id, in the order in which they were first seen."""
        self.gone: set[str] = set()
        """The ids of the followed tasks that were removed from the list."""
        self.is_refused = False
        """Whether the watched node is down, and another node has refused this client since then."""

    @property
    def unfinished(self) -> list[TaskResource]:
        """The tasks that the command still waits for."""
        return [task for task in self.tasks.values() if task.id not in self.gone and not self.is_done(task)]

    @property
    def is_stuck(self) -> bool:
        """Whether all unfinished tasks wait for servers that have never worked and may be misconfigured. That may take days."""
        unfinished = self.unfinished
        # A task that hasn't been tried yet shows the error of another link to its server, and may itself work.
        was_tried = any(task.failures for task in unfinished)
        return was_tried and all(
            task.attention == Trouble.NO_SERVER and waits_after_suspect_answer(task.reason_code) for task in unfinished
        )

    @property
    def failed(self) -> bool:
        """Whether any task failed, is stuck, was canceled or was removed, or can't get its copies or reach its target."""
        if self.gone or self.is_stuck:
            return True
        return any(_has_failed(task) or self.missed_nodes(task) for task in self.tasks.values())

    def missed_nodes(self, task: TaskResource) -> set[str]:
        """Return the names of the nodes to which the user wanted a completed task delivered, if none of them has its files."""
        if task.id not in self._targets or task.status != TaskState.COMPLETED:
            return set()
        if task.result and not task.result.file_count:  # A dry run has no files to deliver.
            return set()
        wanted = nodes_named(self._targets[task.id], self._nodes)
        return set() if _has_reached(task, wanted) else wanted

    async def refresh(self) -> tuple[list[TaskResource], list[TaskResource]]:
        """Request the tasks once; return those that changed and those that were removed."""
        if not self._urls:
            await self._find_nodes()
        if self._unreported:
            seen, self._unreported = self._unreported, []
            return self.changes(seen), []
        wanted = {task.id for task in self.unfinished}
        seen = []
        if self._matching is not None:
            matching = replace(self._matching, status=self._matching.status or list(ACTIVE_STATES))
            seen = [task async for task in self._client.each_matching(matching)]
            wanted -= {task.id for task in seen}
        found = await self._client.tasks_by_id(wanted) if wanted else {}
        seen.extend(found.values())
        if self._client.is_stale and not await self._runs_alone([*seen, *self.unfinished]):
            wanted.clear()  # This node is behind its cluster, so tasks that it doesn't know may still exist.
            # A lagging node may show a group as completed although it was synced since, so values older than the known ones are
            # ignored.
            seen = [task for task in seen if task.updated_at >= self.tasks.get(task.id, task).updated_at]
            await self._try_other_node()
        removed = []
        for task_id in wanted - found.keys():
            self._misses[task_id] = self._misses.get(task_id, 0) + 1
            if self._misses[task_id] >= MAX_MISSES:
                removed.append(self.tasks[task_id])
                self.gone.add(task_id)
        await self._follow_redirects(seen)
        for task in seen:
            self.tasks[task.id] = task
            self._misses.pop(task.id, None)
            self.gone.discard(task.id)
        return self.changes(seen), removed

    async def _follow_redirects(self, seen: list[TaskResource]) -> None:
        """Stop waiting for files to reach a node that has been removed, once the task has got another `deliver_to`."""
        changed = [
            task
            for task in seen
            if task.id in self._targets and task.deliver_to != self.tasks.get(task.id, task).deliver_to
        ]
        if not changed:
            return
        members = await self._client.nodes()
        for task in changed:
            if not nodes_named(self._targets[task.id], members):
                del self._targets[task.id]

    async def _find_nodes(self) -> None:
        """Request the cluster's nodes, which serve as fallbacks and tell which nodes a `deliver_to` means."""
        try:
            self._nodes = await self._client.nodes()
        except AriaClusterError:
            if self._targets:  # Without the nodes, nobody can tell whether the files have arrived.
                raise
        else:
            self._urls.extend(node_urls(self._client.url, self._nodes))
            await self.failover.prepare(self._urls)

    async def _runs_alone(self, tasks: list[TaskResource]) -> bool:
        """Return whether the node is in standalone mode and works on one of the tasks, so that no other node knows more."""
        status = await self._client.status()
        return status.cluster.standalone and any(task.unsynced or task.node_id == status.node.id for task in tasks)

    async def _try_other_node(self) -> None:
        """Switch to the next node if it answers with a current state. Otherwise stay, and try a different one the next time.

        The other nodes may be behind a firewall, or in another house.
        """
        if len(self._urls) < 2:
            return
        url = self._urls[1]
        with suppress(AriaClusterError):
            if await self._is_current(url):
                self.use_next_node()
                return
        self._urls.remove(url)
        self._urls.append(url)

    async def _is_current(self, url: str) -> bool:
        """Return whether the node at `url` is in contact with its leader. Log in there if it refuses this client."""
        try:
            async with self.failover.client_for(url, REQUEST_TIMEOUT_S) as other:
                await other.nodes()
        except Unauthorized:
            return await self.failover.log_in(url) and await self._is_current(url)
        return not other.is_stale

    async def log_in_after(self, error: AriaClusterError) -> bool:
        """Log in at a fallback node that has refused this client, and return whether watching can go on there."""
        if not (isinstance(error, Unauthorized) and await self.failover.log_in(self._client.url)):
            return False
        self.failover.switch_to(self._client.url)
        return True

    def may_pass(self, error: AriaClusterError) -> bool:
        """Return whether watching should go on after this error.

        It should after a server error, which may be temporary, and after a refusal by a fallback node, because the first
        node may return.
        """
        return error.status >= 500 or (isinstance(error, Unauthorized) and self._client.url != self._first_url)

    def use_next_node(self) -> None:
        """Send further requests to the next node of the cluster, if the nodes are known."""
        if self._urls:
            self._urls.rotate(-1)
            self.failover.switch_to(self._urls[0])

    def is_done(self, task: TaskResource) -> bool:
        """Return whether the command can stop waiting for this task."""
        if any(transfer.node.name in self.missed_nodes(task) for transfer in task.transfers):
            return False  # The target is asleep or full, and gets the files later.
        return is_finished(task) or (self._matching is not None and task.status == TaskState.PAUSED)

    def changes(self, seen: list[TaskResource]) -> list[TaskResource]:
        """Return the tasks whose `milestone` has changed since the last call, and remember them as reported."""
        changed = []
        for task in seen:
            if self._reported.get(task.id) != (current := milestone(task)):
                self._reported[task.id] = current
                changed.append(task)
        return changed


async def follow(client: NodeClient, watch: Watch, view: View) -> None:
    """Update `view` until all tasks are finished or stuck.

    If the node fails, continue on another one. Raises the last error if the node never answered or none is reachable
    for `MAX_OUTAGE_S`, and 4xx errors at once.
    """
    client.deadline = REQUEST_TIMEOUT_S
    async with watch.failover:
        await _poll(watch, view)


async def _poll(watch: Watch, view: View) -> None:
    last_response = time.monotonic()
    problem = ""
    with view:
        while True:
            began = time.monotonic()
            refresh = asyncio.create_task(watch.refresh())
            try:
                while not refresh.done():
                    view.draw(watch, problem)
                    await asyncio.wait({refresh}, timeout=REDRAW_INTERVAL_S)
                changed, removed = refresh.result()
            except AriaClusterError as error:
                if await watch.log_in_after(error):
                    continue
                if not watch.may_pass(error) or not watch.tasks or time.monotonic() - last_response > MAX_OUTAGE_S:
                    raise
                # A refusal stays on the screen while further nodes are tried, because it is the only error that the user can
                # fix.
                watch.is_refused |= isinstance(error, Unauthorized)
                problem = to_text("auth.no_failover") if watch.is_refused else error.detail
                watch.use_next_node()
            else:
                last_response, problem = time.monotonic(), ""
                watch.is_refused = False
                view.draw(watch, problem)
                for task in changed:
                    view.changed(task)
                for task in removed:
                    view.gone(task)
                if not watch.unfinished or watch.is_stuck:
                    return
            finally:
                refresh.cancel()
                with suppress(asyncio.CancelledError, AriaClusterError):
                    await refresh
            # Spend at most a third of the time on requests: a list of many thousands takes a while.
            pause_s = POLL_INTERVAL_S if problem else max(POLL_INTERVAL_S, 2 * (time.monotonic() - began))
            await _pause(pause_s, watch, view, problem)


async def _pause(seconds: float, watch: Watch, view: View, problem: str) -> None:
    """Wait for `seconds`, and keep redrawing the view meanwhile."""
    ends = time.monotonic() + seconds
    while (left := ends - time.monotonic()) > 0:
        await asyncio.sleep(min(left, REDRAW_INTERVAL_S))
        view.draw(watch, problem)
