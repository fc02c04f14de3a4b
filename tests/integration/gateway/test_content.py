"""A completed download has the file that was asked for, and a good file is never refused."""

import asyncio
import gzip
import time
from collections.abc import Callable
from email.utils import formatdate
from functools import partial
from itertools import chain, repeat
from typing import Any, NamedTuple

import pytest

from ariacluster_node.gateway.content.response import HEAD_TIMEOUT_S
from tests.integration.gateway.downloading import (
    LARGE,
    MARKS,
    SMALL,
    add,
    assert_downloads,
    check_all,
    content,
    ended,
    first_error,
    messages,
    wait_for,
)
from tests.support.folders import files_in
from tests.support.nodes import Node
from tests.support.servers.scripted import Request, Response, chunked, file, listening, redirect, scripted

pytestmark = MARKS

OLD, NEW = LARGE[:4_000_000], LARGE[:100_000] + LARGE[4_100_000:]
DATES = ("Wed, 01 Jan 2025 00:00:00 GMT", "Thu, 02 Jan 2025 00:00:00 GMT")


def without_validators_in_parts(request: Request, body: bytes, etag: str, *, if_range: bool = True) -> Response:
    response = file(request, body, {"ETag": etag}, if_range=if_range)
    if response.status == 206:
        del response.headers["ETag"]
    return response


class Replacement(NamedTuple):
    """The file is replaced at half, and its connection breaks."""

    headers: Callable[[int], dict[str, str]] = lambda n: {"ETag": f'"{n}"', "Last-Modified": DATES[n]}
    new: bytes = NEW
    options: dict[str, str] = {"max-connection-per-server": "1"}  # noqa: RUF012
    is_paused: bool = False
    has_second_task: bool = False
    delay_s: float = 0
    if_range: bool = True
    is_redirected: bool = False
    has_bare_ranges: bool = False


REPLACEMENTS = {
    "broken connection": Replacement(),
    "paused, then slow": Replacement(options={}, is_paused=True, delay_s=6),
    "second task": Replacement(options={}, has_second_task=True),
    "If-Range is ignored": Replacement(if_range=False),
    "only a weak ETag": Replacement(lambda n: {"ETag": f'W/"{n}"'}),
    "only a weak ETag, paused": Replacement(lambda n: {"ETag": f'W/"{n}"'}, is_paused=True),
    "only an ETag without quotes": Replacement(lambda n: {"ETag": f"v{n}"}, if_range=False),
    "only a long ETag": Replacement(lambda n: {"ETag": f'"{"x" * 300}{n}"'}, if_range=False),
    "only a date": Replacement(lambda n: {"Last-Modified": DATES[n]}, if_range=False),
    "only a date in ISO 8601": Replacement(lambda n: {"Last-Modified": f"2025-01-0{n + 1}T00:00:00Z"}),
    "only an older date": Replacement(lambda n: {"Last-Modified": DATES[1 - n]}, if_range=False),
    "the same ETag, another date": Replacement(lambda n: {"ETag": '"1"', "Last-Modified": DATES[n]}, NEW[::-1]),
    "only larger": Replacement(lambda _: {}, NEW + b"more"),
    "only shorter than the part": Replacement(lambda _: {}, NEW[:1_500_000]),
    "no validators with a range": Replacement(if_range=False, has_bare_ranges=True),
    "only a weak ETag, not with a range": Replacement(lambda n: {"ETag": f'W/"{n}"'}, has_bare_ranges=True),
    "no validators any more": Replacement(lambda n: {} if n else {"ETag": '"0"'}, NEW[::-1], if_range=False),
    "no validators any more, the same start": Replacement(lambda n: {} if n else {"ETag": '"0"'}),
    "an ETag in place of the date": Replacement(lambda n: {"ETag": '"1"'} if n else {"Last-Modified": DATES[0]}),
    "behind a redirect": Replacement(is_redirected=True),
}


