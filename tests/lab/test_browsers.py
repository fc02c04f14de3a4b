"""Browsers on the hosts of a LAN: who gets in, the move to another node, logging out, share links, and new nodes."""

import asyncio
import shlex
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from playwright.async_api import Page, async_playwright, expect

from ariacluster.protocol.routes import DEFAULT_UI_PORT
from tests.browser.test_login import click, code_on
from tests.support.browser import FLAGS, NO_OPTIMIZER, Watched, find_chromium, visiting
from tests.support.waiting import until

from . import available
from .downloads import all_completed, submit, tasks
from .host import Host
from .lab import Lab
from .platforms.forwarding import port_of

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.own_access, available.needed]

DEBUG_PORT = 9222

LOCALHOST = f"http://localhost:{DEFAULT_UI_PORT}"


def web_app(host: Host) -> str:
    return f"http://{host.address}:{DEFAULT_UI_PORT}"


@asynccontextmanager
async def browsing(host: Host, url: str) -> AsyncIterator[Watched]:
    """Run Chromium on the host, as the user of its node, and open an empty tab for the web app at `url`."""
    program = shutil.which("chromium-headless-shell") or find_chromium()
    profile = host.facts.files / "browser"
    flags = ["--headless", "--no-proxy-server", f"--remote-debugging-port={DEBUG_PORT}", f"--user-data-dir={profile}"]
    running = asyncio.create_task(host.exec(program, *FLAGS, NO_OPTIMIZER, *flags))

    async def listens() -> bool:
        assert not running.done(), running.result().output
        return bool((await host.exec("ss", "-Hltn", f"sport = {DEBUG_PORT}")).output)

    try:
        await until(listens, "the browser has started")
        async with port_of(host, DEBUG_PORT) as control, async_playwright() as playwright:
            browser = await playwright.chromium.connect_over_cdp(control)
            async with visiting(browser, url) as tab:
                yield tab
            await browser.close()
    finally:
        running.cancel()  # The browser ends with its host.
        await asyncio.gather(running, return_exceptions=True)


async def form_cluster(lab: Lab, *hosts: Host) -> None:
    await asyncio.gather(*(host.start("--ui") for host in hosts))
    await lab.alive(hosts)
    await lab.one_cluster(members=len(hosts))


async def get_in(tab: Watched, admin: Host, path: str) -> Page:
    """Open a page, and have its code allowed on the admin's host."""
    await tab.page.goto(tab.url + path, wait_until="commit")
    allowed = await admin.cli("allow", await code_on(tab.page))
    assert allowed.code == 0, allowed.output
    await expect(tab.page).to_have_url(tab.url + path)
    return tab.page


async def ticket_of(page: Page) -> str:
    return str(await (await page.wait_for_function("window.ariacluster?.state.ticket")).json_value())


async def assert_has_moved(page: Page, failed: Host, others: list[Host], path: str, ticket: str) -> None:
    """Check that the page continues on another node, and that neither its history nor a log has the ticket."""
    await expect(page.locator(".ac-toast")).to_contain_text(f"{failed.name} is offline. You are now on")
    assert page.url in [web_app(host) + path for host in others]
    history = await (await page.context.new_cdp_session(page)).send("Page.getNavigationHistory")
    assert not [entry for entry in history["entries"] if "ticket" in entry["url"]]
    for host in others:
        assert ticket not in await host.log_text()


async def test_page_on_localhost_moves_to_another_node_without_a_code() -> None:
    async with Lab(hosts=3) as lab:
        desk, *others = lab.hosts
        await form_cluster(lab, *lab.hosts)
        async with browsing(desk, LOCALHOST) as tab:
            page = await tab.open("/downloads?show=done")
            ticket = await ticket_of(page)
            await desk.stop()
            await assert_has_moved(page, desk, others, "/downloads?show=done", ticket)
            [login] = await until(lambda: others[0].get("/tokens"), "the login is listed")
            assert login["name"] == f"chrome@{desk.address}"


