"""Run the calls of a request or WebSocket message, and write their results, within a budget of calls, bytes and time."""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from ariacluster.domain.errors import Overloaded
from ariacluster_node.extras.aria2_rpc.errors import TOO_LARGE, RpcError
from ariacluster_node.extras.aria2_rpc.methods import (
    MULTICALL,
    READING,
    URIS,
    Aria2Methods,
    Call,
    Caller,
    check_parameters,
)
from ariacluster_node.extras.aria2_rpc.tell_status import LazyList, Struct

MAX_CALLS = 10_000
"""Limit of the calls in one request, over all its batches and multicalls. A batch of the REST API has the same limit."""

MAX_BYTES = 16 * 1024 * 1024
"""Size limit of a response."""

MAX_DETAILED_BYTES = MAX_BYTES - 2 * 1024 * 1024
"""Size of a response from which a torrent's list of files is replaced by one summary entry.

Otherwise one huge torrent would leave no room for the other downloads.
"""

MAX_WORK_S = 2.0
"""CPU time that one request may spend on reading calls. After that, its remaining calls get an error.

The size limit is not enough: looking up an abbreviated GID, for example, reads all tasks.
"""

RESERVED_BYTES = 320
"""Part of the budget that is set aside for each call, so that there is room for its error."""

MIN_ITEM_BYTES = 128
"""Each item of a list uses up at least this much of the response's size limit.

It takes time to describe a task, even if the client asks for none of its keys.
"""

FREE_VALUES = 1_000
"""Number of JSON values in a request that don't count against the client's memory quota.

A small request is therefore always decoded, so that an error can carry the request's id.
"""

VALUE_BYTES = 64
"""Estimated memory of one decoded JSON value."""

TURN_S = 0.005
"""Time for which a response may occupy the event loop before it lets other work run."""

TOO_MANY_CALLS = "The request has too many calls. Split it."


class Delimiters(NamedTuple):
    """The bytes that are written before and after a value, such as `[` and `]`."""

    start: bytes
    end: bytes


class Syntax(NamedTuple):
    """The way in which JSON-RPC or XML-RPC encodes a response, so that `Response` can write either piece by piece."""

    encode: Callable[[Any], bytes]
    """Encodes a whole value."""
    array: Delimiters
    struct: Delimiters
    member: Delimiters
    """Surrounds one member of a struct. Its `start` has `%s` for the name."""
    separator: bytes
    """Stands between two items of an array, and between two members of a struct."""
    fault: Callable[[RpcError], dict[str, Any]]
    """Converts an error to the struct that stands for it in a multicall's result."""