async def test_replaced_file_is_downloaded_in_one_version(node: Node) -> None:
    async def check(case: Replacement) -> None:
        is_replaced, breaks = False, asyncio.Event()

        async def script(request: Request) -> Response:
            if case.is_redirected and request.path == "/f.bin":
                return redirect(f"/{is_replaced}/f.bin")
            if is_replaced:
                await asyncio.sleep(case.delay_s if len(server.requests) <= requests_before + 2 else 0)
                headers = {} if case.has_bare_ranges and "Range" in request.headers else case.headers(1)
                return file(request, case.new, headers, if_range=case.if_range)
            response = file(request, OLD, case.headers(0))
            response.cut, response.cut_when = 0 if "Range" in request.headers else len(OLD) // 2, breaks
            return response

        async with scripted(script) as server:
            task = await add(node, f"{server.url}/f.bin", options=case.options)
            await wait_for(node, task, lambda task: task["completed_bytes"] > 1_500_000)
            if case.is_paused:
                assert (await node.post(f"/tasks/{task}/pause"))[0] == 200
                await wait_for(node, task, lambda task: not task["connections"])
            is_replaced, requests_before = True, len(server.requests)
            if case.has_second_task:
                await assert_downloads(node, f"{server.url}/f.bin", case.new)
            breaks.set()
            if case.is_paused:
                assert (await node.post(f"/tasks/{task}/resume"))[0] == 200
            is_new = await content(node, await ended(node, task)) == case.new
            assert is_new, "completed with two versions"

    await check_all(check, REPLACEMENTS)


async def test_validators_that_come_only_with_a_later_response_count(node: Node) -> None:
    def script(request: Request) -> Response:
        number = min(len(server.requests), 3)
        response = file(request, NEW if number == 3 else OLD, {"ETag": f'"{number}"'} if number > 1 else {})
        response.cut = 1_200_000 if number < 3 else None
        return response

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/f.bin", NEW, options={"split": "1"})


async def test_file_that_is_replaced_in_step_with_the_clock_is_not_mixed(node: Node) -> None:
    """Each of the first requests finds a new version, whose date has the same age, as that of a script would."""

    async def check(case: tuple[int, int]) -> None:
        count, age_s = case
        dates: list[str] = []

        async def script(request: Request) -> Response:
            await asyncio.sleep(1 if len(server.requests) == 2 else 0)  # the date moves on
            if len(dates) < count:
                dates.append(formatdate(time.time() - age_s, usegmt=True))
            response = file(request, OLD if len(dates) == 1 else NEW, {"Last-Modified": dates[-1]}, if_range=False)
            response.cut = 1_500_000 if len(server.requests) == 1 else None
            return response

        async with scripted(script) as server:
            await assert_downloads(node, f"{server.url}/f.bin", NEW, options={"split": "1"})

    await check_all(check, {"three new versions": (3, 0), "older than in any time zone": (100, 86_400)})


async def test_slow_script_that_sends_the_current_time_resumes(node: Node) -> None:
    """Each response that settles the doubt takes nearly the whole timeout."""

    async def script(request: Request) -> Response:
        await asyncio.sleep(11 if 2 <= len(server.requests) <= 4 else 0)
        response = file(request, OLD, {"Last-Modified": formatdate(usegmt=True)}, if_range=False)
        response.cut = 1_500_000 if len(server.requests) == 1 else None
        return response

    async with scripted(script) as server:
        task_id = await add(node, f"{server.url}/f.bin", options={"split": "1", "timeout": "14"})
        task = await wait_for(node, task_id, lambda _: False, timeout=80)
    is_whole = await content(node, task) == OLD
    assert is_whole and ["Range" in one.headers for one in server.requests] == [False, True, False, False, True]


async def test_doubt_is_settled_with_a_server_that_allows_one_connection(node: Node) -> None:
    async def check(headers: Callable[[int], dict[str, str]]) -> None:
        async def script(request: Request) -> Response:
            await asyncio.sleep(1 if len(server.requests) == 2 else 0)  # the date moves on
            if server.sending:
                return Response(200, {"Content-Type": HTML}, b"<html><title>You are already downloading a file")
            response = file(request, OLD, headers(len(server.requests)), if_range=False)
            response.rate, response.cut = 2_000_000, 1_500_000 if len(server.requests) == 1 else None
            return response

        async with scripted(script) as server:
            task = await assert_downloads(node, f"{server.url}/f.bin", OLD, options={"split": "1"})
        assert not task["failures"]

    cases: dict[str, Callable[[int], dict[str, str]]] = {
        "current time": lambda _: {"Last-Modified": formatdate(usegmt=True)},
        "local time": lambda _: {"Last-Modified": formatdate(time.time() - 5 * 3600, usegmt=True)},
        "an ETag per machine": lambda number: {"ETag": f'"{number}"', "Last-Modified": DATES[0]},
        "no date with a range": lambda number: {"Last-Modified": DATES[0]} if number == 1 else {},
    }
    await check_all(check, cases)


