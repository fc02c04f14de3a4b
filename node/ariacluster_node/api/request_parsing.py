"""Parse query parameters and JSON bodies strictly, within limits of size and time."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import web

from ariacluster.domain.errors import (
    InvalidInput,
    PayloadTooLarge,
    RequestTimeout,
    UnsupportedMediaType,
)
from ariacluster.messages import message
from ariacluster.protocol.conversion import decode_json
from ariacluster_node.api.route_declarations import Parameter
from ariacluster_node.api.server import client_limits

MAX_BODY_BYTES = 1024 * 1024
"""Default size limit of a request body; a task with 64 mirrors is far smaller."""

MAX_VALUES = 250_000
"""The most JSON values in a body: enough for 10,000 tasks with all common fields.

A size limit is not enough, because the 3 bytes of `{},` take 400 when they are decoded.
"""

BODY_TIMEOUT_S = 60.0
"""Time limit for receiving a body; the largest takes half of that over a poor wireless link."""


def check_query(request: web.Request, *names: str) -> None:
    """Reject unknown query parameters: a misspelled filter would otherwise have no effect."""
    for name in request.query:
        if name not in names:
            reason = message("request.parameter", valid=", ".join(names)) if names else "request.no_parameters"
            raise InvalidInput(reason, field=name)


def bool_param(request: web.Request, name: str) -> bool:
    """Return a query parameter that must be `true` or `false`; False if it is missing. Raises `InvalidInput`."""
    text = request.query.get(name, "false")
    if text not in ("true", "false"):
        raise InvalidInput("request.flag", field=name)
    return text == "true"


def split_commas(text: str | None) -> list[str]:
    """Return the non-empty items of a comma-separated query parameter, which may be missing."""
    return [item for item in (text or "").split(",") if item]


def int_param(request: web.Request, parameter: Parameter) -> int:
    """Return a query parameter within the range of its schema. If it is missing, return its default, or 0."""
    name, minimum, maximum = parameter.name, parameter.schema["minimum"], parameter.schema["maximum"]
    text = request.query.get(name)
    if text is None:
        return int(parameter.schema.get("default", 0))
    if not text.isascii() or not text.isdigit() or len(text) > 19 or not minimum <= int(text) <= maximum:
        raise InvalidInput("input.range", least=minimum, most=maximum, field=name)
    return int(text)


async def parse_body[T](request: web.Request, body_type: type[T], *, max_bytes: int = MAX_BODY_BYTES) -> T:
    """Return the JSON body as `body_type`; errors name the invalid field.

    Only `application/json` is accepted: browsers don't send that to another site without a CORS preflight request.
    """
    return decode_json(await _read_json(request, max_bytes), body_type)


@asynccontextmanager
async def parse_batch[T](
    request: web.Request,
    body_type: type[T],
    *,
    max_bytes: int = MAX_BODY_BYTES,
    check: Callable[[Any], None] | None = None,
) -> AsyncIterator[T]:
    """Parse the body like `parse_body` once the client has a free slot for batches. Hold the slot while the block runs.

    `check` gets a valid body as plain JSON, in which a missing field differs from its default.
    """
    body = await _read_json(request, max_bytes)
    async with request.app[client_limits.BATCHES].slot_for(request.remote):
        began = time.thread_time()
        try:
            value = decode_json(body, body_type)
            if check:
                check(decode_json(body, dict))
        finally:
            # Decoding blocks the event loop. The pause leaves time for other work even if all slots are decoding.
            await asyncio.sleep(client_limits.MAX_CONCURRENT_BATCHES * (time.thread_time() - began))
        yield value


async def _read_json(request: web.Request, max_bytes: int) -> bytes:
    if request.content_type != "application/json":
        raise UnsupportedMediaType("request.content_type")
    body = await read_body(request, max_bytes)
    if count_values(body) > MAX_VALUES:
        raise PayloadTooLarge("request.many_values", most=MAX_VALUES)
    return body


def count_values(body: bytes) -> int:
    """Estimate the number of values in JSON or XML without decoding it. The result is never too low."""
    return sum(map(body.count, (b",", b"[", b"{", b"<")))


async def read_body(request: web.Request, max_bytes: int) -> bytes:
    """Return the body of a request, and count it against the client's memory quota.

    Raises `PayloadTooLarge` above `max_bytes`, `RequestTimeout` after `BODY_TIMEOUT_S`, and `Overloaded` at the quota.
    """
    too_large = PayloadTooLarge("request.too_large", most=max_bytes)
    if (request.content_length or 0) > max_bytes:
        raise too_large
    body = bytearray()
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S):
            async for data in request.content.iter_any():
                body += data
                client_limits.take_body(request, len(data))
                if len(body) > max_bytes:
                    raise too_large
    except TimeoutError:
        raise RequestTimeout("request.timeout", seconds=f"{BODY_TIMEOUT_S:.0f}") from None
    return bytes(body)
