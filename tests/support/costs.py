"""A pytest plugin that measures each test, and a report of where the time goes. `scripts/test --costs` uses both.

The CPU time comes from a cgroup, so it includes all processes that a test starts, even those that are killed or orphaned.
A fixture that several tests share counts for the first of them.
"""

import os
import sys
import time
from collections import defaultdict
from collections.abc import Generator, Iterable
from pathlib import Path

import msgspec
import pytest
from rich.console import Console
from rich.table import Column, Table

from tests.support import cgroups

MOST_EXPENSIVE = 30


class Cost(msgspec.Struct, frozen=True):
    """The cost of one test, including the setup and teardown of its fixtures."""

    test: str
    """The node id, such as `tests/unit/test_units.py::test_parse`."""
    cpu_s: float
    wall_s: float


class Recorder:
    """Appends the `Cost` of each test of this process to a file, as one line of JSON."""

    def __init__(self, file: Path) -> None:
        self._file = file
        try:
            self._cgroup = cgroups.Cgroup()
        except OSError as error:
            raise pytest.UsageError(f"Can't create a cgroup to measure the tests: {error}. Run them as root.") from None

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        cpu_before = self._cgroup.cpu_seconds()
        started = time.monotonic()
        result = yield
        cost = Cost(item.nodeid, self._cgroup.cpu_seconds() - cpu_before, time.monotonic() - started)
        with self._file.open("ab") as file:
            file.write(msgspec.json.encode(cost) + b"\n")
        return result

    def pytest_unconfigure(self) -> None:
        self._cgroup.close()


def pytest_configure(config: pytest.Config) -> None:
    """Record into the file that `TEST_COSTS` names, if any."""
    if file := os.environ.get("TEST_COSTS"):
        config.pluginmanager.register(Recorder(Path(file)))


def folder_of(test: str) -> str:
    """Return the folder of a test below `tests/`. The large `integration` folder is divided into its subfolders."""
    folders = Path(test.partition("::")[0]).parent.parts[1:]
    depth = 2 if folders[:1] == ("integration",) else 1
    return "/".join(folders[:depth])


def by_folder(costs: list[Cost]) -> Table:
    """Return the sums for each folder, the most expensive first."""
    folders: defaultdict[str, list[Cost]] = defaultdict(list)
    for cost in costs:
        folders[folder_of(cost.test)].append(cost)
    table = _table("folder", "tests", "CPU s", "wall s")
    rows = sorted(folders.items(), key=lambda row: sum(cost.cpu_s for cost in row[1]), reverse=True)
    for folder, tests in [*rows, ("all", costs)]:
        table.add_row(folder, str(len(tests)), *_sums(tests))
    return table


def most_expensive(costs: list[Cost]) -> Table:
    """Return the tests with the most CPU time."""
    table = _table("test", "CPU s", "wall s")
    for cost in sorted(costs, key=lambda cost: cost.cpu_s, reverse=True)[:MOST_EXPENSIVE]:
        table.add_row(cost.test.removeprefix("tests/"), *_sums([cost]))
    return table


def _table(subject: str, *numbers: str) -> Table:
    return Table(Column(subject, overflow="fold"), *(Column(name, justify="right") for name in numbers), box=None)


def _sums(costs: list[Cost]) -> Iterable[str]:
    return f"{sum(cost.cpu_s for cost in costs):.1f}", f"{sum(cost.wall_s for cost in costs):.1f}"


if __name__ == "__main__":
    recorded = msgspec.json.Decoder(Cost).decode_lines(Path(sys.argv[1]).read_bytes())
    Console(width=160).print(by_folder(recorded), "", most_expensive(recorded))