async def test_server_that_allows_one_connection_and_has_no_usable_condition_sends_the_file(node: Node) -> None:
    async def check(case: tuple[Callable[[Request], Response], Response]) -> None:
        answer, refusal = case

        def script(request: Request) -> Response:
            if server.sending:
                return refusal
            response = answer(request)
            response.rate, response.cut = 2_000_000, 1_500_000 if len(server.requests) == 1 else None
            return response

        async with scripted(script) as server:
            await assert_downloads(node, f"{server.url}/f.bin", OLD, options={"split": "1"})

    def whole_for_if_range(request: Request) -> Response:
        etag = {"ETag": '"1"'}
        return Response(200, etag, OLD) if "If-Range" in request.headers else file(request, OLD, etag)

    weak = partial(without_validators_in_parts, body=OLD, etag='W/"1"')
    cases: dict[str, tuple[Callable[[Request], Response], Response]] = {
        "If-Range gets the whole file": (whole_for_if_range, Response(403)),
        "a weak ETag, not with a range": (weak, Response(403)),
        "the same with Retry-After": (weak, Response(429, {"Retry-After": "1"})),
    }
    await check_all(check, cases)


async def test_part_without_validators_is_confirmed_by_its_own_server(node: Node) -> None:
    """The link leads to an old and a new mirror in turn."""

    def script(request: Request) -> Response:
        if request.path == "/f.bin":
            return redirect(f"/{next(mirrors)}/f.bin")
        if request.path == "/new/f.bin":
            return without_validators_in_parts(request, NEW, '"2"', if_range=False)
        response = Response(500) if "Range" in request.headers else file(request, OLD, {"ETag": '"1"'})
        response.cut = 1_500_000 if len(server.requests) == 2 else None
        return response

    mirrors = chain(["old", "new"], repeat("old"))
    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/f.bin", OLD, options={"split": "1"})


async def test_part_from_a_single_use_address_is_confirmed_by_the_link(node: Node) -> None:
    def script(request: Request) -> Response:
        if request.path == "/f.bin":
            return redirect(f"/{len(server.requests)}/f.bin")
        if sum(one.path == request.path for one in server.requests) > 1:
            return Response(403 if request.path == "/1/f.bin" else 503)
        if request.path != "/1/f.bin":
            return without_validators_in_parts(request, NEW, '"2"', if_range=False)
        response = file(request, OLD, {"ETag": '"1"'})
        response.cut = 1_500_000
        return response

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/f.bin", NEW, options={"split": "1"})


async def test_further_mirror_without_validators_in_parts_is_not_mixed(node: Node) -> None:
    """The file is replaced while the second mirror sends its first part."""

    def first(request: Request) -> Response:
        if not request.headers.get("Range", "bytes=0-").startswith("bytes=0-"):
            return Response(404)
        response = file(request, current[0], {"ETag": f'"a{current[0] is NEW}"'})
        response.cut = 1_500_000 if len(one.requests) == 1 else None
        return response

    def second(request: Request) -> Response:
        response = without_validators_in_parts(request, current[0], f'"b{current[0] is NEW}"')
        if len(other.requests) == 3:  # the first two have shown that it has the file
            response.cut, current[0] = 1_200_000, NEW
        return response

    current = [OLD]
    async with scripted(first) as one, scripted(second, "127.0.0.2") as other:
        urls = [f"{one.url}/f.bin", f"{other.url}/f.bin"]
        task = await ended(node, await add(node, urls=urls, options={"split": "1", "uri-selector": "inorder"}))
    is_new = await content(node, task) == NEW
    assert is_new, "completed with two versions"


