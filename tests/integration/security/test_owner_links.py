"""The node's own user may download from its machine. Nobody else can use that permission."""

import asyncio
import json
import stat
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from aiohttp import web

from ariacluster.client import local_nodes
from ariacluster.client.client import NodeClient
from ariacluster.domain.documents.metalink import V4
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.host import runtime_files
from ariacluster.protocol import routes
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.state.commands import Submit
from tests.integration.files.steps import task_when
from tests.integration.security.test_attacks import admitted, write_to_log
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.nodes import Cluster, Node
from tests.support.servers import ftp, origin, serving
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

FLAGS = ("--no-allow-local", "--no-mdns")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("owner"), 2, arguments=FLAGS) as made:
        yield made


async def add(node: Node, *arguments: str) -> list[str]:
    """Add downloads as the owner, and return their ids."""
    ran = await ariacluster("add", "-o", "json", *arguments, url=node.address)
    assert ran.code == 0, ran.err
    return [task["id"] for task in json.loads(ran.out)]


async def assert_refused(cluster: Cluster, ids: list[str]) -> None:
    for task in await cluster.finished(ids):
        assert (task["status"], task["needs_link"]) == ("failed", False), task
        assert "ariacluster add" in task["error_message"]


async def test_owner_downloads_from_this_machine_on_this_node(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[1]
    (tmp_path / "by-ftp").write_text("by FTP")
    async with origin.serving() as server, ftp.origin(tmp_path, tmp_path / "ftp") as ftp_server:
        links = [server.url(f"/bytes/1000/{number}") for number in range(4)]
        links += [server.url("/bytes/1000/name").replace("127.0.0.1", "localhost"), ftp_server.url("by-ftp")]
        links.append(server.url("/moved", redirect="/bytes/1000/here"))
        tasks = await cluster.finished(await add(node, *links))
        assert [(task["status"], task["node_name"]) for task in tasks] == [("completed", node.name)] * len(links)

        by_name = f"localhost:{node.port}"
        ran = await ariacluster("add", "--watch", "--node", node.name, server.url("/bytes/9/watched"), url=by_name)
        assert ran.code == 0, ran.err
    [ordinary] = await add(node, "--paused", "http://198.51.100.7/f")
    assert (await node.get(f"/tasks/{ordinary}"))[1]["node"] is None


async def test_others_are_refused_with_advice_that_works(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with origin.serving() as server:
        link = server.url("/bytes/1000/advice")
        _, task = await node.post("/tasks", {"url": link}, **{routes.OWNER_TOKEN: "0" * 64})
        elsewhere = await add(node, "--node", cluster.nodes[1].name, server.url("/bytes/1000/elsewhere"))
        async with NodeClient(f"http://{node.address}", token=node.token) as web_app:
            relayed = await web_app.submit(TaskCreate(url=server.url("/bytes/1000/relayed")))
        await assert_refused(cluster, [task["id"], relayed.id, *elsewhere])
        assert not server.seen
        assert (await cluster.finished(await add(node, link)))[0]["status"] == "completed"


async def test_permission_holds_only_for_the_server_of_the_link(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    async with origin.serving() as server, origin.serving() as private, ftp.origin(tmp_path, tmp_path) as ftp_server:
        secret = private.url("/bytes/6/secret")
        for name, mirror in (("http", secret), ("ftp", secret.replace("http", "ftp"))):
            text = f'<metalink xmlns="{V4}"><file name="{name}"><size>6</size><url>{mirror}</url></file></metalink>'
            (tmp_path / f"{name}.meta4").write_text(text)
        links = [server.url("/a", redirect=secret), server.put("/b.meta4", (tmp_path / "http.meta4").read_bytes())]
        ids = await add(node, *links, ftp_server.url("ftp.meta4"))
        ids += await add(node, server.url("/bytes/6/c"), "--option", f"all-proxy={private.url('')}")
        await assert_refused(cluster, ids)
        assert not private.seen


async def test_changed_or_copied_task_loses_the_permission(cluster: Cluster) -> None:
    node = await cluster.leader()
    async with origin.serving() as server:
        secret = server.url("/bytes/6/secret")
        ids = await add(node, "--paused", *(server.url(f"/bytes/6/changed{number}") for number in range(6)))
        relinked, patched, new_uri, new_option, tracked, limited = ids

        async def rpc(method: str, *parameters: Any) -> None:
            _, answer = await node.post("/jsonrpc", {"id": 1, "method": f"aria2.{method}", "params": parameters})
            assert "result" in answer, answer

        assert (await node.post(f"/tasks/{relinked}/relink", {"url": secret}))[0] == 200
        assert (await node.call("PATCH", f"/tasks/{patched}", {"headers": ["X-Admin: 1"]}))[0] == 200
        await rpc("changeUri", new_uri, 1, [], [f"{secret}2"])
        await rpc("changeOption", new_option, {"user-agent": "admin"})
        await rpc("changeOption", tracked, {"bt-tracker": secret})
        await rpc("changeOption", limited, {"max-download-limit": "1M"})
        _, original = await node.get(f"/tasks/{limited}")
        _, copy = await node.post("/tasks", {"url": original["url"], "node": original["node"], "force": True})
        forged = Submit("f" * 16, TaskSpec(urls=(original["url"],), node=original["node"]))
        await write_to_log(node, await admitted(node), forged)
        for task in ids[:-1]:
            await node.post(f"/tasks/{task}/resume")
        await assert_refused(cluster, [*ids[:-1], copy["id"], forged.task])
        assert not server.seen
        await node.post(f"/tasks/{limited}/resume")
        assert (await cluster.finished([limited]))[0]["status"] == "completed"


async def test_token_goes_to_no_other_program(cluster: Cluster) -> None:
    node, seen = cluster.nodes[0], []

    async def note(request: web.Request) -> web.Response:
        seen.append(request.headers.get(routes.OWNER_TOKEN))
        return web.Response(status=400)

    application = web.Application()
    application.router.add_post(routes.TASKS, note)
    async with serving.served(application) as runner:
        await web.TCPSite(runner, "127.0.0.2", node.port).start()
        for host, port in runner.addresses:
            async with NodeClient(f"http://{host}:{port}", as_owner=True) as client:
                with pytest.raises(AriaClusterError):
                    await client.submit(TaskCreate(url="http://127.0.0.1/f"))
    assert seen == [None, None]


async def test_permission_survives_a_restart_and_the_token_does_not(tmp_path: Path) -> None:
    node, path = Node("node", tmp_path, "test"), "/bytes/3000000/film"
    environment = {"http_proxy": "http://198.51.100.7:3128"}  # for that proxy, the link would mean another machine

    async def start() -> str:
        await node.start(*FLAGS, env=environment)
        await node.ready()
        return (await asyncio.to_thread(local_nodes.owner_access, f"http://127.0.0.1:{node.port}"))[1]

    async with origin.serving() as server:
        try:
            old_token = await start()
            file = runtime_files.runtime_folder() / f"{node.process.pid}.token"
            assert stat.S_IMODE((await asyncio.to_thread(file.stat)).st_mode) == 0o600
            server.throttle(path, 100_000)
            [task] = await add(node, server.url(path))

            async def has_bytes() -> bool:
                return bool((await node.get(f"/tasks/{task}"))[1]["completed_bytes"])

            await until(has_bytes, "the download has begun")
            await node.stop()
            server.put(path, b"new" * 1_000_000)
            server.throttle(path, None)
            assert await start() not in ("", old_token)
            [done] = await Cluster([node]).finished([task])
            assert await asyncio.to_thread(Cluster([node]).path(done).read_bytes) == server.body(path)
        finally:
            await node.stop()


async def test_public_name_that_leads_to_this_machine_gets_no_permission(tmp_path: Path) -> None:
    """Its owner decides where it leads. The node's owner has to list it."""
    program = (
        "import socket; real = socket.getaddrinfo;"
        "socket.getaddrinfo = lambda host, *a, **k: real('127.0.0.1' if host.endswith('.test') else host, *a, **k)"
    )
    arguments = (*FLAGS, "--allow-host", "mine.test")
    async with (
        origin.serving() as server,
        nodes.cluster(tmp_path, 1, programs=[nodes.patched(program)], arguments=arguments) as cluster,
    ):
        links = [server.url(f"/bytes/6/{name}").replace("127.0.0.1", f"{name}.test") for name in ("evil", "mine")]
        evil, mine = await add(cluster.nodes[0], *links)
        # A filter of the network may have given that answer, so the download waits instead of failing.
        waiting = await task_when(cluster.nodes[0], {"id": evil}, lambda task: task["attention"], "it needs attention")
        assert waiting["reason_values"]["error"]["code"] == "failure.blocked_name"
        assert (await cluster.finished([mine]))[0]["status"] == "completed"
        assert list(server.seen) == ["/bytes/6/mine"]