async def test_page_on_the_lan_moves_to_another_node_and_logs_out_on_all() -> None:
    async with Lab(hosts=4) as lab:
        nas, *others, phone = lab.hosts
        await form_cluster(lab, nas, *others)
        async with browsing(phone, web_app(nas)) as tab:
            page = await get_in(tab, others[0], "/activity")
            ticket = await ticket_of(page)
            [session] = [cookie["value"] for cookie in await page.context.cookies() if "login" in cookie["name"]]

            async def status_at(host: Host) -> int:
                async with (
                    phone.session(host) as http,
                    http.get("/tasks", headers={"Authorization": f"Bearer {session}"}) as answer,
                ):
                    return answer.status

            await nas.kill()
            await assert_has_moved(page, nas, others, "/activity", ticket)
            assert [await status_at(host) for host in others] == [200, 200]

            await click(page, "Log out")
            await expect(page.get_by_role("alert")).to_contain_text(f"Offline: {nas.name}")
            assert [await status_at(host) for host in others] == [401, 401]
            await page.goto(f"{web_app(others[1])}/owner#ticket={ticket}&next=/nodes", wait_until="commit")
            await expect(page.get_by_role("heading", name="Allow this browser")).to_be_visible()


async def test_share_link_gives_a_stranger_its_file_and_nothing_else() -> None:
    async with Lab(hosts=2) as lab:
        nas, guest = lab.hosts
        await form_cluster(lab, nas)
        origin = await lab.origin()
        task = await submit(nas, origin, "holiday.bin", size=1000)
        await all_completed(lab, nas, [task])
        async with browsing(nas, LOCALHOST) as tab:
            page = await tab.open(f"/downloads/{task}")
            await click(page, "More actions")
            await page.get_by_role("menuitem", name="Share").click()
            await click(page, "Create link")
            link = await page.get_by_role("dialog").get_by_role("link").inner_text()
        fetched = await guest.exec("curl", "--fail", "--noproxy", "*", "--output", "got", link)
        assert fetched.code == 0, fetched.output
        assert (guest.facts.files / "got").read_bytes() == (nas.downloads / "holiday.bin").read_bytes()
        for url in (f"{web_app(nas)}/ui/files/{task}/1", f"{web_app(nas)}/ui/state"):
            assert (
                "401" in (await guest.exec("curl", "--silent", "--show-error", "--fail", "--noproxy", "*", url)).output
            )


async def test_nodes_join_a_used_cluster_with_the_printed_command_or_their_code() -> None:
    async with Lab(hosts=3) as lab:
        nas, laptop, pi = lab.hosts
        await form_cluster(lab, nas)
        await nas.post("/tasks", {"url": (await lab.origin()).url("/bytes/10/a"), "paused": True})
        await laptop.start()
        await lab.alive([laptop])
        async with browsing(nas, LOCALHOST) as tab:
            page = await tab.open("/nodes")
            await click(page, "Add a node")
            _, *command = shlex.split(await page.get_by_role("dialog").get_by_text("ariacluster join").inner_text())
            joined = await laptop.cli(*command)
            assert joined.code == 0, joined.output
            await lab.one_cluster(members=2)

            await pi.start("--ui")
            await lab.alive([pi])
            async with browsing(pi, LOCALHOST) as newcomer:
                await newcomer.open("/")
                own_code = newcomer.page.get_by_role("region", name="This node works alone").locator("code")
                code = (await own_code.inner_text()).split()[-1]
                await tab.open("/")
                card = page.get_by_role("region", name="Enter a code")
                await expect(card).to_contain_text(pi.name)
                await card.get_by_role("textbox").fill(code)
                await click(page, "Allow")
                await expect(page.locator(".ac-toast")).to_contain_text("is allowed")
                await expect(newcomer.page.locator(".ac-cluster-status")).to_contain_text("All 3 nodes online")


async def test_first_password_waits_for_the_question_about_paired_nodes() -> None:
    async with Lab(hosts=2) as lab:
        nas, pi = lab.hosts
        await form_cluster(lab, nas, pi)
        link = (await lab.origin()).url("/bytes/10/a").replace("//", "//ann:secret@")
        async with browsing(nas, LOCALHOST) as tab:
            page = await tab.open("/downloads?add=")
            text, question = page.locator("textarea[name=text]"), page.get_by_role("dialog", name="Check the nodes")
            await text.fill(link)
            await page.locator("dialog button[type=submit]").click()
            await expect(question).to_contain_text(pi.name)
            assert await tab.violations() == []
            await click(page, "One isn’t mine")
            await expect(page.get_by_role("alert")).to_contain_text("ariacluster node rm")
            await expect(text).to_have_value(link)
            assert await tasks(nas) == {}

            await page.locator("dialog button[type=submit]").click()
            await click(page, "All of these are mine")
            await expect(page.locator("[data-task]")).to_have_count(1)
            assert (await pi.get("/cluster/allow"))["unconfirmed"] == []
