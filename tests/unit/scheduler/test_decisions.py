"""Single scheduling decisions. See also tests/properties and tests/simulations/scenarios."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from ariacluster.domain.member import Member
from ariacluster.domain.settings import MIN_FREE, ClusterSettings, Strategy
from ariacluster.domain.task import FailureKind, TaskState
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster.messages import message, to_text
from ariacluster_node.peers.status_report import NodeView, Progress, StatusReport
from ariacluster_node.scheduler.decisions import MAX_COMMANDS, candidates, decide, decide_alone
from ariacluster_node.scheduler.placement import explain, origin_wait_reason
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Drain,
    Fail,
    Move,
    Proposal,
    Register,
    Release,
    SetFileInfo,
    SetQueuePosition,
    Start,
    Submit,
    UpdateSettings,
)
from ariacluster_node.state.state_machine import apply

ANN = Member(id="a", name="ann", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002", slots=2)
BOB = Member(id="b", name="bob", address="192.0.2.2", port=8000, raft_address="192.0.2.2:8002", slots=2)
CAT = Member(id="c", name="cat", address="192.0.2.3", port=8000, raft_address="192.0.2.3:8002", slots=2)
GB = 10**9


def view(member: Member, silent_for: float | None = 0.1, *, online: bool = True, **text: Any) -> NodeView:
    report = StatusReport(**{"node": member.id, "disk_free": 10**12, **text})
    return NodeView(member=member, report=report, silent_for=silent_for, online=online)


def state_with(*specs: TaskSpec) -> ClusterState:
    made = ClusterState()
    submits = (Submit(f"t{n}", spec) for n, spec in enumerate(specs))
    apply(made, Proposal(id="made", at=1, node="a", commands=(Register(ANN), Register(BOB), Register(CAT), *submits)))
    return made


def commit(made: ClusterState, *commands: Command, at: int = 1) -> None:
    applied = apply(made, Proposal(id=f"say{len(made.recent_proposals)}", at=at, node="a", commands=commands))
    assert set(applied.outcomes) <= {None}


def settle(made: ClusterState, crew: Sequence[NodeView], at: int = 1) -> list[Command]:
    """Decide and apply until nothing changes."""
    text: list[Command] = []
    while commands := decide(made, crew, at, node_timeout=20):
        assert len(text) < 1000, "it never converges"
        commit(made, *commands, at=at)
        text += commands
    return text


def moves(text: Sequence[Command]) -> list[tuple[str, str]]:
    return [(one.task, one.node) for one in text if isinstance(one, Move)]


def drained(member: Member, until: int) -> Member:
    return msgspec.structs.replace(member, drain_until=until)


PLAIN = TaskSpec(urls=("http://one/f",))

ONLY_NODE = message("placement.chosen", node="ann", reasons=["placement.only"])


def test_next_attempt_is_assigned_with_a_reason() -> None:
    assert decide(state_with(PLAIN), [view(ANN)], 1, node_timeout=20) == [Assign("t0", 1, "a", ONLY_NODE)]


def test_standalone_node_says_that_it_works_on_its_own() -> None:
    made = state_with(PLAIN)
    [assign] = decide_alone(made, made.queue, view(ANN), 1)
    assert isinstance(assign, Assign) and "on its own" in to_text(assign.reason)


def test_assignments_within_one_decision_are_counted() -> None:
    given = decide(state_with(*[PLAIN] * 9), [view(ANN), view(BOB)], 1, node_timeout=20)
    assert [one.node for one in given if isinstance(one, Assign)] == ["a", "b", "a", "b", "a", "b", "a", "b"]


def test_blocked_line_does_not_block_others() -> None:
    stuck = TaskSpec(urls=PLAIN.urls, tags={"gpu": "yes"}, priority=Priority.URGENT)
    assert [
        one.task
        for one in decide(state_with(stuck, stuck, PLAIN), [view(ANN)], 1, node_timeout=20)
        if isinstance(one, Assign)
    ] == ["t2"]


def test_tasks_of_lost_nodes_are_released_before_new_assignments() -> None:
    made = state_with(PLAIN, PLAIN)
    apply(made, Proposal(id="given", at=1, node="a", commands=(Assign("t0", 1, "b", ""),)))
    release = Release("t0", 1, message("released.silent", node="bob", seconds=20), silent_ms=20_100)
    assign = Assign("t1", 1, "a", ONLY_NODE)
    assert decide(made, [view(ANN), view(BOB, 20.1, online=False)], 1, node_timeout=20) == [release]
    assert decide(made, [view(ANN), view(BOB, 20.0, online=False)], 1, node_timeout=20) == [assign]


def test_released_tasks_are_reassigned_by_priority() -> None:
    """The remaining node has one slot. The urgent task gets it ahead of tasks already queued there."""
    urgent = TaskSpec(urls=PLAIN.urls, priority=Priority.URGENT)
    made = state_with(urgent, *[PLAIN] * 4)
    given = (Assign("t0", 1, "b", ""), *(Assign(f"t{n}", 1, "a", "") for n in (1, 2, 3)))
    apply(made, Proposal(id="given", at=1, node="a", commands=given))
    crew = [view(ANN), view(BOB, 30.0, online=False)]
    seen: list[tuple[type, str]] = []
    while commands := decide(made, crew, 1, node_timeout=20):
        apply(made, Proposal(id=f"step{len(seen)}", at=1, node="a", commands=tuple(commands)))
        seen += [(type(one), one.task) for one in commands if isinstance(one, Release | Assign)]
    assert seen == [(Release, "t0"), (Assign, "t0")]


def test_departed_node_keeps_no_tasks() -> None:
    made = state_with(PLAIN)
    apply(made, Proposal(id="given", at=1, node="a", commands=(Assign("t0", 1, "b", ""),)))
    assert decide(made, [], 1, node_timeout=20) == [Release("t0", 1, "released.left")]


def test_node_that_never_reported_keeps_its_tasks_and_gets_no_more() -> None:
    made = state_with(PLAIN, PLAIN)
    apply(made, Proposal(id="given", at=1, node="a", commands=(Assign("t0", 1, "b", ""),)))
    unreported = NodeView(member=BOB, report=None, silent_for=None, online=False)
    assert decide(made, [unreported], 1, node_timeout=20) == []


def test_short_node_timeout_causes_no_reassignment_loop() -> None:
    """After three silent seconds a node is still online, but lost with a timeout of two. It must not get its task back."""
    made = state_with(PLAIN)
    apply(made, Proposal(id="given", at=1, node="a", commands=(Assign("t0", 1, "a", ""),)))
    still_online = [view(ANN, 3.0)]
    for step, expected in enumerate((1, 0)):
        commands = decide(made, still_online, 1, node_timeout=2)
        assert len(commands) == expected
        apply(made, Proposal(id=f"step{step}", at=1, node="a", commands=tuple(commands)))


def test_decision_size_is_limited() -> None:
    wide = Member(id="a", name="ann", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002", slots=500)
    made = state_with(*[PLAIN] * 200)
    assert len(decide(made, [view(wide)], 1, node_timeout=20)) == MAX_COMMANDS


# -- evacuation ---------------------------------------------------------------------------------------------------


def at_work(*names: str, size: int = 0) -> ClusterState:
    """Tasks t0 … running on ann, with partial data."""
    made = state_with(*[PLAIN] * len(names))
    for n in range(len(names)):
        commit(made, Assign(f"t{n}", 1, "a", ""), Start(f"t{n}", 1, size))
    return made


def doing(**tasks: tuple[int, int, int]) -> dict[str, Progress]:
    return {
        task: Progress(attempt=1, completed=done, total=total, speed=speed)
        for task, (done, total, speed) in tasks.items()
    }


@pytest.mark.parametrize(
    ("until", "progress", "moved"),
    [
        (2, {}, []),
        (1, {}, [("t0", "b")]),
        (0, {"t0": (49, 100, 10)}, [("t0", "b")]),
        (0, {"t0": (50, 100, 10)}, []),
        (0, {"t0": (100, 100, 0)}, []),
        (0, {"t0": (99, 100, 0)}, [("t0", "b")]),
        (0, {"t0": (99, 0, 10)}, [("t0", "b")]),
    ],
)
def test_drained_node_keeps_tasks_until_the_deadline_or_if_nearly_done(
    until: int, progress: dict[str, tuple[int, int, int]], moved: list[tuple[str, str]]
) -> None:
    made = at_work("t0")
    commit(made, Drain("a", until))
    crew = [view(made.members["a"], tasks=doing(**progress)), view(BOB)]
    assert moves(settle(made, crew)) == moved


def test_progress_of_an_old_attempt_is_ignored() -> None:
    made = at_work("t0")
    old = {"t0": Progress(attempt=0, completed=99, total=100, speed=10)}
    assert moves(settle(made, [view(drained(ANN, 0), tasks=old), view(BOB)])) == [("t0", "b")]


def test_data_is_handed_off_only_if_reachable() -> None:
    made = at_work("t0")
    assert made.tasks["t0"].data_node == "a"
    [move] = settle(made, [view(drained(ANN, 0)), view(BOB)])
    assert isinstance(move, Move)
    assert (move.transfer, move.only_if_idle, move.attempt) == (True, False, 2)
    assert to_text(move.reason) == "bob took over because ann was being drained."
    assert made.tasks["t0"].holder == "a"
    # The new node is drained too while ann, which has the data, is silent. The data is kept until ann is lost.
    crew = [view(ANN, 9.0, online=False), view(drained(BOB, 0)), view(CAT)]
    assert settle(made, crew) == []
    crew[0] = view(ANN, 21.0, online=False)
    [move] = settle(made, crew)
    assert isinstance(move, Move)
    assert (move.node, move.transfer) == ("c", False)
    assert made.tasks["t0"].data_node is None


def test_pending_task_waits_for_its_data_node_to_return() -> None:
    made = at_work("t0")
    commit(made, Fail("t0", 1, FailureKind.NODE, 9, "Full.", 0.5))
    crew = [view(ANN, 9.0, online=False), view(BOB)]
    assert settle(made, crew, at=5_000) == []
    crew[0] = view(ANN, problem="The disk is full.")
    [assign] = settle(made, crew, at=5_000)
    assert isinstance(assign, Assign)
    assert (assign.node, assign.transfer) == ("b", True)


def test_full_disk_sheds_only_its_largest_tasks() -> None:
    made = state_with(*[PLAIN] * 4)
    for n, size in enumerate((6, 9, 3, 0)):
        commit(made, Assign(f"t{n}", 1, "a", ""), Start(f"t{n}", 1, size * GB))
    progress = doing(t0=(4 * GB, 0, 1), t1=(2 * GB, 0, 1), t2=(3 * GB, 0, 1))
    crew = [view(ANN, disk_free=3 * GB, evacuate=True, tasks=progress), view(BOB)]
    assert moves(settle(made, crew)) == [("t1", "b")], "2 GB to come and 2 GB that may be used"
    crew[0] = view(ANN, disk_free=3 * GB - 1, evacuate=True, tasks=progress)
    assert moves(settle(made, crew)) == [("t0", "b")]
    crew[0] = view(ANN, disk_free=MIN_FREE - 1, evacuate=True, tasks=progress)
    assert moves(settle(made, crew)) == [("t3", "b")], "the remaining size is unknown; complete downloads stay"


def test_only_a_lasting_problem_evacuates_a_node() -> None:
    made = at_work("t0", "t1")
    assert settle(made, [view(ANN, problem="aria2 is gone."), view(BOB)]) == []
    assert settle(made, [view(ANN, problem="aria2 is gone.", evacuate=True)]) == [], "there is no target"
    text = settle(made, [view(ANN, problem="aria2 is gone.", evacuate=True), view(BOB)])
    assert moves(text) == [("t0", "b"), ("t1", "b")]
    assert isinstance(text[0], Move)
    assert to_text(text[0].reason).endswith("ann had a problem: aria2 is gone.")


# -- origins ------------------------------------------------------------------------------------------------------

OTHER = TaskSpec(urls=("http://two/f",))
SPLIT = TaskSpec(urls=("http://one/f",), options={"split": "4"})


def test_connections_are_granted_up_to_the_limit() -> None:
    made = state_with(SPLIT, SPLIT, SPLIT, OTHER)
    commit(made, UpdateSettings(ClusterSettings(origin_limits={"one": 6})))
    text = settle(made, [view(ANN), view(BOB)])
    granted = [(one.task, one.connections) for one in text if isinstance(one, Assign)]
    assert granted == [("t0", 4), ("t1", 2), ("t3", 0)]
    assert to_text(origin_wait_reason(made, made.tasks["t2"], ["a"], 1)).startswith(
        "one:80 has reached its limit of 6 connections"
    )
    assert origin_wait_reason(made, made.tasks["t3"], ["a"], 1) == ""


def after_failed_connection() -> ClusterState:
    """Return a state in which ann has partial data of t0 and can't reach its server. t1 has that server, too."""
    made = state_with(PLAIN, PLAIN)
    commit(made, Assign("t0", 1, "a", ""), Start("t0", 1))
    commit(made, Fail("t0", 1, FailureKind.UNREACHABLE, 19, "No address.", 0.5, fetched=GB))
    assert made.tasks["t0"].data_node == "a"
    return made


