"""The speed of a transfer that comes in bursts."""

import pytest

from ariacluster_node.system.speed_meter import SPEED_WINDOW_S, TransferMeter
from tests.support.fakes.clock import FakeClock

RATE = 100_000


@pytest.mark.parametrize("pause_s", [1, 4, 10, 50])
def test_bursts_have_a_steady_speed_that_ends_after_the_usual_pause(pause_s: int) -> None:
    clock = FakeClock()
    meter, speeds = TransferMeter(clock.monotonic), []
    for second in range(10 * pause_s):
        if second % pause_s == 0:
            meter.count(RATE * pause_s)
        clock.advance(0.5)
        speeds.append(meter.speed)
        clock.advance(0.5)
    assert all(speeds[pause_s:])
    assert speeds[4 * pause_s :] == pytest.approx([RATE] * 6 * pause_s, rel=0.1)
    clock.advance(SPEED_WINDOW_S + 1)
    assert meter.speed == 0


def test_long_transfer_that_swings_as_under_a_speed_limit_has_a_steady_speed() -> None:
    clock = FakeClock()
    meter, speeds = TransferMeter(clock.monotonic), []
    for factor in [1, 1, 1, 0.6, 0.2, 0.6, 1.6, 1.8, 1.2, 1] * 5:
        meter.count(round(factor * RATE))
        clock.advance(1)
        speeds.append(meter.speed)
    assert speeds[30:] == pytest.approx([RATE] * 20, rel=0.1)
