"""Other websites can use aria2's RPC but can't load downloads, and content from other nodes runs no scripts."""

import io
import wave
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import aiohttp
import pytest
import pytest_asyncio
from playwright.async_api import Browser, Error

from ariacluster.client.client import NodeClient
from tests.support import lying_member, nodes
from tests.support.browser import chromium
from tests.support.demo import webapp
from tests.support.servers import origin

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

GIF = b"GIF89a\1\0\1\0\x80\0\0\0\0\0\xff\xff\xff,\0\0\0\0\1\0\1\0\0\2\2D\1\0;"

LOAD = """([tag, src]) => new Promise(resolve => {
  const element = Object.assign(document.createElement(tag), {src});
  element.onload = element.onloadedmetadata = () => resolve(true);
  element.onerror = () => resolve(false);
  document.body.append(element);
})"""

CALL_RPC = """async ([address, params]) => {
  const body = JSON.stringify({jsonrpc: "2.0", id: 0, method: "aria2.tellActive", params});
  const headers = {"Content-Type": "application/json"};
  const http = await (await fetch(`http://${address}/jsonrpc`, {method: "POST", headers, body})).json();
  const socket = new WebSocket(`ws://${address}/jsonrpc`);
  await new Promise((resolve, reject) => { socket.onopen = resolve; socket.onerror = reject; });
  const answer = new Promise(resolve => { socket.onmessage = message => resolve(JSON.parse(message.data)); });
  socket.send(body);
  return [http, await answer];
}"""


class Site(NamedTuple):
    """URLs of an honest node, its web app, the web app of a lying member, and another website. `ids`: of tasks, by name."""

    api: str
    app: str
    liars_app: str
    foreign: str
    ids: dict[str, str]
    browser: Browser


def silence() -> bytes:
    data = io.BytesIO()
    with wave.open(data, "wb") as sound:
        sound.setparams((1, 1, 8000, 0, "NONE", ""))
        sound.writeframes(b"\x80" * 8000)
    return data.getvalue()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    work: Path = tmp_path_factory.mktemp("site")
    async with origin.serving() as web, nodes.cluster(work, 2, programs=[None, lying_member.PROGRAM]) as cluster:
        honest, liar = cluster.nodes
        own = {"data.js": b"var secret = 1", "dot.gif": GIF, "sound.wav": silence()}
        lies = dict.fromkeys(("film.mp4", "302.mp4", "404.mp4", "416.mp4", "500.mp4"), b"film")
        ids = {}
        for node, contents in ((honest, own), (liar, lies)):
            for name, content in contents.items():
                ids[name] = (await honest.post("/tasks", {"url": web.put(f"/{name}", content), "node": node.name}))[1][
                    "id"
                ]
        api, foreign = f"http://{honest.address}", web.put("/page.html", b"<!doctype html><body>", "text/html")
        async with (
            webapp(work / "app", api) as (app, _),
            webapp(work / "liar", f"http://{liar.address}") as (liars_app, _),
            chromium() as browser,
        ):
            assert {task["status"] for task in await cluster.finished([*ids.values()])} == {"completed"}
            yield Site(api, app, liars_app, foreign, ids, browser)


async def test_other_website_cannot_load_downloads(site: Site) -> None:
    page = await site.browser.new_page()

    names = {"script": "data.js", "img": "dot.gif", "video": "sound.wav"}

    async def loaded(url: str, *tags: str) -> list[str]:
        return [tag for tag in tags if await page.evaluate(LOAD, [tag, url.format(site.ids[names[tag]])])]

    await page.goto(site.foreign)
    for url in (site.app + "/ui/files/{}/1", site.api + "/tasks/{}/files/1"):
        assert await loaded(url, *names) + await loaded(f"{url}?inline=true", *names) == [], url
    await page.goto(site.app)
    assert await loaded(site.app + "/ui/files/{}/1", "img", "video") == ["img", "video"], "our own pages can show them"


async def test_page_such_as_ariang_calls_the_rpc_over_http_and_websocket_only_with_a_token(site: Site) -> None:
    page = await site.browser.new_page()
    await page.goto(site.foreign)
    address = urlsplit(site.api).netloc
    async with NodeClient(site.api) as owner:
        token = (await owner.create_token("ariang")).token
    assert (
        await page.evaluate(CALL_RPC, [address, [f"token:{token}"]]) == [{"id": 0, "jsonrpc": "2.0", "result": []}] * 2
    )
    assert ["result" in answer for answer in await page.evaluate(CALL_RPC, [address, []])] == [False, False]


async def test_page_of_lying_member_does_not_run(site: Site) -> None:
    page, ran = await site.browser.new_page(), []
    for name in ("film.mp4", "404.mp4"):
        task = site.ids[name]
        for base, path in (
            (site.api, f"/tasks/{task}/files/1?inline=true"),
            (site.api, f"/tasks/{task}/archive"),
            (site.app, f"/ui/files/{task}/1?inline=true"),
            (site.liars_app, f"/ui/files/{task}/1?inline=true"),
            (site.liars_app, f"/ui/files/{task}.zip"),
        ):
            with suppress(Error):  # the browser saves the file
                await page.goto(base + path)
            await page.goto(f"{base}/{'livez' if base == site.api else 'healthz'}")
            if await page.evaluate("() => { const ran = localStorage.ran; localStorage.clear(); return ran; }"):
                ran.append(base + path)
    assert ran == []


async def test_no_header_of_lying_member_is_passed_on(site: Site) -> None:
    statuses = {"film.mp4": 200, "302.mp4": 503, "404.mp4": 404, "416.mp4": 416, "500.mp4": 503}
    async with aiohttp.ClientSession() as session:
        for name, status in statuses.items():
            task = site.ids[name]
            async with session.post(f"{site.api}/tasks/{task}/share", json={}) as response:
                # The link leads to the node with the files, which is the liar. Every other node serves it, too.
                shared = site.api + urlsplit((await response.json())["url"]).path
            for url in (
                f"{site.api}/tasks/{task}/files/1?inline=true",
                f"{site.api}/tasks/{task}/archive",
                f"{shared}?inline=true",
                f"{site.app}/ui/files/{task}/1?inline=true",
                f"{site.liars_app}/ui/files/{task}/1?inline=true",
                f"{site.liars_app}/ui/files/{task}.zip",
            ):
                async with session.get(url, allow_redirects=False) as response:
                    assert not set(lying_member.HEADERS.items()) & set(response.headers.items()), url
                    assert "html" not in response.content_type, url
                    assert response.headers["Cross-Origin-Resource-Policy"] == "same-origin", url
                    if not url.startswith(site.liars_app):
                        assert response.status == status, url
                        assert status != 200 or name in response.headers["Content-Disposition"], url


async def test_file_urls_need_the_full_id(site: Site) -> None:
    task = site.ids["dot.gif"]
    async with aiohttp.ClientSession() as session:
        for base, paths in (
            (site.api, ("/tasks/{}/files/1", "/tasks/{}/archive")),
            (site.app, ("/ui/files/{}/1", "/ui/files/{}.zip")),
        ):
            for path in paths:
                for digits, status in ((4, 404), (15, 404), (16, 200)):
                    async with session.get(base + path.format(task[:digits])) as response:
                        assert response.status == status, (path, digits)
