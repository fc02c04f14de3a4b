"""The documentation site builds without warnings, and works without the internet."""

import asyncio
import glob
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import test_utils, web
from playwright.async_api import expect

from tests.support.browser import PHONE, chromium, visiting
from tests.support.documentation.commands import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.fixture
def site(tmp_path: Path) -> Path:
    shutil.copytree(ROOT / "docs", tmp_path / "docs")
    shutil.copy(ROOT / "mkdocs.yml", tmp_path)
    subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=tmp_path, check=True)
    return tmp_path / "build/site"


@pytest.fixture
async def url(site: Path) -> AsyncIterator[str]:
    app = web.Application()
    app.router.add_static("/", site)
    async with test_utils.TestServer(app) as server:
        yield str(server.make_url("/"))


async def test_pages_fit_a_phone_and_are_searchable_without_other_hosts(site: Path, url: str) -> None:
    async with chromium() as browser, visiting(browser, url, theme="dark", phone=True) as watched:
        page = watched.page
        for name in await asyncio.to_thread(glob.glob, "*.html", root_dir=site):
            await page.goto(url + name)
            assert await page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], name
            watched.clean()

        await expect(page.locator("body")).to_have_attribute("data-md-color-scheme", "slate")
        await page.get_by_title("Switch to light mode").click()
        await expect(page.locator("body")).to_have_attribute("data-md-color-scheme", "default")

        await page.get_by_role("button", name="Search").click()
        await page.get_by_role("combobox").fill("stolen")
        await expect(page.locator("a[href$='#stolen-machine']").first).to_be_visible()
        watched.clean()
