"""A locked node over HTTPS: with its own certificate, and behind real nginx and Caddy with the recipes of the docs."""

import asyncio
import io
import os
import re
import shutil
import socket
import ssl
import tomllib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
import pytest_asyncio

from ariacluster.client import local_nodes
from ariacluster.client.client import NodeClient
from ariacluster.client.failover import node_urls
from ariacluster_node.api.server.client_limits import MAX_SILENT_CONNECTIONS
from tests.support import locked, ports, processes
from tests.support.cli import ariacluster
from tests.support.documentation.commands import blocks_of
from tests.support.nodes import Cluster, Node
from tests.support.servers import nginx
from tests.support.servers.certificates import own_certificate
from tests.support.waiting import guard

pytestmark = [pytest.mark.integration, pytest.mark.own_access, pytest.mark.asyncio(loop_scope="module")]

GUIDE, REFERENCE = "docs/https.md", "docs/reference/security.md"
[NAMES] = [tomllib.loads(block)["allow_host"] for block in blocks_of(GUIDE, "toml") if "api.example.org" in block]
SOCKET_PATH = "/_nicegui_ws/socket.io/?EIO=4&transport=websocket"
CONTENT = os.urandom(8_000_000)

METALINK = b"""<metalink xmlns="urn:ietf:params:xml:ns:metalink">%b
<file name="a.iso"><url>https://example.org/a.iso</url></file></metalink>""" % (b"<!-- padding -->" * 80_000)
"""It is larger than nginx accepts by default."""


class Site(NamedTuple):
    """A locked node, the id of its completed task, and a token for downloads."""

    node: Node
    task: str
    token: str


class LoopbackResolver(aiohttp.ThreadedResolver):
    async def resolve(self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET) -> Any:
        return await super().resolve("127.0.0.1", port, family)


@asynccontextmanager
async def locked_site(work: Path, *arguments: str) -> AsyncIterator[Site]:
    node = Node("node1", work, "test-https")
    node.ui_port = ports.free_port()
    (work / "film.bin").write_bytes(CONTENT)
    await node.start("--no-mdns", *(f"--allow-host={name}" for name in NAMES), *arguments, env=locked.SETTINGS)
    try:
        await node.ready()
        with locked.logged_in():
            async with nginx.origin(work, work / "origin") as origin:
                _, task = await node.post("/tasks", {"url": origin.url("film.bin")})
                await Cluster([node]).finished([task["id"]])
            _, created = await node.post("/tokens", {"name": "sonarr", "scope": "downloads"})
        yield Site(node, task["id"], created["token"])
    finally:
        await node.stop()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    async with locked_site(tmp_path_factory.mktemp("site")) as started:
        yield started


def trusting(certificate: Path) -> aiohttp.ClientSession:
    tls = ssl.create_default_context(cafile=certificate)
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls, resolver=LoopbackResolver()))


async def check_web_app(site: Site, url: str, certificate: Path) -> None:
    file, origin = f"{url}/ui/files/{site.task}/1", url.removesuffix("/aria")
    async with trusting(certificate) as browser:
        browser.headers["Origin"] = origin
        for method, address in (("GET", file), ("GET", f"{url}/ui/state"), ("POST", f"{url}/ui/uploads")):
            async with browser.request(method, address) as response:
                assert response.status == 401
        with pytest.raises(aiohttp.WSServerHandshakeError, match=r"^40[13]"):
            await browser.ws_connect(url + SOCKET_PATH)
        async with browser.get(f"{url}/", headers={"Accept": "text/html"}) as response:
            assert str(response.url).startswith(f"{url}/login")

        async with browser.post(f"{url}/login", data={"password": locked.PASSWORD}) as response:
            assert (response.status, str(response.url)) == (200, f"{url}/")
            # The response also deletes the cookie with the browser's code.
            [cookie] = [cookie for cookie in response.history[0].cookies.values() if cookie["max-age"] != "0"]
            assert cookie["secure"] and cookie["httponly"]
        async with browser.ws_connect(url + SOCKET_PATH) as tab:
            assert "sid" in await tab.receive_str()
            await tab.send_str("40")
            assert (await tab.receive_str()).startswith("4")
        async with browser.get(file) as response:
            assert await response.read() == CONTENT
        async with browser.post(f"{url}/ui/uploads", data=io.BytesIO(METALINK)) as response:
            assert response.status == 200, await response.text()


async def check_api(site: Site, url: str, certificate: Path) -> None:
    call = {"id": 1, "method": "aria2.tellStopped", "params": [f"token:{site.token}", 0, 10]}
    async with trusting(certificate) as client:
        async with client.get(f"{url}/tasks") as response:
            assert response.status == 401
        async with client.post(f"{url}/jsonrpc", json=call | {"params": [0, 10]}) as response:
            assert "error" in await response.json(content_type=None)

        async with client.post(f"{url}/jsonrpc", json=call) as response:
            assert len((await response.json(content_type=None))["result"]) == 1
        async with client.ws_connect(f"{url}/jsonrpc") as rpc:
            await rpc.send_json(call)
            assert len((await rpc.receive_json())["result"]) == 1
        bearer = {"Authorization": f"Bearer {site.token}"}
        async with asyncio.timeout(guard(10)), client.get(f"{url}/events", headers=bearer) as response:
            await response.content.readuntil(b"event: hello")
        async with client.post(f"{url}/tasks/{site.task}/share", json={}, headers=bearer) as response:
            link = (await response.json())["url"]
        assert link.startswith(f"{url}/")
        async with client.get(link) as response:
            assert await response.read() == CONTENT


