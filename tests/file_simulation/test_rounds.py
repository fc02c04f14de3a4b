"""Random rounds keep all promises, and break one as soon as a safeguard is taken out."""

import pytest

from tests.support.seeds import seeds

from .mutations import MUTATIONS
from .rounds import Round
from .timeline import Broken

MUTATED_ROUNDS = 100
"""The recorded seed is the first. A change to the node shifts what happens in it, so the next ones may be needed."""


@pytest.mark.parametrize("seed", seeds(25))
def test_round_keeps_all_promises(seed: int) -> None:
    Round(seed).play()


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_missing_safeguard_is_noticed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    mutation = MUTATIONS[name]
    mutation.apply(monkeypatch)
    with pytest.raises(Broken, match=mutation.promise):  # noqa: PT012
        for seed in range(mutation.seed, mutation.seed + MUTATED_ROUNDS):
            Round(seed, script=mutation.script.split()).play()
