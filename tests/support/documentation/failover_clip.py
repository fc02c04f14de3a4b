"""Record the dashboard of three real nodes while their leader is killed."""

import asyncio
import io
import time
from pathlib import Path

from PIL import Image
from playwright.async_api import Browser

from tests.support import nodes, ports
from tests.support.browser import visiting
from tests.support.servers.origin import serving

FILES = ("debian-13.iso", "wikipedia.zim", "fedora-43.iso", "planet.osm.pbf", "sintel-4k.mkv", "dataset.tar")
FRAMES, KILL_AT, FRAME_MS = 20, 4, 500
"""One frame per second, played twice as fast."""

CAPTION = """text => ariacluster.showToast({id: "caption", text, seconds: 60})"""


async def record(browser: Browser, work: Path, file: Path) -> None:
    async with nodes.cluster(work) as cluster, serving() as origin:
        other = cluster.nodes[-1]
        await other.stop()
        other.ui_port = ports.free_port()
        await other.start("--no-mdns")
        await cluster.whole()
        leader = await cluster.leader()
        await other.call("PATCH", "/settings", {"strategy": "round_robin"})
        for name in FILES:
            await other.post(
                "/tasks", {"url": origin.url(f"/bytes/90000000/{name}", rate=600_000), "options": {"split": "1"}}
            )
        async with visiting(browser, f"http://127.0.0.1:{other.ui_port}") as watched:
            await watched.page.set_viewport_size({"width": 1440, "height": 1100})
            page, shots = await watched.open("/"), []
            start = time.monotonic() + 55  # until the chart is full
            for number in range(FRAMES):
                await asyncio.sleep(start + number - time.monotonic())
                if number == KILL_AT:
                    await leader.kill()
                    await page.evaluate(CAPTION, f"kill -9 {leader.name}")
                await page.mouse.move(number, 0)  # an idle page is drawn less often
                shots.append(await page.screenshot())
    first, *others = (Image.open(io.BytesIO(shot)) for shot in shots)
    first.save(file, save_all=True, append_images=others, duration=FRAME_MS, quality=70, minimize_size=True)