async def test_paused_download_keeps_its_data_although_the_server_is_awkward(node: Node) -> None:
    """Each case gets a request and its number after the pause."""

    async def check(answer: Callable[[Request, int], Response]) -> None:
        def script(request: Request) -> Response:
            if len(server.requests) > 1:
                return answer(request, len(server.requests) - 1)
            response = file(request, OLD, etag)
            response.cut, response.cut_when = len(OLD) // 2, asyncio.Event()
            return response

        async with scripted(script) as server:
            task = await add(node, f"{server.url}/f.tar.gz", options={"split": "1"})
            await wait_for(node, task, lambda task: task["completed_bytes"] > 1_500_000)
            assert (await node.post(f"/tasks/{task}/pause"))[0] == 200
            await wait_for(node, task, lambda task: not task["connections"])
            assert (await node.post(f"/tasks/{task}/resume"))[0] == 200
            done = await ended(node, task)
        is_right = await content(node, done) == OLD
        assert is_right and not any("starts" in text for text in messages(done)), messages(done)

    def rate_limited(request: Request, _: int) -> Response:
        times.append(time.monotonic())
        return Response(503) if times[-1] - times[-2] < 1 else file(request, OLD, etag)

    etag, times, busy = {"ETag": 'W/"1"'}, [0.0], Response(429, {"Retry-After": "1"})
    cases: dict[str, Callable[[Request, int], Response]] = {
        "another type": lambda request, _: file(request, OLD, etag | {"Content-Type": "text/plain"}),
        "another encoding": lambda request, _: file(request, OLD, etag | {"Content-Encoding": "gzip"}),
        "one request per second": rate_limited,
        "busy once": lambda request, n: busy if n == 3 else without_validators_in_parts(request, OLD, etag["ETag"]),
    }
    await check_all(check, cases)


async def test_mirror_that_is_first_asked_after_a_replacement_is_not_mixed_in(node: Node) -> None:
    """Each mirror has its own ETags, so only the first one can tell that the file is another one."""

    async def check(case: tuple[bytes, int]) -> None:
        current, status = case
        has_begun = False

        def first(request: Request) -> Response:
            nonlocal has_begun
            if has_begun:
                return file(request, current, {"ETag": f'"a{current is NEW}"'}) if status == 200 else Response(status)
            has_begun, response = True, file(request, OLD, {"ETag": '"aFalse"'})
            response.cut = len(OLD) // 2
            return response

        async with (
            scripted(first) as one,
            scripted(lambda request: file(request, current, {"ETag": '"b"'}), "127.0.0.2") as other,
        ):
            options = {"split": "1", "uri-selector": "inorder", "max-tries": "1"}
            task = await ended(node, await add(node, urls=[f"{one.url}/f.bin", f"{other.url}/f.bin"], options=options))
        is_current = await content(node, task) == current
        assert is_current, "completed with two versions"
        if case == (OLD, 200):
            assert not task["failures"]
            assert other.requests

    cases = {
        f"{name}, {status}": (body, status)
        for name, body in (("same", OLD), ("new", NEW))
        for status in (200, 404, 503)
    }
    await check_all(check, cases)


TEXT = b"One line of text.\n" * 5000


@pytest.mark.parametrize(
    "fields",
    [
        {"headers": {"Accept-Encoding": "gzip, deflate, br"}},
        {"headers": {"accept-encoding": "gzip"}},
        {"options": {"header": "Accept-Encoding: gzip"}},
        {"options": {"http-accept-gzip": "true"}},
        {"headers": {"Range": "bytes=100-199"}},
        {"headers": {"Range": "bytes=0-", "If-Range": '"0"'}},
        {"headers": {"If-None-Match": '"1"'}},
        {"headers": {"If-Modified-Since": DATES[1]}},
        {"headers": {"Connection": "keep-alive, Upgrade", "Upgrade": "h2c", "TE": "gzip", "Content-Length": "12"}},
    ],
    ids=str,
)
async def test_pasted_headers_about_the_transfer_are_dropped(node: Node, fields: dict[str, Any]) -> None:
    def script(request: Request) -> Response:
        if any(name in request.headers for name in ("Upgrade", "TE", "Content-Length")):
            return Response(400)
        if "If-None-Match" in request.headers or "If-Modified-Since" in request.headers:
            return Response(304)
        if "gzip" in request.headers.get("Accept-Encoding", ""):
            return Response(200, {"Content-Encoding": "gzip"}, gzip.compress(TEXT))
        return file(request, TEXT)

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/x.txt", TEXT, max_attempts=1, **fields)


