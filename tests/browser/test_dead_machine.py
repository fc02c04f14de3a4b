"""The only voter is dead: the banner leads the owner to the dialog that recovers the cluster and removes the node."""

from pathlib import Path

import pytest
from playwright.async_api import Page, expect

from tests.integration.files.steps import ask, download, task_when
from tests.support import nodes
from tests.support.browser import chromium, visiting
from tests.support.servers import origin

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.own_access]


async def choose_removal(page: Page, node: nodes.Node) -> None:
    """Follow the banner to the node's menu. The banner itself offers the removal only after hours."""
    await page.get_by_role("link", name="View nodes").click()
    await page.get_by_role("button", name=f"Actions for {node.name}").click()
    await page.get_by_role("menuitem", name="Remove").click()


async def test_banner_leads_to_recovery_and_removal(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 2, web_apps=True) as cluster, origin.serving() as web, chromium() as browser:
        nas = await cluster.leader()
        [laptop] = [node for node in cluster.nodes if node is not nas]
        await ask(nas, "PATCH", "/settings", {"deliver_to": nas.name})
        await ask(nas, "POST", "/tokens", {"name": "sonarr"})
        lost = await download(nas, web.url("/bytes/10/holiday.mkv"))
        await task_when(laptop, lost, lambda task: task["status"] == "completed", "the laptop knows the download")
        endless = await ask(
            nas, "POST", "/tasks", {"url": web.url("/bytes/90000000/film.mkv", rate=1000), "node": nas.name}
        )
        await task_when(laptop, endless, lambda task: task["status"] == "downloading", "another one runs")
        await nas.kill()
        async with visiting(browser, f"http://127.0.0.1:{laptop.ui_port}") as watched:
            page = await watched.open("/")
            await expect(page.locator(".ac-download-note")).to_contain_text(f"{nas.name} can’t be reached")
            dialog = page.get_by_role("dialog")
            await choose_removal(page, nas)
            await expect(dialog).to_contain_text("has the only copy of holiday.mkv")
            await expect(dialog).to_contain_text("has to be recovered first")
            await dialog.get_by_role("radio", name="Leave them where they are downloaded").check()
            await expect(dialog).to_contain_text("These have access: sonarr")
            await dialog.get_by_label("End the access of all other").check()
            await dialog.get_by_role("button", name="Recover and remove").click()
            row = page.locator("[data-task]", has_text="holiday.mkv")
            await expect(row.locator(".ac-td-node")).to_have_text(nas.name)
        assert [node["name"] for node in await ask(laptop, "GET", "/nodes")] == [laptop.name]
        assert await ask(laptop, "GET", "/tokens") == []
        assert (await ask(laptop, "GET", "/settings"))["deliver_to"] is None
