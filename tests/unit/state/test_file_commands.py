"""The commands about the copies of a task."""

from typing import Any

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import MAX_FILES, CopyJob, CopyState, FileEntry, Result, TaskState
from ariacluster.domain.task_spec import TaskSpec, spec_hash
from ariacluster_node.aria2.interface import Download
from ariacluster_node.gateway.versions import MAX_ETAG_CHARS
from ariacluster_node.raft.interface import MAX_PROPOSAL_BYTES
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    DropCopy,
    Edit,
    FinishDelivery,
    Proposal,
    ReleaseCopy,
    Retry,
    Submit,
    Unregister,
    Verify,
    WantCopy,
)
from ariacluster_node.state.commands.file_commands import MAX_LOST_FILES
from ariacluster_node.state.merge_rules import export_commands
from ariacluster_node.state.task_errors import MAX_MESSAGE_CHARS
from ariacluster_node.storage.interface import Receipt
from ariacluster_node.worker.attempt_results import MAX_LISTED_BYTES, attempt_completed
from tests.support.models.copy_cluster import LINK, RESULT, CopyCluster, report

BIG = {"own_tags": {"disk": "big"}}


def downloaded(**fields: Any) -> CopyCluster:
    cluster = CopyCluster("abc", b=BIG)
    cluster.download(**fields)
    return cluster


def copy(cluster: CopyCluster, folder: str, replaces: str = "") -> None:
    cluster.apply(WantCopy("t", folder, CopyJob.USER, replaces))
    cluster.report(folder, arrived=True)


def edit(cluster: CopyCluster, **fields: Any) -> None:
    spec = cluster.task.spec
    assert cluster.apply(Edit("t", replace(spec, **fields), spec_hash(spec))) == [None]


def test_two_drops_cannot_rely_on_each_other() -> None:
    cluster = downloaded()
    copy(cluster, "b", replaces="a")
    copy(cluster, "c", replaces="b")
    assert cluster.apply(DropCopy("t", "a", ("b",)), DropCopy("t", "b", ("a",))) == ["conflict", "conflict"]
    assert cluster.settle() == "c"


def test_two_removals_at_once_leave_one_copy() -> None:
    cluster = downloaded(copies=2)
    assert cluster.settle() == "ab"
    assert cluster.apply(ReleaseCopy("t", "a"), ReleaseCopy("t", "b")) == [None, "conflict"]
    assert (cluster.settle(), cluster.task.spec.copies) == ("b", 1)


def test_removed_copy_returns_only_on_request() -> None:
    cluster = downloaded(copies="all")
    everywhere = cluster.settle()
    assert cluster.apply(ReleaseCopy("t", "a")) == [None]
    assert cluster.settle() == everywhere.replace("a", "")
    assert cluster.apply(Retry("t"), WantCopy("t", "a", CopyJob.RULE)) == ["invalid_transition", "conflict"]
    copy(cluster, "a")
    assert cluster.settle() == everywhere


@pytest.mark.parametrize(
    ("folder", "kept", "copies"),
    [("a", "", 1), ("a", "a", 1), ("a", "c", 1), ("a", "bc", 1), ("b", "a", 1), ("a", "bb", 2), ("a", "b", "all")],
)
def test_drop_needs_a_temporary_copy_and_enough_stored_ones(folder: str, kept: str, copies: object) -> None:
    cluster = downloaded(copies=copies)
    copy(cluster, "b", replaces="a")
    copy(cluster, "c")
    cluster.report("c", CopyState.DAMAGED)
    assert cluster.apply(DropCopy("t", folder, tuple(kept))) == ["conflict"]


def test_copy_that_is_wanted_again_is_not_dropped() -> None:
    cluster = downloaded()
    copy(cluster, "b", replaces="a")
    assert cluster.apply(WantCopy("t", "a", CopyJob.USER), DropCopy("t", "a", ("b",))) == [None, "conflict"]


def test_opposite_moves_leave_a_copy() -> None:
    cluster = downloaded()
    copy(cluster, "b")
    cluster.apply(WantCopy("t", "b", CopyJob.USER, "a"), WantCopy("t", "a", CopyJob.USER, "b"))
    assert len(cluster.settle()) == 1


