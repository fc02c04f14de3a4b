from msgspec.structs import replace

from ariacluster_node.links.messages import Presence
from ariacluster_node.links.missing_paths import Observer, combine, not_seen_linked
from ariacluster_node.peers.network_paths import LASTING_AFTER_S, MISSING_AFTER_S
from ariacluster_node.peers.node_info import NodeInfo
from tests.support.missing_paths import missing_path


def presence(node: str, without_link: str = "", without_raft: str = "") -> Presence:
    info = NodeInfo(node_id=node, node_name=node, cluster_name="default", address=node, port=8000)
    return Presence(node=info, without_link=frozenset(without_link), without_raft=frozenset(without_raft))


APART = {"a": presence("a", "b"), "b": presence("b", "a")}


def test_path_is_missing_only_if_both_ends_say_so() -> None:
    observer, presences = Observer(), {"a": presence("a", "bd", "c"), "b": presence("b", "d"), "c": presence("c", "d")}
    assert observer.observe(presences, 0) == observer.observe(presences, LASTING_AFTER_S) == ()


def test_short_outages_do_not_add_up() -> None:
    observer = Observer()
    assert observer.observe(APART, 0) == ()
    assert [path.is_lasting for path in observer.observe(APART, MISSING_AFTER_S)] == [False]
    assert observer.observe({"a": APART["a"]}, LASTING_AFTER_S - 1) == ()
    assert observer.observe(APART, LASTING_AFTER_S) == ()
    assert [path.is_lasting for path in observer.observe(APART, 2 * LASTING_AFTER_S)] == [True]


def test_closed_raft_ports_are_told_apart() -> None:
    observer, presences = Observer(), {"a": presence("a", without_raft="b"), "b": presence("b", without_raft="a")}
    observer.observe(presences, 0)
    [path] = observer.observe(presences, MISSING_AFTER_S)
    assert (path.nodes, path.is_raft_only) == (("a", "b"), True)


def test_path_is_named_once_and_lasts_if_any_observer_says_so() -> None:
    observer = Observer()
    _, new, old = (
        replace(presence("c"), observed=observer.observe(APART, now)) for now in (0, MISSING_AFTER_S, LASTING_AFTER_S)
    )
    assert combine([new, old]) == combine([old, new]) == old.observed


def test_path_is_remembered_until_its_ends_are_linked() -> None:
    path = missing_path("a", "b")
    for presences in (APART, {"a": APART["a"]}, {}):
        assert not_seen_linked([path, path], presences) == [path]
    for node in "ab":
        assert not_seen_linked([path], {node: presence(node)}) == []