@pytest.mark.parametrize("other", [view(drained(BOB, 0)), view(BOB, online=False), view(BOB, problem="No folder.")])
def test_task_names_the_outage_of_the_only_node_that_could_take_it(other: NodeView) -> None:
    made, crew = after_failed_connection(), [view(ANN), other]
    assert settle(made, crew) == []
    assert "Waiting: no connection" in to_text(explain(made, made.tasks["t1"], candidates(made, crew), 1))


@pytest.mark.parametrize(("first", "chosen"), [(ANN, "a"), (drained(ANN, 0), "b")])
def test_task_stays_with_its_data_after_a_failed_connection_unless_that_node_is_drained(
    first: Member, chosen: str
) -> None:
    made = after_failed_connection()
    settle(made, [view(first), view(BOB)], at=60_000)
    assert made.tasks["t0"].assigned_to == chosen


def test_granted_connections_move_with_the_task() -> None:
    made = state_with(SPLIT, SPLIT)
    commit(made, UpdateSettings(ClusterSettings(origin_limits={"one": 6})))
    settle(made, [view(ANN)])
    text = settle(made, [view(drained(ANN, 0)), view(BOB)])
    assert [one.connections for one in text if isinstance(one, Move)] == [4, 2]
    assert made.connections_to("one:80") == 6


