"""The leader's plan for a group: it chooses further keepers, and has the group downloaded again if its files are lost."""

from ariacluster.domain.task import CopyState, TaskState
from ariacluster_node.state import commands as c
from tests.support.models.group_cluster import GroupCluster


def downloaded(roomiest: str) -> GroupCluster:
    """Return a cluster in which `a` has downloaded the group for `b` and one more node."""
    cluster = GroupCluster(deliver_to="b", copies=2)
    cluster.free[roomiest] *= 2
    cluster.download_on("a")
    return cluster


def test_downloader_keeps_its_files_only_if_it_is_chosen() -> None:
    assert (downloaded("a").settle(), downloaded("d").settle()) == ("ab", "bd")


def test_choice_outlasts_changes_of_free_space() -> None:
    cluster = downloaded("d")
    cluster.free["c"] = 10**15
    assert cluster.settle() == "bd"


def test_missing_file_keeps_the_group_from_completing() -> None:
    cluster = downloaded("d")
    cluster.report("b", arrived=True)
    cluster.report("b", CopyState.DAMAGED, lost_files=(1,))
    cluster.report("d", arrived=True)
    assert (cluster.task.state, cluster.jobs()) == (TaskState.DELIVERING, "b")
    assert (cluster.settle(), cluster.task.state) == ("bd", TaskState.COMPLETED)


def test_group_that_loses_its_only_copy_before_the_delivery_runs_again() -> None:
    cluster = downloaded("d")
    cluster.report("a", CopyState.DAMAGED, lost_files=(1,))
    assert (cluster.jobs(), cluster.task.state) == ("bd", TaskState.PENDING)


def test_retry_of_a_damaged_group_runs_it_again() -> None:
    cluster = downloaded("d")
    cluster.settle()
    cluster.report("b", CopyState.DAMAGED, lost_files=(1,))
    assert cluster.apply(c.Retry("t")) == [None]
    assert (cluster.task.state, cluster.keepers()) == (TaskState.PENDING, "bd")


def test_group_on_a_lost_downloader_is_downloaded_again_once_a_keeper_is_ready() -> None:
    cluster = downloaded("d")
    cluster.apply(*(c.MarkLost(node, 1) for node in "abcd"))
    assert (cluster.jobs(), cluster.task.state) == ("bd", TaskState.DELIVERING)
    cluster.apply(c.MarkLost("b", 0))
    cluster.jobs()
    assert cluster.task.state is TaskState.PENDING


def test_another_folder_takes_over_from_a_full_one() -> None:
    cluster = downloaded("d")
    cluster.report("d", CopyState.PARTIAL, error="storage.no_room")
    assert cluster.settle() == "ab"
    assert cluster.task.state is TaskState.COMPLETED
