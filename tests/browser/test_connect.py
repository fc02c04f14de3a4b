"""The values that you copy from "Connect a program" in the settings work in real calls to real nodes."""

import ssl
import xmlrpc.client
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import pytest
from playwright.async_api import Page, expect

from ariacluster.protocol import routes
from tests.support import nodes, ports
from tests.support.browser import chromium, guard_ms, visiting
from tests.support.demo import webapp
from tests.support.servers.certificates import own_certificate
from tests.support.servers.torrent import swarm

pytestmark = [pytest.mark.integration, pytest.mark.own_access]

SECRET = "never-shown-on-any-page"


@pytest.fixture
async def session() -> AsyncIterator[aiohttp.ClientSession]:
    async with aiohttp.ClientSession() as session:
        yield session


async def copy(page: Page, name: str) -> str:
    """Copy a value as on plain HTTP, where pages can't use the clipboard API."""
    await page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    await page.evaluate("navigator.clipboard.writeText = undefined")
    await page.get_by_role("button", name=f"Copy {name}", exact=True).first.click()
    return str(await page.evaluate("navigator.clipboard.readText()"))


def version_call(secret: str) -> dict[str, Any]:
    return {"id": 1, "method": "aria2.getVersion", "params": [f"token:{secret}"]}


@pytest.mark.slow
async def test_programs_connect_and_find_their_files(tmp_path: Path, session: aiohttp.ClientSession) -> None:
    episode, rpc_port = tmp_path / "episode.mkv", str(ports.free_port())
    episode.write_bytes(b"episode" * 1000)
    async with (
        nodes.cluster(tmp_path, 2, arguments=["--rpc-port", rpc_port, "--rpc-secret", SECRET]) as cluster,
        swarm(episode, tmp_path / "swarm") as seeded,
        chromium() as browser,
    ):
        # Only one node gets the RPC port.
        by_port = {(await node.get("/clients"))[1]["port"]: node for node in cluster.nodes}
        node = by_port.pop(int(rpc_port))
        [(port, other)] = by_port.items()
        assert port == other.port
        assert SECRET not in str(await node.get("/clients"))
        async with webapp(tmp_path, f"http://{node.address}") as (url, _), visiting(browser, url) as tab:
            page = await tab.open("/settings?focus=programs")
            await expect(page.locator(".ac-warning")).to_contain_text(["its own machine", "on different nodes"])
            await expect(page.get_by_text("The --rpc-secret with which")).to_be_visible()
            assert await tab.violations() == []
            await page.get_by_role("button", name="Change setting").click()
            await expect(page.get_by_label("Save to")).to_be_focused()
            await page.get_by_label("Save to").select_option(other.name)
            await page.get_by_text("Advanced").click()
            await page.locator("[name=path_aliases]").fill("/mnt/media")
            await page.get_by_role("button", name="Save").click()
            await expect(page.get_by_role("button", name="Save")).to_have_count(0)
            await page.get_by_role("button", name="Edit seeding").click()
            await page.get_by_label("Seed until ratio").fill("1")
            await page.get_by_label("Seeding time").fill("2 h")
            await page.get_by_role("button", name="Save").click()
            await expect(page.get_by_role("region", name="Seeding")).to_contain_text("2 h")
            await expect(page.get_by_text("on different nodes")).to_have_count(0)
            await expect(page.get_by_text("/mnt/media/")).to_be_visible()

            xml_url = f"http://{await copy(page, 'Host')}:{await copy(page, 'Port')}{await copy(page, 'XML RPC path')}"

            async def sonarr(method: str, *params: Any) -> Any:
                call = xmlrpc.client.dumps((f"token:{SECRET}", *params), f"aria2.{method}")
                async with session.post(xml_url, data=call) as response:
                    return xmlrpc.client.loads(await response.text())[0][0]

            gid = await sonarr("addTorrent", seeded.torrent.data, [], {"dir": await copy(page, "Directory")})
            [task] = await cluster.finished([gid])
            assert [float(task["options"][name]) for name in ("seed-ratio", "seed-time")] == [1, 120]
            [file] = await sonarr("getFiles", gid)
            mapped = await copy(page, "Local path") + file["path"].removeprefix(await copy(page, "Remote path"))
            assert Path(mapped).read_bytes() == episode.read_bytes()

            await page.get_by_role("button", name="AriaNg").click()
            ws_url = f"ws://{await copy(page, 'Host')}:{await copy(page, 'Port')}/{await copy(page, 'Path')}"
            async with session.ws_connect(ws_url) as websocket:
                await websocket.send_json(version_call(SECRET))
                assert "result" in await websocket.receive_json()
            await page.get_by_role("button", name="Hugging Face").click()
            assert (await copy(page, "Mirror")).endswith(f":{node.port}{routes.HUB_MIRROR}")
            await page.get_by_role("button", name="llama.cpp").click()
            assert await copy(page, "Mirror") == f"export MODEL_ENDPOINT=http://{node.address}{routes.HUB_MIRROR}"
            await page.get_by_role("button", name="Ollama").click()
            model = f"{node.address}/ORG/NAME:Q4_K_M"
            assert await copy(page, "Download command") == f"ollama pull --insecure {model}"
            assert await copy(page, "Short name") == f"ollama cp {model} NAME"
            await expect(page.get_by_text("can’t send a token. To use")).to_have_count(0)
            await expect(page.get_by_text("needs no token if you enter localhost")).to_be_visible()
            tab.clean()
        _, setup = await node.call("PUT", "/clients/seeding", {"minutes": 60})
        assert setup["seeding"] == {"seed-ratio": "0.0", "seed-time": "60.0"}
        assert (await node.call("PUT", "/clients/seeding", {}))[1]["seeding"] == {}


