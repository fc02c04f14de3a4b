"""How long a new browser waits for the list of downloads of a real node, and how fast a file passes the web app."""

import asyncio
import statistics
import time
from collections import defaultdict
from pathlib import Path

import aiohttp
import psutil
from playwright.async_api import Browser

from tests.support import ports
from tests.support.browser import DESK, chromium
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.waiting import until

DOWNLOADS = 30

FILE_BYTES = 500_000_000

WATCH_ROWS = """
new MutationObserver(() => {
  const now = performance.timeOrigin + performance.now();
  if (document.querySelector(".ac-preview a, [data-task]")) window.firstRows ??= now;
  if (document.querySelector("[data-task]")) window.liveRows ??= now;
}).observe(document, { childList: true, subtree: true });
"""

Results = dict[tuple[str, str], list[float]]
"""The values of all rounds, by description and unit."""


async def measure(work: Path, program: str, path: str, rounds: int) -> list[tuple[str, float, str]]:
    """Return description, median and unit. `program` starts the node, and may be that of another version."""
    node = Node("node1", work, "bench-start")
    node.program, node.ui_port = ("env", program), ports.free_port()
    results: Results = defaultdict(list)
    async with chromium() as browser:
        for number in range(rounds):
            await node.start("--no-mdns")
            try:
                await node.ready()
                if number == 0:
                    tasks = [{"url": f"http://127.0.0.1:9/{name}.iso", "paused": True} for name in range(DOWNLOADS)]
                    await node.post("/tasks/batch", {"tasks": tasks})
                await asyncio.sleep(2)  # until the node has finished its own start
                results["memory of the idle node", "MB"].append(
                    psutil.Process(node.process.pid).memory_info().rss / 1e6
                )
                for case in ("not running", "running"):
                    await _visit(browser, node, path, case, results)
                [web_app] = await _web_apps(node)
                results["memory of the web app", "MB"].append(web_app.memory_info().rss / 1e6)
                if number == rounds - 1:
                    await _fetch_file(node, results)
            finally:
                await node.stop()
    return [(what, statistics.median(values), unit) for (what, unit), values in results.items()]


async def _web_apps(node: Node) -> list[psutil.Process]:
    return await node.process.descendants(lambda process: "ariacluster_ui.main" in " ".join(process.cmdline()))


async def _cpu_seconds(node: Node) -> dict[str, float]:
    processes = {"node": [psutil.Process(node.process.pid)], "web app": await _web_apps(node)}
    return {name: sum(sum(process.cpu_times()[:2]) for process in found) for name, found in processes.items()}


async def _browser_cpu_seconds(browser: Browser) -> dict[int, float]:
    session = await browser.new_browser_cdp_session()
    processes = (await session.send("SystemInfo.getProcessInfo"))["processInfo"]
    return {process["id"]: process["cpuTime"] for process in processes}


async def _visit(browser: Browser, node: Node, path: str, case: str, results: Results) -> None:
    context = await browser.new_context(viewport=DESK)
    try:
        await context.add_init_script(WATCH_ROWS)
        page = await context.new_page()
        browser_before = await _browser_cpu_seconds(browser)
        before, began = await _cpu_seconds(node), time.time()
        await page.goto(f"http://127.0.0.1:{node.ui_port}{path}", wait_until="commit")
        await page.wait_for_selector("[data-task]", state="attached", timeout=60_000)
        for name, seconds in (await _cpu_seconds(node)).items():
            results[f"{case}: CPU of the {name}", "ms"].append(1000 * (seconds - before[name]))
        spent = (now - browser_before.get(pid, 0) for pid, now in (await _browser_cpu_seconds(browser)).items())
        results[f"{case}: CPU of the browser", "ms"].append(1000 * sum(spent))
        for what, variable in (("first rows", "firstRows"), ("live rows", "liveRows")):
            results[f"{case}: {what}", "ms"].append(await page.evaluate(variable) - 1000 * began)
        sizes = await page.evaluate("performance.getEntriesByType('resource').map((entry) => entry.transferSize)")
        results["requests of the page", ""].append(len(sizes))
        results["their size", "KB"].append(sum(sizes) / 1000)
    finally:
        await context.close()


async def _fetch_file(node: Node, results: Results) -> None:
    async with origin.serving() as server:
        _, task = await node.post("/tasks", {"url": server.url(f"/bytes/{FILE_BYTES}/large.bin")})

        async def is_completed() -> bool:
            return bool((await node.get(f"/tasks/{task['id']}"))[1]["status"] == "completed")

        await until(is_completed, "the large file is downloaded", timeout=300)
    urls = {
        "API": f"http://{node.address}/tasks/{task['id']}/files/1",
        "web app": f"http://127.0.0.1:{node.ui_port}/ui/files/{task['id']}/1",
    }
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        for way, url in 3 * [*urls.items()]:
            before, began = await _cpu_seconds(node), time.monotonic()
            async with session.get(url) as response:
                async for _ in response.content.iter_any():
                    pass
            results[f"file through the {way}", "MB/s"].append(FILE_BYTES / 1e6 / (time.monotonic() - began))
            cpu = sum((await _cpu_seconds(node)).values()) - sum(before.values())
            results[f"file through the {way}: CPU", "s/GB"].append(cpu * 1e9 / FILE_BYTES)
