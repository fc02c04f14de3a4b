"""Three nodes copy files, serve the web app, and survive the kill of their leader."""

from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import quote

import psutil
import pytest

from tests.contract.platforms.nodes import Node, cluster, fetch, until
from tests.support.servers.origin import Origin

pytestmark = pytest.mark.integration

BINARY = b"line\r\nline\n\x1a" * 30_000
"""Windows' text mode would change the line ends, and stop at the byte 0x1A."""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    with cluster(tmp_path_factory.mktemp("Bücher 日本"), 3) as running:
        yield running


def has_ended(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    return True


def test_file_arrives_on_all_nodes_and_is_deleted_there(nodes: list[Node], origin: Origin) -> None:
    url = origin.put("/Größe 日本.bin", BINARY)
    task = nodes[0].post("/tasks", {"url": quote(url, safe=":/"), "dir": "a/b", "copies": "all"})
    files = [node.downloads / "a/b/Größe 日本.bin" for node in nodes]

    until(lambda: all(file.read_bytes() == BINARY for file in files), "all nodes have the file")
    nodes[2].task_has(task["id"], status="completed")
    assert fetch(f"{nodes[2].url}/tasks/{task['id']}/files/1") == BINARY

    fetch(f"{nodes[1].url}/tasks/{task['id']}?data=true", method="DELETE")
    until(lambda: not any(file.exists() for file in files), "all copies are deleted")


def test_folder_with_names_that_differ_in_case_arrives_whole(nodes: list[Node], origin: Origin) -> None:
    files = {"README": b"upper", "readme": b"lower", "aux.txt": b"device", "sub/file.bin": BINARY}
    url = origin.put_folder("/pub/", files)

    added = nodes[0].cli("add", "--watch", "--recursive", url, "--node", "node2", "--deliver-to", "node3")

    assert added.returncode == 0, added.stderr
    arrived = [file.read_bytes() for file in (nodes[2].downloads / "pub").rglob("*") if file.is_file()]
    assert sorted(arrived) == sorted(files.values())


def test_killed_leader_leaves_no_children_and_resumes_its_download(nodes: list[Node], origin: Origin) -> None:
    leader_name = nodes[0].get("/status")["cluster"]["leader"]["name"]
    [leader] = [node for node in nodes if node.name == leader_name]
    other = next(node for node in nodes if node is not leader)
    size, path = 12_000_000, "/bytes/12000000/large.bin"
    assert b"<html" in fetch(leader.web_app)
    origin.throttle(path, 1_000_000)
    task = other.post("/tasks", {"url": origin.url(path), "node": leader.name, "options": {"split": "1"}})
    until(lambda: origin.served[path] > size // 3, "a third is downloaded")
    children = leader.process().children(recursive=True)
    assert any("aria2" in child.name() for child in children)

    leader.kill()

    until(lambda: all(map(has_ended, children)), "aria2c and the web app have ended")
    until(
        lambda: (other.get("/status")["cluster"]["leader"] or {}).get("name") not in (None, leader.name), "new leader"
    )
    origin.throttle(path, None)
    origin.served[path] = 0
    leader.start()
    other.task_has(task["id"], status="completed")
    assert (leader.downloads / "large.bin").read_bytes() == origin.body(path)
    assert origin.served[path] < size, "the download has started again from zero"