def test_origin_on_hold_gets_no_tasks_and_its_idle_ones_are_released() -> None:
    made = state_with(PLAIN, PLAIN, OTHER, PLAIN)
    for n in range(3):
        commit(made, Assign(f"t{n}", 1, "a", ""))
    commit(made, Start("t0", 1), Fail("t0", 1, FailureKind.THROTTLED, 29, "Busy.", 0.5, 60_000))
    assert settle(made, [view(ANN)]) == [
        Release("t1", 1, message("released.throttled", server="one:80"), only_if_idle=True)
    ]
    assert (made.tasks["t1"].failed_attempts, made.tasks["t1"].failures) == (0, ()), "no failure is recorded"
    assert {task: row.state for task, row in made.tasks.items()} == {
        "t0": TaskState.PENDING,
        "t1": TaskState.PENDING,
        "t2": TaskState.QUEUED,
        "t3": TaskState.PENDING,
    }
    assert to_text(origin_wait_reason(made, made.tasks["t3"], ["a"], 2)) == (
        "one:80 asked for fewer requests. All nodes wait for another 60 s."
    )
    assert settle(made, [view(ANN)], at=60_000) == []
    assert [type(one) for one in settle(made, [view(ANN)], at=60_001)] == [Assign] * 3


def test_short_hold_releases_nothing() -> None:
    made = state_with(PLAIN, PLAIN)
    commit(made, Assign("t0", 1, "a", ""), Assign("t1", 1, "a", ""))
    commit(made, Fail("t0", 1, FailureKind.THROTTLED, 29, "Busy.", 0.5, 10_000))
    assert settle(made, [view(ANN)]) == []


