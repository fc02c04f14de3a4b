"""The format of what nodes send each other outside the log.

Status reports, the leader's overview and the listing of a transfer are MessagePack.
"""

from typing import TypeVar

import msgspec

from ariacluster.domain.errors import InvalidInput
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.storage.interface import Listing

Message = TypeVar("Message", bound=msgspec.Struct)

MAX_REPORT = 4 * 1024 * 1024
"""Bytes of a report; enough for 30,000 downloads."""

MAX_OVERVIEW = 16 * 1024 * 1024
"""Bytes of an overview; far more than 64 busy nodes need."""

MAX_LISTING = 64 * 1024 * 1024
"""Bytes of a `Listing`; enough for 300,000 files, or for the digests of 8 TB."""

STREAM_REFUSED = 4000
"""WebSocket close code (RFC 6455, section 7.4.2) when the leader closes a stream; the close reason is an error code."""

SpeedSamples = dict[int, dict[str, tuple[int, int]]]
"""Download and upload speed in bytes/s, by second since the epoch and node id."""


class ReportFrame(msgspec.Struct, frozen=True, array_like=True):
    """Sent to the leader once a second. `watching`: request an overview in return."""

    report: StatusReport
    watching: bool = False


class ReceivedReport(msgspec.Struct, frozen=True, array_like=True):
    """A report and its age in seconds."""

    report: StatusReport
    age: float


class Overview(msgspec.Struct, frozen=True, array_like=True):
    """Latest reports of all other nodes, sent by the leader on request. `speed_share`: the node's part of the cluster's speed
    limit in bytes/s; 0: none. `upload_share`: the same for uploads. `speeds`: those since the last overview."""

    nodes: tuple[ReceivedReport, ...]
    speed_share: int = 0
    upload_share: int = 0
    speeds: SpeedSamples = {}


class Location(msgspec.Struct, frozen=True):
    """Where a member is: the IP address and port at which it received the question, and whether it is away from home."""

    address: str
    port: int
    private: bool
    node: NodeInfo | None = None
    """Its announcement, which nobody else can have sent on this connection."""


_encoder = msgspec.msgpack.Encoder()
_report_decoder = msgspec.msgpack.Decoder(ReportFrame)
_overview_decoder = msgspec.msgpack.Decoder(Overview)
_listing_decoder = msgspec.msgpack.Decoder(Listing)


def encode(message: ReportFrame | Overview | Listing) -> bytes:
    return _encoder.encode(message)


def decode_report(data: bytes) -> ReportFrame:
    return _decode(_report_decoder, data)


def decode_overview(data: bytes) -> Overview:
    return _decode(_overview_decoder, data)


def decode_listing(data: bytes) -> Listing:
    return _decode(_listing_decoder, data)


def _decode(decoder: "msgspec.msgpack.Decoder[Message]", data: bytes) -> Message:
    """Raise `InvalidInput` if the data is malformed."""
    try:
        return decoder.decode(data)
    except (msgspec.MsgspecError, ValueError) as error:
        raise InvalidInput("peer.not_decodable", error=error) from None
