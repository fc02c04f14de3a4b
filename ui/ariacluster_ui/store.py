"""The state of the cluster as one node reports it: one store per process, shared by all tabs."""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext, suppress
from contextvars import ContextVar
from functools import lru_cache, partial
from typing import Any, Protocol, Self

import msgspec
import structlog

from ariacluster.client.client import NodeClient
from ariacluster.client.events import Disconnected, EventStream
from ariacluster.client.transport import NotReached
from ariacluster.domain.errors import AriaClusterError, Unavailable
from ariacluster.protocol import events
from ariacluster.protocol.address_quotas import ConcurrencyLimit, Quota
from ariacluster.protocol.cluster_resources import HistoryEntry, NodeResource, SpeedHistoryResource, StatusResource
from ariacluster.protocol.codes import WaitingResource
from ariacluster.protocol.lock import AccessChangeResource, AccessResource, SessionResource
from ariacluster.protocol.routes import MAX_WATCHED, TASKS_BATCH, TASKS_BULK, TASKS_IMPORT
from ariacluster.protocol.task_resources import TaskResource
from ariacluster.protocol.visitor_header import visitor_header
from ariacluster_ui import visitor_limits

log = structlog.get_logger()

FASTEST_TASKS = 6
"""How many of the fastest downloads the dashboard lists."""

HISTORY_LENGTH = 200
"""How many of the latest history entries the store keeps. The activity page asks the node for older ones."""

HISTORY_TIMEOUT_S = 5.0
"""How long the store waits for the node when it reads the history, the speeds, the codes or the status."""

ACCESS_TIMEOUT_S = 10.0
"""How long the check of a credential may take, including the wait for earlier checks."""

ACCESS_EVENTS = ("cluster_locked", "cluster_unlocked", "password_changed", "token_revoked")
"""The kinds of history entries after which all logins are checked again.

Such an entry arrives up to a second before the summary that shows the same change.
"""

ACCESS_MAX_AGE_S = 60.0
"""All logins are checked again at least this often, because no event tells that a session has expired."""

MAX_STREAM_DELAY_S = 3.0
"""How long the event stream may lag behind the node's responses.

After this time, `LatestTasks` believes the events even if their timestamps are older, which a slow clock can cause.
"""

SPEEDS_INTERVAL_S = 2.0
"""How often the store reads the recent speeds for the charts."""

CODES_INTERVAL_S = 2.0
"""How often the store asks who waits to be allowed in. The node sends no event about that."""

WAITING_INTERVAL_S = 1.0
"""How often the store reads the status of a node that has no cluster yet."""

credential: ContextVar[str] = ContextVar("credential", default="")
"""The session or token of the visitor whose request or event is being handled. Tasks and timers that it starts inherit it.

The node has confirmed that this credential may administer the cluster.
"""


class Stream(Protocol):
    """The part of `EventStream` that the store uses."""

    def __aiter__(self) -> Self: ...
    async def __anext__(self) -> events.Frame | Disconnected: ...
    async def watch(self, ids: Iterable[str], *, top: int | None = None) -> None:
        """Have the node send the changes of these tasks, and of the `top` fastest ones."""


StreamFactory = Callable[[list[str]], AbstractAsyncContextManager[Stream]]
"""Opens an event stream to a node, given a list of node URLs. Tests replace it."""


