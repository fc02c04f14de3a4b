"""The web app with one real node: torrents, many downloads at once, draining, the schedule, and notifications."""

import asyncio
import os
import re
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from playwright.async_api import Page, expect

from tests.support import nodes
from tests.support.browser import Watched, chromium, visiting
from tests.support.cli import ariacluster
from tests.support.demo import webapp
from tests.support.fakes.notification_sender import webhook
from tests.support.nodes import Node
from tests.support.servers.login import AUTHORIZATION, PASSWORD, USER, archive_of
from tests.support.servers.origin import serving
from tests.support.servers.scripted import Request, Response, file, scripted
from tests.support.servers.torrent import make_torrent, seeder, swarm, tracker
from tests.support.waiting import until

pytestmark = pytest.mark.integration


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with nodes.cluster(tmp_path / "nodes", 1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
async def watched(node: Node, tmp_path: Path) -> AsyncIterator[Watched]:
    async with (
        chromium() as browser,
        webapp(tmp_path, f"http://{node.address}") as (url, _),
        visiting(browser, url) as tab,
    ):
        yield tab
        tab.clean()


async def save(page: Page) -> None:
    await page.get_by_role("button", name="Save", exact=True).click()
    await expect(page.get_by_role("button", name="Save", exact=True)).to_have_count(0)


@pytest.mark.slow
async def test_files_and_limits_of_a_torrent_can_change(watched: Watched, node: Node, tmp_path: Path) -> None:
    album, torrent = tmp_path / "album", tmp_path / "album.torrent"
    album.mkdir()
    for number in range(3):
        (album / f"song-{number}.flac").write_bytes(os.urandom(2_000_000))
    async with swarm(album, tmp_path / "swarm") as seeded:
        torrent.write_bytes(seeded.torrent.data)
        page = await watched.open("/downloads?add=")
        await page.locator("input[type=file]").set_input_files(torrent)
        await page.get_by_text("3 of 3 files selected").click()
        await page.get_by_label("song-1.flac").uncheck()
        await page.get_by_role("button", name="More options").click()
        await page.get_by_label("Download limit").fill("20 kB/s")
        await page.get_by_label("Seeding time").fill("2 h")
        await page.get_by_label("Add as paused").check()
        await page.locator("dialog button[type=submit]").click()
        await page.get_by_role("link", name="album").click()
        await expect(page.locator(".ac-unselected")).to_contain_text("song-1.flac")
        await page.get_by_role("button", name="Choose files").click()
        await page.get_by_role("checkbox", name="song-2.flac").uncheck()
        await save(page)
        await expect(page.locator(".ac-unselected")).to_contain_text(["song-1.flac", "song-2.flac"])
        await page.get_by_role("button", name="Resume").click()
        await expect(page.get_by_role("list", name="Trackers")).to_have_text("http://127.0.0.1")
        await expect(page.get_by_role("list", name="Peers")).to_contain_text("Seeder")
        await expect(page.locator(".ac-unselected")).to_have_count(2)
        assert await watched.violations() == []

        await page.get_by_role("button", name="Choose files").click()
        await page.get_by_role("checkbox", name="All files").check()
        await save(page)
        await page.get_by_role("button", name="Edit").click()
        await expect(page.get_by_label("Download limit")).to_have_value("20 kB/s")
        await page.get_by_label("Download limit").fill("")
        await save(page)
        await expect(page.locator(".ac-task-reason")).to_contain_text(f"Seeding on {node.name}")
        await page.get_by_role("button", name="Stop seeding").click()
        await page.get_by_role("button", name="Start seeding").click()
        for time, answer in (("0 s", "has not reached yet"), ("2 h", f"Seeding on {node.name}")):
            await page.get_by_label("Seeding time").fill(time)
            await page.locator("dialog button[type=submit]").click()
            await expect(page.get_by_text(answer)).to_be_visible()
        assert all((node.downloads / "album" / song.name).read_bytes() == song.read_bytes() for song in album.iterdir())
    await page.get_by_role("button", name="More actions").click()
    await page.get_by_role("menuitem", name="Share").click()
    await page.get_by_role("button", name="Create link").click()
    await expect(page.locator("dialog footer button")).to_have_text(["Close"])
    await expect(page.get_by_role("dialog")).to_contain_text("Only the node’s own machine can open it")
    link = await page.get_by_role("dialog").get_by_role("link").inner_text()
    await page.locator("dialog footer button").click()
    await expect(page.get_by_role("dialog")).to_have_count(0)

    await page.get_by_role("button", name="More actions").click()
    await page.get_by_role("menuitem", name="Share").click()
    await page.get_by_role("button", name="Revoke links").click()
    await expect(page.get_by_role("dialog")).to_have_count(0)
    guest = await page.context.new_page()
    await guest.goto(link)
    await expect(guest.get_by_role("main")).to_contain_text("expired or been revoked")


@pytest.fixture
def series(tmp_path: Path) -> Path:
    """A folder with 130 files."""
    for season in range(1, 6):
        folder = tmp_path / "series" / f"Season {season}"
        folder.mkdir(parents=True)
        for name in (f"S{season}E{episode:02}.{kind}" for episode in range(1, 14) for kind in ("mkv", "srt")):
            (folder / name).write_bytes(os.urandom(20_000))
    return tmp_path / "series"


def contents(folder: Path, pattern: str = "*/*") -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.glob(pattern)}


