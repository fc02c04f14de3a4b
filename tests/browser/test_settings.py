"""Settings and browser integration: links from other pages, notifications, and the tab title."""

import json
from pathlib import Path
from urllib.parse import urlencode

import pytest
from playwright.async_api import Browser, async_playwright, expect

from tests.support.browser import FLAGS, Watched, find_chromium, guard_ms, visiting
from tests.support.demo import webapp
from tests.support.fakes.busy_site import BusySite

pytestmark = pytest.mark.integration

HIDE = """hidden => {
  Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
  document.dispatchEvent(new Event("visibilitychange"));
}"""

FAKE_NOTIFICATION = """() => { window.Notification = class extends EventTarget {
  static requestPermission() { return "granted"; }
  constructor(title, {body}) { super(); window.shown = body; }
}}"""


@pytest.mark.slow
async def test_invalid_setting_keeps_other_changes(watched: Watched, cluster: BusySite) -> None:
    page = await watched.open("/settings")
    attempts, delay = page.locator("input[name=max_attempts]"), page.locator("input[name=retry_delay]")
    await expect(page.locator("input[name=speed_limit]")).to_be_visible()
    await expect(attempts).to_be_hidden()
    await page.get_by_text("Advanced").click()
    await attempts.fill("9")
    await delay.fill("soon")
    await page.get_by_role("link", name="Activity").click()
    await expect(page.get_by_text("not saved yet")).to_be_visible()
    await page.go_back()
    for _ in range(2):  # the same error twice; the first one opens Advanced
        await page.get_by_role("button", name="Save").click()
        await expect(page.locator("label", has=delay)).to_contain_text("“soon” isn’t a duration")
        await expect(delay).to_be_focused()
        await expect(attempts).to_have_value("9")
    assert await watched.violations() == []
    await delay.fill("20 s")
    await page.get_by_role("button", name="Save").click()
    await expect(page.locator(".ac-savebar")).to_have_count(0)
    assert cluster.state.settings.max_attempts == 9
    watched.clean()


async def test_relays_are_turned_off(still: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, still) as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/settings?focus=relay")
        await page.get_by_label("Combine uplinks").uncheck()
        await page.get_by_role("button", name="Save").click()
        await expect(page.locator(".ac-savebar")).to_have_count(0)
        await expect(page.get_by_label("Combine uplinks")).not_to_be_checked()
        assert not still.state.settings.relay
        watched.clean()


@pytest.mark.slow
async def test_link_in_url_fills_dialog(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/settings?program=extension")
        bookmarklet = await page.get_by_role("link", name="Add to Aria Cluster").get_attribute("href")
        assert bookmarklet
        async with page.expect_popup() as opened:
            await page.evaluate(bookmarklet.removeprefix("javascript:"))
        popup = await opened.value
        await expect(popup.locator("textarea[name=text]")).to_have_value(f"{url}/settings?program=extension")
        assert popup.url == f"{url}/"
        watched.clean()


@pytest.mark.slow
async def test_magnet_links_and_shared_links_fill_dialog(cluster: BusySite, tmp_path: Path) -> None:
    """Private windows, which the other tests use, can neither register protocols nor install apps."""
    magnet, program = f"magnet:?xt=urn:btih:{'a' * 40}&dn=a+b&tr=http%3A%2F%2F127.0.0.1%2F", find_chromium()
    async with (
        webapp(tmp_path, cluster) as (url, _),
        async_playwright() as playwright,
        await playwright.chromium.launch_persistent_context("", executable_path=program, args=FLAGS) as profile,
    ):
        profile.set_default_timeout(guard_ms())
        watched = Watched(profile.pages[0], url)
        page = await watched.open("/settings?program=extension")
        links = page.locator("textarea[name=text]")
        devtools = await profile.new_cdp_session(page)
        await devtools.send("Page.setRPHRegistrationMode", {"mode": "autoAccept"})
        await page.get_by_role("button", name="Open magnet links here").click()
        assert await devtools.send("Page.getInstallabilityErrors") == {"installabilityErrors": []}
        await page.evaluate("href => Object.assign(document.createElement('a'), {href}).click()", magnet)
        await expect(links).to_have_value(magnet)
        await links.clear()

        # Only a phone has a share sheet. It opens this URL.
        manifest = await devtools.send("Page.getAppManifest")
        target, names = manifest["manifest"]["shareTarget"], json.loads(manifest["data"])["share_target"]["params"]
        query = urlencode([(names["text"], "Look at this"), (names["url"], "http://127.0.0.1:9/a.iso?b=1&c=2")])
        await watched.open(f"{target['action'].removeprefix(url)}?{query}")
        await expect(links).to_have_value("http://127.0.0.1:9/a.iso?b=1&c=2")
        assert watched.errors == []


@pytest.mark.slow
async def test_background_tab_shows_completed_downloads(watched: Watched, cluster: BusySite) -> None:
    page = await watched.open("/settings")
    await page.wait_for_function("/^↓ .*B.s · Settings · Aria Cluster$/.test(document.title)")
    await page.evaluate(FAKE_NOTIFICATION)
    await page.get_by_label("Notify me").check()
    await page.evaluate(HIDE, True)
    await cluster.site.complete(cluster.ids("downloading")[0])
    await page.wait_for_function("document.title.startsWith('✓ ')")
    await page.wait_for_function("window.shown")
    await page.evaluate(HIDE, False)
    await page.wait_for_function("!document.title.startsWith('✓ ')")
    watched.clean()
