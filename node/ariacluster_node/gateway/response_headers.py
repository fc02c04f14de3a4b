"""Read sizes, ranges, dates and delays from the headers of a response. Section numbers refer to RFC 9110."""

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import lru_cache
from typing import NamedTuple

from ariacluster.domain.error_codes import MAX_RETRY_AFTER_MS

_CONTENT_RANGE = re.compile(r"(?:bytes[ =]?)? *([0-9]{1,18})-([0-9]{1,18})/(?:([0-9]{1,18})|\*)", re.IGNORECASE)
_NUMBER = re.compile(r"([0-9]{1,18})[0-9]*(?:\.[0-9]*)?")
_REMAINING = re.compile(r"\b(?:r|remaining)=([0-9]{1,18})")
_RESET = re.compile(r"\b(?:t|reset)=([0-9]{1,18})")

_NO_CODING = re.compile(
    r"""identity | none | null | binary | [78]bit | text | plain |  # Words for "not encoded", or nothing
    | (?:aws-)?chunked  # The framing of an upload, whose label S3 keeps
    | (?:charset=)?(?:utf|iso|latin|windows|cp|gb|big|koi)[_-]?\d[\w-]*  # Character sets with a number
    | (?:charset=)?(?:(?:us-)?ascii | ansi.* | shift.jis | euc-\w+ | gbk)  # Other character sets
    | [a-z]+/.+  # A media type
    | .*[^ -~].*  # The name of a coding has only ASCII""",
    re.VERBOSE,
)
"""Matches the values of Content-Encoding that leave a body as it is. Uploaders put all kinds of things there."""

_EPOCH_S = 1_000_000_000
"""The value from which the reset of a rate limit is read as seconds since the epoch, and not as a delay. From a thousand times
this value, it is read as milliseconds since the epoch."""


class Extent(NamedTuple):
    """The part of a file that a response has, in bytes. `length` and the file's `size` are None if unknown."""

    start: int
    length: int | None
    size: int | None


def extent_of(status: int, headers: Mapping[str, str]) -> Extent | None:
    """Return the part of the file that a successful response has (section 14.4); None if its headers make no sense."""
    text = headers.get("Content-Length", "").strip()
    length = int(text) if text.isascii() and text.isdigit() and len(text) <= 18 else None
    # Some servers send a range with status 200.
    if (found := _CONTENT_RANGE.fullmatch(headers.get("Content-Range", "").strip())) is None:
        return None if status == 206 else Extent(0, length, length)
    start, stop, size = int(found[1]), int(found[2]) + 1, int(found[3]) if found[3] else None
    # Some scripts give the file's size as the last position, which is one too high: `bytes 0-100/100`.
    if size and length == size - start == stop - start - 1:
        stop = size
    is_partial = status == 206 or start > 0
    is_within_file = start < stop and (size is None or stop <= size)
    if is_within_file and length in (None, stop - start):
        return Extent(start, stop - start, size if is_partial else (size or stop))
    return None if is_partial else Extent(0, length, length)


def media_type_of(headers: Mapping[str, str]) -> str:
    """Return the media type in Content-Type, in lower case and without parameters: `text/html`. Empty if there is none."""
    return headers.get("Content-Type", "").partition(";")[0].strip().lower()[:100]


def field_of(headers: Mapping[str, str], name: str) -> str:
    """Return the values of all headers with this name in lower case, as one list (section 5.3)."""
    return ",".join(value for field, value in headers.items() if field.lower() == name)


def codings_of(headers: Mapping[str, str]) -> tuple[str, ...]:
    """Return the codings in Content-Encoding, in lower case and in the order in which they were applied."""
    if "Content-Encoding" not in headers:
        return ()
    names = (name.strip(' \t"').lower() for name in re.split("[,;]", field_of(headers, "content-encoding")))
    return tuple(name.removeprefix("x-")[:20] for name in names if not _NO_CODING.fullmatch(name))


def encoding_of(headers: Mapping[str, str]) -> str:
    """Return the codings as one short text; empty if the body is not encoded."""
    return ",".join(codings_of(headers))[:20]


def server_time(headers: Mapping[str, str], now: int) -> int:
    """Return the server's time in ms since the epoch; `now` if it doesn't send it."""
    return parse_date(headers.get("Date", "")) or now


def retry_after_of(headers: Mapping[str, str], now: int) -> int:
    """Return the ms that the server asks to wait: by Retry-After (section 10.2.3), or until a used-up rate limit is reset."""
    text, now = headers.get("Retry-After", "").strip(), server_time(headers, now)
    if seconds := _NUMBER.fullmatch(text):
        delay = int(seconds[1]) * 1000
    elif until := parse_date(text):
        delay = until - now
    else:
        delay = _rate_limit_delay(headers, now)
    return min(max(0, delay), MAX_RETRY_AFTER_MS)


def _rate_limit_delay(headers: Mapping[str, str], now: int) -> int:
    """Return the ms until all used-up rate limits in the headers are reset; 0 if none is used up.

    This reads the forms of draft-ietf-httpapi-ratelimit-headers, and the older `X-RateLimit` headers.
    """
    field = field_of(headers, "ratelimit")
    # In newer drafts, commas separate several limits in the RateLimit header. In older drafts, they separate the
    # parameters of a single limit.
    limits = field.split(",") if ";" in field else [field]
    for prefix in ("RateLimit", "X-RateLimit", "X-Rate-Limit"):
        text = headers.get(f"{prefix}-Reset-After") or headers.get(f"{prefix}-Reset", "")
        limits.append(f"r={headers.get(f'{prefix}-Remaining', '')};t={parse_date(text) or text}")
    delays = []
    for limit in limits:
        reset, remaining = _RESET.search(limit), _REMAINING.search(limit)
        has_requests_left = remaining and int(remaining[1]) > 0
        if reset and not has_requests_left:
            delays.append(_delay_until_reset(int(reset[1]), now))
    return max(delays, default=0)


def _delay_until_reset(reset: int, now: int) -> int:
    """Return the ms until a rate limit is reset. Servers give `reset` as a delay in seconds, or as a time in seconds or ms."""
    if reset < _EPOCH_S:
        return reset * 1000
    if reset < 1000 * _EPOCH_S:
        return reset * 1000 - now
    return reset - now


def parse_date(text: str) -> int:
    """Return an HTTP date, or one in ISO 8601, in ms since the epoch; 0 if it is invalid."""
    return _parse_date(text.strip()) if 0 < len(text) <= 64 and text.isascii() and text.isprintable() else 0


# Dates are cached, because all responses within one second have the same Date header.
@lru_cache(maxsize=16)
def _parse_date(text: str) -> int:
    try:
        date = datetime.fromisoformat(text) if text[4:5] == "-" else parsedate_to_datetime(text)
        # A date without a time zone, as in the asctime format, is in UTC (section 5.6.7).
        return round(date.replace(tzinfo=date.tzinfo or UTC).timestamp() * 1000)
    except ValueError, TypeError, OverflowError, IndexError:
        return 0
