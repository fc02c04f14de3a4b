"""Call every route, RPC method and WebSocket on every port of a locked node, with every kind of credential.

The routes and methods come from the node, and the rights from the tables here. So a new route is expected to need `admin`.
"""

import asyncio
import base64
import json
import re
import xmlrpc.client
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
import pytest_asyncio

from ariacluster.client.client import NodeClient
from ariacluster.protocol import routes
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.doctor.other_nodes import NodeApi
from tests.support import nodes, ports
from tests.support.cli import ariacluster
from tests.support.fakes.site import FakeSite, SiteNode
from tests.support.locked import PASSWORD
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.servers.certificates import own_certificate
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access, pytest.mark.asyncio(loop_scope="module")]

RPC = {"GET /jsonrpc", "POST /jsonrpc", "OPTIONS /jsonrpc", "POST /rpc"}
PUBLIC = RPC | {
    "GET /", "GET /livez", "GET /readyz", "GET /access", "POST /login", "GET /share/{token}/{name}", "GET /openapi.json",
    "GET /docs", "GET /docs/page.js", "GET /docs/page.css", "POST /peers/nodes", "POST /peers/way-back",
    "POST /peers/removal",
}  # fmt: skip
READ = PUBLIC | {
    "GET /status", "GET /cluster", "GET /nodes", "GET /nodes/{id}", "GET /workers", "GET /workers/{id}", "GET /events",
    "GET /history", "GET /statistics", "GET /statistics/speeds",
    "GET /metrics", "GET /tasks", "GET /tasks/{id}", "GET /tasks/{id}/live", "GET /tasks/{id}/files",
}  # fmt: skip
MIRROR = {"GET /hf/{path}", "POST /hf/{path}"}
"""They treat a token that only reads like none, because the setting `public_mirror` lets both in."""
DOWNLOADS = READ | MIRROR | {
    "POST /tasks", "POST /tasks/batch", "POST /tasks/bulk", "POST /tasks/import", "PATCH /tasks/{id}", "DELETE /tasks/{id}",
    "GET /tasks/{id}/files/{index}", "GET /tasks/{id}/archive", "POST /tasks/{id}/copy",
    "DELETE /tasks/{id}/copies/{node}",
    "POST /tasks/{id}/share", "DELETE /tasks/{id}/share", "POST /tasks/{id}/move", "POST /tasks/{id}/relink",
    "POST /tasks/{id}/keep", "POST /tasks/{id}/trust", "POST /tasks/{id}/{action}", "GET /clients",
    "GET /groups/hub", "POST /groups", "POST /groups/preview", "POST /groups/{id}/sync",
}  # fmt: skip
REGISTRY = {
    "GET /v2/{owner}/{name}/manifests/{tag}", "GET /v2/{owner}/{name}/blobs/{digest}",
    "GET /hf/v2/{owner}/{name}/manifests/{tag}",
}  # fmt: skip
"""They refuse strangers with 403, because Ollama doesn't print the reason for a 401."""
OWNER_ONLY = {"GET /cluster/lock", "POST /cluster/lock"}

PUBLIC_METHODS = {"system.listMethods", "system.listNotifications"}
READ_PREFIXES = ("aria2.get", "aria2.tell", "system.")
ADMIN_METHODS = {"aria2.changeGlobalOption"}

STRANGERS = ("nothing", "guessed", "revoked", "old session", "cluster key")
ADMINS = ("admin", "session", "owner")
CALLERS = (*STRANGERS, "rpc secret", "read", "downloads", *ADMINS)

RPC_SECRET = "only-for-the-rpc-of-aria2"


class Locked(NamedTuple):
    """`urls` by the name of the port, and `secrets` by caller."""

    node: Node
    urls: dict[str, str]
    secrets: dict[str, str]

    def session(self, caller: str = "nothing") -> aiohttp.ClientSession:
        headers = {"Authorization": f"Bearer {self.secrets[caller]}"} if self.secrets[caller] else {}
        return aiohttp.ClientSession(headers=headers, connector=aiohttp.TCPConnector(ssl=False))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def locked(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Locked]:
    work, rpc_port, tls_port = tmp_path_factory.mktemp("scopes"), ports.free_ports(1), ports.free_ports(1)
    await asyncio.to_thread(own_certificate, work / "tls.pem")
    (work / "password").write_text(f"{PASSWORD}\n")
    node = Node("node", work, "scopes")
    await node.start(
        "--no-mdns", "--no-allow-local", f"--rpc-port={rpc_port}", f"--rpc-secret={RPC_SECRET}",
        f"--tls-port={tls_port}", f"--tls-cert={work}/tls.pem", f"--tls-key={work}/tls.key",
    )  # fmt: skip
    urls = {
        "api": f"http://{node.address}",
        "rpc": f"http://127.0.0.1:{rpc_port}",
        "https": f"https://127.0.0.1:{tls_port}",
    }
    try:
        await node.ready()
        ran = await ariacluster("cluster", "lock", "--yes", f"--password-file={work}/password", url=node.address)
        assert ran.code == 0, ran.err
        [key] = re.findall(r'"key": "(\w+)"', (node.data / "membership.json").read_text())
        secrets = {
            "nothing": "",
            "guessed": "0" * 64,
            "cluster key": key,
            "rpc secret": RPC_SECRET,
            "owner": node.token,
        }
        async with NodeClient(urls["api"], as_owner=True) as owner:
            secrets["read"] = (await owner.create_token("read", "read")).token
            secrets["downloads"] = (await owner.create_token("downloads")).token
            secrets["admin"] = (await owner.create_token("admin", "admin")).token
            secrets["revoked"] = (await owner.create_token("revoked", "admin")).token
            await owner.revoke_token("revoked")
            secrets["old session"] = (await owner.login(PASSWORD)).session
            await owner.change_password(PASSWORD, old_password=None)
            secrets["session"] = (await owner.login(PASSWORD)).session
        yield Locked(node, urls, secrets)
    finally:
        await node.stop()


