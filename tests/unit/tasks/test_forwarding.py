"""Forwarding of requests that only one node can handle."""

from pathlib import Path

import pytest

from ariacluster.domain.errors import Conflict, NoLeader, TaskNotFound, Unavailable
from ariacluster.domain.member import Member
from ariacluster_node.aria2.interface import Job
from ariacluster_node.state.commands import Assign, Register, Start, Submit
from tests.support.fake_site import SPEC, FakeSite
from tests.support.single_calls import add

A, M, N = "a" * 16, "m" * 8, "n" * 8


@pytest.fixture
async def site() -> FakeSite:
    site = FakeSite()
    await site.up("mno")
    await site.commit(Submit(A, SPEC))
    return site


async def running(site: FakeSite) -> None:
    await site.commit(Assign(A, 1, N, ""), Start(A, 1))
    await add(site.nodes["n"].downloader, Job(gid=A, urls=("http://u:secret@o/f",) * 2, folder=Path("/x"), out="f"))


async def test_any_node_returns_live_details(site: FakeSite) -> None:
    await running(site)
    for name in "mno":
        known = await site.nodes[name].services.forwarder.fetch_live(A[:5], relayed=False)
        assert (known.id, known.running, [file.path for file in known.files]) == (A, True, ["f"])
        assert [server.uri for server in known.servers] == ["http://u:***@o/f"], "once, over however many connections"
    assert site.peers.calls.count(("fetch_live", "n:8000")) == 2, "the task's node forwards nothing"


async def test_idle_task_has_no_details(site: FakeSite) -> None:
    forwarder = site.nodes["m"].services.forwarder
    assert not (await forwarder.fetch_live(A, relayed=False)).running
    await site.commit(Assign(A, 1, N, ""), Start(A, 1))
    assert not (await forwarder.fetch_live(A, relayed=False)).running, "aria2 does not have it yet"
    with pytest.raises(TaskNotFound):
        await forwarder.fetch_live("f" * 16, relayed=False)


async def test_request_is_forwarded_once(site: FakeSite) -> None:
    await running(site)
    assert not (await site.nodes["m"].services.forwarder.fetch_live(A, relayed=True)).running
    assert ("fetch_live", "n:8000") not in site.peers.calls
    site.peers.unreachable.add("n:8000")
    with pytest.raises(Unavailable):
        await site.nodes["m"].services.forwarder.fetch_live(A, relayed=False)


async def test_any_node_hands_over_leadership(site: FakeSite) -> None:
    await site.nodes["o"].services.forwarder.transfer_leadership("n", relayed=False)
    assert site.consensus.leader == N
    assert ("transfer_leadership", "m:8000") in site.peers.calls
    await site.nodes["n"].services.forwarder.transfer_leadership("", relayed=False)
    assert site.consensus.leader != N


async def test_invalid_leadership_transfers_are_refused(site: FakeSite) -> None:
    forwarder = site.nodes["o"].services.forwarder
    with pytest.raises(Conflict, match="already the leader"):
        await forwarder.transfer_leadership("m", relayed=False)
    await site.commit(Register(Member(id="l" * 8, name="l", address="l", port=1, raft_address="l:2")))
    with pytest.raises(Conflict, match="doesn't vote"):
        await forwarder.transfer_leadership("l", relayed=False)
    with pytest.raises(NoLeader):
        await forwarder.transfer_leadership("n", relayed=True)
    site.consensus.depose()
    with pytest.raises(NoLeader):
        await forwarder.transfer_leadership("n", relayed=False)
    alone = FakeSite()
    [node] = await alone.up("m")
    with pytest.raises(Conflict, match="no other voting node"):
        await node.services.forwarder.transfer_leadership("", relayed=False)
