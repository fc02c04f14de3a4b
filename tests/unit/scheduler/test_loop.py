from collections.abc import AsyncIterator, Sequence

import msgspec
import pytest
from structlog.testing import capture_logs

from ariacluster.messages import message, to_text
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.scheduler import decisions
from ariacluster_node.scheduler import loop as leader_module
from ariacluster_node.state.commands import Assign, Command, Drain, Outcome, Pause, Release, Start, Submit
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import ROOM, SPEC, FakeSite, SiteNode, turns
from tests.support.waiting import until

A, B = "a" * 16, "b" * 16


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_module, "SCHEDULE_INTERVAL", 0.005)
    monkeypatch.setattr(leader_module, "IDLE_INTERVAL_S", 0.005)


@pytest.fixture
async def site() -> AsyncIterator[FakeSite]:
    """Three nodes with running schedulers and leader `a`."""
    site = FakeSite()
    nodes = await site.up("abc")
    async with background_tasks(*(node.task_scheduler.run() for node in nodes)):
        yield site


def proposals(node: SiteNode) -> list[Command]:
    """Record the future proposals of the node's scheduler."""
    made: list[Command] = []
    propose = node.replica.propose

    async def noted(commands: Sequence[Command], *, timeout: float = 8.0) -> list[Outcome]:
        made.extend(commands)
        return await propose(commands, timeout=timeout)

    node.replica.propose = noted
    return made


async def ticks(node: SiteNode, count: int = 5) -> None:
    """Wait for this many more rounds of the scheduler."""
    seen, lead = 0, node.node_status.set_leading

    def counted(leads: bool) -> None:
        nonlocal seen
        seen += 1
        lead(leads)

    node.node_status.set_leading = counted
    try:
        await until(lambda: seen > count)
    finally:
        node.node_status.set_leading = lead


async def test_only_leader_assigns_and_never_twice(site: FakeSite) -> None:
    made = {name: proposals(node) for name, node in site.nodes.items()}
    site.report_from("a", "b", "c")
    await site.nodes["b"].replica.change(Submit(A, SPEC))
    await until(lambda: site.nodes["b"].status_of(A)() == "queued")
    for node in site.nodes.values():
        await ticks(node)
    assert [type(command) for command in made["a"]] == [Assign]
    assert [type(command) for command in made["b"]] == [Submit]
    assert made["c"] == []
    assert site.nodes["c"].task(A).attempt == 1


@pytest.fixture
async def unpolled(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeSite]:
    """A single node whose scheduler sleeps for a long time unless it is woken."""
    monkeypatch.setattr(leader_module, "SCHEDULE_INTERVAL", 60.0)
    monkeypatch.setattr(leader_module, "IDLE_INTERVAL_S", 60.0)
    site = FakeSite()
    [node] = await site.up("a")
    site.report_from("a")
    async with background_tasks(node.task_scheduler.run()):
        yield site


async def test_submission_wakes_scheduler(unpolled: FakeSite) -> None:
    await unpolled.commit(Submit(A, SPEC))
    await until(lambda: unpolled.nodes["a"].status_of(A)() == "queued")


async def test_follower_sleeps_through_tasks_until_it_leads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_module, "SCHEDULE_INTERVAL", 60.0)
    monkeypatch.setattr(leader_module, "IDLE_INTERVAL_S", 60.0)
    monkeypatch.setattr(leader_module, "MIN_PAUSE_S", 0.0)
    site = FakeSite()
    _, follower, _ = await site.up("abc")
    rounds: list[bool] = []
    monkeypatch.setattr(follower.node_status, "set_leading", rounds.append)
    async with background_tasks(follower.task_scheduler.run()):
        await until(lambda: rounds)
        await site.commit(Submit(A, SPEC))
        await turns()
        assert rounds == [False]
        site.consensus.lead(follower.me.id)
        await until(lambda: True in rounds)


async def test_delayed_task_is_assigned_on_time(unpolled: FakeSite) -> None:
    node, clock = unpolled.nodes["a"], unpolled.clock
    await unpolled.commit(Submit(A, msgspec.structs.replace(SPEC, not_before=clock.now() + 50)))
    await ticks(node, 2)
    assert node.status_of(A)() == "pending", "its time has not come, whatever the event loop says"
    clock.advance(0.05)
    await until(lambda: node.status_of(A)() == "queued")


async def test_tasks_are_spread_and_wait_for_free_slots(site: FakeSite) -> None:
    site.report_from("a", "b")
    ids = [f"{n:016x}" for n in range(100)]
    await site.commit(*(Submit(i, SPEC) for i in ids))
    state = site.nodes["a"].replica.state
    await until(lambda: state.load_of("a" * 8) == state.load_of("b" * 8) == 4)
    await ticks(site.nodes["a"])
    assert state.load_of("c" * 8) == 0, "a node that never reported gets no tasks"
    assert [i for i in ids if state.tasks[i].node] == ids[:8], "first come, first served"


async def test_tasks_of_silent_node_are_released_after_timeout(site: FakeSite) -> None:
    leader = site.nodes["a"]
    await ticks(leader)
    site.report_from("b")
    await site.commit(Submit(A, SPEC))
    await until(lambda: leader.status_of(A)() == "queued")
    assert leader.task(A).node == site.nodes["b"].me.id
    site.clock.advance(19)
    site.report_from("a")
    await ticks(leader)
    assert leader.task(A).attempt == 1, "silent, but not for long enough"
    site.clock.advance(2)
    site.report_from("a")
    await until(lambda: leader.task(A).attempt == 2)
    assert leader.task(A).node == leader.me.id
    [failure] = leader.task(A).failures
    assert failure.node == site.nodes["b"].me.id
    assert failure.message == message("released.silent", node="b", seconds=21)


