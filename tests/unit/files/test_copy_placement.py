"""Where finished files should end up."""

from typing import Any

import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import DRAINED_AT_START
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import CopyJob, CopyState, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.files.copy_placement import lacks_copies
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Drain,
    MarkLost,
    Pause,
    ReleaseVote,
    Retry,
    SetFolder,
    Start,
    Submit,
    Undrain,
    Unregister,
    UpdateSettings,
    WantCopy,
)
from ariacluster_node.state.delivery_rules import parse_rules, with_defaults
from tests.support.models.copy_cluster import LINK, CopyCluster

BIG = {"own_tags": {"disk": "big"}}
SHARED = {"folder_marker": "a"}


@pytest.mark.parametrize(
    ("wish", "expected"),
    [
        ({}, "a"),
        ({"deliver_to": "b"}, "b"),
        ({"deliver_to": "disk=big"}, "cd"),
        ({"deliver_to": "all"}, "abcd"),
        ({"copies": "all"}, "abcd"),
        ({"copies": 2}, "ab"),
        ({"copies": 9}, "abcd"),
        ({"deliver_to": "c", "copies": 2}, "ac"),
        ({"deliver_to": "disk=big", "copies": 2}, "cd"),
    ],
)
def test_files_end_up_where_requested(wish: dict[str, Any], expected: str) -> None:
    cluster = CopyCluster("abcdw", c=BIG, d=BIG, w={"drain_until": 0})
    cluster.download(**wish)
    assert (cluster.settle(), cluster.task.state) == (expected, TaskState.COMPLETED)
    assert cluster.jobs() == "", "the drained node is not awaited"
    assert lacks_copies(cluster.task, cluster.folders) == (wish == {"copies": 9})


@pytest.mark.parametrize("wish", [{"copies": "all"}, {"deliver_to": "all"}, {"deliver_to": "disk=big"}], ids=str)
def test_node_that_restarts_drained_is_no_longer_awaited(wish: dict[str, Any]) -> None:
    cluster = CopyCluster("abw", b=BIG, w=BIG)
    cluster.apply(Drain("w", 5))
    cluster.download(**wish)
    cluster.settle()
    assert cluster.jobs() == "w"
    cluster.apply(Drain("w", DRAINED_AT_START))
    assert cluster.jobs() == ""
    assert not lacks_copies(cluster.task, cluster.folders)


@pytest.mark.parametrize(
    ("wish", "expected"), [({"deliver_to": "b"}, "a"), ({"copies": 2}, "ac"), ({"copies": "all"}, "ac")]
)
def test_shared_folder_is_one_copy(wish: dict[str, Any], expected: str) -> None:
    cluster = CopyCluster("abc", b=SHARED)
    cluster.download(**wish)
    assert cluster.settle() == expected


@pytest.mark.parametrize("sleeper", "ab")
@pytest.mark.parametrize("suspends", [True, False])
def test_copy_on_a_sleeping_machine_is_not_missed(sleeper: str, suspends: bool) -> None:
    cluster = CopyCluster("ab")
    cluster.download(copies=2)
    cluster.settle()
    cluster.apply(ReleaseVote(sleeper, suspends))
    cluster.apply(MarkLost(sleeper, 1))
    assert lacks_copies(cluster.task, cluster.folders) is not suspends


@pytest.mark.parametrize("loss", [MarkLost("a", 1), SetFolder("a", "", True), Unregister("a")], ids=repr)
def test_copy_in_lost_folder_is_replaced(loss: MarkLost) -> None:
    cluster = CopyCluster("abc")
    cluster.download(copies=2)
    cluster.settle()
    cluster.apply(loss)
    assert lacks_copies(cluster.task, cluster.folders)
    assert cluster.settle() == "abc"
    assert not lacks_copies(cluster.task, cluster.folders)


def test_target_that_is_lost_during_the_delivery_is_replaced() -> None:
    cluster = CopyCluster("abc")
    cluster.download(deliver_to="b", copies=2)
    assert cluster.jobs() == "ab"
    cluster.apply(MarkLost("b", since=1))
    assert (cluster.settle(), cluster.task.state) == ("ac", TaskState.DELIVERING)


def test_copy_goes_to_node_with_room() -> None:
    cluster = CopyCluster("abcd")
    cluster.download(copies=3)
    cluster.free = {"b": 6, "c": 7}
    assert cluster.plan() == [WantCopy("t", "c", CopyJob.RULE)]


@pytest.mark.parametrize(("error", "jobs"), [("storage.no_room", "bc"), ("copy.source_error", "b")])
def test_failing_job_is_taken_over_unless_the_sender_fails(error: str, jobs: str) -> None:
    cluster = CopyCluster("abc")
    cluster.download(copies=2)
    assert cluster.jobs() == "b"
    cluster.report("b", CopyState.WANTED, error=error)
    assert cluster.jobs() == jobs
    cluster.report(jobs[-1], arrived=True)
    assert cluster.jobs() == ""


