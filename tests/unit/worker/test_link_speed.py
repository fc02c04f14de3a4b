"""A node tells its own limit from that of the servers."""

import pytest

from ariacluster_node.worker.link_speed import LIMIT_MEMORY_S, LinkLimit

SHARED: list[tuple[int, dict[str, int]]] = [(10, {"a": 50, "b": 50}), (10, {"a": 98})]


@pytest.mark.parametrize(
    ("phases", "is_limited"),
    [
        pytest.param(SHARED, True, id="one download takes over the speed of another"),
        pytest.param([(10, {"a": 100}), (9, {}), (10, dict.fromkeys("bcde", 26))], True, id="more add nothing"),
        pytest.param([*SHARED, (10, {"c": 5})], True, id="a slow server proves nothing else"),
        pytest.param([(60, {"a": 100})], False, id="one download"),
        pytest.param([(10, {"a": 50, "b": 50}), (10, {"a": 50})], False, id="each download adds its speed"),
        pytest.param([(10, {"a": 100}), (10, {"a": 100, "b": 5})], False, id="a very slow server beside"),
        pytest.param([(10, {"a": 100}), (3, {"a": 50, "b": 50}), (10, {"b": 100})], False, id="one after another"),
        pytest.param([*SHARED, (10, {"c": 200})], False, id="faster since"),
        pytest.param([*SHARED, (round(LIMIT_MEMORY_S) + 2, {})], False, id="forgotten"),
    ],
)
def test_node_is_the_limit_if_downloads_split_one_total(
    phases: list[tuple[int, dict[str, int]]], is_limited: bool
) -> None:
    limit = LinkLimit()
    each_second = (speeds for seconds, speeds in phases for _ in range(seconds))
    *_, last = (limit.update(speeds, now) for now, speeds in enumerate(each_second))
    assert last is is_limited
