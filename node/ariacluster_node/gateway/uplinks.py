"""Spread aria2's connections over this node's uplink and those of idle nodes, which act as relays.

aria2 doesn't notice. Each of its requests is a `Part`, which can continue on another uplink at any byte. So relays share the
download's connections, and if a relay fails, its part goes on elsewhere. A new part takes the uplink with the fewest
connections, unless another uplink is much faster. That keeps all uplinks busy, because aria2 splits the ranges that lag behind.

A link may expire or be used up at any time, while its open responses go on. So a part makes one request, and when it moves, it
keeps that response until the new uplink has got a response, too.
"""

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Protocol

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict
from ariacluster.timing import Backoff, loop_time
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.relay import FileRequest, RelayRequest
from ariacluster_node.gateway.remote_file import ByteRange, Mirror, RemoteFile
from ariacluster_node.system.speed_meter import SpeedMeter

log = structlog.get_logger()


DIRECT = ""
"""Stands for this node's own uplink, in place of a relay's node id."""

PIECE_BYTES = 1024 * 1024
"""aria2's piece size. Only a larger file is split over several connections, and so can use relays."""

BALANCE_INTERVAL_S = 0.05

BALANCE_WINDOW_S = 2.0
"""The time over which an uplink's speed is averaged. It is short, so that parts soon leave an uplink that slows down."""

MAX_DROP_PER_S = 2.7
"""The largest factor by which an uplink's measured speed falls in a second.

Without this limit, a silence of `BALANCE_WINDOW_S` would make the fastest uplink look slower than any other. Its last part
would move away and never return, because an idle uplink is not measured again.
"""

MIN_MEASURED_S = 1.2
"""The time for which an uplink must be used before its speed is trusted. An earlier speed mostly shows TCP's slow start."""

MIN_REMAINING_S = 0.5
"""A part that will end within this time is not moved, because it would gain nothing from a new connection."""

PATIENCE_S = 5.0
"""A relay loses a part if it falls this many seconds behind the minimum speed that is expected of it."""

MIN_SPEED_SHARE, MIN_SPEED = 0.1, 1000
"""The minimum speed of a relay's connection: this fraction of a direct connection's speed, but at least this many bytes/s."""

STALL_S = 1.0
"""A relay counts as failed if it had been silent for this long when a part moved away. Otherwise the stalled relay would get
the next part at once."""

FIRST_PAUSE_S, MAX_PAUSE_S = 2.0, 300.0
"""Time until a relay that has failed is asked for the same link again. It doubles with each failure."""

CLOSE_S = 0.1
"""The wait between closing a connection and opening the next on another uplink, so that the server never sees both."""


class Body(Protocol):
    """The body of a response from a server or a relay."""

    def blocks(self) -> AsyncIterator[bytes]:
        """Yield the body's bytes as they arrive."""

    def close(self) -> None:
        """Release the connection, whether or not the body was read to its end."""


class Relays(Protocol):
    """Finds relays and requests ranges from them."""

    def available(self, task_ids: Sequence[str]) -> dict[str, list[str]]:
        """Return the ids of the nodes that may relay for each task now, one per uplink. Tasks without any may be missing."""

    async def open(self, node: str, task_id: str, request: RelayRequest | FileRequest) -> Body:
        """Ask the relay `node` for a small file or a range, and return the body of its answer.

        The body may have only the beginning of a range. Raises `Conflict` if the server refuses that node or sends it another
        version. For temporary problems, this method and the body raise other `AriaClusterError`s.
        """


class UplinkShare:
    """The contribution of one uplink to a download: its bytes, its connections and its speed."""

    def __init__(self) -> None:
        self.downloaded = 0
        """The bytes that the uplink has brought so far."""
        self.parts = 0
        """The number of the download's connections that use the uplink now."""
        self.measured_bytes = 0
        """The value of `downloaded` when the speed was last measured."""
        self.speed = 0.0
        """The uplink's speed in bytes per second, during the last `BALANCE_WINDOW_S` in which it was used.
        After a sudden drop, it follows only as fast as `MAX_DROP_PER_S` allows."""
        self._used_s = 0.0
        # The meter's clock stands still while the uplink is idle, so that a fast uplink doesn't look slow after a pause.
        self._meter = SpeedMeter(BALANCE_WINDOW_S, clock=lambda: self._used_s)

    @property
    def is_measured(self) -> bool:
        """Whether the uplink was used long enough for `speed` to be trusted."""
        return self._used_s >= MIN_MEASURED_S

    @property
    def current_speed(self) -> int:
        """The uplink's speed in bytes per second; 0 while the download has no connection on it."""
        return round(self.speed) if self.parts else 0

    @property
    def part_speed(self) -> float:
        """The average speed of one connection on the uplink, in bytes per second."""
        return self.speed / max(1, self.parts)

    def measure(self, passed_s: float) -> None:
        """Update `speed` with the last `passed_s` seconds, unless the uplink was idle or awaits its first byte."""
        new_bytes = self.downloaded - self.measured_bytes
        is_in_use = self.parts > 0 and self.downloaded > 0
        if not (is_in_use or new_bytes > 0):
            return
        self._used_s += passed_s
        self._meter.count(new_bytes)
        self.measured_bytes = self.downloaded
        if self._used_s <= BALANCE_WINDOW_S:
            # Parts are placed from the first moment, so a window that is not full yet must not make the uplink look slow.
            bytes_in_window = self._meter.speed * BALANCE_WINDOW_S
            self.speed = bytes_in_window / max(self._used_s, BALANCE_INTERVAL_S)
        else:
            lowest_speed = self.speed * (1 / MAX_DROP_PER_S) ** passed_s
            self.speed = max(self._meter.speed, lowest_speed)


