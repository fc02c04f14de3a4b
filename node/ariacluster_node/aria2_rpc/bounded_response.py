"""Run the calls of a request or WebSocket message, and write their results, within a budget of calls, bytes and time."""

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from ariacluster.domain.errors import Overloaded
from ariacluster_node.aria2_rpc.errors import TOO_LARGE, RpcError
from ariacluster_node.aria2_rpc.methods import MULTICALL, READING, URIS, Aria2Methods, Call, Caller, check_parameters
from ariacluster_node.aria2_rpc.tell_status import LazyList, Struct

MAX_CALLS = 10_000
"""Calls of one request, over all its batches and multicalls: as many as a batch of the REST API has tasks."""

MAX_BYTES = 16 * 1024 * 1024
"""Size limit of a response."""

MAX_DETAILED_BYTES = MAX_BYTES - 2 * 1024 * 1024
"""Lists that would end after this are summarized, so that a huge torrent leaves room for the other downloads."""

MAX_WORK_S = 2.0
"""Processor time for calls that change nothing, after which no further call starts. The size limit is not enough: looking up an
abbreviated GID, for example, reads all tasks."""

RESERVED_BYTES = 320
"""Part of the budget that is set aside for each call, so that there is room for its error."""

MIN_ITEM_BYTES = 128
"""An item of a list counts at least this much. It takes time to describe a task, even if the client asks for no key of it."""

FREE_VALUES, VALUE_BYTES = 1_000, 64
"""Each value beyond the free ones counts as this much memory. Small requests are always decoded, so that errors have an id."""

TURN_S = 0.005
"""Time after which a response lets the event loop do other work."""

TOO_MANY_CALLS = "The request has too many calls. Split it."


class Delimiters(NamedTuple):
    start: bytes
    end: bytes


class Syntax(NamedTuple):
    """The encoding of JSON-RPC or XML-RPC. `member` has `%s` for the name. `fault`: returns an error as an item of a
    multicall's result."""

    encode: Callable[[Any], bytes]
    array: Delimiters
    struct: Delimiters
    member: Delimiters
    separator: bytes
    fault: Callable[[RpcError], dict[str, Any]]


class Response:
    """The response to one request. Once the budget is used up, the remaining calls are not run and get an error.

    `take_memory`: counts bytes against the client's share of all requests in progress; raises `Overloaded`.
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
        self._calls = 0
        self._reserved = 0
        """Bytes that count in addition to the body."""
        self._refusal = ""
        self._work_s = 0.0
        self._paused_s = 0.0
        """Processor time that others used during pauses."""
        self._turn_began = time.monotonic()

    def hold_values(self, values: int) -> None:
        """Count the memory of the decoded request, which stays until the response is complete. Raises `RpcError`."""
        if values > FREE_VALUES:
            try:
                self._take_memory((values - FREE_VALUES) * VALUE_BYTES)
            except Overloaded as error:
                raise RpcError(error.detail) from None

    def reserve(self, calls: int, extra_bytes: int = 0) -> None:
        """Set aside room for calls before any of them runs. Raises `RpcError`."""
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
        began, has_changed = time.thread_time() - self._paused_s, False
        try:
            await self._add_value(await self._methods.call(call, self._caller))
            has_changed = not call.name.startswith(READING)
        finally:
            if not has_changed:
                self._work_s += time.thread_time() - self._paused_s - began

    async def _add_multicall(self, call: Call) -> None:
        """Write each result in a list, or the error as a struct."""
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
        # Check only after structs. Methods that change something return none, so their success never turns into an error.
        if isinstance(value, dict):
            self._check_budget()

    def _items_of(self, items: LazyList) -> Iterable[Struct]:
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
        # Memory is counted when the body has grown by 5 %: doing so for each item takes a quarter of a list's time.
        if not self._refusal and (more := len(self.body) - self._taken) > self._taken // 20:
            self._taken += more
            try:
                self._take_memory(more)
            except Overloaded as error:
                self._refusal = error.detail
        if self._refusal:
            raise RpcError(self._refusal)

    async def _pause(self) -> None:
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