class Store:
    """The latest state of the cluster, kept up to date from the events of one node.

    Args:
        url: The address of the node's API.
        token: The node's owner token. The store uses it only to read the state that all tabs share, and to tell the node
            who a visitor is. No visitor's action is ever sent with it.
    """

    def __init__(
        self,
        url: str,
        *,
        token: str = "",
        open_stream: StreamFactory | None = None,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.url = url
        self._request_quota = Quota(*visitor_limits.NODE_REQUESTS)
        self._batch_limit = ConcurrencyLimit(visitor_limits.MAX_CONCURRENT_BATCHES)
        # The node runs on this machine. If a connection is slow, this process or the node is only busy.
        node_client = partial(NodeClient, url, connect_timeout=None)
        self._visitor_client = node_client(client="web", quota=self._count_request, confirm_nodes=self._confirm_nodes)
        self._token = token
        # The client of each visitor is cached, because a client retries for longer once it has reached its node.
        self._client_for: Callable[[str, str], NodeClient] = lru_cache(self._new_client)
        self._own_client = node_client(client="web", token=token, quota=self._count_request)
        """The client with the node's owner token."""
        self._access_client = node_client()
        self._clients_ready = asyncio.Event()
        self._login_limit = ConcurrencyLimit(1)
        self._visitor_check_limit = ConcurrencyLimit(visitor_limits.ACCESS_CHECKS.per_visitor)
        self._total_check_limit = asyncio.Semaphore(visitor_limits.ACCESS_CHECKS.total)
        self._access_checked_at = 0.0
        """When `on_access_change` was last called, in seconds since the epoch."""
        self.on_access_change: Callable[[], Awaitable[None]] | None = None
        """Checks all logins again. It is awaited when a login may have ended, before the store applies any newer event.

        `Logins` sets it after construction, because `Logins` itself needs the store to ask the node.
        """
        self.on_unconfirmed_nodes: Callable[[], Awaitable[bool]] | None = None
        """Asks the visitor whose request has the cluster's first secret whether all nodes are theirs; see `NodeClient`.

        `create_app` sets it after construction, because the question needs the store to ask the node.
        """
        self.node_name = ""
        """The node's name. The first call of `access` sets it, even if the node has no cluster and therefore no `status`."""
        self.connected = False
        """Whether the event stream from the node is open."""
        self.error = ""
        """Why the connection to the node was last lost."""
        self.last_event: float | None = None
        """When the node last sent an event, in seconds since the epoch."""
        self.status: StatusResource | None = None
        self.waiting: StatusResource | None = None
        """The node's status while it has no cluster yet, and otherwise None. Such a node sends no events."""
        self.codes: WaitingResource | None = None
        """The newcomers that wait to be allowed in, and the node's own code. None while the node doesn't answer."""
        self.stale = False
        """Whether the node's copy of the state may be outdated, because no leader has confirmed it."""
        self.nodes: dict[str, NodeResource] = {}
        self.has_nodes = asyncio.Event()
        """Set once the first `nodes` have arrived. The visitor for whom the web app has started may be earlier."""
        self.tasks: dict[str, TaskResource] = {}
        """The tasks that any page watches, by id; see `watch`."""
        self.fastest: list[TaskResource] = []
        self.history: deque[HistoryEntry] = deque(maxlen=HISTORY_LENGTH)
        self.provisional: list[HistoryEntry] = []
        """The events that only this node knows, because it has no leader. They are newer than `history`."""
        self.speeds: SpeedHistoryResource | None = None
        """The speeds of the last minutes, for the charts."""
        self.colors: dict[str, int] = {}
        """The number of each node's color in charts, by node id. A node keeps its color while the web app runs."""
        self._open_stream = open_stream or partial(EventStream, top=FASTEST_TASKS, token=token)
        self._clock = clock
        self._stream: Stream | None = None
        self._watched: dict[object, frozenset[str]] = {}
        """The ids of the watched tasks, by the tab that watches them."""
        self._node_rows: dict[str, dict[str, Any]] = {}
        """The fields of each node as JSON values. Events have only the changed fields, which are merged into these."""
        self._task_rows: dict[str, dict[str, Any]] = {}
        """The fields of each watched task as JSON values, into which the changed fields of events are merged."""

    async def run(self) -> None:
        """Apply the node's events to the store until cancelled."""
        async with AsyncExitStack() as stack:
            for client in (self._visitor_client, self._own_client, self._access_client):
                await stack.enter_async_context(client)
            self._clients_ready.set()
            stream = self._stream = await stack.enter_async_context(self._open_stream([self.url]))
            async for frame in stream:
                try:
                    await self.handle(frame)
                except (msgspec.MsgspecError, AriaClusterError) as error:
                    log.warning("invalid event ignored", reason=str(error))

    async def handle(self, frame: events.Frame | Disconnected) -> None:
        """Update the state with one event."""
        if self.on_access_change is not None and self._may_end_logins(frame):
            self._access_checked_at = self._clock()
            await self.on_access_change()
        if isinstance(frame, Disconnected):
            self._disconnect(frame.reason)
            return
        self.last_event = self._clock()
        match frame:
            case events.Hello():
                self.connected, self.provisional = True, []
                if not frame.resumed:
                    await self._load_history()
            case events.Summary():
                self.connected = True
                self.status, self.stale, self.fastest = frame.status, frame.stale, frame.top
            case events.Nodes():
                self._update_nodes(frame)
            case events.Tasks():
                self._update_tasks(frame)
            case events.History():
                self.history.append(frame.entry)
            case events.Provisional():
                self.provisional = frame.entries
            case events.Bye():
                self._disconnect(frame.reason)

    @property
    def client(self) -> NodeClient:
        """The client for a visitor's actions. It sends that visitor's `credential`, never the web app's own token."""
        return self.client_of(credential.get())

    def client_of(self, given: str) -> NodeClient:
        """Return a client that sends this credential, or none if it is empty, on behalf of the current visitor."""
        return self._client_for(given, visitor_limits.visitor.get())

    def _new_client(self, token: str, address: str) -> NodeClient:
        """Return a client that sends this credential, and has the node's history name the visitor's address."""
        return self._visitor_client.with_token(token, visitor_header(address, self._token) if address else None)

    async def _confirm_nodes(self) -> bool:
        return self.on_unconfirmed_nodes is not None and await self.on_unconfirmed_nodes()

    async def access(self, given: str) -> AccessResource:
        """Ask the node for the rights of a credential. Raises an `AriaClusterError` if the node doesn't answer."""
        try:
            async with (
                asyncio.timeout(ACCESS_TIMEOUT_S),
                self._visitor_check_limit.slot_for(visitor_limits.visitor.get()),
                self._total_check_limit,
            ):
                await self._clients_ready.wait()
                access = await self._access_client.with_token(given).access()
        except NotReached, TimeoutError:
            # The text of `NotReached` has the node's URL, which a visitor without a login must not see.
            raise Unavailable("connection.node") from None
        self.node_name = access.node.name
        return access

    async def login(self, password: str, browser: str) -> SessionResource:
        """Log in with the cluster's password, and return the new session. Raises like `NodeClient.login`.

        The node counts a wrong password against the visitor's address, and not against the web app's. It names the session
        after `browser` and that address.
        """
        visitor = visitor_limits.visitor.get()
        async with self._login_limit.slot_for(visitor):
            return await self.client_of(self._token).login(password, visitor=visitor, client=browser)

    async def login_with_link(self, code: str, browser: str) -> SessionResource:
        """Exchange the secret of a one-time link for a session. Raises `Unauthorized`."""
        async with self._login_limit.slot_for(visitor_limits.visitor.get()):
            return await self.client_of("").login_with_link(code, client=browser)

    async def login_with_code(self, code: str, browser: str) -> SessionResource:
        """Exchange the code that the login page shows for a session. Raises `Unauthorized` until an admin has allowed it."""
        async with self._login_limit.slot_for(visitor_limits.visitor.get()):
            return await self.client_of("").login_with_code(code, client=browser)

    async def login_with_ticket(self, ticket: str, browser: str) -> SessionResource:
        """Exchange a ticket of another node for a session. Raises `Unauthorized`."""
        async with self._login_limit.slot_for(visitor_limits.visitor.get()):
            return await self.client_of("").login_with_ticket(ticket, client=browser)

    async def change_password(self, password: str, old_password: str) -> AccessChangeResource:
        """Change the cluster's password. Raises like `login`, and a wrong `old_password` counts as a failed login."""
        visitor = visitor_limits.visitor.get()
        async with self._login_limit.slot_for(visitor):
            # We need the owner token to name the visitor. The visitor gains no rights by that: the request needs the old
            # password, which is enough to log in anyway.
            client = self.client_of(self._token)
            return await client.change_password(password, old_password=old_password, visitor=visitor)

    @property
    def age(self) -> float | None:
        """The seconds since the node's last event while the connection is lost. None while connected, or before any event."""
        return None if self.connected or self.last_event is None else max(0.0, self._clock() - self.last_event)

    @property
    def now(self) -> float:
        """The current time, in seconds since the epoch."""
        return self._clock()

    async def follow_speeds(self) -> None:
        """Keep `speeds` up to date until cancelled.

        The node records the speeds, because the web app runs only while somebody uses it.
        """
        await self._clients_ready.wait()
        while True:
            with suppress(AriaClusterError, TimeoutError):  # `run` already reports a node that doesn't answer.
                async with asyncio.timeout(HISTORY_TIMEOUT_S):
                    self.speeds = await self._own_client.speeds()
            await asyncio.sleep(SPEEDS_INTERVAL_S)

    async def follow_codes(self) -> None:
        """Keep `codes` up to date until cancelled."""
        await self._clients_ready.wait()
        while True:
            await self.load_codes()
            await asyncio.sleep(CODES_INTERVAL_S)

    async def load_codes(self) -> None:
        """Read `codes` from the node now."""
        try:
            async with asyncio.timeout(HISTORY_TIMEOUT_S):
                self.codes = await self._own_client.waiting()
        except AriaClusterError, TimeoutError:
            self.codes = None

    async def follow_waiting(self) -> None:
        """Poll the status of a node that has no cluster yet into `waiting`, until the node's first events arrive."""
        await self._clients_ready.wait()
        while self.status is None:
            try:
                async with asyncio.timeout(HISTORY_TIMEOUT_S):
                    status = await self._own_client.status()
            except AriaClusterError, TimeoutError:
                self.waiting = None
            else:
                if not status.cluster.id:
                    self.waiting = status
            await asyncio.sleep(WAITING_INTERVAL_S)
        self.waiting = None

    async def watch(self, owner: object, ids: Iterable[str]) -> None:
        """Keep these tasks up to date in `tasks` for `owner`, which is a tab's id. They replace the owner's earlier ones."""
        before = self._all_watched()
        self._watched.pop(owner, None)
        if wanted := frozenset(ids):
            self._watched[owner] = wanted
        after = self._all_watched()
        if after == before:
            return
        for task_id in set(self.tasks) - after:
            self._remove_task(task_id)
        if self._stream is not None:
            await self._stream.watch(sorted(after)[:MAX_WATCHED], top=FASTEST_TASKS)

    @asynccontextmanager
    async def _count_request(self, path: str) -> AsyncIterator[None]:
        """Count a request to the node against the visitor's limits while the block runs.

        Too many requests raise `Overloaded`, but too many batches only wait.
        """
        visitor = visitor_limits.visitor.get()
        is_batch = path in (TASKS_BATCH, TASKS_BULK, TASKS_IMPORT)
        with self._request_quota.holding(visitor, visitor_limits.REFUSAL):
            async with self._batch_limit.slot_for(visitor) if is_batch else nullcontext():
                yield

    def _may_end_logins(self, frame: events.Frame | Disconnected) -> bool:
        """Return whether all logins must be checked again before this event is applied."""
        match frame:
            case Disconnected():
                return False
            case events.Hello():
                return True
            case events.History() if frame.entry.kind in ACCESS_EVENTS:
                return True
            case events.Summary() if self.status is None or access_state(frame.status) != access_state(self.status):
                return True
        seconds_since_check = self._clock() - self._access_checked_at
        has_clock_gone_back = seconds_since_check < 0
        return has_clock_gone_back or seconds_since_check >= ACCESS_MAX_AGE_S

    def _all_watched(self) -> frozenset[str]:
        return frozenset().union(*self._watched.values())

    def _disconnect(self, reason: str) -> None:
        self.connected, self.error = False, reason

    def _update_nodes(self, frame: events.Nodes) -> None:
        """Merge the changed fields into `nodes`, and give each new node a color."""
        if frame.whole:
            self._node_rows, self.nodes = {}, {}
        for row in frame.nodes:
            merged = self._node_rows[row["id"]] = self._node_rows.get(row["id"], {}) | row
            self.nodes[row["id"]] = msgspec.convert(merged, NodeResource)
        for node_id in frame.gone:
            self._node_rows.pop(node_id, None)
            self.nodes.pop(node_id, None)
        for node in sorted(self.nodes.values(), key=lambda node: (node.name, node.id)):
            self.colors.setdefault(node.id, len(self.colors))
        self.has_nodes.set()

    def _update_tasks(self, frame: events.Tasks) -> None:
        """Merge the changed fields into the watched tasks. A frame may still contain tasks that no page watches any more."""
        watched = self._all_watched()
        for row in frame.tasks:
            if row["id"] in watched:
                merged = self._task_rows.get(row["id"], {}) | row
                # The row is incomplete if a page has just started watching the task again. A later frame has all fields.
                with suppress(msgspec.ValidationError):
                    self.tasks[row["id"]] = msgspec.convert(merged, TaskResource)
                    self._task_rows[row["id"]] = merged
        for task_id in frame.gone:
            self._remove_task(task_id)

    def _remove_task(self, task_id: str) -> None:
        self._task_rows.pop(task_id, None)
        self.tasks.pop(task_id, None)

    async def _load_history(self) -> None:
        """Read the latest history entries from the node. A new event stream brings only those that are added later."""
        try:
            async with asyncio.timeout(HISTORY_TIMEOUT_S):
                entries = await self._own_client.history(limit=HISTORY_LENGTH)
        except (AriaClusterError, TimeoutError) as error:
            log.info("can't read the history", reason=str(error))
            return
        self.history.clear()
        self.history.extend(entry for entry in reversed(entries) if not entry.provisional)


def access_state(status: StatusResource) -> tuple[str, str, int]:
    """Return the parts of a status whose change can make logins and tickets invalid."""
    return status.cluster.id, status.cluster.mode, status.cluster.access_version


class LatestTasks:
    """The tasks of one page, each in its newest version: from the last response, or from the event stream.

    Events may lag behind the response to an action. Showing them at once would undo the action on the screen for a second.
    """

    def __init__(self, store: Store, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._store = store
        self._clock = clock
        self._tasks: dict[str, TaskResource] = {}
        self._replaced_at = clock()

    def replace(self, tasks: Iterable[TaskResource]) -> None:
        """Replace the tasks of the page with those of a new response from the node."""
        self._tasks = {task.id: task for task in tasks}
        self._replaced_at = self._clock()

    def current(self) -> dict[str, TaskResource]:
        """Return the newest version of each task, by id and in the order of the page."""
        trust_events = self._clock() - self._replaced_at > MAX_STREAM_DELAY_S
        for task in [*self._tasks.values()]:
            event = self._store.tasks.get(task.id)
            if event is not None and (trust_events or event.updated_at >= task.updated_at):
                self._tasks[task.id] = event
        return self._tasks
