import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from ariacluster.domain.errors import UnknownOutcome
from ariacluster_node.cluster import voter_changes
from ariacluster_node.cluster.voter_changes import VoterChanges
from ariacluster_node.cluster.voter_selection import REPLACE_S, STABLE_S, PeerStatus
from ariacluster_node.state.commands import Register, Unregister
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import FakeSite, SiteNode, turns, until


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(voter_changes, "VOTER_INTERVAL_S", 0.005)
    look = VoterChanges._assess

    def counted(self: VoterChanges) -> list[PeerStatus]:
        LOOKS.append(self)
        return look(self)

    monkeypatch.setattr(VoterChanges, "_assess", counted)


LOOKS: list[VoterChanges] = []
"""The manager of each check, in order."""


@pytest.fixture
async def site() -> AsyncIterator[FakeSite]:
    """A single voter `m` with its running loop."""
    site = FakeSite()
    [leader] = await site.up("m")
    async with background_tasks(leader.voter_changes.run()):
        yield site


def voting(site: FakeSite) -> str:
    return "".join(sorted(node[0] for node in site.consensus.voters))


async def learner(site: FakeSite, name: str) -> SiteNode:
    """Add a registered learner."""
    node = SiteNode(site, name)
    await node.join_log()
    site.nodes[name] = node
    await site.commit(Register(node.me))
    return node


async def seen() -> None:
    """Wait until the loop has finished a check of the current state."""
    before = len(LOOKS)
    await until(lambda: len(LOOKS) > before + 1)


async def three_vote(site: FakeSite, learners: str = "ab") -> None:
    """Make the first two of these voters beside the leader."""
    for name in learners:
        await learner(site, name)
    await seen()
    site.clock.advance(STABLE_S)
    await until(lambda: voting(site) == "abm")


async def test_stable_learner_becomes_voter(site: FakeSite) -> None:
    await learner(site, "a")
    await seen()
    site.clock.advance(STABLE_S - 0.1)
    await seen()
    assert voting(site) == "m"
    site.clock.advance(0.2)
    await until(lambda: voting(site) == "am")


async def test_interruption_restarts_count(site: FakeSite) -> None:
    node = await learner(site, "a")
    await seen()
    site.clock.advance(STABLE_S - 0.1)
    site.consensus.cut(node.me.id)
    await seen()
    site.consensus.heal(node.me.id)
    await seen()
    site.clock.advance(STABLE_S - 0.1)
    await seen()
    assert voting(site) == "m"
    site.clock.advance(0.2)
    await until(lambda: voting(site) == "am")


