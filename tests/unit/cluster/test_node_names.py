"""A name means one node, whichever way a second one comes to want it."""

from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.member import Member, is_name, substitute_name
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.cluster.names.choice import as_admitted, find_replacement, own_name, return_aliases
from ariacluster_node.cluster.names.imports import ImportedNames
from ariacluster_node.state import commands as c
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.delivery_rules import targets
from ariacluster_node.state.merge_rules import export_commands
from ariacluster_node.state.state_machine import apply


def member(node: str, name: str, **fields: Any) -> Member:
    return Member(id=node, name=name, address=node, port=1, raft_address=f"{node}:2", **fields)


def commit(state: ClusterState, *commands: c.Command) -> None:
    at = state.latest_at + 1000
    assert not any(apply(state, c.Proposal(id=str(at), at=at, node="z", commands=commands)).outcomes)


def state_with(*members: Member, target: str | None = "pi") -> ClusterState:
    """Register the members in this order, with any names, as version 0.1.0 did."""
    state = ClusterState()
    commit(state, c.UpdateSettings(ClusterSettings(deliver_to=target)))
    for known in members:
        commit(state, c.Register(known))
    return state


def register(state: ClusterState, me: Member, *, is_starting: bool = True) -> str:
    record = replace(me, name=own_name(me, state, is_starting=is_starting))
    commit(state, c.Register(record), *return_aliases(record, state))
    assert not any(return_aliases(record, state))
    return record.name


def meant_by(state: ClusterState, name: str) -> list[str]:
    return [target.id for target in targets(name, state.members.values())]


@pytest.mark.parametrize(("wanted", "name"), [("pi", "pi-b"), ("PI", "PI-b"), ("z", "z-b"), ("attic", "attic")])
def test_node_joins_or_is_renamed_with_a_name_of_its_own(wanted: str, name: str) -> None:
    state = state_with(member("z", "pi"))
    assert as_admitted(member("b", wanted), state).name == name
    commit(state, c.Register(member("b", "before")))
    assert register(state, member("b", wanted)) == name
    assert state.record_of(member("b", wanted)).name == name
    assert meant_by(state, "pi") == ["z"]


def test_substitute_for_the_longest_name_is_valid_and_stays() -> None:
    name = substitute_name("x" * 63, "0123456789abcdef")
    assert is_name(name) and substitute_name(name, "0123456789abcdef") == name


@pytest.mark.parametrize(("target", "name"), [("pi", "pi-b"), (None, "pi")])
def test_former_name_is_free_only_if_nothing_uses_it(target: str | None, name: str) -> None:
    state = state_with(member("z", "pi"), member("z", "nas"), target=target)
    assert as_admitted(member("b", "pi"), state).name == name


def test_machine_that_was_reset_keeps_its_name_until_the_old_node_turns_out_to_run() -> None:
    state = state_with(member("z", "pi"))
    new = replace(member("b", "pi"), address="z")
    commit(state, c.Admit(as_admitted(new, state), knows_secret=True))
    assert register(state, new) == "pi"
    assert register(state, member("z", "pi")) == "pi"
    assert (register(state, new), meant_by(state, "pi")) == ("pi-b", ["z"])


def test_younger_of_two_stored_twins_gives_way() -> None:
    state = state_with(member("z", "pi"), member("b", "pi"))
    assert [register(state, member(node, "pi")) for node in "zb"] == ["pi", "pi-b"]
    assert meant_by(state, "pi") == ["z"]


def test_former_name_of_two_stored_twins_means_the_older_one() -> None:
    state = state_with(member("z", "pi"), member("b", "pi"), member("z", "nas"), member("b", "attic"))
    assert meant_by(state, "pi") == ["z", "b"]
    register(state, member("b", "attic"))
    assert (meant_by(state, "pi"), state.members["z"].name) == (["z"], "nas")


def test_stored_replacement_of_a_dead_node_keeps_its_name_until_that_returns() -> None:
    state = state_with(member("z", "pi"))
    commit(state, c.MarkLost("z", state.latest_at))
    commit(state, c.Register(member("b", "pi")))
    assert register(state, member("b", "pi")) == "pi"
    commit(state, c.MarkLost("z", 0))
    assert register(state, member("b", "pi")) == "pi-b"


@pytest.mark.parametrize(
    ("answer", "is_starting", "name"),
    [("pi", True, "pi-b"), (None, True, "pi-b"), ("", False, "pi-b"), ("", True, "pi")],
)
def test_node_takes_a_freed_name_at_its_start_if_nothing_uses_it(
    answer: str | None, is_starting: bool, name: str
) -> None:
    state = state_with(member("z", "pi"), member("b", "pi-b"))
    commit(state, c.Unregister("z", answer))
    assert register(state, member("b", "pi"), is_starting=is_starting) == name


@pytest.mark.parametrize(("heard_at", "is_found"), [(20, True), (40, False), (5, False)])
def test_only_a_node_that_joined_after_the_last_sign_of_life_is_a_replacement(heard_at: int, is_found: bool) -> None:
    old, new = member("z", "pi", joined_at=10), member("b", "Pi-b", joined_at=30)
    assert find_replacement(old, heard_at, [old, new, member("c", "pi-2", joined_at=30)]) is (new if is_found else None)


def test_imported_tasks_and_settings_keep_their_nodes() -> None:
    moving = state_with(member("b", "nas"), member("b", "pi"))
    commit(moving, c.Submit("t", TaskSpec(urls=("http://origin/a",), node="nas", deliver_to="pi")))
    state = state_with(member("z", "nas"), member("z", "pi"), target=None)
    commit(state, c.Admit(as_admitted(moving.members["b"], state), knows_secret=True))
    names = ImportedNames(moving.members.values(), state.members.values())
    commit(state, *map(names.adapt, export_commands(moving, "other", replaces_source=True)))
    assert (state.tasks["t"].spec.node, state.tasks["t"].spec.deliver_to, state.settings.deliver_to) == ("b", "b", "b")
    assert meant_by(state, "pi") == meant_by(state, "nas") == ["z"]
