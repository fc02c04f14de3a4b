"""A newcomer's way through the web apps that real nodes start: first steps, a first download, and a node that fails."""

from pathlib import Path

import pytest
from playwright.async_api import expect

from tests.support import nodes
from tests.support.browser import chromium, visiting
from tests.support.servers.origin import serving

pytestmark = [pytest.mark.integration, pytest.mark.own_access]


@pytest.mark.slow
async def test_first_visit_and_failure_of_its_node(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, web_apps=True) as cluster, serving() as origin, chromium() as browser:
        leader = await cluster.leader()
        own, other = (node for node in cluster.nodes if node is not leader)
        _, short = await leader.post("/tasks", {"url": origin.url("/bytes/5000/short.txt"), "node": other.name})
        await cluster.finished([short["id"]])
        await leader.call("DELETE", f"/tasks/{short['id']}")

        # Another host name than that of the other nodes, because cookies ignore ports.
        async with visiting(browser, f"http://localhost:{own.ui_port}") as watched:
            page, editing = watched.page, await watched.page.context.new_page()
            for tab in (page, editing):
                await tab.goto(watched.url, wait_until="commit")
            steps = page.get_by_role("region", name="First steps")
            await expect(steps).to_contain_text("Each file stays on the node")
            await expect(steps.get_by_role("button", name="Add a phone")).to_be_visible()
            await expect(page.locator(".ac-legend")).to_have_text(other.name)
            await expect(page.locator(".ac-chart-empty")).to_have_count(0)
            assert await watched.violations() == []

            await steps.get_by_role("button", name="Add a download").click()
            links = [origin.url(f"/bytes/90000000/{number}.iso", rate=50_000) for number in range(3)]
            await page.locator("textarea[name=text]").fill("\n".join(links))
            await page.locator("dialog button[type=submit]").click()
            await expect(page.locator(".ac-download-row")).to_have_count(3)
            await expect(steps).to_have_count(0)
            await page.locator(".ac-statistics").scroll_into_view_if_needed()
            await expect(page.locator(".ac-days-scale small").last).to_have_text("0 B")
            watched.clean()

            questions: list[str] = []
            editing.on("dialog", lambda dialog: questions.append(dialog.type))
            await editing.get_by_role("link", name="Settings").click()
            await editing.locator("[name=speed_limit]").fill("7 MB/s")

            await page.evaluate("localStorage.setItem('ac-theme', 'dark')")
            await page.evaluate("document.cookie = 'ariacluster_language=de'; document.cookie")
            await watched.open("/activity")
            await own.kill()
            notice = f"{own.name} ist offline. Du bist jetzt auf node"
            await expect(page.locator(".ac-toast")).to_contain_text(notice)
            await expect(page.locator("html[data-theme=dark]")).to_be_attached()
            await expect(page.locator(".ac-problem")).to_contain_text("Andere Knoten haben übernommen")
            _, [event, *_] = await leader.get("/history?kind=task_restarted")
            assert event["node_name"] == own.name
            await expect(editing.locator(".ac-connection a").first).to_be_visible()
            assert questions == [], "a tab with unsaved edits stays where it is"
