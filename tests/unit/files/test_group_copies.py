"""The files of a group get the same folders, and a new version reaches all that keep the old one."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import CopyJob, CopyState, GroupSpec, Listed, TaskSpec, TaskState, spec_hash
from ariacluster_node.files.copy_placement import rank_folders, repair_command
from ariacluster_node.standalone.local_changes import LocalTable, hand_over_commands
from ariacluster_node.state import commands as c
from ariacluster_node.state.merge_rules import resolve_conflict
from tests.support.models.copy_cluster import LINK, RESULT, CopyCluster

FILE = TaskSpec(urls=LINK, dir="g", out="f", parent="g", listed=Listed(), deliver_to="b", copies=2)


def downloaded(roomiest: str) -> CopyCluster:
    """Return a cluster in which `a` has downloaded the group's file for `b` and one more node."""
    cluster = CopyCluster("abcd")
    cluster.free[roomiest] *= 2
    group = c.Submit("g", TaskSpec(urls=(), out="g", group=GroupSpec(), deliver_to="b", copies=2))
    download = c.Assign("t", 1, "a", ""), c.Complete("t", 1, RESULT)
    assert not any(cluster.apply(group, c.Submit("t", FILE), c.CloseGroup("g", 0), *download))
    return cluster


def test_downloader_keeps_its_file_only_if_it_is_chosen() -> None:
    assert (downloaded("a").settle(), downloaded("d").settle()) == ("ab", "bd")


def test_choice_outlasts_changes_of_free_space_and_a_restart() -> None:
    cluster = downloaded("d")
    assert cluster.jobs() == "bd"
    cluster.apply(c.ReleaseVote("d"))
    assert rank_folders(cluster.state, "g", cluster.folders, {"c": 10**15}) == ["b", "d", "c"]


def test_missing_file_keeps_its_group_from_completing() -> None:
    cluster = downloaded("d")
    cluster.settle()
    assert repair_command(cluster.task, cluster.folders) is None
    cluster.report("b", CopyState.DAMAGED)
    assert cluster.apply(c.ConfirmGroup("g", 0)) == ["conflict"]
    assert repair_command(cluster.task, cluster.folders) == c.WantCopy("t", "b", CopyJob.DELIVERY)
    cluster.report("d", CopyState.DAMAGED)
    assert repair_command(cluster.task, cluster.folders) == c.Retry("t")
    cluster.apply(c.LoseFiles("t"))
    assert cluster.state.tasks["g"].state is TaskState.FAILED


def test_old_download_cannot_complete_a_replaced_file() -> None:
    cluster = downloaded("d")
    cluster.settle()
    old, command = cluster.task, c.ReplaceFile("t", replace(FILE, listed=Listed(size=9)), spec_hash(FILE))
    assert cluster.apply(command, command) == [None, "conflict"]
    assert cluster.apply(c.Complete("t", 1, RESULT), c.CompleteEarlier("t", 1, "a", RESULT)) == ["stale_attempt"] * 2
    assert (cluster.task.size, cluster.jobs()) == (9, "bd")
    assert resolve_conflict(old, cluster.task) is cluster.task


def test_file_on_a_lost_downloader_is_downloaded_again_once_its_target_is_ready() -> None:
    cluster = downloaded("d")
    cluster.apply(c.MarkLost("a", 1), c.MarkLost("b", 1))
    assert cluster.jobs() == "b"
    cluster.apply(c.MarkLost("b", 0))
    cluster.jobs()
    assert cluster.task.state is TaskState.PENDING


def test_path_stays_taken_when_one_of_its_two_tasks_is_removed() -> None:
    cluster = downloaded("d")
    assert not any(cluster.apply(c.ImportTask(replace(cluster.task, id="u")), c.Remove("u"), c.OpenGroup("g", 1)))
    assert cluster.apply(c.Submit("v", FILE, group_attempt=1)) == ["duplicate"]


def test_repair_does_not_wait_for_a_lost_copy() -> None:
    cluster = downloaded("d")
    cluster.settle()
    cluster.report("b", CopyState.DAMAGED)
    cluster.jobs()
    cluster.apply(c.MarkLost("d", 1))
    while command := repair_command(cluster.task, cluster.folders):
        assert cluster.apply(command) == [None]
    assert cluster.task.state is TaskState.PENDING


def test_another_folder_takes_over_from_a_full_one() -> None:
    cluster = downloaded("d")
    cluster.free["c"] += 1
    cluster.jobs()
    cluster.report("d", CopyState.WANTED, error="storage.no_room")
    assert cluster.settle() == "bc"


@pytest.mark.parametrize(("target", "state"), [("b", TaskState.COMPLETED), ("c", TaskState.DELIVERING)])
def test_target_completes_its_group_alone_without_undoing_an_edit(target: str, state: TaskState) -> None:
    cluster, alone = downloaded("d"), downloaded("d")
    assert cluster.settle() == alone.settle()
    table = LocalTable(alone.state, alone.state.members["b"], {})
    table.apply(c.Proposal(id="x", at=99, node="b", commands=(c.ConfirmGroup("g", 0),)), c.Refusal("no_quorum", ""))
    assert alone.state.tasks["g"].state is TaskState.COMPLETED
    spec = cluster.state.tasks["g"].spec
    edited = replace(spec, deliver_to=target, copies=3)
    cluster.apply(c.Edit("g", edited, spec_hash(spec)))
    cluster.apply(*hand_over_commands(table.changes.values(), cluster.state, "b"))
    assert (cluster.state.tasks["g"].spec, cluster.state.tasks["g"].state) == (edited, state)
