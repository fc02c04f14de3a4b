"""Browsers get into real nodes with a code, a link or the password, and their access is listed and ended."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from playwright.async_api import Page, expect
from yarl import URL

from ariacluster.client.client import NodeClient
from tests.support import locked, nodes, ports
from tests.support.browser import ALLOW_LAN_NAME, Watched, as_stranger, chromium, visiting
from tests.support.cli import ariacluster
from tests.support.nodes import Node
from tests.support.servers.serving import served

pytestmark = [pytest.mark.integration, pytest.mark.own_access]

FIRST, SECOND = "correct horse", "battery stäple"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node = Node("nas", tmp_path, "test-login")
    node.ui_port = ports.free_port()
    await node.start("--no-mdns", *ALLOW_LAN_NAME)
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


async def code_on(page: Page) -> str:
    return await page.locator("#code").inner_text()


async def allow(page: Page, node: Node) -> None:
    """Run the command that the login page shows."""
    _, *command = (
        await page.get_by_text("ariacluster allow").last.locator("xpath=ancestor-or-self::code").inner_text()
    ).split()
    ran = await ariacluster(*command, url=node.address)
    assert ran.code == 0, ran.err


async def set_password(owner: Watched) -> None:
    page = await owner.open("/settings")
    await expect(page.get_by_role("button", name="Log out")).to_have_count(0)
    await click(page, "Set a password")
    await shows(owner, "Check the nodes")
    await expect(page.get_by_role("listitem")).to_contain_text("nas")
    await page.get_by_label("All of these are mine").check()
    await type_new_password(page, FIRST)
    await click(page, "Set a password")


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


@asynccontextmanager
async def prefix_proxy(port: int, prefix: str) -> AsyncIterator[str]:
    """Serve the web app at this port below a path, as a reverse proxy does, but without WebSockets. Yield its URL."""

    async def forward(request: web.Request) -> web.Response:
        url, headers = f"http://127.0.0.1:{port}{request.raw_path.removeprefix(prefix)}", request.headers.copy()
        headers["X-Forwarded-Prefix"] = prefix
        body = await request.read() or None
        async with session.request(
            request.method, URL(url, encoded=True), headers=headers, data=body, allow_redirects=False
        ) as answer:
            headers = answer.headers.copy()
            headers.popall("Transfer-Encoding", None)
            return web.Response(status=answer.status, headers=headers, body=await answer.read())

    application = web.Application()
    application.router.add_route("*", prefix + "/{path:(?!_nicegui_ws).*}", forward)
    async with (
        aiohttp.ClientSession(auto_decompress=False, cookie_jar=aiohttp.DummyCookieJar()) as session,
        served(application) as runner,
    ):
        yield f"http://127.0.0.1:{runner.addresses[0][1]}{prefix}"


@pytest.mark.slow
async def test_browser_shows_a_code_and_continues_once_it_is_allowed(node: Node) -> None:
    async with chromium() as browser, visiting(browser, as_stranger(node.ui_port), phone=True) as phone:
        page = phone.page
        await page.goto(f"{phone.url}/nodes?from=bookmark", wait_until="commit")
        await shows(phone, "Allow this browser")
        code = await code_on(page)
        await page.reload()
        assert await code_on(page) == code
        await allow(page, node)
        await expect(page).to_have_url(f"{phone.url}/nodes?from=bookmark")

        await phone.open("/settings")
        await expect(page.get_by_role("list", name="Browsers")).to_contain_text("This browser")
        await click(page, "Log out")
        assert await code_on(page) != code


@pytest.mark.slow
async def test_dashboard_shows_who_waits_and_takes_the_code(node: Node) -> None:
    async with (
        chromium() as browser,
        visiting(browser, f"http://localhost:{node.ui_port}") as owner,
        visiting(browser, as_stranger(node.ui_port)) as other,
    ):
        page = await owner.open("/")
        await other.page.goto(other.url)
        card = page.get_by_role("region", name="Enter a code")
        await expect(card).to_contain_text("chrome (127.0.0.1)")
        await card.get_by_role("textbox").fill("1234")
        await click(page, "Allow")
        await expect(card.get_by_role("alert")).to_contain_text("12 letters and digits")
        assert await owner.violations() == []
        await card.get_by_role("textbox").fill((await code_on(other.page)).lower())
        await click(page, "Allow")
        await expect(page.get_by_text("chrome (127.0.0.1) is allowed.")).to_be_visible()
        await shows(other, "Dashboard")
        await expect(card).to_have_count(0)

        await page.get_by_role("link", name="Settings").first.click()
        await click(page, "Revoke chrome@127.0.0.1")
        await click(page, "Revoke access")
        await shows(other, "Allow this browser")
        await click(page, "Enter a code")
        await page.get_by_role("dialog").get_by_role("textbox").fill(await code_on(other.page))
        await click(page, "Allow")
        await shows(other, "Dashboard")
        owner.clean()


@pytest.mark.slow
async def test_link_for_a_phone_logs_in_at_the_address_of_the_page(node: Node) -> None:
    url = as_stranger(node.ui_port)
    async with chromium() as browser, visiting(browser, url) as first, visiting(browser, url, phone=True) as phone:
        await first.page.goto(url, wait_until="commit")
        await allow(first.page, node)
        await click(first.page, "Add a phone")
        await expect(first.page.get_by_role("img", name="QR code")).to_be_visible()
        assert await first.violations() == []
        await phone.page.goto(await first.page.get_by_role("dialog").get_by_role("link").inner_text())
        await shows(phone, "Dashboard")
        assert phone.page.url == f"{url}/"


@pytest.mark.slow
async def test_code_works_behind_a_proxy_and_leaves_a_typed_password_alone(node: Node) -> None:
    async with NodeClient(f"http://{node.address}", as_owner=True) as owner:
        await owner.lock(FIRST, (await owner.lock_plan()).confirm)
    async with (
        prefix_proxy(node.ui_port, "/aria") as url,
        chromium() as browser,
        visiting(browser, url) as tab,
    ):
        page = tab.page
        await page.goto(f"{url}/nodes", wait_until="commit")
        await page.get_by_label("Password").fill("half a pass")
        for _ in range(2):
            await page.wait_for_event("response", lambda response: response.url == f"{url}/login/code")
        await expect(page.get_by_label("Password")).to_have_value("half a pass")
        await allow(page, node)
        await expect(page).to_have_url(f"{url}/nodes")
        await expect(page.get_by_role("heading", name="Nodes")).to_be_visible()


@pytest.mark.slow
async def test_logging_out_ends_the_tabs_on_all_nodes(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2, web_apps=True, arguments=ALLOW_LAN_NAME) as cluster, chromium() as browser:
        first, second = cluster.nodes
        async with visiting(browser, as_stranger(first.ui_port)) as tab:
            await tab.page.goto(tab.url, wait_until="commit")
            await allow(tab.page, second)
            await shows(tab, "Dashboard")
            # Cookies ignore ports, so both web apps get the same one.
            elsewhere = Watched(await tab.page.context.new_page(), as_stranger(second.ui_port))
            await elsewhere.open("/nodes")
            await click(tab.page, "Log out")
            await shows(elsewhere, "Allow this browser")
        assert (await second.get("/tokens"))[1] == []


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
async def test_node_without_a_cluster_takes_only_a_link_and_then_an_invitation(node: Node, tmp_path: Path) -> None:
    async with NodeClient(f"http://{node.address}", as_owner=True) as nas:
        await nas.lock(FIRST, (await nas.lock_plan()).confirm)
        invitation = await nas.invite()
    pi = Node("pi", tmp_path, "test-login")
    pi.ui_port = ports.free_port()
    await pi.start(
        "--no-mdns",
        *ALLOW_LAN_NAME,
        "--join",
        node.address,
        env={"ARIACLUSTER_JOIN_SECRET": locked.SETTINGS["ARIACLUSTER_JOIN_SECRET"]},
    )
    try:
        await pi.process.wait_for_text("not in a cluster yet")
        async with chromium() as browser, visiting(browser, as_stranger(pi.ui_port)) as tab:
            await tab.page.goto(tab.url, wait_until="commit")
            await shows(tab, "pi is waiting for its cluster")
            await expect(tab.page.locator("#code")).to_have_count(0)
            link = URL((await ariacluster("ui", url=pi.address)).out.strip())
            await tab.page.goto(f"{tab.url}{link.relative()}")
            await expect(tab.page.locator(".ac-empty").first).to_contain_text("invitation")
            assert "#" not in tab.page.url
            await click(tab.page, "Join a cluster")
            await tab.page.get_by_label("Node or invitation").fill(invitation.command)
            await click(tab.page, "Join")
            await expect(tab.page.get_by_role("heading", name="Log in")).to_be_visible()
    finally:
        await pi.stop()


@pytest.mark.slow
async def test_owner_sets_uses_and_removes_the_password(node: Node) -> None:
    url = f"http://127.0.0.1:{node.ui_port}"
    async with chromium() as browser, visiting(browser, url) as owner, visiting(browser, url, theme="dark") as other:
        await other.open("/nodes?from=bookmark")
        await set_password(owner)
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
        await owner.page.get_by_role("button", name="Change password").dblclick(delay=50)
        await expect(owner.page.get_by_text("The new password is set.")).to_be_visible()
        owner.clean()

        await log_in(other.page, SECOND)
        await click(other.page, "Log out")
        await expect(other.page.get_by_role("heading", name="Log in")).to_be_visible()
        assert [cookie["name"] for cookie in await other.page.context.cookies()] == ["ariacluster_code_test-login"]

        await click(owner.page, "Remove the password")
        await owner.page.get_by_role("dialog").get_by_role("button", name="Remove").click()
        await expect(owner.page.get_by_role("button", name="Set a password", exact=True)).to_be_visible()