@cache
def all_routes() -> list[str]:
    router = SiteNode(FakeSite(), "any").create_app().router
    return [f"{route.method} {route.resource.canonical}" for route in router.routes() if route.resource]


def refusals(route: str, caller: str) -> set[int]:
    """Return the statuses with which the route may refuse the caller; none if it must let the caller in."""
    route = route.replace("HEAD ", "GET ")
    if route in PUBLIC:
        return set()
    if " /peers/" in route:
        return {401, 403}
    if route in REGISTRY:
        return set() if caller in ("downloads", *ADMINS) else {403}
    if caller == "read":
        return set() if route in READ else {401} if route in MIRROR else {403}
    if caller == "downloads":
        return set() if route in DOWNLOADS else {403}
    if caller in ADMINS:
        return {403} if route in OWNER_ONLY and caller != "owner" else set()
    return {401}


async def test_tables_and_openapi_document_agree_with_the_router(locked: Locked) -> None:
    assert set(all_routes()) > DOWNLOADS | OWNER_ONLY | REGISTRY
    for path, operations in (await locked.node.get(routes.OPENAPI))[1]["paths"].items():
        for method, operation in operations.items():
            route = re.sub(f"/({'|'.join(routes.TASK_ACTIONS)})$", "/{action}", f"{method.upper()} {path}")
            scope = "read" if route in READ else "downloads" if route in DOWNLOADS else "admin"
            expected = [] if route in PUBLIC else [{"token": [scope]}]
            assert operation["security"][:1] == expected, route


@pytest.mark.parametrize("caller", CALLERS)
async def test_every_route_needs_its_scope(locked: Locked, caller: str) -> None:
    wrong = []
    async with locked.session(caller) as session:
        for route in all_routes():
            if route == "DELETE /cluster/lock" and caller in ADMINS:
                continue  # it would remove the password
            if route == "POST /logout" and caller == "session":
                continue  # it would end the session
            # The node refuses Ollama's library itself, and would ask the real hub for any other owner.
            method, path = re.sub(r"\{\w+\}", "1" * 16, route.replace("{owner}", "library")).split()
            for port, url in locked.urls.items():
                async with session.request(method, url + path, allow_redirects=False) as response:
                    status = response.status
                is_served = port != "rpc" or route.replace("HEAD ", "GET ") in RPC
                expected = refusals(route, caller) if is_served else {403, 404} if "/peers/" in path else {404}
                if status not in expected if expected else status in (401, 403):
                    wrong.append((port, route, status))
    assert not wrong


async def test_every_route_refuses_a_stranger_without_a_password_too(tmp_path: Path) -> None:
    wrong = []
    async with nodes.cluster(tmp_path, 1) as cluster, aiohttp.ClientSession() as session:
        [node] = cluster.nodes
        assert (await node.get(routes.TOKENS))[0] == 200, "the local user needs no token"
        for headers in ({"X-Forwarded-For": "127.0.0.2"}, {"Authorization": f"Bearer {'0' * 64}"}):
            for route in all_routes():
                method, path = re.sub(r"\{\w+\}", "1" * 16, route.replace("{owner}", "library")).split()
                url = f"http://{node.address}{path}"
                async with session.request(method, url, headers=headers, allow_redirects=False) as response:
                    status, expected = response.status, refusals(route, "nothing")
                if "/peers/" in path and "X-Forwarded-For" in headers:
                    expected = expected or {403}  # Nodes never talk through a proxy.
                if status not in expected if expected else status in (401, 403):
                    wrong.append((headers, route, status))
    assert not wrong


async def test_logout_ends_only_its_own_session(locked: Locked) -> None:
    _, login = await locked.node.post(routes.LOGIN, {"password": PASSWORD})
    own, other = ({"Authorization": f"Bearer {secret}"} for secret in (login["session"], locked.secrets["session"]))
    assert (await locked.node.call("POST", routes.LOGOUT, None, own))[0] == 200
    assert [(await locked.node.call("GET", routes.TASKS, None, headers))[0] for headers in (own, other)] == [401, 200]


