"""Client for the API of a node: one typed method per endpoint."""

import copy
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Container, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from types import TracebackType
from typing import Any, NamedTuple, Self
from urllib.parse import quote, urlencode

from msgspec.structs import replace

from ariacluster.client.transport import CONNECT_TIMEOUT_S, NotReached, RequestQuota, Stream, Transport
from ariacluster.domain.errors import AriaClusterError, FileChanged, InvalidInput, Unauthorized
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
from ariacluster.protocol.codes import AllowRequest, ConfirmRequest, Newcomer, WaitingResource, join_key, login_proof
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
    TicketResource,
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
    ServerKeysRequest,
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
    ServerKeysResult,
    ShareResource,
    TaskFilesResource,
    TaskResource,
)

DEADLINE_S = 10.0
"""The default time limit of one API call in seconds, including its retries."""

MAX_IDS = 100
"""The maximum number of task ids in one request. 100 ids of 16 digits keep the request line under 2 kB."""


class TaskPage(NamedTuple):
    """One page of the task list."""

    tasks: list[TaskResource]
    total: int
    """The number of matching tasks on all pages."""
    next_page: str | None
    """The path and query of the next page, or None on the last page."""


class FileInfo(NamedTuple):
    """The facts about a downloaded file that a HEAD request returns."""

    length: int
    """The size in bytes."""
    etag: str
    """A value that changes whenever the content changes."""
    modified: int = 0
    """The modification time in ns since the epoch, or 0 while the file is still downloading."""
    disposition: str = ""
    """The header `Content-Disposition`, which has the file's name."""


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
        connect_timeout: float | None = CONNECT_TIMEOUT_S,
        client: str = "",
        token: str = "",
        as_owner: bool = False,
        quota: RequestQuota = nullcontext,
        confirm_nodes: Callable[[], Awaitable[bool]] | None = None,
        log_in: Callable[[], Awaitable[str]] | None = None,
    ) -> None:
        """Prepare a client. Each request opens its own connection.

        Args:
            url: The base URL of the node.
            deadline: The seconds that one call may take, including retries.
            connect_timeout: The seconds after which a silent address counts as having no machine. None if it surely has one.
            client: The name under which the history shows this client's changes, such as `cli@laptop`.
            token: A token or session.
            as_owner: Whether to send the owner token to a node of this user on this machine. The client then needs no other
                token, and its new tasks may download from this machine. Never set this in a program that takes links from other
                people.
            quota: Limits the number of concurrent requests.
            confirm_nodes: Awaited when a request fails with `UnconfirmedNodes`, to ask the user and call the method of the
                same name. If it returns true, the request is sent again.
            log_in: Awaited when a request is refused for lack of a token. If it returns one, the request is sent again.
        """
        self.url = url
        self._transport = Transport(
            url,
            deadline,
            client,
            connect_timeout=connect_timeout,
            token=token,
            as_owner=as_owner,
            quota=quota,
            confirm_nodes=confirm_nodes,
            log_in=log_in,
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
        """The seconds that one call may take, including retries."""
        return self._transport.deadline

    @deadline.setter
    def deadline(self, seconds: float) -> None:
        self._transport.deadline = seconds

    @property
    def is_stale(self) -> bool:
        """Whether the last response came from a node that may be behind its cluster."""
        return self._transport.is_stale

    def switch_to(self, url: str, *, token: str | None = None) -> None:
        """Send further requests to another node of the cluster, with another `token` if one is given."""
        self.url = self._transport.url = url
        if token is not None:
            self._transport.token = token

    @property
    def token(self) -> str:
        """The token or session that this client sends, or an empty string."""
        return self._transport.token

    def with_token(self, token: str, headers: Mapping[str, str] | None = None) -> Self:
        """Return a copy of this client that sends another token, or no token if `token` is empty, and these `headers`.

        The copy may be used only inside the `async with` block of the original.
        """
        other = copy.copy(self)
        other._transport = copy.copy(self._transport)
        other._transport.token = token
        other._transport.log_in = None
        other._transport.extra_headers = headers or {}
        return other

    # -- the lock

    async def access(self) -> AccessResource:
        """Return whether the cluster has a password, and the rights of this client. An invalid token is not an error."""
        return await self._transport.read(routes.ACCESS, AccessResource)

    async def login(self, password: str, *, visitor: str = "", client: str = "") -> SessionResource:
        """Log in with the cluster's password, and return the new session.

        `visitor` is the IP address that a wrong password counts against, if the web app logs in for somebody. `client`
        is the program's name for the list of tokens. Raises `Unauthorized`, `TooManyGuesses`, or `Conflict` if the cluster has
        no password.
        """
        body = LoginRequest(password=password, visitor=visitor, client=client)
        return await self._transport.send("POST", routes.LOGIN, body, SessionResource)

    async def create_login_link(self) -> LoginLinkResource:
        """Create a link that logs a browser in to the web app, and works once. Raises `Conflict` without a web app."""
        return self._transport.decode(await self._transport.call("POST", routes.LOGIN_LINKS), LoginLinkResource)

    async def login_with_link(self, code: str, *, client: str = "") -> SessionResource:
        """Log in with the code of a link from `create_login_link`, which works only once. Raises `Unauthorized`."""
        body = LoginRequest(link_code=code, client=client)
        return await self._transport.send("POST", routes.LOGIN, body, SessionResource, idempotent=False)

    async def login_with_code(self, code: str, *, client: str = "", dialed: str = "") -> SessionResource:
        """Log in with a code from `new_code`. Raises `Unauthorized` until an admin has allowed it, so ask every two seconds.

        `dialed` is the node's IP address if mDNS has found it. Anybody could pose as such a node.
        """
        key = join_key(code)
        body = LoginRequest(code_proof=login_proof(key, "request", dialed), dialed=dialed, client=client)
        login = await self._transport.send("POST", routes.LOGIN, body, SessionResource, idempotent=False)
        if login.proof != login_proof(key, "response", dialed):
            raise Unauthorized("allow.unproven", url=self.url)
        return login

    async def create_ticket(self) -> TicketResource:
        """Create a ticket that continues this client's login at another node."""
        return self._transport.decode(await self._transport.call("POST", routes.LOGIN_TICKETS), TicketResource)

    async def login_with_ticket(self, ticket: str, *, client: str = "") -> SessionResource:
        """Return the session of a ticket from `create_ticket`, which works once at each node. Raises `Unauthorized`."""
        body = LoginRequest(ticket=ticket, client=client)
        return await self._transport.send("POST", routes.LOGIN, body, SessionResource, idempotent=False)

    async def logout(self) -> AccessChangeResource:
        """End this client's session on all nodes. A program's token stays valid."""
        response = await self._transport.call("POST", routes.LOGOUT, idempotent=False)
        return self._transport.decode(response, AccessChangeResource)

    async def waiting(self) -> WaitingResource:
        """Return who waits to be allowed in, this node's own code, and the members that need a confirmation."""
        return await self._transport.read(routes.CLUSTER_ALLOW, WaitingResource)

    async def allow(self, code: str) -> Newcomer:
        """Let in the node or client that shows this code, and return it. Raises `NotFound` if nobody does."""
        body = AllowRequest(code=code)
        return await self._patient().send("POST", routes.CLUSTER_ALLOW, body, Newcomer, idempotent=False)

    async def confirm_nodes(self, ids: Sequence[str]) -> None:
        """Confirm that the nodes in `WaitingResource.unconfirmed` are the user's. Raises `Conflict` if another has joined."""
        await self._transport.send("POST", routes.CLUSTER_CONFIRM, ConfirmRequest(nodes=list(ids)), WaitingResource)

    async def lock_plan(self) -> LockPlanResource:
        """Return what the user should review before setting the password. If there is one, only the owner may ask."""
        return await self._transport.read(routes.CLUSTER_LOCK, LockPlanResource)

    async def lock(self, password: str, confirm: str) -> AccessChangeResource:
        """Set the password, and renew the cluster's keys. If it has a password already, this also ends all tokens.

        `confirm` is the code from `lock_plan`. Raises `Conflict` if that plan is outdated.
        """
        body = LockRequest(password=password, confirm=confirm)
        return await self._transport.send("POST", routes.CLUSTER_LOCK, body, AccessChangeResource, idempotent=False)

    async def unlock(self) -> AccessChangeResource:
        """Remove the password. Tokens and logins stay."""
        response = await self._transport.call("DELETE", routes.CLUSTER_LOCK, idempotent=False)
        return self._transport.decode(response, AccessChangeResource)

    async def change_password(
        self, password: str, *, old_password: str | None, visitor: str = ""
    ) -> AccessChangeResource:
        """Set the password and end all logins. `old_password` is checked like a login; only the owner may pass None."""
        body = PasswordRequest(password=password, old_password=old_password, visitor=visitor)
        return await self._transport.send("PUT", routes.CLUSTER_PASSWORD, body, AccessChangeResource, idempotent=False)

    async def tokens(self) -> list[TokenResource]:
        """List the tokens of programs and logins, without their secrets."""
        return await self._transport.read(routes.TOKENS, list[TokenResource])

    async def create_token(self, name: str, scope: Scope = "downloads") -> NewTokenResource:
        """Create an API token. Raises `Conflict` if the name is taken."""
        body = TokenRequest(name=name, scope=scope)
        return await self._transport.send("POST", routes.TOKENS, body, NewTokenResource, idempotent=False)

    async def revoke_token(self, name: str) -> AccessChangeResource:
        """Revoke the API token with this name. Raises `NotFound` if there is none."""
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
        """Return the address of the Hugging Face server from which the node would download a model.

        `requested` is the server that the user has named, if any. The node ignores it if it is the cluster's own hub mirror.
        """
        response = await self._transport.call("GET", routes.GROUPS_HUB, query=_query(hub=requested))
        return self._transport.decode(response, HubResource).address

    async def sync_group(self, group_id: str, request: SyncRequest) -> GroupResult:
        """List the group's folder again and download its new files. Raises like `add_group`."""
        return await self._patient().send("POST", fill_path(routes.GROUP_SYNC, group_id), request, GroupResult)

    def _patient(self) -> Transport:
        """Return a transport that waits beyond the deadline, for as long as the node stays reachable.

        Some requests may take minutes: listings of folders, and actions on a task with a million files.
        """
        transport = copy.copy(self._transport)
        transport.is_patient = True
        return transport

    # -- the cluster

    async def status(self) -> StatusResource:
        """Return an overview of this node and its cluster, with the numbers of tasks and the total speed."""
        return await self._transport.read(routes.STATUS, StatusResource)

    async def nodes(self) -> list[NodeResource]:
        """List all nodes of the cluster, including those that are offline."""
        return await self._transport.read(routes.NODES, list[NodeResource])

    async def node(self, ref: str, *, check_copies: bool = False) -> NodeResource:
        """Return a node by id or name. Raises `NotFound`.

        With `check_copies`, the disks are checked to find the files that only this node has (`only_copies`).
        """
        query = {"check_copies": "true"} if check_copies else None
        response = await self._transport.call("GET", fill_path(routes.NODE, ref), query=query)
        return self._transport.decode(response, NodeResource)

    async def removal(self, ref: str) -> RemovalResource:
        """Return what would happen to downloads and files if the node with this id or name were removed."""
        response = await self._patient().call("GET", fill_path(routes.NODE_REMOVAL, ref))
        return self._transport.decode(response, RemovalResource)

    async def remove_node(self, ref: str, *, force: bool = False, deliver_to: str | None = None) -> str:
        """Remove a node by id or name, and return a message for the user.

        `deliver_to` is the new target for files that were meant for that node; see `RemovedMember`. Raises `Conflict` if the
        node is online, unless `force` is set.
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
        """Set slots, speed limits and tags of a node; omitted fields stay as they are."""
        return await self._transport.send("PATCH", fill_path(routes.NODE, ref), patch, NodeResource)

    async def settings(self) -> ClusterSettings:
        """Return the settings that apply to the whole cluster."""
        return await self._transport.read(routes.SETTINGS, ClusterSettings)

    async def update_settings(self, patch: SettingsPatch) -> ClusterSettings:
        """Change cluster settings; omitted fields stay as they are."""
        return await self._transport.send("PATCH", routes.SETTINGS, patch, ClusterSettings)

    async def client_setup(self) -> ClientSetupResource:
        """Return what a user must enter in an aria2 client to connect it to this node."""
        return await self._transport.read(routes.CLIENTS, ClientSetupResource)

    async def set_client_seeding(self, seeding: SeedingRequest) -> ClientSetupResource:
        """Set how long the torrents that aria2 clients add are seeded."""
        return await self._transport.send("PUT", routes.CLIENTS_SEEDING, seeding, ClientSetupResource)

    async def accept_server_keys(self, server: str, fingerprints: list[str]) -> ServerKeysResult:
        """Replace the old keys of an SFTP server by these, and retry the downloads that they have stopped."""
        body = ServerKeysRequest(server=server, fingerprints=fingerprints)
        return await self._transport.send("PUT", routes.SERVER_KEYS, body, ServerKeysResult, idempotent=True)

    async def test_notifications(self) -> None:
        """Send a message to all targets of the setting `notify`. Raises `Conflict` if one doesn't get it."""
        await self._patient().call("POST", routes.NOTIFICATIONS_TEST, idempotent=False)

    async def statistics(self) -> StatisticsResource:
        """Return the cluster's traffic per day and per uplink, with the data caps."""
        return await self._transport.read(routes.STATISTICS, StatisticsResource)

    async def speeds(self) -> SpeedHistoryResource:
        """Return the recent history of the cluster's speeds, for a graph."""
        return await self._transport.read(routes.SPEEDS, SpeedHistoryResource)

    async def transfer(self, node: str = "") -> ClusterResource:
        """Transfer the Raft leadership to the voter with this name or id, or to any voter if `node` is empty.

        Raises `Conflict` or `Unavailable`.
        """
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
        """Return the latest events, newest first. For the next page, pass the `seq` of the oldest event as `before`."""
        query = _query(limit=limit, task=task, node=node, kind=",".join(kinds), before=before)
        response = await self._transport.call("GET", routes.HISTORY, query=query)
        return self._transport.decode(response, list[HistoryEntry])

    async def cluster(self) -> ClusterResource:
        """Return the facts about the cluster as a whole, such as its name and its leader."""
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

    async def recover(self, confirm: str, *, end_tokens: bool = False) -> ClusterResource:
        """Start a new cluster from the data of this node; `confirm` comes from `recovery`."""
        return await self._change_cluster(
            routes.CLUSTER_RECOVER, RecoverRequest(confirm=confirm, end_tokens=end_tokens)
        )

    async def set_home(self, home: bool = True) -> ClusterResource:
        """Tell a laptop's node whether its current network is the home network.

        Raises `Forbidden` unless the client runs on that laptop.
        """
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
        """Run one of `routes.TASK_BULK_ACTIONS` on all matching tasks.

        With `dry_run`, only report the tasks that would be affected. `BulkRequest` explains `node` and `changes`.
        """
        body = BulkRequest(action=action, matching=matching, dry_run=dry_run, node=node, changes=changes)
        return await self._patient().send("POST", routes.TASKS_BULK, body, BulkResult, idempotent=False)

    async def task_details(self, ref: str) -> LiveResource:
        """Return pieces, files and servers of a running download."""
        return await self._transport.read(fill_path(routes.TASK_LIVE, ref), LiveResource)

    async def freeze_filter(self, matching: TaskFilter, *, exclude: Container[str] = ()) -> list[TaskFilter]:
        """Pin a filter to the ids of the tasks that match now, except those in `exclude`.

        An action that the user confirms later then leaves out the tasks that have begun to match in the meantime. The result is
        a list of filters, each small enough for one request.
        """
        page = await self.matching_page(matching)
        parts = []
        while True:
            found = (task.id for task in page.tasks if task.id not in exclude)
            if ids := [task_id for task_id in found if not matching.ids or task_id in matching.ids]:
                parts.append(replace(matching, ids=ids))
            if not page.next_page:
                return parts
            page = await self.page(next_page=page.next_page)

    async def preview_action(
        self, action: str, parts: Sequence[TaskFilter], changes: TaskPatch | None = None
    ) -> tuple[list[TaskFilter], BulkResult]:
        """Make a dry run of a bulk action. Return the filters narrowed to the tasks that it accepts, and the total result.

        A task that is refused now, such as a running group, may be deletable by the time that the user confirms. It must stay,
        because the question didn't include it.
        """
        results = [await self.bulk_action(action, part, dry_run=True, changes=changes) for part in parts]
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
        ids: Iterable[str] = (),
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

        Args:
            ids: Only tasks with these ids.
            states: Only tasks in one of these states.
            node: Only tasks that run on this node or have files there.
            tags: Only tasks with these tags, each `KEY=VALUE` or `KEY`.
            q: Only tasks with this text in their name or a link.
            name: Only tasks with exactly this name.
            files: Values for `file_type`, `min_size` and `stored_on` of `TaskFilter`.
            sort: One of `routes.SORTS`. A leading `-` reverses the order.
            offset: The number of tasks to skip.
            limit: The maximum number of tasks on the page.
            next_page: The link from the previous page. It replaces all other arguments.
        """
        query = _query(
            limit=limit and min(limit, routes.MAX_LIMIT),
            ids=",".join(ids),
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
        """Yield all tasks that match the status, node, tags and text of a filter. Its other fields are ignored."""
        return self.each_task(states=matching.status, node=matching.node or "", tags=matching.tag, q=matching.q)

    async def tasks_by_id(self, ids: Iterable[str]) -> dict[str, TaskResource]:
        """Return the tasks with these complete ids. Removed tasks are missing from the result."""
        wanted = list(ids)
        found: dict[str, TaskResource] = {}
        for start in range(0, len(wanted), MAX_IDS):
            part = wanted[start : start + MAX_IDS]
            page = await self.page(next_page=f"{routes.TASKS}?{urlencode({'ids': ','.join(part), 'limit': MAX_IDS})}")
            found |= {task.id: task for task in page.tasks}
            while page.next_page is not None:  # The node limits a page's bytes, so large tasks need several pages.
                page = await self.page(next_page=page.next_page)
                found |= {task.id: task for task in page.tasks}
        return found

    async def files(self, ref: str, *, after: int = 0, limit: int | None = None, status: str = "") -> TaskFilesResource:
        """Return one page of the files of a task, and the node that has them.

        For the next page, pass the page's `next_after` as `after`. `status` selects the files in one of `FILE_STATES`; a page
        may then be empty although more pages follow.
        """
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
        """Request one file of a task as a stream. `ref` is the task's complete id, and `index` counts from 1.

        The status may also be 206, 304 or 416. Raises `Unavailable` if the node with the file is offline.
        """
        path = fill_path(routes.TASK_FILE, ref).replace("{index}", str(index))
        return self._transport.stream(method, path, headers or {})

    def open_archive(self, ref: str, *, method: str = "GET") -> AbstractAsyncContextManager[Stream]:
        """Request all files of a completed task as a zip archive."""
        return self._transport.stream(method, fill_path(routes.TASK_ARCHIVE, ref), {})

    async def file_info(self, ref: str, index: int) -> FileInfo:
        """Return length, ETag, modification time and name of a file."""
        try:
            async with self.open_file(ref, index, method="HEAD") as response:
                return FileInfo(
                    int(response.headers.get("content-length", 0)),
                    response.headers.get("etag", ""),
                    int(response.headers.get(routes.MODIFIED.lower(), 0)),
                    response.headers.get("content-disposition", ""),
                )
        except NotReached:
            raise
        except AriaClusterError:
            # The response to HEAD has no body, so only GET can raise an error with the reason.
            async with self.open_file(ref, index, headers={"Range": "bytes=0-0"}):
                raise

    async def read_file(self, ref: str, index: int, *, start: int = 0, etag: str = "") -> AsyncGenerator[bytes]:
        """Yield the content of a task's file in blocks, beginning at byte `start`.

        Raises `FileChanged` if the file's ETag is no longer `etag`. Raises `NotReached` if the connection breaks; the caller
        can then resume with a later `start`.
        """
        headers = {"Range": f"bytes={start}-", "If-Range": etag} if start else {}
        async with self.open_file(ref, index, headers=headers) as response:
            if response.headers.get("etag") != etag or response.status not in (200, 206):
                raise FileChanged("file_error.other_version")
            async for block in response.blocks:
                yield block

    async def copy(self, ref: str, node: str) -> TaskResource:
        """Copy the files of a downloaded task to another node, by name or id. Its `transfers` show the progress."""
        return await self._patient().send(
            "POST", fill_path(routes.TASK_COPY, ref), MoveRequest(node=node), TaskResource, idempotent=False
        )

    async def remove_copy(self, ref: str, node: str) -> TaskResource:
        """Have a node delete its copy of a task's files once another copy is proved. Raises `Conflict` for the last copy."""
        path = fill_path(fill_path(routes.TASK_COPY_ON, ref).replace("{node}", "{id}"), node)
        return self._transport.decode(await self._patient().call("DELETE", path, idempotent=False), TaskResource)

    async def share(self, ref: str, body: ShareRequest) -> ShareResource:
        """Create a link to files of a completed task."""
        return await self._transport.send("POST", fill_path(routes.TASK_SHARE, ref), body, ShareResource)

    async def revoke_links(self, ref: str) -> str:
        """Revoke all links to files of a task; return a message for the user."""
        return await self._delete(fill_path(routes.TASK_SHARE, ref))

    async def move(self, ref: str, node: str, *, source: str | None = None) -> TaskResource:
        """Move a task and its files, including partial ones, to the node with this name or id.

        `source` is the node that finished files leave; by default, their first location. Raises `Conflict` if the target node
        can't run the task.
        """
        return await self._patient().send(
            "POST",
            fill_path(routes.TASK_MOVE, ref),
            MoveRequest(node=node, source=source),
            TaskResource,
            idempotent=False,
        )

    async def relink(self, ref: str, urls: Iterable[str], *, headers: Iterable[str] | None = None) -> TaskResource:
        """Give a task new links to the same file. The partial file is kept, and so are the headers if none are given."""
        body = RelinkRequest(urls=list(urls), headers=None if headers is None else list(headers))
        return await self._transport.send(
            "POST", fill_path(routes.TASK_RELINK, ref), body, TaskResource, idempotent=False
        )

    async def trust(self, ref: str, body: TrustRequest) -> TaskResource:
        """Retry a failed task with a login and a list of further hosts that may get it. The partial file is kept."""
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
        """Send a DELETE request, and return the node's message for the user."""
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
