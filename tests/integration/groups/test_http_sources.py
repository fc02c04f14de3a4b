"""Download folders from real web, WebDAV and S3 servers."""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster
from tests.support.servers.folder_servers import folder_server

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

NAMES = [
    "a b+c.txt", "100% %41 %2F.txt", "what?#;=.txt", "a&amp;b &copy.txt", "<i>\"it's\".txt", "mailto:x", "Größe 日本語 🎉.bin",
    " spaces ", "-[1]{2}*~.", "x" * 200 + ".bin", "Case", "case", "sub #1 %20+/ü?/deep.bin",
]  # fmt: skip
FILES = {name: name.encode() * 60 for name in NAMES} | {"empty": b"", "page.html": b"<title>Index of /</title>"}

SOURCES = dict.fromkeys(("nginx", "nginx-json", "nginx-rounded", "apache", "apache-table", "caddy", "python"), "index")
SOURCES |= {"apache-webdav": "webdav", "rclone-webdav": "webdav", "rclone-s3": "s3"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("sources"), 1) as made:
        yield made


@pytest.fixture(scope="module")
def root() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as folder:  # Apache can't enter the folders of pytest
        root = Path(folder)
        root.chmod(0o755)
        files = {f"pub/my files+/{name}": content for name, content in FILES.items()}
        others = ["pub/my files+2/sibling", "loop/file", os.fsdecode(b"old/caf\xe9"), "old/a\\b", "old/a\tc"]
        for name, content in (files | dict.fromkeys(others, b"other")).items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes(content)
        (root / "pub/my files+/empty folder").mkdir()
        for name in ("left", "right"):
            (root / "loop" / name).symlink_to(".")
        (root / "loop/link").symlink_to("file")
        yield root


async def downloaded(cluster: Cluster, url: str, name: str, **fields: object) -> dict[str, bytes]:
    status, result = await cluster.nodes[0].post("/groups", {"url": url, "name": name, **fields})
    assert status == 200, result
    [group] = await cluster.finished([result["task"]["id"]])
    assert group["status"] == "completed", group["reason"]
    return files_in(cluster.nodes[0].downloads / name)


@pytest.mark.parametrize("kind", SOURCES)
async def test_result_equals_the_source_tree(cluster: Cluster, root: Path, tmp_path: Path, kind: str) -> None:
    async with folder_server(kind, root, tmp_path) as server:
        node, url = cluster.nodes[0], f"{server}/pub/my%20files+"
        status, preview = await node.post("/groups/preview", {"url": f"{url}/", "detect": True})
        assert status == 200, preview
        assert (preview["source"], preview["name"]) == (SOURCES[kind], "my files+")
        sizes = {one["path"]: one["total_bytes"] for one in preview["tree"] if not one["is_folder"]}
        assert sizes == {name: len(content) for name, content in FILES.items()}

        assert await downloaded(cluster, url, kind) == FILES

        _, again = await node.post("/groups", {"url": url, "name": kind})
        assert again["changes"]["unchanged_count"] == len(FILES), again["changes"]
        assert (await node.post("/groups/preview", {"url": f"{url}/case"}))[0] == 422


@pytest.mark.parametrize("kind", ["nginx", "caddy", "python"])
async def test_loops_odd_names_and_plain_tasks(cluster: Cluster, root: Path, tmp_path: Path, kind: str) -> None:
    async with folder_server(kind, root, tmp_path) as server:
        node = cluster.nodes[0]
        _, added = await node.post("/groups", {"url": f"{server}/loop/", "name": f"{kind}-loop"})
        skipped = [(entry["path"], entry["reason_code"]) for entry in added["changes"]["skipped"]["entries"]]
        assert skipped == [("left", "listing.loop"), ("right", "listing.loop")]
        assert (await cluster.finished([added["task"]["id"]]))[0]["status"] == "completed"
        assert files_in(node.downloads / f"{kind}-loop") == {"file": b"other", "link": b"other"}

        _, preview = await node.post("/groups/preview", {"url": f"{server}/old/"})
        assert preview["changes"]["renamed"]["paths"] == ["a_b", "a_c", "café"]
        assert set(await downloaded(cluster, f"{server}/old/", f"{kind}-old")) == {"café", "a_b", "a_c"}

        _, task = await node.post("/tasks", {"url": f"{server}/pub"})
        [task] = await cluster.finished([task["id"]])
        assert (task["status"], task["is_folder_link"], task["needs_link"]) == ("failed", True, False)
        assert "--recursive" in task["error_message"]


async def test_index_page_is_saved_if_it_is_wanted(cluster: Cluster, root: Path, tmp_path: Path) -> None:
    async with folder_server("nginx", root, tmp_path) as server:
        node = cluster.nodes[0]
        _, kept = await node.post("/tasks", {"url": f"{server}/pub/"})
        _, named = await node.post("/tasks", {"url": f"{server}/old/", "out": "list.html"})
        _, page = await node.post("/tasks", {"url": f"{server}/pub/my%20files+/page.html"})
        call = {"jsonrpc": "2.0", "id": 1, "method": "aria2.addUri", "params": [[f"{server}/loop/"]]}
        _, reply = await node.post("/jsonrpc", call)
        await cluster.finished([kept["id"]])
        assert (await node.post(f"/tasks/{kept['id']}/keep"))[0] == 200
        for task in await cluster.finished([kept["id"], named["id"], page["id"], reply["result"]]):
            assert b"Index of /" in cluster.path(task).read_bytes()


async def test_listing_that_caddy_cuts_off_is_incomplete(cluster: Cluster, tmp_path: Path) -> None:
    def fill() -> None:
        (tmp_path / "file").touch()
        for number in range(10_000):
            os.link(tmp_path / "file", tmp_path / str(number))

    await asyncio.to_thread(fill)
    async with folder_server("caddy", tmp_path, tmp_path) as server:
        _, preview = await cluster.nodes[0].post("/groups/preview", {"url": server})
    [skipped] = preview["changes"]["skipped"]["entries"]
    assert skipped["is_blocking"] and "file_limit" in skipped["reason"]
