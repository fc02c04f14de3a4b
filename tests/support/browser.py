"""Chromium, controlled by Playwright: pages that record errors and requests to other hosts."""

import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

import pytest
from playwright.async_api import Browser, BrowserContext, Error, Page, ViewportSize, async_playwright, expect

from tests.support import locked
from tests.support.waiting import guard

AXE = Path(__file__).parent.parent / "browser" / "axe" / "axe.min.js"

UNUSED_FEATURES = (
    "WebUIOmniboxPopup,WebUIOmniboxAimPopup,InitialWebUI,WebUIReloadButton,PreloadTopChromeWebUI,"
    "AimEnabled,HttpsUpgrades,LensOverlay,MediaRouter,NetworkTimeServiceQuerying,OptimizationHints,PreconnectToSearch,"
    "AvoidUnnecessaryBeforeUnloadCheckSync,DestroyProfileOnBrowserClose,PaintHolding"
)
"""The first line saves each window over a second of CPU time. The others are from Playwright's list, which this replaces."""

FLAGS = [
    "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--disable-dev-shm-usage", f"--disable-features={UNUSED_FEATURES}",
]  # fmt: skip
"""Some of them stop Chromium from contacting the Internet in the background."""

LAN_NAME = "nas.local"
"""A host name that the browser resolves to this machine. The node doesn't take such a visitor for its local user."""

ALLOW_LAN_NAME = ("--allow-host", LAN_NAME)
"""The options that a node needs for `as_stranger`."""

NO_OPTIMIZER = "--js-flags=--max-opt=1"
"""The pages of a test live too briefly to gain from optimized code."""

WITHOUT_BLUR = """{
  const sheet = new CSSStyleSheet();
  sheet.replaceSync("*, ::backdrop { backdrop-filter: none !important }");
  document.adoptedStyleSheets.push(sheet);
}"""
"""Without a graphics card, the blur behind a dialog takes a third of the browser's CPU time."""

DESK: ViewportSize = {"width": 1440, "height": 900}
PHONE: ViewportSize = {"width": 390, "height": 844}

Theme = Literal["light", "dark"]


def guard_ms() -> float:
    """Return the guard against hangs in the unit of Playwright."""
    return 1000 * guard()


def as_stranger(port: int) -> str:
    """Return a URL of the web app at this port, at which the browser needs a login like one on another machine."""
    return f"http://{LAN_NAME}:{port}"


class Watched:
    """A page with its `errors` (console and scripts) and `outside` requests (to other hosts)."""

    def __init__(self, page: Page, url: str) -> None:
        self.page = page
        self.url = url
        self.errors: list[str] = []
        self.outside: list[str] = []
        page.on("console", lambda text: self.errors.append(text.text) if text.type == "error" else None)
        page.on("pageerror", lambda error: self.errors.append(error.stack or error.message))
        page.on("request", lambda request: self._check_host(request.url))

    def _check_host(self, url: str) -> None:
        if not url.startswith((self.url, self.url.replace("http", "ws", 1), "data:", "blob:")):
            self.outside.append(url)

    async def open(self, path: str = "/") -> Page:
        """Open a page, and return when it is connected and has the state of the cluster."""
        await self.page.goto(self.url + path)
        try:
            # A function can't wait on the "Starting …" page, whose policy forbids eval.
            await self.page.wait_for_selector("#app", state="attached")
            await self.page.wait_for_function(
                "window.did_handshake && window.ariacluster?.state.summary.nodes_total >= 0"
            )
        except Error as error:
            error.add_note(f"Errors of the page: {self.errors}")
            raise
        return self.page

    async def violations(self) -> list[str]:
        """Return the accessibility problems that axe finds, with their elements."""
        if not await self.page.evaluate("typeof axe !== 'undefined'"):
            await self.page.add_script_tag(path=AXE)
        found: dict[str, Any] = await self.page.evaluate("axe.run(document, {resultTypes: ['violations']})")
        return [
            f"{one['id']}: {', '.join(node['target'][0] for node in one['nodes'][:4])} ({one['nodes'][0]['failureSummary']})"
            for one in found["violations"]
        ]

    def clean(self) -> None:
        assert self.errors == []
        assert self.outside == []


def find_chromium() -> str:
    """Return the program, or skip the test if none is installed."""
    program = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
    if program is None:
        pytest.skip("no Chromium on this machine: apt-get install chromium")
    return program


@asynccontextmanager
async def chromium(*flags: str) -> AsyncIterator[Browser]:
    """Start the browser. The headless shell is Chromium without its windows, and saves each test seconds of CPU time."""
    program = shutil.which("chromium-headless-shell") or find_chromium()
    if "PYTEST_CURRENT_TEST" in os.environ:  # Benchmarks measure the browser as users have it.
        flags = (*flags, NO_OPTIMIZER)
    resolver = f"--host-resolver-rules=MAP {LAN_NAME} 127.0.0.1"
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=program, args=[*FLAGS, resolver, *flags])
        try:
            yield browser
        finally:
            await browser.close()


@asynccontextmanager
async def visiting(
    browser: Browser, url: str, *, theme: Theme = "light", phone: bool = False, calm: bool = True, sharp: bool = False
) -> AsyncIterator[Watched]:
    """Open a page in a new browser profile. `calm`: without animations. `sharp`: in the quality of a picture."""
    expect.set_options(timeout=guard_ms())
    context: BrowserContext = await browser.new_context(
        viewport=PHONE if phone else DESK,
        color_scheme=theme,
        is_mobile=phone,
        has_touch=phone,
        device_scale_factor=2 if phone and sharp else 1,
        reduced_motion="reduce" if calm else "no-preference",
    )
    context.set_default_timeout(guard_ms())
    try:
        if calm and not sharp:
            await context.add_init_script(WITHOUT_BLUR)
        if locked.ENABLED and locked.token_for(urlsplit(url).port):
            await context.request.post(f"{url}/login", form={"password": locked.PASSWORD}, max_redirects=0)
        yield Watched(await context.new_page(), url)
    finally:
        await context.close()
