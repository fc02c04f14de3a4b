"""Which folders keep a group. It is never `completed` while a keeper that can be reached lacks files."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import CopyJob, CopyState, FailureKind, TaskState
from ariacluster_node.state import commands as c
from ariacluster_node.state.merge_rules import resolve_conflict
from ariacluster_node.state.queries.same_files import files_hash
from tests.support.models.group_cluster import GROUP, GroupCluster, completion, edit, listed, settled, sync

MOVE_TO_B = c.WantCopy("t", "b", CopyJob.USER, replaces="a")
COPY_TO_C = c.WantCopy("t", "c", CopyJob.USER)


def completions(cluster: GroupCluster) -> int:
    return [entry.kind for entry in cluster.state.history.entries].count(Kind.TASK_COMPLETED)


def test_group_is_completed_once_its_last_keeper_has_it() -> None:
    cluster = GroupCluster(deliver_to="all")
    assert cluster.keepers() == "abcd"
    cluster.download_on("a")
    for folder in "bcd":
        assert (cluster.task.state, completions(cluster)) == (TaskState.DELIVERING, 0)
        cluster.report(folder, arrived=True)
    assert (cluster.task.state, completions(cluster)) == (TaskState.COMPLETED, 1)


def test_copy_of_a_group_is_recorded_with_the_node_that_got_it() -> None:
    cluster = settled()
    cluster.apply(COPY_TO_C)
    cluster.report("c", arrived=True)
    assert [entry.node for entry in cluster.state.history.entries if entry.kind is Kind.TASK_COMPLETED][-1] == "c"


def test_folder_that_only_downloads_is_listed_but_no_keeper() -> None:
    cluster = GroupCluster()
    cluster.apply(c.Assign("t", 1, "b", ""))
    assert cluster.task.copy_in("b") and cluster.keepers() == "a"
    cluster.apply(completion(cluster.task))
    assert (cluster.task.state, cluster.settle()) == (TaskState.DELIVERING, "a")


def test_group_waits_for_one_keeper_and_the_others_catch_up() -> None:
    cluster = GroupCluster()
    cluster.apply(sync(cluster.task, "b"), c.MarkLost("a", 1), c.MarkLost("b", 1))
    cluster.download_on("c")
    assert (cluster.settle(), cluster.task.state) == ("c", TaskState.DELIVERING)
    cluster.apply(c.MarkLost("a", 0))
    assert (cluster.settle(), cluster.task.state) == ("a", TaskState.COMPLETED)
    cluster.apply(c.MarkLost("b", 0))
    assert cluster.settle() == "ab"


@pytest.mark.parametrize(("target", "refusal"), [("a", "duplicate"), ("c", "duplicate"), ("b", None)])
def test_name_is_unique_on_each_keeper(target: str, refusal: str | None) -> None:
    cluster = settled()
    assert cluster.apply(COPY_TO_C, c.Submit("u", replace(GROUP, deliver_to=target))) == [None, refusal]


def test_sync_reaches_all_keepers_and_only_adds_some() -> None:
    cluster = settled()
    cluster.apply(COPY_TO_C)
    cluster.settle()
    assert cluster.apply(sync(cluster.task, "b")) == [None]
    assert (cluster.task.state, cluster.task.result, cluster.stored()) == (TaskState.PENDING, None, "")
    cluster.download_on("b")
    assert (cluster.jobs(), cluster.settle()) == ("ac", "abc")


def test_sync_is_refused_after_another_change_or_for_another_folder() -> None:
    cluster = settled()
    command = sync(cluster.task)
    assert cluster.apply(replace(command, spec=replace(command.spec, out="other"))) == ["conflict"]
    assert cluster.apply(command, sync(cluster.task, listed_at=3)) == [None, "conflict"]
    assert cluster.apply(edit(cluster.task, group=listed(3))) == ["conflict"]


def test_paused_group_stays_paused_after_a_sync() -> None:
    cluster = GroupCluster()
    cluster.apply(c.Pause("t"), sync(cluster.task))
    assert (cluster.task.state, cluster.task.spec.group) == (TaskState.PAUSED, listed(2))


@pytest.mark.parametrize("listed_at", [1, 2])
def test_attempt_from_before_a_sync_cannot_complete_it(listed_at: int) -> None:
    cluster = GroupCluster()
    cluster.apply(c.Assign("t", 1, "a", ""))
    late = replace(completion(cluster.task), files_hash=files_hash(GROUP))
    earlier = c.CompleteEarlier("t", 1, "a", late.result)
    assert cluster.apply(sync(cluster.task, listed_at=listed_at), late, earlier) == [None, *["stale_attempt"] * 2]
    assert cluster.apply(c.Assign("t", 2, "a", ""), earlier) == [None, "stale_attempt"]


def test_merge_prefers_the_later_sync_to_a_completed_group() -> None:
    cluster = settled()
    completed = cluster.task
    cluster.apply(sync(completed))
    assert resolve_conflict(completed, cluster.task) is cluster.task


def test_move_takes_the_files_only_after_their_arrival_and_outlasts_a_sync() -> None:
    cluster = settled()
    assert cluster.apply(MOVE_TO_B, c.DropCopy("t", "a", ("b",))) == [None, "conflict"]
    assert (cluster.task.state, cluster.settle()) == (TaskState.DELIVERING, "b")
    cluster.apply(sync(cluster.task))
    cluster.download_on("a")
    assert (cluster.keepers(), cluster.settle()) == ("b", "b")


@pytest.mark.parametrize("runner", "abc")
@pytest.mark.parametrize(("target", "expected"), [(None, "b"), ("a", "ab")])
def test_sync_during_a_move_lets_it_go_on_unless_it_names_the_source(
    runner: str, target: str | None, expected: str
) -> None:
    cluster = settled()
    cluster.apply(MOVE_TO_B, sync(cluster.task, target))
    cluster.download_on(runner)
    assert cluster.settle() == expected


@pytest.mark.parametrize("is_target_lost", [False, True])
def test_canceled_move_leaves_the_group_where_it_was(is_target_lost: bool) -> None:
    cluster = settled()
    assert not any(cluster.apply(c.MarkLost("b", int(is_target_lost)), MOVE_TO_B, c.Cancel("t"), c.MarkLost("b", 0)))
    assert (cluster.task.state, cluster.keepers(), cluster.settle()) == (TaskState.COMPLETED, "a", "a")
    assert [copy.folder for copy in cluster.task.copies] == ["a"]


def test_canceled_move_does_not_keep_a_copy_that_is_half_deleted() -> None:
    cluster = settled()
    cluster.apply(MOVE_TO_B)
    cluster.report("b", arrived=True)
    move_back = c.WantCopy("t", "a", CopyJob.USER, replaces="b")
    assert not any(cluster.apply(c.DropCopy("t", "a", ("b",)), move_back, c.Cancel("t")))
    assert (cluster.keepers(), cluster.settle()) == ("b", "b")


def test_cancel_does_not_dismiss_a_keeper_that_has_missed_a_sync() -> None:
    cluster = settled(deliver_to="all")
    cluster.apply(c.MarkLost("b", 1), sync(cluster.task))
    cluster.download_on("a")
    cluster.settle()
    cluster.apply(c.Cancel("t"), c.MarkLost("b", 0))
    assert cluster.settle() == "abcd"


def test_new_target_replaces_only_one_that_has_never_had_the_files() -> None:
    cluster = GroupCluster()
    cluster.apply(edit(cluster.task, deliver_to="b"))
    cluster.download_on("a")
    assert cluster.settle() == "b"
    cluster.apply(edit(cluster.task, deliver_to="c"))
    assert (cluster.task.state, cluster.settle()) == (TaskState.DELIVERING, "bc")
    cluster.apply(sync(cluster.task))
    cluster.apply(edit(cluster.task, deliver_to="d"))
    assert cluster.keepers() == "bcd"


def test_removed_node_is_no_keeper() -> None:
    cluster = settled(copies=2)
    cluster.apply(c.Unregister("a"), edit(cluster.task, copies=None))
    cluster.apply(sync(cluster.task))
    cluster.download_on("b")
    assert (cluster.keepers(), cluster.task.state) == ("b", TaskState.COMPLETED)


@pytest.mark.parametrize("request_", ["sync", "copy", "edit"])
def test_folder_that_has_replaced_a_removed_keeper_keeps_its_files(request_: str) -> None:
    cluster = GroupCluster()
    cluster.download_on("b")
    cluster.report("a", arrived=True)
    cluster.apply(c.Unregister("a"))
    assert (cluster.settle(), cluster.keepers(), cluster.task.state) == ("ab", "b", TaskState.COMPLETED)
    requests: dict[str, c.Command] = {
        "sync": sync(cluster.task, "c"),
        "copy": COPY_TO_C,
        "edit": edit(cluster.task, deliver_to="c"),
    }
    cluster.apply(requests[request_])
    if cluster.task.state is TaskState.PENDING:
        cluster.download_on("c")
    assert cluster.settle().removeprefix("a") == "bc"


def test_failed_group_keeps_its_keepers_and_gets_further_ones() -> None:
    cluster = GroupCluster()
    cluster.apply(c.Assign("t", 1, "a", ""), c.Fail("t", 1, FailureKind.LINK, 3, "Gone.", 0.5, permanent=True))
    assert cluster.apply(COPY_TO_C) == [None]
    assert (cluster.task.state, cluster.jobs()) == (TaskState.FAILED, "ac")
    cluster.apply(c.Retry("t"))
    cluster.download_on("a")
    assert cluster.settle() == "ac"


def test_taken_name_on_any_keeper_fails_the_group() -> None:
    cluster = GroupCluster(deliver_to="all")
    cluster.download_on("a")
    cluster.report("c", CopyState.PARTIAL, error="storage.name_taken_by_other")
    assert (cluster.task.state, cluster.keepers(), completions(cluster)) == (TaskState.FAILED, "abcd", 0)


def test_merged_group_causes_no_event() -> None:
    cluster = GroupCluster()
    cluster.apply(c.ImportTask(replace(settled().task, id="u")))
    assert (cluster.state.tasks["u"].state, completions(cluster)) == (TaskState.COMPLETED, 0)