def test_briefly_silent_node_keeps_its_tasks() -> None:
    """It may have started them in the meantime."""
    made = state_with(PLAIN, PLAIN)
    commit(made, Assign("t0", 1, "a", ""), Assign("t1", 1, "b", ""))
    commit(made, Fail("t0", 1, FailureKind.THROTTLED, 29, "Busy.", 0.5, 60_000))
    assert settle(made, [view(ANN), view(BOB, 9.0, online=False)]) == []


# -- balance ------------------------------------------------------------------------------------------------------


def balance(made: ClusterState, crew: Sequence[NodeView]) -> list[Command]:
    """Settle after the tasks have waited for a second."""
    return settle(made, crew, at=1_001)


def queued_on_ann(*specs: TaskSpec) -> ClusterState:
    made = state_with(*specs)
    for n in range(len(specs)):
        commit(made, Assign(f"t{n}", 1, "a", ""))
    return made


@pytest.mark.parametrize(
    ("completion_rate", "moved"),
    [(0, ["t3", "t2"]), (0.9, ["t3", "t2"]), (1, ["t3"]), (2, []), (float("nan"), ["t3", "t2"])],
)
def test_queued_tasks_move_to_free_slots_unless_they_start_soon(completion_rate: float, moved: list[str]) -> None:
    made = queued_on_ann(*[PLAIN] * 4)
    text = balance(made, [view(ANN, completion_rate=completion_rate), view(BOB)])
    assert moves(text) == [(task, "b") for task in moved]
    assert all(isinstance(one, Move) and one.only_if_idle for one in text)