ARCHIVE = gzip.compress(TEXT)


@pytest.mark.parametrize(
    ("name", "body", "out"),
    [
        ("x.tar.gz", ARCHIVE, None),
        ("x.tar.gz", ARCHIVE, "x.tar.gz.bak"),
        ("x.tar.gz.001", ARCHIVE[:100], None),
        ("tarball", ARCHIVE, None),
        ("x.html.gz", gzip.compress(b"<html><title>Manual</title>"), None),
        ("x.tar.gz.sha256", b"80" * 32 + b"  x.tar.gz\n", None),
        ("empty.log", b"", None),
    ],
    ids=["archive", "renamed", "part", "no extension", "page", "plain", "empty"],
)
async def test_file_that_is_only_labeled_as_encoded_stays_as_it_is(
    node: Node, name: str, body: bytes, out: str | None
) -> None:
    headers = {"Content-Type": HTML if "html" in name else "application/x-gzip", "Content-Encoding": "gzip"}
    async with scripted(lambda request: file(request, body, headers)) as server:
        await assert_downloads(node, f"{server.url}/{name}", body, out=out)


@pytest.mark.parametrize(
    ("name", "out", "saved"), [("x.csv.gz", "x.csv", TEXT), ("x.tar.gz", None, ARCHIVE)], ids=["table", "twice"]
)
async def test_coding_that_does_not_belong_to_the_saved_file_is_undone(node: Node, name, out, saved) -> None:
    body = gzip.compress(saved)
    async with scripted(lambda request: file(request, body, {"Content-Encoding": "gzip"})) as server:
        await assert_downloads(node, f"{server.url}/{name}", saved, out=out)


async def test_compressed_message_is_no_archive(node: Node) -> None:
    body, headers = (
        gzip.compress(b'{"error":"Quota"}'),
        {"Content-Type": "application/json", "Content-Encoding": "gzip"},
    )
    async with scripted(lambda request: file(request, body, headers)) as server:
        assert "Quota" in await first_error(node, f"{server.url}/x.tar.gz")
        await assert_downloads(node, f"{server.url}/x.json.gz", body)


async def test_body_without_a_length_must_have_the_size_from_its_redirect(node: Node) -> None:
    def script(request: Request) -> Response:
        if request.path == "/stored":
            return chunked(SMALL)
        return Response(302, {"Location": "/stored", "X-Linked-Size": request.query["size"]})

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/whole.bin?size={len(SMALL)}", SMALL)
        assert await first_error(node, f"{server.url}/cut.bin?size={2 * len(SMALL)}")


async def test_redirect_with_dots_leads_to_gzip_members_with_a_newline_after_them(node: Node) -> None:
    body = gzip.compress(SMALL[:100]) + gzip.compress(SMALL[100:]) + b"\n"

    def script(request: Request) -> Response:
        if request.path == "/x.csv":
            return file(request, body, {"Content-Encoding": "gzip"})
        return redirect(f"{server.url}/a/../x.csv")

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/get", max_attempts=1)


async def test_encoded_file_continues_where_its_connection_breaks(node: Node) -> None:
    encoded = gzip.compress(OLD, 1)

    def script(request: Request) -> Response:
        response = file(request, encoded, {"ETag": '"1"', "Content-Encoding": "gzip"})
        response.cut = 1_500_000
        return response

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/x.csv", OLD, max_attempts=1)


@pytest.mark.parametrize(
    ("status", "most", "size"), [(206, 900_000, len(OLD)), (206, 900_000, "*"), (200, len(OLD), "*")]
)
async def test_shortened_ranges_and_unknown_sizes_give_the_whole_file(
    node: Node, status: int, most: int, size: int | str
) -> None:
    def script(request: Request) -> Response:
        start = int(request.headers.get("Range", "bytes=0-").removeprefix("bytes=").partition("-")[0])
        body = OLD[start : start + most]
        headers = {"ETag": '"1"', "Content-Range": f"bytes {start}-{start + len(body) - 1}/{size}"}
        return Response(status, headers, body) if body else Response(416)

    async with scripted(script) as server:
        await assert_downloads(node, f"{server.url}/f.bin", OLD, max_attempts=1)


