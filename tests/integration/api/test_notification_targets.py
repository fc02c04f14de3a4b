"""Notification targets get exactly their own URL and no login of the node's owner, and can't fill the node's memory."""

import asyncio
import base64
import contextlib
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.nodes import Node

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"

FLOOD_BYTES = 200_000_000


@dataclass
class Target:
    """A server that sends `answers` in turn. The last one is followed by `flood`, again and again."""

    answers: list[bytes]
    flood: bytes = b""
    speaks_first: bool = False
    address: str = ""
    sent: int = 0
    requests: list[tuple[str, bytes]] = field(default_factory=list)

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            if not self.speaks_first:
                head = (await reader.readuntil(b"\r\n\r\n")).decode()
                length = head.lower().partition("content-length:")[2].partition("\r")[0]
                self.requests.append((head, await reader.readexactly(int(length or 0))))
            writer.write(self.answers.pop(0) if len(self.answers) > 1 else self.answers[0])
            while self.flood and self.sent < FLOOD_BYTES:
                writer.write(self.flood)
                await writer.drain()
                self.sent += len(self.flood)

    @contextlib.asynccontextmanager
    async def serving(self) -> AsyncIterator[Target]:
        async with await asyncio.start_server(self.handle, "127.0.0.1") as server:
            self.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            yield self


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def proxy() -> AsyncIterator[Target]:
    async with Target([OK]).serving() as target:
        yield target


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory, proxy: Target) -> AsyncIterator[Node]:
    home = tmp_path_factory.mktemp("home")
    (home / ".netrc").write_text("default login owner password word\n")
    env = {"HOME": str(home), "NETRC": str(home / ".netrc"), "AWS_SECRET_ACCESS_KEY": "word"}
    env |= {"http_proxy": f"http://node:word@{proxy.address}", "no_proxy": "127.0.0.1"}
    async with nodes.cluster(tmp_path_factory.mktemp("notify"), 1, env=env) as cluster:
        yield cluster.nodes[0]


async def notify(node: Node, *urls: str) -> int:
    status, settings = await node.call("PATCH", "/settings", {"notify": " ".join(urls)})
    assert status == 200, settings
    return (await node.post("/notifications/test"))[0]


def basic(login: str) -> str:
    return f"Basic {base64.b64encode(login.encode()).decode()}\r\n"


async def test_webhook_gets_its_url_as_given(node: Node) -> None:
    path = "/a%2fb/../%7Ehook//?token=a%2Bb+c&sig=1,2&method=DELETE&template=x&empty=&flag"
    moved = b"HTTP/1.1 307 Moved\r\nLocation: /next?a=%7e\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    async with Target([moved, OK]).serving() as target, Target([OK]).serving() as other:
        with_other_letters = f"http://{other.address}/büro/%7e?sig=a%2fb%3A"
        assert await notify(node, f"http://ada:p%40ss%E2%82%AC@{target.address}{path}", with_other_letters) == 200
    assert other.requests[0][0].startswith("POST /b%C3%BCro/%7e?sig=a%2fb%3A ")
    (head, body), (redirected, same_body) = target.requests
    assert head.startswith(f"POST {path} HTTP/1.1") and f"Authorization: {basic('ada:p@ss€')}" in head
    assert redirected.startswith("POST /next?a=%7e ") and same_body == body
    text = "This is a test. Notifications work."
    assert json.loads(body) == {
        "version": "1.0",
        "title": "Aria Cluster",
        "message": text,
        "attachments": [],
        "type": "info",
    }


async def test_targets_get_no_login_of_the_owner(node: Node) -> None:
    async with Target([OK]).serving() as target:
        urls = [f"{scheme}://{target.address}/token" for scheme in ("http", "json", "form", "ntfy", "gotify")]
        assert await notify(node, *urls) == 200
    assert [head for head, _ in target.requests if "authorization" in head.lower()] == []
    assert len(target.requests) == len(urls)


async def test_proxy_of_the_node_is_used(node: Node, proxy: Target) -> None:
    assert await notify(node, "http://hook.invalid/a?b=c", "json://hook.invalid/d") == 200
    assert [head.split()[1] for head, _ in proxy.requests] == ["http://hook.invalid/a?b=c", "http://hook.invalid/d"]
    assert all(f"Proxy-Authorization: {basic('node:word')}" in head for head, _ in proxy.requests)


async def test_aria2_gets_no_credentials_from_the_environment(node: Node) -> None:
    # The node has a proxy, so it runs the torrent that keeps it busy only if it is named.
    assert (await node.call("PATCH", "/settings", {"torrent_nodes": node.name}))[0] == 200
    async with node.keep_busy():
        environment = await asyncio.to_thread(psutil.Process.environ, await node.aria2c())
    assert environment["HOME"] == "/dev/null"
    assert not {"NETRC", "AWS_SECRET_ACCESS_KEY", "http_proxy"} & environment.keys()


async def test_endless_responses_are_not_read(node: Node) -> None:
    endless, block = b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n", bytes(65_536)
    async with (
        Target([endless], block).serving() as webhook,
        Target([endless], block).serving() as service,
        Target([b""], (b"220-" + 4_000 * b"x" + b"\r\n") * 16, speaks_first=True).serving() as mail,
    ):
        assert await notify(node, f"http://{webhook.address}/", f"ntfy://{service.address}/topic") == 200
        assert await notify(node, f"mailto://{mail.address}?from=a@example.org&to=b@example.org") == 409
    assert max(webhook.sent, service.sent, mail.sent) < FLOOD_BYTES / 4, "no more than the buffers of the sockets"


@pytest.mark.parametrize("scheme", ["http", "json"])
async def test_redirect_of_a_target_gives_the_node_no_orders(node: Node, scheme: str) -> None:
    _, task = await node.post("/tasks", {"url": f"http://origin.invalid/{scheme}", "paused": True})
    location = f"http://{node.address}/tasks/{task['id']}/cancel"
    moved = f"HTTP/1.1 307 Moved\r\nLocation: {location}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    async with Target([moved.encode()]).serving() as target:
        status = await notify(node, f"{scheme}://{target.address}/hook")
    assert ((await node.get(f"/tasks/{task['id']}"))[1]["status"], status) == ("paused", 409)


@pytest.mark.slow
async def test_proxy_on_this_machine_is_used_for_other_machines_only(tmp_path: Path) -> None:
    async with Target([OK]).serving() as proxy:
        env = {"http_proxy": f"http://{proxy.address}", "no_proxy": "127.0.0.1"}
        async with nodes.cluster(tmp_path, 1, env=env, arguments=["--no-allow-local"]) as cluster:
            [node] = cluster.nodes
            moved = b"HTTP/1.1 307 Moved\r\nLocation: http://localhost:9/\r\nContent-Length: 0\r\n\r\n"
            for scheme in ("http", "json"):
                assert await notify(node, f"{scheme}://hook.invalid/") == 200
                for local in ("127.0.0.2:9", proxy.address):
                    assert await notify(node, f"{scheme}://{local}/") == 409
                proxy.answers.insert(0, moved)
                assert await notify(node, f"{scheme}://hook.invalid/") == 409
    assert [head.split()[1] for head, _ in proxy.requests] == 4 * ["http://hook.invalid/"]
