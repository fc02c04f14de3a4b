"""Forms and selections change only what the user has chosen, and show units and errors at their fields."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page, expect

from tests.browser.test_actions import button, tab_of
from tests.support.browser import Watched, visiting
from tests.support.fakes.busy_site import BusySite, busy_site

pytestmark = [pytest.mark.integration, pytest.mark.slow]

PASTE = """text => {
  const clipboardData = new DataTransfer();
  clipboardData.setData("text/plain", text);
  document.body.dispatchEvent(new ClipboardEvent("paste", {clipboardData, bubbles: true}));
}"""


@pytest.fixture
async def tab(still: BusySite, browser: Browser, tmp_path: Path) -> AsyncIterator[Watched]:
    async with tab_of(still, browser, tmp_path) as opened:
        yield opened
        opened.clean()


async def test_canceled_link_and_its_checksum_are_forgotten(tab: Watched, still: BusySite) -> None:
    page, before = await tab.open("/"), set(still.state.tasks)
    await page.evaluate(PASTE, "http://a.example/first.iso")
    await button(page, "More options").click()
    await page.get_by_label("Checksum").fill(f"sha-256={'a' * 64}")
    await button(page, "Cancel").click()
    await page.evaluate(PASTE, "http://a.example/second.iso")
    await button(page, "Add").click()
    await expect(page.locator(".ac-toast")).to_contain_text("1 download added")
    [added] = (task for task in still.site.tasks() if task.id not in before)
    assert (added.name, added.checksum) == ("second.iso", None)


async def test_new_downloads_are_not_selected_after_all_were_removed(browser: Browser, tmp_path: Path) -> None:
    async with busy_site(nodes=2, tasks=60) as site, tab_of(site, browser, tmp_path) as tab:
        page = await tab.open("/downloads")
        await page.locator(".ac-th input").check()
        await page.locator(".ac-bulk .ac-all").click()
        await page.locator(".ac-bulk").get_by_role("button", name="Remove").click()
        await page.locator("dialog button[type=submit]").click()
        await expect(page.locator("[data-task]")).to_have_count(0)
        await page.evaluate(PASTE, "\n".join(f"http://a.example/{number}.iso" for number in range(8)))
        await page.locator("dialog button[type=submit]").click()
        await expect(page.locator("[data-task]")).to_have_count(8)
        await expect(page.locator(".ac-bulk, .ac-selected-row")).to_have_count(0)


async def set_slow_hours(page: Page, begin: str) -> None:
    await page.get_by_role("button", name="Add hours").click()
    await page.locator("[name=slow_hours]").first.fill(begin)


async def test_settings_follow_another_browser_and_show_a_conflict(
    tab: Watched, still: BusySite, browser: Browser
) -> None:
    async with visiting(browser, tab.url) as other:
        mine, theirs = await tab.open("/settings"), await other.open("/settings")
        await set_slow_hours(mine, "10:00")
        await set_slow_hours(theirs, "09:00")
        await theirs.locator("[name=upload_limit]").fill("2 MB/s")
        await button(theirs, "Save").click()
        await expect(theirs.locator(".ac-savebar, .ac-warning")).to_have_count(0)

        await expect(mine.locator("[name=upload_limit]")).to_have_value("2 MB/s")
        await expect(mine.locator(".ac-warning")).to_contain_text("09:00-17:00")
        await expect(mine.locator(".ac-savebar")).to_contain_text("Also changed elsewhere")
        assert await tab.violations() == []
        await button(mine, "Save").click()
        await expect(theirs.locator("[name=slow_hours]").first).to_have_value("10:00")
        assert (still.state.settings.slow_hours, still.state.settings.upload_limit) == (
            "mon-fri 10:00-17:00",
            2_000_000,
        )


async def test_field_asks_for_its_unit_and_shows_its_error_in_german(tab: Watched) -> None:
    await tab.page.context.add_cookies([{"name": "ariacluster_language", "value": "de", "url": tab.url}])
    page = await tab.open("/settings")
    limit = page.locator("label", has=page.locator("[name=slow_speed_limit]"))
    await limit.locator("input").fill("10 Mb/s")
    await expect(limit).to_contain_text("also 80 Mbit/s")
    for text, error in {"2": "Einheit", "2 B/s": "mindestens 1 kB/s"}.items():
        await limit.locator("input").fill(text)
        await button(page, "Speichern").click()
        await expect(limit.get_by_role("alert")).to_contain_text(error)
        await expect(limit.locator("input")).to_have_attribute("aria-invalid", "true")
    assert await tab.violations() == []


async def test_click_beside_a_new_token_keeps_it(tab: Watched) -> None:
    page = await tab.open("/settings")
    await page.get_by_role("button", name="Create token").first.dblclick(delay=150)
    await page.locator("dialog [name=name]").fill("sonarr")
    await page.locator("dialog button[type=submit]").dblclick(delay=150)
    token = page.locator("dialog .ac-code")
    await expect(token).to_be_visible()
    await page.mouse.click(5, 5)
    await expect(token).to_be_visible()
    await button(page, "Close").click()
    await expect(page.locator("dialog")).to_have_count(0)


async def test_checksum_is_not_dropped_for_a_second_link(tab: Watched, still: BusySite) -> None:
    page, before = await tab.open("/"), len(still.state.tasks)
    await page.evaluate(PASTE, "http://a.example/first.iso")
    await button(page, "More options").click()
    await page.get_by_label("Checksum").fill("a" * 64)
    await page.locator("textarea[name=text]").fill("http://a.example/first.iso\nhttp://a.example/second.iso")
    await page.locator("dialog button[type=submit]").click()
    await expect(page.locator(".ac-field-error")).to_contain_text("only for a single link")
    assert len(still.state.tasks) == before


async def test_typed_link_replaces_a_restored_draft(tab: Watched) -> None:
    page = await tab.open("/")
    await page.evaluate(PASTE, "http://a.example/first.iso")
    await button(page, "Close").click()
    await page.locator(".ac-add").click()
    await expect(page.locator("textarea[name=text]")).to_have_value("http://a.example/first.iso")
    await page.keyboard.insert_text("http://a.example/second.iso")
    await expect(page.locator("textarea[name=text]")).to_have_value("http://a.example/second.iso")