@pytest.mark.slow
async def test_files_of_a_magnet_link_are_chosen_first(
    watched: Watched, node: Node, series: Path, tmp_path: Path
) -> None:
    async with tracker() as tracked:
        torrent = make_torrent(series, tracked.announce)
        page = await watched.open("/downloads?add=")
        await page.locator("textarea[name=text]").fill(re.sub("&dn=[^&]*", "", torrent.magnet))
        await page.get_by_label("Choose the files first").check()
        await page.locator("dialog button[type=submit]").click()
        await expect(page.locator(".ac-empty[role=status]")).to_contain_text("Fetching the file list")
        async with seeder(torrent, series, tracked, tmp_path / "seeder"):
            await page.get_by_label("All files").uncheck()
            await expect(page.locator("h1")).to_have_text("series")
            await expect(page.get_by_role("button", name="Start download")).to_be_disabled()
            await page.get_by_role("checkbox", name="Season 5").check()
            await page.get_by_label("Search files").fill(".srt")
            await page.get_by_label("65 matches").check()
            await page.get_by_label("65 matches").uncheck()
            assert await watched.violations() == []

            await watched.open("/downloads")
            await expect(page.locator("[data-task]")).to_contain_text("choose its files")
            await page.get_by_role("link", name="series").click()
            await expect(page.get_by_text("13 of 130")).to_be_visible()
            assert list(node.downloads.rglob("*.mkv")) == []
            await page.get_by_role("button", name="Start download").click()
            await expect(page.locator(".ac-task-top")).to_contain_text("Completed")
    assert contents(node.downloads / "series") == contents(series, "Season 5/*.mkv")


@pytest.mark.slow
async def test_finished_torrent_shows_all_its_files(watched: Watched, node: Node, series: Path, tmp_path: Path) -> None:
    async with swarm(series, tmp_path / "swarm") as seeded:
        _, task = await node.post("/tasks", {"url": seeded.url})
        page = await watched.open(f"/downloads/{task['id']}")
        await expect(page.locator(".ac-task-top")).to_contain_text("Completed")
    await page.locator(".ac-task-files .ac-show-more").click()
    await expect(page.locator(".ac-task-files .ac-file a[download]")).to_have_count(130)
    await page.get_by_label("Search files").fill("season 5 e13")
    await expect(page.locator(".ac-file-name a")).to_have_text(["S5E13.mkv", "S5E13.srt"])
    await expect(page.locator(".ac-file-name a").last).to_have_attribute("href", re.compile("/130$"))


