"""The Files page with real nodes: filter, download, copy and delete."""

from pathlib import Path

import pytest
from playwright.async_api import expect

from tests.support import nodes
from tests.support.browser import chromium, visiting
from tests.support.demo import webapp
from tests.support.processes import until
from tests.support.servers import origin

pytestmark = [pytest.mark.integration, pytest.mark.timeout(180)]

FILES = {"film.mkv": 2_000_000, "clip.mp4": 1_000, "disk.iso": 3_000_000}


async def test_files_are_found_copied_and_deleted(tmp_path: Path) -> None:
    async with (
        origin.serving() as web,
        nodes.cluster(tmp_path / "nodes", 2) as cluster,
        webapp(tmp_path, f"http://{cluster.nodes[0].address}") as (url, _),
        chromium() as browser,
        visiting(browser, url) as watched,
    ):
        first, second = cluster.nodes
        tasks = [{"url": web.url(f"/bytes/{size}/{name}"), "node": first.name} for name, size in FILES.items()]
        await cluster.finished([(await first.post("/tasks", task))[1]["id"] for task in tasks])
        page = await watched.open("/files?sort=name")
        names, dialog = page.locator(".ac-td-text > a"), page.get_by_role("dialog")
        await expect(names).to_have_text(sorted(FILES))
        assert await watched.violations() == []

        await page.get_by_role("button", name="Videos").click()
        await expect(names).to_have_text(["clip.mp4", "film.mkv"])
        await page.locator(".ac-th input").check()
        await page.get_by_role("button", name="Copy to a node").click()
        await dialog.get_by_role("radio", name=second.name).check()
        await dialog.get_by_role("button", name="Copy to a node").click()
        await expect(page.locator(".ac-td-node", has_text=second.name)).to_have_count(2, timeout=30_000)

        await page.get_by_role("button", name="All", exact=True).click()
        await page.get_by_label("Minimum size").select_option("1 MB")
        await expect(names).to_have_text(["disk.iso", "film.mkv"])
        await page.get_by_role("combobox", name="Node").select_option(second.name)
        await expect(names).to_have_text(["film.mkv"])
        async with page.expect_download() as saving:
            await page.get_by_role("link", name="Download: film.mkv").click()
        assert (await (await saving.value).path()).read_bytes() == web.body("/bytes/2000000/film.mkv")

        await page.locator(".ac-th input").check()
        await page.get_by_role("button", name="Delete files").click()
        await expect(dialog).to_contain_text("This frees 4")
        await dialog.get_by_role("button", name="Delete files").click()
        await until(lambda: not list(tmp_path.glob("nodes/*/downloads/film.mkv")), "both copies are deleted")
        watched.clean()
