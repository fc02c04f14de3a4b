"""The page of one download and the dialog for new ones, in a real browser with simulated downloads."""

import re
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from playwright.async_api import Browser, expect

from ariacluster.protocol.task_resources import LiveNode, LiveResource
from ariacluster_node.tasks.live_details import LiveDetails
from tests.support.browser import Theme, visiting
from tests.support.demo import webapp
from tests.support.fakes.busy_site import BusySite
from tests.support.servers.torrent import bencode
from tests.support.waiting import until

pytestmark = pytest.mark.integration

HOSTILE = '<img src=x onerror="window.pwned=1">{{constructor.constructor("window.pwned=2")()}}</script>\u202egnp.exe'
TORRENT = bencode({"info": {"name": "a set", "piece length": 4, "pieces": b"x" * 20, "length": 3}})


@pytest.mark.parametrize(("theme", "phone"), [("light", True), pytest.param("dark", False, marks=pytest.mark.slow)])
async def test_page_and_dialog_are_accessible_and_update_live(
    small: BusySite, browser: Browser, tmp_path: Path, theme: Theme, phone: bool
) -> None:
    row = await small.download(HOSTILE)
    async with webapp(tmp_path, small) as (url, _), visiting(browser, url, theme=theme, phone=phone) as watched:
        page = await watched.open(f"/downloads/{row.id}")
        await expect(page.locator("h1")).to_contain_text("onerror")
        await expect(page.locator(".ac-pieces i").first).to_be_visible()
        await expect(page.locator(".ac-task-main").get_by_text(re.compile(r"\d%( of|$)"))).to_have_count(1)
        await expect(page.get_by_role("heading", name="Files")).to_have_count(0)
        percent = page.locator(".ac-task-percent")
        before = await percent.text_content()
        await expect(percent).not_to_have_text(before or "")
        assert await watched.violations() == []
        await page.locator(".ac-fab" if phone else ".ac-add").click()
        await page.locator("textarea[name=text]").fill("http://a.example/x\nno link")
        await expect(page.locator(".ac-add-count")).to_contain_text("1 invalid line")
        await page.locator(".ac-add-more-options").click()
        assert await watched.violations() == []
        if phone:
            assert await page.evaluate("document.documentElement.scrollWidth") <= 390
        assert await page.evaluate("window.pwned") is None
        watched.clean()


@pytest.mark.slow
async def test_page_shows_the_share_of_each_node(
    cluster: BusySite, browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = await cluster.download("disk.iso")
    own, relay, *_ = cluster.state.members.values()
    nodes = [
        LiveNode(id=own.id, name=own.name, uplink="dsl", downloaded=200_000_000, speed=125_000),
        LiveNode(id=relay.id, name=relay.name, uplink=HOSTILE, downloaded=100_000_000, speed=0),
    ]
    fetch = AsyncMock(return_value=LiveResource(id=task.id, running=True, nodes=nodes))
    monkeypatch.setattr(LiveDetails, "fetch", fetch)
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url, phone=True) as watched:
        page = await watched.open(f"/downloads/{task.id}")
        shares = page.get_by_role("list", name="Share per node")
        await expect(shares.get_by_role("link")).to_have_text([own.name, relay.name])
        await expect(shares.locator("small")).to_contain_text(["Uplink dsl", "Uplink <img"])
        await expect(shares.locator(".ac-num")).to_have_text(["67%", "200 MB", "125 kB/s", "33%", "100 MB", "—"])
        assert await watched.violations() == []
        assert await page.evaluate("document.documentElement.scrollWidth") <= 390
        fetch.return_value = LiveResource(id=task.id, running=True)
        await expect(shares).to_have_count(0)
        watched.clean()


async def test_links_and_files_are_added_from_any_page(still: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, still) as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/nodes")
        await page.evaluate(
            """() => { const data = new DataTransfer(); data.setData("text/plain", "http://pasted.example/x");
            dispatchEvent(new ClipboardEvent("paste", { clipboardData: data, bubbles: true })); }"""
        )
        box = page.locator("textarea[name=text]")
        await expect(box).to_have_value("http://pasted.example/x")
        await page.keyboard.press("Escape")
        await page.reload()
        await page.wait_for_function("window.ariacluster && ariacluster.state.ready")
        await page.keyboard.press("a")
        await expect(box).to_have_value("http://pasted.example/x")  # the draft survives a reload
        torrent = tmp_path / "a.torrent"
        torrent.write_bytes(TORRENT)
        await page.locator("input[type=file]").set_input_files(torrent)
        await expect(page.locator(".ac-add-files")).to_contain_text("a set")
        await page.get_by_role("button", name="Add 2").click()
        await expect(page.locator(".ac-toast")).to_contain_text("2 downloads added")
        assert len(still.state.tasks) == 42
        await expect(page.get_by_role("dialog")).to_have_count(0)
        await page.get_by_role("button", name="Undo").click()
        await until(lambda: len(still.state.tasks) == 40, "they are removed")
        watched.clean()


@pytest.mark.slow
async def test_invalid_field_is_focused(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url, phone=True) as watched:
        page = await watched.open("/downloads?add=1")
        await page.locator("textarea[name=text]").fill("http://a.example/x\n" + "no link\n" * 12)
        await page.locator(".ac-add-more-options").click()
        await page.locator("input[name=tags]").fill("gpu")
        await page.locator(".ac-add-more-options").click()
        await page.locator("dialog button[type=submit]").click()
        await expect(page.locator(".ac-field-error")).to_be_in_viewport()
        await expect(page.locator("input[name=tags]")).to_be_focused()
        await expect(page.locator("input[name=tags]")).to_have_attribute("aria-invalid", "true")
        # The footer of the dialog, which does not scroll, must not cover the field.
        await page.wait_for_function(
            """() => { const box = document.activeElement.getBoundingClientRect();
            return document.elementFromPoint(box.x + 9, box.y + box.height / 2) === document.activeElement; }"""
        )
        assert await watched.violations() == []
        watched.clean()


@pytest.mark.slow
async def test_failed_download_has_advice(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    row = cluster.state.tasks[cluster.ids("failed")[0]]
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/downloads?show=failed&sort=name")
        await page.locator(f"[data-task='{row.id}'] a").first.click()
        await expect(page).to_have_url(f"{url}/downloads/{row.id}")
        await page.locator(".ac-back").click()
        await expect(page).to_have_url(f"{url}/downloads?show=failed&sort=name")
        await page.locator(f"[data-task='{row.id}'] a").first.click()
        advice = page.locator(".ac-task-error")
        await expect(advice).to_be_visible()
        await advice.get_by_role("button").click()
        await page.locator("dialog input[name=url]").fill("http://new.example/x")
        await page.get_by_role("dialog").get_by_role("button", name="New link").click()
        await until(lambda: cluster.state.tasks[row.id].spec.urls == ("http://new.example/x",), "it has the new link")
        watched.clean()


@pytest.mark.slow
async def test_links_are_copied_without_the_clipboard_api(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    """Browsers only have it on https and localhost, not on a plain http address in the LAN."""
    row = await cluster.download("a.iso")
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url) as watched:
        await watched.page.add_init_script("delete Navigator.prototype.clipboard")
        page = await watched.open(f"/downloads/{row.id}")
        await page.get_by_role("button", name="Copy link").click()
        await expect(page.locator(".ac-toast")).to_contain_text("Copied")
        await page.keyboard.press("a")
        await page.keyboard.press("Control+V")
        await expect(page.locator("textarea[name=text]")).to_have_value(row.spec.urls[0])
        watched.clean()
