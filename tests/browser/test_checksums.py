"""A download that has failed its checksum can be repaired on its page."""

from pathlib import Path

import pytest
from playwright.async_api import Browser, expect

from tests.integration.files.test_corrected_checksums import WRONG, refused
from tests.support import nodes
from tests.support.browser import visiting
from tests.support.servers.origin import serving

pytestmark = [pytest.mark.integration, pytest.mark.own_access, pytest.mark.slow]


async def test_checksum_is_corrected_or_dropped_in_a_dialog(tmp_path: Path, browser: Browser) -> None:
    async with (
        nodes.cluster(tmp_path, 1, web_apps=True, arguments=("--allow-local",)) as cluster,
        serving() as origin,
        visiting(browser, f"http://localhost:{cluster.nodes[0].ui_port}") as tab,
    ):
        for name in ("corrected", "dropped"):
            path = f"/bytes/100000/{name}.iso"
            task, right = await refused(cluster, origin.url(path)), f"sha-256={origin.sha256(path)}"
            page = await tab.open(f"/downloads/{task['id']}")
            await expect(page.locator(".ac-task-error dd")).to_have_text([WRONG, right])
            if name == "dropped":
                await tab.open("/downloads")
            await page.locator(".ac-task-error, [data-task]").get_by_role("button", name="Correct checksum").click()
            dialog = page.get_by_role("dialog")
            field = dialog.get_by_role("textbox")
            await expect(field).to_have_value(WRONG)
            await field.press("Enter")
            await expect(dialog.locator(".ac-field-error")).to_contain_text("Enter another checksum")
            assert not await tab.violations()
            if name == "corrected":
                await field.fill("sha-256=12")
                await field.press("Enter")
                await expect(dialog.locator(".ac-field-error")).to_contain_text("TYPE=HEX")
                await field.fill(origin.sha256(path).upper())
                await field.press("Enter")
            else:
                await dialog.get_by_role("button", name="Drop checksum").click()
            await expect(dialog).to_be_hidden()
            [task] = await cluster.finished([task["id"]])
            assert (task["status"], task["checksum"]) == ("completed", right if name == "corrected" else None)
            assert origin.served[path] == 100_000
