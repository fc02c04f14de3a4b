"""The methods of aria2's RPC interface, with aria2's error messages."""

import asyncio
import base64
import hashlib
import re
import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, NamedTuple

from ariacluster.credential_detection import redact_link
from ariacluster.domain.documents.torrent import add_web_seeds
from ariacluster.domain.errors import AriaClusterError, InvalidInput, NoQuorum, Unavailable, UnknownOutcome
from ariacluster.domain.pasted_links import with_scheme
from ariacluster.domain.task import FINAL, TRANSITIONS, Seeding, Task, TaskState
from ariacluster.protocol.lock import Scope
from ariacluster.protocol.requests import RelinkRequest, TaskCreate, TaskPatch
from ariacluster_node.api.services import Services
from ariacluster_node.extras.aria2_rpc import options as aria2_options
from ariacluster_node.extras.aria2_rpc.client_paths import names_its_files, path_fields
from ariacluster_node.extras.aria2_rpc.errors import RpcError, RpcUnavailable
from ariacluster_node.extras.aria2_rpc.gids import find_download, gid_of, is_metadata, paired_gid
from ariacluster_node.extras.aria2_rpc.global_options import GlobalOptions
from ariacluster_node.extras.aria2_rpc.secret import Secret
from ariacluster_node.extras.aria2_rpc.task_lists import MAX_STOPPED, TaskLists, is_active, is_stopped, is_waiting
from ariacluster_node.extras.aria2_rpc.tell_status import (
    LazyList,
    StatusReader,
    Struct,
    is_document_link,
    metadata_status,
    peers_of,
    servers_of,
    uris_of,
)
from ariacluster_node.lock.authentication import Principal
from ariacluster_node.state.commands import Cancel, Command, Dismiss, Pause, Remove, Resume, StopSeeding
from ariacluster_node.state.merge_rules import waits_for_review
from ariacluster_node.state.replica import MAX_IN_FLIGHT
from ariacluster_node.system.concurrency import finish_in_thread

VERSION = "1.37.0"
"""The version that `getVersion` returns until a node has reported the version of its aria2."""

FEATURES = [
    "Async DNS", "BitTorrent", "Firefox3 Cookie", "GZip", "HTTPS", "Message Digest", "Metalink", "XML-RPC", "SFTP",
]  # fmt: skip

NOTIFICATIONS = [
    "aria2.onDownloadStart",
    "aria2.onDownloadPause",
    "aria2.onDownloadStop",
    "aria2.onDownloadComplete",
    "aria2.onDownloadError",
    "aria2.onBtDownloadComplete",
]

TOKEN = "token:"
MULTICALL = "system.multicall"
READING = ("aria2.get", "aria2.tell", "system.")
"""Name prefixes of methods that change nothing."""

CHANGES_ALL = ("PauseAll", "pauseAll", "purgeDownloadResult")
"""Name suffixes of methods that may change every task."""

CHANGE_ALL_COST = 2_000
"""Number of calls that a method of `CHANGES_ALL` counts as in a request's budget, so that a request can have only a few."""

MAX_KEYS, MAX_KEY_CHARS = 100, 32
"""Limits for the `keys` parameter, which is part of a cache key. aria2 itself has fewer and shorter keys."""

_IS_ADMIN = ContextVar("is_admin", default=False)
"""True if the sender of the current call may change the global options, and give stored secrets to new links."""


class Parameter(NamedTuple):
    """The rules for one positional parameter of an RPC method."""

    type: type[Any]
    required: bool = True
    minimum: int | None = None
    """The smallest valid number; None if any is valid."""
    is_gid: bool = False


GID = Parameter(str, is_gid=True)
KEYWORD = DOCUMENT = Parameter(str)
URIS, STRUCT, NUMBER = Parameter(list), Parameter(dict), Parameter(int)
COUNT, FILE_NUMBER = Parameter(int, minimum=0), Parameter(int, minimum=1)
KEYS = MORE_URIS = Parameter(list, required=False)
OPTIONS, POSITION = Parameter(dict, required=False), Parameter(int, required=False)


