"""Placement under the rule for BitTorrent: `torrent_nodes`, proxies, and laptops away from home."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import to_text
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.scheduler.decisions import candidates, decide_alone
from ariacluster_node.scheduler.placement import explain
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Register, UpdateSettings, Withdraw

from .test_decisions import ANN, BOB, PLAIN, commit, state_with
from .test_delivery_paths import LAPTOP, busy, many, views

MAGNET = "magnet:?xt=urn:btih:" + 40 * "a"


def allow(state: ClusterState, torrent_nodes: str) -> ClusterState:
    commit(state, UpdateSettings(ClusterSettings(torrent_nodes=torrent_nodes)))
    return state


@pytest.mark.parametrize(("torrent_nodes", "nodes"), [("", "abc"), ("b", "b"), ("vpn=yes", "")])
def test_torrents_go_only_to_the_chosen_nodes(torrent_nodes: str, nodes: str) -> None:
    assert busy(allow(many(urls=(MAGNET,)), torrent_nodes)) == nodes


def test_waiting_torrent_holds_up_no_other_download() -> None:
    state = allow(state_with(replace(PLAIN, urls=(MAGNET,)), PLAIN), "vpn=yes")
    busy(state)
    assert [task.assigned_to is not None for task in state.tasks.values()] == [False, True]


def test_chosen_laptop_runs_torrents_away_from_home() -> None:
    state = allow(many(urls=(MAGNET,)), "owner=cat")
    commit(state, Register(LAPTOP))
    assert busy(state) == "c"


def test_links_that_the_gate_has_refused_stay_on_the_chosen_node_while_others_are_idle() -> None:
    state = allow(many(), "b")
    for task_id in list(state.tasks):
        commit(state, Assign(task_id, 1, "a", ""), Withdraw(task_id, 1, "released.bittorrent"))
    assert busy(state) == "b"
    assert state.load_of("b") > state.settings.slots_of(state.members["b"])


def test_reason_names_the_rule_and_the_absent_node() -> None:
    state = allow(state_with(replace(PLAIN, urls=(MAGNET,))), "b")
    nodes = [replace(view, online=view.member.name != "bob") for view in views(state)]
    reason = explain(state, state.tasks["t0"], candidates(state, nodes), 1)
    assert to_text(reason) == "Only bob may use BitTorrent, and bob is offline."


def reason_of_first(state: ClusterState, nodes: list[NodeView]) -> str:
    return to_text(explain(state, state.tasks["t0"], candidates(state, nodes), 1))


@pytest.mark.parametrize(("torrent_nodes", "nodes"), [("", "b"), ("a", "a"), ("c", "c")])
def test_only_a_named_node_gets_torrents_despite_its_proxy_or_its_journey(torrent_nodes: str, nodes: str) -> None:
    state = allow(many(urls=(MAGNET,), deliver_to="cat"), torrent_nodes)
    commit(state, Register(replace(ANN, has_proxy=True)), Register(LAPTOP))
    assert busy(state) == nodes


def test_reason_names_the_obstacle_of_each_node() -> None:
    state = state_with(replace(PLAIN, urls=(MAGNET,)))
    commit(state, Register(replace(ANN, has_proxy=True)), Register(LAPTOP))
    reason = reason_of_first(state, [replace(view, online=view.member.id != BOB.id) for view in views(state)])
    assert all(part in reason for part in ("bob is offline", "the proxy of ann", "cat is away", "torrent_nodes=NODE"))


@pytest.mark.parametrize(("torrent_nodes", "proxy", "nodes"), [("", "p:1", ""), ("b", "p:1", "b"), ("", "", "abc")])
def test_torrent_with_its_own_proxy_runs_only_on_a_named_node(torrent_nodes: str, proxy: str, nodes: str) -> None:
    state = allow(many(urls=(MAGNET,), options={"https-proxy": proxy}), torrent_nodes)
    assert busy(state) == nodes
    assert nodes or "this download's proxy" in reason_of_first(state, views(state))


def test_laptop_without_a_leader_starts_only_its_other_downloads_away_from_home() -> None:
    state = state_with(replace(PLAIN, urls=(MAGNET,)), PLAIN)
    me = views(state)[0]
    me = replace(me, report=replace(me.report, is_private=True))
    assert [command.task for command in decide_alone(state, state.queue, me, 1)] == ["t1"]
    assert "ann is away from home" in reason_of_first(state, [me])


@pytest.mark.parametrize(
    ("link", "nodes"),
    [
        ("https://site/a.torrent", "b"),
        ("https://site/A%2ETORRENT?id=1#top", "b"),
        ("https://site/download.php?id=1&name=a.torrent", "b"),
        ("https://site/download.php?id=1&passkey=2", "b"),
        ("https://site/torrents.php?action=download&id=1", "b"),
        ("https://site/torrent/download/12.0123456789abcdef", "b"),
        ("https://site/torrent/download/client.exe", "abc"),
        ("https://site/a.torrent.sig", "abc"),
        ("https://torrent.example/a.iso", "abc"),
    ],
)
def test_link_to_a_torrent_file_goes_only_to_the_chosen_nodes(link: str, nodes: str) -> None:
    assert busy(allow(many(urls=(link,), options={"follow-torrent": "false"}), "b")) == nodes


def test_node_with_a_proxy_may_fetch_a_torrent_file() -> None:
    state = many(urls=("https://site/a.torrent",))
    commit(state, Register(replace(ANN, has_proxy=True)))
    assert busy(state) == "abc"
