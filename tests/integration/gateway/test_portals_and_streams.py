"""A captive portal costs no download, and no playlist or share page is completed as the file."""

import asyncio

from tests.integration.gateway.downloading import (
    LARGE,
    MARKS,
    SMALL,
    add,
    assert_downloads,
    check_all,
    content,
    ended,
    messages,
    wait_for,
)
from tests.support.nodes import Node
from tests.support.servers.scripted import Request, Response, file, scripted

pytestmark = MARKS

HTML = {"Content-Type": "text/html"}
HLS = b"#EXTM3U\n#EXT-X-VERSION:3\n#EXTINF:4,\na.ts\n"
PAGE = b"<html><title>report.pdf</title></html>"
QUOTA = (
    b"<html><title>Google Drive - Quota exceeded</title><p>Sorry, you can't view or download this file at this time."
)
SHELL = b'<html><title>Titanic</title><script src="/app.js"></script><div id="root"></div></html>'
LFS = b"version https://git-lfs.github.com/spec/v1\noid sha256:%b\nsize 12345678\n" % (b"4d" * 32)


async def test_downloads_outlast_a_portal_and_keep_their_bytes(node: Node) -> None:
    began, is_over = asyncio.Event(), False

    def answer(request: Request) -> Response:
        if began.is_set() and not is_over:
            return Response(200, HTML, b"<html><title>Hotel WiFi</title></html>")
        response = file(request, LARGE if request.path == "/a.iso" else SMALL)
        if not is_over:
            response.cut, response.cut_when = 5_000_000, began
        return response

    async with scripted(answer) as server:
        running = await add(node, f"{server.url}/a.iso", options={"split": "1"})
        await wait_for(node, running, lambda task: task["completed_bytes"] > 4_000_000)
        began.set()
        waiting = await add(node, f"{server.url}/get?id=1")
        for task_id in (running, waiting):
            task = await wait_for(node, task_id, messages)
            assert "Hotel WiFi" in messages(task)[0]
        is_over = True
        server.requests.clear()
        is_right = await content(node, await ended(node, running)) == LARGE
        assert is_right
        assert await content(node, await ended(node, waiting)) == SMALL
    ranges = [request.headers["Range"] for request in server.requests if "Range" in request.headers]
    assert min(int(wanted.removeprefix("bytes=").partition("-")[0]) for wanted in ranges) > 3_000_000


async def test_playlist_or_share_page_is_completed_only_under_its_own_name(node: Node) -> None:
    async def check(case: tuple[str, bytes, str, str, str]) -> None:
        path, body, wrong_name, own_name, words = case
        async with scripted(lambda request: file(request, body, HTML if body.startswith(b"<") else {})) as server:
            task = await ended(node, await add(node, server.url + path, out=wrong_name))
            assert (task["status"], task["can_keep"]) == ("failed", True)
            assert words in task["error_message"]
            await assert_downloads(node, server.url + path, body, out=own_name)

    cases = {
        "playlist": ("/a.m3u8", HLS, "a.mp4", "a.m3u8", "doesn't download streams"),
        "share page": ("/file/d/1AbC/view?usp=sharing", PAGE, "view", "page.html", "page about a file"),
        "pointer": ("/raw/main/model.zip", LFS, "model.zip", "model.pointer", "Git LFS"),
        "quota": ("/download?id=1&confirm=t", QUOTA, "download", "page.html", "Google Drive - Quota exceeded"),
        "script": ("/c/titanic/data", SHELL, "data", "page.html", "page about a file"),
    }
    await check_all(check, cases)


async def test_page_is_no_archive_although_its_server_names_it(node: Node) -> None:
    headers = HTML | {"Content-Disposition": "inline; filename=error.html"}
    async with scripted(lambda request: file(request, QUOTA, headers)) as server:
        task = await ended(node, await add(node, f"{server.url}/named/model.zip"))
    assert (task["status"], task["can_keep"]) == ("failed", True)
