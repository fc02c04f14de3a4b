"""The pages say what has really happened, on real nodes."""

import asyncio
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page, expect

from tests.integration.files.steps import add, ask, completed
from tests.support import nodes
from tests.support.browser import visiting
from tests.support.cli import ariacluster
from tests.support.fakes.notification_sender import webhook
from tests.support.servers.origin import serving
from tests.support.servers.torrent import make_torrent, tracker

pytestmark = [pytest.mark.integration, pytest.mark.own_access, pytest.mark.slow]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[nodes.Cluster]:
    async with nodes.cluster(tmp_path, web_apps=True, arguments=("--node-timeout", "3", "--allow-local")) as running:
        yield running


def url_of(node: nodes.Node) -> str:
    return f"http://localhost:{node.ui_port}"


async def lines_of(page: Page, pattern: str) -> list[str]:
    """Return the lines of the activity page that match, the newest first."""
    return [text for text in await page.locator(".ac-event p").all_inner_texts() if re.search(pattern, text)]


async def test_activity_has_each_failure_before_its_effects(cluster: nodes.Cluster, browser: Browser) -> None:
    old = await cluster.leader()
    own = next(node for node in cluster.nodes if node is not old)
    async with visiting(browser, url_of(own)) as tab:
        page = await tab.open("/activity")
        for count in (1, 2):
            await old.kill()
            await expect(page.locator(".ac-event", has_text=f"{old.name} is offline")).to_have_count(count)
            await old.start("--no-mdns", "--node-timeout", "3")
            await expect(page.locator(".ac-event", has_text=f"{old.name} is back")).to_have_count(count)
        for _ in ("live", "after a reload"):
            await expect(page.locator(".ac-event", has_text="is offline")).to_have_count(2)
            lines = await lines_of(page, "is offline|is back|became leader after")
            assert [line.split()[2] for line in lines] == ["back.", "offline.", "back.", "leader", "offline."]
            await tab.open("/activity")


async def test_activity_shows_downloads_without_a_leader(cluster: nodes.Cluster, browser: Browser) -> None:
    own, *others = cluster.nodes
    async with visiting(browser, url_of(own)) as tab, serving() as origin:
        page = await tab.open("/activity")
        for node in others:
            await node.kill()
        await expect(page.locator(".ac-cluster-status")).to_contain_text("on its own")
        await own.post("/tasks", {"url": origin.url("/bytes/5000/alone.bin")})
        line = page.locator(".ac-event", has_text="downloaded alone.bin")
        await expect(line).to_have_count(1)
        for node in others:
            await node.start("--no-mdns")
        await expect(page.locator(".ac-event", has_text="in touch with the cluster again").first).to_be_visible()
        await page.wait_for_function("!ariacluster.state.history.some((row) => row.provisional)")
        await expect(line).to_have_count(1)
        await expect(line).not_to_contain_text("times")


async def test_dashboard_counts_only_usable_slots_and_each_disk_once(cluster: nodes.Cluster, browser: Browser) -> None:
    leader = await cluster.leader()
    await ask(leader, "POST", f"/nodes/{leader.name}/drain", {})
    async with visiting(browser, url_of(leader)) as tab:
        page = await tab.open("/")
        await expect(page.locator(".ac-map-leader .ac-pill")).to_have_text(["Leader", "Drained"])
        node = await ask(leader, "GET", f"/nodes/{leader.name}")
        await expect(page.locator(".ac-kpi", has_text="Active")).to_contain_text(f"of {2 * node['total_slots']} slots")
        size = await page.evaluate("ariacluster.format.size", node["disk_total"])
        await expect(page.locator(".ac-kpi", has_text="Free space")).to_contain_text(f"of {size} on")


