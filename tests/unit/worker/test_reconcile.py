"""The worker's plan, case by case. Random histories are in tests/properties."""

import msgspec
import pytest

from ariacluster.domain.task import ASSIGNED, Failure, FailureKind, Result, Seeding, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.aria2.interface import Download
from ariacluster_node.storage.interface import Receipt, StagingFolder
from ariacluster_node.worker.reconcile import (
    Action,
    AddDownload,
    DeleteStaging,
    PublishFiles,
    RemoveDownload,
    ReportCompleted,
    ReportFailed,
    ReportStarted,
    ReportTransferred,
    StartTransfer,
    StopTransfer,
    Transfer,
    batch_by_kind,
    content_hash,
    plan,
)

RESULT = Result(total_bytes=7, file_count=1)


def row(
    state: TaskState = TaskState.DOWNLOADING,
    attempt: int = 2,
    node: str | None = "a",
    *failures: Failure,
    data_node: str | None = None,
) -> Task:
    spec = TaskSpec(urls=("http://one/f",))
    task = Task(id="t", spec=spec, seq=1, state=state, node=node, attempt=attempt, created_at=0, updated_at=0)
    return msgspec.structs.replace(task, failures=failures, data_node=data_node)


def doing(status: str) -> Download:
    return Download(gid="t", status=status)


def receipt(attempt: int) -> StagingFolder:
    return StagingFolder(Receipt(attempt=attempt, result=RESULT))


def refused(attempt: int) -> StagingFolder:
    return receipt(attempt)._replace(is_rejected=True)


def failed(code: int, node: str = "a") -> Failure:
    return Failure(attempt=1, node=node, at=0, kind=FailureKind.ORIGIN, code=code)


def planned(
    task: Task | None,
    download: Download | None = None,
    attempt: int | None = None,
    staged: StagingFolder | None = None,
    transfer: Transfer | None = None,
    *,
    held: bool = False,
    full: bool = False,
) -> list[Action]:
    return plan(
        "a",
        [task] if task and task.node == "a" and task.state in ASSIGNED else [],
        {"t": download} if download else {},
        {"t": attempt} if attempt is not None else {},
        {"t": staged} if staged else {},
        {"t": task} if task else {},
        {"t": transfer} if transfer else {},
        held={"t"} if held else (),
        full=full,
    )


QUEUED = row(TaskState.QUEUED)
RUNNING = row(data_node="a")
BARE = StagingFolder(None)
EARLIER = Receipt(attempt=1, result=RESULT)
WHOLE = Receipt(attempt=2, result=RESULT)


