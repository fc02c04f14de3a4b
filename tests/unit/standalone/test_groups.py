"""Groups on the node `a` while it has no leader, and their hand-over."""

from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.member import MachineKind
from ariacluster.domain.task import CopyJob, FailureKind, Task, TaskState, name_of
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster_node.standalone.hand_over import hand_over_commands
from ariacluster_node.standalone.local_changes import LocalChange, LocalTable
from ariacluster_node.standalone.ownership import Reach
from ariacluster_node.state import commands as c
from ariacluster_node.state import snapshot
from tests.support.models.group_cluster import GroupCluster, completion, edit, listed, settled, sync

from .test_local_changes import NEEDS_CLUSTER, proposal


class Alone:
    """The table of `a`, from the moment in which it loses the cluster."""

    def __init__(self, cluster: GroupCluster, me: str = "a") -> None:
        self._cluster, self._me = cluster, me
        self.state = snapshot.restore(snapshot.parts(snapshot.take(cluster.state)))
        self._table = LocalTable(self.state, self.state.members[me], {})

    def apply(self, command: c.Command, outcome: c.Outcome = None) -> None:
        assert self._table.apply(proposal(command), NEEDS_CLUSTER).outcomes == (outcome,)

    @property
    def task(self) -> Task:
        return self.state.tasks["t"]

    @property
    def changes(self) -> list[LocalChange]:
        return list(self._table.changes.values())

    @property
    def runs(self) -> bool:
        return len(self._table.queue) == 1

    def lose(self, lost: str = "bcd", *, connected: str = "", machine: MachineKind = "laptop") -> None:
        """Notice that these nodes have been unreachable for `node_timeout`."""
        self._table.reach = Reach(frozenset(connected), dict.fromkeys(lost, 1))
        self._table.follow(self._cluster.state, replace(self.state.members["a"], machine=machine))
        self._table.start_work(self._table.find_work(), proposal())

    def download(self) -> None:
        self.apply(c.Assign("t", self.state.tasks["t"].attempt + 1, "a", ""))
        self.apply(completion(self.state.tasks["t"]))

    def hand_over(self) -> None:
        cluster = self._cluster
        assert not any(cluster.apply(*hand_over_commands(self._table.changes.values(), cluster.state, self._me)))
        assert not list(hand_over_commands(self._table.changes.values(), cluster.state, self._me))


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


def running_on_b(**fields: Any) -> GroupCluster:
    cluster = GroupCluster(**fields)
    cluster.jobs()
    assert not any(cluster.apply(c.Assign("t", 1, "b", ""), c.Start("t", 1)))
    return cluster


def kept_by_a_and_b() -> GroupCluster:
    cluster = settled()
    cluster.apply(c.WantCopy("t", "b", CopyJob.USER))
    assert cluster.settle() == "ab"
    return cluster


@pytest.mark.parametrize("is_downloaded", [False, True])
def test_only_target_takes_its_group_over_once_the_other_node_is_lost(is_downloaded: bool) -> None:
    cluster = running_on_b()
    if is_downloaded:
        cluster.apply(completion(cluster.task))
    alone = Alone(cluster)
    alone.lose("cd")
    assert not alone.runs
    alone.lose()
    assert alone.runs
    alone.download()
    assert alone.task.state is TaskState.COMPLETED
    alone.hand_over()
    assert (cluster.settle(), cluster.task.state) == ("a", TaskState.COMPLETED)


def test_unfinished_takeover_keeps_the_result_of_the_cluster() -> None:
    cluster = running_on_b()
    cluster.apply(completion(cluster.task))
    alone = Alone(cluster)
    alone.lose()
    alone.hand_over()
    assert (cluster.task.state, cluster.stored()) == (TaskState.DELIVERING, "b")


def test_further_keeper_finishes_its_copy_from_the_server() -> None:
    cluster = settled("b", deliver_to="b")
    cluster.apply(sync(cluster.task, "a"))
    cluster.download_on("b")
    alone = Alone(cluster)
    alone.lose()
    alone.download()
    assert alone.task.state is TaskState.COMPLETED
    alone.hand_over()
    assert cluster.settle() == "ab"


def test_further_keeper_takes_over_although_the_first_one_waits_too() -> None:
    cluster = running_on_b(deliver_to="b")
    cluster.apply(sync(cluster.task, "a"))
    cluster.apply(c.Assign("t", cluster.task.attempt + 1, "b", ""))
    alone = Alone(cluster)
    alone.lose()
    assert alone.runs