async def test_server_that_sends_only_the_first_part_fails(node: Node) -> None:
    async with scripted(lambda _: Response(206, {"Content-Range": f"bytes 0-{len(SMALL) - 1}/*"}, SMALL)) as server:
        assert "resuming" in await first_error(node, f"{server.url}/f.bin")


PAGE = b"<!DOCTYPE html>\n<html><head><title>Link expired</title></head><body><p>Link expired.</p></body></html>"
HTML, BINARY = "text/html; charset=utf-8", "application/octet-stream"

ERROR_PAGES = {
    **{f"x.{suffix}": (HTML, PAGE) for suffix in ("pth", "pt", "ckpt", "h5", "npz", "q4km", "7z.001", "PTH")},
    "sentence.rar": (HTML, b"Link expired. Ask for a new one."),
    "sentence.ckpt": ("TEXT/HTML", "Link expired – désolé.\n".encode()),
    "comment.onnx": (HTML, b"\xef\xbb\xbf\n\n<!-- served by web7 -->\n" + PAGE),
    "long.pt": (HTML, PAGE.replace(b"<body>", b"<body><script>" + b"var a;" * 50_000 + b"</script>")),
    "xhtml.h5": ("application/xhtml+xml", b'<?xml version="1.0"?>\n' + PAGE),
    "text first.rar": (HTML, b"Link expired. <br>" + b"<p>More</p>" * 300),
    "other tag.pt": (HTML, b"<main>Link expired. " + b"<p>More</p>" * 300),
    "license.pt": (HTML, b"<!-- Link expired. " + b"License " * 300 + b"-->" + PAGE),
    "blank lines.pt": (HTML, b"\n" * 3000 + PAGE),
    "wide.pt": ("text/html; charset=utf-16", PAGE.decode().encode("utf-16")),
    **dict.fromkeys(("unlabeled.zip", "unlabeled.xls"), (BINARY, PAGE)),
    "api.pth": ("application/json", b'{"error": "Link expired"}'),
    "bucket.npz": ("application/xml", b'<?xml version="1.0"?>\n<Error><Message>Link expired</Message></Error>'),
}


@pytest.mark.parametrize("name", ERROR_PAGES)
async def test_error_page_needs_a_new_link_and_is_quoted(node: Node, name: str) -> None:
    media_type, body = ERROR_PAGES[name]
    async with scripted(lambda _: Response(200, {"Content-Type": media_type}, body)) as server:
        task = await ended(node, await add(node, f"{server.url}/{name}"))
    assert (task["status"], task["needs_link"]) == ("failed", True)
    assert "Link expired" in task["error_message"]
    assert not files_in(node.downloads / task["dir"])


