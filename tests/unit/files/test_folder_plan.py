"""The steps that a download folder takes for one task."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import Copy, CopyJob, CopyRole, CopyState, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.files.folder_plan import Lane, Step, plan, plan_review
from tests.support.models.copy_cluster import LINK, RESULT

QUEUED = Task(id="t", spec=TaskSpec(urls=LINK), seq=1, state=TaskState.QUEUED, created_at=0, updated_at=0)
RUNNING = replace(QUEUED, state=TaskState.DOWNLOADING)
DONE = replace(QUEUED, state=TaskState.COMPLETED, result=RESULT)
CANCELED = replace(DONE, state=TaskState.CANCELED)

STORED = Copy(folder="a", arrived_at=1)
WANTED = Copy(folder="a", state=CopyState.WANTED, job=CopyJob.DELIVERY)
PARTIAL = replace(WANTED, state=CopyState.PARTIAL)
TRANSIT = Copy(folder="b", role=CopyRole.TRANSIT)
DROPPING = replace(TRANSIT, state=CopyState.DROPPING)


@pytest.mark.parametrize(
    ("task", "copy", "lane", "runs_here", "expected"),
    [
        (DONE, WANTED, Lane.JOB, False, [Step.FETCH]),
        (RUNNING, WANTED, Lane.FOLLOW, False, [Step.FETCH]),
        (RUNNING, PARTIAL, Lane.VERIFY, False, [Step.VERIFY_PARTIAL]),
        (DONE, STORED, Lane.VERIFY, False, [Step.DISCARD_INCOMING, Step.REVIEW]),
        (DONE, WANTED, Lane.CHECK, False, [Step.REVIEW]),
        (CANCELED, WANTED, Lane.CHECK, False, [Step.DISCARD_INCOMING, Step.REVIEW]),
        (QUEUED, None, Lane.CHECK, True, []),
        (RUNNING, WANTED, Lane.CHECK, True, [Step.DISCARD_INCOMING]),
    ],
)
def test_plan_follows_lane_and_job(
    task: Task, copy: Copy | None, lane: Lane, runs_here: bool, expected: list[Step]
) -> None:
    assert list(plan(task, copy, lane, is_responsible=True, runs_here=runs_here)) == expected


@pytest.mark.parametrize(
    ("task", "copy", "lane", "expected"),
    [
        (DONE, None, Lane.CHECK, [Step.REPORT_UNLISTED, Step.DROP_OTHER_ATTEMPTS]),
        (DONE, WANTED, Lane.CHECK, [Step.DROP_OTHER_ATTEMPTS]),
        (CANCELED, WANTED, Lane.CHECK, [Step.REPORT_UNLISTED, Step.DROP_OTHER_ATTEMPTS]),
        (DONE, STORED, Lane.CHECK, [Step.CHECK, Step.DROP_OTHER_ATTEMPTS]),
        (replace(DONE, copies=(STORED, TRANSIT)), STORED, Lane.VERIFY, [Step.CHECK, Step.FETCH_ORIGINALS]),
        (DONE, TRANSIT, Lane.CHECK, [Step.CHECK, Step.DROP, Step.DROP_OTHER_ATTEMPTS]),
        (DONE, TRANSIT, Lane.VERIFY, [Step.CHECK]),
        (DONE, DROPPING, Lane.CHECK, [Step.DROP, Step.DROP_OTHER_ATTEMPTS]),
    ],
)
def test_review_follows_state_of_copy(task: Task, copy: Copy | None, lane: Lane, expected: list[Step]) -> None:
    assert list(plan_review(task, copy, lane, is_responsible=True)) == expected


def test_node_that_is_not_responsible_neither_checks_nor_drops_copy() -> None:
    assert list(plan_review(DONE, TRANSIT, Lane.CHECK, is_responsible=False)) == [Step.DROP_OTHER_ATTEMPTS]
