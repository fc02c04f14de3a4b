"""Every combination of state and fault, with and without random faults. README.md has the expected outcomes."""

from pathlib import Path

import pytest

from tests.support.seeds import repeated_by

from .cells import cells_of, markdown, play
from .faults import FAULTS, Fault
from .states import STATES, State
from .world import STORMY

README = Path(__file__).with_name("README.md")

STORMS = (11, 12)
"""Seeds. `scripts/sim cluster --cell STATE FAULT --stormy --seed N` runs others."""

KEEPS_ITS_BYTES = {
    ("downloading", "its node drained"),
    ("downloading", "its node's disk full"),
    ("downloading", "its aria2c dies"),
    ("downloading", "its node lost, back before"),
    ("downloading", "its node flapping"),
    ("downloading", "leader lost"),
    ("downloading", "paused and resumed"),
    ("downloading", "relinked"),
    ("paused with bytes", "its node drained"),
    ("waiting for a retry", "its node drained"),
    ("moving, the source not stopped", "moved, and the target lost"),
    ("moving, bytes in transit", "moved, and the target lost"),
    ("moving, bytes there, not reported", "moved, and the source lost"),
    ("moving, bytes in transit", "leader lost"),
    ("half published", "its node lost, back before"),
    ("published, not reported", "its node lost, back before"),
    ("published, not reported", "response lost"),
}
"""These must never download data twice, even if README.md is changed."""


@pytest.mark.parametrize("state", STATES, ids=lambda state: state.name)
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name)
def test_cell(state: State, fault: Fault) -> None:
    with repeated_by("cluster", "--cell", state.name, fault.name):
        ended = play(state, fault)
    assert ended == cells_of(README.read_text(encoding="utf-8"))[state.name, fault.name]
    assert ended == "done" or (state.name, fault.name) not in KEEPS_ITS_BYTES


@pytest.mark.slow
@pytest.mark.parametrize("seed", STORMS)
@pytest.mark.parametrize("state", STATES, ids=lambda state: state.name)
def test_every_cell_of_a_state_passes_with_random_faults(state: State, seed: int) -> None:
    for fault in FAULTS:
        with repeated_by("cluster", "--cell", state.name, fault.name, "--stormy", "--seed", seed):
            play(state, fault, seed, fault_rates=STORMY)


def test_readme_has_the_whole_table() -> None:
    """`scripts/sim cluster --table` prints it, and `test_cell` checks each cell."""
    text = README.read_text(encoding="utf-8")
    cells = cells_of(text)
    assert cells.keys() == {(state.name, fault.name) for state in STATES for fault in FAULTS} >= KEEPS_ITS_BYTES
    assert markdown(cells) in text