@pytest.mark.parametrize(
    "page",
    [
        Response(200, {"Content-Type": HTML}, PAGE),
        Response(body=PAGE, head=b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n"),
        Response(200, {"Content-Type": HTML, "Content-Encoding": "gzip"}, gzip.compress(PAGE)),
    ],
    ids=["plain", "unknown length", "compressed"],
)
@pytest.mark.parametrize("name", ["model.pth", "x.tar.gz"])
async def test_redirect_to_a_login_page_needs_a_new_link(node: Node, page: Response, name: str) -> None:
    async with scripted(lambda request: page if request.path == "/login.html" else redirect("/login.html")) as server:
        task = await ended(node, await add(node, f"{server.url}/{name}"))
    assert (task["status"], task["needs_link"]) == ("failed", True)


async def test_error_page_is_recognized_long_after_its_headers(node: Node) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n")
        await asyncio.sleep(HEAD_TIMEOUT_S + 0.5)
        writer.write(PAGE)

    async with listening(serve) as address:
        assert "Link expired" in await first_error(node, f"http://{address}/f.zip")


GOOD_FILES = {
    "notice.pdf": ("application/pdf", b"<b>Notice</b>: Undefined index<br />\n%PDF-1.4\n" + SMALL + b"%%EOF\n"),
    "ascii.pdf": ("application/pdf", b"<html>\n%PDF-1.4\n1 0 obj\n<< /Type /Catalog >>\nendobj\n%%EOF\n"),
    "notice.zip": ("application/zip", b"<br />\n<b>Warning</b>: headers sent\nPK\3\4" + SMALL),
    "mislabeled.zip": (HTML, b"PK\3\4" + SMALL),
    "mislabeled.pth": (HTML, SMALL),
    "mislabeled.csv": (HTML, b"name,size\n" + b"a,1\n" * 500),
    "mislabeled.fasta": (HTML, b">gene 1 < 2\n" + b"ACGT\n" * 500),
    "mislabeled.gpx": (HTML, b'<?xml version="1.0"?>\n<gpx>' + b"<trk></trk>" * 200 + b"</gpx>"),
    "mislabeled.srt": (HTML, b"1\n00:00:01,000 --> 00:00:02,000\n<i>Hello</i><br>\n" * 50),
    "mislabeled.txt": (HTML, b"One sentence."),
    "chance.bin": (BINARY, b"<a " + SMALL),
    "pointer.bin": ("text/plain", b"version 1\nsize 12\n"),
    "empty.bin": (BINARY, b""),
    "README.md": ("text/plain", b'<p align="center">Hello</p>\n\n# Title\n'),
    "App.vue": ("text/plain", b"<script setup>\n</script>\n"),
    "drawing.svg": ("image/svg+xml", b'<?xml version="1.0"?>\n<svg><title>A</title></svg>'),
    "reply.json": ("application/json", b'{"message": "Hello"}'),
    "unlabeled.xls": (BINARY, b"<html><body><table><tr><td>7"),
    "export.xls": ("application/vnd.ms-excel", b"<html><body><table><tr><td>1</td></tr></table></body></html>"),
    **dict.fromkeys(("page.html", "page.HTM", "index.php", "view.aspx", "about", "2301.12345"), (HTML, PAGE)),
}


@pytest.mark.parametrize("name", GOOD_FILES)
async def test_good_file_is_kept(node: Node, name: str) -> None:
    media_type, body = GOOD_FILES[name]
    async with scripted(lambda request: file(request, body, {"Content-Type": media_type})) as server:
        await assert_downloads(node, f"{server.url}/{name}", body)


async def test_empty_archive_is_kept_only_if_its_server_stores_it(node: Node) -> None:
    async with scripted(lambda request: file(request, b"")) as server:
        await assert_downloads(node, f"{server.url}/empty.zip", b"")
    async with scripted(lambda request: file(request, b"", {"Content-Type": BINARY})) as server:
        assert "an empty file" in await first_error(node, f"{server.url}/model.zip")


@pytest.mark.parametrize("parameter", ['filename="scan-report.html"', "filename*=UTF-8''scan%2Dreport.html"])
async def test_attached_web_page_is_kept_under_the_name_from_the_server(node: Node, parameter: str) -> None:
    headers = {"Content-Type": HTML, "Content-Disposition": f"attachment; {parameter}"}
    async with scripted(lambda request: file(request, PAGE, headers)) as server:
        task = await assert_downloads(node, f"{server.url}/app.apk", PAGE)
    assert task["files"][0]["path"].endswith("/scan-report.html")


@pytest.mark.parametrize(
    "template",
    [
        '<metalink xmlns="urn:ietf:params:xml:ns:metalink"><file name="a.bin">{}</file></metalink>',
        '<metalink xmlns="http://www.metalinker.org/" version="3.0"><files><file name="a.bin"><resources>{}</resources></file>'
        "</files></metalink>",
    ],
    ids=["version 4", "version 3"],
)
async def test_relative_link_of_a_metalink_starts_at_its_last_address(node: Node, template: str) -> None:
    def answer(request: Request) -> Response:
        if "Authorization" not in request.headers:
            return Response(401, {"WWW-Authenticate": "Basic"})
        responses = {
            "/latest": redirect("/2/list/a.meta4?from=/a/b"),
            "/2/list/a.meta4": Response(body=template.format(f"<!--{'-x' * 400_000}--><url>../a.bin</url>").encode()),
            "/2/a.bin": file(request, SMALL),
        }
        return responses.get(request.path, Response(404))

    async with scripted(answer) as server:
        await assert_downloads(node, f"http://ann:secret@{server.address}/latest")
