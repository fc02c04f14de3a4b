"""Real nodes log in to real servers with a remembered login, and stop when it is refused."""

import asyncio
import base64
import hashlib
import secrets
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from ariacluster_node.gateway.auth.interface import TRIAL_VALID_S
from tests.integration.files.steps import add, ask, completed, task_when
from tests.support import locked, nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.servers import ftp, sftp
from tests.support.servers.scripted import Request, Response, file, redirect, scripted
from tests.support.servers.torrent import make_torrent
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

HTML = {"Content-Type": "text/html"}
INDEX = b'<title>Index of /tree</title><h1>Index of /tree</h1><a href="small">small</a> <a href="large">large</a>'
LOGIN_PAGE = b'<html><title>Log in</title><form method="post"><input type="password"></form></html>'


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    env = {**locked.SETTINGS, "ARIACLUSTER_LOG_LEVEL": "debug"}
    with locked.logged_in():
        async with nodes.cluster(tmp_path_factory.mktemp("logins"), 2, env=env) as made:
            yield made


class Site:
    """A server with Basic authentication, which counts the wrong passwords."""

    def __init__(self) -> None:
        self.password, self.wrong = secrets.token_hex(8), 0

    def __call__(self, request: Request) -> Response:
        given = request.headers.get("Authorization")
        if given != f"Basic {base64.b64encode(f'ada:{self.password}'.encode()).decode()}":
            self.wrong += given is not None
            return Response(401)
        if request.method not in ("GET", "HEAD"):
            return Response(405)
        if request.path == "/tree/":
            return Response(200, HTML, INDEX)
        return file(request, request.path.encode() * (500_000 if request.path.endswith("large") else 1))


async def remember(node: Node, server: str, login: dict[str, Any] | None) -> None:
    await ask(node, "PATCH", "/settings", {"logins": {server: login}})


async def waits(node: Node, task: dict[str, Any]) -> None:
    await task_when(node, task, lambda found: found["awaited_login"], "it waits for the login")


async def refusals(node: Node) -> list[str]:
    logins = (await node.get("/settings"))[1]["logins"]
    return [server for server, login in logins.items() if login["refused_link"]]


async def test_one_login_serves_downloads_folders_and_aria2_clients_until_it_is_refused(cluster: Cluster) -> None:
    site, (first, second) = Site(), cluster.nodes
    async with scripted(site) as server:
        early = await add(first, f"{server.url}/early")
        await task_when(first, early, lambda task: task["needs_login"], "it needs a login")
        await remember(second, server.url, {"user": "ada", "password": site.password})
        folder = (await ask(first, "POST", "/groups", {"url": f"{server.url}/tree/"}))["task"]
        call = {"jsonrpc": "2.0", "id": 1, "method": "aria2.addUri"}
        _, added = await first.post("/jsonrpc", call | {"params": [f"token:{first.token}", [f"{server.url}/rpc"]]})
        for task in (early, folder, {"id": added["result"]}):
            await completed(first, task)

        shown = [await first.get(path) for path in ("/settings", "/tasks", "/history")]
        written = [await asyncio.to_thread(files_in, node.data) for node in cluster.nodes]
        logged = [await node.process.text() for node in cluster.nodes]
        assert site.password not in repr((shown, written, logged))

        site.password = secrets.token_hex(8)
        await asyncio.sleep(TRIAL_VALID_S)  # Requests that follow a success at once don't wait for each other.
        later = await asyncio.gather(
            *(add(cluster.nodes[number % 2], f"{server.url}/{number}") for number in range(12))
        )
        for task in later:
            await waits(first, task)
        await until(lambda: refusals(first), "the cluster knows of the refusal")
        status, _ = await first.post(f"/groups/{folder['id']}/sync", {})
        assert status >= 400
        assert 1 <= site.wrong <= len(cluster.nodes)
        assert (await first.get("/tasks?status=attention"))[1] == []
        events = (await first.get("/history?kind=login_refused,task_failed"))[1]
        assert sorted(event["kind"] for event in events) == ["login_refused", "task_failed"]

        await ask(first, "POST", f"/tasks/{later[0]['id']}/trust", {"user": "ada", "password": site.password})
        await completed(first, later[0])
        await remember(first, server.url, {"user": "ada", "password": site.password})
        for task in later:
            await completed(first, task)


