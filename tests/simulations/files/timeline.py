"""The record of one round on a virtual loop: its events, the nodes' logs, and the first promise that was broken."""

import asyncio
import itertools
import time
import traceback
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import pytest
import structlog

from ariacluster_node.events.subscriptions import Subscription
from ariacluster_node.storage.finished_downloads import SYNC_POOL
from ariacluster_node.worker.groups import group_origin
from ariacluster_node.worker.status_reporting import LeaderStream
from tests.support.fakes.peer_client import FakeReportStream

from .loop import EPOCH_S, PROCESS, VirtualLoop, numbered_hash

_KEPT_IN_SETS = (asyncio.Timeout, Subscription, LeaderStream, FakeReportStream)
"""Nodes go through sets of these objects, as they do with tasks and futures."""


class Broken(AssertionError):
    """A promise was broken."""


class Timeline:
    """An unhandled exception and an error in a node's log break a promise, too."""

    def __init__(self, seed: int, loop: VirtualLoop) -> None:
        self.seed = seed
        self.timeline: list[str] = []
        self._loop = loop
        self._broken: asyncio.Future[str] = loop.create_future()

    def note(self, what: str) -> None:
        if not self._broken.done():
            self.timeline.append(f"{self._loop.now:8.3f} {process.name if (process := PROCESS.get()) else '-'} {what}")

    def fail(self, promise: str) -> None:
        self.note(f"BROKEN: {promise}")
        if not self._broken.done():
            self._broken.set_result(promise)

    def _make_repeatable(self, patch: pytest.MonkeyPatch) -> None:
        """Replace the clocks, and whatever else depends on this process or on its earlier rounds."""
        loop = self._loop
        patch.setattr(time, "time", lambda: EPOCH_S + loop.now)
        patch.setattr(time, "time_ns", lambda: EPOCH_S * 10**9 + int(loop.now * 1e9))
        for clock in ("monotonic", "perf_counter", "thread_time"):
            patch.setattr(time, clock, loop.time)
        for kind in _KEPT_IN_SETS:
            patch.setattr(kind, "__hash__", numbered_hash)
        patch.setattr(group_origin, "_FILE_NUMBERS", itertools.count())
        patch.setattr(SYNC_POOL, "map", map)  # Its threads would be real ones.

    @contextmanager
    def _logs(self) -> Iterator[None]:
        def record(logger: object, level: str, event: Mapping[str, Any]) -> Any:
            self._on_log(logger, level, event)
            raise structlog.DropEvent

        processors = structlog.get_config()["processors"]  # changed in place, because loggers may have cached it
        before, processors[:] = processors[:], [structlog.processors.format_exc_info, record]
        try:
            yield
        finally:
            processors[:] = before

    def _on_exception(self, _loop: object, context: dict[str, Any]) -> None:
        self.fail(f"{context['message']}\n{''.join(traceback.format_exception(context.get('exception')))}")

    def _on_log(self, _logger: object, level: str, event: Mapping[str, Any]) -> None:
        if (process := PROCESS.get()) is None or process.is_alive:
            line = " ".join(f"{key}={value}" for key, value in event.items())
            self.fail(f"a node has logged an error: {line}") if level in ("error", "exception") else self.note(line)