def check_parameters(given: Sequence[Any], expected: Sequence[Parameter]) -> list[Any]:
    """Check the parameters of a call, and return one argument for each expected one, with None for a missing optional one.

    Like aria2, this ignores surplus parameters. Raises `RpcError`.
    """
    arguments: list[Any] = []
    for place, parameter in enumerate(expected):
        if place >= len(given):
            if parameter.required:
                raise RpcError(f"The parameter at {place} is required but missing.")
            arguments.append(None)
            continue
        value: Any = given[place]
        if parameter.type is int and isinstance(value, float) and abs(value) < 2**63:
            value = int(value)
        if not isinstance(value, parameter.type) or isinstance(value, bool):
            raise RpcError(f"The parameter at {place} has wrong type.")
        if parameter.minimum is not None and int(value) < parameter.minimum:
            raise RpcError(
                f"The integer parameter at {place} has invalid value: "
                f"the value must be greater than or equal to {parameter.minimum}."
            )
        arguments.append(value)
    return arguments


class Method(NamedTuple):
    """An RPC method: the function that answers it, and the checks that come first."""

    run: Callable[..., Awaitable[Any]]
    parameters: tuple[Parameter, ...] = ()
    sync: bool = True
    """Whether this node must first catch up with all writes that the cluster has confirmed."""
    scope: Scope = "downloads"
    """The scope that the caller needs, unless the method only reads."""


class Call(NamedTuple):
    """One call as the client has sent it: the method's name and its unchecked parameters."""

    name: str
    parameters: Sequence[Any]


class Caller(NamedTuple):
    """The sender of an RPC request."""

    address: str
    """The sender's IP address."""
    received_at: float
    """When the request arrived, in seconds of the boot clock. On Windows, only that clock is fine enough for this."""
    identify: Callable[[], Principal]
    """Returns who the sender is according to the request's HTTP headers."""
    act_as: Callable[[Principal], None]
    """Makes the following writes count as this principal's; see `authorization.act_as`."""


