import msgspec
import pytest

from ariacluster.domain.task import FailureKind
from ariacluster_node.cluster.clock import CONFIRMATION_S, ClusterClock
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import Assign, Drain, Fail, Proposal, Start, Submit
from ariacluster_node.state.queries.deadlines import check_deadlines
from ariacluster_node.state.state_machine import apply
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.site import SPEC, FakeSite, SiteNode

HOUR_MS = 3_600_000


def clock(*others: int, leader: int = 0) -> tuple[FakeClock, ClusterClock]:
    """A machine's clock and the node's correction. `others`: ms by which their clocks are ahead.

    `leader`: index of the leader, 0 for this node.
    """
    machine = FakeClock()
    made = ClusterClock(machine)
    for number, ahead in enumerate(others, 1):
        made.compare(str(number), machine.now() + ahead)
    made.correct([str(number) for number in range(len(others) + 1)], str(leader))
    return machine, made


@pytest.mark.parametrize(
    ("others", "leader", "correction"),
    [
        ((), 0, 0),
        ((900, -900), 0, 0),
        ((HOUR_MS, 0), 1, 0),
        ((HOUR_MS, HOUR_MS + 5), 0, HOUR_MS),
        ((-HOUR_MS, -HOUR_MS), 0, -HOUR_MS),
        ((HOUR_MS,), 0, 0),
        ((HOUR_MS,), 1, HOUR_MS),
        ((HOUR_MS, HOUR_MS, 0), 0, 0),
        ((HOUR_MS, HOUR_MS, 0), 1, HOUR_MS),
    ],
)
def test_majority_of_clocks_decides(others: tuple[int, ...], leader: int, correction: int) -> None:
    machine, made = clock(*others, leader=leader)
    assert made.now() == machine.now() + correction


def test_wrong_clocks_are_named() -> None:
    assert clock(HOUR_MS, 7)[1].wrong_clocks("0") == {"1": HOUR_MS}
    assert clock(HOUR_MS, HOUR_MS)[1].wrong_clocks("0") == {"0": -HOUR_MS}
    assert clock(5, 7)[1].wrong_clocks("0") == {}


def test_correction_ends_when_clock_is_set() -> None:
    machine, made = clock(HOUR_MS, HOUR_MS)
    machine.advance(60)
    assert made.now() == machine.now() + HOUR_MS
    machine.jump(3600)
    assert made.now() == machine.now()
    assert made.wrong_clocks("0") == {}


async def test_wrong_clock_of_one_node_delays_nobody() -> None:
    site = FakeSite()
    right = await site.up("abc")
    ahead = FakeClock()
    ahead.jump(3600)
    wrong = SiteNode(site, "w", machine_clock=ahead)
    await wrong.join_log()
    site.nodes["w"] = wrong
    await site.register(wrong)
    await site.commit(Submit("t", SPEC), Assign("t", 1, wrong.me.id, ""), Start("t", 1))
    for node in site.nodes.values():
        for other in site.nodes.values():
            node.node_status.update(StatusReport(node=other.me.id, clock=other.clock.machine_now()))
        node.clock.correct(node.replica.state.members, site.consensus.leader)

    busy = Fail("t", 1, FailureKind.THROTTLED, 29, "status=503", 0.5, retry_after=1000)
    assert await wrong.replica.propose([busy]) == [None]
    await site.settled()
    state = right[0].replica.state
    due = [state.tasks["t"].not_before, *(hold.until for hold in state.holds.values())]
    assert all(0 < deadline - site.clock.now() < 60_000 for deadline in due)
    for node in site.nodes.values():
        status = node.cluster_status.status()
        assert status.problem_values[status.problem_codes.index("cluster.clock_ahead")] == {
            "node": "w",
            "time": "60 min",
        }


@pytest.mark.parametrize("leader", ["0", "1"])
@pytest.mark.parametrize("others", [(0,), (0, 0)])
def test_new_time_needs_most_clocks(others: tuple[int, ...], leader: str) -> None:
    machine, made = clock(*others)
    members, before = [str(number) for number in range(len(others) + 1)], made.now()
    machine.jump(3600)
    machine.advance(5)
    made.correct(members, leader)
    assert (made.now(), made.is_confirmed) == (before + 5_000, False)
    made.compare("1", machine.now())
    made.correct(members, leader)
    assert made.now() == before + 5_000
    machine.advance(CONFIRMATION_S)
    made.correct(members, leader)
    assert made.now() == machine.now()


def test_starting_leader_takes_the_agreed_time() -> None:
    machine = FakeClock()
    made = ClusterClock(machine)
    made.correct("01", "0")
    assert not made.is_agreed
    made.compare("1", machine.now() - HOUR_MS, machine.now() - HOUR_MS)
    made.correct("01", "0")
    assert made.now() == machine.now() - HOUR_MS


@pytest.mark.parametrize("retry_after", [0, 2 * HOUR_MS])
async def test_deadlines_from_the_future_are_corrected(retry_after: int) -> None:
    site = FakeSite()
    [node] = await site.up("a")
    now, state, me = site.clock.now(), node.replica.state, node.me.id
    scheduled = msgspec.structs.replace(SPEC, not_before=now + 5 * HOUR_MS)
    busy = Fail("t", 1, FailureKind.THROTTLED, 29, "status=503", 0.5, retry_after)
    commands = (Submit("s", scheduled), Submit("t", SPEC), Assign("t", 1, me, ""), busy, Drain(me, now + HOUR_MS + 9))
    assert check_deadlines(state, now) is None
    apply(state, Proposal(id="ahead", at=now + HOUR_MS, node=me, commands=commands))
    rewind = check_deadlines(state, now)
    assert rewind is not None
    await site.commit(rewind)
    assert {state.tasks["t"].not_before, *(hold.until for hold in state.holds.values())} == {now + retry_after}
    assert (state.tasks["s"].not_before, state.members[me].drain_until) == (scheduled.not_before, now + 9)
    assert check_deadlines(state, now) is None