@pytest.mark.parametrize("since", [Verify("t"), WantCopy("t", "a", CopyJob.USER)], ids=repr)
def test_report_from_before_a_request_is_refused(since: Command) -> None:
    cluster = downloaded()
    assert cluster.apply(since, report(cluster.task, "a", arrived=True, verified=True)) == [None, "conflict"]


def test_report_does_not_overwrite_a_newer_finding() -> None:
    cluster = downloaded()
    late = report(cluster.task, "a", CopyState.DAMAGED)
    cluster.report("a", CopyState.AWAY)
    cluster.report("a")
    assert cluster.apply(late) == ["conflict"]


def test_report_about_an_earlier_download_is_refused() -> None:
    cluster = downloaded()
    late = report(cluster.task, "c")
    cluster.report("a", CopyState.DAMAGED)
    assert cluster.apply(Retry("t"), late) == [None, "conflict"]
    again = Assign("t", 2, "b", ""), Complete("t", 2, replace(RESULT, manifest="new"))
    assert cluster.apply(*again, late) == [None, None, "conflict"]


def test_completion_is_recorded_once_at_the_arrival() -> None:
    cluster = downloaded(deliver_to="b")
    assert (cluster.apply(FinishDelivery("t")), cluster.task.state) == ([None], TaskState.DELIVERING)
    assert Kind.TASK_COMPLETED not in [entry.kind for entry in cluster.state.history.entries]
    cluster.settle()
    edit(cluster, deliver_to="c")
    assert (cluster.task.state, cluster.settle()) == (TaskState.COMPLETED, "bc")
    assert [entry.kind for entry in cluster.state.history.entries].count(Kind.TASK_COMPLETED) == 1


def test_attempt_that_loses_its_files_twice_fails_once() -> None:
    cluster = downloaded(deliver_to="b")
    cluster.report("a", CopyState.DAMAGED)
    assert cluster.apply(FinishDelivery("t"), Complete("t", 1, RESULT)) == [None, None]
    cluster.report("a", CopyState.DAMAGED)
    assert cluster.apply(FinishDelivery("t")) == [None]
    assert (cluster.task.attempt, cluster.task.failed_attempts) == (1, 1)


@pytest.mark.parametrize("left", [CopyState.WANTED, CopyState.DAMAGED])
def test_removing_the_target_does_not_complete_a_task_without_files(left: CopyState) -> None:
    cluster = downloaded(deliver_to="b")
    cluster.report("a", left)
    spec = cluster.task.spec
    without_target = Edit("t", replace(spec, deliver_to=None), spec_hash(spec))
    assert (cluster.apply(without_target), cluster.task.state) == ([None], TaskState.DELIVERING)
    assert cluster.apply(FinishDelivery("t")) == [None]
    assert cluster.task.state is TaskState.PENDING


def test_late_edit_keeps_the_size_of_the_downloaded_files() -> None:
    cluster = downloaded(deliver_to="b")
    spec, size = cluster.task.spec, cluster.task.size
    assert cluster.apply(Edit("t", replace(spec, deliver_to="c"), spec_hash(spec), size + 1)) == [None]
    assert cluster.task.size == size


@pytest.mark.parametrize(("target", "expected"), [(None, "a"), ("a", "a"), ("c", "c")])
def test_delivery_follows_a_new_target(target: str | None, expected: str) -> None:
    cluster = downloaded(deliver_to="b")
    cluster.jobs()
    edit(cluster, deliver_to=target)
    assert (cluster.settle(), cluster.task.state) == (expected, TaskState.COMPLETED)


def test_cancel_of_a_copy_leaves_the_delivery_and_the_history_alone() -> None:
    cluster = downloaded(deliver_to="b")
    assert cluster.apply(WantCopy("t", "c", CopyJob.USER)) == [None]
    entries = cluster.state.history.seq
    assert cluster.apply(Cancel("t")) == [None]
    assert (cluster.jobs(), cluster.task.state, cluster.state.history.seq) == ("b", TaskState.DELIVERING, entries)


