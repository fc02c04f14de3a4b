"""Fetch bytes of a file from the hub for a client of the hub mirror, without storing them."""

from collections.abc import AsyncGenerator, Callable
from contextlib import closing
from dataclasses import dataclass, field

from ariacluster.credential_detection import redact_url
from ariacluster.domain.errors import Unavailable
from ariacluster.domain.hub_links import HubFolder
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.files.peer_transfers import Bandwidth
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_session import OriginSession, Response
from ariacluster_node.gateway.remote_file import ByteRange
from ariacluster_node.groups.hub_choice import HubChoice
from ariacluster_node.models.hub_mirror_downloads import UntrustedHub
from ariacluster_node.models.provenance import trusted_hubs
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.speed_meter import SpeedMeter
from ariacluster_node.tasks.localhost_permits import LocalhostPermits

ALLOWED_SHARE = 0.05
"""The share of a file that a node passes on in ranges. A program that reads more is likely to need all of the file."""

MAX_COUNTED_FILES = 10_000
"""The most files for which the node remembers how much it has passed on."""

_OPTIONS = {"timeout": "8"}
"""Clients give up after 10 s, so a silent hub must be noticed before that."""


class _Passing(SpeedMeter):
    """Measures one response of the hub, which gets a share of the node's speed limit."""

    is_active = True


@dataclass(frozen=True, kw_only=True)
class HubRanges:
    """Reads ranges of files at the hub, within the same limits and with the same HTTP client as downloads."""

    hub_choice: HubChoice
    network: OriginNetwork
    bandwidth: Bandwidth
    localhost_permits: LocalhostPermits | None
    """None if links to this machine need no permission."""
    clock: Clock
    count_traffic: Callable[[int], None]
    """Adds bytes to the cluster's statistics."""
    cap_problem: Callable[[], str]
    """Returns a message if this node's uplink has reached its data cap."""
    _passed: dict[str, int] = field(default_factory=dict)
    """The bytes that `take_allowance` has granted, by the file's link."""

    def is_trusted(self, hub: str) -> bool:
        """Return whether an owner has chosen this hub, so that its listings and its bytes count as the real ones."""
        choice = self.hub_choice
        return hub == choice.address() and hub in trusted_hubs(choice.replica.state, choice.default_hub)

    def take_allowance(self, file: HubFolder, size: int, length: int) -> bool:
        """Count `length` bytes against the `ALLOWED_SHARE` of a file with `size` bytes. Return False if they exceed it."""
        link = file.link("resolve")
        passed = self._passed.get(link, 0) + length
        if passed > ALLOWED_SHARE * size:
            return False
        self._passed[link] = passed
        drop_oldest(self._passed, MAX_COUNTED_FILES)
        return True

    async def read(self, file: HubFolder, size: int, span: range) -> AsyncGenerator[bytes, None]:
        """Yield the bytes of `span`, or its first ones, from a file of a commit that has `size` bytes. Raises `Unavailable`."""
        passing, left = _Passing(), len(span)
        try:
            with closing(await self._open(file, size, span)) as response, self.bandwidth.used_by(passing):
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

    async def _open(self, file: HubFolder, size: int, span: range) -> Response:
        self._check_cap()
        link = file.link("resolve")
        spec = TaskSpec(urls=(link,))
        local_servers = await self.localhost_permits.own_servers(spec) if self.localhost_permits else ()
        # No `await` may come between this check and reading the token, which is meant only for the current hub.
        if not self.is_trusted(file.hub):
            raise UntrustedHub("hub_mirror.untrusted_hub", hub=redact_url(file.hub))
        headers = self.hub_choice.hub_mirror_headers()
        session = OriginSession(self.network, self.clock, spec.urls, headers, _OPTIONS, local_servers)
        response = await session.get(link, ByteRange(span.start, span.stop).headers)
        start, _, sent_size = response.extent
        if start != span.start:
            response.close()
            raise Unavailable("failure.no_resume")
        if sent_size not in (None, size):
            response.close()
            raise Unavailable("failure.listed_size", listed=size, sent=sent_size)
        return response

    def _check_cap(self) -> None:
        if problem := self.cap_problem():
            raise Unavailable(problem)