async def test_command_line_chooses_files_of_a_linked_torrent(node: Node, series: Path, tmp_path: Path) -> None:
    async def run(*arguments: str) -> str:
        ran = await ariacluster(*arguments, url=f"http://{node.address}")
        assert ran.code == 0, ran
        return ran.out

    async def waiting() -> list[str]:
        return [task["id"] for task in (await node.get("/tasks"))[1] if task["file_choice"] == "ready"]

    async with swarm(series, tmp_path / "swarm", hybrid=True) as seeded:
        await run("add", "--choose-files", seeded.url)
        [task] = await until(waiting, "the files are known")
        rows = [line.split() for line in (await run("show", task)).splitlines() if "[x]" in line]
        assert len(rows) == 130
        [number] = (row[0] for row in rows if row[-1].endswith("S5E13.mkv"))
        await run("edit", task, "--option", f"select-file={number}")
        await run("resume", task)
        await run("watch", task)
    assert contents(node.downloads / "series") == contents(series, "*/S5E13.mkv")


async def test_pasted_downloads_can_be_edited_and_found(watched: Watched, node: Node) -> None:
    page = await watched.open("/downloads?add=")
    links = [f"http://127.0.0.1:9/debian-13-DVD-{name}.iso" for name in ("one", "two", "three", "four")]
    await page.locator("textarea[name=text]").fill(
        "\n".join([*(f"Get it at {link}, now" for link in links), "http://"])
    )
    await page.get_by_role("button", name="More options").click()
    await page.get_by_label("Add as paused").check()
    await page.get_by_role("button", name="Add 4").click()
    await expect(page.locator(".ac-add-added.ac-tone-ok")).to_have_text("4 downloads added")
    await page.keyboard.press("Escape")
    await expect(page.locator("[data-task]")).to_have_count(4)
    await page.get_by_label("Select all on this page").check()
    await page.get_by_role("toolbar").get_by_role("button", name="Edit").click()
    await page.locator("dialog [name=tags]").fill("disk=ssd")
    await page.get_by_label("Download limit").fill("1 MB/s")
    await save(page)
    _, tasks = await node.get("/tasks?tag=disk=ssd")
    assert [task["options"] for task in tasks] == [{"max-download-limit": "1000000"}] * 4
    await page.get_by_role("toolbar").get_by_role("button", name="Edit").click()
    await page.locator("dialog [name=tags]").fill("room=attic")
    await page.get_by_label("Remove tags").fill("disk")
    await save(page)
    await expect(page.locator("[data-task] .ac-tag")).to_have_text(["room=attic"] * 4)

    await page.locator("[data-ac-search]").fill("three dvd debian")
    await expect(page.locator("[data-task]")).to_have_count(1)
    await page.get_by_role("link", name="three").click()
    await expect(page.locator(".ac-task-history")).to_contain_text("three.iso was added")


@pytest.mark.slow
async def test_draining_node_names_the_downloads_that_it_waits_for(watched: Watched, node: Node) -> None:
    async def has_data() -> bool:
        return bool((await node.get("/tasks"))[1][0]["completed_bytes"])

    async with serving() as origin:
        await node.post("/tasks", {"url": origin.url("/bytes/90000000/slow.iso", rate=50_000)})
        await until(has_data, "the download runs")
        await node.post(f"/nodes/{node.name}/drain", {})
        page = await watched.open("/nodes")
        await page.get_by_role("link", name="1 download left").click()
        await expect(page.locator(".ac-download-row", has_text="slow.iso")).to_contain_text("No other node can take it")


