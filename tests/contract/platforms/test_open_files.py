"""A file that a player has open makes the work on it wait. Only Windows protects open files."""

import sys
from typing import Any

import pytest

from tests.contract.platforms.nodes import Node, fetch, until
from tests.support.servers.origin import Origin

pytestmark = pytest.mark.skipif(sys.platform != "win32", reason="Only Windows protects open files.")


def waiting_task(node: Node, task_id: str, name: str) -> Any:
    """Wait until the task says that the file `name` is open, and return the task."""

    def if_waiting() -> Any:
        task = node.get(f"/tasks/{task_id}")
        assert task["status"] != "failed", task
        return task if f"{name} is open in another program" in task["reason"] else None

    return until(if_waiting, "the task says why it waits")


def test_download_waits_until_it_can_overwrite_a_file(node: Node, origin: Origin) -> None:
    fields = {"out": "film.mkv", "max_attempts": 1, "options": {"allow-overwrite": "true"}}
    node.task_has(node.post("/tasks", {"url": origin.put("/old", b"old"), **fields})["id"], status="completed")
    with (node.downloads / "film.mkv").open("rb"):
        task_id = node.post("/tasks", {"url": origin.put("/new", b"new"), **fields})["id"]
        assert waiting_task(node, task_id, "film.mkv")["status"] == "pending"
        assert b"open in another program" in node.cli("show", task_id).stdout
        requests = origin.requests["/new"]
    node.task_has(task_id, status="completed")
    assert [file.read_bytes() for file in node.downloads.glob("film*")] == [b"new"]
    assert origin.requests["/new"] == requests


def test_folder_waits_until_it_can_replace_a_file(node: Node, origin: Origin) -> None:
    def put(content: bytes, *names: str) -> str:
        for name in names:
            origin.put(f"/album/{name}", content)
        links = "".join(f'<a href="{name}">{name}</a> 01-Jan-2020 00:00 {len(content)}\n' for name in names)
        return origin.put("/album/", f"<title>Index of /album/</title><pre>{links}</pre>".encode(), "text/html")

    task_id = node.post("/groups", {"url": put(b"old", "a", "b"), "defaults": {"max_attempts": 1}})["task"]["id"]
    node.task_has(task_id, status="completed")
    with (node.downloads / "album/a").open("rb"):
        put(b"newer", "a", "b")
        synced = node.cli("sync", task_id, "--replace", "--yes")
        assert synced.returncode == 0, synced.stderr
        waiting_task(node, task_id, "a")
        assert (node.downloads / "album/b").read_bytes() == b"newer"
    node.task_has(task_id, status="completed")
    assert (node.downloads / "album/a").read_bytes() == b"newer"


def test_deletion_waits_and_says_why(node: Node, origin: Origin) -> None:
    task_id = node.post("/tasks", {"url": origin.put("/song.mp3", b"song")})["id"]
    node.task_has(task_id, status="completed")
    with (file := node.downloads / "song.mp3").open("rb"):
        fetch(f"{node.url}/tasks/{task_id}?data=true", method="DELETE")
        until(lambda: b"song.mp3 is open in another program" in fetch(f"{node.url}/status"), "the status says why")
    until(lambda: not file.exists(), "the file is deleted")
