"""Take the README's picture: the list of a home with three real nodes, while they download from a test server."""

import asyncio
from pathlib import Path

from playwright.async_api import Browser

from tests.support import nodes
from tests.support.browser import visiting
from tests.support.servers.origin import Origin, serving

MB = 1_000_000

RUNNING = {
    "debian-13.2.0-amd64-netinst.iso": ("nas", 780 * MB, 14 * MB),
    "sintel-4k.mkv": ("workstation", 1150 * MB, 9 * MB),
    "iceland-latest.osm.pbf": ("laptop", 420 * MB, 6 * MB),
    "wikivoyage_en_all.zim": ("workstation", 1080 * MB, 4 * MB),
}
"""The node, the size and the bytes per second of each running download."""

FINISHED = {"linux-6.18.tar.xz": 154 * MB, "thesis-data.csv": 12 * MB}

RUN_S = 25
"""Long enough for bars of different lengths, and short enough that none of these downloads ends."""


async def take(browser: Browser, work: Path, file: Path) -> None:
    names = ("nas", "workstation", "laptop")
    async with nodes.cluster(work, names=names, web_apps=True) as cluster, serving() as origin:
        nas = cluster.node("nas")
        await _add_finished(cluster, origin)
        await _add_unfinished(nas, origin)
        async with visiting(browser, f"http://127.0.0.1:{nas.ui_port}") as watched:
            await watched.page.set_viewport_size({"width": 1440, "height": 560})
            page = await watched.open("/downloads")
            await asyncio.sleep(RUN_S)
            await page.screenshot(path=file, animations="disabled")
            watched.clean()


async def _add_finished(cluster: nodes.Cluster, origin: Origin) -> None:
    ids = []
    for name, size in FINISHED.items():
        request = {"url": origin.url(f"/bytes/{size}/{name}"), "deliver_to": "nas"}
        _, task = await cluster.node("nas").post("/tasks", request)
        ids.append(task["id"])
    await cluster.finished(ids)


async def _add_unfinished(node: nodes.Node, origin: Origin) -> None:
    await node.post("/tasks", {"url": origin.url(f"/bytes/{2700 * MB}/fedora-43.iso"), "paused": True})
    photos = [origin.url(f"/bytes/{2 * MB}/{number}.jpg", rate=MB // 2) for number in range(240)]
    await node.post("/groups", {"name": "photos-2026", "text": "\n".join(photos), "defaults": {"node": "nas"}})
    for name, (node_name, size, speed) in RUNNING.items():
        url = origin.url(f"/bytes/{size}/{name}", link=speed)
        await node.post("/tasks", {"url": url, "node": node_name, "deliver_to": "nas"})
