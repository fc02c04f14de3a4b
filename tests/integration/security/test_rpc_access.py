"""Access to aria2's RPC, the budget of a request, and the trust of a node on loopback."""

import asyncio
import base64
import itertools
import json
import socket
import time
import xmlrpc.client
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import psutil
import pytest
from aiohttp import web

from tests.support import nodes, ports
from tests.support.nodes import Node
from tests.support.servers import serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration

MIB = 1024 * 1024
ADD = {"id": 1, "method": "aria2.addUri", "params": [["http://192.0.2.1/planted"], {"pause": "true"}]}
VERSION = {"id": 1, "method": "aria2.getVersion"}


def multicall(*calls: dict[str, Any]) -> dict[str, Any]:
    inner = [{"methodName": call["method"], "params": call.get("params", [])} for call in calls]
    return {"id": 1, "method": "system.multicall", "params": [inner]}


def query_of(request: Any) -> dict[str, str]:
    return {"params": base64.b64encode(json.dumps(request, separators=(",", ":")).encode()).decode()}


def session_from(address: str) -> aiohttp.ClientSession:
    """Return a session that opens a new connection from this address for each request."""
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(local_addr=(address, 0), force_close=True))


async def send(session: aiohttp.ClientSession, address: str, transport: str, request: Any) -> bytes:
    url = f"http://{address}/jsonrpc"
    if transport == "socket":
        async with session.ws_connect(url, max_msg_size=0) as connection:
            await connection.send_json(request)
            return (await connection.receive_str()).encode()
    if transport == "xml":
        body = xmlrpc.client.dumps(tuple(request["params"]), request["method"]).encode()
        sending = session.post(f"http://{address}/rpc", data=body)
    elif transport == "jsonp":
        sending = session.get(url, params=query_of(request) | {"jsoncallback": "f"})
    else:
        sending = session.post(url, json=request)
    async with sending as response:
        return await response.read()


@asynccontextmanager
async def redirecting() -> AsyncIterator[str]:
    """Redirect `/HEX/file` to the URL in hex, with the same method."""

    async def redirect(request: web.Request) -> web.Response:
        return web.Response(status=307, headers={"Location": bytes.fromhex(request.match_info["to"]).decode()})

    app = web.Application()
    app.router.add_route("*", "/{to}/file", redirect)
    async with serving.served(app) as runner:
        yield f"http://127.0.0.1:{serving.port_of(runner)}"


async def planted(node: Node) -> int:
    return sum(task["name"] == "planted" for task in (await node.get("/tasks"))[1])