def test_folder_that_loses_a_file_twice_is_left_out_until_retry() -> None:
    cluster = CopyCluster("ab")
    cluster.download(copies=2)
    for number, jobs in [(1, "b"), (2, "b"), (1, "")]:
        assert cluster.settle() == "ab"
        cluster.report("b", CopyState.DAMAGED, lost_files=(number,))
        assert cluster.jobs() == jobs
    assert lacks_copies(cluster.task, cluster.folders)
    assert cluster.apply(Retry("t")) == [None]
    assert cluster.jobs() == "b"


def test_repair_comes_before_a_new_copy() -> None:
    cluster = CopyCluster("abc")
    cluster.download(copies=2)
    cluster.settle()
    cluster.report("b", CopyState.DAMAGED)
    cluster.free = {"b": 0, "c": 10**12}
    assert cluster.jobs() == "b"


def test_copies_follow_download_only_while_it_runs() -> None:
    cluster = CopyCluster("abc")
    cluster.apply(Submit("t", TaskSpec(urls=LINK, copies="all")), Assign("t", 1, "a", ""), Start("t", 1, 10**9))
    assert cluster.jobs() == "bc"
    cluster.apply(Pause("t"), Cancel("t"))
    assert cluster.jobs() == ""


def test_delivery_waits_for_all_reachable_targets_and_serves_the_others_later() -> None:
    cluster = CopyCluster("abcd", b=BIG, c=BIG, d=BIG)
    cluster.download(deliver_to="disk=big")
    cluster.apply(MarkLost("d", 1))
    assert cluster.jobs() == "bcd"
    cluster.report("b", arrived=True)
    assert (cluster.jobs(), cluster.task.state) == ("cd", TaskState.DELIVERING)
    cluster.apply(Drain("c", 1))
    assert (cluster.jobs(), cluster.task.state.value) == ("cd", "completed")
    assert cluster.settle() == "b", "the other targets can fetch it from this one"
    cluster.apply(MarkLost("d", 0), Undrain("c"))
    assert cluster.settle() == "bcd"


def test_delivery_needs_at_least_one_target() -> None:
    cluster = CopyCluster("ab")
    cluster.download(deliver_to="b")
    for loss in (MarkLost("b", 1), Unregister("b")):
        cluster.apply(loss)
        assert (cluster.settle(), cluster.task.state) == ("a", TaskState.DELIVERING)


def test_delivered_file_that_is_taken_away_does_not_return() -> None:
    cluster = CopyCluster("ab")
    cluster.download(deliver_to="all")
    cluster.settle()
    cluster.report("b", CopyState.DAMAGED, lost_files=(1,))
    assert (cluster.jobs(), cluster.task.state) == ("", TaskState.COMPLETED)


def test_delivery_waits_for_a_lost_downloader_but_not_for_lost_files() -> None:
    cluster = CopyCluster("ab")
    cluster.download(deliver_to="b")
    cluster.apply(MarkLost("a", 1))
    assert (cluster.jobs(), cluster.task.state) == ("b", TaskState.DELIVERING)
    cluster.report("a", CopyState.DAMAGED)
    assert (cluster.jobs(), cluster.task.state.value, cluster.task.result) == ("", "pending", None)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"tags": {"kind": "film"}}, ("disk=big", None)),
        ({"prefer_tags": {"kind": "backup"}}, (None, 2)),
        ({"tags": {"kind": "backup"}, "copies": 3}, (None, 3)),
        ({"tags": {"kind": "other"}}, ("b", None)),
    ],
)
def test_first_matching_rule_replaces_the_default(fields: dict[str, Any], expected: object) -> None:
    cluster = CopyCluster("ab")
    rules = "kind=film: disk=big, kind=backup: 2, kind=film: all"
    cluster.apply(UpdateSettings(ClusterSettings(deliver_to="b", delivery_rules=rules)))
    spec = with_defaults(TaskSpec(urls=LINK, **fields), cluster.state)
    assert (spec.deliver_to, spec.copies) == expected


@pytest.mark.parametrize("text", ["film: nas", "kind=film", "kind=film: nas pi"])
def test_malformed_rule_is_refused(text: str) -> None:
    with pytest.raises(InvalidInput):
        parse_rules(text)


@pytest.mark.parametrize(("copies", "expected"), [(2, "ac"), (3, "abc"), ("all", "abc")])
def test_away_laptop_is_the_last_choice_for_a_copy(copies: int | str, expected: str) -> None:
    cluster = CopyCluster("abc", b={"away": True})
    cluster.download(copies=copies)
    assert cluster.settle() == expected
