"""One visitor of the web app cannot take all threads with uploads."""

import asyncio
import threading

import pytest

from ariacluster_ui import uploads, visitor_limits
from tests.support.waiting import guard


async def test_many_uploads_do_not_hold_up_another_visitor(monkeypatch: pytest.MonkeyPatch) -> None:
    finish, store = threading.Event(), uploads.Uploads()

    def parse(data: bytes) -> uploads.Upload:
        if data == b"slow":
            finish.wait(10)
        return uploads.Upload("torrent", "name", 1, data, float("inf"))

    async def add(visitor: str, data: bytes) -> None:
        visitor_limits.visitor.set(visitor)
        await store.add(data)

    monkeypatch.setattr(uploads, "_parse", parse)
    greedy = [asyncio.create_task(add("192.0.2.1", b"slow")) for _ in range(40)]
    other = asyncio.create_task(add("192.0.2.2", b"quick"))
    served, _ = await asyncio.wait([other], timeout=guard())
    finish.set()
    await asyncio.gather(other, *greedy)
    assert served
