"""Spread aria2's connections over this node's uplink and those of idle nodes, which act as relays.

aria2 doesn't notice. Each of its requests is a `Part`, which can continue on another uplink at any byte. So relays share the
download's connections, and the part of a relay that fails goes on here. A new part takes the uplink with the fewest
connections, unless another one is much faster. That keeps all uplinks busy, because aria2 splits the ranges that lag behind.

A link may expire or be used up at any time, while its open responses go on. So a part makes one request, and keeps its
response until the next uplink has one.
"""

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Protocol, TypeVar

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict
from ariacluster.timing import Backoff, loop_time
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.relay import FileRequest, RelayRequest
from ariacluster_node.gateway.remote_file import ByteRange, Mirror, RemoteFile
from ariacluster_node.system.speed_meter import BusySpeed, SpeedMeter

log = structlog.get_logger()

T = TypeVar("T")

DIRECT = ""
"""In place of a relay's node id: this node's own uplink."""

PIECE_BYTES = 1024 * 1024
"""aria2 splits only a larger file."""

BALANCE_INTERVAL_S = 0.05

MIN_REMAINING_S = 0.5
"""A part that ends sooner gains nothing from a new connection."""

PATIENCE_S, MIN_SPEED_SHARE, MIN_SPEED = 5.0, 0.1, 1000
"""A relay loses a part that falls this many seconds behind this share of a direct connection's speed, or this many bytes/s."""

STALL_S = 1.0
"""A relay has failed if it was silent for this long when a part leaves it. Otherwise it would get the next part at once."""

FIRST_PAUSE_S, MAX_PAUSE_S = 2.0, 300.0
"""Time until a relay that has failed is asked for the same link again. It doubles with each failure."""

CLOSE_S = 0.1
"""Time for the end of a connection to reach the server, before the next one arrives there on another uplink."""


class Body(Protocol):
    """The response of a server or a relay."""

    def blocks(self) -> AsyncIterator[bytes]: ...

    def close(self) -> None: ...


class Relays(Protocol):
    """Finds relays and requests ranges from them."""

    def available(self, task_ids: Sequence[str]) -> dict[str, list[str]]:
        """Return the ids of the nodes that may relay for each task now, one per uplink. Tasks without any may be missing."""

    async def open(self, node: str, task_id: str, request: RelayRequest | FileRequest) -> Body:
        """Return the file, or the beginning of the range. Raises `Conflict` if the server refuses that node or has another
        version for it. This and the body raise other `AriaClusterError`s for temporary problems."""


@dataclass(slots=True)
class UplinkShare:
    """What one uplink contributes to a download: its bytes, its connections and its speed."""

    downloaded: int = 0
    """The bytes that the uplink has brought so far."""
    parts: int = 0
    """The number of the download's connections that use the uplink now."""
    average: BusySpeed = field(default_factory=BusySpeed)
    _measured_bytes: int = 0
    """The value of `downloaded` when the speed was last measured."""

    @property
    def current_speed(self) -> int:
        """The uplink's speed in bytes per second; 0 while the download has no connection on it."""
        return round(self.average.speed) if self.parts else 0

    @property
    def part_speed(self) -> float:
        """The average speed of one connection on the uplink, in bytes per second."""
        return self.average.speed / max(1, self.parts)

    def measure(self, passed_s: float) -> None:
        """Add the last `passed_s` seconds to the average speed, unless the uplink was idle or awaits its first byte."""
        new_bytes = self.downloaded - self._measured_bytes
        is_in_use = self.parts > 0 and self.downloaded > 0
        if is_in_use or new_bytes > 0:
            self.average.add_sample(new_bytes, passed_s)
            self._measured_bytes = self.downloaded


@dataclass(slots=True)
class _RelayRecord:
    """The backoff state of a relay for one link. `not_before` in loop time."""

    has_worked: bool = False
    not_before: float = 0.0
    backoff: Backoff = field(default_factory=lambda: Backoff(FIRST_PAUSE_S, MAX_PAUSE_S))


class DownloadUplinks:
    """The uplinks of one download: the relays that it may use, its open connections, and what each uplink has brought.

    `on_change` is called when the download gets relays after it had none.
    """

    def __init__(
        self,
        balancer: "UplinkBalancer",
        task_id: str,
        on_change: Callable[[], None],
        *,
        has_connection_limit: bool = False,
    ) -> None:
        self.balancer, self.task_id, self.on_change = balancer, task_id, on_change
        self.relays: Sequence[str] = ()
        self.has_connection_limit = has_connection_limit
        """Whether aria2 may use all connections that the server allows this task. If so, the gateway opens no further one:
        neither for a reader, nor for the moment in which a part moves to another uplink."""
        self.parts: list[Part] = []
        self.shares: defaultdict[str, UplinkShare] = defaultdict(UplinkShare)
        self.records: defaultdict[tuple[str, str], _RelayRecord] = defaultdict(_RelayRecord)
        """By node and link."""

    @property
    def relayed_bytes(self) -> int:
        return sum(share.downloaded for node, share in self.shares.items() if node != DIRECT)

    def set_relays(self, relays: Sequence[str]) -> None:
        """Note which nodes may relay now. One that comes back needs no pause: it has failed because it was busy or away."""
        before, self.relays = self.relays, relays
        if new := set(relays).difference(before):
            for (node, _), record in self.records.items():
                if node in new and record.not_before < math.inf:
                    record.not_before = 0.0
                    record.backoff.reset()
            if not before:
                self.on_change()

    def relays_for(self, file: RemoteFile, mirror: Mirror) -> list[str]:
        """Return the nodes that may be asked for this link now."""
        if not (self.relays and mirror.sends_ranges and file.can_be_relayed(mirror)):
            return []
        return [node for node in self.relays if self.records[node, mirror.link].not_before <= loop_time()]