async def test_lagging_node_is_not_stable(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(voter_changes, "MAX_LAG_ENTRIES", 0)
    wanted: list[str] = []
    leader = site.nodes["m"].consensus
    real = leader.add_voter

    async def noted(node: str, *, timeout: float) -> None:
        wanted.append(node)
        await real(node, timeout=timeout)

    monkeypatch.setattr(leader, "add_voter", noted)
    node = await learner(site, "a")
    site.consensus.stuck.add(node.me.id)
    await leader.propose(b"", timeout=1)
    await seen()
    site.clock.advance(STABLE_S * 2)
    await seen()
    assert wanted == []
    site.consensus.stuck.clear()
    site.consensus._settle()
    await seen()
    site.clock.advance(STABLE_S)
    await until(lambda: voting(site) == "am")


async def test_three_nodes_vote(site: FakeSite) -> None:
    await three_vote(site, "abc")
    await seen()
    site.clock.advance(STABLE_S)
    await seen()
    assert voting(site) == "abm"


async def test_silent_voter_is_replaced_by_stable_learner(site: FakeSite) -> None:
    await three_vote(site)
    site.consensus.cut(site.nodes["a"].me.id)
    site.consensus.silent[site.nodes["a"].me.id] = REPLACE_S
    await seen()
    assert voting(site) == "abm", "silence alone demotes no voter"
    await learner(site, "c")
    await seen()
    assert voting(site) == "abm"
    site.clock.advance(STABLE_S)
    await until(lambda: voting(site) == "bcm")


async def test_removed_member_loses_vote(site: FakeSite) -> None:
    await three_vote(site)
    await site.commit(Unregister(site.nodes["b"].me.id))
    await until(lambda: voting(site) == "am")


async def test_removed_leader_hands_over_first(site: FakeSite) -> None:
    await three_vote(site)
    async with background_tasks(*(site.nodes[name].voter_changes.run() for name in "ab")):
        await site.commit(Unregister(site.nodes["m"].me.id))
        await until(lambda: voting(site) == "ab")
    assert site.leader().me.name in "ab"


@pytest.mark.parametrize("hindered", ["leaseless", "follower"])
async def test_only_leader_with_lease_acts(site: FakeSite, hindered: str) -> None:
    leader = site.nodes["m"]
    node = await learner(site, "a")
    await seen()
    if hindered == "leaseless":
        site.consensus.leaseless.add(leader.me.id)
    else:
        site.consensus.voters.append(node.me.id)
        site.consensus.lead(node.me.id)
        await learner(site, "b")
    before = voting(site)
    await seen()
    site.clock.advance(STABLE_S * 2)
    await seen()
    assert voting(site) == before


async def test_new_leader_counts_from_its_first_check(site: FakeSite) -> None:
    await learner(site, "a")
    await seen()
    site.clock.advance(STABLE_S - 0.1)
    site.consensus.depose()
    await seen()
    site.consensus.lead(site.nodes["m"].me.id)
    await seen()
    site.clock.advance(STABLE_S - 0.1)
    await seen()
    assert voting(site) == "m"
    site.clock.advance(0.2)
    await until(lambda: voting(site) == "am")


async def test_failed_change_is_retried(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    leader = site.nodes["m"]
    failed_attempts = 0
    real = leader.consensus.add_voter

    async def hesitant(node: str, *, timeout: float) -> None:
        nonlocal failed_attempts
        failed_attempts += 1
        if failed_attempts < 3:
            raise UnknownOutcome("the fake does not tell")
        await real(node, timeout=timeout)

    monkeypatch.setattr(leader.consensus, "add_voter", hesitant)
    await learner(site, "a")
    await seen()
    site.clock.advance(STABLE_S)
    await until(lambda: voting(site) == "am")
    await turns()
    assert failed_attempts == 3


# -- graceful stop ------------------------------------------------------------------------------------------------


@contextlib.asynccontextmanager
async def pair(names: str = "mn") -> AsyncIterator[FakeSite]:
    """Voters with running loops, except the last one, which is about to stop (`main` ends its loops first)."""
    site = FakeSite()
    nodes = await site.up(names)
    async with background_tasks(*(node.voter_changes.run() for node in nodes[:-1])):
        yield site


async def test_stopping_node_of_two_releases_vote() -> None:
    async with pair() as site:
        goes = site.nodes["n"]
        await asyncio.wait_for(goes.voter_changes.release_vote(), 5)
        assert voting(site) == "m"
        assert site.nodes["m"].replica.state.members[goes.me.id].vote_released
        assert site.leader().me.name == "m"


async def test_stopping_learner_is_not_promoted(site: FakeSite) -> None:
    goes = await learner(site, "a")
    await seen()
    await asyncio.wait_for(goes.voter_changes.release_vote(), 5)
    site.clock.advance(STABLE_S * 2)
    await seen()
    assert voting(site) == "m"


async def test_learner_promoted_while_it_stops_releases_vote(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    goes = await learner(site, "a")
    propose = goes.consensus.propose

    async def propose_after_promotion(payload: bytes, *, timeout: float) -> None:
        await site.nodes["m"].consensus.add_voter(goes.me.id, timeout=timeout)
        await propose(payload, timeout=timeout)

    monkeypatch.setattr(goes.consensus, "propose", propose_after_promotion)
    await asyncio.wait_for(goes.voter_changes.release_vote(), 5)
    assert voting(site) == "m"


async def test_stopping_leader_hands_over_first() -> None:
    async with pair() as site:
        goes = site.nodes["n"]
        site.consensus.lead(goes.me.id)
        await until(lambda: goes.replica.is_active_leader)
        await asyncio.wait_for(goes.voter_changes.release_vote(), 5)
        assert voting(site) == "m"
        assert site.leader().me.name == "m"
        await goes.consensus.stop()
        await site.leader().replica.change(Register(site.leader().me))  # it works alone


async def test_returning_node_votes_again() -> None:
    async with pair() as site:
        back = site.nodes["n"]
        await back.voter_changes.release_vote()
        await seen()
        site.clock.advance(STABLE_S * 2)
        await seen()
        assert voting(site) == "m"
        await back.local_node.register()
        await seen()
        site.clock.advance(STABLE_S)
        await until(lambda: voting(site) == "mn")


@pytest.mark.parametrize("requested_by", ["three", "alone", "a learner", "missing", "no cluster"])
async def test_other_stopping_nodes_keep_vote(requested_by: str) -> None:
    async with pair({"three": "mno", "a learner": "mno", "alone": "m"}.get(requested_by, "mn")) as site:
        goes = list(site.nodes.values())[-1]
        if requested_by == "a learner":
            goes = await learner(site, "z")
        if requested_by == "missing":
            site.consensus.cut(site.nodes["m"].me.id)
        if requested_by == "no cluster":
            goes.replica.detach()
        before, entries = voting(site), site.consensus.last
        await asyncio.wait_for(goes.voter_changes.release_vote(), 0.5)  # it does not even try
        assert (voting(site), site.consensus.last) == (before, entries)


async def test_release_has_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(voter_changes, "RELEASE_TIMEOUT_S", 0.05)
    async with pair() as site:
        goes, stays = site.nodes["n"], site.nodes["m"]

        async def never(node: str, *, timeout: float) -> None:
            raise UnknownOutcome("the fake does not tell")

        monkeypatch.setattr(stays.consensus, "remove_voter", never)
        began = asyncio.get_running_loop().time()
        await asyncio.wait_for(goes.voter_changes.release_vote(), 5)
        assert 0.05 <= asyncio.get_running_loop().time() - began < 1
        assert voting(site) == "mn", "it stops with its vote"


async def test_failed_release_raises_nothing() -> None:
    async with pair() as site:
        site.consensus.full = True
        await asyncio.wait_for(site.nodes["n"].voter_changes.release_vote(), 5)
        assert voting(site) == "mn"
