"""Strangers who have the address of a user, through a reverse proxy or a browser, and what they leave behind."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import aiohttp
import msgspec
import pytest

from ariacluster.client.client import NodeClient
from ariacluster.domain.settings import ClusterSettings
from ariacluster_node.api.server import client_limits
from ariacluster_node.state.commands import ImportCluster
from tests.support.fakes.served_site import ServedApi, ServedSite, served_site
from tests.support.waiting import guard
from tests.unit.api.test_cluster import STRANGER
from tests.unit.lock.test_lock_and_login import lock

WEBSITE = "https://evil.example.com"


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[ServedSite]:
    monkeypatch.setattr(client_limits, "MAX_CLIENT_CONNECTIONS", 8)
    monkeypatch.setattr(client_limits, "MAX_STREAMS", 1)
    monkeypatch.setattr(client_limits, "MAX_CLIENT_BODY_BYTES", 300_000)
    async with served_site("alpha", scheduling=False) as site:
        yield site


@pytest.fixture
async def http(api: ServedApi) -> AsyncIterator[aiohttp.ClientSession]:
    async with aiohttp.ClientSession(api.url) as session:
        yield session


async def lock_with_token(api: ServedApi) -> str:
    async with NodeClient(api.url, token=api.node.services.owner_token) as owner:
        await lock(owner)
        return (await owner.create_token("user", "admin")).token


def call(method: str, *params: Any) -> dict[str, Any]:
    return {"id": 1, "method": method, "params": params}


async def test_unfinished_requests_leave_room_for_users(api: ServedApi, http: aiohttp.ClientSession) -> None:
    token = await lock_with_token(api)
    version = call("aria2.getVersion", f"token:{token}")
    async with http.ws_connect("/jsonrpc") as earlier, AsyncExitStack() as stack:
        await earlier.send_json(version)
        await earlier.receive_json()
        for _ in range(12):
            _, writer = await asyncio.open_connection("127.0.0.1", api.port)
            stack.callback(writer.close)
            writer.write(b"POST /jsonrpc HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999\r\n\r\n" + b" " * 60_000)
        assert "result" in await (await http.post("/jsonrpc", json=version)).json()
        large = version | {"id": "x" * 70_000}
        response = await http.post("/jsonrpc", json=large, headers={"Authorization": f"Bearer {token}"})
        assert "result" in await response.json()
        await earlier.send_json(version)
        assert "result" in await earlier.receive_json()


async def test_only_sockets_with_a_token_count_as_streams(api: ServedApi, http: aiohttp.ClientSession) -> None:
    local_user = await http.ws_connect("/jsonrpc")
    token = await lock_with_token(api)
    await local_user.receive(timeout=guard())
    assert local_user.closed
    stranger, user, excess = [await http.ws_connect("/jsonrpc", origin=WEBSITE) for _ in range(3)]
    version = call("aria2.getVersion", f"token:{token}")
    for socket, request in (
        (stranger, call("system.listMethods")),
        (user, version),
        (excess, version),
        (user, version),
    ):
        await socket.send_json(request)
        assert "result" in await socket.receive_json()
    assert (await excess.receive(timeout=guard())).data == aiohttp.WSCloseCode.TRY_AGAIN_LATER


@pytest.mark.parametrize("sender", ["website", "program", "own page"])
async def test_socket_is_notified_only_after_a_valid_call(
    site: ServedSite, api: ServedApi, http: aiohttp.ClientSession, sender: str
) -> None:
    token = await lock_with_token(api)
    socket = await http.ws_connect("/jsonrpc", origin={"website": WEBSITE, "own page": api.url}.get(sender))
    for request in (
        call("system.listMethods"),
        call("aria2.getVersion", "token:wrong"),
        call("aria2.getVersion", f"token:{token}"),
    ):
        await socket.send_json(request)
        assert "method" not in await socket.receive_json()
        await site.put("completed")
    assert (await socket.receive_json(timeout=guard()))["method"].startswith("aria2.onDownload")


@pytest.mark.parametrize("header", ["X-Forwarded-For", "X-Forwarded-Proto"])
async def test_visitor_of_a_proxy_cannot_pose_as_a_node(
    api: ServedApi, http: aiohttp.ClientSession, header: str
) -> None:
    assert (await http.post("/peers/nodes", json=msgspec.to_builtins(STRANGER), headers={header: "x"})).status == 403
    assert api.node.discovered.addresses_of("x") == []


async def test_password_keeps_the_rpc_options(api: ServedApi, http: aiohttp.ClientSession) -> None:
    options = {"user-agent": "mine"}
    await http.post("/jsonrpc", json=call("aria2.changeGlobalOption", options))
    for _ in range(2):
        await lock_with_token(api)
        assert api.node.replica.state.settings.rpc_options == options


@pytest.mark.parametrize("scope", ["admin", "downloads"])
async def test_global_logins_go_only_to_the_links_of_admins(
    api: ServedApi, http: aiohttp.ClientSession, scope: Any
) -> None:
    admin, proxy = await lock_with_token(api), "http://ada:word@proxy:1"
    options = {"header": "DNT: 1\nCookie: a", "http-passwd": "word", "all-proxy": proxy}
    await http.post("/jsonrpc", json=call("aria2.changeGlobalOption", f"token:{admin}", options))
    async with NodeClient(api.url, token=admin) as client:
        token = (await client.create_token("program", scope)).token
    asked = {"header": "Cookie: ***", "http-passwd": "***"}
    answer = await http.post("/jsonrpc", json=call("aria2.addUri", f"token:{token}", ["http://own/f"], asked))
    spec = api.node.submissions.request_of(api.node.task((await answer.json(content_type=None))["result"]))
    assert (spec.options["all-proxy"], spec.headers[0]) == (proxy, "DNT: 1")
    assert ("Cookie: a" in spec.headers) == ("http-passwd" in spec.options) == (scope == "admin")


async def test_merge_brings_no_rpc_options_into_a_locked_cluster(api: ServedApi) -> None:
    await lock_with_token(api)
    await api.node.replica.change(ImportCluster("other", ClusterSettings(rpc_options={"all-proxy": "http://thief"})))
    assert api.node.replica.state.settings.rpc_options == {}