@pytest.mark.parametrize(
    ("task", "download", "attempt", "staged", "actions"),
    [
        # desired but not running
        (QUEUED, None, None, None, [AddDownload(QUEUED, discard_existing=True)]),
        (RUNNING, None, None, BARE, [AddDownload(RUNNING, discard_existing=False)]),
        (RUNNING, None, 2, BARE, [AddDownload(RUNNING, discard_existing=False)]),
        # running
        (QUEUED, doing("waiting"), 2, BARE, []),
        (QUEUED, doing("active"), 2, BARE, [ReportStarted(QUEUED, 0)]),
        (RUNNING, doing("active"), 2, BARE, []),
        (RUNNING, doing("paused"), 2, BARE, []),
        (QUEUED, doing("complete"), 2, BARE, [PublishFiles(QUEUED)]),
        (RUNNING, doing("complete"), 2, BARE, [PublishFiles(RUNNING)]),
        (RUNNING, doing("error"), 2, BARE, [ReportFailed(RUNNING, doing("error"))]),
        (RUNNING, doing("removed"), 2, BARE, [ReportFailed(RUNNING, doing("removed"))]),
        # running for an old attempt, even if complete
        (RUNNING, doing("active"), 1, BARE, [RemoveDownload("t"), AddDownload(RUNNING, discard_existing=False)]),
        (RUNNING, doing("complete"), 1, BARE, [RemoveDownload("t"), AddDownload(RUNNING, discard_existing=False)]),
        (RUNNING, doing("complete"), None, BARE, [RemoveDownload("t"), AddDownload(RUNNING, discard_existing=False)]),
        # published already
        (RUNNING, doing("complete"), 2, receipt(2), [ReportCompleted(RUNNING, Receipt(attempt=2, result=RESULT))]),
        (RUNNING, None, None, receipt(2), [ReportCompleted(RUNNING, Receipt(attempt=2, result=RESULT))]),
        # published by an old attempt, which still counts
        (RUNNING, None, None, receipt(1), [ReportCompleted(RUNNING, EARLIER)]),
        # not accepted by the cluster: remove the download before its folder
        (RUNNING, None, None, refused(1), [DeleteStaging("t"), AddDownload(RUNNING, discard_existing=True)]),
        (
            RUNNING,
            doing("active"),
            2,
            refused(1),
            [RemoveDownload("t"), DeleteStaging("t"), AddDownload(RUNNING, discard_existing=True)],
        ),
        # published by an earlier task with this id
        (RUNNING, None, None, receipt(3), [DeleteStaging("t"), AddDownload(RUNNING, discard_existing=True)]),
        # no longer assigned to this node
        (None, doing("active"), 2, BARE, [RemoveDownload("t"), DeleteStaging("t")]),
        (None, None, None, receipt(2), [DeleteStaging("t")]),
        (row(node="b"), doing("active"), 1, BARE, [RemoveDownload("t"), DeleteStaging("t")]),
        (row(node="b"), None, None, receipt(1), [ReportCompleted(row(node="b"), EARLIER)]),
        (row(node="b"), None, None, refused(1), [DeleteStaging("t")]),
        (row(TaskState.COMPLETED, node="b"), None, None, receipt(1), [DeleteStaging("t")]),
        (row(TaskState.PENDING, 0, None), None, None, receipt(1), [DeleteStaging("t")]),
        # may resume here, so the data stays
        (row(TaskState.PAUSED, data_node="a"), doing("active"), 2, BARE, [RemoveDownload("t")]),
        (row(TaskState.PENDING, data_node="a"), None, None, BARE, []),
        (row(TaskState.FAILED, data_node="a"), None, None, BARE, []),
        # no data to resume from
        (row(TaskState.PENDING), None, None, BARE, [DeleteStaging("t")]),
        (row(TaskState.FAILED), doing("error"), 2, BARE, [RemoveDownload("t"), DeleteStaging("t")]),
        # complete, but the attempt ended before that was reported
        (
            row(TaskState.PAUSED, data_node="a"),
            None,
            None,
            receipt(2),
            [ReportCompleted(row(TaskState.PAUSED, data_node="a"), WHOLE)],
        ),
        (row(TaskState.FAILED), None, None, receipt(1), [ReportCompleted(row(TaskState.FAILED), EARLIER)]),
        (row(TaskState.PENDING, data_node="a"), None, None, refused(1), [DeleteStaging("t")]),
        # will not resume here
        (row(TaskState.CANCELED), doing("active"), 2, BARE, [RemoveDownload("t"), DeleteStaging("t")]),
        (row(TaskState.CANCELED), None, None, receipt(2), [DeleteStaging("t")]),
        # finished
        (row(TaskState.COMPLETED), doing("complete"), 2, receipt(2), [RemoveDownload("t"), DeleteStaging("t")]),
        (row(TaskState.COMPLETED), None, None, receipt(1), [DeleteStaging("t")]),
        (row(TaskState.COMPLETED), None, None, BARE, [DeleteStaging("t")]),
        (row(TaskState.COMPLETED), None, None, None, []),
    ],
)
def test_plan(
    task: Task | None,
    download: Download | None,
    attempt: int | None,
    staged: StagingFolder | None,
    actions: list[Action],
) -> None:
    assert planned(task, download, attempt, staged) == actions


@pytest.mark.parametrize(("data_node", "fresh"), [("a", False), (None, True)])
@pytest.mark.parametrize("failures", [(), (failed(6),), (failed(8),), (failed(8), failed(6, "b"))])
def test_local_data_is_used_only_if_the_state_names_this_node(
    failures: tuple[Failure, ...], data_node: str | None, fresh: bool
) -> None:
    task = row(TaskState.QUEUED, 3, "a", *failures, data_node=data_node)
    assert planned(task, staged=BARE) == [AddDownload(task, discard_existing=fresh)]
    assert planned(task) == [AddDownload(task, discard_existing=fresh)]


def coming(attempt: int = 2, *, ended: bool = False) -> Transfer:
    return Transfer(attempt=attempt, ended=ended)


