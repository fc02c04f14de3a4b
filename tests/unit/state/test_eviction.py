"""A group of the hub mirror gives up files without running again, unless a user has made it theirs."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import CopyJob, Task, TaskState
from ariacluster.domain.task_spec import StoredCommit, spec_hash
from ariacluster_node.state import commands as c
from tests.support.models.group_cluster import GroupCluster, completion, edit, listed, sync

MIRRORED = replace(listed(1), is_for_hub_mirror=True)


def eviction(group: Task, files_left: int = 1, commits: tuple[StoredCommit, ...] = ()) -> c.Sync:
    listing = replace(listed(2).listing, file_count=files_left, total_bytes=3 * files_left)
    spec = replace(group.spec, group=replace(MIRRORED, listing=listing, commits=commits))
    return c.Sync.of_kind(c.SyncKind.EVICT_FILES, group, spec)


def test_group_stays_completed_with_its_new_size_and_goes_with_its_last_file() -> None:
    cluster = GroupCluster(group=MIRRORED, node="a")
    cluster.download_on("a")
    assert cluster.apply(eviction(cluster.task)) == [None]
    group = cluster.task
    assert group.result is not None
    assert (group.state, group.size, group.result.total_bytes, group.result.file_count) == (
        TaskState.COMPLETED,
        3,
        3,
        1,
    )
    assert cluster.apply(eviction(group, 0, (StoredCommit("1"),))) == [None]
    assert cluster.apply(eviction(cluster.task, 0)) == [None]
    assert not cluster.state.tasks


def test_evicted_files_no_longer_count_as_written() -> None:
    cluster = GroupCluster(group=MIRRORED, node="a")
    cluster.download_on("a")
    larger = replace(MIRRORED, listing=replace(MIRRORED.listing, file_count=3, total_bytes=9))
    assert cluster.apply(c.Sync("t", replace(cluster.task.spec, group=larger), spec_hash(cluster.task.spec))) == [None]
    assert cluster.apply(eviction(cluster.task, 2)) == [None]
    assert (cluster.task.size, cluster.task.lacking_bytes) == (6, 2)


def test_attempt_goes_on_but_cannot_complete_with_an_evicted_file() -> None:
    cluster = GroupCluster(group=MIRRORED, node="a")
    cluster.apply(c.Assign("t", 1, "a", ""))
    assert cluster.apply(eviction(cluster.task)) == [None]
    assert cluster.task.assigned_to == "a"
    cluster.apply(completion(cluster.task))
    assert cluster.task.result is None


@pytest.mark.parametrize(
    "commands",
    [
        lambda _: [c.WantCopy("t", "b", CopyJob.USER)],
        lambda _: [c.WantCopy("t", "b", CopyJob.USER, replaces="a")],
        lambda _: [c.RecordShare("t", 1 << 50)],
        lambda group: [edit(group, copies=1)],
        lambda group: [edit(group, deliver_to="b")],
        lambda group: [replace(sync(group, "b"), spec=group.spec)],
    ],
)
def test_eviction_is_refused_once_a_user_wants_the_files(commands: Callable[[Task], list[c.Command]]) -> None:
    cluster = GroupCluster(group=MIRRORED, node="a")
    cluster.download_on("a")
    assert cluster.task.is_cache
    assert not any(cluster.apply(*commands(cluster.task)))
    assert cluster.apply(eviction(cluster.task)) == ["conflict"]


def test_group_stays_the_users_after_a_move_there_and_back() -> None:
    cluster = GroupCluster(group=MIRRORED, node="a")
    cluster.download_on("a")
    for source, target in [("a", "b"), ("b", "a")]:
        cluster.apply(c.WantCopy("t", target, CopyJob.USER, replaces=source))
        assert cluster.settle() == target
    assert cluster.apply(eviction(cluster.task)) == ["conflict"]
