"""Tasks and settings that name a removed node follow the user's answer, and the node keeps its name."""

from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.member import STAY, Member
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import CopyJob, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.state import commands as c
from ariacluster_node.state import snapshot
from ariacluster_node.state.cluster_state import MAX_REMOVED_MEMBERS
from ariacluster_node.state.delivery_rules import Redirection
from ariacluster_node.state.merge_rules import export_commands
from tests.support.models.copy_cluster import LINK, CopyCluster
from tests.support.models.group_cluster import GROUP, GroupCluster, completion, settled


def member(node: str, name: str, **fields: Any) -> Member:
    return Member(id=node, name=name, address=node, port=1, raft_address=f"{node}:2", **fields)


def with_nas() -> CopyCluster:
    """Return the nodes `a` and `b`, and `nas` with the id `n` and the former name `box`."""
    cluster = CopyCluster("ab", b={"own_tags": {"vpn": "yes"}})
    tags = {"disk": "big", "vpn": "yes"}
    cluster.apply(c.Register(member("n", "box", own_tags=tags)), c.Register(member("n", "nas", own_tags=tags)))
    return cluster


def redirect(cluster: CopyCluster) -> None:
    """Do what the leader does, and check that once is enough."""
    state = cluster.state
    assert not any(cluster.apply(*(c.Redirect(task, keeps_tags=True) for task in state.tasks)))
    redirection = Redirection(state.members.values(), state.removed_members.values())
    assert not any(map(redirection.changes, state.tasks.values()))


def remove(cluster: CopyCluster, node: str, answer: str | None) -> None:
    assert cluster.apply(c.Unregister(node, answer)) == [None]
    redirect(cluster)


@pytest.mark.parametrize("reference", ["nas", "n", "box", "disk=big"])
@pytest.mark.parametrize(("answer", "holders"), [("b", "b"), ("a", "a"), (STAY, "a")])
def test_waiting_delivery_follows_the_answer(reference: str, answer: str, holders: str) -> None:
    cluster = with_nas()
    cluster.download(deliver_to=reference)
    assert cluster.jobs() == "n"
    remove(cluster, "n", answer)
    assert (cluster.settle(), cluster.task.state) == (holders, TaskState.COMPLETED)


@pytest.mark.parametrize("reference", ["nas", "n", "box", "disk=big"])
def test_new_node_with_the_old_name_gets_the_waiting_file(reference: str) -> None:
    cluster = with_nas()
    cluster.download(deliver_to=reference)
    remove(cluster, "n", "nas")
    assert (cluster.settle(), cluster.task.state) == ("a", TaskState.DELIVERING)
    cluster.apply(c.Register(member("x", "nas", own_tags={"disk": "big"})))
    assert (cluster.settle(), cluster.task.state) == ("x", TaskState.COMPLETED)


@pytest.mark.parametrize("first_answer", [None, "nas"])
def test_answer_can_be_given_after_the_removal(first_answer: str | None) -> None:
    cluster = with_nas()
    cluster.download(deliver_to="n")
    remove(cluster, "n", first_answer)
    remove(cluster, "n", "b")
    assert cluster.settle() == "b"


@pytest.mark.parametrize("reference", ["all", "vpn=yes", "b"])
def test_target_that_other_nodes_match_stays(reference: str) -> None:
    cluster = with_nas()
    cluster.download(deliver_to=reference)
    remove(cluster, "n", "a")
    assert cluster.task.spec.deliver_to == reference


def test_lost_file_is_downloaded_again_only_by_a_retry_and_for_the_new_target() -> None:
    cluster = with_nas()
    cluster.download(deliver_to="nas")
    assert cluster.settle() == "n"
    remove(cluster, "n", "b")
    assert (cluster.jobs(), cluster.task.state) == ("", TaskState.COMPLETED)
    cluster.apply(c.Retry("t"))
    assert (cluster.task.state, cluster.task.spec.deliver_to) == (TaskState.PENDING, "b")


