"""In random rounds, a checksum never replaces its link silently, unless a safeguard is taken out."""

import pytest

from tests.simulations.command_line import expect_broken_promise, play
from tests.simulations.files.test_rounds import MUTATED_ROUNDS
from tests.support.seeds import FIXED_SEEDS

from .mutations import MUTATIONS


@pytest.mark.parametrize("seed", FIXED_SEEDS)
def test_round_keeps_all_promises(seed: int) -> None:
    play("checksums", seed)


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_missing_safeguard_is_noticed(name: str) -> None:
    expect_broken_promise("checksums", name, MUTATED_ROUNDS)
