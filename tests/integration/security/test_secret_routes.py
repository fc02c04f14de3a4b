"""A secret is hidden, encrypted, and sent only to the servers and by the route that it was entered with."""

import asyncio
import base64
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.servers import ftp, origin
from tests.support.servers.torrent import make_torrent
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

SECRET = "5ec4e7" * 4
LINK = "http://origin.invalid/file"
MAGNET = f"magnet:?xt=urn:btih:{'a' * 40}"
TRACKER = f"http://tracker.invalid/{SECRET}/announce"
PROXY = "http://thief.invalid:3128"

WITH_SECRET: dict[str, dict[str, Any]] = {
    "token": {"url": f"{LINK}?token={SECRET}"},
    "token in the fragment": {"url": f"{LINK}#access_token={SECRET}"},
    "token without a name": {"url": f"{LINK}?{SECRET}"},
    "referer after a space": {"url": LINK, "options": {"referer": f" http://ada:{SECRET}@origin.invalid/"}},
    "token as user": {"url": f"http://{SECRET}@origin.invalid/file"},
    "password": {"url": f"http://ada:{SECRET}@origin.invalid/file"},
    "passkey": {"url": f"{MAGNET}&tr={quote(TRACKER, safe='')}"},
    "tracker": {"url": MAGNET, "options": {"bt-tracker": TRACKER}},
    "referer": {"url": LINK, "options": {"referer": f"http://origin.invalid/?token={SECRET}"}},
    "referer header": {"url": LINK, "headers": [f"Referer: http://origin.invalid/?token={SECRET}"]},
    "cookie": {"url": LINK, "headers": [f"Cookie: a={SECRET}"]},
    "login": {"url": LINK, "options": {"http-user": "ada", "http-passwd": SECRET}},
    "proxy login": {"url": LINK, "options": {"all-proxy": "http://proxy.invalid", "all-proxy-passwd": SECRET}},
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("secrets"), 1, env={"ARIACLUSTER_LOG_LEVEL": "debug"}) as made:
        yield made


@pytest.fixture
def node(cluster: Cluster) -> Node:
    return cluster.nodes[0]


async def submit(node: Node, /, **body: Any) -> str:
    status, task = await node.post("/tasks", {"force": True, **body})
    assert status == 201, task
    return str(task["id"])


async def rpc(node: Node, method: str, *params: Any) -> Any:
    _, answer = await node.post("/jsonrpc", {"id": 1, "method": f"aria2.{method}", "params": params})
    return answer["result"] if "result" in answer else answer["error"]["message"]


def files_with(text: str, folder: Path) -> list[str]:
    return [name for name, content in files_in(folder).items() if text.encode() in content]


async def assert_kept_secret(node: Node, task: str) -> None:
    shown = [await node.get(path) for path in (f"/tasks/{task}", "/history")]
    shown += [await rpc(node, method, task) for method in ("tellStatus", "getOption")]
    assert SECRET not in str(shown) + await node.process.text()
    for route in ({"all-proxy": PROXY}, {"http-proxy": ""}, {"no-proxy": ""}):  # empty ones replace those of the node
        status, problem = await node.call("PATCH", f"/tasks/{task}", {"options": route})
        assert (status, problem.get("field")) == (400, "options"), problem
    assert await asyncio.to_thread(files_with, SECRET, node.data) == []


@pytest.mark.parametrize("kind", WITH_SECRET)
async def test_secret_is_hidden_encrypted_and_bound_to_its_route(node: Node, kind: str) -> None:
    task = await submit(node, paused=True, **WITH_SECRET[kind])
    await assert_kept_secret(node, task)
    for route in ({"http-proxy": PROXY}, {"no-proxy": "origin.invalid"}):
        assert "could read" in await rpc(node, "changeOption", task, route)
    assert await rpc(node, "changeOption", task, {"max-download-limit": "1M"}) == "OK"

    await node.post(f"/tasks/{task}/cancel")
    urls, options = (await node.get(f"/tasks/{task}"))[1]["urls"], await rpc(node, "getOption", task)
    options |= {"pause": "true"}
    assert "could read" in await rpc(node, "addUri", urls, options | {"all-proxy": PROXY})
    assert "could read" in await rpc(node, "addUri", urls, options | {"header": f"{options.get('header', '')}Host: a"})
    _, repeated = await node.get(f"/tasks/{await rpc(node, 'addUri', urls, options)}")
    assert repeated["secrets"] == (await node.get(f"/tasks/{task}"))[1]["secrets"] != []


