"""Each removed safeguard is detected within a few rounds."""

import pytest

from .mutations import MUTATIONS, Mutation
from .rounds import Round

ROUNDS = 200
"""An upper limit. Most mutations are detected in the first round."""


@pytest.mark.slow
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_mutation_is_detected(mutation: Mutation, monkeypatch: pytest.MonkeyPatch) -> None:
    mutation.apply(monkeypatch)
    with pytest.raises((AssertionError, KeyError)):
        _play_many(mutation.first)


def _play_many(first: int) -> None:
    for seed in range(first, first + ROUNDS):
        Round(seed, 40, faults_every=0.7, timeout_s=400).play()
