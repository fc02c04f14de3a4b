"""Client for the API of a node: one typed method per endpoint."""

import copy
import os
from collections.abc import AsyncIterator, Callable, Container, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from types import TracebackType
from typing import Any, NamedTuple, Self
from urllib.parse import quote, urlencode

from msgspec.structs import replace

from ariacluster.client.transport import NotReached, RequestQuota, Stream, Transport
from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput
from ariacluster.domain.member import host_port, is_address
from ariacluster.domain.settings import ClusterSettings
from ariacluster.protocol import routes
from ariacluster.protocol.cluster_resources import (
    ClientSetupResource,
    ClusterResource,
    HistoryEntry,
    InvitationResource,
    NodeResource,
    RecoveryResource,
    SpeedHistoryResource,
    StatisticsResource,
    StatusResource,
)
from ariacluster.protocol.groups import GroupCreate, GroupPreview, GroupResult, HubResource, SyncRequest
from ariacluster.protocol.joining import JoinBody, JoinResource
from ariacluster.protocol.lock import (
    AccessChangeResource,
    AccessResource,
    LockPlanResource,
    LockRequest,
    LoginLinkResource,
    LoginRequest,
    NewTokenResource,
    PasswordRequest,
    Scope,
    SessionResource,
    TokenRequest,
    TokenResource,
)
from ariacluster.protocol.removal import RemovalResource
from ariacluster.protocol.requests import (
    BatchRequest,
    BulkRequest,
    DrainRequest,
    HomeRequest,
    ImportRequest,
    MoveRequest,
    NodePatch,
    RecoverRequest,
    RelinkRequest,
    SeedingRequest,
    SettingsPatch,
    ShareRequest,
    TaskCreate,
    TaskFilter,
    TaskPatch,
    TransferRequest,
    TrustRequest,
)
from ariacluster.protocol.task_resources import (
    BatchResult,
    BulkResult,
    LiveResource,
    ShareResource,
    TaskFilesResource,
    TaskResource,
)

DEADLINE_S = 10.0
"""Seconds for one call, including retries."""

MAX_IDS = 100
"""Ids per request: 100 of 16 digits keep the request line under 2 kB."""


class TaskPage(NamedTuple):
    """A page of the task list. `total`: number of all matching tasks; `next_page`: its link, if there is one."""

    tasks: list[TaskResource]
    total: int
    next_page: str | None


class FileInfo(NamedTuple):
    """`length` in bytes. `etag` changes with the content. `modified`: ns since the epoch, 0 during the download."""

    length: int
    etag: str
    modified: int = 0


