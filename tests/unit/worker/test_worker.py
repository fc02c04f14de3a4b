import asyncio
import errno
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from structlog.testing import capture_logs

from ariacluster.domain import error_codes
from ariacluster.domain.errors import AriaClusterError, NoLeader, Unavailable
from ariacluster.domain.member import NodeLimits
from ariacluster.domain.name_conflicts import Naming
from ariacluster.domain.settings import MIN_FREE, ClusterSettings
from ariacluster.domain.task import CopyState, FailureKind, FileEntry, Result, TaskState
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster.messages import to_text
from ariacluster_node.aria2 import crash_isolation
from ariacluster_node.aria2.interface import Aria2Limits, Download, ForbiddenName, Job
from ariacluster_node.gateway.errors import status_error
from ariacluster_node.raft.interface import MAX_PROPOSAL_BYTES
from ariacluster_node.state import snapshot
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    Move,
    Outcome,
    Pause,
    Proposal,
    Register,
    Release,
    Remove,
    Resume,
    Retry,
    SetFileInfo,
    SetNodeLimits,
    Start,
    Submit,
    UpdateSettings,
)
from ariacluster_node.state.state_machine import apply
from ariacluster_node.state.task_errors import MAX_ARIA2_CHARS, MAX_MESSAGE_CHARS
from ariacluster_node.storage.download_folder import unavailable
from ariacluster_node.storage.interface import PublishRequest, Receipt
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.worker import health, publish_plan, staging_index
from ariacluster_node.worker import worker as worker_module
from ariacluster_node.worker.attempt_results import aria2_crashed
from tests.support.control_file import control_file
from tests.support.fakes.site import SPEC, FakeSite, SiteNode, working
from tests.support.models.copy_cluster import report
from tests.support.single_calls import discard, publish
from tests.support.waiting import until

A, B, C = "a" * 16, "b" * 16, "c" * 16
STALE = "Released: it was not heard."


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_module, "POLL_INTERVAL_S", 0.005)
    monkeypatch.setattr(health, "CHECK_INTERVAL_S", 0.005)


@pytest.fixture
def site() -> FakeSite:
    return FakeSite()


def given(task_id: str, node: SiteNode, *, attempt: int = 1) -> list[Command]:
    """Submit a task and assign it to the node."""
    return [Submit(task_id, SPEC), Assign(task_id, attempt, node.me.id, "for the test")]


def partly(node: SiteNode, task_id: str) -> None:
    """Download part of the task."""
    node.storage.put(task_id, "file.bin", b"123")
    node.storage.put(task_id, "file.bin.aria2", control_file(10))
    node.downloader.progress(task_id, 3, 10)


def whole(node: SiteNode, task_id: str, name: str = "file.bin", data: bytes = b"12345") -> None:
    """Download all of the task."""
    node.storage.put(task_id, name, data)
    node.downloader.complete(task_id, len(data))


async def downloading(site: FakeSite, node: SiteNode, task_id: str = A) -> None:
    await site.commit(*given(task_id, node))
    await until(lambda: node.status_of(task_id)() == "downloading")


async def rounds(node: SiteNode, count: int = 3) -> None:
    """Wait for this many more polls by the worker."""
    seen, poll = 0, node.downloader.poll

    async def counted() -> dict[str, Download]:
        nonlocal seen
        seen += 1
        return await poll()

    node.downloader.poll = counted
    try:
        await until(lambda: seen > count)
    finally:
        node.downloader.poll = poll


async def test_task_is_downloaded_published_and_completed(site: FakeSite) -> None:
    [node] = await site.up("a")
    spec = TaskSpec(
        urls=("http://one/f", "http://two/f"),
        out="f",
        dir="films",
        options={"split": "4"},
        headers=("X: y",),
        checksum="md5=" + "0" * 32,
    )
    async with working(node):
        await site.commit(Submit(A, node.credentials.encrypt(spec)), Assign(A, 1, node.me.id, ""))
        await until(lambda: node.status_of(A)() == "downloading")
        [job] = node.downloader.added
        assert msgspec.structs.replace(job, reserve=None) == Job(
            gid=A,
            urls=spec.urls,
            folder=node.storage.root / ".ariacluster" / "00000000000000ee" / A / "data",
            out="f",
            options=spec.options,
            headers=spec.headers,
            checksum=spec.checksum,
            may_use_logins=True,
        )
        whole(node, A, "f")
        await until(lambda: node.status_of(A)() == "completed")
        assert node.task(A).result == Result(
            total_bytes=5, file_count=1, files=(FileEntry("films/f", 5),), folder=node.me.folder
        )
        await until(lambda: not node.storage.staging and not node.downloader.jobs)
    assert node.storage.published == {"films/f": b"12345"}
    assert node.worker.progress() == {}


async def test_events_wake_worker(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_module, "POLL_INTERVAL_S", 60.0)
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        whole(node, A)
        await until(lambda: node.status_of(A)() == "completed")
        await until(lambda: not node.downloader.jobs)


async def test_task_leaves_a_node_that_lost_its_required_tag(site: FakeSite) -> None:
    """The node makes no request, even though the cluster state still lists the tag."""
    [node] = await site.up("a")
    before = msgspec.structs.replace(node.me, own_tags={"vpn": "yes"})
    spec = msgspec.structs.replace(SPEC, tags=before.tags)
    await site.commit(Register(before))
    node.me = before
    node.renewed_worker()
    async with working(node):
        for task_id in (A, B):
            await site.commit(Submit(task_id, spec), Assign(task_id, 1, node.me.id, ""))
        await until(lambda: {node.status_of(A)(), node.status_of(B)()} == {"downloading"})
        partly(node, A)
    node.downloader.crash()
    node.downloader.restart()
    node.downloader.added.clear()
    node.origin_probe.asked.clear()
    node.me = msgspec.structs.replace(before, own_tags={})
    node.renewed_worker()
    async with working(node):
        await rounds(node)
        assert node.status_of(A)() == "downloading", "the leader would give it back"
        await site.commit(Register(node.me))
        await until(lambda: {node.status_of(A)(), node.status_of(B)()} == {"pending"})
        await rounds(node)
    assert not node.downloader.added and not node.origin_probe.asked
    task = node.task(A)
    assert (task.data_node, task.failures, to_text(task.reason)) == (node.me.id, (), "a lacks vpn=yes.")
    assert node.storage.staging, "another node fetches what is there"


