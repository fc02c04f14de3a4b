"""Smoke test of the fuzz targets with their seeds, truncated and corrupted at every byte."""

import pytest

from tests.properties.fuzz.targets import READERS, SEEDS, feed


@pytest.mark.parametrize("name", READERS)
def test_targets_handle_seeds_and_their_mutations(name: str) -> None:
    for seed in SEEDS[name]:
        READERS[name](seed)
        for place in range(len(seed)):
            feed(name, seed[:place])
            for byte in (b"\0", b"\xff", b"e", b"<"):
                feed(name, seed[:place] + byte + seed[place + 1 :])