def test_canceled_delivery_keeps_its_files_and_resumes() -> None:
    cluster = downloaded(deliver_to="b")
    cluster.jobs()
    cluster.apply(Cancel("t"))
    assert (cluster.settle(), cluster.task.state) == ("a", TaskState.CANCELED)
    cluster.apply(Retry("t"))
    assert (cluster.settle(), cluster.task.attempt) == ("b", 1)


def test_completed_task_can_be_retried_once_its_node_is_removed() -> None:
    cluster = downloaded(node="a")
    assert cluster.apply(Retry("t"), Unregister("a"), Retry("t")) == ["invalid_transition", None, None]
    assert (cluster.task.state, cluster.task.result, cluster.task.spec.node) == (TaskState.PENDING, None, None)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, "duplicate"),
        ({"node": "a"}, "duplicate"),
        ({"node": "b"}, "t"),
        ({"deliver_to": "b"}, "t"),
        ({"tags": {"disk": "big"}}, "t"),
        ({"node": "b", "options": {"split": "1"}}, "t"),
        ({"node": "b", "options": {"user-agent": "other"}}, ""),
        ({"node": "b", "headers": ("Accept-Language: de",)}, ""),
    ],
)
def test_same_request_for_another_node_reuses_the_file(fields: dict[str, Any], expected: str) -> None:
    cluster, spec = downloaded(), TaskSpec(urls=LINK, **fields)
    cluster.apply(Submit("forced", spec), Cancel("forced"))
    [refusal] = cluster.apply(Submit("again", spec, reject_duplicate=True))
    assert (refusal or cluster.state.tasks["again"].source, cluster.state.tasks["forced"].source) == (expected, "")


def test_damaged_file_is_neither_a_duplicate_nor_a_source() -> None:
    cluster = downloaded()
    cluster.report("a", CopyState.DAMAGED)
    assert cluster.apply(Submit("again", TaskSpec(urls=LINK), reject_duplicate=True)) == [None]
    assert cluster.state.tasks["again"].source == ""


def test_merge_keeps_copies_and_their_jobs() -> None:
    cluster, merged = downloaded(deliver_to="b", copies=3), CopyCluster("d")
    cluster.jobs()
    assert not any(merged.apply(*export_commands(cluster.state, "c1")))
    assert (merged.task.state, merged.task.copies) == (TaskState.DELIVERING, cluster.task.copies)
    assert merged.settle() == "abc"


@pytest.mark.parametrize("length", [MAX_LISTED_BYTES // MAX_FILES, 1_000, 3_000])
def test_largest_reports_fit_into_a_log_entry(length: int) -> None:
    """All files have the longest number in their local names, and all texts have four bytes per character."""
    task, text = downloaded().task, "\U0001f4e6" * MAX_MESSAGE_CHARS
    files = (FileEntry("x" * length, 2**62),) * MAX_FILES
    result = Result(total_bytes=2**62, file_count=10**6, files=files, manifest="m" * 16, attempt=2**62)
    paths = (f"{'x' * length}.999999",) * MAX_FILES
    complete = attempt_completed(
        task,
        Receipt(attempt=1, result=result, folder="f" * 32, paths=paths),
        Download(gid="t", status="complete", validator="v" * (MAX_ETAG_CHARS + 100)),
    )
    assert complete.copy and complete.copy.paths
    lost = (10**6,) * MAX_LOST_FILES
    found = report(
        task, "f" * 32, CopyState.DAMAGED, paths=complete.copy.paths, damage=text, error=text, lost_files=lost
    )
    for command in (complete, found):
        proposal = Proposal(id="p" * 32, at=2**62, node="n" * 16, commands=(command,))
        assert len(msgpack.encode(proposal)) < MAX_PROPOSAL_BYTES - 1_000


def test_files_lost_before_delivery_do_not_use_up_the_only_try() -> None:
    cluster = downloaded(deliver_to="b", from_rpc=True, options={"max-tries": "1"})
    cluster.report("a", CopyState.DAMAGED)
    assert cluster.apply(FinishDelivery("t"), Assign("t", 2, "a", ""), Complete("t", 2, RESULT)) == [None] * 3
    cluster.report("a", CopyState.DAMAGED)
    assert cluster.apply(FinishDelivery("t")) == [None]
    assert cluster.task.state is TaskState.FAILED