async def test_task_that_is_pinned_elsewhere_does_not_begin(site: FakeSite) -> None:
    """This happens if an edit races with the assignment."""
    node, other = await site.up("ab")
    async with working(node):
        await site.commit(Submit(A, msgspec.structs.replace(SPEC, node="b")), Assign(A, 1, node.me.id, ""))
        await until(lambda: node.status_of(A)() == "pending")
        assert not node.downloader.added
        await site.commit(Assign(A, 2, other.me.id, ""))
        await rounds(node)
    assert node.status_of(A)() == "queued"


async def test_tasks_of_other_nodes_are_ignored(site: FakeSite) -> None:
    node, other = await site.up("ab")
    async with working(node):
        await site.commit(*given(A, other))
        await downloading(site, node, B)
    assert [job.gid for job in node.downloader.added] == [B]


async def test_failure_has_message_and_code(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.downloader.refuse(A, status_error(429, "origin.example", 0))
        await until(lambda: node.status_of(A)() == "pending")
    [failure] = node.task(A).failures
    assert (failure.code, failure.kind, failure.attempt) == (22, FailureKind.THROTTLED, 1)
    assert (
        to_text(failure.message)
        == "origin.example answered with an error (HTTP 429). The server asks for fewer requests."
    )


async def test_permanent_failure_ends_task(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.downloader.fail(A, 3)
        await until(lambda: node.status_of(A)() == "failed")
    assert node.task(A).reason == "failure.not_found"


async def test_long_aria2_message_is_truncated(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.downloader.fail(A, 1, "x" * MAX_PROPOSAL_BYTES)
        await until(lambda: node.status_of(A)() == "pending")
    assert MAX_ARIA2_CHARS < len(node.task(A).failures[0].message) < MAX_MESSAGE_CHARS


async def test_long_file_list_is_truncated(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        for n in range(100):
            node.storage.put(A, f"torrent/{n:03}{'ä' * 400}", b"1")
        node.downloader.complete(A, 100)
        await until(lambda: node.status_of(A)() == "completed")
    result = node.task(A).result
    assert result
    assert (result.file_count, result.total_bytes) == (100, 100)
    assert 0 < len(result.files) < 100
    assert len(node.storage.published) == 100


async def test_restarted_aria2_continues_same_attempt(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.storage.put(A, "file.bin", b"1")
        node.storage.put(A, "file.bin.aria2", b"control")
        node.downloader.crash()
        await until(lambda: node.worker.problem != "")
        assert "aria2" in node.worker.problem
        node.downloader.restart()
        await until(lambda: len(node.downloader.added) == 2)
        await until(lambda: node.worker.problem == "")
        assert node.storage.staging[A]["file.bin"] == b"1", "its bytes are there still"
        whole(node, A)
        await until(lambda: node.status_of(A)() == "completed")
    assert node.task(A).attempt == 1
    assert node.task(A).failures == ()


async def test_completion_that_a_crash_has_forgotten_is_repeated_from_receipt(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
    # The node had seen the completion and deleted the staging folder, but had not written the commit index yet.
    whole(node, A)
    await node.storage.publish_all([PublishRequest(A, 1, "", naming=Naming(added_at=node.task(A).created_at))])
    await discard(node.storage, A)
    node.downloader.crash()
    node.downloader.restart()
    node.renewed_worker()
    async with working(node):
        await until(lambda: node.status_of(A)() == "completed" and not node.storage.staging)
    assert len(node.downloader.added) == 1, "not downloaded twice"


async def test_crash_before_commit_is_repaired_from_receipt(site: FakeSite) -> None:
    [node] = await site.up("a")
    propose = node.replica.propose
    refused = False

    async def mute(commands: object, *, timeout: float = 1.0) -> list[None]:
        nonlocal refused
        refused = True
        raise NoLeader("nobody")

    async with working(node):
        await downloading(site, node)
        node.replica.propose = mute
        whole(node, A)
        await until(lambda: refused and A in node.storage.receipts)
    assert node.status_of(A)() == "downloading"
    node.replica.propose = propose
    node.downloader.crash()
    node.downloader.restart()
    node.renewed_worker()
    async with working(node):
        await until(lambda: node.status_of(A)() == "completed")
        await until(lambda: not node.storage.staging)
    assert len(node.downloader.added) == 1, "not downloaded twice"
    assert node.storage.published == {"file.bin": b"12345"}


async def test_superseded_attempt_is_stopped(site: FakeSite) -> None:
    node, other = await site.up("ab")
    async with working(node):
        await downloading(site, node)
        with capture_logs() as known:
            await site.commit(Release(A, 1, STALE), Assign(A, 2, other.me.id, ""))
            await until(lambda: not node.downloader.jobs and A in node.worker.spares)
            await site.commit(Cancel(A))
            await until(lambda: not node.storage.staging)
        await rounds(node)
    assert node.task(A).node == other.me.id
    assert len(node.downloader.added) == 1
    [stopped] = [line for line in known if line["event"] == "download stopped"]
    assert (stopped["task"], stopped["reason"]) == (A, "assigned to another node")


async def cut_off_and_whole(site: FakeSite, node: SiteNode, other: SiteNode) -> None:
    """Let a partitioned node finish and publish a task that the cluster has reassigned."""
    await downloading(site, node)
    site.consensus.cut(node.me.id)
    whole(node, A)
    await until(lambda: node.storage.published != {})
    await site.commit(Release(A, 1, STALE), Assign(A, 2, other.me.id, ""))


async def test_file_of_superseded_attempt_completes_task(site: FakeSite) -> None:
    other, node, _ = await site.up("abc")
    async with working(node):
        await cut_off_and_whole(site, node, other)
        site.consensus.heal(node.me.id)
        await until(lambda: not node.storage.staging)
    assert (node.task(A).state, node.task(A).node) == (TaskState.COMPLETED, node.me.id)
    assert node.storage.published == {"file.bin": b"12345"}


async def test_file_changed_by_user_does_not_complete_task(site: FakeSite) -> None:
    other, node, _ = await site.up("abc")
    async with working(node):
        await cut_off_and_whole(site, node, other)
        node.storage.published["file.bin"] = b"my own version"
        site.consensus.heal(node.me.id)
        await until(lambda: not node.storage.staging)
    assert (node.task(A).state, node.task(A).node) == (TaskState.QUEUED, other.me.id)
    assert node.storage.published == {"file.bin": b"my own version"}


async def test_second_copy_stays_if_task_completed_elsewhere(site: FakeSite) -> None:
    other, node, _ = await site.up("abc")
    async with working(node):
        await cut_off_and_whole(site, node, other)
        await site.commit(Complete(A, 2, Result(total_bytes=5, file_count=1)))
        site.consensus.heal(node.me.id)
        await until(lambda: not node.storage.staging)
    assert (node.task(A).state, node.task(A).node) == (TaskState.COMPLETED, other.me.id)
    assert node.storage.published == {"file.bin": b"12345"}


async def test_receipt_of_older_attempt_completes_task(site: FakeSite) -> None:
    [node] = await site.up("a")
    await site.commit(*given(A, node), Release(A, 1, STALE), Assign(A, 2, node.me.id, ""))
    await node.storage.open(A, discard_existing=True)
    node.storage.put(A, "file.bin", b"old")
    await publish(node.storage, A, 1, "")
    async with working(node):
        await until(lambda: node.status_of(A)() == "completed")
    assert not node.downloader.added
    assert node.storage.published == {"file.bin": b"old"}


@pytest.mark.parametrize(("word", "state"), [(Cancel, "canceled"), (Remove, "gone")])
async def test_removed_task_leaves_no_files(site: FakeSite, word: type[Cancel | Remove], state: str) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.storage.put(A, "file.bin", b"1")
        await site.commit(word(A))
        await until(lambda: not node.downloader.jobs and not node.storage.staging)
    assert node.status_of(A)() == state


async def test_lost_files_are_not_reported_again_from_their_staging_folder(site: FakeSite) -> None:
    """The folder outlives the download while a torrent seeds."""
    [node] = await site.up("a")
    await site.commit(*given(A, node))
    await node.storage.open(A, discard_existing=True)
    node.storage.put(A, "file.bin", b"1")
    [receipt] = await node.storage.publish_all([PublishRequest(A, 1, "")])
    assert isinstance(receipt, Receipt)
    await site.commit(Complete(A, 1, receipt.result))
    node.storage.published.clear()
    await site.commit(report(node.task(A), node.me.id, CopyState.DAMAGED), Retry(A))
    async with working(node):
        await until(lambda: not node.storage.staging)
    assert node.status_of(A)() == "pending"


async def test_paused_task_resumes_with_its_bytes(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.storage.put(A, "file.bin", b"1")
        node.storage.put(A, "file.bin.aria2", b"control")
        await site.commit(Pause(A))
        await until(lambda: not node.downloader.jobs)
        await rounds(node)
        assert node.storage.staging[A]["file.bin"] == b"1"
        await site.commit(Resume(A), Assign(A, 2, node.me.id, ""))
        await until(lambda: A in node.downloader.jobs)
        assert node.storage.staging[A]["file.bin"] == b"1"


async def test_useless_partial_file_is_not_resumed(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.storage.put(A, "file.bin", b"1")
        node.storage.put(A, "file.bin.aria2", b"control")
        node.downloader.fail(A, 32, "checksum")
        await until(lambda: node.status_of(A)() == "pending")
        await site.commit(Assign(A, 2, node.me.id, ""))
        await until(lambda: len(node.downloader.added) == 2)
        assert node.storage.staging[A] == {}


async def test_staging_error_is_blamed_on_node(site: FakeSite) -> None:
    [node] = await site.up("a")
    node.storage.refusal = "The disk is full."
    async with working(node):
        await site.commit(*given(A, node))
        await until(lambda: node.status_of(A)() == "pending")
    [failure] = node.task(A).failures
    assert (failure.kind, failure.code, failure.message) == (FailureKind.NODE, 17, "The disk is full.")
    assert node.downloader.added == []


async def test_publishing_error_is_blamed_on_node(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.storage.refusal = "The folder is not writable."
        whole(node, A)
        await until(lambda: node.status_of(A)() == "pending")
        assert node.downloader.removed == [A]
    [failure] = node.task(A).failures
    assert (failure.kind, failure.message) == (FailureKind.NODE, "The folder is not writable.")


async def test_option_refused_by_aria2_fails_task(site: FakeSite) -> None:
    [node] = await site.up("a")
    node.downloader.refusal = "We encountered a problem while processing the option '--split'."
    async with working(node):
        await site.commit(*given(A, node))
        await until(lambda: node.status_of(A)() == "failed")
    [failure] = node.task(A).failures
    assert (failure.kind, failure.code) == (FailureKind.CONTENT, 28)
    assert "'--split'" in node.task(A).reason


async def test_name_that_the_system_forbids_is_left_to_another_node(site: FakeSite) -> None:
    [node] = await site.up("a")

    async def refuse(jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        return [ForbiddenName("engine.metalink_magnet") for _ in jobs]

    node.downloader.add_all = refuse
    async with working(node):
        await site.commit(*given(A, node))
        await until(lambda: bool(node.task(A).failures))
    assert (node.task(A).state, node.task(A).failures[0].kind) == (TaskState.PENDING, FailureKind.NODE)


async def test_failing_task_does_not_stop_others(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node, B)
        node.downloader.refusal = "no"
        await site.commit(*given(A, node))
        whole(node, B)
        await until(lambda: (node.status_of(A)(), node.status_of(B)()) == ("failed", "completed"))


async def test_nothing_is_deleted_before_state_is_ready(site: FakeSite) -> None:
    """A stale state lacks the newest tasks, so their data would be deleted."""
    [node] = await site.up("a")
    await site.commit(*given(A, node), Start(A, 1))
    for task_id in (A, B):
        await node.storage.open(task_id, discard_existing=True)
        node.storage.put(task_id, "file.bin", b"1")
        node.storage.put(task_id, "file.bin.aria2", b"control")
    node.consensus._ready = False
    async with working(node):
        await rounds(node)
        assert set(node.storage.staging) == {A, B}
        assert node.downloader.added == []
        node.consensus._ready = True
        await until(lambda: set(node.storage.staging) == {A})
        await until(lambda: node.status_of(A)() == "downloading")
    assert node.storage.staging[A]["file.bin"] == b"1"


async def test_problem_is_reported_until_solved(site: FakeSite) -> None:
    [node] = await site.up("a")
    assert node.worker.problem, "a node takes no tasks before its first check"
    async with working(node):
        await until(lambda: node.worker.problem == "")
        node.storage.folder_problem = "The download folder is gone."
        await until(lambda: node.worker.problem == "The download folder is gone.")
        await site.commit(*given(A, node))
        await rounds(node)
        assert node.status_of(A)() == "queued", "a node problem fails no task"
        assert node.downloader.added == []
        node.storage.folder_problem = ""
        await until(lambda: node.status_of(A)() == "downloading")
        assert node.worker.problem == ""


async def test_progress_has_attempt_and_bytes(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.downloader.progress(A, 30, 100, speed=7, connections=2)
        await until(lambda: node.worker.progress()[A].completed == 30)
        progress = node.worker.progress()[A]
        assert (progress.attempt, progress.total, progress.speed) == (1, 100, 7)
        assert (progress.connections, progress.active) == (2, True)
        node.downloader.crash()
        await until(lambda: node.worker.progress() == {})


async def test_time_to_repeat_a_download_ignores_the_speed_of_an_earlier_burst(site: FakeSite) -> None:
    [node] = await site.up("a")
    node.worker._aria2.clock = site.clock.monotonic
    async with working(node):
        await downloading(site, node)
        node.downloader.progress(A, 690, 1000, speed=69)
        await until(lambda: node.worker.progress()[A].completed == 690)
        assert node.worker.progress()[A].repeat_s is None
        node.downloader._set(A, is_repeatable=True)
        await until(lambda: node.worker.progress()[A].repeat_s == 10)
        node.downloader.progress(A, 700, 1000, speed=69)
        site.clock.advance(1)
        await until(lambda: node.worker.progress()[A].repeat_s == pytest.approx(70))


async def test_failed_report_is_repeated(site: FakeSite) -> None:
    node, *_ = await site.up("ab")
    async with working(node):
        await downloading(site, node)
        site.consensus.full = True
        node.downloader.fail(A, 1)
        await rounds(node)
        assert node.status_of(A)() == "downloading"
        site.consensus.full = False
        await until(lambda: node.status_of(A)() == "pending")
    assert len(node.task(A).failures) == 1


async def test_retried_task_is_published_beside_old_file(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        await site.commit(Cancel(A), Retry(A), Assign(A, 2, node.me.id, ""))
        await until(lambda: len(node.downloader.added) == 2)
        await until(lambda: node.status_of(A)() == "downloading")
        whole(node, A)
        await until(lambda: node.status_of(A)() == "completed")
    assert node.task(A).attempt == 2


async def test_result_of_a_standalone_attempt_does_not_complete_the_attempt_of_another_node(site: FakeSite) -> None:
    nas, laptop = await site.up("ab")
    await site.commit(Submit(A, SPEC))
    local = snapshot.restore(snapshot.parts(snapshot.take(laptop.replica.state)))
    await site.commit(Assign(A, 1, nas.me.id, ""))
    apply(local, Proposal(id="alone", at=1, node=laptop.me.id, commands=(Assign(A, 1, laptop.me.id, ""),)))
    laptop.replica.use_local(local)

    async def return_before_the_result(proposal: Proposal) -> tuple[Outcome, ...] | None:
        if not any(isinstance(command, Complete) for command in proposal.commands):
            return apply(local, proposal).outcomes
        laptop.replica.use_committed()
        return None

    laptop.replica.fallback = Mock(apply=return_before_the_result)
    async with working(laptop):
        await until(lambda: bool(laptop.downloader.added))
        whole(laptop, A)
        await until(lambda: nas.task(A).state is TaskState.COMPLETED)
    assert [copy.folder for copy in nas.task(A).copies] == [laptop.me.folder]


async def test_receipt_never_deletes_published_files(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        whole(node, A)
        await until(lambda: node.status_of(A)() == "completed" and not node.storage.staging)
    # The crash came between the commit and the cleanup.
    node.storage.staging[A] = {}
    node.storage._moved[A] = {"file.bin": b"12345"}
    result = node.task(A).result
    assert result
    node.storage.receipts[A] = Receipt(attempt=1, result=result)
    node.renewed_worker()
    async with working(node):
        await until(lambda: not node.storage.staging)
    assert node.storage.published == {"file.bin": b"12345"}


async def test_worker_continues_after_aria2_error(site: FakeSite) -> None:
    [node] = await site.up("a")
    add_all, failed = node.downloader.add_all, False

    async def broken(jobs: Sequence[Job]) -> list[AriaClusterError | None]:
        nonlocal failed
        if not failed:
            failed = True
            return [Unavailable("aria2 has just died") for _ in jobs]
        return await add_all(jobs)

    node.downloader.add_all = broken
    async with background_tasks(node.worker.run()):
        await site.commit(*given(A, node), Register(node.me))
        await until(lambda: node.status_of(A)() == "downloading")
    assert failed
    assert node.task(A).attempt == 1


# -- disk space and folder problems -------------------------------------------------------------------------------


def disk(node: SiteNode, free: int) -> None:
    node.machine.now = msgspec.structs.replace(node.machine.now, disk_free=free)


async def test_low_disk_evacuates_and_full_disk_stops_downloads(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        partly(node, A)
        await until(lambda: node.task(A).size == 10)
        disk(node, MIN_FREE - 1)
        await until(lambda: node.worker.evacuate)
        assert node.worker.problem == ""
        assert A in node.downloader.jobs, "running downloads continue"
        disk(node, MIN_FREE // 4)
        await until(lambda: not node.downloader.jobs)
        assert node.worker.problem.startswith("health.disk ")
        assert node.storage.staging[A]["file.bin"] == b"123"
        disk(node, MIN_FREE - 1)
        await rounds(node)
        assert node.downloader.jobs == {}, "not before `min_free` is free again"
        disk(node, MIN_FREE)
        await until(lambda: A in node.downloader.jobs)
        assert (node.worker.evacuate, node.worker.problem) == (True, "")
        disk(node, 2 * MIN_FREE)
        await until(lambda: not node.worker.evacuate)
    assert node.storage.staging[A]["file.bin"] == b"123"
    assert node.task(A).attempt == 1


async def test_full_disk_is_measured_at_once_after_partial_data_is_deleted(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        disk(node, 0)
        await until(lambda: not node.downloader.jobs)
        monkeypatch.setattr(worker_module, "POLL_INTERVAL_S", 60.0)
        monkeypatch.setattr(health, "CHECK_INTERVAL_S", 60.0)
        disk(node, 2 * MIN_FREE)
        await site.commit(Cancel(A))
        await until(lambda: not node.worker.problem)


async def test_minimum_free_space_is_cluster_setting(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        disk(node, 5000)
        await until(lambda: node.worker.evacuate)
        await site.commit(UpdateSettings(ClusterSettings(min_free=4000)))
        await until(lambda: not node.worker.evacuate)


async def test_lasting_problem_evacuates_node(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "EVACUATE_AFTER_S", 0.1)
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.downloader.crash()
        await until(lambda: node.worker.problem != "")
        assert not node.worker.evacuate
        await until(lambda: node.worker.evacuate)
        node.downloader.restart()
        await until(lambda: not node.worker.evacuate)


async def test_moved_task_is_dropped_despite_folder_problem(site: FakeSite) -> None:
    node, other = await site.up("ab")
    async with working(node):
        await downloading(site, node)
        node.storage.folder_problem = "The download folder is not writable."
        await until(lambda: node.worker.problem != "")
        await site.commit(Move(A, 2, other.me.id, "", transfer=True))
        await until(lambda: not node.downloader.jobs)
        assert not node.worker.writes(A)


async def test_folder_problem_stops_downloads_and_keeps_bytes(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        partly(node, A)
        node.storage.folder_problem = node.storage.refusal = "The download folder is not the folder it was."
        await until(lambda: not node.downloader.jobs)
        await rounds(node)
        assert (node.status_of(A)(), node.downloader.jobs) == ("downloading", {})
        node.storage.folder_problem = node.storage.refusal = ""
        await until(lambda: A in node.downloader.jobs)
    assert node.storage.staging[A]["file.bin"] == b"123"
    assert (node.task(A).attempt, node.task(A).failures) == (1, ())


async def test_new_task_is_not_blamed_for_missing_folder(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await until(lambda: node.worker.problem == "")
        node.storage.folder_problem = node.storage.refusal = "The download folder is not the folder it was."
        await site.commit(*given(A, node))
        await until(lambda: node.worker.problem != "")
        await rounds(node)
        node.storage.folder_problem = node.storage.refusal = ""
        await until(lambda: node.status_of(A)() == "downloading")
    assert (node.task(A).attempt, node.task(A).failures) == (1, ())


async def test_complete_download_is_published_despite_folder_problem(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.storage.folder_problem = "Its permissions are odd."
        whole(node, A)
        await until(lambda: node.status_of(A)() == "completed")


async def test_folder_problem_is_not_blamed_on_task(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.storage.folder_problem = "The download folder is gone."
        node.downloader.fail(A, 16, "Failed to open the file")  # before the next folder check
        await until(lambda: not node.downloader.jobs)
        await rounds(node)
        assert node.status_of(A)() == "downloading"
        node.storage.folder_problem = ""
        await until(lambda: A in node.downloader.jobs)
    assert node.task(A).failures == ()


async def test_complete_download_is_published_when_disk_recovers(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.storage.folder_problem = node.storage.refusal = "The folder is not writable."
        whole(node, A)
        await until(lambda: node.worker.problem != "")
        await rounds(node)
        assert node.status_of(A)() == "downloading", "it is complete and can wait"
        node.storage.folder_problem = node.storage.refusal = ""
        await until(lambda: node.status_of(A)() == "completed")


async def test_folders_stay_while_aria2_may_run(site: FakeSite) -> None:
    """An unresponsive aria2c that has not exited may still be writing."""
    node, other = await site.up("ab")
    async with working(node):
        await downloading(site, node)
        node.downloader.crash()
        node.downloader.crash_count -= 1
        await until(lambda: node.worker.problem != "")
        await site.commit(Release(A, 1, STALE), Assign(A, 2, other.me.id, ""), Cancel(A))
        await rounds(node)
        assert A in node.storage.staging
        assert node.worker.writes(A)
        node.downloader.crash_count += 1
        await until(lambda: A not in node.storage.staging)
        assert not node.worker.writes(A)


async def test_one_error_does_not_stop_round(site: FakeSite) -> None:
    [node] = await site.up("a")
    discard_all = node.storage.discard_all

    async def refused(task_ids: Sequence[str]) -> list[Unavailable | None]:
        refusal = Unavailable("The disk does not want to.")
        return [refusal if task_id == A else (await discard_all([task_id]))[0] for task_id in task_ids]

    async with working(node):
        await downloading(site, node, A)
        await downloading(site, node, B)
        node.storage.discard_all = refused
        await site.commit(Cancel(A), Cancel(B))
        await until(lambda: B not in node.storage.staging)
        await downloading(site, node, C)
        assert A in node.storage.staging
        node.storage.discard_all = discard_all
        await until(lambda: A not in node.storage.staging)


# -- limits -------------------------------------------------------------------------------------------------------


async def test_slots_and_limits_come_from_state(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await until(lambda: node.downloader.limits == Aria2Limits(slots=2))
        await site.commit(SetNodeLimits(node.me.id, NodeLimits(slots=7, download_limit=1000, upload_limit=10)))
        await until(lambda: node.downloader.limits == Aria2Limits(slots=7, download_limit=1000, upload_limit=10))
        await site.commit(SetNodeLimits(node.me.id, NodeLimits(slots=0)))
        await until(lambda: node.downloader.limits == Aria2Limits(slots=1))


# -- origin checks ------------------------------------------------------------------------------------------------


async def resumed(site: FakeSite, node: SiteNode, size: int, validator: str = '"1"') -> None:
    """Start a task with a file of that size, pause it, and assign it to the same node again."""
    await site.commit(Submit(A, SPEC), SetFileInfo(A, size, validator), Assign(A, 1, node.me.id, ""))
    await until(lambda: node.status_of(A)() == "downloading")
    partly(node, A)
    await site.commit(Pause(A))
    await until(lambda: not node.downloader.jobs)
    await site.commit(Resume(A), Assign(A, 2, node.me.id, ""))


async def test_partial_file_is_resumed_without_asking_its_server(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await resumed(site, node, 10)
        await until(lambda: A in node.downloader.jobs and node.status_of(A)() == "downloading")
    assert (node.storage.staging[A]["file.bin"], node.origin_probe.asked) == (b"123", [])


async def test_partial_file_of_another_version_is_dropped_without_a_failure(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await resumed(site, node, 10)
        await until(lambda: A in node.downloader.jobs and node.status_of(A)() == "downloading")
        node.downloader.fail(A, error_codes.FILE_CHANGED)
        await until(lambda: node.status_of(A)() == "pending" and A not in node.storage.staging)
    assert (node.task(A).failures, node.task(A).not_before) == ((), 0)


async def test_file_that_does_not_fit_beside_another_is_given_back(site: FakeSite) -> None:
    """The servers respond only after the downloads were reported as started."""
    [node] = await site.up("a")
    size = node.machine.now.disk_free * 2 // 3
    async with working(node):
        await downloading(site, node, A)
        await downloading(site, node, B)
        node.downloader.progress(A, 1, size)
        node.downloader.progress(B, 1, size)
        await until(lambda: node.status_of(B)() == "pending")
    assert (node.task(B).size, node.task(B).data_node, node.task(B).failures) == (size, None, ())
    assert node.task(B).needed_space == ((node.me.id, size),)
    assert (node.status_of(A)(), node.origin_probe.asked) == ("downloading", [])


async def test_aria2_reports_size_at_start(site: FakeSite) -> None:
    [node] = await site.up("a")
    node.downloader.on_add = lambda job: node.downloader.progress(job.gid, 0, 77)
    async with working(node):
        await downloading(site, node)
    assert node.task(A).size == 77


async def test_growing_size_is_reported_in_steps(site: FakeSite) -> None:
    """At first, a magnet link has the size of its metadata."""
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        for total, known in ((20, 20), (21, 20), (5000, 5000), (3000, 5000)):
            node.downloader.progress(A, 1, total)
            await rounds(node)
            assert node.task(A).size == known
    assert len(node.downloader.added) == 1


async def test_document_size_differs_from_its_content(site: FakeSite) -> None:
    [node] = await site.up("a")
    spec = TaskSpec(urls=("http://origin/x.torrent?key=1",))
    async with working(node):
        await site.commit(Submit(A, spec), SetFileInfo(A, 10), Assign(A, 1, node.me.id, ""))
        await until(lambda: node.status_of(A)() == "downloading")
        partly(node, A)
        await site.commit(Pause(A))
        await until(lambda: not node.downloader.jobs)
        node.downloader.on_add = lambda job: node.downloader.progress(job.gid, 3, 5000)
        await site.commit(Resume(A), Assign(A, 2, node.me.id, ""))
        await until(lambda: node.status_of(A)() == "downloading")
    assert len(node.downloader.added) == 2
    assert node.storage.staging[A]["file.bin"] == b"123"


@pytest.mark.parametrize("not_before", [10_000, 90_000])
async def test_retry_after_of_server_is_reported(site: FakeSite, not_before: int) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.downloader.fail(A, error_codes.OVERLOADED, retry_after=not_before)
        await until(lambda: node.status_of(A)() == "pending")
    assert node.task(A).not_before == site.clock.now() + not_before
    assert node.task(A).failed_attempts == 0
    assert [origin.until for origin in node.replica.state.holds.values()] == [site.clock.now() + not_before]


async def test_missing_retry_after_uses_default_delay(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.downloader.fail(A, 29)
        await until(lambda: node.status_of(A)() == "pending")
    assert node.task(A).failed_attempts == 0
    assert 0 < node.task(A).not_before - site.clock.now() < 10_000


# -- aria2c crashes -----------------------------------------------------------------------------------------------


def crash_on(node: SiteNode, task_id: str) -> None:
    """Crash and restart aria2c whenever it runs that task."""
    loop = asyncio.get_running_loop()

    def strike() -> None:
        if task_id in node.downloader.jobs:
            node.downloader.crash()
            loop.call_later(0.02, node.downloader.restart)

    def added(job: Job) -> None:
        if job.gid == task_id:
            loop.call_later(0.02, strike)

    node.downloader.on_add = added


@pytest.mark.parametrize("culprit", [A, B, C])
async def test_task_that_crashes_aria2_is_found(site: FakeSite, monkeypatch: pytest.MonkeyPatch, culprit: str) -> None:
    monkeypatch.setattr(crash_isolation, "ISOLATION_S", 0.1)
    [node] = await site.up("a")
    crash_on(node, culprit)
    others = [task_id for task_id in (A, B, C) if task_id != culprit]
    async with working(node):
        await site.commit(*given(A, node), *given(B, node), *given(C, node))
        await until(lambda: node.status_of(culprit)() == "pending")
        await until(lambda: set(node.downloader.jobs) == set(others))
    [failure] = node.task(culprit).failures
    assert (failure.kind, failure.code) == (FailureKind.NODE, 0)
    assert failure.message.startswith("failure.crashes ")
    for task_id in others:
        assert node.task(task_id).failures == ()
        assert node.task(task_id).assigned_to == node.me.id
    assert node.downloader.crash_count < 9


async def test_task_that_crashes_aria2_in_two_attempts_fails(site: FakeSite) -> None:
    [node] = await site.up("a")
    crash_on(node, A)
    async with working(node):
        await site.commit(*given(A, node))
        await until(lambda: node.status_of(A)() == "pending")
        await site.commit(Assign(A, 2, node.me.id, ""))
        await until(lambda: len(node.task(A).failures) == 2)
    assert node.status_of(A)() == "failed"


async def test_task_that_failed_by_crashes_keeps_its_partial_data(site: FakeSite) -> None:
    [node] = await site.up("a")
    await site.commit(*given(A, node), Start(A, 1))
    await site.commit(aria2_crashed(node.task(A), 3), Assign(A, 2, node.me.id, ""))
    await site.commit(aria2_crashed(node.task(A), 3))
    assert (node.status_of(A)(), node.task(A).data_node) == ("failed", node.me.id)


async def test_single_crash_blames_no_task(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(crash_isolation, "ISOLATION_S", 0.1)
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node, A)
        await downloading(site, node, B)
        for _ in range(2):
            node.downloader.crash()
            await until(lambda: node.worker.problem != "")
            node.downloader.restart()
            await until(lambda: A in node.downloader.jobs)
        assert B not in node.downloader.jobs, "one after the other"
        await until(lambda: set(node.downloader.jobs) == {A, B})
    assert node.task(A).failures == node.task(B).failures == ()


# -- the rest -----------------------------------------------------------------------------------------------------


async def test_missing_staging_folder_is_noticed(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        await downloading(site, node, B)
        del node.storage.staging[A]
        await rounds(node)
        assert len(node.downloader.added) == 2, "it does not scan constantly"
        monkeypatch.setattr(staging_index, "RESCAN_INTERVAL_S", 0.01)
        await until(lambda: A in node.storage.staging and A in node.downloader.jobs)
        await rounds(node)
    assert [job.gid for job in node.downloader.added] == [A, B, A]


async def test_abandoned_staging_folder_is_deleted(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(staging_index, "RESCAN_INTERVAL_S", 0.01)
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        await node.storage.open(B, discard_existing=True)
        await until(lambda: set(node.storage.staging) == {A})


async def test_task_reassigned_during_round_is_not_started(site: FakeSite) -> None:
    """Another node may already be reading its data."""
    node, other = await site.up("ab")
    open_folder = node.storage.open

    async def slow(task_id: str, *, discard_existing: bool, dir: str = "") -> Path:
        if task_id == A:
            await site.commit(Move(A, 2, other.me.id, ""), Move(B, 2, other.me.id, ""))
        return await open_folder(task_id, discard_existing=discard_existing, dir=dir)

    node.storage.open = slow
    async with working(node):
        await site.commit(*given(A, node), *given(B, node))
        await until(lambda: not node.storage.staging and node.task(B).attempt == 2)
        await rounds(node)
    assert node.downloader.added == []


async def test_urgent_task_overtakes_without_removing_downloads(site: FakeSite) -> None:
    """aria2 may start a waiting download at any moment, and its link may work only once."""
    [node] = await site.up("a")

    async def has_overtaken() -> bool:
        return list(await node.downloader.poll()) == [A, C, B]

    async with working(node):
        await site.commit(UpdateSettings(ClusterSettings(slots=1)))
        await until(lambda: node.downloader.slots == 1)
        await site.commit(*given(A, node), *given(B, node))
        await until(lambda: B in node.downloader.jobs)
        await site.commit(
            Submit(C, msgspec.structs.replace(SPEC, priority=Priority.URGENT)), Assign(C, 1, node.me.id, "")
        )
        await until(has_overtaken, "the urgent task is next")
    assert [job.gid for job in node.downloader.added] == [A, B, C]


async def test_urgent_task_overtakes_in_the_round_that_adds_it(site: FakeSite) -> None:
    """The next poll may be a second away, and aria2 may free a slot before that."""
    [node] = await site.up("a")
    poll, orders = node.downloader.poll, []

    async def recorded() -> dict[str, Download]:
        downloads = await poll()
        if C in downloads:
            orders.append(list(downloads))
        return downloads

    node.downloader.poll = recorded
    async with working(node):
        await site.commit(UpdateSettings(ClusterSettings(slots=1)))
        await until(lambda: node.downloader.slots == 1)
        await site.commit(*given(A, node), *given(B, node))
        await until(lambda: B in node.downloader.jobs)
        urgent = msgspec.structs.replace(SPEC, priority=Priority.URGENT)
        await site.commit(Submit(C, urgent), Assign(C, 1, node.me.id, ""))
        await until(lambda: orders, "a poll has found the urgent task")
    assert orders[0] == [A, C, B]


async def test_address_change_restarts_only_downloads_that_stop_moving(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        await site.commit(Submit(B, SPEC), Assign(B, 1, node.me.id, ""))
        await until(lambda: node.status_of(B)() == "downloading")
        node.downloader.progress(B, 10, 100, speed=5)
        await site.commit(Register(msgspec.structs.replace(node.me, address="10.9.9.9")))
        await until(lambda: len(node.downloader.added) == 3)
    assert [job.gid for job in node.downloader.added] == [A, B, A]


async def test_connection_limit_reaches_aria2(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await site.commit(Submit(A, SPEC), Assign(A, 1, node.me.id, "", connections=3))
        await until(lambda: node.status_of(A)() == "downloading")
    assert node.downloader.added[0].connections == 3


async def test_completion_rate_is_measured(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        assert node.worker.completion_rate == 0.0
        await downloading(site, node, A)
        whole(node, A)
        await until(lambda: node.status_of(A)() == "completed" and node.worker.completion_rate > 0)
        assert node.worker.completion_rate < 1


async def test_downloads_that_end_together_are_reported_together(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Small files share a round's calls to the disk, aria2 and the log."""
    monkeypatch.setattr(worker_module, "POLL_INTERVAL_S", 60.0)
    [node] = await site.up("a")
    ids = [f"{number:016x}" for number in range(20)]
    wanted: dict[str, list[int]] = {}

    def counted(owner: object, name: str) -> None:
        real = getattr(owner, name)

        async def call(jobs: list[object]) -> object:
            wanted.setdefault(name, []).append(len(jobs))
            return await real(jobs)

        setattr(owner, name, call)

    for name in ("open_all", "publish_all", "discard_all"):
        counted(node.storage, name)
    for name in ("add_all", "remove_all"):
        counted(node.downloader, name)
    async with working(node):
        await site.commit(*(command for id in ids for command in given(id, node)))
        await until(lambda: len(node.downloader.jobs) == len(ids))
        begun = site.consensus.last
        for id in ids:
            whole(node, id, f"{id}.bin")
        await until(lambda: not node.storage.staging and not node.downloader.jobs)
        assert all(node.status_of(id)() == "completed" for id in ids)
    assert sum(wanted["publish_all"]) == sum(wanted["open_all"]) == sum(wanted["discard_all"]) == 20
    assert max(map(len, wanted.values())) <= 3
    assert site.consensus.last - begun <= 3


async def test_large_file_is_flushed_in_background(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish_plan, "SMALL_FILE_BYTES", 4)
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node, A)
        await downloading(site, node, B)
        node.storage.disk.clear()
        whole(node, A, "large.bin", b"12345")
        await rounds(node)
        whole(node, B, "small.bin", b"123")
        await until(lambda: node.status_of(B)() == "completed")
        await downloading(site, node, C)
        assert node.status_of(A)() == "downloading"
        assert set(node.storage.published) == {"small.bin"}
        node.storage.disk.set()
        await until(lambda: node.status_of(A)() == "completed")
    assert set(node.storage.published) == {"small.bin", "large.bin"}


async def test_flush_error_is_reported_at_publishing(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish_plan, "SMALL_FILE_BYTES", 4)
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        node.storage.refusal = "The disk is broken."
        whole(node, A)
        await until(lambda: bool(node.task(A).failures))
        assert node.task(A).failures[-1].message == "The disk is broken."


async def test_failed_publication_does_not_block_others(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await site.commit(*given(A, node), *given(B, node), *given(C, node))
        await until(lambda: len(node.downloader.jobs) == 3)
        node.downloader.complete(B, 5)  # without a file
        whole(node, A, "a.bin")
        whole(node, C, "c.bin")
        await until(lambda: node.status_of(A)() == node.status_of(C)() == "completed" and bool(node.task(B).failures))
    assert set(node.storage.published) == {"a.bin", "c.bin"}


async def test_failed_publications_leave_aria2_together(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker doesn't wait for a slow aria2 once per file."""
    monkeypatch.setattr(worker_module, "POLL_INTERVAL_S", 60.0)
    [node] = await site.up("a")
    ids = [f"{number:016x}" for number in range(20)]
    wanted: list[int] = []
    real = node.downloader.remove_all

    async def remove_all(gids: Sequence[str]) -> list[AriaClusterError | None]:
        wanted.append(len(gids))
        return await real(gids)

    async with working(node):
        await site.commit(*(command for id in ids for command in given(id, node)))
        await until(lambda: len(node.downloader.jobs) == len(ids))
        monkeypatch.setattr(node.downloader, "remove_all", remove_all)
        for id in ids:
            node.downloader.complete(id, 5)  # without a file
        await until(lambda: all(node.task(id).failures for id in ids))
    assert len(wanted) <= 3


@pytest.mark.parametrize("word", [Cancel, Remove])
async def test_task_that_ends_while_publishing_keeps_files(site: FakeSite, word: type[Cancel | Remove]) -> None:
    [node] = await site.up("a")
    publish_all = node.storage.publish_all

    async def slow(requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        receipts = await publish_all(requests)
        if A in (request.task_id for request in requests):
            await site.commit(word(A))
        return receipts

    node.storage.publish_all = slow
    async with working(node):
        await site.commit(*given(A, node), *given(B, node))
        await until(lambda: len(node.downloader.jobs) == 2)
        whole(node, A, "a.bin")
        whole(node, B, "b.bin")
        await until(lambda: node.status_of(B)() == "completed" and not node.storage.staging)
    assert set(node.storage.published) == {"a.bin", "b.bin"}


@pytest.mark.parametrize("word", ["pause", "move", "restart"])
async def test_complete_file_is_not_downloaded_again_during_flush(site: FakeSite, word: str) -> None:
    node, other, _ = await site.up("abc")
    node.storage.disk.clear()
    async with working(node):
        await downloading(site, node)
        whole(node, A, data=b"x" * (publish_plan.SMALL_FILE_BYTES + 1))
        await until(lambda: A in node.storage.content_hashes)
        if word == "pause":
            await site.commit(Pause(A))
        elif word == "move":
            await site.commit(Move(A, 2, other.me.id, "", transfer=True))
        await rounds(node)
    if word == "restart":
        node.downloader.crash()
    node.renewed_worker()
    async with working(node):
        node.storage.disk.set()
        await until(lambda: node.status_of(A)() == "completed")
    assert len(node.downloader.added) == 1
    assert (node.task(A).node, len(node.storage.published)) == (node.me.id, 1)


async def test_failed_publication_is_explained_and_repeated(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish_plan, "FIRST_PAUSE_S", 0.01)
    [node] = await site.up("a")
    async with working(node):
        await downloading(site, node)
        publish_all = node.storage.publish_all

        async def refused(requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
            for request in requests:
                node.storage.content_hashes[request.task_id] = request.content_hash
            return [Unavailable("The folder may not be written.") for _ in requests]

        node.storage.publish_all = refused
        whole(node, A)
        await until(lambda: node.status_of(A)() == "pending")
        assert node.task(A).reason == "The folder may not be written."
        assert not node.downloader.jobs, "others get the slot"
        node.storage.publish_all = publish_all
        await until(lambda: node.status_of(A)() == "completed")
    assert len(node.downloader.added) == 1


async def test_file_in_use_makes_the_download_wait_and_costs_no_attempt(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publish_plan, "FIRST_PAUSE_S", 0.01)
    in_use = unavailable("storage.cannot_publish", OSError(errno.EBUSY, "Busy", "film.mkv"))
    [node] = await site.up("a")
    async with working(node):
        await site.commit(UpdateSettings(ClusterSettings(max_attempts=1)))
        await downloading(site, node)
        publish_all = node.storage.publish_all

        async def refused(requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
            for request in requests:
                node.storage.content_hashes[request.task_id] = request.content_hash
            return [in_use for _ in requests]

        node.storage.publish_all = refused
        whole(node, A)
        await until(lambda: bool(node.task(A).failures))
        task = node.task(A)
        assert (task.state, task.reason, task.failed_attempts) == (TaskState.PENDING, in_use.message, 0)
        assert task.failures[0].kind is FailureKind.IN_USE
        node.storage.publish_all = publish_all
        await until(lambda: node.status_of(A)() == "completed")
    assert len(node.downloader.added) == 1


async def test_stalled_download_makes_room_only_if_another_waits(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await site.commit(UpdateSettings(ClusterSettings(slots=1, stall_timeout=0.05)))
        await downloading(site, node)
        await asyncio.sleep(0.1)
        assert node.status_of(A)() == "downloading"
        await site.commit(*given(B, node))
        await until(lambda: node.status_of(B)() == "downloading")
        task = node.task(A)
        assert (task.state, task.failures, task.failed_attempts) == (TaskState.PENDING, (), 0)
        assert task.reason.startswith("released.no_peers")
        assert task.not_before > task.updated_at


async def test_check_is_reported_and_is_no_stall(site: FakeSite) -> None:
    [node] = await site.up("a")
    async with working(node):
        await site.commit(UpdateSettings(ClusterSettings(slots=1, stall_timeout=0.05)))
        await downloading(site, node)
        node.downloader.check(A, 3)
        await site.commit(*given(B, node))
        await asyncio.sleep(0.1)
        await rounds(node)
        assert (node.status_of(A)(), node.worker.progress()[A].checked) == ("downloading", 3)
        node.downloader.check(A, None)
        await until(lambda: node.status_of(B)() == "downloading")


async def test_download_that_is_moved_as_it_finishes_is_not_published_twice(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, other = await site.up("ab")
    add_all, propose = node.downloader.add_all, node.replica.propose

    async def finish_at_once(jobs: list[Job]) -> object:
        errors = await add_all(jobs)
        whole(node, A)
        monkeypatch.setattr(node.replica, "propose", move_first)
        return errors

    async def move_first(commands: list[Command]) -> object:
        await propose([Move(A, 2, other.me.id, "a free slot", only_if_idle=True)])
        return await propose(commands)

    monkeypatch.setattr(node.downloader, "add_all", finish_at_once)
    async with working(node):
        await site.commit(*given(A, node))
        await until(lambda: node.task(A).attempt == 2)
        await rounds(node)
    assert (node.status_of(A)(), node.task(A).node) == ("queued", other.me.id)


async def test_small_torrent_is_flushed_in_background(site: FakeSite) -> None:
    """It may have thousands of files, and each of them is synced."""
    [node] = await site.up("a")
    node.storage.disk.clear()
    spec = msgspec.structs.replace(SPEC, urls=(f"magnet:?xt=urn:btih:{'a' * 40}",))
    async with working(node):
        await site.commit(Submit(A, spec), Assign(A, 1, node.me.id, ""))
        await until(lambda: node.status_of(A)() == "downloading")
        whole(node, A)
        await rounds(node)
        await downloading(site, node, B)
        assert not node.storage.published
        node.storage.disk.set()
        await until(lambda: node.status_of(A)() == "completed")
