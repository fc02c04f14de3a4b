"""The web app in a real browser with simulated downloads: live updates, accessibility, reconnecting, proxies, languages."""

import os
import re
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Browser, expect

from ariacluster import units
from ariacluster.client.client import NodeClient
from ariacluster_ui.i18n import TEXTS
from tests.support import ports
from tests.support.browser import Theme, Watched, visiting
from tests.support.demo import webapp
from tests.support.fakes.busy_site import BusySite, busy_site
from tests.support.servers.stripping_proxy import stripping_proxy
from tests.support.waiting import until

pytestmark = pytest.mark.integration

HOSTILE = (
    '<img src=x onerror="window.pwned=1">{{constructor.constructor("window.pwned=2")()}}</script>${1}\u202egnp.exe 🎉'
)

UNFINISHED_TEXT = re.compile(r"\{[a-z_]+(:\w+)?\}|`|\b(undefined|null|NaN)\b|\b1 (downloads|nodes|files)\b")

EVENTS = [
    {
        "seq": 10**6 + number,
        "at": 0,
        "icon": "info",
        "kind": kind,
        "count": 1,
        "task": task,
        "to": task and f"/{task}",
        "text": text,
    }
    for number, (kind, task, text) in enumerate(
        (
            *(("task_continued", name, f"{name} continued.") for name in "abc"),
            ("task_submitted", "film", "Film was added."),
            ("task_attempt_failed", "typo", "Typo failed on pi."),
            ("task_attempt_failed", "film", "Film failed on nas."),
            ("node_lost", None, "Pi is offline."),
            ("node_lost", None, "Pi is offline."),
            ("task_completed", "film", "Film is done."),
            ("node_lost", None, "Pi is offline."),
            ("task_attempt_failed", "typo", "Typo failed on nas."),
        )
    )
]
"""Rows of Activity, the oldest first."""


@pytest.fixture
async def cluster() -> AsyncIterator[BusySite]:
    async with busy_site(nodes=4, tasks=120, running=True) as busy:
        await busy.site.stop(busy.nodes[3].me.name)
        yield busy


@pytest.mark.parametrize(("theme", "phone"), [pytest.param("light", False, marks=pytest.mark.slow), ("dark", True)])
async def test_pages_are_accessible_and_free_of_errors(
    cluster: BusySite, browser: Browser, tmp_path: Path, theme: Theme, phone: bool
) -> None:
    await cluster.download(HOSTILE)
    await cluster.record_a_year()
    await cluster.site.update(cluster.nodes[1].me.name, address="127.0.0.1", ui_port=8080)  # for a link to its web app
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url, theme=theme, phone=phone) as watched:
        for path in (
            "/",
            "/nodes",
            f"/nodes/{cluster.nodes[0].me.id}",
            "/activity",
            "/settings?program=sonarr",
            "/settings",
        ):
            page = await watched.open(path)
            await expect(page.locator("h1")).to_be_visible()
            await page.wait_for_timeout(300)
            assert await watched.violations() == [], path
            text = await page.locator("body").inner_text()
            assert not UNFINISHED_TEXT.search(text), path
            assert not {word for word in text.split() if "." in word} & TEXTS["en"].keys(), path
            if phone:
                assert await page.evaluate("document.documentElement.scrollWidth") <= 390, (
                    f"{path} is wider than a phone"
                )
            assert await page.evaluate("window.pwned") is None
            await page.evaluate("document.dir = 'rtl'")
            assert await page.evaluate("document.documentElement.scrollWidth") <= (390 if phone else 1440), path
        watched.clean()


