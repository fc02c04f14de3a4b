"""A secret goes only to the links of the request that contained it, whatever a `downloads` token or a setting adds later."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
import pytest_asyncio

from ariacluster.client.client import NodeClient
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.locked import PASSWORD
from tests.support.nodes import Cluster
from tests.support.servers.hub import TOKEN
from tests.support.servers.salted_hub import salted_hub
from tests.support.servers.scripted import Request, Response, redirect, scripted
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access, pytest.mark.asyncio(loop_scope="module")]

SECRET = "5ec4e7" * 4
ENTERED: dict[str, dict[str, Any]] = {
    "cookie": {"headers": [f"Cookie: a={SECRET}"]},
    "header option": {"options": {"header": f"X-Token: {SECRET}"}},
    "login": {"options": {"http-user": "ada", "http-passwd": SECRET}},
}


class Site(NamedTuple):
    """A locked cluster of one node, and its tokens by scope."""

    cluster: Cluster
    tokens: dict[str, str]

    async def call(self, scope: str, route: str, body: Any = None) -> Any:
        method, path = route.split()
        url, headers = (
            f"http://{self.cluster.nodes[0].address}{path}",
            {"Authorization": f"Bearer {self.tokens[scope]}"},
        )
        async with aiohttp.request(method, url, json=body, headers=headers) as response:
            return await response.json(content_type=None)

    async def add_mirror(self, scope: str, task: str, link: str) -> None:
        answer = await self.call(
            scope, "POST /jsonrpc", {"id": 1, "method": "aria2.changeUri", "params": [task, 1, [], [link]]}
        )
        assert answer["result"] == [0, 1]

    async def wait_for_end(self, task: str) -> None:
        async def has_ended() -> bool:
            return (await self.call("admin", f"GET /tasks/{task}"))["status"] in ("completed", "failed")

        await until(has_ended, "the download has ended")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    work = tmp_path_factory.mktemp("links")
    (work / "password").write_text(PASSWORD)
    async with nodes.cluster(work, 1) as cluster:
        address = cluster.nodes[0].address
        ran = await ariacluster("cluster", "lock", "--yes", f"--password-file={work}/password", url=address)
        assert ran.code == 0, ran.err
        async with NodeClient(f"http://{address}", as_owner=True) as owner:
            downloads, admin = await owner.create_token("tv"), await owner.create_token("laptop", "admin")
        yield Site(cluster, {"downloads": downloads.token, "admin": admin.token})


def account(request: Request) -> Response:
    """Answer like a site at which the link of the film has expired, although its token still logs in."""
    if request.path == "/account/keys":
        return Response(200, body=b"keys")
    if request.path == "/wait":
        return redirect("/account/keys")
    return Response(404, {"Set-Cookie": f"session={SECRET}; Path=/"} if SECRET in request.target else {})


def credentials_sent(requests: list[Request]) -> list[str]:
    """Return the credentials in the requests for the private page, of which there must be one."""
    private = [request for request in requests if request.path == "/account/keys"]
    assert private
    names = ("cookie", "x-token", "authorization")
    return [value for request in private for name, value in request.headers.items() if name.lower() in names]


@pytest.mark.parametrize("kind", ENTERED)
@pytest.mark.parametrize("way", ["relink", "changeUri"])
@pytest.mark.parametrize("scope", ["downloads", "admin"])
async def test_new_link_keeps_the_secrets_only_for_admin(site: Site, scope: str, way: str, kind: str) -> None:
    async with scripted(account) as server:
        body = {"url": f"{server.url}/film?old", "paused": True, "max_attempts": 1, **ENTERED[kind]}
        task, link = (await site.call("admin", "POST /tasks", body))["id"], f"{server.url}/account/keys"
        if way == "relink":
            await site.call(scope, f"POST /tasks/{task}/relink", {"url": link})
            await site.wait_for_end(task)
            assert bool(credentials_sent(server.requests)) == (scope == "admin")
        else:
            await site.add_mirror(scope, task, link)
        assert bool((await site.call("admin", f"GET /tasks/{task}"))["secrets"]) == (scope == "admin")


async def test_anybody_can_remove_a_mirror_without_losing_the_secrets(site: Site) -> None:
    links = ["http://one.invalid/film", "http://two.invalid/film"]
    task = await site.call("admin", "POST /tasks", {"urls": links, "paused": True, **ENTERED["login"]})
    relinked = await site.call("downloads", f"POST /tasks/{task['id']}/relink", {"url": links[1]})
    assert relinked["secrets"] == task["secrets"] != []


async def test_added_mirror_gets_no_cookie_that_the_link_has_earned(site: Site) -> None:
    async with scripted(account) as server:
        body = {"url": f"{server.url}/film?token={SECRET}", "paused": True}
        task = (await site.call("admin", "POST /tasks", body))["id"]
        await site.add_mirror("downloads", task, f"{server.url}/wait")
        await site.call("downloads", f"POST /tasks/{task}/resume")
        await site.wait_for_end(task)
    assert credentials_sent(server.requests) == []


async def test_added_mirror_with_a_made_up_login_gets_no_digest_of_the_real_one(site: Site) -> None:
    def script(request: Request) -> Response:
        if request.path == "/film" and not request.headers.get("Authorization", "").startswith("Digest"):
            return Response(401, {"WWW-Authenticate": 'Digest realm="r", nonce="n", qop="auth"'})
        if request.path == "/account/keys" and "Digest" not in request.headers.get("Authorization", ""):
            return Response(401, {"WWW-Authenticate": 'Basic realm="r"'})
        return account(request)

    async with scripted(script) as server:
        body = {"url": f"http://ada:{SECRET}@{server.address}/film", "paused": True}
        task = (await site.call("admin", "POST /tasks", body))["id"]
        await site.add_mirror("downloads", task, f"http://eve:x@{server.address}/wait")
        await site.call("downloads", f"POST /tasks/{task}/resume")
        await site.wait_for_end(task)
    assert "ada" not in str(credentials_sent(server.requests))


async def test_link_that_is_added_to_a_list_gets_no_cookie_that_another_link_has_earned(site: Site) -> None:
    async with scripted(account) as server:
        own = {"name": "list", "text": f"{server.url}/film?token={SECRET}", "defaults": {"paused": True}}
        task = (await site.call("admin", "POST /groups", own))["task"]["id"]
        # The redirect gives the other link the time to get its cookie.
        await site.call("downloads", "POST /groups", {"name": "list", "text": f"{server.url}/wait"})
        await site.call("downloads", f"POST /tasks/{task}/resume")
        await site.wait_for_end(task)
    assert credentials_sent(server.requests) == []


async def test_token_never_goes_to_a_mirror_that_only_the_settings_name(site: Site) -> None:
    async with salted_hub("org/model", {"a": b"a"}) as own, salted_hub("org/model", {"a": b"a"}) as mirror:
        request = {"url": "hf://org/model", "defaults": {"headers": [f"Authorization: {TOKEN}"]}}
        task = (await site.call("admin", "POST /groups", request | {"hub": own.site.url}))["task"]["id"]
        await site.wait_for_end(task)
        await site.call("admin", "PATCH /settings", {"hf_endpoint": mirror.site.url})
        for route in ("POST /groups", "POST /groups/preview"):
            for link in ("hf://org/model", "https://huggingface.co/org/model", "https://hf.co/org/model/tree/main"):
                problem = await site.call("admin", route, request | {"url": link})
                assert problem["field"] == "hub" and mirror.site.url in problem["detail"]
        assert (await site.call("downloads", f"POST /groups/{task}/sync", {}))["task"]["id"] == task
        assert mirror.site.requests == []
        named = await site.call(
            "admin", "POST /groups/preview", request | {"url": f"{mirror.site.url}/org/model", "name": "m"}
        )
        assert named["file_count"] == 1


async def test_add_works_in_a_shell_that_uses_the_mirror_of_the_cluster(site: Site, tmp_path: Path) -> None:
    address = site.cluster.nodes[0].address
    environ = {
        "HF_ENDPOINT": f"http://{address}/hf",
        "HF_TOKEN": site.tokens["downloads"],
        "HF_TOKEN_PATH": str(tmp_path / "token"),
        "HF_HUB_DISABLE_IMPLICIT_TOKEN": "",
    }
    async with salted_hub("org/shell", {"a": b"a", "b": b"b"}) as served:

        async def add(*arguments: str) -> set[str | None]:
            """Return the tokens that the hub has got."""
            served.site.requests.clear()
            ran = await ariacluster("add", "--watch", *arguments, url=address, environ=environ)
            assert ran.code == 0, ran.err
            return {request.headers.get("authorization") for request in served.site.requests}

        await site.call("admin", "PATCH /settings", {"hf_endpoint": served.site.url, "hf_token": "hf_for_the_mirror"})
        try:
            assert await add("hf://org/shell") == {None}
            (tmp_path / "token").write_text(TOKEN.removeprefix("Bearer "))
            assert await add("hf://org/shell/b", "--hf-endpoint", served.site.url) == {TOKEN}
        finally:
            await site.call("admin", "PATCH /settings", {"hf_endpoint": None, "hf_token": None})
    tasks = await site.call("admin", "GET /tasks")
    assert sum(bool(task["secrets"]) for task in tasks if "org/shell" in task["url"]) == 1