class Part:
    """The bytes of a file that aria2 has asked for with one request. `body`: the server's response, if it is open already.

    `node`: the uplink that is to bring them. `end`: where aria2 will hang up, because a later part begins there.
    """

    def __init__(
        self, uplinks: DownloadUplinks, file: RemoteFile, mirror: Mirror, start: int, stop: int, body: Body | None
    ) -> None:
        self.uplinks, self.file, self.mirror = uplinks, file, mirror
        self.position, self.end, self._stop = start, stop, stop
        self.node = DIRECT if body else min(self.choices, key=uplinks.balancer.load.__getitem__)
        self._body, self._blocks = body, body.blocks() if body else None
        self._body_node = self.node
        self._patience_s = PATIENCE_S
        self._waiting: asyncio.Timeout | None = None
        self._next_block: asyncio.Future[bytes] | None = None
        for other in uplinks.parts:
            if other.file is file and other.position <= start < other.end:
                other.end = start
        uplinks.parts.append(self)
        uplinks.balancer.watch(uplinks)
        self._count(1)
        if not body:
            uplinks.balancer.place(self)

    @property
    def choices(self) -> list[str]:
        return [DIRECT, *self.uplinks.relays_for(self.file, self.mirror)]

    @property
    def remaining_s(self) -> float:
        return (self.end - self.position) / max(1.0, self.uplinks.shares[self.node].part_speed)

    def move(self, node: str) -> None:
        """Continue on another uplink. A relay may have stalled, so don't wait for its next block."""
        self._count(-1)
        self.node, self._patience_s = node, PATIENCE_S
        self._count(1)
        if self._waiting and not self._waiting.expired():
            self._waiting.reschedule(loop_time())

    def close(self) -> None:
        """End the part. Call this exactly once."""
        self._close_body()
        self._count(-1)
        self.uplinks.parts.remove(self)

    async def blocks(self) -> AsyncIterator[bytes]:
        """Yield the bytes. Raises `GatewayError` if the server fails this node."""
        while self.position < self._stop:
            # A server that is slow to respond is not the fault of the relay, which makes up to two requests.
            node, is_open = self.node, self._body and self._body_node == self.node
            due = loop_time() + (0 if is_open else 2 * self.mirror.latency_s)
            try:
                async with asyncio.timeout_at(None if node == DIRECT else due + self._patience_s):
                    block = (await self._read(node))[: self._stop - self.position]
            except (TimeoutError, AriaClusterError, GatewayError) as error:
                is_interrupted = node != self.node and isinstance(error, TimeoutError)
                if node == self._body_node and not is_interrupted:
                    self._close_body()
                if isinstance(error, GatewayError) and not self._body:
                    raise
                if not is_interrupted or loop_time() - due > STALL_S:
                    self._leave_uplink(node, error)
                continue
            min_speed = max(MIN_SPEED, MIN_SPEED_SHARE * self.uplinks.shares[DIRECT].part_speed)
            self._patience_s = min(PATIENCE_S, self._patience_s - (loop_time() - due) + len(block) / min_speed)
            self.uplinks.shares[node].downloaded += len(block)
            self.position += len(block)
            yield block

    async def _read(self, node: str) -> bytes:
        if self._blocks and self._body_node == node and (block := await self._read_body(self._blocks)):
            return block
        if node == self._body_node or self.uplinks.has_connection_limit:
            self._close_body()
        if self.uplinks.has_connection_limit:
            await asyncio.sleep(CLOSE_S)
        body = await self._unless_moved(self._open(node))
        self._close_body()
        self._body, self._body_node, self._blocks = body, node, body.blocks()
        return await self._read_body(self._blocks)

    async def _read_body(self, blocks: AsyncIterator[bytes]) -> bytes:
        if self._body_node == DIRECT:
            return await anext(blocks, b"")
        # A cancelled read would end the response, which the part needs again if its move fails.
        self._next_block = reading = self._next_block or asyncio.ensure_future(anext(blocks, b""))
        await self._unless_moved(asyncio.wait([reading]))
        self._next_block = None
        return reading.result()

    async def _unless_moved(self, work: Awaitable[T]) -> T:
        """Return the result. Raises `TimeoutError` if the part moves meanwhile."""
        try:
            async with asyncio.timeout(None) as self._waiting:
                return await work
        finally:
            self._waiting = None

    async def _open(self, node: str) -> Body:
        uplinks = self.uplinks
        if node == DIRECT:
            return await self.file.open(self.mirror, ByteRange(self.position, self._stop))
        record, version = uplinks.records[node, self.mirror.link], self.file.known_version(self.mirror)
        version = replace(version, head="") if record.has_worked else version
        assert uplinks.balancer.relays is not None
        request = RelayRequest(self.mirror.link, version, self.position, self._stop, self.mirror.personal_targets)
        body = await uplinks.balancer.relays.open(node, uplinks.task_id, request)
        record.has_worked = True
        return body

    def _leave_uplink(self, node: str, error: Exception) -> None:
        record = self.uplinks.records[node, self.mirror.link]
        if node != DIRECT and record.not_before <= loop_time():  # its other parts fail at the same time
            reason = error.detail if isinstance(error, AriaClusterError) else "too slow"
            log.info("relay left out", task=self.uplinks.task_id, node=node, reason=reason)
            record.not_before = math.inf if isinstance(error, Conflict) else loop_time() + record.backoff.next_delay()
        if node == self.node:
            self.move(self._body_node if self._body else min(self.choices, key=self.uplinks.balancer.load.__getitem__))

    def _count(self, parts: int) -> None:
        self.uplinks.shares[self.node].parts += parts
        self.uplinks.balancer.load[self.node] += parts

    def _close_body(self) -> None:
        if self._next_block and not self._next_block.cancel() and not self._next_block.cancelled():
            self._next_block.exception()  # asyncio would log an error that nobody has looked at
        if self._body:
            self._body.close()
        self._body = self._blocks = self._next_block = None