async def test_pages_update_live(watched: Watched, cluster: BusySite) -> None:
    await watched.page.set_viewport_size({"width": 1366, "height": 768})
    page = await watched.open("/")
    await expect(page.locator(".ac-attention")).to_contain_text(f"{len(cluster.ids('failed'))} failed")
    await expect(page.locator(".ac-problem")).to_be_visible()
    await expect(page.locator(".ac-download-row").nth(4)).to_be_in_viewport(ratio=1)
    # A tab that misses a push loads the node's history again, so the rows are sent until the test has seen them.
    send_events = "rows => setInterval(() => ariacluster.receive({type: 'history', rows}), 100)"
    timer = await page.evaluate(send_events, EVENTS)
    lines = ["Typo failed on nas. 2 times", "Pi is offline.", "Film is done.", "Pi is offline. 2 times"]
    await expect(page.locator(".ac-feed li:nth-child(-n + 4) p")).to_have_text(lines)
    await expect(page.locator(".ac-feed")).not_to_contain_text(re.compile("Film (was|failed)"))
    await expect(page.locator(".ac-feed li:nth-child(5) p")).to_contain_text("took over 3 downloads.")
    await page.evaluate("timer => clearInterval(timer)", timer)
    speed = page.locator(".ac-kpi-down .ac-kpi-number")
    before = await speed.text_content()
    await expect(speed).not_to_have_text(before or "")
    leader = page.locator(".ac-map-leader b")
    await expect(leader).to_have_text(cluster.nodes[0].me.name)
    await cluster.elect(cluster.nodes[1])
    await expect(leader).to_have_text(cluster.nodes[1].me.name)
    await expect(page.locator(".ac-problem")).to_contain_text(f"{cluster.nodes[3].me.name} is offline")
    await page.locator(".ac-sidebar").get_by_role("link", name="Settings").click()
    await expect(page.locator("h1")).to_have_text("Settings")
    await expect(page.locator(".ac-problem")).to_have_count(1)
    await page.locator(".ac-sidebar").get_by_role("link", name="Dashboard").click()
    await cluster.site.start(cluster.nodes[3].me.name)
    await expect(page.locator(".ac-problem")).to_have_count(0)
    await expect(page.locator(".ac-cluster-status .ac-dot-ok")).to_be_visible()  # although some downloads have failed

    await page.keyboard.press("g")
    await page.keyboard.press("n")
    await expect(page.locator("h1")).to_have_text("Nodes")
    await page.get_by_role("article", name=cluster.nodes[0].me.name).locator("[aria-haspopup=menu]").click()
    await page.keyboard.press("ArrowDown")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("dialog")).to_contain_text("Drain")
    await page.keyboard.press("Enter")
    await expect(page.locator(".ac-toast")).to_contain_text("Draining ")
    assert any(member.drain_until for member in cluster.state.members.values())
    await page.get_by_role("button", name="Undo").click()
    await until(lambda: not any(member.drain_until for member in cluster.state.members.values()), "draining is undone")

    await page.locator(".ac-sidebar").get_by_role("link", name="Settings").click()
    await page.get_by_role("button", name="Dark").click()
    await page.reload()
    assert await page.evaluate("document.documentElement.dataset.theme") == "dark"
    watched.clean()


async def test_lost_connections_are_reported_and_restored(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, cluster) as (url, app), visiting(browser, url) as watched:
        page = await watched.open("/activity?show=failed")
        chosen = page.locator(".ac-filter[aria-pressed=true]")
        await expect(chosen).to_have_text("Failed")
        await cluster.api.stop()
        banner = page.locator(".ac-connection")
        await expect(banner).to_contain_text("reach the node")
        await expect(banner).to_contain_text("old")
        await cluster.api.start()
        await expect(banner).to_have_count(0)

        app.kill()
        await app.wait()
        await expect(banner).to_contain_text("Connection lost")
        port = int(url.rpartition(":")[2])
        async with webapp(tmp_path, cluster, port=port):
            await expect(banner).to_have_count(0)
            await expect(chosen).to_have_text("Failed")
            assert page.url.endswith("/activity?show=failed")
        assert watched.outside == []


