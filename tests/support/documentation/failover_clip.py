"""Record the dashboard of three real nodes before, while and after their leader is killed."""

import asyncio
import io
import time
from pathlib import Path

from PIL import Image
from playwright.async_api import Browser, Page, expect

from tests.support import nodes
from tests.support.browser import visiting
from tests.support.servers.origin import Origin, serving

DOWNLOADS = (
    ("debian-13.iso", 700_000_000, 600_000, {"node": "workstation"}),
    ("wikipedia.zim", 900_000_000, 300_000, {"node": "laptop"}),
    ("film.mkv", 400_000_000, 1_000_000, {"deliver_to": "laptop"}),
)
"""The name, size, bytes per second of each of four connections, and further fields of each download."""

WARM_UP_S = 55
"""Seconds until the chart is full."""

FRAMES, KILL_AT, FRAME_MS = 32, 6, 500
"""The clip plays in real time."""

CAPTION = """text => ariacluster.showToast({id: "caption", text, seconds: 60})"""


async def record(browser: Browser, work: Path, into: Path) -> None:
    """Write dashboard-dark.png, failover.webp and switched-light.png."""
    names, default_timeout = ("nas", "workstation", "laptop"), ("--node-timeout", "20")
    async with (
        nodes.cluster(work, names=names, web_apps=True, arguments=default_timeout) as cluster,
        serving() as origin,
    ):
        nas, workstation, _ = cluster.nodes
        await _start_downloads(cluster, origin)
        started = time.monotonic()
        async with (
            visiting(browser, f"http://127.0.0.1:{workstation.ui_port}") as surviving,
            visiting(browser, f"http://127.0.0.1:{nas.ui_port}", theme="dark", sharp=True) as doomed,
        ):
            await surviving.page.set_viewport_size({"width": 1280, "height": 720})
            await surviving.open("/")
            await doomed.open("/")
            await asyncio.sleep(started + WARM_UP_S - time.monotonic())
            await doomed.page.screenshot(path=into / "dashboard-dark.png")
            await doomed.page.emulate_media(color_scheme="light")
            await doomed.page.set_viewport_size({"width": 1280, "height": 640})
            first, *others = await _film(surviving.page, nas)
            await expect(doomed.page.locator(".ac-toast")).to_contain_text("nas is offline")
            await expect(doomed.page.locator(".ac-map-link").first).to_be_visible()
            await doomed.page.screenshot(path=into / "switched-light.png")
    # Each frame is a key frame, because differences would leave traces of the arrows that have gone.
    first.save(into / "failover.webp", save_all=True, append_images=others, duration=FRAME_MS, quality=70, kmax=1)


async def _start_downloads(cluster: nodes.Cluster, origin: Origin) -> None:
    nas = cluster.node("nas")
    if await cluster.leader() is not nas:
        await nas.post("/cluster/transfer", {"node": nas.name})
    for name, size, rate, fields in DOWNLOADS:
        link = origin.url(f"/bytes/{size}/{name}", rate=rate)
        await nas.post("/tasks", {"url": link, "options": {"split": "4"}, **fields})


async def _film(page: Page, victim: nodes.Node) -> list[Image.Image]:
    start, shots = time.monotonic(), []
    for number in range(FRAMES):
        await asyncio.sleep(start + number * FRAME_MS / 1000 - time.monotonic())
        if number == KILL_AT:
            await victim.kill()
            await page.evaluate(CAPTION, f"kill -9 {victim.name}")
        await page.mouse.move(number, 0)  # An idle page is drawn less often.
        shots.append(await page.screenshot())
    return [Image.open(io.BytesIO(shot)) for shot in shots]
