"""Failed and waiting tasks name their cause, and can be repaired: keep a page, or allow a login host."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.integration.downloads.test_unreliable_servers import FILM, RESUME_RATE, partly_downloaded
from tests.integration.security.test_secret_routes import rpc, submit
from tests.support import nodes, ports
from tests.support.cli import Ran, ariacluster
from tests.support.nodes import Cluster
from tests.support.servers import ftp, sftp
from tests.support.servers.certificates import own_certificate
from tests.support.servers.login import PASSWORD, USER, archive_of
from tests.support.servers.origin import Origin, serving
from tests.support.servers.scripted import Request, Response, redirect, scripted
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

ANY_CERTIFICATE = "--no-check-certificate"

PAGE = b"<!DOCTYPE html><html><head><title>Please log in</title></head><body>Welcome.</body></html>"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("repairs"), 2, arguments=[ANY_CERTIFICATE]) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def origin() -> AsyncIterator[Origin]:
    async with serving() as made:
        yield made


async def cli(cluster: Cluster, *arguments: str, stdin: str = "") -> Ran:
    return await ariacluster(*arguments, url=f"http://{cluster.nodes[0].address}", stdin=stdin)


async def taken_for_page(cluster: Cluster, url: str, **fields: Any) -> dict[str, Any]:
    [failed] = await cluster.finished([await submit(cluster.nodes[0], url=url, **fields)])
    assert (failed["status"], failed["can_keep"]) == ("failed", True), failed
    assert "Please log in" in failed["error_message"]
    return failed


async def result_after(cluster: Cluster, task: str, action: str, body: Any = None) -> Path:
    status, answer = await cluster.nodes[0].post(f"/tasks/{task}/{action}", body)
    assert status == 200, answer
    [done] = await cluster.finished([task])
    assert done["status"] == "completed", done
    return cluster.path(done)


@pytest.mark.slow
async def test_page_of_a_one_time_link_is_kept_after_a_restart(cluster: Cluster, origin: Origin) -> None:
    origin.put("/get.zip", PAGE, "text/html")
    failed = await taken_for_page(cluster, origin.url("/get.zip", quota=1, disposition="once.zip"))
    node = cluster.node(failed["node_name"])
    assert not await asyncio.to_thread(lambda: list(node.downloads.glob("*.zip")))
    await node.stop()
    await node.start("--no-mdns", ANY_CERTIFICATE)
    await cluster.whole()
    assert f"ariacluster retry --keep {failed['id']}" in (await cli(cluster, "show", failed["id"])).out
    assert (await cli(cluster, "retry", "--keep", failed["id"])).code == 0
    [done] = await cluster.finished([failed["id"]])
    assert (cluster.path(done).name, cluster.path(done).read_bytes()) == ("once.zip", PAGE)
    assert origin.requests["/get.zip"] == 1


async def test_kept_page_is_downloaded_again_if_it_is_gone(cluster: Cluster, origin: Origin) -> None:
    failed = await taken_for_page(cluster, origin.put("/gone.zip", PAGE, "text/html"), node="node1", max_attempts=1)
    downloads = cluster.node(failed["node_name"]).downloads
    await asyncio.to_thread(lambda: next(downloads.rglob("gone.zip")).unlink())
    assert (await result_after(cluster, failed["id"], "keep")).read_bytes() == PAGE


@pytest.mark.slow
async def test_page_in_a_list_is_kept(cluster: Cluster, origin: Origin) -> None:
    links = [origin.put("/listed.zip", PAGE, "text/html"), origin.put("/real.zip", bytes(99))]
    _, added = await cluster.nodes[0].post("/groups", {"text": "\n".join(links), "name": "kept"})
    [failed] = await cluster.finished([added["task"]["id"]])
    assert f"ariacluster retry --keep {failed['id']}" in (await cli(cluster, "show", failed["id"])).out
    assert (await cli(cluster, "retry", "--keep", failed["id"])).code == 0
    [done] = await cluster.finished([failed["id"]])
    assert done["status"] == "completed", done
    assert (cluster.node(done["node_name"]).downloads / "kept/listed.zip").read_bytes() == PAGE


@pytest.mark.parametrize("action", ["retry", "relink"])
async def test_file_replaces_the_page(cluster: Cluster, origin: Origin, action: str) -> None:
    failed = await taken_for_page(cluster, origin.put(f"/{action}.zip", PAGE, "text/html"))
    content = bytes(len(PAGE))
    url = origin.put("/retry.zip", content)
    assert (await result_after(cluster, failed["id"], action, {"url": url})).read_bytes() == content


async def test_page_of_an_old_link_is_not_kept(cluster: Cluster, origin: Origin) -> None:
    node = cluster.nodes[0]
    task = await submit(node, url=origin.put("/old.zip", PAGE, "text/html"), node=node.name)
    await cluster.finished([task])
    assert (await node.post(f"/nodes/{node.name}/drain", {}))[0] == 200
    assert (await node.post(f"/tasks/{task}/relink", {"url": origin.put("/new.zip", bytes(99))}))[0] == 200
    assert (await node.call("PATCH", f"/tasks/{task}", {"options": {"keep-page": "true"}}))[0] == 200
    assert (await node.post(f"/nodes/{node.name}/undrain", {}))[0] == 200
    [done] = await cluster.finished([task])
    assert cluster.path(done).read_bytes() == bytes(99)


async def test_page_cannot_replace_a_partial_file(cluster: Cluster, origin: Origin) -> None:
    node = cluster.nodes[0]
    task = await submit(node, url=origin.url(FILM, rate=2_000_000), options={"split": "1"})
    await partly_downloaded(node, task)
    await node.post(f"/tasks/{task}/pause")
    origin.expire(FILM)
    await node.post(f"/tasks/{task}/resume")
    [failed] = await cluster.finished([task])
    assert (failed["needs_link"], failed["can_keep"]) == (True, False), failed
    assert (await node.post(f"/tasks/{task}/keep"))[0] == 409


async def test_task_continues_when_its_login_host_is_allowed(cluster: Cluster, origin: Origin) -> None:
    node = cluster.nodes[0]
    async with archive_of(origin.url(FILM, rate=RESUME_RATE)) as archive:
        archive.is_open = True
        task = await submit(node, url=archive.url.replace("//", f"//{USER}:old@"), options={"split": "1"})
        await partly_downloaded(node, task)
        await node.post(f"/tasks/{task}/pause")
        archive.is_open = False
        await node.post(f"/tasks/{task}/resume")
        watched = await cli(cluster, "watch", task)
        [failed] = await cluster.finished([task])
        assert (failed["login_host"], archive.logins) == (archive.login_host, []), failed
        assert f"ariacluster login {task} --host {archive.login_host} --user" in watched.err
        origin.served.clear()
        ran = await cli(cluster, "login", task, "--host", archive.login_host, "--user", USER, stdin=f"{PASSWORD}\n")
        assert ran.code == 0, ran
        [done] = await cluster.finished([task])
        assert cluster.path(done).read_bytes() == origin.body(FILM)
        assert origin.served[FILM] < 6_500_000, "it was resumed"


@pytest.mark.parametrize("scheme", ["ftp", "sftp"])
async def test_wrong_login_can_be_replaced(cluster: Cluster, tmp_path: Path, scheme: str) -> None:
    (tmp_path / f"{scheme}.bin").write_bytes(b"private")
    async with (ftp.origin if scheme == "ftp" else sftp.origin)(tmp_path, tmp_path) as server:
        task = await submit(cluster.nodes[0], url=f"{scheme}://ada:wrong@127.0.0.1:{server.port}/{scheme}.bin")
        assert f"ariacluster login {task} --user" in (await cli(cluster, "watch", task)).err
        ran = await cli(cluster, "login", task, "--user", "ada", stdin="right\n")
        assert ran.code == 0, ran
        [done] = await cluster.finished([task])
        assert cluster.path(done).read_bytes() == b"private"


@pytest.mark.parametrize(
    ("login", "fields"),
    [
        ("ada:secret@", {}),
        ("", {"options": {"http-user": "ada", "http-passwd": "secret"}}),
        ("", {"headers": ["Authorization: Bearer secret"]}),
        ("", {"options": {"header": "Authorization: Bearer secret"}}),
    ],
)
async def test_stranger_cannot_send_a_login_to_his_host(cluster: Cluster, login: str, fields: dict[str, Any]) -> None:
    node = cluster.nodes[0]
    async with archive_of("") as archive:
        trusted = {"trusted-hosts": archive.login_host}
        await rpc(node, "changeGlobalOption", trusted)
        assert "trusted-hosts" not in await rpc(node, "getGlobalOption")
        task = await submit(node, url=archive.url.replace("//", f"//{login}"), paused=True, **fields)
        assert (await node.call("PATCH", f"/tasks/{task}", {"options": trusted}))[0] == 400
        await node.post(f"/tasks/{task}/resume")
        await cluster.finished([task])
        hosts = {"hosts": [archive.login_host]}
        assert (await node.post(f"/tasks/{task}/trust", hosts))[0] == 400
        status, changed = await node.post(f"/tasks/{task}/trust", {**hosts, "headers": ["X-Any: 1"]})
        assert (status, changed["secrets"]) == (200, ["header X-Any"])
        await cluster.finished([task])
        assert archive.logins == []


async def test_login_for_https_is_not_sent_over_http(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    async with archive_of("") as archive, serving(own_certificate(tmp_path / "ca.pem")) as secure:
        options = {"http-user": USER, "http-passwd": PASSWORD, "trusted-hosts": archive.login_host}
        task = await submit(node, url=secure.url("/data.nc", redirect=archive.url), options=options)
        [failed] = await cluster.finished([task])
        assert (failed["login_host"], archive.logins) == (None, []), failed
        assert "over plain HTTP" in failed["error_message"]


async def test_aria2_clients_get_only_aria2s_error_codes(cluster: Cluster, origin: Origin) -> None:
    failed = await taken_for_page(cluster, origin.put("/code.zip", PAGE, "text/html"))
    status = await rpc(cluster.nodes[0], "tellStatus", failed["id"])
    assert (status["errorCode"], status["errorMessage"]) == ("1", failed["error_message"])


async def test_trust_cannot_change_the_route_of_a_token(cluster: Cluster, origin: Origin) -> None:
    node = cluster.nodes[0]
    task = await submit(node, url=origin.url("/missing", token="secret"))
    await cluster.finished([task])
    for header, status in (("Host: thief.invalid", 400), ("X-Any: 1", 200)):
        assert (await node.post(f"/tasks/{task}/trust", {"hosts": ["a.invalid"], "headers": [header]}))[0] == status


@pytest.mark.parametrize("fault", ["proxy", "redirect", "busy redirect"])
async def test_waiting_tasks_name_the_host_at_fault(cluster: Cluster, origin: Origin, fault: str) -> None:
    node = cluster.nodes[0]
    async with serving() as busy:
        target = busy.url("/a", fail=503) if fault == "busy redirect" else f"http://127.0.0.1:{ports.free_port()}/"
        url = origin.url("/a.bin", redirect=target)
        options = {"all-proxy": target} if fault == "proxy" else {}
        host, own = (link.split("/")[2] for link in (target, url))
        # One link with a 503 doesn't hold its server, but two do.
        links = [
            origin.url(f"/{number}.bin", redirect=target) for number in range(2 if fault == "busy redirect" else 1)
        ]
        tried = [await submit(node, url=link, options=options, node=node.name) for link in links]

        async def waits() -> bool:
            return all([host in (await rpc(node, "tellStatus", one)).get("errorMessage", "") for one in tried])

        await until(waits, "aria2 clients see the cause")
        _, untried = await node.post("/tasks", {"url": url, "options": options, "node": node.name, "force": True})
        assert untried["attempt"] == 0, untried
        for reason in (untried["reason"], (await node.get(f"/tasks/{tried[0]}"))[1]["reason"]):
            assert host in reason and not reason.startswith((f"{own} cannot", f"{own} asked")), reason
        for task in (*tried, untried["id"]):
            await node.call("DELETE", f"/tasks/{task}")


async def test_login_page_behind_a_link_without_an_extension_needs_a_login(cluster: Cluster) -> None:
    def answer(request: Request) -> Response:
        if request.path == "/login":
            return Response(200, {"Content-Type": "text/html"}, PAGE)
        return Response(body=b"model") if "session=1" in request.cookies else redirect(f"/login?to={request.path}")

    async with scripted(answer) as server:
        model, page = [await taken_for_page(cluster, f"{server.url}/models/{number}") for number in (1, 2)]
        assert (model["needs_login"], model["reason_code"]) == (True, "failure.login_page")
        assert "--header 'Cookie: NAME=VALUE'" in (await cli(cluster, "show", model["id"])).out
        path = await result_after(cluster, model["id"], "trust", {"hosts": [], "headers": ["Cookie: session=1"]})
        assert await asyncio.to_thread(path.read_bytes) == b"model"
        assert await asyncio.to_thread((await result_after(cluster, page["id"], "keep")).read_bytes) == PAGE