@pytest.mark.own_access
async def test_get_changes_nothing_without_a_token(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster, redirecting() as evil, aiohttp.ClientSession() as session:
        [node] = cluster.nodes
        url = f"http://{node.address}/jsonrpc"
        for method in ("GET", "HEAD"):
            for request in (ADD, [ADD], multicall(ADD), [multicall(ADD)]):
                for extra in ({}, {"jsoncallback": "f"}):
                    async with session.request(method, url, params=query_of(request) | extra):
                        pass
        link = f"{url}?params={query_of(ADD)['params'].replace('+', '%2B')}"
        tasks: list[dict[str, Any]] = [
            {"url": f"{evil}/{link.encode().hex()}/file"},
            {"url": f"{evil}/{link.encode().hex()}/file", "headers": ["Origin: http://localhost"]},
            {"url": link, "headers": ["origin: chrome-extension://a"]},
            {"url": link, "options": {"header": f"Origin: http://{node.address}"}},
        ]
        ids = [(await node.post("/tasks", task | {"force": True, "max_attempts": 1}))[1]["id"] for task in tasks]
        await cluster.finished(ids)
        assert await planted(node) == 0

        page = {"Origin": "http://localhost:8081"}
        async with session.get(url, params=query_of(ADD), headers=page):
            assert await planted(node) == 0
        with_token = ADD | {"params": [f"token:{node.token}", [f"{evil}/planted"], {"pause": "true"}]}
        async with session.get(url, params=query_of(with_token), headers=page):
            assert await planted(node) == 1, "AriaNg can use GET"


async def test_webhook_cannot_redirect_to_a_node(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster, redirecting() as evil:
        [node] = cluster.nodes
        _, task = await node.post("/tasks", {"url": "http://192.0.2.1/file", "paused": True})
        target = f"http://{node.address}/tasks/{task['id']}/cancel"
        link = f"{evil}/{target.encode().hex()}/file"
        notify = f"{link} {link.replace('http', 'json')} {target}"
        assert (await node.call("PATCH", "/settings", {"notify": notify}))[0] == 200
        await node.post("/notifications/test")
        assert (await node.get(f"/tasks/{task['id']}"))[1]["status"] == "paused"


async def test_rpc_port_serves_only_the_rpc(tmp_path: Path) -> None:
    port = ports.free_port()
    async with (
        nodes.cluster(tmp_path, 1, arguments=["--rpc-port", str(port)]) as cluster,
        aiohttp.ClientSession() as session,
    ):
        call = VERSION | {"params": [f"token:{cluster.nodes[0].token}"]}
        for request in (
            "GET /tasks",
            "GET /",
            "GET /events",
            "GET /livez",
            "POST /peers/join",
            "PUT /tasks",
            "GET /rpc/x",
        ):
            method, path = request.split()
            async with session.request(method, f"http://127.0.0.1:{port}{path}", allow_redirects=False) as response:
                assert response.status == 404, request
        for transport in ("post", "jsonp", "socket", "xml"):
            assert b"enabledFeatures" in await send(session, f"127.0.0.1:{port}", transport, call)


async def test_wrong_secrets_of_all_new_addresses_count_together(tmp_path: Path) -> None:
    def call(secret: str) -> dict[str, Any]:
        return VERSION | {"params": [f"token:{secret}"]}

    port = ports.free_port()
    async with (
        nodes.cluster(tmp_path, 1, arguments=["--rpc-secret", "hidden", "--rpc-port", str(port)]) as cluster,
        session_from("127.0.0.2") as guesser,
        session_from("127.0.0.3") as batcher,
        session_from("127.0.0.1") as owner,
    ):
        [node] = cluster.nodes
        ways = [
            (address, how)
            for address in (node.address, f"127.0.0.1:{port}")
            for how in ("post", "jsonp", "socket", "xml")
        ]
        assert b"enabledFeatures" in await send(owner, node.address, "post", call("hidden"))
        started, numbers, checked = time.monotonic(), itertools.count(), 0

        async def six_are_checked() -> bool:
            nonlocal checked
            answers = await asyncio.gather(*(send(guesser, *way, call(f"guess {next(numbers)}")) for way in ways))
            checked += sum(b"Unauthorized" in answer for answer in answers)
            return checked >= 6

        await until(six_are_checked, "the delay has grown to eight seconds")
        assert checked == 6 and time.monotonic() - started >= 1 + 2 + 4
        guesses = [call("a"), call("b"), multicall(*map(call, "cdefg"), call("hidden")), call("hidden")]
        assert b"enabledFeatures" not in await send(batcher, node.address, "post", guesses)
        for way in ways:
            assert b"enabledFeatures" not in await send(guesser, *way, call("hidden")), "it is not even compared"
            assert b"enabledFeatures" in await send(owner, *way, call("hidden"))
        await node.process.wait_for_text("short RPC secret")


async def test_request_has_one_budget(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster, aiohttp.ClientSession() as session:
        [node] = cluster.nodes
        session.headers["Authorization"] = f"Bearer {node.token}"  # Even the local user needs it for a GET.
        tasks = [{"url": f"http://192.0.2.1/{'x' * 7_000}/{n}", "paused": True} for n in range(100)]
        assert (await node.post("/tasks/batch", {"tasks": tasks}))[0] < 300
        listing = {"id": 1, "method": "aria2.tellWaiting", "params": [0, 1000]}
        many = multicall(*[listing] * 60, ADD)
        requests: list[tuple[str, Any]] = [(how, many) for how in ("post", "jsonp", "socket", "xml")]
        requests += [("post", [*[listing] * 60, ADD]), ("socket", [*[multicall(*[listing] * 10)] * 6, ADD])]
        for transport, request in requests:
            answer = await send(session, node.address, transport, request)
            assert 15 * MIB < len(answer) <= 16 * MIB, transport
            assert b"too large" in answer[-300:]
            assert xmlrpc.client.loads(answer) if transport == "xml" else json.loads(answer.strip(b"f()"))
        for request in ([ADD] * 10_001, multicall(*[ADD] * 10_001)):
            assert "error" in json.loads(await send(session, node.address, "socket", request))
        assert (await node.get("/tasks?q=planted"))[1] == [], "calls beyond the budget don't run"

        before = psutil.Process(node.process.pid).memory_info().rss
        async with AsyncExitStack() as idle:
            for _ in range(12):
                await send(await idle.enter_async_context(aiohttp.ClientSession()), node.address, "post", many)
            grown = psutil.Process(node.process.pid).memory_info().rss - before
        assert grown < 100 * MIB, "idle connections keep no response"


@pytest.mark.own_access
async def test_node_on_loopback_trusts_nothing_from_the_network(tmp_path: Path) -> None:
    node = Node("nas", tmp_path, "loopback")
    node.ui_port = ports.free_port()
    await node.start("--no-mdns", "--allow-host", "listed.example")

    async def status_of(url: str, **headers: str) -> int:
        if url.startswith("ws"):
            try:
                async with session.ws_connect(url, headers=headers):
                    return 200
            except aiohttp.WSServerHandshakeError as error:
                return error.status
        async with session.get(url, headers=headers) as response:
            return response.status

    async def rpc_answers(**headers: str) -> list[bool]:
        """Return whether a call without a token has a result, by POST and on a WebSocket."""
        async with aiohttp.ClientSession(headers=headers) as page:
            return [b"enabledFeatures" in await send(page, node.address, how, VERSION) for how in ("post", "socket")]

    own = ["localhost:81", "127.0.0.1", "[::1]:81", "listed.example"]
    foreign = ["evil.local", "free-wifi", "192.168.1.1", "[fd00::1]", "0.0.0.0", "nas", "nas.local", "localhost.lan",
               "localhost.", "listed", "listed.local", socket.gethostname() + ".local"]  # fmt: skip
    state = f"http://127.0.0.1:{node.ui_port}/ui/state"
    others = [f"http://{node.address}/tasks", f"ws://{node.address}/events", state]
    others.append(f"ws://127.0.0.1:{node.ui_port}/_nicegui_ws/socket.io/?EIO=4&transport=websocket")
    try:
        await node.ready()
        async with aiohttp.ClientSession(headers={"Authorization": f"Bearer {node.token}"}) as session:
            for name in own + foreign:
                assert await rpc_answers(Origin=f"http://{name}") == [False, False], name
                is_localhost = name in own and name != "listed.example"
                assert await rpc_answers(Host=name, Origin=f"http://{name}") == [is_localhost] * 2, name
                statuses = [await status_of(url, Host=name, Origin=f"http://{name}") for url in others]
                statuses += [await status_of(state, Host=name), await status_of(state, **{"X-Forwarded-Host": name})]
                assert set(statuses) == {200 if name in own else 403}, (name, statuses)
            assert await rpc_answers(Origin="moz-extension://a") == [True, True]
    finally:
        await node.stop()
