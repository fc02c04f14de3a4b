"""One node of each idle uplink relays."""

import pytest
from msgspec.structs import replace

from ariacluster_node.scheduler.relay_choice import choose_relays, idle_nodes
from ariacluster_node.state.commands import Assign, Register

from .test_decisions import ANN, BOB, CAT, PLAIN, commit, state_with, view


@pytest.mark.parametrize(
    ("uplinks", "busy", "relays"),
    [
        ("---", "a", ""),
        ("xxx", "a", ""),
        ("xyz", "a", "bc"),
        ("-yz", "a", ""),
        ("x-z", "a", "c"),
        ("xyy", "a", "b"),
        ("xyy", "ab", ""),
    ],
)
def test_relays_of_a_task_on_the_first_node(uplinks: str, busy: str, relays: str) -> None:
    state = state_with(PLAIN, PLAIN)
    tagged = ((node, name) for node, name in zip((ANN, BOB, CAT), uplinks, strict=True) if name != "-")
    commit(state, *(Register(replace(node, own_tags={"uplink": name})) for node, name in tagged))
    commit(state, *(Assign(f"t{number}", 1, node, "") for number, node in enumerate(busy)))
    idle = idle_nodes(state, map(view, state.members.values()))
    assert choose_relays(state, state.tasks["t0"], idle, 1) == list(relays)
