"""Makes the `tests` package importable. The code under test is the installed one.

Hypothesis runs without deadlines, because timings belong in benchmarks, and without its explain phase, which takes
minutes.
"""

import gc
import importlib.util
import os
import sys
from collections.abc import Generator, Iterator
from pathlib import Path

import psutil
import pytest
from hypothesis import HealthCheck, Phase, given, settings, strategies

if "tests" not in sys.modules:
    root = Path(__file__).parent / "tests"
    spec = importlib.util.spec_from_file_location("tests", root / "__init__.py", submodule_search_locations=[str(root)])
    assert spec
    assert spec.loader
    module = importlib.util.module_from_spec(spec)
    sys.modules["tests"] = module
    spec.loader.exec_module(module)
    pytest.register_assert_rewrite("tests.support")  # so that the assertions of helpers show their values, too

from tests.support import locked
from tests.support.fakes.site import delete_nodes

pytest_plugins = ["tests.support.costs", "tests.support.progress", "tests.support.results", "tests.support.timeouts"]

settings.register_profile(
    "tests", deadline=None, phases=(Phase.explicit, Phase.reuse, Phase.generate, Phase.target, Phase.shrink)
)
settings.load_profile("tests")

UNIT_TESTS = Path(__file__).parent / "tests" / "unit"
AGAINST_WHEEL = os.environ.get("TEST_WHEEL") == "1"
MAX_SUMMARY_CHARS = 1000

LONGEST_TESTS = ("tests/lab/platforms/", "tests/integration/system/test_wine.py", "tests/lab/")
"""These run first. At the end of a parallel run, all other workers would wait for them."""

UNIT_TIMEOUT_S = 25
"""On an idle machine, a unit test that hangs fails after this time, and a single wait after a fifth of it."""

MAX_NEW_DESCRIPTORS = 20
"""A module may leave this many more open than it has found. Shared servers and fixtures need some."""

NEW_OBJECTS_PER_COLLECTION = 20_000
"""With Python's default, a tenth of the unit tests' time goes to garbage collections that find little."""

os.environ["ARIACLUSTER_DHT_ENTRY"] = ""  # No node that a test starts may look up the public entry point.
os.environ.setdefault("TEST_FORK", "1")  # see tests/support/fork_server.py


def pytest_sessionstart() -> None:
    """With `scripts/test --wheel`, stop unless all code comes from the wheel. Nodes run with the same Python and path."""
    if AGAINST_WHEEL:
        for package in ("ariacluster", "ariacluster_node", "ariacluster_ui"):
            [folder] = importlib.import_module(package).__path__
            if not Path(folder).is_relative_to(sys.prefix):
                raise pytest.UsageError(f"{package} is imported from {folder}, not from the installed wheel.")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Pause the garbage collector. Imports leave little garbage, and each worker would search for it for seconds."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(NEW_OBJECTS_PER_COLLECTION)
        gc.enable()


def _start_order(item: pytest.Item) -> int:
    places = (place for place, prefix in enumerate(LONGEST_TESTS) if item.nodeid.startswith(prefix))
    return next(places, len(LONGEST_TESTS))


def _require_visible_marks(items: list[pytest.Item]) -> None:
    """Stop if a file gets a mark from elsewhere, because `scripts/test` finds the files of a run by the text of its mark."""
    names = ("medium", "serial", "smoke")
    for path, name in {(item.path, mark.name) for item in items for mark in item.iter_markers() if mark.name in names}:
        if f"pytest.mark.{name}" not in path.read_text():
            raise pytest.UsageError(
                f"scripts/test would miss the {name} tests of {path}. Write pytest.mark.{name} there."
            )


@pytest.hookimpl(tryfirst=True)  # before `-m` selects by these marks
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark all tests as medium that are neither unit tests nor smoke tests. Skip those that can't run in this mode."""
    _require_visible_marks(items)
    items.sort(key=_start_order)
    for item in items:
        if not item.path.is_relative_to(UNIT_TESTS) and not item.get_closest_marker("smoke"):
            item.add_marker(pytest.mark.medium)
        if locked.ENABLED and item.get_closest_marker("own_access"):
            item.add_marker(pytest.mark.skip(reason="needs no password, or sets one itself"))
        if AGAINST_WHEEL and item.get_closest_marker("needs_sources"):
            item.add_marker(pytest.mark.skip(reason="installs from the checkout"))


def pytest_itemcollected(item: pytest.Item) -> None:
    """Give a unit test the short timeout, unless it is slow or a mark or `--timeout` sets another one."""
    has_timeout = item.get_closest_marker("timeout") or item.config.getoption("timeout") is not None
    if item.path.is_relative_to(UNIT_TESTS) and not item.get_closest_marker("slow") and not has_timeout:
        item.add_marker(pytest.mark.timeout(UNIT_TIMEOUT_S))


def pytest_collection_finish(session: pytest.Session) -> None:
    """Let Hypothesis fill its caches. In a fresh clone, that would use up much of the first test's timeout."""

    @settings(max_examples=20, database=None, suppress_health_check=list(HealthCheck))
    @given(strategies.text())
    def draw_texts(text: str) -> None:
        pass

    if any(item.get_closest_marker("hypothesis") for item in session.items):
        draw_texts()


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Keep the list of failures readable. In CI, pytest repeats each whole message there, even the diff of a large file."""
    if crash := getattr(report.longrepr, "reprcrash", None):
        crash.message = crash.message[:MAX_SUMMARY_CHARS]


@pytest.fixture(scope="session", autouse=locked.ENABLED)
def _logged_in() -> Iterator[None]:
    with locked.logged_in():
        yield


@pytest.fixture(scope="session", autouse=True)
def _own_runtime_folder(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep programs under test from finding nodes of other tests, or the node and the settings of this machine."""
    os.environ["XDG_RUNTIME_DIR"] = str(tmp_path_factory.mktemp("runtime"))
    os.environ["XDG_DATA_HOME"] = str(tmp_path_factory.mktemp("data"))
    os.environ["ARIACLUSTER_CONFIG"] = ""
    os.environ.pop("ARIACLUSTER_DATA", None)


@pytest.fixture(scope="session", autouse=True)
def _random_hash_seeds() -> None:
    """Let programs under test choose their hash seeds. Only pytest has a fixed one, with which the simulations replay."""
    os.environ.pop("PYTHONHASHSEED", None)


@pytest.fixture(scope="session", autouse=True)
def _always_on() -> None:
    """Make nodes under test behave the same on a laptop, and keep them from delaying its suspends."""
    os.environ["ARIACLUSTER_MACHINE"] = "server"
    os.environ["DBUS_SYSTEM_BUS_ADDRESS"] = "unix:path=/nonexistent"


@pytest.fixture(scope="module", autouse=True)
def _short_garbage_collections() -> None:
    """Keep the objects of earlier tests out of garbage collections.

    A collection that visits all of them can take over a second, and Raft nodes in this process would hold an election.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def _no_leaked_descriptors() -> Iterator[None]:
    """Fail a module that leaves descriptors open. A user may have only 1,024, and `select` can't handle more."""
    before = psutil.Process().num_fds()
    yield
    delete_nodes()
    leaked = psutil.Process().num_fds() - before
    assert leaked <= MAX_NEW_DESCRIPTORS, f"This module has left {leaked} file descriptors open."
