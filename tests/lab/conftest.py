"""Settings for all tests of the lab."""

import pytest

from tests.support import waiting


@pytest.fixture(autouse=True)
def _rare_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    """Most conditions ask several nodes. Ten times a second, that takes five times as much CPU time as the nodes' own work."""
    monkeypatch.setattr(waiting, "_LONGEST_PAUSE_S", 0.4)
