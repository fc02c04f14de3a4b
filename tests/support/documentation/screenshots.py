"""Take the pictures of the documentation. `scripts/pictures` writes them to docs/pictures."""

import argparse
import asyncio
import tempfile
from pathlib import Path

import aiohttp
from playwright.async_api import Browser

from tests.support import nodes
from tests.support.browser import Theme, chromium, visiting
from tests.support.demo import show, webapp
from tests.support.documentation import failover_clip, list_at_work

WHERE = Path(__file__).parents[3] / "docs" / "pictures"

SIMULATED = {
    "download-light.png": "/downloads/{task}",
    "add-phone.png": "/downloads?add=1",
}
"""The pictures of the simulated cluster, with their pages. The end of a name chooses the look."""

SETTLE_MS = 2500
"""Until the first animations are over."""


async def take_simulated(browser: Browser, work: Path, into: Path) -> None:
    async with show(work, nodes=8, tasks=5000) as shown, aiohttp.ClientSession() as session:
        for name, path in SIMULATED.items():
            async with session.get(f"{shown.node}/tasks?status=downloading&sort=-speed&limit=1") as answer:
                [task] = await answer.json()
            await _take(browser, shown.url, path.format(task=task["id"]), into / name)


async def take_empty(browser: Browser, work: Path, into: Path) -> None:
    async with nodes.cluster(work, 2) as cluster, webapp(work, f"http://{cluster.nodes[0].address}") as (url, _):
        await _take(browser, url, "/", into / "empty-light.png")


async def take_list(browser: Browser, work: Path, into: Path) -> None:
    await list_at_work.take(browser, work, into / "downloads-light.png")


SCENES = {"simulated": take_simulated, "empty": take_empty, "list": take_list, "failover": failover_clip.record}


async def _take(browser: Browser, url: str, path: str, file: Path) -> None:
    theme: Theme = "light" if file.stem.endswith("-light") else "dark"
    async with visiting(browser, url, theme=theme, phone=file.stem.endswith("-phone"), sharp=True) as watched:
        page = await watched.open(path)
        await page.wait_for_timeout(SETTLE_MS)
        await page.screenshot(path=file, animations="disabled")
        watched.clean()


async def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/pictures", description=__doc__)
    parser.add_argument("--only", action="append", choices=SCENES, help="may be repeated")
    parser.add_argument("--into", type=Path, default=WHERE)
    wanted = parser.parse_args()
    await asyncio.to_thread(wanted.into.mkdir, parents=True, exist_ok=True)
    async with chromium() as browser:
        for scene in wanted.only or SCENES:
            with tempfile.TemporaryDirectory() as work:
                await SCENES[scene](browser, Path(work), wanted.into)


if __name__ == "__main__":
    asyncio.run(main())
