"""Placement under the setting `torrent_nodes`."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import to_text
from ariacluster_node.scheduler.decisions import candidates
from ariacluster_node.scheduler.placement import explain
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Register, UpdateSettings, Withdraw

from .test_decisions import PLAIN, commit, state_with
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
