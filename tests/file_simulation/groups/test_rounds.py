"""Random rounds with groups keep all promises, and break one as soon as a safeguard is taken out."""

import re

import pytest

from tests.file_simulation.timeline import Broken
from tests.support.seeds import seeds

from .mutations import MUTATIONS
from .rounds import GroupRound

MUTATED_ROUNDS = 100
"""The recorded seed is the first. A change to the node shifts what happens in it, so the next ones may be needed."""


@pytest.mark.parametrize("seed", seeds(20))
def test_round_keeps_all_promises(seed: int) -> None:
    GroupRound(seed).play()


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_missing_safeguard_is_noticed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    mutation = MUTATIONS[name]
    mutation.apply(monkeypatch)
    for seed in range(mutation.seed, mutation.seed + MUTATED_ROUNDS):
        try:
            GroupRound(seed, script=mutation.script.split()).play()
        except Broken as error:
            if re.search(mutation.promise, str(error)):
                return
    pytest.fail(f"No round has broken the promise {mutation.promise!r}.")