@pytest.mark.parametrize("caller", CALLERS)
async def test_every_websocket_needs_its_scope(locked: Locked, caller: str) -> None:
    opened = set()
    async with locked.session(caller) as session:
        for path in (route.split()[1] for route in all_routes() if route.startswith("GET /") and route != "GET /"):
            for port, url in locked.urls.items():
                with suppress(aiohttp.WSServerHandshakeError):
                    async with session.ws_connect(url + re.sub(r"\{\w+\}", "1", path.replace("{owner}", "library"))):
                        opened.add((port, path))
    events = {("api", routes.EVENTS), ("https", routes.EVENTS)} if caller in ("read", "downloads", *ADMINS) else set()
    assert opened == events | {(port, routes.JSON_RPC) for port in locked.urls}


async def call_in_every_way(
    session: aiohttp.ClientSession, url: str, calls: list[tuple[str, list[Any]]]
) -> AsyncIterator[tuple[str, str]]:
    """Yield the method and the text of each response."""
    async with session.ws_connect(url + routes.JSON_RPC) as socket:
        for method, parameters in calls:
            call = {"id": 1, "method": method, "params": parameters}
            multicall = {
                "id": 1,
                "method": "system.multicall",
                "params": [[{"methodName": method, "params": parameters}]],
            }
            for message in (call, [call], multicall):
                await socket.send_json(message)
                yield method, await socket.receive_str()
            query = {"id": "1", "method": method, "params": base64.b64encode(json.dumps(parameters).encode()).decode()}
            async with session.get(url + routes.JSON_RPC, params=query) as response:
                yield method, await response.text()
            for path, body in (
                (routes.JSON_RPC, json.dumps(call)),
                (routes.XML_RPC, xmlrpc.client.dumps(tuple(parameters), method)),
            ):
                async with session.post(url + path, data=body) as response:
                    yield method, await response.text()


# The secret comes first, because the strangers use up the guesses of this address. Tokens must work after that.
@pytest.mark.parametrize("caller", ["rpc secret", "nothing", "revoked", "read", "downloads", "admin"])
async def test_every_rpc_method_needs_its_scope(locked: Locked, caller: str) -> None:
    _, listed = await locked.node.post(routes.JSON_RPC, {"id": 1, "method": "system.listMethods"})
    methods = set(listed["result"]) - {"system.multicall"}
    refused = methods - PUBLIC_METHODS if caller in STRANGERS else ADMIN_METHODS if caller == "downloads" else set()
    if caller == "read":
        refused = {method for method in methods if not method.startswith(READ_PREFIXES)}
    parameters: list[Any] = [f"token:{locked.secrets[caller]}", {}] if locked.secrets[caller] else [{}]
    async with locked.session() as session:
        for url in locked.urls.values():
            async for method, text in call_in_every_way(session, url, [(method, parameters) for method in methods]):
                is_refused = bool(
                    re.search("Unauthorized|Too many wrong secrets|needs an admin token|only reads lists", text)
                )
                assert is_refused == (method in refused), (url, method, text)


async def test_command_line_needs_nothing_on_the_machine_and_a_token_elsewhere(locked: Locked, tmp_path: Path) -> None:
    run, elsewhere = partial(ariacluster, url=f"localhost:{locked.node.port}"), {"XDG_RUNTIME_DIR": str(tmp_path)}
    found = await run("token", "list", environ=elsewhere | {"ARIACLUSTER_DATA": str(locked.node.data)})
    assert found.code == 0, found.err
    assert (locked.node.data / "owner-token").stat().st_mode & 0o777 == 0o600
    async with origin.serving() as server:
        added = await run("add", "--watch", server.url("/bytes/1000/film"))
        assert added.code == 0, added.err
    refused = await run("ls", environ=elsewhere)
    assert refused.code == 1
    assert "ariacluster allow" in refused.err
    assert "film" in (await run("ls", environ=elsewhere | {"ARIACLUSTER_TOKEN": locked.secrets["downloads"]})).out


async def test_no_bearer_token_permits_links_to_this_machine(locked: Locked) -> None:
    async with origin.serving() as server:
        for caller in ADMINS:
            async with NodeClient(locked.urls["api"], token=locked.secrets[caller]) as client:
                await client.submit(TaskCreate(url=server.url(f"/bytes/6/{caller}")))
        async with NodeClient(locked.urls["api"], as_owner=True) as owner:

            async def have_failed() -> bool:
                return (await owner.page(states=["failed"])).total == len(ADMINS)

            await until(have_failed, "the links are refused")
        assert not server.seen


async def test_doctor_checks_as_much_as_it_may(locked: Locked, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with NodeApi() as api:
        assert (await api.status(locked.node.address)).status.cluster.members == 1
        monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
        status = (await api.status(locked.node.address)).status
    assert (status.locked_out, status.node.name) == (True, "node")
