import pytest

from ariacluster.messages import to_text
from ariacluster_node.worker.health import EVACUATE_AFTER_S, NodeHealth

MIN = 1_000


def after(*steps: tuple[str, int | None, float]) -> NodeHealth:
    """Return the health after a sequence of (fault, free bytes, time) samples."""
    condition = NodeHealth()
    for fault, free, now in steps:
        condition = condition.update(fault, free, MIN, now)
    return condition


def disk(*free: int) -> NodeHealth:
    return after(*(("", bytes_free, 0.0) for bytes_free in free))


@pytest.mark.parametrize(
    ("free", "evacuate", "full"),
    [
        ((MIN,), False, False),
        ((MIN - 1,), True, False),
        ((MIN - 1, MIN), True, False),
        ((MIN - 1, MIN * 5 // 4), False, False),
        ((MIN // 4 + 1,), True, False),
        ((MIN // 4,), True, True),
        ((MIN // 4, MIN - 1), True, True),
        ((MIN // 4, MIN), True, False),
        ((MIN // 4, MIN * 5 // 4), False, False),
        ((MIN * 5 // 4 - 1,), False, False),
    ],
)
def test_disk_fills_up_and_recovers(free: tuple[int, ...], evacuate: bool, full: bool) -> None:
    condition = disk(*free)
    assert (condition.evacuate, condition.full) == (evacuate, full)
    assert bool(condition.problem) == full, "low space is reported as a number, a full disk as a message"


def test_full_disk_message() -> None:
    condition = NodeHealth().update("", 200_000_000, 1_000_000_000, 0)
    assert to_text(condition.problem) == "The disk has only 200 MB left, but 1.00 GB must stay free. Delete some files."
    assert not condition.faulty


def test_disk_without_a_reserve_is_full_only_at_zero() -> None:
    assert not NodeHealth().update("", 1, 0, 0).evacuate
    assert NodeHealth().update("", 0, 0, 0).full


def test_unknown_free_space_keeps_the_state() -> None:
    assert after(("", 0, 0), ("", None, 1)).full
    assert not after(("", None, 0)).evacuate


def test_lasting_problem_triggers_evacuation() -> None:
    gone = "The folder is gone."
    assert after((gone, None, 7)) == NodeHealth(problem=gone, since=7)
    assert not after((gone, None, 7), (gone, None, 7 + EVACUATE_AFTER_S - 0.1)).evacuate
    assert after((gone, None, 7), ("Another one.", None, 7 + EVACUATE_AFTER_S)).evacuate
    assert not after((gone, None, 7), (gone, None, 20), ("", None, 21)).evacuate
    assert not after((gone, None, 7), ("", None, 8), (gone, None, 7 + EVACUATE_AFTER_S)).evacuate
