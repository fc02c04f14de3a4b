"""The leader is killed while it downloads: the dashboard and `status --watch` tell how the cluster goes on."""

import re
from pathlib import Path

import pytest
from playwright.async_api import expect

from tests.integration.files.steps import add, ask, task_when
from tests.support import nodes
from tests.support.browser import chromium, visiting
from tests.support.cli import launch
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access]

SIZE = 90_000_000
RATE = 40_000
"""Bytes per second and connection, with which a download lasts longer than the test."""


async def test_killed_leader_is_told_in_the_web_app_and_the_terminal(tmp_path: Path) -> None:
    arguments = ("--node-timeout", "8")  # The countdown must last long enough to be seen on a busy machine.
    async with (
        nodes.cluster(tmp_path, web_apps=True, arguments=arguments) as cluster,
        serving() as origin,
        chromium() as browser,
    ):
        old = await cluster.leader()
        target, other = (node for node in cluster.nodes if node is not old)
        for node in (target, other):
            await ask(node, "POST", f"/nodes/{node.name}/drain", {})
        # The target follows the film, so that has its bytes on a second node. The other download has not.
        film = await add(old, origin.url(f"/bytes/{SIZE}/film.mkv", rate=4 * RATE), node=None, deliver_to=target.name)
        disk = await add(old, origin.url(f"/bytes/{SIZE + 1}/disk.iso", rate=RATE), node=None)
        for task in (film, disk):
            await task_when(old, task, lambda found: found["status"] == "downloading", "the leader downloads it")
        for node in (target, other):
            await ask(node, "POST", f"/nodes/{node.name}/undrain", {})

        async def has_followed() -> bool:
            transfers = (await ask(old, "GET", f"/tasks/{film['id']}"))["transfers"]
            return any(transfer["completed_bytes"] > SIZE // 10 for transfer in transfers)

        terminal = await launch("status", "--watch", url=f"http://{other.address}")
        try:
            assert terminal.stdout is not None
            async with visiting(browser, f"http://127.0.0.1:{other.ui_port}") as watched:
                page = await watched.open("/")
                await terminal.stdout.readline()
                await until(has_followed, "the target has a tenth of the film")
                await old.kill()

                election = r"node\d became leader after \d+\.\d s\."
                banner = rf"{old.name} is offline\. {election} (2 downloads go|1 download goes) on elsewhere"
                await expect(page.locator(".ac-problem")).to_contain_text(re.compile(banner))
                await expect(page.locator(".ac-download-row", has_text="disk.iso")).to_contain_text("takes over in")
                await expect(page.locator(".ac-problem a")).to_have_text("View node")

                outcomes = [election, r"film\.mkv continued on node\d at \d+ %", r"disk\.iso started over on node\d"]
                await watched.open("/")  # A tab that is opened later tells the same.
                for sentence in outcomes:
                    await expect(page.locator(".ac-feed")).to_contain_text(re.compile(sentence))
                assert await watched.violations() == []
                await watched.open(f"/downloads/{film['id']}")
                await expect(page.locator(".ac-task-history")).to_contain_text("continued on")
                await expect(page.locator(".ac-task-failures")).to_have_count(0)
                watched.clean()

            printed = ""
            while not all(re.search(sentence, printed) for sentence in (banner, *outcomes)):
                line = await terminal.stdout.readline()
                assert line, printed
                printed += line.decode()
        finally:
            terminal.terminate()
            await terminal.communicate()

        [event] = await ask(other, "GET", "/history?kind=task_continued")
        assert 5 <= int(event["text_values"]["detail"]) < 100
