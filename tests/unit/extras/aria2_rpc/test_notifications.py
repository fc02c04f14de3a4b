"""The notifications of a node that catches up with a snapshot."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import Seeding, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.extras.aria2_rpc.notifications import _events_between
from ariacluster_node.state.cluster_state import ClusterState

DONE = Task(
    id="1" * 16,
    spec=TaskSpec(urls=("http://a/b",)),
    seq=1,
    state=TaskState.COMPLETED,
    node="m",
    created_at=0,
    updated_at=0,
)
SEEDING, PAUSED = replace(DONE, seeding=Seeding.ACTIVE), replace(DONE, seeding=Seeding.PAUSED)


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (DONE, DONE, []),
        (PAUSED, PAUSED, []),
        (PAUSED, SEEDING, ["aria2.onDownloadStart"]),
        (SEEDING, PAUSED, ["aria2.onDownloadPause"]),
        (SEEDING, DONE, ["aria2.onDownloadComplete"]),
        (replace(DONE, state=TaskState.FAILED), DONE, ["aria2.onDownloadComplete"]),
    ],
)
def test_snapshot_announces_only_the_changes(before: Task, after: Task, expected: list[str]) -> None:
    old, new = ClusterState(), ClusterState()
    old.put(before)
    new.put(after)
    assert [method for method, _ in _events_between(old, new)] == expected
