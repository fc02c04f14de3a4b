"""A pytest plugin that prints a line of progress now and then, instead of a dot for each test."""

import time
from collections.abc import Generator, Sequence
from typing import Any

import pytest

SHORTEST_PAUSE_S, LONGEST_PAUSE_S = 15, 60
"""The pause between two lines grows with the time, so that the quick tests fit on one screen."""


class Progress:
    """Counts the tests of a parallel run, and names each failure at once."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._total = self._done = 0
        self._began = self._printed_at = time.monotonic()

    @pytest.hookimpl(tryfirst=True)  # The hook of xdist keeps all later ones from running.
    def pytest_collection(self) -> None:
        self._print("Importing the tests")

    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        if not self._total:
            self._total = len(ids)
            self._print(f"Running {self._total:,} tests")

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self) -> Generator[None, Any, tuple[str, str, str]]:
        category, _letter, word = yield
        return category, "", word

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._print(f"FAILED {report.nodeid}")

    def pytest_runtest_logfinish(self) -> None:
        self._done += 1
        now = time.monotonic()
        pause = min(max(SHORTEST_PAUSE_S, (now - self._began) / 6), LONGEST_PAUSE_S)
        if now - self._printed_at >= pause or self._done == self._total:
            self._printed_at = now
            self._print(f"{self._done:,} of {self._total:,} tests")

    def _print(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self._began), 60)
        self._config.get_terminal_writer().line(f"{minutes:2}:{seconds:02}  {text}")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--progress", action="store_true", help="in a parallel run, print lines of progress, and no dots")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("progress") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Progress(config))
