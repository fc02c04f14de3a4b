"""`scripts/run` and `scripts/setup`, as a new user calls them."""

import asyncio
import os
import runpy
import shutil
import sys
import tomllib
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from signal import SIGHUP, SIGINT, SIGTERM, Signals

import pytest
from packaging.requirements import Requirement

from tests.support import ports, processes
from tests.support.commands import ROOT, output_of
from tests.support.processes import Process
from tests.support.servers.origin import Origin, serving

pytestmark = pytest.mark.integration

TIMEOUT_S = 60


@pytest.fixture
async def web() -> AsyncIterator[Origin]:
    async with serving() as origin:
        yield origin


def run(home: Path, *arguments: str) -> AbstractAsyncContextManager[Process]:
    """Start `scripts/run` for a user with an empty home folder. Its node stays on loopback."""
    settings = {"BIND": "127.0.0.1", "MDNS": "false", "DHT": "false", "UI": "false", "RPC_PORT": "0"}
    env = {f"ARIACLUSTER_{name}": value for name, value in settings.items()}
    env |= {"ARIACLUSTER_PORT": str(ports.free_ports(2)), "ARIACLUSTER_NAME": "nas"}
    env |= {"HOME": str(home), "XDG_DATA_HOME": f"{home}/data", "XDG_RUNTIME_DIR": f"{home}/runtime"}
    # If the tests run under `nohup`, the script would otherwise ignore SIGHUP, too.
    return processes.running(["env", "--default-signal", ROOT / "scripts/run", *arguments], home / "logs", env=env)


@pytest.mark.parametrize(
    ("given", "for_node", "for_add"),
    [
        ("", "", ""),
        ("URL --out a.iso", "", "URL --out a.iso"),
        ("--allow-local URL --no-ui", "--allow-local --no-ui", "URL"),
        ("--port 9000 URL --dir=/x URL2", "--port 9000 --dir=/x", "URL URL2"),
        ("--dir /x URL -- --dir isos", "--dir /x", "URL --dir isos"),
        ("--config node.toml --tag a=b --port", "--config node.toml --tag a=b --port", ""),
    ],
)
def test_options_go_to_the_program_that_has_them(given: str, for_node: str, for_add: str) -> None:
    split_arguments = runpy.run_path(str(ROOT / "scripts/quick_start.py"))["split_arguments"]
    assert split_arguments(given.split()) == (for_node.split(), for_add.split())


@pytest.mark.smoke
async def test_run_downloads_from_this_machine_and_prints_each_line_once(tmp_path: Path, web: Origin) -> None:
    url = web.url("/bytes/300000/x.iso")
    async with run(tmp_path, url, "--dir", f"{tmp_path}/isos", "--out", "y.iso") as script:
        assert await script.wait() == 0, await script.text()
        assert not await script.family()
        lines = (await script.text()).splitlines()
    assert (tmp_path / "isos/y.iso").read_bytes() == web.body(url)
    assert lines[-1].endswith(f"nas:{tmp_path}/isos/y.iso")
    assert len({frozenset(line.split()) for line in lines}) == len(lines), lines


@pytest.mark.slow
@pytest.mark.parametrize(("number", "exit_code"), [(SIGINT, 130), (SIGTERM, 143), (SIGHUP, 143)])
async def test_interrupted_run_stops_its_node_and_says_only_that(
    tmp_path: Path, web: Origin, number: Signals, exit_code: int
) -> None:
    async with run(tmp_path, web.url("/bytes/9000000/x.iso", rate=10_000)) as script:
        await script.wait_for_text("downloading")
        os.killpg(script.pid, number)  # as a terminal does
        assert await script.wait() == exit_code
        assert not await script.family()
        output = await script.text()
    assert output.splitlines()[-1].startswith("The node has stopped")
    assert "Downloads continue" not in output and "Traceback" not in output


@pytest.mark.slow
async def test_run_uses_a_running_node_unless_it_has_options_for_one(tmp_path: Path, web: Origin) -> None:
    url = web.url("/bytes/1000/x.iso")
    async with run(tmp_path, "--dir", f"{tmp_path}/first") as node:
        await node.wait_until(lambda: list(tmp_path.glob("runtime/*/*.json")), "it runs")
        async with run(tmp_path, url) as script:
            assert await script.wait() == 0, await script.text()
        assert (tmp_path / "first/x.iso").exists()
        async with run(tmp_path, url, "--dir", f"{tmp_path}/second") as script:
            assert await script.wait() == 1
            assert str(node.pid) in await script.text()
        assert node.running
        assert "aria2" not in "".join(line for line in (await node.text()).splitlines() if "warning" in line)


async def test_run_shows_why_its_node_does_not_start(tmp_path: Path) -> None:
    async with run(tmp_path, "--slots", "0", "http://127.0.0.1:1/x.iso") as script:
        assert await script.wait() == 2
        assert "Invalid slots" in await script.text()


@pytest.mark.slow
async def test_setup_replaces_a_half_made_environment_and_says_that_it_needs_the_internet(tmp_path: Path) -> None:
    await asyncio.to_thread(shutil.copytree, ROOT / "scripts", tmp_path / "scripts")
    for name in ("pyproject.toml", "requirements.lock"):
        await asyncio.to_thread(shutil.copy, ROOT / name, tmp_path)
    await output_of(sys.executable, "-m", "venv", "--without-pip", tmp_path / ".venv")
    offline = {"PIP_CONFIG_FILE": os.devnull, "PIP_EXTRA_INDEX_URL": "", "PIP_FIND_LINKS": "", "no_proxy": "*"}
    env = offline | {"PIP_INDEX_URL": f"http://127.0.0.1:{ports.free_port()}/", "PYTHON": sys.executable}
    async with processes.running([tmp_path / "scripts/setup"], tmp_path / "logs", env=env) as script:
        assert await script.wait(timeout=2 * TIMEOUT_S) == 1
        *progress, error = (await script.text()).splitlines()
    assert [line.split()[0] for line in progress] == ["Creating", "Installing"]
    assert "needs the internet" in error
    assert (tmp_path / ".venv/bin/pip").exists()


@pytest.mark.smoke
def test_lock_file_pins_every_dependency_and_names_no_index() -> None:
    lines = (ROOT / "requirements.lock").read_text().splitlines()
    assert not [line for line in lines if "://" in line or line.startswith("-")]
    pins = [line.split()[0].split("==") for line in lines if not line.startswith("#")]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    for wanted in map(Requirement, project["project"]["dependencies"] + project["dependency-groups"]["dev"]):
        versions = [version for name, version in pins if name == wanted.name]
        assert versions and all(version in wanted.specifier for version in versions), f"{wanted} is not locked"
