"""Names from servers, torrents and users that mean something else to Windows, or that a disk takes for the same."""

import hashlib
import sys
from base64 import b64encode
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from tests.contract.platforms.nodes import Node, fetch, until
from tests.support.bencoding import Bencodable, bencode
from tests.support.servers.origin import Origin

pytestmark = pytest.mark.integration

NAMES = [
    "README", "readme", "CD/1", "cd/1", "Notes", "notes/1", "caf\u00e9", "cafe\u0301", "a:b", "a?b", "a_b", "aux",
    "nul.txt/con", "dot./space ", "long name.txt", "LONGNA~1.TXT",
]  # fmt: skip
WITH_BACKSLASHES = [r"..\..\up", r"\\127.0.0.1\share\file", r"C:\file"]


def contents(folder: Path) -> list[bytes]:
    visible = (top for top in folder.iterdir() if top.name != ".ariacluster")
    return sorted(path.read_bytes() for top in visible for path in (top, *top.rglob("*")) if path.is_file())


def torrent(origin: Origin, name: str, files: Mapping[str, bytes]) -> str:
    """Return a torrent of one piece, with a web seed, in Base64."""
    for path, content in files.items():
        origin.put(f"/{name}/{path}", content)
    info: dict[str, Bencodable] = {
        "name": name,
        "piece length": 16384,
        "pieces": hashlib.sha1(b"".join(files.values())).digest(),
        "files": [{"length": len(content), "path": [*path.split("/")]} for path, content in files.items()],
    }
    return b64encode(bencode({"info": info, "url-list": origin.url("/")})).decode()


def check_and_delete(node: Node, task: Any, expected: list[bytes]) -> None:
    """Check that the task's files are on the disk, are served and can be saved, and that they leave nothing behind."""
    node.task_has(task["id"], status="completed")
    assert contents(node.downloads) == sorted(expected)
    for file in node.get(f"/tasks/{task['id']}/files")["files"]:
        assert (node.downloads / file["path"]).read_bytes() == fetch(
            f"{node.url}/tasks/{task['id']}/files/{file['index']}"
        )
    if len(expected) > 1:
        saved = node.data.with_name(task["id"])
        assert node.cli("get", task["id"], "-O", str(saved)).returncode == 0
        assert contents(saved) == sorted(expected)
    fetch(f"{node.url}/tasks/{task['id']}?data=true", method="DELETE")
    until(lambda: not contents(node.downloads), "the files are deleted")


@pytest.mark.parametrize("name", ["Part 2: Why?", r"..\up", "Inc."])
def test_torrent_arrives_whole(node: Node, origin: Origin, name: str) -> None:
    files = {path: path.encode() for path in (*NAMES, *WITH_BACKSLASHES)}
    task = node.post("/tasks", {"torrent": torrent(origin, name, files), "dir": "prn/a:b"})
    check_and_delete(node, task, list(files.values()))


def test_folder_arrives_whole(node: Node, origin: Origin) -> None:
    url = origin.put_folder("/aux/", {path: path.encode() for path in NAMES})
    task = node.post("/groups", {"url": url, "defaults": {"dir": "c:d"}})["task"]
    check_and_delete(node, task, [path.encode() for path in NAMES])


def test_metalink_arrives_whole(node: Node, origin: Origin) -> None:
    urls = {path: origin.put(f"/mirror/{number}", path.encode()) for number, path in enumerate(NAMES)}
    files = "".join(f'<file name="{path}"><url>{url}</url></file>' for path, url in urls.items())
    metalink = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{files}</metalink>'
    task = node.post("/tasks", {"metalink": b64encode(metalink.encode()).decode(), "dir": "ARIACL~1"})
    check_and_delete(node, task, [path.encode() for path in NAMES])


@pytest.mark.parametrize(("in_link", "out"), [("nul", None), ("a:b", None), (r"..\up", None), ("file", "com1.txt")])
def test_file_arrives_in_its_folder(node: Node, origin: Origin, in_link: str, out: str | None) -> None:
    origin.put(f"/{in_link}", b"content")
    url = origin.url(f"/{quote(in_link)}")
    check_and_delete(node, node.post("/tasks", {"url": url, "dir": "one.", "out": out}), [b"content"])


@pytest.mark.skipif(sys.platform != "win32", reason="Only Windows has devices in every folder.")
def test_torrent_whose_control_file_would_be_a_device_is_refused(node: Node, origin: Origin) -> None:
    task = node.post("/tasks", {"torrent": torrent(origin, "aux", {"a": b"a"})})
    assert "engine.torrent_name" in str(node.task_has(task["id"], status="failed"))
