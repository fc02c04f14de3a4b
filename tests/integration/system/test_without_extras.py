"""The core works by itself."""

from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.integration.files.steps import ask, completed, user_files
from tests.integration.models.hub_mirror_steps import new_model, request, upstream
from tests.support import nodes

pytestmark = pytest.mark.integration

WITHOUT_EXTRAS = nodes.patched("from ariacluster_node.extras import all; all.EXTRAS = ()")


async def test_nodes_without_extras_deliver_a_file_a_folder_and_a_model(tmp_path: Path) -> None:
    served, model = tmp_path / "served", new_model()
    files = {"file.bin": b"single", "folder/first.txt": b"first", "folder/below/second.txt": b"second"}
    for path, content in files.items():
        (served / path).parent.mkdir(parents=True, exist_ok=True)
        (served / path).write_bytes(content)
    site = web.Application()
    site.router.add_static("/", served, show_index=True)

    async with (
        TestServer(site) as server,
        nodes.cluster(tmp_path, 2, programs=[WITHOUT_EXTRAS] * 2) as cluster,
        upstream(cluster, model) as hub,
    ):
        source, target = cluster.nodes
        placement = {"node": source.name, "deliver_to": target.name}
        added = [await ask(source, "POST", "/tasks", {"url": str(server.make_url("/file.bin")), **placement})]
        for name, url in (("folder", str(server.make_url("/folder/"))), ("model", f"hf://{hub.repository}")):
            group = await ask(source, "POST", "/groups", {"url": url, "name": name, "defaults": placement})
            added.append(group["task"])
        for task in added:
            await completed(target, task)

        assert user_files(target.downloads) == files | {f"model/{path}": content for path, content in model.items()}
        assert (await request(source, f"{hub.repository}/resolve/main/config.json")).status == 404
        assert (await source.post("/jsonrpc", {"id": 1, "method": "aria2.getVersion"}))[0] == 404
