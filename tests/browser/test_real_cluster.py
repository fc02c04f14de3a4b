"""The web app with three real nodes and real downloads: add, run actions, fix failed ones, drain a node, lose the leader."""

import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Browser, Locator, Page, expect

from tests.support import nodes
from tests.support.browser import Watched, visiting
from tests.support.demo import webapp
from tests.support.nodes import Cluster, Node
from tests.support.servers.origin import Origin, serving
from tests.support.servers.torrent import Swarm, swarm
from tests.support.waiting import until

pytestmark = pytest.mark.integration

RATE = 12_000
"""Bytes per second and connection. With 8 connections, 30 MB take over 300 s, which is longer than the test may run."""


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path / "nodes", slots=8) as made:
        yield made


@pytest.fixture
async def origin() -> AsyncIterator[Origin]:
    async with serving() as made:
        yield made


@pytest.fixture
async def album(tmp_path: Path) -> AsyncIterator[Swarm]:
    """A torrent with three files, and a seeder."""
    content = tmp_path / "album"
    content.mkdir()
    for number in range(3):
        (content / f"song-{number}.flac").write_bytes(bytes([number]) * 400_000)
    async with swarm(content, tmp_path / "swarm") as made:
        yield made


async def run_action(page: Page, node: Node, name: str) -> None:
    """Choose an action in the menu of a node."""
    await page.get_by_role("button", name=f"Actions for {node.name}").click()
    await page.get_by_role("menuitem", name=name).click()


async def status(cluster: Cluster, node: Node) -> str:
    _, body = await next(one for one in cluster.living()).get(f"/nodes/{node.name}")
    return str(body["status"])


async def named(cluster: Cluster, name: str) -> dict[str, Any]:
    """Return the only download with that name, from the API."""

    async def found() -> list[Any]:
        _, body = await cluster.living()[0].get(f"/tasks?q={name}")
        return [task for task in body if task["name"] == name]

    [task] = await until(found, f"{name} is in the list")
    return dict(task)


async def becomes(cluster: Cluster, task: dict[str, Any], state: str, *, on: str | None = None) -> dict[str, Any]:
    async def so() -> dict[str, Any] | None:
        _, now = await cluster.living()[0].get(f"/tasks/{task['id']}")
        return now if now["status"] == state and on in (None, now["node_name"]) else None

    now: dict[str, Any] | None = await until(so, f"{task['name']} is {state}")
    assert now is not None
    return now


def toast(page: Page, text: str) -> Locator:
    return page.locator(".ac-toast", has_text=text)


async def add_downloads(page: Page, origin: Origin, album: Swarm, work: Path) -> None:
    """Add three links, of which two fail, and a torrent."""
    slow = origin.url("/bytes/30000000/slow.iso", rate=RATE)
    links = (slow, origin.url("/missing.bin"), origin.url("/bytes/70000/shut.bin", fail=403))
    torrent = work / "album.torrent"
    torrent.write_bytes(album.torrent.data)
    await page.keyboard.press("a")
    await page.locator("textarea[name=text]").fill("\n".join(links))
    await page.locator("input[type=file]").set_input_files(torrent)
    await expect(page.locator(".ac-add-files")).to_contain_text("album")
    await page.get_by_role("button", name="Add 4").click()
    await expect(toast(page, "4 downloads added")).to_be_visible()