def test_task_that_may_be_starting_is_not_moved() -> None:
    made = queued_on_ann(*[PLAIN] * 3)
    assert settle(made, [view(ANN), view(BOB)]) == [], "it was only just assigned"
    ending = {"t0": Progress(attempt=1, completed=90, total=100, speed=10)}
    assert balance(made, [view(ANN, tasks=ending), view(BOB)]) == []


def test_task_does_not_move_to_another_queue() -> None:
    made = queued_on_ann(*[PLAIN] * 6)
    assert len(moves(balance(made, [view(ANN), view(BOB)]))) == 2


def test_started_task_is_not_balanced() -> None:
    made = queued_on_ann(*[PLAIN] * 4)
    commit(made, *(Start(f"t{n}", 1) for n in range(4)))
    assert balance(made, [view(ANN), view(BOB)]) == []


def test_balancing_respects_task_preferences() -> None:
    likes = TaskSpec(urls=PLAIN.urls, prefer_tags={"gpu": "yes"})
    gpu = msgspec.structs.replace(ANN, own_tags={"gpu": "yes"})
    pinned = TaskSpec(urls=PLAIN.urls, node="ann")
    bound = TaskSpec(urls=PLAIN.urls, tags={"gpu": "yes"})
    for spec in (likes, pinned, bound):
        assert balance(queued_on_ann(*[spec] * 4), [view(gpu), view(BOB)]) == []
    better = msgspec.structs.replace(BOB, own_tags={"gpu": "yes"})
    assert len(moves(balance(queued_on_ann(*[likes] * 4), [view(ANN), view(better)]))) == 2


LAPTOP = msgspec.structs.replace(BOB, machine="laptop", own_tags={"gpu": "yes"})


@pytest.mark.parametrize("strategy", Strategy)
def test_machine_that_sleeps_gets_tasks_once_the_others_are_full(strategy: Strategy) -> None:
    made = state_with(*[PLAIN] * 7)
    commit(made, UpdateSettings(ClusterSettings(strategy=strategy)))
    given = decide(made, [view(ANN, peak_speed=1), view(LAPTOP, peak_speed=GB)], 1, node_timeout=20)
    assert "".join(one.node for one in given if isinstance(one, Assign)) == "aabbaab"


@pytest.mark.parametrize("wish", [{"node": "bob"}, {"tags": LAPTOP.tags}, {"prefer_tags": LAPTOP.tags}])
def test_machine_that_sleeps_gets_the_tasks_that_ask_for_it(wish: dict[str, Any]) -> None:
    [given] = settle(state_with(TaskSpec(urls=PLAIN.urls, **wish)), [view(ANN), view(LAPTOP)])
    assert isinstance(given, Assign) and given.node == "b"


def test_waiting_tasks_move_to_a_machine_that_sleeps_last() -> None:
    moved = moves(balance(queued_on_ann(*[PLAIN] * 5), [view(ANN), view(LAPTOP), view(CAT)]))
    assert [node for _, node in moved] == ["c", "c", "b"]


