"""The life cycle of a dialog, a form and a button: a double click, a dropped connection, and a dead node."""

import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
from playwright.async_api import Browser, Locator, Page, WebSocketRoute, expect

from tests.integration.files.steps import ask
from tests.support import nodes
from tests.support.browser import Watched, visiting
from tests.support.demo import actions_sent_to, webapp
from tests.support.fakes.busy_site import BusySite
from tests.support.waiting import until

pytestmark = pytest.mark.integration


def button(page: Page, name: str) -> Locator:
    return page.get_by_role("button", name=name, exact=True).last


async def fill_dialog(tab: Watched) -> Locator:
    page = await tab.open("/nodes")
    await page.locator(".ac-node .ac-menu > button").first.click()
    await page.get_by_role("menuitem", name="Limits and tags").click()
    await page.get_by_label("Download limit").fill("50 MB/s")
    return button(page, "Save")


async def fill_form(tab: Watched) -> Locator:
    page = await tab.open("/settings")
    await page.locator("[name=speed_limit]").fill("50 MB/s")
    return button(page, "Save")


async def fill_add_dialog(tab: Watched) -> Locator:
    page = await tab.open("/?add=")
    await page.locator("textarea[name=text]").fill("http://127.0.0.1:9/a.iso")
    await expect(page.locator("#ac-add-count")).to_contain_text("1 link")
    return button(page, "Add")


async def find_button(tab: Watched) -> Locator:
    return (await tab.open("/activity")).locator(".ac-sidebar .ac-slow")


class Control(NamedTuple):
    """`prepare` returns the button that starts the action. That sends one `write` to the node, and ends with a `toast`."""

    prepare: Callable[[Watched], Awaitable[Locator]]
    write: str
    toast: str


CONTROLS = {
    "dialog": Control(fill_dialog, "PATCH /nodes/", "saved"),
    "form": Control(fill_form, "PATCH /settings", "Settings saved"),
    "add": Control(fill_add_dialog, "POST /tasks/import", "1 download added"),
    "button": Control(find_button, "PATCH /settings", "Slow mode"),
}


class Line:
    """The page's WebSocket, which can lose its messages in either direction, and then drop."""

    def __init__(self) -> None:
        self.losing = ""
        """`requests`, `answers` or nothing."""
        self.lost: list[str] = []

    def connect(self, page: WebSocketRoute) -> None:
        self._page, self._server = page, page.connect_to_server()
        page.on_message(lambda text: self._pass("requests", text, self._server))
        self._server.on_message(lambda text: self._pass("answers", text, page))

    def _pass(self, direction: str, text: str | bytes, target: WebSocketRoute) -> None:
        if self.losing == direction:
            self.lost.append(str(text))
        else:
            target.send(text)

    async def drop(self) -> None:
        await self._page.close()
        await self._server.close()
        self.losing = ""


@asynccontextmanager
async def tab_of(site: BusySite, browser: Browser, work: Path) -> AsyncIterator[Watched]:
    async with webapp(work, site) as (url, _), visiting(browser, url) as tab:
        yield tab


async def check_done_once(tab: Watched, site: BusySite, control: Control, writes_before: int) -> None:
    await expect(tab.page.locator(".ac-toast", has_text=control.toast)).to_have_count(1)
    await expect(tab.page.locator("dialog, .ac-savebar, .ac-under-way, [aria-busy=true]")).to_have_count(0)
    [write] = actions_sent_to(site)[writes_before:]
    assert write.startswith(control.write)
    await expect(tab.page.locator(".ac-toast-error")).to_have_count(0)


@pytest.mark.slow
@pytest.mark.parametrize("delay_ms", [0, 150], ids=["before the answer", "after the answer"])
async def test_double_click_runs_once(still: BusySite, browser: Browser, tmp_path: Path, delay_ms: int) -> None:
    async with tab_of(still, browser, tmp_path) as tab:
        for control in CONTROLS.values():
            writes_before = len(actions_sent_to(still))
            await (await control.prepare(tab)).dblclick(delay=delay_ms)
            await check_done_once(tab, still, control, writes_before)
        tab.clean()


