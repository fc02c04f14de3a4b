"""Ask other nodes to relay ranges or small files of a download, and relay for them; see `gateway/uplinks.py`.

Both ends apply the same rules to their own copy of the state, so relays need neither the leader nor the log.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from ariacluster.credential_detection import is_trusted
from ariacluster.domain import error_codes, task_validation
from ariacluster.domain.errors import Conflict, InvalidInput, NotReady, Unavailable
from ariacluster.domain.listing import Entry
from ariacluster.domain.member import Member
from ariacluster.domain.task import FailureKind, Task
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.relay import FileRequest, RelayRequest, open_range
from ariacluster_node.gateway.small_files import fetch_file, may_be_small
from ariacluster_node.gateway.uplinks import Body, Relays
from ariacluster_node.scheduler.relay_choice import choose_relays, idle_nodes, may_relay
from ariacluster_node.state import trust
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import Throttle, race
from ariacluster_node.worker.usage_meter import UsageMeter

CHECK_INTERVAL_S = 0.1
"""Seconds between two checks whether this node may still relay for a request in progress."""

_OTHER_CONTENT = (
    error_codes.RANGE_MISMATCH,
    error_codes.WRONG_SIZE,
    error_codes.WRONG_CHECKSUM,
    error_codes.WHOLE_PAGE,
)
"""Error codes that mean that the server has sent this node something other than the wanted file."""

Write = Callable[[bytes], Awaitable[None]]

Begin = Callable[[int], Awaitable[Write]]
"""A function that starts the HTTP response. It gets the length of the body, and returns the function that writes the body."""

_decode: Callable[[bytes], RelayRequest | FileRequest] = msgspec.json.Decoder(RelayRequest | FileRequest).decode


class RelayClient(Relays):
    """Finds idle nodes with other uplinks, and asks them to fetch parts of this node's downloads."""

    def __init__(self, replica: Replica, node_status: NodeStatuses, peers: PeerClient, clock: Clock) -> None:
        self._replica = replica
        self._node_status = node_status
        self._peers = peers
        self._clock = clock

    def available(self, task_ids: Sequence[str]) -> dict[str, list[str]]:
        state = self._replica.state
        views = (view for view in self._node_status.views() if view.member.id not in self._replica.no_path_to)
        idle = idle_nodes(state, views)
        tasks = (state.tasks.get(task_id) for task_id in task_ids) if idle else ()
        return {task.id: choose_relays(state, task, idle, self._clock.now()) for task in tasks if task}

    async def open(self, node: str, task_id: str, request: RelayRequest | FileRequest) -> Body:
        if (member := self._replica.state.members.get(node)) is None:
            raise NotReady("relay.refused")
        return await self._peers.open_relay(member, task_id, msgspec.json.encode(request))


@dataclass(eq=False)
class RelayServer:
    """Fetches ranges and small files from servers on behalf of other nodes, within this node's speed limits.

    `me` is this node, with the tags that it was started with.
    """

    replica: Replica
    node_status: NodeStatuses
    network: OriginNetwork
    credentials: CredentialStore
    usage: UsageMeter
    clock: Clock
    me: Member

    def __post_init__(self) -> None:
        self._throttle = Throttle(self._speed_limit)

    async def serve(self, node: str, task_id: str, body: bytes, begin: Begin) -> None:
        """Fetch what the member `node` requests in `body` for its task, and send it in the response that `begin` starts.

        Raises `Conflict` if the server refuses this node or sends other content, `NotReady` if this node may not relay now,
        `InvalidInput` for a bad request, and `Unavailable` for other problems.
        """
        try:
            request = _decode(body)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise InvalidInput("peer.not_decodable") from error

        async def watch() -> None:
            while self._allowed_task(node, task_id):  # noqa: ASYNC110
                await asyncio.sleep(CHECK_INTERVAL_S)

        if (task := self.replica.state.tasks.get(task_id)) is None or task.assigned_to != node:
            await self.replica.try_sync()  # A learner hears of other nodes' assignments a moment later than they do.
        try:
            await race(self._send(self._allowed_task(node, task_id), request, begin), watch())
        except GatewayError as error:
            is_refusal = error.kind in (FailureKind.LINK, FailureKind.THROTTLED) or error.code in _OTHER_CONTENT
            raise (Conflict if is_refusal else Unavailable)(error.message) from None

    def _allowed_task(self, node: str, task_id: str) -> Task:
        """Return the task that `node` runs. Raises `NotReady` unless this node may relay for it now."""
        state = self.replica.state
        me = state.record_of(self.me)
        task = state.tasks.get(task_id)
        is_idle = me.id in state.members and idle_nodes(state, [self.node_status.view(me.id)])
        if not (is_idle and task and task.assigned_to == node and may_relay(state, task, me, self.clock.now())):
            raise NotReady("relay.refused")
        # The data cap is checked here, because the status report shows it only seconds later.
        if problem := self.usage.cap_problem():
            raise NotReady(problem)
        return task

    async def _send(self, task: Task, request: RelayRequest | FileRequest, begin: Begin) -> None:
        """Check that the requested link belongs to the task, and then relay the file or the range."""
        state = self.replica.state
        may_use_logins = trust.may_use_logins(task, state.members)
        spec = replace(self.credentials.decrypt(task.spec), may_use_logins=may_use_logins)
        task_validation.check_before_download(task.id, spec)
        task_validation.check_link(request.link)
        is_on_group_server = task.is_group and is_trusted(request.link, spec.urls)
        session = OriginSession.of(self.network, self.clock, spec, ())
        if isinstance(request, FileRequest):
            if not is_on_group_server:
                raise InvalidInput("relay.refused")
            await self._send_file(task, session, request, begin)
        elif request.start < request.stop and (is_on_group_server or request.link in spec.urls or task.document):
            await self._send_range(task, session, request, begin)
        else:
            raise InvalidInput("relay.refused")

    async def _send_file(self, task: Task, session: OriginSession, request: FileRequest, begin: Begin) -> None:
        async def admit(length: int) -> None:
            self.usage.count(task, length)
            while length:
                length -= await self._throttle.take(length)

        entry = Entry(path=request.path, url=request.link, size=request.size, checksum=request.checksum)
        file = await fetch_file(session, entry, admit) if may_be_small(entry, session.options) else None
        answer = msgspec.msgpack.encode(file)
        write = await begin(len(answer))
        await write(answer)

    async def _send_range(self, task: Task, session: OriginSession, request: RelayRequest, begin: Begin) -> None:
        with closing(await open_range(session, request)) as response:
            left = min(request.stop - request.start, response.extent.length or 0)
            write = await begin(left)
            async for block in response.blocks():
                self.usage.count(task, len(block))
                while block := block[:left]:
                    length = await self._throttle.take(len(block))
                    await write(block[:length])
                    block, left = block[length:], left - length
                if not left:
                    return

    def _speed_limit(self) -> int:
        limits = self.replica.state.members.get(self.me.id, self.me).limits
        return min(filter(None, (limits.download_limit, limits.upload_limit)), default=0)
