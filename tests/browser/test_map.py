"""The map of the cluster: which arrows it has, where they begin and end, and where they lead."""

import re
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page, expect

from tests.support import nodes
from tests.support.browser import DESK, PHONE, visiting
from tests.support.demo import webapp
from tests.support.fakes.busy_site import busy_site
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration

DRAWN_LINKS = """() => {
  const boxOf = (element) => element.getBoundingClientRect();
  const placeAt = (y) =>
    [...document.querySelectorAll(".ac-map-node")].find((node) => boxOf(node).top < y && y < boxOf(node).bottom)
      ?.querySelector("b").textContent;
  return [...document.querySelectorAll(".ac-map-link")].map((link) => {
    const { top, bottom } = boxOf(link);
    if (link.matches(".ac-map-down")) return `internet > ${placeAt(top)}`;
    if (link.matches(".ac-map-up")) return `${placeAt(top)} > internet`;
    const tip = boxOf(link.firstElementChild).bottom;
    const [start, end] = tip - top < bottom - tip ? [bottom, top] : [top, bottom];
    return `${placeAt(start)} ${link.matches(".ac-map-blocked") ? "x" : ">"} ${placeAt(end)}`;
  });
}"""
"""Reads the links as an eye does: by the nodes that their ends touch on the screen."""

SHOW_LINKS = """([flows, blocked]) => {
  const { state } = ariacluster;
  const idOf = (name) => Object.values(state.nodes).find((node) => node.name === name)?.id ?? name;
  ariacluster.push = () => {};
  state.flows = flows.map(([from, to]) => ({ source: idOf(from), target: idOf(to), speed: 888e6, tasks: [] }));
  for (const [first, second] of [blocked, blocked.toReversed()]) {
    const missing = state.nodes[idOf(first)].no_path_to;
    if (!missing.includes(idOf(second))) missing.push(idOf(second));
  }
}"""

OVERLAPPING_LABELS = """() => {
  const boxes = [...document.querySelectorAll(".ac-map-link > span")].map((label) => label.getBoundingClientRect());
  const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top + 1 < b.bottom && b.top + 1 < a.bottom;
  return boxes.filter((box, index) => boxes.slice(index + 1).some((other) => overlap(box, other))).length;
}"""


async def drawn_links(page: Page) -> list[str]:
    return sorted(await page.evaluate(DRAWN_LINKS))


async def test_delivery_lights_exactly_its_two_arrows(tmp_path: Path, browser: Browser) -> None:
    async with nodes.cluster(tmp_path) as cluster, serving() as origin:
        leader = await cluster.leader()
        downloader, target = (node for node in cluster.nodes if node is not leader)
        async with webapp(tmp_path, f"http://{leader.address}") as (url, _), visiting(browser, url) as watched:
            page = await watched.open("/")
            arrows = page.locator(".ac-map-link")
            await expect(page.locator(".ac-map .ac-card-head")).to_contain_text("Any one node may fail")
            await expect(arrows).to_have_count(0)

            async def deliver(name: str) -> None:
                link = origin.url(f"/bytes/900000000/{name}", rate=1_000_000)
                body = {"url": link, "node": downloader.name, "deliver_to": target.name, "options": {"split": "1"}}
                assert (await leader.post("/tasks", body))[0] == 201

            await deliver("film.mkv")
            await expect(arrows).to_have_count(2)
            assert await drawn_links(page) == [f"internet > {downloader.name}", f"{downloader.name} > {target.name}"]
            await expect(page.locator(".ac-download-note")).to_contain_text(f"Copying to {target.name}")
            assert await watched.violations() == []
            delivery = page.get_by_role("link", name=f"From {downloader.name} to {target.name}")
            await delivery.locator("span").click()
            await expect(page.locator("h1")).to_have_text("film.mkv")

            await deliver("album.zip")
            await leader.post("/tasks", {"url": origin.url("/bytes/1000/other.txt"), "node": leader.name})
            await page.locator(".ac-sidebar").get_by_role("link", name="Nodes").click()
            await expect(page.get_by_role("article", name=target.name)).to_contain_text(
                re.compile(r"LAN: \S+ .B/s in, 0 out")
            )
            await expect(delivery).to_have_attribute("href", re.compile("ids="))
            await delivery.locator("span").click()
            await expect(page.locator(".ac-td-text > a")).to_have_text([re.compile("film|album")] * 2)

            await page.go_back()
            await downloader.kill()
            await expect(page.locator(".ac-map-offline b")).to_have_text(downloader.name)
            await expect(arrows).to_have_count(0)
            await expect(page.locator(".ac-map .ac-card-head")).to_contain_text("Another failure may leave no leader")
            watched.clean()


@pytest.mark.slow
async def test_many_links_touch_their_nodes_and_keep_their_labels_apart(tmp_path: Path, browser: Browser) -> None:
    async with (
        busy_site(nodes=12, tasks=0) as site,
        webapp(tmp_path, site) as (url, _),
        visiting(browser, url) as watched,
    ):
        first, *others = names = [node.me.name for node in site.nodes]
        flows = [("internet", name) for name in names] + [(name, "internet") for name in names[::3]]
        flows += [(first, name) for name in others] + [(name, others[4]) for name in others[:4]] + [(others[0], first)]
        page = await watched.open("/nodes")

        async def show_links() -> list[str]:
            """Inject the links, and return those that are drawn; none if a late snapshot has replaced the state."""
            await page.evaluate(SHOW_LINKS, [flows, others[5:7]])
            return await drawn_links(page)

        await until(show_links, "the map has links")
        await expect(page.locator(".ac-map .ac-card-head")).to_contain_text("Any 2 nodes may fail")
        for size in (DESK, PHONE):
            await page.set_viewport_size(size)
            expected = [*(f"{source} > {target}" for source, target in flows), " x ".join(others[5:7])]
            assert await until(show_links, "the map has links") == sorted(expected)
            assert await page.evaluate(OVERLAPPING_LABELS) == 0
            assert await watched.violations() == []
        # If the other two voters fail, the first one reaches neither of those that remain.
        for other in others[:2]:
            await page.evaluate(SHOW_LINKS, [[], [first, other]])
        await expect(page.locator(".ac-map .ac-card-head")).to_contain_text("Any one node may fail")
        watched.clean()
