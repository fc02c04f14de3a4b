"""The program `ariacluster-ui`: options, port, and how it ends."""

import os
import socket
import sys
from pathlib import Path

import pytest

from ariacluster.client.local_nodes import RunningNode, registered
from ariacluster.domain.errors import StartFailed
from ariacluster_ui import app
from ariacluster_ui.main import listen, main, parse_options
from tests.support import ports, processes

PROGRAM = Path(sys.executable).with_name("ariacluster-ui")


def test_default_port_is_the_next_free_one() -> None:
    with listen("127.0.0.1", None) as first, listen("127.0.0.1", None) as second:
        assert 8080 <= first.getsockname()[1] < second.getsockname()[1]


def test_default_node_is_the_one_on_this_machine() -> None:
    with registered(RunningNode(pid=os.getpid(), name="nas", url="http://127.0.0.1:810")):
        options = parse_options(None, "::", 8080, "", None)
    assert options.urls == ("http://127.0.0.1:810",)
    assert options.storage.is_absolute()


@pytest.mark.parametrize("url", ["nas:8000", "ftp://nas", "http://"])
def test_invalid_url_is_rejected(url: str) -> None:
    with pytest.raises(StartFailed, match="Use http://HOST:PORT"):
        parse_options([url], "::", 8080, "", None)


def test_port_in_use_is_an_error(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        arguments = ["--host", "127.0.0.1", "--port", str(other.getsockname()[1]), "--storage", str(tmp_path)]
        monkeypatch.setattr(sys, "argv", ["ariacluster-ui", *arguments])
        with pytest.raises(SystemExit) as ended:
            main()
    assert ended.value.code == 1
    assert "is in use" in capsys.readouterr().err


def test_web_app_listens_on_ipv4_and_ipv6() -> None:
    with listen("::", 0) as listener:
        socket.create_connection(("127.0.0.1", listener.getsockname()[1])).close()


def test_other_version_of_nicegui_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    app.check_nicegui()
    monkeypatch.setattr(app, "__version__", "3.99.0")
    with pytest.raises(StartFailed, match="pip install nicegui=="):
        app.check_nicegui()


def test_package_requires_the_version_of_nicegui_that_is_checked() -> None:
    project = Path(__file__).parents[3] / "pyproject.toml"
    assert f'"nicegui=={app.NICEGUI_VERSION}"' in project.read_text()


FAILING_STORE = """
import sys
from pathlib import Path
from ariacluster_ui import main, store
async def run(self):
    raise ZeroDivisionError("on purpose")
store.Store.run = run
main.run(main.Options(host="127.0.0.1", port=int(sys.argv[1]), storage=Path(sys.argv[2])))
"""


async def test_web_app_exits_when_the_store_fails(tmp_path: Path) -> None:
    command = [sys.executable, "-c", FAILING_STORE, str(ports.free_port()), str(tmp_path)]
    app = await processes.start(command, tmp_path, name="app")
    assert await app.wait(timeout=15) == 1
    assert "on purpose" in await app.text()