async def run_all_actions(watched: Watched, cluster: Cluster) -> None:
    """Watch the progress of one download, pause, resume, move and cancel it, and undo its removal."""
    page, task = watched.page, await named(cluster, "slow.iso")
    await watched.open("/downloads?q=slow")
    row = page.locator(f"[data-task='{task['id']}']")
    bar = row.locator(".ac-td-progress .ac-bar i")
    before = await bar.get_attribute("style")
    await expect(bar).not_to_have_attribute("style", before or "")
    await row.get_by_role("link", name="slow.iso").click()
    await expect(page.locator(".ac-pieces i").first).to_be_visible()
    await expect(page.locator(".ac-task-history")).to_contain_text("slow.iso")
    pill = page.locator(".ac-task-top .ac-pill")
    actions = page.locator(".ac-task-actions")

    await actions.get_by_role("button", name="Pause").click()
    await expect(pill).to_have_text("Paused")
    await becomes(cluster, task, "paused")
    await toast(page, "slow.iso paused").get_by_role("button", name="Undo").click()
    await becomes(cluster, task, "downloading")
    await expect(pill).to_have_text("Downloading")
    await actions.get_by_role("button", name="Pause").click()
    await becomes(cluster, task, "paused")
    await actions.get_by_role("button", name="Resume").click()
    running = await becomes(cluster, task, "downloading")

    await actions.get_by_role("button", name="More actions").click()
    await page.get_by_role("menuitem", name="Download on another node").click()
    dialog = page.get_by_role("dialog")
    to = next(node.name for node in cluster.living() if node.name != running["node_name"])
    await dialog.get_by_role("radio", name=to).check()
    await dialog.get_by_role("button", name="Switch node").click()
    moved = await becomes(cluster, task, "downloading", on=to)
    await expect(page.locator(".ac-task-status")).to_contain_text(to)
    await expect(page.locator(".ac-task-history")).to_contain_text("moved")
    assert moved["attempt"] > running["attempt"]

    await actions.get_by_role("button", name="More actions").click()
    await page.get_by_role("menuitem", name="Cancel").click()
    assert (await becomes(cluster, task, "downloading"))["id"] == task["id"], "nothing is deleted without confirmation"
    await dialog.get_by_role("button", name="Cancel download").click()
    await expect(pill).to_have_text("Canceled")
    await becomes(cluster, task, "canceled")

    await watched.open("/downloads?show=canceled")
    await expect(row).to_be_visible()
    await page.keyboard.press("j")
    await page.keyboard.press("Delete")
    await expect(row).to_have_count(0)
    await toast(page, "1 download removed").get_by_role("button", name="Undo").click()
    await expect(row).to_be_visible()
    await becomes(cluster, task, "canceled")


async def fix_failed_downloads(watched: Watched, cluster: Cluster, origin: Origin) -> None:
    """One link had no file, the other one was refused. Follow the advice on the page."""
    page = watched.page
    missing, shut = await named(cluster, "missing.bin"), await named(cluster, "shut.bin")
    await becomes(cluster, missing, "failed")
    await becomes(cluster, shut, "failed")
    advice = page.locator(".ac-task-error")
    await watched.open(f"/downloads/{missing['id']}")
    await expect(page.locator(".ac-failure").first).to_contain_text("Attempt 1 on")
    origin.put("/missing.bin", b"here it is")
    await expect(advice).to_contain_text("Add a new link to the same file")
    await page.locator(".ac-task-actions").get_by_role("button", name="Retry").click()
    await expect(page.locator(".ac-task-percent")).to_have_text("100%")
    done = await becomes(cluster, missing, "completed")
    assert cluster.path(done).read_bytes() == b"here it is"

    await watched.open(f"/downloads/{shut['id']}")
    await advice.get_by_role("button", name="New link").click()
    await page.locator("dialog input[name=url]").fill(origin.url("/bytes/70000/shut.bin"))
    await page.get_by_role("dialog").get_by_role("button", name="New link").click()
    await expect(page.locator(".ac-task-percent")).to_have_text("100%")
    done = await becomes(cluster, shut, "completed")
    assert cluster.path(done).read_bytes() == origin.body("/bytes/70000/shut.bin")


async def add_duplicate(page: Page, link: str) -> None:
    """A duplicate is rejected with a link to the existing download."""
    await page.keyboard.press("a")
    await page.locator("textarea[name=text]").fill(link)
    await page.locator("dialog button[type=submit]").click()
    rejected = page.locator(".ac-add-rejected")
    await expect(rejected).to_contain_text("disk-0.iso")
    await expect(rejected.get_by_role("button", name="Add anyway")).to_be_visible()
    await rejected.get_by_role("link", name="Show download").click()
    await expect(page.get_by_role("dialog")).to_have_count(0)
    await expect(page.locator("h1")).to_have_text("disk-0.iso")


async def move_selected(watched: Watched, to: Node) -> None:
    page = await watched.open("/downloads?q=disk")
    await page.get_by_label("Select all on this page").check()
    await page.get_by_role("toolbar").get_by_role("button", name="Download on another node").click()
    await page.get_by_role("radio", name=to.name).check()
    await page.get_by_role("dialog").get_by_role("button", name="Switch node").click()
    await expect(toast(page, "Moving")).to_be_visible()


