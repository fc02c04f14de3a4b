"""Random years keep all promises, and break one as soon as a safeguard is taken out."""

import pytest

from tests.file_simulation.timeline import Broken
from tests.support.seeds import SEEDS_IN_CI, seeds

from .mutations import MUTATIONS
from .rounds import STEPS_PER_YEAR, Year

STEPS_IN_CI = 20


@pytest.mark.parametrize("seed", seeds(20))
def test_year_keeps_all_promises(seed: int) -> None:
    Year(seed, STEPS_IN_CI if seed <= SEEDS_IN_CI else STEPS_PER_YEAR).play()


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_missing_safeguard_is_noticed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    mutation = MUTATIONS[name]
    Year(mutation.seed, script=mutation.script.split()).play()
    mutation.apply(monkeypatch)
    with pytest.raises(Broken, match=mutation.promise):
        Year(mutation.seed, script=mutation.script.split()).play()