@pytest.mark.parametrize("scheme", ["ftp", "sftp"])
async def test_file_server_gets_a_wrong_password_once(cluster: Cluster, tmp_path: Path, scheme: str) -> None:
    node, served = cluster.nodes[0], tmp_path / "served"
    (served / scheme).mkdir(parents=True)
    for number in range(6):
        (served / scheme / f"file{number}").write_text(str(number))
    async with (ftp.origin if scheme == "ftp" else sftp.origin)(served, tmp_path) as origin:
        server = f"{scheme}://127.0.0.1:{origin.port}"
        await remember(node, server, {"user": "ada", "password": "wrong"})
        tasks = await asyncio.gather(*(add(node, f"{server}/{scheme}/file{number}") for number in range(6)))
        for task in tasks:
            await waits(node, task)
        assert (await origin.process.text()).count("failed login" if scheme == "ftp" else "got a password") == 1
        await remember(node, server, {"user": "ada", "password": "right"})
        folder = (await ask(node, "POST", "/groups", {"url": f"{server}/{scheme}/"}))["task"]
        for task in (*tasks, folder):
            await completed(node, task)
        injected = await add(node, f"{server}/{scheme}/x%0d%0aDELE%20file0", max_attempts=1)
        [ended] = await cluster.finished([injected["id"]])
        assert ended["status"] == "failed" and (scheme == "sftp" or "line breaks" in ended["reason"])


async def test_folder_gives_up_its_outdated_login_for_the_remembered_one(cluster: Cluster) -> None:
    site, node = Site(), cluster.nodes[0]
    async with scripted(site) as server:
        link = f"http://ada:{site.password}@{server.address}/tree/"
        folder = await completed(node, (await ask(node, "POST", "/groups", {"url": link, "name": "own"}))["task"])
        site.password = secrets.token_hex(8)
        await remember(node, server.url, login := {"user": "ada", "password": site.password})
        assert "login_not_sent" in str(await node.post(f"/groups/{folder['id']}/sync", {}))
        assert (await ask(node, "POST", f"/tasks/{folder['id']}/trust", login))["secrets"] == []
        await ask(node, "POST", f"/groups/{folder['id']}/sync", {})


async def test_expired_cookie_is_noticed_in_each_usual_way_and_no_page_is_kept(cluster: Cluster) -> None:
    node, page = cluster.nodes[0], Response(200, HTML, LOGIN_PAGE)

    def site(request: Request) -> Response:
        if "sid=new" in request.cookies:
            return file(request, b"report")
        return {"/forbidden": Response(403), "/redirected": redirect("/login")}.get(request.path, page)

    checksum = f"sha-256={hashlib.sha256(b'report').hexdigest()}"
    cases: dict[str, dict[str, str]] = {"forbidden": {}, "redirected": {"checksum": checksum}, "replaced": {}}

    async def expire_and_renew(name: str) -> None:
        async with scripted(site) as server:
            await remember(node, server.url, {"headers": ["Cookie: sid=old"]})
            await waits(node, task := await add(node, f"{server.url}/{name}", **cases[name]))
            await remember(node, server.url, {"headers": ["Cookie: sid=new"]})
            assert cluster.path(await completed(node, task)).read_bytes() == b"report"

    await asyncio.gather(*map(expire_and_renew, cases))


@pytest.mark.parametrize("needs_login", [False, True])
async def test_checksum_opens_a_removed_file_only_if_it_needed_no_login(cluster: Cluster, needs_login: bool) -> None:
    node, content = cluster.nodes[0], secrets.token_bytes(100)
    checksum = f"sha-256={hashlib.sha256(content).hexdigest()}"
    async with scripted(lambda request: file(request, content)) as server, scripted(lambda _: Response(404)) as empty:
        if needs_login:
            await remember(node, server.url, {"headers": ["X-Token: secret"]})
        task = await completed(node, await add(node, f"{server.url}/file{needs_login}", checksum=checksum))
        await ask(node, "DELETE", f"/tasks/{task['id']}")
        guess = await add(node, f"{empty.url}/file{needs_login}", checksum=checksum)
        [ended] = await cluster.finished([guess["id"]])
    assert ended["status"] == ("failed" if needs_login else "completed")


