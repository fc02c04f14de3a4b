"""Finished files as browsers, players and `get` read them."""

import io
import os
import socket
import zipfile
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.integration.files.steps import (
    SHARED_NODES,
    add,
    add_metalink,
    ask,
    completed,
    download,
    read,
    share,
    stored_on,
)
from tests.support.cli import ariacluster, launch
from tests.support.nodes import Cluster
from tests.support.servers.origin import Origin
from tests.support.waiting import until

pytestmark = SHARED_NODES


async def test_get_skips_only_a_file_with_the_same_content(cluster: Cluster, web: Origin, tmp_path: Path) -> None:
    a, b, _ = cluster.nodes
    url = web.url("/bytes/1000000/report.pdf")
    task, target = await download(a, url), tmp_path / "report.pdf"
    for content, is_same in ((web.body(url)[:-4] + b"mine", False), (web.body(url), True)):
        target.write_bytes(content)
        ran = await ariacluster("get", task["id"], "-O", str(tmp_path), url=f"http://{b.address}")
        assert (ran.code == 0, "report.pdf" in ran.out) == (is_same, is_same), ran
        assert target.read_bytes() == content
    piped = await launch("get", "report.pdf", "-O", "-", url=f"http://{b.address}")
    assert await piped.communicate() == (web.body(url), b"")


async def test_get_does_not_take_the_original_for_a_copy(cluster: Cluster, web: Origin, tmp_path: Path) -> None:
    """Otherwise `get && rm --data` would delete the only file."""
    node = cluster.nodes[0]
    task = await download(node, web.url("/bytes/1000/original.pdf"))
    original = Path(task["locations"][0]["path"])
    (tmp_path / original.name).symlink_to(original)
    for folder in (original.parent, tmp_path):
        ran = await ariacluster("get", task["id"], "-O", str(folder), url=f"http://{node.address}")
        assert ran.code == 1 and "download folder" in ran.err, ran


@pytest.mark.parametrize("step_ns", [1, 100, 10**9], ids=["NFS", "SMB", "SFTP"])
async def test_get_knows_the_original_by_its_time(cluster: Cluster, web: Origin, tmp_path: Path, step_ns: int) -> None:
    """The target looks as the original does through a mount of its subfolder: no marker above it, and a rounded time."""
    a, b, _ = cluster.nodes
    task = await download(a, web.url(f"/bytes/1000/mounted-{step_ns}.pdf"))
    original, target = Path(task["locations"][0]["path"]), tmp_path / "mounted.pdf"
    target.write_bytes(original.read_bytes())
    os.utime(target, ns=(0, original.stat().st_mtime_ns // step_ns * step_ns))
    for node in (a, b):
        ran = await ariacluster("get", task["id"], "-O", str(target), url=f"http://{node.address}")
        assert ran.code == 1 and "download folder" in ran.err, ran


async def test_share_link_ignores_unknown_parameters(cluster: Cluster, web: Origin) -> None:
    a = cluster.nodes[0]
    task = await completed(a, await add_metalink(a, web, {"shared/1": b"one", "shared/2": b"two"}))
    file, archive = await share(a, task, file=2), await share(a, task, file=0)
    for node in cluster.nodes:
        for query in ("fbclid=IwAR0", "utm_source=chat&inline=true", "files=1"):
            assert await read(node, f"{file}?{query}") == (200, b"two")
            status, body = await read(node, f"{archive}?{query}")
            assert (status, len(zipfile.ZipFile(io.BytesIO(body)).namelist())) == (200, 2)
        _, body = await read(node, f"/tasks/{task['id']}/archive?files=2&fresh=true")
        assert zipfile.ZipFile(io.BytesIO(body)).namelist() == ["shared/2"]


async def test_reader_is_told_which_file_waits_for_a_silent_server(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    with socket.create_server(("127.0.0.1", 0)) as silent:
        _, task = await node.post("/tasks", {"url": f"http://127.0.0.1:{silent.getsockname()[1]}/film.mkv"})

        async def answer_without_size() -> dict[str, Any] | None:
            _, problem = await node.get(f"/tasks/{task['id']}/files/1")
            return problem if problem["detail_code"] == "file_error.no_size" else None

        problem = await until(answer_without_size, "aria2 waits for the server")
        await node.call("DELETE", f"/tasks/{task['id']}")
    assert problem["detail_values"] == {"name": "film.mkv"}


async def test_media_files_are_played_and_pages_are_saved(cluster: Cluster, web: Origin) -> None:
    played = {
        "a.m4a": "audio/mp4",
        "a.m4b": "audio/mp4",
        "a.m4v": "video/mp4",
        "a.webp": "image/webp",
        "b.MKV": "video/x-matroska",
    }
    saved = dict.fromkeys(("c.html", "c.mp4.gz", "c.svg", "mp4"), "application/octet-stream")
    a, b, _ = cluster.nodes
    task = await completed(a, await add_metalink(a, web, dict.fromkeys(played | saved, b"content"), dir="media"))
    for number, (name, media_type) in enumerate((played | saved).items(), 1):
        for node in (a, b):
            async with aiohttp.request(
                "GET", f"http://{node.address}/tasks/{task['id']}/files/{number}?inline=true"
            ) as file:
                assert file.content_disposition
                found = (file.content_disposition.type, file.content_type)
            assert found == ("inline" if name in played else "attachment", media_type), name


async def test_read_passes_over_a_holder_that_stops_answering(cluster: Cluster, web: Origin) -> None:
    reader = await cluster.leader()
    first, second = (node for node in cluster.nodes if node is not reader)
    task = await completed(first, await add(first, web.put("/twice", b"content")))
    await ask(first, "POST", f"/tasks/{task['id']}/copy", {"node": second.name})
    task = await stored_on(task, first, second)
    path, silent = f"/tasks/{task['id']}/files/1", cluster.node(task["locations"][0]["node"]["name"])
    assert await read(reader, path) == (200, b"content")
    silent.process.pause()  # as after a loss of power, its connections stay open
    try:
        assert await read(reader, path) == (200, b"content")
    finally:
        silent.process.resume()
    await cluster.whole()
