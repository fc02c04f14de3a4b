"""Random rounds keep all promises, and break one as soon as a safeguard is taken out."""

import re

import pytest

from tests.file_simulation.timeline import Broken
from tests.support.seeds import seeds

from .mutations import MUTATIONS
from .rounds import Round

MUTATED_SEEDS = range(1, 31)
"""About every second seed notices the least obvious mutation, and the test ends with the first one."""


@pytest.mark.parametrize("seed", seeds(20))
def test_round_keeps_all_promises(seed: int) -> None:
    Round(seed).play()


@pytest.mark.slow
@pytest.mark.parametrize("script", [mutation.script for mutation in MUTATIONS.values() if "outlast" in mutation.script])
def test_lasting_change_of_paths_keeps_all_promises(script: str) -> None:
    """Few random rounds keep a path missing for long."""
    Round(1, script=script.split()).play()


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_missing_safeguard_is_noticed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    mutation = MUTATIONS[name]
    mutation.apply(monkeypatch)
    for seed in MUTATED_SEEDS:
        try:
            Round(seed, script=mutation.script.split()).play()
        except Broken as error:
            if re.search(mutation.promise, str(error)):
                return
    pytest.fail(f"No round has broken the promise {mutation.promise!r}.")