@pytest.mark.slow
async def test_locked_cluster_with_https_offers_a_token(tmp_path: Path, session: aiohttp.ClientSession) -> None:
    certificate, node = tmp_path / "node.pem", nodes.Node("nas", tmp_path, "test-connect")
    own_certificate(certificate)
    node.ui_port = ports.free_port()
    tls = ["--tls-cert", str(certificate), "--tls-key", str(certificate.with_suffix(".key"))]
    await node.start("--no-mdns", *tls, "--tls-port", str(ports.free_port()), env={"ARIACLUSTER_PASSWORD": SECRET})
    try:
        await node.ready()
        async with chromium() as browser:
            page = await browser.new_page(ignore_https_errors=True)
            page.set_default_timeout(guard_ms())
            await page.goto(
                f"https://127.0.0.1:{node.ui_port}/settings?focus=programs&program=extension", wait_until="commit"
            )
            await page.locator("[autocomplete=current-password]").fill(SECRET)
            await page.get_by_role("button", name="Log in").click()
            await page.get_by_role("region", name="Connection").get_by_role("button", name="Create token").click()
            await page.get_by_role("dialog").get_by_role("button", name="Create token").click()
            token = await copy(page, "token")
            await page.keyboard.press("Escape")
            address = await copy(page, "JSON-RPC address")

            await page.get_by_role("button", name="Ollama").click()
            await expect(page.get_by_text("needs no token")).to_have_count(0)
            server = urlsplit(address).netloc
            assert await copy(page, "Download command") == f"ollama pull {server}/ORG/NAME:Q4_K_M"
            warning = page.get_by_text("can’t send a token. To use")
            await warning.get_by_role("button", name="Change setting").click()
            await expect(page.get_by_label("Serve public models without a token")).to_be_focused()
            await page.keyboard.press("Space")
            await page.get_by_role("button", name="Save").click()
            await expect(warning).to_have_count(0)
        assert address.startswith("https://")
        trust = ssl.create_default_context(cafile=certificate)
        for secret, answer in ((token, "result"), ("wrong", "error")):
            async with session.post(address, json=version_call(secret), ssl=trust) as response:
                assert answer in await response.json(content_type=None)
    finally:
        await node.stop()