async def lose_majority(page: Page, node: Node, others: list[Node]) -> None:
    """The downloads of offline nodes take no slots, and can't move without a majority."""
    for other in others:
        await other.kill()
    problems = page.locator(".ac-problems")
    await expect(problems).to_contain_text(f"{node.name} works on its own")
    await expect(page.locator(".ac-cluster-status")).to_contain_text("works on its own")
    await expect(page.locator(".ac-problem")).to_have_count(1)
    await expect(problems).not_to_contain_text(re.compile("start over|`"))
    _, own = await node.get(f"/nodes/{node.name}")
    await expect(page.locator(".ac-kpi-number", has_text="slots")).to_have_text(f"{own['used_slots']}of 8 slots")
    await page.locator(".ac-sidebar").get_by_role("link", name="Downloads").click()
    row = page.locator("[data-task]", has_text="disk-0.iso")
    await expect(row.locator(".ac-td-status")).to_have_text("Node offline")
    await expect(problems.get_by_role("link", name="View nodes")).to_be_visible()
    await row.get_by_role("checkbox").check()
    await page.get_by_role("toolbar").get_by_role("button", name="Remove").click()
    await expect(page.locator(".ac-toast")).to_have_text(re.compile("^Nothing was changed"))
    await expect(row).to_be_visible()


@pytest.mark.slow
async def test_real_cluster(cluster: Cluster, origin: Origin, album: Swarm, browser: Browser, tmp_path: Path) -> None:
    leader = await cluster.leader()
    others = [node for node in cluster.nodes if node is not leader]
    for number in range(5):
        url = origin.url(f"/bytes/30000000/disk-{number}.iso", rate=RATE)
        assert (await leader.post("/tasks", {"url": url}))[0] == 201
    async with webapp(tmp_path, f"http://{others[1].address}") as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/")
        await expect(page.locator(".ac-cluster-status")).to_contain_text("All 3 nodes online")
        leader_name = page.locator(".ac-map-leader b")
        await expect(leader_name).to_have_text(leader.name)
        await expect(page.locator(".ac-download-row")).to_have_count(5)
        bar = page.locator(".ac-download-row").first.locator(".ac-bar i")
        before = await bar.get_attribute("style")
        await expect(bar).not_to_have_attribute("style", before or "")

        await page.locator(".ac-sidebar").get_by_role("link", name="Nodes").click()
        await run_action(page, others[0], "Drain")
        await page.get_by_role("dialog").get_by_role("button", name="Drain").click()
        await expect(page.locator(".ac-node", has_text=others[0].name).locator(".ac-pill")).to_contain_text("Draining")
        assert await status(cluster, others[0]) == "draining"
        await page.locator(".ac-map-node", has_text=others[0].name).click()
        await expect(page.locator("h1")).to_have_text(others[0].name)
        await page.get_by_role("button", name="Stop draining").click()

        async def accepts() -> bool:
            return await status(cluster, others[0]) in ("online", "busy")

        await until(accepts, "it accepts downloads again")

        await add_downloads(page, origin, album, tmp_path)
        await run_all_actions(watched, cluster)
        await fix_failed_downloads(watched, cluster, origin)
        await add_duplicate(page, origin.url("/bytes/30000000/disk-0.iso", rate=RATE))
        songs = await becomes(cluster, await named(cluster, "album"), "completed")
        await watched.open(f"/downloads/{songs['id']}")
        await expect(page.locator(".ac-task-files")).to_contain_text("song-2.flac")
        await move_selected(watched, others[0])
        await watched.open("/")

        await page.locator(".ac-sidebar").get_by_role("link", name="Dashboard").click()
        await expect(leader_name).to_have_text(leader.name)
        await leader.kill()
        new = await cluster.leader()
        await expect(leader_name).to_have_text(new.name)
        await expect(page.locator(".ac-problem")).to_contain_text(f"{leader.name} is offline.")
        await expect(page.locator(".ac-connection")).to_have_count(0)

        await leader.start("--slots", "4", "--no-mdns")
        await expect(page.locator(".ac-problem")).to_have_count(0)
        await expect(page.locator(".ac-cluster-status")).to_contain_text("All 3 nodes online")
        await lose_majority(page, others[1], [leader, others[0]])
        watched.clean()