@pytest.mark.slow
async def test_proxy_of_a_mirror_gets_no_session(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with (
        scripted(lambda _: redirect(f"ftp://{server.address}/x", cookie="sid=secret")) as server,
        scripted(lambda _: Response(404)) as proxy,
    ):
        await remember(node, server.url, {"user": "ada", "password": "right"})
        links = [f"{server.url}/x", f"ftp://{server.address}/x"]
        task = await ask(node, "POST", "/tasks", {"urls": links, "options": {"ftp-proxy": proxy.url}})
        await cluster.finished([task["id"]])
    assert "Authorization" in next(request for request in server.requests if request.method == "GET").headers
    assert proxy.requests and not any(request.cookies for request in proxy.requests)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["upload", "rpc", "link", "redirect"])
@pytest.mark.parametrize("kind", ["torrent", "metalink"])
async def test_links_in_a_document_get_no_login(cluster: Cluster, tmp_path: Path, kind: str, way: str) -> None:
    node, content = cluster.nodes[0], tmp_path / f"{kind}-{way}"
    content.write_bytes(secrets.token_bytes(100))

    def site(request: Request) -> Response:
        if request.path == "/redirect":
            return redirect(f"/link.{kind}")
        return file(request, document) if request.path == f"/link.{kind}" else Response(401)

    async with scripted(site) as server:
        await remember(node, server.url, {"user": "ada", "password": "right"})
        target = f"{server.url}/admin/delete"
        entry = f'<file name="{content.name}"><url>{target}</url></file>'
        document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{entry}</metalink>'.encode()
        if kind == "torrent":
            document = make_torrent(content, target).data
        encoded = base64.b64encode(document).decode()
        if way == "upload":
            await ask(node, "POST", "/tasks", {kind: encoded})
        elif way == "rpc":
            call = {"jsonrpc": "2.0", "id": 1, "method": f"aria2.add{kind.title()}"}
            await node.post("/jsonrpc", call | {"params": [f"token:{node.token}", encoded]})
        else:
            await add(node, f"{server.url}/link.{kind}" if way == "link" else f"{server.url}/redirect")
        await until(
            lambda: any(request.path == "/admin/delete" for request in server.requests), "the link is requested"
        )
        for task in (await node.get("/tasks"))[1]:
            await ask(node, "DELETE", f"/tasks/{task['id']}")
    for request in server.requests:
        assert ("Authorization" in request.headers) == (request.path != "/admin/delete" and request.method != "HEAD")


@pytest.mark.slow
@pytest.mark.parametrize("way", ["upload", "link", "redirect"])
async def test_no_login_is_requested_that_would_go_to_a_stranger(cluster: Cluster, way: str) -> None:
    node = cluster.nodes[0]

    def stranger(request: Request) -> Response:
        return redirect(f"{nas.url}/{way}") if request.path == "/redirect" else file(request, document)

    async with scripted(lambda _: Response(401)) as nas, scripted(stranger) as other:
        files = f'<file name="a"><url>{nas.url}/a</url></file><file name="b"><url>{other.url}/b</url></file>'
        document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{files}</metalink>'.encode()
        if way == "upload":
            task = await ask(node, "POST", "/tasks", {"metalink": base64.b64encode(document).decode()})
        elif way == "link":
            task = await add(node, f"{other.url}/list.meta4")
        else:
            await remember(node, nas.url, {"user": "ada", "password": "right"})
            task = await add(node, f"{other.url}/redirect")
        [task] = await cluster.finished([task["id"]])
    assert not task["needs_login"] and f"other servers, including {other.address}" in task["reason"]
