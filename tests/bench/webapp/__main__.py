"""`scripts/bench webapp`: the web app's budgets, measured with 64 nodes and simulated downloads."""

import argparse
import asyncio
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import msgspec
import psutil
from rich.console import Console
from rich.table import Table

from tests.support.browser import chromium
from tests.support.demo import Show, show
from tests.support.nodes import PROGRAM

from . import paint, start, tabs

MB = 1e6


class Measured(NamedTuple):
    """A result. `most` is its budget, if any."""

    what: str
    value: float
    unit: str
    most: float | None = None


class Process:
    """The web app's process."""

    def __init__(self, pid: int) -> None:
        self._process = psutil.Process(pid)

    @property
    def rss(self) -> float:
        """In MB."""
        return float(self._process.memory_info().rss / MB)

    async def share(self, seconds: float) -> float:
        """Return the CPU use over this many seconds, in percent of one core."""
        before = sum(self._process.cpu_times()[:2])
        await asyncio.sleep(seconds)
        return float(100 * (sum(self._process.cpu_times()[:2]) - before) / seconds)


async def measure(shown: Show, *, quick: bool, note: Console) -> list[Measured]:
    app = Process(shown.app.pid)
    seconds = 5.0 if quick else 20.0
    found = [Measured("memory without tabs", app.rss, "MB", 90)]
    idle = await app.share(seconds)
    found.append(Measured("CPU without tabs", idle, "%"))

    async with aiohttp.ClientSession() as session, session.get(shown.url) as answer:
        found.append(Measured("HTML of a page", len(await answer.read()) / 1000, "KB", 50))

    for path, most in (("/", 8), ("/nodes", 8), ("/settings", 8)):
        note.print(f"tabs on {path} …", style="dim")
        open_tabs = await tabs.many(shown.url, path, 10)
        await asyncio.sleep(3)
        for tab in open_tabs:
            tab.reset()
        share = await app.share(seconds)
        sizes = [tab.bytes / max(1, tab.pushes) for tab in open_tabs]
        found.append(Measured(f"update size per tab on {path}", sum(sizes) / len(sizes) / 1000, "KB", most))
        found.append(Measured(f"CPU per tab on {path}", (share - idle) / len(open_tabs), "%", 0.15))
        for tab in open_tabs:
            await tab.close()

    note.print("forty tabs …", style="dim")
    before = app.rss
    open_tabs = await tabs.many(shown.url, "/", 40)
    share = await app.share(seconds)
    found.append(Measured("memory with 40 tabs", app.rss, "MB", 130))
    found.append(Measured("memory per tab", (app.rss - before) / 40, "MB", 0.8))
    found.append(Measured("CPU with 40 tabs", share, "%"))
    for tab in open_tabs:
        await tab.close()

    note.print("300 visits without a WebSocket …", style="dim")
    for name in ("once", "again"):
        async with aiohttp.ClientSession() as session:
            for _ in range(60 if quick else 300):
                async with session.get(shown.url) as answer:
                    await answer.read()
        await asyncio.sleep(15 if quick else 40)
        found.append(Measured(f"memory after 300 such visits, {name}", app.rss, "MB", 200))
    return found


async def seen(shown: Show, *, quick: bool, note: Console) -> list[Measured]:
    note.print("first content in Chromium …", style="dim")
    rounds = 2 if quick else 5
    async with chromium() as browser:
        await paint.milliseconds(browser, shown.url, rounds=1, slow=False)
        cold, warm = await paint.milliseconds(browser, shown.url, rounds=rounds, slow=False)
        slow, _ = await paint.milliseconds(browser, shown.url, rounds=rounds, slow=True)
        size = await paint.transferred(browser, shown.url)
    return [
        Measured("first numbers, empty cache", cold, "ms", 1200),
        Measured("first numbers, full cache", warm, "ms", 600),
        Measured("first numbers, empty cache, 4x CPU throttling", slow, "ms", 2500),
        Measured("bytes until then, empty cache", size / 1000, "KB", 450),
    ]


async def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench webapp", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="finish in under two minutes; results are approximate")
    parser.add_argument("--nodes", type=int, default=64)
    parser.add_argument("--only", choices=("start", "tabs"), help="start: a real node's first page, and a large file")
    parser.add_argument("--program", default=str(PROGRAM), help="for start: the ariacluster-node of another version")
    parser.add_argument("--path", default="/downloads", help="for start: the address of the list in that version")
    parser.add_argument("-o", dest="format", choices=("table", "json"), default="table")
    wanted = parser.parse_args()
    note = Console(stderr=True)
    found: list[Measured] = []
    with tempfile.TemporaryDirectory() as work:
        if wanted.only != "tabs":
            note.print("the start of a real node's web app …", style="dim")
            results = await start.measure(Path(work), wanted.program, wanted.path, rounds=2 if wanted.quick else 5)
            found += [Measured(*result) for result in results]
        if wanted.only != "start":
            async with show(Path(work), nodes=wanted.nodes, tasks=100_000) as shown:
                found += await measure(shown, quick=wanted.quick, note=note)
                found += await seen(shown, quick=wanted.quick, note=note)
    if wanted.format == "json":
        rows: list[dict[str, Any]] = [one._asdict() for one in found]
        sys.stdout.write(msgspec.json.encode(rows).decode() + "\n")
    else:
        table = Table("measured", "value", "budget")
        for one in found:
            over = one.most is not None and one.value > one.most
            value = f"{one.value:,.2f} {one.unit}" if one.value < 10 else f"{one.value:,.0f} {one.unit}"
            table.add_row(one.what, f"[red]{value}[/]" if over else value, f"{one.most:g}" if one.most else "")
        Console(width=110).print(table)
    return 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