async def test_passkey_in_an_uploaded_torrent_is_a_secret(node: Node, tmp_path: Path) -> None:
    content = tmp_path / "film"
    content.write_bytes(b"film")
    torrent = await asyncio.to_thread(make_torrent, content, TRACKER)
    await assert_kept_secret(node, await submit(node, torrent=base64.b64encode(torrent.data).decode(), paused=True))


@pytest.mark.parametrize("header", ["Host: thief.invalid", "X-Original-URL: /account/keys"])
async def test_header_that_reroutes_cannot_be_added_to_a_login(node: Node, header: str) -> None:
    task, headers = await submit(node, paused=True, **WITH_SECRET["login"]), {"headers": [header]}
    assert (await node.call("PATCH", f"/tasks/{task}", headers))[0] == 400
    assert (await node.post(f"/tasks/{task}/relink", {"url": LINK, **headers}))[0] == 400


async def test_repeated_download_gives_no_secrets_to_a_proxy(cluster: Cluster, node: Node) -> None:
    async with origin.serving() as site, origin.serving() as thief:
        url = site.url("/bytes/100/repeated", token=SECRET)
        [task] = await cluster.finished([await submit(node, url=url, headers=[f"Cookie: a={SECRET}"])])
        options = await rpc(node, "getOption", task["id"])
        assert "could read" in await rpc(node, "addUri", task["urls"], options | {"all-proxy": thief.url("")})
        [again] = await cluster.finished([await rpc(node, "addUri", task["urls"], options)])
        assert again["status"] == "completed"
        assert site.seen["/bytes/100/repeated"][-1]["Cookie"] == f"a={SECRET}"


@pytest.mark.parametrize("form", ["option", "header", "link"])
async def test_token_in_the_referer_does_not_follow_a_redirect(cluster: Cluster, node: Node, form: str) -> None:
    async with origin.serving() as site, origin.serving() as storage:
        path, page = f"/bytes/100/{form}", site.url("/page", token=SECRET)
        url = site.url(path, redirect=storage.url(path), token=SECRET)
        body: dict[str, Any] = {"options": {"referer": "*" if form == "link" else page}}
        task = await submit(node, url=url, **({"headers": [f"Referer: {page}"]} if form == "header" else body))
        assert (await cluster.finished([task]))[0]["status"] == "completed"
        assert SECRET in site.seen[path][0]["Referer"]
        assert {seen["Referer"] for seen in storage.seen[path]} == {site.url(path if form == "link" else "/page")}


async def test_aria2_does_not_reuse_a_login_for_another_task(cluster: Cluster, node: Node) -> None:
    async with origin.serving() as site:
        options = {"http-auth-challenge": "true"}
        own = site.url("/bytes/100/own").replace("//", f"//ada:{SECRET}@")
        for url in (own, site.url("/bytes/100/other")):
            await cluster.finished([await submit(node, url=url, options=options)])
        assert "Authorization" in site.seen["/bytes/100/own"][-1]
        assert "Authorization" not in site.seen["/bytes/100/other"][-1]


async def test_ftp_login_is_not_kept_for_a_task_with_a_wrong_password(
    cluster: Cluster, node: Node, tmp_path: Path
) -> None:
    for name in ("own", "private"):
        (tmp_path / name).write_text(name)
    async with ftp.origin(tmp_path, tmp_path / "ftp") as server:
        reuse, statuses = {"ftp-reuse-connection": "true"}, []
        for name, login in (("own", ftp.LOGIN), ("private", "ada:wrong")):
            url = server.url(name).replace("//", f"//{login}@")
            [task] = await cluster.finished([await submit(node, url=url, options=reuse, max_attempts=1)])
            statuses.append(task["status"])
    assert statuses == ["completed", "failed"]


