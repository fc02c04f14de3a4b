import asyncio
import contextlib
from collections.abc import AsyncIterator
from unittest.mock import AsyncMock

import msgspec
import pytest

from ariacluster.domain.errors import UnknownOutcome
from ariacluster.domain.member import MachineKind
from ariacluster_node.cluster import voter_changes
from ariacluster_node.cluster.voter_changes import VoterChanges
from ariacluster_node.cluster.voter_selection import REPLACE_S, STABLE_S, PeerStatus
from ariacluster_node.state.commands import Register, SetFolder, Unregister
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import FakeSite, SiteNode, turns
from tests.support.missing_paths import missing_path
from tests.support.waiting import guard, until


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(voter_changes, "VOTER_INTERVAL_S", 0.005)
    monkeypatch.setattr(voter_changes, "BUSY_INTERVAL_S", 0.005)
    look = VoterChanges._assess

    def counted(self: VoterChanges) -> list[PeerStatus]:
        LOOKS.append(self)
        return look(self)

    monkeypatch.setattr(VoterChanges, "_assess", counted)


LOOKS: list[VoterChanges] = []
"""The manager of each check, in order."""


@pytest.fixture
async def site() -> AsyncIterator[FakeSite]:
    """A single voter `m` with its running loop. It is a laptop, so any other node is a better voter."""
    site = FakeSite()
    [leader] = await site.up("m")
    await runs_on(site, leader, "laptop")
    async with background_tasks(leader.voter_changes.run()):
        yield site


async def runs_on(site: FakeSite, node: SiteNode, machine: MachineKind) -> None:
    node.local_node.member = msgspec.structs.replace(node.me, machine=machine)
    await site.commit(Register(node.local_node.member))


def voting(site: FakeSite) -> str:
    return "".join(sorted(node[0] for node in site.consensus.voters))


async def learner(site: FakeSite, name: str) -> SiteNode:
    """Add a registered learner."""
    node = SiteNode(site, name)
    await node.join_log()
    site.nodes[name] = node
    await site.register(node)
    return node


async def seen() -> None:
    """Wait until the loop has finished a check of the current state."""
    before = len(LOOKS)
    await until(lambda: len(LOOKS) > before + 1)


async def three_vote(site: FakeSite, learners: str = "ab") -> None:
    """Make the first two of these voters beside the leader."""
    await runs_on(site, site.nodes["m"], "server")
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
    await until(lambda: voting(site) == "m")


async def test_removed_leader_hands_over_first(site: FakeSite) -> None:
    await three_vote(site)
    async with background_tasks(*(site.nodes[name].voter_changes.run() for name in "ab")):
        await site.commit(Unregister(site.nodes["m"].me.id))
        await until(lambda: voting(site) == "a")
    assert site.leader().me.name == "a"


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
async def voters(names: str) -> AsyncIterator[FakeSite]:
    """Voters with running loops, except the last one, which is about to stop (`main` ends its loops first)."""
    site = FakeSite()
    nodes = await site.up(names)
    async with background_tasks(*(node.voter_changes.run() for node in nodes[:-1])):
        yield site


@pytest.mark.parametrize("names", ["mn", "mon"])
@pytest.mark.parametrize("suspends", [False, True])
async def test_stopping_node_leaves_one_voter(names: str, suspends: bool) -> None:
    async with voters(names) as site:
        goes = site.nodes["n"]
        await asyncio.wait_for(goes.voter_changes.release_vote(suspends=suspends), guard())
        assert "n" not in voting(site)
        await until(lambda: voting(site) == "m")
        member = site.nodes["m"].replica.state.members[goes.me.id]
        assert (member.vote_released, member.suspended) == (True, suspends)


@pytest.mark.parametrize("stopping", ["mn", "mnop", "nopq", "mnopq"])
async def test_nodes_that_stop_together_leave_one_voter(stopping: str) -> None:
    site = FakeSite()
    nodes = await site.up("mnopq"[: len(stopping) + 1])
    staying = [node for node in nodes if node.me.name not in stopping]

    async def stop(name: str) -> None:
        await site.nodes[name].voter_changes.release_vote()
        await site.nodes[name].consensus.stop()

    async with background_tasks(*(node.voter_changes.run() for node in staying)):
        await asyncio.wait_for(asyncio.gather(*map(stop, stopping)), 2)
    assert len(voting(site)) == 1
    assert all(node.replica.is_active_leader for node in staying)


@pytest.mark.parametrize(
    ("other", "suspends", "voter"), [("laptop", False, "n"), ("laptop", True, "m"), ("server", False, "m")]
)
async def test_server_beside_a_laptop_keeps_vote_over_restart(other: MachineKind, suspends: bool, voter: str) -> None:
    site = FakeSite()
    [goes] = await site.up("n")
    stays = await learner(site, "m")
    await runs_on(site, stays, other)
    async with background_tasks(stays.voter_changes.run()):
        await asyncio.wait_for(goes.voter_changes.release_vote(suspends=suspends), guard())
    assert voting(site) == voter


async def test_stopping_learner_is_not_promoted(site: FakeSite) -> None:
    goes = await learner(site, "a")
    await seen()
    await asyncio.wait_for(goes.voter_changes.release_vote(), guard())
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
    await asyncio.wait_for(goes.voter_changes.release_vote(), guard())
    assert voting(site) == "m"


