"""A pytest plugin that remembers results, for `scripts/test --failed` and for a slow run that was interrupted.

Each folder has one file of test ids for each environment, such as `3.15.txt` or `3.14-locked.txt`.
"""

import os
import re
import shutil
import sys
from contextlib import suppress
from pathlib import Path

import pytest

_MODES = {"TEST_LOCKED": "locked", "TEST_WHEEL": "wheel", "TEST_NEW_USER": "new-user"}
ENVIRONMENT = "-".join(
    [f"{sys.version_info.major}.{sys.version_info.minor}", *(_MODES[name] for name in _MODES if os.environ.get(name))]
)


class Ids:
    """The ids of some tests in this environment. Each change is written at once, because the run may be killed."""

    def __init__(self, folder: str) -> None:
        self._file = Path(folder, f"{ENVIRONMENT}.txt")
        self.all = set(self._file.read_text().splitlines()) if self._file.exists() else set()

    def add(self, test: str) -> None:
        self.all.add(test)
        self._file.parent.mkdir(parents=True, exist_ok=True)
        with self._file.open("a") as file:
            file.write(f"{test}\n")

    def remove(self, tests: set[str]) -> None:
        if self.all & tests:
            self.all -= tests
            self._file.write_text("".join(f"{test}\n" for test in sorted(self.all)))
            if not self.all:
                self._file.unlink()


class Recorder:
    """Keeps a failed test's id, report and logs. The id stays until the test passes in the same environment."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._logs = Path(config.option.failed_in, "logs", ENVIRONMENT)
        self._failed = Ids(config.option.failed_in)
        self._done = Ids(config.option.done_in) if config.option.done_in else None
        self._broad_ids: set[str] = set()
        """The failed ids for which `--only-failed` runs a whole file or folder."""
        self._failed_now: set[str] = set()
        self._started_at: dict[str, float] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test = report.nodeid
        self._started_at.setdefault(test, report.start)
        if report.failed:
            self._keep_logs(report, self._keep_report(report))
            if report.when == "teardown":
                self._failed.add(_path_of(test))  # A shared fixture may fail because of any test in the file.
        elif report.when == "call" and report.passed:
            self._failed.remove({test})
        if self._done and (report.failed or report.when == "teardown"):
            self._done.add(test)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._keep_report(report)

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Select the failed tests. The id of a file, a folder or a renamed test stands for all tests at its path."""
        if not self._config.option.only_failed:
            return
        selected = set(self._failed.all)
        for broad_id in self._failed.all - {item.nodeid for item in items}:
            path = self._config.rootpath / _path_of(broad_id)
            if tests := {item.nodeid for item in items if item.path.is_relative_to(path)}:
                self._broad_ids.add(broad_id)
                selected |= tests
        items[:] = [item for item in items if item.nodeid in selected]

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        if exitstatus == pytest.ExitCode.OK:
            self._failed.remove(self._broad_ids)

    def _keep_report(self, report: pytest.TestReport | pytest.CollectReport) -> Path:
        """Record a failure, and return the folder of its report."""
        folder = self._logs / re.sub(r"[^\w.]+", "-", report.nodeid)[-200:]
        if report.nodeid not in self._failed_now:
            self._failed_now.add(report.nodeid)
            self._failed.add(report.nodeid)
            if self._done:
                # A run that may be continued needs its own list, because other runs change the common one.
                Ids(f"{self._config.option.done_in}/failed").add(report.nodeid)
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)
        with (folder / "report.txt").open("a", errors="replace") as file:
            print(
                report.longreprtext, *(f"--- {title}\n{text}" for title, text in report.sections), sep="\n", file=file
            )
        return folder

    def _keep_logs(self, report: pytest.TestReport, folder: Path) -> None:
        # The logs of shared nodes lie outside of the test's own folder, so all that have changed since its start are kept.
        temporary = self._config._tmp_path_factory.getbasetemp()
        if worker := getattr(report, "worker_id", ""):
            temporary /= f"popen-{worker}"
        for parent, _, names in os.walk(temporary):
            for log in (Path(parent, name) for name in names if name.endswith(".log")):
                with suppress(OSError):
                    if log.stat().st_mtime >= self._started_at[report.nodeid] - 1:
                        shutil.copyfile(log, folder / "-".join(log.relative_to(temporary).parts))


def _path_of(test_id: str) -> str:
    return test_id.partition("::")[0]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--failed-in", help="keep the ids and logs of failed tests in this folder")
    parser.addoption("--only-failed", action="store_true", help="run only the tests that --failed-in names")
    parser.addoption("--done-in", help="keep the ids of finished tests in this folder, and skip these")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.failed_in and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    done = Ids(config.option.done_in).all if config.option.done_in else set()
    for item in items:
        if item.nodeid in done:
            item.add_marker(pytest.mark.skip(reason="done before the interruption"))