@pytest.mark.slow
async def test_page_continues_on_another_node(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with (
        webapp(tmp_path, cluster) as (url, app),
        webapp(tmp_path, cluster) as (other, _),
        visiting(browser, url) as watched,
    ):
        port = int(other.rpartition(":")[2])
        await cluster.site.update(cluster.nodes[1].me.name, address="127.0.0.1", ui_port=port)
        page = await watched.open("/downloads?show=completed&sort=name")
        await page.wait_for_function(f"Object.values(ariacluster.state.nodes).some((node) => node.ui_port === {port})")
        before = await page.evaluate("ariacluster.state.sequence")
        await page.wait_for_function(f"ariacluster.state.sequence > {before}")
        os.kill(app.pid, signal.SIGSTOP)  # like a machine without power, it doesn't close its connections
        await expect(page.locator(".ac-cluster-status")).to_have_text("Not connected")
        await expect(page.locator(".ac-dot-ok")).to_have_count(0)
        app.kill()
        await app.wait()
        link = page.get_by_role("link", name=f"Continue on {cluster.nodes[1].me.name}")
        await expect(link).to_have_attribute("href", re.compile(rf"{other}/owner#ticket="))
        await expect(page).to_have_url(f"{other}/downloads?show=completed&sort=name")  # by itself, after some seconds
        await expect(page.locator("[data-task]")).to_have_count(50)


@pytest.mark.slow
async def test_app_works_below_a_path(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with (
        webapp(tmp_path, cluster) as (url, _),
        stripping_proxy(url, "/aria", ports.free_port()) as outside,
        visiting(browser, outside) as watched,
    ):
        page = watched.page
        await page.goto(outside + "/")
        async with NodeClient(cluster.url, token=cluster.api.node.services.owner_token) as owner:
            await owner.allow(await page.locator("#code").inner_text())
        await expect(page.locator("h1")).to_have_text("Dashboard")
        await watched.open("/")
        await page.locator(".ac-sidebar").get_by_role("link", name="Activity").click()
        await expect(page.locator("h1")).to_have_text("Activity")
        await expect(page).to_have_url(f"{outside}/activity")  # NiceGUI sends the new page before its URL.
        await page.get_by_role("button", name="Failed").click()
        await page.reload()
        await expect(page.get_by_role("button", name="Failed")).to_have_attribute("aria-pressed", "true")
        before = await page.evaluate("ariacluster.state.sequence")
        await page.wait_for_function(f"ariacluster.state.sequence > {before}")
        watched.clean()


@pytest.mark.slow
async def test_numbers_look_like_those_of_the_command_line(cluster: BusySite, browser: Browser, tmp_path: Path) -> None:
    sizes = [0, 1, 999, 999.4, 999.5, 1000, 9994, 9995, 99_949, 99_950, 999_499, 999_500, 12_345_678, 1.5e12, 9e15]
    durations = {
        0: "0 s",
        59.4: "59 s",
        59.6: "1 min",
        185: "3 min 5 s",
        7500: "2 h 5 min",
        86_399: "23 h 59 min",
        4e5: "4 d 15 h",
    }
    async with webapp(tmp_path, cluster) as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/settings")
        shown = await page.evaluate(
            "([a, b]) => [a.map(ariacluster.format.size), b.map(ariacluster.format.duration)]", [sizes, [*durations]]
        )
        assert shown == [[units.format_size(one) for one in sizes], [*durations.values()]]


async def test_user_chooses_a_language(still: BusySite, browser: Browser, tmp_path: Path) -> None:
    async with webapp(tmp_path, still) as (url, _), visiting(browser, url) as watched:
        page = await watched.open("/settings")
        await page.locator("select[name=language]").select_option("de")
        await expect(page.locator("h1")).to_have_text("Einstellungen")
        await expect(page.locator("html")).to_have_attribute("lang", "de")
        assert await page.evaluate("ariacluster.format.size(1234567)") == "1,23 MB"
        assert await watched.violations() == []
        await page.locator(".ac-sidebar").get_by_role("link", name="Aktivität").click()
        await expect(page.locator(".ac-activity")).to_contain_text("heruntergeladen")
        await page.locator(".ac-sidebar").get_by_role("navigation").get_by_role("link", name="Knoten").click()
        await page.get_by_role("article", name=still.nodes[0].me.name).locator("[aria-haspopup=menu]").click()
        await page.get_by_role("menuitem", name="Leeren").click()
        await expect(page.get_by_role("dialog")).to_contain_text(f"{still.nodes[0].me.name} leeren?")
        await page.get_by_role("button", name="Abbrechen").click()
        await page.locator(".ac-sidebar").get_by_role("link", name="Einstellungen").click()
        await page.locator("select[name=language]").select_option("")
        await expect(page.locator("h1")).to_have_text("Settings")
        watched.clean()
