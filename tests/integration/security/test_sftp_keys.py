"""A real SFTP server gets a password only while it has the key that the cluster knows."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.servers import sftp
from tests.support.servers.proxies import proxying

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]


class Site(NamedTuple):
    cluster: nodes.Cluster
    server: sftp.Sftp

    def link(self, host: str, path: str, user: str = "ada") -> str:
        """Return a link to the server. Each test has its own `host`, and so its own first use."""
        return f"sftp://{user}:right@{host}:{self.server.port}/{path}"

    async def post(self, path: str, body: Any, method: str = "POST") -> dict[str, Any]:
        node = self.cluster.nodes[0]
        return dict((await node.call(method, path, body, {"Authorization": f"Bearer {node.token}"}))[1])

    async def download(self, **request: Any) -> dict[str, Any]:
        added = await self.post("/tasks", request | {"force": True})
        assert "id" in added, added
        return (await self.cluster.finished([added["id"]]))[0]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    work, served = map(tmp_path_factory.mktemp, ("work", "served"))
    Path(served, "folder").mkdir()
    Path(served, "folder/file").write_bytes(b"content")
    async with sftp.origin(served, work) as server, nodes.cluster(work, 1) as cluster:
        yield Site(cluster, server)


async def test_changed_key_gets_no_password_until_exactly_that_key_is_accepted(site: Site) -> None:
    link, folder = site.link("127.0.0.1", "folder/file"), site.link("127.0.0.1", "folder/")
    assert (await site.download(url=link))["status"] == "completed"
    paused = await site.post("/groups", {"url": folder, "defaults": {"paused": True}})
    fingerprint, passwords = await site.server.change_keys(), await site.server.password_count()
    key = {"server": f"sftp://127.0.0.1:{site.server.port}", "fingerprint": fingerprint}

    await site.post(f"/tasks/{paused['task']['id']}/resume", None)
    failed = [*await site.cluster.finished([paused["task"]["id"]]), await site.download(url=link)]
    async with proxying() as proxy:
        proxied = await site.download(url=link, options={"all-proxy": f"http://{proxy.address}"})
        assert "proxy" in proxied["error_message"] and "--accept-key" not in proxied["error_message"]
        assert (proxied["refused_key"], proxied["needs_login"]) == (None, False)
        assert [(task["refused_key"], task["needs_link"]) for task in failed] == [(key, False)] * 2
        preview = await site.post("/groups/preview", {"url": folder})
        assert f"ariacluster login {key['server']} --accept-key {fingerprint}" in preview["detail"]

        other = {"server": key["server"], "fingerprints": ["SHA256:" + "A" * 43]}
        refusal = await site.post("/server-keys", other, "PUT")
        assert refusal["detail_code"] == "server_key.other" and fingerprint in refusal["detail"]
        assert (await site.download(url=link))["refused_key"] == key
        assert await site.server.password_count() == passwords

        assert (await site.post("/server-keys", other | {"fingerprints": [fingerprint]}, "PUT"))["restarted"] == 3
        finished = await site.cluster.finished([task["id"] for task in failed])
    assert {task["status"] for task in finished} == {"completed"}


async def test_key_from_a_downloads_own_proxy_counts_only_for_that_proxy(site: Site) -> None:
    link = site.link("files.invalid", "folder/file")
    async with proxying() as first, proxying() as second:
        by_first, by_second = ({"all-proxy": f"http://{proxy.address}"} for proxy in (first, second))
        assert (await site.download(url=link, options=by_first))["status"] == "completed"
        await site.server.change_keys()
        refused = await site.download(url=link, options=by_first)
        assert "shows an unknown key" in refused["error_message"] and not refused["refused_key"]
        assert (await site.download(url=link, options=by_second))["status"] == "completed"


async def test_server_that_takes_only_keys_is_named_as_such(site: Site) -> None:
    link = site.link("keys.invalid", "folder/", user="keys-only")
    async with proxying() as proxy:
        options = {"all-proxy": f"http://{proxy.address}"}
        preview = await site.post("/groups/preview", {"url": link, "defaults": {"options": options}})
        failed = await site.download(url=f"{link}file", options=options)
        unknown_user = await site.download(url=site.link("keys.invalid", "folder/file", user="bob"), options=options)
    assert "takes no password" in preview["detail"]
    assert "takes no password" in failed["error_message"]
    assert (failed["needs_login"], failed["needs_link"], unknown_user["needs_login"]) == (False, False, True)


async def test_first_use_remembers_every_type_of_key(site: Site) -> None:
    link = site.link("localhost", "folder/file")
    assert (await site.download(url=link))["status"] == "completed"
    await site.server.change_keys("drop")
    assert (await site.download(url=link))["status"] == "completed"