async def test_stopping_leader_hands_over_first() -> None:
    async with voters("mon") as site:
        goes = site.nodes["n"]
        site.consensus.lead(goes.me.id)
        await until(lambda: goes.replica.is_active_leader)
        await asyncio.wait_for(goes.voter_changes.release_vote(), guard())
        await goes.consensus.stop()
        await until(lambda: voting(site) == "m")
        await site.leader().replica.change(Register(site.leader().me))  # it works alone


async def test_returning_node_votes_again() -> None:
    async with voters("mon") as site:
        back = site.nodes["n"]
        await back.voter_changes.release_vote()
        await seen()
        site.clock.advance(STABLE_S * 2)
        await until(lambda: voting(site) == "m")
        assert back.local_node.is_joining(()) and not site.nodes["o"].local_node.is_joining(())
        await back.local_node.register()
        await until(lambda: voting(site) == "mno")
        assert not back.local_node.is_joining(())


@pytest.mark.parametrize("situation", ["alone", "no majority", "no cluster"])
async def test_node_without_a_successor_keeps_vote(situation: str) -> None:
    site = FakeSite()
    goes, *_ = await site.up("m" if situation == "alone" else "mno")
    if situation == "no majority":
        site.consensus.cut(goes.me.id)
    if situation == "no cluster":
        goes.replica.detach()
    before, entries = voting(site), site.consensus.last
    await asyncio.wait_for(goes.voter_changes.release_vote(), 0.5)  # it does not even try
    assert (voting(site), site.consensus.last) == (before, entries)


async def test_release_has_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(voter_changes, "RELEASE_TIMEOUT_S", 0.05)
    site = FakeSite()
    _, goes = await site.up("mn")  # the leader's loop doesn't run
    await asyncio.wait_for(goes.voter_changes.release_vote(), 1)
    assert voting(site) == "mn", "it stops with its vote"


async def test_release_ends_when_the_leader_stops_without_an_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    site = FakeSite()
    [leader] = await site.up("m")
    goes = await learner(site, "a")

    async def unanswered(payload: bytes, *, timeout: float) -> None:
        await leader.consensus.stop()
        raise UnknownOutcome("the fake does not tell")

    monkeypatch.setattr(goes.consensus, "propose", unanswered)
    await asyncio.wait_for(goes.voter_changes.release_vote(), 1)


async def test_failed_release_raises_nothing() -> None:
    async with voters("mon") as site:
        site.consensus.full = True
        await asyncio.wait_for(site.nodes["n"].voter_changes.release_vote(), guard())
        assert voting(site) == "mno"


async def test_woken_node_registers_with_its_new_kind(monkeypatch: pytest.MonkeyPatch) -> None:
    async with voters("mon") as site:
        leader, sleeper = site.nodes["m"], site.nodes["n"]
        site.report_from("n")
        await sleeper.local_node.register()
        async with background_tasks(sleeper.local_node.run()):
            sleeper.local_node.set_suspending(True)
            await sleeper.voter_changes.release_vote(suspends=True)
            await until(lambda: voting(site) == "m")
            assert not leader.node_status.view(sleeper.me.id).online, "it gets no more tasks"
            await site.commit(SetFolder(sleeper.me.id, "new disk", False))
            monkeypatch.setattr(
                sleeper.local_node, "_observe_machine", AsyncMock(return_value=(sleeper.me.addresses, "desktop"))
            )
            sleeper.local_node.set_suspending(False)
            await until(lambda: voting(site) == "mno", timeout=1)
        member = leader.replica.state.members[sleeper.me.id]
        assert (member.machine, member.folder_marker) == ("desktop", "new disk")


@pytest.mark.parametrize(("machine", "crashed"), [("server", True), ("laptop", False)])
async def test_silence_of_a_machine_that_sleeps_is_no_crash(machine: MachineKind, crashed: bool) -> None:
    site = FakeSite()
    leader, other = await site.up("mn")
    await runs_on(site, other, machine)
    leader.node_status.set_leading(True)
    site.report_from("n")
    site.clock.advance(60)
    assert leader.node_status.view(other.me.id).vanished == crashed


@pytest.mark.parametrize("is_away", [False, True])
async def test_nobody_waits_for_the_vote_of_a_node_that_is_away_or_lacks_a_path(site: FakeSite, is_away: bool) -> None:
    await three_vote(site)
    a, b = site.nodes["a"], site.nodes["b"]
    if is_away:
        await site.commit(Register(msgspec.structs.replace(b.me, away=True)))
    else:
        for node in site.nodes.values():
            node.node_status.missing_paths = (missing_path(a.me.id, b.me.id, is_lasting=True),)
    await until(lambda: voting(site) == "m")
    assert not any(node.local_node.is_joining(node.node_status.lacking_paths) for node in (a, b))


async def test_only_voter_is_needed_if_the_other_node_is_away(site: FakeSite) -> None:
    other, status = await learner(site, "a"), site.nodes["m"].cluster_status
    site.report_from("m", "a")
    assert not status.node("m", before_stop=True).needed_for_majority
    await site.commit(Register(msgspec.structs.replace(other.me, away=True)))
    assert status.node("m", before_stop=True).needed_for_majority
