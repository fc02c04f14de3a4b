"""Folders and named lists in the web app, with a real node."""

import re
import zipfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer
from playwright.async_api import Locator, Page, expect

from ariacluster.protocol import routes
from tests.support import nodes
from tests.support.browser import Watched, chromium, visiting
from tests.support.demo import webapp
from tests.support.nodes import Node
from tests.support.servers.hub import TOKEN, hub

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

HUGE_BYTES = 10**13
"""About the largest size that a listing may name."""

GONE = "gone"
"""The content of a file that is listed, but not found."""


class Server(NamedTuple):
    """Serves `files` by path, with index pages like those of nginx. `sizes` overrides what those say."""

    url: str
    files: dict[str, str]
    sizes: dict[str, int]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server() -> AsyncIterator[Server]:
    files: dict[str, str] = {}
    sizes: dict[str, int] = {}

    async def serve(request: web.Request) -> web.Response:
        if files.get(path := request.match_info["path"]) == GONE:
            raise web.HTTPNotFound
        if path in files:
            return web.Response(text=files[path], content_type="text/html" if path.endswith("/") else None)
        entries = {}
        for file in [file for file in files if file.startswith(path)]:
            name, slash, _ = file.removeprefix(path).partition("/")
            size = sizes.get(file, len(files[file]))
            entries[name] = f'<a href="{quote(name)}{slash}">{name}</a>  01-Jan-2020 10:00  {"-" if slash else size}\n'
        page = f"<html><title>Index of /{path}</title><pre>{''.join(entries.values())}</pre></html>"
        return web.Response(text=page, content_type="text/html")

    app = web.Application()
    app.router.add_get("/{path:.*}", serve)
    async with TestServer(app) as running:
        yield Server(str(running.make_url("/")), files, sizes)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Node]:
    async with nodes.cluster(tmp_path_factory.mktemp("nodes"), 1) as cluster:
        yield cluster.nodes[0]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def watched(node: Node, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Watched]:
    async with (
        chromium() as browser,
        webapp(tmp_path_factory.mktemp("web"), f"http://{node.address}") as (url, _),
        visiting(browser, url) as tab,
    ):
        await tab.page.add_init_script("localStorage.clear()")  # the draft of the previous test
        yield tab
        tab.clean()


def button(within: Page | Locator, name: str) -> Locator:
    return within.get_by_role("button", name=name, exact=True)


@pytest.mark.slow
async def test_skipped_entry_is_shown_and_accepted(watched: Watched, server: Server) -> None:
    server.files.update({"gaps/a.txt": "a", "gaps/closed/": GONE})
    page = await watched.open("/downloads?add=")
    await page.locator("[name=text]").fill(f"{server.url}gaps/")
    await expect(page.locator("dialog .ac-changes li")).to_contain_text(["closed"])
    await button(page, "Add folder").click()
    await page.locator(".ac-status-failed").get_by_role("link", name="gaps", exact=True).click()
    await expect(page.locator(".ac-task-skipped li")).to_contain_text(["404"])
    assert await watched.violations() == []
    await expect(page.locator(".ac-task-error")).to_contain_text("parts of the folder could not be read")
    await expect(button(page, "Retry")).to_have_count(0)
    await button(page.locator(".ac-task-error"), "Complete without them").click()
    await button(page.locator("dialog"), "Complete without them").click()
    await expect(page.locator(".ac-task-summary")).to_contain_text("Completed")


async def test_chosen_files_of_a_folder_arrive_and_sync(watched: Watched, server: Server, node: Node) -> None:
    server.files.update({f"album/{name}": "old" for name in ("a.txt", "cd/[1].txt", "cd/1.txt", "x.log")})
    page = await watched.open("/downloads?add=")
    dialog = page.locator("dialog")
    await page.locator("[name=text]").fill(f"{server.url}album/")
    await page.get_by_label("[1].txt").uncheck()
    await page.get_by_role("button", name="More options").click()
    await page.get_by_label("Exclude").fill("*.log")
    await expect(dialog).to_contain_text("2 of 3 · 6 B")
    await expect(dialog).to_contain_text(f"album on {node.name}")
    assert await watched.violations() == []
    await button(page, "Add folder").click()
    await page.locator(".ac-status-completed", has_text="2 files").get_by_role("link", name="album", exact=True).click()
    await expect(page.locator(".ac-group-files li")).to_have_count(2)
    await expect(page.locator(".ac-facts > div", has_text="Save to")).to_contain_text(node.name)
    async with page.expect_download() as download:
        await page.get_by_role("link", name="a.txt", exact=True).click()
    assert Path(await (await download.value).path()).read_text() == "old"

    server.files.update({"album/a.txt": "changed", "album/b.txt": "new"})
    await button(page, "Sync now").click()
    await expect(dialog.locator("summary")).to_contain_text(["1 new", "1 changed"])
    await button(page, "Replace 1 changed file").click()
    await expect(page.locator(".ac-task-summary", has_text="Completed")).to_contain_text("13 B")
    async with page.expect_download() as download:
        await page.locator(".ac-task-summary a[download]").click()
    with zipfile.ZipFile(await (await download.value).path()) as archive:
        found = {Path(name).name: archive.read(name) for name in archive.namelist()}
    assert found == {"a.txt": b"changed", "b.txt": b"new", "1.txt": b"old"}

    # Any web page can open this address, so the listing waits for a click.
    await watched.open(f"/downloads?add={server.url}album/")
    await button(page, "List files").click()
    await expect(dialog.locator(".ac-changes > *")).to_have_text([re.compile("^3 not compared")])