@pytest.mark.parametrize("target", ["a", "b"])
def test_keeper_takes_an_update_over_only_if_it_was_requested_for_it(target: str) -> None:
    cluster = kept_by_a_and_b()
    cluster.apply(sync(cluster.task, target))
    cluster.apply(sync(cluster.task, listed_at=3))
    cluster.download_on("b")
    alone = Alone(cluster)
    alone.lose()
    assert alone.runs == (target == "a")
    cluster.settle()
    assert not any(copy.is_requested for copy in cluster.task.copies)


def test_keeper_that_was_added_alone_stays_one_although_it_runs_the_group_meanwhile() -> None:
    cluster = GroupCluster()
    alone = Alone(cluster)
    alone.apply(sync(cluster.task, "b"))
    cluster.apply(c.Assign("t", 1, "b", ""))
    alone.hand_over()
    assert cluster.keepers() == "ab"


@pytest.mark.parametrize("fields", [{"deliver_to": "b", "copies": "all"}, {"deliver_to": "all"}])
def test_one_of_many_keepers_goes_to_the_server_only_on_request(fields: dict[str, Any]) -> None:
    alone = Alone(running_on_b(**fields))
    alone.lose()
    assert (alone.runs, alone.task.assigned_to) == (False, "b")
    alone.apply(c.Retry("t"))
    assert alone.runs


def test_group_is_completed_without_the_keepers_that_are_lost() -> None:
    cluster = GroupCluster(deliver_to="all")
    cluster.apply(c.Assign("t", 1, "a", ""))
    alone = Alone(cluster)
    alone.apply(completion(cluster.task))
    assert alone.task.state == TaskState.DELIVERING
    alone.lose()
    assert alone.state.tasks["t"].state is TaskState.COMPLETED
    alone.hand_over()
    # The cluster can reach them.
    assert cluster.task.state is TaskState.DELIVERING
    assert cluster.settle() == "abcd"


@pytest.mark.parametrize(
    ("machine", "lost", "runs"), [("server", "bcd", True), ("server", "bc", False), ("laptop", "bcd", False)]
)
def test_always_on_node_starts_a_waiting_download_unless_another_may_lead(
    machine: MachineKind, lost: str, runs: bool
) -> None:
    alone = Alone(GroupCluster(deliver_to="b"))
    alone.lose(lost, machine=machine)
    assert alone.runs == runs


def test_servers_that_reach_each_other_start_each_waiting_download_once() -> None:
    cluster = GroupCluster(deliver_to="d")
    cluster.apply(*(c.Submit(f"{n}", TaskSpec(urls=(f"http://origin/{n}",))) for n in range(20)))
    shares = []
    for me, other in ("ab", "ba"):
        state = snapshot.restore(snapshot.parts(snapshot.take(cluster.state)))
        table = LocalTable(state, state.members[me], {})
        table.reach = Reach(frozenset(other), {"c": 1, "d": 1})
        shares.append({task.id for task in state.tasks.values() if table.runs(task)})
    assert all(shares) and shares[0] ^ shares[1] == cluster.state.tasks.keys()


@pytest.mark.parametrize(("command", "state"), [(c.Pause("t"), TaskState.PAUSED), (c.Cancel("t"), TaskState.CANCELED)])
@pytest.mark.parametrize("deliver_to", ["a", "all"])
def test_stop_reaches_the_cluster_only_without_other_keepers(
    command: c.Command, state: TaskState, deliver_to: str
) -> None:
    cluster = running_on_b(deliver_to=deliver_to)
    alone = Alone(cluster)
    alone.apply(command)
    assert alone.task.state is state
    alone.hand_over()
    assert cluster.task.state is (state if deliver_to == "a" else TaskState.DOWNLOADING)


def test_only_keeper_deletes_a_group_that_another_node_has_run() -> None:
    cluster = settled("b")
    alone = Alone(cluster)
    alone.apply(c.Remove("t", data=True))
    assert not any(cluster.apply(*hand_over_commands(alone.changes, cluster.state, "a")))
    assert cluster.state.removed_ids == {"t": True}


@pytest.mark.parametrize("is_added_meanwhile", [False, True])
def test_deletion_spares_the_other_keepers(is_added_meanwhile: bool) -> None:
    cluster = settled() if is_added_meanwhile else kept_by_a_and_b()
    alone = Alone(cluster)
    alone.apply(c.Remove("t", data=True))
    assert alone.state.removed_ids == {"t": True}
    cluster.apply(c.WantCopy("t", "b", CopyJob.USER))
    cluster.settle()
    alone.hand_over()
    assert (cluster.settle(), cluster.keepers(), cluster.task.state) == ("b", "b", TaskState.COMPLETED)


