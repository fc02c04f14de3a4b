"""The decision of a new node to join a cluster or to create one."""

import itertools

import msgspec
import pytest

from ariacluster_node.cluster.cluster_choice import (
    CreateCluster,
    Join,
    Wait,
    cluster_to_join,
    decide,
    other_clusters,
    recovered_cluster,
)
from ariacluster_node.peers.node_info import Membership, NodeInfo


def discovered(node: str, cluster: str = "", name: str = "default") -> NodeInfo:
    return NodeInfo(
        node_id=node, node_name=f"name-{node}", cluster_name=name, cluster_id=cluster, address="192.0.2.1", port=1
    )


def guest(node: str) -> NodeInfo:
    return msgspec.structs.replace(discovered(node), invited=True)


@pytest.mark.parametrize(
    ("what", "health", "decision"),
    [
        ("nobody", [], CreateCluster()),
        ("itself only", [discovered("m")], CreateCluster()),
        ("a larger fresh node", [discovered("x")], CreateCluster()),
        ("a smaller id that waits to join another node", [guest("a"), discovered("x")], CreateCluster()),
        ("a smaller one that waits, and one that would found", [guest("a"), discovered("b")], Wait("name-b")),
        ("a smaller fresh node", [discovered("a"), discovered("x"), discovered("b")], Wait("name-a")),
        ("a cluster", [discovered("x", "c1")], Join((discovered("x", "c1"),))),
        (
            "a cluster and a smaller fresh node",
            [discovered("a"), discovered("x", "c1")],
            Join((discovered("x", "c1"),)),
        ),
        (
            "two members",
            [discovered("x", "c1"), discovered("b", "c1")],
            Join((discovered("b", "c1"), discovered("x", "c1"))),
        ),
        ("two clusters", [discovered("a", "c2"), discovered("x", "c1")], Join((discovered("x", "c1"),))),
        ("another cluster's name", [discovered("a", "c1", "other"), discovered("b", "", "other")], CreateCluster()),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_decide(what: str, health: list[NodeInfo], decision: Join | CreateCluster | Wait) -> None:
    for order in itertools.permutations(health):
        assert decide("m", "default", order) == decision


def test_exactly_one_of_several_new_nodes_creates_the_cluster() -> None:
    nodes = [discovered(node) for node in "qwerty"]
    decisions = {node.node_id: decide(node.node_id, "default", nodes) for node in nodes}
    assert decisions.pop("e") == CreateCluster()
    assert set(decisions.values()) == {Wait("name-e")}


def test_node_address() -> None:
    plain = discovered("m")
    assert (plain.api_address, plain.raft_address) == ("192.0.2.1:1", None)
    v6 = NodeInfo(node_id="m", node_name="m", cluster_name="c", address="fd00::1", port=8000, raft_port=8001)
    assert (v6.api_address, v6.raft_address) == ("[fd00::1]:8000", "[fd00::1]:8001")


def test_membership_does_not_show_its_key() -> None:
    shown = repr(Membership(cluster_id="c", cluster_name="n", key="5ec4e7", peers={"m": "192.0.2.1:8001"}))
    assert "192.0.2.1:8001" in shown
    assert "5ec4e7" not in shown


def of(
    cluster: str, node: str, *, members: int = 1, created_at: int = 5, single_node: bool = True, was: str = ""
) -> NodeInfo:
    return msgspec.structs.replace(
        discovered(node, cluster), members=members, created_at=created_at, single_node=single_node, recovered_from=was
    )


@pytest.mark.parametrize(
    ("what", "own", "health", "into"),
    [
        ("nobody", of("c5", "m"), [], None),
        ("its own members", of("c5", "m"), [of("c5", "x")], None),
        ("fresh nodes", of("c5", "m"), [discovered("a")], None),
        ("a grown one", of("c5", "m"), [of("c9", "x", members=2, created_at=9, single_node=False)], "c9"),
        ("an older one", of("c5", "m"), [of("c9", "x", created_at=4)], "c9"),
        ("a younger one", of("c5", "m"), [of("c1", "x", created_at=6)], None),
        ("one as old, with a smaller id", of("c5", "m"), [of("c1", "x")], "c1"),
        ("one as old, with a larger id", of("c5", "m"), [of("c9", "x")], None),
        (
            "a small one, being grown itself",
            of("c5", "m", single_node=False),
            [of("c1", "x", members=9, created_at=1)],
            None,
        ),
        ("one of another name", of("c5", "m"), [discovered("x", "c1", "other")], None),
        ("two", of("c5", "m"), [of("c1", "x", created_at=1), of("c9", "y", members=3)], "c9"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_single_node_cluster_chooses_its_merge_target(
    what: str, own: NodeInfo, health: list[NodeInfo], into: str | None
) -> None:
    for order in itertools.permutations(health):
        found = cluster_to_join(own, order)
        assert (found.nodes[0].cluster_id if found else None) == into
        assert found is None or {endpoint.cluster_id for endpoint in found.nodes} == {into}


def test_exactly_one_of_several_single_node_clusters_remains() -> None:
    health = [of(f"c{n}", f"n{n}", created_at=n % 3) for n in range(9)]
    assert [one.cluster_id for one in health if cluster_to_join(one, health) is None] == ["c0"]


def test_member_of_a_recovered_cluster_belongs_to_its_successor() -> None:
    own = of("c5", "m", members=3, single_node=False)
    assert recovered_cluster(own, [of("c9", "x", members=9)]) is None
    heir = of("c9", "x", was="c5")
    assert recovered_cluster(own, [of("c1", "y"), heir]) == Join((heir,))


def test_predecessor_and_successor_are_not_listed_as_other_clusters() -> None:
    """They need no manual merge, so none is suggested."""
    outsider = of("c1", "y")
    heir, again = of("c9", "x", was="c5"), of("c9", "z")  # as reported by another node
    before = of("c5", "m", members=3, single_node=False)
    assert other_clusters(before, [again, heir, outsider]) == [(outsider,)]
    assert other_clusters(heir, [before, outsider]) == [(outsider,)]


def test_new_node_joins_the_cluster_that_the_others_would_merge_into() -> None:
    assert decide("m", "default", [of("c1", "a", created_at=9), of("c2", "x", created_at=3)]) == Join(
        (of("c2", "x", created_at=3),)
    )


@pytest.mark.parametrize("cluster_id", ["", "../x", "a/b", ".", "a" * 65, "a\n"])
def test_cluster_id_is_a_safe_folder_name(cluster_id: str) -> None:
    with pytest.raises(ValueError, match="cluster_id"):
        Membership(cluster_id=cluster_id, cluster_name="n", key="ab", peers={})