class Response:
    """The response to one request. Once the budget is used up, the remaining calls are not run and get an error.

    `take_memory` charges bytes to the client's memory quota, and raises `Overloaded` if the quota is used up.
    """

    def __init__(
        self, methods: Aria2Methods, caller: Caller, syntax: Syntax, take_memory: Callable[[int], None]
    ) -> None:
        self.body = bytearray()
        self._methods = methods
        self._caller = caller
        self._syntax = syntax
        self._take_memory = take_memory
        self._taken = 0
        """Bytes of the body that were charged to the client's memory quota."""
        self._calls = 0
        self._reserved = 0
        """Bytes that count against `MAX_BYTES` besides the body: room for errors, and the padding of small items."""
        self._refusal = ""
        """The error message for all further calls, once the budget is used up."""
        self._work_s = 0.0
        self._paused_s = 0.0
        """CPU time that other work used while this response was paused. It does not count against `MAX_WORK_S`."""
        self._turn_began = time.monotonic()

    def hold_values(self, values: int) -> None:
        """Charge the memory of the decoded request, which has this many JSON values, to the client's quota.

        Raises `RpcError` if the quota is used up.
        """
        if values > FREE_VALUES:
            try:
                self._take_memory((values - FREE_VALUES) * VALUE_BYTES)
            except Overloaded as error:
                raise RpcError(error.detail) from None

    def reserve(self, calls: int, extra_bytes: int = 0) -> None:
        """Set aside room in the response for the errors of these calls, before any of them runs. Raises `RpcError`."""
        self._count_calls(calls)
        self._reserved += calls * RESERVED_BYTES + extra_bytes
        self._check_budget()

    async def add_result(self, call: Call, around: Delimiters) -> None:
        """Run a call and write its result between the delimiters. Raises `RpcError`, and has then written nothing."""
        start = len(self.body)
        try:
            await self._pause()
            self._check_budget()
            self.body += around.start
            if call.name == MULTICALL:
                await self._add_multicall(call)
            else:
                await self._add_call(call)
            self.body += around.end
        except RpcError:
            del self.body[start:]
            raise

    async def _add_call(self, call: Call) -> None:
        if self._work_s > MAX_WORK_S:
            raise RpcError(TOO_MANY_CALLS)
        self._count_calls(self._methods.cost_of(call.name) - 1)
        began = time.thread_time() - self._paused_s
        has_changed = False
        try:
            await self._add_value(await self._methods.call(call, self._caller))
            has_changed = not call.name.startswith(READING)
        finally:
            if not has_changed:
                self._work_s += time.thread_time() - self._paused_s - began

    async def _add_multicall(self, call: Call) -> None:
        """Run the calls of a `system.multicall`. Like aria2, wrap each result in a list, and write each error as a struct."""
        [calls] = check_parameters(call.parameters, (URIS,))
        self.reserve(len(calls))
        syntax = self._syntax
        self.body += syntax.array.start
        for place, inner in enumerate(calls):
            self.body += syntax.separator if place else b""
            try:
                await self.add_result(_inner_call(inner), syntax.array)
            except RpcError as error:
                self.body += syntax.encode(syntax.fault(error))
        self.body += syntax.array.end

    async def _add_value(self, value: Any) -> None:
        syntax = self._syntax
        if isinstance(value, LazyList):
            self.body += syntax.array.start
            for place, item in enumerate(self._items_of(value)):
                self.body += syntax.separator if place else b""
                start = len(self.body)
                await self._add_value(item)
                self._reserved += max(0, MIN_ITEM_BYTES - (len(self.body) - start))
                await self._pause()
            self.body += syntax.array.end
        elif isinstance(value, dict) and LazyList in map(type, value.values()):
            self.body += syntax.struct.start
            for place, (name, member) in enumerate(value.items()):
                self.body += (syntax.separator if place else b"") + syntax.member.start % name.encode()
                await self._add_value(member)
                self.body += syntax.member.end
            self.body += syntax.struct.end
        else:
            self.body += syntax.encode(value)
        # The budget is checked only after a struct. A method that changes something never returns a struct, so a change that
        # has succeeded is never reported as an error.
        if isinstance(value, dict):
            self._check_budget()

    def _items_of(self, items: LazyList) -> Iterable[Struct]:
        """Return the items of a list, or only its summary if the whole list would make the response too large."""
        if summary := items.summary:
            size = summary.length * max(MIN_ITEM_BYTES, len(self._syntax.encode(summary.item))) + summary.size
            if len(self.body) + self._reserved + size > MAX_DETAILED_BYTES:
                return [summary.item]
        return items

    def _count_calls(self, calls: int) -> None:
        if self._calls + calls > MAX_CALLS:
            raise RpcError(TOO_MANY_CALLS)
        self._calls += calls

    def _check_budget(self) -> None:
        if len(self.body) + self._reserved > MAX_BYTES:
            self._refusal = TOO_LARGE
        # The client's memory quota is charged only when the body has grown by 5 %. Charging it for each item would take a
        # quarter of the time that writing a list takes.
        growth = len(self.body) - self._taken
        if not self._refusal and growth > self._taken // 20:
            self._taken += growth
            try:
                self._take_memory(growth)
            except Overloaded as error:
                self._refusal = error.detail
        if self._refusal:
            raise RpcError(self._refusal)

    async def _pause(self) -> None:
        """Let other work run on the event loop, if this response has occupied it for `TURN_S`."""
        if time.monotonic() - self._turn_began > TURN_S:
            began = time.thread_time()
            async with self._methods.turn:
                await asyncio.sleep(0)
            self._paused_s += time.thread_time() - began
            self._turn_began = time.monotonic()


def _inner_call(inner: Any) -> Call:
    if not isinstance(inner, dict):
        raise RpcError("system.multicall expected struct.")
    name, parameters = inner.get("methodName"), inner.get("params")
    if not isinstance(name, str):
        raise RpcError("Missing methodName.")
    if name == MULTICALL:
        raise RpcError("Recursive system.multicall forbidden.")
    return Call(name, parameters if isinstance(parameters, list) else [])