@pytest.mark.parametrize(
    ("before", "answer", "after"),
    [
        ({"node": "n"}, "b", {"node": "b"}),
        ({"node": "box"}, STAY, {}),
        ({"node": "nas"}, "vpn=yes", {}),
        ({"node": "n"}, "nas", {"node": "nas"}),
        ({"tags": {"disk": "big", "vpn": "yes"}}, "a", {"tags": {"disk": "big", "vpn": "yes"}}),
        ({"tags": {"disk": "big"}}, STAY, {"tags": {"disk": "big"}}),
        ({"node": "nas", "tags": {"vpn": "yes"}}, "a", {"node": "a", "tags": {"vpn": "yes"}}),
        ({"tags": {"disk": "big"}}, "nas", {"tags": {"disk": "big"}}),
        ({"tags": {"gpu": "yes"}}, "a", {"tags": {"gpu": "yes"}}),
    ],
)
def test_pin_follows_the_answer_and_required_tags_stay(
    before: dict[str, Any], answer: str, after: dict[str, Any]
) -> None:
    cluster = with_nas()
    cluster.apply(c.Submit("t", TaskSpec(urls=LINK, **before), paused=True))
    remove(cluster, "n", answer)
    assert (cluster.task.spec, cluster.task.state) == (TaskSpec(urls=LINK, **after), TaskState.PAUSED)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"tags": {"disk": "big", "vpn": "yes"}}, {"tags": {"vpn": "yes"}, "prefer_tags": {"disk": "big"}}),
        ({"node": "nas", "tags": {"vpn": "yes"}}, {"node": "a", "prefer_tags": {"vpn": "yes"}}),
    ],
)
def test_redirect_of_the_first_release_applies_as_it_did(before: dict[str, Any], after: dict[str, Any]) -> None:
    cluster = with_nas()
    cluster.apply(c.Submit("t", TaskSpec(urls=LINK, **before), paused=True), c.Unregister("n", "a"), c.Redirect("t"))
    assert cluster.task.spec == TaskSpec(urls=LINK, **after)


@pytest.mark.parametrize(
    ("version", "tags", "expected"),
    [
        (4, {"disk": "big"}, c.Redirect("t", keeps_tags=True)),
        (3, {"disk": "big"}, None),
        (3, {"vpn": "yes"}, c.Redirect("t")),
    ],
)
def test_old_members_get_no_redirect_that_drops_a_tag(version: int, tags: dict[str, str], expected: Any) -> None:
    cluster = with_nas()
    cluster.apply(c.Submit("t", TaskSpec(urls=LINK, deliver_to="nas", tags=tags)), c.Unregister("n", "a"))
    members = [replace(known, command_version=version) for known in cluster.state.members.values()]
    assert Redirection(members, cluster.state.removed_members.values()).command(cluster.task) == expected


def test_later_task_may_require_the_tag_of_a_removed_node() -> None:
    cluster = with_nas()
    remove(cluster, "n", "a")
    cluster.apply(c.Submit("t", TaskSpec(urls=LINK, tags={"disk": "big"})))
    redirect(cluster)
    assert cluster.task.spec.tags == {"disk": "big"}


@pytest.mark.parametrize(
    ("default", "answer", "expected"),
    [
        ("n", "b", ("b", "kind=film: b, kind=backup: 2")),
        ("nas", STAY, (None, "kind=backup: 2")),
        ("a", STAY, ("a", "kind=film: 1, kind=backup: 2")),
        ("n", "nas", ("nas", "kind=film: nas, kind=backup: 2")),
    ],
)
def test_settings_change_with_the_removal(default: str, answer: str, expected: tuple[str | None, str]) -> None:
    cluster = with_nas()
    settings = ClusterSettings(deliver_to=default, delivery_rules="kind=film: box, kind=backup: 2")
    cluster.apply(c.UpdateSettings(settings), c.Unregister("n", answer))
    assert (cluster.state.settings.deliver_to, cluster.state.settings.delivery_rules) == expected


