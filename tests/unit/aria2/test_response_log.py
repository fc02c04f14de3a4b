"""Responses of servers in aria2's log."""

from pathlib import Path

import pytest

from ariacluster_node.aria2.response_log import Response, ResponseLog

LOG = """\
2026-12-24 08:06:23.459982 [INFO] [HttpConnection.cc:128] CUID#7 - Requesting:
GET /r HTTP/1.1
Host: 127.0.0.1


2026-12-24 08:06:23.460503 [INFO] [HttpConnection.cc:163] CUID#7 - Response received:
HTTP/1.1 302 Found
Location: /hash


2026-12-24 08:06:23.460503 [NOTICE] [HttpResponse.cc:166] CUID#7 - Redirecting to http://127.0.0.1/hash
2026-12-24 08:06:23.460503 [INFO] [HttpConnection.cc:128] CUID#7 - Requesting:
GET /hash HTTP/1.1
Host: 127.0.0.1


2026-12-24 08:06:23.460503 [INFO] [HttpConnection.cc:128] CUID#8 - Requesting:
GET /x HTTP/1.1
Host: 127.0.0.1


2026-12-24 08:06:23.460503 [INFO] [HttpConnection.cc:163] CUID#8 - Response received:
HTTP/1.1 200 OK
\t
2026-12-24 08:06:23.460503 [INFO] [HttpConnection.cc:163] CUID#9 - Response received:
content-disposition : attachment; filename="文.pdf"


2026-12-24 08:06:23.469814 [INFO] [DefaultBtProgressInfoFile.cc:421] The segment file /d/8/x y.aria2 does not exist.
2026-12-24 08:06:23.469814 [INFO] [DefaultBtProgressInfoFile.cc:421] The segment file /d/8/x y.aria2 does not exist.
2026-12-24 08:06:23.469750 [INFO] [HttpConnection.cc:163] CUID#7 - Response received:
HTTP/1.1 200 OK


2026-12-24 08:06:23.469814 [INFO] [DefaultBtProgressInfoFile.cc:421] The segment file /d/7/hash.aria2 exists.
2026-12-24 08:06:23.482532 [INFO] [DefaultBtProgressInfoFile.cc:207] Saving the segment file /d/6/other.aria2
""".encode()


@pytest.mark.parametrize("part", [1, 7, 100, len(LOG)])
def test_first_response_of_each_download_is_found(part: int) -> None:
    log = ResponseLog()
    for at in range(0, len(LOG), part):
        log.feed(LOG[at : at + part])
    named = Response(disposition='attachment; filename="文.pdf"'.encode(), url="http://127.0.0.1/x", is_success=True)
    redirected = Response(location="http://127.0.0.1/hash", url="http://127.0.0.1/hash", is_success=True)
    assert [log.find(Path(f"/d/{number}"), []) for number in (6, 7, 8)] == [None, redirected, named]
    assert log.find(Path("/d/6"), ["https://127.0.0.1/r"]) == redirected


def exchange(request_header: str, status: int, headers: str, location: str = "") -> bytes:
    """Return the log of a request for http://one/f, which may be redirected to `location`."""
    request = f"CUID#1 - Requesting:\nGET /f HTTP/1.1\nHost: one\n{request_header}\n\n"
    response = "CUID#1 - Response received:\nHTTP/1.1"
    redirect = (
        f"{response} 302\nLocation: {location}\n\nCUID#1 - Redirecting to {location}\n{request}" if location else ""
    )
    return f"{request}{redirect}{response} {status}\n{headers}\n\n".encode()


@pytest.mark.parametrize(
    ("first", "part", "has_range_mismatch"),
    [
        ('ETag: W/"1"', 'ETag: W/"2"', True),
        ("ETag: 1", "ETag: 2", True),
        ('ETag: W/"1"', 'ETag: "1"', False),
        ("Content-Type: video/mp4", "Content-Type: application/json", True),
        ("Content-Type: video/mp4", "Content-Type: application/octet-stream", False),
        ("Content-Type: text/plain", "Content-Type: text/plain; charset=utf-8", False),
        ("Content-Type: text/html\nContent-Disposition: attachment", "Content-Type: text/html", False),
        ("", "Content-Encoding: gzip", True),
        ("", "Content-Encoding: identity", False),
    ],
)
def test_range_response_is_compared_with_the_first(first: str, part: str, has_range_mismatch: bool) -> None:
    log = ResponseLog()
    log.feed(exchange("", 200, first) + exchange("Range: bytes=5-", 206, part))
    assert log.has_range_mismatch(["http://one/f"]) is has_range_mismatch


@pytest.mark.parametrize(("location", "has_range_mismatch"), [("http://two/token2/f", True), ("http://three/f", False)])
def test_etags_behind_redirects_are_compared_per_server(location: str, has_range_mismatch: bool) -> None:
    log = ResponseLog()
    log.feed(exchange("", 200, 'ETag: "1"', "http://two/token1/f"))
    log.feed(exchange("Range: bytes=5-", 206, 'ETag: "2"', location))
    assert log.has_range_mismatch(["http://one/f"]) is has_range_mismatch
