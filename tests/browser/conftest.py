"""Fixtures that the browser tests share."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Browser

from tests.support.browser import Watched, chromium, visiting
from tests.support.demo import webapp
from tests.support.fakes.busy_site import BusySite, busy_site


@pytest.fixture
async def browser() -> AsyncIterator[Browser]:
    async with chromium() as running:
        yield running


@pytest.fixture
async def still() -> AsyncIterator[BusySite]:
    """A cluster whose downloads don't advance, so that its pages are not drawn again every second."""
    async with busy_site(nodes=2, tasks=40) as site:
        yield site


@pytest.fixture
async def cluster() -> AsyncIterator[BusySite]:
    async with busy_site(nodes=4, tasks=120, running=True) as site:
        yield site


@pytest.fixture
async def small() -> AsyncIterator[BusySite]:
    async with busy_site(nodes=2, tasks=40, running=True) as site:
        yield site


@pytest.fixture
async def watched(cluster: BusySite, browser: Browser, tmp_path: Path) -> AsyncIterator[Watched]:
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url) as tab:
        yield tab