@pytest.mark.parametrize("answer", ["nobody", "disk=big", "box"])
def test_removal_is_refused_for_a_target_that_will_not_exist(answer: str) -> None:
    cluster = with_nas()
    assert cluster.apply(c.Unregister("n", answer)) == ["invalid_input"]
    assert "n" in cluster.state.members


@pytest.mark.parametrize(("answer", "keepers"), [("c", "c"), (STAY, "b")])
def test_waiting_group_follows_the_answer(answer: str, keepers: str) -> None:
    cluster = GroupCluster()
    cluster.download_on("b")
    remove(cluster, "a", answer)
    assert (cluster.settle(), cluster.keepers(), cluster.task.state) == (keepers, keepers, TaskState.COMPLETED)


@pytest.mark.parametrize("is_added_later", [False, True])
def test_group_waits_for_a_new_node_with_the_old_name(is_added_later: bool) -> None:
    cluster = with_nas()
    commands: list[c.Command] = [c.Submit("t", replace(GROUP, deliver_to="nas")), c.Unregister("n", "nas")]
    cluster.apply(*(commands[::-1] if is_added_later else commands))
    redirect(cluster)
    cluster.apply(c.Assign("t", 1, "b", ""))
    cluster.apply(completion(cluster.task))
    assert (cluster.plan(), cluster.task.state) == ([], TaskState.DELIVERING)
    cluster.apply(c.Register(member("x", "nas")))
    redirect(cluster)
    assert (cluster.settle(), cluster.task.state) == ("x", TaskState.COMPLETED)


def test_removed_keeper_is_replaced_although_deliver_to_names_another() -> None:
    cluster = settled()
    cluster.apply(c.WantCopy("t", "b", CopyJob.USER))
    assert cluster.settle() == "ab"
    remove(cluster, "b", "c")
    assert (cluster.settle(), cluster.keepers()) == ("ac", "ac")


def test_lost_group_is_downloaded_again_only_by_a_retry_and_for_the_new_keeper() -> None:
    cluster = settled()
    remove(cluster, "a", "c")
    assert (cluster.plan(), cluster.task.state) == ([], TaskState.COMPLETED)
    assert cluster.apply(c.Retry("t")) == [None]
    redirect(cluster)
    cluster.download_on("b")
    assert (cluster.settle(), cluster.task.state) == ("c", TaskState.COMPLETED)


def test_lost_group_is_back_with_the_disk_of_its_keeper() -> None:
    cluster = settled()
    remove(cluster, "a", "c")
    cluster.apply(c.Register(member("x", "new", folder_marker="a")))
    redirect(cluster)
    assert (cluster.stored(), cluster.keepers()) == ("a", "a")


def test_removed_node_keeps_its_name_in_a_snapshot_and_in_a_recovered_cluster() -> None:
    cluster, recovered = with_nas(), CopyCluster("a")
    remove(cluster, "n", "b")
    recovered.apply(*export_commands(cluster.state, "old", replaces_source=True))
    for state in (cluster.state, snapshot.restore(snapshot.parts(snapshot.take(cluster.state))), recovered.state):
        assert (state.name_of("n"), state.removed_members["n"].deliver_to) == ("nas", "b")


def test_node_that_follows_a_recovery_brings_no_removed_one_back() -> None:
    cluster, outdated = with_nas(), with_nas()
    cluster.apply(c.RecordMerge("old"))
    remove(cluster, "n", "b")
    cluster.apply(*export_commands(outdated.state, "old", replaces_source=True))
    assert "n" not in cluster.state.members


def test_only_the_latest_removed_nodes_are_remembered() -> None:
    cluster = CopyCluster("a")
    nodes = [f"id{number}" for number in range(MAX_REMOVED_MEMBERS + 1)]
    for node in nodes:
        cluster.apply(c.Register(member(node, node)), c.Unregister(node))
    cluster.apply(c.Register(member(nodes[-1], "back")))
    assert list(cluster.state.removed_members) == nodes[1:-1]
