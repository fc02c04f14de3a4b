"""A large cluster whose nodes all start at the same moment. `scripts/bench scale` measures more of this."""

from pathlib import Path

import pytest

from tests.support.crowd import Joining, crowd

NODES = 32


@pytest.mark.slow
@pytest.mark.serial
@pytest.mark.own_access
@pytest.mark.timeout(900)
@pytest.mark.parametrize("joining", ["--join", "mDNS"])
async def test_nodes_that_start_together_form_one_cluster_in_twice_their_own_time(
    tmp_path: Path, joining: Joining
) -> None:
    async with crowd(tmp_path / "alone", NODES, "alone", limit_s=240) as single_nodes:
        limit_s = 2 * await single_nodes.start()
    async with crowd(tmp_path / "together", NODES, joining, limit_s=2 * limit_s) as cluster:
        assert await cluster.start() <= limit_s
        assert await cluster.firewall_advice() == []
