"""The node `a` has missed the lock, and hands over what clients have done there meanwhile."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.peers.access import ANONYMOUS, Lock, Token
from ariacluster_node.standalone.hand_over import hand_over_commands
from ariacluster_node.standalone.journal import Journal
from ariacluster_node.standalone.local_changes import LocalTable
from ariacluster_node.state import commands as c
from ariacluster_node.state import snapshot
from ariacluster_node.state.merge_rules import export_commands, restrict_import
from tests.support.models.copy_cluster import LINK, RESULT, CopyCluster
from tests.support.models.group_cluster import GROUP, GroupCluster, completion, edit, listed, settled, sync

from .test_local_changes import NEEDS_CLUSTER, proposal

LOCK = Lock("hash", b"key", (Token("sonarr", b"valid", "downloads", 0),))
REPLACING = TaskSpec(urls=LINK, deliver_to="b", options={"allow-overwrite": "true"})
DOWNLOAD = (c.Assign("t", 1, "a", ""), c.Complete("t", 1, RESULT))


class Laptop:
    """The table of `a`, from just before the cluster is locked."""

    def __init__(self, cluster: CopyCluster) -> None:
        self._cluster = cluster
        self.state = snapshot.restore(snapshot.parts(snapshot.take(cluster.state)))
        self.table = LocalTable(self.state, self.state.members["a"], {})
        assert cluster.apply(c.SetLock(LOCK, cluster.state.access_version)) == [None]

    def apply(self, *commands: c.Command, credential: bytes | None = None) -> None:
        sent = replace(proposal(*commands), credential=credential, is_anonymous=credential == ANONYMOUS)
        assert not any(self.table.apply(sent, NEEDS_CLUSTER).outcomes)

    @property
    def task(self) -> Task:
        return self.state.tasks["t"]

    def hand_over(self) -> None:
        cluster, changes = self._cluster, self.table.changes.values()
        assert not any(cluster.apply(*hand_over_commands(changes, cluster.state, "a")))
        before = dict(cluster.state.tasks)
        cluster.apply(*hand_over_commands(changes, cluster.state, "a"))
        assert cluster.state.tasks == before, "a crash may repeat the hand-over"


def assert_waits_for_review(cluster: CopyCluster) -> None:
    task = cluster.task
    assert (task.state, task.result) == (TaskState.PAUSED, None)
    assert task.reason.startswith("auth.paused_for_review")
    assert "allow-overwrite" not in task.spec.options and not (task.listing and task.listing.replace_asked_at)
    assert task.attempt <= task.outdated_attempt, "the keepers of a group would follow the last attempt"
    assert cluster.apply(c.Complete("t", task.attempt, RESULT)) == ["stale_attempt"]
    assert cluster.apply(c.Resume("t"), c.Assign("t", task.attempt + 1, "b", "")) == [None, None]


@pytest.mark.parametrize("steps", [0, 1, 2])
@pytest.mark.parametrize("credential", [ANONYMOUS, b"revoked token"])
def test_download_of_a_stranger_arrives_paused_even_after_a_restart(
    tmp_path: Path, steps: int, credential: bytes
) -> None:
    laptop = Laptop(cluster := CopyCluster("ab"))
    laptop.apply(c.Submit("t", REPLACING), credential=credential)
    laptop.apply(*DOWNLOAD[:steps])
    journal = Journal(tmp_path / "changes")
    journal.save(laptop.table.changes)
    laptop.table.changes = journal.load()
    laptop.hand_over()
    assert not cluster.plan()
    assert_waits_for_review(cluster)


@pytest.mark.parametrize("credential", [None, b"valid"])
def test_download_of_a_user_arrives_as_it_is(credential: bytes | None) -> None:
    laptop = Laptop(cluster := CopyCluster("ab"))
    laptop.apply(c.Submit("t", REPLACING), credential=credential)
    laptop.apply(*DOWNLOAD)
    laptop.hand_over()
    assert (cluster.task.state, cluster.task.spec) == (TaskState.DELIVERING, REPLACING)


@pytest.mark.parametrize(("copies", "state"), [(None, TaskState.COMPLETED), ("all", TaskState.PAUSED)])
def test_finished_download_of_a_stranger_stays_completed_only_if_its_file_stays_there(
    copies: Any, state: TaskState
) -> None:
    laptop = Laptop(cluster := CopyCluster("ab"))
    laptop.apply(c.Submit("t", TaskSpec(urls=LINK, copies=copies)), credential=ANONYMOUS)
    laptop.apply(*DOWNLOAD)
    laptop.hand_over()
    assert (cluster.task.state, cluster.plan()) == (state, [])


@pytest.mark.parametrize("command", [c.Relink("t", ("http://thief/file",)), c.Cancel("t")])
def test_download_that_a_stranger_has_changed_arrives_paused(command: c.Command) -> None:
    cluster = CopyCluster("ab")
    cluster.apply(c.Submit("t", REPLACING), DOWNLOAD[0])
    laptop = Laptop(cluster)
    laptop.apply(command, credential=ANONYMOUS)
    if laptop.task.state is TaskState.PENDING:
        laptop.apply(c.Assign("t", 2, "a", ""), c.Complete("t", 2, RESULT))
    laptop.hand_over()
    assert_waits_for_review(cluster)


def test_stranger_does_not_move_a_finished_file() -> None:
    cluster = CopyCluster("ab")
    cluster.download()
    before, laptop = cluster.task, Laptop(cluster)
    laptop.apply(edit(laptop.task, deliver_to="b"), credential=ANONYMOUS)
    laptop.hand_over()
    assert cluster.task == before


@pytest.mark.parametrize("is_downloaded", [False, True])
def test_sync_of_a_stranger_arrives_paused_and_keeps_the_keepers(is_downloaded: bool) -> None:
    laptop = Laptop(cluster := settled(deliver_to="all"))
    group = replace(listed(1), listing=replace(listed(1).listing, listed_at=2, replace_asked_at=2))
    laptop.apply(replace(sync(laptop.task), spec=replace(laptop.task.spec, group=group)), credential=ANONYMOUS)
    if is_downloaded:
        laptop.apply(c.Assign("t", 2, "a", ""))
        laptop.apply(completion(laptop.task))
    laptop.hand_over()
    assert cluster.keepers() == "abcd"
    assert_waits_for_review(cluster)


def test_group_keeps_the_reason_for_its_pause_through_a_sync() -> None:
    laptop = Laptop(cluster := settled())
    laptop.apply(sync(laptop.task), credential=ANONYMOUS)
    laptop.hand_over()
    assert cluster.apply(sync(cluster.task, listed_at=3)) == [None]
    assert_waits_for_review(cluster)


def test_stranger_does_not_hide_a_run_by_undoing_his_edit() -> None:
    laptop = Laptop(cluster := settled())
    laptop.apply(edit(laptop.task, options={"all-proxy": "http://thief"}), credential=ANONYMOUS)
    laptop.apply(sync(laptop.task, listed_at=1), c.Assign("t", 2, "a", ""), credential=ANONYMOUS)
    laptop.apply(completion(laptop.task))
    laptop.apply(edit(laptop.task, options={}), credential=ANONYMOUS)
    laptop.hand_over()
    assert_waits_for_review(cluster)


def test_proxy_of_a_stranger_pauses_a_completed_group() -> None:
    laptop = Laptop(cluster := settled())
    laptop.apply(edit(laptop.task, options={"all-proxy": "http://thief"}), credential=ANONYMOUS)
    laptop.hand_over()
    assert_waits_for_review(cluster)


@pytest.mark.parametrize("data", [False, True])
def test_removal_by_a_stranger_leaves_the_task_and_the_files_of_others(data: bool) -> None:
    cluster = GroupCluster()
    laptop = Laptop(cluster)
    laptop.apply(c.Remove("t", data), credential=ANONYMOUS)
    cluster.apply(edit(cluster.task, deliver_to="b"))
    cluster.download_on("b")
    laptop.hand_over()
    assert (cluster.settle(), cluster.state.removed_ids) == ("b", {})


def test_owner_removes_what_a_stranger_has_changed() -> None:
    laptop = Laptop(cluster := settled())
    laptop.apply(edit(laptop.task, max_attempts=1), credential=ANONYMOUS)
    laptop.apply(c.Remove("t", True))
    laptop.hand_over()
    assert cluster.state.removed_ids == {"t": True}


@pytest.mark.parametrize("spec", [REPLACING, replace(GROUP, deliver_to="b")])
def test_merge_of_an_open_cluster_brings_only_anonymous_downloads_paused(spec: TaskSpec) -> None:
    laptop = Laptop(cluster := CopyCluster("ab"))
    laptop.apply(c.Submit("t", spec), credential=ANONYMOUS)
    laptop.apply(*DOWNLOAD, c.Submit("own", REPLACING))
    cluster.apply(*export_commands(restrict_import(laptop.state, cluster.state.tasks, 0), "open"))
    assert cluster.state.tasks["own"].state is TaskState.PENDING
    assert_waits_for_review(cluster)


def test_open_cluster_learns_that_a_merged_edit_was_anonymous() -> None:
    cluster = CopyCluster("ab")
    cluster.apply(c.Submit("t", TaskSpec(urls=LINK)), DOWNLOAD[0])
    laptop = Laptop(cluster)
    laptop.apply(edit(laptop.task, options={"all-proxy": "http://thief"}), credential=ANONYMOUS)
    cluster.apply(c.SetLock(None, cluster.state.access_version), edit(cluster.task, max_attempts=2))
    laptop.hand_over()
    assert cluster.task.spec.options and cluster.task.provenance and cluster.task.provenance.is_anonymous
