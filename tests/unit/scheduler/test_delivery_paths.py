"""Placement with missing paths, and with a laptop that is away from home."""

from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import FailureKind
from ariacluster.messages import to_text
from ariacluster_node.peers.network_paths import other_ends
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.scheduler.decisions import candidates, decide, decide_alone
from ariacluster_node.scheduler.placement import explain
from ariacluster_node.scheduler.relay_choice import choose_relays, idle_nodes
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Drain, Fail, Move, Register, Release, Start, UseSpare
from ariacluster_node.state.queue import Requirements
from tests.support.missing_paths import missing_path

from .test_decisions import ANN, BOB, CAT, PLAIN, commit, settle, state_with, view

LAPTOP = replace(CAT, machine="laptop", away=True, own_tags={"owner": "cat"})


def views(state: ClusterState, *pairs: str) -> list[NodeView]:
    """Return all members as online. Each of the `pairs` has the ids of two that lack a path."""
    ends = other_ends(missing_path(*pair) for pair in pairs)
    return [replace(view(member), no_path_to=ends[member.id]) for member in state.members.values()]


def many(**fields: Any) -> ClusterState:
    """Return a state with more of these tasks than all nodes can take."""
    return state_with(*[replace(PLAIN, **fields)] * 14)


def busy(state: ClusterState, *pairs: str) -> str:
    """Return the nodes that have tasks once the scheduler has placed them, and has had time to move them."""
    for now in (1, 3_600_000):
        settle(state, views(state, *pairs), now)
    return "".join(state.busy_nodes())


@pytest.mark.parametrize(
    ("fields", "nodes"),
    [
        ({}, "abc"),
        ({"deliver_to": "bob"}, "bc"),
        ({"deliver_to": "all"}, "abc"),
        ({"deliver_to": "bob", "node": "ann"}, "a"),
    ],
)
def test_node_without_path_to_target_gets_only_pinned_tasks(fields: dict[str, Any], nodes: str) -> None:
    assert busy(many(**fields), "ab") == nodes


@pytest.mark.parametrize(("keepers", "nodes"), [("b", "b"), ("bc", "ab"), ("c", "abc")])
def test_keepers_of_a_group_are_its_targets(keepers: str, nodes: str) -> None:
    state, requirements = state_with(), Requirements((), None, keepers=tuple(keepers))
    commit(state, Register(LAPTOP))
    suitable = [node.id for node in candidates(state, views(state, "ab")) if node.suits(requirements)]
    assert "".join(suitable) == nodes


def test_task_that_nobody_can_deliver_waits_alone_until_path_is_back() -> None:
    state = state_with(replace(PLAIN, deliver_to="bob"), PLAIN)
    commit(state, Drain("b", 1), Drain("c", 1))
    busy(state, "ab")
    assert [task.assigned_to for task in state.tasks.values()] == [None, "a"]
    reason = explain(state, state.tasks["t0"], candidates(state, views(state, "ab")), 1)
    assert "ann and bob can't reach each other" in to_text(reason)
    busy(state)
    assert state.tasks["t0"].assigned_to == "a"


@pytest.mark.parametrize(
    ("pairs", "node", "transfer"), [([], "b", True), (["ab"], "c", True), (["ab", "ac"], "b", False)]
)
def test_partial_data_is_handed_off_only_over_a_path(pairs: list[str], node: str, transfer: bool) -> None:
    state = state_with(PLAIN)
    commit(state, Assign("t0", 1, "a", ""), Start("t0", 1), Drain("a", 1))
    [move] = settle(state, views(state, *pairs), 2)
    assert isinstance(move, Move) and (move.node, move.transfer) == (node, transfer)


@pytest.mark.parametrize(
    ("fields", "nodes"),
    [
        ({}, "ab"),
        ({"deliver_to": "ann"}, "ab"),
        ({"deliver_to": "all"}, "ab"),
        ({"node": "cat"}, "c"),
        ({"tags": LAPTOP.tags}, "c"),
        ({"prefer_tags": LAPTOP.tags}, "abc"),
        ({"deliver_to": "cat"}, "c"),
        ({"deliver_to": "cat", "node": "ann"}, "a"),
    ],
)
def test_away_laptop_runs_only_what_names_it(fields: dict[str, Any], nodes: str) -> None:
    state = many(**fields)
    commit(state, Register(LAPTOP))
    assert busy(state) == nodes


@pytest.mark.parametrize("kind", [FailureKind.NODE, FailureKind.UNREACHABLE])
def test_node_at_home_steps_in_if_away_laptop_fails(kind: FailureKind) -> None:
    state = state_with(replace(PLAIN, deliver_to="cat"))
    commit(state, Register(LAPTOP), Assign("t0", 1, "c", ""), Fail("t0", 1, kind, 1, "", 0.5))
    settle(state, views(state), max(1, state.tasks["t0"].not_before))
    assert state.busy_nodes() == ["a"]


def test_away_laptop_without_leader_runs_its_queue() -> None:
    state = state_with(PLAIN)
    assert [type(command) for command in decide_alone(state, state.queue, view(LAPTOP), 1)] == [Assign]


@pytest.mark.parametrize(("owner", "relays"), [("a", ["b"]), ("c", [])])
def test_away_laptop_takes_no_part_in_relays(owner: str, relays: list[str]) -> None:
    state = state_with(PLAIN)
    commit(state, *(Register(replace(node, own_tags={"uplink": node.name})) for node in (ANN, BOB, LAPTOP)))
    commit(state, Assign("t0", 1, owner, ""))
    assert choose_relays(state, state.tasks["t0"], idle_nodes(state, views(state)), 1) == relays


@pytest.mark.parametrize("has_path", [True, False])
def test_larger_partial_download_is_used_only_if_it_can_be_sent(has_path: bool) -> None:
    state = state_with(PLAIN)
    commit(state, Assign("t0", 1, "a", ""), Start("t0", 1), Release("t0", 1, ""), Assign("t0", 2, "b", ""))
    ann = replace(view(ANN, spares={"t0": 100}), no_path_to=frozenset("" if has_path else "b"))
    assert (UseSpare("t0", 2, "a") in decide(state, [ann, view(BOB)], 1, node_timeout=20)) == has_path


def test_node_that_had_no_path_to_a_sleeping_target_gets_none_of_its_tasks() -> None:
    state = many(deliver_to="bob")
    settle(state, [replace(view(ANN), had_no_path_to=frozenset("b")), replace(view(BOB), online=False), view(CAT)], 1)
    assert state.busy_nodes() == ["c"]


@pytest.mark.parametrize(("drained", "nodes"), [("a", "b"), ("ab", "c")])
def test_away_laptop_leaves_downloads_only_to_nodes_that_take_any(drained: str, nodes: str) -> None:
    state = many()
    commit(state, Register(LAPTOP), *(Drain(node, 1) for node in drained))
    assert busy(state) == nodes
