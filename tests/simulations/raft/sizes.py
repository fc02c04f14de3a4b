"""Scaled-down segment, piece and batch sizes, so that short schedules reach the limits."""

import random

from ariacluster_node.raft import core, leader
from ariacluster_node.raft.store import snapshots, wal
from ariacluster_node.raft.transport import connection_pool

_SIZES = (
    (wal, "SEGMENT_BYTES", (2 * 1024, 6 * 1024, 30 * 1024)),
    (snapshots, "STEP_BYTES", (200, 600, 4000)),
    (snapshots, "SYNC_BYTES", (500, 1500, 10_000)),
    (leader, "PIECE_BYTES", (200, 500, 4000)),
    (leader, "BATCH_BYTES", (200, 1500, 10_000)),
    (core, "MAX_APPLIED", (5, 20, 1000)),
    (connection_pool, "CONGESTED_BYTES", (4 * 1024, 16 * 1024)),
)
"""Bytes or entries. Each schedule picks one of the values."""


def roll(rng: random.Random) -> None:
    """Pick the sizes and patch them into their modules."""
    for module, name, choices in _SIZES:
        assert hasattr(module, name)
        setattr(module, name, rng.choice(choices))
