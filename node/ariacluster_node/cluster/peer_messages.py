"""The format of what nodes send each other outside the log.

Status reports, the leader's overview and the inventory of a transfer are MessagePack.
"""

from typing import NamedTuple

import msgspec

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import is_name, is_word
from ariacluster.messages import parse
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.storage.interface import Inventory

MAX_REPORT = 4 * 1024 * 1024
"""Largest size of an encoded status report, in bytes. It is enough for 30,000 downloads."""

MAX_OVERVIEW = 16 * 1024 * 1024
"""Largest size of an encoded `Overview`, in bytes. It is far more than 64 busy nodes need."""

MAX_INVENTORY = 64 * 1024 * 1024
"""Largest size of an encoded `Inventory`, in bytes. It is enough for 300,000 files, or for the digests of 8 TB."""

STREAM_REFUSED = 4000
"""WebSocket close code (RFC 6455, section 7.4.2) when the leader closes a stream; the close reason is an error code."""


class Speeds(NamedTuple):
    """The bytes per second that a node gets from the internet, sends to it, and sends to other nodes."""

    download: int
    upload: int
    lan: int = 0


SpeedSamples = dict[int, dict[str, Speeds]]
"""The speeds by second since the epoch and node id."""


class ReportFrame(msgspec.Struct, frozen=True, array_like=True):
    """The message with which a node sends its status report to the leader, once a second."""

    report: StatusReport
    watching: bool = False
    """Whether the node wants an `Overview` in return."""


class ReceivedReport(msgspec.Struct, frozen=True, array_like=True):
    """A node's status report as the leader passes it on, with the seconds since the leader received it."""

    report: StatusReport
    age: float


class Gap(msgspec.Struct, frozen=True, array_like=True):
    """A time in which a node was offline: its length, and its end in ms since the epoch."""

    seconds: float
    ended_at: int


class Overview(msgspec.Struct, frozen=True, array_like=True):
    """The leader's answer to a node's status report: the latest reports of all other nodes, and the node's speed limits."""

    nodes: tuple[ReceivedReport, ...]
    speed_share: int = 0
    """The node's part of the cluster's download speed limit, in bytes/s; 0 if there is no limit."""
    upload_share: int = 0
    """The node's part of the cluster's upload speed limit, in bytes/s; 0 if there is no limit."""
    speeds: SpeedSamples = {}
    """The speeds of all nodes in the seconds since the last overview, for charts."""
    gaps: dict[str, Gap] = {}
    """The last gap of each node that has recently come back, by id. The next leader must know these, too."""
    dropouts: dict[str, float] = {}
    """The leader's `NodeStatuses.dropouts`, so that all nodes show a failure at once, and count down to the same take-over."""


_encoder = msgspec.msgpack.Encoder()
_report_decoder = msgspec.msgpack.Decoder(ReportFrame)
_overview_decoder = msgspec.msgpack.Decoder(Overview)
_inventory_decoder = msgspec.msgpack.Decoder(Inventory)


def encode(message: ReportFrame | Overview | Inventory) -> bytes:
    """Return the message as MessagePack."""
    return _encoder.encode(message)


def decode_report(data: bytes) -> ReportFrame:
    """Decode a node's status report. Raises `InvalidInput` if the data is malformed."""
    return _decode(_report_decoder, data)


def decode_overview(data: bytes) -> Overview:
    """Decode the leader's overview. Raises `InvalidInput` if the data is malformed."""
    return _decode(_overview_decoder, data)


def decode_inventory(data: bytes) -> Inventory:
    """Decode the list of files for a transfer. Raises `InvalidInput` if the data is malformed."""
    return _decode(_inventory_decoder, data)


def is_quotable(text: str) -> bool:
    """Return whether a stranger's error may be shown: it is one of our own sentences, filled in with single words."""
    if (parsed := parse(text)) is None:
        return False
    _, values = parsed
    return all(is_name(str(value)) or is_word(str(value)) for value in values.values())


def _decode[Message: msgspec.Struct](decoder: msgspec.msgpack.Decoder[Message], data: bytes) -> Message:
    """Decode a MessagePack message. Raises `InvalidInput` if the data is malformed."""
    try:
        return decoder.decode(data)
    except (msgspec.MsgspecError, ValueError) as error:
        raise InvalidInput("peer.not_decodable") from error
