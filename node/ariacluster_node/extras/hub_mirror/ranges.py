"""Fetch bytes of a file from the hub for a client of the hub mirror, without storing them."""

from collections.abc import AsyncGenerator, Callable
from contextlib import closing
from dataclasses import dataclass, field
from typing import NamedTuple

from ariacluster.domain.errors import Unavailable
from ariacluster_node.extras.hub_mirror.hub_client import Caller, HubClient
from ariacluster_node.files.peer_transfers import Bandwidth
from ariacluster_node.gateway.content.response import Response
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.remote_file import ByteRange
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.system.speed_meter import SpeedMeter

ALLOWED_SHARE = 0.05
"""The share of a file that a node passes on in ranges. A program that reads more is likely to need all of the file."""

MAX_COUNTED_FILES = 10_000
"""The most files for which the node remembers how much it has passed on."""


class FileAtHub(NamedTuple):
    """A file at the hub that never changes."""

    hub: str
    link: str
    size: int


class _Passing(SpeedMeter):
    """Measures one response of the hub, which gets a share of the node's speed limit."""

    is_active = True


@dataclass(frozen=True, kw_only=True)
class HubRanges:
    """Reads ranges of files at the hub, within the same limits and with the same HTTP client as downloads."""

    hub_client: HubClient
    bandwidth: Bandwidth
    count_traffic: Callable[[int], None]
    """Adds bytes to the cluster's statistics."""
    cap_problem: Callable[[], str]
    """Returns a message if this node's uplink has reached its data cap."""
    _passed: dict[str, int] = field(default_factory=dict, init=False)
    """The bytes that `take_allowance` has granted, by the file's link."""

    def take_allowance(self, file: FileAtHub, length: int) -> bool:
        """Count `length` bytes against the `ALLOWED_SHARE` of a file. Return False if they exceed it."""
        passed = self._passed.get(file.link, 0) + length
        if passed > ALLOWED_SHARE * file.size:
            return False
        self._passed[file.link] = passed
        drop_oldest(self._passed, MAX_COUNTED_FILES)
        return True

    async def read(self, file: FileAtHub, span: range, caller: Caller) -> AsyncGenerator[bytes]:
        """Yield the bytes of `span`, or its first ones, from a file. Raises `Unavailable`."""
        passing, left = _Passing(), len(span)
        try:
            with closing(await self._open(file, span, caller)) as response, self.bandwidth.used_by(passing):
                async for received in response.blocks():
                    self.count_traffic(len(received))
                    block = received[:left]
                    while block:
                        length = await self.bandwidth.throttle.take(len(block))
                        passing.count(length)
                        yield block[:length]
                        block, left = block[length:], left - length
                    if not left:
                        return
                    self._check_cap()
        except GatewayError as error:
            raise Unavailable(error.message) from None

    async def _open(self, file: FileAtHub, span: range, caller: Caller) -> Response:
        self._check_cap()
        session = await self.hub_client.session(file.hub, caller)
        response = await session.get(file.link, ByteRange(span.start, span.stop).headers)
        start, _, sent_size = response.extent
        if start != span.start or sent_size is None:
            response.close()
            raise Unavailable("failure.no_resume")
        if sent_size != file.size:
            response.close()
            raise Unavailable("failure.listed_size", listed=file.size, sent=sent_size)
        return response

    def _check_cap(self) -> None:
        if problem := self.cap_problem():
            raise Unavailable(problem)
