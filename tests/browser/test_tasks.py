"""The list of downloads in a real browser with simulated downloads: keyboard, pointer, selection, undo, hostile names."""

import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Browser, Locator, Page, expect

from tests.support.browser import Theme, Watched, visiting
from tests.support.demo import actions_sent_to, webapp
from tests.support.fakes.busy_site import BusySite, busy_site
from tests.support.waiting import until

pytestmark = pytest.mark.integration

HOSTILE = (
    '<img src=x onerror="window.pwned=1">{{constructor.constructor("window.pwned=2")()}}</script>${1}\u202egnp.exe 🎉 '
    + "very-" * 60
    + "long"
)
ARABIC = "تقرير المبيعات السنوي 2026.pdf"


@pytest.fixture
async def cluster() -> AsyncIterator[BusySite]:
    async with busy_site(nodes=4, tasks=300, running=True) as site:
        yield site


def rows(page: Page) -> Locator:
    return page.locator("[data-task]")


@pytest.mark.parametrize(("theme", "phone"), [("light", True), pytest.param("dark", False, marks=pytest.mark.slow)])
async def test_hostile_names_are_harmless(
    small: BusySite, browser: Browser, tmp_path: Path, theme: Theme, phone: bool
) -> None:
    await small.download(ARABIC)
    await small.download(HOSTILE, **{"<b>": "{{1}}", ":x": "alert(1)", "long": "x" * 200})
    async with webapp(tmp_path, small) as (url, _), visiting(browser, url, theme=theme, phone=phone) as watched:
        page = await watched.open("/downloads?show=downloading")
        await expect(page.get_by_text("onerror")).to_be_visible()
        await expect(page.get_by_text(ARABIC)).to_be_visible()
        percent = page.locator(".ac-td-progress .ac-num").first
        before = await percent.text_content()
        await expect(percent).not_to_have_text(before or "")
        assert await watched.violations() == []
        await rows(page).nth(0).get_by_role("checkbox").click()
        await expect(page.get_by_role("toolbar")).to_be_visible()
        assert await watched.violations() == []
        assert await page.evaluate("document.documentElement.scrollWidth") <= (390 if phone else 1440)
        await rows(page).nth(0).click(button="right", position={"x": 120, "y": 12})
        menu = page.get_by_role("menu")
        await expect(menu.get_by_role("menuitem").first).to_be_focused()
        assert await watched.violations() == []
        await page.keyboard.press("Escape")
        await expect(menu).to_have_count(0)
        await page.locator("[data-ac-search]").fill("</script>${1}")
        await expect(rows(page)).to_have_count(1)
        await page.locator("[data-ac-search]").fill('$& "nothing" {q}')
        await expect(page.locator(".ac-empty")).to_contain_text('$& "nothing" {q}')
        assert await watched.violations() == []
        assert await page.evaluate("window.pwned") is None
        watched.clean()


@pytest.mark.slow
async def test_keyboard(watched: Watched, cluster: BusySite) -> None:
    page = await watched.open("/downloads?show=completed&sort=name")
    await expect(rows(page)).to_have_count(50)
    await page.keyboard.press("/")
    await expect(page.locator("[data-ac-search]")).to_be_focused()
    await page.keyboard.type("jxp")  # no shortcuts while typing
    await expect(page).to_have_url(f"{watched.url}/downloads?show=completed&sort=name&q=jxp")
    await page.locator("[data-ac-search]").fill("")
    await page.keyboard.press("Escape")
    await expect(rows(page)).to_have_count(50)

    await page.keyboard.press("j")
    await page.keyboard.press("j")
    here = rows(page).nth(1)
    await expect(here.locator("a").first).to_be_focused()
    await page.keyboard.press("x")
    await expect(here.get_by_role("checkbox")).to_be_checked()
    await page.keyboard.press("Shift+J")
    await expect(page.locator(".ac-bulk")).to_contain_text("2 selected")
    await page.keyboard.press("Escape")
    await expect(page.locator(".ac-bulk")).to_have_count(0)
    await page.keyboard.press("Control+a")
    await expect(page.locator(".ac-bulk")).to_contain_text("50 selected")
    await page.keyboard.press("Control+a")
    total = len(cluster.ids("completed"))
    await expect(page.locator(".ac-bulk b")).to_have_text(f"{total} selected")
    await page.keyboard.press("Escape")

    await page.keyboard.press("?")
    await expect(page.get_by_role("dialog")).to_contain_text("on to the next page")
    await page.keyboard.press("j")  # not handled by the page behind it
    assert await watched.violations() == []
    await page.keyboard.press("Escape")
    await expect(page.get_by_role("dialog")).to_have_count(0)
    await page.keyboard.press("k")
    await page.keyboard.press("k")
    await page.keyboard.press("k")
    await page.keyboard.press("Enter")
    await expect(page.locator("h1")).to_have_text(min(names_of(cluster, "completed"), key=str.casefold))
    await page.go_back()
    await expect(page).to_have_url(f"{watched.url}/downloads?show=completed&sort=name")
    await expect(rows(page)).to_have_count(50)
    await page.keyboard.press("k")  # up without a current row: the last one; then down: the next page
    await page.keyboard.press("j")
    await expect(page).to_have_url(f"{watched.url}/downloads?show=completed&sort=name&page=2")
    await expect(rows(page).nth(0).locator("a").first).to_be_focused()
    watched.clean()