class Aria2Methods:
    """Authenticate and answer the calls of aria2's RPC.

    Clients send `secret` as the parameter `token:…`. The cluster's tokens work there, too.
    """

    def __init__(self, services: Services, lists: TaskLists, status_reader: StatusReader, secret: Secret) -> None:
        self._services = services
        self._replica = services.replica
        self._lists = lists
        self._status_reader = status_reader
        self._global_options = GlobalOptions(services)
        self._secret = secret
        self.turn = asyncio.Lock()
        """Lets only one long response continue per iteration of the event loop.

        Otherwise, other work would have to wait for a slice of each of them.
        """
        self._synced_at = float("-inf")
        """A time of the monotonic clock. This node has all writes that were confirmed before it."""
        self.methods: dict[str, Method] = {
            "aria2.addUri": Method(self._add_uri, (URIS, OPTIONS, POSITION)),
            "aria2.addTorrent": Method(self._add_torrent, (DOCUMENT, MORE_URIS, OPTIONS, POSITION)),
            "aria2.getPeers": Method(self._get_peers, (GID,)),
            "aria2.addMetalink": Method(self._add_metalink, (DOCUMENT, OPTIONS, POSITION)),
            "aria2.remove": Method(self._remove, (GID,)),
            "aria2.pause": Method(self._pause, (GID,)),
            "aria2.forcePause": Method(self._pause, (GID,)),
            "aria2.pauseAll": Method(self._pause_all),
            "aria2.forcePauseAll": Method(self._pause_all),
            "aria2.unpause": Method(self._unpause, (GID,)),
            "aria2.unpauseAll": Method(self._unpause_all),
            "aria2.forceRemove": Method(self._remove, (GID,)),
            "aria2.changePosition": Method(self._change_position, (GID, NUMBER, KEYWORD)),
            "aria2.tellStatus": Method(self._tell_status, (GID, KEYS)),
            "aria2.getUris": Method(self._get_uris, (GID,)),
            "aria2.getFiles": Method(self._get_files, (GID,)),
            "aria2.getServers": Method(self._get_servers, (GID,)),
            "aria2.tellActive": Method(self._tell_active, (KEYS,)),
            "aria2.tellWaiting": Method(self._tell_waiting, (NUMBER, COUNT, KEYS)),
            "aria2.tellStopped": Method(self._tell_stopped, (NUMBER, COUNT, KEYS)),
            "aria2.getOption": Method(self._get_option, (GID,)),
            "aria2.changeUri": Method(self._change_uri, (GID, FILE_NUMBER, URIS, URIS, POSITION)),
            "aria2.changeOption": Method(self._change_option, (GID, STRUCT)),
            "aria2.getGlobalOption": Method(self._get_global_option),
            "aria2.changeGlobalOption": Method(self._change_global_option, (STRUCT,), scope="admin"),
            "aria2.purgeDownloadResult": Method(self._purge),
            "aria2.removeDownloadResult": Method(self._remove_result, (GID,)),
            "aria2.getVersion": Method(self._get_version, sync=False),
            "aria2.getSessionInfo": Method(self._get_session_info, sync=False),
            "aria2.shutdown": Method(self._accept, sync=False),
            "aria2.forceShutdown": Method(self._accept, sync=False),
            "aria2.getGlobalStat": Method(self._get_global_stat),
            "aria2.saveSession": Method(self._accept, sync=False),
            "system.listMethods": Method(self._list_methods, sync=False),
            "system.listNotifications": Method(self._list_notifications, sync=False),
        }

    def accepts(self, principal: Principal) -> bool:
        """Return whether this sender may call methods. A secret in the node's settings also applies to the local user."""
        return principal.scope is not None and not (principal.is_local_user and self._secret.is_set)

    def cost_of(self, name: str) -> int:
        """Return the number of calls that a method counts as in the budget of a request."""
        return CHANGE_ALL_COST if name.endswith(CHANGES_ALL) else 1

    async def call(self, call: Call, caller: Caller) -> Any:
        """Authenticate one call, run it, and return its result. `Response` unpacks multicalls. Raises `RpcError`."""
        name, parameters, token = call.name, call.parameters, ""
        if parameters and isinstance(parameters[0], str) and parameters[0].startswith(TOKEN):
            token, *parameters = parameters
        is_public = name.startswith("system.")
        principal = Principal(None) if is_public else await self._identify(token.removeprefix(TOKEN), caller)
        caller.act_as(principal)
        _IS_ADMIN.set(principal.scope == "admin")
        method = self.methods.get(name)
        if method is None:
            raise RpcError(f"No such method: {name}")
        try:
            if not is_public:
                principal.require("read" if name.startswith(READING) else method.scope)
            arguments = check_parameters(parameters, method.parameters)
            result = await self._run(method, arguments, caller.received_at, is_write=not name.startswith(READING))
            if name.startswith(READING):
                self._services.authenticator.check_again()
        except (Unavailable, UnknownOutcome) as error:
            raise RpcUnavailable(error.detail) from None
        except AriaClusterError as error:
            raise RpcError(error.detail) from None
        return result

    async def _identify(self, token: str, caller: Caller) -> Principal:
        """Return who sends a call, by its token or else by the HTTP headers. Raises `RpcError` if the credential is invalid."""
        await self._services.wake_check.wait()
        principal = self._services.authenticator.identify(token)
        if principal.scope is None:
            by_headers = caller.identify()
            # Some clients insist on a secret, so the local user may send any.
            if not token or by_headers.is_local_user:
                principal = by_headers
        if self.accepts(principal):
            return principal
        if not self._secret.is_set:
            raise RpcError("Unauthorized")
        await self._secret.check(token, caller.address)
        return Principal("admin")

    async def _run(self, method: Method, arguments: Sequence[Any], received_at: float, *, is_write: bool) -> Any:
        """Run a method once this node has all writes that any node had confirmed at `received_at`.

        If the node can't catch up soon, a read returns a stale result, but never a stale error: clients forget a GID that is
        reported as unknown.
        """
        # The node catches up once for all calls of a request.
        if method.sync and self._synced_at < received_at:
            if is_write:
                await self._replica.sync_for_write(fall_back=method.run != self._change_global_option)
            elif not await self._replica.try_sync():
                if self._replica.standalone:
                    return await method.run(*arguments)
                # A starting node must not answer: it lacks tasks, and aria2's RPC can't mark a result as stale.
                if self._replica.ready:
                    with suppress(RpcError):
                        return await method.run(*arguments)
                await self._replica.sync()
            if not self._replica.standalone:
                self._synced_at = received_at
        if is_write and self._replica.standalone and method.parameters[:1] == (GID,):
            self._replica.check_own(self._find(arguments[0]).id)
        return await method.run(*arguments)

    # -- adding ------------------------------------------------------------------------------------------------

    async def _add_uri(self, uris: list[Any], options: Mapping[str, Any] | None, position: int | None) -> str:
        urls = [uri for uri in uris if isinstance(uri, str)]
        if not urls:
            raise RpcError("URI is not provided.")
        urls = [url.replace(" ", "%20") for url in urls if _is_url(url)]
        if not urls:
            raise RpcError("No URI to download.")
        return (await self._add(options, position, urls=urls))[0]

    async def _add_torrent(
        self, document: str, uris: list[Any] | None, options: Mapping[str, Any] | None, position: int | None
    ) -> str:
        web_seeds = [uri for uri in uris or () if isinstance(uri, str) and _is_url(uri)]
        if web_seeds:
            document = await finish_in_thread(_with_web_seeds, document, web_seeds)
        return (await self._add(options, position, torrent=document))[0]

    async def _add_metalink(self, document: str, options: Mapping[str, Any] | None, position: int | None) -> list[str]:
        return await self._add(options, position, metalink=document)

    async def _add(self, options: Mapping[str, Any] | None, position: int | None, **source: Any) -> list[str]:
        """Submit a download, and return the ids of its tasks. `source` has one of `urls`, `torrent` and `metalink`."""
        if position is not None and position < 0:
            raise RpcError("Position must be greater than or equal to 0.")
        wanted = aria2_options.normalized(options or {})
        task_id = self._new_id(wanted.get("gid", "").lower())
        urls: list[str] = source.get("urls", [])
        if repeats := await self._find_repeated(urls, wanted):
            request = self._services.submissions.request_of(repeats)
            urls[:], wanted = aria2_options.restore_secrets(urls, wanted, repeats, request)
        merged = self._global_options.add_to(wanted, urls, is_admin=_IS_ADMIN.get(), is_retry=repeats is not None)
        fields = aria2_options.task_fields(merged, has_checksums=not urls or urls[0].startswith("magnet:"))
        place, paths = path_fields(wanted, self._replica.state, has_names=names_its_files(urls, merged))
        create = TaskCreate(**source, **fields, **place, paused=wanted.get("pause") == "true", force=True)
        try:
            task_ids = await self._services.submissions.submit_from_rpc(create, task_id, paths, repeats)
        except InvalidInput as error:
            if error.field == "torrent":
                raise RpcError("Bencode decoding failed") from None
            if error.field == "metalink":
                raise RpcError("Could not parse Metalink XML document.") from None
            raise
        if position is not None:
            for offset, added in enumerate(task_ids):
                await self._lists.move(added, position + offset)
        return task_ids

    def _new_id(self, gid: str) -> str:
        """Return the id for a new task: the GID that the client has chosen, or a random one. Raises `RpcError`."""
        state, gid = self._replica.state, gid or secrets.token_hex(8)
        if gid in state.removed_ids or gid in state.hidden:
            raise RpcError(f"GID {gid} was used before. Choose another one.")
        if not re.fullmatch("(?!0{16})[0-9a-f]{16}", gid) or gid in state.tasks or paired_gid(gid) in state.tasks:
            raise RpcError("No URI to download.")
        return gid

    async def _find_repeated(self, urls: list[str], options: Mapping[str, str]) -> Task | None:
        """Return the earlier download that a client adds again with redacted secrets, or None if there are no redactions.

        Clients only see placeholders for passwords, so the real ones must come from that download.
        """
        if task_id := aria2_options.repeated_id(urls, options):
            if task_id not in self._replica.state.tasks:
                raise RpcError(f"GID {task_id} was removed with its secrets. Enter the link and the secrets again.")
            return self._replica.state.tasks[task_id]
        if not any(aria2_options.REDACTED in url for url in urls):
            return None
        # A link that was copied from the REST API or the web app has `***` without a task id, so it is compared as text.
        stopped = await self._lists.stopped(-1, MAX_STOPPED)
        found = [task for task in stopped if [redact_link(url, task.torrent) for url in task.spec.urls] == urls]
        if len({task.spec.urls for task in found}) > 1:
            raise RpcError("Several downloads have a link that is shown like this. Enter the whole link.")
        return found[0] if found else None

    # -- control -----------------------------------------------------------------------------------------------

    async def _remove(self, gid: str) -> str:
        task = self._find(gid)
        if task.seeding and task.state is TaskState.COMPLETED:
            await self._replica.change(StopSeeding(task.id))
            return gid_of(task)
        if task.state in FINAL:
            raise RpcError(f"Active Download not found for GID#{gid_of(task)}")
        # A waiting download is removed, as in aria2. A group is only canceled: it may be waiting for a sync, and removing it
        # would forget where its files are kept and which ones were selected.
        await self._replica.change(Cancel(task.id) if is_active(task) or task.is_group else Remove(task.id))
        return gid_of(task)

    async def _pause(self, gid: str) -> str:
        task = self._find(gid)
        if task.state not in TRANSITIONS["pause"].sources and not (task.seeder and task.state is TaskState.COMPLETED):
            raise RpcError(f"GID#{gid_of(task)} cannot be paused now")
        await self._replica.change(Pause(task.id))
        return gid_of(task)

    async def _unpause(self, gid: str) -> str:
        task = self._find(gid)
        if task.state is not TaskState.PAUSED and task.seeding is not Seeding.PAUSED:
            raise RpcError(f"GID#{gid_of(task)} cannot be unpaused now")
        await self._replica.change(Resume(task.id))
        return gid_of(task)

    async def _pause_all(self) -> str:
        return await self._change_all(
            Pause, (TaskState.DOWNLOADING, TaskState.QUEUED, TaskState.PENDING), Seeding.ACTIVE
        )

    async def _unpause_all(self) -> str:
        return await self._change_all(Resume, (TaskState.PAUSED,), Seeding.PAUSED)

    async def _purge(self) -> str:
        return await self._change_all(Dismiss, FINAL)

    async def _change_all(
        self, command: Callable[[str], Command], states: Iterable[TaskState], seeding: Seeding = Seeding.NONE
    ) -> str:
        """Propose a command for every task in one of these states, and for every torrent with this seeding state."""
        state = self._replica.state
        task_ids = [task_id for task_state in states for task_id in state.by_state[task_state].values()]
        task_ids += [task_id for task_id in state.seeding if state.tasks[task_id].seeding is seeding]
        # An aria2 client can't show why the lock has paused a download, so "start all" must not start it.
        task_ids = [task_id for task_id in task_ids if not waits_for_review(state.tasks[task_id])]
        # Tasks that were dismissed before are skipped, because they may stay for long and some clients purge every minute.
        commands = [command(task_id) for task_id in task_ids if task_id not in state.hidden]
        outcomes = await self._replica.propose_many(commands, at_once=MAX_IN_FLIGHT)
        if any(outcome and outcome.code == NoQuorum.code for outcome in outcomes):
            raise NoQuorum("standalone.own_only")
        return "OK"

    async def _remove_result(self, gid: str) -> str:
        task = self._find(gid)
        if not is_stopped(task):
            raise RpcError(f"Could not remove download result of GID#{gid_of(task)}")
        if not is_metadata(self._replica.state, task):
            await self._replica.change(Dismiss(task.id))
        return "OK"

    async def _change_position(self, gid: str, position: int, how: str) -> int:
        if how not in ("POS_SET", "POS_CUR", "POS_END"):
            raise RpcError("Illegal argument.")
        task = self._find(gid)
        start = 0
        if how != "POS_SET":
            place, last = await self._lists.place_of(task)
            start = place if how == "POS_CUR" else last
        moved = await self._lists.move(task.id, start + position) if is_waiting(task) else None
        if moved is None:
            raise RpcError(f"GID#{gid_of(task)} not found in the waiting queue.")
        return moved

    async def _change_uri(
        self, gid: str, file_number: int, remove: list[Any], add: list[Any], position: int | None
    ) -> list[int]:
        task = self._find(gid)
        if task.state in FINAL or task.spec.document or task.metadata:
            raise RpcError(f"Cannot remove URIs from GID#{gid_of(task)}")
        if file_number > 1:
            raise RpcError("fileIndex is out of range")
        old = list(self._services.submissions.request_of(task).urls)
        kept, shown = list(old), aria2_options.shown_urls(task)
        for url in remove:
            if url in kept or url in shown:
                place = (kept if url in kept else shown).index(url)
                del kept[place], shown[place]
        new = [url for url in add if isinstance(url, str) and _is_url(url)]
        place = len(kept) if position is None else max(0, position)
        urls = [*kept[:place], *new, *kept[place:]]
        if not urls:
            raise RpcError("A download needs at least one URI.")
        if urls != old:
            await self._services.submissions.relink(task, RelinkRequest(urls=urls), by_admin=_IS_ADMIN.get())
            if task.state is TaskState.PAUSED:
                await self._replica.change(Pause(task.id))
        return [len(old) - len(kept), len(new)]

    # -- reading -----------------------------------------------------------------------------------------------

    async def _tell_status(self, gid: str, keys: list[Any] | None) -> Struct:
        task = self._find(gid)
        if is_metadata(self._replica.state, task):
            return metadata_status(task, frozenset(_key_names(keys)))
        return await self._status_reader.describe_one(task, _key_names(keys))

    async def _tell_active(self, keys: list[Any] | None) -> LazyList:
        active = await self._status_reader.describe_active(_key_names(keys))
        return LazyList(lambda: active)

    async def _tell_waiting(self, offset: int, count: int, keys: list[Any] | None) -> LazyList:
        return await self._status_reader.describe(await self._lists.waiting(offset, count), _key_names(keys))

    async def _tell_stopped(self, offset: int, count: int, keys: list[Any] | None) -> LazyList:
        return await self._status_reader.describe(await self._lists.stopped(offset, count), _key_names(keys))

    async def _get_uris(self, gid: str) -> LazyList:
        task = self._find(gid)
        if is_stopped(task):
            raise RpcError(f"No URI data is available for GID#{gid_of(task)}")
        return LazyList(lambda: uris_of(task))

    async def _get_files(self, gid: str) -> LazyList:
        files = (await self._tell_status(gid, ["files"]))["files"]
        return LazyList(lambda: files)

    async def _get_peers(self, gid: str) -> LazyList:
        task = self._find(gid)
        if is_stopped(task):
            raise RpcError(f"No peer data is available for GID#{gid_of(task)}")
        live = await self._status_reader.refresh(task)
        return LazyList(lambda: peers_of(live) if live else [])

    async def _get_servers(self, gid: str) -> LazyList:
        task = self._find(gid)
        if not is_active(task):
            raise RpcError(f"No active download for GID#{gid_of(task)}")
        live = await self._status_reader.refresh(task)
        return LazyList(lambda: servers_of(task, live) if live else [])

    async def _get_global_stat(self) -> dict[str, str]:
        await self._services.status_reporter.refresh()
        active, waiting, stopped = self._lists.counts()
        download_speed, upload_speed = self._lists.speeds()
        return {
            "downloadSpeed": str(download_speed),
            "numActive": str(active),
            "numStopped": str(min(stopped, MAX_STOPPED)),
            "numStoppedTotal": str(stopped),
            "numWaiting": str(waiting),
            "uploadSpeed": str(upload_speed),
        }

    # -- options -----------------------------------------------------------------------------------------------

    async def _get_option(self, gid: str) -> dict[str, str]:
        task = self._find(gid)
        return aria2_options.options_of(task)

    async def _change_option(self, gid: str, options: Mapping[str, Any]) -> str:
        task = self._find(gid)
        if is_stopped(task):
            raise RpcError(f"Cannot change option for GID#{gid_of(task)}")
        wanted, is_document = aria2_options.normalized(options), is_document_link(task)
        fields = aria2_options.patch_fields(wanted, task, has_checksums=is_document)
        has_names = task.torrent is not None or names_its_files(task.spec.urls, task.spec.options | wanted)
        place, paths = path_fields(wanted, self._replica.state, task, has_names=has_names)
        await self._services.submissions.edit(task.id, TaskPatch(**fields, **place), paths)
        return "OK"

    async def _get_global_option(self) -> dict[str, str]:
        return self._global_options.show()

    async def _change_global_option(self, options: Mapping[str, Any]) -> str:
        await self._global_options.change(aria2_options.normalized(options))
        return "OK"

    # -- the rest ----------------------------------------------------------------------------------------------

    async def _get_version(self) -> dict[str, Any]:
        return {"enabledFeatures": FEATURES, "version": self._lists.aria2_version() or VERSION}

    async def _get_session_info(self) -> dict[str, str]:
        membership = self._services.local_node.membership
        cluster_id = membership.cluster_id if membership else ""
        return {"sessionId": hashlib.sha1(cluster_id.encode(), usedforsecurity=False).hexdigest()}

    async def _accept(self) -> str:
        """Answer `saveSession` and `shutdown` without effect: every task is saved already, and no client stops the cluster."""
        return "OK"

    async def _list_methods(self) -> list[str]:
        *names, list_methods, list_notifications = self.methods
        return [*names, MULTICALL, list_methods, list_notifications]

    async def _list_notifications(self) -> list[str]:
        return NOTIFICATIONS

    def _find(self, gid: str) -> Task:
        """Return the download with this GID. Raises `RpcError`, or `NoQuorum` if only the other nodes could know the GID."""
        if task := find_download(self._replica.state, gid):
            return task
        ids = (gid.lower(), paired_gid(gid))
        if self._replica.standalone and not any(map(self._replica.decides_alone, ids)):
            raise NoQuorum("standalone.unknown_task", id=gid)
        raise RpcError(f"GID {gid} is not found")


def _is_url(text: str) -> bool:
    """Return whether aria2 would try to download this text: it must have a scheme other than `file:`."""
    lacks_scheme = with_scheme(text) != text  # In `nas:8080/a.zip`, the host only looks like a scheme.
    return not lacks_scheme and re.match(r"(?!file:)[A-Za-z][A-Za-z0-9+.-]*:", text) is not None


def _with_web_seeds(document: str, urls: list[str]) -> str:
    try:
        return base64.b64encode(add_web_seeds(base64.b64decode(document), urls)).decode()
    except InvalidInput, ValueError:
        raise RpcError("Bencode decoding failed") from None


def _key_names(keys: list[Any] | None) -> list[str]:
    return [key[:MAX_KEY_CHARS] for key in (keys or [])[:MAX_KEYS] if isinstance(key, str)]