async def test_page_of_a_file_tells_of_its_move_and_its_link(cluster: nodes.Cluster, browser: Browser) -> None:
    first, second, _ = cluster.nodes
    async with visiting(browser, url_of(first)) as tab, serving() as origin:
        task = await completed(first, await add(first, origin.url("/bytes/5000/film.mkv")))
        page = await tab.open(f"/downloads/{task['id']}")
        await ask(first, "POST", f"/tasks/{task['id']}/share", {})
        await expect(page.locator(".ac-task-top")).to_contain_text("Shared until")
        await ask(first, "POST", f"/tasks/{task['id']}/move", {"node": second.name})
        await expect(page.locator(".ac-task-history")).to_contain_text(f"was moved from {first.name} to {second.name}")
        await expect(page.locator(".ac-copy")).to_have_count(1)
        await expect(page.locator(".ac-task-summary")).not_to_contain_text("was chosen")
        await ask(first, "DELETE", f"/tasks/{task['id']}/share")
        await expect(page.locator(".ac-task-top")).not_to_contain_text("Shared until")


async def test_history_of_a_torrent_has_its_seeding(cluster: nodes.Cluster, browser: Browser) -> None:
    node = cluster.nodes[0]
    (node.downloads / "film").write_bytes(b"film")
    async with visiting(browser, url_of(node)) as tab, tracker() as running:
        torrent = node.downloads.parent / "film.torrent"
        torrent.write_bytes(make_torrent(node.downloads / "film", running.announce).data)
        options = ("--option", "seed-ratio=5", "--option", "check-integrity=true")
        assert (await ariacluster("add", str(torrent), "--node", node.name, *options, url=node.address)).code == 0
        [task] = await ask(node, "GET", "/tasks")
        page = await tab.open(f"/downloads/{task['id']}")
        await expect(page.locator(".ac-task-history")).to_contain_text(f"{node.name} started seeding film")
        # The dialog leaves the ratio alone, which has changed since it was opened.
        await page.locator(".ac-task-top .ac-menu > button").click()
        await page.get_by_role("menuitem", name="Edit seeding").click()
        await page.locator("[name=seed-time]").fill("2 h")
        await ask(node, "PATCH", f"/tasks/{task['id']}", {"options": {"seed-ratio": "50"}})
        await page.locator("dialog button[type=submit]").click()
        await expect(page.locator("dialog")).to_have_count(0)
        assert (await ask(node, "GET", f"/tasks/{task['id']}"))["options"]["seed-ratio"] == "50"
        await page.get_by_role("button", name="Stop seeding").click()
        await expect(page.locator(".ac-task-history")).to_contain_text(f"{node.name} stopped seeding film")


async def test_failing_webhook_is_shown_until_it_works(cluster: nodes.Cluster, browser: Browser) -> None:
    leader = await cluster.leader()
    own = next(node for node in cluster.nodes if node is not leader)
    async with visiting(browser, url_of(own)) as tab, serving() as origin, webhook() as (address, _):
        await ask(own, "PATCH", "/settings", {"notify": f"http://{address}/down"})
        await completed(own, await add(own, origin.url("/bytes/5000/a.bin")))
        page = await tab.open("/")
        await expect(page.locator(".ac-problem")).to_contain_text("Can’t notify http://127.0.0.1/")
        assert "notify" in (await ariacluster("status", url=own.address)).out
        await ask(own, "PATCH", "/settings", {"notify": f"http://{address}/hook"})
        await expect(page.locator(".ac-problem")).to_have_count(0)


async def test_silent_webhook_fails_its_test_by_name(cluster: nodes.Cluster, browser: Browser) -> None:
    own = cluster.nodes[0]
    silent = await asyncio.start_server(lambda _, writer: connections.append(writer), "127.0.0.1")
    connections: list[asyncio.StreamWriter] = []
    try:
        await ask(own, "PATCH", "/settings", {"notify": f"http://127.0.0.1:{silent.sockets[0].getsockname()[1]}/"})
        async with visiting(browser, url_of(own)) as tab:
            page = await tab.open("/settings")
            test = page.get_by_role("button", name="Send a test message")
            await test.click()
            await expect(test).to_have_attribute("aria-busy", "true")
            await expect(page.locator(".ac-toast-error")).to_contain_text("Can’t notify", timeout=60_000)
    finally:
        silent.close()
        for writer in connections:
            writer.close()
