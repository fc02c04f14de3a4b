"""Long responses of the RPC share the event loop with other work."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from ariacluster_node.extras.aria2_rpc import bounded_response, json_rpc


async def test_long_responses_continue_one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounded_response, "TURN_S", -1)
    methods: Any = Mock(turn=asyncio.Lock(), cost_of=lambda _: 1, call=AsyncMock(return_value="OK"))
    responses = [bounded_response.Response(methods, Mock(), json_rpc.SYNTAX, Mock()) for _ in range(50)]
    answers = asyncio.gather(*(json_rpc.answer(one, '{"id": 1, "method": "aria2.getVersion"}') for one in responses))
    for _ in range(5):
        await asyncio.sleep(0)
    calls = methods.call.await_count
    assert await answers == [200] * 50
    assert calls <= 5
