"""`allow-overwrite`, `auto-file-renaming` and `index-out`, down to the files on disk."""

from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

from tests.integration.files import steps
from tests.integration.files.test_cli_and_rpc import rpc
from tests.support.nodes import Cluster
from tests.support.servers.origin import Origin
from tests.support.servers.torrent import make_hybrid

pytestmark = steps.SHARED_NODES

OVERWRITE = {"allow-overwrite": "true"}


@pytest.mark.parametrize("downloader", [0, 1], ids=["in place", "delivered"])
async def test_new_version_replaces_the_published_one(cluster: Cluster, web: Origin, downloader: int) -> None:
    target, dir = cluster.nodes[0], f"versions-{downloader}"

    async def download(content: bytes) -> Any:
        url = web.put(f"/{content.decode()}/{downloader}/a.bin", content)
        return await steps.download(cluster.nodes[downloader], url, dir=dir, deliver_to=target.name, options=OVERWRITE)

    first, second = await download(b"first"), await download(b"second")
    await steps.delete(target, first)
    await steps.ask(target, "DELETE", f"/tasks/{second['id']}")
    await steps.catch_up(target, web)
    assert steps.user_files(target.downloads / dir) == {"a.bin": b"second"}

    (target.downloads / dir / "a.bin").chmod(0o600)
    await download(b"third")
    assert steps.user_files(target.downloads / dir) == {"a.bin": b"third"}

    edited = steps.edit(target.downloads / dir / "a.bin")
    await download(b"fourth")
    assert steps.user_files(target.downloads / dir) == {"a.bin": edited, "a.1.bin": b"fourth"}


@pytest.mark.parametrize("downloader", [0, 1], ids=["in place", "delivered"])
async def test_taken_name_without_renaming_is_error_13(cluster: Cluster, web: Origin, downloader: int) -> None:
    target, node, name = cluster.nodes[0], cluster.nodes[downloader], f"taken-{downloader}"
    (path := target.downloads / name).write_bytes(b"own")
    task = await steps.add(
        node, web.put(f"/{name}", b"new"), deliver_to=target.name, options={"auto-file-renaming": False}
    )
    await steps.task_when(node, task, lambda found: found["status"] == "failed", "the task has failed")
    assert [found.read_bytes() for found in target.downloads.glob(f"{name}*")] == [b"own"]

    path.unlink()
    await steps.catch_up(node, web)
    status = await rpc(node, "tellStatus", task["id"])
    assert status["errorCode"] == "13"
    assert name in status["errorMessage"]

    await steps.ask(node, "POST", f"/tasks/{task['id']}/retry")
    await steps.completed(node, task)
    assert path.read_bytes() == b"new"


async def test_files_of_a_metalink_share_their_folder(cluster: Cluster, web: Origin) -> None:
    node, files = cluster.nodes[0], {f"album/{name}": name.encode() for name in "abcd"}
    entries = "".join(
        f'<file name="{path}"><url>{web.put(f"/{path}", data)}</url></file>' for path, data in files.items()
    )
    document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{entries}</metalink>'.encode()
    for gid in await rpc(node, "addMetalink", b64encode(document).decode(), {"dir": "music"}):
        await steps.completed(node, {"id": gid})
    assert {path for one in cluster.nodes for path in steps.user_files(one.downloads) if "music" in path} == {
        f"music/{path}" for path in files
    }


async def test_index_out_names_the_files_of_a_torrent(cluster: Cluster, web: Origin, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    (tmp_path / "Pack").mkdir()
    (folder := node.downloads / "tv").joinpath("Show").mkdir(parents=True)
    await steps.ask(node, "PATCH", "/settings", {"deliver_to": node.name})
    try:
        for content in (b"first", b"second"):
            for name in "ab":
                (tmp_path / "Pack" / name).write_bytes(content)
                web.put(f"/Pack/{name}", content)
            torrent = b64encode(make_hybrid(tmp_path / "Pack", web_seed=web.url("/")).data).decode()
            options = {"dir": str(folder), "index-out": ["3=Show/a: b?.mkv"], **OVERWRITE}
            await steps.completed(node, {"id": (gid := await rpc(node, "addTorrent", torrent, [], options))})

            assert steps.user_files(folder) == {"Pack/a": content, "Show/a: b?.mkv": content}
            paths = [file["path"] for file in await rpc(node, "getFiles", gid) if file["selected"] == "true"]
            assert paths == [f"{folder}/Pack/a", f"{folder}/Show/a: b?.mkv"]
    finally:
        await steps.ask(node, "PATCH", "/settings", {"deliver_to": None})
