"""Read ETag, Last-Modified and dates from responses, to detect that a file has changed. Sections are those of RFC 9110."""

import re
from collections.abc import Mapping
from email.utils import parsedate_to_datetime
from functools import lru_cache

from ariacluster_node.state.retry import MAX_RETRY_AFTER_MS

MAX_VALIDATOR_CHARS = 200
"""Longer ETags are ignored, because they are stored with the task."""

FRESH_MS = 60_000
"""A more recent date is no validator: the file may change again within the same second, and clocks differ."""

_STRONG = re.compile(r'"[\x21\x23-\x7e]*"')
_PARTS = re.compile(r'(?:etag:("[^"]*"))? ?(?:date:(.*))?')


def validator_of(headers: Mapping[str, str], now: int) -> str:
    """Return the strong ETag and the modification date. Ignore weak ETags (section 8.8.3) and dates within the last minute,
    because scripts often send the current time (section 8.8.2.2)."""
    etag = headers.get("ETag", "").strip()
    if not _STRONG.fullmatch(etag) or len(etag) > MAX_VALIDATOR_CHARS:
        etag = ""
    date = headers.get("Last-Modified", "").strip()
    modified, server_time = _parse_date(date), _parse_date(headers.get("Date", "").strip())
    if modified is None or modified > (now if server_time is None else server_time) - FRESH_MS:
        date = ""
    return validator(etag, date)


def validator(etag: str, date: str) -> str:
    """Join a strong ETag (with its quotes) and an HTTP date; each may be empty."""
    return " ".join(part for part in (etag and f"etag:{etag}", date and f"date:{date}") if part)


def differ(one: str, other: str, *, same_size: bool) -> bool:
    """Return whether two validators belong to different files.

    Mirrors behind a load balancer often send different ETags for the same file, so ETags are ignored if dates and sizes
    match.
    """
    (etag, date), (other_etag, other_date) = _parts(one), _parts(other)
    if etag and other_etag:
        return etag != other_etag and not (same_size and date and date == other_date)
    return bool(date and other_date and date != other_date)


def match(one: str, other: str) -> bool:
    """Return whether two validators confirm that two files of the same size are the same. ETags decide if both have one."""
    (etag, date), (other_etag, other_date) = _parts(one), _parts(other)
    return etag == other_etag if etag and other_etag else bool(date) and date == other_date


def _parts(text: str) -> tuple[str, str]:
    found = _PARTS.fullmatch(text)
    return (found[1] or "", found[2] or "") if found else (text, "")


def retry_after_of(headers: Mapping[str, str], now: int) -> int:
    """Return Retry-After in milliseconds (section 10.2.3). A date is compared with the server's clock, if it is known."""
    text = headers.get("Retry-After", "").strip()
    if text.isascii() and text.isdigit():
        return min(int(text[:18]) * 1000, MAX_RETRY_AFTER_MS)
    if (until := _parse_date(text)) is None:
        return 0
    server_time = _parse_date(headers.get("Date", "").strip())
    return min(max(0, until - (now if server_time is None else server_time)), MAX_RETRY_AFTER_MS)


@lru_cache(maxsize=16)  # all responses of one second have the same date
def _parse_date(text: str) -> int | None:
    """Return an HTTP date in ms since the epoch; None if it is invalid."""
    if not text or len(text) > 64 or not (text.isascii() and text.isprintable()):
        return None
    try:
        return round(parsedate_to_datetime(text).timestamp() * 1000)
    except (ValueError, TypeError, OverflowError, IndexError):
        return None