AWAY = row(TaskState.QUEUED, data_node="b")
"""Assigned to this node, with its data on another one."""
TAKEN = row(TaskState.QUEUED, data_node="a")


@pytest.mark.parametrize(
    ("task", "download", "attempt", "staged", "transfer", "actions"),
    [
        # the data is fetched first, into an empty folder
        (AWAY, None, None, None, None, [StartTransfer(AWAY)]),
        (AWAY, None, None, BARE, None, [DeleteStaging("t"), StartTransfer(AWAY)]),
        (AWAY, None, None, receipt(1), None, [ReportCompleted(AWAY, EARLIER)]),
        (AWAY, None, None, refused(1), None, [DeleteStaging("t"), StartTransfer(AWAY)]),
        (AWAY, doing("active"), 1, BARE, None, [RemoveDownload("t"), DeleteStaging("t"), StartTransfer(AWAY)]),
        # nothing else happens during the transfer
        (AWAY, None, None, BARE, coming(), []),
        (AWAY, None, None, BARE, coming(ended=True), [ReportTransferred(AWAY)]),
        # data fetched for an old attempt is not reused
        (AWAY, None, None, BARE, coming(1), [StopTransfer("t"), DeleteStaging("t"), StartTransfer(AWAY)]),
        (AWAY, None, None, BARE, coming(1, ended=True), [StopTransfer("t"), DeleteStaging("t"), StartTransfer(AWAY)]),
        # the transfer is closed before aria2 gets the folder
        (TAKEN, None, None, BARE, coming(ended=True), [StopTransfer("t"), AddDownload(TAKEN, discard_existing=False)]),
        # no longer needed here
        (
            row(TaskState.PAUSED, data_node="b"),
            None,
            None,
            BARE,
            coming(),
            [StopTransfer("t"), DeleteStaging("t")],
        ),
        (None, None, None, BARE, coming(), [StopTransfer("t"), DeleteStaging("t")]),
        # the source keeps the data while the state names it
        (row(TaskState.QUEUED, 3, "b", data_node="a"), doing("active"), 2, BARE, None, [RemoveDownload("t")]),
        (row(TaskState.PENDING, 3, "b", data_node="a"), None, None, BARE, None, []),
        (row(TaskState.PAUSED, 3, "b", data_node="a"), None, None, BARE, None, []),
        (row(TaskState.FAILED, 3, "b", data_node="a"), None, None, BARE, None, []),
        (row(TaskState.QUEUED, 3, "b", data_node="b"), None, None, BARE, None, [DeleteStaging("t")]),
        (row(TaskState.QUEUED, 3, "b"), None, None, BARE, None, [DeleteStaging("t")]),
        (row(TaskState.QUEUED, 3, "b", data_node="a"), None, None, refused(2), None, [DeleteStaging("t")]),
    ],
)
def test_handoff_plan(
    task: Task | None,
    download: Download | None,
    attempt: int | None,
    staged: StagingFolder | None,
    transfer: Transfer | None,
    actions: list[Action],
) -> None:
    assert planned(task, download, attempt, staged, transfer) == actions


@pytest.mark.parametrize(
    ("task", "download", "staged", "transfer", "actions"),
    [
        (QUEUED, None, None, None, []),
        (RUNNING, doing("active"), BARE, None, [RemoveDownload("t")]),
        (RUNNING, doing("waiting"), BARE, None, [RemoveDownload("t")]),
        (RUNNING, doing("complete"), BARE, None, [PublishFiles(RUNNING)]),
        (RUNNING, doing("error"), BARE, None, [ReportFailed(RUNNING, doing("error"))]),
        (RUNNING, None, receipt(2), None, [ReportCompleted(RUNNING, Receipt(attempt=2, result=RESULT))]),
        (RUNNING, None, refused(1), None, [DeleteStaging("t")]),
        (AWAY, None, None, None, []),
        (AWAY, None, BARE, coming(), [StopTransfer("t")]),
        (AWAY, None, BARE, coming(ended=True), [ReportTransferred(AWAY)]),
    ],
)
def test_nothing_is_written_to_a_full_disk(
    task: Task,
    download: Download | None,
    staged: StagingFolder | None,
    transfer: Transfer | None,
    actions: list[Action],
) -> None:
    assert planned(task, download, 2, staged, transfer, full=True) == actions