def test_deleted_group_stays_away_in_spite_of_copies_until_it_is_added_again() -> None:
    cluster = settled(copies="all")
    alone = Alone(cluster)
    alone.apply(c.Remove("t", data=True))
    alone.hand_over()
    cluster.apply(sync(cluster.task))
    cluster.download_on("b")
    assert cluster.settle() == "bcd"
    cluster.apply(sync(cluster.task, "a", 3))
    cluster.download_on("b")
    assert cluster.settle() == "abcd"


def test_keeper_that_still_waited_for_the_deleted_files_gets_them_from_the_server() -> None:
    cluster = settled()
    cluster.apply(sync(cluster.task, "b"))
    cluster.download_on("a")
    alone = Alone(cluster)
    alone.apply(c.Remove("t", data=True))
    alone.hand_over()
    assert (cluster.task.state, cluster.keepers()) == (TaskState.PENDING, "b")


def test_deletions_of_two_keepers_both_count() -> None:
    cluster = settled(copies="all")
    sides = [Alone(cluster, me) for me in "ab"]
    for alone in sides:
        alone.apply(c.Remove("t", data=True))
    for alone in sides:
        alone.hand_over()
    assert cluster.keepers() == "cd"


def test_node_that_has_only_run_a_group_cannot_delete_it_from_its_keeper() -> None:
    cluster = settled("a", deliver_to="b")
    table = LocalTable(cluster.state, cluster.state.members["a"], {})
    assert table.apply(proposal(c.Remove("t", data=True)), NEEDS_CLUSTER).outcomes == (NEEDS_CLUSTER,)


@pytest.mark.parametrize(("runner", "runs"), [("laptop", True), ("server", False)])
def test_always_on_keeper_finishes_a_group_that_a_sleeping_laptop_was_running(runner: MachineKind, runs: bool) -> None:
    cluster = running_on_b(deliver_to="b", copies="all")
    cluster.apply(c.Register(replace(cluster.state.members["b"], machine=runner)))
    alone = Alone(cluster)
    alone.lose(machine="server")
    assert alone.runs == runs


@pytest.mark.parametrize("is_updating", [False, True])
def test_tidied_list_ends_no_update_that_runs_at_home(is_updating: bool) -> None:
    cluster = kept_by_a_and_b()
    alone = Alone(cluster)
    alone.apply(c.Remove("t"))
    if is_updating:
        cluster.apply(sync(cluster.task))
    cluster.apply(*hand_over_commands(alone.changes, cluster.state, "a"))
    assert ("t" in cluster.state.tasks) == is_updating


def test_files_of_a_group_with_other_keepers_change_only_in_the_cluster() -> None:
    alone = Alone(cluster := kept_by_a_and_b())
    refusal = c.Refusal("no_quorum", message("standalone.shared_folder", name=name_of(alone.task), nodes=["b"]))
    alone.apply(sync(alone.task), refusal)
    assert (alone.task, alone.changes) == (cluster.task, [])


def test_keeper_fetches_the_listed_files_of_a_shared_group_alone() -> None:
    alone = Alone(kept_by_a_and_b())
    alone.apply(c.Sync.of_kind(c.SyncKind.REQUESTED, alone.task, alone.task.spec))
    alone.download()
    assert alone.task.result


def test_group_that_was_added_alone_for_another_node_can_be_synced() -> None:
    spec = kept_by_a_and_b().task.spec
    (cluster := settled()).apply(c.Remove("t"))
    alone = Alone(cluster)
    alone.lose()
    alone.apply(c.Submit("u", replace(spec, deliver_to="b")))
    alone.apply(c.Sync.of_kind(c.SyncKind.REQUESTED, alone.state.tasks["u"], replace(spec, group=listed(2))))


@pytest.mark.parametrize("outcome", ["failed", "b sleeps", "only a sleeps"])
def test_tidied_list_keeps_an_update_that_has_ended_but_left_a_keeper_behind(outcome: str) -> None:
    cluster = kept_by_a_and_b()
    cluster.apply(c.WantCopy("t", "c", CopyJob.USER))
    cluster.settle()
    alone = Alone(cluster)
    alone.apply(c.Remove("t"))
    cluster.apply(sync(cluster.task), c.MarkLost("a", 1))
    if outcome == "failed":
        attempt = cluster.task.attempt + 1
        cluster.apply(c.Assign("t", attempt, "b", ""), c.Fail("t", attempt, FailureKind.LINK, 3, "Not found.", 0.5))
        assert cluster.task.state is TaskState.FAILED
    else:
        if outcome == "b sleeps":
            cluster.apply(c.MarkLost("b", 1))
        cluster.download_on("c")
        cluster.settle()
        assert cluster.task.state is TaskState.COMPLETED
    cluster.apply(*hand_over_commands(alone.changes, cluster.state, "a"))
    assert ("t" in cluster.state.tasks) == (outcome != "only a sleeps")