@pytest.mark.slow
async def test_page_can_be_kept_and_a_login_host_allowed(watched: Watched, node: Node) -> None:
    async with serving() as origin, archive_of(origin.url("/bytes/1000/data.nc")) as archive:
        origin.expire("/film.mkv")
        _, film = await node.post("/tasks", {"url": origin.url("/film.mkv")})
        _, data = await node.post("/tasks", {"url": archive.url.replace("//", f"//{USER}:old@")})
        page = await watched.open(f"/downloads/{film['id']}")
        await expect(page.locator(".ac-task-error")).to_contain_text("This link has expired")
        await page.get_by_role("button", name="Keep it anyway").click()
        await expect(page.locator(".ac-task-top")).to_contain_text("Completed")

        await watched.open(f"/downloads/{data['id']}")
        await page.get_by_role("button", name="Allow host").click()
        await expect(page.get_by_label("Trusted hosts")).to_have_value(archive.login_host)
        await page.get_by_label("User name").fill(USER)
        await page.locator("input[type=password]").fill(PASSWORD)
        assert await watched.violations() == []
        await page.keyboard.press("Enter")
        await expect(page.locator(".ac-task-top")).to_contain_text("Completed")

        await watched.open("/downloads?add=")
        await page.locator("textarea[name=text]").fill(f"{archive.url}?again")
        await page.get_by_role("button", name="More options").click()
        await page.get_by_label("HTTP headers").fill(f"Authorization: {archive.logins[-1]}")
        await page.get_by_label("Trusted hosts").fill(f"a.invalid, {archive.login_host}")
        await page.locator("dialog button[type=submit]").click()
        await expect(page.locator("[data-task]", has_text="Completed")).to_have_count(3)


@pytest.mark.slow
async def test_failed_download_shows_its_bytes_and_continues_with_a_login(watched: Watched, node: Node) -> None:
    body, expired = os.urandom(6_000_000), asyncio.Event()

    def respond(request: Request) -> Response:
        if request.headers.get("Authorization") == AUTHORIZATION:
            return file(request, body)
        return Response(401) if expired.is_set() else replace(file(request, body), cut=3_000_000, cut_when=expired)

    async with scripted(respond) as server:
        page = await watched.open("/downloads?add=")
        await page.locator("textarea[name=text]").fill(f"{server.url}/get")
        await page.get_by_role("button", name="More options").click()
        await page.get_by_label("File name").fill("draft.bin")
        await page.get_by_label("Add as paused").check()
        await page.locator("dialog button[type=submit]").click()
        await page.get_by_role("link", name="draft.bin").click()
        await page.get_by_role("button", name="Edit").click()
        await page.get_by_label("File name").fill("film.bin")
        await save(page)
        await expect(page.locator("h1")).to_have_text("film.bin")
        [task] = (await node.get("/tasks"))[1]
        await node.call("PATCH", f"/tasks/{task['id']}", {"options": {"split": "1"}})
        await page.get_by_role("button", name="Resume").click()
        percent, half = page.locator(".ac-task-percent"), re.compile(r"^(49|50)\b")
        await expect(percent).to_have_text(half)
        expired.set()
        await page.get_by_role("button", name="Enter login").click()
        await expect(percent).to_have_text(half)
        await page.get_by_label("User name").fill(USER)
        await page.locator("input[type=password]").fill(PASSWORD)
        await page.keyboard.press("Enter")
        await expect(page.locator(".ac-task-top")).to_contain_text("Completed")
        await expect(page.locator(".ac-task-facts")).not_to_contain_text("of 5")  # starts don't count toward the limit
    assert (node.downloads / "film.bin").read_bytes() == body

    await page.get_by_role("button", name="More actions").click()
    await page.get_by_role("menuitem", name="Remove").click()
    await page.get_by_label("Also delete the files").check()
    await page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    await expect(page.get_by_text("Its files will be deleted")).to_be_visible()
    await until(lambda: not (node.downloads / "film.bin").exists(), "the file is deleted")


