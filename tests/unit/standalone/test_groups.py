"""The hand-over of a group that the node `a` has changed without a leader."""

import pytest

from ariacluster.domain.task import CopyJob, TaskState
from ariacluster_node.standalone.local_changes import LocalTable, hand_over_commands
from ariacluster_node.state import commands as c
from ariacluster_node.state import snapshot
from tests.support.models.group_cluster import GroupCluster, completion, edit, listed, settled, sync

from .test_local_changes import NEEDS_CLUSTER, proposal


class Alone:
    """The table of `a`, from the moment in which it loses the cluster."""

    def __init__(self, cluster: GroupCluster) -> None:
        self._cluster = cluster
        self.state = snapshot.restore(snapshot.parts(snapshot.take(cluster.state)))
        self._table = LocalTable(self.state, self.state.members["a"], {})

    def apply(self, command: c.Command) -> None:
        assert self._table.apply(proposal(command), NEEDS_CLUSTER).outcomes == (None,)

    def download(self) -> None:
        self.apply(c.Assign("t", self.state.tasks["t"].attempt + 1, "a", ""))
        self.apply(completion(self.state.tasks["t"]))

    def hand_over(self) -> None:
        cluster = self._cluster
        assert not any(cluster.apply(*hand_over_commands(self._table.changes.values(), cluster.state, "a")))
        assert not list(hand_over_commands(self._table.changes.values(), cluster.state, "a"))


@pytest.mark.parametrize(("target", "state"), [("a", TaskState.COMPLETED), ("c", TaskState.DELIVERING)])
def test_target_completes_its_group_alone_without_undoing_an_edit(target: str, state: TaskState) -> None:
    cluster = GroupCluster()
    cluster.apply(c.Assign("t", 1, "a", ""))
    alone = Alone(cluster)
    alone.apply(completion(cluster.task))
    assert alone.state.tasks["t"].state is TaskState.COMPLETED
    cluster.apply(edited := edit(cluster.task, deliver_to=target, max_attempts=3))
    alone.hand_over()
    assert (cluster.task.spec, cluster.task.state) == (edited.spec, state)
    assert target in cluster.settle()


@pytest.mark.parametrize("is_downloaded", [False, True])
def test_sync_without_a_leader_reaches_a_keeper_that_was_added_meanwhile(is_downloaded: bool) -> None:
    cluster = settled()
    alone = Alone(cluster)
    alone.apply(sync(cluster.task))
    if is_downloaded:
        alone.download()
    cluster.apply(c.WantCopy("t", "c", CopyJob.USER))
    cluster.settle()
    alone.hand_over()
    assert cluster.task.spec.group == listed(2) and "c" in cluster.jobs()
    if cluster.task.state is TaskState.PENDING:
        cluster.download_on("a")
    assert cluster.settle() == "ac"


@pytest.mark.parametrize(("here", "there"), [(2, 3), (3, 2)])
def test_syncs_of_both_sides_give_the_later_listing_to_all_keepers(here: int, there: int) -> None:
    cluster = settled()
    alone = Alone(cluster)
    alone.apply(sync(cluster.task, "b", here))
    alone.download()
    cluster.apply(sync(cluster.task, "c", there))
    cluster.download_on("c")
    alone.hand_over()
    assert (cluster.task.spec.group, cluster.keepers()) == (listed(3), "abc")
    assert set(cluster.jobs()) >= {"b", "c"}


def test_download_without_a_leader_does_not_complete_a_later_sync() -> None:
    cluster = GroupCluster()
    cluster.apply(c.Assign("t", 1, "a", ""))
    alone = Alone(cluster)
    alone.apply(completion(cluster.task))
    cluster.apply(sync(cluster.task))
    alone.hand_over()
    assert (cluster.task.state, cluster.task.spec.group) == (TaskState.PENDING, listed(2))
