"""`service` as on Windows and macOS, with a real node. Only the programs of these systems are stand-ins."""

import re
import socket
from pathlib import Path

import psutil
import pytest

from ariacluster.cli.main import main
from tests.contract.platforms.nodes import Node, fetch, until
from tests.support.service_managers import pretending

pytestmark = [pytest.mark.integration, pytest.mark.medium]

MAGNET = f"magnet:?xt=urn:btih:{'ab' * 20}"


def install(node: Node, *options: str) -> int:
    quiet = ["--bind=127.0.0.1", "--no-mdns", "--no-dht", "--no-ui", "--rpc-port=0"]
    return main(["service", "install", f"--port={node.port}", f"--data={node.data}", *quiet, *options])


@pytest.mark.parametrize("system", ["windows", pytest.param("macos", marks=pytest.mark.slow)])
def test_service_runs_when_installed_and_ends_with_its_children_when_removed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], system: str
) -> None:
    node = Node("pc", tmp_path, "service")
    with pretending(system, tmp_path / "Zoë & Co", runs_nodes=True) as manager:
        with socket.create_server(("127.0.0.1", node.port)):
            assert install(node) == 1
        assert f"{node.port}" in capsys.readouterr().err.partition("can't start")[2]

        for name in ("first", "second"):
            assert install(node, f"--name={name}") == 0
            assert node.get("/status")["node"]["name"] == name

        until(lambda: fetch(f"{node.url}/readyz"), "the node is ready")
        node.task_has(node.post("/tasks", {"url": MAGNET})["id"], status="downloading")
        family = [node.process(), *node.process().children()]
        assert len(family) > 1
        assert main(["service", "remove"]) == 0
        assert not any(map(psutil.Process.is_running, family))
        assert not manager.tasks and not manager.daemons and not list(tmp_path.rglob("*.plist"))


def test_node_that_was_started_by_hand_is_not_taken_for_the_service(tmp_path: Path) -> None:
    node = Node("pc", tmp_path, "default")
    node.start()
    try:
        until(lambda: fetch(f"{node.url}/readyz"), "the node is ready")
        with pretending("windows", tmp_path / "home", runs_nodes=True):
            assert install(node) == 1
    finally:
        node.close()


@pytest.mark.slow
def test_link_is_shown_until_a_browser_has_logged_in(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    node = Node("pc", tmp_path, "service")
    with_web_app = ["--ui", f"--ui-port={node.port + 2}"]
    with pretending("windows", tmp_path / "home", runs_nodes=True):
        assert install(node, *with_web_app) == 0
        [link] = re.findall(r"http\S+", capsys.readouterr().err)
        assert link.startswith(node.web_app)
        until(lambda: fetch(f"{node.url}/readyz"), "the cluster can save a login")
        assert node.post("/login", {"link_code": re.split("[=#/]", link)[-1]})["session"]

        assert install(node, *with_web_app) == 0
        assert "http" not in capsys.readouterr().err
        assert main(["service", "remove"]) == 0
