"""The delays between two tries of the work on a copy."""

import asyncio

import pytest

from ariacluster.domain.errors import NotReady
from ariacluster_node.files import retry_delays
from tests.support.waiting import guard


async def test_task_stops_waiting_even_if_its_timer_fires_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry_delays, "loop_time", lambda: 1.0)
    monkeypatch.setattr(retry_delays, "FIRST_PAUSE_S", 0.01)
    enqueued = asyncio.Event()
    delays = retry_delays.RetryDelays(lambda _task_ids: enqueued.set())
    delays.postpone("t", NotReady("file_error.outdated"))
    assert delays.is_waiting("t")
    await asyncio.wait_for(enqueued.wait(), guard())
    assert not delays.is_waiting("t")
