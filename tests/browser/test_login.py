"""The owner locks a real node in the browser, and uses everything that a locked cluster offers."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Page, expect

from ariacluster.client.client import NodeClient
from tests.support import ports
from tests.support.browser import Watched, chromium, visiting
from tests.support.cli import ariacluster
from tests.support.nodes import Node

pytestmark = [pytest.mark.integration, pytest.mark.own_access]

FIRST, SECOND = "correct horse", "battery stäple"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node = Node("nas", tmp_path, "test-login")
    node.ui_port = ports.free_port()
    await node.start("--no-mdns")
    try:
        await node.ready()
        yield node
    finally:
        await node.stop()


async def click(page: Page, button: str) -> None:
    """Click the last button of that name, which is the one in a dialog if there is one."""
    await page.get_by_role("button", name=button, exact=True).last.click()


async def shows(tab: Watched, heading: str) -> None:
    await expect(tab.page.get_by_role("heading", name=heading, exact=True)).to_be_visible()
    assert await tab.violations() == []


async def log_in(page: Page, password: str) -> None:
    await page.locator("[autocomplete=current-password]").fill(password)
    await click(page, "Log in")


async def type_new_password(page: Page, password: str) -> None:
    await page.get_by_label("New password", exact=True).fill(password)
    await page.get_by_label("Repeat the new password").fill(password)


async def copy(page: Page, button: str) -> str:
    """Copy the text of a dialog, and close it. Without HTTPS, only pages of localhost can use the clipboard API."""
    await page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    await page.evaluate("navigator.clipboard.writeText = undefined")
    await click(page, button)
    await expect(page.get_by_role("button", name="Copied")).to_be_visible()
    await click(page, "Close")
    return str(await page.evaluate("navigator.clipboard.readText()"))


async def open_link(page: Page, node: Node, expected: str = "You are logged in as the owner.") -> None:
    link = (await ariacluster("ui", url=node.address)).out.strip()
    await page.goto(link)
    await expect(page.get_by_text(expected)).to_be_visible()
    assert "#" not in page.url


async def lock(owner: Watched, node: Node) -> None:
    page = await owner.open("/settings")
    await click(page, "Set a password")
    await shows(owner, "This needs the owner")
    await click(page, "Continue")
    await expect(page.get_by_role("alert")).to_contain_text("hasn’t opened the link yet")
    await open_link(page, node, "Check the nodes")
    await shows(owner, "Check the nodes")
    await expect(page.get_by_role("listitem")).to_contain_text("nas")
    await page.get_by_label("All of these are mine").check()
    await type_new_password(page, FIRST)
    await click(page, "Lock the cluster")


async def create_and_revoke_token(owner: Watched, node: Node) -> None:
    page = owner.page
    await click(page, "Create token")
    await page.get_by_role("dialog").get_by_role("textbox").fill("sonarr")
    await click(page, "Create token")
    await shows(owner, "Token for sonarr")
    async with NodeClient(f"http://{node.address}", token=await copy(page, "Copy token")) as program:
        assert (await program.access()).scope == "downloads"
        await expect(page.get_by_text(program.token)).to_have_count(0)
        await shows(owner, "Tokens")
        await click(page, "Revoke sonarr")
        await click(page, "Revoke token")
        await expect(page.get_by_role("list", name="Tokens")).to_have_count(0)
        assert (await program.access()).scope is None
    async with NodeClient(f"http://{node.address}", as_owner=True) as elsewhere:
        await elsewhere.create_token("radarr")
    await expect(page.get_by_role("list", name="Tokens")).to_contain_text("radarr")


@pytest.mark.slow
async def test_owner_joins_a_locked_cluster_and_lands_on_its_login(node: Node, tmp_path: Path) -> None:
    laptop = Node("laptop", tmp_path, "test-login")
    laptop.ui_port = ports.free_port()
    await laptop.start("--no-mdns")
    try:
        await laptop.ready()
        await laptop.post("/tasks", {"url": "http://198.51.100.7/film.mkv", "paused": True})
        async with NodeClient(f"http://{node.address}", as_owner=True) as nas:
            await nas.lock(FIRST, (await nas.lock_plan()).confirm)
            invitation = await nas.invite()
        async with chromium() as browser, visiting(browser, f"http://127.0.0.1:{laptop.ui_port}") as tab:
            page = await tab.open("/nodes")
            await click(page, "Join a cluster")
            await shows(tab, "This needs the owner")
            await open_link(page, laptop)
            await page.get_by_role("link", name="Nodes").first.click()
            await click(page, "Join a cluster")
            await page.get_by_label("Node or invitation").fill(node.address)
            await click(page, "Join")
            await expect(page.get_by_role("alert")).to_contain_text("invitation")
            await page.get_by_label("Node or invitation").fill(invitation.command)
            await click(page, "Join")
            await expect(page.get_by_role("dialog")).to_contain_text("The download moves along")
            await click(page, "Move and join")
            await expect(page.get_by_role("heading", name="Log in")).to_be_visible()
            await log_in(page, FIRST)
            await expect(page.locator(".ac-cluster-status")).to_contain_text("All 2 nodes online")
    finally:
        await laptop.stop()


@pytest.mark.slow
async def test_node_outside_a_locked_cluster_says_why_and_takes_an_invitation(node: Node, tmp_path: Path) -> None:
    async with NodeClient(f"http://{node.address}", as_owner=True) as nas:
        await nas.lock(FIRST, (await nas.lock_plan()).confirm)
        invitation = await nas.invite()
    pi = Node("pi", tmp_path, "test-login")
    pi.ui_port = ports.free_port()
    await pi.start("--no-mdns", "--join", node.address)
    try:
        await pi.process.wait_for_text("not in a cluster yet")
        async with chromium() as browser, visiting(browser, f"http://127.0.0.1:{pi.ui_port}") as tab:
            await open_link(tab.page, pi)
            await expect(tab.page.locator(".ac-empty").first).to_contain_text("needs an invitation")
            await click(tab.page, "Join a cluster")
            await tab.page.get_by_label("Node or invitation").fill(invitation.command)
            await click(tab.page, "Join")
            await expect(tab.page.get_by_role("heading", name="Log in")).to_be_visible()
    finally:
        await pi.stop()


@pytest.mark.slow
async def test_owner_locks_uses_and_unlocks_the_cluster(node: Node) -> None:
    url = f"http://127.0.0.1:{node.ui_port}"
    async with chromium() as browser, visiting(browser, url) as owner, visiting(browser, url, theme="dark") as other:
        await other.open("/nodes?from=bookmark")
        await lock(owner, node)
        await log_in(other.page, "a wrong guess")
        await expect(other.page.get_by_role("alert")).to_contain_text("password")
        await shows(other, "Log in")
        await create_and_revoke_token(owner, node)

        await log_in(other.page, FIRST)
        await expect(other.page).to_have_url(f"{url}/nodes?from=bookmark")
        await click(other.page, "Add a node")
        await shows(other, "Add a node")
        assert f"service install --join {node.address}/" in await copy(other.page, "Copy command")

        await click(owner.page, "Change password")
        await shows(owner, "Change password")
        await owner.page.get_by_label("Current password").fill(FIRST)
        await type_new_password(owner.page, SECOND)
        await click(owner.page, "Change password")
        await expect(owner.page.get_by_text("The new password is set.")).to_be_visible()
        owner.clean()

        await log_in(other.page, SECOND)
        await click(other.page, "Log out")
        await expect(other.page.get_by_role("heading", name="Log in")).to_be_visible()
        assert await other.page.context.cookies() == []

        await click(owner.page, "Unlock the cluster")
        await owner.page.get_by_role("dialog").get_by_role("button", name="Unlock").click()
        await expect(owner.page.get_by_role("button", name="Set a password", exact=True)).to_be_visible()
