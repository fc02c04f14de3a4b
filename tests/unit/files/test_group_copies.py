"""The leader's plan for a group: it chooses further keepers, and has the group downloaded again if its files are lost."""

from ariacluster.domain import error_codes
from ariacluster.domain.task import Checkpoint, CopyState, FailureKind, TaskState
from ariacluster_node.state import commands as c
from ariacluster_node.state.commands import Proposal
from ariacluster_node.state.state_machine import apply
from tests.support.models.group_cluster import GroupCluster, settled, sync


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


def test_cancel_of_a_further_keeper_leaves_the_group_completed() -> None:
    cluster = settled()
    assert cluster.apply(sync(cluster.task, deliver_to="b")) == [None]
    cluster.download_on("a")
    assert cluster.apply(c.Cancel("t")) == [None]
    assert (cluster.task.state, cluster.keepers()) == (TaskState.COMPLETED, "a")


def test_group_that_an_aria2_client_dismisses_is_only_hidden() -> None:
    cluster = settled()
    assert cluster.apply(c.Dismiss("t")) == [None]
    assert cluster.task.hidden


def test_group_that_fails_on_one_keeper_still_counts_its_files() -> None:
    cluster = downloaded("d")
    cluster.report("b", CopyState.PARTIAL, error="storage.name_taken_by_other")
    assert (cluster.task.state, cluster.task.checkpoint) == (TaskState.FAILED, Checkpoint(7, completed_files=2))


def test_pause_for_a_busy_server_grows_only_while_no_files_arrive() -> None:
    cluster, counts = GroupCluster(), []
    for attempt, fetched in enumerate((1, 2, 2, 2, 3), 1):
        cluster.apply(c.Assign("t", attempt, "a", ""))
        busy = c.Fail(
            "t", attempt, FailureKind.THROTTLED, error_codes.OVERLOADED, "busy", 0, fetched=fetched, retry_after=1
        )
        apply(cluster.state, Proposal(id=f"busy {attempt}", at=60_000 * attempt, node="a", commands=(busy,)))
        counts += [hold.consecutive_failures for hold in cluster.state.holds.values()]
    assert counts == [1, 1, 2, 3, 1]