async def test_new_leader_waits_full_timeout(site: FakeSite) -> None:
    old, new = site.nodes["a"], site.nodes["b"]
    await ticks(new)
    site.report_from("c")
    await site.commit(Submit(A, SPEC))
    await until(lambda: new.status_of(A)() == "queued")
    # Later reports reach only the old leader.
    for _ in range(30):
        site.clock.advance(1)
        old.node_status.update(StatusReport(node=site.nodes["c"].me.id, disk_free=ROOM, disk_total=ROOM))
    await ticks(old)
    site.consensus.lead(new.me.id)
    await ticks(new)
    site.clock.advance(19)
    await ticks(new)
    assert new.task(A).attempt == 1
    assert new.status_of(A)() == "queued"
    site.clock.advance(2)
    await until(lambda: new.status_of(A)() == "pending")
    assert new.task(A).failures[0].message == message("released.silent", node="c", seconds=21)


async def test_isolated_leader_decides_nothing(site: FakeSite) -> None:
    old = site.nodes["a"]
    site.report_from("a", "b", "c")
    await ticks(old)
    site.consensus.cut(old.me.id)
    made = proposals(old)
    await site.commit(Submit(A, SPEC))
    await until(lambda: site.nodes["b"].status_of(A)() == "queued")
    await ticks(old)
    assert made == []


async def test_leader_without_lease_decides_nothing(site: FakeSite) -> None:
    """Another leader may already be scheduling."""
    leader = site.nodes["a"]
    site.report_from("a")
    await ticks(leader)
    made = proposals(leader)
    site.consensus.leaseless.add(leader.me.id)
    await site.commit(Submit(A, SPEC))
    await ticks(leader)
    assert made == [Submit(A, SPEC)], "the test's own proposal"
    site.consensus.leaseless.clear()
    await until(lambda: leader.status_of(A)() == "queued")


async def test_scheduling_continues_after_failed_proposal(site: FakeSite) -> None:
    leader = site.nodes["a"]
    site.report_from("a")
    await site.commit(Submit(A, SPEC))
    await until(lambda: leader.status_of(A)() == "queued")
    made = proposals(leader)
    await leader.replica.change(Pause(A))
    await leader.replica.change(Submit(B, SPEC))
    await until(lambda: leader.status_of(B)() == "queued")
    site.consensus.full = True
    site.clock.advance(30)
    site.report_from("b")
    await until(lambda: any(isinstance(command, Release) for command in made))
    assert leader.task(B).attempt == 1
    site.consensus.full = False
    await until(lambda: leader.task(B).attempt == 2)
    assert leader.task(B).node == site.nodes["b"].me.id


async def test_superseded_assignment_is_not_an_error(site: FakeSite) -> None:
    """A user pauses the task between the decision and its commit. The assignment is simply refused."""
    leader = site.nodes["a"]
    propose = leader.replica.propose
    overtaken = False

    async def late(commands: Sequence[Command], *, timeout: float = 8.0) -> list[Outcome]:
        nonlocal overtaken
        if any(isinstance(command, Assign) for command in commands) and not overtaken:
            overtaken = True
            await propose([Pause(A)])
        return await propose(commands, timeout=timeout)

    leader.replica.propose = late
    site.report_from("a")
    await propose([Submit(A, SPEC)])
    await until(lambda: overtaken)
    await ticks(leader)
    assert leader.status_of(A)() == "paused"
    await propose([Submit(B, SPEC)])
    await until(lambda: leader.status_of(B)() == "queued")


async def test_move_is_logged_once(site: FakeSite) -> None:
    leader = site.nodes["a"]
    site.report_from("b")
    await site.commit(Submit(A, SPEC))
    await until(lambda: leader.status_of(A)() == "queued")
    await site.commit(Start(A, 1))
    with capture_logs() as lines:
        site.report_from("a")
        await site.commit(Drain("b" * 8, 0))
        await until(lambda: leader.task(A).node == leader.me.id)
        await ticks(leader)
    [line] = [line for line in lines if line["event"] == "moved"]
    assert (line["task"], line["attempt"], line["source"], line["to"]) == (A, 2, "b", "a")
    assert line["why"] == to_text(leader.task(A).reason)
    assert "b was being drained" in line["why"]


async def test_release_is_logged_once(site: FakeSite) -> None:
    leader = site.nodes["a"]
    await ticks(leader)
    site.report_from("b")
    await site.commit(Submit(A, SPEC))
    await until(lambda: leader.status_of(A)() == "queued")
    with capture_logs() as lines:
        site.clock.advance(21)
        await until(lambda: leader.status_of(A)() == "pending")
        await ticks(leader)
    [line] = [line for line in lines if line["event"] == "released"]
    assert (line["task"], line["attempt"], line["source"]) == (A, 1, "b")
    assert "21 s" in line["why"]


async def test_refused_decision_is_not_repeated_at_once(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the scheduler would propose it in a busy loop."""
    leader = site.nodes["a"]
    await ticks(leader)
    made = proposals(leader)
    looks = 0

    def decide(*_: object, **__: object) -> list[Command]:
        nonlocal looks
        looks += 1
        return [Release(A, 7, "Nobody has it.")]

    monkeypatch.setattr(decisions, "decide", decide)
    await ticks(leader, 5)
    assert 0 < looks == len(made) <= 8
