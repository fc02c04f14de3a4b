"""`scripts/bench browser`: CPU time of Chromium with 15 running downloads, and the first rows on a slow connection."""

import asyncio
import tempfile
from pathlib import Path

from playwright.async_api import Browser
from rich.console import Console

from tests.support import nodes
from tests.support.browser import chromium, visiting
from tests.support.demo import webapp
from tests.support.servers.origin import serving

WARM_UP_S, SECONDS = 20, 30
SLOW_CONNECTION = {"offline": False, "latency": 400, "downloadThroughput": 50_000, "uploadThroughput": 50_000}
FIRST_PAINT = "performance.getEntriesByName('first-contentful-paint')[0]?.startTime"


async def cpu_percent(browser: Browser, url: str, path: str, *, in_use: bool) -> float:
    """Return the share of one core that all processes of the browser use while it shows a page."""
    session = await browser.new_browser_cdp_session()

    async def cpu_times() -> dict[int, float]:
        return {one["id"]: one["cpuTime"] for one in (await session.send("SystemInfo.getProcessInfo"))["processInfo"]}

    async with visiting(browser, url, calm=False) as watched:
        page = await watched.open(path)
        if in_use:  # the page is then drawn more often
            await page.evaluate("setInterval(() => dispatchEvent(new Event('wheel')), 5000)")
        await asyncio.sleep(WARM_UP_S)
        before = await cpu_times()
        await asyncio.sleep(SECONDS)
        return 100 * sum(time - before.get(pid, 0) for pid, time in (await cpu_times()).items()) / SECONDS


async def first_rows(browser: Browser, url: str) -> tuple[float, float]:
    """Return the seconds until the rows are painted and until they are live, with an empty cache."""
    async with visiting(browser, url) as watched:
        page = watched.page
        session = await page.context.new_cdp_session(page)
        await session.send("Network.enable")
        await session.send("Network.emulateNetworkConditions", SLOW_CONNECTION)
        await page.goto(f"{url}/downloads", wait_until="commit")
        await page.wait_for_selector(".ac-preview a")
        await page.wait_for_selector("[data-task]", timeout=60_000)
        return await page.evaluate(FIRST_PAINT) / 1000, await page.evaluate("performance.now()") / 1000


async def main() -> None:
    console = Console()
    with tempfile.TemporaryDirectory() as work:
        async with nodes.cluster(Path(work)) as cluster, serving() as origin, chromium() as browser:
            node = cluster.nodes[0]
            for number in range(50):
                link = origin.url(f"/bytes/30000000/disk-{number}.iso", rate=50_000)
                await node.post("/tasks", {"url": link, "options": {"split": "1"}, "paused": number >= 15})
            async with webapp(Path(work), f"http://{node.address}") as (url, _):
                for path, budget in (("/downloads", 3), ("/", 5)):
                    idle, used = [await cpu_percent(browser, url, path, in_use=one) for one in (False, True)]
                    running = (await node.get("/status"))[1]["tasks_by_status"]["downloading"]
                    console.print(
                        f"{path}, {running} running: {idle:.1f} % of a core (budget: {budget}), in use {used:.1f} %"
                    )
                painted, live = await first_rows(browser, url)
    console.print(f"400 kbit/s, 400 ms: first rows after {painted:.1f} s (budget: 4), live after {live:.1f} s")


if __name__ == "__main__":
    asyncio.run(main())