class UplinkBalancer:
    """Moves the parts of all downloads of this node to uplinks that have too few. `load`: the number of parts by node."""

    def __init__(self) -> None:
        self.relays: Relays | None = None
        self.load: Counter[str] = Counter()
        self.relayed_files = SpeedMeter()
        """The small files of groups that relays have brought."""
        self._downloads: set[DownloadUplinks] = set()

    @property
    def relayed_speed(self) -> int:
        """Bytes per second that all relays bring."""
        shares = (share for one in self._downloads for node, share in one.shares.items() if node != DIRECT)
        return self.relayed_files.speed + sum(share.current_speed for share in shares)

    def watch(self, download: DownloadUplinks) -> None:
        """Balance a download for as long as it has parts."""
        if not self._downloads:
            self._schedule()
        if download not in self._downloads:
            self._downloads.add(download)
            self._find_relays([download])

    def _find_relays(self, downloads: Collection[DownloadUplinks]) -> None:
        available = self.relays.available([one.task_id for one in downloads]) if self.relays else {}
        for download in downloads:
            download.set_relays(available.get(download.task_id, ()))

    def _schedule(self) -> None:
        asyncio.get_running_loop().call_later(BALANCE_INTERVAL_S, self._balance, loop_time())

    def _balance(self, last_at: float) -> None:
        self._downloads = {download for download in self._downloads if download.parts}
        if self._downloads:
            self._schedule()
        self._find_relays(self._downloads)
        for download in self._downloads:
            for share in download.shares.values():
                share.measure(loop_time() - last_at)
        parts = [part for one in self._downloads if one.relays for part in one.parts]
        for part in sorted(parts, key=lambda part: -part.remaining_s):
            if part.mirror.sends_ranges and not part.mirror.error:
                self.place(part)

    def place(self, part: Part) -> None:
        """Move a part if another uplink is much better for it."""
        better = (node for node in part.choices if self._is_worth_moving(part, node))
        if (node := min(better, key=self.load.__getitem__, default=None)) is not None:
            part.move(node)

    def _is_worth_moving(self, part: Part, node: str) -> bool:
        """Return whether moving a part to the uplink of `node` is worth losing the bytes in flight on its old connection."""
        if part.remaining_s < MIN_REMAINING_S:
            return False
        if not self.load[node]:
            return self._is_idle_uplink_better(part, node)
        shares = part.uplinks.shares
        if shares[part.node].average.is_measured and shares[node].average.is_measured:
            # Many servers limit each connection, so a connection that waits on a slow uplink is missing on a fast one.
            return self._shares_its_uplink(part) and _would_be_much_faster(part, node)
        # Until both speeds are known, only the numbers of connections can be compared.
        return self.load[part.node] >= 2 * (self.load[node] + 1)

    def _is_idle_uplink_better(self, part: Part, node: str) -> bool:
        """Return whether a part should move to the uplink of `node`, which has no connection now."""
        if self._shares_its_uplink(part):
            return True
        # A relay that has brought nothing yet may have lost its uplink, so the part may return to this node's own.
        has_measured_bytes = part.uplinks.shares[part.node].average.speed > 0
        return _would_be_much_faster(part, node) and (has_measured_bytes or node == DIRECT)

    def _shares_its_uplink(self, part: Part) -> bool:
        return self.load[part.node] > 1


def _would_be_much_faster(part: Part, node: str) -> bool:
    """Return whether a part would be more than twice as fast if it joined the connections on the uplink of `node`."""
    old, new = part.uplinks.shares[part.node], part.uplinks.shares[node]
    return new.average.speed / (new.parts + 1) > 2 * old.part_speed