@pytest.mark.slow
async def test_gated_model_is_added_with_a_token(watched: Watched, node: Node) -> None:
    async with hub("org/llama", {"Q4.gguf": b"4", "Q8.gguf": b"8"}) as served:
        served.is_gated = True
        await node.call(
            "PATCH", routes.SETTINGS, {"hf_endpoint": served.site.url}, {"Authorization": f"Bearer {node.token}"}
        )
        page = await watched.open("/downloads?add=")
        await page.locator("[name=text]").fill("hf://org/llama")
        await expect(page.locator(".ac-folder [role=alert]")).to_contain_text("token")
        await page.get_by_label("Access token").fill(token := TOKEN.removeprefix("Bearer "))
        await expect(page.locator(".ac-folder [role=alert]")).to_contain_text(f"the mirror {served.site.url}")
        await page.locator("[name=hub]").fill(served.site.url)
        await page.get_by_label("Include").fill("*Q4*")
        assert token not in await page.evaluate("JSON.stringify(localStorage)")
        await button(page, "Add folder").click()
        await expect(page.locator(".ac-status-completed", has_text="llama")).to_contain_text("1 file")


async def test_quantization_becomes_a_folder_and_page_of_a_file_one_file(watched: Watched, node: Node) -> None:
    # No other test may have the quantization's content, because the shared node would not download it again.
    files = {"m-Q4_0.gguf": b"vision 4", "m-Q8_0.gguf": b"8", "mmproj-F16.gguf": b"p", "vae.bin": b"v"}
    async with hub("org/vision", files) as served:
        await node.call(
            "PATCH", routes.SETTINGS, {"hf_endpoint": served.site.url}, {"Authorization": f"Bearer {node.token}"}
        )
        page = await watched.open("/downloads?add=")
        await page.locator("[name=text]").fill("hf.co/org/vision:q4_0")
        await page.get_by_label("mmproj-F16.gguf").uncheck()
        await button(page, "Add folder").click()
        await expect(page.locator(".ac-status-completed", has_text="vision")).to_contain_text("1 file")

        await watched.open("/downloads?add=")
        await page.locator("[name=text]").fill(f"{served.site.url}/org/vision/blob/main/vae.bin")
        await page.locator("[name=dir]").fill("D")
        await page.get_by_role("button", name="More options").click()
        await page.get_by_label("Access token").fill(TOKEN.removeprefix("Bearer "))
        await expect(page.locator("[name=out]")).to_be_visible()
        await page.locator("dialog [type=submit]").click()
        await expect(page.locator(".ac-status-completed", has_text="vae.bin")).to_be_visible()
    assert (node.downloads / "D/vae.bin").read_bytes() == b"v"
    assert served.site.requests[-1].headers["Authorization"] == TOKEN
    assert served.resolved == ["m-Q4_0.gguf", "vae.bin"]


@pytest.mark.slow
async def test_dialog_explains_why_a_folder_cannot_be_added(watched: Watched, server: Server) -> None:
    server.files.update({"big/huge": "", "big/small": "a", "page/": "<h1>Welcome</h1>"})
    server.sizes["big/huge"] = HUGE_BYTES
    page = await watched.open("/downloads?add=")
    await page.locator("[name=text]").fill(f"{server.url}big/")
    await expect(page.locator("dialog .ac-warning")).to_contain_text("The files need")
    await button(page, "Add folder").click()
    await expect(button(page, "Add anyway")).to_be_visible()
    await page.get_by_label("huge").uncheck()
    await expect(page.locator("dialog .ac-warning")).to_have_count(0)

    await page.locator("[name=text]").fill(f"{server.url}page/")
    await expect(page.get_by_label("Download as a folder")).not_to_be_checked()
    await page.get_by_label("Download as a folder").check()
    await expect(page.locator(".ac-folder [role=alert]")).to_contain_text("No files found")