def names_of(cluster: BusySite, status: str) -> list[str]:
    return [row.name for row in cluster.site.tasks() if row.status == status]


async def test_actions_on_selected_downloads(browser: Browser, tmp_path: Path) -> None:
    async with (
        busy_site(nodes=2, tasks=240) as cluster,  # The search for "iso" needs more than one page.
        webapp(tmp_path, cluster) as (url, _),
        visiting(browser, url) as watched,
    ):
        page = await watched.open("/downloads?show=downloading&sort=name")
        await expect(rows(page).nth(4)).to_be_visible()
        await rows(page).nth(0).get_by_role("checkbox").click()
        await rows(page).nth(3).get_by_role("checkbox").click(modifiers=["Shift"])
        bulk = page.locator(".ac-bulk")
        await expect(bulk).to_contain_text("4 selected")
        await expect(page.locator("[data-task] input:checked")).to_have_count(4)
        await rows(page).nth(2).get_by_role("checkbox").click(modifiers=["Shift"])  # a range only adds to the selection
        await expect(page.locator("[data-task] input:checked")).to_have_count(4)
        ids = [await rows(page).nth(i).get_attribute("data-task") or "" for i in range(4)]
        await bulk.get_by_role("button", name="Pause").click()
        await expect(page.locator(".ac-toast")).to_contain_text("4 downloads paused")
        await until(lambda: {cluster.state.tasks[one].state for one in ids} == {"paused"}, "they are paused")
        await page.keyboard.press("z")
        await until(lambda: "paused" not in {cluster.state.tasks[one].state for one in ids}, "they are resumed")

        await page.goto(f"{url}/downloads?show=failed")
        await page.locator(".ac-th input[type=checkbox]").click()
        await expect(bulk.get_by_role("button", name="Pause")).to_have_count(0)
        await bulk.get_by_role("button", name="Retry").click()
        await until(lambda: not names_of(cluster, "failed"), "they are retried")
        await expect(page.locator(".ac-empty")).to_contain_text("No failed downloads")

        await page.goto(f"{url}/downloads?show=completed&q=iso")
        await page.locator(".ac-th input[type=checkbox]").click()
        before = [name for name in names_of(cluster, "completed") if "iso" in name]
        await bulk.get_by_role("button", name="that match").click()
        await bulk.get_by_role("button", name="Remove").click()
        question = page.get_by_role("dialog")
        await expect(question).to_contain_text(re.compile(r"Remove \d+ downloads\?"))
        await expect(question.get_by_role("button", name="Keep them")).to_be_focused()
        await question.get_by_role("button", name="Remove downloads").click()
        await expect(question).to_have_count(0)
        assert not [name for name in names_of(cluster, "completed") if "iso" in name and name in before]
        watched.clean()


async def test_removal_is_undone_or_sent(still: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, still) as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/downloads?show=paused&sort=name")
        first, second = [await rows(page).nth(i).get_attribute("data-task") or "" for i in range(2)]
        await page.keyboard.press("j")
        await page.keyboard.press("Delete")
        await expect(page.locator(f"[data-task='{first}']")).to_have_count(0)
        await expect(
            page.locator(f"[data-task='{second}'].ac-current")
        ).to_be_visible()  # the next row is the current one
        await expect(page.get_by_role("button", name="Undo")).to_be_visible()
        await page.reload()
        await page.get_by_role("button", name="Undo").click()
        await expect(page.locator(f"[data-task='{first}']")).to_be_visible()
        assert actions_sent_to(still) == ["POST /tasks/bulk"], "only the dry run"
        await page.locator(f"[data-task='{second}'] a").first.focus()
        await page.keyboard.press("Delete")
        await page.keyboard.press("g")
        await page.keyboard.press("n")
        await expect(page.locator("h1")).to_have_text("Nodes")
        await until(lambda: second not in still.state.tasks, "it is removed, although another page is open")
        assert first in still.state.tasks
        watched.clean()


@pytest.mark.slow
async def test_pending_removal_is_sent_when_the_app_stops(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, cluster) as (url, app), visiting(browser, url) as watched:
        page = await watched.open("/downloads?show=paused&sort=name")
        victim = await rows(page).nth(0).get_attribute("data-task") or ""
        await page.keyboard.press("j")
        await page.keyboard.press("Delete")
        await expect(page.get_by_role("button", name="Undo")).to_be_visible()
        assert victim in cluster.state.tasks
        await app.stop()
        assert victim not in cluster.state.tasks


