"""Random rounds keep all promises, and break one as soon as a safeguard is taken out."""

import pytest

from tests.simulations.command_line import expect_broken_promise, play
from tests.support.seeds import FIXED_SEEDS

from .mutations import MUTATIONS

MUTATED_ROUNDS = 30
"""About every second seed notices the least obvious mutation, and the test ends with the first one."""

STORIES = {
    "leader loses both followers": (1026, "lsd firewall crash close_raft travel crash add_group"),
    "follower returns during a request": (1, "sss crash:b crash:c add_group:a start:b wait"),
    "only Raft reaches the leader": (1, "ld firewall:b close_api:a add_group:a wait"),
    "the only node with a listing is gone": (1, "sss cut:c wait add_group:c heal_and_crash:c wait add_group:a wait"),
    "stalled downloads wait at the end": (1, "s add add add add add add add add outlast outlast"),
    "the only vote has yet to move": (20, "dl stop_and_crash:a start start crash:a leave_in_turn:b"),
    "a follower and the leader flap": (1, "sss flap:c flap:a"),
}
"""The seeds and scripts of rounds that have found a fault, or that few seeds play."""


@pytest.mark.parametrize("name", STORIES)
def test_story_keeps_all_promises(name: str) -> None:
    seed, script = STORIES[name]
    play("homes", seed, script=script)


@pytest.mark.parametrize("seed", FIXED_SEEDS)
def test_round_keeps_all_promises(seed: int) -> None:
    play("homes", seed)


@pytest.mark.slow
@pytest.mark.parametrize("script", [mutation.script for mutation in MUTATIONS.values() if "outlast" in mutation.script])
def test_lasting_change_of_paths_keeps_all_promises(script: str) -> None:
    """Few random rounds keep a path missing for long."""
    play("homes", 1, script=script)


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_missing_safeguard_is_noticed(name: str) -> None:
    expect_broken_promise("homes", name, MUTATED_ROUNDS)
