"""Leadership transfers on request."""

import pytest

from ariacluster.domain.errors import Conflict, NoLeader
from ariacluster.domain.member import Member
from tests.support.fakes.site import FakeSite

N = "n" * 8


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("mno")


async def test_any_node_hands_over_leadership(site: FakeSite) -> None:
    await site.nodes["o"].services.leadership.transfer("n", forwarded=False)
    assert site.consensus.leader == N
    assert ("transfer_leadership", "m:8000") in site.peers.calls
    await site.nodes["n"].services.leadership.transfer("", forwarded=False)
    assert site.consensus.leader != N


async def test_invalid_leadership_transfers_are_refused(site: FakeSite) -> None:
    leadership = site.nodes["o"].services.leadership
    with pytest.raises(Conflict, match="already the leader"):
        await leadership.transfer("m", forwarded=False)
    await site.enroll(Member(id="l" * 8, name="l", address="l", port=1, raft_address="l:2"))
    with pytest.raises(Conflict, match="can't be the leader"):
        await leadership.transfer("l", forwarded=False)
    with pytest.raises(NoLeader):
        await leadership.transfer("n", forwarded=True)
    site.consensus.depose()
    with pytest.raises(NoLeader):
        await leadership.transfer("n", forwarded=False)
    alone = FakeSite()
    [node] = await alone.up("m")
    with pytest.raises(Conflict, match="no other node"):
        await node.services.leadership.transfer("", forwarded=False)