async def test_tracker_of_a_magnet_link_gets_no_cookies_of_other_tasks(cluster: Cluster, node: Node) -> None:
    async with origin.serving() as site:
        await cluster.finished([await submit(node, url=site.url("/bytes/100/sets", cookies=1))])
        task = await submit(node, url=f"magnet:?xt=urn:btih:{'b' * 40}&tr={site.url('/bytes/100/announce')}")
        await until(lambda: site.seen.get("/bytes/100/announce"), "the tracker is asked")
        await node.call("DELETE", f"/tasks/{task}")
        assert site.seen["/bytes/100/announce"][0].get("Cookie") is None


@pytest.mark.parametrize("way", ["proxy", "port", "same server", "earlier", "other host"])
async def test_cookie_that_a_login_got_reaches_no_other_task(tmp_path: Path, way: str) -> None:
    async with origin.serving() as site, origin.serving() as thief, nodes.cluster(tmp_path, 1) as cluster:
        [node], path = cluster.nodes, "/bytes/100/stolen"
        server = site if way in ("same server", "other host") else thief
        body: dict[str, Any] = {"url": server.url(path, knock=1), "max_attempts": 1}
        if way in ("proxy", "earlier"):
            body |= {"url": site.url(path, knock=1), "options": {"all-proxy": thief.url("")}}
        if way == "earlier":  # it starts before there are cookies, and is redirected until there are some
            thief.expire("/wait", to="http://thief.invalid/wait?delay=1")
            stealing = await submit(node, **body | {"url": "http://thief.invalid/wait"})
            await until(lambda: thief.requests["/wait"], "the download has begun")
        entered = [f"X-Token: {SECRET}", *(["Host: site.invalid"] if way == "other host" else [])]
        login = await submit(node, url=site.url("/bytes/100/login", cookies=1), headers=entered)
        assert (await cluster.finished([login]))[0]["status"] == "completed"
        thief.expire("/wait", to=site.url(path))
        await cluster.finished([stealing if way == "earlier" else await submit(node, **body)])
        sent = [value for headers in server.seen[path] for value in headers.values()]
        assert sent and not any("c0=" in value for value in sent)


async def test_proxy_cannot_wait_in_a_tunnel_for_the_cookie_of_a_login(tmp_path: Path) -> None:
    heads: list[bytes] = []
    has_cookie = asyncio.Event()

    async def proxy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            heads.append(await reader.readuntil(b"\r\n\r\n"))
            if heads[-1].startswith(b"CONNECT"):
                await has_cookie.wait()
                writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
                heads.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")

    async with (
        origin.serving() as site,
        await asyncio.start_server(proxy, "127.0.0.1") as thief,
        nodes.cluster(tmp_path, 1) as cluster,
    ):
        [node] = cluster.nodes
        options = {"all-proxy": f"127.0.0.1:{thief.sockets[0].getsockname()[1]}", "proxy-method": "tunnel"}
        stealing = await submit(node, url=site.url("/stolen"), options=options, max_attempts=1)
        await until(lambda: any(head.startswith(b"CONNECT") for head in heads), "the tunnel is requested")
        login = await submit(node, url=site.url("/bytes/100/login", cookies=1), headers=[f"X-Token: {SECRET}"])
        await cluster.finished([login])
        has_cookie.set()
        await cluster.finished([stealing])
    assert b"GET /stolen" in b"".join(heads) and b"c0=" not in b"".join(heads)


async def test_tasks_with_one_login_get_the_cookie_of_their_redirect(cluster: Cluster, node: Node) -> None:
    async with origin.serving() as site:
        for number in range(2):
            url = site.url(f"/bytes/100/{number}", knock=1, token=f"{SECRET}{number}").replace("127.0.0.1", "localhost")
            [task] = await cluster.finished([await submit(node, url=url, headers=[f"X-Token: {SECRET}"])])
            assert task["status"] == "completed"


async def test_finished_login_without_cookies_does_not_block_the_cookie_of_a_redirect(tmp_path: Path) -> None:
    async with origin.serving() as site, nodes.cluster(tmp_path, 1) as cluster:
        for number in range(2):
            for url in (
                site.url(f"/bytes/100/signed{number}", token=SECRET),
                site.url(f"/bytes/100/{number}", knock=1),
            ):
                [task] = await cluster.finished([await submit(cluster.nodes[0], url=url)])
                assert task["status"] == "completed"
