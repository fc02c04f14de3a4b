"""The connection over which a node sends its status reports to the leader. `PeerClient.report_stream` opens it."""

from typing import Protocol

import aiohttp

from ariacluster.connection_errors import describe_failure
from ariacluster.domain.errors import InvalidInput, PayloadTooLarge, Unavailable, by_code
from ariacluster_node.cluster.peer_messages import (
    MAX_REPORT,
    STREAM_REFUSED,
    Overview,
    ReportFrame,
    decode_overview,
    encode,
)


class ReportStream(Protocol):
    """A stream of status reports to the leader. One task sends, another one receives."""

    async def send(self, frame: ReportFrame) -> None:
        """Send a report; returns once the network has room for the next one, not when it has arrived.

        Raises `Unavailable` if the stream has ended, `PayloadTooLarge` above `MAX_REPORT` bytes.
        """

    async def receive(self) -> Overview:
        """Wait for the next overview of the leader.

        Raises `NoLeader` if that node no longer leads, `Unavailable` if the connection is lost (noticed within seconds).
        """


class HttpReportStream(ReportStream):
    """The stream of status reports to the leader, over a WebSocket."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse, leader: str) -> None:
        self._socket = socket
        self._leader = leader

    async def send(self, frame: ReportFrame) -> None:
        data = encode(frame)
        if len(data) > MAX_REPORT:
            raise PayloadTooLarge("peer.large_report", n=len(data), most=MAX_REPORT)
        try:
            await self._socket.send_bytes(data)
        except (aiohttp.ClientError, OSError) as error:
            raise Unavailable("peer.stream_ended", address=self._leader, reason=describe_failure(error)) from None

    async def receive(self) -> Overview:
        try:
            frame = await self._socket.receive()
        except (aiohttp.ClientError, OSError) as error:
            # Receiving can fail with a write error, because it also answers pings.
            raise Unavailable("peer.stream_ended", address=self._leader, reason=describe_failure(error)) from None
        if frame.type is aiohttp.WSMsgType.BINARY:
            try:
                return decode_overview(frame.data)
            except InvalidInput as error:
                raise Unavailable("peer.invalid_response", address=self._leader, error=error.message) from None
        if frame.type is aiohttp.WSMsgType.CLOSE and frame.data == STREAM_REFUSED and frame.extra:
            raise by_code(frame.extra)("peer.stream_ended", address=self._leader, reason=frame.extra)
        raise Unavailable("peer.stream_ended", address=self._leader, reason=frame.type.name.lower())
