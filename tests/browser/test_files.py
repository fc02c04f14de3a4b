"""Finished files on real nodes: download, save to a node and delete; a delivery, a damaged copy, an offline node."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from playwright.async_api import expect

from tests.integration.files.steps import add, ask, edit, stored_on, user_files
from tests.support import nodes
from tests.support.browser import Watched, chromium, visiting
from tests.support.demo import webapp
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = pytest.mark.integration

FILES = {"film.mkv": 2_000_000, "clip.mp4": 1_000, "disk.iso": 3_000_000}


@asynccontextmanager
async def visited_cluster(tmp_path: Path, size: int) -> AsyncIterator[tuple[origin.Origin, nodes.Cluster, Watched]]:
    """Run an origin server, `size` nodes, and a browser that visits the web app of the first node."""
    async with (
        origin.serving() as web,
        nodes.cluster(tmp_path / "nodes", size) as cluster,
        webapp(tmp_path, f"http://{cluster.nodes[0].address}") as (url, _),
        chromium() as browser,
        visiting(browser, url) as watched,
    ):
        yield web, cluster, watched


async def test_files_are_found_copied_and_deleted(tmp_path: Path) -> None:
    async with visited_cluster(tmp_path, 2) as (web, cluster, watched):
        first, second = cluster.nodes
        tasks = [{"url": web.url(f"/bytes/{size}/{name}"), "node": first.name} for name, size in FILES.items()]
        await cluster.finished([(await first.post("/tasks", task))[1]["id"] for task in tasks])
        page = await watched.open("/downloads?show=completed&sort=name")
        names, dialog = page.locator(".ac-td-text > a"), page.get_by_role("dialog")
        await expect(names).to_have_text(sorted(FILES))
        assert await watched.violations() == []

        await page.get_by_label("Select clip.mp4").check()
        await page.get_by_label("Select film.mkv").check()
        saved: list[str] = []
        page.on("download", lambda download: saved.append(download.suggested_filename))
        await page.get_by_role("toolbar").get_by_role("button", name="Download").click()
        await until(lambda: sorted(saved) == ["clip.mp4", "film.mkv"], "the selection is saved")
        await page.get_by_role("button", name="Save to").click()
        await dialog.get_by_label("Save to").select_option(second.name)
        await dialog.get_by_role("button", name="Save").click()
        await expect(page.locator(".ac-copy-pill.ac-tone-ok", has_text=second.name)).to_have_count(2)

        await page.get_by_role("button", name="Clear selection").click()
        await page.get_by_role("button", name="Actions for film.mkv").click()
        await expect(page.get_by_role("menuitem")).to_have_count(7)
        await page.keyboard.press("Escape")
        await page.get_by_role("combobox", name="Node").select_option(second.name)
        await expect(names).to_have_text(["clip.mp4", "film.mkv"])
        async with page.expect_download() as saving:
            await page.get_by_role("link", name="Download: film.mkv").click()
        assert (await (await saving.value).path()).read_bytes() == web.body("/bytes/2000000/film.mkv")

        await page.get_by_label("Select film.mkv").check()
        await page.get_by_role("button", name="Delete on all nodes").click()
        await expect(dialog).to_contain_text("This frees up to 4")
        await dialog.get_by_role("button", name="Delete files").click()
        await until(lambda: not list(tmp_path.glob("nodes/*/downloads/film.mkv")), "both copies are deleted")
        watched.clean()

        await page.get_by_role("combobox", name="Node").select_option("")
        (first.downloads / "disk.iso").unlink()
        await page.get_by_role("link", name="Download: disk.iso").click()
        await expect(page.locator(".ac-toast-error")).to_contain_text("disk.iso was moved or deleted")
        await expect(names).to_have_text(["clip.mp4"])
        await expect(page.get_by_role("button", name="Completed").locator("small")).to_have_text("1")
        await page.get_by_role("button", name="Needs attention").click()
        await page.get_by_role("link", name="disk.iso", exact=True).click()
        await expect(page.locator(".ac-task-top")).to_contain_text("Files missing")
        await expect(page.locator(".ac-task-error button")).to_have_text(["Download again", "Remove"])
        await page.get_by_role("button", name="Download again").click()
        await until((first.downloads / "disk.iso").exists, "the file is back")
        assert len(saved) == 3, "the error was not saved as a file"


@pytest.mark.slow
async def test_space_of_a_node_is_shown_and_freed(tmp_path: Path) -> None:
    async with visited_cluster(tmp_path, 2) as (web, cluster, watched):
        nas, laptop = cluster.nodes
        for name, size in FILES.items():
            await stored_on(await add(laptop, web.url(f"/bytes/{size}/{name}"), copies=2), nas, laptop)
        await stored_on(await add(laptop, web.url("/bytes/5/only.txt")), laptop)
        page = await watched.open(f"/nodes/{laptop.name}")
        names, dialog = page.locator(".ac-td-text > a"), page.get_by_role("dialog")
        remove = f"Remove from {laptop.name}"

        await page.get_by_role("link", name="5.00 MB").click()
        await expect(names).to_have_text(["disk.iso", "film.mkv", "clip.mp4", "only.txt"])
        await names.first.click()
        await page.get_by_role("button", name=remove).click()
        await expect(dialog).to_contain_text("the number of copies is lowered")
        await dialog.get_by_role("button", name=remove).click()
        await expect(page.locator(".ac-copy")).to_have_count(1)
        await expect(page.get_by_role("button", name="Remove from")).to_have_count(0)

        await page.go_back()
        await expect(names).to_have_count(3)
        await page.locator(".ac-th").get_by_role("checkbox").check()
        await page.get_by_role("button", name=remove).click()
        await dialog.get_by_role("button", name=remove).click()
        await expect(page.locator(".ac-toast-error")).to_contain_text("last copy of only.txt")
        await until(lambda: [*user_files(laptop.downloads)] == ["only.txt"], "only the last copy is left")
        assert user_files(nas.downloads).keys() == FILES.keys()
        watched.clean()


@pytest.mark.slow
async def test_delivery_and_copies_are_shown_and_changed(tmp_path: Path) -> None:
    async with visited_cluster(tmp_path, 3) as (web, cluster, watched):
        first, nas, third = cluster.nodes
        page = await watched.open("/downloads?show=delivering")
        row, dialog = page.locator("[data-task]"), page.get_by_role("dialog")

        async def choose(action: str) -> None:
            await page.locator(".ac-task-actions [aria-haspopup]").click()
            await page.get_by_role("menuitem", name=action).click()

        await ask(first, "PATCH", f"/nodes/{nas.name}", {"download_limit": 100_000})
        task = await add(first, web.url("/bytes/20000000/film.mkv"), deliver_to=nas.name)
        await expect(row.locator(".ac-td-status")).to_have_text("Delivering")
        some_progress = re.compile(r"\b[1-9]\d?(\.\d)?\s?%")
        await expect(row.locator(".ac-copy-pill", has_text=nas.name)).to_contain_text(some_progress)
        await expect(page.get_by_role("button", name="Pause")).to_have_count(0)
        assert await watched.violations() == []

        await row.get_by_role("link", name="film.mkv", exact=True).click()
        copies = page.locator(".ac-copy")
        await expect(copies).to_contain_text(["Stored", "Copying"])
        assert await watched.violations() == []
        await ask(first, "PATCH", f"/nodes/{nas.name}", {"download_limit": 0})
        await expect(copies).to_have_text([re.compile(rf"{nas.name}\s*Stored.*/film.mkv")])

        await ask(first, "POST", f"/nodes/{third.name}/drain", {})
        await ask(first, "POST", f"/tasks/{task['id']}/copy", {"node": third.name})
        await expect(copies).to_contain_text(["Stored", "Waiting"])
        await page.get_by_role("button", name="Cancel copying").click()
        await expect(copies).to_have_count(1)
        await ask(first, "POST", f"/nodes/{third.name}/undrain")

        await choose("Save to")
        await dialog.get_by_label("Save to").select_option(first.name)
        await dialog.get_by_role("button", name="Save").click()
        await expect(copies).to_contain_text(["Stored", "Stored"])
        await choose("Save to")
        await dialog.get_by_label("Save to").select_option(third.name)
        await dialog.get_by_role("radio", name=f"Remove it from {first.name}").check()
        await dialog.get_by_role("button", name="Save").click()
        places = (await stored_on(task, nas, third))["locations"]

        for place, states in zip(places, (["Stored", "Damaged"], ["Damaged", "Damaged"]), strict=True):
            edit(Path(place["path"]), keep_time=True)
            await choose("Verify")
            await expect(copies).to_contain_text(states)
            await expect(copies.last).to_contain_text("film.mkv was changed on")
        await expect(page.get_by_role("link", name="Download", exact=True)).to_have_count(0)
        assert await watched.violations() == []
        await page.get_by_role("button", name="Download again").click()
        await expect(copies.filter(has_text=nas.name).filter(has_text="Stored")).to_have_count(1)

        page = await watched.open("/downloads")
        await expect(row).to_have_count(1)
        await row.get_by_role("checkbox").check()
        await page.get_by_role("button", name="Verify").click()
        await expect(page.get_by_text("Verifying 1 download")).to_be_visible()

        await ask(first, "PATCH", "/settings", {"deliver_to": nas.name})
        away = await stored_on(await add(first, web.url("/bytes/1000/away.iso")), nas)
        await nas.kill()
        await expect(page.get_by_role("button", name="Download: away.iso")).to_be_disabled()
        assert await watched.violations() == []
        waiting = await add(first, web.url("/bytes/3000/disk.iso"), node=first.name)
        await watched.open("/")
        await expect(page.get_by_role("region", name="Downloading")).to_contain_text(f"Waiting for {nas.name}")
        await watched.open(f"/downloads/{waiting['id']}")
        await expect(page.locator(".ac-task-status")).to_contain_text(f"Downloaded. Waiting for {nas.name}")
        await expect(page.get_by_role("link", name="Download", exact=True)).to_be_visible()
        await page.get_by_role("button", name=f"Keep it on {first.name}").click()
        await expect(page.get_by_text(f"disk.iso stays on {first.name}")).to_be_visible()
        await expect(page.locator(".ac-task-top")).to_contain_text("Completed")

        await page.get_by_role("button", name="Add downloads").click()
        await expect(dialog.locator("[name=deliver_to] option:checked")).to_have_text(nas.name)
        await dialog.get_by_label("Links", exact=True).fill(away["url"])
        await dialog.get_by_role("button", name="Add", exact=True).click()
        await dialog.get_by_role("button", name="Download again").click()
        await until((first.downloads / "away.iso").exists, "this node has the file")
        watched.clean()
