"""Random years keep all promises, and break one as soon as a safeguard is taken out."""

import pytest

from tests.simulations.command_line import expect_broken_promise, play
from tests.support.seeds import FIXED_SEEDS

from .mutations import MUTATIONS


@pytest.mark.parametrize("seed", FIXED_SEEDS)
def test_year_keeps_all_promises(seed: int) -> None:
    play("years", seed, steps=20)


def test_twins_that_share_their_files_become_one_in_an_update() -> None:
    play("years", 1, script="leave:b wait add:b stay add_everywhere:a stay come_home:b wait wait update:a")


def test_deletion_on_a_trip_withdraws_the_delivery_asked_for_there() -> None:
    play("years", 1, script="leave:b wait add_for_nas:b add:b delete:b")


def test_folder_of_another_node_is_not_added_everywhere_on_a_trip() -> None:
    play("years", 1, script="add:c rest leave:b wait add_everywhere:b")


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_missing_safeguard_is_noticed(name: str) -> None:
    play("years", MUTATIONS[name].seed, script=MUTATIONS[name].script)
    expect_broken_promise("years", name, rounds=1)
