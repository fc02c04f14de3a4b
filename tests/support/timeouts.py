"""A pytest plugin that lets timeouts grow with the load, and ends the process if a test outlasts its timeout by far.

pytest-timeout interrupts a test only once, and not at all after it has failed. So a fixture's teardown, a task that
ignores its cancellation or a blocked thread could hang forever. In a parallel run, pytest reports the test as failed and
continues with a new worker.
"""

import faulthandler
import os
import threading
from collections.abc import Generator

import pytest
import pytest_timeout
from pytest_timeout import Settings, is_debugging

from tests.support.waiting import LONGEST_GUARD_S, guard, running_test

CLEANUP_S = 20
"""A test gets this time on top of its timeout, so that it can clean up and fail in the normal way."""

GUARD_SHARE = 0.2
"""One wait may take this share of its test's timeout. So it fails first, with an error that says what it has waited for."""

_TIMER = pytest.StashKey[threading.Timer]()


def pytest_timeout_set_timer(item: pytest.Item, settings: Settings) -> object:
    """Set the guards of the test, and start the watchdog and the timer of pytest-timeout."""
    running_test.guard_s = min(GUARD_SHARE * settings.timeout, LONGEST_GUARD_S)
    running_test.is_serial = bool(item.get_closest_marker("serial"))
    item.stash[_TIMER] = threading.Timer(guard(settings.timeout + CLEANUP_S), _exit_with_stacks, [item])
    item.stash[_TIMER].start()
    return pytest_timeout.pytest_timeout_set_timer(item, settings._replace(timeout=guard(settings.timeout)))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Stop the watchdog after the test's teardown."""
    try:
        return (yield)
    finally:
        if timer := item.stash.get(_TIMER, None):
            timer.cancel()
            timer.join()


def _exit_with_stacks(item: pytest.Item) -> None:
    if is_debugging():
        return
    try:
        if capture := item.config.pluginmanager.getplugin("capturemanager"):
            capture.suspend_global_capture()
        os.write(2, f"\nTimeout: {item.nodeid} hangs.\n".encode())
        faulthandler.dump_traceback(2)
    finally:
        os._exit(1)