class NodeClient:
    """Client for the node at `url` (from `locate`). An async context manager.

    Methods raise the error that the node returned, or `NotReached`. Idempotent calls are retried for `deadline` seconds
    while the connection fails or the cluster has no leader.
    """

    def __init__(
        self,
        url: str,
        *,
        deadline: float = DEADLINE_S,
        client: str = "",
        token: str = "",
        as_owner: bool = False,
        quota: RequestQuota = nullcontext,
        on_exposed_secret: Callable[[], None] | None = None,
    ) -> None:
        """`client`: name shown in the history, e.g. `cli@laptop`. `token`: a token or session for a locked cluster.

        `as_owner`: a node of this user on this machine gets its owner token, so it needs no other, and may download new
        tasks from this machine. Never for a program that takes links from others.

        `on_exposed_secret` is called after a request has stored a cookie, login or token in an open cluster."""
        self.url = url
        self._transport = Transport(
            url, deadline, client, token=token, as_owner=as_owner, quota=quota, on_exposed_secret=on_exposed_secret
        )

    async def __aenter__(self) -> Self:
        await self._transport.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._transport.__aexit__(kind, error, trace)

    @property
    def deadline(self) -> float:
        """Seconds for one call, including retries."""
        return self._transport.deadline

    @deadline.setter
    def deadline(self, seconds: float) -> None:
        self._transport.deadline = seconds

    @property
    def is_stale(self) -> bool:
        """Whether the last response came from a node that may be behind its cluster."""
        return self._transport.is_stale

    def switch_to(self, url: str) -> None:
        """Send further requests to another node of the cluster; see `node_urls`."""
        self.url = self._transport.url = url

    @property
    def token(self) -> str:
        return self._transport.token

    def with_token(self, token: str) -> Self:
        """Return a client that sends this token instead; none if it is empty. Use it while this one is entered."""
        other = copy.copy(self)
        other._transport = copy.copy(self._transport)
        other._transport.token = token
        return other

    # -- the lock

    async def access(self) -> AccessResource:
        """Return whether the cluster is locked, and the rights of this client. An invalid token is not an error."""
        return await self._transport.read(routes.ACCESS, AccessResource)

    async def login(self, password: str, *, visitor: str = "") -> SessionResource:
        """Raises `Unauthorized`, `TooManyGuesses`, or `Conflict` if the cluster is open. `visitor`: see `LoginRequest`."""
        body = LoginRequest(password=password, visitor=visitor)
        return await self._transport.send("POST", routes.LOGIN, body, SessionResource)

    async def create_login_link(self) -> LoginLinkResource:
        """Raises `Forbidden` without the owner token, and `Conflict` if the node has no web app."""
        return self._transport.decode(await self._transport.call("POST", routes.LOGIN_LINKS), LoginLinkResource)

    async def login_with_link(self, code: str) -> SessionResource:
        """Use up a link from `create_login_link`. Raises `Unauthorized`."""
        body = LoginRequest(link_code=code)
        return await self._transport.send("POST", routes.LOGIN, body, SessionResource, idempotent=False)

    async def lock_plan(self) -> LockPlanResource:
        """Return the things to check before `lock`. Raises `Forbidden` without the owner token."""
        return await self._transport.read(routes.CLUSTER_LOCK, LockPlanResource)

    async def lock(self, password: str, confirm: str) -> AccessChangeResource:
        """Lock the cluster, or renew its lock. `confirm` comes from `lock_plan`. Raises `Conflict` if that is outdated."""
        body = LockRequest(password=password, confirm=confirm)
        return await self._transport.send("POST", routes.CLUSTER_LOCK, body, AccessChangeResource, idempotent=False)

    async def unlock(self) -> AccessChangeResource:
        """Open the cluster, and delete its password and tokens."""
        response = await self._transport.call("DELETE", routes.CLUSTER_LOCK, idempotent=False)
        return self._transport.decode(response, AccessChangeResource)

    async def change_password(
        self, password: str, *, old_password: str | None, visitor: str = ""
    ) -> AccessChangeResource:
        """Set the password and end all logins. `old_password` is checked like a login; only the owner may pass None."""
        body = PasswordRequest(password=password, old_password=old_password, visitor=visitor)
        return await self._transport.send("PUT", routes.CLUSTER_PASSWORD, body, AccessChangeResource, idempotent=False)

    async def tokens(self) -> list[TokenResource]:
        return await self._transport.read(routes.TOKENS, list[TokenResource])

    async def create_token(self, name: str, scope: Scope = "downloads") -> NewTokenResource:
        """Raises `Conflict` if the name is taken or the cluster is open."""
        body = TokenRequest(name=name, scope=scope)
        return await self._transport.send("POST", routes.TOKENS, body, NewTokenResource, idempotent=False)

    async def revoke_token(self, name: str) -> AccessChangeResource:
        """Raises `NotFound`."""
        path = fill_path(routes.TOKEN.replace("{name}", "{id}"), name)
        return self._transport.decode(
            await self._transport.call("DELETE", path, idempotent=False), AccessChangeResource
        )

    # -- groups

    async def preview_group(self, request: GroupCreate) -> GroupPreview:
        """List a folder without adding it. Raises `ListingFailed`."""
        return await self._patient().send("POST", routes.GROUPS_PREVIEW, request, GroupPreview)

    async def add_group(self, request: GroupCreate) -> GroupResult:
        """Add a group, or synchronize it if it exists. Raises `ListingFailed` and `NotEnoughSpace`."""
        return await self._patient().send("POST", routes.GROUPS, request, GroupResult)

    async def hub(self, requested: str = "") -> str:
        """Return the server that the node asks for a model if a request has this `hub`. It ignores the cluster's own mirror."""
        response = await self._transport.call("GET", routes.GROUPS_HUB, query=_query(hub=requested))
        return self._transport.decode(response, HubResource).address

    async def sync_group(self, group_id: str, request: SyncRequest) -> GroupResult:
        """List the group's folder again and download its new files. Raises like `add_group`."""
        return await self._patient().send("POST", fill_path(routes.GROUP_SYNC, group_id), request, GroupResult)

    def _patient(self) -> Transport:
        """For requests that may take minutes: listings, and actions on a task that may have a million files."""
        transport = copy.copy(self._transport)
        transport.is_patient = True
        return transport

    # -- the cluster

    async def status(self) -> StatusResource:
        return await self._transport.read(routes.STATUS, StatusResource)

    async def nodes(self) -> list[NodeResource]:
        return await self._transport.read(routes.NODES, list[NodeResource])

    async def node(self, ref: str, *, check_copies: bool = False) -> NodeResource:
        """Return a node by id or name. `check_copies`: check the disks for its `only_copies`. Raises `NotFound`."""
        query = {"check_copies": "true"} if check_copies else None
        response = await self._transport.call("GET", fill_path(routes.NODE, ref), query=query)
        return self._transport.decode(response, NodeResource)

    async def removal(self, ref: str) -> RemovalResource:
        """Return the effects of `remove_node`."""
        response = await self._patient().call("GET", fill_path(routes.NODE_REMOVAL, ref))
        return self._transport.decode(response, RemovalResource)

    async def remove_node(self, ref: str, *, force: bool = False, deliver_to: str | None = None) -> str:
        """Remove a node by id or name and return a message for the user. Raises `Conflict` if it is online, unless `force`.

        `deliver_to`: where its files go from now on; see `RemovedMember`.
        """
        query = {"force": "true"} if force else {}
        if deliver_to is not None:
            query["deliver_to"] = deliver_to
        return await self._delete(fill_path(routes.NODE, ref), query=query, idempotent=False)

    async def drain(self, ref: str, *, finish_within: float = 0) -> NodeResource:
        """Give a node no new tasks, and move those that it doesn't finish within this many seconds."""
        body = DrainRequest(finish_within=finish_within)
        return await self._transport.send("POST", fill_path(routes.NODE_DRAIN, ref), body, NodeResource)

    async def undrain(self, ref: str) -> NodeResource:
        """Stop draining a node."""
        return self._transport.decode(
            await self._transport.call("POST", fill_path(routes.NODE_UNDRAIN, ref)), NodeResource
        )

    async def set_limits(self, ref: str, patch: NodePatch) -> NodeResource:
        """Set slots and speed limits of a node; omitted fields stay as they are."""
        return await self._transport.send("PATCH", fill_path(routes.NODE, ref), patch, NodeResource)

    async def settings(self) -> ClusterSettings:
        return await self._transport.read(routes.SETTINGS, ClusterSettings)

    async def update_settings(self, patch: SettingsPatch) -> ClusterSettings:
        """Change cluster settings; omitted fields stay as they are."""
        return await self._transport.send("PATCH", routes.SETTINGS, patch, ClusterSettings)

    async def client_setup(self) -> ClientSetupResource:
        """Return the values with which aria2 clients use this node."""
        return await self._transport.read(routes.CLIENTS, ClientSetupResource)

    async def set_client_seeding(self, seeding: SeedingRequest) -> ClientSetupResource:
        return await self._transport.send("PUT", routes.CLIENTS_SEEDING, seeding, ClientSetupResource)

    async def test_notifications(self) -> None:
        """Send a message to all targets of the setting `notify`. Raises `Conflict` if one doesn't get it."""
        await self._transport.call("POST", routes.NOTIFICATIONS_TEST, idempotent=False)

    async def statistics(self) -> StatisticsResource:
        return await self._transport.read(routes.STATISTICS, StatisticsResource)

    async def speeds(self) -> SpeedHistoryResource:
        return await self._transport.read(routes.SPEEDS, SpeedHistoryResource)

    async def transfer(self, node: str = "") -> ClusterResource:
        """Make another voter the leader, by name or id; any if empty. Raises `Conflict` or `Unavailable`."""
        return await self._transport.send(
            "POST", routes.CLUSTER_TRANSFER, TransferRequest(node=node), ClusterResource, idempotent=False
        )

    async def history(
        self,
        *,
        task: str = "",
        node: str = "",
        kinds: Iterable[str] = (),
        limit: int | None = None,
        before: int | None = None,
    ) -> list[HistoryEntry]:
        """Return the latest events, newest first; `before` (a `seq`) returns earlier ones."""
        query = _query(limit=limit, task=task, node=node, kind=",".join(kinds), before=before)
        response = await self._transport.call("GET", routes.HISTORY, query=query)
        return self._transport.decode(response, list[HistoryEntry])

    async def cluster(self) -> ClusterResource:
        return await self._transport.read(routes.CLUSTER, ClusterResource)

    async def invite(self) -> InvitationResource:
        """Create an invitation for one machine."""
        response = await self._transport.call("POST", routes.CLUSTER_INVITATIONS, idempotent=False)
        return self._transport.decode(response, InvitationResource)

    async def join(self, target: str = "", *, confirm: str = "") -> JoinResource:
        """Join another cluster, or return what has to happen first; see `JoinBody`. Needs the owner or `admin`."""
        body = JoinBody(target=target, confirm=confirm)
        return await self._patient().send("POST", routes.CLUSTER_JOIN, body, JoinResource, idempotent=False)

    async def recovery(self) -> RecoveryResource:
        """Return the consequences of `recover`, and the code that confirms it."""
        return await self._transport.read(routes.CLUSTER_RECOVER, RecoveryResource)

    async def recover(self, confirm: str) -> ClusterResource:
        """Start a new cluster from the data of this node; `confirm` comes from `recovery`."""
        return await self._change_cluster(routes.CLUSTER_RECOVER, RecoverRequest(confirm=confirm))

    async def set_home(self, home: bool = True) -> ClusterResource:
        """Tell a laptop whether the network that it is on is home. Raises `Forbidden` unless it is this machine."""
        return await self._transport.send("POST", routes.CLUSTER_HOME, HomeRequest(home=home), ClusterResource)

    async def _change_cluster(self, path: str, body: RecoverRequest) -> ClusterResource:
        return await self._transport.send("POST", path, body, ClusterResource, idempotent=False)

    # -- tasks

    async def submit(self, task: TaskCreate, *, key: str | None = None) -> TaskResource:
        """Add a task; it is durable when this returns. Calls with the same `key` (default: random) return the same task."""
        return await self._transport.send("POST", routes.TASKS, task, TaskResource, headers=_idempotency_header(key))

    async def task(self, ref: str) -> TaskResource:
        """Return a task by id or a unique prefix of it. Raises `TaskNotFound`."""
        return await self._transport.read(fill_path(routes.TASK, ref), TaskResource)

    async def submit_all(self, tasks: Sequence[TaskCreate], *, key: str | None = None) -> BatchResult:
        """Add at most `MAX_BATCH` tasks; each is accepted or rejected on its own. Idempotent like `submit`."""
        body = BatchRequest(tasks=list(tasks))
        return await self._transport.send(
            "POST", routes.TASKS_BATCH, body, BatchResult, headers=_idempotency_header(key)
        )

    async def submit_list(self, text: str, defaults: TaskCreate, *, key: str | None = None) -> BatchResult:
        """Add the tasks of a list of links or an aria2 input file; `defaults` holds options for all of them."""
        body = ImportRequest(text=text, defaults=defaults)
        return await self._transport.send(
            "POST", routes.TASKS_IMPORT, body, BatchResult, headers=_idempotency_header(key)
        )

    async def edit(self, ref: str, patch: TaskPatch) -> TaskResource:
        """Change the options of a task; omitted fields stay. Raises `InvalidTransition` if it is finished."""
        return await self._patient().send("PATCH", fill_path(routes.TASK, ref), patch, TaskResource)

    async def bulk_action(
        self,
        action: str,
        matching: TaskFilter,
        *,
        dry_run: bool = False,
        node: str | None = None,
        changes: TaskPatch | None = None,
    ) -> BulkResult:
        """Run one of `routes.TASK_BULK_ACTIONS` on all matching tasks. `dry_run`: only count them. `node`: for `move`;
        `changes`: for `edit`."""
        body = BulkRequest(action=action, matching=matching, dry_run=dry_run, node=node, changes=changes)
        return await self._patient().send("POST", routes.TASKS_BULK, body, BulkResult, idempotent=False)

    async def task_details(self, ref: str) -> LiveResource:
        """Return pieces, files and servers of a running download."""
        return await self._transport.read(fill_path(routes.TASK_LIVE, ref), LiveResource)

    async def freeze_filter(self, matching: TaskFilter, *, exclude: Container[str] = ()) -> list[TaskFilter]:
        """Return filters that are limited to the tasks that match now, each small enough for one request. After a question
        to the user, they leave out the tasks that have begun to match since, and those with the ids in `exclude`."""
        page = await self.matching_page(matching)
        parts = []
        while True:
            found = (task.id for task in page.tasks if task.id not in exclude)
            if ids := [task_id for task_id in found if not matching.ids or task_id in matching.ids]:
                parts.append(replace(matching, ids=ids))
            if not page.next_page:
                return parts
            page = await self.page(next_page=page.next_page)

    async def preview_deletion(self, parts: Sequence[TaskFilter]) -> tuple[list[TaskFilter], BulkResult]:
        """Return the filters without the tasks that `delete` refuses now, and the result of that dry run. A running group
        may match by the time that the user has answered, but was not part of the question."""
        results = [await self.bulk_action("delete", part, dry_run=True) for part in parts]
        accepted = [replace(part, ids=result.done) for part, result in zip(parts, results, strict=True) if result.done]
        return accepted, BulkResult.total(results)

    async def matching_page(self, matching: TaskFilter, sort: str = "", limit: int = routes.MAX_LIMIT) -> TaskPage:
        """Return the first page of the tasks that match a filter. Its `ids` are ignored."""
        return await self.page(
            states=matching.status,
            node=matching.node or "",
            tags=matching.tag,
            q=matching.q,
            name=matching.name,
            files={"file_type": matching.file_type, "min_size": matching.min_size, "stored_on": matching.stored_on},
            sort=sort,
            limit=limit,
        )

    async def page(
        self,
        *,
        states: Iterable[str] = (),
        node: str = "",
        tags: Iterable[str] = (),
        q: str = "",
        name: str = "",
        files: Mapping[str, str | int] | None = None,
        sort: str = "",
        offset: int = 0,
        limit: int | None = None,
        next_page: str | None = None,
    ) -> TaskPage:
        """Return one page of the task list.

        `next_page`: from the previous page; replaces all other arguments. `sort`: one of `routes.SORTS`; `-KEY` reverses it.
        `tags`: `KEY=VALUE` or `KEY`. `offset`: number of tasks to skip. `files`: the fields of `TaskFilter` about files.
        `name`: see `TaskFilter`.
        """
        query = _query(
            limit=limit and min(limit, routes.MAX_LIMIT),
            status=",".join(states),
            node=node,
            tag=",".join(tags),
            q=q,
            name=name,
            sort=sort,
        )
        query |= {name: str(value) for name, value in {**(files or {}), "offset": offset}.items() if value}
        response = await self._transport.call("GET", next_page or routes.TASKS, query=None if next_page else query)
        tasks = self._transport.decode(response, list[TaskResource])
        total = int(response.total) if response.total.isdecimal() else len(tasks)
        return TaskPage(tasks, total, self._transport.next_page(response))

    async def each_task(
        self, *, states: Iterable[str] = (), node: str = "", tags: Iterable[str] = (), q: str = ""
    ) -> AsyncIterator[TaskResource]:
        """Yield all matching tasks, requested page by page."""
        page = await self.page(states=states, node=node, tags=tags, q=q, limit=routes.MAX_LIMIT)
        while True:
            for task in page.tasks:
                yield task
            if page.next_page is None:
                return
            page = await self.page(next_page=page.next_page)

    def each_matching(self, matching: TaskFilter) -> AsyncIterator[TaskResource]:
        """Like `each_task`, with the status, node, tags and text of a filter."""
        return self.each_task(states=matching.status, node=matching.node or "", tags=matching.tag, q=matching.q)

    async def tasks_by_id(self, ids: Iterable[str]) -> dict[str, TaskResource]:
        """Return the tasks with these complete ids. Removed tasks are missing from the result."""
        wanted = list(ids)
        found: dict[str, TaskResource] = {}
        for start in range(0, len(wanted), MAX_IDS):
            part = wanted[start : start + MAX_IDS]
            page = await self.page(next_page=f"{routes.TASKS}?{urlencode({'ids': ','.join(part), 'limit': MAX_IDS})}")
            found |= {task.id: task for task in page.tasks}
            while page.next_page is not None:  # large tasks take several pages
                page = await self.page(next_page=page.next_page)
                found |= {task.id: task for task in page.tasks}
        return found

    async def files(self, ref: str, *, after: int = 0, limit: int | None = None, status: str = "") -> TaskFilesResource:
        """Return one page of the files of a task, and the node that has them.

        `after`: the `next_after` of the previous page. `status`: one of `FILE_STATES`. With a status, a page may be empty
        although more follow."""
        query = _query(after=after or None, limit=limit, status=status)
        response = await self._transport.call("GET", fill_path(routes.TASK_FILES, ref), query=query)
        return self._transport.decode(response, TaskFilesResource)

    async def file_pages(
        self, ref: str, *, limit: int | None = None, status: str = ""
    ) -> AsyncIterator[TaskFilesResource]:
        """Yield all pages of `files`, at least one. `limit` applies to each page."""
        after: int | None = 0
        while after is not None:
            page = await self.files(ref, after=after, limit=limit, status=status)
            yield page
            after = page.next_after

    def open_file(
        self,
        ref: str,
        index: int,
        *,
        method: str = "GET",
        headers: Mapping[str, str] | None = None,
    ) -> AbstractAsyncContextManager[Stream]:
        """Request the file number `index`, from 1, of the task with this complete id. Raises `Unavailable` if its node is
        offline. The status may be 206, 304 or 416, too."""
        path = fill_path(routes.TASK_FILE, ref).replace("{index}", str(index))
        return self._transport.stream(method, path, headers or {})

    def open_archive(self, ref: str, *, method: str = "GET") -> AbstractAsyncContextManager[Stream]:
        """Request all files of a completed task as a zip archive."""
        return self._transport.stream(method, fill_path(routes.TASK_ARCHIVE, ref), {})

    async def file_info(self, ref: str, index: int) -> FileInfo:
        """Return length, ETag and modification time of a file."""
        try:
            async with self.open_file(ref, index, method="HEAD") as response:
                return FileInfo(
                    int(response.headers.get("content-length", 0)),
                    response.headers.get("etag", ""),
                    int(response.headers.get(routes.MODIFIED.lower(), 0)),
                )
        except NotReached:
            raise
        except AriaClusterError:
            # The response to HEAD has no body, so only GET can raise an error with the reason.
            async with self.open_file(ref, index, headers={"Range": "bytes=0-0"}):
                raise

    async def read_file(self, ref: str, index: int, *, start: int = 0, etag: str = "") -> AsyncIterator[bytes]:
        """Yield the file from byte `start`. Raises `Conflict` if its ETag is no longer `etag`, and `NotReached` if the
        connection breaks: then continue from there."""
        headers = {"Range": f"bytes={start}-", "If-Range": etag} if start else {}
        async with self.open_file(ref, index, headers=headers) as response:
            if response.headers.get("etag") != etag or response.status not in (200, 206):
                raise Conflict("client.file_changed")
            async for block in response.blocks:
                yield block

    async def copy(self, ref: str, node: str) -> TaskResource:
        """Copy the files of a completed task to another node, by name or id. Its `transfers` show the progress."""
        return await self._patient().send(
            "POST", fill_path(routes.TASK_COPY, ref), MoveRequest(node=node), TaskResource, idempotent=False
        )

    async def share(self, ref: str, body: ShareRequest) -> ShareResource:
        """Create a link to files of a completed task."""
        return await self._transport.send("POST", fill_path(routes.TASK_SHARE, ref), body, ShareResource)

    async def revoke_links(self, ref: str) -> str:
        """Revoke all links to files of a task; return a message for the user."""
        return await self._delete(fill_path(routes.TASK_SHARE, ref))

    async def move(self, ref: str, node: str, *, source: str | None = None) -> TaskResource:
        """Move a task and its files, also partial ones, to another node, by name or id. Raises `Conflict` if that can't run
        it. `source`: the node that finished files leave; by default, their first location."""
        return await self._patient().send(
            "POST",
            fill_path(routes.TASK_MOVE, ref),
            MoveRequest(node=node, source=source),
            TaskResource,
            idempotent=False,
        )

    async def relink(self, ref: str, urls: Iterable[str], *, headers: Iterable[str] | None = None) -> TaskResource:
        """Replace the links of a task by others to the same file; the partial file is kept, and the headers by default."""
        body = RelinkRequest(urls=list(urls), headers=None if headers is None else list(headers))
        return await self._transport.send(
            "POST", fill_path(routes.TASK_RELINK, ref), body, TaskResource, idempotent=False
        )

    async def trust(self, ref: str, body: TrustRequest) -> TaskResource:
        """Retry a failed task with a login that other hosts get, too; the partial file is kept."""
        return await self._transport.send(
            "POST", fill_path(routes.TASK_TRUST, ref), body, TaskResource, idempotent=False
        )

    async def run_action(self, ref: str, action: str) -> TaskResource:
        """Run one of `routes.TASK_ACTIONS`, or `keep`. Raises `InvalidTransition` if the state of the task doesn't allow it."""
        path = routes.TASK_ACTION.replace("{action}", action)
        return self._transport.decode(
            await self._patient().call("POST", fill_path(path, ref), idempotent=False), TaskResource
        )

    async def remove(self, ref: str, *, data: bool = False) -> str:
        """Stop and remove a task, with `data` also its files; return a message for the user."""
        query = {"data": "true"} if data else None
        return await self._delete(fill_path(routes.TASK, ref), query=query, idempotent=False)

    async def _delete(self, path: str, *, query: dict[str, str] | None = None, idempotent: bool = True) -> str:
        """Return the node's message for the user."""
        response = await self._patient().call("DELETE", path, query=query, idempotent=idempotent)
        return str(self._transport.decode(response, dict[str, Any]).get("message", ""))


def fill_path(path: str, ref: str) -> str:
    """Return `path` with `ref` quoted in place of `{id}`, so that it can't lead to another path."""
    if ref in ("", ".", ".."):
        raise InvalidInput("client.no_id", field="id")
    return path.replace("{id}", quote(ref, safe="", errors="replace"))


def _query(**values: str | int | None) -> dict[str, str]:
    """Return query parameters without the empty ones, so that the node uses its defaults."""
    return {name: str(value) for name, value in values.items() if value not in (None, "")}


def _idempotency_header(key: str | None) -> dict[str, str]:
    return {routes.IDEMPOTENCY_KEY: key or os.urandom(16).hex()}


def node_urls(url: str, nodes: Iterable[NodeResource]) -> list[str]:
    """Return `url`, then those of the other online nodes as fallbacks. HTTPS never falls back to HTTP, which would expose
    the token."""
    online = [node for node in nodes if node.status != "offline"]
    if url.startswith("https:"):
        others = [node.https_url for node in online if node.https_url]
    else:
        addresses = (host_port(node.address, node.port) for node in online)
        others = [f"http://{address}" for address in addresses if is_address(address)]
    return list(dict.fromkeys([url, *others]))
