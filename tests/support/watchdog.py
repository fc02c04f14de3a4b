"""A pytest plugin that ends the process if a test outlasts its timeout by far.

pytest-timeout interrupts a test only once, and not at all after it has failed. So a fixture's teardown, a task that
ignores its cancellation or a blocked thread could hang forever. In a parallel run, pytest reports the test as failed and
continues with a new worker.
"""

import faulthandler
import os
import threading
from collections.abc import Generator

import pytest
from pytest_timeout import Settings, is_debugging

CLEANUP_SHARE = 0.15
"""A test gets this share of its timeout on top, so that it can clean up and fail in the normal way."""

_TIMER = pytest.StashKey[threading.Timer]()


def pytest_timeout_set_timer(item: pytest.Item, settings: Settings) -> None:
    """Start the watchdog. Because this returns None, pytest-timeout sets its own timer, too."""
    item.stash[_TIMER] = threading.Timer(settings.timeout * (1 + CLEANUP_SHARE), _exit_with_stacks, [item])
    item.stash[_TIMER].start()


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