def test_task_with_data_is_not_balanced() -> None:
    made = at_work("t0", "t1", "t2", "t3")
    commit(made, *(Fail(f"t{n}", 1, FailureKind.ORIGIN, 1, "Gone.", 0.5) for n in range(4)))
    commit(made, *(Assign(f"t{n}", 2, "a", "", transfer=True) for n in range(4)))
    assert balance(made, [view(ANN), view(BOB)]) == []


def sized(*sizes: int, on_ann: int) -> ClusterState:
    """Tasks of these sizes: the first `on_ann` on ann, the rest on bob. Each node runs two."""
    made = state_with(*[PLAIN] * len(sizes))
    for n, size in enumerate(sizes):
        commit(made, SetFileInfo(f"t{n}", size), Assign(f"t{n}", 1, "a" if n < on_ann else "b", ""))
    for node in "ab":
        commit(made, *(Start(task.id, 1, task.size) for task in list(made.assigned_to(node))[:2]))
    return made


QUICK = [view(member, peak_speed=10**9) for member in (ANN, BOB)]


def test_last_tasks_go_to_the_queue_that_ends_sooner() -> None:
    made = sized(9 * GB, 9 * GB, 5 * GB, 1 * GB, 1 * GB, on_ann=3)
    assert moves(balance(made, QUICK)) == [("t2", "b")]


def test_queues_are_not_balanced_while_tasks_are_pending() -> None:
    made = sized(9 * GB, 9 * GB, 5 * GB, 1 * GB, 1 * GB, on_ann=3)
    commit(made, Submit("later", TaskSpec(urls=PLAIN.urls, tags={"gpu": "yes"})))
    assert balance(made, QUICK) == []


def test_task_of_unknown_size_moves_only_to_a_free_slot() -> None:
    made = sized(9 * GB, 9 * GB, 0, 1 * GB, 1 * GB, on_ann=3)
    assert balance(made, QUICK) == []


def test_balancing_never_delays_a_task() -> None:
    made = sized(90 * GB, 90 * GB, 2 * GB, 2 * GB, 2 * GB, 2 * GB, on_ann=3)
    assert balance(made, QUICK) == []


def test_task_does_not_move_for_a_tiny_gain() -> None:
    made = sized(9 * GB, 9 * GB, 5 * GB, 9 * GB, 9 * GB - 10**6, on_ann=3)
    assert balance(made, QUICK) == []


def test_free_slot_on_a_busier_link_is_not_used() -> None:
    made = sized(2 * GB, 2 * GB, 2 * GB, 9 * GB, on_ann=3)
    assert moves(balance(made, QUICK)) == [("t2", "b")], "a small one finishes soon"
    made = sized(1 * GB, 1 * GB, 5 * GB, 9 * GB, on_ann=3)
    assert balance(made, QUICK) == []


def test_task_does_not_wait_long_beside_a_free_slot() -> None:
    """The load of the link is only an estimate."""
    made = sized(10 * GB, 10 * GB, 50 * GB, 90 * GB, on_ann=3)
    assert moves(balance(made, QUICK)) == [("t2", "b")]


# -- disk space ---------------------------------------------------------------------------------------------------


def test_oversized_task_does_not_block_a_smaller_one() -> None:
    made = state_with(*[PLAIN] * 4)
    for n, size in enumerate((10.5, 9.5, 0.01, 0)):
        commit(made, SetFileInfo(f"t{n}", int(size * GB)))
    text = settle(made, [view(ANN, disk_free=MIN_FREE + 10 * GB)])
    assert [one.task for one in text if isinstance(one, Assign)] == ["t1", "t2", "t3"]


def test_oversized_task_does_not_block_one_with_local_data() -> None:
    made = state_with(PLAIN, PLAIN)
    commit(made, Assign("t1", 1, "a", ""), Start("t1", 1, 10 * GB))
    commit(made, Fail("t1", 1, FailureKind.ORIGIN, 1, "Gone.", 0.5), SetFileInfo("t0", 10 * GB))
    [assign] = settle(made, [view(ANN, disk_free=2 * GB)], at=10_000)
    assert isinstance(assign, Assign)
    assert (assign.task, assign.transfer) == ("t1", False)