@pytest.mark.slow
async def test_rows_keep_their_places_while_some_are_selected(watched: Watched, cluster: BusySite) -> None:
    page = await watched.open("/downloads?show=downloading&sort=-size")
    await expect(rows(page).nth(4)).to_be_visible()
    order = [await rows(page).nth(i).get_attribute("data-task") or "" for i in range(5)]
    await rows(page).nth(2).get_by_role("checkbox").click()
    [downloader] = (node.downloader for node in cluster.nodes if order[4] in node.downloader.jobs)
    downloader.progress(order[4], 0, 100 * 10**9)  # the last one would now be the first
    looks = "performance.now() > window.since + 5000"  # more than two refreshes
    await page.evaluate("window.since = performance.now()")
    await page.wait_for_function(looks)
    assert [await rows(page).nth(i).get_attribute("data-task") for i in range(5)] == order
    await page.keyboard.press("Escape")
    await expect(rows(page).nth(0)).to_have_attribute("data-task", order[4])
    watched.clean()


@pytest.mark.slow
async def test_view_is_in_the_url(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    node = cluster.nodes[2].me.name
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/downloads")
        await page.get_by_role("button", name="Completed").click()
        await page.get_by_label("Filter by node").select_option(node)
        await page.get_by_label("Filter by tag").select_option("kind=linux")
        await page.get_by_role("button", name="Size").click()
        await expect(page.locator("[aria-sort=descending]")).to_have_text("Size")
        await expect(page).to_have_url(f"{url}/downloads?show=completed&node={node}&tag=kind%3Dlinux&sort=-size")
        await expect(rows(page).locator(".ac-td-node").first).to_have_text(node)
        shown = await page.locator(".ac-td-text > a").all_text_contents()
        await page.reload()
        await expect(page.locator(".ac-td-text > a").first).to_have_text(shown[0])
        assert await page.locator(".ac-td-text > a").all_text_contents() == shown
        await page.goto(f"{url}/downloads?node=nowhere")
        await expect(page.locator(".ac-empty")).to_be_visible()
        await page.get_by_role("button", name="Clear filter").click()
        await expect(rows(page)).to_have_count(50)
        watched.clean()


@pytest.mark.slow
async def test_long_press_opens_the_menu(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url, phone=True) as watched:
        page = await watched.open("/downloads?show=downloading")
        row = rows(page).nth(1)
        await expect(row).to_be_visible()
        task = await row.get_attribute("data-task") or ""
        finger = {"pointerType": "touch", "clientX": 120, "clientY": 300, "bubbles": True}
        await row.dispatch_event("pointerdown", finger)
        await expect(page.get_by_role("menu")).to_be_visible()
        await row.dispatch_event("pointerup", finger)
        await row.locator("a").first.dispatch_event("click")  # when the finger is lifted; it must not open the download
        await expect(page.get_by_role("menu")).to_be_visible()
        await page.get_by_role("menuitem", name="Pause").click()
        await until(lambda: cluster.state.tasks[task].state == "paused", "it is paused")
        assert page.url.endswith("/downloads?show=downloading")
        await expect(page.get_by_role("button", name="Undo")).to_be_visible()
        await page.locator(".ac-fab").click(trial=True)  # the toast does not cover it
        watched.clean()


@pytest.mark.slow
async def test_actions_and_errors_fit_on_a_phone(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url, phone=True) as watched:
        page = await watched.open("/downloads?show=downloading&sort=name")
        await expect(rows(page).first.get_by_role("button", name="Pause")).to_be_in_viewport(ratio=1)
        await rows(page).first.get_by_role("checkbox").check()
        for name in ("Pause", "Remove", "Clear selection"):
            await expect(page.get_by_role("toolbar").get_by_role("button", name=name)).to_be_in_viewport(ratio=1)
        await page.get_by_role("button", name="More actions").click()
        await page.get_by_role("menuitem", name="Edit").click()
        await page.get_by_role("dialog").get_by_role("button", name="Cancel").click()

        for tab, status in (("Failed", "failed"), ("Waiting", "pending")):
            await page.get_by_role("button", name=tab).click()
            reason = page.locator(f".ac-status-{status} .ac-reason").first
            assert await reason.evaluate("text => text.scrollWidth <= text.clientWidth")
        watched.clean()


@pytest.mark.slow
async def test_empty_list_explains_how_to_add_downloads(browser: Browser, tmp_path: Path) -> None:
    async with (
        busy_site(nodes=2, tasks=0, running=True) as cluster,
        webapp(tmp_path, cluster) as (url, _),
        visiting(browser, url) as watched,
    ):
        page = await watched.open("/downloads")
        await expect(page.locator(".ac-empty")).to_contain_text("No downloads yet")
        await expect(page.locator(".ac-empty code")).to_contain_text("ariacluster add")
        assert await watched.violations() == []
        await cluster.download("the-first.iso")
        await expect(page.get_by_text("the-first.iso")).to_be_visible()
        watched.clean()
