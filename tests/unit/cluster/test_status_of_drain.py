import pytest

from ariacluster.domain.task import FailureKind, Result
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.cluster.status.resources import DrainProgress
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    Fail,
    HandoffDone,
    Move,
    Pause,
    Remove,
    Resume,
    Start,
    Submit,
)
from tests.support.fakes.site import SPEC, FakeSite

A, B, C = "a" * 16, "b" * 16, "c" * 16
M, N = "m" * 8, "n" * 8

STEPS: list[tuple[Command, int, int]] = [
    (Submit(A, SPEC), 0, 0),
    (Assign(A, 1, M, ""), 0, 0),
    (Start(A, 1), 0, 0),
    (Move(A, 2, N, "", transfer=True), 1, 0),
    (HandoffDone(A, 2), 0, 0),
    (Start(A, 2), 0, 0),
    (Fail(A, 2, FailureKind.ORIGIN, 2, "", 0.5), 0, 1),
    (Pause(A), 0, 0),
    (Resume(A), 0, 1),
    (Assign(A, 3, M, "", transfer=True), 0, 1),
    (Submit(B, SPEC), 0, 1),
    (Remove(A), 0, 0),
    (Submit(C, TaskSpec(urls=SPEC.urls, deliver_to="n")), 0, 0),
    (Assign(C, 1, M, ""), 0, 0),
    (Complete(C, 1, Result(total_bytes=1, file_count=1)), 1, 0),
    (Cancel(C), 0, 0),
]
"""Commands, and the number of transfers remaining on m and n after each."""


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("mn")


@pytest.mark.parametrize("asked_first", [True, False], ids=["updated incrementally", "recounted"])
async def test_remaining_transfers_are_counted(site: FakeSite, asked_first: bool) -> None:
    replica = site.nodes["n"].replica
    kept = DrainProgress(replica)
    for command, *counts in STEPS:
        await site.commit(command)
        leftovers = kept if asked_first else DrainProgress(replica)
        assert [len(leftovers.left_on(node)) for node in (M, N)] == counts, command


async def test_replaced_state_is_counted_again(site: FakeSite) -> None:
    replica = site.nodes["n"].replica
    leftovers = DrainProgress(replica)
    await site.commit(Submit(A, SPEC), Assign(A, 1, M, ""), Start(A, 1), Move(A, 2, N, "", transfer=True))
    assert len(leftovers.left_on(M)) == 1
    replica.clear()
    assert len(leftovers.left_on(M)) == 0