async def check_command_line(site: Site, url: str, certificate: Path) -> None:
    untrusted = await ariacluster("status", url=url)
    assert untrusted.code and "SSL_CERT_FILE" in untrusted.err
    shared = await ariacluster("share", site.task, url=url, environ={"SSL_CERT_FILE": str(certificate)})
    assert url.replace("127.0.0.1", NAMES[0]) in shared.out, shared.err
    assert local_nodes.owner_access(url) == (f"http://{site.node.address}", site.node.token)
    async with NodeClient(f"http://{site.node.address}", token=site.token) as client:
        assert node_urls(url, await client.nodes()) == [url, url.replace("127.0.0.1", NAMES[0])]


def with_ports(recipe: str, node: Node, https_port: int) -> str:
    actual = {"8000": str(node.port), "8080": str(node.ui_port), "443": f"127.0.0.1:{https_port}"}
    return re.sub(r"\b(8000|8080|443)\b", lambda found: actual[found[0]], recipe)


@pytest.mark.parametrize("path", ["", "/aria"])
async def test_nginx_recipe(site: Site, tmp_path: Path, path: str) -> None:
    port, certificate = ports.free_port(), tmp_path / "ariacluster.pem"
    own_certificate(certificate, *NAMES)
    recipe, location = blocks_of(REFERENCE, "nginx")
    if path:
        recipe = recipe.partition("location /")[0] + location + "}"
    recipe = re.sub("/etc/ssl(/private)?", str(tmp_path), with_ports(recipe, site.node, port))
    folders = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (tmp_path / "nginx.conf").write_text(
        f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {folders} {recipe} }}"
    )
    command = [nginx.find_program(), "-e", "stderr", "-p", str(tmp_path), "-c", "nginx.conf"]
    async with processes.running(command, tmp_path) as proxy:
        await proxy.wait_until(lambda: ports.listens(port), "nginx listens")
        await check_web_app(site, f"https://{NAMES[0]}:{port}{path}", certificate)
        if not path:
            await check_api(site, f"https://{NAMES[1]}:{port}", certificate)


@pytest.mark.skipif(not shutil.which("caddy"), reason="no Caddy on this machine: apt-get install caddy")
async def test_caddy_recipe(site: Site, tmp_path: Path) -> None:
    port = ports.free_ports(2)
    # These global options keep Caddy on loopback, with a CA of its own in place of Let's Encrypt.
    options = f"""{{
        admin off
        local_certs
        skip_install_trust
        auto_https disable_redirects
        default_bind 127.0.0.1
        https_port {port}
        http_port {port + 1}
    }}
    """
    [recipe] = blocks_of(GUIDE, "caddyfile")
    (tmp_path / "Caddyfile").write_text(options + with_ports(recipe, site.node, port))
    env = dict.fromkeys(("HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(tmp_path))
    root = tmp_path / "caddy/pki/authorities/local/root.crt"

    async def has_certificates() -> bool:
        return all([await presents(root, port, name) for name in NAMES])

    async with processes.running(["caddy", "run"], tmp_path, env=env, cwd=tmp_path) as proxy:
        await proxy.wait_until(has_certificates, "Caddy has its certificates")
        await check_web_app(site, f"https://{NAMES[0]}:{port}", root)
        await check_api(site, f"https://{NAMES[1]}:{port}", root)


async def presents(certificate: Path, port: int, name: str = NAMES[0]) -> bool:
    """Return whether a new connection succeeds for a client that trusts only `certificate`."""
    try:
        async with trusting(certificate) as client, client.get(f"https://{name}:{port}/healthz"):
            return True
    except OSError:
        return False


async def test_node_serves_https_and_follows_its_certificate(tmp_path: Path) -> None:
    old, new, cert, key = (tmp_path / name for name in ("old.pem", "new.pem", "live.pem", "live.key"))
    own_certificate(old, *NAMES)
    own_certificate(new, *NAMES)
    shutil.copy(old, cert)
    shutil.copy(old.with_suffix(".key"), key)
    port = ports.free_port()
    async with locked_site(tmp_path, f"--tls-cert={cert}", f"--tls-key={key}", f"--tls-port={port}") as site:
        node = site.node
        api, web_app = f"https://{NAMES[0]}:{port}", f"https://{NAMES[0]}:{node.ui_port}"
        await node.process.wait_for_text(api)

        shutil.copy(new, cert)  # the web app starts in the middle of a renewal
        assert await presents(old, node.ui_port)
        await node.process.wait_for_text("does not belong to the certificate")
        assert await presents(old, port)
        await node.process.wait_for_text("certificate not loaded")
        shutil.copy(new.with_suffix(".key"), key)

        await check_web_app(site, web_app, new)
        await check_api(site, api, new)
        async with trusting(new) as browser:
            for url in (api, f"http://{node.address}", web_app.replace("https", "http")):
                async with browser.get(url, allow_redirects=False) as response:
                    assert response.headers["Location"].rstrip("/") == web_app

        await check_command_line(site, f"https://127.0.0.1:{port}", new)

        silent = [await asyncio.open_connection("127.0.0.1", node.ui_port) for _ in range(MAX_SILENT_CONNECTIONS + 1)]
        try:
            assert await asyncio.wait_for(silent[0][0].read(), guard(5)) == b"", "the limits apply before the handshake"
        finally:
            for _, writer in silent:
                writer.close()
        assert "Traceback" not in await node.process.text()
    assert not list(node.data.rglob("https.pem"))