@dataclass(slots=True)
class _RelayRecord:
    """The experience with one relay for one link: whether it has worked, and when to try it again after a failure."""

    has_worked: bool = False
    not_before: float = 0.0
    """The loop time before which the relay is not asked; infinite if the server has refused that node."""
    backoff: Backoff = field(default_factory=lambda: Backoff(FIRST_PAUSE_S, MAX_PAUSE_S))


class DownloadUplinks:
    """The uplinks of one download: the relays that it may use, its open connections, and what each uplink has brought.

    `on_change` is called when the download gets relays after it had none.
    """

    def __init__(
        self,
        balancer: UplinkBalancer,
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
        """The contribution of each uplink, by its node id or `DIRECT`."""
        self.records: defaultdict[tuple[str, str], _RelayRecord] = defaultdict(_RelayRecord)
        """The successes and failures of each relay, by node id and link."""

    @property
    def relayed_bytes(self) -> int:
        """The bytes that all relays together have brought."""
        return sum(share.downloaded for node, share in self.shares.items() if node != DIRECT)

    def set_relays(self, relays: Sequence[str]) -> None:
        """Note which nodes may relay now.

        A node that becomes available again is used at once, because its earlier failures came from being busy or offline.
        """
        before, self.relays = self.relays, relays
        if new := set(relays).difference(before):
            for (node, _), record in self.records.items():
                if node in new and record.not_before < math.inf:
                    record.not_before = 0.0
                    record.backoff.reset()
            if not before:
                self.on_change()

    def relays_for(self, file: RemoteFile, mirror: Mirror) -> list[str]:
        """Return the ids of the relays that may be asked for this mirror's link now."""
        if not (self.relays and mirror.sends_ranges and file.can_be_relayed(mirror)):
            return []
        return [node for node in self.relays if self.records[node, mirror.link].not_before <= loop_time()]


class Part:
    """The range of a file that aria2 has asked for with one request. It can move to another uplink at any byte.

    `body` is the server's response, if this node has opened it already.
    """

    def __init__(
        self, uplinks: DownloadUplinks, file: RemoteFile, mirror: Mirror, start: int, stop: int, body: Body | None
    ) -> None:
        self.uplinks, self.file, self.mirror = uplinks, file, mirror
        self.position = start
        """The offset of the next byte that aria2 will get."""
        self.end = stop
        """The offset at which aria2 will hang up: the start of a later part, or else the end of the requested range."""
        self._stop = stop
        self.node = DIRECT if body else min(self.choices, key=uplinks.balancer.load.__getitem__)
        """The uplink that is to bring the next bytes: a relay's node id, or `DIRECT`."""
        self._body, self._blocks = body, body.blocks() if body else None
        self._body_node = self.node
        """The uplink of the open response. It differs from `node` while the part moves."""
        self._patience_s = PATIENCE_S
        """The seconds by which a relay may still fall behind before it loses this part."""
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
        """The uplinks that this part may use now, with this node's own first."""
        return [DIRECT, *self.uplinks.relays_for(self.file, self.mirror)]

    @property
    def remaining_s(self) -> float:
        """The estimated time until the part ends, at the speed of its current uplink."""
        return (self.end - self.position) / max(1.0, self.uplinks.shares[self.node].part_speed)

    def move(self, node: str) -> None:
        """Continue on the uplink of `node`.

        A wait for the old relay's next block is interrupted, because it may have stalled.
        """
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
        """Yield the part's bytes from whichever uplink it uses. Raises `GatewayError` only if this node's own request fails."""
        while self.position < self._stop:
            # A relay makes up to two requests to open a range, and must not be blamed if the server is slow to respond.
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
        """Return the next block from the uplink of `node`, and open a response there first if the part has none."""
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

    async def _unless_moved[T](self, work: Awaitable[T]) -> T:
        """Await `work` and return its result. Raises `TimeoutError` if the part moves to another uplink meanwhile."""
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
        """Move the part away from an uplink that has failed. If that is a relay, don't ask it for this link for a while."""
        record = self.uplinks.records[node, self.mirror.link]
        if node != DIRECT and record.not_before <= loop_time():  # A relay's parts fail together, which counts once.
            reason = error.detail if isinstance(error, AriaClusterError) else "too slow"
            log.info("relay left out", task=self.uplinks.task_id, node=node, reason=reason)
            record.not_before = math.inf if isinstance(error, Conflict) else loop_time() + record.backoff.next_delay()
        if node == self.node:
            self.move(self._body_node if self._body else min(self.choices, key=self.uplinks.balancer.load.__getitem__))

    def _count(self, parts: int) -> None:
        self.uplinks.shares[self.node].parts += parts
        self.uplinks.balancer.load[self.node] += parts

    def _close_body(self) -> None:
        if self._next_block:
            was_running = self._next_block.cancel()
            if not was_running and not self._next_block.cancelled():
                self._next_block.exception()  # asyncio would log an error that nobody has looked at.
        if self._body:
            self._body.close()
        self._body = self._blocks = self._next_block = None


class UplinkBalancer:
    """Spreads the connections of all downloads of this node over its own uplink and those of relays."""

    def __init__(self, relays: Relays | None = None) -> None:
        self.relays = relays
        """Finds and calls the relays; None means that none are used."""
        self.load: Counter[str] = Counter()
        """The number of open parts on each uplink, by its node id or `DIRECT`."""
        self.relayed_files = SpeedMeter()
        """Measures the speed at which relays bring the small files of groups."""
        self._downloads: set[DownloadUplinks] = set()

    @property
    def relayed_speed(self) -> int:
        """Bytes per second that all relays bring."""
        shares = (share for download in self._downloads for node, share in download.shares.items() if node != DIRECT)
        return self.relayed_files.speed + sum(share.current_speed for share in shares)

    def watch(self, download: DownloadUplinks) -> None:
        """Balance a download for as long as it has parts."""
        if not self._downloads:
            self._schedule()
        if download not in self._downloads:
            self._downloads.add(download)
            self._find_relays([download])

    def _find_relays(self, downloads: Collection[DownloadUplinks]) -> None:
        available = self.relays.available([download.task_id for download in downloads]) if self.relays else {}
        for download in downloads:
            download.set_relays(available.get(download.task_id, ()))

    def _schedule(self) -> None:
        asyncio.get_running_loop().call_later(BALANCE_INTERVAL_S, self._balance, loop_time())

    def _balance(self, last_at: float) -> None:
        """Measure the speeds since `last_at`, and move the parts that another uplink would serve better, the longest first."""
        self._downloads = {download for download in self._downloads if download.parts}
        if self._downloads:
            self._schedule()
        self._find_relays(self._downloads)
        for download in self._downloads:
            for share in download.shares.values():
                share.measure(loop_time() - last_at)
        parts = [part for download in self._downloads if download.relays for part in download.parts]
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
        if shares[part.node].is_measured and shares[node].is_measured:
            # Many servers limit each connection, so a connection that waits on a slow uplink is missing on a fast one.
            return self._shares_its_uplink(part) and _would_be_much_faster(part, node)
        # Until both speeds are known, only the numbers of connections can be compared.
        return self.load[part.node] >= 2 * (self.load[node] + 1)

    def _is_idle_uplink_better(self, part: Part, node: str) -> bool:
        """Return whether a part should move to the uplink of `node`, which has no connection now."""
        if self._shares_its_uplink(part):
            return True
        # A relay that has brought nothing yet may have lost its uplink, so the part may return to this node's own.
        has_measured_bytes = part.uplinks.shares[part.node].measured_bytes > 0
        return _would_be_much_faster(part, node) and (has_measured_bytes or node == DIRECT)

    def _shares_its_uplink(self, part: Part) -> bool:
        return self.load[part.node] > 1


def _would_be_much_faster(part: Part, node: str) -> bool:
    """Return whether a part would be more than twice as fast if it joined the connections on the uplink of `node`."""
    old, new = part.uplinks.shares[part.node], part.uplinks.shares[node]
    return new.speed / (new.parts + 1) > 2 * old.part_speed
