"""Events that were recorded late are shown where they happened."""

from datetime import UTC, datetime

import pytest

from ariacluster.protocol.cluster_resources import HistoryEntry, in_order_of_time


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        (
            [("task_started", "a", 1), ("leader_elected", "b", 3), ("task_lost", "a", 6), ("node_lost", "a", 2)],
            [0, 3, 1, 2],
        ),
        ([("task_completed", "a", 3), ("node_lost", "a", 2)], [0, 1]),
        ([("node_back", "a", 3), ("node_lost", "a", 2)], [0, 1]),
        ([("task_submitted", "", 3), ("task_started", "a", 2)], [0, 1]),
    ],
    ids=["cause first", "finished after its last report", "lost at once", "clocks differ"],
)
def test_late_events_move_before_their_effects(events: list[tuple[str, str, int]], expected: list[int]) -> None:
    entries = [
        HistoryEntry(seq=seq, at=datetime.fromtimestamp(at, UTC), kind=kind, text="", node=node)
        for seq, (kind, node, at) in enumerate(events)
    ]
    assert [entry.seq for entry in in_order_of_time(entries)] == expected