@pytest.mark.slow
async def test_sync_adds_files_that_do_not_fit_on_request(watched: Watched, server: Server, node: Node) -> None:
    server.files["grown/small"] = "a"
    await node.post(routes.GROUPS, {"url": f"{server.url}grown/", "defaults": {"paused": True}})
    server.files["grown/huge"], server.sizes["grown/huge"] = "", HUGE_BYTES
    page = await watched.open("/downloads/grown")
    await button(page, "Sync now").click()
    await button(page, "Add anyway").click()
    await expect(page.locator("dialog")).to_contain_text(["1 new"])
    await button(page.locator("dialog footer"), "Close").click()
    await expect(page.locator("dialog")).to_have_count(0)


@pytest.mark.slow
async def test_named_list_is_one_row_with_pages_of_files(watched: Watched, server: Server, node: Node) -> None:
    _, other = await node.post(routes.TASKS, {"url": f"{server.url}other", "paused": True})
    page = await watched.open("/downloads?add=")
    await page.locator("[name=text]").fill("\n".join(f"{server.url}part-{number}" for number in range(52)))
    await page.get_by_role("button", name="More options").click()
    await page.get_by_label("Name of the download").fill("parts")
    await page.get_by_label("Add as paused").check()
    await button(page, "Add 52").click()
    await page.locator(".ac-status-paused", has_text="0 of 52 files").get_by_role("link", name="parts").click()
    await expect(page.locator(".ac-task-actions .ac-button")).to_have_text(["Resume", "Edit"])
    await button(page, "Next page").click()
    await expect(page.locator(".ac-group-files li")).to_have_count(2)
    await expect(page.locator(".ac-pager")).to_contain_text("51–52 of 52")
    await page.get_by_label("Search files").fill("PART-7")
    await expect(page.locator(".ac-file-name")).to_have_text(["part-7"])
    await page.locator(".ac-task-actions [aria-haspopup]").click()
    await page.get_by_role("menuitem", name="Cancel").click()
    await page.locator("dialog [type=submit]").click()
    await expect(page.locator(".ac-task-top")).to_contain_text("Canceled")
    await page.locator(".ac-back").click()
    await expect(page.locator(f"[data-task='{other['id']}']")).to_contain_text("Paused")


@pytest.mark.slow
async def test_failed_link_to_a_folder_can_be_added_as_one(watched: Watched, server: Server, node: Node) -> None:
    server.files["pub/a.txt"] = "a"
    _, task = await node.post(routes.TASKS, {"url": f"{server.url}pub/"})
    page = await watched.open(f"/downloads/{task['id']}")
    await button(page, "Add as folder").click()
    await button(page, "Add folder").click()
    await expect(page.locator(".ac-group-files .ac-file", has_text="Completed")).to_contain_text("a.txt")


@pytest.mark.slow
async def test_group_is_completed_without_its_failed_file(watched: Watched, server: Server, node: Node) -> None:
    server.files.update({"holes/[1].txt": GONE, "holes/1.txt": "good"})
    await node.post(routes.GROUPS, {"url": f"{server.url}holes/"})
    page = await watched.open("/downloads/holes")
    files = page.locator(".ac-group-files li")
    await page.locator(".ac-filter", has_text="Failed").click()
    await expect(files).to_have_text([re.compile(r"\[1].txt.*404")])
    await expect(page.locator(".ac-task-error button")).to_have_text(["Retry", "Complete without the failed files"])
    await button(page, "Complete without the failed files").click()
    await button(page, "Exclude files").click()
    await expect(page.locator(".ac-task-top")).to_contain_text("Completed")
    await page.locator(".ac-filter", has_text="All").click()
    await expect(page.locator(".ac-file-name")).to_have_text(["1.txt"])

    await button(page, "Share: 1.txt").click()
    await button(page, "Create link").click()
    link = await page.locator(".ac-link-field a").inner_text()
    assert await (await page.request.get(link)).text() == "good"


@pytest.mark.slow
async def test_interval_is_chosen_and_turned_off(watched: Watched, server: Server) -> None:
    server.files["daily/a.txt"] = "a"
    page = await watched.open("/downloads?add=")
    await page.locator("[name=text]").fill(f"{server.url}daily/")
    await page.get_by_role("button", name="More options").click()
    await page.get_by_label("Sync automatically").select_option(label="Every day")
    await page.get_by_label("Replace changed files").check()
    await button(page, "Add folder").click()
    await expect(page.get_by_role("row").filter(has_text="daily")).to_contain_text("Synced every 1 d")
    await page.get_by_role("link", name="daily", exact=True).click()
    await expect(page.locator(".ac-task-summary")).to_contain_text("Completed")
    await expect(page.locator(".ac-facts")).to_contain_text("Every 1 d, replaces changed files")
    await page.locator(".ac-task-actions [aria-haspopup]").click()
    await page.get_by_role("menuitem", name="Sync automatically").click()
    await page.get_by_label("Sync automatically").select_option(label="Never")
    await button(page, "Save").click()
    await expect(page.locator(".ac-facts")).not_to_contain_text("Next check")