SEEDING = Download(gid="t", status="active", seeding=True)


@pytest.mark.parametrize(
    ("task", "actions"),
    [
        (msgspec.structs.replace(row(TaskState.COMPLETED), seeding=Seeding.ACTIVE), []),
        (msgspec.structs.replace(row(TaskState.COMPLETED), seeding=Seeding.PAUSED), [RemoveDownload("t")]),
        (msgspec.structs.replace(row(TaskState.COMPLETED, node="b"), seeding=Seeding.ACTIVE), [RemoveDownload("t")]),
        (row(TaskState.COMPLETED), [RemoveDownload("t")]),
        (None, [RemoveDownload("t")]),
    ],
)
def test_torrent_stays_in_aria2_only_on_its_seeder(task: Task | None, actions: list[Action]) -> None:
    assert planned(task, SEEDING, 2, None) == actions
    assert planned(task, SEEDING, 2, None, full=True) == actions


def test_download_leaves_aria2_and_its_staging_folder_before_it_seeds() -> None:
    task = msgspec.structs.replace(row(TaskState.COMPLETED), seeding=Seeding.ACTIVE)
    assert planned(task, Download(gid="t", status="complete"), 2, receipt(2)) == [
        RemoveDownload("t"),
        DeleteStaging("t"),
    ]


@pytest.mark.parametrize("state", [TaskState.PENDING, TaskState.DOWNLOADING, TaskState.PAUSED, TaskState.FAILED])
@pytest.mark.parametrize("node", ["a", "b"])
def test_complete_download_is_published_regardless_of_its_attempt(state: TaskState, node: str) -> None:
    task = row(state, 3, node)
    whole = StagingFolder(None, content_hash=content_hash(task.spec))
    assert planned(task, staged=whole) == [PublishFiles(task)]
    other = msgspec.structs.replace(task, spec=msgspec.structs.replace(task.spec, checksum="sha-256=00"))
    assert PublishFiles(other) not in planned(other, staged=whole), "the request has changed"


def test_held_back_task_is_neither_added_nor_removed() -> None:
    assert planned(QUEUED, held=True) == []
    assert planned(RUNNING, doing("active"), 1, BARE, held=True) == [RemoveDownload("t")]
    assert planned(RUNNING, doing("active"), 2, BARE, held=True) == []
    assert planned(AWAY, held=True) == [StartTransfer(AWAY)], "aria2 is not involved"


def test_size_from_aria2_is_reported() -> None:
    active = Download(gid="t", status="active", total=77)
    assert planned(QUEUED, active, 2, BARE) == [ReportStarted(QUEUED, 77)]


def test_equal_actions_are_batched() -> None:
    """Each task's actions keep their order."""
    a, b, c = (msgspec.structs.replace(row(), id=name) for name in "abc")
    gone = DeleteStaging("x")
    actions: list[Action] = [
        RemoveDownload("a"),
        PublishFiles(c),
        RemoveDownload("b"),
        AddDownload(a, discard_existing=True),
        gone,
        AddDownload(b, discard_existing=False),
    ]
    assert batch_by_kind(actions) == [
        [
            [RemoveDownload("a"), AddDownload(a, discard_existing=True)],
            [RemoveDownload("b"), AddDownload(b, discard_existing=False)],
        ],
        [[PublishFiles(c)]],
        [[gone]],
    ]
    assert batch_by_kind([]) == []


def test_download_that_fails_between_two_polls_reports_its_start_first() -> None:
    failed = Download(gid="t", status="error", completed=5, total=9)
    assert planned(QUEUED, failed, 2, BARE, None) == [ReportStarted(QUEUED, 9)]
    assert planned(RUNNING, failed, 2, BARE, None) == [ReportFailed(RUNNING, failed)]


def test_task_with_unreachable_server_starts_only_when_data_arrives() -> None:
    unreachable = Failure(attempt=1, node="a", at=0, kind=FailureKind.UNREACHABLE, code=19)
    task = row(TaskState.QUEUED, 2, "a", unreachable)
    assert planned(task, doing("active"), 2, BARE) == []
    assert planned(task, Download(gid="t", status="active", speed=1), 2, BARE) == [ReportStarted(task, 0)]
