"""Random rounds keep all promises, and break one as soon as a safeguard is taken out."""

import pytest

from tests.simulations.command_line import expect_broken_promise, play
from tests.support.seeds import FIXED_SEEDS

from .mutations import MUTATIONS

MUTATED_ROUNDS = 100
"""The recorded seed is the first. A change to the node shifts what happens in it, so the next ones may be needed."""


@pytest.mark.parametrize("seed", FIXED_SEEDS)
def test_round_keeps_all_promises(seed: int) -> None:
    play("files", seed)


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_missing_safeguard_is_noticed(name: str) -> None:
    expect_broken_promise("files", name, MUTATED_ROUNDS)
