import contextlib

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ariacluster.domain.errors import InvalidInput
from ariacluster_node.cluster.peer_messages import (
    Overview,
    ReceivedReport,
    ReportFrame,
    decode_overview,
    decode_report,
    encode,
)
from ariacluster_node.peers.status_report import Progress, StatusReport

REPORT = StatusReport(node="n", cpu=1.5, problem="früh 🦀", tasks={"t": Progress(attempt=2, completed=5, active=True)})


def test_frames_survive_encoding() -> None:
    up, down = ReportFrame(REPORT, watching=True), Overview((ReceivedReport(REPORT, 0.5),))
    assert decode_report(encode(up)) == up
    assert decode_overview(encode(down)) == down


def test_fields_of_a_newer_version_are_ignored() -> None:
    report, watching = msgspec.msgpack.decode(encode(ReportFrame(REPORT)))
    assert decode_report(msgspec.msgpack.encode([[*report, "new"], watching, "new"])) == ReportFrame(REPORT)


@given(st.binary(max_size=64))
@settings(max_examples=200)
def test_random_bytes_are_refused(data: bytes) -> None:
    for decode in (decode_report, decode_overview):
        with contextlib.suppress(InvalidInput):
            decode(data)


@pytest.mark.parametrize("field", range(1, 14))
def test_wrong_types_are_refused(field: int) -> None:
    [report, watching] = msgspec.msgpack.decode(encode(ReportFrame(REPORT)))
    report[field] = [None]
    with pytest.raises(InvalidInput):
        decode_report(msgspec.msgpack.encode([report, watching]))
