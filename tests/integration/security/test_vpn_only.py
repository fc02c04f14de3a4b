"""A server that is reserved for the nodes with a tag gets no request from any other node."""

from pathlib import Path

import pytest

from ariacluster.domain.errors import NotAFolder
from tests.integration.files.steps import ask, completed, task_when
from tests.integration.groups.test_keepers import add, request_for
from tests.support import nodes
from tests.support.folders import files_in
from tests.support.servers.origin import serving
from tests.support.servers.salted_hub import salted_hub

pytestmark = [pytest.mark.integration, pytest.mark.slow]

VPN = {"vpn": "yes"}
KEY = "4f1c9a7e2b6d48c0a3e5f7190b2d4c68"


@pytest.mark.parametrize(
    ("placement", "refusal"), [({"tags": VPN}, "listing.no_tagged_node"), ({"node": "pi"}, "listing.pinned_node_away")]
)
async def test_folder_is_listed_and_synced_by_a_node_that_may_run_it(tmp_path, placement, refusal) -> None:
    async with nodes.cluster(tmp_path, names=["nas", "pi"]) as cluster, serving() as web:
        nas, pi = cluster.nodes
        await ask(nas, "PATCH", "/nodes/pi", {"tags": VPN})
        await nas.stop()
        nas.allow_local = False  # Now nas can't connect to the server.
        await nas.start("--no-mdns")
        await cluster.whole()
        files = {"a.txt": b"a", "sub/b.txt": b"bb"}
        request = {"url": web.put_folder("/photos/", files), "defaults": placement | {"deliver_to": "pi"}}
        await ask(nas, "POST", "/groups/preview", request | {"detect": True})
        folder = await completed(nas, (await ask(nas, "POST", "/groups", request))["task"])
        assert files_in(pi.downloads / "photos") == files

        files |= {"a.txt": b"newer", "c.txt": b"c"}
        web.put_folder("/photos/", files)
        await ask(nas, "POST", f"/groups/{folder['id']}/sync", {"replace": True})
        await completed(nas, folder)
        assert files_in(pi.downloads / "photos") == files

        await pi.stop()
        status, problem = await nas.post(f"/groups/{folder['id']}/sync", {})
        assert (status, problem["detail_code"]) == (422, refusal)


async def test_model_is_not_called_current_while_its_node_is_away(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, names=["nas", "pi"]) as cluster, salted_hub("org/m", {"m.bin": b"old"}) as hub:
        nas, pi = cluster.nodes
        defaults = {"node": "pi", "deliver_to": "nas"}
        await add(nas, hub, defaults=defaults)
        await pi.stop()
        status, problem = await nas.post("/groups", request_for(hub, defaults=defaults, replace=True))
        assert (status, problem["detail_code"]) == (422, "listing.pinned_node_away")


async def test_only_a_torrent_node_fetches_a_torrent_file(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster, serving() as web, serving() as site:
        [node] = cluster.nodes
        await ask(node, "PATCH", "/settings", {"torrent_nodes": "vpn=yes"})
        paths = [f"/download.php/1/{KEY}", f"/rss/download/1/{KEY}", "/torrent/5/download", f"/torrent/{KEY.upper()}"]
        paths.append(f"/download.php/1/{KEY}/Film.2020.x264")
        for link in [*map(site.url, paths), web.url("/bytes/1/indexer", redirect=site.url("/film.torrent"))]:
            task = await ask(node, "POST", "/tasks", {"url": link})
            await task_when(node, task, lambda found: found["reason_code"] == "waiting.no_torrent_node", "it waits")
        for link in map(site.url, paths):  # The command line and the web app ask whether a link leads to a folder.
            assert (await node.post("/groups/preview", {"url": link, "detect": True}))[1]["code"] == NotAFolder.code
            assert "vpn=yes" in (await node.post("/groups/preview", {"url": link}))[1]["detail"]
        named = await ask(node, "POST", "/tasks", {"url": site.url("/get?id=5"), "out": "x.torrent"})
        await task_when(node, named, lambda found: found["reason_code"] == "waiting.no_torrent_node", "it waits")
        indexer = web.url("/download/5/", redirect=site.url("/film.torrent"))
        assert (await node.post("/groups/preview", {"url": indexer, "detect": True}))[1]["code"] == NotAFolder.code
        status, problem = await node.post("/groups", {"name": "list", "text": site.url(paths[0])})
        assert (status, problem["detail"].count("can't be part of a folder")) == (400, 1)
        assert not site.requests