@pytest.mark.slow
async def test_schedule_and_notifications_can_be_set(watched: Watched, node: Node) -> None:
    async with webhook() as (address, texts):
        page = await watched.open("/settings")
        await page.get_by_role("button", name="Add hours").click()
        await page.get_by_label("Last day", exact=True).select_option("sun")
        await page.get_by_label("Start time").fill("00:00")
        await page.get_by_label("End time").fill("00:00")
        await page.get_by_label("Notification addresses").fill(f"http://{address}/hook")
        await save(page)
        assert address not in await page.get_by_label("Notification addresses").input_value()
        await page.get_by_role("button", name="Send a test message").click()
        await expect(page.get_by_text("Test message sent")).to_be_visible()
        assert len(texts) == 1
    for was_slow, mode in ((True, "off"), (False, "auto")):
        await page.get_by_role("button", name="Slow mode", pressed=was_slow).click()
        await expect(page.get_by_role("button", name="Slow mode", pressed=not was_slow)).to_be_visible()
        assert (await node.get("/settings"))[1]["slow_mode"] == mode
        await expect(page.locator(".ac-toast").last).to_contain_text(f"switched {'off' if was_slow else 'on'}")
        await expect(page.locator("form").get_by_text("Slow mode is switched off")).to_be_visible(visible=was_slow)
        await expect(page.get_by_role("link", name="Slow mode: 1.00 MB/s")).to_be_visible(visible=not was_slow)


@pytest.mark.slow
async def test_full_disk_leads_to_its_files_and_to_the_minimum(watched: Watched, node: Node) -> None:
    await node.call("PATCH", "/settings", {"min_free": 10**15})
    page = await watched.open("/nodes")
    await expect(page.locator(".ac-bar.ac-tone-error").last).to_be_visible()
    await page.get_by_role("link", name="Show largest files").click()
    await expect(page).to_have_url(f"{watched.url}/downloads?node={node.name}&sort=-size")
    await expect(page.get_by_label("Sort by")).to_have_value("-size")
    await page.get_by_role("link", name="Settings").click()
    await expect(page.get_by_text("Advanced")).to_be_visible()
    await page.get_by_role("link", name="Change minimum").click()
    await expect(page.get_by_label("Minimum free disk space")).to_be_focused()
    await page.get_by_label("Minimum free disk space").fill("1 MB")
    await save(page)
    await expect(page.get_by_role("region", name="Problems")).to_be_hidden()


async def test_download_with_a_login_is_added_and_put_first(tmp_path: Path) -> None:
    def protected(request: Request) -> Response:
        return file(request, b"secret") if request.headers.get("Authorization") == AUTHORIZATION else Response(401)

    async with (
        nodes.cluster(tmp_path, names=["nas"], slots=1, web_apps=True, arguments=["--tag", "vpn=yes"]) as cluster,
        serving() as origin,
        scripted(protected) as server,
        chromium() as browser,
        visiting(browser, f"http://127.0.0.1:{cluster.nodes[0].ui_port}") as watched,
    ):
        [node] = cluster.nodes
        links = [origin.url(f"/bytes/90000000/{number}.iso", rate=10_000) for number in range(3)]
        running, *_ = [(await node.post("/tasks", {"url": link}))[1] for link in links]
        page = await watched.open(f"/downloads?add={server.url}/secret.bin")
        await page.get_by_role("button", name="More options").click()
        await page.get_by_label("User name").fill(USER)
        await page.get_by_label("Password", exact=True).fill(PASSWORD)
        assert PASSWORD not in await page.evaluate("JSON.stringify(localStorage)")
        await page.locator("dialog button[type=submit]").click()
        await expect(page.get_by_role("option", name="vpn=yes")).to_be_attached()
        await expect(page.get_by_title("nas was chosen because")).to_have_count(1)
        for name in ("2.iso", "secret.bin"):
            await page.get_by_role("button", name=f"Download first: {name}").click()
            await expect(page.get_by_text(f"{name} starts next")).to_be_visible()
        await expect(page.locator(".ac-status-pending")).to_have_count(3)
        await node.post(f"/tasks/{running['id']}/cancel")
        await expect(page.locator(".ac-status-completed")).to_contain_text("secret.bin")
        await expect(page.locator(".ac-status-downloading")).to_contain_text("2.iso")

        await page.goto(f"http://{node.address}/docs")
        await expect(page.locator("main > .about code").first).to_be_visible()
        assert "`" not in (await page.locator("main").text_content() or "")
