"""A download that had ended before the lock is checked when it runs again."""

from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.state import commands as c
from ariacluster_node.state.handlers.open_cluster_replay import review_hash
from ariacluster_node.state.merge_rules import restrict_import
from ariacluster_node.state.state_machine import apply
from tests.support.models.copy_cluster import LINK, RESULT, CopyCluster
from tests.support.models.group_cluster import edit, listed, settled, sync
from tests.unit.standalone.test_missed_lock import DOWNLOAD, LOCK, assert_waits_for_review

PROXY, OVERWRITE = {"all-proxy": "http://thief"}, {"allow-overwrite": "true"}

RESULT_ON_A = replace(RESULT, folder="a")


def send_anonymously(cluster: CopyCluster, *commands: c.Command) -> None:
    proposal = c.Proposal(id="anonymous", at=1, node="a", commands=commands, is_anonymous=True)
    assert not any(apply(cluster.state, proposal).outcomes)


def lock(cluster: CopyCluster) -> None:
    state, before = cluster.state, cluster.task
    assert cluster.apply(c.SetLock(LOCK, state.access_version, expected_review=review_hash(state))) == [None]
    assert cluster.task is before, "the lock must not spend time on downloads that have ended"


@pytest.mark.parametrize("options", [PROXY, OVERWRITE])
def test_retry_pauses_the_canceled_download_of_a_stranger(options: dict[str, Any]) -> None:
    cluster = CopyCluster("ab")
    send_anonymously(cluster, c.Submit("t", TaskSpec(urls=LINK, options=options)), c.Cancel("t"))
    lock(cluster)
    assert cluster.apply(c.Retry("t")) == [None]
    assert_waits_for_review(cluster)


def test_delivery_of_a_strangers_download_keeps_its_file_and_replaces_none() -> None:
    cluster = CopyCluster("ab")
    send_anonymously(cluster, c.Submit("t", TaskSpec(urls=LINK, deliver_to="b", options=OVERWRITE)))
    cluster.apply(*DOWNLOAD, c.Cancel("t"))
    lock(cluster)
    assert cluster.apply(c.Retry("t")) == [None]
    assert (cluster.task.state, cluster.task.result, cluster.task.spec.options) == (
        TaskState.DELIVERING,
        RESULT_ON_A,
        {},
    )


def test_lock_keeps_the_file_of_a_download_that_waits_for_its_delivery() -> None:
    cluster = CopyCluster("ab")
    send_anonymously(cluster, c.Submit("t", TaskSpec(urls=LINK, deliver_to="b", options=OVERWRITE)))
    cluster.apply(*DOWNLOAD)
    cluster.apply(c.SetLock(LOCK, cluster.state.access_version, expected_review=review_hash(cluster.state)))
    assert (cluster.task.state, cluster.task.result, cluster.task.spec.options) == (
        TaskState.DELIVERING,
        RESULT_ON_A,
        {},
    )


def test_finished_download_for_all_nodes_stays_finished_in_a_locked_cluster_and_spreads_no_further() -> None:
    cluster = CopyCluster("a")
    send_anonymously(cluster, c.Submit("t", TaskSpec(urls=LINK, copies="all")))
    cluster.apply(*DOWNLOAD)
    imported = restrict_import(cluster.state, {}, 0).tasks["t"]
    assert (imported.state, imported.result, imported.spec.copies) == (TaskState.COMPLETED, RESULT_ON_A, 1)


def test_only_the_first_sync_pauses_a_group_with_a_strangers_proxy() -> None:
    cluster = settled()
    send_anonymously(cluster, edit(cluster.task, options=PROXY))
    lock(cluster)
    assert cluster.apply(sync(cluster.task)) == [None]
    assert_waits_for_review(cluster)
    cluster.apply(c.Cancel("t"), sync(cluster.task, listed_at=3))
    assert cluster.task.state is TaskState.PENDING


def test_user_may_replace_the_files_of_an_ordinary_group_from_the_open_time() -> None:
    cluster = settled()
    send_anonymously(cluster, edit(cluster.task, max_attempts=2))
    lock(cluster)
    for now in (2, 3):
        group = replace(listed(now), listing=replace(listed(now).listing, replace_asked_at=now))
        cluster.apply(replace(sync(cluster.task), spec=replace(cluster.task.spec, group=group)))
        assert (cluster.task.state, cluster.task.spec.group) == (TaskState.PENDING, group)
        cluster.download_on("a")
        cluster.settle()
