"""The dialog for new downloads in a real browser with simulated downloads."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Browser, expect

from tests.integration.files.steps import ask, completed
from tests.support.browser import visiting
from tests.support.demo import actions_sent_to, webapp
from tests.support.fakes.busy_site import BusySite, busy_site
from tests.support.nodes import Node
from tests.support.servers.torrent import make_torrent

pytestmark = pytest.mark.integration


@pytest.fixture
async def cluster() -> AsyncIterator[BusySite]:
    async with busy_site(nodes=2, tasks=5, running=True) as site:
        yield site


@pytest.mark.slow
async def test_user_chooses_files_of_a_torrent(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    content = tmp_path / "album"
    content.mkdir()
    for name in ("1.flac", "2.flac", "cover.png"):
        (content / name).write_bytes(name.encode() * 1000)
    torrent = await asyncio.to_thread(make_torrent, content, "http://127.0.0.1:9/announce")
    file = tmp_path / "album.torrent"
    file.write_bytes(torrent.data)
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/?add=")
        await page.locator("dialog input[type=file]").set_input_files(file)
        await page.get_by_text("3 of 3 files selected").click()
        await page.get_by_role("checkbox", name="2.flac").uncheck()
        await expect(page.get_by_text("2 of 3 files selected")).to_be_visible()
        assert await watched.violations() == []
        await page.get_by_role("button", name="Add", exact=True).click()
        await expect(page.locator(".ac-toast")).to_contain_text("1 download added")
        assert actions_sent_to(cluster) == ["POST /tasks/batch"]
        assert cluster.site.tasks()[-1].options == {"select-file": "1,3"}
        watched.clean()


@pytest.mark.slow
async def test_user_adds_a_torrent_with_existing_files_and_is_warned_of_the_proxy(
    browser: Browser, tmp_path: Path
) -> None:
    node = Node("nas", tmp_path, "existing")
    await node.start("--no-mdns", "--proxy", "socks5h://127.0.0.1:9")
    try:
        await node.ready()
        await ask(
            node, "PATCH", "/settings", {"torrent_nodes": "nas"}
        )  # Otherwise a node with a proxy runs no torrent.
        (node.downloads / "film").write_bytes(b"film")
        file = tmp_path / "film.torrent"
        file.write_bytes(make_torrent(node.downloads / "film", "http://127.0.0.1:9/announce").data)
        async with webapp(tmp_path, f"http://{node.address}") as (url, _), visiting(browser, url) as watched:
            page = await watched.open("/?add=")
            await page.locator("dialog input[type=file]").set_input_files(file)
            await page.get_by_role("button", name="More options").click()
            await page.get_by_role("checkbox", name="Use the torrent's files").check()
            await page.get_by_role("button", name="Add", exact=True).click()
            await expect(page.locator(".ac-toast", has_text="BitTorrent bypasses the proxy")).to_be_visible()
            [task] = await ask(node, "GET", "/tasks")
            assert (await completed(node, task))["home_bytes"] == len(b"film")
            watched.clean()
    finally:
        await node.stop()
