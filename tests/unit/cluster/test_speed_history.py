"""The speeds of the last five minutes."""

import pytest

from ariacluster.protocol.cluster_resources import CLIENTS
from ariacluster_node.cluster.peer_messages import Speeds
from ariacluster_node.cluster.speed_history import DELAY_S, SPAN_S, SpeedHistory
from ariacluster_node.peers.status_report import Flow, StatusReport
from tests.support.fakes.clock import FakeClock


@pytest.mark.parametrize(
    ("delays_and_speeds", "expected"),
    [
        pytest.param([(1, 7), (0, 0), (1, 0)], [0, 0, 7, 0], id="short download"),
        pytest.param([(1, 7), (2, 8)], [0, 7, 8, 8], id="late report"),
        pytest.param([(1, 0), (2, 8)], [0, 0, 0, 8], id="late first report"),
    ],
)
def test_reports_become_one_speed_per_second(delays_and_speeds: list[tuple[int, int]], expected: list[int]) -> None:
    clock = FakeClock()
    history = SpeedHistory(clock)
    for delay_s, speed in delays_and_speeds:
        clock.advance(delay_s)
        history.record(StatusReport(node="a", download_speed=speed))
    clock.advance(DELAY_S)
    assert history.resource().nodes["a"][-4:] == expected


def test_copy_counts_only_for_the_lan() -> None:
    clock = FakeClock()
    history = SpeedHistory(clock)
    history.record(StatusReport(node="a", sent={"b": Flow(7), CLIENTS: Flow(2)}))
    clock.advance(DELAY_S)
    speeds = history.resource()
    assert (speeds.download_speeds[-1], speeds.upload_speeds[-1], speeds.lan_speeds[-1], speeds.nodes) == (0, 0, 7, {})


def test_old_samples_are_forgotten() -> None:
    history = SpeedHistory(FakeClock())
    history.merge({history.end - age: {"a": Speeds(1, 0)} for age in range(2 * SPAN_S)})
    assert len(history.after(0)) == SPAN_S
