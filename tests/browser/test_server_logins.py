"""The web app asks for the login of a download server, and the cluster remembers it."""

import re
from base64 import b64encode
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.async_api import Page, expect

from ariacluster.client.client import NodeClient
from ariacluster.protocol.requests import TaskCreate
from tests.browser.test_login import click, node
from tests.support.browser import Watched, chromium, visiting
from tests.support.nodes import Node
from tests.support.servers.scripted import Request, Response, file, scripted
from tests.support.waiting import until

__all__ = ["node"]

pytestmark = [pytest.mark.integration, pytest.mark.own_access]


@dataclass
class Archive:
    """A server whose folders each have the file `a.bin`, and that wants the `password` of the user `ann`."""

    url: str = ""
    password: str = "first"

    def answer(self, request: Request) -> Response:
        if request.headers.get("Authorization") != f"Basic {b64encode(f'ann:{self.password}'.encode()).decode()}":
            return Response(401, {"WWW-Authenticate": 'Basic realm="archive"'})
        if request.path.endswith("/"):
            page = f'<title>Index of {request.path}</title><a href="a.bin">a.bin</a>'
            return Response(200, {"Content-Type": "text/html"}, page.encode())
        return file(request, request.path.encode())


@pytest.fixture
async def archive() -> AsyncIterator[Archive]:
    archive = Archive()
    async with scripted(archive.answer) as server:
        archive.url = server.url
        yield archive


@pytest.fixture
async def tab(node: Node) -> AsyncIterator[Watched]:
    async with chromium() as browser, visiting(browser, f"http://127.0.0.1:{node.ui_port}") as tab:
        yield tab


async def enter(page: Page, password: str) -> None:
    await page.get_by_label("User name").fill("ann")
    await page.locator("dialog input[name=password]").fill(password)
    await page.keyboard.press("Enter")
    await expect(page.get_by_label("User name")).to_have_count(0)


async def arrives(path: Path) -> None:
    await until(path.exists, f"{path.name} has arrived")


async def add_folder_with_a_login_of_its_own(tab: Watched, node: Node, archive: Archive) -> None:
    page = await tab.open("/downloads?add=")
    await page.locator("textarea[name=text]").fill(f"{archive.url}/photos/")
    await click(page, "Enter login")
    await expect(page.get_by_label("Remember for all downloads")).not_to_be_checked()
    await enter(page, "first")
    await expect(page.get_by_role("checkbox", name="a.bin")).to_be_checked()
    await page.locator("dialog button[type=submit]").click()
    await arrives(node.downloads / "photos" / "a.bin")


async def test_login_is_entered_remembered_renewed_retried_and_forgotten(
    tab: Watched, node: Node, archive: Archive
) -> None:
    await add_folder_with_a_login_of_its_own(tab, node, archive)
    page, listed = tab.page, tab.page.get_by_role("list", name="Remembered logins")
    async with NodeClient(f"http://{node.address}", as_owner=True) as owner:

        async def add(name: str) -> str:
            return (await owner.submit(TaskCreate(url=f"{archive.url}/{name}"))).id

        await tab.open(f"/downloads/{await add('one.bin')}")
        await click(page, "Enter login")
        await page.get_by_label("Remember for all downloads").check()
        assert await tab.violations() == []
        await enter(page, "first")
        await expect(page.get_by_text("can now fetch from that server")).to_be_visible()
        await arrives(node.downloads / "one.bin")

        archive.password = "second"
        await tab.open(f"/downloads/{await add('two.bin')}")
        await expect(page.locator(".ac-problem")).to_contain_text("has refused")
        waiting = page.url
        await tab.open("/downloads?show=attention")
        await expect(page.locator(".ac-empty")).to_contain_text("has refused")
        await tab.open(waiting.removeprefix(tab.url))
        await click(page, "Enter login")
        await expect(page.locator("main")).not_to_contain_text("ariacluster login")
        await expect(page.get_by_label("Remember for all downloads")).to_be_checked()
        await enter(page, "second")
        await arrives(node.downloads / "two.bin")

        await tab.open("/settings")
        await expect(listed).to_contain_text(archive.url)
        archive.password = "closed for maintenance"
        await add("three.bin")
        await expect(listed).to_contain_text(re.compile("Refused for .*three.bin"))
        await tab.open("/downloads")
        await page.get_by_role("link", name="Renew or retry").click()
        await expect(listed).to_be_in_viewport()
        assert await tab.violations() == []
        archive.password = "second"
        await click(page, "Retry")
        await arrives(node.downloads / "three.bin")

        archive.password = "third"
        await add("four.bin")
        await click(page, "Renew")
        await enter(page, "third")
        await arrives(node.downloads / "four.bin")

        await click(page, f"Forget the login for {archive.url}")
        await click(page, "Forget login")
        await expect(listed).to_have_count(0)
        assert (await owner.settings()).logins == {}
    tab.clean()
