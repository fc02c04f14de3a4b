"""Ranges and delays in the headers of a response."""

import time
from collections.abc import Iterator

import pytest
from multidict import CIMultiDict

from ariacluster_node.gateway.response_headers import Extent, extent_of, media_type_of, retry_after_of

DATE = "Wed, 21 Oct 2015 07:28:00 GMT"
NOW_S = 1_445_412_480
"""The same moment."""

DAY_MS = 86_400_000


def parsed(lines: list[str]) -> CIMultiDict[str]:
    return CIMultiDict((name, value) for name, _, value in (line.partition(": ") for line in lines))


@pytest.mark.parametrize(
    ("status", "length", "content_range", "extent"),
    [
        (200, "5", "", (0, 5, 5)),
        (200, "", "", (0, None, None)),
        (200, "9" * 19, "", (0, None, None)),
        (200, "\u0665", "", (0, None, None)),
        (206, "5", "bytes 5-9/20", (5, 5, 20)),
        (206, "", "bytes 5-9/*", (5, 5, None)),
        (206, "5", "Bytes=5-9/10", (5, 5, 10)),
        (206, "5", "5-9/10", (5, 5, 10)),
        (200, "5", "bytes 5-9/10", (5, 5, 10)),
        (200, "10", "bytes 0-10/10", (0, 10, 10)),
        (206, "5", "bytes 5-10/10", (5, 5, 10)),
        (200, "10", "bytes 5-9/10", None),
        (206, "5", "", None),
        (206, "4", "bytes 5-9/10", None),
        (206, "", "bytes 9-5/10", None),
        (206, "", "bytes 5-10/10", None),
        (206, "", "bytes */10", None),
    ],
)
def test_extent(status: int, length: str, content_range: str, extent: Extent | None) -> None:
    assert extent_of(status, {"Content-Length": length, "Content-Range": content_range}) == extent


def test_media_type_has_no_parameters() -> None:
    assert media_type_of({"Content-Type": "Text/HTML; charset=utf-8"}) == "text/html"


@pytest.mark.parametrize(
    ("headers", "wait_ms"),
    [
        ([], 0),
        (["Retry-After: 120"], 120_000),
        (["Retry-After: 2.5"], 2_000),
        (["Retry-After: 0"], 0),
        (["Retry-After: -5"], 0),
        (["Retry-After: soon"], 0),
        (["Retry-After: " + "9" * 6000], DAY_MS),
        ([f"Date: {DATE}", "Retry-After: Wed, 21 Oct 2015 07:29:30 GMT"], 90_000),
        ([f"Date: {DATE}", "Retry-After: Wed, 21 Oct 2015 07:27:00 GMT"], 0),
        ([f"Date: {DATE}", "Retry-After: Fri, 21 Oct 2044 07:27:00 GMT"], DAY_MS),
        (["Date: Wed, 21 Oct 2015 09:00:00 GMT", "Retry-After: Wed, 21 Oct 2015 09:00:05 GMT"], 5_000),
        (["Retry-After: Wed, 21 Oct 2015 07:28:07 GMT"], 7_000),
        (["Retry-After: Wednesday, 21-Oct-15 07:28:07 GMT"], 7_000),
        (["Retry-After: Wed Oct 21 07:28:07 2015"], 7_000),
        (["Retry-After: 3", 'RateLimit: "api";r=0;t=30'], 3_000),
        (['RateLimit: "api";r=0;t=30'], 30_000),
        (['RateLimit: "api";r=1;t=30'], 0),
        (['RateLimit: "day";r=9;t=5000, "minute";r=0;t=30'], 30_000),
        (['RateLimit: "minute";r=0;t=30', 'RateLimit: "hour";r=0;t=900'], 900_000),
        (["RateLimit: limit=10, remaining=0, reset=30"], 30_000),
        (["RateLimit: limit=10, remaining=4, reset=30"], 0),
        (["RateLimit-Remaining: 0", "RateLimit-Reset: 30"], 30_000),
        (["X-RateLimit-Remaining: 0", f"X-RateLimit-Reset: {NOW_S + 30}"], 30_000),
        (["X-RateLimit-Remaining: 59", f"X-RateLimit-Reset: {NOW_S + 30}"], 0),
        (["X-Rate-Limit-Remaining: 0", f"X-Rate-Limit-Reset: {NOW_S + 30}000"], 30_000),
    ],
    ids=lambda value: str(value)[:80],
)
@pytest.mark.usefixtures("far_from_utc")
def test_delay_that_the_server_asks_for(headers: list[str], wait_ms: int) -> None:
    assert retry_after_of(parsed(headers), NOW_S * 1000) == wait_ms


@pytest.fixture
def far_from_utc() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "JST-9")
        time.tzset()
        yield
    time.tzset()
