"""The files by which programs find the nodes on this machine."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from ariacluster.client import local_nodes
from ariacluster.client.address import LOCAL, locate
from ariacluster.client.local_nodes import RunningNode, registered
from ariacluster.host import runtime_files


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setattr(runtime_files, "SERVICE_FOLDER", tmp_path / "service")
    return tmp_path / "ariacluster"


def node(port: int, pid: int = os.getpid()) -> RunningNode:
    return RunningNode(pid=pid, name="nas", url=f"http://127.0.0.1:{port}")


def test_running_node_with_lowest_port_is_the_default() -> None:
    assert locate(None, {}) == LOCAL
    with registered(node(10_000, pid=os.getpid())), registered(node(8010, pid=os.getppid())):
        assert locate(None, {}) == "http://127.0.0.1:8010"
        assert locate(None, {"ARIACLUSTER_URL": "http://nas:8000"}) == "http://nas:8000"
    assert local_nodes.running() == []


def test_crashed_node_is_not_listed(folder: Path) -> None:
    ended = subprocess.Popen([sys.executable, "-c", ""])
    ended.wait()
    with registered(node(8010, pid=ended.pid)):
        assert list(folder.iterdir()), "its file is there"
        assert local_nodes.running() == []


@pytest.mark.parametrize("content", [b"", b"{}", b"[", b'{"pid": -1, "name": "x", "url": "y"}'])
def test_invalid_file_is_ignored(folder: Path, content: bytes) -> None:
    folder.mkdir()
    (folder / "1.json").write_bytes(content)
    assert local_nodes.running() == []


def test_node_runs_without_runtime_folder(folder: Path) -> None:
    folder.write_text("not a folder")
    with registered(node(8010)):
        assert local_nodes.running() == []


def test_data_folder_counts_only_while_its_node_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ARIACLUSTER_DATA", str(tmp_path))
    (tmp_path / "owner-token").write_text(token := os.urandom(8).hex())
    with local_nodes.registered_in(tmp_path, node(8010), token):
        assert [local_nodes.owner_access(f"http://127.0.0.1:{port}")[1] for port in (8010, 8011)] == [token, ""]
        with registered(node(8010)):
            assert local_nodes.running() == [node(8010)]
    assert local_nodes.running() == [], "although the files are there, and a process has that id"
