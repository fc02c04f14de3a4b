"""Ranges of bytes, compared with sets."""

import random

from ariacluster_node.system.byte_ranges import Ranges, byte_count, merged, without


def bytes_in(ranges: Ranges) -> list[int]:
    return [offset for start, stop in ranges for offset in range(start, stop)]


def test_ranges_behave_like_sets() -> None:
    rng = random.Random(1)
    for _ in range(500):
        first, second = (tuple((at, at + rng.randrange(9)) for at in rng.sample(range(30), 4)) for _ in range(2))
        rest = without(merged(first), merged(second))
        assert bytes_in(rest) == sorted(set(bytes_in(first)) - set(bytes_in(second)))
        assert byte_count(rest) == len(bytes_in(rest))
