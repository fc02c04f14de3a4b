"""For any sequence of failures, a task ends after a bounded number of requests."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from ariacluster.domain.error_codes import (
    BAD_RESPONSE,
    CANNOT_RESUME,
    MEANINGS,
    NO_CONNECTION,
    UNKNOWN_HOST,
    meaning_of,
)
from ariacluster.domain.member import Member
from ariacluster.domain.task import FailureKind, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.gateway.errors import status_error
from ariacluster_node.peers.status_report import NodeView, StatusReport
from ariacluster_node.scheduler.decisions import decide
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Command, Fail, Proposal, Register, Submit
from ariacluster_node.state.retry import MAX_UNREACHABLE_MS
from ariacluster_node.state.state_machine import apply

HOUR_MS = 3_600_000
MOST_IN_AN_HOUR = 100
NODES = ("a", "b", "c", "d")
BUSY, STUCK = (FailureKind.THROTTLED, BAD_RESPONSE), (FailureKind.ORIGIN, CANNOT_RESUME)
DOWN = (FailureKind.UNREACHABLE, NO_CONNECTION)
STATUS_ERRORS = [status_error(status, "one", 0) for status in (403, 416, 429, 500, 503)]

FAILURES = st.one_of(
    st.sampled_from([(meaning_of(code, "").kind, code) for code in (*MEANINGS, 0, 30)]),
    st.sampled_from([(error.kind, error.code) for error in STATUS_ERRORS]),
    st.sampled_from([BUSY, STUCK, DOWN, (FailureKind.UNREACHABLE, UNKNOWN_HOST)]),
)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@example(story=[STUCK, BUSY], jitter=0.5)
@example(story=[BUSY, DOWN, DOWN], jitter=0.0)
@example(story=[DOWN, DOWN, DOWN, BUSY], jitter=0.0)
@given(story=st.lists(FAILURES, min_size=1, max_size=4), jitter=st.sampled_from([0.0, 0.5, 0.99]))
def test_failures_of_any_kind_are_bounded(story: list[tuple[FailureKind, int]], jitter: float) -> None:
    state, now, begun = ClusterState(), 1_000, list[int]()
    members = [Member(id=node, name=node, address="x", port=1, raft_address="x:2") for node in NODES]
    crew = [
        NodeView(member=m, report=StatusReport(node=m.id, disk_free=10**12), silent_for=0.0, online=True)
        for m in members
    ]

    def report(*commands: Command) -> None:
        apply(state, Proposal(id=str(len(state.recent_proposals)), at=now, node="a", commands=commands))

    report(*map(Register, members), Submit("t", TaskSpec(urls=("http://one/f",))))
    while state.tasks["t"].state is TaskState.PENDING and now < 2 * MAX_UNREACHABLE_MS:
        commands = decide(state, crew, now, node_timeout=20)
        report(*commands)
        for command in commands:
            assert isinstance(command, Assign)
            kind, code = story[len(begun) % len(story)]
            begun.append(now)
            report(Fail("t", command.attempt, kind, code, "", jitter))
        holds = [hold.until for hold in state.holds.values()]
        holds += [outage.until for outages in state.outages.values() for outage in outages.values()]
        now = min((due for due in (*holds, state.tasks["t"].not_before) if due > now), default=now + 60_000)
    assert state.tasks["t"].state is TaskState.FAILED
    assert max(sum(at <= other < at + HOUR_MS for other in begun) for at in begun) <= MOST_IN_AN_HOUR