@pytest.mark.parametrize(
    ("name", "losing"),
    [
        pytest.param(name, losing, marks=[] if (name, losing) == ("dialog", "requests") else pytest.mark.slow)
        for name in CONTROLS
        for losing in ("requests", "answers")
    ],
)
async def test_action_survives_a_dropped_connection(
    still: BusySite, browser: Browser, tmp_path: Path, name: str, losing: str
) -> None:
    control, line = CONTROLS[name], Line()
    async with tab_of(still, browser, tmp_path) as tab:
        await tab.page.route_web_socket(re.compile("socket.io"), line.connect)
        start = await control.prepare(tab)
        line.losing = losing
        await start.click()
        await expect(start).to_have_attribute("aria-busy", "true")
        if losing == "answers":
            await until(lambda: actions_sent_to(still), "the node has the request")
        await until(lambda: any("number" in text for text in line.lost), "the message is lost")
        await line.drop()
        await check_done_once(tab, still, control, 0)


@pytest.mark.slow
async def test_dialog_that_is_closed_without_a_connection_sends_nothing(
    still: BusySite, browser: Browser, tmp_path: Path
) -> None:
    async with tab_of(still, browser, tmp_path) as tab:
        page, save = tab.page, await fill_dialog(tab)
        await page.context.set_offline(True)
        await expect(page.locator("dialog .ac-connection")).to_be_visible()
        await save.click()
        await button(page, "Cancel").click()
        await expect(page.locator("dialog")).to_have_count(0)
        await page.context.set_offline(False)
        await expect(page.locator(".ac-connection")).to_have_count(0)
        await page.locator(".ac-sidebar .ac-slow").click()
        await check_done_once(tab, still, CONTROLS["button"], 0)


@pytest.mark.slow
@pytest.mark.own_access
async def test_actions_end_when_their_node_dies(browser: Browser, tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, web_apps=True) as cluster:
        leader = await cluster.leader()
        own = next(node for node in cluster.nodes if node is not leader)
        async with visiting(browser, f"http://localhost:{own.ui_port}") as dialog:
            form, untouched = [Watched(await dialog.page.context.new_page(), dialog.url) for _ in range(2)]
            save_dialog, save_form = await fill_dialog(dialog), await fill_form(form)
            await untouched.open(f"/nodes/{own.name}")
            await button(untouched.page, "Limits and tags").click()
            await expect(untouched.page.locator("dialog")).to_be_visible()
            await own.kill()

            await expect(form.page.locator(".ac-connection")).to_be_visible()
            slow_mode = form.page.locator(".ac-sidebar .ac-slow")
            for start in (save_dialog, save_form, slow_mode):
                await start.click()
                await expect(start).to_have_attribute("aria-busy", "true")
            for error in (dialog.page.locator(".ac-form-error"), form.page.locator(".ac-form-error, .ac-toast-error")):
                await expect(error.last).to_contain_text("connection")
            await expect(form.page.locator(".ac-toast-error")).to_contain_text("Nothing was changed")
            for start in (save_dialog, save_form, slow_mode):
                await expect(start).to_be_enabled()
            await expect(dialog.page.get_by_role("link", name="Continue on").first).to_be_visible()
            assert await dialog.violations() == []

            # A dialog without input holds nobody back. One with input does, until the user closes it.
            await expect(untouched.page).not_to_have_url(re.compile(f":{own.ui_port}/"))
            assert f":{own.ui_port}/" in dialog.page.url
            await button(dialog.page, "Cancel").click()
            await expect(dialog.page).not_to_have_url(re.compile(f":{own.ui_port}/"))
        assert (await ask(leader, "GET", "/settings"))["speed_limit"] == 0


@pytest.mark.slow
async def test_enter_twice_runs_once(still: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with tab_of(still, browser, tmp_path) as tab:
        for control in CONTROLS.values():
            writes_before = len(actions_sent_to(still))
            await (await control.prepare(tab)).press("Enter", delay=150)
            await tab.page.keyboard.press("Enter")
            await check_done_once(tab, still, control, writes_before)


@pytest.mark.slow
@pytest.mark.own_access
async def test_new_token_outlasts_a_restart_of_its_node(browser: Browser, tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1, web_apps=True) as cluster:
        [node] = cluster.nodes
        async with visiting(browser, f"http://localhost:{node.ui_port}") as tab:
            page = await tab.open("/settings")
            page.on("dialog", lambda question: question.dismiss())
            await page.get_by_role("button", name="Create token").first.click()
            await page.locator("dialog [name=name]").fill("sonarr")
            await page.locator("dialog button[type=submit]").click()
            await expect(page.locator("dialog .ac-code")).to_be_visible()
            await node.stop()
            await node.start("--no-mdns")
            await expect(page.locator(".ac-connection")).to_contain_text("reload the page")
            await expect(page.locator("dialog .ac-code")).to_be_visible()
            await button(page, "Reload").click()
            await expect(page.locator("dialog, .ac-connection")).to_have_count(0)
