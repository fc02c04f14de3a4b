"""Go on with a response whose source is lost, as in a gap of the Wi-Fi, or when another node takes the download over."""

import asyncio
import re
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing

from ariacluster.domain.errors import Unavailable
from ariacluster.timing import loop_time

MAX_OUTAGE_S = 60.0
"""Seconds for which a response waits for another source. By default, a takeover begins after a third of that."""

RETRY_DELAY_S = 0.5

_CONTENT_RANGE = re.compile(r"bytes (\d+)-(\d+)/\d+")

Blocks = AsyncGenerator[bytes]


async def resumed_blocks(blocks: Blocks, span: range, read_rest: Callable[[range], Blocks]) -> Blocks:
    """Yield the `blocks`, which have the bytes `span` of a file. Whenever they break off, go on with `read_rest`.

    Raises `Unavailable` if that brings no byte for `MAX_OUTAGE_S`, and any other error at once.
    """
    offset, lost_at = span.start, None
    while True:
        try:
            async with aclosing(blocks):
                async for block in blocks:
                    offset, lost_at = offset + len(block), None
                    yield block
            return
        except Unavailable:
            if lost_at is None:
                lost_at = loop_time()
            elif loop_time() > lost_at + MAX_OUTAGE_S:
                raise
        await asyncio.sleep(RETRY_DELAY_S)
        blocks = read_rest(range(offset, span.stop))


def span_of(headers: Mapping[str, str]) -> range:
    """Return the offsets in the file that the body of a response with these headers has."""
    if match := _CONTENT_RANGE.fullmatch(headers.get("Content-Range", "")):
        return range(int(match[1]), int(match[2]) + 1)
    return range(int(headers.get("Content-Length", 0)))