@pytest.mark.parametrize("strategy", Strategy)
def test_every_strategy_fills_all_slots_before_queueing(strategy: Strategy) -> None:
    made = state_with(*[PLAIN] * 6)
    commit(made, UpdateSettings(ClusterSettings(strategy=strategy)))
    settle(made, [view(ANN), view(BOB), view(CAT)])
    assert [made.load_of(node) for node in "abc"] == [2, 2, 2]


@pytest.mark.medium
def test_many_due_tasks_are_all_admitted_gradually() -> None:
    wide = msgspec.structs.replace(ANN, slots=3_000)
    made = state_with(*[TaskSpec(urls=PLAIN.urls, not_before=10)] * 2_500)
    assert settle(made, [view(wide)], at=9) == []
    assert len(decide(made, [view(wide)], 10, node_timeout=20)) == MAX_COMMANDS
    assert made.queue.next_due() == 10, "the next round admits the rest"
    for step in range(60):
        commit(made, *decide(made, [view(wide)], 10, node_timeout=20), at=10 + step)
    assert made.load_of("a") == 2_500


def test_urgent_task_starts_before_idle_ones_of_lower_priority() -> None:
    low = TaskSpec(urls=PLAIN.urls, priority=Priority.LOW)
    made = state_with(*[low] * 6)
    crew = [view(ANN)]
    settle(made, crew)
    idle = made.idle_count(ANN.id)
    assert idle > ANN.slots
    commit(made, Submit("u", TaskSpec(urls=PLAIN.urls, priority=Priority.URGENT)))
    settle(made, crew)
    order = [task.id for task in made.assigned_to(ANN.id)]
    assert order[0] == "u"
    assert [task.attempt for task in made.idle_at(ANN.id)] == [1] * (idle + 1), "aria2 may be starting the others"
    assert decide(made, crew, 1, node_timeout=20) == [], "nothing moves back and forth"


@pytest.mark.parametrize("frees_a_slot", [ANN, BOB], ids=["ann", "bob"])
def test_task_that_is_put_first_gets_the_next_free_slot_of_any_node(frees_a_slot: Member) -> None:
    made, crew = state_with(*[PLAIN] * 10), [view(ANN), view(BOB)]
    settle(made, crew)
    running = {member.id: [task.id for task in made.assigned_to(member.id)][: member.slots] for member in (ANN, BOB)}
    commit(made, *(Start(task_id, 1) for task_ids in running.values() for task_id in task_ids))
    commit(made, Submit("first", TaskSpec(urls=PLAIN.urls, priority=Priority.URGENT)))
    settle(made, crew)
    commit(made, SetQueuePosition("first", made.tasks["first"].queue_position - 1))
    settle(made, crew)

    commit(made, Cancel(running[frees_a_slot.id][0]))
    settle(made, crew)
    assert [task.id for task in made.idle_at(frees_a_slot.id)] == ["first"]

    commit(made, Start("first", made.tasks["first"].attempt))
    settle(made, crew)
    assert made.idle_count(ANN.id) == made.idle_count(BOB.id) > 0, "the nodes prefetch again"


def test_node_gets_a_limited_number_of_urgent_tasks() -> None:
    made = queued_on_ann(*[PLAIN] * 4)
    commit(made, *(Submit(f"u{n}", TaskSpec(urls=PLAIN.urls, priority=Priority.URGENT)) for n in range(30)))
    assert [type(one) for one in settle(made, [view(ANN)])] == [Assign] * 10


def test_urgent_tasks_that_no_node_can_run_do_not_hide_others() -> None:
    made = queued_on_ann(*[PLAIN] * 4)
    elsewhere = TaskSpec(urls=PLAIN.urls, priority=Priority.URGENT, tags={"place": "nowhere"})
    commit(made, *(Submit(f"u{n}", elsewhere) for n in range(30)))
    commit(made, Submit("urgent", TaskSpec(urls=PLAIN.urls, priority=Priority.URGENT)))
    settle(made, [view(ANN)])
    assert made.tasks["urgent"].assigned_to == ANN.id
